//! Retention: trims the oldest messages by age, by size or at a client's request. A trim is a log
//! entry, so every replica removes the same messages.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use super::access::plus;
use super::carry::TRIM_MESSAGES_MAX;
use super::handover::HandoverState;
use super::idle_state::IdleState;
use super::partition_log::PartitionLog;
use super::position::copies_to_skip;
use super::purged_entries::PurgedEntries;
use super::{PUBLISH_WAIT, Partition};
use crate::broker::context::Context;
use crate::broker::delivery::Deliveries;
use crate::broker::log::{CarriedMessage, ControlRecord, State, WINDOW_MILLIS_MAX};
use crate::broker::request::{ReplyTo, Response};
use crate::cluster::metadata::{DeletionRule, WriteMode};
use crate::cluster::topic::TopicConfig;
use crate::error::Refused;
use crate::ids::{EntryIndex, Offset};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::small_limits::Limit;
use crate::time::{Time, WallTime};
use crate::zoo::is_planted;

/// The maximum trim requests per partition that wait for their commit.
const TRIMS_MAX: Limit<usize> = Limit::new(1_024, "waiting-trims", &[2, 4]);
/// The minimum interval between retention checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which a message stays, however old its create time. Kafka checks this often.
const CREATE_TIME_GRACE_MILLIS: u64 = 300_000;
/// The delay before another attempt to reclaim the disk space of trimmed entries.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(10);
/// The excess over `retention_bytes` that is tolerated before delayed messages are carried.
const CARRY_SLACK_BYTES: Limit<u64> = Limit::new(1 << 20, "carry-slack-bytes", &[1, 1_000]);
/// The longest time for which leases and retries keep a message beyond the retention time: 8 days.
/// It exceeds the longest delay of a nack.
const RETRY_EXTENSION_MILLIS_MAX: u64 = 8 * 24 * 3_600_000;
/// The size of partition state that adds one `CHECK_INTERVAL` to the interval between trims.
const STATE_BYTES_PER_INTERVAL: usize = 4 << 20;
/// The fewest trims by age within one retention time, and the longest interval between two.
const TRIMS_PER_RETENTION_MIN: u64 = 20;
const TRIM_INTERVAL_MAX: Duration = Duration::from_secs(12 * 3_600);
/// The blocks that a thinning of the time index must save to be worth its entry.
const THINNED_BLOCKS_MIN: Limit<usize> = Limit::new(32, "thinned-blocks", &[2, 4]);
/// A thinned block holds at most this fraction of `retention_bytes`, because a trim by size removes
/// whole blocks.
const RETENTION_BYTES_DIVISOR: u64 = 200;

/// The leader's retention progress and schedule.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The time of the next retention check.
    check_at: Option<Time>,
    /// The earliest time at which the next check may run.
    not_before: Time,
    /// The time of the last trim by retention, and the topic's retention time then.
    last_trim: Option<(Time, Duration)>,
    /// The fewest blocks that the time index has had since the last attempt to thin it.
    fewest_blocks: usize,
    /// The offset of the latest trim in the log, committed or not.
    trimming: Offset,
    /// The entry of the last trim that carries delayed messages. The next such trim waits for that
    /// entry to commit, because it must know which messages are already carried.
    carried_at: EntryIndex,
    /// The offset up to which trimmed messages have been counted in the metrics.
    counted: Offset,
    /// The last time at which retention removed a message that was leased or awaited a retry.
    pub(super) retry_lost_at: Option<Time>,
    /// A leased message that a trim by age has passed, against rule T3.
    trimmed_lease: Option<Offset>,
    /// Trim requests that wait for a commit, each with its entry and deadline.
    waiting: VecDeque<(EntryIndex, ReplyTo, Time)>,
    /// The entry of this leader's last purge, which commits even if its request has timed out.
    last_purge: EntryIndex,
    pub(super) purged: PurgedEntries,
}

impl Retention {
    pub(super) fn check(&self) -> Result<(), String> {
        match self.trimmed_lease {
            Some(offset) => Err(format!("retention by age removed the leased message {offset}")),
            None => Ok(()),
        }
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        let deadline = self.waiting.front().map(|(.., deadline)| *deadline);
        [self.check_at, deadline].into_iter().flatten().min()
    }

