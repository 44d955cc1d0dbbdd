//! Group commit: one writer for each stripe, followed by one syncer. A small node has one stripe
//! for all shards and the metadata log (rule X9).
//!
//! A sync is slow however little it covers, so all writes of a stripe share their syncs:
//!
//! 1. A loop submits a [`Job`]: a batch, and a callback for the moment when it is durable.
//! 2. The [`Writer`] merges the jobs that have queued up, and writes them as one batch.
//! 3. The [`Syncer`] syncs all batches that have been written, and runs their callbacks. Meanwhile
//!    the writer continues, so batches grow with the load and no awaited job waits for a timer.
//!
//! When nothing else is in progress, the writer syncs a small batch itself, which saves waking two
//! threads.
//!
//! # Guarantees
//!
//! - A callback runs only after a sync that began after its batch was written.
//! - The callbacks of a stripe run in the order in which their batches were written.
//! - No stripe is written ahead of earlier metadata ([`metadata_order`]), except to free space.
//! - A batch that fails for lack of space is kept and retried, so an entry that was assigned an
//!   index is never dropped. Jobs that free space or change the metadata may overtake it
//!   ([`queue`]), and the storage reclaims deleted data.
//! - Any other failure stops the node. A sync is never retried, because the system may have
//!   dropped the writes, and would then report success for data that is not on the disk (rule X1).

mod disk_wait;
mod metadata_order;
mod queue;
mod room;

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use sprawl_core::level::Versioned as _;
use sprawl_core::small_limits::Limit;
use sprawl_core::state_machine::DiskSpace;
use sprawl_core::zoo::is_planted;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;

use crate::call::ExitReason;
use crate::data_dir::Directory;
use crate::reclaim::Reclaimer;
use crate::spawn::spawn;
use crate::storage::stripes::{Placement, STRIPES_LEVEL, Stripes};
use crate::storage::{Batch, CommitError, Disk, Reclaim, Storage, Usage};
use crate::sync::watch::{WatchReceiver, WatchSender};
pub(crate) use disk_wait::DiskWait;
use disk_wait::Waiter;
use metadata_order::{EarlierMetadata, MetadataOrder};
pub(crate) use queue::Job;
use queue::{Callbacks, Queue};
use room::Room;

/// Maximum number of batches that are written but not synced.
const UNSYNCED_BATCHES_MAX: usize = 4;
/// Maximum time that a write which no caller awaits is delayed for batching. Submitting an awaited
/// job ends the delay.
const UNAWAITED_LINGER: Duration = Duration::from_millis(5);
/// The delay ends when the writer has rested this many times as long as its previous write took.
/// Consumers wait for the sync, so a node with few writes should not put it off.
const LINGER_PER_WRITE_TIME: u32 = 4;
/// A timer rounds up to this, so a shorter delay is left out.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);
/// Maximum number of jobs queued for the writer.
pub(crate) const QUEUE_JOBS_MAX: Limit<usize> = Limit::new(4_096, "submitted-writes", &[4, 16]);
/// Delay before retrying a write to a full disk.
const FULL_RETRY: Duration = Duration::from_millis(200);
/// Interval between disk usage checks.
const USAGE_INTERVAL: Duration = Duration::from_secs(1);
/// The least bytes that are written between two early checks.
const UNCHECKED_BYTES_MIN: Limit<u64> = Limit::new(1 << 20, "unchecked-bytes", &[2_000, 16_000]);
/// Publishes are rejected from `FULL_PERCENT` disk usage, until it drops below `FREE_PERCENT`.
pub const FULL_PERCENT: u64 = 90;
const FREE_PERCENT: u64 = 85;
/// The room for publishes below which compaction no longer spares recent messages (rule K7). On a
/// small disk, it is a tenth of the capacity.
const NEARLY_FULL_BYTES: u64 = 8 << 30;
/// Minimum interval between requests to reclaim disk space. While the disk is full, each request
/// covers all deleted data.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(10);

/// The room on the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SpaceStatus {
    pub(crate) space: DiskSpace,
    /// Whether a full disk still takes small writes.
    pub(crate) has_reserve: bool,
    pub(crate) is_nearly_full: bool,
}

/// A failure after which nothing more may be acknowledged.
#[derive(Debug, thiserror::Error)]
enum DiskFailure {
    #[error("{0}")]
    Write(String),
    #[error("{0}")]
    Sync(String),
    #[error("no space left on disk to sync")]
    NoSpaceToSync,
    /// The part of the node that has failed has reported it.
    #[error("the node has failed")]
    Elsewhere,
}

