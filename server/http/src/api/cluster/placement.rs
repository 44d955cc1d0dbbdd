//! GET and PATCH /cluster/placement: the sets of nodes that hold the replicas, and the risk that a
//! failure takes a whole set.

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::risk::{
    ClusterDescription, Failure, NodeDescription, ReplicaSet, Risk, TopicDescription,
};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::cluster::placement::{PlacementReport, PlacementSummary};
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use crate::api::audit::record;
use crate::api::codec::query::Query;
use crate::api::codec::{body, decode, integer};
use crate::api::json;
use crate::problem::Problem;

// `sprawl-sim verify` reads this document as a `ClusterDescription`, so the fields of that type and
// of its parts must keep their names here.
/// The placement of the cluster's replicas, and its risks.
#[derive(Serialize, ToSchema)]
pub(crate) struct PlacementDocument {
    /// Number of copysets of each replication factor that a node belongs to. 0 means that replicas
    /// are placed on any nodes.
    copysets_per_node: u32,
    /// Number of partitions that have yet to move into a copyset.
    partitions_outside_copysets: usize,
    /// The risk of losing a zone, if there are several; of a random third of the nodes; and of
    /// `failed_nodes`, if it was given.
    risks: Vec<FailureRisk>,
    /// The nodes, sorted by name.
    nodes: Vec<PlacementNode>,
    /// The topics, including internal ones.
    topics: Vec<PlacementTopic>,
    /// The distinct sets of nodes that hold the complete replicas of partitions.
    replica_sets: Vec<PlacementSet>,
    /// Whether the controller has yet to make the copysets for a new setting or changed nodes.
    /// `partitions_outside_copysets` already refers to the new sets.
    copysets_pending: bool,
}

/// The consequences if running nodes lose their disks at once. Nodes that are down count as lost
/// too. A chance is from 0 to 1, and is 0 only if the event is impossible.
#[derive(Serialize, ToSchema)]
pub(crate) struct FailureRisk {
    /// `zone` for any one zone, `third` for a random third of the nodes, or `nodes` for the
    /// requested number of random nodes.
    failure: &'static str,
    /// Number of nodes that fail. For a zone, that of the largest.
    failed_nodes: usize,
    /// Chance that some partition, of any topic, loses all of its complete replicas.
    any_partition_lost: f64,
    /// The same for the partitions that hold groups, MQTT sessions and transactions.
    any_coordinator_lost: f64,
    /// Chance that no majority of the voters is left.
    quorum_lost: f64,
    /// Chance that fewer nodes are left than the minimum ISR of some topic.
    too_few_nodes: f64,
    /// Mean number of lost partitions, over the failures that lose any.
    mean_lost_partitions: f64,
    /// Highest number of partitions that one of the examined failures loses.
    worst_lost_partitions: u64,
    /// Mean size of a loss in bytes, or `null` if the sizes are unknown.
    mean_lost_bytes: Option<u64>,
    /// Highest size of an examined loss in bytes, or `null` if the sizes are unknown.
    worst_lost_bytes: Option<u64>,
    /// Whether the losses are estimated from a sample, because there are too many possible
    /// failures. One outside the sample may be worse than the worst.
    sampled: bool,
}

/// A node that can hold replicas.
#[derive(Serialize, ToSchema)]
struct PlacementNode {
    /// Node name.
    name: String,
    /// Zone; empty if the node has none.
    zone: String,
    /// Placement weight.
    capacity: u32,
    /// Whether the node votes in the metadata Raft group.
    voter: bool,
    /// Whether the node is running.
    up: bool,
}

/// The replication of a topic.
#[derive(Serialize, ToSchema)]
struct PlacementTopic {
    /// Topic name.
    name: String,
    /// Replication factor in effect.
    replication: u32,
    /// Minimum ISR in effect.
    min_in_sync: u32,
    /// Number of partitions.
    partitions: u32,
}

/// The partitions whose complete replicas are on the same nodes.
#[derive(Serialize, ToSchema)]
struct PlacementSet {
    /// Indexes into the list of nodes. Empty for partitions that are lost already.
    nodes: Vec<usize>,
    /// Number of partitions.
    partitions: u64,
    /// Number of those that hold groups, MQTT sessions or transactions.
    coordinators: u64,
    /// Approximate bytes on disk of one replica of each partition, or `null` if a running node did
    /// not report its sizes or none of these nodes is running. Very small partitions count as
    /// empty.
    bytes: Option<u64>,
}

/// A change of the placement. An omitted field keeps its value.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PlacementChange {
    /// Number of copysets of each replication factor that a node belongs to. With fewer, a loss is
    /// rarer but larger, and fewer nodes share the work of a failed one. 0 places replicas on any
    /// nodes.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(minimum = 0, maximum = 8)]
    copysets_per_node: Option<u32>,
}

