//! The nodes of the cluster, as the metadata, the group that agrees and gossip show them together.

use std::collections::BTreeMap;

use serde::Serialize;
use sprawl_core::cluster::consensus::RaftStatus;
use sprawl_core::cluster::gossip::{Incarnation, Load, MemberState, Members};
use sprawl_core::cluster::metadata::{Leaving, Node, View};
use sprawl_core::ids::DiskId;
use utoipa::ToSchema;

use crate::duration;
use crate::service::cluster::ClusterSnapshot;

/// A node of the cluster.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct NodeShown {
    /// What people call it.
    node_id: String,
    /// Its identity.
    disk_id: String,
    /// Its newest run.
    boot: u64,
    /// Where other nodes reach it.
    address: String,
    /// Where clients reach it.
    http_address: String,
    /// What it shares a fate with; empty where nobody said.
    zone: String,
    /// How much it is to hold, relative to the others.
    capacity: u32,
    /// How gossip finds it: `healthy`, `suspect`, `failed`, `left` or `unknown`.
    pub(crate) state: &'static str,
    /// Since when the cluster has agreed that it is down; none when it is not.
    pub(crate) down_since: Option<String>,
    /// How it is to leave the cluster for good: when it holds nothing any more (`draining`), when
    /// others have what it holds (`at_once`), or now, because it is down and was given up
    /// (`given_up`); none when it stays.
    pub(crate) leaving: Option<&'static str>,
    /// What it does for the metadata: `leader`, `voter`, `learner` or `none`.
    pub(crate) role: &'static str,
    /// How many partitions it holds.
    partitions: usize,
    /// How many of them it leads.
    pub(crate) leads: usize,
    /// How much of what its shards can do they do, from 0 to 1, as gossip has it; none where gossip
    /// does not know it.
    busy: Option<f64>,
    /// How many bytes of publishes wait in it, as gossip has it.
    waiting_bytes: Option<u64>,
}

/// How a member is, in a word.
pub(crate) fn state(state: MemberState) -> &'static str {
    match state {
        MemberState::Healthy => "healthy",
        MemberState::Suspect => "suspect",
        MemberState::Failed => "failed",
        MemberState::Left => "left",
    }
}

/// How much of what it can do a member does, from 0 to 1.
pub(crate) fn busy(load: Load) -> f64 {
    f64::from(load.busy_permille) / 1_000.0
}

/// An incarnation as it is written: `BOOT.COUNTER`.
pub(crate) fn incarnation(Incarnation { boot, counter }: Incarnation) -> String {
    format!("{}.{counter}", boot.0)
}

fn role(group: &RaftStatus, node: &Node) -> &'static str {
    if group.leader == Some(node.id) {
        "leader"
    } else if group.undecided.contains(&node.id) {
        // It is about to vote, or about not to.
        "learner"
    } else if group.voters.contains(&node.id) {
        "voter"
    } else if group.learners.iter().any(|(id, _)| *id == node.id) {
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

/// All nodes, ascending by identity.
pub(crate) fn all(cluster: &ClusterSnapshot) -> Vec<NodeShown> {
    let ClusterSnapshot { view, raft: group, membership } = cluster;
    let mut led: BTreeMap<DiskId, usize> = BTreeMap::new();
    for partition in view.partitions.values() {
        *led.entry(partition.leader).or_default() += 1;
    }
    let shown = |(disk, node): (&DiskId, &std::sync::Arc<Node>)| {
        let leads = led.get(disk).copied().unwrap_or_default();
        one(view, group, &membership.members, (*disk, node), leads)
    };
    view.nodes.iter().map(shown).collect()
}

fn one(
    view: &View,
    group: &RaftStatus,
    members: &Members,
    (disk, node): (DiskId, &Node),
    leads: usize,
) -> NodeShown {
    let member = members.find(disk);
    NodeShown {
        node_id: node.name.clone(),
        disk_id: disk.to_string(),
        boot: node.boot.0,
        address: node.address.to_string(),
        http_address: node.http.to_string(),
        zone: node.zone.clone(),
        capacity: node.capacity,
        state: member.map_or("unknown", |member| state(member.state())),
        down_since: node.down.map(duration::rfc3339),
        leaving: node.leaving.map(leaving),
        role: role(group, node),
        partitions: view.partitions_held(disk),
        leads,
        busy: member.map(|member| busy(member.load)),
        waiting_bytes: member.map(|member| member.load.waiting_bytes),
    }
}
