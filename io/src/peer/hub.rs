//! The state shared by all connections of a node's peer network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use sprawl_core::cluster::routes::{Route, RouteInput};
use sprawl_core::ids::{ClusterId, DiskId};
use sprawl_core::small_limits::Limit;
use tokio::sync::{Semaphore, mpsc};

use super::acceptor::InboundConnections;
use super::counters::Counters;
use super::dialer::Link;
use super::handshake::Handshaker;
use super::hello::NAME_BYTES_MAX;
use super::inbox::{Inbound, Inboxes};
use super::incoming::Datagram;
use super::location::Location;
use super::relay::RELAYED_MAX;
use super::rng::SharedRng;
use super::router::Relays;
use super::{
    Class, DATAGRAM_BYTES_MAX, KnownBoots, NotDelivered, Options, Peer, PeerIdentity, PeerTlsMode,
    Refusal, SecurityPolicy, Sockets, Timeouts, lock,
};
use crate::data_dir::BootHistory;
use crate::sync::watch::WatchSender;

/// Maximum number of outbound connections.
const LINKS_MAX: usize = 4_096;
/// Maximum number of inbound connections.
const INBOUND_MAX: usize = 4_096;
/// Maximum number of inbound connections that are still in the handshake.
// For the small values: a peer may open five connections at once.
const HANDSHAKES_MAX: Limit<usize> = Limit::new(256, "peer-handshakes", &[8, 16]);
/// Maximum number of remembered warnings about inbound connections. Each is logged once.
const LOGGED_WARNINGS_MAX: usize = 256;

/// New links that need a task. Bounded by [`LINKS_MAX`].
pub(super) type NewLinks = mpsc::UnboundedReceiver<Arc<Link>>;

/// The shared state of one node's peer network.
pub(super) struct Hub<S> {
    pub(super) sockets: S,
    pub(super) timeouts: Timeouts,
    /// Whether large frames are compressed.
    pub(super) compress: bool,
    pub(super) counters: Arc<Counters>,
    pub(super) rng: SharedRng,
    pub(super) inboxes: Inboxes,
    pub(super) connections: InboundConnections,
    /// Set when the network closes.
    pub(super) stop: WatchSender<bool>,
    /// This node's identity. Outbound connections are re-established when it changes.
    pub(super) me: WatchSender<PeerIdentity>,
    /// Permits for inbound connections.
    pub(super) connection_permits: Arc<Semaphore>,
    /// Permits for inbound handshakes in progress.
    pub(super) handshake_permits: Arc<Semaphore>,
    /// Permits for connections that this node relays.
    pub(super) relay_permits: Semaphore,
    /// The chosen routes. A link replaces its connection when its route changes.
    pub(super) relays: WatchSender<Relays>,
    /// The relays around congested links, for the classes that avoid congestion.
    pub(super) bypasses: WatchSender<Relays>,
    /// The links' reports to the router.
    pub(super) reports: mpsc::Sender<RouteInput>,
    /// A copy of `me.cluster`, which is read for every inbound message.
    cluster: Mutex<Option<ClusterId>>,
    pub(super) security: SecurityPolicy,
    versions: (u16, u16),
    history: BootHistory,
    /// The boots that are registered in the metadata.
    known_boots: Mutex<Arc<KnownBoots>>,
    /// The cluster of each peer that this node has dialed while its own metadata did not list it.
    /// Bounded by [`LINKS_MAX`].
    dialed_clusters: Mutex<BTreeMap<SocketAddr, ClusterId>>,
    /// The new addresses of members that have moved and have not registered yet.
    relocated: Mutex<BTreeMap<DiskId, Location>>,
    /// Set when another node reports that this node's data directory is stale or a copy.
    pub(super) fenced: WatchSender<Option<Refusal>>,
    links: Mutex<BTreeMap<(SocketAddr, Class), Arc<Link>>>,
    new_links: mpsc::UnboundedSender<Arc<Link>>,
    logged_warnings: Mutex<BTreeSet<(IpAddr, String)>>,
}

