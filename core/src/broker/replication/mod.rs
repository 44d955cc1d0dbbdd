//! Leader-based partition replication with an in-sync replica set (ISR).
//!
//! [`Replication`] holds this node's role for one partition. It works on a [`Replica`] and emits
//! [`Action`]s. A partition with one replica uses it too, as a leader without followers.
//!
//! # How it works
//!
//! Replicas do not vote. The controller names a leader and its epoch in the metadata, and then:
//!
//! 1. The leader appends a `Start` entry, and sends `Match` to every other replica.
//! 2. Each follower truncates its log to the last entry that it shares with the leader. It answers
//!    once the truncation and the new epoch are durable.
//! 3. The leader streams entries with `Append`, and each follower reports what it has synced.
//! 4. An entry is committed once it is durable on every ISR member. The leader starts serving when
//!    `Start` is committed, which also commits the entries that it has from earlier epochs.
//!
//! A follower that cannot catch up from the log installs a snapshot and backfills older entries.
//! A replica that cannot read one of its own entries repairs it from another replica.
//!
//! # Guarantees
//!
//! - An epoch and an index identify the same entry on every replica (rule P2).
//! - A replica applies only entries that are committed, and durable on its own disk (rule P1).
//! - No replica truncates below its commit index (rule P3). Only after an unclean election does a
//!   snapshot undo the committed entries of an intact log (rule P4h).
//!
//! Read `message`, `leader` and `follower` first. The rules, each with the failure that it
//! prevents, are in `docs/internals/design/replication.md`.

mod action;
mod backfill;
mod catch_up;
mod follower;
pub mod frame;
mod leader;
pub mod message;
mod progress;
pub(crate) mod rate_share;
mod repair;
mod restore;
mod snapshot;
mod sources;
mod stall_limit;

use std::collections::{BTreeMap, VecDeque};

use super::log::{ControlRecord, Packing, Record, Replica, WriteBatch};
use super::status::FollowerStatus;
use crate::cluster::message::LogEnd;
use crate::cluster::metadata::{Partition, View};
use crate::cluster::topic::Durability;
use crate::error::ReadFailure;
use crate::ids::{Boot, DiskId, EntryIndex, Epoch, PartitionId};
use crate::marks::rare_branch;
use crate::time::{Time, WallTime};
use crate::zoo::is_planted;
pub use action::{Action, ReplicationContext, Thresholds};
use backfill::BackfillFetcher;
use follower::{
    AppendRequest, Follower, FollowerStage, SnapshotChunk, append_response, match_response,
};
use leader::{AppendResponse, Leader};
pub use leader::{PROPOSE_AGAIN, SLOW_AFTER};
use message::{MatchOutcome, ReplicaMessage};
pub use progress::{IN_FLIGHT_BYTES_MAX, IN_FLIGHT_MAX};
pub use repair::SINGLE_ENTRY;
pub use restore::RestorePoint;
pub(crate) use restore::{RestoreError, needs_restore};
pub use snapshot::{SNAPSHOT_BYTES_MAX, TransferSlots};
pub use sources::SourcePolicy;

/// Maximum pending writes per partition; more than a shard ever issues before it waits.
const PENDING_WRITES_MAX: usize = 1 << 20;

/// One run of a node's process: the node's disk id and its boot number.
pub(crate) type NodeBoot = (DiskId, Boot);

/// A write batch that is not durable yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingWrite {
    number: u64,
    /// The last entry that is durable once the write completes.
    pub(super) last: EntryIndex,
    /// The last backfilled entry that is durable once the write completes, if backfilling.
    pub(super) backfilled: Option<EntryIndex>,
}

