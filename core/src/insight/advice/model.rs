//! The inputs and outputs of the advisor.

use std::collections::BTreeMap;

use crate::ids::TopicName;
use crate::insight::partitions::HotPartition;
use crate::insight::thresholds::Signal;
use crate::time::WallTime;

/// The state of the cluster at one moment.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// The time of the measurements.
    pub time: WallTime,
    /// The number of nodes that are up and not leaving.
    pub nodes: u32,
    /// The highest replication factor of any topic.
    pub replication: u32,
    /// Whether a node is down or did not report.
    pub is_partial: bool,
    /// Whether the cluster carries traffic. Without it, CPU and memory use have other causes.
    pub is_active: bool,
    /// Whether the forecasts are still learning. Load is then recorded, but not judged.
    pub is_learning: bool,
    /// The monthly price of one node.
    pub node_price: Option<f64>,
    /// The mean load of a node for each of [`Signal::ALL`]; `None` if it is unknown.
    pub demands: [Option<Demand>; 3],
    /// The busiest topics, busiest first.
    pub topics: Vec<TopicLoad>,
    /// The partitions that have exceeded their topic's limit for its sustain time.
    pub hot_partitions: Vec<HotPartition>,
    /// The name of each node, with its disk use in percent.
    pub disks: Vec<(String, f64)>,
}

/// The measured and forecast use of one resource, as a mean over nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Demand {
    /// The latest measurement.
    pub measured: f64,
    /// The expected peak within [`SCALE_UP_HORIZON`](super::SCALE_UP_HORIZON).
    pub near_peak: f64,
    /// The confidence of `near_peak`, from 0 to 1.
    pub confidence: f64,
    /// The expected peak within [`SCALE_DOWN_HORIZON`](super::SCALE_DOWN_HORIZON).
    pub far_peak: f64,
}

/// The publish rate of a topic, in messages per second.
#[derive(Clone, Debug)]
pub struct TopicLoad {
    /// The topic.
    pub topic: TopicName,
    /// Its number of partitions.
    pub partitions: u32,
    /// The rate of all partitions together.
    pub rate: f64,
    /// The rate of each active partition, by its number.
    pub rates: BTreeMap<u32, f64>,
}

/// The action that advice asks for, and its subject. At most one advice per value is active.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// Free or add disk space on the named node.
    DiskFull(String),
    /// Add nodes because of a resource.
    ScaleUp(Signal),
    /// Spread the keys that load the partition with this number.
    HotPartition(TopicName, u32),
    /// Give a topic more partitions.
    AddPartitions(TopicName),
    /// Remove a node.
    ScaleDown,
}

impl Action {
    /// Returns the name in the API.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::DiskFull(_) => "disk_full",
            Self::ScaleUp(_) => "scale_up",
            Self::HotPartition(..) => "hot_partition",
            Self::AddPartitions(_) => "add_partitions",
            Self::ScaleDown => "scale_down",
        }
    }

    /// Returns an id that is the same whenever this advice is given.
    #[must_use]
    pub fn id(&self) -> String {
        let name = self.name();
        match self {
            Self::DiskFull(node) => format!("{name}:{node}"),
            Self::ScaleUp(signal) => format!("{name}:{}", signal.name()),
            Self::HotPartition(topic, number) => format!("{name}:{topic}/{number}"),
            Self::AddPartitions(topic) => format!("{name}:{topic}"),
            Self::ScaleDown => name.to_owned(),
        }
    }
}

/// A recommendation to the operator.
#[derive(Clone, Debug, PartialEq)]
pub struct Advice {
    /// The action and its subject.
    pub action: Action,
    /// The action in a few words.
    pub summary: String,
    /// The evidence, with its numbers.
    pub reason: String,
    /// The strength of the evidence, from 0 to 1.
    pub confidence: f64,
    /// The advised number of nodes, for scaling advice.
    pub nodes: Option<u32>,
    /// The change in monthly cost, if it is known.
    pub monthly_cost_change: Option<f64>,
    /// The time at which the advice was raised.
    pub since: WallTime,
}

/// A change in the set of active advice.
#[derive(Clone, Debug, PartialEq)]
pub enum AdviceChange {
    /// The advice has become active.
    Raised(Advice),
    /// The advice no longer applies.
    Cleared(Advice),
}
