//! Cluster routes. This file has GET /cluster/status: the state of the cluster as this node sees
//! it. Submodules cover node status, membership, the routing table and administration.

pub(crate) mod admin;
pub(crate) mod config;
pub(crate) mod defaults;
pub(crate) mod dht;
pub(crate) mod membership;
pub(crate) mod nodes;
pub(crate) mod placement;
pub(crate) mod status;

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_core::cluster::consensus::RaftStatus;
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_server_formats::duration;
use sprawl_server_service::cluster::availability::Availability;
use sprawl_server_service::cluster::{ClusterStatus, node_name};
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::json;
use crate::problem::Problem;
use nodes::NodeShown;

/// Maximum number of partitions in each list of the response.
const LISTED_MAX: usize = 100;

/// The state of the cluster, as seen by the responding node.
#[derive(Serialize, ToSchema)]
pub(super) struct ClusterShown {
    /// Name of the responding node.
    node_id: String,
    /// Cluster id, or `null` before the cluster is bootstrapped.
    cluster_id: Option<String>,
    /// Leader of the metadata Raft group (the controller), or `null` if there is none.
    leader: Option<String>,
    /// Current Raft term.
    term: u64,
    /// Whether this node is the active controller.
    acts: bool,
    /// Whether this node has registered with the cluster since it started.
    registered: bool,
    /// Cluster time: the clock that all nodes of the cluster share (RFC 3339).
    time: String,
    /// Difference between this node's clock and cluster time in seconds, or `null` if it is within
    /// the tolerance.
    clock_off: Option<f64>,
    /// Metadata version that this node has applied.
    metadata_version: u64,
    /// The nodes of the cluster.
    nodes: Vec<NodeShown>,
    /// Heartbeat state of each node. Empty unless the responding node is a Raft voter.
    sessions: Vec<SessionShown>,
    /// Partition health.
    partitions: PartitionsShown,
}

/// The heartbeat state of a node.
#[derive(Serialize, ToSchema)]
struct SessionShown {
    /// Node name.
    node_id: String,
    /// Seconds since the node's last heartbeat.
    silent: f64,
    /// Metadata version that the node has applied.
    metadata_version: u64,
}

/// Partition health across the cluster.
#[derive(Serialize, ToSchema)]
struct PartitionsShown {
    /// Total number of partitions.
    count: usize,
    /// Number of partitions without a running leader.
    leaderless: usize,
    /// Up to 100 leaderless partitions, as `TOPIC/NUMBER`.
    leaderless_partitions: Vec<String>,
    /// Number of partitions that cannot get a leader again, because no disk holds a complete
    /// replica. Restore them from the object store, or delete their topic.
    lost: usize,
    /// Up to 100 lost partitions, as `TOPIC/NUMBER`.
    lost_partitions: Vec<String>,
    /// Number of partitions with fewer live, complete replicas than their topic requires.
    under_replicated: usize,
    /// Up to 100 under-replicated partitions, as `TOPIC/NUMBER`.
    under_replicated_partitions: Vec<String>,
    /// Number of partitions, among `count`, of the topics whose names start with `_`.
    internal: usize,
    /// Number of partitions that have a leader, but cannot commit for lack of replicas.
    unwritable: usize,
    /// Up to 100 unwritable partitions, as `TOPIC/NUMBER`.
    unwritable_partitions: Vec<String>,
}

/// Returns the state of the cluster: controller, nodes and partition health.
#[utoipa::path(
    get, path = "/cluster/status", tag = "cluster",
    responses(
        (status = 200, description = "The state of the cluster", body = ClusterShown),
        (status = 503),
        (status = 504, description = "The request timed out; retry"),
    )
)]
pub(super) async fn status(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    let ClusterStatus { cluster, control } = service.cluster().status(&caller).await?;
    let view = &cluster.view;
    let leader = control.raft.leader.and_then(|id| view.nodes.disk_of(id));
    let sessions = control.sessions.iter().map(|session| SessionShown {
        node_id: node_name(view, session.disk),
        silent: session.silent.as_secs_f64(),
        metadata_version: session.applied.0,
    });
    let shown = ClusterShown {
        node_id: service.node_id().to_owned(),
        cluster_id: view.cluster.map(|cluster| cluster.to_string()),
        leader: leader.map(|disk| node_name(view, disk)),
        term: control.raft.term,
        acts: control.acts,
        registered: control.is_registered,
        time: duration::rfc3339(control.time),
        clock_off: control.clock_off.map(|off| off.as_secs_f64()),
        metadata_version: view.version.0,
        nodes: nodes::describe_all(&cluster),
        sessions: sessions.collect(),
        partitions: PartitionsShown::of(
            &service.cluster().observed_view(&control.raft),
            &control.raft,
        ),
    };
    Ok(json(StatusCode::OK, &shown))
}

impl PartitionsShown {
    fn of(view: &View, raft: &RaftStatus) -> Self {
        let named = |predicate: &dyn Fn(&View, &Partition) -> bool| {
            let all: Vec<_> = view.partitions.values().filter(|one| predicate(view, one)).collect();
            let name = |one: &&Arc<Partition>| format!("{}/{}", one.topic, one.number);
            (all.len(), all.iter().take(LISTED_MAX).map(name).collect())
        };
        let (leaderless, leaderless_partitions) = named(&View::is_leaderless);
        let (lost, lost_partitions) = named(&View::is_lost);
        let (under_replicated, under_replicated_partitions) = named(&View::is_under_replicated);
        let is_unwritable =
            |view: &View, one: &Partition| Availability::is_unwritable(view, raft, one);
        let (unwritable, unwritable_partitions) = named(&is_unwritable);
        let internal = view.partitions.values().filter(|one| one.topic.as_str().starts_with('_'));
        Self {
            count: view.partitions.len(),
            leaderless,
            leaderless_partitions,
            lost,
            lost_partitions,
            under_replicated,
            under_replicated_partitions,
            internal: internal.count(),
            unwritable,
            unwritable_partitions,
        }
    }
}