/// Spawns a writer and a syncer for each stripe. They report a disk failure through `stop`.
///
/// The returned receiver resolves once all writers have stopped, and have closed their stripes.
pub(crate) fn spawn_writers<D: Disk>(
    storage: &Stripes<D::Storage>,
    directory: &Arc<Directory<D>>,
    stop: &WatchSender<Option<ExitReason>>,
) -> std::io::Result<(WriterHandle, oneshot::Receiver<()>)> {
    let room = Room::new(storage.count());
    let mut handle = WriterHandle {
        inlets: Vec::new(),
        metadata: MetadataOrder::new(),
        placement: storage.placement(),
        room: room.subscribe(),
        reclaimer: Reclaimer::start(storage.clone(), stop.subscribe()),
        disk_wait: DiskWait::new(storage.count()),
    };
    let (finished, closed) = oneshot::channel();
    let finished = Arc::new(finished);
    for stripe in 0..storage.count() {
        let storage = storage.writing_to(stripe);
        let (writer, syncer, inlet) =
            Writer::new(storage, directory.clone(), &handle, room.clone(), stop);
        handle.inlets.push(inlet);
        let suffix = if stripe == 0 { String::new() } else { format!("-{stripe}") };
        spawn(format!("sprawl-syncer{suffix}"), stop, syncer.run())?;
        spawn(format!("sprawl-writer{suffix}"), stop, writer.run(finished.clone()))?;
    }
    Ok((handle, closed))
}

/// The loops' handle for submitting jobs and watching disk space.
#[derive(Clone)]
pub(crate) struct WriterHandle {
    /// One for each stripe.
    inlets: Vec<Inlet>,
    metadata: MetadataOrder,
    pub(crate) placement: Arc<Placement>,
    pub(crate) room: WatchReceiver<SpaceStatus>,
    pub(crate) reclaimer: Reclaimer,
    pub(crate) disk_wait: DiskWait,
}

/// The way into the writer of one stripe.
#[derive(Clone)]
struct Inlet {
    jobs: mpsc::Sender<Job>,
    /// Notified when an awaited job is submitted.
    awaited: Arc<Notify>,
}

impl WriterHandle {
    pub(crate) fn stripes(&self) -> usize {
        self.inlets.len()
    }

    /// Submits a job. The jobs of a stripe are written in order. Returns `false` if its writer has
    /// stopped, which happens only after a failure.
    pub(crate) async fn submit(&self, stripe: usize, mut job: Job) -> bool {
        let inlet = &self.inlets[stripe];
        let is_awaited = job.is_awaited();
        // With its slot reserved, a job that is counted cannot be cancelled.
        let Ok(slot) = inlet.jobs.reserve().await else { return false };
        if job.is_metadata() {
            self.metadata.on_submit(&mut job);
        }
        slot.send(job);
        if is_awaited {
            inlet.awaited.notify_one();
        }
        true
    }
}

/// Writes batches to one stripe, and passes their callbacks to the syncer.
struct Writer<D: Disk> {
    storage: Stripes<D::Storage>,
    metadata: MetadataOrder,
    directory: Arc<Directory<D>>,
    jobs: mpsc::Receiver<Job>,
    awaited: Arc<Notify>,
    queue: Queue,
    /// The time to retry jobs that failed for lack of space.
    retry_at: Option<Instant>,
    /// The time until which jobs that no caller awaits are delayed.
    lingers_until: Instant,
    written: mpsc::Sender<Callbacks>,
    /// The number of batches that the syncer has yet to complete.
    unsynced: Arc<AtomicUsize>,
    /// Resolves when the syncer stops, with an error if a sync failed.
    syncer_ended: oneshot::Receiver<()>,
    room: Room,
    stop: WatchSender<Option<ExitReason>>,
    is_full: bool,
    /// The capacity at the last check that found the disk free, or that first found it full.
    capacity: u64,
    next_usage_check: Instant,
    /// The bytes after which the next check comes early, so that fast writers stop in time.
    unchecked_bytes: u64,
    reclaimer: Reclaimer,
    /// The earliest time of the next reclaim request.
    reclaim_at: Instant,
    disk_wait: DiskWait,
}

/// Syncs written batches, and then runs their callbacks.
struct Syncer<S> {
    storage: S,
    written: mpsc::Receiver<Callbacks>,
    unsynced: Arc<AtomicUsize>,
    ended: oneshot::Sender<()>,
    disk_wait: DiskWait,
    stop: WatchSender<Option<ExitReason>>,
}

