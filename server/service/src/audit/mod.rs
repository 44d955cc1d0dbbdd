//! The audit log: administrative actions, logins and denials, in the topic `_audit` and in a file.
//!
//! Recording never blocks a request. Each destination has a bounded queue, and an event that does
//! not fit is counted as dropped.

mod event;
#[cfg(not(madsim))]
mod file;
mod query;
mod sampling;
mod topic;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::ids::TopicName;
use sprawl_core::small_limits::Limit;
use sprawl_server_formats::duration::rfc3339;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::time::{Instant, sleep};

use crate::cluster::health::{HealthFinding, Severity};
use crate::cluster::health_code::HealthCode;
use crate::{Caller, Service, ServiceError};
pub use event::{AuditEvent, AuditOutcome, AuditRecord};
pub use query::AuditQuery;
use sampling::Sampler;

/// The name of the audit topic.
pub const AUDIT_TOPIC: &str = "_audit";
/// The maximum number of events that wait for each destination.
const QUEUE_MAX: usize = 10_000;
/// The slots of each queue that routine events cannot take, so that they displace no others.
const QUEUE_RESERVED: usize = 2_000;
/// The maximum number of events in one write.
const BATCH_MAX: Limit<usize> = Limit::new(256, "audit-batch", &[1, 4]);
/// The backoff after a failed write.
const RETRY_BACKOFF: Duration = Duration::from_millis(500);
/// The length of the windows in which failures and denials are limited.
const SAMPLING_WINDOW: Duration = Duration::from_secs(10);
/// The longest time that shutdown waits for queued events, and the interval at which it checks.
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(2);
const FLUSH_POLL: Duration = Duration::from_millis(5);

/// The state of a node's audit log.
#[derive(Debug, Default)]
pub(crate) struct AuditLog {
    /// The queue of each destination, once the log has started.
    queues: OnceLock<Vec<Sender<Bytes>>>,
    sampler: Mutex<Sampler>,
    counters: Arc<AuditCounters>,
}

/// The statistics of a node's audit log.
#[derive(Debug, Default)]
pub struct AuditCounters {
    /// Events that were recorded.
    pub recorded: AtomicU64,
    /// Failures and denials above the rate limit.
    pub suppressed: AtomicU64,
    /// Events that a destination lost, because its queue was full.
    pub dropped: AtomicU64,
    /// Events that a destination has yet to store.
    pub pending: AtomicU64,
    /// The destinations whose last write failed.
    failing: AtomicU64,
}

/// The operations on the audit log.
#[derive(Clone, Copy, Debug)]
pub struct Audit<'a> {
    service: &'a Service,
    log: &'a AuditLog,
}

impl<'a> Audit<'a> {
    pub(crate) fn new(service: &'a Service, log: &'a AuditLog) -> Self {
        Self { service, log }
    }

    /// Starts writing the audit log, if it is on.
    pub fn start(self) {
        let settings = &self.service.security().audit;
        let mut queues = Vec::new();
        let mut add_destination = |name| {
            let (sender, events) = mpsc::channel(QUEUE_MAX);
            queues.push(sender);
            Destination { name, events, counters: self.log.counters.clone() }
        };
        if settings.has_topic {
            tokio::spawn(topic::write_all(self.service.clone(), add_destination("topic")));
        }
        #[cfg(not(madsim))]
        if let Some(path) = settings.file.clone() {
            tokio::spawn(file::write_all(path, add_destination("file")));
        }
        if !queues.is_empty() && self.log.queues.set(queues).is_ok() {
            let service = self.service.clone();
            tokio::spawn(async move { service.audit().end_sampling_windows().await });
        }
    }

    /// Returns whether events are recorded.
    pub fn is_enabled(self) -> bool {
        self.log.queues.get().is_some()
    }

