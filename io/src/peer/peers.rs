//! `Peers`, the implementation of `Network`, and its options.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::ids::{ClusterId, DiskId};
use tokio::time::timeout;

use super::hub::{Hub, Openings};
use super::inbox::Inbound;
use super::link::Link;
use super::location::Location;
use super::options::Options;
use super::outbox::NotTaken;
use super::{
    CallError, Counters, Lane, Network, NotDelivered, Peer, PeerIdentity, Refusal, Runs, Sockets,
    Unknown, link, visitor,
};
use crate::sync::watch::Follower;

/// Maximum attempts to enqueue on a link. An idle link may close just after it is looked up.
const LOOKS_MAX: usize = 3;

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
        let pace = &options.pace;
        assert!(pace.alive_every * 2 <= pace.silence_max, "alive_every must be at most half of silence_max: {pace:?}");
        let (hub, inbound, openings) = Hub::new(sockets, options);
        let hub = Arc::new(hub);
        tokio::spawn(visitor::receive(hub.clone()));
        tokio::spawn(hub.clone().receive_datagrams());
        tokio::spawn(serve_links(hub.clone(), openings));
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

    /// Watches this node's peer identity, including its cluster once it has one.
    pub(crate) fn identity(&self) -> Follower<PeerIdentity> {
        self.hub.me.follow()
    }

    /// Watches for a permanent refusal: a peer's report that this data directory is stale or a
    /// copy.
    pub(crate) fn fenced(&self) -> Follower<Option<Refusal>> {
        self.hub.fenced.follow()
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
        self.hub.end_links();
    }

    /// Checks the message size, looks up the link to a peer and calls `push` on it.
    fn hand<T>(
        &self,
        to: SocketAddr,
        lane: Lane,
        message: &Bytes,
        hand: impl Fn(&Link) -> Result<T, NotTaken>,
    ) -> Result<(T, Arc<Link>), NotDelivered> {
        let (bytes, bytes_max) = (message.len(), lane.body_bytes_max());
        if bytes > bytes_max {
            return Err(NotDelivered::TooLong { bytes, bytes_max });
        }
        for _ in 0..LOOKS_MAX {
            let link = self.hub.link(to, lane.class())?;
            match hand(&link) {
                Ok(handed) => return Ok((handed, link)),
                Err(NotTaken::Full) => return Err(NotDelivered::Full),
                Err(NotTaken::Closed) => {}
            }
        }
        Err(NotDelivered::Closed)
    }
}

/// An outstanding request. Dropping the guard removes the request from the queue if it is still
/// unsent.
struct Asking {
    link: Arc<Link>,
    id: u64,
    over: bool,
}

impl Asking {
    fn give_up(&mut self) -> CallError {
        self.over = true;
        let known = self.link.calls.give_up(self.id);
        if matches!(known, CallError::NotDelivered(_)) {
            self.link.outbox.withdraw(self.id);
        }
        known
    }
}

impl Drop for Asking {
    fn drop(&mut self) {
        if !self.over {
            self.give_up();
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
        let to = self.hub.whereabouts(to.into());
        let ask = |link: &Link| link.ask(lane, request.clone(), to.disk);
        let asked = self.hand(to.address, lane, &request, ask);
        let asked = asked.map(|((id, told), link)| (Asking { link, id, over: false }, told));
        async move {
            let (mut asking, told) = asked?;
            match timeout(wait, told).await {
                Ok(outcome) => {
                    asking.over = true;
                    // The link holds the sender for as long as it exists.
                    outcome.unwrap_or(Err(Unknown::Broken.into()))
                }
                Err(_) => Err(asking.give_up()),
            }
        }
    }

    fn tell(&self, to: impl Into<Peer> + Send, lane: Lane, message: Bytes) {
        let to = self.hub.whereabouts(to.into());
        let tell = |link: &Link| link.tell(lane, message.clone(), to.disk);
        match self.hand(to.address, lane, &message, tell) {
            Ok(_) => {}
            Err(NotDelivered::Closed) => self.hub.counters.dropped_unreachable.more(),
            Err(_) => self.hub.counters.dropped_full.more(),
        }
    }

    fn datagram(&self, to: SocketAddr, message: Bytes) {
        self.hub.send_datagram(to, &message);
    }

    fn belong(&self, cluster: ClusterId) {
        self.hub.belong(cluster);
    }

    fn know(&self, runs: Runs) {
        self.hub.know(runs);
    }
}

/// Spawns a task for each new link, until the network closes.
async fn serve_links<S: Sockets>(hub: Arc<Hub<S>>, mut openings: Openings) {
    let mut stopped = hub.stop.follow();
    loop {
        let opened = tokio::select! {
            biased;
            _ = stopped.until(|stop| *stop) => return,
            opened = openings.recv() => opened,
        };
        match opened {
            Some(link) => {
                tokio::spawn(link::serve(hub.clone(), link));
            }
            None => return,
        }
    }
}
