//! The export of metrics: a thread converts each scrape to OTLP, and posts it.

use std::error::Error;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use opentelemetry_sdk::Resource;
use reqwest::header::CONTENT_TYPE;

use super::client::Collector;
use super::config::TelemetryError;
use super::protobuf;
use super::status::ExportStatus;
use sprawl_server_formats::metrics::Family;

/// The metrics of a scrape, and its time in nanoseconds since the Unix epoch.
type Scrape = (Vec<Family>, u64);

/// The handle of the thread that exports metrics.
#[derive(Debug)]
pub struct MetricExport {
    /// The time between exports.
    pub interval: Duration,
    status: Arc<ExportStatus>,
    /// The thread's queue, and a channel that closes when the thread ends. `None` after `stop`.
    thread: Mutex<Option<(SyncSender<Scrape>, Receiver<()>)>>,
}

impl MetricExport {
    pub(super) fn start(
        collector: Collector,
        interval: Duration,
        resource: Resource,
    ) -> Result<Self, TelemetryError> {
        let status = Arc::new(ExportStatus::new("metrics", collector.endpoint.display_url()));
        let (queue, scrapes) = sync_channel::<Scrape>(1);
        let (running, ended) = sync_channel(0);
        let outcomes = status.clone();
        let started = unix_nanos();
        let run = move || {
            for (families, time) in scrapes {
                let times = protobuf::Times { start: started, scrape: time };
                match post(&collector, protobuf::encode(&resource, &families, times)) {
                    Ok(()) => outcomes.on_success(),
                    Err(error) => outcomes.on_failure(&error),
                }
            }
            drop(running);
        };
        let spawned = std::thread::Builder::new().name("otlp-metrics".to_owned()).spawn(run);
        spawned.map_err(|error| TelemetryError::Start(error.to_string()))?;
        Ok(Self { interval, status, thread: Mutex::new(Some((queue, ended))) })
    }

    /// Queues a scrape, or records why there is none. Never waits for the collector.
    pub fn submit(&self, scrape: Result<Vec<Family>, String>) {
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner);
        let Some((queue, _)) = thread.as_ref() else { return };
        let is_busy = |_| "the previous export has not finished".to_owned();
        if let Err(error) =
            scrape.and_then(|it| queue.try_send((it, unix_nanos())).map_err(is_busy))
        {
            self.status.on_failure(&error);
        }
    }

    pub(super) fn status(&self) -> &ExportStatus {
        &self.status
    }

    /// Ends the thread after its queued export. Returns whether it ended within `wait`.
    pub(super) fn stop(&self, wait: Duration) -> bool {
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some((queue, ended)) = thread else { return true };
        drop(queue);
        ended.recv_timeout(wait) != Err(RecvTimeoutError::Timeout)
    }
}

/// The reason why an export failed.
#[derive(Debug, thiserror::Error)]
enum PostError {
    /// The root cause of a failure to connect, send or receive.
    #[error("{0}")]
    Transport(String),
    #[error("the collector responded with {0}")]
    Status(reqwest::StatusCode),
}

/// Makes one attempt. Values are cumulative, so the next export makes up for a lost one.
fn post(collector: &Collector, body: Vec<u8>) -> Result<(), PostError> {
    let request = collector.client.post(collector.endpoint.url.clone());
    let request = request.header(CONTENT_TYPE, "application/x-protobuf").body(body);
    let response =
        request.send().map_err(|error| PostError::Transport(root_cause(&error.without_url())))?;
    let status = response.status();
    if status.is_success() { Ok(()) } else { Err(PostError::Status(status)) }
}

fn root_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

fn unix_nanos() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64
}
