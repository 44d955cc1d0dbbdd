//! Traffic reports, from which the controller balances leaders and replicas by bytes per second.

use std::time::Duration;

use crate::ids::PartitionId;

/// The interval at which the node that leads the metadata Raft group submits a report.
pub const LOAD_REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of partitions that the controller reads from one report.
pub const LOAD_REPORT_PARTITIONS_MAX: usize = 100_000;

/// The traffic of the whole cluster. Partitions that are absent are idle, so a report must not be
/// sent while the rates of a live node are unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LoadReport {
    /// The active partitions, in any order.
    pub partitions: Vec<PartitionLoad>,
}

/// The publish traffic of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PartitionLoad {
    /// The partition.
    pub partition: PartitionId,
    /// The measured rate.
    pub bytes_per_second: u64,
    /// The highest rate that is expected in the near future; 0 if there is no forecast.
    pub forecast_bytes_per_second: u64,
}

/// The moves that this node's controller has started because of load, since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LoadMoves {
    /// The number of leadership transfers.
    pub leaders: u64,
    /// The number of replica moves.
    pub replicas: u64,
}
