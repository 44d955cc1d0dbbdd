//! The state shared by all connections of a node's peer network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use sprawl_core::ids::{ClusterId, DiskId};
use tokio::sync::{Semaphore, mpsc};

use super::answer::Datagram;
use super::counters::Counters;
use super::dice::Dice;
use super::handshake::Side;
use super::hello::NAME_BYTES_MAX;
use super::inbox::{Inbound, Inboxes};
use super::link::Link;
use super::location::Location;
use super::visitor::Visitors;
use super::{
    Class, ClusterKey, DATAGRAM_BYTES_MAX, NotDelivered, Options, Pace, Peer, PeerIdentity,
    Refusal, Runs, Sockets, lock,
};
use crate::sync::watch::Signal;

/// Maximum number of outbound connections.
const LINKS_MAX: usize = 4_096;
/// Maximum number of inbound connections.
const INBOUND_MAX: usize = 4_096;
/// Maximum number of inbound connections that are still in the handshake.
const GREETINGS_MAX: usize = 256;
/// Maximum number of remembered warnings about inbound connections. Each is logged once.
const COMPLAINTS_MAX: usize = 256;

/// New links that need a task. Bounded by [`LINKS_MAX`].
pub(super) type Openings = mpsc::UnboundedReceiver<Arc<Link>>;

/// The shared state of one node's peer network.
pub(super) struct Hub<S> {
    pub(super) sockets: S,
    pub(super) pace: Pace,
    /// Whether large frames are compressed.
    pub(super) packs: bool,
    pub(super) counters: Arc<Counters>,
    pub(super) dice: Dice,
    pub(super) inboxes: Inboxes,
    pub(super) visitors: Visitors,
    /// Set when the network closes.
    pub(super) stop: Signal<bool>,
    /// This node's identity. Outbound connections are re-established when it changes.
    pub(super) me: Signal<PeerIdentity>,
    /// Permits for inbound connections.
    pub(super) room: Arc<Semaphore>,
    /// Permits for inbound handshakes in progress.
    pub(super) greetings: Arc<Semaphore>,
    /// A copy of `me.cluster`, which is read for every inbound message.
    cluster: Mutex<Option<ClusterId>>,
    key: Option<ClusterKey>,
    versions: (u16, u16),
    /// The boots that are registered in the metadata.
    runs: Mutex<Arc<Runs>>,
    /// The new addresses of members that have moved and have not registered yet.
    relocated: Mutex<BTreeMap<DiskId, Location>>,
    /// Set when another node reports that this boot is stale or a copy.
    pub(super) fenced: Signal<Option<Refusal>>,
    links: Mutex<BTreeMap<(SocketAddr, Class), Arc<Link>>>,
    openings: mpsc::UnboundedSender<Arc<Link>>,
    complaints: Mutex<BTreeSet<(IpAddr, String)>>,
}

impl<S: Sockets> Hub<S> {
    pub(super) fn new(sockets: S, options: Options) -> (Self, Inbound, Openings) {
        let Options { disk, boot, run, mut name, address, cluster, .. } = options;
        let Options { key, entropy, pace, packs, versions, .. } = options;
        let dice = Dice::new(entropy);
        while name.len() > NAME_BYTES_MAX {
            name.pop();
        }
        let me = PeerIdentity { disk, boot, run, address, name, cluster };
        let (inboxes, inbound) = Inboxes::new();
        let (openings, opened) = mpsc::unbounded_channel();
        let hub = Self {
            sockets,
            pace,
            packs,
            counters: Arc::default(),
            dice,
            inboxes,
            visitors: Visitors::default(),
            stop: Signal::new(false),
            cluster: Mutex::new(me.cluster),
            me: Signal::new(me),
            room: Arc::new(Semaphore::new(INBOUND_MAX)),
            greetings: Arc::new(Semaphore::new(GREETINGS_MAX)),
            key,
            versions,
            runs: Mutex::default(),
            relocated: Mutex::default(),
            fenced: Signal::new(None),
            links: Mutex::default(),
            openings,
            complaints: Mutex::default(),
        };
        (hub, inbound, opened)
    }

