//! Group commit: one writer for all shards and the metadata log, and one syncer behind it.
//!
//! While a batch is being synced, the next ones gather and are written; one sync then covers all
//! of them, and everybody who waits for a part is answered. A batch that finds no room is kept and
//! tried again, so that an entry that was given its place is never forgotten; what makes room and
//! what changes the metadata goes past it ([`queue`]), and the storage gives back what was deleted.

mod queue;

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::level::Versioned as _;
use sprawl_core::state_machine::DiskSpace;
use sprawl_core::zoo::{Bug, planted};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;

pub(crate) use self::queue::Job;
use self::queue::{Queue, Waiting};
use crate::call::Ended;
use crate::data_dir::Directory;
use crate::reclaim::Reclaimer;
use crate::storage::{Batch, CommitError, Disk, Reclaim, Storage, Usage};
use crate::sync::watch::{Follower, Signal};

/// How many batches are written and not synced at most.
const WRITTEN_MAX: usize = 4;
/// For how long what nobody waits for is not written, unless somebody waits for what follows it.
const UNAWAITED_FOR: Duration = Duration::from_millis(5);
/// How many jobs wait for the writer at most.
pub(crate) const QUEUE_JOBS_MAX: usize = 4_096;
/// How long the writer waits before it tries again to write to a full disk.
const FULL_RETRY: Duration = Duration::from_millis(200);
/// How often the writer looks how full the disk is.
const USAGE_INTERVAL: Duration = Duration::from_secs(1);
/// From which share of the disk on publishes are refused, in percent, and below which they are
/// taken again.
const FULL_PERCENT: u64 = 90;
const FREE_PERCENT: u64 = 85;
/// How often the room of what was deleted is wanted back: all of it while the disk is full.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(10);

/// How the loops reach the writer, and what it tells all of them.
#[derive(Clone)]
pub(crate) struct WriterHandle {
    jobs: mpsc::Sender<Job>,
    /// Says that somebody waits for what was handed over.
    awaited: Arc<Notify>,
    pub(crate) space: Follower<DiskSpace>,
    pub(crate) reclaimer: Reclaimer,
}

impl WriterHandle {
    /// Hands something over, in order; says whether it was taken. The writer is gone only when the
    /// disk has failed.
    pub(crate) async fn take(&self, job: Job) -> bool {
        let is_awaited = job.is_awaited();
        let taken = self.jobs.send(job).await.is_ok();
        if is_awaited {
            self.awaited.notify_one();
        }
        taken
    }
}

/// The one who writes.
pub(crate) struct Writer<D: Disk> {
    storage: D::Storage,
    directory: Arc<Directory<D>>,
    jobs: mpsc::Receiver<Job>,
    awaited: Arc<Notify>,
    queue: Queue,
    /// When to try again what found no room.
    retry_at: Option<Instant>,
    written: mpsc::Sender<Waiting>,
    /// Resolves when the syncer has ended; to an error when that was for a failure.
    synced: oneshot::Receiver<()>,
    space: Signal<DiskSpace>,
    stop: Signal<Option<Ended>>,
    is_full: bool,
    next_look: Instant,
    /// Whether nobody has looked yet how full the disk is.
    is_new: bool,
    reclaimer: Reclaimer,
    /// When to ask it again.
    reclaim_at: Instant,
}

/// The one who syncs what was written.
pub(crate) struct Syncer<S> {
    storage: S,
    written: mpsc::Receiver<Waiting>,
    ended: oneshot::Sender<()>,
    stop: Signal<Option<Ended>>,
}

impl<S: Storage> Syncer<S> {
    /// Syncs until the writer has ended, or the disk fails.
    pub(crate) async fn run(mut self) {
        let mut batches = Vec::new();
        while self.written.recv_many(&mut batches, WRITTEN_MAX).await > 0 {
            match self.storage.sync().await {
                Ok(()) => {}
                Err(CommitError::Failed(reason)) => return fail(&self.stop, reason),
                Err(CommitError::NoSpace) => return fail(&self.stop, "no room to sync".to_owned()),
            }
            batches.drain(..).flatten().for_each(|tell| tell());
        }
        // The writer waits for it, or has ended.
        let _ = self.ended.send(());
    }
}

fn fail(stop: &Signal<Option<Ended>>, reason: String) {
    tracing::error!(reason, "the disk failed; nothing more is acknowledged");
    stop.set(Some(Ended::DiskFailed(reason)));
}

impl<D: Disk> Writer<D> {
    /// A writer, its syncer, and how to reach them. They tell `stop` when the disk fails.
    pub(crate) fn new(
        storage: D::Storage,
        directory: Arc<Directory<D>>,
        stop: &Signal<Option<Ended>>,
    ) -> (Self, Syncer<D::Storage>, WriterHandle) {
        let (jobs, received) = mpsc::channel(QUEUE_JOBS_MAX);
        let (written, to_sync) = mpsc::channel(WRITTEN_MAX);
        let (ended, synced) = oneshot::channel();
        let space = Signal::new(DiskSpace::Free);
        let followed = space.follow();
        let next_look = Instant::now();
        let syncer =
            Syncer { storage: storage.clone(), written: to_sync, ended, stop: stop.clone() };
        let reclaimer = Reclaimer::start(storage.clone(), stop.follow());
        let awaited = Arc::new(Notify::new());
        let handle = WriterHandle {
            jobs,
            awaited: awaited.clone(),
            space: followed,
            reclaimer: reclaimer.clone(),
        };
        let writer = Self {
            storage,
            directory,
            jobs: received,
            awaited,
            queue: Queue::default(),
            retry_at: None,
            written,
            synced,
            space,
            stop: stop.clone(),
            is_full: false,
            next_look,
            is_new: true,
            reclaimer,
            reclaim_at: next_look,
        };
        (writer, syncer, handle)
    }

