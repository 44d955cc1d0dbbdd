//! `Peers`, the implementation of `Network`, and its options.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::cluster::gossip::PeerLatency;
use sprawl_core::cluster::routes::RouteInput;
use sprawl_core::ids::{ClusterId, DiskId};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::dialer::Link;
use super::hub::{Hub, NewLinks};
use super::inbox::Inbound;
use super::location::Location;
use super::options::Options;
use super::outbox::PushError;
use super::{
    CallError, Counters, KnownBoots, Lane, Network, NotDelivered, Peer, PeerIdentity, Refusal,
    RouterLink, SecurityPolicy, Sockets, Unknown, acceptor, dialer, router,
};
use crate::sync::watch::WatchReceiver;

/// Maximum attempts to enqueue on a link. An idle link may close just after it is looked up.
const ENQUEUE_ATTEMPTS_MAX: usize = 3;

/// A [`Network`] over a [`Sockets`] implementation. Clones share the same network.
pub struct Peers<S> {
    hub: Arc<Hub<S>>,
}

impl<S> Clone for Peers<S> {
    fn clone(&self) -> Self {
        Self { hub: self.hub.clone() }
    }
}

impl<S: Sockets> Peers<S> {
    /// Starts the network on the current runtime, and returns it with its receivers. It runs until
    /// [`close`](Self::close) is called.
    ///
    /// # Panics
    ///
    /// If `alive_every` is more than half of `silence_max`.
    #[must_use]
    pub fn start(sockets: S, options: Options) -> (Self, Inbound) {
        let timeouts = &options.timeouts;
        assert!(
            timeouts.alive_every * 2 <= timeouts.silence_max,
            "alive_every must be at most half of silence_max: {timeouts:?}"
        );
        let (reporter, reports) = mpsc::channel(router::REPORTS_MAX.get());
        let (hub, inbound, new_links) = Hub::new(sockets, options, reporter);
        let hub = Arc::new(hub);
        tokio::spawn(acceptor::accept_loop(hub.clone()));
        tokio::spawn(hub.clone().receive_datagrams());
        tokio::spawn(serve_links(hub.clone(), new_links));
        tokio::spawn(router::run(hub.clone(), reports));
        (Self { hub }, inbound)
    }

    /// The local listening address.
    #[must_use]
    pub fn local(&self) -> SocketAddr {
        self.hub.sockets.local()
    }

    /// The network's counters.
    #[must_use]
    pub fn counters(&self) -> &Arc<Counters> {
        &self.hub.counters
    }

    /// Returns the peers whose direct link is broken, each with the member that relays to it.
    #[must_use]
    pub fn broken_links(&self) -> BTreeMap<SocketAddr, SocketAddr> {
        BTreeMap::clone(&self.hub.relays.subscribe().get())
    }

    /// Reports the latency of the direct links, so that congested ones may be bypassed.
    pub fn report_latencies(&self, all: BTreeMap<SocketAddr, PeerLatency>) {
        self.hub.report(RouteInput::Latencies(all));
    }

    pub(crate) fn router(&self) -> RouterLink {
        let relays = self.hub.relays.subscribe();
        let bypasses = self.hub.bypasses.subscribe();
        RouterLink { relays, bypasses, reports: self.hub.reports.clone() }
    }

    /// Watches this node's peer identity, including its cluster once it has one.
    pub(crate) fn identity(&self) -> WatchReceiver<PeerIdentity> {
        self.hub.me.subscribe()
    }

    /// The cluster keys and TLS mode.
    pub(crate) fn security(&self) -> &SecurityPolicy {
        &self.hub.security
    }

    /// Returns random bytes that differ between boots, for the nonces of encrypted gossip.
    pub(crate) fn nonce_prefix(&self) -> [u8; 16] {
        *self.hub.rng.nonce().first_chunk().expect("a handshake nonce has 32 bytes")
    }

    /// Watches for a permanent refusal: a peer's report that this data directory is stale or a
    /// copy.
    pub(crate) fn fenced(&self) -> WatchReceiver<Option<Refusal>> {
        self.hub.fenced.subscribe()
    }

