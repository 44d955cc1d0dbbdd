//! Local compaction: the leader schedules rounds, reads their pages and appends their blocks
//! (`docs/internals/design/compaction.md`).
//!
//! A round starts with a `Begin` record, and compacts the entries before it once it is committed. A
//! message is thus never removed for a successor that a failover could still truncate (rule K2).
//!
//! Each block replaces one range of offsets when it commits. The ranges ascend, so a tombstone is
//! never removed before the value that it deletes. The state is therefore valid after every block,
//! and a round may be abandoned at any point. A new leader starts another.
//!
//! Every round rewrites all survivors, so the schedule keeps that work proportional to the new data
//! (rule K5). A round starts at once when the new data is as large as the survivors, and at least
//! `UNCOMPACTED_BYTES_MIN`. Otherwise it waits in proportion, for up to a day. Rounds are rarer
//! while they find mostly new keys, because they then free little.
//!
//! # K5. Rewriting is proportional to new data
//!
//! *Without it:* one update a second rewrites a table of 500 MB on three disks every ten seconds.
//!
//! # K7. Compaction stops before the topic's lag
//!
//! A round leaves out the entries that are newer than `min.compaction.lag.ms`, even if it was
//! requested.
//!
//! *Without it:* a versioned store of Kafka Streams restores only the latest value of each key, and
//! joins with past values give null.
//!
//! If a Kafka client has stored a `cleanup.policy` with `compact`, an automatic round also waits
//! until Kafka would close its active segment: at `segment.bytes` of uncompacted log, or when the
//! first uncompacted message reaches `segment.ms` or `max.compaction.lag.ms`. It does not wait once
//! the leader's disk is within both 8 GiB and 10% of being full, because no round can run on a full
//! one.
//!
//! *Without it:* a consumer of a change topic that restarts for 30 s misses the changes in between.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::Partition;
use super::archive::minus;
use super::compaction_hold::compaction_holds;
use super::handover::HandoverState;
use super::partition_log::PartitionLog;
use crate::broker::command::{CommandResponse, CompactCommand};
use crate::broker::context::{Context, ReadPurpose};
use crate::broker::log::{
    CompactionRecord, CompactionRound, ControlRecord, EvictOutcome, LocalLogStart, Record,
};
use crate::broker::request::{ReplyTo, Response};
use crate::ids::{EntryIndex, Offset};
use crate::marks::rare_branch;
use crate::small_limits::Limit;
use crate::time::Time;
use crate::zoo::is_planted;

/// The size of the uncompacted log from which a round starts at once, unless the survivors are
/// larger.
const UNCOMPACTED_BYTES_MIN: Limit<u64> = Limit::new(1 << 20, "uncompacted-bytes", &[500, 5_000]);
/// The size of the survivors at which a partition is no longer compacted.
pub(super) const SURVIVOR_BYTES_MAX: u64 = 8 << 30;
/// The shortest and longest time for which a new message waits for a round.
const DELAY_MIN: Limit<Duration> =
    Limit::new(Duration::from_secs(10), "compaction-delay-ms", &[200, 2_000]);
const DELAY_MAX: Duration = Duration::from_secs(86_400);
/// The wait in milliseconds, per byte of survivors for each byte of uncompacted log.
const DELAY_MILLIS_PER_RATIO: u64 = 60_000;
/// The factor by which rounds are rarer while they find mostly new keys, and so free little.
const GROWTH_FACTOR: u64 = 3;
/// The size of survivors that adds nothing to the wait.
const SMALL_TABLE_BYTES: Limit<u64> = Limit::new(64 << 10, "small-table-bytes", &[500, 4_000]);
/// The time between a round's `Begin` and its first read, in which consumers can reach its end.
const READER_GRACE: Duration = Duration::from_secs(2);
/// The minimum time for which a tombstone stays once it has taken effect.
const TOMBSTONE_RETENTION: Duration = Duration::from_secs(86_400);
/// As `TOMBSTONE_RETENTION`, for internal topics. Their only readers are tasks that load a table.
const INTERNAL_TOMBSTONE_RETENTION: Duration = Duration::from_secs(600);
/// The size of the input up to which a round is small.
const SMALL_ROUND_BYTES: Limit<u64> = Limit::new(4 << 20, "large-round-bytes", &[2_000, 10_000]);
/// The maximum rounds in progress per shard: small ones, and large ones.
const ROUNDS_MAX: [usize; 2] = [32, 1];
/// The number of uncommitted blocks at which a round stops reading.
const UNCOMMITTED_BLOCKS_MAX: Limit<usize> = Limit::new(4, "uncommitted-blocks", &[1]);
/// The interval at which a blocked round is checked again.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The backoff after a failed round.
const FAILURE_BACKOFF: Duration = Duration::from_secs(60);

