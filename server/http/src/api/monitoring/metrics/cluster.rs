//! Cluster metrics: totals, the metadata Raft group, gossip, and peer connections.

use serde::Serialize;
use sprawl_core::cluster::consensus::RaftStatus;
use sprawl_core::cluster::gossip::{DropReason, MemberState};
use sprawl_core::cluster::metadata::View;
use sprawl_io::membership::Membership;
use sprawl_server_service::cluster::availability::Availability;
use sprawl_server_service::{Caller, Service, ServiceError};
use utoipa::ToSchema;

use super::writer::{Counter, Gauge, MetricWriter};
use crate::api::cluster::nodes::state;

/// All gossip member states.
const STATES: [MemberState; 4] =
    [MemberState::Healthy, MemberState::Suspect, MemberState::Failed, MemberState::Left];

/// Cluster-wide counts.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Cluster {
    /// Number of nodes.
    nodes: usize,
    /// Number of topics.
    topics: usize,
    /// Number of partitions.
    partitions: usize,
    /// Number of subscriptions.
    subscriptions: usize,
    /// Metadata version that this node has applied.
    metadata_version: u64,
}

impl Cluster {
    pub(super) fn of(view: &View) -> Self {
        Self {
            nodes: view.nodes.len(),
            topics: view.public_topic_count(),
            partitions: view.partitions.len(),
            subscriptions: view.subscriptions.len(),
            metadata_version: view.version.0,
        }
    }
}

impl MetricWriter {
    pub(super) fn cluster(
        &mut self,
        cluster: &Cluster,
        service: &Service,
        caller: &Caller,
        raft: &RaftStatus,
    ) -> Result<(), ServiceError> {
        self.gauge("sprawl_cluster_nodes", "Nodes in the cluster", cluster.nodes as u64);
        self.gauge("sprawl_topics", "Topics in the cluster", cluster.topics as u64);
        self.gauge(
            "sprawl_subscriptions",
            "Subscriptions in the cluster",
            cluster.subscriptions as u64,
        );
        self.raft(&service.cluster().observed_view(raft), raft);
        let policy = service.creation_policy();
        self.gauge("sprawl_topics_limit", "The value of --max-topics", policy.topics_max as u64);
        let help = "The value of --max-subscriptions";
        self.gauge("sprawl_subscriptions_limit", help, policy.subscriptions_max as u64);
        let membership = service.cluster().membership(caller)?;
        self.membership(&membership);
        self.peer_traffic(&service.peer_counters(caller)?);
        let help = "Peers that this node reaches only through a third node";
        self.gauge("sprawl_peer_links_broken", help, service.broken_link_count(caller)? as u64);
        let help = "Congested links that this node bypasses through a third node";
        self.gauge("sprawl_peer_links_bypassed", help, service.bypassed_link_count(caller)? as u64);
        let (sent, received) = service.cross_zone_bytes(caller)?;
        self.counter("sprawl_cross_zone_sent_bytes", "Bytes sent to nodes of other zones", sent);
        let help = "Bytes received from nodes of other zones";
        self.counter("sprawl_cross_zone_received_bytes", help, received);
        Ok(())
    }

    fn raft(&mut self, view: &View, raft: &RaftStatus) {
        let version = view.version.0;
        let partitions = || view.partitions.values();
        let Availability { leaderless, unwritable, .. } = Availability::of(view, raft);
        let under_replicated = partitions().filter(|one| view.is_under_replicated(one)).count();
        let has_leader = u64::from(raft.leader.is_some());
        self.gauge("sprawl_raft_term", "Current term of the metadata Raft group", raft.term);
        self.gauge(
            "sprawl_raft_has_leader",
            "1 if the metadata Raft group has a leader with a quorum",
            has_leader,
        );
        let leads = u64::from(raft.is_leader_ready);
        self.gauge("sprawl_raft_leads", "1 if this node leads the metadata Raft group", leads);
        let voters = raft.voters.len() - raft.undecided.len();
        self.gauge("sprawl_raft_voters", "Voters in the metadata Raft group", voters as u64);
        self.gauge(
            "sprawl_metadata_version",
            "Metadata version that this node has applied",
            version,
        );
        let help = "Partitions in the cluster without a running leader";
        self.gauge("sprawl_partitions_leaderless", help, leaderless as u64);
        let help = "Partitions in the cluster whose leader cannot commit for lack of replicas";
        self.gauge("sprawl_partitions_unwritable", help, unwritable as u64);
        let help = "Partitions in the cluster with fewer live replicas than required";
        self.gauge("sprawl_partitions_under_replicated", help, under_replicated as u64);
    }

    fn membership(&mut self, membership: &Membership) {
        let counters = &membership.counters;
        let count = |state| membership.members.count(state) as u64;
        let members = STATES.map(|of| (state(of), Gauge(count(of))));
        self.family(("sprawl_members", "Gossip members, by state"), "state", members.into_iter());
        let slowness = u64::from(membership.slowness);
        self.gauge(
            "sprawl_gossip_slowness",
            "Steps by which this node has slowed its probing; 0 if healthy",
            slowness,
        );
        for (name, help, value) in [
            ("sprawl_gossip_datagrams_in", "Gossip datagrams received", counters.datagrams_in),
            ("sprawl_gossip_bytes_in", "Bytes of gossip datagrams received", counters.bytes_in),
            ("sprawl_gossip_datagrams_out", "Gossip datagrams sent", counters.datagrams_out),
            ("sprawl_gossip_bytes_out", "Bytes of gossip datagrams sent", counters.bytes_out),
            ("sprawl_gossip_exchanges", "State exchanges started by this node", counters.exchanges),
            (
                "sprawl_gossip_exchanges_failed",
                "State exchanges that got no response",
                counters.exchanges_failed,
            ),
            ("sprawl_gossip_probes", "Liveness probes sent", counters.probes),
            (
                "sprawl_gossip_probes_failed",
                "Liveness probes that got no response",
                counters.probes_failed,
            ),
            (
                "sprawl_gossip_probes_by_stream",
                "Probes that succeeded only over TCP, not UDP",
                counters.probes_by_stream,
            ),
            ("sprawl_gossip_suspicions", "Times that a member became suspect", counters.suspicions),
            (
                "sprawl_gossip_refutations",
                "Times that this node refuted a suspicion about itself",
                counters.refutations,
            ),
            (
                "sprawl_gossip_verdicts",
                "Times that this node declared a member failed",
                counters.failures_declared,
            ),
            (
                "sprawl_gossip_late_wakes",
                "Gossip timers that fired so late that this node extended its timeouts",
                counters.late_wakes,
            ),
        ] {
            self.counter(name, help, value);
        }
        let dropped = DropReason::ALL.map(|(why, name)| (name, Counter(counters.dropped(why))));
        self.family(
            ("sprawl_gossip_dropped", "Gossip messages dropped, by reason"),
            "reason",
            dropped.into_iter(),
        );
    }

    fn peer_traffic(&mut self, counters: &[(&'static str, u64)]) {
        let is_gauge = |name: &str| ["outbound", "inbound"].contains(&name);
        let each = || counters.iter().copied();
        let connections = each().filter(|(name, _)| is_gauge(name));
        let connections = connections.map(|(name, value)| (name, Gauge(value)));
        let title = ("sprawl_peer_connections", "Open peer connections, by direction");
        self.family(title, "direction", connections);
        let events = each().filter(|(name, _)| !is_gauge(name));
        let events = events.map(|(name, value)| (name, Counter(value)));
        self.family(("sprawl_peer_events", "Peer transport events, by kind"), "what", events);
    }
}