    /// Schedules the next retention check. Cheap enough to call after every input.
    pub(super) fn plan(
        &mut self,
        log: &PartitionLog,
        idle_state: &mut IdleState,
        handover: &HandoverState,
        ctx: &Context<'_>,
    ) {
        let state = &log.replica.state;
        self.check_at = None;
        if !log.replica.serving() {
            return;
        }
        let has_messages = state.start.max(self.trimming) < state.end;
        let age = if has_messages { enforced_config(log, ctx).retention } else { None };
        let by_age = age.and_then(|age| {
            let until = state.time_index.next_expiry(age.as_millis() as u64)?;
            let by_creation = create_time_expiry(age, until, log, ctx);
            let earliest = WallTime(plus(log.restored_at, age).0.saturating_add(1));
            let expiry = ctx.resources.clock.when(by_creation.unwrap_or(until).max(earliest));
            Some(expiry.max(self.next_trim_by_age(age, log, ctx)))
        });
        let is_over_size = has_messages && is_over_size(log);
        let by_size = is_over_size.then_some(self.not_before);
        let reclaim_at =
            log.replica.has_pending_deletion().then_some(self.not_before + RECLAIM_INTERVAL);
        let kept = |due: WallTime| {
            let since = due.max(log.restored_at);
            WallTime(since.0.saturating_add(due_kept_millis(log, ctx)))
        };
        let expiries = [state.carried.next_due().map(kept), window_expiry(log, ctx)];
        let expiry = expiries.into_iter().flatten().min().map(|at| ctx.resources.clock.when(at));
        let blocks = state.time_index.block_count();
        self.fewest_blocks = self.fewest_blocks.min(blocks);
        let thin_at = self.is_thinning_due(log, ctx).then_some(self.not_before);
        let idle_at = idle_state.plan(log, ctx);
        let purged_at = self.plan_purged_entries(log, handover, ctx);
        let times = [by_age, by_size, reclaim_at, expiry, thin_at, idle_at, purged_at];
        let check_at = times.into_iter().flatten().min();
        self.check_at = check_at.map(|at| at.max(self.not_before));
    }

    /// The earliest time for another trim by age (rule P6).
    ///
    /// Each trim writes a checkpoint. On a slow topic that is far larger than a message, so trims
    /// wait for the time in which about as many bytes expire. A new retention time applies at once.
    fn next_trim_by_age(&self, age: Duration, log: &PartitionLog, ctx: &Context<'_>) -> Time {
        let Some((trimmed_at, previous_age)) = self.last_trim else { return Time(0) };
        let index = &log.replica.state.time_index;
        let cost = log.replica.state.trim_cost();
        if previous_age != age || cost == 0 {
            return Time(0);
        }
        let trims = (index.bytes() / cost).max(TRIMS_PER_RETENTION_MIN);
        let interval = age / u32::try_from(trims).unwrap_or(u32::MAX);
        let interval = interval.min(TRIM_INTERVAL_MAX);
        // The last trim may have left expired messages in a long block. They wait no longer than
        // any others.
        let oldest = index.first_time().unwrap_or_default();
        let overdue = WallTime(oldest.0.saturating_add((age + interval).as_millis() as u64));
        ctx.resources.clock.when(overdue).min(trimmed_at + interval)
    }

    /// Whether the time index has grown enough for another attempt to thin it.
    fn is_thinning_due(&self, log: &PartitionLog, ctx: &Context<'_>) -> bool {
        let blocks = log.replica.state.time_index.block_count();
        blocks >= self.fewest_blocks + THINNED_BLOCKS_MIN.get()
            && !log.view.frozen
            && ctx.may_write()
            && !is_planted("time-index-never-thinned")
    }

