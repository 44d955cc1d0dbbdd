//! Lists and closes the client connections of all nodes, and finds the hosts of group members.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::ids::{DiskId, IdHash, MemberId, NUMBER_MAX, SubscriptionId};
use sprawl_core::tasks::groups::{
    ClassicAction, ClassicReply, ConsumerAction, ConsumerReply, GroupAction, GroupReply,
};
use tokio::time::{Instant, timeout};

use crate::authorization::Need;
use crate::clients::{ClientInfo, ClientQuery, ClientRequest, ClientResponse, Refusal, Registry};
use crate::cluster::{find_node, node_name};
use crate::groups::GroupInfo;
use crate::{Caller, Service, ServiceError};

/// The longest time for which each search for hosts delays the description of a group.
const HOSTS_WAIT: Duration = Duration::from_millis(500);

impl Service {
    /// Returns the clients of this node. It checks no permission.
    pub fn clients(&self) -> &Arc<Registry> {
        &self.0.clients
    }

    /// Returns the bytes that this node has exchanged with clients since it started.
    pub(crate) fn client_bytes(&self) -> u64 {
        self.0.clients.bytes()
    }

    /// Lists the connections of one node or of all. Also names the nodes that did not respond.
    pub async fn list_clients(
        &self,
        caller: &Caller,
        node: Option<&str>,
        query: ClientQuery,
    ) -> Result<(ClientResponse, Vec<String>), ServiceError> {
        self.access().authorize(caller, Need::MONITOR)?;
        let view = self.view();
        let only = node.map(|name| find_node(&view, name)).transpose()?;
        let (found, missing) =
            self.monitoring().ask_clients(only, ClientRequest::List(Box::new(query))).await;
        Ok((found, missing.into_iter().map(|disk| node_name(&view, disk)).collect()))
    }

    /// Closes a connection of any node, and returns its last state.
    pub async fn close_client(
        &self,
        caller: &Caller,
        id: &str,
    ) -> Result<ClientInfo, ServiceError> {
        self.access().authorize(caller, Need::ADMIN)?;
        let absent = || ServiceError::NotFound(format!("connection '{id}' does not exist"));
        let view = self.view();
        let disk = view.nodes.keys().copied().find(|disk| id.starts_with(&id_prefix(*disk)));
        let disk = disk.ok_or_else(absent)?;
        let request = ClientRequest::Close(id.to_owned());
        let (mut found, missing) = self.monitoring().ask_clients(Some(disk), request).await;
        if !missing.is_empty() {
            let detail = format!("the client's node {} did not respond", node_name(&view, disk));
            return Err(ServiceError::Unavailable(detail));
        }
        found.clients.pop().ok_or_else(absent)
    }

    /// Returns the known addresses of a group's members, by member id.
    pub async fn member_hosts(&self, group: &GroupInfo) -> BTreeMap<String, String> {
        let id = &group.backlog.subscription.id;
        let members = group.membership.as_ref().map_or(&[][..], |found| &found.members[..]);
        if members.is_empty() {
            return BTreeMap::new();
        }
        let hosts = self.kafka_hosts(id).await;
        if !hosts.is_empty() {
            return hosts;
        }
        let ids = members.iter().map(|member| id.member(member.id).to_string()).collect();
        let found =
            timeout(HOSTS_WAIT, self.monitoring().ask_clients(None, ClientRequest::Hosts(ids)))
                .await;
        let hosts = found.unwrap_or_default().0.hosts.into_iter();
        hosts.map(|(member, (_, address))| (member, address.to_string())).collect()
    }

    /// Counts and logs a refused client.
    pub(crate) fn refuse(&self, caller: &Caller, reason: Refusal, detail: &dyn Display) {
        self.0.clients.refuse(caller.protocol.name(), caller.address, reason, detail);
    }

    async fn kafka_hosts(&self, group: &SubscriptionId) -> BTreeMap<String, String> {
        let mut hosts = BTreeMap::new();
        let deadline = Instant::now() + HOSTS_WAIT;
        let mut add = |id: &str, host: &str| {
            let member = group.member(MemberId(IdHash::of(id.as_bytes()).slot() & NUMBER_MAX));
            hosts.insert(member.to_string(), host.trim_start_matches('/').to_owned());
        };
        let classic = GroupAction::Classic(ClassicAction::Describe { with_members: true });
        let consumer = GroupAction::Consumer(ConsumerAction::Describe { with_members: true });
        for action in [classic, consumer] {
            match self.groups().call(group, action, deadline).await {
                Ok(GroupReply::Classic(ClassicReply::Group(found))) => {
                    found.members.iter().for_each(|one| add(&one.id, &one.client_host));
                }
                Ok(GroupReply::Consumer(ConsumerReply::Group(found))) => {
                    found.members.iter().for_each(|(id, one, _)| add(id, &one.client.1));
                }
                Ok(_) | Err(_) => {}
            }
        }
        hosts
    }
}

/// Returns the start of the ids of a node's connections.
pub(crate) fn id_prefix(disk: DiskId) -> String {
    format!("{:08x}-", disk.0 as u32)
}
