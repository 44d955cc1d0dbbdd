//! Tiered storage: the leader uploads committed entries to the object store as segments, and
//! records each segment in the log. Later it verifies that they still exist and lets replicas evict
//! them.
//!
//! An object is live once a log entry references it, and an entry references only objects of its
//! own leader epoch. So once its first entry is committed, a leader may delete the unreferenced
//! objects of earlier epochs: no later entry can reference them.
//!
//! The leader also uploads the partition's state whenever the set of segments changes, and before
//! it deletes any. The partition is restored from that state if everything else is lost.
//!
//! # O8. Uploads of partial segments are rate-limited
//!
//! A shard uploads 60 partial segments per `segment_age`, and its partitions take turns. Small
//! segments are merged later. The cost thus follows the number of cores, not of topics. In
//! exchange, thousands of quiet topics can lose hours of messages instead of minutes if all disks
//! are lost.
//!
//! *Without it:* 10 000 low-traffic topics create 60 000 objects an hour. A partition with
//! unlimited retention reaches 16 384 segments in four months, after which its log stays on disk.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::Partition;
use super::access::{AccessHistory, plus};
use super::archive_compaction::{archive_age_max, lag_end};
use super::partition_log::PartitionLog;
use super::restore_copy::{needs_copies, next_copies};
use crate::backoff::Backoff;
use crate::broker::command::BackupTarget;
use crate::broker::context::Context;
use crate::broker::event::{ArchiveDone, ArchiveWork, ShardEffect};
use crate::broker::log::{CompactionRecord, ControlRecord, DeltaKind, Segment, StateDelta};
use crate::broker::options::ArchiveOptions;
use crate::broker::replication::{RestoreError, needs_restore};
use crate::broker::status::{ArchiveStatus, TierUsage};
use crate::cluster::remote::{Origin, RemotePartition, StoreMark};
use crate::error::ReadFailure;
use crate::ids::{ClusterId, DiskId, EntryIndex, Offset};
use crate::marks::rare_branch;
use crate::time::{Time, WallTime};
use crate::zoo::is_planted;

/// The interval at which blocked work is checked again, and the first backoff after a failure.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The maximum partial segments that a shard uploads per `segment_age`. If more partitions have
/// one, they take turns and each waits longer.
const PARTIAL_UPLOADS_MAX: u32 = 60;
/// The maximum backoff after a failed compaction. It exceeds `BACKOFF_MAX`, because an object may
/// be permanently lost or corrupt, and each attempt reads the other objects again.
const COMPACTION_BACKOFF_MAX: Duration = Duration::from_secs(3_600);
/// The retry backoff up to which a missing node marker is not reported as a problem, because the
/// node may have just started.
const MARKER_GRACE: Duration = Duration::from_secs(8);
/// The maximum state uploads in flight per shard.
const STATE_UPLOADS_MAX: usize = 8;
/// The interval at which a state upload that a backup waits for asks for its turn again. A backup
/// archives few partitions at a time, so few ask this often.
const BACKUP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The reason why archiving cannot go on. The partition's status reports its text.
#[derive(Debug, thiserror::Error)]
enum ArchiveError {
    #[error(
        "the partition has the maximum number of segments in the object store; reduce its \
         retention or raise --segment-size"
    )]
    TooManySegments,
    #[error(transparent)]
    Unreadable(ReadFailure),
    #[error("the cluster switched to another object store during verification")]
    StoreChanged,
    #[error(
        "archived entries stay on disk because {node} does not archive here (it has a different \
         object store, none, or no access)"
    )]
    MissingMarker { node: String },
    #[error("cannot restore from object {object}: {error}")]
    Restore { object: String, error: RestoreError },
}

/// An object store operation in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Put,
    Sweep,
    UploadState(UploadedState),
    Restore(Origin),
    /// Copies segments out of the archive of a restore's source.
    Copy,
    /// Verifies segments before local eviction, in the store with this marker.
    Verify(Option<StoreMark>),
    /// Compacts by key, or merges small segments.
    Compact {
        by_key: bool,
    },
    /// Deletes the output of a compaction by key that was disabled while it ran.
    Discard,
    /// Deletes the segments that were retired up to this time.
    Remove(WallTime),
}

