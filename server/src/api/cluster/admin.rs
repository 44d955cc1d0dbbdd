//! POST /cluster/leave, /cluster/nodes/{id}/decommission and /cluster/rebalance: a node goes for
//! good, and what the others have to do is evened out.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use utoipa::ToSchema;

use super::nodes;
use super::nodes::NodeShown;
use crate::api::codec::query::{Named, Query};
use crate::api::codec::schema;
use crate::api::json;
use crate::problem::{Problem, ProblemDocument};
use crate::service::cluster::DecommissionOutcome;
use crate::service::{Caller, Service};

/// What was agreed.
#[derive(Serialize, ToSchema)]
pub(crate) struct Leaves {
    /// `leaving`: `/cluster/status` shows when the node has gone.
    status: &'static str,
    /// The node.
    node_id: String,
    /// Whether it stays until other nodes have what it holds. Only one that the cluster knew to be
    /// down is given up without that: ask again when `down_since` of `/cluster/status` says so.
    waits: bool,
}

/// What nodes have to do.
#[derive(Serialize, ToSchema)]
pub(crate) struct Balance {
    /// `balanced`, or `balancing` where some have more than their share: something is moved, unless
    /// zones or capacities do not allow it.
    status: &'static str,
    /// What each of them holds and leads now.
    nodes: Vec<NodeShown>,
}

/// Has this node leave its cluster for good, as soon as it holds no partition any more.
#[utoipa::path(
    post, path = "/cluster/leave", tag = "cluster",
    params(("at_once" = Option<bool>, Query,
        description = "`true` waits only until others have what it holds, too")),
    responses(
        (status = 200, description = "It is agreed", body = Leaves),
        (status = 409, description = "Nobody would be left", body = ProblemDocument),
        (status = 503, description = "Not agreed; try again", body = ProblemDocument),
        (status = 504, description = "Not known; try again", body = ProblemDocument),
    )
)]
pub(crate) async fn leave(
    State(service): State<Service>,
    caller: Caller,
    query: Query,
) -> Result<Response, Problem> {
    Ok(leaves(service.leave_cluster(&caller, at_once(query)?).await?))
}

/// Has a node leave the cluster for good, as soon as it holds no partition any more.
#[utoipa::path(
    post, path = "/cluster/nodes/{id}/decommission", tag = "cluster",
    params(
        ("id" = inline(schema::Name), Path, description = "The node, by its name or its identity"),
        ("at_once" = Option<bool>, Query,
            description = "`true` waits only until others have what it holds, too; one that is \
                           known to be down goes now, and what it alone holds is lost"),
    ),
    responses(
        (status = 200, description = "It is agreed", body = Leaves),
        (status = 404, description = "There is no such node", body = ProblemDocument),
        (status = 409, description = "Nobody would be left", body = ProblemDocument),
        (status = 503, description = "Not agreed; try again", body = ProblemDocument),
        (status = 504, description = "Not known; try again", body = ProblemDocument),
    )
)]
pub(crate) async fn decommission(
    State(service): State<Service>,
    caller: Caller,
    node: Named,
    query: Query,
) -> Result<Response, Problem> {
    Ok(leaves(service.decommission(&caller, &node.0, at_once(query)?).await?))
}

/// Has copies of partitions, and then their lead, moved to nodes that have fewer, without waiting
/// until the cluster does that by itself.
#[utoipa::path(
    post, path = "/cluster/rebalance", tag = "cluster",
    responses(
        (status = 200, description = "The controller is asked to", body = Balance),
        (status = 503, description = "Nobody leads at the moment; try again",
            body = ProblemDocument),
        (status = 504, description = "Not known; try again", body = ProblemDocument),
    )
)]
pub(crate) async fn rebalance(
    State(service): State<Service>,
    caller: Caller,
    query: Query,
) -> Result<Response, Problem> {
    query.end("")?;
    let outcome = service.rebalance(&caller).await?;
    let status = if outcome.is_balanced { "balanced" } else { "balancing" };
    Ok(json(StatusCode::OK, &Balance { status, nodes: nodes::all(&outcome.cluster) }))
}

fn at_once(mut query: Query) -> Result<bool, Problem> {
    let at_once = query.boolean("at_once")?;
    query.end("at_once")?;
    Ok(at_once)
}

fn leaves(DecommissionOutcome { node_name, waits }: DecommissionOutcome) -> Response {
    json(StatusCode::OK, &Leaves { status: "leaving", node_id: node_name, waits })
}
