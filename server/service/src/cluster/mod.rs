//! Cluster status and administration.

pub mod availability;
pub mod defaults;
pub mod health;
pub mod health_code;
pub mod incident;
pub mod kafka_address;
mod loss_health;
pub mod node;
mod partition_health;
pub mod placement;
pub mod probes;
pub mod repair;
pub mod status;
mod view_lag;

use std::sync::{Arc, OnceLock};

use sprawl_core::cluster::consensus::RaftStatus;
use sprawl_core::cluster::event::{ControlRequest, ControlStatus};
use sprawl_core::cluster::load::LoadMoves;
use sprawl_core::cluster::metadata::{Leaving, View};
use sprawl_core::ids::{DiskId, SubscriptionId};
use sprawl_io::membership::Membership;

use crate::authorization::Need;
use crate::settings::AdvertisedAddress;
use crate::{Caller, Service, ServiceError};

/// The cluster as this node sees it in the metadata, in Raft and in gossip.
pub struct ClusterSnapshot {
    /// The cluster's metadata, as this node knows it.
    pub view: Arc<View>,
    /// This node's state in the metadata Raft group.
    pub raft: RaftStatus,
    /// The members that gossip knows.
    pub membership: Arc<Membership>,
    /// This node and its Kafka address, which the view lacks just after a start.
    pub own_kafka: Option<(DiskId, String)>,
}

/// The cluster and the state of this node's control plane.
pub struct ClusterStatus {
    /// The state of the cluster.
    pub cluster: ClusterSnapshot,
    /// The status of the control plane.
    pub control: ControlStatus,
}

/// A committed decision to remove a node.
pub struct DecommissionOutcome {
    /// The node that leaves.
    pub node_name: String,
    /// Whether the node stays until other nodes have its data.
    pub waits: bool,
}

/// The cluster after a request to rebalance.
pub struct RebalanceOutcome {
    /// Whether nothing is left to move.
    pub is_balanced: bool,
    /// The state of the cluster.
    pub cluster: ClusterSnapshot,
}

/// The administration of the cluster: its nodes, defaults and repairs.
#[derive(Clone, Copy, Debug)]
pub struct Cluster<'a> {
    service: &'a Service,
    /// The addresses at which clients reach the Kafka listeners; unset if they are off.
    kafka_listeners: &'a OnceLock<Vec<(String, AdvertisedAddress)>>,
}

impl<'a> Cluster<'a> {
    pub(crate) fn new(
        service: &'a Service,
        kafka_listeners: &'a OnceLock<Vec<(String, AdvertisedAddress)>>,
    ) -> Self {
        Self { service, kafka_listeners }
    }

    /// Returns this node's copy of the cluster metadata.
    pub fn metadata(self, caller: &Caller) -> Result<Arc<View>, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        Ok(self.service.view())
    }

    /// Returns the gossip membership and its recent events.
    pub fn membership(self, caller: &Caller) -> Result<Arc<Membership>, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        Ok(self.service.node().membership())
    }

    /// Returns the status of the metadata Raft group. It has no leader if the control plane does
    /// not respond in time.
    pub async fn raft_status(self) -> RaftStatus {
        self.raft_status_and_moves().await.0
    }

    /// Like [`raft_status`](Self::raft_status), with the moves that this node has started to
    /// balance load. Those are unknown if the control plane does not respond.
    pub async fn raft_status_and_moves(self) -> (RaftStatus, Option<LoadMoves>) {
        match self.service.try_control_status().await {
            Some(status) => (status.raft, Some(status.load_moves)),
            None => (RaftStatus { leader: None, ..self.service.node().group() }, None),
        }
    }

    /// Returns a snapshot of the cluster, even if the control plane does not respond.
    pub async fn snapshot(self, caller: &Caller) -> Result<ClusterSnapshot, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        Ok(self.snapshot_with(self.service.view()).await)
    }

    /// Returns the status of the cluster and of the control plane.
    pub async fn status(self, caller: &Caller) -> Result<ClusterStatus, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        let control = self.service.control_status().await?;
        let view = self.service.view();
        let raft = control.raft.clone();
        let membership = self.service.node().membership();
        Ok(ClusterStatus {
            cluster: ClusterSnapshot { view, raft, membership, own_kafka: self.own_kafka() },
            control,
        })
    }

    /// Removes this node from the cluster once it is drained or, with `at_once`, as soon as other
    /// nodes have its data.
    pub async fn leave(
        self,
        caller: &Caller,
        at_once: bool,
    ) -> Result<DecommissionOutcome, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let how = if at_once { Leaving::AtOnce } else { Leaving::Empty };
        self.remove_node(self.service.node().identity().disk, how).await
    }

    /// Removes the node with the given name or disk id, like [`Self::leave`].
    /// With `at_once`, a node that is down is removed now, and data that only it holds is lost.
    pub async fn decommission(
        self,
        caller: &Caller,
        node: &str,
        at_once: bool,
    ) -> Result<DecommissionOutcome, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let how = if at_once { Leaving::GivenUp } else { Leaving::Empty };
        let disk = find_node(&self.service.view(), node)?;
        self.remove_node(disk, how).await
    }

    /// Asks the controller to even out replicas and leadership now.
    pub async fn rebalance(self, caller: &Caller) -> Result<RebalanceOutcome, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        self.service.change_metadata(ControlRequest::Rebalance).await?;
        let sizes = self.service.insights().size_report().await;
        let cluster = self.snapshot_with(self.service.view()).await;
        Ok(RebalanceOutcome {
            is_balanced: sprawl_core::cluster::metadata::is_even(&cluster.view)
                && sizes.is_none_or(|sizes| sizes.is_even(&cluster.view)),
            cluster,
        })
    }

    pub(crate) async fn snapshot_with(self, view: Arc<View>) -> ClusterSnapshot {
        let raft = self.raft_status().await;
        ClusterSnapshot {
            view,
            raft,
            membership: self.service.node().membership(),
            own_kafka: self.own_kafka(),
        }
    }

    async fn remove_node(
        self,
        disk: DiskId,
        how: Leaving,
    ) -> Result<DecommissionOutcome, ServiceError> {
        let node_name = node_name(&self.service.view(), disk);
        self.service.change_metadata(ControlRequest::Decommission { disk, how }).await?;
        let view = self.service.view();
        let waits =
            view.nodes.get(&disk).is_some_and(|node| node.leaving != Some(Leaving::GivenUp));
        Ok(DecommissionOutcome { node_name, waits })
    }
}

/// Returns the name of a node, or its disk id if it is not registered.
pub fn node_name(view: &View, disk: DiskId) -> String {
    view.nodes.get(&disk).map_or_else(|| disk.to_string(), |node| node.name.clone())
}

/// Finds a node by its name or disk id.
pub(crate) fn find_node(view: &View, id: &str) -> Result<DiskId, ServiceError> {
    let by_disk = || view.nodes.keys().find(|disk| disk.to_string() == id).copied();
    if let Some(disk) = view.nodes.named(id).or_else(by_disk) {
        return Ok(disk);
    }
    // A node's default name is its address. Otherwise, the usual naming rules apply.
    let name = id.replace([':', '[', ']'], "-");
    Err(match name.parse::<SubscriptionId>() {
        Ok(_) => ServiceError::NotFound(format!(
            "there is no node '{id}'; GET /cluster/status lists the nodes"
        )),
        Err(error) => ServiceError::Invalid(format!("'{name}': {error}")),
    })
}