    /// Returns this node's parameters for a handshake.
    pub(super) fn side(&self) -> Side<'_> {
        let (key, versions) = (self.key.as_ref(), self.versions);
        Side { me: self.me.follow().get(), key, versions, runs: self.runs(), dice: &self.dice }
    }

    /// Returns the boots that are registered in the metadata.
    pub(super) fn runs(&self) -> Arc<Runs> {
        lock(&self.runs).clone()
    }

    /// Replaces the registered boots, and closes connections from superseded or decommissioned
    /// ones.
    pub(super) fn know(&self, runs: Runs) {
        let runs = Arc::new(runs);
        *lock(&self.runs) = runs.clone();
        // A decommissioned node must reconnect, and is then limited to the lanes that it may still
        // use.
        let is_out = |peer: &PeerIdentity| runs.retired.contains(&peer.disk);
        self.visitors.dismiss(|peer| runs.judge(peer).is_err() || is_out(peer));
    }

    /// Resolves the current address of a peer.
    pub(super) fn whereabouts(&self, peer: Peer) -> Peer {
        let relocated = |disk| lock(&self.relocated).get(&disk).copied();
        let location = peer.disk.filter(|_| peer.moves).and_then(relocated);
        let runs = lock(&self.runs);
        let is_unregistered = |location: &Location| {
            runs.registered.get(&location.disk).is_none_or(|(boot, _)| *boot < location.boot)
        };
        match location.filter(is_unregistered) {
            Some(Location { address, .. }) => Peer { address, ..peer },
            None => runs.whereabouts(peer),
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

    /// Records a peer's refusal of this node, if the refusal is permanent.
    pub(super) fn fence(&self, refusal: Refusal) {
        if refusal.is_final() {
            self.fenced.set_where(Option::is_none, Some(refusal));
        }
    }

    pub(super) fn cluster(&self) -> Option<ClusterId> {
        *lock(&self.cluster)
    }

    /// Sets this node's cluster id.
    pub(super) fn belong(&self, cluster: ClusterId) {
        let mut mine = lock(&self.cluster);
        *mine = Some(cluster);
        let me = self.me.follow().get();
        self.me.set(PeerIdentity { cluster: *mine, ..me });
    }

    /// Returns the link for an address and class, creating it if necessary.
    pub(super) fn link(
        &self,
        address: SocketAddr,
        class: Class,
    ) -> Result<Arc<Link>, NotDelivered> {
        let mut links = lock(&self.links);
        if self.stop.follow().get() {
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
        self.openings.send(link.clone()).map_err(|_| NotDelivered::Closed)?;
        Ok(link)
    }

    /// Wakes the links to `address` from their backoff, because its node has just connected to this
    /// one.
    pub(super) fn comes(&self, address: SocketAddr) {
        let links = lock(&self.links);
        let own = links.range((address, Class::Raft)..).take_while(|((to, _), _)| *to == address);
        own.for_each(|(_, link)| link.comes());
    }

    /// Removes a link if its queue is empty. Returns whether it was removed.
    pub(super) fn retire(&self, link: &Link) -> bool {
        let mut links = lock(&self.links);
        let retired = link.outbox.close_if_empty();
        if retired {
            links.remove(&(link.address, link.class));
        }
        retired
    }

    /// Closes all links. Queued frames are not delivered.
    pub(super) fn end_links(&self) {
        let links = std::mem::take(&mut *lock(&self.links));
        links.values().for_each(|link| link.end());
    }

    /// Records a warning about an address. Returns whether it is new and should be logged.
    pub(super) fn complain(&self, about: IpAddr, what: &str) -> bool {
        let mut complaints = lock(&self.complaints);
        if complaints.len() >= COMPLAINTS_MAX {
            complaints.clear();
        }
        complaints.insert((about, what.to_owned()))
    }

    /// Forgets the warnings about an address after a successful handshake.
    pub(super) fn content(&self, with: IpAddr) {
        lock(&self.complaints).retain(|(about, _)| *about != with);
    }

    pub(super) fn send_datagram(&self, to: SocketAddr, message: &[u8]) {
        let fits = message.len() <= DATAGRAM_BYTES_MAX;
        if fits && self.sockets.send_datagram(to, message).is_ok() {
            self.counters.datagrams_sent.more();
        } else {
            self.counters.datagrams_dropped.more();
        }
    }

    /// Receives and delivers datagrams until the network closes.
    pub(super) async fn receive_datagrams(self: Arc<Self>) {
        let mut stopped = self.stop.follow();
        // One extra byte, to detect oversized datagrams.
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX + 1];
        loop {
            let received = tokio::select! {
                biased;
                _ = stopped.until(|stop| *stop) => return,
                received = self.sockets.receive_datagram(&mut buffer) => received,
            };
            // An error here concerns an earlier send, so ignore it.
            let Ok((length, from)) = received else { continue };
            self.counters.datagrams_received.more();
            let body = Bytes::copy_from_slice(&buffer[..length]);
            if length > DATAGRAM_BYTES_MAX
                || !self.inboxes.deliver_datagram(Datagram { from, body })
            {
                self.counters.datagrams_dropped.more();
            }
        }
    }
}
