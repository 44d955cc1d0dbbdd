//! The names of time series, and their points.
//!
//! These types are stored in the history file and sent between nodes, so variants may only be
//! appended.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::{DiskId, PartitionId, SubscriptionId, TopicName};
use crate::time::WallTime;

/// The thing that a series measures, on one node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Subject {
    /// The node as a whole.
    Node,
    /// A CPU core, by number.
    Core(u16),
    /// A file system, by mount point.
    Disk(String),
    /// A network interface, by name.
    Interface(String),
    /// The connections to another node.
    Peer(DiskId),
    /// The partitions of a topic that the node leads.
    Topic(TopicName),
    /// A partition, while the node leads it.
    Partition(PartitionId),
    /// A subscription, in the partitions that the node leads.
    Subscription(SubscriptionId),
}

/// The quantity that a series measures. Rates are per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Metric {
    /// CPU usage in percent.
    Cpu,
    /// Memory usage in percent.
    Memory,
    /// Disk usage in percent.
    Disk,
    /// Bytes sent and received.
    Network,
    /// Messages published.
    MessageRate,
    /// Payload bytes published.
    ByteRate,
    /// Messages delivered to subscribers, including redeliveries.
    DeliveryRate,
    /// Messages acknowledged.
    AckRate,
    /// The number of unacknowledged messages.
    Backlog,
    /// Bytes of log entries received as a follower.
    ReplicaByteRate,
    /// The number of client connections.
    Connections,
    /// Swap usage in percent.
    Swap,
    /// Bytes sent over a network, or written to a disk.
    OutputByteRate,
    /// Bytes received over a network, or read from a disk.
    InputByteRate,
}

impl Metric {
    /// The metric's name in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::Disk => "disk",
            Self::Network => "network",
            Self::MessageRate => "message_rate",
            Self::ByteRate => "byte_rate",
            Self::DeliveryRate => "delivery_rate",
            Self::AckRate => "ack_rate",
            Self::Backlog => "backlog",
            Self::ReplicaByteRate => "replica_byte_rate",
            Self::Connections => "connections",
            Self::Swap => "swap",
            Self::OutputByteRate => "output_byte_rate",
            Self::InputByteRate => "input_byte_rate",
        }
    }

    /// Whether the metric is a percentage, which is averaged over nodes instead of summed.
    #[must_use]
    pub fn is_percent(self) -> bool {
        matches!(self, Self::Cpu | Self::Memory | Self::Disk | Self::Swap)
    }
}

/// The name of a series.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SeriesKey {
    /// The thing that is measured.
    pub subject: Subject,
    /// The quantity.
    pub metric: Metric,
}

/// The distance between the points of a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Resolution {
    /// One point per second.
    Second,
    /// One point per minute.
    Minute,
    /// One point per hour.
    Hour,
}

impl Resolution {
    /// All resolutions, finest first.
    pub const ALL: [Self; 3] = [Self::Second, Self::Minute, Self::Hour];

    /// The time from one point to the next.
    #[must_use]
    pub fn step(self) -> Duration {
        Duration::from_secs(match self {
            Self::Second => 1,
            Self::Minute => 60,
            Self::Hour => 3_600,
        })
    }

    /// The start of the step that contains `time`.
    #[must_use]
    pub fn align(self, time: WallTime) -> WallTime {
        WallTime(time.0 - time.0 % (self.step().as_secs() * 1_000))
    }
}

/// The mean of a series over one step.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Point {
    /// The start of the step.
    pub time: WallTime,
    /// The mean of the samples in the step.
    pub value: f64,
}

/// One node's samples of a series in one step. Unlike means, these can be added over nodes that ran
/// for different parts of the step.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct StepSum {
    /// The start of the step.
    pub time: WallTime,
    /// The sum of the samples.
    pub sum: f32,
    /// The number of sampled seconds, which is above zero.
    pub samples: f32,
}

impl StepSum {
    /// The mean of the samples.
    #[must_use]
    pub fn mean(self) -> f64 {
        f64::from(self.sum) / f64::from(self.samples)
    }
}
