//! The leader side of replication: sends entries, tracks followers and advances the commit index.
//!
//! An entry is committed when it is durable on every member of the latest committed ISR and of
//! every proposed ISR whose outcome is unknown. Members are tracked by identity, so no follower
//! counts twice or in place of another.

mod delegation;
mod isr;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::message::{APPEND_BYTES_MAX, EntryId, MatchOutcome, ReplicaMessage};
use super::progress::{COMMIT_NOTIFY_DELAY, Progress, ProgressStage};
use super::{Action, ReplicationContext};
use crate::broker::log::{Header, Record, drop_partial_batch};
use crate::broker::status::FollowerStatus;
use crate::cluster::message::ReplicaReport;
use crate::cluster::metadata::{IsrChange, IsrMember, IsrState, Partition, REPLICAS_MAX};
use crate::cluster::topic::Durability;
use crate::error::ReadFailure;
use crate::ids::{Boot, DiskId, EntryIndex, Epoch, PartitionId};
use crate::small_limits::Limit;
use crate::time::Time;
use crate::zoo::{Tally, is_planted, shuffle_if_planted};

/// The least time without progress after which a replica counts as lagging.
pub const SLOW_AFTER: Duration = Duration::from_secs(1);
/// Time after which an ISR proposal is resent if no metadata view reflects it yet.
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
    /// The last entry durable on this node, and when its disk last progressed or was caught up.
    local_progress: (EntryIndex, Time),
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

