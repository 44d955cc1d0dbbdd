//! The writer's FIFO job queue, and the rules for which jobs may overtake others while the disk is
//! full.
//!
//! Normally jobs leave in the order in which they came. On a full disk, strict order would be a
//! deadlock: the oldest job waits for space, and the deletion that would free it waits behind that
//! job. So erases and checkpoints that free space may go first. So may metadata writes, because
//! deleting a topic starts with one.
//!
//! Overtaking never changes what the disk holds in the end. A write that an erase or a replacing
//! checkpoint has overtaken is dropped, and metadata writes keep their order among themselves.

use std::collections::{BTreeSet, VecDeque};

use sprawl_core::broker::log::WriteBatch;
use sprawl_core::ids::PartitionId;
use sprawl_core::small_limits::Limit;
use sprawl_core::zoo::is_planted;

use super::QUEUE_JOBS_MAX;
use crate::storage::{Batch, MetadataWrite};

/// Approximate maximum size of a batch in bytes.
const BATCH_BYTES_MAX: Limit<usize> = Limit::new(32 << 20, "write-batch-bytes", &[500, 4_000]);

/// Jobs of at least this size gain nothing from being batched with others.
const LARGE_BYTES: Limit<usize> = Limit::new(256 << 10, "large-write-bytes", &[500, 4_000]);

/// A callback that runs once a write is durable.
pub(crate) type OnDurable = Box<dyn FnOnce() + Send>;
/// The callbacks of one batch.
pub(crate) type Callbacks = Vec<OnDurable>;

/// The type of a job. Only jobs of the same type are merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JobKind {
    /// Stores entries and checkpoints. An empty job acts as a barrier for earlier jobs.
    Stores,
    /// Erases partitions, which frees space.
    Erases,
    /// Stores checkpoints that replace logs or their prefixes, which frees space.
    Replaces,
    /// Changes the metadata log. These writes must stay in order.
    Metadata,
}

/// A batch to write, with its callbacks.
pub(crate) struct Job {
    kind: JobKind,
    pub(super) batch: Batch,
    pub(crate) bytes: usize,
    pub(super) done: Callbacks,
}

impl Job {
    /// Creates a job that stores partition data. If `stores` is empty, `done` runs once all earlier
    /// jobs are durable.
    pub(crate) fn stores(stores: Vec<WriteBatch>, done: OnDurable) -> Self {
        Self::new(JobKind::Stores, Batch { stores, ..Batch::default() }, vec![done])
    }

    /// Creates a job that erases partitions, after their earlier writes.
    pub(crate) fn erases(erased: Vec<PartitionId>) -> Self {
        Self::new(JobKind::Erases, Batch { erased, ..Batch::default() }, Vec::new())
    }

    /// Whether the job should be written immediately, because a caller awaits it or it is large.
    pub(super) fn is_awaited(&self) -> bool {
        let stores = &self.batch.stores;
        stores.is_empty() || self.is_large() || stores.iter().any(|store| store.is_awaited)
    }

    pub(super) fn is_large(&self) -> bool {
        LARGE_BYTES.is_reached(self.bytes)
    }

    /// Whether the job frees disk space.
    pub(super) fn frees_space(&self) -> bool {
        matches!(self.kind, JobKind::Erases | JobKind::Replaces)
            || self.batch.stores.iter().any(|store| store.cut.is_some())
    }

    pub(super) fn is_metadata(&self) -> bool {
        self.kind == JobKind::Metadata
    }

    /// Whether the job may be written before a metadata job that waits for space.
    pub(super) fn may_overtake_metadata(&self) -> bool {
        matches!(self.kind, JobKind::Erases | JobKind::Replaces)
    }

    /// Creates a job that writes to the metadata log.
    pub(crate) fn metadata(metadata: Vec<MetadataWrite>, done: OnDurable) -> Self {
        Self::new(JobKind::Metadata, Batch { metadata, ..Batch::default() }, vec![done])
    }

