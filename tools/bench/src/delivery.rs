//! Measures delivery latency under publish load, on any `System`. One subscriber per topic pulls
//! and acknowledges.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use anyhow::Context as _;
use hdrhistogram::Histogram;
use tokio::task::JoinHandle;

use super::load::{DIGITS, TOPICS, merge_latencies};
use super::system::{Reader, Received, StartPosition, System};

/// The scheduled send time of each request, keyed by writer and request number.
type Schedule = Mutex<HashMap<String, Instant>>;

/// The subscriber tasks of one measurement.
pub(crate) struct Subscribers {
    due: Arc<Schedule>,
    is_over: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<anyhow::Result<Histogram<u64>>>>,
}

impl Subscribers {
    /// Subscribes to new messages on every topic.
    pub(crate) async fn start<S: System>(system: &S) -> anyhow::Result<Self> {
        let due = Arc::<Schedule>::default();
        let is_over = Arc::<AtomicBool>::default();
        let mut tasks = Vec::new();
        for topic in 0..TOPICS {
            let reader = system.reader(topic, StartPosition::Latest).await?;
            tasks.push(tokio::spawn(receive(reader, due.clone(), is_over.clone())));
        }
        Ok(Self { due, is_over, tasks })
    }

    /// Records the scheduled send time of a request.
    pub(crate) fn expect(&self, writer: usize, number: usize, due_at: Instant) {
        let mut due = self.due.lock().unwrap_or_else(PoisonError::into_inner);
        due.insert(format!("{writer}-{number}"), due_at);
    }

    /// Drains the subscribers after publishing has ended. Returns the latencies from scheduled send
    /// to receipt in microseconds, for the requests passed to `expect`.
    pub(crate) async fn finish(self) -> anyhow::Result<Histogram<u64>> {
        self.is_over.store(true, Ordering::Relaxed);
        merge_latencies(self.tasks).await
    }
}

/// Receives until publishing has ended and a pull comes back empty.
async fn receive<R: Reader>(
    mut reader: R,
    due: Arc<Schedule>,
    is_over: Arc<AtomicBool>,
) -> anyhow::Result<Histogram<u64>> {
    let mut latencies = Histogram::<u64>::new(DIGITS)?;
    loop {
        let was_over = is_over.load(Ordering::Relaxed);
        let Received { at, ids } = reader.receive().await?;
        if ids.is_empty() {
            if was_over {
                return Ok(latencies);
            }
            continue;
        }
        {
            let due = due.lock().unwrap_or_else(PoisonError::into_inner);
            for id in &ids {
                let request = id.rsplit_once('-').context("malformed message ID")?.0;
                if let Some(due_at) = due.get(request) {
                    latencies.record(at.duration_since(*due_at).as_micros() as u64)?;
                }
            }
        }
        reader.acknowledge().await?;
    }
}
