//! Keeps the node within its memory limit, and reports the use by part.
//!
//! Each buffer has a share of the limit, but state such as partitions and sessions has none, and
//! the allocator keeps some freed memory. So admission also follows the measured use of the
//! process. Acknowledgements, deletions and replication are never rejected: they free memory
//! (rule L6).

use std::cmp::Reverse;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use sprawl_core::broker::status::ShardStatus;
use sprawl_core::error::Refused;
use sprawl_core::zoo::is_planted;
use sprawl_io::memory::{self, BACKUPS, PEER_INBOXES, PEER_OUTBOXES, READS, TASK_TABLES};
pub use sprawl_io::memory::{CONNECTORS, Charge, MIRRORS, QUERIES};
pub use sprawl_io::memory::{Pressure, Saving, note, pressure, reduced};
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::health::{HealthFinding, Severity};
use crate::cluster::health_code::HealthCode;
use crate::quotas::lock;
use crate::{Caller, Protocol, SHARDS_WAIT_MAX, Service, ServiceError};

/// The estimated memory of a connection, without its requests and responses.
const CONNECTION_BYTES: usize = 24 << 10;
/// The same for MQTT.
const MQTT_CONNECTION_BYTES: usize = 9 << 10;
/// The estimated memory of an idle replica.
const REPLICA_BYTES: usize = 13 << 10;
/// The number of MQTT connections up to which a high pressure delays none.
const MQTT_CONNECTIONS_MIN: usize = 1_000;
/// The interval at which a listener that waits for memory looks again.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Under exhaustion, readers get this fraction of the limit per second. A client that does not read
/// is closed after 30 s, so such clients together hold about 3% more.
const READ_RATE_DIVISOR: usize = 1_024;
/// Running queries together have this fraction of the limit.
const QUERIES_DIVISOR: usize = 4;
/// One body may have this fraction of the limit, because the node holds several copies of it.
const BODY_DIVISOR: usize = 4;
/// The size that a query may reach however little memory is free.
const QUERY_BYTES_MIN: usize = 1 << 20;
/// The number of parts that a health finding names.
const NAMED_PARTS_MAX: usize = 3;

const NO_ROOM: &str = "the node is close to its memory limit, and starts no topics, \
    subscriptions, groups, jobs or queries; delete some, add nodes, or raise --memory-limit";
const NO_ROOM_FOR_QUERY: &str = "the node has no memory left for this query; retry later, narrow \
    the query, or raise --memory-limit";
const EXHAUSTED: &str = "the node is at its memory limit (--memory-limit)";

/// The memory of a node at one moment.
#[derive(Debug)]
pub struct MemoryReport {
    /// The limit in bytes.
    pub limit: usize,
    /// The measured use in bytes.
    pub used: usize,
    /// The pressure that results from both.
    pub pressure: Pressure,
    /// The bytes of each part, the largest first.
    pub parts: Vec<(&'static str, usize)>,
    /// The number of requests that were rejected for lack of memory.
    pub rejections: u64,
}

/// The state of admission by memory.
#[derive(Debug, Default)]
pub(crate) struct MemoryState {
    reads: Mutex<ReadPacer>,
    rejections: AtomicU64,
}

/// Lets reads continue slowly under exhaustion, because only consumers can free delivery state.
#[derive(Debug, Default)]
struct ReadPacer {
    next_at: Option<Instant>,
}

/// Admission by the use of memory.
#[derive(Clone, Copy, Debug)]
pub struct Memory<'a> {
    service: &'a Service,
    state: &'a MemoryState,
}

impl<'a> Memory<'a> {
    pub(crate) fn new(service: &'a Service, state: &'a MemoryState) -> Self {
        Self { service, state }
    }

    /// Checks that there is memory for something that lasts, such as a topic or a query.
    pub fn check_for_state(self) -> Result<(), ServiceError> {
        let is_stuck = is_planted("memory-refusal-outlasts-pressure")
            && self.state.rejections.load(Ordering::Relaxed) > 0;
        let is_ignored = is_planted("high-pressure-admits-state") && pressure() == Pressure::High;
        if (pressure() == Pressure::Normal && !is_stuck) || is_ignored {
            return Ok(());
        }
        Err(self.lack_of_memory(Saving::StateRejected, NO_ROOM))
    }

