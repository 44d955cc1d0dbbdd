//! Open-loop publishing: each request has a scheduled time, even if the servers fall behind, and
//! its latency counts from that time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::load::Load;
use crate::system::{System, Writer};

/// The connections of a load, which stay open between runs. Each has one request in flight, so
/// there must be enough of them that a slow response does not delay the next request.
pub(super) struct OpenLoop<W> {
    publishers: Vec<Publisher<W>>,
    /// Messages per request.
    batch: usize,
}

/// An acknowledged request.
pub(super) struct Sent {
    /// The numbers of the writer and of its request, as in the IDs of the messages.
    pub(super) writer: usize,
    pub(super) request: usize,
    pub(super) due_at: Instant,
    pub(super) sent_at: Instant,
}

/// A connection whose next request is prepared.
struct Publisher<W> {
    writer: W,
    number: usize,
    next_request: usize,
}

/// The times at which the requests of one run are due.
struct Schedule {
    started: Instant,
    interval: Duration,
    request_count: u64,
    /// Has a permit for each request that is due, but that no publisher has taken.
    due: Semaphore,
    taken: AtomicU64,
}

impl<W: Writer> OpenLoop<W> {
    pub(super) async fn connect<S: System<Writer = W>>(
        system: &S,
        load: Load,
    ) -> anyhow::Result<Self> {
        let mut publishers = Vec::new();
        for (number, mut writer) in load.connect(system).await?.into_iter().enumerate() {
            writer.prepare();
            publishers.push(Publisher { writer, number, next_request: 0 });
        }
        Ok(Self { publishers, batch: load.batch })
    }

    /// Publishes `rate` messages per second, and waits until all are acknowledged.
    pub(super) async fn run(&mut self, rate: f64, duration: Duration) -> anyhow::Result<Vec<Sent>> {
        let request_rate = rate / self.batch as f64;
        let request_count = (duration.as_secs_f64() * request_rate) as u64;
        ensure!(request_count > 0, "{duration:?} at {rate} messages/s is too short for a request");
        let schedule = Arc::new(Schedule {
            started: Instant::now(),
            interval: Duration::from_secs_f64(1.0 / request_rate),
            request_count,
            due: Semaphore::new(0),
            taken: AtomicU64::new(0),
        });
        let publisher_count = self.publishers.len();
        let mut tasks = JoinSet::new();
        for publisher in self.publishers.drain(..) {
            tasks.spawn(publisher.follow(schedule.clone()));
        }
        // Tokio's timers round up to the millisecond, which would count as latency.
        std::thread::spawn(move || schedule.pace(publisher_count));
        let mut requests = Vec::new();
        while let Some(result) = tasks.join_next().await {
            let (publisher, sent) = result??;
            self.publishers.push(publisher);
            requests.extend(sent);
        }
        Ok(requests)
    }
}

impl<W: Writer> Publisher<W> {
    /// Sends due requests until the schedule ends.
    async fn follow(mut self, schedule: Arc<Schedule>) -> anyhow::Result<(Self, Vec<Sent>)> {
        let mut requests = Vec::new();
        while let Some(due_at) = schedule.take().await? {
            let sent_at = Instant::now();
            self.writer.exchange().await?;
            requests.push(Sent {
                writer: self.number,
                request: self.next_request,
                due_at,
                sent_at,
            });
            self.next_request += 1;
            self.writer.prepare();
        }
        Ok((self, requests))
    }
}

impl Schedule {
    /// Waits until a request is due, and returns its scheduled time. Returns `None` at the end.
    async fn take(&self) -> anyhow::Result<Option<Instant>> {
        self.due.acquire().await?.forget();
        let sequence = self.taken.fetch_add(1, Ordering::Relaxed);
        Ok((sequence < self.request_count).then(|| self.due_at(sequence)))
    }

    /// Releases each request at its scheduled time. Blocks the thread.
    fn pace(&self, publisher_count: usize) {
        for sequence in 0..self.request_count {
            let due_at = self.due_at(sequence);
            while let Some(wait) = due_at.checked_duration_since(Instant::now()) {
                std::thread::park_timeout(wait);
            }
            self.due.add_permits(1);
        }
        // Wake the publishers, so that they see the end.
        self.due.add_permits(publisher_count);
    }

    fn due_at(&self, sequence: u64) -> Instant {
        self.started + self.interval.mul_f64(sequence as f64)
    }
}