/// The leader's progress and schedule of local compaction.
#[derive(Debug, Default)]
pub(super) struct LocalCompaction {
    phase: Phase,
    /// The round's blocks that are not known to be committed, with their sizes.
    uncommitted: VecDeque<(EntryIndex, usize)>,
    check_at: Option<Time>,
    /// The earliest time for a round that no client requested.
    not_before: Time,
    /// The time since which some message has waited for a round.
    waiting_since: Option<Time>,
    /// The offset below which a client has asked for compaction.
    requested: Option<Offset>,
    /// The entry whose commit completes the last request.
    completes_at: EntryIndex,
    /// Whether the previous round found mostly new keys.
    is_growing: bool,
    /// Whether this leader has begun a round.
    has_begun: bool,
    /// The round's place in the shard's queue of large rounds, while it waits for a permit.
    ticket: Option<Arc<()>>,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Idle,
    /// `Begin` was appended at or after this position. The round may start at this time.
    Begun(LocalLogStart, Time),
    Running(Box<RunningRound>),
    /// The round's last block was appended at or before this entry.
    Committing(EntryIndex),
}

#[derive(Debug)]
struct RunningRound {
    round: CompactionRound,
    /// The first offset of the read in flight.
    reading: Option<Offset>,
    /// Counts towards `ROUNDS_MAX`.
    _permit: Arc<()>,
}

impl LocalCompaction {
    pub(super) fn wakeup(&self) -> Option<Time> {
        self.check_at
    }

