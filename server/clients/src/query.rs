//! The requests that a node sends to the registries of all nodes, and their responses.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::connection::NAME_BYTES_MAX;
use crate::{ClientProtocol, clip};

/// The maximum number of connections in one response.
pub const CLIENTS_MAX: usize = 1_000;

/// A request to a registry. Variants may only be appended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ClientRequest {
    /// Lists connections.
    List(Box<ClientQuery>),
    /// Closes the connection with this id, and lists it.
    Close(String),
    /// Finds the addresses of the group members with these ids.
    Hosts(Vec<String>),
}

/// A selection of connections.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClientQuery {
    /// Only this protocol.
    pub protocol: Option<ClientProtocol>,
    /// Only this principal.
    pub principal: Option<String>,
    /// Only these client addresses.
    pub addresses: Option<RangeInclusive<IpAddr>>,
    /// Only names that contain this text.
    pub name: Option<String>,
    /// The order of the result.
    pub order: ClientOrder,
    /// The maximum number of connections.
    pub limit: usize,
}

/// The order of a list of connections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientOrder {
    /// The most bytes per second first.
    #[default]
    Rate,
    /// By id, from the first after this one.
    IdAfter(String),
}

/// A connection at one moment.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClientInfo {
    /// An id that no other connection of the cluster has had.
    pub id: String,
    /// The name of the node.
    pub node: String,
    /// The protocol.
    pub protocol: ClientProtocol,
    /// The client's address.
    pub address: IpAddr,
    /// The client's port, unless an HTTP proxy hides it.
    pub port: Option<u16>,
    /// The proxy that reported `address`.
    pub proxy: Option<IpAddr>,
    /// The principal of the latest authenticated request.
    pub principal: Option<String>,
    /// The client id or user agent.
    pub name: Option<String>,
    /// The time since the connection was accepted.
    pub age: Duration,
    /// The bytes that the node has received and sent.
    pub bytes: [u64; 2],
    /// The same per second, recently.
    pub rates: [u64; 2],
}

/// The response of one registry, or of several together.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ClientResponse {
    /// The number of matching connections, including those beyond the limit.
    pub total: usize,
    /// The connections.
    pub clients: Vec<ClientInfo>,
    /// The address of each known member, with the time since it was recorded.
    pub hosts: BTreeMap<String, (Duration, IpAddr)>,
}

impl ClientRequest {
    /// Combines the responses of several nodes.
    pub fn merge(&self, responses: impl Iterator<Item = ClientResponse>) -> ClientResponse {
        let mut all = ClientResponse::default();
        for response in responses {
            all.total += response.total;
            all.clients.extend(response.clients);
            for (member, host) in response.hosts {
                let newest = all.hosts.entry(member).or_insert(host);
                *newest = host.min(*newest);
            }
        }
        if let Self::List(query) = self {
            query.keep_first(&mut all.clients);
        }
        all
    }
}

impl ClientQuery {
    pub(crate) fn matches(&self, client: &ClientInfo) -> bool {
        let name = client.name.as_deref().unwrap_or_default();
        self.protocol.is_none_or(|protocol| protocol == client.protocol)
            && (self.principal.is_none() || self.principal == client.principal)
            && self.addresses.as_ref().is_none_or(|range| range.contains(&client.address))
            && self.name.as_ref().is_none_or(|part| name.contains(clip(part, NAME_BYTES_MAX)))
            && !matches!(&self.order, ClientOrder::IdAfter(id) if client.id <= *id)
    }

    pub(crate) fn keep_first(&self, clients: &mut Vec<ClientInfo>) {
        match self.order {
            ClientOrder::Rate => {
                clients.sort_by_key(|one| Reverse(one.rates[0].saturating_add(one.rates[1])));
            }
            ClientOrder::IdAfter(_) => clients.sort_unstable_by(|a, b| a.id.cmp(&b.id)),
        }
        clients.truncate(self.limit.min(CLIENTS_MAX));
    }
}
