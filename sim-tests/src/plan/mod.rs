//! The plan of a single-node run: its configuration, workload and faults as data. A seed expands to
//! a plan, and a plan can be saved, edited and replayed.

mod classes;
mod expand;
mod features;
mod memory;
mod object_store;
mod parts;
mod rng;
mod segments;
mod short;
mod version;

use std::time::Duration;

use anyhow::{anyhow, bail};
use serde::{Deserialize, Serialize};
use sprawl_core::broker::AdaptiveOptions;

pub(crate) use classes::{FaultClass, schedule};
#[cfg(zoo)]
pub(crate) use expand::CLASSES;
pub(crate) use expand::classes;
#[cfg(zoo)]
pub(crate) use memory::MEMORY_FAULTS;
pub(crate) use memory::{MEMORY_CLASS, MemoryDraw, MemoryLevel};
pub(crate) use object_store::ObjectStorePlan;
pub(crate) use parts::ShrinkableParts;
pub(crate) use rng::SimRng;
pub(crate) use segments::SegmentsPlan;
pub(crate) use version::check_version;

/// The version of the plan format. Plans of other versions are rejected.
const VERSION: u32 = 5;

/// Tolerance for timed behaviour such as delays, TTLs and retention.
const TOLERANCE_MS: u64 = 50;
/// Tolerance for timed behaviour in plans with clock jumps.
const TOLERANCE_JUMPS_MS: u64 = 1_000;

/// Minimum time for which a node retains a delayed message after it becomes due.
pub(crate) const RETENTION_AFTER_DUE: Duration = Duration::from_secs(2);

/// A complete single-node run: the node's configuration, the workload and the faults.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodePlan {
    pub(crate) version: u32,
    /// Drives all randomness that the plan does not fix: latencies, the network and the clients'
    /// choices.
    pub(crate) seed: u64,
    pub(crate) knobs: NodeConfig,
    pub(crate) topics: u32,
    /// Retention settings, by topic number.
    pub(crate) keeping: Vec<TopicPlan>,
    pub(crate) publishers: Vec<PublisherPlan>,
    /// An optional client that overloads the node.
    pub(crate) greedy: Option<GreedyPlan>,
    pub(crate) subscribers: Vec<SubscriberPlan>,
    pub(crate) readers: u32,
    /// An optional client that purges, redrives and deletes.
    pub(crate) administrator: Option<AdminPlan>,
    pub(crate) disk: DiskLatency,
    /// Set if the node runs the production segment store instead of the model disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) segments: Option<SegmentsPlan>,
    /// The memory limit of the node, in bytes. Without one, there is no memory pressure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) memory_limit: Option<usize>,
    /// The object store, if the run has one.
    #[serde(default)]
    pub(crate) bucket: Option<ObjectStorePlan>,
    /// Duration of the fault phase, in which the workload runs. All faults are healed afterwards.
    pub(crate) chaos_ms: u64,
    /// The faults, sorted by time.
    pub(crate) faults: Vec<Fault>,
}

/// The configuration of the node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeConfig {
    pub(crate) shards: u16,
    pub(crate) cache_bytes: usize,
    pub(crate) in_flight_bytes: usize,
    pub(crate) waiting_bytes: usize,
    pub(crate) checkpoint_entries: u64,
    /// Whether the node adapts to reads.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) adaptive: bool,
}

/// Returns the adaptive options of a node. The logs of a run are short, so a follower that lacks
/// only a few entries already catches up from another follower.
pub(crate) fn adaptive_options(is_adaptive: bool) -> AdaptiveOptions {
    match is_adaptive {
        true => AdaptiveOptions { near_source_lag: Some(2), ..AdaptiveOptions::ALL },
        false => AdaptiveOptions::default(),
    }
}

/// A client that publishes sequentially.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PublisherPlan {
    pub(crate) topic: u32,
    /// Start time.
    pub(crate) at_ms: u64,
    /// The mean pause between messages.
    pub(crate) pause_ms: u64,
    pub(crate) payload_bytes_min: usize,
    pub(crate) payload_bytes_max: usize,
    /// Percentage of messages that have a key.
    pub(crate) keyed_percent: u64,
    /// Percentage of requests that are sent twice concurrently, on two connections.
    pub(crate) twice_percent: u64,
    /// Request timeout, after which the client retries with the same id.
    pub(crate) patience_ms: u64,
    /// Percentage of requests that are aborted midway and retried.
    pub(crate) breaks_percent: u64,
    /// Maximum batch size.
    pub(crate) batch_max: u64,
    /// Percentage of batches sent as JSON lines instead of an array.
    pub(crate) lines_percent: u64,
    /// Whether the client's load is so light that the node must serve it regardless of other
    /// clients.
    pub(crate) light: bool,
    /// Whether messages have sequence numbers.
    pub(crate) numbered: bool,
    /// Percentage of retries that use a new id.
    pub(crate) renames_percent: u64,
    /// Percentage of messages that are resent later with a new id.
    pub(crate) again_percent: u64,
    /// Whether the ids count as generated, and each request names its batch of a lane (rule D9).
    #[serde(default)]
    pub(crate) has_lane: bool,
    pub(crate) mix: FeatureMix,
}