    /// The size of the round's blocks that are not known to be committed.
    pub(super) fn uncommitted_bytes(&self) -> usize {
        self.uncommitted.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Joins the queue of large rounds if necessary, and returns whether this round is its first.
    ///
    /// A busy partition asks for a permit at every input, and an idle one only at `POLL_INTERVAL`.
    /// Without the queue, a few busy tables could keep an idle one from ever being compacted.
    fn has_turn(&mut self, queue: &mut VecDeque<Weak<()>>) -> bool {
        let ticket = self.ticket.get_or_insert_with(|| {
            let ticket = Arc::new(());
            queue.retain(|waiting| waiting.strong_count() > 0);
            queue.push_back(Arc::downgrade(&ticket));
            ticket
        });
        queue.iter().find_map(Weak::upgrade).is_some_and(|first| Arc::ptr_eq(&first, ticket))
    }

    /// Takes the next step of local compaction, if one is due. Cheap enough to call after every
    /// input.
    pub(super) fn advance(
        &mut self,
        log: &mut PartitionLog,
        handover: &HandoverState,
        ctx: &mut Context<'_>,
    ) {
        if !compacts_locally(log, ctx) || log.view.frozen || handover.is_active() {
            *self = LocalCompaction::default();
            return;
        }
        if !ctx.may_append_to(&log.view.topic) {
            let check_at = Some(ctx.now.since_start + DELAY_MIN.normal());
            *self = LocalCompaction { check_at, ..LocalCompaction::default() };
            return;
        }
        let commit = log.replica.commit();
        while self.uncommitted.pop_front_if(|(at, _)| *at <= commit).is_some() {}
        self.check_at = None;
        match self.phase {
            Phase::Idle => self.begin_round_if_due(log, ctx),
            Phase::Begun(end, at) => self.start_round(end, at, log, handover, ctx),
            Phase::Running(_) => self.read_page(log, handover, ctx),
            Phase::Committing(last) if last <= commit => self.end_round(log, ctx),
            Phase::Committing(_) => {}
        }
    }

    /// The time at which the next round is due. The wait grows with the ratio of survivors to `new`
    /// bytes, which limits how often a large table is rewritten (rule K5).
    fn round_due_at(
        &mut self,
        new: u64,
        delay_max: Duration,
        now: Time,
        log: &PartitionLog,
    ) -> Option<Time> {
        let state = &log.replica.state;
        let old = state.survivors.bytes();
        if state.start == state.end || old >= SURVIVOR_BYTES_MAX {
            self.requested = None;
            self.waiting_since = None;
            return None;
        }
        if self.requested.is_some() {
            return Some(now);
        }
        let factor = if self.is_growing { GROWTH_FACTOR } else { 1 };
        let old = factor * old;
        if new >= old && UNCOMPACTED_BYTES_MIN.is_reached(new) {
            return Some(self.not_before);
        }
        if state.survivors.end_offset() == state.end {
            return None;
        }
        let millis =
            old.saturating_sub(SMALL_TABLE_BYTES.get()) * DELAY_MILLIS_PER_RATIO / new.max(1);
        let delay = Duration::from_millis(factor * millis).clamp(DELAY_MIN.get(), DELAY_MAX);
        let delay =
            if is_planted("small-table-waits-long") { DELAY_MAX } else { delay.min(delay_max) };
        Some((*self.waiting_since.get_or_insert(now) + delay).max(self.not_before))
    }

    /// Whether this leader has begun no round, and a message has waited longer than `DELAY_MAX`.
    fn is_first_round_overdue(&self, lag: Duration, log: &PartitionLog, ctx: &Context<'_>) -> bool {
        if self.has_begun {
            return false;
        }
        let state = &log.replica.state;
        let first = state.start.max(state.survivors.end_offset());
        let cutoff = minus(ctx.cluster_time, lag + DELAY_MAX);
        state.time_index.time_of(first).is_some_and(|appended| appended < cutoff)
    }

    fn begin_round_if_due(&mut self, log: &mut PartitionLog, ctx: &mut Context<'_>) {
        let state = &log.replica.state;
        let now = ctx.now.since_start;
        let lag = ctx.resources.view.settings.compaction_lag(&log.view.topic);
        let held_after = compaction_holds(log, ctx).map(|hold| hold.after).min();
        let aged = held_after.map(|after| state.uncompacted_until(after));
        if aged == Some(None) {
            let has_newer = state.start.max(state.survivors.end_offset()) < state.end;
            self.check_at = has_newer.then(|| now + DELAY_MIN.normal());
            self.requested = None;
            return;
        }
        let (aged_end, aged_bytes) = aged.flatten().unzip();
        let new = aged_bytes.unwrap_or(state.time_index.bytes());
        let lag_max = ctx.resources.view.settings.compaction_lag_max(&log.view.topic);
        let mut delay_max =
            lag_max.map_or(DELAY_MAX, |max| max.saturating_sub(lag.unwrap_or_default()));
        if self.is_first_round_overdue(lag.unwrap_or_default(), log, ctx) {
            // Otherwise each new leader would start the wait again.
            delay_max = delay_max.min(DELAY_MIN.normal());
        }
        self.check_at = self.round_due_at(new, delay_max, now, log);
        if self.check_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        // A round needs free space, so it cannot wait until the disk is full.
        let is_urgent =
            self.requested.is_some() || ctx.resources.is_nearly_full || log.needs_space(ctx);
        if !is_urgent && is_in_active_segment(log, ctx) {
            self.check_at = Some(now + DELAY_MIN.normal());
            return;
        }
        let begin = ControlRecord::Compaction(Box::new(CompactionRecord::Begin));
        log.write_control_records(vec![begin], ctx);
        let replica = &log.replica;
        let first = replica.last();
        let offset = replica.log_end();
        let time = replica.time();
        let end = aged_end.unwrap_or(LocalLogStart { first, offset, time });
        self.phase = Phase::Begun(end, now + READER_GRACE);
        self.waiting_since = None;
        self.has_begun = true;
    }

    /// Starts the round that ends at `end`, once its `Begin` is committed, the time `at` has come
    /// and the shard has room for it.
    fn start_round(
        &mut self,
        end: LocalLogStart,
        at: Time,
        log: &mut PartitionLog,
        handover: &HandoverState,
        ctx: &mut Context<'_>,
    ) {
        let state = &log.replica.state;
        let now = ctx.now.since_start;
        // The commit of a marker brings the round back here (rule Y6).
        if state.applied < end.first || state.stable_end() < end.offset {
            return;
        }
        if now < at && self.requested.is_none() {
            self.check_at = Some(at);
            return;
        }
        let is_large = state.survivors.bytes() + state.time_index.bytes() > SMALL_ROUND_BYTES.get();
        let has_turn = !is_large || self.has_turn(&mut ctx.resources.waiting_large_rounds);
        let permits = &ctx.resources.compaction_rounds[usize::from(is_large)];
        if !has_turn || Arc::strong_count(permits) > ROUNDS_MAX[usize::from(is_large)] {
            self.check_at = Some(now + POLL_INTERVAL);
            return;
        }
        self.ticket = None;
        let retention = if log.view.topic.is_internal() {
            INTERNAL_TOMBSTONE_RETENTION
        } else {
            ctx.resources.view.settings.tombstone_retention(&log.view.topic, TOMBSTONE_RETENTION)
        };
        // A wrong clock may have left a later time in the log (rule T6).
        let round = CompactionRound::new(state, end, end.time.min(ctx.cluster_time), retention);
        let running = RunningRound { round, reading: None, _permit: permits.clone() };
        self.phase = Phase::Running(Box::new(running));
        self.read_page(log, handover, ctx);
    }

    /// Starts the round's next read. Every page takes a disk read, and so an input of its own.
    fn read_page(
        &mut self,
        log: &mut PartitionLog,
        handover: &HandoverState,
        ctx: &mut Context<'_>,
    ) {
        let Phase::Running(running) = &mut self.phase else { return };
        let uncommitted = &self.uncommitted;
        if running.reading.is_some() || UNCOMMITTED_BLOCKS_MAX.is_reached(uncommitted.len()) {
            return;
        }
        let Some((from, limits)) = running.round.next_page(log.replica.state.start) else {
            ctx.counters().compaction.removed += running.round.removed;
            self.is_growing = running.round.has_found_growth();
            let last = uncommitted.back().map_or(log.replica.commit(), |(at, _)| *at);
            self.phase = Phase::Committing(last);
            return self.advance(log, handover, ctx);
        };
        running.reading = Some(from);
        let (count_max, bytes_max) = limits;
        if log.start_read(from, count_max, bytes_max, ReadPurpose::Compaction(from), ctx).is_err() {
            self.take_compaction_read(from);
            self.check_at = Some(ctx.now.since_start + POLL_INTERVAL);
        }
    }

    /// Marks the read that began at `from` as ended. Returns `false` if no round waits for it.
    pub(super) fn take_compaction_read(&mut self, from: Offset) -> bool {
        let Phase::Running(running) = &mut self.phase else { return false };
        running.reading.take_if(|reading| *reading == from).is_some()
    }

    /// Handles the end of the read that began at `from`. `page` is `None` if the read failed.
    pub(super) fn on_compaction_read(
        &mut self,
        from: Offset,
        page: Option<&[Record]>,
        log: &mut PartitionLog,
        handover: &HandoverState,
        ctx: &mut Context<'_>,
    ) {
        let is_awaited = self.take_compaction_read(from);
        let time = log.control_time(ctx);
        let (Phase::Running(running), true) = (&mut self.phase, is_awaited) else {
            return;
        };
        match page.map(|page| running.round.on_page(log.view.id, page, &log.replica.state)) {
            Some(Ok(blocks)) => {
                // Survivors of packs would otherwise grow past the topic's size limit (rule A9).
                let compresses = !log.view.topic.is_internal();
                let append = |block| log.replica.append_block(block, compresses, time);
                let records: Vec<Record> = blocks.into_iter().map(append).collect();
                let sizes = records.iter().map(|record| (record.header().index, record.len()));
                self.uncommitted.extend(sizes);
                if !records.is_empty() {
                    log.write(records, ctx);
                }
            }
            Some(Err(_)) | None => {
                ctx.counters().compaction.failures += 1;
                let not_before = ctx.now.since_start + FAILURE_BACKOFF;
                *self =
                    LocalCompaction { not_before, has_begun: true, ..LocalCompaction::default() };
            }
        }
        self.advance(log, handover, ctx);
    }

    fn end_round(&mut self, log: &mut PartitionLog, ctx: &mut Context<'_>) {
        rare_branch("compaction-ended", Some(log.view.id));
        ctx.counters().compaction.rounds += 1;
        self.phase = Phase::Idle;
        let compacted = log.replica.state.survivors.end_offset();
        if self.requested.take_if(|below| *below <= compacted).is_some() {
            // Writes become durable in order. So once this entry is committed, the checkpoint that
            // deletes the compacted entries is durable too.
            log.write_control_records(vec![ControlRecord::NO_OP], ctx);
            self.completes_at = log.replica.last();
        }
        self.begin_round_if_due(log, ctx);
    }

    /// The first offset to retain, if the survivors must shrink for the log to fit in `bytes_max`.
    /// During a round, sizes are too high and nothing is trimmed.
    pub(super) fn keep_survivors_from(
        &self,
        bytes_max: Option<u64>,
        log: &PartitionLog,
    ) -> Option<Offset> {
        let state = &log.replica.state;
        let room = bytes_max?.saturating_sub(state.time_index.charged_bytes());
        let is_exact = matches!(self.phase, Phase::Idle | Phase::Begun(..));
        if is_exact { state.survivors.keep_from(room, state.end) } else { None }
    }
}

impl Partition {
    /// Handles a client's request to compact now, or to report on that request.
    pub(in crate::broker) fn compact(
        &mut self,
        reply: ReplyTo,
        command: CompactCommand,
        ctx: &mut Context<'_>,
    ) {
        if !self.log.replica.serving() {
            return ctx.refuse(reply, self.log.not_serving());
        }
        if command == CompactCommand::Start {
            self.compaction.requested = Some(self.log.replica.state.end);
            self.compaction.advance(&mut self.log, &self.handover, ctx);
        }
        let LocalCompaction { requested, completes_at, .. } = self.compaction;
        let is_pending = requested.is_some() || self.log.replica.commit() < completes_at;
        ctx.respond(reply, Response::Command(Box::new(CommandResponse::Compacting(is_pending))));
    }