    /// Thins the time index, if that saves enough. The blocks decide which entries a trim deletes,
    /// so all replicas must merge them at the same point of the log.
    fn thin_time_index(&mut self, log: &mut PartitionLog, ctx: &mut Context<'_>) {
        let index = &log.replica.state.time_index;
        self.fewest_blocks = index.block_count();
        let retention_bytes = log.view.config.retention_bytes.unwrap_or(u64::MAX);
        let block_bytes_max = retention_bytes / RETENTION_BYTES_DIVISOR;
        // Without a retention time, nothing would ever remove blocks of a fixed length.
        let block_millis_max = match log.view.config.retention {
            Some(_) => TRIM_INTERVAL_MAX.as_millis() as u64,
            None => u64::MAX,
        };
        let thinned = index.thinned(block_bytes_max, block_millis_max);
        let saved = index.block_count() - thinned.block_count();
        if THINNED_BLOCKS_MIN.is_reached(saved) {
            let record = ControlRecord::ThinTimeIndex { block_bytes_max, block_millis_max };
            log.write_control_records(vec![record], ctx);
        }
    }

    fn append_trim(&mut self, below: Offset, log: &mut PartitionLog, ctx: &mut Context<'_>) {
        self.trimming = self.trimming.max(below);
        log.write_control_records(vec![ControlRecord::Trim { below }], ctx);
    }

    /// Appends a trim that copies the `carried` delayed messages into the partition's state, and
    /// drops earlier carried messages that need no longer be kept. Does nothing if the trim would
    /// have no effect.
    pub(super) fn append_carrying_trim(
        &mut self,
        below: Offset,
        carried: Vec<CarriedMessage>,
        mut dropped: Vec<Offset>,
        log: &mut PartitionLog,
        ctx: &mut Context<'_>,
    ) {
        let since = WallTime(ctx.cluster_time.0.saturating_sub(due_kept_millis(log, ctx)));
        if since >= log.restored_at {
            dropped.extend(log.replica.state.carried.due_by(since));
        }
        if below > self.trimming || !dropped.is_empty() {
            self.trimming = self.trimming.max(below);
            self.carried_at = log.replica.last().next();
            log.write_control_records(
                vec![ControlRecord::trim_carrying(below, carried, dropped)],
                ctx,
            );
        }
    }

    /// Initializes retention from the trims of earlier leader epochs.
    pub(super) fn begin(&mut self, log: &mut PartitionLog, ctx: &Context<'_>) {
        let restored_at = ctx.resources.view.settings.restore_time(&log.view.topic);
        log.restored_at = restored_at.unwrap_or_default();
        let start = log.replica.state.start;
        self.trimming = start;
        self.counted = start;
        self.purged.suspect();
    }

    /// Applies a committed trim. `dropped` lists the previously carried messages that the trim also
    /// removed.
    pub(super) fn on_trim_committed(
        &mut self,
        dropped: &[Offset],
        log: &PartitionLog,
        deliveries: &mut Deliveries,
        ctx: &mut Context<'_>,
    ) {
        let state = &log.replica.state;
        let start = state.start;
        let has_removed = start > self.counted || !dropped.is_empty();
        let is_purge = self.waiting.iter().any(|(index, ..)| *index == state.applied);
        if state.applied <= self.last_purge {
            self.purged.suspect();
        }
        let before =
            (has_removed && !is_purge).then(|| deliveries.unacked_and_unfinished(state.end));
        let copies: u64 = match before {
            Some(_) => {
                state.cursors.keys().map(|id| copies_to_skip(id, start, log, deliveries)).sum()
            }
            None => 0,
        };
        deliveries.trim(state.first_deliverable());
        if !state.carried.is_empty() {
            deliveries.discard(&state.removed_since(self.counted, dropped));
        }
        if let Some((unacked_before, unfinished_before)) = before {
            let (unacked, unfinished) = deliveries.unacked_and_unfinished(state.end);
            ctx.resources.queue_counters.trimmed_unacked +=
                unacked_before.saturating_sub(unacked + copies);
            if unfinished < unfinished_before {
                self.retry_lost_at = Some(ctx.now.since_start);
            }
        }
        let removed = start.0.saturating_sub(self.counted.0);
        ctx.counters().trimmed += removed;
        self.counted = start;
    }

    /// Responds to the trim requests whose entry is committed.
    pub(super) fn complete_trims(&mut self, log: &PartitionLog, ctx: &mut Context<'_>) {
        let replica = &log.replica;
        let commit =
            if is_planted("trim-answered-early") { replica.last() } else { replica.commit() };
        let start = replica.state.start;
        let waiting = &mut self.waiting;
        while let Some((_, reply, _)) = waiting.pop_front_if(|(at, ..)| *at <= commit) {
            ctx.respond(reply, Response::Trimmed { start });
        }
    }

