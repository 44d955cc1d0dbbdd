//! Leader-based partition replication with an in-sync replica set (ISR).
//!
//! A leader reconciles each follower's log with its own, streams entries, and commits those that
//! are durable on every ISR member. A follower that cannot catch up from the log installs a
//! snapshot and backfills older entries. The rules are in `docs/design/`.
//!
//! [`Replication`] holds this node's role for one partition. It works on a [`Replica`] and emits
//! [`Action`]s. A partition with one replica uses it too, as a leader without followers.

mod action;
mod backfill;
mod follower;
pub mod frame;
mod leader;
pub mod message;
mod progress;
mod restore;
mod snapshot;

use std::collections::{BTreeMap, VecDeque};

pub use self::action::{Duty, Scene, Thresholds};
use self::backfill::Older;
use self::follower::{Follower, Stage, holds, match_answer};
use self::leader::Leader;
use self::message::{Matched, ReplicaMessage};
pub use self::progress::IN_FLIGHT_BYTES_MAX;
pub use self::restore::Inheritance;
pub(crate) use self::restore::is_to_restore;
pub use self::snapshot::Images;
use super::log::{Note, Record, Replica, Store};
use super::status::FollowerStatus;
use crate::cluster::message::LogEnd;
use crate::cluster::metadata::{Partition, View};
use crate::cluster::topic::Durability;
use crate::error::Unreadable;
use crate::ids::{Boot, DiskId, EntryIndex, Epoch, PartitionId};
use crate::time::{Time, WallTime};
use crate::zoo::{Bug, planted};
pub use leader::{PROPOSE_AGAIN, SLOW_AFTER};
pub use progress::IN_FLIGHT_MAX;
pub use snapshot::IMAGE_BYTES_MAX;

/// Maximum pending writes per partition; more than a shard ever issues before it waits.
const STORES_MAX: usize = 1 << 20;

/// A write batch that is not durable yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pending {
    number: u64,
    /// The last entry that is durable once the write completes.
    pub(super) last: EntryIndex,
    /// The last backfilled entry that is durable once the write completes, if backfilling.
    pub(super) filled: Option<EntryIndex>,
}

#[derive(Debug)]
pub(super) enum Part {
    /// Neither named leader by a view nor contacted by a leader.
    None,
    Leader(Leader),
    Follower(Follower),
}

/// One partition's replication on one node.
///
/// Invariants, checked by [`Replication::check`]: (1) the role belongs to the highest accepted
/// epoch; (2) pending writes have increasing numbers, lie within the log, and number at most
/// [`PENDING_WRITES_MAX`]; (3) a leader's own invariants hold; (4) only entries that are committed
/// and durable here are applied.
#[derive(Debug)]
pub struct Replication {
    pub(super) id: PartitionId,
    pub(super) me: (DiskId, Boot),
    pub(super) part: Part,
    pub(super) accepted: Epoch,
    pub(super) stores: VecDeque<Pending>,
    next_store: u64,
    pub(super) thresholds: Thresholds,
    /// The number of invalid messages ignored.
    pub(super) ignored: u64,
    /// The partition version at which this boot created the replica, if it did. A request with an
    /// earlier version was meant for a previous replica.
    begun_by: Option<u64>,
    /// A `Match` that waits for this node's view to reach the leader's partition version.
    early: Option<((DiskId, Boot), ReplicaMessage)>,
    /// Cache bytes freed by truncation since the last `take_freed`.
    pub(super) freed: usize,
    /// This replica's own backfill.
    pub(super) older: Older,
    /// Disk reads in progress for other replicas' backfills, one per replica.
    pub(super) older_reads: BTreeMap<DiskId, EntryIndex>,
}

/// Whether the log has no entry of this epoch. If it has, the epoch belongs to an earlier boot of
/// this node, whose end the metadata does not show yet.
fn is_new(epoch: Epoch, replica: &Replica) -> bool {
    epoch > replica.last_epoch() || planted(Bug::EpochResumed)
}

impl Replication {
    /// Creates the replication state for a recovered replica. `accepted` is the highest epoch that
    /// it had stored. Writes are numbered from `first_store`, which must be above those of any
    /// replica of the same partition that this boot has erased.
    #[must_use]
    pub fn new(
        me: (DiskId, Boot),
        replica: &Replica,
        accepted: Epoch,
        thresholds: Thresholds,
        first_store: u64,
    ) -> Self {
        Self {
            id: replica.id(),
            me,
            part: Part::None,
            accepted: accepted.max(replica.last_epoch()),
            stores: VecDeque::new(),
            next_store: first_store,
            thresholds,
            ignored: 0,
            begun_by: None,
            early: None,
            freed: 0,
            older: Older::default(),
            older_reads: BTreeMap::new(),
        }
    }

