//! GET /status: a summary of the node and its cluster.

use std::net::SocketAddr;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_server_service::cluster::status::NodeStatus;
use sprawl_server_service::{Caller, VERSION};
use utoipa::ToSchema;

use super::nodes;
use super::nodes::NodeShown;
use crate::api::{ApiState, json};
use crate::problem::Problem;

/// A summary of the node and its cluster.
#[derive(Serialize, ToSchema)]
pub(crate) struct Status<'a> {
    /// Node name.
    node_id: &'a str,
    /// Disk id: the permanent identity of the node, assigned when its data directory was created.
    disk_id: String,
    /// Boot number; it increases each time the node starts.
    boot: u64,
    /// Sprawl version.
    version: &'a str,
    /// Abbreviated commit of this build, or `unknown`.
    commit: &'a str,
    /// Address advertised to other nodes.
    address: &'a str,
    /// Port of the HTTP API.
    http_port: u16,
    /// The ports on which this node serves clients.
    listeners: Vec<ClientListener>,
    /// Seconds since the node started.
    uptime: f64,
    /// Cluster id, or `null` before the cluster is bootstrapped.
    cluster_id: Option<String>,
    /// The nodes of the cluster.
    cluster_members: Vec<NodeShown>,
    /// Leader of the metadata Raft group (the controller), or `null` if there is none.
    leader: Option<String>,
    /// Whether this node leads the metadata Raft group.
    is_leader: bool,
    /// Metadata version that this node has applied.
    metadata_version: u64,
    /// Feature level of the cluster.
    feature_level: u32,
    /// Number of topics in the cluster.
    topics: usize,
    /// Number of subscriptions in the cluster.
    subscriptions: usize,
    /// Number of shards on this node.
    shards: usize,
    /// Partition counts of this node.
    partitions: Partitions,
}

/// A port on which a node serves clients.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct ClientListener {
    pub(crate) protocol: ListenerProtocol,
    /// The IP address and port to which the listener is bound.
    #[schema(value_type = String)]
    pub(crate) address: SocketAddr,
    /// Whether the listener accepts TLS.
    tls: bool,
}

impl ClientListener {
    /// Describes a bound listener.
    pub fn new(protocol: ListenerProtocol, address: SocketAddr, tls: bool) -> Self {
        Self { protocol, address, tls }
    }
}

/// The protocol of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ListenerProtocol {
    /// The HTTP API.
    Http,
    /// Kafka's protocol.
    Kafka,
    /// MQTT, over TCP and WebSocket.
    Mqtt,
    /// The gRPC API.
    Grpc,
}

/// Partition counts of a node.
#[derive(Default, Serialize, ToSchema)]
struct Partitions {
    /// Partitions with a replica on this node.
    held: usize,
    /// Partitions that this node leads and serves.
    serving: usize,
    /// Partitions whose local log is corrupt.
    damaged: usize,
}

/// Returns a summary of the node and its cluster.
#[utoipa::path(
    get, path = "/status", tag = "status",
    responses(
        (status = 200, description = "The node and its cluster", body = Status),
        (status = 503),
    )
)]
pub(crate) async fn status(
    State(state): State<ApiState>,
    caller: Caller,
) -> Result<Response, Problem> {
    let service = &state.service;
    let NodeStatus { shards, cluster } = service.node_status(&caller).await?;
    let mut partitions = Partitions::default();
    for partition in shards.iter().flat_map(|shard| &shard.partitions) {
        partitions.held += 1;
        partitions.serving += usize::from(partition.serving);
        partitions.damaged += usize::from(partition.damaged.is_some());
    }
    let identity = service.identity();
    let view = &cluster.view;
    let raft = &cluster.raft;
    let leader = view.nodes.iter().find(|(_, node)| Some(node.id) == raft.leader);
    let status = Status {
        node_id: service.node_id(),
        disk_id: identity.disk.to_string(),
        boot: identity.boot.0,
        version: VERSION,
        commit: state.commit,
        address: service.address(),
        http_port: state.port(ListenerProtocol::Http).unwrap_or_default(),
        listeners: state.listeners.clone(),
        uptime: service.uptime().as_secs_f64(),
        cluster_id: view.cluster.map(|cluster| cluster.to_string()),
        cluster_members: nodes::describe_all(&cluster),
        leader: leader.map(|(_, node)| node.name.clone()),
        is_leader: leader.is_some_and(|(disk, _)| *disk == identity.disk),
        metadata_version: view.version.0,
        feature_level: view.level,
        topics: view.public_topic_count(),
        subscriptions: view.subscriptions.len(),
        shards: shards.len(),
        partitions,
    };
    Ok(json(StatusCode::OK, &status))
}