    /// Checks that there is memory for a publish. Waiting would keep its body in memory.
    pub fn check_for_publish(self) -> Result<(), ServiceError> {
        if pressure() < Pressure::Exhausted || is_planted("exhausted-node-accepts-publishes") {
            return Ok(());
        }
        Err(self.lack_of_memory(Saving::PublishRejected, EXHAUSTED))
    }

    /// Checks that a read may start. MQTT sends messages that it holds already.
    pub(crate) fn check_for_read(self, caller: &Caller) -> Result<(), ServiceError> {
        if caller.protocol == Protocol::Mqtt { Ok(()) } else { self.pace_read(0) }
    }

    /// Checks that there is memory to send messages of these sizes. The check before the read is
    /// not enough, because thousands of waiting reads can complete at once.
    pub fn check_for_response(
        self,
        sizes: impl Iterator<Item = usize>,
    ) -> Result<(), ServiceError> {
        match sizes.sum::<usize>() {
            0 => Ok(()),
            bytes => self.pace_read(bytes),
        }
    }

    /// Records the new size of a query in bytes. After an error the query must end: if it waited,
    /// it would keep the memory that the others wait for.
    pub fn charge_query(self, charge: &mut Charge, bytes: usize) -> Result<(), ServiceError> {
        let has_grown = bytes > charge.bytes();
        charge.set(bytes);
        let others = QUERIES.bytes().saturating_sub(bytes);
        if has_grown && !query_fits(bytes, others, memory::limit(), pressure()) {
            return Err(self.lack_of_memory(Saving::QueryEnded, NO_ROOM_FOR_QUERY));
        }
        Ok(())
    }

    /// Waits until there is memory for another MQTT connection. `open` counts the present ones.
    pub async fn await_room_for_mqtt(self, open: impl Fn() -> usize) {
        loop {
            match pressure() {
                Pressure::Normal => return,
                Pressure::High if open() < reduced(MQTT_CONNECTIONS_MIN) => return,
                Pressure::High | Pressure::Exhausted => note(Saving::MqttConnectionDelayed),
            }
            sleep(ACCEPT_PAUSE).await;
        }
    }

    /// Returns the use by part, or `None` if the process is not measured.
    pub async fn report(self, shards: &[ShardStatus]) -> Option<MemoryReport> {
        let used = memory::used()?;
        let pressure = pressure();
        let dedup = timeout(SHARDS_WAIT_MAX, self.service.node().dedup_usage()).await;
        let dedup = dedup.ok().flatten().unwrap_or_default();
        let cached: u64 = shards.iter().map(|shard| shard.cached_bytes).sum();
        let replicas: usize = shards.iter().map(|shard| shard.partitions.len()).sum();
        let frames =
            self.service.frame_budget().used() + self.service.large_request_budget().used();
        let mqtt = self.service.mqtt_statistics().connections.load(Ordering::Relaxed) as usize;
        let others = self.service.client_quotas().connections().saturating_sub(mqtt);
        let mut parts = vec![
            ("log_cache", cached as usize),
            (
                "archive_cache",
                self.service.node().archive().map_or(0, |client| client.cached_bytes()),
            ),
            ("dedup", dedup.bytes as usize),
            ("task_tables", TASK_TABLES.bytes()),
            ("requests", self.service.client_quotas().reserved() + frames),
            ("reads", READS.bytes()),
            ("responses", self.service.read_budget().used()),
            ("peer_queues", PEER_INBOXES.bytes() + PEER_OUTBOXES.bytes()),
            ("backups", BACKUPS.bytes()),
            ("connectors", CONNECTORS.bytes()),
            ("mirrors", MIRRORS.bytes()),
            ("queries", QUERIES.bytes()),
            ("connections", mqtt * MQTT_CONNECTION_BYTES + others * CONNECTION_BYTES),
            ("partitions", replicas * REPLICA_BYTES),
        ];
        let known: usize = parts.iter().map(|(_, bytes)| bytes).sum();
        parts.push(("other", used.saturating_sub(known)));
        parts.sort_by_key(|(_, bytes)| Reverse(*bytes));
        let rejections = self.state.rejections.load(Ordering::Relaxed);
        Some(MemoryReport { limit: memory::limit(), used, pressure, parts, rejections })
    }

    pub(crate) async fn check_memory(self, shards: &[ShardStatus]) -> Option<HealthFinding> {
        if pressure() == Pressure::Normal {
            return None;
        }
        self.report(shards).await?.finding()
    }

