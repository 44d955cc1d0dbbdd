//! The writer's FIFO job queue, and the rules for which jobs may overtake others while the disk is
//! full.

use std::collections::{BTreeSet, VecDeque};

use sprawl_core::broker::log::Store;
use sprawl_core::ids::PartitionId;
use sprawl_core::zoo::{Bug, planted};

use super::QUEUE_JOBS_MAX;
use crate::storage::{Batch, MetadataWrite};

/// Approximate maximum size of a batch in bytes.
const BATCH_BYTES_MAX: usize = 32 << 20;

/// Jobs of at least this size gain nothing from being batched with others.
const LARGE_BYTES: usize = 256 << 10;

/// A callback that runs once a write is durable.
pub(crate) type Tell = Box<dyn FnOnce() + Send>;
/// The callbacks of one batch.
pub(crate) type Waiting = Vec<Tell>;

/// The type of a job. Only jobs of the same type are merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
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
    kind: Kind,
    pub(super) batch: Batch,
    bytes: usize,
    pub(super) done: Waiting,
}

impl Job {
    /// Creates a job that stores partition data. If `stores` is empty, `done` runs once all earlier
    /// jobs are durable.
    pub(crate) fn stores(stores: Vec<Store>, done: Tell) -> Self {
        Self::of(Kind::Stores, Batch { stores, ..Batch::default() }, vec![done])
    }

    /// Creates a job that erases partitions, after their earlier writes.
    pub(crate) fn erases(erased: Vec<PartitionId>) -> Self {
        Self::of(Kind::Erases, Batch { erased, ..Batch::default() }, Vec::new())
    }

    /// Whether the job should be written immediately, because a caller awaits it or it is large.
    pub(super) fn is_awaited(&self) -> bool {
        let stores = &self.batch.stores;
        let is_large = self.bytes >= LARGE_BYTES;
        stores.is_empty() || is_large || stores.iter().any(|store| store.is_awaited)
    }

    /// Whether the job frees disk space.
    pub(super) fn makes_room(&self) -> bool {
        matches!(self.kind, Kind::Erases | Kind::Replaces)
    }

    /// Creates a job that writes to the metadata log.
    pub(crate) fn metadata(metadata: Vec<MetadataWrite>, done: Tell) -> Self {
        Self::of(Kind::Metadata, Batch { metadata, ..Batch::default() }, vec![done])
    }