/// A client that publishes periodic bursts on many connections.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct GreedyPlan {
    /// The settings of each connection.
    pub(crate) publisher: PublisherPlan,
    /// Number of connections.
    pub(crate) connections: u64,
    /// Interval between bursts.
    pub(crate) every_ms: u64,
    /// Number of messages that each connection sends sequentially per burst.
    pub(crate) messages: u64,
}

/// Percentages of a publisher's messages that use each optional feature.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FeatureMix {
    pub(crate) ttl: u64,
    pub(crate) delay: u64,
    pub(crate) priority: u64,
    /// Percentage of messages with the header that filters match on.
    pub(crate) kind: u64,
    /// Percentage of messages with a header that makes subscribers fail to process them.
    pub(crate) poison: u64,
    /// Percentage of messages published with an expected offset.
    pub(crate) expected: u64,
    /// Percentage of messages sent as a raw body with headers instead of JSON.
    pub(crate) raw: u64,
}

/// A topic's retention and compaction settings. `None` means the default.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TopicPlan {
    pub(crate) retention_ms: Option<u64>,
    pub(crate) retention_bytes: Option<u64>,
    /// Whether the topic is compacted, keeping only the newest message of each key.
    pub(crate) compacts: bool,
}

/// A client that purges messages, redrives dead letters, and deletes and recreates a topic and a
/// subscription.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AdminPlan {
    /// The mean pause between operations.
    pub(crate) pause_ms: u64,
    /// Whether the client purges the oldest messages of the workload's topics.
    pub(crate) purges: bool,
    /// Whether the client redrives dead letters.
    pub(crate) redrives: bool,
    /// Whether the client deletes and recreates a scratch topic and subscription.
    pub(crate) deletes: bool,
}

/// A client that pulls and acknowledges.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SubscriberPlan {
    pub(crate) topics: Vec<u32>,
    /// Whether the subscription starts at `latest` instead of `earliest`.
    pub(crate) latest: bool,
    /// Time at which the client subscribes.
    pub(crate) at_ms: u64,
    pub(crate) ack_wait_ms: u64,
    /// Percentage of pulls whose messages are never settled.
    pub(crate) forgets_percent: u64,
    /// Maximum processing time of a pulled batch.
    pub(crate) work_ms: u64,
    pub(crate) max: u64,
    /// Idle time between subscribing and the first pull.
    pub(crate) idle_ms: u64,
    /// A topic pattern to subscribe to instead of the listed topics.
    pub(crate) pattern: Option<String>,
    pub(crate) filter: Option<Filter>,
    pub(crate) max_deliver: Option<u64>,
    /// Redelivery backoffs.
    pub(crate) backoff_ms: Vec<u64>,
    /// Percentage of messages that are nacked, and the maximum redelivery delay of a nack.
    pub(crate) nacks_percent: u64,
    pub(crate) nack_delay_ms: u64,
    /// Percentage of messages that are sent to the dead-letter topic.
    pub(crate) rejects_percent: u64,
    /// Percentage of pulls whose leases are extended.
    pub(crate) extends_percent: u64,
    /// Percentage of pulls that are aborted midway.
    pub(crate) breaks_percent: u64,
}

/// A subscription filter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Filter {
    /// The `kind` header has one of these values.
    Kinds(Vec<String>),
    /// There is no `kind` header.
    NoKind,
    /// The key has this prefix.
    KeyPrefix(String),
    /// The key is one of these.
    Keys(Vec<String>),
}

/// The latencies of a disk.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DiskLatency {
    pub(crate) sync_us_min: u64,
    pub(crate) sync_us_max: u64,
    pub(crate) read_us_max: u64,
}

/// A fault and the time at which it is injected.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Fault {
    pub(crate) at_ms: u64,
    pub(crate) what: FaultKind,
}

