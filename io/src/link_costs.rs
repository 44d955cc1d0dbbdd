//! The costs of a node's links: congestion, and the traffic between zones.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use sprawl_core::cluster::load::ClientRates;
use sprawl_core::cluster::routes::RouteInput;
use sprawl_core::ids::DiskId;

use crate::handle::NodeHandle;

impl NodeHandle {
    /// Lets forwarding and replication bypass congested links, until the node stops.
    pub async fn bypass_congested_links(self) {
        let mut latencies = self.latencies.clone();
        loop {
            let all = tokio::select! {
                biased;
                _ = self.ended() => return,
                all = latencies.changed() => all,
            };
            let view = self.view();
            let all = all.iter().filter_map(|one| Some((view.nodes.get(&one.disk)?.address, *one)));
            // If the queue is full, the next measurement makes up for this one.
            let _ = self.router.reports.try_send(RouteInput::Latencies(all.collect()));
        }
    }

    /// The peers whose direct link is congested, each with the member that relays messages to it.
    #[must_use]
    pub fn bypassed_links(&self) -> Vec<(SocketAddr, SocketAddr)> {
        self.router.bypasses.get().iter().map(|(to, relay)| (*to, *relay)).collect()
    }

    /// The relay of each peer whose link is broken or bypassed.
    #[must_use]
    pub fn relays_by_peer(&self) -> BTreeMap<DiskId, DiskId> {
        let view = self.view();
        let disk = |address: SocketAddr| {
            view.nodes.iter().find(|(_, node)| node.address == address).map(|(disk, _)| *disk)
        };
        let all = self.bypassed_links().into_iter().chain(self.broken_links());
        all.filter_map(|(to, relay)| disk(to).zip(disk(relay))).collect()
    }

    /// The bytes sent to and received from the nodes of other zones since the start.
    #[must_use]
    pub fn cross_zone_bytes(&self) -> (u64, u64) {
        let view = self.view();
        let all = self.traffic.bytes_by_peer();
        let remote =
            all.into_iter().filter(|(peer, _)| view.nodes.is_cross_zone(self.identity.disk, *peer));
        remote.fold((0, 0), |sum, (_, (sent, received))| (sum.0 + sent, sum.1 + received))
    }

    /// Returns the rates of this node's clients since the previous call, or `None` if the node has
    /// stopped. The shards start counting at the first call.
    pub async fn take_client_rates(&self) -> Option<ClientRates> {
        let mut all = ClientRates::new();
        for shard in &self.inspectors.shards {
            for (id, rate) in shard.run(|it, now| it.take_client_rates(now.since_start)).await? {
                *all.entry(id).or_default() += rate;
            }
        }
        Some(all)
    }
}
