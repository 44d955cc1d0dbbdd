//! The clients of a single-node run. They use only the node's HTTP API, and record everything in
//! the `History`.

mod administrator;
mod http;
mod memory;
mod publisher;
mod reader;
mod subscriber;
mod verifier;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde_json::Value;
use sprawl_core::ids::Offset;
use tokio::sync::Notify;

pub(crate) use administrator::{configure, run_admin};
pub(crate) use http::{HttpClient, HttpResult, NODE_ADDRESS};
pub(crate) use memory::{MemoryClient, PressedNode};
pub(crate) use publisher::{publish, publish_bursts};
pub(crate) use reader::read;
pub(crate) use subscriber::subscribe;
pub(crate) use verifier::{probe, read_back, read_dead_letters, refresh_start_offset};

use crate::history::{History, ObservedMessage, RequestWindow};
use crate::invariants::{Findings, check_not_expired, check_seen};
use crate::trace::SimTrace;

/// State shared by all clients of a run.
#[derive(Clone)]
pub(crate) struct ClientContext {
    pub(crate) history: Arc<Mutex<History>>,
    pub(crate) findings: Findings,
    pub(crate) trace: SimTrace,
    /// Number of node starts.
    starts: Arc<AtomicU64>,
    /// Total downtime of the node in milliseconds, including the rest of the current outage.
    down_ms: Arc<AtomicU64>,
    started_at: tokio::time::Instant,
    phase: Arc<Mutex<RunPhase>>,
    /// Notified on every acknowledged publish (index 0), and on every acknowledged duplicate (index
    /// 1).
    acknowledged: Arc<[Notify; 2]>,
}

/// The phase of a run, which determines what the clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RunPhase {
    /// Clients run their workload while faults are injected.
    Chaos,
    /// Faults are healed. Clients publish nothing new, and receive and settle the remaining
    /// messages.
    Drain,
    /// Clients stop.
    Finished,
}

impl ClientContext {
    pub(crate) fn new(
        history: History,
        findings: Findings,
        trace: SimTrace,
        starts: Arc<AtomicU64>,
    ) -> Self {
        let started_at = tokio::time::Instant::now();
        let phase = Arc::new(Mutex::new(RunPhase::Chaos));
        let history = Arc::new(Mutex::new(history));
        Self {
            history,
            findings,
            trace,
            starts,
            down_ms: Arc::default(),
            started_at,
            phase,
            acknowledged: Arc::default(),
        }
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn phase(&self) -> RunPhase {
        *self.phase.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_phase(&self, phase: RunPhase) {
        *self.phase.lock().unwrap_or_else(PoisonError::into_inner) = phase;
    }

    /// Wakes the tasks that wait for an acknowledged publish.
    fn notify_acknowledged(&self, duplicate: bool) {
        self.acknowledged[0].notify_waiters();
        if duplicate {
            self.acknowledged[1].notify_waiters();
        }
    }

    /// Waits for the next acknowledged publish, or for the next acknowledged duplicate.
    pub(crate) async fn next_acknowledgement(&self, duplicate: bool) {
        self.acknowledged[usize::from(duplicate)].notified().await;
    }

    /// Simulated milliseconds since the run began.
    pub(crate) fn now_ms(&self) -> u64 {
        self.started_at.elapsed().as_millis() as u64
    }

    /// Returns the number of node starts.
    fn starts(&self) -> u64 {
        self.starts.load(Ordering::Relaxed)
    }

    /// Records that the node goes down for `down`.
    pub(crate) fn add_downtime(&self, down: Duration) {
        self.down_ms.fetch_add(down.as_millis() as u64, Ordering::Relaxed);
    }

    /// Returns the node's uptime in simulated milliseconds. The value drops by the whole outage
    /// when the node goes down, and has caught up again when it restarts.
    fn up_ms(&self) -> u64 {
        self.now_ms().saturating_sub(self.down_ms.load(Ordering::Relaxed))
    }

    /// Records the time and the node's start count as a request is sent.
    fn begin_request(&self) -> RequestWindow {
        let now_ms = self.now_ms();
        let starts = self.starts();
        let overlapped = false;
        RequestWindow { from_ms: now_ms, to_ms: now_ms, starts, starts_after: starts, overlapped }
    }

    /// Completes a request's window with the time and the node's start count when the response
    /// arrives.
    fn end_request(&self, window: RequestWindow) -> RequestWindow {
        RequestWindow { to_ms: self.now_ms(), starts_after: self.starts(), ..window }
    }

    /// Parses, checks and records a message that the node returned to a reader or subscriber.
    fn observe(&self, message: &Value, window: RequestWindow) -> Option<ObservedMessage> {
        let Some(seen) = parse_message(message) else {
            let detail = format!("a response contains a malformed message: {message}");
            self.findings.violated("NoPhantom", detail);
            return None;
        };
        let mut history = self.history();
        history.seen += 1;
        check_seen(&history, &seen, &self.findings);
        check_not_expired(&history, &seen, window, &self.findings);
        if let Some(message) = history.published.get_mut(&seen.id) {
            message.mark_known(window.to_ms);
        }
        drop(history);
        self.trace.log_client(&seen);
        Some(seen)
    }
}

/// Returns the name of a plan's topic.
pub(crate) fn topic_name(topic: u32) -> String {
    format!("topic.{topic}")
}

/// Returns the name of a topic's dead-letter topic.
pub(crate) fn dead_letters_name(topic: u32) -> String {
    format!("_dead.{}", topic_name(topic))
}

/// Returns the number of a plan's topic from its name.
fn topic_number(name: &str) -> Option<u32> {
    name.strip_prefix("topic.")?.parse().ok()
}

/// Parses a message in a response.
fn parse_message(message: &Value) -> Option<ObservedMessage> {
    let payload = match message.get("payload") {
        Some(text) => text.as_str()?.as_bytes().to_vec(),
        // The clients publish only text, so a binary payload never matches a published one.
        None => message.get("payload_base64")?.as_str()?.as_bytes().to_vec(),
    };
    Some(ObservedMessage {
        id: message.get("id")?.as_str()?.to_owned(),
        topic: topic_number(message.get("topic")?.as_str()?)?,
        partition: u32::try_from(message.get("partition")?.as_u64()?).ok()?,
        offset: Offset(message.get("offset")?.as_u64()?),
        payload,
        attempt: message.get("attempt").and_then(Value::as_u64).unwrap_or(0),
    })
}

/// Returns the backoff after the `n`th consecutive failure.
fn backoff(n: u32) -> Duration {
    Duration::from_millis((20 << n.min(6)).min(1_000))
}