/// A copy of the partition's state in the object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UploadedState {
    /// The version of the segment list in the uploaded state.
    version: u64,
    pub(super) origin: Origin,
    pub(super) store: Option<StoreMark>,
    /// The offset below which its segments hold all retained messages.
    pub(super) end: Offset,
}

/// The archive's version, the end of the segments that may be compacted, and whether by key.
pub(super) type CompactionInputs = (u64, EntryIndex, bool);

/// Exponential backoff for a failed operation, starting at `POLL_INTERVAL`.
#[derive(Debug, Default)]
pub(super) struct ArchiveBackoff {
    not_before: Time,
    delay: Duration,
    /// The error of the last attempt.
    pub(super) problem: Option<String>,
}

impl ArchiveBackoff {
    fn record(&mut self, result: Result<(), String>, now: Time, backoff_max: Duration) {
        let longer = Backoff::new(POLL_INTERVAL, backoff_max).after(self.delay);
        self.delay = if result.is_ok() { Duration::ZERO } else { longer };
        self.not_before = now + self.delay;
        self.problem = result.err();
    }
}

/// The leader's archiving progress and schedule.
#[derive(Debug, Default)]
pub(super) struct ArchiveState {
    /// The operation in flight, with its id.
    in_flight: Option<(u64, Operation)>,
    /// The time of the first committed message that is not archived.
    waiting_since: Option<WallTime>,
    /// The index of the last control record about the archive, committed or not.
    last_record: EntryIndex,
    /// Whether the unreferenced objects of earlier leader epochs have been deleted.
    is_swept: bool,
    /// The inputs for which the last check found nothing to compact.
    pub(super) compacted: Option<CompactionInputs>,
    /// The time at which evicted segments are compacted by key, however few of them are new.
    pub(super) compact_by: Option<Time>,
    /// The time since which a compaction by key has been waiting for its turn, or running.
    pub(super) compaction_due_since: Option<Time>,
    /// The state last uploaded in this leader epoch.
    pub(super) uploaded_state: Option<UploadedState>,
    /// The furthest target of a backup in this leader epoch.
    pub(super) backup: Option<BackupTarget>,
    /// The reserved upload slots for a partial segment: normal and urgent.
    upload_slots: [Option<Time>; 2],
    /// Held during a state upload, to count towards `STATE_UPLOADS_MAX`.
    upload_permit: Option<Arc<()>>,
    /// Held during a large compaction, of which a shard runs one at a time.
    compaction_permit: Option<Arc<()>>,
    check_at: Option<Time>,
    /// Separate backoffs for compaction, copying, verification and all other operations, so that
    /// failures of one kind do not hold up the others.
    compactions: ArchiveBackoff,
    copies: ArchiveBackoff,
    releases: ArchiveBackoff,
    pub(super) others: ArchiveBackoff,
}

impl ArchiveState {
    pub(super) fn wakeup(&self) -> Option<Time> {
        self.check_at
    }

    pub(super) fn on_entry_committed(&mut self, delta: &StateDelta) {
        if matches!(delta.kind, DeltaKind::Message(..)) {
            self.waiting_since.get_or_insert(delta.time);
        }
    }

    /// Finds the oldest unarchived message, when a leader starts serving or a segment is recorded.
    pub(super) fn update_unarchived(&mut self, log: &PartitionLog) {
        let state = &log.replica.state;
        let next = log.replica.next_archived();
        let is_behind = state.archive.end().max(state.start) < state.end
            || is_planted("control-records-uploaded");
        self.waiting_since = if is_behind { state.time_index.time_at(next) } else { None };
    }

    /// Whether the uploaded state is missing or lists other segments than the current ones.
    fn needs_state_upload(&self, log: &PartitionLog, ctx: &Context<'_>) -> bool {
        let version = log.replica.state.archive.version();
        let is_uploaded = self.uploaded_state.is_some_and(|uploaded| {
            let is_newest = uploaded.version == version || is_planted("state-kept-once");
            is_newest && uploaded.store == ctx.resources.view.store
        });
        version > 0 && !is_uploaded
            || self.needs_outcome_upload(log)
            || self.needs_backup_state(log, ctx)
    }

    /// Whether a transaction has ended since the last upload of the state, and no message waits
    /// whose segment would cause another. A restore would abort it in all partitions (rule O15).
    fn needs_outcome_upload(&self, log: &PartitionLog) -> bool {
        let state = &log.replica.state;
        let uploaded = self.uploaded_state.map(|uploaded| uploaded.origin.index);
        state.transactions.last_outcome() > uploaded && log.archived_end() >= state.end
    }