    /// This node's disk id and boot.
    #[must_use]
    pub fn me(&self) -> (DiskId, Boot) {
        self.me
    }

    /// Whether this node leads the partition.
    #[must_use]
    pub fn leads(&self) -> bool {
        matches!(self.part, Part::Leader(_))
    }

    /// The commit index as known here. On a leader, the caller must apply entries up to it.
    #[must_use]
    pub fn commit(&self) -> EntryIndex {
        match &self.part {
            Part::None => EntryIndex(0),
            Part::Leader(leader) => leader.commit(),
            Part::Follower(follower) => follower.commit,
        }
    }

    /// On a serving leader, the last entry received by all current and prospective ISR members.
    #[must_use]
    pub fn received_by_all(&self) -> EntryIndex {
        match &self.part {
            Part::Leader(leader) => leader.received(),
            Part::None | Part::Follower(_) => EntryIndex(0),
        }
    }

    /// The highest epoch that this replica has accepted.
    #[must_use]
    pub fn accepted(&self) -> Epoch {
        self.accepted
    }

    /// The end of the log, as reported to the controller for leader election.
    #[must_use]
    pub fn log_end(&self, replica: &Replica) -> LogEnd {
        let (last, commit) = (replica.persisted(), replica.commit());
        let epoch = replica.epoch_at(last).unwrap_or_default();
        if replica.is_filling() && !planted(Bug::TailMayLead) {
            // The log has a gap, so its last entry would overstate what it holds.
            return LogEnd { commit, damaged: true, ..LogEnd::default() };
        }
        LogEnd { epoch, last, commit, damaged: replica.damage().is_some() }
    }

    /// The status of each follower; empty unless this node leads.
    #[must_use]
    pub fn followers(&self) -> Vec<FollowerStatus> {
        match &self.part {
            Part::Leader(leader) => leader.followers(),
            Part::None | Part::Follower(_) => Vec::new(),
        }
    }

    /// The number of invalid messages ignored.
    #[must_use]
    pub fn ignored(&self) -> u64 {
        self.ignored
    }

    /// Applies a new metadata view, changing role if necessary. `time` is cluster time.
    pub fn adopt(&mut self, time: WallTime, scene: &mut Scene<'_>) {
        let view = scene.view;
        let Some(partition) = view.partitions.get(&self.id) else { return };
        let epoch = partition.epoch;
        if scene.replica.last() == EntryIndex(0) {
            self.begun_by.get_or_insert(partition.version);
        }
        if self.leads() && self.leader_in(epoch).is_none() {
            // Step down first, so that corruption found in the old epoch takes effect.
            self.step_down(self.accepted, scene);
        }
        let leads = self.may_lead(partition, view, scene.replica);
        if let Part::Leader(leader) = &mut self.part
            && leader.epoch() == epoch
            && leads
        {
            leader.adopt(partition, scene);
        } else if leads && epoch >= self.accepted && is_new(epoch, scene.replica) {
            self.lead(partition, time, scene);
        } else if epoch > self.accepted || epoch == self.accepted && self.leads() && !leads {
            self.step_down(epoch, scene);
        }
        if let Part::Follower(follower) = &self.part
            && matches!(follower.stage, Stage::Installing(_))
            && view.nodes.get(&follower.leader).is_none_or(|node| node.down.is_some())
        {
            // Free the transfer slot. The leader restarts the snapshot when it is back.
            self.part = Part::None;
        }
        let is_replica = |disk: &DiskId| partition.replicas.contains(disk);
        self.older_reads.retain(|disk, _| is_replica(disk));
        self.ask_older(scene);
        if let Some((from, message)) = self.early.take() {
            self.received(from, message, scene);
        }
    }

    fn may_lead(&self, partition: &Partition, view: &View, replica: &Replica) -> bool {
        partition.led_by() == Some(self.me.0)
            && view.has_registered(self.me.0, self.me.1)
            && replica.damaged().is_none()
            && !is_to_restore(partition, replica)
            && (!replica.is_filling() || planted(Bug::TailMayLead))
    }

    fn lead(&mut self, partition: &Partition, time: WallTime, scene: &mut Scene<'_>) {
        self.accepted = partition.epoch;
        let cut_after = planted(Bug::LeaderCutsItsTail).then_some(scene.replica.commit());
        cut_after.into_iter().for_each(|last| self.cut_after(last, scene));
        let (leader, boot) = self.me;
        let record = scene.replica.lead(partition, Note::Start { leader, boot }, time);
        let start = record.header().index;
        self.store(Store { cut_after, ..Store::of(self.id) }, vec![record], scene);
        let newest_first = self.thresholds.newest_first_bytes;
        let leader = Leader::begin(self.me, partition, (start, newest_first), scene);
        self.part = Part::Leader(leader);
    }