impl<S: Sockets> Hub<S> {
    pub(super) fn new(
        sockets: S,
        options: Options,
        reports: mpsc::Sender<RouteInput>,
    ) -> (Self, Inbound, NewLinks) {
        let Options { disk, boot, run, mut name, address, cluster, .. } = options;
        let Options { key, entropy, timeouts, compresses, versions, history, .. } = options;
        let rng = SharedRng::new(entropy);
        while name.len() > NAME_BYTES_MAX {
            name.pop();
        }
        let me = PeerIdentity { disk, boot, run, address, name, cluster };
        let (inboxes, inbound) = Inboxes::new();
        let (new_links, new_link_receiver) = mpsc::unbounded_channel();
        let security = SecurityPolicy::new(key, sockets.security());
        let hub = Self {
            sockets,
            timeouts,
            compress: compresses,
            counters: Arc::default(),
            rng,
            inboxes,
            connections: InboundConnections::default(),
            stop: WatchSender::new(false),
            cluster: Mutex::new(me.cluster),
            me: WatchSender::new(me),
            connection_permits: Arc::new(Semaphore::new(INBOUND_MAX)),
            handshake_permits: Arc::new(Semaphore::new(HANDSHAKES_MAX.get())),
            relay_permits: Semaphore::new(RELAYED_MAX),
            relays: WatchSender::new(Relays::default()),
            bypasses: WatchSender::new(Relays::default()),
            reports,
            security,
            versions,
            history,
            known_boots: Mutex::default(),
            dialed_clusters: Mutex::default(),
            relocated: Mutex::default(),
            fenced: WatchSender::new(None),
            links: Mutex::default(),
            new_links,
            logged_warnings: Mutex::default(),
        };
        (hub, inbound, new_link_receiver)
    }

