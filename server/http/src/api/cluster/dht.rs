//! GET /dht: the routing table, which maps the hash of each topic name to its partitions and their
//! owners.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_core::cluster::dht::{Route, topic_map};
use sprawl_core::cluster::metadata::View;
use sprawl_server_service::cluster::node_name;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::nodes;
use super::nodes::NodeShown;
use crate::api::codec::query::Query;
use crate::api::json;
use crate::problem::Problem;

/// The routing table of the cluster.
#[derive(Serialize, ToSchema)]
pub(crate) struct Dht {
    /// Name of the responding node.
    node_id: String,
    /// Metadata version on which the table is based.
    version: u64,
    /// Number of nodes in the cluster.
    node_count: usize,
    /// Number of topics.
    topic_count: usize,
    /// Maps the SHA-256 of each topic name, in hexadecimal, to the topic's partitions in order.
    topic_map: BTreeMap<String, Vec<Owned>>,
    /// The nodes and their partition counts. Only with `detailed=true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    nodes: Option<Vec<NodeShown>>,
}

/// A partition and its owners.
#[derive(Serialize, ToSchema)]
struct Owned {
    /// Topic name.
    topic: String,
    /// Partition number within the topic.
    partition: usize,
    /// Leader epoch.
    epoch: u64,
    /// The leader, followed by the other nodes that hold a replica.
    owners: Vec<String>,
}

/// Returns the routing table: the owners of each partition.
#[utoipa::path(
    get, path = "/dht", tag = "cluster",
    params(("detailed" = Option<bool>, Query, description = "If `true`, also list the nodes")),
    responses(
        (status = 200, description = "The routing table", body = Dht),
        (status = 422, description = "`detailed` is not a boolean"),
    )
)]
pub(crate) async fn dht(
    State(service): State<Service>,
    caller: Caller,
    mut query: Query,
) -> Result<Response, Problem> {
    let detailed = query.boolean("detailed")?;
    query.finish("detailed")?;
    let (nodes, view) = if detailed {
        let cluster = service.cluster().snapshot(&caller).await?;
        (Some(nodes::describe_all(&cluster)), cluster.view)
    } else {
        (None, service.cluster().metadata(&caller)?)
    };
    let public = topic_map(&view).filter(|(_, topic, _)| !topic.name.is_internal());
    let topics = public.map(|(key, topic, routes)| {
        let routes = routes.into_iter().enumerate();
        let owned =
            routes.map(|(number, route)| Owned::of(&view, topic.name.as_str(), number, &route));
        (key.to_string(), owned.collect())
    });
    let shown = Dht {
        node_id: service.node_id().to_owned(),
        version: view.version.0,
        node_count: view.nodes.len(),
        topic_count: view.public_topic_count(),
        topic_map: topics.collect(),
        nodes,
    };
    Ok(json(StatusCode::OK, &shown))
}

impl Owned {
    fn of(view: &View, topic: &str, partition: usize, route: &Route) -> Self {
        Self {
            topic: topic.to_owned(),
            partition,
            epoch: route.epoch.0,
            owners: route.owners.iter().map(|disk| node_name(view, *disk)).collect(),
        }
    }
}
