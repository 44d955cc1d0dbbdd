//! POST /cluster/leave, /cluster/nodes/{id}/decommission and /cluster/rebalance: node
//! decommissioning and rebalancing.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_server_service::cluster::DecommissionOutcome;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::nodes;
use super::nodes::NodeShown;
use crate::api::codec::query::{PathParam, Query};
use crate::api::codec::schema;
use crate::api::json;
use crate::problem::Problem;

/// The result of a decommission request.
#[derive(Serialize, ToSchema)]
pub(crate) struct Leaves {
    /// Always `leaving`. The node disappears from `/cluster/status` once it has left.
    status: &'static str,
    /// Name of the node being decommissioned.
    node_id: String,
    /// Whether the node stays until other nodes have its data. Only a node that the cluster has
    /// marked as down is removed without waiting; to force that, repeat the request once
    /// `/cluster/status` shows `down_since` for the node.
    waits: bool,
}

/// The distribution of partitions over the nodes.
#[derive(Serialize, ToSchema)]
pub(crate) struct Balance {
    /// `balanced`, or `balancing` if some nodes have more than their share of partitions. While
    /// balancing, the cluster moves partitions as far as zones and capacities allow.
    status: &'static str,
    /// The nodes, with their current replica and leader counts.
    nodes: Vec<NodeShown>,
}

/// Decommissions this node.
///
/// The node leaves the cluster permanently once all its replicas have moved to other nodes.
#[utoipa::path(
    post, path = "/cluster/leave", tag = "cluster",
    params(
        ("at_once" = Option<bool>, Query,
        description = "If `true`, leave as soon as each of the node's partitions has a replica \
             on another running node"),
    ),
    responses(
        (status = 200, description = "The decommission has started", body = Leaves),
        (status = 409, description = "The last node of a cluster cannot leave"),
        (status = 503, description = "The change was not committed; retry"),
    )
)]
pub(crate) async fn leave(
    State(service): State<Service>,
    caller: Caller,
    query: Query,
) -> Result<Response, Problem> {
    Ok(leaves(service.cluster().leave(&caller, at_once(query)?).await?))
}

/// Decommissions a node.
///
/// The node leaves the cluster permanently once all its replicas have moved to other nodes.
#[utoipa::path(
    post, path = "/cluster/nodes/{id}/decommission", tag = "cluster",
    params(
        ("id" = inline(schema::Name), Path, description = "Node name or disk id"),
        ("at_once" = Option<bool>, Query,
            description = "If `true`, remove the node as soon as each of its partitions has a \
                 replica on another running node. A node that is marked as down is removed \
                 immediately, and data that only it holds is lost"),
    ),
    responses(
        (status = 200, description = "The decommission has started", body = Leaves),
        (status = 404, description = "The node does not exist"),
        (status = 409, description = "The last node of a cluster cannot leave"),
        (status = 503, description = "The change was not committed; retry"),
    )
)]
pub(crate) async fn decommission(
    State(service): State<Service>,
    caller: Caller,
    node: PathParam,
    query: Query,
) -> Result<Response, Problem> {
    Ok(leaves(service.cluster().decommission(&caller, &node.0, at_once(query)?).await?))
}

/// Starts a rebalance now.
///
/// Moves replicas, and then leadership, to nodes that have less than their share, without waiting
/// for the automatic rebalance.
#[utoipa::path(
    post, path = "/cluster/rebalance", tag = "cluster",
    responses(
        (status = 200, description = "The controller has accepted the request", body = Balance),
        (status = 503, description = "There is no controller at the moment; retry"),
    )
)]
pub(crate) async fn rebalance(
    State(service): State<Service>,
    caller: Caller,
    query: Query,
) -> Result<Response, Problem> {
    query.finish("")?;
    let outcome = service.cluster().rebalance(&caller).await?;
    let status = if outcome.is_balanced { "balanced" } else { "balancing" };
    Ok(json(StatusCode::OK, &Balance { status, nodes: nodes::describe_all(&outcome.cluster) }))
}

fn at_once(mut query: Query) -> Result<bool, Problem> {
    let at_once = query.boolean("at_once")?;
    query.finish("at_once")?;
    Ok(at_once)
}

fn leaves(DecommissionOutcome { node_name, waits }: DecommissionOutcome) -> Response {
    json(StatusCode::OK, &Leaves { status: "leaving", node_id: node_name, waits })
}