impl<S: Storage> Syncer<S> {
    /// Syncs until the writer stops or the disk fails.
    async fn run(mut self) {
        let mut batches = Vec::new();
        // The batches are taken before the sync begins. One that is written during the sync may
        // not be covered by it, and waits for the next.
        while self.written.recv_many(&mut batches, UNSYNCED_BATCHES_MAX).await > 0 {
            self.disk_wait.begin(Waiter::Syncer);
            if let Err(reason) = sync(&self.storage).await {
                return fail(&self.stop, reason);
            }
            self.disk_wait.end(Waiter::Syncer);

            // The count drops only after the callbacks have run. At zero the writer may run
            // callbacks itself, and those must not overtake these.
            let count = batches.len();
            batches.drain(..).flatten().for_each(|callback| callback());
            self.unsynced.fetch_sub(count, Ordering::Release);
        }
        // The writer may have stopped already.
        let _ = self.ended.send(());
    }
}

/// Syncs all written batches. Any error is a disk failure (rule X1).
async fn sync(storage: &impl Storage) -> Result<(), DiskFailure> {
    storage.sync().await.map_err(|error| match error {
        CommitError::Failed(reason) => DiskFailure::Sync(reason),
        CommitError::NoSpace => DiskFailure::NoSpaceToSync,
    })
}

fn fail(stop: &WatchSender<Option<ExitReason>>, failure: DiskFailure) {
    let reason = failure.to_string();
    tracing::error!(reason, "disk failed; no further writes will be acknowledged");
    stop.set(Some(ExitReason::DiskFailed(reason)));
}

/// Whether the node is stopping because of a failure.
fn is_failure(reason: &Option<ExitReason>) -> bool {
    match reason {
        Some(ExitReason::Halted(_) | ExitReason::DiskFailed(_)) => true,
        Some(ExitReason::Shutdown) | None => false,
    }
}

impl<D: Disk> Writer<D> {
    /// Creates the writer of the stripe to which `storage` writes, with its syncer and its inlet.
    fn new(
        storage: Stripes<D::Storage>,
        directory: Arc<Directory<D>>,
        handle: &WriterHandle,
        room: Room,
        stop: &WatchSender<Option<ExitReason>>,
    ) -> (Self, Syncer<Stripes<D::Storage>>, Inlet) {
        let (jobs, received) = mpsc::channel(QUEUE_JOBS_MAX.get());
        let (written, to_sync) = mpsc::channel(UNSYNCED_BATCHES_MAX);
        let (ended, syncer_ended) = oneshot::channel();
        let next_usage_check = Instant::now();
        let unsynced = Arc::new(AtomicUsize::new(0));
        let disk_wait = handle.disk_wait.of_stripe(storage.own_stripe());
        let syncer = Syncer {
            disk_wait: disk_wait.clone(),
            storage: storage.clone(),
            written: to_sync,
            unsynced: unsynced.clone(),
            ended,
            stop: stop.clone(),
        };
        let awaited = Arc::new(Notify::new());
        let inlet = Inlet { jobs, awaited: awaited.clone() };
        let writer = Self {
            storage,
            metadata: handle.metadata.clone(),
            directory,
            jobs: received,
            awaited,
            queue: Queue::default(),
            retry_at: None,
            lingers_until: next_usage_check,
            written,
            unsynced,
            syncer_ended,
            room,
            unchecked_bytes: 0,
            stop: stop.clone(),
            is_full: false,
            capacity: u64::MAX,
            next_usage_check,
            reclaimer: handle.reclaimer.clone(),
            reclaim_at: next_usage_check,
            disk_wait,
        };
        (writer, syncer, inlet)
    }

    /// Writes until all handles are dropped or the disk fails. Drops `finished` on exit.
    async fn run(mut self, finished: Arc<oneshot::Sender<()>>) {
        match self.write_all().await {
            Ok(()) => {
                // Closing the channel lets the syncer finish its batches and stop.
                drop(self.written);
                if self.syncer_ended.await.is_ok() {
                    self.storage.close().await;
                }
            }
            Err(DiskFailure::Elsewhere) => {}
            Err(reason) => fail(&self.stop, reason),
        }
        // The directory stays locked until its last handle is dropped.
        drop(self.directory);
        drop(finished);
    }

