//! Describes the nodes of the cluster by combining metadata, Raft status and gossip.

use std::collections::BTreeMap;

use serde::Serialize;
use sprawl_core::cluster::consensus::RaftStatus;
use sprawl_core::cluster::gossip::{Incarnation, Load, MemberState, Members};
use sprawl_core::cluster::metadata::{Leaving, Node, View};
use sprawl_core::ids::DiskId;
use sprawl_server_formats::duration;
use sprawl_server_service::cluster::ClusterSnapshot;
use sprawl_server_service::cluster::kafka_address::stored_address;
use utoipa::ToSchema;

/// A node of the cluster.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct NodeShown {
    /// Node name.
    node_id: String,
    /// Disk id: the permanent identity of the node.
    disk_id: String,
    /// Latest boot number; it increases each time the node starts.
    boot: u64,
    /// Address at which other nodes reach this node.
    address: String,
    /// Address of the HTTP API.
    http_address: String,
    /// Address at which Kafka clients reach this node, or `null` if it has no Kafka listener.
    #[schema(required = true)]
    kafka_address: Option<String>,
    /// Failure domain, such as a rack or availability zone. Empty if not set.
    zone: String,
    /// Placement weight, relative to the other nodes.
    capacity: u32,
    /// Gossip state: `healthy`, `suspect`, `failed`, `left` or `unknown`.
    pub(crate) state: &'static str,
    /// Time at which the cluster marked the node as down, or `null` if it is not down.
    pub(crate) down_since: Option<String>,
    /// Decommission mode, or `null` if the node is not leaving. `draining`: it leaves when it holds
    /// no replicas. `at_once`: it leaves when other nodes have its data. `given_up`: it is down and
    /// is removed immediately.
    pub(crate) leaving: Option<&'static str>,
    /// Role in the metadata Raft group: `leader`, `voter`, `learner` or `none`.
    pub(crate) role: &'static str,
    /// Number of partitions with a replica on the node.
    partitions: usize,
    /// Number of partitions that the node leads.
    pub(crate) leads: usize,
    /// Shard utilization from 0 to 1, or `null` if gossip does not know the node.
    busy: Option<f64>,
    /// Bytes of queued publishes, or `null` if gossip does not know the node.
    waiting_bytes: Option<u64>,
}

/// Returns the API name of a gossip state.
pub(crate) fn state(state: MemberState) -> &'static str {
    match state {
        MemberState::Healthy => "healthy",
        MemberState::Suspect => "suspect",
        MemberState::Failed => "failed",
        MemberState::Left => "left",
    }
}

/// Returns a member's shard utilization, from 0 to 1.
pub(crate) fn busy(load: Load) -> f64 {
    f64::from(load.busy_permille) / 1_000.0
}

/// Formats an incarnation as `BOOT.COUNTER`.
pub(crate) fn incarnation(Incarnation { boot, counter }: Incarnation) -> String {
    format!("{}.{counter}", boot.0)
}

fn role(raft: &RaftStatus, node: &Node) -> &'static str {
    if raft.leader == Some(node.id) {
        "leader"
    } else if raft.undecided.contains(&node.id) {
        // A membership change that adds or removes this voter is in progress.
        "learner"
    } else if raft.voters.contains(&node.id) {
        "voter"
    } else if raft.learners.iter().any(|(id, _)| *id == node.id) {
        "learner"
    } else {
        "none"
    }
}

fn leaving(how: Leaving) -> &'static str {
    match how {
        Leaving::Empty => "draining",
        Leaving::AtOnce => "at_once",
        Leaving::GivenUp => "given_up",
    }
}

/// Describes all nodes, sorted by disk id.
pub(crate) fn describe_all(cluster: &ClusterSnapshot) -> Vec<NodeShown> {
    let ClusterSnapshot { view, raft, membership, own_kafka } = cluster;
    let mut led: BTreeMap<DiskId, usize> = BTreeMap::new();
    for leader in view.partitions.values().filter_map(|partition| view.live_leader(partition)) {
        *led.entry(leader).or_default() += 1;
    }
    let shown = |(disk, node): (&DiskId, &std::sync::Arc<Node>)| {
        let leads = led.get(disk).copied().unwrap_or_default();
        let shown = describe(view, raft, &membership.members, *disk, node, leads);
        let own = own_kafka.clone().filter(|(own, _)| own == disk).map(|(_, address)| address);
        NodeShown { kafka_address: own.or(shown.kafka_address), ..shown }
    };
    view.nodes.iter().map(shown).collect()
}

fn describe(
    view: &View,
    raft: &RaftStatus,
    members: &Members,
    disk: DiskId,
    node: &Node,
    leads: usize,
) -> NodeShown {
    let member = members.find(disk);
    NodeShown {
        node_id: node.name.clone(),
        disk_id: disk.to_string(),
        boot: node.boot.0,
        address: node.address.to_string(),
        http_address: node.http.to_string(),
        kafka_address: stored_address(view, disk).map(|address| address.to_string()),
        zone: node.zone.clone(),
        capacity: node.capacity,
        state: member.map_or("unknown", |member| state(member.state())),
        down_since: node.down.map(duration::rfc3339),
        leaving: node.leaving.map(leaving),
        role: role(raft, node),
        partitions: view.partitions.count_held_by(disk),
        leads,
        busy: member.map(|member| busy(member.load)),
        waiting_bytes: member.map(|member| member.load.waiting_bytes),
    }
}