/// The settings of the placement.
#[derive(Serialize, ToSchema)]
pub(crate) struct PlacementSettings {
    /// Number of copysets of each replication factor that a node belongs to.
    copysets_per_node: u32,
}

/// Returns the placement of replicas, and the risk that a failure loses data.
#[utoipa::path(
    get, path = "/cluster/placement", tag = "cluster",
    params(
        ("failed_nodes" = Option<u32>, Query, minimum = 1,
        description = "Also give the risk that this many random nodes fail"),
    ),
    responses(
        (status = 200, description = "The placement and its risks", body = PlacementDocument),
        (status = 422, description = "`failed_nodes` is 0, or above the number of nodes"),
        (status = 503),
    )
)]
pub(crate) async fn get_placement(
    State(service): State<Service>,
    caller: Caller,
    mut query: Query,
) -> Result<Response, Problem> {
    let failed_nodes = query.optional::<usize>("failed_nodes")?;
    query.finish("failed_nodes")?;
    let report = service.placement().report(&caller, failed_nodes).await?;
    Ok(json(StatusCode::OK, &PlacementDocument::from(report)))
}

/// Changes the number of copysets per node.
///
/// Partitions then move into the new sets gradually.
#[utoipa::path(
    patch, path = "/cluster/placement", tag = "cluster",
    request_body = PlacementChange,
    responses(
        (status = 200, description = "The new settings", body = PlacementSettings),
        (status = 409, description = "Some nodes run a release without copysets"),
        (status = 422, description = "Out of range"),
        (status = 503, description = "Nothing was changed; retry"),
    )
)]
pub(crate) async fn update_placement(
    State(service): State<Service>,
    caller: Caller,
    request: HttpRequest,
) -> Result<Response, Problem> {
    service.access().authorize(&caller, Need::ADMIN)?;
    let buffered = body::read(&service, request).await?;
    let change: PlacementChange = decode::parse(&buffered.bytes)?;
    let current = service.view().settings.copysets_per_node();
    if let Some(count) = change.copysets_per_node {
        service.placement().set_copysets_per_node(&caller, count).await?;
    }
    let before = PlacementSettings { copysets_per_node: current };
    let after =
        PlacementSettings { copysets_per_node: change.copysets_per_node.unwrap_or(current) };
    Ok(record::with_changes(json(StatusCode::OK, &after), &before, &after))
}

impl FailureRisk {
    pub(crate) fn all_of(summary: &PlacementSummary) -> Vec<Self> {
        summary.risks.iter().map(|(failure, risk)| Self::new(*failure, risk)).collect()
    }

    fn new(failure: Failure, risk: &Risk) -> Self {
        Self {
            failure: failure.name(),
            failed_nodes: risk.failed_nodes,
            any_partition_lost: risk.any_partition_lost,
            any_coordinator_lost: risk.any_coordinator_lost,
            quorum_lost: risk.quorum_lost,
            too_few_nodes: risk.too_few_nodes,
            mean_lost_partitions: risk.mean_lost_partitions,
            worst_lost_partitions: risk.worst_lost_partitions,
            mean_lost_bytes: risk.mean_lost_bytes,
            worst_lost_bytes: risk.worst_lost_bytes,
            sampled: risk.sampled,
        }
    }
}

impl From<PlacementReport> for PlacementDocument {
    fn from(PlacementReport { cluster, summary }: PlacementReport) -> Self {
        let ClusterDescription { copysets_per_node, nodes, topics, replica_sets } = cluster;
        Self {
            copysets_per_node,
            partitions_outside_copysets: summary.outside_copysets,
            risks: FailureRisk::all_of(&summary),
            nodes: nodes.into_iter().map(PlacementNode::from).collect(),
            topics: topics.into_iter().map(PlacementTopic::from).collect(),
            replica_sets: replica_sets.into_iter().map(PlacementSet::from).collect(),
            copysets_pending: summary.are_copysets_pending,
        }
    }
}

impl From<NodeDescription> for PlacementNode {
    fn from(NodeDescription { name, zone, capacity, voter, up }: NodeDescription) -> Self {
        Self { name, zone, capacity, voter, up }
    }
}

impl From<TopicDescription> for PlacementTopic {
    fn from(topic: TopicDescription) -> Self {
        let TopicDescription { name, replication, min_in_sync, partitions } = topic;
        Self { name, replication, min_in_sync, partitions }
    }
}

impl From<ReplicaSet> for PlacementSet {
    fn from(ReplicaSet { nodes, partitions, coordinators, bytes }: ReplicaSet) -> Self {
        Self { nodes, partitions, coordinators, bytes }
    }
}
