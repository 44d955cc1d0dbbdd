//! The leader side of replication: sends entries, tracks followers and advances the commit index.
//!
//! An entry is committed when it is durable on every member of the latest committed ISR and of
//! every proposed ISR whose outcome is unknown. Members are tracked by identity, so no follower
//! counts twice or in place of another.
//!
//! The leader keeps a `Progress` for each follower. A response updates it and calls `Leader::poll`,
//! which derives everything else: the commit index, the entries and retries to send, and any
//! change of the ISR. Within an epoch, the commit index never falls, and it does not advance until
//! it can include the epoch's `Start` entry.
//!
//! A follower gets a snapshot if the log cannot bring it up to date, if it is new and the log is
//! large, or if its disk is too full to store the control record that would free space. A snapshot
//! erases the follower's log, so none goes to a replica that committed entries rely on.

mod delegation;
mod isr;
mod probe;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::message::{APPEND_BYTES_MAX, EntryId, MatchOutcome, ReplicaMessage};
use super::progress::{COMMIT_NOTIFY_DELAY, Progress, ProgressStage};
use super::snapshot::{ChunkAck, SnapshotSender};
use super::{Action, ReplicationContext};
use crate::broker::log::{Header, Record, drop_partial_batch};
use crate::broker::status::FollowerStatus;
use crate::cluster::message::ReplicaReport;
use crate::cluster::metadata::{IsrChange, IsrMember, IsrState, Partition, REPLICAS_MAX};
use crate::cluster::topic::Durability;
use crate::error::ReadFailure;
use crate::ids::{Boot, DiskId, EntryIndex, Epoch, PartitionId};
use crate::marks::rare_branch;
use crate::time::Time;
use crate::zoo::{Tally, is_planted, shuffle_if_planted};

/// The least time without progress after which a replica counts as lagging.
pub const SLOW_AFTER: Duration = Duration::from_secs(1);
/// Time after which an ISR proposal is resent if no metadata view reflects it yet.
pub const PROPOSE_AGAIN: Duration = Duration::from_secs(1);

/// Maximum number of ISRs proposed per partition version.
const PROPOSALS_MAX: usize = 4;
/// Time without progress after which a follower with a full disk counts as stuck.
const STUCK_AFTER: Duration = Duration::from_secs(10);

/// The leader of a partition in one epoch.
///
/// Invariants, checked by [`Leader::check`]: (1) `start` and `commit` lie within the log; (2)
/// followers and proposals are within their limits; (3) each follower's own invariants hold.
#[derive(Debug)]
pub(crate) struct Leader {
    id: PartitionId,
    me: DiskId,
    epoch: Epoch,
    /// The epoch's `Start` entry.
    start: EntryIndex,
    /// The commit index; initially the last one that this replica knew.
    commit: EntryIndex,
    /// Whether publishes are acknowledged once the whole ISR has received them.
    acks_on_receipt: bool,
    /// The last entry received, durably or not, by all current and prospective ISR members. It
    /// advances only with `acks_on_receipt`, and after `start` is committed.
    received: EntryIndex,
    /// The partition version of the latest committed ISR known here.
    version: u64,
    isr: BTreeSet<DiskId>,
    /// The ISR members that have every committed entry, according to the metadata.
    complete: BTreeSet<DiskId>,
    /// The ISR members not marked as lost. They may hold the only copy of an entry.
    relied_on: BTreeSet<DiskId>,
    /// The ISRs proposed at `version`, with their changes. Any of them may be committed.
    proposed: Vec<(BTreeSet<DiskId>, IsrChange)>,
    /// Boxed, because a B-tree node has room for eleven values.
    followers: BTreeMap<DiskId, Box<Progress>>,
    tally: Tally,
    /// The last round (replication session) number allocated to any follower.
    rounds: u64,
    /// The last entry that is durable on this node.
    local_durable: EntryIndex,
    /// The last time that this node's disk made progress or was caught up.
    local_progressed_at: Time,
    /// Members with committed entries that this log lacks. While there are any, the leader proposes
    /// no ISR changes.
    ahead: BTreeSet<DiskId>,
    /// The earliest time for the next proposal or report to the controller.
    propose_at: Time,
    /// Log size above which a new replica gets a snapshot first.
    newest_first_bytes: u64,
    /// The shard's stall limit at the last poll.
    stall_limit: Duration,
}