    /// Schedules the next check for archive work. Cheap enough to call after every input.
    pub(super) fn plan(&mut self, log: &PartitionLog, access: &AccessHistory, ctx: &Context<'_>) {
        self.check_at = None;
        if pending_restore(log).is_some() {
            let is_free = self.in_flight.is_none();
            self.check_at = is_free.then_some(self.others.not_before);
            return;
        }
        if log.view.topic.is_internal() {
            return;
        }
        let Some(options) = ctx.resources.options.archive else { return };
        let ArchiveState { in_flight, waiting_since, last_record, upload_slots, .. } = *self;
        let not_before = self.others.not_before;
        if in_flight.is_some() || !log.replica.serving() || log.replica.commit() < last_record {
            return;
        }
        let archive = &log.replica.state.archive;
        let when = |at| ctx.resources.clock.when(at);
        let put_at = waiting_since.map(|since| {
            let (age, is_urgent) = upload_age(&options, log, ctx);
            when(plus(since, age)).max(upload_slots[usize::from(is_urgent)].unwrap_or_default())
        });
        let released_at = if log.replica.state.survivors.has_blocks() {
            Some(ctx.now.since_start)
        } else {
            archive.oldest_local().map(|to| when(access.eviction_due_at(to, options, log, ctx)))
        };
        if released_at.is_none_or(|at| at > ctx.now.since_start) {
            self.releases.problem = None;
        }
        let released_at = released_at.map(|at| at.max(self.releases.not_before));
        let copies_at = needs_copies(log, ctx).then_some(self.copies.not_before);
        if copies_at.is_none() {
            self.copies.problem = None;
        }
        let by_time = [
            put_at,
            copies_at,
            released_at,
            archive.oldest_retired().map(|since| when(plus(since, options.linger))),
            self.compact_by.filter(|at| *at > ctx.now.since_start),
        ];
        let by_time = by_time.into_iter().flatten().min();
        let is_due = self.fills_a_segment(&options, log) || self.needs_state_upload(log, ctx);
        let compacts_at =
            self.changed_compaction_inputs(log, ctx).map(|_| self.compactions.not_before);
        if compacts_at.is_none() {
            self.compactions.problem = None;
        }
        if compacts_at.is_some() && log.view.config.compaction {
            self.compaction_due_since.get_or_insert(ctx.now.since_start);
        } else {
            self.compaction_due_since = None;
        }
        let by_time = by_time.into_iter().chain(compacts_at).chain(lag_end(log, ctx)).min();
        let check_at = if is_due { Some(not_before) } else { by_time };
        self.check_at = check_at.map(|at| at.max(not_before));
    }

    /// Whether the unarchived entries fill a segment, or a backup ends it early. Control records
    /// alone never do, because each upload appends one.
    fn fills_a_segment(&self, options: &ArchiveOptions, log: &PartitionLog) -> bool {
        let waits = log.replica.state.archive.waiting_bytes() >= options.segment_bytes;
        waits && self.waiting_since.is_some() || self.needs_backup_segment(log)
    }

    /// Whether to upload a segment: it is full, or it is old and its upload slot has come.
    fn is_segment_due(
        &mut self,
        options: &ArchiveOptions,
        log: &PartitionLog,
        ctx: &mut Context<'_>,
    ) -> bool {
        let (age, is_urgent) = upload_age(options, log, ctx);
        let is_old = self.waiting_since.is_some_and(|since| plus(since, age) <= ctx.cluster_time);
        if !is_old || self.fills_a_segment(options, log) {
            return self.fills_a_segment(options, log);
        }
        let now = ctx.now.since_start;
        let slot = &mut self.upload_slots[usize::from(is_urgent)];
        *slot.get_or_insert_with(|| {
            ctx.resources.reserve_upload_slot(is_urgent, now, age / PARTIAL_UPLOADS_MAX)
        }) <= now
    }

