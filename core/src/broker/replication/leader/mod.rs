//! The leader side of replication: sends entries, tracks followers and advances the commit index.
//!
//! An entry is committed when it is durable on every member of the latest committed ISR and of
//! every proposed ISR whose outcome is unknown. Members are tracked by identity, so no follower
//! counts twice or in place of another.

mod isr;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::message::{APPEND_BYTES_MAX, Matched, Place, ReplicaMessage};
use super::progress::{Progress, Stage, TELL_AFTER};
use super::{Duty, Scene};
use crate::broker::log::{Header, Record};
use crate::broker::status::FollowerStatus;
use crate::cluster::message::Complaint;
use crate::cluster::metadata::{Adjustment, Member, Partition, REPLICAS_MAX, Standing};
use crate::cluster::topic::Durability;
use crate::error::Unreadable;
use crate::ids::{Boot, DiskId, EntryIndex, Epoch, PartitionId};
use crate::time::Time;
use crate::zoo::{Bug, Tally, jumble, planted};

/// Time without progress after which a replica counts as lagging.
pub const SLOW_AFTER: Duration = Duration::from_secs(1);
/// Time after which a proposal that no view reflects yet is repeated.
pub const PROPOSE_AGAIN: Duration = Duration::from_secs(1);

/// Maximum number of ISRs proposed per partition version.
const PROPOSALS_MAX: usize = 4;

/// The leader of a partition in one epoch.
///
/// Invariants, checked by [`Leader::check`]: (1) `start` and `commit` lie within the log; (2)
/// followers and proposals are within their limits; (3) each follower's own invariants hold.
#[derive(Debug)]
pub(crate) struct Leader {
    id: PartitionId,
    me: (DiskId, Boot),
    epoch: Epoch,
    /// The epoch's `Start` entry.
    start: EntryIndex,
    /// The commit index; initially the last one that this replica knew.
    commit: EntryIndex,
    /// Whether publishes are acknowledged once the whole ISR has received them.
    answers_received: bool,
    /// The last entry received, durably or not, by all current and prospective ISR members. It
    /// advances only with `acks_on_receipt`, and after `start` is committed.
    received: EntryIndex,
    /// The partition version of the latest committed ISR known here.
    version: u64,
    agreed: BTreeSet<DiskId>,
    /// The ISR members that have every committed entry, according to the metadata.
    whole: BTreeSet<DiskId>,
    /// The ISR members not marked as lost. They may hold the only copy of an entry.
    relied: BTreeSet<DiskId>,
    /// The ISRs proposed at `version`, with their changes. Any of them may be committed.
    proposed: Vec<(BTreeSet<DiskId>, Adjustment)>,
    followers: BTreeMap<DiskId, Progress>,
    tally: Tally,
    /// The last round number allocated to any follower.
    rounds: u64,
    /// The last entry durable on this node, and when its disk last progressed or was caught up.
    own: (EntryIndex, Time),
    /// Members with committed entries that this log lacks. While there are any, the leader proposes
    /// no ISR changes.
    ahead: BTreeSet<DiskId>,
    /// The earliest time for the next proposal or report to the controller.
    propose_at: Time,
    /// Log size above which a new replica gets a snapshot first.
    newest_first_bytes: u64,
}