/// A follower's progress, as it reports it in [`ReplicaMessage::AppendAnswer`].
#[derive(Clone, Copy, Debug)]
pub(super) struct AppendResponse {
    pub(super) durable: EntryIndex,
    pub(super) last: EntryIndex,
    pub(super) commit: EntryIndex,
    pub(super) gap: bool,
    pub(super) lacks: Option<EntryIndex>,
}

impl Leader {
    /// Starts an epoch whose first entry is `start`.
    pub(super) fn begin(
        me: DiskId,
        partition: &Partition,
        start: EntryIndex,
        newest_first_bytes: u64,
        ctx: &mut ReplicationContext<'_>,
    ) -> Self {
        let mut leader = Self {
            id: partition.id,
            me,
            epoch: partition.epoch,
            start,
            commit: if is_planted("serves-before-start") {
                ctx.replica.persisted()
            } else {
                ctx.replica.commit()
            },
            acks_on_receipt: false,
            received: EntryIndex(0),
            version: 0,
            isr: BTreeSet::new(),
            complete: BTreeSet::new(),
            relied_on: BTreeSet::new(),
            proposed: Vec::new(),
            followers: BTreeMap::new(),
            tally: Tally::default(),
            rounds: 0,
            local_durable: ctx.replica.persisted(),
            local_progressed_at: ctx.now,
            ahead: BTreeSet::new(),
            propose_at: ctx.now,
            newest_first_bytes,
            stall_limit: SLOW_AFTER,
        };
        leader.on_view(partition, ctx);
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
    pub(super) fn on_view(&mut self, partition: &Partition, ctx: &mut ReplicationContext<'_>) {
        if partition.version > self.version + 1 {
            // A replica may have been removed and assigned again between the two views.
            self.followers.retain(|disk, _| partition.member(*disk).is_some());
        }
        if partition.version > self.version {
            // Proposals for older versions are either in this ISR or can never be committed.
            self.version = partition.version;
            self.isr = partition.members().collect();
            self.ahead.retain(|disk| self.isr.contains(disk));
            let complete = partition.in_sync.iter().filter(|member| member.holds_committed());
            self.complete = complete.map(|member| member.disk).collect();
            let relied = partition.in_sync.iter().filter(|one| one.state != IsrState::Lost);
            self.relied_on = relied.map(|member| member.disk).collect();
            self.proposed.clear();
            self.propose_at = ctx.now;
            // Retry now: an ex-member may get a snapshot, and a recreated replica will respond.
            let waits = |one: &&mut Progress| {
                matches!(one.stage, ProgressStage::Diverged | ProgressStage::Reconciling)
            };
            let waiting = self.followers.values_mut().map(Box::as_mut).filter(waits);
            waiting.for_each(|progress| progress.reconcile(ctx.now));
        }

        // If a member cannot lead, one that crashes could hold a message's only usable copy.
        self.acks_on_receipt = partition.config.durability == Durability::Replicated
            && partition.in_sync.iter().all(IsrMember::is_electable);

        self.followers.retain(|disk, _| partition.replicas.contains(disk));
        for &disk in partition.replicas.iter().filter(|disk| **disk != self.me) {
            let progress =
                self.followers.entry(disk).or_insert_with(|| Box::new(Progress::new(ctx.now)));
            let node = ctx.view.nodes.get(&disk);
            progress.is_up = node.is_some_and(|node| node.down.is_none());
            if !progress.is_up && progress.stage == ProgressStage::Installing {
                // Free the transfer slot for other followers.
                progress.reconcile(ctx.now);
            }
            // A restarted follower has forgotten its leader, and waits to be contacted.
            if let Some(node) = node {
                progress.observe_boot(node.boot, ctx.now);
            }
        }
        self.poll(ctx);
    }

    /// Replicates entries that were appended after entry `before`.
    pub(super) fn on_appended(&mut self, before: EntryIndex, ctx: &mut ReplicationContext<'_>) {
        // A replica that had the whole log starts to lag only now. Otherwise the first publish
        // after an idle period would make every replica look stalled.
        for progress in self.followers.values_mut().filter(|progress| progress.durable == before) {
            progress.progressed_at = ctx.now;
        }
        if ctx.replica.persisted() == before {
            self.local_progressed_at = ctx.now;
        }

        self.advance_commit(ctx);
        self.replicate_all(ctx);
    }

    /// Runs all pending work after a response, a completed write, a new view or a timer.
    pub(super) fn poll(&mut self, ctx: &mut ReplicationContext<'_>) {
        let persisted = ctx.replica.persisted();
        let last = ctx.replica.last();
        if persisted > self.local_durable {
            let wait = ctx.now.since(self.local_progressed_at);
            ctx.images.stall_limit.on_progress(self.me, wait, ctx.now);
        }
        self.stall_limit = ctx.images.stall_limit.at(ctx.now);
        if persisted > self.local_durable || persisted == last {
            self.local_durable = persisted;
            self.local_progressed_at = ctx.now;
        }

        // The commit index advances first, so that the requests below carry it.
        self.advance_commit(ctx);
        self.schedule_snapshots(ctx);
        self.replicate_all(ctx);
        self.send_due(ctx);
        self.update_isr(ctx);

        // Retention must not remove entries that a follower is still copying, or that follower
        // would have to start again with a snapshot.
        let pins = self.followers.values().filter_map(|progress| progress.pinned_from(ctx.now));
        ctx.replica.pin_from(pins.min());
    }

    /// Commits the entries that are durable on the whole ISR, once they include `start`. Also waits
    /// for followers about to join, as Kafka does: a distant one would otherwise never catch up
    /// with the commit index.
    fn advance_commit(&mut self, ctx: &ReplicationContext<'_>) {
        let durable = |disk: &DiskId| match self.followers.get(disk) {
            _ if *disk == self.me => ctx.replica.persisted(),
            Some(progress) => progress.durable,
            None => EntryIndex(0),
        };
        let newest =
            if is_planted("set-changed-before-agreed") { self.proposed.last() } else { None };

        // Any proposed ISR may already be in effect, or may be rejected. The next leader can come
        // from any of these sets, so all of their members must have the entry (rule P4).
        let joining = self.joining(|progress| progress.is_nearly_caught_up(ctx.now), ctx);
        let counted = self.proposed.iter().flat_map(|(set, _)| set).chain(&self.isr);
        let counted = counted.chain(&joining);
        let counted = counted.filter(|disk| newest.is_none_or(|(set, _)| set.contains(disk)));
        let counted =
            counted.filter(|disk| !is_planted("followers-not-awaited") || **disk == self.me);
        let least = counted.map(durable).min().unwrap_or_default();

        // The tally counts responses only for a planted bug.
        let answered = self.tally.reached(self.isr.len().saturating_sub(1));
        let least = least.max(answered.min(ctx.replica.persisted()));

        // A backup may hold commits back at its cut.
        let least = ctx.replica.within_commit_limit(least);

        // Entries of earlier epochs commit only together with `Start` (rule P3).
        if least >= self.start {
            assert!(least <= ctx.replica.last(), "commit index {least} is beyond the log's end");
            self.commit = self.commit.max(least);
            self.tally.forget(self.commit);
            self.advance_received(ctx);
        }
    }

    /// Advances `received`, if publishes are acknowledged on receipt.
    fn advance_received(&mut self, ctx: &ReplicationContext<'_>) {
        if !self.acks_on_receipt {
            return;
        }
        let is_near =
            |one: &Progress| one.is_nearly_caught_up(ctx.now) || self.has_all_committed(one);
        let joining = self.joining(is_near, ctx);
        let counted = self.proposed.iter().flat_map(|(set, _)| set).chain(&self.isr);
        let others = counted.chain(&joining).filter(|disk| **disk != self.me).map(|disk| {
            self.followers.get(disk).map_or(EntryIndex(0), |progress| progress.received())
        });
        let least = others.min();
        let last = ctx.replica.last();
        self.received = self.received.max(least.map_or(last, |least| least.min(last)));
    }

    pub(super) fn on_match_response(
        &mut self,
        from: DiskId,
        boot: Boot,
        round: u64,
        matched: MatchOutcome,
        lacks: Option<EntryIndex>,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let now = ctx.now;
        let last = ctx.replica.last();
        let is_relied_on = self.relies_on(from);
        let commit = self.commit;
        let is_complete = self.complete.contains(&from);
        let is_large = ctx.replica.local_bytes() > self.newest_first_bytes;
        let is_restored = self.has_state_from_backup(ctx);
        let Some(progress) = self.responder(from, boot, round, now) else { return };

        // A repeated response would take back the progress made since the first one.
        if progress.stage == ProgressStage::Streaming {
            return;
        }

        let is_incomplete = match matched {
            // Replaying the log would undo the restore's changes to the state (rule BK8).
            MatchOutcome::At(EntryIndex(0)) if is_restored => {
                // An ISR member accepts a snapshot only once it is marked as lost.
                let stage = if is_relied_on {
                    ProgressStage::Diverged
                } else {
                    ProgressStage::NeedsSnapshot
                };
                progress.reset(stage, now);
                self.ahead.remove(&from);
                is_relied_on
            }
            // Copying the whole log would keep it out of the ISR for too long.
            MatchOutcome::At(EntryIndex(0)) if !is_relied_on && is_large => {
                progress.reset(ProgressStage::NeedsSnapshot, now);
                false
            }
            MatchOutcome::At(at) if at <= last => {
                progress.on_reconciled(at, lacks, commit, now);
                self.ahead.remove(&from);
                at < commit || lacks.is_some() && is_complete
            }
            // Never replace the log of an ISR member: it may hold the only copy of an entry.
            MatchOutcome::Forgotten if !is_relied_on => {
                self.replace_follower_log(from, ctx);
                false
            }
            // The follower reports this to the controller.
            MatchOutcome::Ahead { .. } => {
                progress.reset(ProgressStage::Diverged, now);
                if is_relied_on {
                    self.ahead.insert(from);
                }
                false
            }
            MatchOutcome::At(_) | MatchOutcome::Forgotten => {
                progress.reset(ProgressStage::Diverged, now);
                true
            }
        };

        // It must not become leader before it has all committed entries again.
        if is_incomplete && self.relied_on.contains(&from) {
            let report =
                ReplicaReport::Damaged { partition: self.id, epoch: self.epoch, member: from };
            ctx.duties.push(Action::Complain(report));
        }
        self.poll(ctx);
    }

    /// Whether committed entries rely on this replica, by the current ISR or a proposed one.
    fn relies_on(&self, disk: DiskId) -> bool {
        let adds = |(_, one): &(_, IsrChange)| one.added.iter().any(|one| one.disk == disk);
        self.relied_on.contains(&disk) || self.proposed.iter().any(adds)
    }

    /// Handles a follower's progress report.
    pub(super) fn on_append_response(
        &mut self,
        from: DiskId,
        boot: Boot,
        round: u64,
        response: AppendResponse,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let AppendResponse { durable, last, commit, gap, lacks } = response;
        let now = ctx.now;
        let end = ctx.replica.last();
        let is_member = self.isr.contains(&from);
        let Some(progress) = self.responder(from, boot, round, now) else { return };

        // A follower cannot have more than this log holds. Such a report must not reach the commit
        // index.
        if progress.stage != ProgressStage::Streaming || durable > last || last > end {
            return;
        }

        if is_member && durable > progress.durable {
            ctx.images.stall_limit.on_progress(from, now.since(progress.progressed_at), now);
        }
        progress.on_durable(durable, now);
        progress.update_caught_up(end, now);
        progress.on_received(last);
        progress.commit_acked = progress.commit_acked.max(commit);
        progress.update_backfill(lacks, now);

        // During a delegated catch-up, a gap means that the follower found no usable source.
        if gap && progress.delegated.is_some() {
            progress.fail_delegation(now);
            ctx.images.sources.fallbacks += 1;
        }
        if gap && last < progress.next && progress.record_gap(last, now) {
            progress.rewind(last);
        }

        self.tally.count(durable);
        self.poll(ctx);
    }

    /// Handles `Unmatched`: the follower must be reconciled again.
    pub(super) fn on_unmatched(
        &mut self,
        from: DiskId,
        boot: Boot,
        round: u64,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let now = ctx.now;
        if let Some(progress) = self.responder(from, boot, round, now)
            && matches!(progress.stage, ProgressStage::Streaming | ProgressStage::Installing)
        {
            progress.reconcile(now);
            self.send_due(ctx);
        }
    }

    /// Records the time of a follower's response and returns the follower's `Progress`; `None` if
    /// the response is from a stale boot or round.
    fn responder(
        &mut self,
        from: DiskId,
        boot: Boot,
        round: u64,
        now: Time,
    ) -> Option<&mut Progress> {
        let progress = self.followers.get_mut(&from)?.as_mut();
        let is_current = progress.observe_boot(boot, now) && progress.round() == round;
        if is_current {
            progress.responded_at = now;
        }
        is_current.then_some(progress)
    }

    /// Handles a completed disk read for a follower.
    pub(super) fn on_read_done(
        &mut self,
        to: DiskId,
        from: EntryIndex,
        result: Result<Vec<Record>, ReadFailure>,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let Some(progress) = self.followers.get_mut(&to).filter(|one| one.reading == Some(from))
        else {
            return;
        };
        progress.reading = None;

        // The entries may have been truncated since they were read.
        let replica = &*ctx.replica;
        let is_own = |record: &Record| {
            let Header { index, epoch, .. } = *record.header();
            index <= replica.last() && replica.epoch_at(index).is_none_or(|known| known == epoch)
        };
        let result = result.and_then(|mut records| {
            let is_there = records.first().is_some_and(|first| first.header().index == from);
            records.truncate(records.iter().take_while(|record| is_own(record)).count());
            drop_partial_batch(&mut records);
            let corruption = if is_there { None } else { replica.missing(from) };
            corruption.map_or(Ok((records, is_there)), Err)
        });

        match result {
            Ok((_, false)) => self.on_entries_removed(to, ctx),
            Ok((records, true)) => {
                if from == progress.next && !records.is_empty() {
                    self.send_entries(to, records, ctx);
                }
                self.replicate_to(to, ctx);
            }
            // A transient read error: the read is retried on the next input.
            Err(transient) if transient.index == EntryIndex(0) => {}
            Err(old) if old.index < ctx.replica.begins() => self.on_entries_removed(to, ctx),
            // If no other replica has the entry, a replica without it is better than none. A
            // follower outside the ISR gets a snapshot, and joins while backfilling.
            Err(lost) if ctx.replica.holes.is_unavailable(lost.index) => {
                if !self.relies_on(to) && lost.index <= ctx.replica.commit() {
                    self.replace_follower_log(to, ctx);
                }
            }
            Err(corruption) => ctx.replica.report_hole(corruption),
        }
    }

    /// Whether a follower's backfill is known to continue at `from`.
    pub(super) fn is_backfilling_from(&self, of: DiskId, from: EntryIndex) -> bool {
        self.followers.get(&of).is_some_and(|progress| progress.backfill_from() == Some(from))
    }

    /// Handles a follower whose next entry the leader has already removed. The follower gets a
    /// snapshot only outside the ISR, because an ISR member may hold the only copy of an entry.
    fn on_entries_removed(&mut self, to: DiskId, ctx: &mut ReplicationContext<'_>) {
        let is_relied_on = self.relies_on(to);
        let Some(progress) = self.followers.get_mut(&to) else { return };
        if is_relied_on {
            progress.enter(ProgressStage::Diverged, ctx.now)
        } else {
            progress.reset(ProgressStage::NeedsSnapshot, ctx.now)
        }
        self.poll(ctx);
    }

    fn replicate_all(&mut self, ctx: &mut ReplicationContext<'_>) {
        let mut followers: Vec<DiskId> = self.followers.keys().copied().collect();
        shuffle_if_planted("sent-in-hash-order", &mut followers);
        followers.into_iter().for_each(|to| self.replicate_to(to, ctx));
    }

    /// Sends entries to a follower, up to the flow-control limit. If there are none to send, sends
    /// only the commit index.
    fn replicate_to(&mut self, to: DiskId, ctx: &mut ReplicationContext<'_>) {
        if self.delegate(to, ctx) {
            return;
        }
        while let Some(progress) = self.followers.get_mut(&to).filter(|one| one.can_send()) {
            let next = progress.next;
            if next > ctx.replica.last() {
                if progress.poll_commit_notify(self.commit, COMMIT_NOTIFY_DELAY, ctx.now) {
                    self.send_append(to, Vec::new(), ctx);
                }
                return;
            }

            match ctx.replica.cache.entries(next, APPEND_BYTES_MAX.get()) {
                Some(records) if !records.is_empty() => self.send_entries(to, records, ctx),
                Some(_) | None => {
                    // This ends the loop. `on_read_done` sends the entries and continues.
                    progress.reading = Some(next);
                    let partition = self.id;
                    let bytes_max = APPEND_BYTES_MAX.get();
                    let from = next;
                    ctx.duties.push(Action::Read {
                        partition,
                        to,
                        from,
                        bytes_max,
                        is_older: false,
                    });
                }
            }
        }
    }

    fn send_entries(
        &mut self,
        to: DiskId,
        mut records: Vec<Record>,
        ctx: &mut ReplicationContext<'_>,
    ) {
        if is_planted("batch-cut-by-replication")
            && let Some(at) = records.iter().position(Record::is_continued)
        {
            records.truncate(at + 1);
        }
        let bytes = records.iter().map(Record::len).sum();
        let last = records.last().expect("records is not empty").header().index;
        let records = records.iter().map(|record| record.bytes().clone()).collect();
        self.send_append(to, records, ctx);
        let progress = self.followers.get_mut(&to).expect("known follower");
        progress.on_entries_sent(last, bytes, ctx.now);
    }

    fn send_append(&mut self, to: DiskId, records: Vec<Bytes>, ctx: &mut ReplicationContext<'_>) {
        let progress = self.followers.get_mut(&to).expect("known follower");
        let index = EntryIndex(progress.next.0 - 1);
        let previous_epoch = ctx.replica.epoch_at(index).unwrap_or_default();
        let previous = EntryId { epoch: previous_epoch, index };
        let commit = self.commit;
        progress.on_commit_sent(commit);
        let message = ReplicaMessage::Append {
            epoch: self.epoch,
            round: progress.round(),
            previous,
            records,
            commit,
        };
        ctx.duties.push(Action::Send { partition: self.id, to, message });
    }

    /// Sends the requests that are due, including retries.
    fn send_due(&mut self, ctx: &mut ReplicationContext<'_>) {
        let due = |progress: &Progress| progress.next_retry().is_some_and(|at| at <= ctx.now);
        let due = self.followers.iter().filter(|(_, progress)| due(progress));
        let due: Vec<DiskId> = due.map(|(disk, _)| *disk).collect();
        for to in due {
            let progress = self.followers.get_mut(&to).expect("known follower");
            match progress.stage {
                ProgressStage::Reconciling => {
                    progress.schedule_retry(ctx.now);
                    let epoch = self.epoch;
                    let version = self.version;
                    let starts = ctx.replica.epochs();
                    let round = progress.ensure_round(&mut self.rounds);
                    let message = ReplicaMessage::Match { epoch, version, round, starts };
                    ctx.duties.push(Action::Send { partition: self.id, to, message });
                }
                ProgressStage::NeedsSnapshot => self.start_snapshot(to, ctx),
                ProgressStage::Installing => self.send_chunk(to, ctx),
                ProgressStage::Streaming if progress.is_idle() => {
                    if progress.is_commit_unacked() {
                        progress.schedule_retry(ctx.now);
                        self.send_append(to, Vec::new(), ctx);
                    } else {
                        // Its report of a finished backfill may have been lost.
                        progress.reconcile(ctx.now);
                    }
                }
                ProgressStage::Streaming => {
                    // The entries in flight have timed out. Any of them may be lost, so all are
                    // sent again.
                    let durable = progress.durable;
                    let backoff = progress.retry_backoff;
                    progress.rewind(durable);
                    self.replicate_to(to, ctx);
                    let progress = self.followers.get_mut(&to).expect("known follower");
                    // Resending is not progress, so keep the backoff.
                    progress.retry_backoff = backoff;
                    progress.schedule_retry(ctx.now);
                }
                ProgressStage::Diverged => {}
            }
        }
    }

    /// Handles a follower's acknowledgement of snapshot chunks.
    pub(super) fn on_install_response(
        &mut self,
        from: DiskId,
        boot: Boot,
        round: u64,
        have: u64,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let now = ctx.now;
        let Some(progress) = self.responder(from, boot, round, now) else { return };
        let Some(sender) = progress.snapshot.as_mut() else { return };
        match sender.on_ack(have, now) {
            ChunkAck::Moved => {
                progress.on_chunk_acked(now);
                self.send_due(ctx);
            }
            ChunkAck::Busy => progress.wait_for_slot(now),
            ChunkAck::Ignored => {}
        }
    }

    /// Handles a follower whose backfill needs entries that the leader has removed. The follower
    /// gets a newer snapshot only after leaving the ISR, because it may hold the only copy of an
    /// entry.
    pub(super) fn on_backfill_removed(&mut self, to: DiskId, ctx: &mut ReplicationContext<'_>) {
        if let Some(progress) = self.followers.get_mut(&to) {
            progress.is_outdated = true;
        }
        self.poll(ctx);
    }

    /// Whether the state began as the checkpoint of a backup, so that an empty follower cannot
    /// derive it from the log (rule BK8).
    fn has_state_from_backup(&self, ctx: &ReplicationContext<'_>) -> bool {
        let origin = ctx.view.partitions.get(&self.id).and_then(|partition| partition.origin);
        // A leader that has applied nothing has only its log to offer.
        origin.is_some_and(|origin| origin.is_in_backup())
            && ctx.replica.commit() > EntryIndex(0)
            && !is_planted("restored-log-replayed")
    }

    /// Schedules a new snapshot for followers outside the ISR that need one.
    fn schedule_snapshots(&mut self, ctx: &mut ReplicationContext<'_>) {
        let needs = |(disk, one): &(&DiskId, &Progress)| {
            (one.is_outdated || Self::is_stuck_on_full_disk(**disk, one, ctx))
                && !self.relies_on(**disk)
        };
        let followers = self.all_progress().filter(needs);
        let followers: Vec<DiskId> = followers.map(|(disk, _)| *disk).collect();
        followers.into_iter().for_each(|disk| self.replace_follower_log(disk, ctx));
    }

    /// Schedules a snapshot for a follower that may hold retained entries. The snapshot erases
    /// them, so it waits until this log is verified, and repaired if necessary (rule P8b).
    fn replace_follower_log(&mut self, of: DiskId, ctx: &mut ReplicationContext<'_>) {
        let progress = self.followers.get_mut(&of).expect("known follower");
        progress.reset(ProgressStage::NeedsSnapshot, ctx.now);
        let holes = &mut ctx.replica.holes;
        if progress.verification <= holes.verified && !is_planted("erased-before-verified") {
            progress.verification = holes.request_verification();
        }
    }

    /// Whether a follower is stuck because its disk is too full to store the control record that
    /// would free space. A snapshot helps if the leader has deleted entries since the follower's
    /// last one.
    fn is_stuck_on_full_disk(
        disk: DiskId,
        progress: &Progress,
        ctx: &ReplicationContext<'_>,
    ) -> bool {
        let has_removable_entries = progress.snapshot_start < ctx.replica.deleted_below;
        let is_behind = match progress.stage {
            ProgressStage::Streaming => progress.durable < ctx.replica.last(),
            // A former leader cannot even store the new epoch.
            ProgressStage::Reconciling => true,
            ProgressStage::NeedsSnapshot | ProgressStage::Installing | ProgressStage::Diverged => {
                false
            }
        };
        progress.is_up
            && has_removable_entries
            && is_behind
            && ctx.now.since(progress.progressed_at) >= STUCK_AFTER
            && ctx.view.nodes.is_full(disk)
    }

    /// Starts sending a snapshot to a follower, if a transfer slot is free.
    fn start_snapshot(&mut self, to: DiskId, ctx: &mut ReplicationContext<'_>) {
        let now = ctx.now;
        let progress = self.followers.get_mut(&to).expect("known follower");
        if progress.verification > ctx.replica.holes.verified {
            return progress.wait_for_slot(now);
        }
        let Some(slot) = ctx.images.acquire_send() else { return progress.wait_for_slot(now) };

        let snapshot = ctx.replica.snapshot();

        rare_branch("snapshot-started", Some(self.id));
        progress.start_snapshot(SnapshotSender::begin(snapshot, slot, now), now);
        self.send_chunk(to, ctx);
    }

    /// Sends the next snapshot chunk, or abandons a stalled transfer.
    fn send_chunk(&mut self, to: DiskId, ctx: &mut ReplicationContext<'_>) {
        let progress = self.followers.get_mut(&to).expect("known follower");
        let Some(sender) = progress.snapshot.as_ref().filter(|one| !one.is_stalled(ctx.now)) else {
            // Free the transfer slot for other followers.
            progress.reconcile(ctx.now);
            return progress.schedule_retry(ctx.now);
        };

        let snapshot = sender.meta();
        let (at, piece) = sender.next_chunk();
        progress.schedule_retry(ctx.now);
        let message = ReplicaMessage::Install {
            epoch: self.epoch,
            round: progress.ensure_round(&mut self.rounds),
            image: snapshot,
            at,
            piece,
        };
        ctx.duties.push(Action::Send { partition: self.id, to, message });
    }

    /// The status of each follower.
    pub(super) fn followers(&self) -> Vec<FollowerStatus> {
        let status = |(&disk, progress): (&DiskId, &Progress)| {
            let is_streaming = progress.stage == ProgressStage::Streaming;
            FollowerStatus { disk, held: progress.durable, is_streaming }
        };
        self.all_progress().map(status).collect()
    }

    fn progress_of(&self, follower: DiskId) -> Option<&Progress> {
        self.followers.get(&follower).map(Box::as_ref)
    }

    fn all_progress(&self) -> impl Iterator<Item = (&DiskId, &Progress)> {
        self.followers.iter().map(|(disk, progress)| (disk, progress.as_ref()))
    }

    /// The time of the next timer.
    pub(super) fn wakeup(&self, now: Time, last: EntryIndex) -> Option<Time> {
        let waits_for_own = self.local_durable < last && self.isr.len() > 1;
        let stuck = waits_for_own
            .then_some((self.local_progressed_at + self.stall_limit).max(self.propose_at));
        let stuck = stuck.filter(|at| *at > now);
        let followers = self.followers.iter().flat_map(|(disk, progress)| {
            let is_behind = self.isr.contains(disk) && progress.durable < last;
            let slow = is_behind.then_some(progress.progressed_at + self.stall_limit);
            // Past deadlines were already handled; only a view or a response changes them.
            let slow = slow.map(|at| at.max(self.propose_at)).filter(|at| *at > now);
            let retry = progress.next_retry();
            let rejoin = progress.next_rejoin(now);
            [retry, rejoin, progress.commit_notify_due(), progress.delegation_deadline(), slow]
        });
        let waits = !self.proposed.is_empty() || self.propose_at > now;
        let pending = waits.then_some(self.propose_at);
        followers.chain([pending, stuck]).flatten().min()
    }

    pub(super) fn check(&self, last: EntryIndex) -> Result<(), String> {
        let followers = self.followers.len();
        let proposals = self.proposed.len();
        if self.commit > last || self.start > last {
            return Err(format!(
                "(1) commit index {} or epoch start {} exceeds the last log index {last}",
                self.commit, self.start
            ));
        }
        if followers > REPLICAS_MAX || proposals > PROPOSALS_MAX {
            return Err(format!(
                "(2) too many followers ({followers}) or ISR proposals ({proposals})"
            ));
        }
        self.followers
            .values()
            .try_for_each(|progress| progress.check())
            .map_err(|what| format!("(3) {what}"))
    }
}