    fn new(kind: JobKind, batch: Batch, done: Callbacks) -> Self {
        let bytes = batch.bytes();
        Self { kind, batch, bytes, done }
    }

    fn append(&mut self, other: Self) {
        let Batch { stores, erased, metadata } = other.batch;
        self.batch.stores.extend(stores);
        self.batch.erased.extend(erased);
        self.batch.metadata.extend(metadata);
        self.bytes += other.bytes;
        self.done.extend(other.done);
    }
}

/// The job queue. Consecutive jobs of the same kind are merged.
#[derive(Default)]
pub(super) struct Queue {
    jobs: VecDeque<Job>,
    /// The job kinds that are blocked because their oldest job failed for lack of disk space.
    blocked: Vec<JobKind>,
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// The number of further jobs that the queue accepts.
    pub(super) fn free_slots(&self) -> usize {
        QUEUE_JOBS_MAX.normal().saturating_sub(self.jobs.len())
    }

    pub(super) fn push(&mut self, job: Job) {
        let fits =
            |last: &&mut Job| last.kind == job.kind && !BATCH_BYTES_MAX.is_reached(last.bytes);
        match self.jobs.back_mut().filter(fits) {
            Some(last) => last.append(job),
            None => self.jobs.push_back(job),
        }
    }

    /// Returns the next job to write. While jobs are blocked for lack of space, metadata writes and
    /// jobs that free space overtake them. Overtaken writes to an erased partition are dropped.
    pub(super) fn next(&mut self) -> Option<Job> {
        let may_proceed = |(at, job): (usize, &Job)| {
            let passes = at == 0 || job.kind != JobKind::Stores;
            passes && !self.blocked.contains(&job.kind)
        };
        let Some(at) = self.jobs.iter().enumerate().position(may_proceed) else {
            return self.replacements();
        };
        let job = self.jobs.remove(at)?;

        // Written after the erase, these would bring back a part of the partition.
        for before in self.jobs.range_mut(..at) {
            before.batch.stores.retain(|store| !job.batch.erased.contains(&store.partition));
        }
        Some(job)
    }

    /// Extracts the checkpoints that free space from the blocked jobs:
    ///
    /// - Checkpoints that replace a whole log. Earlier writes to their partitions are dropped.
    /// - Checkpoints that trim a log's prefix, if no earlier write to their partition is queued.
    ///
    /// Their callbacks stay with the original jobs.
    fn replacements(&mut self) -> Option<Job> {
        let is_queued = |kind| self.jobs.iter().any(|job| job.kind == kind);
        let is_allowed = !is_queued(JobKind::Replaces)
            && !is_queued(JobKind::Erases)
            && !is_planted("replacements-wait");
        if !is_allowed {
            return None;
        }

        // Go from the newest write to the oldest, so that a replacing checkpoint is found before
        // the writes that it makes obsolete.
        let mut found: Vec<WriteBatch> = Vec::new();
        for job in self.jobs.iter_mut().rev() {
            let mut rest = Vec::new();
            for store in std::mem::take(&mut job.batch.stores).into_iter().rev() {
                if found.iter().any(|newer| newer.partition == store.partition) {
                    continue;
                }
                if store.replaces_all() {
                    found.push(store);
                } else {
                    rest.push(store);
                }
            }
            rest.reverse();
            job.batch.stores = rest;
        }

        // A trimming checkpoint may depend on the earlier writes to its partition, so only the
        // first write of each partition qualifies.
        let mut seen = BTreeSet::new();
        for job in &mut self.jobs {
            let may_proceed =
                |store: &mut WriteBatch| seen.insert(store.partition) && store.makes_room();
            found.extend(job.batch.stores.extract_if(.., may_proceed));
        }

        if found.is_empty() {
            return None;
        }
        let batch = Batch { stores: found, ..Batch::default() };
        Some(Job::new(JobKind::Replaces, batch, Callbacks::new()))
    }

    /// Requeues a job that failed for lack of space, and blocks its kind until `unblock_all`.
    pub(super) fn requeue(&mut self, job: Job) {
        self.blocked.push(job.kind);
        self.jobs.push_front(job);
    }