    /// Starts the next archive operation that is due.
    pub(super) fn start_due_operation(
        &mut self,
        log: &PartitionLog,
        access: &AccessHistory,
        ctx: &mut Context<'_>,
    ) {
        let now = ctx.now.since_start;
        let options = ctx.resources.options.archive;
        let cluster = ctx.resources.view.cluster;
        let Some(cluster) = cluster else { return };
        if self.check_at.is_none_or(|at| at > now) {
            return;
        }
        if let Some(origin) = pending_restore(log) {
            let work = ArchiveWork::Restore { origin };
            return self.start_operation(cluster, Operation::Restore(origin), work, log, ctx);
        }
        let Some(options) = options else { return };
        if !log.replica.serving() {
            return;
        }
        if let Some((operation, work)) = self.verification(options, log, access, ctx) {
            self.start_operation(cluster, operation, work, log, ctx);
        } else if self.needs_state_upload(log, ctx)
            && Arc::strong_count(&ctx.resources.state_uploads) > STATE_UPLOADS_MAX
        {
            let wait = if self.needs_backup_state(log, ctx) {
                BACKUP_POLL_INTERVAL
            } else {
                POLL_INTERVAL
            };
            self.others.not_before = now + wait;
        } else if let Some((operation, work)) = self.next_operation(&options, cluster, log, ctx) {
            self.upload_permit =
                self.needs_state_upload(log, ctx).then(|| ctx.resources.state_uploads.clone());
            self.start_operation(cluster, operation, work, log, ctx);
        } else {
            if self.compactions.not_before <= now {
                self.on_nothing_to_compact(log, access, ctx);
            }
            self.others.not_before = now + POLL_INTERVAL;
        }
        self.plan(log, access, ctx);
    }

    /// The operation that verifies the segments that are due for local eviction, if there are any.
    /// The survivors of local compaction are uploaded and verified in one operation (rule K6).
    fn verification(
        &self,
        options: ArchiveOptions,
        log: &PartitionLog,
        access: &AccessHistory,
        ctx: &Context<'_>,
    ) -> Option<(Operation, ArchiveWork)> {
        let until = minus(ctx.cluster_time, access.local_retention(options, log, ctx));
        let is_allowed = self.releases.not_before <= ctx.now.since_start;
        let state = &log.replica.state;
        let epoch = log.replica.epoch();
        let segments = state.archive.evictable(until.max(log.damaged_until().unwrap_or_default()));
        let survivors = state.next_survivor_segment(epoch, options.segment_bytes);
        let survivors =
            if survivors.is_some() && state.archive.can_add_segment() { survivors } else { None };
        let is_due = !segments.is_empty() && !access.is_eviction_delayed(options, log, ctx);
        if !is_allowed || (survivors.is_none() && !is_due) {
            return None;
        }
        let boot = |disk: &DiskId| {
            let node = ctx.resources.view.nodes.get(disk).filter(|node| node.down.is_none())?;
            Some((*disk, node.boot))
        };
        let runs = log.view.replicas.iter().filter_map(boot).collect();
        let work = match survivors {
            Some((blocks, bounds)) => ArchiveWork::PutSurvivors { blocks, bounds, runs },
            None => ArchiveWork::Confirm { epoch, begins: log.replica.begins(), segments, runs },
        };
        Some((Operation::Verify(ctx.resources.view.store), work))
    }

    fn start_operation(
        &mut self,
        cluster: ClusterId,
        in_flight: Operation,
        work: ArchiveWork,
        log: &PartitionLog,
        ctx: &mut Context<'_>,
    ) {
        let partition = log.view.id;
        let number = ctx.next_archive_id();
        self.in_flight = Some((number, in_flight));
        self.check_at = None;
        ctx.effects.push(ShardEffect::Archive { partition, number, cluster, work });
    }