    /// Returns this node's parameters for a handshake.
    pub(super) fn handshaker(&self) -> Handshaker<'_> {
        Handshaker {
            me: self.me.subscribe().get(),
            keys: self.security.keys(),
            requires_tls: self.security.tls_mode() == Some(PeerTlsMode::Required),
            versions: self.versions,
            known_boots: self.known_boots(),
            history: &self.history,
            rng: &self.rng,
        }
    }

    /// Returns the boots that are registered in the metadata.
    pub(super) fn known_boots(&self) -> Arc<KnownBoots> {
        lock(&self.known_boots).clone()
    }

    /// Replaces the registered boots, and closes connections from superseded or decommissioned
    /// ones.
    pub(super) fn set_known_boots(&self, known_boots: KnownBoots) {
        let known_boots = Arc::new(known_boots);
        *lock(&self.known_boots) = known_boots.clone();
        // A decommissioned node must reconnect, and is then limited to the lanes that it may still
        // use.
        let is_decommissioned = |peer: &PeerIdentity| known_boots.retired.contains(&peer.disk);
        self.connections
            .close_where(|peer| known_boots.check(peer).is_err() || is_decommissioned(peer));
    }

    /// Whether this node's metadata lacks the node itself, and so may lack other members too.
    pub(super) fn is_joining(&self) -> bool {
        let disk = self.me.subscribe().get().disk;
        let known = self.known_boots();
        !known.registered.contains_key(&disk) && !known.retired.contains(&disk)
    }

    /// Notes the peer that has completed a handshake at an address that this node has dialed.
    pub(super) fn on_dialed(&self, address: SocketAddr, peer: &PeerIdentity) {
        let is_joining = self.is_joining();
        let mut clusters = lock(&self.dialed_clusters);
        clusters.remove(&address);
        if let Some(cluster) = peer.cluster
            && is_joining
            && clusters.len() < LINKS_MAX
        {
            clusters.insert(address, cluster);
        }
    }

    /// Returns the cluster that this node has found at an address while joining.
    pub(super) fn cluster_at(&self, address: SocketAddr) -> Option<ClusterId> {
        lock(&self.dialed_clusters).get(&address).copied()
    }

    /// Resolves the current address of a peer.
    pub(super) fn resolve(&self, peer: Peer) -> Peer {
        let location = match peer.disk {
            Some(disk) if peer.moves => lock(&self.relocated).get(&disk).copied(),
            Some(_) | None => None,
        };
        let known_boots = lock(&self.known_boots);
        let is_unregistered = |location: &Location| {
            known_boots.registered.get(&location.disk).is_none_or(|(boot, _)| *boot < location.boot)
        };
        match location.filter(is_unregistered) {
            Some(Location { address, .. }) => Peer { address, ..peer },
            None => known_boots.resolve(peer),
        }
    }

    /// Sets or clears the address at which a member is reached until it has registered.
    pub(super) fn relocate(&self, disk: DiskId, to: Option<Location>) {
        let mut relocated = lock(&self.relocated);
        match to {
            Some(to) => relocated.insert(disk, to),
            None => relocated.remove(&disk),
        };
    }

    /// Returns the current route to an address.
    pub(super) fn route(&self, to: SocketAddr, class: Class) -> Route {
        let relay = |all: &WatchSender<Relays>| all.subscribe().get().get(&to).copied();
        let bypass = relay(&self.bypasses);
        let bypass = if class.avoids_congestion() { bypass } else { None };
        Route::new(to, relay(&self.relays).or(bypass))
    }

    /// Waits until `route` is no longer the one to use.
    pub(super) async fn wait_for_other_route(&self, route: Route, class: Class) {
        let mut relays = self.relays.subscribe();
        let mut bypasses = self.bypasses.subscribe();
        while self.route(route.to, class) == route {
            tokio::select! {
                biased;
                _ = relays.changed() => {}
                _ = bypasses.changed() => {}
            }
        }
    }

    /// Waits until a working connection over `route` should be replaced. A direct one gives way
    /// only to a relay that was measured to be faster.
    pub(super) async fn wait_for_better_route(&self, route: Route, class: Class) {
        if route.relay.is_some() {
            return self.wait_for_other_route(route, class).await;
        }
        let is_bypassed = |all: &Relays| class.avoids_congestion() && all.contains_key(&route.to);
        self.bypasses.subscribe().wait_for(is_bypassed).await;
    }

    /// Tells the router what became of a connection.
    pub(super) fn report(&self, report: RouteInput) {
        // See `REPORTS_MAX` for why a report may be lost.
        let _ = self.reports.try_send(report);
    }

    /// Records a peer's refusal of this node, if the refusal is permanent.
    pub(super) fn fence(&self, refusal: Refusal) {
        if refusal.is_final() {
            self.fenced.set_if(Option::is_none, Some(refusal));
        }
    }

    pub(super) fn cluster(&self) -> Option<ClusterId> {
        *lock(&self.cluster)
    }

    /// Sets this node's cluster id.
    pub(super) fn set_cluster(&self, cluster: ClusterId) {
        let mut mine = lock(&self.cluster);
        *mine = Some(cluster);
        let me = self.me.subscribe().get();
        self.me.set(PeerIdentity { cluster: *mine, ..me });
    }

    /// Returns the link for an address and class, creating it if necessary.
    pub(super) fn link(
        &self,
        address: SocketAddr,
        class: Class,
    ) -> Result<Arc<Link>, NotDelivered> {
        let mut links = lock(&self.links);
        if self.stop.subscribe().get() {
            return Err(NotDelivered::Closed);
        }
        if let Some(link) = links.get(&(address, class)) {
            return Ok(link.clone());
        }
        if links.len() >= LINKS_MAX {
            return Err(NotDelivered::Full);
        }
        let link = Arc::new(Link::new(address, class));
        links.insert((address, class), link.clone());
        // The receiver is gone if the network has just closed.
        self.new_links.send(link.clone()).map_err(|_| NotDelivered::Closed)?;
        Ok(link)
    }

    /// Wakes the links to `address` from their backoff, because its node has just connected to this
    /// one.
    pub(super) fn on_peer_connected(&self, address: SocketAddr) {
        let links = lock(&self.links);
        let own = links.range((address, Class::Raft)..).take_while(|((to, _), _)| *to == address);
        own.for_each(|(_, link)| link.on_peer_connected());
    }

    /// Removes a link if its queue is empty. Returns whether it was removed.
    pub(super) fn remove_if_idle(&self, link: &Link) -> bool {
        let mut links = lock(&self.links);
        let is_removed = link.outbox.close_if_empty();
        if is_removed {
            links.remove(&(link.address, link.class));
        }
        is_removed
    }

    /// Closes all links. Queued frames are not delivered.
    pub(super) fn close_links(&self) {
        let links = std::mem::take(&mut *lock(&self.links));
        links.values().for_each(|link| link.close());
    }

    /// Records a warning about an address. Returns whether it is new and should be logged.
    pub(super) fn should_warn(&self, about: IpAddr, what: &str) -> bool {
        let mut warnings = lock(&self.logged_warnings);
        if warnings.len() >= LOGGED_WARNINGS_MAX {
            warnings.clear();
        }
        warnings.insert((about, what.to_owned()))
    }

    /// Forgets the warnings about an address after a successful handshake.
    pub(super) fn clear_warnings(&self, address: IpAddr) {
        lock(&self.logged_warnings).retain(|(about, _)| *about != address);
    }

    pub(super) fn send_datagram(&self, to: SocketAddr, message: &[u8]) {
        let fits = message.len() <= DATAGRAM_BYTES_MAX;
        if fits && self.sockets.send_datagram(to, message).is_ok() {
            self.counters.datagrams_sent.increment();
        } else {
            self.counters.datagrams_dropped.increment();
        }
    }

    /// Receives and delivers datagrams until the network closes.
    pub(super) async fn receive_datagrams(self: Arc<Self>) {
        let mut stopped = self.stop.subscribe();
        // One extra byte, to detect oversized datagrams.
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX + 1];
        loop {
            let received = tokio::select! {
                biased;
                _ = stopped.wait_for(|stop| *stop) => return,
                received = self.sockets.receive_datagram(&mut buffer) => received,
            };
            // An error here concerns an earlier send, so ignore it.
            let Ok((length, from)) = received else { continue };
            self.counters.datagrams_received.increment();
            let body = Bytes::copy_from_slice(&buffer[..length]);
            if length > DATAGRAM_BYTES_MAX
                || !self.inboxes.deliver_datagram(Datagram { from, body })
            {
                self.counters.datagrams_dropped.increment();
            }
        }
    }
}