    /// Responds with an unknown outcome to the trim requests whose deadline is `until` or earlier.
    pub(super) fn expire_trims(&mut self, until: Time, ctx: &mut Context<'_>) {
        let waiting = &mut self.waiting;
        while let Some((_, reply, _)) = waiting.pop_front_if(|(.., deadline)| *deadline <= until) {
            ctx.respond(reply, Response::Unknown);
        }
    }
}

impl Partition {
    /// Runs the retention check if it is due.
    pub(super) fn enforce_retention(&mut self, ctx: &mut Context<'_>) {
        let now = ctx.now.since_start;
        if self.retention.check_at.is_none_or(|at| at > now) || !self.log.replica.serving() {
            return;
        }
        // Each trim writes a checkpoint, so a partition with a large state is trimmed less often.
        let intervals = 1 + self.log.replica.state_bytes() / STATE_BYTES_PER_INTERVAL;
        self.retention.not_before = now + RECLAIM_INTERVAL.min(CHECK_INTERVAL * intervals as u32);
        let last = self.log.replica.last();
        if !self.carrying.is_reading() && self.retention.carried_at <= self.log.replica.commit() {
            self.start_trim(ctx);
        }
        if self.log.replica.last() != last {
            self.retention.last_trim = self.log.view.config.retention.map(|age| (now, age));
        } else if window_expiry(&self.log, ctx).is_some_and(|at| at <= ctx.cluster_time) {
            // The dedup window expires ids only when an entry is appended (rule D3).
            self.log.write_control_records(vec![ControlRecord::NO_OP], ctx);
        } else if self.log.replica.has_pending_deletion() {
            self.log.reclaim_space(ctx);
        }
        if self.retention.is_thinning_due(&self.log, ctx) {
            self.retention.thin_time_index(&mut self.log, ctx);
        }
        self.idle_state.remove_idle_state(&mut self.log, ctx);
        self.remove_purged_entries(ctx);
        self.retention.plan(&self.log, &mut self.idle_state, &self.handover, ctx);
    }

    /// Trims the log as far as the topic's limits, its delayed messages and its retries allow.
    fn start_trim(&mut self, ctx: &mut Context<'_>) {
        let state = &self.log.replica.state;
        let config = enforced_config(&self.log, ctx);
        let time =
            if is_planted("retention-by-the-wall-clock") { ctx.now.wall } else { ctx.cluster_time };
        let age = config.retention.filter(|age| {
            self.retention.next_trim_by_age(*age, &self.log, ctx) <= ctx.now.since_start
        });
        let oldest = age.and_then(|age| {
            let is_cut_short =
                is_planted("replicated-log-trimmed-early") && self.log.view.replicas.len() > 1;
            let age = if is_cut_short { age / 8 } else { age };
            let millis = time.0.checked_sub(age.as_millis() as u64)?;
            Some(WallTime(millis))
        });
        let is_after_restore = |oldest: &WallTime| *oldest > self.log.restored_at;
        let oldest = oldest.filter(is_after_restore);
        let bytes_max = if is_over_size(&self.log) { config.retention_bytes } else { None };
        // Bytes that compaction removed do not count towards the limit.
        let bytes_max = bytes_max.map(|max| max.saturating_add(state.superseded_bytes()));
        let start = state.start.max(self.retention.trimming);
        let keep_from = |oldest, bytes_max| {
            let keep = state.time_index.keep_from(oldest, bytes_max, state.end);
            keep.max(self.compaction.keep_survivors_from(bytes_max, &self.log)).unwrap_or(start)
        };
        let by_creation = oldest.and_then(|oldest| expired_by_creation(oldest, &self.log, ctx));
        let keep = keep_from(oldest, bytes_max).max(by_creation.unwrap_or_default());
        // Leases and retries extend only the limit on age, and not without end.
        let oldest_retried =
            oldest.map(|oldest| WallTime(oldest.0.saturating_sub(RETRY_EXTENSION_MILLIS_MAX)));
        let oldest_retried = oldest_retried.filter(is_after_restore);
        let extensible = keep_from(oldest_retried, bytes_max).max(start)..keep;
        let carry_above = bytes_max.map(|max| max.saturating_add(CARRY_SLACK_BYTES.get()));
        let by_size = keep_from(None, carry_above);
        let since = WallTime(ctx.cluster_time.0.saturating_sub(due_kept_millis(&self.log, ctx)));
        if !extensible.is_empty() {
            self.deliveries.on_expired(keep, since);
        }
        let keep =
            first_unfinished(&extensible, since, &self.log, &self.deliveries, ctx).unwrap_or(keep);
        let mut delayed = protected_offsets(start..keep, time, &self.log, &self.deliveries, ctx);
        // Age alone does not justify a copy: such a message is protected for minutes at most.
        let may_carry = ctx.may_write();
        let carries = delayed.partition_point(|offset| may_carry && *offset < by_size);
        let carries = carries.min(TRIM_MESSAGES_MAX.get());
        let below = delayed.get(carries).copied().unwrap_or(keep);
        ctx.counters().retention_blocked += u64::from(!may_carry && below < by_size);
        if extensible.start < below && !self.log.needs_space(ctx) {
            self.retention.trimmed_lease = self.deliveries.leased_in(&(extensible.start..below));
        }
        delayed.truncate(carries);
        if !delayed.is_empty() {
            self.start_carrying(below, delayed, ctx);
        } else if !state.carried.is_empty() {
            self.retention.append_carrying_trim(below, Vec::new(), Vec::new(), &mut self.log, ctx);
        } else if below > start {
            self.retention.append_trim(below, &mut self.log, ctx);
        }
    }