    /// Allows blocked jobs to be retried.
    pub(super) fn unblock_all(&mut self) {
        self.blocked.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use bytes::Bytes;
    use sprawl_core::broker::log::Checkpoint;
    use sprawl_core::ids::{ChangeIndex, EntryIndex};

    use super::*;

    /// The names of the callbacks that have run.
    type CallbackLog = Arc<Mutex<Vec<&'static str>>>;

    fn callback(log: &CallbackLog, name: &'static str) -> OnDurable {
        let log = log.clone();
        Box::new(move || log.lock().expect("the lock is not poisoned").push(name))
    }

    fn stores(log: &CallbackLog, partition: u64, name: &'static str) -> Job {
        Job::stores(vec![WriteBatch::of(PartitionId(partition))], callback(log, name))
    }

    fn metadata_job(log: &CallbackLog, index: u64, name: &'static str) -> Job {
        Job::metadata(vec![MetadataWrite::Truncate(ChangeIndex(index))], callback(log, name))
    }

    /// A job with a checkpoint that trims a log's prefix.
    fn trim_job(log: &CallbackLog, partition: u64, name: &'static str) -> Job {
        let from = EntryIndex(7);
        let checkpoint = Some(Checkpoint { applied: EntryIndex(9), from, bytes: Bytes::new() });
        let store = WriteBatch::of(PartitionId(partition));
        Job::stores(vec![WriteBatch { checkpoint, cut: Some(from), ..store }], callback(log, name))
    }

    fn partitions_of(job: &Job) -> Vec<u64> {
        job.batch.stores.iter().map(|store| store.partition.0).collect()
    }

    /// Writes all unblocked jobs. Returns the stored partitions and the callbacks that ran.
    fn write(queue: &mut Queue, log: &CallbackLog) -> (Vec<u64>, Vec<&'static str>) {
        let mut stored = Vec::new();
        while let Some(job) = queue.next() {
            stored.extend(partitions_of(&job));
            job.done.into_iter().for_each(|callback| callback());
        }
        (stored, std::mem::take(&mut log.lock().expect("the lock is not poisoned")))
    }

    #[test]
    fn jobs_are_written_in_order_and_adjacent_ones_merge() {
        let mut queue = Queue::default();
        let log = CallbackLog::default();
        queue.push(stores(&log, 1, "one"));
        queue.push(stores(&log, 2, "two"));
        queue.push(Job::erases(vec![PartitionId(1)]));
        queue.push(stores(&log, 1, "one again"));
        queue.push(metadata_job(&log, 1, "a change"));
        assert_eq!(queue.jobs.len(), 4);
        assert_eq!(
            write(&mut queue, &log),
            (vec![1, 2, 1], vec!["one", "two", "one again", "a change"])
        );
    }

    #[test]
    fn only_small_unawaited_stores_may_linger() {
        let log = CallbackLog::default();
        let unawaited =
            |partition| WriteBatch { is_awaited: false, ..WriteBatch::of(PartitionId(partition)) };
        let of = |stores| Job::stores(stores, callback(&log, "one"));
        assert!(!of(vec![unawaited(1), unawaited(2)]).is_awaited());
        assert!(of(vec![unawaited(1), WriteBatch::of(PartitionId(2))]).is_awaited());
        assert!(of(Vec::new()).is_awaited(), "an empty job is a barrier");
        assert!(Job::erases(vec![PartitionId(1)]).is_awaited());
        assert!(metadata_job(&log, 1, "a change").is_awaited());
        let bytes = Bytes::from(vec![0; LARGE_BYTES.normal()]);
        let checkpoint = Some(Checkpoint { applied: EntryIndex(1), from: EntryIndex(1), bytes });
        assert!(
            of(vec![WriteBatch { checkpoint, ..unawaited(1) }]).is_awaited(),
            "a large job is written immediately"
        );
    }

    #[test]
    fn erases_and_metadata_overtake_blocked_stores() {
        let mut queue = Queue::default();
        let log = CallbackLog::default();
        queue.push(stores(&log, 1, "stuck"));
        queue.push(stores(&log, 2, "stuck too"));
        let first = queue.next().expect("a job is queued");
        queue.requeue(first);
        queue.push(metadata_job(&log, 1, "a change"));
        queue.push(stores(&log, 3, "behind"));
        queue.push(Job::erases(vec![PartitionId(1), PartitionId(3)]));
        queue.push(stores(&log, 1, "begun anew"));
        queue.push(Job::stores(Vec::new(), callback(&log, "all before")));
        assert_eq!(write(&mut queue, &log), (vec![], vec!["a change"]));
        queue.unblock_all();
        let rest = vec!["stuck", "stuck too", "behind", "begun anew", "all before"];
        assert_eq!(write(&mut queue, &log), (vec![2, 1], rest));
    }

    #[test]
    fn replacing_checkpoint_overtakes_blocked_stores() {
        let mut queue = Queue::default();
        let log = CallbackLog::default();
        let state = Checkpoint { applied: EntryIndex(9), from: EntryIndex(9), bytes: Bytes::new() };
        let replaces = WriteBatch {
            cut_after: Some(EntryIndex(0)),
            checkpoint: Some(state),
            ..WriteBatch::of(PartitionId(2))
        };
        queue.push(stores(&log, 1, "stuck"));
        queue.push(stores(&log, 2, "outdated"));
        let first = queue.next().expect("a job is queued");
        queue.requeue(first);
        queue.push(Job::stores(vec![replaces], callback(&log, "replaced")));
        queue.push(stores(&log, 2, "goes on"));
        assert_eq!(write(&mut queue, &log), (vec![2], vec![]), "no callback runs early");
        assert_eq!(write(&mut queue, &log), (vec![], vec![]));
        queue.unblock_all();
        let rest = vec!["stuck", "outdated", "replaced", "goes on"];
        assert_eq!(write(&mut queue, &log), (vec![1, 2], rest));
    }

    #[test]
    fn trimming_checkpoint_overtakes_only_other_partitions() {
        let mut queue = Queue::default();
        let log = CallbackLog::default();
        queue.push(stores(&log, 1, "stuck"));
        let first = queue.next().expect("a job is queued");
        queue.requeue(first);
        queue.push(trim_job(&log, 2, "cut"));
        queue.push(trim_job(&log, 1, "behind what is stuck"));
        assert_eq!(write(&mut queue, &log), (vec![2], vec![]));
        queue.unblock_all();
        let rest = vec!["stuck", "cut", "behind what is stuck"];
        assert_eq!(write(&mut queue, &log), (vec![1, 1], rest));
    }

    #[test]
    fn trimming_checkpoint_overtakes_blocked_metadata() {
        let mut queue = Queue::default();
        let log = CallbackLog::default();
        queue.push(stores(&log, 1, "stuck"));
        queue.push(metadata_job(&log, 1, "a change"));
        for _ in 0..2 {
            while let Some(job) = queue.next() {
                queue.requeue(job);
            }
            queue.unblock_all();
        }
        let change = queue.next().expect("the metadata job is first");
        queue.requeue(change);
        queue.push(trim_job(&log, 2, "cut"));
        assert_eq!(write(&mut queue, &log), (vec![2], vec![]));
    }

    #[test]
    fn metadata_writes_stay_ordered_and_erases_overtake_them() {
        let mut queue = Queue::default();
        let log = CallbackLog::default();
        queue.push(metadata_job(&log, 1, "first"));
        let first = queue.next().expect("a job is queued");
        queue.requeue(first);
        queue.push(stores(&log, 5, "behind"));
        queue.push(metadata_job(&log, 2, "second"));
        queue.push(Job::erases(vec![PartitionId(5)]));
        assert_eq!(write(&mut queue, &log), (vec![], vec![]));
        assert_eq!(queue.jobs.len(), 3, "the erasure is written");
        queue.unblock_all();
        assert_eq!(write(&mut queue, &log), (vec![], vec!["first", "behind", "second"]));
    }
}
