//! Finds members that restarted at new addresses, and seeds that belong to another cluster.
//!
//! Nodes reach each other at the addresses in the metadata, and a new address gets there only
//! through a Raft leader. If a majority of the voters moves at once, no leader can be elected that
//! way. So nodes query their seeds for their identities, and use a member's new address until it
//! has registered (rule I6 in `docs/internals/design/`).
//!
//! A new address is used on two conditions: its boot is later than the registered one, and the
//! member's disk id does not respond at the old address. Without them, a copy of a data directory
//! would take the original's Raft traffic. Two loops run side by side: `search` collects the new
//! addresses, and `relocate` checks the old ones and redirects the traffic.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::bootstrap::SeedRequest;
use sprawl_core::cluster::metadata::{NODES_MAX, View};
use sprawl_core::ids::DiskId;
use sprawl_core::small_limits::Limit;
use sprawl_core::wire;
use tokio::time::sleep;

use crate::join::JoinRequest;
use crate::peer::{
    CallError, Lane, Location, Network, NotDelivered, PeerIdentity, Peers, Refusal, Sockets,
};
use crate::seeds::Seeds;
use crate::sync::watch::WatchSender;

/// The interval between discovery rounds while this node, or a member that it has found, is not
/// registered.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between discovery rounds once this node and all members that it has found are
/// registered.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// The timeout of one request, including the connection attempt.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of addresses queried in one round. The next round continues with the rest.
const ROUND_ADDRESSES_MAX: Limit<usize> = Limit::new(128, "discovery-round", &[2, 3]);

/// The response to `JoinRequest::Locate`.
#[derive(Debug, Serialize, Deserialize)]
struct LocateResponse {
    responder: Location,
    /// The addresses of other members that have moved. The requester queries them itself.
    moved: Vec<SocketAddr>,
}

/// The state that discovery shares with the rest of the node. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Discovery {
    me: Location,
    /// The newest metadata.
    pub(crate) view: Arc<RwLock<Arc<View>>>,
    /// Members that announced an address that is not in the metadata yet.
    moved: Arc<Mutex<BTreeMap<DiskId, Location>>>,
    /// Whether `moved` has entries.
    has_moved: WatchSender<bool>,
    /// The addresses of the members that responded recently, for gossip.
    pub(crate) contacts: WatchSender<Vec<SocketAddr>>,
    /// The seeds that have another cluster id or cluster key.
    pub(crate) foreign_seeds: WatchSender<BTreeSet<SocketAddr>>,
}

impl Discovery {
    pub(crate) fn new(me: Location, view: Arc<View>) -> Self {
        Self {
            me,
            view: Arc::new(RwLock::new(view)),
            moved: Arc::default(),
            has_moved: WatchSender::new(false),
            contacts: WatchSender::new(Vec::new()),
            foreign_seeds: WatchSender::new(BTreeSet::new()),
        }
    }

    /// Responds to a `Locate` request, and records the requester's address.
    pub(crate) fn on_locate(&self, from: &PeerIdentity) -> Bytes {
        // The handshake has refused nodes of other clusters.
        if from.cluster.is_some() {
            self.record_location(Location {
                disk: from.disk,
                boot: from.boot,
                address: from.address,
            });
        }
        let moved = self.moved().values().map(|location| location.address).collect();
        wire::encode(&LocateResponse { responder: self.me, moved }).into()
    }

    /// Runs for as long as it is polled. Start it only after the node has checked that it is not
    /// a copy of a running node: other members use the address that it announces.
    pub(crate) async fn run<S: Sockets>(&self, network: &Peers<S>, seeds: &Seeds) {
        tokio::join!(self.search(network, seeds), self.relocate(network));
    }