    fn pace_read(self, bytes: usize) -> Result<(), ServiceError> {
        if pressure() < Pressure::Exhausted {
            return Ok(());
        }
        let rate = memory::limit() / READ_RATE_DIVISOR;
        let is_admitted = lock(&self.state.reads).admit(bytes, rate, Instant::now());
        let saving = if bytes == 0 { Saving::ReadRejected } else { Saving::ResponseWithheld };
        if is_admitted { Ok(()) } else { Err(self.lack_of_memory(saving, EXHAUSTED)) }
    }

    fn lack_of_memory(self, saving: Saving, reason: &'static str) -> ServiceError {
        note(saving);
        self.state.rejections.fetch_add(1, Ordering::Relaxed);
        Refused::Overloaded(reason).into()
    }
}

/// Returns the size of the largest body or batch for which the memory limit has room.
#[must_use]
pub fn room_for_one_body() -> usize {
    memory::limit() / BODY_DIVISOR
}

impl MemoryReport {
    fn finding(&self) -> Option<HealthFinding> {
        let (code, severity, effect) = match self.pressure {
            Pressure::Normal => return None,
            Pressure::High => (
                HealthCode::MemoryHigh,
                Severity::Warning,
                "new topics, subscriptions, groups, jobs and queries are rejected",
            ),
            Pressure::Exhausted => (
                HealthCode::MemoryExhausted,
                Severity::Critical,
                "publishes are rejected, and reads are slowed down",
            ),
        };
        let largest = self.parts.iter().take(NAMED_PARTS_MAX);
        let largest: Vec<_> =
            largest.map(|(name, bytes)| format!("{name} {} MiB", bytes >> 20)).collect();
        let detail = format!(
            "the node uses {} of {} MiB of memory ({}): {effect}; reduce the load, add nodes, or \
             raise --memory-limit",
            self.used >> 20,
            self.limit >> 20,
            largest.join(", ")
        );
        Some(HealthFinding { code, subject: "memory", severity, detail })
    }
}

impl ReadPacer {
    /// Admits a read of any size once the previous one is paid for, at `rate` bytes per second.
    fn admit(&mut self, bytes: usize, rate: usize, now: Instant) -> bool {
        if self.next_at.is_some_and(|at| now < at) {
            return false;
        }
        self.next_at = Some(now + Duration::from_secs_f64(bytes as f64 / rate as f64));
        true
    }
}

/// Returns whether a query may hold `bytes` while the other queries hold `others`.
fn query_fits(bytes: usize, others: usize, limit: usize, pressure: Pressure) -> bool {
    if bytes <= reduced(QUERY_BYTES_MIN) {
        return true;
    }
    // The only large query may exceed the share, because a retry would find no more room.
    let is_alone = others <= QUERY_BYTES_MIN;
    pressure < Pressure::Exhausted && (is_alone || bytes + others <= limit / QUERIES_DIVISOR)
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn large_read_passes_and_delays_the_next_one() {
        let mut pacer = ReadPacer::default();
        let now = Instant::now();
        assert!(pacer.admit(0, 100, now));
        assert!(pacer.admit(300, 100, now));
        assert!(!pacer.admit(1, 100, now + Duration::from_secs(2)));
        assert!(pacer.admit(1, 100, now + Duration::from_secs(3)));
    }

    #[test]
    fn queries_share_a_quarter_of_the_limit_unless_small_or_alone() {
        let limit = 128 << 20;
        assert!(query_fits(16 << 20, 16 << 20, limit, Pressure::High));
        assert!(!query_fits(17 << 20, 16 << 20, limit, Pressure::Normal));
        assert!(query_fits(64 << 20, 0, limit, Pressure::Normal));
        assert!(!query_fits(2 << 20, 0, limit, Pressure::Exhausted));
        assert!(query_fits(1 << 20, 64 << 20, limit, Pressure::Exhausted));
    }

    #[test]
    fn finding_names_the_largest_parts() {
        let report = MemoryReport {
            limit: 512 << 20,
            used: 470 << 20,
            pressure: Pressure::Exhausted,
            parts: vec![("responses", 400 << 20), ("other", 70 << 20)],
            rejections: 0,
        };
        let finding = report.finding().expect("a finding");
        assert_eq!(finding.code, HealthCode::MemoryExhausted);
        assert!(finding.detail.contains("470 of 512 MiB of memory (responses 400 MiB, other 70"));
    }
}