    /// Collects and writes jobs, until all handles are dropped and the queue is empty.
    async fn write_all(&mut self) -> Result<(), DiskFailure> {
        let mut fresh = Vec::new();
        let mut is_closed = false;
        // Whether the previous batch served several writers.
        let mut is_shared = false;
        while !is_closed || (!self.queue.is_empty() && !self.is_halted()) {
            // While the queue is full, jobs stay in the channel, which then holds back the loops.
            let capacity = self.queue.free_slots();
            let until =
                self.retry_at.map_or(self.next_usage_check, |at| at.min(self.next_usage_check));
            tokio::select! {
                biased;
                count = self.jobs.recv_many(&mut fresh, capacity),
                    if !is_closed && capacity > 0 =>
                {
                    is_closed = count == 0;
                }
                () = tokio::time::sleep_until(until) => {}
            }

            if !fresh.is_empty() && !fresh.iter().any(Job::is_awaited) {
                self.linger(&mut fresh).await;
            }
            if self.storage.is_blocking() && !fresh.is_empty() {
                // If the processors are busy, the threads that run first add to this batch.
                if is_shared {
                    #[cfg(not(madsim))]
                    std::thread::yield_now();
                    #[cfg(madsim)]
                    tokio::task::yield_now().await;
                    self.receive_queued(&mut fresh);
                }
                is_shared = fresh.iter().map(|job| job.batch.stores.len()).sum::<usize>() > 1;
            }
            fresh.drain(..).for_each(|job| self.queue.push(job));

            self.check_disk_usage().await;
            if self.retry_at.is_some_and(|at| at <= Instant::now()) {
                self.retry_at = None;
                self.queue.unblock_all();
            }

            while let Some(job) = self.queue.next() {
                let began = Instant::now();
                self.disk_wait.begin(Waiter::Writer);
                self.write(job).await?;
                self.disk_wait.end(Waiter::Writer);
                let ended = Instant::now();
                let rest = (ended - began) * LINGER_PER_WRITE_TIME;
                self.lingers_until = ended + rest.min(UNAWAITED_LINGER);
                self.check_disk_usage().await;
            }
        }
        Ok(())
    }

    /// Whether the node is stopping because of a failure. Jobs that wait for space are then
    /// abandoned; they were never acknowledged.
    fn is_halted(&self) -> bool {
        is_failure(&self.stop.subscribe().get())
    }

    /// Delays the jobs in `fresh`, which no caller awaits, so that later jobs can join their batch.
    async fn linger(&mut self, fresh: &mut Vec<Job>) {
        let now = Instant::now();
        // Only with a blocking storage does the time of a write include its sync.
        let until = match self.storage.is_blocking() {
            true => self.lingers_until,
            false => now + UNAWAITED_LINGER,
        };
        if until > now + TIMER_RESOLUTION {
            tokio::select! {
                biased;
                () = self.awaited.notified() => {}
                () = tokio::time::sleep_until(until) => {}
            }
        }
        self.receive_queued(fresh);
    }

    fn receive_queued(&mut self, fresh: &mut Vec<Job>) {
        while fresh.len() < self.queue.free_slots()
            && let Ok(job) = self.jobs.try_recv()
        {
            fresh.push(job);
        }
    }

    /// Writes a job, or puts it back into the queue if the disk has no space for it.
    async fn write(&mut self, mut job: Job) -> Result<(), DiskFailure> {
        if is_planted("no-sync") {
            job.done.drain(..).for_each(|callback| callback());
        }
        // In stripe 0, the queue keeps this order.
        let earlier = match self.storage.own_stripe() {
            0 => EarlierMetadata::Durable,
            _ => self.metadata.wait(&self.stop).await,
        };
        let result = match earlier {
            EarlierMetadata::Abandoned => return Err(DiskFailure::Elsewhere),
            EarlierMetadata::Blocked if !job.may_overtake_metadata() => Err(CommitError::NoSpace),
            EarlierMetadata::Blocked | EarlierMetadata::Durable => self.store(&job.batch).await,
        };
        if job.is_metadata() {
            self.metadata.set_blocked(matches!(result, Err(CommitError::NoSpace)));
        }
        match result {
            Ok(()) => {
                let is_freed = self.is_full && job.frees_space();
                self.unchecked_bytes = self.unchecked_bytes.saturating_sub(job.bytes as u64);
                self.complete(job).await?;
                if is_freed {
                    self.reclaimer.request(Reclaim::Deleted);
                }
                Ok(())
            }
            Err(CommitError::NoSpace) if is_planted("full-disk-counts-as-failed") => {
                Err(DiskFailure::NoSpaceToSync)
            }
            Err(CommitError::NoSpace) => {
                self.queue.requeue(job);
                self.retry_at.get_or_insert(Instant::now() + FULL_RETRY);
                self.set_room(SpaceStatus {
                    space: DiskSpace::Full,
                    has_reserve: false,
                    is_nearly_full: true,
                });
                Ok(())
            }
            Err(CommitError::Failed(reason)) => Err(DiskFailure::Write(reason)),
        }
    }

