//! The placement of replicas: its risks, and the setting that limits it to copysets.

use std::collections::BTreeSet;
use std::sync::Arc;

use sprawl_core::cluster::consensus::RaftStatus;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::load::SizeReport;
use sprawl_core::cluster::metadata::{View, copysets_per_node_update};
use sprawl_core::cluster::placement::COPYSETS_PER_NODE_MAX;
use sprawl_core::cluster::risk::{ClusterDescription, Failure, Risk};
use sprawl_core::error::Refused;
use sprawl_core::ids::{ChangeIndex, DiskId, NodeId};
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::node::SHARDS_WAIT_MAX;
use crate::authorization::Need;
use crate::monitor::blocking;
use crate::{Caller, Service, ServiceError};

/// A summary is reused for this many times as long as it took, even if the metadata has changed.
/// In a large cluster that is always so, and polling must not occupy a core.
const REUSE_FACTOR: u32 = 20;

/// The placement of a cluster's replicas, with its risks.
#[derive(Debug)]
pub struct PlacementReport {
    /// The nodes, topics and replica sets.
    pub cluster: ClusterDescription,
    /// The risks that follow from them.
    pub summary: PlacementSummary,
}

/// The figures about placement that health and the metrics show.
#[derive(Clone, Debug)]
pub struct PlacementSummary {
    /// The number of partitions that have yet to move into a copyset. While new sets are pending,
    /// it refers to those.
    pub outside_copysets: usize,
    /// Whether the controller has yet to store the sets for the current setting and nodes.
    pub are_copysets_pending: bool,
    /// The risk of each kind of failure.
    pub risks: Vec<(Failure, Risk)>,
}

/// The placement of replicas.
#[derive(Clone, Copy, Debug)]
pub struct Placement<'a> {
    service: &'a Service,
    state: &'a PlacementState,
}

/// The node's state for [`Placement`].
#[derive(Debug, Default)]
pub(crate) struct PlacementState {
    /// Locked during a calculation, so that concurrent requests share its result.
    latest: Mutex<Option<CachedSummary>>,
    /// Lets one full report run at a time, because each asks every node for its sizes.
    report_turn: Mutex<()>,
}

#[derive(Debug)]
struct CachedSummary {
    basis: Basis,
    reuse_until: Instant,
    summary: PlacementSummary,
}

/// Everything on which a summary depends.
#[derive(Debug, PartialEq, Eq)]
struct Basis {
    version: ChangeIndex,
    /// A summary is never reused across a change of this setting, whose progress it shows.
    copysets_per_node: u32,
    voters: BTreeSet<NodeId>,
    /// Without a controller, these change while the version does not.
    down: Vec<DiskId>,
}

impl<'a> Placement<'a> {
    pub(crate) fn new(service: &'a Service, state: &'a PlacementState) -> Self {
        Self { service, state }
    }

    /// Describes the placement, with the sizes of the partitions if every running node reports
    /// them. `failed_nodes` adds the risk of that many random failures.
    pub async fn report(
        self,
        caller: &Caller,
        failed_nodes: Option<usize>,
    ) -> Result<PlacementReport, ServiceError> {
        // A monitor may see the names of all topics.
        self.service.access().authorize(caller, Need::MONITOR)?;
        self.service.catch_up_view().await;
        let nodes = self.service.view().nodes.len();
        if failed_nodes.is_some_and(|count| !(1..=nodes).contains(&count)) {
            let reason = format!("must be from 1 to the number of nodes, which is {nodes}");
            return Err(ServiceError::invalid("failed_nodes", reason));
        }
        let _turn = self.state.report_turn.lock().await;
        let sizes = self.service.monitoring().replica_sizes().await;
        let raft = self.service.cluster().raft_status().await;
        let view = self.service.cluster().observed_view(&raft);
        let voters = settled_voters(&raft);
        let report = blocking(move || {
            let sizes = sizes.map(|replicas| SizeReport::new(replicas, false));
            assess(&view, &voters, sizes.as_ref(), failed_nodes)
        });
        report.await.ok_or_else(|| ServiceError::Unavailable("the node is stopping".to_owned()))
    }

    /// Returns the usual risks without sizes, or `None` if they are not ready in time. It asks no
    /// other node. The caller must be authorized.
    pub async fn summary(self, raft: &RaftStatus) -> Option<PlacementSummary> {
        let view = self.service.cluster().observed_view(raft);
        let summary = self.cached_summary(view, settled_voters(raft));
        timeout(SHARDS_WAIT_MAX, summary).await.ok().flatten()
    }

    /// Sets the number of copysets of each replication factor that a node belongs to.
    pub async fn set_copysets_per_node(
        self,
        caller: &Caller,
        count: u32,
    ) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        if count > COPYSETS_PER_NODE_MAX {
            let reason = format!("must be from 0 to {COPYSETS_PER_NODE_MAX}, got {count}");
            return Err(ServiceError::invalid("copysets_per_node", reason));
        }
        // An older controller would ignore the setting.
        let view = self.service.await_view(|view| view.level >= SAFE_DEFAULTS_LEVEL).await;
        if view.level < SAFE_DEFAULTS_LEVEL {
            let current = view.level;
            return Err(Refused::FeatureLevel { needed: SAFE_DEFAULTS_LEVEL, current }.into());
        }
        let updates = vec![copysets_per_node_update(count)];
        self.service.change_metadata(ControlRequest::Set(updates)).await
    }

    async fn cached_summary(
        self,
        view: Arc<View>,
        voters: BTreeSet<NodeId>,
    ) -> Option<PlacementSummary> {
        let basis = Basis::of(&view, voters.clone());
        let mut latest = self.state.latest.lock().await;
        let started = Instant::now();
        if let Some(cached) = &*latest
            && cached.basis.copysets_per_node == basis.copysets_per_node
            && (cached.basis == basis || started < cached.reuse_until)
        {
            return Some(cached.summary.clone());
        }
        let summary = blocking(move || assess(&view, &voters, None, None).summary).await?;
        let reuse_until = Instant::now() + started.elapsed() * REUSE_FACTOR;
        *latest = Some(CachedSummary { basis, reuse_until, summary: summary.clone() });
        Some(summary)
    }
}

impl Basis {
    fn of(view: &View, voters: BTreeSet<NodeId>) -> Self {
        let down = view.nodes.keys().copied().filter(|disk| !view.nodes.is_up(*disk)).collect();
        let copysets_per_node = view.settings.copysets_per_node();
        Self { version: view.version, copysets_per_node, voters, down }
    }
}

/// Returns the voters without those that a membership change is still adding or removing.
fn settled_voters(raft: &RaftStatus) -> BTreeSet<NodeId> {
    raft.voters.difference(&raft.undecided).copied().collect()
}

/// Goes through all partitions, so it must not run on the async runtime.
fn assess(
    view: &View,
    voters: &BTreeSet<NodeId>,
    sizes: Option<&SizeReport>,
    failed_nodes: Option<usize>,
) -> PlacementReport {
    let cluster = ClusterDescription::of(view, voters, sizes);
    let mut failures = cluster.usual_failures();
    failures.extend(failed_nodes.map(Failure::Nodes));
    let risks = failures.into_iter().map(|failure| (failure, cluster.risk(failure))).collect();
    let target = view.target_copysets();
    let outside = view.partitions.values().filter(|partition| {
        target.excludes(view.copyset_kind(&partition.topic, &partition.config), &partition.replicas)
    });
    let summary = PlacementSummary {
        outside_copysets: outside.count(),
        are_copysets_pending: target != *view.settings.copysets(),
        risks,
    };
    PlacementReport { cluster, summary }
}