    /// Handles a client's request to remove the messages below `below`.
    pub(in crate::broker) fn trim(&mut self, reply: ReplyTo, below: Offset, ctx: &mut Context<'_>) {
        if !self.log.replica.serving() {
            return ctx.refuse(reply, self.log.not_serving());
        }
        if self.log.view.frozen {
            return ctx.refuse(reply, Refused::Frozen);
        }
        if self.retention.waiting.len() >= TRIMS_MAX.get() {
            return ctx.refuse(
                reply,
                Refused::Overloaded(
                    "1024 purges of this partition are already in progress; retry later",
                ),
            );
        }
        let rest = if is_planted("purged-by-blocks") { below.0 % 8 } else { 0 };
        let State { start, end, .. } = self.log.replica.state;
        let is_beyond_end = below > end;
        let below = Offset(below.0 - rest).min(end);
        if below <= self.log.replica.state.first_deliverable() {
            return if is_beyond_end {
                self.fenced.respond(reply, Response::Trimmed { start }, &self.log, ctx)
            } else {
                ctx.respond(reply, Response::Trimmed { start })
            };
        }
        self.retention.append_trim(below, &mut self.log, ctx);
        self.retention.last_purge = self.log.replica.last();
        let deadline = ctx.now.since_start + PUBLISH_WAIT;
        self.retention.waiting.push_back((self.log.replica.last(), reply, deadline));
    }
}

impl PartitionLog {
    /// Writes a checkpoint so that trimmed entries can be deleted from the disk. Entries from which
    /// the dedup window is rebuilt stay until their ids expire or move into a checkpoint.
    fn reclaim_space(&mut self, ctx: &mut Context<'_>) {
        if !self.replica.is_pinned_by_dedup() && !self.replica.request_checkpoint() {
            self.write_checkpoint(ctx);
        }
    }

    /// Writes the checkpoint that is due, with the ids of trimmed entries if that pays off.
    pub(crate) fn release_space(&mut self, ctx: &mut Context<'_>) {
        self.replica.set_feature_level(ctx.resources.view.level);
        self.replica.unpin_trimmed(!ctx.may_write());
        if self.replica.is_checkpoint_due() {
            self.write_checkpoint(ctx);
        }
    }
}

/// The topic's settings, without the limits that the migration has yet to remove (rule T8).
fn enforced_config<'a>(log: &'a PartitionLog, ctx: &Context<'_>) -> Cow<'a, TopicConfig> {
    let view = &ctx.resources.view;
    if view.level >= SAFE_DEFAULTS_LEVEL || is_planted("trim-before-migration") {
        return Cow::Borrowed(&*log.view.config);
    }
    Cow::Owned(view.migrated_config(&log.view.topic, &log.view.config))
}

