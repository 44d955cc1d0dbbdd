//! The current rates of a node and of the cluster. Samples are sent between nodes, so their fields
//! must not change.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sprawl_core::ids::{DiskId, PartitionId, SubscriptionId};
use sprawl_core::time::WallTime;

use crate::host::HostSample;

/// The latest sample of every node.
#[derive(Clone, Debug, Default)]
pub struct ClusterSample {
    /// The time of the request.
    pub time: WallTime,
    /// The sample of each node that responded.
    pub nodes: BTreeMap<DiskId, NodeSample>,
    /// The nodes that are down or did not respond.
    pub(crate) missing: Vec<DiskId>,
}

/// One node's rates per second. A partition counts at its leader.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeSample {
    /// The start of the second that the node's own rates cover.
    pub(crate) time: WallTime,
    /// The used percentage of the allowed CPU. Percentages and `network` are zero without `host`.
    pub cpu: f64,
    /// The used percentage of the allowed memory.
    pub memory: f64,
    /// Disk usage in percent.
    pub disk: f64,
    /// Bytes per second to and from clients, peers and outside systems.
    pub network: f64,
    pub(crate) disk_free_bytes: u64,
    /// Messages published per second, without system topics.
    pub message_rate: f64,
    /// Bytes published per second.
    pub byte_rate: f64,
    /// Bytes replicated per second.
    pub replica_byte_rate: f64,
    /// Messages delivered per second.
    pub delivery_rate: f64,
    /// Messages acknowledged per second.
    pub ack_rate: f64,
    /// The number of unacknowledged messages.
    pub backlog: u64,
    /// Open client connections.
    pub connections: u64,
    /// The statistics of the machine.
    pub host: Option<HostSample>,
    /// The traffic with each peer.
    pub peers: Vec<PeerSample>,
    /// The active partitions that the node leads.
    pub(crate) partitions: Vec<PartitionSample>,
    /// The subscriptions that are active or have a backlog in those that it leads.
    pub(crate) subscriptions: Vec<SubscriptionSample>,
}

/// A partition's rates, averaged over the last five seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PartitionSample {
    pub(crate) partition: PartitionId,
    /// Messages published per second.
    pub message_rate: f64,
    /// Bytes published per second.
    pub byte_rate: f64,
    /// Messages delivered per second.
    pub delivery_rate: f64,
}

/// A subscription's backlog, and its rates averaged over the last five seconds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SubscriptionSample {
    /// The subscription's id.
    pub subscription: SubscriptionId,
    /// Messages delivered per second.
    pub delivery_rate: f64,
    /// Messages acknowledged per second.
    pub ack_rate: f64,
    /// Unacknowledged messages.
    pub backlog: u64,
}

/// The traffic between a node and one of its peers.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct PeerSample {
    pub disk: DiskId,
    pub sent_byte_rate: f64,
    pub received_byte_rate: f64,
    pub round_trip: Option<Duration>,
    pub is_congested: bool,
}

impl SubscriptionSample {
    pub(super) fn idle(subscription: SubscriptionId) -> Self {
        Self { subscription, delivery_rate: 0.0, ack_rate: 0.0, backlog: 0 }
    }

    /// Orders subscriptions by delivery rate and then by backlog, highest first.
    pub(super) fn busiest_first(&self, other: &Self) -> std::cmp::Ordering {
        other.delivery_rate.total_cmp(&self.delivery_rate).then(other.backlog.cmp(&self.backlog))
    }
}