    /// Writes until nobody is left who could ask, or the disk fails; drops `finished` at the end.
    pub(crate) async fn run(mut self, finished: oneshot::Sender<()>) {
        match self.write_all().await {
            Ok(()) => {
                drop(self.written);
                if self.synced.await.is_ok() {
                    self.storage.close().await;
                }
            }
            Err(reason) => fail(&self.stop, reason),
        }
        // The directory stays locked until its last handle is dropped.
        drop(self.directory);
        drop(finished);
    }

    async fn write_all(&mut self) -> Result<(), String> {
        let (mut fresh, mut is_over) = (Vec::new(), false);
        while !is_over || !self.queue.is_empty() && !self.is_halted() {
            let room = self.queue.room();
            let until = self.retry_at.map_or(self.next_look, |at| at.min(self.next_look));
            tokio::select! {
                biased;
                count = self.jobs.recv_many(&mut fresh, room), if !is_over && room > 0 => {
                    is_over = count == 0;
                }
                () = tokio::time::sleep_until(until) => {}
            }
            if !fresh.is_empty() && !fresh.iter().any(Job::is_awaited) {
                self.gather(&mut fresh).await;
            }
            fresh.drain(..).for_each(|job| self.queue.push(job));
            self.look().await;
            if self.retry_at.is_some_and(|at| at <= Instant::now()) {
                self.retry_at = None;
                self.queue.try_all();
            }
            while let Some(job) = self.queue.next() {
                self.write(job).await?;
            }
        }
        Ok(())
    }

    /// Whether the node ends because it has to: then nothing waits for room any more, and nobody
    /// was told that it is stored.
    fn is_halted(&self) -> bool {
        match self.stop.follow().get() {
            Some(Ended::Halted(_) | Ended::DiskFailed(_)) => true,
            Some(Ended::Shutdown) | None => false,
        }
    }

    /// Waits for what may share a write with these, for which nobody waits.
    async fn gather(&mut self, fresh: &mut Vec<Job>) {
        tokio::select! {
            biased;
            () = self.awaited.notified() => {}
            () = tokio::time::sleep(UNAWAITED_FOR) => {}
        }
        while fresh.len() < self.queue.room()
            && let Ok(job) = self.jobs.try_recv()
        {
            fresh.push(job);
        }
    }

    async fn write(&mut self, mut job: Job) -> Result<(), String> {
        if planted(Bug::NoSync) {
            job.done.drain(..).for_each(|tell| tell());
        }
        match self.store(&job.batch).await {
            Ok(()) => {
                let is_freed = job.makes_room() && self.is_full;
                // The syncer is gone only when it has failed, and has said so: the next write fails
                // too.
                let _ = self.written.send(job.done).await;
                if is_freed {
                    self.reclaimer.ask(Reclaim::Deleted);
                }
                Ok(())
            }
            Err(CommitError::NoSpace) => {
                self.queue.put_back(job);
                self.retry_at.get_or_insert(Instant::now() + FULL_RETRY);
                self.show(DiskSpace::Full);
                Ok(())
            }
            Err(CommitError::Failed(reason)) => Err(reason),
        }
    }

    /// Writes a batch, after raising the directory format if the batch holds a newer form.
    async fn store(&mut self, batch: &Batch) -> Result<(), CommitError> {
        match self.directory.allow(|| batch.level()).await {
            Ok(()) => self.storage.write(batch).await,
            Err(error) if error.kind() == ErrorKind::StorageFull => Err(CommitError::NoSpace),
            Err(error) => Err(CommitError::Failed(format!("the identity file: {error}"))),
        }
    }

    /// Looks how full the disk is, if this is the time. A disk that was found full is free again
    /// when it is clearly below the bound.
    async fn look(&mut self) {
        let now = Instant::now();
        if now < self.next_look {
            return;
        }
        self.next_look = now + USAGE_INTERVAL;
        match self.storage.usage().await {
            Ok(Usage { used, capacity }) => {
                let bound = if self.is_full { FREE_PERCENT } else { FULL_PERCENT };
                let is_full = used.saturating_mul(100) >= capacity.saturating_mul(bound);
                self.show(if is_full { DiskSpace::Full } else { DiskSpace::Free });
                if now >= self.reclaim_at && (is_full || self.storage.holds_deleted()) {
                    self.reclaimer.ask(match (is_full, self.is_new) {
                        (false, _) => Reclaim::Much,
                        (true, false) => Reclaim::Deleted,
                        // What was deleted by earlier runs of the node nobody remembers.
                        (true, true) => Reclaim::All,
                    });
                    self.reclaim_at = now + RECLAIM_INTERVAL;
                }
                self.is_new = false;
            }
            Err(error) => tracing::warn!(%error, "cannot tell how full the disk is"),
        }
    }

    fn show(&mut self, space: DiskSpace) {
        self.is_full = space == DiskSpace::Full;
        if self.space.set(space) {
            match space {
                DiskSpace::Full => tracing::error!("the disk is full: publishes are refused"),
                DiskSpace::Free => tracing::info!("the disk takes writes again"),
            }
        }
    }
}
