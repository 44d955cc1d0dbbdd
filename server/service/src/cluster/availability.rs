//! The nodes and partitions that serve clients, as far as this node can tell.

use std::sync::Arc;

use sprawl_core::cluster::consensus::RaftStatus;
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::health::{STUCK_AFTER, with_nodes_down};

use super::Cluster;

/// The numbers of partitions by what clients can do with them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Availability {
    /// All partitions.
    pub partitions: usize,
    /// Those without a running leader.
    pub leaderless: usize,
    /// Those that have a leader, but cannot commit for lack of replicas.
    pub unwritable: usize,
    /// Whether the metadata can change.
    pub has_controller: bool,
}

impl Cluster<'_> {
    /// Returns the metadata for reports on availability. Without a controller to mark nodes as
    /// down, gossip decides.
    pub fn observed_view(self, raft: &RaftStatus) -> Arc<View> {
        let view = self.service.view();
        if raft.leader.is_some() {
            return view;
        }
        let membership = self.service.node().membership();
        let is_unreachable = |disk| match membership.members.find(disk) {
            _ if disk == self.service.identity().disk => false,
            Some(member) => !member.state().is_live(),
            // Gossip learns of running nodes soon after a start, and forgets failed ones.
            None => self.service.uptime() >= STUCK_AFTER,
        };
        Arc::new(with_nodes_down(&view, self.service.now(), is_unreachable))
    }
}

impl Availability {
    /// Counts the partitions of a view from [`Cluster::observed_view`].
    pub fn of(view: &View, raft: &RaftStatus) -> Self {
        let has_controller = raft.leader.is_some();
        let mut counts =
            Self { partitions: view.partitions.len(), has_controller, ..Self::default() };
        for partition in view.partitions.values() {
            if view.is_leaderless(partition) {
                counts.leaderless += 1;
            } else if Self::is_unwritable(view, raft, partition) {
                counts.unwritable += 1;
            }
        }
        counts
    }

    /// Returns whether a partition has a leader, but cannot commit for lack of replicas.
    pub fn is_unwritable(view: &View, raft: &RaftStatus, partition: &Partition) -> bool {
        // A commit waits for the whole ISR, from which only a controller removes a node.
        let is_blocked =
            raft.leader.is_none() && partition.members().any(|disk| !view.nodes.is_up(disk));
        (partition.frozen || is_blocked) && !view.is_leaderless(partition)
    }

    /// Describes the effect of missing nodes on clients.
    pub(super) fn describe(self) -> String {
        let Self { partitions, leaderless, unwritable, has_controller } = self;
        let failing = leaderless + unwritable;
        let mut text = match failing {
            0 if has_controller => "every partition is served, with less redundancy".to_owned(),
            0 => "a partition stops if one of its replicas fails".to_owned(),
            _ => format!("publishes fail in {failing} of {partitions} partitions"),
        };
        if leaderless > 0 {
            text.push_str(&format!(", and reads in {leaderless}"));
        }
        if !has_controller {
            text.push_str("; leaders cannot fail over, and topics and subscriptions cannot change");
        }
        text
    }
}