#[derive(Debug)]
pub(super) enum ReplicationRole {
    /// No role yet: no metadata view has named this replica as leader, and no leader has contacted
    /// it.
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
    pub(super) me: DiskId,
    boot: Boot,
    pub(super) role: ReplicationRole,
    pub(super) accepted: Epoch,
    pub(super) pending_writes: VecDeque<PendingWrite>,
    next_write: u64,
    pub(super) thresholds: Thresholds,
    /// The partition version at which this boot created the replica, if it did. A request with an
    /// earlier version was meant for a previous replica.
    created_version: Option<u64>,
    /// A `Match` that waits for this node's view to reach the leader's partition version.
    deferred_match: Option<(NodeBoot, ReplicaMessage)>,
    /// Cache bytes freed by truncation since the last `take_freed`.
    pub(super) freed: usize,
    /// This replica's own backfill.
    pub(super) fetcher: BackfillFetcher,
    /// Disk reads in progress for other replicas' backfills, one per replica.
    pub(super) backfill_reads: BTreeMap<DiskId, EntryIndex>,
    repair: repair::Repair,
}

/// Whether the log has no entry of `epoch`. If it has one, an earlier boot of this node led in that
/// epoch, and the metadata does not show the restart yet.
fn is_unused_epoch(epoch: Epoch, replica: &Replica) -> bool {
    epoch > replica.last_epoch() || is_planted("epoch-resumed")
}