    /// Gives up the current role and accepts `epoch`.
    pub(super) fn step_down(&mut self, epoch: Epoch, scene: &mut Scene<'_>) {
        self.accepted = self.accepted.max(epoch);
        self.part = Part::None;
        scene.replica.step_down();
    }

    /// Returns the cache bytes freed by truncation since the last call.
    pub fn take_freed(&mut self) -> usize {
        std::mem::take(&mut self.freed)
    }

    /// Writes the checkpoint that is due.
    pub fn store_state(&mut self, scene: &mut Scene<'_>) {
        self.store(Store::of(self.id), Vec::new(), scene);
    }

    /// Writes and replicates entries that the leader has just appended to its log.
    pub fn appended(&mut self, records: Vec<Record>, scene: &mut Scene<'_>) {
        let Some(first) = records.first().map(|record| record.header().index) else { return };
        self.store(Store::of(self.id), records, scene);
        match &mut self.part {
            Part::Leader(leader) => leader.appended(EntryIndex(first.0 - 1), scene),
            Part::None | Part::Follower(_) => {
                panic!("only the leader may append to partition {}", self.id)
            }
        }
    }

    /// Issues a write of the batch, the entries and any due checkpoint. Returns its number.
    pub(super) fn store(
        &mut self,
        store: Store,
        records: Vec<Record>,
        scene: &mut Scene<'_>,
    ) -> u64 {
        let (number, last) = (self.next_store, scene.replica.last());
        let filled = scene.replica.filled();
        self.next_store += 1;
        self.stores.push_back(Pending { number, last, filled });
        let due = scene.replica.write(records, self.thresholds.checkpoint_entries);
        let checkpoint = store.checkpoint.or(due.checkpoint);
        let (records, cut) = (due.records, store.cut.or(due.cut));
        let partition = scene.view.partitions.get(&self.id);
        let is_told_early = partition.is_some_and(|one| one.config.durability != Durability::Fsync);
        let is_awaited = store.accepted.is_some() || !is_told_early;
        let store = Store { number, records, checkpoint, cut, is_awaited, ..store };
        scene.duties.push(Duty::Store(store));
        number
    }

    /// Handles the completion of all writes up to `number`.
    pub fn stored(&mut self, number: u64, scene: &mut Scene<'_>) {
        while let Some(pending) = self.stores.pop_front_if(|pending| pending.number <= number) {
            scene.replica.persist(pending.last);
            pending.filled.into_iter().for_each(|index| scene.replica.filled_to(index));
        }
        self.ask_older(scene);
        let (partition, durable) = (self.id, scene.replica.persisted());
        match &mut self.part {
            Part::None => {}
            Part::Leader(leader) => leader.work(scene),
            Part::Follower(follower) => {
                let (to, epoch, round) = (follower.leader, follower.epoch, follower.round);
                let message = match follower.stage {
                    Stage::Cutting(cut) if cut <= number => {
                        follower.stage = Stage::Matched;
                        match_answer((epoch, round), Matched::At(durable), scene.replica)
                    }
                    Stage::Matched => holds(follower, false, scene.replica),
                    Stage::Cutting(_) | Stage::Ahead | Stage::Apart | Stage::Installing(_) => {
                        return;
                    }
                };
                scene.duties.push(Duty::Send { partition, to, message });
                self.apply(scene);
            }
        }
    }

    /// On a follower, applies the entries that the leader has committed.
    pub(super) fn apply(&mut self, scene: &mut Scene<'_>) {
        if let Part::Follower(follower) = &self.part
            && follower.is_matched()
        {
            scene.replica.apply_to(follower.commit);
        }
    }