    fn next_operation(
        &mut self,
        options: &ArchiveOptions,
        cluster: ClusterId,
        log: &PartitionLog,
        ctx: &mut Context<'_>,
    ) -> Option<(Operation, ArchiveWork)> {
        let has_survivors = log.replica.state.survivors.has_blocks();
        let is_segment_due = !has_survivors && self.is_segment_due(options, log, ctx);
        let archive = &log.replica.state.archive;
        let epoch = log.replica.epoch();
        if self.needs_state_upload(log, ctx) {
            let home = RemotePartition { cluster, partition: log.view.id };
            let origin = Origin { home, epoch, index: log.replica.commit() };
            let state = log.replica.state.checkpoint(log.view.id).bytes;
            let store = ctx.resources.view.store;
            let end = log.archived_end();
            let uploaded = UploadedState { version: archive.version(), origin, store, end };
            let before = self.uploaded_state.filter(|before| before.store == store);
            let before = before.map(|before| before.origin);
            return Some((
                Operation::UploadState(uploaded),
                ArchiveWork::Keep { origin, state, before },
            ));
        }
        let may_put = is_segment_due && archive.can_add_segment();
        let may_copy = self.copies.not_before <= ctx.now.since_start;
        let copies = if may_copy { next_copies(log, ctx) } else { None };
        if (may_put || copies.is_some()) && !self.is_swept {
            let all = !is_planted("sweeps-what-is-named");
            let referenced = if all { archive.referenced() } else { Vec::new() };
            return Some((Operation::Sweep, ArchiveWork::Sweep { epoch, referenced }));
        }
        if may_put {
            let first = log.replica.next_archived();
            let below = log.replica.commit().next();
            let epoch = match archive.segments().next_back() {
                Some(older) if is_planted("older-epoch-named") => older.epoch,
                Some(_) | None => epoch,
            };
            let put = ArchiveWork::Put { epoch, first, below, bytes_max: options.segment_bytes };
            return Some((Operation::Put, put));
        }
        if is_segment_due {
            self.others.problem = Some(ArchiveError::TooManySegments.to_string());
        }
        let until = minus(ctx.cluster_time, options.linger);
        let segments = archive.retired(until);
        if !segments.is_empty() {
            return Some((Operation::Remove(until), ArchiveWork::Remove { segments }));
        }
        if let Some(work) = copies {
            return Some((Operation::Copy, work));
        }
        if self.compactions.not_before > ctx.now.since_start {
            return None;
        }
        let work = self.next_compaction(options, log, ctx)?;
        if work.is_large_compaction() {
            // It waits here, and not in the driver, so that the partition's uploads go on.
            if Arc::strong_count(&ctx.resources.large_compactions) > 1 {
                self.compactions.not_before = ctx.now.since_start + POLL_INTERVAL;
                return None;
            }
            self.compaction_permit = Some(ctx.resources.large_compactions.clone());
        }
        if log.view.config.compaction {
            self.compaction_due_since.get_or_insert(ctx.now.since_start);
        }
        Some((Operation::Compact { by_key: log.view.config.compaction }, work))
    }

    /// Implements the bug `sweeps-before-start`: deletes unreferenced objects before the last entry
    /// of the previous leader epoch is committed.
    pub(super) fn sweep_early(&mut self, log: &PartitionLog, ctx: &mut Context<'_>) {
        let epoch = log.replica.epoch();
        let referenced = log.replica.state.archive.referenced();
        if let Some(cluster) = ctx.resources.view.cluster
            && log.replica.leading()
            && self.in_flight.is_none()
            && ctx.resources.options.archive.is_some()
            && !log.replica.serving()
        {
            let work = ArchiveWork::Sweep { epoch, referenced };
            self.start_operation(cluster, Operation::Sweep, work, log, ctx);
        }
    }

    /// Deletes the partition's objects after its topic was deleted.
    pub(super) fn delete_objects(&mut self, log: &PartitionLog, ctx: &mut Context<'_>) {
        let partition = log.view.id;
        let has_objects = log.replica.state.archive.version() > 0 || self.in_flight.is_some();
        if let Some(cluster) = ctx.resources.view.cluster
            && ctx.resources.options.archive.is_some()
            && log.replica.serving()
            && has_objects
            && !ctx.resources.view.partitions.spares(partition)
        {
            let number = ctx.next_archive_id();
            ctx.effects.push(ShardEffect::Archive {
                partition,
                number,
                cluster,
                work: ArchiveWork::Abandon,
            });
        }
    }

    pub(super) fn status(&self, log: &PartitionLog) -> ArchiveStatus {
        let ArchiveState { others, releases, copies, compactions, .. } = self;
        let problem =
            [others, releases, copies, compactions].iter().find_map(|one| one.problem.clone());
        let state = &log.replica.state;
        let superseded = log.replica.state.removed_locally();
        if !log.replica.serving() {
            return ArchiveStatus { problem, superseded, ..ArchiveStatus::default() };
        }
        let held: TierUsage = state.archive.usage(state.start);
        let superseded = superseded + state.archive.superseded(state.start);
        ArchiveStatus { held, superseded, waiting_bytes: state.archive.waiting_bytes(), problem }
    }
}