impl Replication {
    /// Creates the replication state for a recovered replica. `accepted` is the highest epoch that
    /// the replica had stored. Writes are numbered from `first_store`, which must exceed the write
    /// numbers of any replica of this partition erased since the process started.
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
            me: me.0,
            boot: me.1,
            role: ReplicationRole::None,
            accepted: accepted.max(replica.last_epoch()),
            pending_writes: VecDeque::new(),
            next_write: first_store,
            thresholds,
            created_version: None,
            deferred_match: None,
            freed: 0,
            fetcher: BackfillFetcher::default(),
            backfill_reads: BTreeMap::new(),
            repair: repair::Repair::new(accepted),
        }
    }

    /// This node's disk id and boot.
    pub(crate) fn me(&self) -> (DiskId, Boot) {
        (self.me, self.boot)
    }

    /// Whether this node leads the partition.
    #[must_use]
    pub fn leads(&self) -> bool {
        matches!(self.role, ReplicationRole::Leader(_))
    }

    /// Whether this node follows a leader, of whose log its own is a prefix.
    pub(crate) fn is_reconciled_follower(&self) -> bool {
        matches!(&self.role, ReplicationRole::Follower(follower) if follower.is_reconciled())
    }

    /// The commit index as known here. On a leader, the caller must apply entries up to it.
    #[must_use]
    pub fn commit(&self) -> EntryIndex {
        match &self.role {
            ReplicationRole::None => EntryIndex(0),
            ReplicationRole::Leader(leader) => leader.commit(),
            ReplicationRole::Follower(follower) => follower.commit,
        }
    }

    /// On a serving leader, the last entry received by all current and prospective ISR members.
    #[must_use]
    pub fn received_by_all(&self) -> EntryIndex {
        match &self.role {
            ReplicationRole::Leader(leader) => leader.received(),
            ReplicationRole::None | ReplicationRole::Follower(_) => EntryIndex(0),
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
        let last = replica.persisted();
        let commit = replica.commit();
        // A restore may forget the epoch of the last entry. Reporting none would hold up an
        // election on trust, which takes that for a log that is being verified.
        let fallback = if last == commit { replica.state.epoch } else { Epoch(0) };
        let epoch = replica.epoch_at(last).unwrap_or(fallback);
        if replica.is_filling() && !is_planted("tail-may-lead") {
            // The log has a gap, so its last entry would overstate what it holds.
            return LogEnd { commit, damaged: true, ..LogEnd::default() };
        }
        let has_entries = last > EntryIndex(0);
        LogEnd {
            epoch,
            last,
            commit,
            damaged: replica.damaged().is_some(),
            is_unverified: has_entries && epoch == Epoch(0),
            is_cold: has_entries && commit == EntryIndex(0),
        }
    }

    /// The status of each follower; empty unless this node leads.
    pub(crate) fn followers(&self) -> Vec<FollowerStatus> {
        match &self.role {
            ReplicationRole::Leader(leader) => leader.followers(),
            ReplicationRole::None | ReplicationRole::Follower(_) => Vec::new(),
        }
    }

    /// The latest time at which this replica is known to have led; `None` if it does not lead.
    pub(crate) fn confirmed_at(&self, now: Time) -> Option<Time> {
        let ReplicationRole::Leader(leader) = &self.role else { return None };
        Some(leader.confirmed_at(now))
    }

    /// Whether [`Self::probe`] would send anything.
    pub(crate) fn needs_probe(&self, now: Time) -> bool {
        let ReplicationRole::Leader(leader) = &self.role else { return false };
        leader.unprobed(now).next().is_some()
    }

    /// Asks the silent followers to confirm that this replica still leads.
    pub(crate) fn probe(&mut self, ctx: &mut ReplicationContext<'_>) {
        if let ReplicationRole::Leader(leader) = &mut self.role {
            leader.probe(ctx);
        }
    }

    /// Applies a new metadata view, changing role if necessary. `time` is cluster time.
    pub fn adopt(&mut self, time: WallTime, ctx: &mut ReplicationContext<'_>) {
        let view = ctx.view;
        let Some(partition) = view.partitions.get(&self.id) else { return };
        let epoch = partition.epoch;
        if ctx.replica.last() == EntryIndex(0) {
            self.created_version.get_or_insert(partition.version);
        }

        // A leader's state is valid for one epoch, even if this node also leads the next one.
        if self.leads() && self.leader_in(epoch).is_none() {
            self.step_down(self.accepted, ctx);
        }
        let leads = self.may_lead(partition, view, ctx.replica);
        if let ReplicationRole::Leader(leader) = &mut self.role
            && leader.epoch() == epoch
            && leads
        {
            leader.on_view(partition, ctx);
        } else if leads && epoch >= self.accepted && is_unused_epoch(epoch, ctx.replica) {
            self.become_leader(partition, time, ctx);
        } else if epoch > self.accepted || epoch == self.accepted && self.leads() && !leads {
            self.step_down(epoch, ctx);
        }

        if let ReplicationRole::Follower(follower) = &self.role
            && matches!(follower.stage, FollowerStage::Installing(_))
            && view.nodes.get(&follower.leader).is_none_or(|node| node.down.is_some())
        {
            // Free the transfer slot. The leader restarts the snapshot when it is back.
            self.role = ReplicationRole::None;
        }

        let is_replica = |disk: &DiskId| partition.replicas.contains(disk);
        self.backfill_reads.retain(|disk, _| is_replica(disk));
        self.poll_backfill(ctx);
        self.on_replicas(partition, view, ctx.replica);
        self.poll_repair(ctx);

        // This may be the view that the `Match` waits for. If not, it is deferred again.
        if let Some((from, message)) = self.deferred_match.take() {
            self.received(from, message, ctx);
        }
    }

    fn may_lead(&self, partition: &Partition, view: &View, replica: &Replica) -> bool {
        partition.led_by() == Some(self.me)
            && view.nodes.has_registered(self.me, self.boot)
            && replica.damaged().is_none()
            && !needs_restore(partition, replica)
            && (!replica.is_filling() || is_planted("tail-may-lead"))
    }

    fn become_leader(
        &mut self,
        partition: &Partition,
        time: WallTime,
        ctx: &mut ReplicationContext<'_>,
    ) {
        assert!(partition.epoch >= self.accepted, "cannot lead below epoch {}", self.accepted);
        self.accepted = partition.epoch;
        let cut_after = is_planted("leader-cuts-its-tail").then_some(ctx.replica.commit());
        if let Some(last) = cut_after {
            self.truncate_after(last, ctx);
        }

        // The log may end with entries of earlier epochs that were acknowledged, although this
        // replica never learned of their commit. They stay, and commit with `Start` (rule P3).
        let note = ControlRecord::start(self.me, self.boot, ctx.replica.last_epoch());
        let record = ctx.replica.lead(partition, note, time);
        let start = record.header().index;
        let mut records = vec![record];
        // Lost messages may have had these offsets, and their readers would skip new ones (P4h).
        if let Some(floor) = ctx.view.settings.offset_floor(partition)
            && !is_planted("unclean-leader-reuses-offsets")
        {
            let lost = ctx.replica.log_end()..floor;
            let packing = Packing::of_copies(ctx.view, partition);
            records.extend(ctx.replica.append_copies(Vec::new(), lost, packing, time));
        }

        let accepted = Some(self.accepted);
        self.write(WriteBatch { accepted, cut_after, ..WriteBatch::of(self.id) }, records, ctx);
        let newest_first = self.thresholds.newest_first_bytes;
        let leader = Leader::begin(self.me, partition, start, newest_first, ctx);
        self.role = ReplicationRole::Leader(leader);
    }

    /// Gives up the current role and accepts `epoch`.
    pub(super) fn step_down(&mut self, epoch: Epoch, ctx: &mut ReplicationContext<'_>) {
        self.accepted = self.accepted.max(epoch);
        self.role = ReplicationRole::None;
        ctx.replica.step_down();
    }

    /// Returns the cache bytes freed by truncation since the last call.
    pub(crate) fn take_freed(&mut self) -> usize {
        std::mem::take(&mut self.freed)
    }

    /// Writes the checkpoint that is due.
    pub(crate) fn store_state(&mut self, ctx: &mut ReplicationContext<'_>) {
        self.write(WriteBatch::of(self.id), Vec::new(), ctx);
    }

    /// Writes and replicates entries that the leader has just appended to its log.
    pub fn appended(&mut self, records: Vec<Record>, ctx: &mut ReplicationContext<'_>) {
        let Some(first) = records.first().map(|record| record.header().index) else { return };
        self.write(WriteBatch::of(self.id), records, ctx);
        match &mut self.role {
            ReplicationRole::Leader(leader) => leader.on_appended(EntryIndex(first.0 - 1), ctx),
            ReplicationRole::None | ReplicationRole::Follower(_) => {
                panic!("only the leader may append to partition {}", self.id)
            }
        }
    }

    /// Issues a write of the batch, the entries and any due checkpoint. Returns its number.
    pub(super) fn write(
        &mut self,
        batch: WriteBatch,
        records: Vec<Record>,
        ctx: &mut ReplicationContext<'_>,
    ) -> u64 {
        let number = self.next_write;
        let last = ctx.replica.last();
        let backfilled = ctx.replica.last_backfilled();
        self.next_write += 1;
        self.pending_writes.push_back(PendingWrite { number, last, backfilled });

        // A checkpoint shares a batch with the entries, so that a crash cannot leave a state that
        // refers to entries which the log lacks (rule P6).
        let due = ctx.replica.write(records, self.thresholds.checkpoint_entries);
        let checkpoint = batch.checkpoint.or(due.checkpoint);
        let records = due.records;
        let cut = batch.cut.or(due.cut);

        // Reconciliation waits for the sync of a new epoch at every durability level.
        let partition = ctx.view.partitions.get(&self.id);
        let acks_before_sync =
            partition.is_some_and(|one| one.config.durability != Durability::Fsync);
        let is_awaited = batch.accepted.is_some() || !acks_before_sync;
        let batch = WriteBatch { number, records, checkpoint, cut, is_awaited, ..batch };
        ctx.duties.push(Action::Store(batch));
        number
    }

    /// Handles the completion of all writes up to `number`.
    pub fn stored(&mut self, number: u64, ctx: &mut ReplicationContext<'_>) {
        while let Some(pending) =
            self.pending_writes.pop_front_if(|pending| pending.number <= number)
        {
            ctx.replica.persist(pending.last);
            if let Some(index) = pending.backfilled {
                ctx.replica.on_backfill_durable(index);
            }
        }
        self.on_patch_stored(number, ctx);
        self.poll_backfill(ctx);

        let partition = self.id;
        let durable = ctx.replica.persisted();
        match &mut self.role {
            ReplicationRole::None => {}
            ReplicationRole::Leader(leader) => leader.poll(ctx),
            ReplicationRole::Follower(follower) => {
                let to = follower.leader;
                let epoch = follower.epoch;
                let round = follower.round;
                let message = match follower.stage {
                    // Only now may the follower answer the `Match`. Before, a crash could have
                    // brought back the truncated entries, or lost the accepted epoch (rule P2).
                    FollowerStage::Truncating(cut) if cut <= number => {
                        follower.stage = FollowerStage::Reconciled;
                        match_response(epoch, round, MatchOutcome::At(durable), ctx.replica)
                    }
                    FollowerStage::Reconciled => append_response(follower, false, ctx.replica),
                    FollowerStage::Truncating(_)
                    | FollowerStage::Ahead
                    | FollowerStage::Diverged
                    | FollowerStage::Installing(_) => {
                        return;
                    }
                };
                ctx.duties.push(Action::Send { partition, to, message });
                self.apply(ctx);
                self.poll_catch_up(ctx);
            }
        }
    }

    /// On a follower, applies the entries that the leader has committed.
    pub(super) fn apply(&mut self, ctx: &mut ReplicationContext<'_>) {
        if let ReplicationRole::Follower(follower) = &self.role
            && follower.is_reconciled()
        {
            ctx.replica.apply_to(follower.commit);
        }
    }

    /// Handles a message from another node's replica.
    pub fn received(
        &mut self,
        from: (DiskId, Boot),
        message: ReplicaMessage,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let (sender, boot) = from;
        match message {
            ReplicaMessage::Match { epoch, version, round, ref starts } => {
                let known = ctx.view.partitions.get(&self.id).map_or(0, |one| one.version);
                if known < version || self.defers_match(sender, ctx.replica) {
                    self.deferred_match = Some((from, message));
                } else if self.created_version.is_none_or(|begun| begun <= version)
                    && !self.reject_if_stale(sender, epoch, ctx)
                {
                    self.on_match(sender, epoch, round, starts, ctx);
                }
            }
            ReplicaMessage::Append { epoch, round, previous, records, commit } => {
                if !self.reject_if_stale(sender, epoch, ctx) {
                    let request = AppendRequest { previous, records, commit };
                    self.on_append(sender, epoch, round, request, ctx);
                }
            }
            ReplicaMessage::Install { epoch, round, image, at, piece } => {
                if !self.reject_if_stale(sender, epoch, ctx) {
                    let chunk = SnapshotChunk { meta: image, at, piece };
                    self.on_install(sender, epoch, round, chunk, ctx);
                }
            }
            ReplicaMessage::Lacks { from: first, bytes_max } => {
                self.on_backfill_request(sender, first, bytes_max, ctx);
            }
            // Repair, catch-up and backfill all ask with `Lacks`, so the response goes to the one
            // that waits for this entry.
            ReplicaMessage::Older { from: first, records } if self.awaits_patch(sender, first) => {
                self.on_patch(sender, records, ctx);
            }
            ReplicaMessage::Older { from: first, records } if self.awaits_catch_up(first) => {
                self.on_catch_up_response(records, ctx);
            }
            ReplicaMessage::Older { from: first, records } => {
                self.on_backfill_response(sender, first, records, ctx);
            }
            ReplicaMessage::MatchAnswer { epoch, round, matched, lacks } => {
                if let Some(leader) = self.leader_in(epoch) {
                    leader.on_match_response(sender, boot, round, matched, lacks, ctx);
                }
            }
            ReplicaMessage::AppendAnswer { epoch, round, durable, last, commit, gap, lacks } => {
                if let Some(leader) = self.leader_in(epoch) {
                    let response = AppendResponse { durable, last, commit, gap, lacks };
                    leader.on_append_response(sender, boot, round, response, ctx);
                }
            }
            ReplicaMessage::InstallAnswer { epoch, round, have } => {
                if let Some(leader) = self.leader_in(epoch) {
                    leader.on_install_response(sender, boot, round, have, ctx);
                }
            }
            ReplicaMessage::Unmatched { epoch, round } => {
                if let Some(leader) = self.leader_in(epoch) {
                    leader.on_unmatched(sender, boot, round, ctx);
                }
            }
            ReplicaMessage::Stale { epoch, accepted } => {
                // A follower may know of the next epoch before this node's view shows it.
                if self.leader_in(epoch).is_some() && accepted > epoch {
                    rare_branch("leader-fenced", Some(self.id));
                    self.step_down(accepted, ctx);
                }
            }
        }
    }

    /// The leader state, if this node leads in `epoch`. Responses from other epochs are ignored.
    pub(super) fn leader_in(&mut self, epoch: Epoch) -> Option<&mut Leader> {
        match &mut self.role {
            ReplicationRole::Leader(leader) if leader.epoch() == epoch => Some(leader),
            ReplicationRole::Leader(_) | ReplicationRole::None | ReplicationRole::Follower(_) => {
                None
            }
        }
    }

    /// Responds with `Stale` and returns `true` if the sender's epoch is outdated.
    fn reject_if_stale(
        &mut self,
        to: DiskId,
        epoch: Epoch,
        ctx: &mut ReplicationContext<'_>,
    ) -> bool {
        let partition = self.id;
        let accepted = self.accepted;
        if epoch < accepted {
            let message = ReplicaMessage::Stale { epoch, accepted };
            ctx.duties.push(Action::Send { partition, to, message });
        }
        epoch < accepted
    }

    /// Handles a completed disk read, identified by its destination node and first entry.
    pub fn read_done(
        &mut self,
        read: (DiskId, EntryIndex),
        result: Result<Vec<Record>, ReadFailure>,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let (to, from) = read;

        // Only repair reads entries for this replica itself.
        if to == self.me {
            return self.on_own_read(from, result, ctx);
        }
        if self.on_backfill_read(to, from, &result, ctx) {
            return;
        }
        match &mut self.role {
            ReplicationRole::Leader(leader) => leader.on_read_done(to, from, result, ctx),
            ReplicationRole::None | ReplicationRole::Follower(_) => {}
        }
    }

    /// Handles a failed read of an entry, and starts its repair.
    pub fn finds_damage(&mut self, corruption: ReadFailure, ctx: &mut ReplicationContext<'_>) {
        ctx.replica.report_hole(corruption);
        self.poll_repair(ctx);
    }

    /// Handles the timer that `wakeup` requested.
    pub fn woke(&mut self, ctx: &mut ReplicationContext<'_>) {
        self.poll_repair(ctx);
        match &mut self.role {
            ReplicationRole::Leader(leader) => leader.poll(ctx),
            ReplicationRole::None | ReplicationRole::Follower(_) => self.poll_backfill(ctx),
        }
    }

    /// The time at which to call `woke`, unless another input arrives first.
    #[must_use]
    pub fn wakeup(&self, now: Time, replica: &Replica) -> Option<Time> {
        let own = match &self.role {
            ReplicationRole::Leader(leader) => leader.wakeup(now, replica.last()),
            ReplicationRole::None | ReplicationRole::Follower(_) => self.backfill_wakeup(replica),
        };
        own.into_iter().chain(self.repair_wakeup(now, replica)).min()
    }

    /// Checks the invariants.
    ///
    /// # Errors
    ///
    /// Returns the violated invariant and the offending values.
    pub fn check(&self, replica: &Replica) -> Result<(), String> {
        let epoch = match &self.role {
            ReplicationRole::None => self.accepted,
            ReplicationRole::Leader(leader) => leader.epoch(),
            ReplicationRole::Follower(follower) => follower.epoch,
        };
        if epoch != self.accepted || replica.last_epoch() > self.accepted {
            let accepted = self.accepted;
            let last = replica.last_epoch();
            return Err(format!(
                "(1) role epoch {epoch} must equal accepted epoch {accepted}, and log epoch \
                 {last} must not exceed it"
            ));
        }
        let numbers = self.pending_writes.iter().map(|pending| pending.number);
        let is_increasing = numbers.clone().zip(numbers.skip(1)).all(|(a, b)| a < b);
        let within = self.pending_writes.iter().all(|pending| pending.last <= replica.last());
        if !is_increasing || !within || self.pending_writes.len() > PENDING_WRITES_MAX {
            return Err(format!(
                "(2) invalid pending writes {:?}; log ends at {}",
                self.pending_writes,
                replica.last()
            ));
        }
        if let ReplicationRole::Leader(leader) = &self.role {
            leader.check(replica.last())?;
        }
        if replica.commit() > replica.persisted() {
            let commit = replica.commit();
            let persisted = replica.persisted();
            return Err(format!(
                "(4) applied index {commit} exceeds the last durable index {persisted}"
            ));
        }
        replica.check()
    }
}