    /// Has a written job synced, and then runs its callbacks after those of all earlier jobs.
    async fn complete(&mut self, job: Job) -> Result<(), DiskFailure> {
        // A sync here blocks the writer. That pays only if no other job waits to be written, and
        // keeps the order of callbacks only if the syncer has none left.
        let is_alone = self.unsynced.load(Ordering::Acquire) == 0 && self.queue.is_empty();
        if self.storage.is_blocking() && is_alone && !job.is_large() {
            sync(&self.storage).await?;
            job.done.into_iter().for_each(|callback| callback());
        } else {
            self.unsynced.fetch_add(1, Ordering::Relaxed);
            // The syncer stops only after a failure, which it has reported. The next write fails
            // too.
            let _ = self.written.send(job.done).await;
        }
        Ok(())
    }

    /// Writes a batch, after raising the directory format if the batch needs a newer one.
    async fn store(&mut self, batch: &Batch) -> Result<(), CommitError> {
        // An older release would not look into the further stripes (rule U2).
        let is_striped = self.storage.own_stripe() > 0 && !batch.stores.is_empty();
        let level = || if is_striped { batch.level().max(STRIPES_LEVEL) } else { batch.level() };
        match self.directory.ensure_format(level).await {
            Ok(()) => self.storage.write(batch).await,
            Err(error) if error.kind() == ErrorKind::StorageFull => Err(CommitError::NoSpace),
            Err(error) => {
                Err(CommitError::Failed(format!("cannot update the identity file: {error}")))
            }
        }
    }

    /// Checks disk usage if a check is due. A full disk counts as free again only below
    /// `FREE_PERCENT`.
    async fn check_disk_usage(&mut self) {
        let now = Instant::now();
        if now < self.next_usage_check && (self.is_full || self.unchecked_bytes > 0) {
            return;
        }

        self.next_usage_check = now + USAGE_INTERVAL;
        self.unchecked_bytes = UNCHECKED_BYTES_MIN.get();
        self.disk_wait.begin(Waiter::Writer);
        let usage = self.storage.usage().await;
        self.disk_wait.end(Waiter::Writer);
        let usage = match usage {
            Ok(usage) => usage,
            Err(error) => {
                tracing::warn!(%error, "failed to read disk usage");
                return;
            }
        };

        let Usage { used, capacity } = usage;
        if !self.is_full {
            self.capacity = capacity;
        }
        // Once a configured limit has room again, the usage may be that of a much larger
        // file system, which was never full.
        let was_full = self.is_full && capacity / 2 <= self.capacity;
        let threshold = if was_full { FREE_PERCENT } else { FULL_PERCENT };
        let is_full = used.saturating_mul(100) >= capacity.saturating_mul(threshold);

        // Checks become more frequent as the disk fills, so that writes barely pass the threshold.
        let headroom = (capacity / 100 * FULL_PERCENT).saturating_sub(used);
        let share = headroom / self.storage.count() as u64;
        self.unchecked_bytes = UNCHECKED_BYTES_MIN.get().max(share / 2);

        let is_blocked = self.retry_at.is_some();
        self.set_room(SpaceStatus {
            space: if is_full { DiskSpace::Full } else { DiskSpace::Free },
            has_reserve: is_full && !is_blocked && self.storage.has_reserve(usage),
            is_nearly_full: headroom < NEARLY_FULL_BYTES.min(capacity / 10),
        });

        // A pass covers all stripes, so one writer asks for it.
        let is_due = self.storage.own_stripe() == 0 && now >= self.reclaim_at;
        if is_due && (is_full || self.storage.holds_deleted()) {
            self.reclaimer.request(if is_full { Reclaim::Deleted } else { Reclaim::Much });
            self.reclaim_at = now + RECLAIM_INTERVAL;
        }
    }

    fn set_room(&mut self, room: SpaceStatus) {
        self.room.set(self.storage.own_stripe(), room);
        self.is_full = room.space == DiskSpace::Full;
    }
}