impl Leader {
    /// Starts an epoch whose first entry is `start`.
    pub(super) fn begin(
        me: (DiskId, Boot),
        partition: &Partition,
        (start, newest_first_bytes): (EntryIndex, u64),
        ctx: &mut ReplicationContext<'_>,
    ) -> Self {
        let mut leader = Self {
            id: partition.id,
            me,
            epoch: partition.epoch,
            start,
            commit: match is_planted("serves-before-start") {
                false => ctx.replica.commit(),
                true => ctx.replica.persisted(),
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
            local_progress: (ctx.replica.persisted(), ctx.now),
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
            let relied = partition.in_sync.iter().filter(|one| one.standing != IsrState::Lost);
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
        for &disk in partition.replicas.iter().filter(|disk| **disk != self.me.0) {
            let progress =
                self.followers.entry(disk).or_insert_with(|| Box::new(Progress::new(ctx.now)));
            let node = ctx.view.nodes.get(&disk);
            progress.is_up = node.is_some_and(|node| node.down.is_none());
            if !progress.is_up && progress.stage == ProgressStage::Installing {
                // Free the transfer slot for other followers.
                progress.reconcile(ctx.now);
            }
            // A restarted follower has forgotten its leader, and waits to be contacted.
            node.map(|node| progress.observe_boot(node.boot, ctx.now));
        }
        self.poll(ctx);
    }

    /// Replicates entries that were appended after entry `before`.
    pub(super) fn on_appended(&mut self, before: EntryIndex, ctx: &mut ReplicationContext<'_>) {
        for progress in self.followers.values_mut().filter(|progress| progress.durable == before) {
            progress.progressed_at = ctx.now;
        }
        if ctx.replica.persisted() == before {
            self.local_progress.1 = ctx.now;
        }
        self.advance_commit(ctx);
        self.replicate_all(ctx);
    }

    /// Runs all pending work after a response, a completed write, a new view or a timer.
    pub(super) fn poll(&mut self, ctx: &mut ReplicationContext<'_>) {
        let persisted = ctx.replica.persisted();
        let last = ctx.replica.last();
        if persisted > self.local_progress.0 {
            let wait = ctx.now.since(self.local_progress.1);
            ctx.images.stall_limit.on_progress(self.me.0, wait, ctx.now);
        }
        self.stall_limit = ctx.images.stall_limit.at(ctx.now);
        if persisted > self.local_progress.0 || persisted == last {
            self.local_progress = (persisted, ctx.now);
        }
        self.advance_commit(ctx);
        self.schedule_snapshots(ctx);
        self.replicate_all(ctx);
        self.send_due(ctx);
        self.update_isr(ctx);
        let pins = self.followers.values().filter_map(|progress| progress.pinned_from(ctx.now));
        ctx.replica.pin_from(pins.min());
    }

    /// Commits the entries that are durable on the whole ISR, once they include `start`. Also waits
    /// for followers about to join, as Kafka does: a distant one would otherwise never catch up
    /// with the commit index.
    fn advance_commit(&mut self, ctx: &ReplicationContext<'_>) {
        let durable = |disk: &DiskId| match self.followers.get(disk) {
            _ if *disk == self.me.0 => ctx.replica.persisted(),
            Some(progress) => progress.durable,
            None => EntryIndex(0),
        };
        let newest = self.proposed.last().filter(|_| is_planted("set-changed-before-agreed"));
        let joining = self.joining(|progress| progress.is_nearly_caught_up(ctx.now), ctx);
        let counted = self.proposed.iter().flat_map(|(set, _)| set).chain(&self.isr);
        let counted = counted.chain(&joining);
        let counted = counted.filter(|disk| newest.is_none_or(|(set, _)| set.contains(disk)));
        let counted =
            counted.filter(|disk| !is_planted("followers-not-awaited") || **disk == self.me.0);
        let least = counted.map(durable).min().unwrap_or_default();
        let answered = self.tally.reached(self.isr.len().saturating_sub(1));
        let least = least.max(answered.min(ctx.replica.persisted()));
        let least = ctx.replica.within_commit_limit(least);
        if least >= self.start {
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
        let others = counted.chain(&joining).filter(|disk| **disk != self.me.0).map(|disk| {
            self.followers.get(disk).map_or(EntryIndex(0), |progress| progress.received())
        });
        let least = others.min();
        let last = ctx.replica.last();
        self.received = self.received.max(least.map_or(last, |least| least.min(last)));
    }

    pub(super) fn on_match_response(
        &mut self,
        (from, boot): (DiskId, Boot),
        round: u64,
        (matched, lacks): (MatchOutcome, Option<EntryIndex>),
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
        if progress.stage == ProgressStage::Streaming {
            return;
        }
        let is_incomplete = match matched {
            // Replaying the log would undo the restore's changes to the state (rule BK8).
            MatchOutcome::At(EntryIndex(0)) if is_restored => {
                // An ISR member accepts a snapshot only once it is marked as lost.
                let stage = match is_relied_on {
                    true => ProgressStage::Diverged,
                    false => ProgressStage::NeedsSnapshot,
                };
                progress.reset(stage, now);
                self.ahead.remove(&from);
                is_relied_on
            }
            // Copying the whole log would keep it out of the ISR for too long.
            MatchOutcome::At(EntryIndex(0))
                if !is_relied_on && is_large && !progress.is_oldest_first =>
            {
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
                self.ahead.extend(is_relied_on.then_some(from));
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
        (from, boot): (DiskId, Boot),
        round: u64,
        (durable, last, gap): (EntryIndex, EntryIndex, bool),
        (commit, lacks): (EntryIndex, Option<EntryIndex>),
        ctx: &mut ReplicationContext<'_>,
    ) {
        let now = ctx.now;
        let end = ctx.replica.last();
        let is_member = self.isr.contains(&from);
        let Some(progress) = self.responder(from, boot, round, now) else { return };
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
        (from, boot): (DiskId, Boot),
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
        (to, from): (DiskId, EntryIndex),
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
        match is_relied_on {
            true => progress.enter(ProgressStage::Diverged, ctx.now),
            false => progress.reset(ProgressStage::NeedsSnapshot, ctx.now),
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
            match ctx.replica.cache.entries(next, Limit::AppendBytes.get(APPEND_BYTES_MAX)) {
                Some(records) if !records.is_empty() => self.send_entries(to, records, ctx),
                Some(_) | None => {
                    progress.reading = Some(next);
                    let partition = self.id;
                    let bytes_max = Limit::AppendBytes.get(APPEND_BYTES_MAX);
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
        let waits_for_own = self.local_progress.0 < last && self.isr.len() > 1;
        let stuck = waits_for_own
            .then_some((self.local_progress.1 + self.stall_limit).max(self.propose_at));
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
