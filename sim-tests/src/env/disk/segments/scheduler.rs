//! Runs the threads of a process's segment store in simulated time.
//!
//! They are driven by one task of the process, so they pause and die with it. Syncs take the disk's
//! time. At any other pause a thread may be preempted, and other threads and tasks overtake it.

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::env::disk::SimDisk;
use crate::env::threads::{StorePoint, Threads};
use crate::plan::SimRng;

/// How long a thread stays where it has fired a trigger, so that the fault strikes there.
const TRIGGER_HOLD: Duration = Duration::from_millis(2);
/// The time for which a thread that the node waits for is preempted. It is the shortest sleep.
const PREEMPTION: Duration = Duration::from_millis(1);
/// The longest time for which a background thread is preempted, in milliseconds.
const BACKGROUND_PREEMPTION_MS_MAX: u64 = 40;

/// The scheduler's state of a thread.
struct Schedule {
    ready_at: Instant,
    /// Whether it waits for the disk, and so for the end of a stall.
    is_syncing: bool,
    is_background: bool,
}

type Job = (Schedule, Box<dyn FnOnce() + Send>);

/// A handle for starting threads. They go on when it is dropped.
pub(super) struct Scheduler {
    jobs: mpsc::UnboundedSender<Job>,
    disk: SimDisk,
    generation: u64,
}

impl Scheduler {
    pub(super) fn start(disk: SimDisk, rng: SimRng, preempted_permille: u64) -> Self {
        // Bounded by the node's operations in flight, and by one request for each background job.
        let (sender, jobs) = mpsc::unbounded_channel();
        let generation = disk.lock().generation;
        let scheduler = Self { jobs: sender, disk: disk.clone(), generation };
        let task =
            SchedulerTask { disk, generation, rng, preempted_permille, threads: Threads::new() };
        tokio::spawn(task.run(jobs));
        scheduler
    }

    /// Runs work that the node waits for. Never returns if the process dies first.
    pub(super) async fn run<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> R {
        self.finished(self.spawn(Duration::ZERO, false, work)).await
    }

    /// Starts work after a delay, whether or not the result is awaited.
    pub(super) fn run_in_background<R: Send + 'static>(
        &self,
        delay: Duration,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> oneshot::Receiver<R> {
        self.spawn(delay, true, work)
    }

    fn spawn<R: Send + 'static>(
        &self,
        delay: Duration,
        is_background: bool,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> oneshot::Receiver<R> {
        let (sender, result) = oneshot::channel();
        let schedule =
            Schedule { ready_at: Instant::now() + delay, is_syncing: false, is_background };
        // Either side is gone only if the process is dead, or nobody waits for the result.
        drop(self.jobs.send((schedule, Box::new(move || drop(sender.send(work()))))));
        result
    }

    /// Waits for the result of a thread, for ever if the process is dead.
    pub(super) async fn finished<R>(&self, result: oneshot::Receiver<R>) -> R {
        let result = result.await.ok();
        let is_alive = self.disk.lock().generation == self.generation;
        match result {
            Some(result) if is_alive => result,
            Some(_) | None => std::future::pending().await,
        }
    }
}

struct SchedulerTask {
    disk: SimDisk,
    generation: u64,
    rng: SimRng,
    preempted_permille: u64,
    threads: Threads<Schedule>,
}

impl SchedulerTask {
    async fn run(mut self, mut jobs: mpsc::UnboundedReceiver<Job>) {
        let mut is_open = true;
        while self.disk.lock().generation == self.generation {
            let wake_at = self.run_ready_threads();
            if !is_open && wake_at.is_none() {
                return;
            }
            tokio::select! {
                biased;
                job = jobs.recv(), if is_open => match job {
                    Some((schedule, work)) => self.threads.spawn(schedule, work),
                    None => is_open = false,
                },
                () = sleep_until(wake_at) => {}
            }
        }
    }

    /// Runs threads until none is ready. Returns the time at which the next one is.
    fn run_ready_threads(&mut self) -> Option<Instant> {
        let now = Instant::now();
        let stalled_until = self.disk.lock().stalled_until;
        let ready_at = |schedule: &Schedule| match stalled_until {
            Some(until) if schedule.is_syncing => schedule.ready_at.max(until),
            Some(_) | None => schedule.ready_at,
        };
        while let Some(thread) = self.threads.pick(&mut self.rng, |one| ready_at(one) <= now) {
            self.run_until_it_waits(thread, now);
        }
        self.threads.tags().map(ready_at).filter(|at| *at > now).min()
    }

    fn run_until_it_waits(&mut self, thread: usize, now: Instant) {
        while let Some((schedule, point)) = self.threads.resume(thread) {
            let mut disk = self.disk.lock();
            let rng = &mut self.rng;
            schedule.is_syncing = matches!(point, StorePoint::Sync | StorePoint::Commit);
            let wait = if disk.segments.as_mut().is_some_and(|segments| segments.on_pause(point)) {
                TRIGGER_HOLD
            } else if schedule.is_syncing {
                Duration::from_micros(rng.range(disk.latency.sync_us_min, disk.latency.sync_us_max))
            } else if rng.range(0, 999) >= self.preempted_permille {
                continue;
            } else if schedule.is_background {
                Duration::from_millis(rng.log_range(1, BACKGROUND_PREEMPTION_MS_MAX))
            } else {
                PREEMPTION
            };
            schedule.ready_at = now + wait;
            return;
        }
    }
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