    fn view(&self) -> Arc<View> {
        self.view.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn moved(&self) -> MutexGuard<'_, BTreeMap<DiskId, Location>> {
        self.moved.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record_location(&self, location: Location) {
        if location.disk == self.me.disk || !location.is_new(&self.view()) {
            return;
        }
        let mut moved = self.moved();
        let known = moved.get(&location.disk);
        if known.map_or(moved.len() < NODES_MAX, |known| known.boot < location.boot) {
            moved.insert(location.disk, location);
            self.has_moved.set(true);
        }
    }

    /// Repeatedly queries the seeds, and the addresses that they return.
    async fn search<S: Sockets>(&self, network: &Peers<S>, seeds: &Seeds) {
        let mut hints = BTreeSet::new();
        let mut next = 0;
        let mut unresolved = Vec::new();
        loop {
            let resolved = seeds.resolve().await;
            if resolved.unresolved != unresolved {
                unresolved = resolved.unresolved;
                unresolved.iter().for_each(|seed| tracing::warn!(seed, "failed to resolve seed"));
            }
            let view = self.view();
            let mut targets = &resolved.all | &hints;
            targets.extend(self.moved().values().map(|location| location.address));
            // A request also announces its sender's address. So a node that has moved queries every
            // member, and not only the seeds.
            if self.me.is_new(&view) {
                let others = view.nodes.iter().filter(|(disk, _)| **disk != self.me.disk);
                targets.extend(others.map(|(_, node)| node.address));
            }
            targets.remove(&self.me.address);
            let count = targets.len().min(ROUND_ADDRESSES_MAX.get());
            let first = next % targets.len().max(1);
            next = first + count;
            let round: Vec<_> = targets.iter().copied().cycle().skip(first).take(count).collect();
            hints = self.locate(network, round, &resolved.all).await;

            let is_registered = self.view().nodes.has_registered(self.me.disk, self.me.boot);
            let is_idle = is_registered && hints.is_empty();
            sleep(if is_idle { IDLE_INTERVAL } else { SEARCH_INTERVAL }).await;
        }
    }

    /// Sends `Locate` to all `targets`. Returns the addresses of moved members that they report.
    async fn locate<S: Sockets>(
        &self,
        network: &Peers<S>,
        targets: Vec<SocketAddr>,
        seeds: &BTreeSet<SocketAddr>,
    ) -> BTreeSet<SocketAddr> {
        let request = Bytes::from(wire::encode(&JoinRequest::Locate));
        let mut calls = FuturesUnordered::new();
        for to in targets {
            let call = network.call(to, Lane::Join, request.clone(), REQUEST_TIMEOUT);
            calls.push(async move { (to, call.await) });
        }
        let mut hints = BTreeSet::new();
        let mut contacts = BTreeSet::new();
        // A round may not reach every seed, so the others keep their earlier result.
        let mut foreign = &self.foreign_seeds.subscribe().get() & seeds;
        while let Some((to, result)) = calls.next().await {
            let is_foreign = matches!(
                result,
                Err(CallError::NotDelivered(NotDelivered::Refused(
                    Refusal::OtherCluster(_) | Refusal::WrongKey
                )))
            );
            if is_foreign && seeds.contains(&to) {
                foreign.insert(to);
            } else {
                foreign.remove(&to);
            }
            self.foreign_seeds.set(foreign.clone());
            let response = result.ok().and_then(|body| wire::decode(&body).ok());
            if let Some(LocateResponse { responder, moved }) = response {
                self.record_location(responder);
                contacts.insert(responder.address);
                hints.extend(moved.into_iter().take(NODES_MAX.saturating_sub(hints.len())));
            }
        }
        contacts.remove(&self.me.address);
        self.contacts.set(contacts.into_iter().collect());
        hints
    }

    /// Redirects traffic to the new address of each moved member that no longer responds at its
    /// registered address. The check repeats until the member has registered, so traffic returns to
    /// a reachable original if the node at the new address is only a copy of its data directory.
    async fn relocate<S: Sockets>(&self, network: &Peers<S>) {
        loop {
            self.has_moved.subscribe().wait_for(|has_moved| *has_moved).await;
            let view = self.view();
            let moved: Vec<Location> = self.moved().values().copied().collect();
            let checks = moved.iter().map(|location| self.has_left(network, &view, *location));
            let results = join_all(checks).await;
            for (location, has_left) in moved.into_iter().zip(results) {
                let mut moved = self.moved();
                if !has_left && moved.get(&location.disk) == Some(&location) {
                    moved.remove(&location.disk);
                }
                self.has_moved.set(!moved.is_empty());
                network.relocate(location.disk, has_left.then_some(location));
            }
            sleep(SEARCH_INTERVAL).await;
        }
    }

    async fn has_left<S: Sockets>(&self, network: &Peers<S>, view: &View, to: Location) -> bool {
        if !to.is_new(view) {
            return false;
        }
        let Some(registered) = view.nodes.get(&to.disk) else { return true };
        let request = wire::encode(&JoinRequest::Seed(SeedRequest { disk: self.me.disk })).into();
        let original = (registered.address, to.disk);
        network.call(original, Lane::Join, request, REQUEST_TIMEOUT).await.is_err()
    }
}