/// The problem to report for a replica's node that has no marker in the object store.
fn missing_marker(disk: DiskId, ctx: &Context<'_>) -> ArchiveError {
    let node = ctx.resources.view.nodes.get(&disk);
    let name = node.map_or_else(|| disk.to_string(), |node| node.name.clone());
    ArchiveError::MissingMarker { node: name }
}

pub(super) fn minus(time: WallTime, duration: Duration) -> WallTime {
    WallTime(time.0.saturating_sub(duration.as_millis() as u64))
}

impl Partition {
    /// Schedules the next check for archive work, after a change of the disk or the object store.
    pub(in crate::broker) fn plan_archiving(&mut self, ctx: &Context<'_>) {
        self.archiving.plan(&self.log, &self.access, ctx);
    }

    fn append_archive_record(&mut self, record: ControlRecord, ctx: &mut Context<'_>) {
        rare_branch("manifest-changed", Some(self.log.view.id));
        self.log.write_control_records(vec![record], ctx);
        self.archiving.last_record = self.log.replica.last();
    }

    /// Handles the result of an object store operation. A failed one is retried after a backoff.
    pub(crate) fn on_archive_done(
        &mut self,
        number: u64,
        result: Result<ArchiveDone, String>,
        ctx: &mut Context<'_>,
    ) {
        let has_id = |(known, _): &mut (u64, Operation)| *known == number;
        // Ignore the result of an operation from an earlier leader epoch.
        let Some((_, in_flight)) = self.archiving.in_flight.take_if(has_id) else { return };
        self.archiving.upload_permit = None;
        self.archiving.compaction_permit = None;
        let is_unseen = matches!(result, Ok(ArchiveDone::Unseen(_)));
        let result = result.and_then(|done| {
            self.complete_operation(in_flight, done, ctx).map_err(|error| error.to_string())
        });
        let (backoff, backoff_max) = match in_flight {
            Operation::Compact { .. } => (&mut self.archiving.compactions, COMPACTION_BACKOFF_MAX),
            Operation::Copy => (&mut self.archiving.copies, BACKOFF_MAX),
            Operation::Verify(_) => (&mut self.archiving.releases, BACKOFF_MAX),
            Operation::Put
            | Operation::Sweep
            | Operation::UploadState(_)
            | Operation::Restore(_)
            | Operation::Discard
            | Operation::Remove(_) => (&mut self.archiving.others, BACKOFF_MAX),
        };
        backoff.record(result, ctx.now.since_start, backoff_max);
        if is_unseen && backoff.delay <= MARKER_GRACE {
            backoff.problem = None;
        }
        self.archiving.plan(&self.log, &self.access, ctx);
    }

    /// Replaces locally compacted blocks with the segment that now holds them (rule K6).
    fn on_survivors_put(&mut self, segment: Segment, ctx: &mut Context<'_>) {
        let record = Box::new(CompactionRecord::Archived { segment });
        self.append_archive_record(ControlRecord::Compaction(record), ctx);
    }

