//! Reports of traffic and stored bytes, from which the controller balances leaders and replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use super::metadata::View;
use crate::ids::{DiskId, PartitionId};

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

/// The bytes per second that some clients publish to and pull from each partition.
pub type ClientRates = BTreeMap<PartitionId, u64>;

/// The traffic of the clients in each zone. A client is in the zone of the node that it uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ClientReport {
    pub(crate) zones: BTreeMap<String, ClientRates>,
}

impl ClientReport {
    /// Sums the rates of all live nodes by zone.
    #[must_use]
    pub fn new(view: &View, nodes: impl IntoIterator<Item = (DiskId, ClientRates)>) -> Self {
        let mut zones: BTreeMap<String, ClientRates> = BTreeMap::new();
        for (disk, rates) in nodes {
            let sums =
                zones.entry(view.nodes.zone_name(disk).unwrap_or("").to_owned()).or_default();
            for (id, rate) in rates {
                let sum = sums.entry(id).or_default();
                *sum = sum.saturating_add(rate);
            }
        }
        Self { zones }
    }
}

/// The bytes that one replica of each partition has on disk. Absent partitions count as empty, so
/// a report must not be sent while the sizes on a live node are unknown.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SizeReport {
    pub(crate) bytes: BTreeMap<PartitionId, u64>,
    /// Whether replicas move to even out the bytes. Otherwise the sizes only pace other moves.
    pub(crate) evens_out: bool,
}

impl SizeReport {
    /// The largest size that is accepted, so that sums cannot overflow.
    const BYTES_MAX: u64 = 1 << 44;

    /// Takes the largest replica of each partition, because the others may still be copying.
    #[must_use]
    pub fn new(replicas: impl IntoIterator<Item = (PartitionId, u64)>, evens_out: bool) -> Self {
        let mut bytes: BTreeMap<PartitionId, u64> = BTreeMap::new();
        for (id, size) in replicas {
            let largest = bytes.entry(id).or_default();
            *largest = size.clamp(*largest, Self::BYTES_MAX);
        }
        Self { bytes, evens_out }
    }

    pub(crate) fn of(&self, partition: PartitionId) -> u64 {
        self.bytes.get(&partition).copied().unwrap_or_default()
    }
}

/// The moves that this node's controller has started because of load, since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LoadMoves {
    /// The number of leadership transfers.
    pub leaders: u64,
    /// The number of replica moves.
    pub replicas: u64,
}
