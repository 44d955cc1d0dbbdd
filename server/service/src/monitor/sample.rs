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
    pub(crate) time: WallTime,
    pub(crate) nodes: BTreeMap<DiskId, NodeSample>,
    /// The nodes that are down, did not respond, or run an older release.
    pub(crate) missing: Vec<DiskId>,
}

/// One node's rates per second. A partition counts at its leader.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeSample {
    /// The start of the second that the node's own rates cover.
    pub(crate) time: WallTime,
    /// Usage in percent. These and `network` are zero without `host`.
    pub(crate) cpu: f64,
    pub(crate) memory: f64,
    pub(crate) disk: f64,
    pub(crate) network: f64,
    pub(crate) disk_free_bytes: u64,
    pub(crate) message_rate: f64,
    pub(crate) byte_rate: f64,
    pub(crate) replica_byte_rate: f64,
    pub(crate) delivery_rate: f64,
    pub(crate) ack_rate: f64,
    pub(crate) backlog: u64,
    pub(crate) connections: u64,
    pub(crate) host: Option<HostSample>,
    pub(crate) peers: Vec<PeerSample>,
    /// The active partitions that the node leads.
    pub(crate) partitions: Vec<PartitionSample>,
    /// The subscriptions that are active or have a backlog in those that it leads.
    pub(crate) subscriptions: Vec<SubscriptionSample>,
}

/// A partition's rates, averaged over the last five seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PartitionSample {
    pub(crate) partition: PartitionId,
    pub(crate) message_rate: f64,
    pub(crate) byte_rate: f64,
    pub(crate) delivery_rate: f64,
}

/// A subscription's backlog, and its rates averaged over the last five seconds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SubscriptionSample {
    pub(crate) subscription: SubscriptionId,
    pub(crate) delivery_rate: f64,
    pub(crate) ack_rate: f64,
    pub(crate) backlog: u64,
}

/// The traffic between a node and one of its peers.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct PeerSample {
    pub(crate) disk: DiskId,
    pub(crate) sent_byte_rate: f64,
    pub(crate) received_byte_rate: f64,
    pub(crate) round_trip: Option<Duration>,
    pub(crate) is_congested: bool,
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