    fn complete_operation(
        &mut self,
        work: Operation,
        done: ArchiveDone,
        ctx: &mut Context<'_>,
    ) -> Result<(), ArchiveError> {
        match (work, done) {
            (Operation::Put, ArchiveDone::Put(segment)) => {
                // Keep a slot that is still in the future: a partition reserves at most one.
                for slot in &mut self.archiving.upload_slots {
                    slot.take_if(|at| *at <= ctx.now.since_start);
                }
                if is_planted("released-when-put") {
                    self.log.replica.state.archive.start_after(&segment);
                }
                self.append_archive_record(ControlRecord::Archived { segment }, ctx);
            }
            // An entry that was trimmed while the upload was queued is not corrupt.
            (Operation::Put, ArchiveDone::Unread(failure))
                if self.log.replica.missing(failure.index).is_none() => {}
            (Operation::Put | Operation::Verify(_), ArchiveDone::Unread(failure)) => {
                let problem = ArchiveError::Unreadable(failure.clone());
                if self.log.replica.missing(failure.index).is_some() {
                    self.on_read_failure(failure, ctx);
                }
                return Err(problem);
            }
            (Operation::Compact { by_key }, ArchiveDone::Compacted(segments)) => {
                self.archiving.compact_by = None;
                self.archiving.compaction_due_since = None;
                match ctx.resources.view.cluster {
                    Some(cluster) if by_key && !self.log.view.config.compaction => {
                        let work = ArchiveWork::Remove { segments };
                        self.archiving.start_operation(
                            cluster,
                            Operation::Discard,
                            work,
                            &self.log,
                            ctx,
                        );
                    }
                    _ => self.append_archive_record(ControlRecord::Compacted { segments }, ctx),
                }
            }
            // Retention may have removed the oldest meanwhile. One record for all would then retire
            // every copy, and the next attempt would upload objects that are about to be deleted.
            (Operation::Copy, ArchiveDone::Copied(copies)) => {
                for copy in copies {
                    let record = ControlRecord::Compacted { segments: vec![copy] };
                    self.append_archive_record(record, ctx);
                }
            }
            (Operation::Discard, ArchiveDone::Done) => {}
            (Operation::Restore(origin), ArchiveDone::State(bytes)) => {
                return self.restore(&origin, &bytes, ctx);
            }
            (Operation::Sweep, ArchiveDone::Done) => self.archiving.is_swept = true,
            (Operation::UploadState(uploaded), ArchiveDone::Done) => {
                self.archiving.uploaded_state = Some(uploaded)
            }
            (Operation::Verify(store), _) if store != ctx.resources.view.store => {
                return Err(ArchiveError::StoreChanged);
            }
            (Operation::Verify(_), ArchiveDone::Unseen(disk)) => {
                return Err(missing_marker(disk, ctx));
            }
            (Operation::Verify(_), ArchiveDone::Compacted(segments))
                if !self.log.replica.state.archive.has_room_for(segments.len()) =>
            {
                return Err(ArchiveError::TooManySegments);
            }
            // Missing segments were replaced. Verification starts again once that is committed.
            (Operation::Verify(_), ArchiveDone::Compacted(segments)) => {
                self.append_archive_record(ControlRecord::Compacted { segments }, ctx);
            }
            (Operation::Verify(_), ArchiveDone::Put(put)) => self.on_survivors_put(*put, ctx),
            (Operation::Verify(_), ArchiveDone::Seen(below)) => {
                self.access.count_eviction(&self.log, ctx);
                self.append_archive_record(ControlRecord::Released { below }, ctx);
            }
            (Operation::Remove(until), ArchiveDone::Done) => {
                if self.log.view.config.compaction
                    && self.log.replica.state.archive.is_compaction_limited_by_retired()
                {
                    // The last check had no room for the oldest segments, so it is repeated.
                    self.archiving.compacted = None;
                }
                self.append_archive_record(ControlRecord::Forgotten { until }, ctx);
            }
            (work, done) => {
                panic!("archive operation {work:?} returned the unexpected result {done:?}")
            }
        }
        Ok(())
    }

    /// Restores the partition from its archived state, and starts the leader epoch.
    fn restore(
        &mut self,
        origin: &Origin,
        state: &Bytes,
        ctx: &mut Context<'_>,
    ) -> Result<(), ArchiveError> {
        // Another node may have led meanwhile and sent the state to this one.
        if pending_restore(&self.log) != Some(*origin) {
            return Ok(());
        }
        let mut result = Ok(());
        self.replicate(ctx, |replication, repl_ctx| {
            result = replication.restore(origin, state, repl_ctx);
        });
        result.map_err(|error| ArchiveError::Restore { object: origin.name(), error })?;
        self.update_role(self.log.replication.me().0, ctx);
        self.ensure_cursors(ctx);
        Ok(())
    }
}

/// The age at which a partial segment is uploaded, and whether the upload is urgent. When a
/// replica's disk is full, the upload is urgent and the age much shorter.
fn upload_age(options: &ArchiveOptions, log: &PartitionLog, ctx: &Context<'_>) -> (Duration, bool) {
    match log.needs_space(ctx) {
        true => (options.segment_age / PARTIAL_UPLOADS_MAX, true),
        false => {
            (archive_age_max(log, ctx).unwrap_or(Duration::MAX).min(options.segment_age), false)
        }
    }
}

/// The archived state to restore the partition from, if this node leads and has yet to load it.
fn pending_restore(log: &PartitionLog) -> Option<Origin> {
    let leads = log.view.led_by() == Some(log.replication.me().0);
    let archived = log.view.origin.filter(|origin| !origin.is_in_backup());
    if leads && needs_restore(&log.view, &log.replica) { archived } else { None }
}