    /// Sets or clears the address at which a member is reached until it has registered. It applies
    /// to peers with [`Peer::moves`].
    pub(crate) fn relocate(&self, disk: DiskId, to: Option<Location>) {
        self.hub.relocate(disk, to);
    }

    /// Closes the network. Nothing more is sent or received, and requests in flight end with an
    /// unknown outcome.
    pub fn close(&self) {
        self.hub.stop.set(true);
        self.hub.close_links();
    }

    /// Checks the message size, looks up the link to a peer and calls `push` on it.
    fn enqueue<T>(
        &self,
        to: SocketAddr,
        lane: Lane,
        message: &Bytes,
        push: impl Fn(&Link) -> Result<T, PushError>,
    ) -> Result<(T, Arc<Link>), NotDelivered> {
        let bytes = message.len();
        let bytes_max = lane.body_bytes_max();
        if bytes > bytes_max {
            return Err(NotDelivered::TooLong { bytes, bytes_max });
        }
        for _ in 0..ENQUEUE_ATTEMPTS_MAX {
            let link = self.hub.link(to, lane.class())?;
            match push(&link) {
                Ok(pushed) => return Ok((pushed, link)),
                Err(PushError::Full) => return Err(NotDelivered::Full),
                Err(PushError::Closed) => {}
            }
        }
        Err(NotDelivered::Closed)
    }
}

/// An outstanding request. Dropping the guard removes the request from the queue if it is still
/// unsent.
struct CallGuard {
    link: Arc<Link>,
    id: u64,
    is_finished: bool,
}

impl CallGuard {
    fn cancel(&mut self) -> CallError {
        self.is_finished = true;
        let error = self.link.calls.cancel(self.id);
        if matches!(error, CallError::NotDelivered(_)) {
            self.link.outbox.withdraw(self.id);
        }
        error
    }
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        if !self.is_finished {
            self.cancel();
        }
    }
}

impl<S: Sockets> Network for Peers<S> {
    fn call(
        &self,
        to: impl Into<Peer> + Send,
        lane: Lane,
        request: Bytes,
        wait: Duration,
    ) -> impl Future<Output = Result<Bytes, CallError>> + Send + 'static {
        let to = self.hub.resolve(to.into());
        let push = |link: &Link| link.enqueue_request(lane, request.clone(), to.disk);
        let enqueued = self.enqueue(to.address, lane, &request, push);
        let enqueued = enqueued
            .map(|((id, receiver), link)| (CallGuard { link, id, is_finished: false }, receiver));
        async move {
            let (mut guard, receiver) = enqueued?;
            match timeout(wait, receiver).await {
                Ok(outcome) => {
                    guard.is_finished = true;
                    // The link holds the sender for as long as it exists.
                    outcome.unwrap_or(Err(Unknown::Broken.into()))
                }
                Err(_) => Err(guard.cancel()),
            }
        }
    }

    fn tell(&self, to: impl Into<Peer> + Send, lane: Lane, message: Bytes) {
        let to = self.hub.resolve(to.into());
        let push = |link: &Link| link.enqueue_message(lane, message.clone(), to.disk);
        match self.enqueue(to.address, lane, &message, push) {
            Ok(_) => {}
            Err(NotDelivered::Closed) => self.hub.counters.dropped_unreachable.increment(),
            Err(_) => self.hub.counters.dropped_full.increment(),
        }
    }

    fn datagram(&self, to: SocketAddr, message: Bytes) {
        self.hub.send_datagram(to, &message);
    }

    fn belong(&self, cluster: ClusterId) {
        self.hub.set_cluster(cluster);
    }

    fn know(&self, runs: KnownBoots) {
        self.hub.set_known_boots(runs);
    }
}

/// Spawns a task for each new link, until the network closes.
async fn serve_links<S: Sockets>(hub: Arc<Hub<S>>, mut new_links: NewLinks) {
    let mut stopped = hub.stop.subscribe();
    loop {
        let opened = tokio::select! {
            biased;
            _ = stopped.wait_for(|stop| *stop) => return,
            opened = new_links.recv() => opened,
        };
        match opened {
            Some(link) => {
                tokio::spawn(dialer::serve(hub.clone(), link));
            }
            None => return,
        }
    }
}