    /// Handles a message from another node's replica.
    pub fn received(
        &mut self,
        from: (DiskId, Boot),
        message: ReplicaMessage,
        scene: &mut Scene<'_>,
    ) {
        match message {
            ReplicaMessage::Match { epoch, version, round, ref starts } => {
                let known = scene.view.partitions.get(&self.id).map_or(0, |one| one.version);
                if known < version {
                    self.early = Some((from, message));
                } else if self.begun_by.is_none_or(|begun| begun <= version)
                    && !self.is_stale(from.0, epoch, scene)
                {
                    self.matching(from.0, (epoch, round), starts, scene);
                }
            }
            ReplicaMessage::Append { epoch, round, previous, records, commit } => {
                if !self.is_stale(from.0, epoch, scene) {
                    self.take(from.0, (epoch, round), (previous, commit), records, scene);
                }
            }
            ReplicaMessage::Install { epoch, round, image, at, piece } => {
                if !self.is_stale(from.0, epoch, scene) {
                    self.install(from.0, (epoch, round), image, (at, &piece), scene);
                }
            }
            ReplicaMessage::Lacks { from: first, bytes_max } => {
                self.lacked(from.0, (first, bytes_max), scene);
            }
            ReplicaMessage::Older { from: first, records } => {
                self.take_older(from.0, (first, records), scene);
            }
            ReplicaMessage::MatchAnswer { epoch, round, matched, lacks } => {
                if let Some(leader) = self.leader_in(epoch) {
                    leader.match_answered(from, round, (matched, lacks), scene);
                }
            }
            ReplicaMessage::AppendAnswer { epoch, round, durable, last, commit, gap, lacks } => {
                if let Some(leader) = self.leader_in(epoch) {
                    let holds = (durable, last, gap);
                    leader.append_answered(from, round, holds, (commit, lacks), scene);
                }
            }
            ReplicaMessage::InstallAnswer { epoch, round, have } => {
                if let Some(leader) = self.leader_in(epoch) {
                    leader.install_answered(from, (round, have), scene);
                }
            }
            ReplicaMessage::Unmatched { epoch, round } => {
                if let Some(leader) = self.leader_in(epoch) {
                    leader.unmatched(from, round, scene);
                }
            }
            ReplicaMessage::Stale { epoch, accepted } => {
                if self.leader_in(epoch).is_some() && accepted > epoch {
                    self.step_down(accepted, scene);
                }
            }
        }
    }

    /// The leader state, if this node leads in `epoch`. Responses from other epochs are ignored.
    pub(super) fn leader_in(&mut self, epoch: Epoch) -> Option<&mut Leader> {
        match &mut self.part {
            Part::Leader(leader) if leader.epoch() == epoch => Some(leader),
            Part::Leader(_) | Part::None | Part::Follower(_) => None,
        }
    }

    /// Responds with `Stale` and returns `true` if the sender's epoch is outdated.
    fn is_stale(&mut self, to: DiskId, epoch: Epoch, scene: &mut Scene<'_>) -> bool {
        let (partition, accepted) = (self.id, self.accepted);
        if epoch < accepted {
            let message = ReplicaMessage::Stale { epoch, accepted };
            scene.duties.push(Duty::Send { partition, to, message });
        }
        epoch < accepted
    }

    /// Handles a completed disk read, identified by its destination node and first entry.
    pub fn read_done(
        &mut self,
        place: (DiskId, EntryIndex),
        result: Result<Vec<Record>, Unreadable>,
        scene: &mut Scene<'_>,
    ) {
        if self.older_read(place, &result, scene) {
            return;
        }
        match &mut self.part {
            Part::Leader(leader) => leader.read_done(place, result, scene),
            Part::None | Part::Follower(_) => {}
        }
    }

    /// Handles corruption found by a client's read: a leader asks to be replaced.
    pub fn finds_damage(&mut self, damage: Unreadable, scene: &mut Scene<'_>) {
        if let Part::Leader(leader) = &mut self.part {
            leader.finds_damage(damage, scene);
        }
    }

    /// Handles the timer that `wakeup` requested.
    pub fn woke(&mut self, scene: &mut Scene<'_>) {
        match &mut self.part {
            Part::Leader(leader) => leader.work(scene),
            Part::None | Part::Follower(_) => self.ask_older(scene),
        }
    }

    /// The time at which to call `woke`, unless another input arrives first.
    #[must_use]
    pub fn wakeup(&self, now: Time, replica: &Replica) -> Option<Time> {
        match &self.part {
            Part::Leader(leader) => leader.wakeup(now, replica.last()),
            Part::None | Part::Follower(_) => self.asks_at(replica),
        }
    }

    /// Checks the invariants.
    ///
    /// # Errors
    ///
    /// Returns the violated invariant and the offending values.
    pub fn check(&self, replica: &Replica) -> Result<(), String> {
        let epoch = match &self.part {
            Part::None => self.accepted,
            Part::Leader(leader) => leader.epoch(),
            Part::Follower(follower) => follower.epoch,
        };
        if epoch != self.accepted || replica.last_epoch() > self.accepted {
            let (accepted, last) = (self.accepted, replica.last_epoch());
            return Err(format!("(1) epoch {epoch}, accepted {accepted}, last entry {last}"));
        }
        let numbers = self.stores.iter().map(|pending| pending.number);
        let rise = numbers.clone().zip(numbers.skip(1)).all(|(a, b)| a < b);
        let within = self.stores.iter().all(|pending| pending.last <= replica.last());
        if !rise || !within || self.stores.len() > STORES_MAX {
            return Err(format!("(2) invalid pending writes {:?}; log ends at {}", self.stores, replica.last()));
        }
        if let Part::Leader(leader) = &self.part {
            leader.check(replica.last())?;
        }
        if replica.commit() > replica.persisted() {
            let (commit, persisted) = (replica.commit(), replica.persisted());
            return Err(format!("(4) applied {commit}, durable {persisted}"));
        }
        replica.check()
    }
}
