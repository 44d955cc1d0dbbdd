//! /clients: lists and closes the client connections of the cluster.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_server_service::clients::{
    CLIENTS_MAX, ClientInfo, ClientOrder, ClientProtocol, ClientQuery, parse_network,
};
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::codec::query::{MESSAGES_DEFAULT, PathParam, Query};
use super::json;
use crate::problem::{Kind, Problem};

/// An open connection of a client.
#[derive(Serialize, ToSchema)]
struct ConnectedClient {
    /// Connection id, unique in the cluster.
    id: String,
    /// Name of the node that has the connection.
    node: String,
    /// `http`, `sse`, `websocket`, `grpc`, `kafka` or `mqtt`.
    protocol: &'static str,
    /// IP address of the client.
    address: String,
    /// Port of the client, or `null` behind an HTTP proxy.
    #[schema(required = true)]
    port: Option<u16>,
    /// IP address of the trusted proxy that reported `address`, or `null`.
    #[schema(required = true)]
    proxy: Option<String>,
    /// Principal of the latest authenticated request, or `null`.
    #[schema(required = true)]
    principal: Option<String>,
    /// Client id of Kafka or MQTT, or else the user agent. The client chooses it.
    #[schema(required = true)]
    name: Option<String>,
    /// Seconds since the connection was accepted.
    age: u64,
    /// Bytes that the node has received.
    received_bytes: u64,
    /// Bytes that the node has sent.
    sent_bytes: u64,
    /// Received bytes per second, over the last 5 to 10 seconds.
    received_bytes_per_second: u64,
    /// Sent bytes per second, over the same time.
    sent_bytes_per_second: u64,
}

/// A list of connections.
#[derive(Serialize, ToSchema)]
struct ConnectedClients {
    /// Number of matching connections, including those beyond `limit`.
    total: usize,
    /// The connections.
    clients: Vec<ConnectedClient>,
    /// With `sort=id`, the value of `after` that continues the list. Otherwise `null`.
    #[schema(required = true)]
    next: Option<String>,
    /// Names of the nodes that did not respond. Their connections are not listed.
    missing_nodes: Vec<String>,
}

impl From<ClientInfo> for ConnectedClient {
    fn from(info: ClientInfo) -> Self {
        Self {
            id: info.id,
            node: info.node,
            protocol: info.protocol.name(),
            address: info.address.to_string(),
            port: info.port,
            proxy: info.proxy.map(|proxy| proxy.to_string()),
            principal: info.principal,
            name: info.name,
            age: info.age.as_secs(),
            received_bytes: info.bytes[0],
            sent_bytes: info.bytes[1],
            received_bytes_per_second: info.rates[0],
            sent_bytes_per_second: info.rates[1],
        }
    }
}

/// Lists the client connections of all nodes and protocols.
#[utoipa::path(
    get, path = "/clients", tag = "cluster",
    params(
        ("node" = Option<String>, Query, description = "Only this node"),
        ("protocol" = Option<String>, Query, pattern = "^(http|sse|websocket|grpc|kafka|mqtt)$",
            description = "Only this protocol"),
        ("principal" = Option<String>, Query, description = "Only this principal, as `KIND:NAME`"),
        ("address" = Option<String>, Query, description = "Only this IP address or CIDR network"),
        ("name" = Option<String>, Query, description = "Only names that contain this text"),
        ("sort" = Option<String>, Query, pattern = "^(rate|id)$",
            description = "`rate` for the busiest first, which is the default, or `id`"),
        ("after" = Option<String>, Query, description = "Only ids after this one; sorts by id"),
        ("limit" = Option<usize>, Query, minimum = 1, maximum = 1000,
            description = "Maximum number of connections; 100 by default"),
    ),
    responses(
        (status = 200, description = "The connections", body = ConnectedClients),
        (status = "4XX", description = "A parameter is invalid, or the node does not exist"),
    )
)]
pub(super) async fn list_clients(
    State(service): State<Service>,
    caller: Caller,
    mut query: Query,
) -> Result<Response, Problem> {
    let node = query.take("node");
    let selection = selection(&mut query)?;
    query.finish("node, protocol, principal, address, name, sort, after, limit")?;
    let is_paged = selection.order != ClientOrder::Rate;
    let (found, missing_nodes) = service.list_clients(&caller, node.as_deref(), selection).await?;
    let has_more = is_paged && found.total > found.clients.len();
    let last = if has_more { found.clients.last() } else { None };
    let total = found.total;
    let next = last.map(|client| client.id.clone());
    let clients = found.clients.into_iter().map(Into::into).collect();
    Ok(json(StatusCode::OK, &ConnectedClients { total, clients, next, missing_nodes }))
}

/// Closes a client's connection, on whichever node has it.
///
/// The client may connect again. To keep it out, revoke its credential.
#[utoipa::path(
    delete, path = "/clients/{id}", tag = "cluster",
    params(("id" = String, Path, min_length = 1, description = "Connection id")),
    responses(
        (status = 200, description = "The connection that was closed", body = ConnectedClient),
        (status = 404, description = "The connection does not exist"),
        (status = 503, description = "Its node did not respond; retry"),
    )
)]
pub(super) async fn close_client(
    State(service): State<Service>,
    caller: Caller,
    PathParam(id): PathParam,
) -> Result<Response, Problem> {
    let closed = service.close_client(&caller, &id).await?;
    Ok(json(StatusCode::OK, &ConnectedClient::from(closed)))
}

fn selection(query: &mut Query) -> Result<ClientQuery, Problem> {
    let invalid = |name: &str, rule: &str, given: &str| {
        Problem::new(Kind::Impossible, format!("{name}: must be {rule}, got '{given}'"))
    };
    let protocol = query.take("protocol").map(|text| {
        let found =
            ClientProtocol::ALL.into_iter().find(|one| one.name().eq_ignore_ascii_case(&text));
        found.ok_or_else(|| invalid("protocol", "http, sse, websocket, grpc, kafka or mqtt", &text))
    });
    let addresses = query.take("address").map(|text| {
        parse_network(&text).ok_or_else(|| invalid("address", "an IP address or network", &text))
    });
    let sort = query.take("sort").map(|text| text.to_ascii_lowercase());
    let order = match (sort.as_deref(), query.take("after")) {
        (None | Some("rate"), None) => ClientOrder::Rate,
        (None | Some("id"), after) => ClientOrder::IdAfter(after.unwrap_or_default()),
        (Some(other), _) => return Err(invalid("sort", "id or, without 'after', rate", other)),
    };
    let limit = query.number("limit", MESSAGES_DEFAULT)?;
    if !(1..=CLIENTS_MAX).contains(&limit) {
        return Err(invalid("limit", &format!("from 1 to {CLIENTS_MAX}"), &limit.to_string()));
    }
    let protocol = protocol.transpose()?;
    let addresses = addresses.transpose()?;
    Ok(ClientQuery {
        protocol,
        principal: query.take("principal"),
        addresses,
        name: query.take("name"),
        order,
        limit,
    })
}
