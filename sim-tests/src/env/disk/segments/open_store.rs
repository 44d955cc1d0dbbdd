//! The segment store as one process has opened it, with the background work that production adds:
//! flushes of the index, syncs of the marker, and passes of the cleaner.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::broker::log::Record;
use sprawl_io::storage::segments::{CleanerProgress, SegmentStore};
use sprawl_io::storage::{
    Batch, CommitError, OpenError, Progress, ReadError, ReadRange, Reclaim, StorageStats,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

use super::recover;
use super::scheduler::Scheduler;
use crate::env::disk::SimDisk;
use crate::env::volume::{SimVolume, VolumeFault};

/// Production's delays of a sync of the marker, and of a flush.
const MARKER_DELAY: Duration = Duration::from_millis(100);
const FLUSH_DELAY: Duration = Duration::from_millis(10);
/// The size of a frame's header. A frame is larger than its values by at least this much.
const FRAME_HEADER_BYTES: u64 = 32;

pub(crate) struct OpenStore {
    disk: SimDisk,
    volume: SimVolume,
    store: Arc<SegmentStore>,
    scheduler: Scheduler,
    /// The mean time between two passes of the cleaner that the node has not requested.
    cleaner_pause_ms: u64,
    /// Held during a pass of the cleaner.
    cleaner: Arc<Semaphore>,
    is_flush_requested: Arc<AtomicBool>,
    is_marker_sync_requested: Arc<AtomicBool>,
    is_closed: Arc<AtomicBool>,
    state: Mutex<State>,
}

struct State {
    /// Whether the last of the model's unsynced batches is still being written.
    is_writing: bool,
    next_pass_at: Instant,
    measured: CachedStatus,
}

/// The results of calls that may block, for callers that cannot wait in a simulation.
#[derive(Clone, Copy, Default)]
pub(crate) struct CachedStatus {
    pub(crate) needs_cleaning: bool,
    pub(crate) stats: StorageStats,
}

impl OpenStore {
    /// Recovers the disk's segment store, if it has one. Faults may strike meanwhile.
    pub(crate) async fn open(disk: &SimDisk) -> Result<Option<Arc<Self>>, OpenError> {
        let (plan, volume, rng) = {
            let mut state = disk.lock();
            let Some(segments) = &mut state.segments else { return Ok(None) };
            segments.end_process(false);
            let plan = segments.plan;
            let volume = segments.volume.clone();
            (plan, volume, state.new_rng())
        };
        let scheduler = Scheduler::start(disk.clone(), rng, plan.preempted_permille);
        let own = volume.clone();
        let store = scheduler.run(move || recover(&own, plan)).await?;
        disk.lock().on_recovered(&store, volume.synced_frames());
        let is_flush_due = store.is_flush_due();
        let state = State {
            is_writing: false,
            next_pass_at: Instant::now(),
            measured: CachedStatus::default(),
        };
        let open = Self {
            disk: disk.clone(),
            volume,
            store: Arc::new(store),
            scheduler,
            cleaner_pause_ms: plan.cleaner_pause_ms,
            cleaner: Arc::new(Semaphore::new(1)),
            is_flush_requested: Arc::default(),
            is_marker_sync_requested: Arc::default(),
            is_closed: Arc::default(),
            state: Mutex::new(state),
        };
        disk.lock().segments.iter_mut().for_each(|it| it.cleaner = Arc::downgrade(&open.cleaner));
        if is_flush_due {
            open.request_flush();
        }
        Ok(Some(Arc::new(open)))
    }

    /// Writes a batch. If the model has no room for it, the volume has too little for its frame.
    pub(crate) async fn write(&self, batch: &Batch) -> Result<(), CommitError> {
        let free = {
            let mut disk = self.disk.lock();
            let bytes = batch.bytes() as u64;
            let fits = disk.has_room_for(batch);
            // A sync by another thread then finds the volume full too.
            disk.has_failed |= !fits;
            // The model gets the batch first, because a crash may leave it on the disk.
            disk.accept(0, batch);
            (!fits).then(|| disk.rng.range(bytes / 2, bytes + FRAME_HEADER_BYTES))
        };
        self.state().is_writing = true;
        self.volume.set_free_bytes(free);
        let store = self.store.clone();
        let batch = batch.clone();
        let result = self.scheduler.run(move || store.write(&batch).map(|()| store.is_flush_due()));
        let result = result.await;
        self.volume.set_free_bytes(None);
        self.state().is_writing = false;
        if matches!(result, Err(CommitError::NoSpace)) {
            self.disk.lock().durable.unsynced.pop_back();
        }
        if result? {
            self.request_flush();
        }
        self.clean_if_due();
        Ok(())
    }

    pub(crate) async fn sync(&self) -> Result<(), CommitError> {
        let written = {
            let mut disk = self.disk.lock();
            // The next sync may be that of any thread.
            if std::mem::take(&mut disk.fail_next_sync) {
                disk.has_failed = true;
                self.volume.arm(VolumeFault::FailedSync, 0);
            }
            disk.durable.unsynced.len() - usize::from(self.state().is_writing)
        };
        let store = self.store.clone();
        self.scheduler.run(move || store.sync()).await?;
        self.disk.lock().on_synced(0, written);
        self.request(&self.is_marker_sync_requested, MARKER_DELAY, |store| {
            drop(store.sync_marker())
        });
        Ok(())
    }

    /// Reads messages. Checks StoreMatchesModel if the model has them all before and afterwards.
    pub(crate) async fn read(&self, range: ReadRange) -> Result<Vec<Record>, ReadError> {
        let before = self.expected(range);
        let found = self.query(move |store| store.read(range)).await;
        if before.is_some()
            && found.as_ref().ok() != before.as_ref()
            && self.expected(range) == before
            && !self.is_closed.load(Ordering::Relaxed)
        {
            let outcome = match &found {
                Ok(records) => format!("returned {} messages", records.len()),
                Err(error) => format!("failed ({error})"),
            };
            let detail = format!(
                "a node's read of partition {} from offset {} {outcome}, unlike the model",
                range.partition, range.from
            );
            self.disk.lock().findings.violated("StoreMatchesModel", detail);
        }
        found
    }

    /// Returns the model's result of a read, unless it is empty or the store's may differ from it.
    fn expected(&self, range: ReadRange) -> Option<Vec<Record>> {
        let disk = self.disk.lock();
        let partition = range.partition;
        let model = &disk.durable;
        let is_certain = !model.corrupt.contains(&partition)
            && model.unsynced_stores(partition).next().is_none()
            && !model.unsynced.iter().any(|batch| batch.erased.contains(&partition));
        if !is_certain {
            return None;
        }
        model.messages(range).ok().filter(|found| !found.is_empty())
    }

    /// Runs a read on a thread of its own.
    pub(crate) async fn query<R: Send + 'static>(
        &self,
        read: impl FnOnce(&SegmentStore) -> Result<R, ReadError> + Send + 'static,
    ) -> Result<R, ReadError> {
        if self.is_closed.load(Ordering::Relaxed) {
            return Err(ReadError::Failed("the database is closed".to_owned()));
        }
        let store = self.store.clone();
        self.scheduler.run(move || read(&store)).await
    }

    /// Updates the result of [`Self::measured`].
    pub(crate) async fn measure(&self) -> Result<(), ReadError> {
        let measure = |store: &SegmentStore| {
            Ok(CachedStatus { needs_cleaning: store.needs_cleaning(), stats: store.stats() })
        };
        let measured = self.query(measure).await?;
        self.state().measured = measured;
        Ok(())
    }

    pub(crate) fn measured(&self) -> CachedStatus {
        self.state().measured
    }

    pub(crate) async fn reclaim(&self, scope: Reclaim, progress: Progress) {
        if let Ok(permit) = self.cleaner.clone().acquire_owned().await {
            self.scheduler.finished(self.start_pass(permit, scope, progress)).await;
        }
    }

    /// Ends the cleaner, flushes, and syncs the marker.
    pub(crate) async fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        let _no_pass = self.cleaner.acquire().await;
        self.cleaner.close();
        let store = self.store.clone();
        self.scheduler.run(move || drop((store.flush(), store.sync_marker()))).await;
    }

    /// Starts a pass of any scope from time to time. A node alone would request hardly any within a
    /// run, but an operator may.
    fn clean_if_due(&self) {
        let now = Instant::now();
        if now < self.state().next_pass_at {
            return;
        }
        let Ok(permit) = self.cleaner.clone().try_acquire_owned() else { return };
        let (scope, pause_ms) = {
            let rng = &mut self.disk.lock().rng;
            let scope = rng.pick(&[Reclaim::Much, Reclaim::Much, Reclaim::Deleted, Reclaim::All]);
            (scope, rng.range(0, 2 * self.cleaner_pause_ms))
        };
        self.state().next_pass_at = now + Duration::from_millis(pause_ms);
        drop(self.start_pass(permit, scope, Arc::new(|_, _| {})));
    }

    fn start_pass(
        &self,
        permit: OwnedSemaphorePermit,
        scope: Reclaim,
        progress: Progress,
    ) -> oneshot::Receiver<()> {
        let store = self.store.clone();
        let is_closed = self.is_closed.clone();
        self.scheduler.run_in_background(Duration::ZERO, move || {
            let mut observer = |CleanerProgress { done, of, .. }| {
                progress(done, of);
                match is_closed.load(Ordering::Relaxed) {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            };
            // As in production, the next write reports a failure of the disk.
            drop(store.clean(scope, &mut observer));
            drop(permit);
        })
    }

    fn request_flush(&self) {
        self.request(&self.is_flush_requested, FLUSH_DELAY, |store| {
            if store.is_flush_due() {
                drop(store.flush());
            }
        });
    }

    /// Runs background work after a delay, in which later requests for it have no effect.
    fn request(&self, is_requested: &Arc<AtomicBool>, delay: Duration, work: fn(&SegmentStore)) {
        if !is_requested.swap(true, Ordering::Relaxed) {
            let store = self.store.clone();
            let is_requested = is_requested.clone();
            drop(self.scheduler.run_in_background(delay, move || {
                is_requested.store(false, Ordering::Relaxed);
                work(&store);
            }));
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