    fn of(kind: Kind, batch: Batch, done: Waiting) -> Self {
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
    /// The kinds whose first job failed for lack of space.
    stuck: Vec<Kind>,
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// The number of further jobs that the queue accepts.
    pub(super) fn room(&self) -> usize {
        QUEUE_JOBS_MAX.saturating_sub(self.jobs.len())
    }

    pub(super) fn push(&mut self, job: Job) {
        let fits = |last: &&mut Job| last.kind == job.kind && last.bytes < BATCH_BYTES_MAX;
        match self.jobs.back_mut().filter(fits) {
            Some(last) => last.append(job),
            None => self.jobs.push_back(job),
        }
    }

    /// Returns the next job to write. While jobs are blocked for lack of space, metadata writes and
    /// jobs that free space overtake them. Overtaken writes to an erased partition are dropped.
    pub(super) fn next(&mut self) -> Option<Job> {
        let may_go = |(at, job): (usize, &Job)| {
            let passes = at == 0 || job.kind != Kind::Stores;
            passes && !self.stuck.contains(&job.kind)
        };
        let Some(at) = self.jobs.iter().enumerate().position(may_go) else {
            return self.replacements();
        };
        let job = self.jobs.remove(at)?;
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
        let waits = |kind| self.jobs.iter().any(|job| job.kind == kind);
        let may = !waits(Kind::Replaces) && !waits(Kind::Erases) && !planted(Bug::ReplacementsWait);
        if !may {
            return None;
        }
        let mut found: Vec<Store> = Vec::new();
        for job in self.jobs.iter_mut().rev() {
            let mut rest = Vec::new();
            for store in std::mem::take(&mut job.batch.stores).into_iter().rev() {
                if found.iter().any(|newer| newer.partition == store.partition) {
                    continue;
                }
                if store.replaces_all() { &mut found } else { &mut rest }.push(store);
            }
            rest.reverse();
            job.batch.stores = rest;
        }
        let mut seen = BTreeSet::new();
        for job in &mut self.jobs {
            let may_go = |store: &mut Store| seen.insert(store.partition) && store.makes_room();
            found.extend(job.batch.stores.extract_if(.., may_go));
        }
        let batch = Batch { stores: found, ..Batch::default() };
        (!batch.stores.is_empty()).then(|| Job::of(Kind::Replaces, batch, Waiting::new()))
    }

    /// Requeues a job that failed for lack of space, and blocks its kind until `unblock_all`.
    pub(super) fn put_back(&mut self, job: Job) {
        self.stuck.push(job.kind);
        self.jobs.push_front(job);
    }

    /// Allows blocked jobs to be retried.
    pub(super) fn try_all(&mut self) {
        self.stuck.clear();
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
    type Told = Arc<Mutex<Vec<&'static str>>>;

    fn tell(told: &Told, name: &'static str) -> Tell {
        let told = told.clone();
        Box::new(move || told.lock().expect("the lock is not poisoned").push(name))
    }

    fn stores(told: &Told, partition: u64, name: &'static str) -> Job {
        Job::stores(vec![Store::of(PartitionId(partition))], tell(told, name))
    }

    fn step(told: &Told, index: u64, name: &'static str) -> Job {
        Job::metadata(vec![MetadataWrite::Truncate(ChangeIndex(index))], tell(told, name))
    }

    /// A job with a checkpoint that trims a log's prefix.
    fn cuts(told: &Told, partition: u64, name: &'static str) -> Job {
        let (applied, from) = (EntryIndex(9), EntryIndex(7));
        let checkpoint = Some(Checkpoint { applied, from, bytes: Bytes::new() });
        let store = Store::of(PartitionId(partition));
        Job::stores(vec![Store { checkpoint, cut: Some(from), ..store }], tell(told, name))
    }

    fn of(job: &Job) -> Vec<u64> {
        job.batch.stores.iter().map(|store| store.partition.0).collect()
    }

    /// Writes all unblocked jobs. Returns the stored partitions and the callbacks that ran.
    fn write(queue: &mut Queue, told: &Told) -> (Vec<u64>, Vec<&'static str>) {
        let mut stored = Vec::new();
        while let Some(job) = queue.next() {
            stored.extend(of(&job));
            job.done.into_iter().for_each(|tell| tell());
        }
        (stored, std::mem::take(&mut told.lock().expect("the lock is not poisoned")))
    }

    #[test]
    fn with_room_all_goes_in_order_and_neighbours_go_together() {
        let (mut queue, told) = (Queue::default(), Told::default());
        queue.push(stores(&told, 1, "one"));
        queue.push(stores(&told, 2, "two"));
        queue.push(Job::erases(vec![PartitionId(1)]));
        queue.push(stores(&told, 1, "one again"));
        queue.push(step(&told, 1, "a change"));
        assert_eq!(queue.jobs.len(), 4);
        assert_eq!(
            write(&mut queue, &told),
            (vec![1, 2, 1], vec!["one", "two", "one again", "a change"])
        );
    }

    #[test]
    fn only_stores_that_nobody_waits_for_may_wait() {
        let told = Told::default();
        let unawaited =
            |partition| Store { is_awaited: false, ..Store::of(PartitionId(partition)) };
        let of = |stores| Job::stores(stores, tell(&told, "one"));
        assert!(!of(vec![unawaited(1), unawaited(2)]).is_awaited());
        assert!(of(vec![unawaited(1), Store::of(PartitionId(2))]).is_awaited());
        assert!(of(Vec::new()).is_awaited(), "an empty job is a barrier");
        assert!(Job::erases(vec![PartitionId(1)]).is_awaited());
        assert!(step(&told, 1, "a change").is_awaited());
        let bytes = Bytes::from(vec![0; LARGE_BYTES]);
        let checkpoint = Some(Checkpoint { applied: EntryIndex(1), from: EntryIndex(1), bytes });
        assert!(of(vec![Store { checkpoint, ..unawaited(1) }]).is_awaited(), "a large job is written immediately");
    }

    #[test]
    fn what_makes_room_goes_past_what_finds_none() {
        let (mut queue, told) = (Queue::default(), Told::default());
        queue.push(stores(&told, 1, "stuck"));
        queue.push(stores(&told, 2, "stuck too"));
        let first = queue.next().expect("a job is queued");
        queue.put_back(first);
        queue.push(step(&told, 1, "a change"));
        queue.push(stores(&told, 3, "behind"));
        queue.push(Job::erases(vec![PartitionId(1), PartitionId(3)]));
        queue.push(stores(&told, 1, "begun anew"));
        queue.push(Job::stores(Vec::new(), tell(&told, "all before")));
        assert_eq!(write(&mut queue, &told), (vec![], vec!["a change"]));
        queue.try_all();
        let rest = vec!["stuck", "stuck too", "behind", "begun anew", "all before"];
        assert_eq!(write(&mut queue, &told), (vec![2, 1], rest));
    }

    #[test]
    fn a_state_that_replaces_a_log_goes_past_what_finds_no_room() {
        let (mut queue, told) = (Queue::default(), Told::default());
        let state = Checkpoint { applied: EntryIndex(9), from: EntryIndex(9), bytes: Bytes::new() };
        let replaces = Store {
            cut_after: Some(EntryIndex(0)),
            checkpoint: Some(state),
            ..Store::of(PartitionId(2))
        };
        queue.push(stores(&told, 1, "stuck"));
        queue.push(stores(&told, 2, "outdated"));
        let first = queue.next().expect("a job is queued");
        queue.put_back(first);
        queue.push(Job::stores(vec![replaces], tell(&told, "replaced")));
        queue.push(stores(&told, 2, "goes on"));
        assert_eq!(write(&mut queue, &told), (vec![2], vec![]), "no callback runs early");
        assert_eq!(write(&mut queue, &told), (vec![], vec![]));
        queue.try_all();
        let rest = vec!["stuck", "outdated", "replaced", "goes on"];
        assert_eq!(write(&mut queue, &told), (vec![1, 2], rest));
    }

    #[test]
    fn a_state_that_cuts_a_log_goes_past_what_is_of_others() {
        let (mut queue, told) = (Queue::default(), Told::default());
        queue.push(stores(&told, 1, "stuck"));
        let first = queue.next().expect("a job is queued");
        queue.put_back(first);
        queue.push(cuts(&told, 2, "cut"));
        queue.push(cuts(&told, 1, "behind what is stuck"));
        assert_eq!(write(&mut queue, &told), (vec![2], vec![]));
        queue.try_all();
        let rest = vec!["stuck", "cut", "behind what is stuck"];
        assert_eq!(write(&mut queue, &told), (vec![1, 1], rest));
    }

    #[test]
    fn a_state_that_cuts_a_log_goes_past_metadata_that_find_no_room() {
        let (mut queue, told) = (Queue::default(), Told::default());
        queue.push(stores(&told, 1, "stuck"));
        queue.push(step(&told, 1, "a change"));
        for _ in 0..2 {
            while let Some(job) = queue.next() {
                queue.put_back(job);
            }
            queue.try_all();
        }
        let change = queue.next().expect("the metadata job is first");
        queue.put_back(change);
        queue.push(cuts(&told, 2, "cut"));
        assert_eq!(write(&mut queue, &told), (vec![2], vec![]));
    }

    #[test]
    fn steps_of_the_metadata_keep_their_order_and_erasures_pass_them() {
        let (mut queue, told) = (Queue::default(), Told::default());
        queue.push(step(&told, 1, "first"));
        let first = queue.next().expect("a job is queued");
        queue.put_back(first);
        queue.push(stores(&told, 5, "behind"));
        queue.push(step(&told, 2, "second"));
        queue.push(Job::erases(vec![PartitionId(5)]));
        assert_eq!(write(&mut queue, &told), (vec![], vec![]));
        assert_eq!(queue.jobs.len(), 3, "the erasure is written");
        queue.try_all();
        assert_eq!(write(&mut queue, &told), (vec![], vec!["first", "behind", "second"]));
    }
}