    /// Records an event without blocking. Floods of denials and failures are sampled.
    pub fn record(self, caller: &Caller, mut event: AuditEvent) {
        if !self.is_enabled() {
            return;
        }
        if !event.may_have_effect && !self.sampler().admit(caller.source) {
            self.log.counters.suppressed.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let own = || caller.identity.as_ref().map(|identity| identity.principal.to_string());
        event.principal = event.principal.or_else(own);
        let protocol = caller.protocol.name();
        let reserved = if event.is_routine() { QUEUE_RESERVED } else { 0 };
        self.enqueue_audit(
            reserved,
            &AuditRecord {
                address: Some(caller.address.to_canonical().to_string()),
                protocol: Some(protocol.to_owned()),
                ..self.audit_record(event)
            },
        );
    }

    /// Waits briefly until the queued events are stored. Called at shutdown.
    pub async fn flush(self) {
        self.report_suppressed();
        let pending = &self.log.counters.pending;
        let deadline = Instant::now() + FLUSH_WAIT_MAX;
        while let events @ 1.. = pending.load(Ordering::Relaxed) {
            if Instant::now() >= deadline {
                return tracing::warn!(events, "shutting down with unwritten audit events");
            }
            sleep(FLUSH_POLL).await;
        }
    }

    /// Returns the statistics, or `None` if the audit log is off.
    pub fn counters(self) -> Option<&'a AuditCounters> {
        self.is_enabled().then(|| &*self.log.counters)
    }

    /// Reports a destination that cannot be written.
    pub(crate) fn check_audit(self) -> Option<HealthFinding> {
        let counters = self.counters()?;
        if counters.failing.load(Ordering::Relaxed) == 0 {
            return None;
        }
        Some(HealthFinding {
            code: HealthCode::AuditLogUnwritable,
            subject: "audit",
            severity: Severity::Warning,
            detail: format!(
                "the audit log cannot be written, and {} events wait; see the node's log",
                counters.pending.load(Ordering::Relaxed)
            ),
        })
    }

    fn sampler(self) -> MutexGuard<'a, Sampler> {
        self.log.sampler.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn audit_record(self, event: AuditEvent) -> AuditRecord {
        AuditRecord::new(event, rfc3339(self.service.now()), self.service.node_id())
    }

    /// Adds a record to each queue that has more than `reserved` free slots.
    fn enqueue_audit(self, reserved: usize, record: &AuditRecord) {
        let AuditLog { queues, counters, .. } = self.log;
        let line = Bytes::from(serde_json::to_vec(record).expect("a record has only text"));
        counters.recorded.fetch_add(1, Ordering::Relaxed);
        for queue in queues.get().into_iter().flatten() {
            if queue.capacity() > reserved
                && let Ok(slot) = queue.try_reserve()
            {
                counters.pending.fetch_add(1, Ordering::Relaxed);
                slot.send(line.clone());
            } else {
                counters.dropped.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    async fn end_sampling_windows(self) {
        while tokio::time::timeout(SAMPLING_WINDOW, self.service.shutting_down()).await.is_err() {
            self.report_suppressed();
        }
    }

    fn report_suppressed(self) {
        let count = self.sampler().end_window();
        if count > 0 {
            let event = AuditEvent::new("audit.suppress", "audit log", AuditOutcome::Failure);
            let detail = Some(format!("{count} failures and denials exceeded the rate limit"));
            self.enqueue_audit(0, &self.audit_record(AuditEvent { detail, ..event }));
        }
    }
}

/// The queue of the topic or of the file.
struct Destination {
    name: &'static str,
    events: Receiver<Bytes>,
    counters: Arc<AuditCounters>,
}

impl Destination {
    /// Waits for events, and returns those that are queued. Returns `None` if no more can come.
    async fn next_batch(&mut self) -> Option<Vec<Bytes>> {
        let mut batch = Vec::new();
        let events_max = BATCH_MAX.get();
        (self.events.recv_many(&mut batch, events_max).await > 0).then_some(batch)
    }

    /// Calls `write` until it has stored a batch of `count` events.
    async fn store<F>(&self, count: usize, mut write: impl FnMut() -> F)
    where
        F: Future<Output = Result<(), String>>,
    {
        let mut has_failed = false;
        while let Err(error) = write().await {
            if !std::mem::replace(&mut has_failed, true) {
                self.counters.failing.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(
                    destination = self.name,
                    error,
                    "cannot write the audit log; retrying"
                );
            }
            sleep(RETRY_BACKOFF).await;
        }
        self.counters.failing.fetch_sub(has_failed.into(), Ordering::Relaxed);
        self.counters.pending.fetch_sub(count as u64, Ordering::Relaxed);
    }
}

/// Rejects a change of the audit topic's partitions. Its events are in one order, in partition 0.
pub fn check_resizable(topic: &TopicName) -> Result<(), ServiceError> {
    if topic.as_str() == AUDIT_TOPIC {
        return Err(ServiceError::Conflict(format!("'{topic}' must keep its single partition")));
    }
    Ok(())
}

fn audit_topic() -> TopicName {
    AUDIT_TOPIC.parse().expect("the audit topic has a valid name")
}