/// Whether the log exceeds `retention_bytes` by enough to be worth a trim's checkpoint.
fn is_over_size(log: &PartitionLog) -> bool {
    let state = &log.replica.state;
    let bytes = state.time_index.charged_bytes() + state.survivors.bytes();
    let bytes = bytes.saturating_sub(state.trim_cost());
    log.view.config.retention_bytes.is_some_and(|max| bytes > max)
}

/// The time before `latest` at which the oldest messages expire by their create times.
fn create_time_expiry(
    age: Duration,
    latest: WallTime,
    log: &PartitionLog,
    ctx: &Context<'_>,
) -> Option<WallTime> {
    let state = &log.replica.state;
    let created = state.create_times.as_ref()?.oldest_block(state.start)?;
    let expiry = WallTime(created.0.saturating_add(age.as_millis() as u64 + 1));
    let expiry = expiry.max(state.time_index.next_expiry(CREATE_TIME_GRACE_MILLIS)?);
    (expiry < latest
        && DeletionRule::CreateTime.is_on(&ctx.resources.view.settings, &log.view.topic))
    .then_some(expiry)
}

/// The offset below which every message was created before `oldest`, if that counts.
fn expired_by_creation(oldest: WallTime, log: &PartitionLog, ctx: &Context<'_>) -> Option<Offset> {
    let state = &log.replica.state;
    let index = state.create_times.as_ref()?;
    let is_on = DeletionRule::CreateTime.is_on(&ctx.resources.view.settings, &log.view.topic);
    if !is_on || index.oldest_block(state.start).is_none() {
        return None;
    }
    let appended = WallTime(ctx.cluster_time.0.checked_sub(CREATE_TIME_GRACE_MILLIS)?);
    let settled = state.time_index.keep_from(Some(appended), None, state.end)?;
    Some(index.first_candidate(state.start, oldest).unwrap_or(state.end).min(settled))
}

/// The time from which the dedup window and the lanes of an idle partition hold only expired ids.
fn window_expiry(log: &PartitionLog, ctx: &Context<'_>) -> Option<WallTime> {
    // A control record of a mirror does not advance the time.
    let can_expire = !log.view.frozen && log.write_mode(ctx) == WriteMode::Writable;
    let holds_ids = log.replica.state.remembered_ids() > 0 && can_expire;
    holds_ids.then(|| WallTime(log.replica.time().0.saturating_add(WINDOW_MILLIS_MAX + 1)))
}

/// The time for which a delayed message stays after it is due, in milliseconds.
fn due_kept_millis(log: &PartitionLog, ctx: &Context<'_>) -> u64 {
    let retention = log.view.config.retention.unwrap_or(Duration::MAX);
    ctx.resources.options.due_kept.min(retention).as_millis() as u64
}

/// The first message in `range` that retention must keep for a lease or retry (rule T3).
fn first_unfinished(
    range: &Range<Offset>,
    since: WallTime,
    log: &PartitionLog,
    deliveries: &Deliveries,
    ctx: &Context<'_>,
) -> Option<Offset> {
    // One failing message must not keep a disk full, which stops all topics on it.
    if range.is_empty() || log.needs_space(ctx) {
        return None;
    }
    deliveries.first_unfinished(range, since, &log.replica.state.cursors)
}

/// The first offsets in `range` that retention must keep, ascending: delayed messages that are
/// not due, which no subscription has received, and those that have just become due, which some
/// may not have received.
fn protected_offsets(
    range: Range<Offset>,
    time: WallTime,
    log: &PartitionLog,
    deliveries: &Deliveries,
    ctx: &Context<'_>,
) -> VecDeque<Offset> {
    if range.is_empty() {
        return VecDeque::new();
    }
    let since = WallTime(time.0.saturating_sub(due_kept_millis(log, ctx)));
    let due = log.replica.state.due_between(since, time);
    let due = due.filter(|_| !is_planted("removed-when-due"));
    let waiting = deliveries.delayed_from(range.start).take(TRIM_MESSAGES_MAX.get() + 1);
    let mut offsets: Vec<Offset> = waiting.chain(due).filter(|at| range.contains(at)).collect();
    offsets.sort_unstable();
    offsets.dedup();
    offsets.into()
}