/// A fault of a single node. The variants' doc comments are copied into the documentation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum FaultKind {
    /// The process is killed. Its unsynced writes usually survive in the operating system.
    Crash { down_ms: u64 },
    /// The machine loses power. Only a prefix of the unsynced writes survives.
    PowerFailure { down_ms: u64 },
    /// The machine loses power right after a publish is acknowledged, or after a duplicate is
    /// acknowledged while the disk is stalled.
    PowerAnswered { repeat: bool, down_ms: u64 },
    /// The process is paused.
    Pause { for_ms: u64 },
    /// The wall clock jumps.
    ClockJump { by_ms: i64 },
    /// The next sync fails.
    SyncError,
    /// The disk is full for a while.
    NoSpace { for_ms: u64 },
    /// The disk stalls for a while.
    Stall { for_ms: u64 },
    /// A bit flips in a stored entry or checkpoint.
    BitFlip { pick: u64 },
    /// A stored entry is overwritten by another entry.
    Misdirect { pick: u64 },
    /// A synced entry is missing from the disk.
    LostWrite { pick: u64 },
    /// A stored entry or checkpoint becomes unreadable.
    BadSector { pick: u64 },
    /// The network between the node and its clients is cut for a while.
    Cut { for_ms: u64 },
    /// The memory pressure of the node, or of some nodes of a cluster, is high or exhausted.
    Memory { level: MemoryLevel, for_ms: u64 },
}

impl FaultKind {
    /// Whether the fault corrupts stored data. Most guarantees are waived for the affected
    /// partition.
    pub(crate) fn is_corruption(&self) -> bool {
        use FaultKind::{BadSector, BitFlip, LostWrite, Misdirect};
        matches!(self, BitFlip { .. } | Misdirect { .. } | LostWrite { .. } | BadSector { .. })
    }

    /// Returns the fault class, which a seed enables or disables as a whole and the summary counts.
    pub(crate) fn class(&self) -> &'static str {
        match self {
            FaultKind::Crash { .. } => "crash",
            FaultKind::PowerFailure { .. } => "power failure",
            FaultKind::PowerAnswered { .. } => "power failure at an answer",
            FaultKind::Pause { .. } => "pause",
            FaultKind::ClockJump { .. } => "clock jump",
            FaultKind::SyncError => "sync error",
            FaultKind::NoSpace { .. } => "no space",
            FaultKind::Stall { .. } => "stall",
            FaultKind::BitFlip { .. } => "bit flip",
            FaultKind::Misdirect { .. } => "misdirected write",
            FaultKind::LostWrite { .. } => "lost write",
            FaultKind::BadSector { .. } => "unreadable sector",
            FaultKind::Cut { .. } => "cut",
            FaultKind::Memory { .. } => MEMORY_CLASS,
        }
    }
}

/// The node's default for a subscription's `max_deliver`.
const MAX_DELIVER_DEFAULT: u64 = 5;

impl SubscriberPlan {
    /// Returns the maximum number of deliveries per message.
    pub(crate) fn max_deliver(&self) -> u64 {
        self.max_deliver.unwrap_or(MAX_DELIVER_DEFAULT)
    }
}

impl NodePlan {
    /// Returns the plan of a seed; `calm` leaves all faults out.
    pub(crate) fn of_seed(seed: u64, calm: bool) -> Self {
        expand::plan(seed, calm)
    }

    /// The parts of the plan that the shrinker may reduce.
    pub(crate) const PARTS: ShrinkableParts = ShrinkableParts {
        lists: &[("/faults", 0), ("/subscribers", 0), ("/publishers", 1)],
        options: &["/greedy", "/administrator", "/bucket"],
        numbers: &[("/readers", 0)],
        magnitudes: &["/faults"],
        pauses: &["/publishers/*/pause_ms", "/administrator/pause_ms"],
    };

    /// Checks that this build supports the plan's version.
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        self.segments.map_or(Ok(()), SegmentsPlan::validate)?;
        match self.version {
            VERSION => self.validate_topics(),
            other => Err(anyhow!(
                "unsupported plan version {other}; this build supports version {VERSION}"
            )),
        }
    }

    /// The checks read back only the plan's topics, and would report other messages as lost.
    fn validate_topics(&self) -> anyhow::Result<()> {
        let publishers = self.publishers.iter().chain(self.greedy.iter().map(|one| &one.publisher));
        let subscribed = self.subscribers.iter().flat_map(|one| one.topics.iter().copied());
        let last = publishers.map(|one| one.topic).chain(subscribed).max().unwrap_or(0);
        if last >= self.topics {
            bail!("topics is {}, but a client uses topic {last}", self.topics);
        }
        Ok(())
    }

    /// Returns the tolerance between a time that clients observed and the expected time.
    pub(crate) fn tolerance_ms(&self) -> u64 {
        let jumps =
            self.faults.iter().any(|fault| matches!(fault.what, FaultKind::ClockJump { .. }));
        if jumps { TOLERANCE_JUMPS_MS } else { TOLERANCE_MS }
    }

    /// Returns the duration of the fault phase.
    pub(crate) fn chaos(&self) -> Duration {
        Duration::from_millis(self.chaos_ms)
    }
}