impl Leader {
    /// Starts an epoch whose first entry is `start`.
    pub(super) fn begin(
        me: (DiskId, Boot),
        partition: &Partition,
        (start, newest_first_bytes): (EntryIndex, u64),
        scene: &mut Scene<'_>,
    ) -> Self {
        let mut leader = Self {
            id: partition.id,
            me,
            epoch: partition.epoch,
            start,
            commit: match planted(Bug::ServesBeforeStart) {
                false => scene.replica.commit(),
                true => scene.replica.persisted(),
            },
            answers_received: false,
            received: EntryIndex(0),
            version: 0,
            agreed: BTreeSet::new(),
            whole: BTreeSet::new(),
            relied: BTreeSet::new(),
            proposed: Vec::new(),
            followers: BTreeMap::new(),
            tally: Tally::default(),
            rounds: 0,
            own: (scene.replica.persisted(), scene.now),
            ahead: BTreeSet::new(),
            propose_at: scene.now,
            newest_first_bytes,
        };
        leader.adopt(partition, scene);
        leader
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(super) fn commit(&self) -> EntryIndex {
        self.commit
    }

    pub(super) fn received(&self) -> EntryIndex {
        self.received
    }

    /// Applies a new view of the partition in the same epoch.
    pub(super) fn adopt(&mut self, partition: &Partition, scene: &mut Scene<'_>) {
        if partition.version > self.version + 1 {
            // A replica may have been removed and assigned again between the two views.
            self.followers.retain(|disk, _| partition.member(*disk).is_some());
        }
        if partition.version > self.version {
            // Proposals for older versions are either in this ISR or can never be committed.
            self.version = partition.version;
            self.agreed = partition.members().collect();
            self.ahead.retain(|disk| self.agreed.contains(disk));
            let whole = partition.in_sync.iter().filter(|member| member.holds_committed());
            self.whole = whole.map(|member| member.disk).collect();
            let relied = partition.in_sync.iter().filter(|one| one.standing != Standing::Lost);
            self.relied = relied.map(|member| member.disk).collect();
            self.proposed.clear();
            self.propose_at = scene.now;
            // Retry now: an ex-member may get a snapshot, and a recreated replica will respond.
            let waits = |one: &&mut Progress| matches!(one.stage, Stage::Apart | Stage::Matching);
            let waiting = self.followers.values_mut().filter(waits);
            waiting.for_each(|progress| progress.rematch(scene.now));
        }
        // If a member cannot lead, one that crashes could hold a message's only usable copy.
        self.answers_received = partition.config.durability == Durability::Replicated
            && partition.in_sync.iter().all(Member::is_electable);
        self.followers.retain(|disk, _| partition.replicas.contains(disk));
        for &disk in partition.replicas.iter().filter(|disk| **disk != self.me.0) {
            let progress = self.followers.entry(disk).or_insert_with(|| Progress::new(scene.now));
            let node = scene.view.nodes.get(&disk);
            progress.is_up = node.is_some_and(|node| node.down.is_none());
            if !progress.is_up && progress.stage == Stage::Installing {
                // Free the transfer slot for other followers.
                progress.rematch(scene.now);
            }
            // A restarted follower has forgotten its leader, and waits to be contacted.
            node.map(|node| progress.hear(node.boot, scene.now));
        }
        self.work(scene);
    }

    /// Replicates entries that were appended after entry `before`.
    pub(super) fn appended(&mut self, before: EntryIndex, scene: &mut Scene<'_>) {
        for progress in self.followers.values_mut().filter(|progress| progress.held == before) {
            progress.moved = scene.now;
        }
        if scene.replica.persisted() == before {
            self.own.1 = scene.now;
        }
        self.advance(scene);
        self.pump_all(scene);
    }

    /// Runs all pending work after a response, a completed write, a new view or a timer.
    pub(super) fn work(&mut self, scene: &mut Scene<'_>) {
        let (persisted, last) = (scene.replica.persisted(), scene.replica.last());
        if persisted > self.own.0 || persisted == last {
            self.own = (persisted, scene.now);
        }
        self.advance(scene);
        self.renew(scene);
        self.pump_all(scene);
        self.repeat(scene);
        self.plan(scene);
        let wants = self.followers.values().filter_map(|progress| progress.wants(scene.now));
        scene.replica.want(wants.min());
    }

    /// Commits the entries that are durable on the whole ISR, once they include `start`. Also waits
    /// for followers about to join, as Kafka does: a distant one would otherwise never catch up
    /// with the commit index.
    fn advance(&mut self, scene: &Scene<'_>) {
        let held = |disk: &DiskId| match self.followers.get(disk) {
            _ if *disk == self.me.0 => scene.replica.persisted(),
            Some(progress) => progress.held,
            None => EntryIndex(0),
        };
        let newest = self.proposed.last().filter(|_| planted(Bug::SetChangedBeforeAgreed));
        let coming = self.coming(|progress| progress.is_near(scene.now), scene);
        let counted = self.proposed.iter().flat_map(|(set, _)| set).chain(&self.agreed);
        let counted = counted.chain(&coming);
        let counted = counted.filter(|disk| newest.is_none_or(|(set, _)| set.contains(disk)));
        let counted =
            counted.filter(|disk| !planted(Bug::FollowersNotAwaited) || **disk == self.me.0);
        let least = counted.map(held).min().unwrap_or_default();
        let answered = self.tally.reached(self.agreed.len().saturating_sub(1));
        let least = least.max(answered.min(scene.replica.persisted()));
        if least >= self.start {
            self.commit = self.commit.max(least);
            self.tally.forget(self.commit);
            self.note_received(scene);
        }
    }

    /// Advances `received`, if publishes are acknowledged on receipt.
    fn note_received(&mut self, scene: &Scene<'_>) {
        if !self.answers_received {
            return;
        }
        let is_near = |one: &Progress| one.is_near(scene.now) || self.holds_committed(one);
        let coming = self.coming(is_near, scene);
        let counted = self.proposed.iter().flat_map(|(set, _)| set).chain(&self.agreed);
        let others = counted.chain(&coming).filter(|disk| **disk != self.me.0).map(|disk| {
            self.followers.get(disk).map_or(EntryIndex(0), |progress| progress.received())
        });
        let (least, last) = (others.min(), scene.replica.last());
        self.received = self.received.max(least.map_or(last, |least| least.min(last)));
    }

    pub(super) fn match_answered(
        &mut self,
        (from, boot): (DiskId, Boot),
        round: u64,
        (matched, lacks): (Matched, Option<EntryIndex>),
        scene: &mut Scene<'_>,
    ) {
        let (now, last) = (scene.now, scene.replica.last());
        let (counts, commit) = (self.counts(from), self.commit);
        let is_whole = self.whole.contains(&from);
        let is_large = scene.replica.kept_bytes() > self.newest_first_bytes;
        let Some(progress) = self.heard(from, boot, round, now) else { return };
        if progress.stage == Stage::Streaming {
            return;
        }
        let falls_short = match matched {
            // Copying the whole log would keep it out of the ISR for too long.
            Matched::At(EntryIndex(0)) if !counts && is_large && !progress.is_oldest_first => {
                progress.loses_all(Stage::Lacking, now);
                false
            }
            Matched::At(at) if at <= last => {
                progress.matched((at, lacks), commit, now);
                self.ahead.remove(&from);
                at < commit || lacks.is_some() && is_whole
            }
            // Never replace the log of an ISR member: it may hold the only copy of an entry.
            Matched::Forgotten if !counts => {
                progress.loses_all(Stage::Lacking, now);
                false
            }
            // The follower reports this to the controller.
            Matched::Ahead { .. } => {
                progress.loses_all(Stage::Apart, now);
                self.ahead.extend(counts.then_some(from));
                false
            }
            Matched::At(_) | Matched::Forgotten => {
                progress.loses_all(Stage::Apart, now);
                true
            }
        };
        // It must not become leader before it has all committed entries again.
        if falls_short && self.relied.contains(&from) {
            let (partition, epoch) = (self.id, self.epoch);
            let complaint = Complaint::Damaged { partition, epoch, member: from };
            scene.duties.push(Duty::Complain(complaint));
        }
        self.work(scene);
    }

    /// Whether committed entries rely on this replica, by the current ISR or a proposed one.
    fn counts(&self, disk: DiskId) -> bool {
        let adds = |(_, one): &(_, Adjustment)| one.added.iter().any(|one| one.disk == disk);
        self.relied.contains(&disk) || self.proposed.iter().any(adds)
    }

    /// Handles a follower's progress report.
    pub(super) fn append_answered(
        &mut self,
        (from, boot): (DiskId, Boot),
        round: u64,
        (durable, last, gap): (EntryIndex, EntryIndex, bool),
        (commit, lacks): (EntryIndex, Option<EntryIndex>),
        scene: &mut Scene<'_>,
    ) {
        let (now, end) = (scene.now, scene.replica.last());
        let Some(progress) = self.heard(from, boot, round, now) else { return };
        if progress.stage != Stage::Streaming || durable > last || last > end {
            return;
        }
        progress.hold(durable, now);
        progress.pursue(end, now);
        progress.arrive(last);
        progress.knows = progress.knows.max(commit);
        progress.lacks(lacks, now);
        if gap && last < progress.next && progress.may_go_back(last, now) {
            progress.go_back(last);
        }
        self.tally.count(durable);
        self.work(scene);
    }

    /// Handles `Unmatched`: the follower must be reconciled again.
    pub(super) fn unmatched(
        &mut self,
        (from, boot): (DiskId, Boot),
        round: u64,
        scene: &mut Scene<'_>,
    ) {
        let now = scene.now;
        if let Some(progress) = self.heard(from, boot, round, now)
            && matches!(progress.stage, Stage::Streaming | Stage::Installing)
        {
            progress.rematch(now);
            self.repeat(scene);
        }
    }

    /// Records a response and returns the sender's progress, unless the boot or round is stale.
    fn heard(&mut self, from: DiskId, boot: Boot, round: u64, now: Time) -> Option<&mut Progress> {
        let progress = self.followers.get_mut(&from)?;
        let is_of_now = progress.hear(boot, now) && progress.round() == round;
        if is_of_now {
            progress.spoke = now;
        }
        is_of_now.then_some(progress)
    }

    /// Handles a completed disk read for a follower.
    pub(super) fn read_done(
        &mut self,
        (to, from): (DiskId, EntryIndex),
        result: Result<Vec<Record>, Unreadable>,
        scene: &mut Scene<'_>,
    ) {
        let Some(progress) = self.followers.get_mut(&to).filter(|one| one.reading == Some(from))
        else {
            return;
        };
        progress.reading = None;
        // The entries may have been truncated since they were read.
        let replica = &*scene.replica;
        let is_own = |record: &Record| {
            let Header { index, epoch, .. } = *record.header();
            index <= replica.last() && replica.epoch_at(index).is_none_or(|known| known == epoch)
        };
        let result = result.and_then(|mut records| {
            let is_there = records.first().is_some_and(|first| first.header().index == from);
            records.truncate(records.iter().take_while(|record| is_own(record)).count());
            let damage = if is_there { None } else { replica.missing(from) };
            damage.map_or(Ok((records, is_there)), Err)
        });
        match result {
            Ok((_, false)) => self.gone(to, scene),
            Ok((records, true)) => {
                if from == progress.next && !records.is_empty() {
                    self.send_entries(to, records, scene);
                }
                self.pump(to, scene);
            }
            Err(damage) if damage.index > EntryIndex(0) => {
                // If no other replica has the entry, a replica without it is better than none. A
                // follower outside the ISR gets a snapshot, and joins while backfilling.
                if !self.counts(to)
                    && let Some(progress) = self.followers.get_mut(&to)
                {
                    progress.loses_all(Stage::Lacking, scene.now);
                }
                self.finds_damage(damage, scene);
            }
            // A transient read error: the read is retried on the next input.
            Err(_) => {}
        }
    }

    /// Whether a follower's backfill is known to continue at `from`.
    pub(super) fn knows_lack(&self, of: DiskId, from: EntryIndex) -> bool {
        self.followers.get(&of).is_some_and(|progress| progress.first_lacked() == Some(from))
    }

    /// Handles a follower whose next entry was removed here. It gets a snapshot unless it is in the
    /// ISR, where it may hold the only copy of an entry.
    fn gone(&mut self, to: DiskId, scene: &mut Scene<'_>) {
        let counts = self.counts(to);
        let Some(progress) = self.followers.get_mut(&to) else { return };
        match counts {
            true => progress.begin(Stage::Apart, scene.now),
            false => progress.loses_all(Stage::Lacking, scene.now),
        }
        self.work(scene);
    }

    /// Handles an unreadable entry by asking the controller for another leader.
    pub(super) fn finds_damage(&mut self, damage: Unreadable, scene: &mut Scene<'_>) {
        scene.replica.finds_damage(damage);
        self.pump_all(scene);
        let (partition, epoch, member) = (self.id, self.epoch, self.me.0);
        let complaint = Complaint::Damaged { partition, epoch, member };
        scene.duties.push(Duty::Complain(complaint));
    }

    fn pump_all(&mut self, scene: &mut Scene<'_>) {
        let mut followers: Vec<DiskId> = self.followers.keys().copied().collect();
        jumble(Bug::SentInHashOrder, &mut followers);
        followers.into_iter().for_each(|to| self.pump(to, scene));
    }

    /// Sends a follower entries up to the flow-control limit, or the commit index if it has all.
    fn pump(&mut self, to: DiskId, scene: &mut Scene<'_>) {
        while let Some(progress) = self.followers.get_mut(&to).filter(|one| one.has_room()) {
            let next = progress.next;
            if next > scene.replica.last() {
                // The next leader will send this replica a snapshot, which must cover its commit
                // index.
                let is_damaged = scene.replica.damage().is_some();
                let after = if is_damaged { Duration::ZERO } else { TELL_AFTER };
                if progress.is_to_hear(self.commit, after, scene.now) {
                    self.send_append(to, Vec::new(), scene);
                }
                return;
            }
            match scene.replica.memory.entries(next, APPEND_BYTES_MAX) {
                Some(records) if !records.is_empty() => self.send_entries(to, records, scene),
                Some(_) | None => {
                    progress.reading = Some(next);
                    let (partition, bytes_max, is_older) = (self.id, APPEND_BYTES_MAX, false);
                    let from = next;
                    scene.duties.push(Duty::Read { partition, to, from, bytes_max, is_older });
                }
            }
        }
    }

    fn send_entries(&mut self, to: DiskId, records: Vec<Record>, scene: &mut Scene<'_>) {
        let bytes = records.iter().map(Record::len).sum();
        let last = records.last().expect("records is not empty").header().index;
        let records = records.iter().map(|record| record.bytes().clone()).collect();
        self.send_append(to, records, scene);
        let progress = self.followers.get_mut(&to).expect("known follower");
        progress.fly(last, bytes, scene.now);
    }

    fn send_append(&mut self, to: DiskId, records: Vec<Bytes>, scene: &mut Scene<'_>) {
        let progress = self.followers.get_mut(&to).expect("known follower");
        let index = EntryIndex(progress.next.0 - 1);
        let made_in = scene.replica.epoch_at(index).unwrap_or_default();
        let (previous, commit) = (Place { epoch: made_in, index }, self.commit);
        progress.tell(commit);
        let (epoch, round) = (self.epoch, progress.round());
        let message = ReplicaMessage::Append { epoch, round, previous, records, commit };
        scene.duties.push(Duty::Send { partition: self.id, to, message });
    }

    /// Sends the requests that are due, including retries.
    fn repeat(&mut self, scene: &mut Scene<'_>) {
        let due = |progress: &Progress| progress.again().is_some_and(|at| at <= scene.now);
        let due = self.followers.iter().filter(|(_, progress)| due(progress));
        let due: Vec<DiskId> = due.map(|(disk, _)| *disk).collect();
        for to in due {
            let progress = self.followers.get_mut(&to).expect("known follower");
            match progress.stage {
                Stage::Matching => {
                    progress.sent(scene.now);
                    let (epoch, version, starts) =
                        (self.epoch, self.version, scene.replica.epochs());
                    let round = progress.number(&mut self.rounds);
                    let message = ReplicaMessage::Match { epoch, version, round, starts };
                    scene.duties.push(Duty::Send { partition: self.id, to, message });
                }
                Stage::Lacking => self.begin_install(to, scene),
                Stage::Installing => self.send_piece(to, scene),
                Stage::Streaming if progress.is_quiet() => {
                    if progress.is_untold() {
                        progress.sent(scene.now);
                        self.send_append(to, Vec::new(), scene);
                    } else {
                        // Its report of a finished backfill may have been lost.
                        progress.rematch(scene.now);
                    }
                }
                Stage::Streaming => {
                    let (held, wait) = (progress.held, progress.wait);
                    progress.go_back(held);
                    self.pump(to, scene);
                    let progress = self.followers.get_mut(&to).expect("known follower");
                    // Resending is not progress, so keep the backoff.
                    progress.wait = wait;
                    progress.sent(scene.now);
                }
                Stage::Apart => {}
            }
        }
    }

    /// The status of each follower.
    pub(super) fn followers(&self) -> Vec<FollowerStatus> {
        let status = |(&disk, progress): (&DiskId, &Progress)| {
            let is_streaming = progress.stage == Stage::Streaming;
            FollowerStatus { disk, held: progress.held, is_streaming }
        };
        self.followers.iter().map(status).collect()
    }

    /// The time of the next timer.
    pub(super) fn wakeup(&self, now: Time, last: EntryIndex) -> Option<Time> {
        let waits_for_own = self.own.0 < last && self.agreed.len() > 1;
        let stuck = waits_for_own.then_some((self.own.1 + SLOW_AFTER).max(self.propose_at));
        let stuck = stuck.filter(|at| *at > now);
        let followers = self.followers.iter().flat_map(|(disk, progress)| {
            let holds_up = self.agreed.contains(disk) && progress.held < last;
            let slow = holds_up.then_some(progress.moved + SLOW_AFTER);
            // Past deadlines were already handled; only a view or a response changes them.
            let slow = slow.map(|at| at.max(self.propose_at)).filter(|at| *at > now);
            [progress.again(), progress.returns(now), progress.hears(), slow]
        });
        let waits = !self.proposed.is_empty() || self.propose_at > now;
        let pending = waits.then_some(self.propose_at);
        followers.chain([pending, stuck]).flatten().min()
    }

    pub(super) fn check(&self, last: EntryIndex) -> Result<(), String> {
        let (followers, proposals) = (self.followers.len(), self.proposed.len());
        if self.commit > last || self.start > last {
            return Err(format!(
                "(1) commit {} or start {} is beyond entry {last}",
                self.commit, self.start
            ));
        }
        if followers > REPLICAS_MAX || proposals > PROPOSALS_MAX {
            return Err(format!("(2) {followers} followers and {proposals} proposals"));
        }
        self.followers.values().try_for_each(Progress::check).map_err(|what| format!("(3) {what}"))
    }
}
