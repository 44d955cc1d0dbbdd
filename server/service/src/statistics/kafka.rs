//! The counters of the Kafka listener.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::count;
use crate::Service;
use crate::cluster::health::{HealthFinding, Severity};
use crate::cluster::health_code::HealthCode;
use crate::quotas::lock;

/// The time for which health reports a request that was too large.
const REPORTED_FOR: Duration = Duration::from_secs(300);
/// The time between two log lines about batches that were too large.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The traffic of this node's Kafka listener since its start.
#[derive(Debug, Default)]
pub struct KafkaStatistics {
    /// The open connections.
    pub connections: AtomicU64,
    /// The connections that were closed because of a malformed or oversized request.
    pub protocol_errors: AtomicU64,
    /// The requests for an unsupported API or version.
    pub unsupported: AtomicU64,
    /// The requests and batches that exceeded a size limit of the node.
    pub too_large: AtomicU64,
    /// The node's uptime at the latest of them, and its description.
    latest_too_large: Mutex<Option<(Duration, String)>>,
    /// The uptime from which the next of them is logged.
    next_log_at: Mutex<Duration>,
    pub received_bytes: AtomicU64,
    pub sent_bytes: AtomicU64,
    /// Bounded by the number of supported APIs.
    apis: Mutex<BTreeMap<&'static str, ApiStatistics>>,
}

/// The completed requests of one API.
#[derive(Clone, Copy, Debug, Default)]
pub struct ApiStatistics {
    pub requests: u64,
    /// The total time until their responses were ready, including long polls.
    pub duration: Duration,
}

impl KafkaStatistics {
    /// Counts a completed request.
    pub fn record(&self, api: &'static str, duration: Duration) {
        let mut apis = self.apis.lock().unwrap_or_else(PoisonError::into_inner);
        let counted = apis.entry(api).or_default();
        counted.requests += 1;
        counted.duration += duration;
    }

    /// Returns the counts of the APIs that have had a request, by name.
    pub fn apis(&self) -> BTreeMap<&'static str, ApiStatistics> {
        self.apis.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Service {
    /// Returns the counters of the Kafka listener.
    pub fn kafka_statistics(&self) -> &KafkaStatistics {
        &self.0.kafka
    }

    /// Records that a client has exceeded a size limit of the node. `reason` must name no topic.
    pub fn report_kafka_too_large(&self, sender: impl Display, reason: &str) {
        count(&self.0.kafka.too_large, 1);
        let detail = format!("rejected a Kafka request from {sender}: {reason}");
        *lock(&self.0.kafka.latest_too_large) = Some((self.uptime(), detail));
    }

    /// Logs the topic of a batch that was too large. Readers of health may lack access to it.
    pub fn log_kafka_too_large(&self, topic: &str, reason: &str) {
        let now = self.uptime();
        let mut next_at = lock(&self.0.kafka.next_log_at);
        if now >= *next_at {
            *next_at = now + LOG_INTERVAL;
            tracing::warn!(topic, reason, "rejected a Kafka batch");
        }
    }

    pub(crate) fn check_kafka_sizes(&self) -> Option<HealthFinding> {
        let (at, detail) = lock(&self.0.kafka.latest_too_large).clone()?;
        let code = HealthCode::KafkaRequestsTooLarge;
        let finding = HealthFinding { code, subject: "kafka", severity: Severity::Warning, detail };
        (self.uptime() < at + REPORTED_FOR).then_some(finding)
    }
}