    pub(super) fn on_compaction_committed(&mut self, ctx: &mut Context<'_>) {
        self.log.drop_superseded(ctx);
        self.archiving.update_unarchived(&self.log);
    }
}

impl PartitionLog {
    /// Evicts cached entries that compaction of the log or the archive may have superseded,
    /// including compactions under another leader.
    pub(super) fn drop_superseded(&mut self, ctx: &mut Context<'_>) {
        let state = &self.replica.state;
        let local = state.survivors.end().map_or(0, |end| end.first.0.saturating_sub(1));
        let last = state.archive.compacted().max(EntryIndex(local));
        while let EvictOutcome::Freed(bytes) = self.replica.cache.evict(last) {
            ctx.resources.budget.cached -= bytes;
        }
    }
}

/// Whether this replica leads a partition that is compacted in its own log (rule K1).
fn compacts_locally(log: &PartitionLog, ctx: &Context<'_>) -> bool {
    ctx.resources.view.compacts_locally(&log.view)
        // The metadata records a new store only after a node has started with it.
        && (ctx.resources.options.archive.is_none() || log.view.topic.is_internal())
        && log.replica.serving()
        && log.replica.state.archive.segments().next().is_none()
}

/// Whether Kafka would still have all uncompacted messages in its active segment, which it
/// never compacts (rule K7).
fn is_in_active_segment(log: &PartitionLog, ctx: &Context<'_>) -> bool {
    let limits = ctx.resources.view.settings.active_segment_limits(&log.view.topic);
    let Some((age_max, mut bytes_max)) = limits else { return false };
    if let Some(retained) = log.view.config.retention_bytes {
        // Superseded values must not push live keys over the topic's size limit.
        bytes_max = bytes_max.min(retained / 4);
    }
    let state = &log.replica.state;
    let first = state.start.max(state.survivors.end_offset());
    let cutoff = minus(ctx.cluster_time, age_max);
    first < state.end
        && state.time_index.bytes() < bytes_max
        && state.time_index.time_of(first).is_some_and(|appended| appended > cutoff)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_rounds_take_turns_in_the_order_of_their_first_attempts() {
        let mut queue = VecDeque::new();
        let [mut busy, mut deposed, mut idle] = std::array::from_fn(|_| LocalCompaction::default());
        assert!(busy.has_turn(&mut queue));
        assert!(!deposed.has_turn(&mut queue));
        assert!(!idle.has_turn(&mut queue));

        // The busy partition has had its round, and wants another.
        busy.ticket = None;
        assert!(!busy.has_turn(&mut queue));
        assert!(!idle.has_turn(&mut queue));

        drop(deposed);
        assert!(!busy.has_turn(&mut queue));
        assert!(idle.has_turn(&mut queue));
    }
}
