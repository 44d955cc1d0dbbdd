//! The peer network between nodes: requests with responses, one-way messages and datagrams.
//!
//! [`Network`] is the interface that the rest of the node uses. [`Peers`] implements it over
//! [`Sockets`], which come from the operating system in production ([`tcp`]) and are simulated in
//! the simulator. Framing, handshakes, queues and backoff are thus the same code in both.
//!
//! One port carries TCP and UDP. Each kind of traffic has a lane (`lane.rs`), and a node keeps one
//! connection for each peer and class of lanes, so bulk traffic never delays urgent traffic. The
//! transport never resends a message.
//!
//! A connection starts with a handshake (`handshake.rs`, `hello.rs`), which rejects stale and
//! copied nodes (`boots.rs`). After that it carries frames (`frame.rs`).

use std::future::Future;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::ids::{ClusterId, DiskId};

mod acceptor;
mod boots;
mod calls;
mod counters;
mod dialer;
mod drain;
pub mod frame;
mod framed;
mod handshake;
mod hello;
mod hub;
mod inbox;
mod incoming;
mod key;
#[cfg(not(madsim))]
pub mod key_file;
mod key_ring;
mod lane;
mod location;
mod options;
mod outbox;
mod peers;
mod relay;
mod rng;
mod router;
mod security;
mod sockets;
#[cfg(not(madsim))]
pub mod tcp;
#[cfg(not(madsim))]
pub mod tls;

pub use boots::KnownBoots;
pub use counters::{Counter, Counters};
pub use hello::{PeerIdentity, Refusal, receive_dialer};
pub use inbox::Inbound;
pub use incoming::{Datagram, Incoming, Responder};
pub use key::ClusterKey;
pub use key_ring::{CLUSTER_KEYS_MAX, Fingerprint, KeyRing, KeyRingError, NO_KEY, key_file_lines};
pub use lane::{Class, Lane};
pub(crate) use location::Location;
pub use options::{Options, Timeouts};
pub use peers::Peers;
pub(crate) use router::RouterLink;
pub(crate) use security::SecurityPolicy;
pub use security::{
    ChannelBinding, PeerSecurity, PeerStream, PeerTls, SecurityCounters, TlsHandshake,
};
pub use sockets::{Halves, Sockets};
pub use sprawl_core::cluster::gossip::PeerTlsMode;

/// Maximum datagram size in bytes, chosen to fit in one packet on common networks.
pub const DATAGRAM_BYTES_MAX: usize = 1_400;
/// The oldest and newest peer protocol versions that this build supports.
pub const VERSIONS: (u16, u16) = (3, 3);

/// The destination of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The address that the peer listens on.
    pub address: SocketAddr,
    /// The required disk id, or `None` to accept any node at the address. Messages tied to an
    /// identity, such as votes, must set it: after a disk replacement, a different node listens at
    /// the old address.
    pub disk: Option<DiskId>,
    /// If set, the message goes to the node's currently registered address, and `address` is only a
    /// fallback. Otherwise it goes to exactly `address`.
    pub moves: bool,
}

impl From<SocketAddr> for Peer {
    fn from(address: SocketAddr) -> Self {
        Self { address, disk: None, moves: false }
    }
}

impl From<(SocketAddr, DiskId)> for Peer {
    fn from((address, disk): (SocketAddr, DiskId)) -> Self {
        Self { address, disk: Some(disk), moves: false }
    }
}

/// The interface for sending to other nodes. Clones share the same network.
pub trait Network: Clone + Send + Sync + 'static {
    /// Sends a request, and waits up to `wait` for the response.
    ///
    /// The request is enqueued on its lane before this returns, regardless of when the future is
    /// polled. Without a connection, it waits for one connection attempt. Dropping the future
    /// abandons the response.
    ///
    /// # Errors
    ///
    /// [`CallError`] distinguishes requests that certainly did not arrive from those that may have.
    fn call(
        &self,
        to: impl Into<Peer> + Send,
        lane: Lane,
        request: Bytes,
        wait: Duration,
    ) -> impl Future<Output = Result<Bytes, CallError>> + Send + 'static;

    /// Sends a one-way message: at most once, and in order within its lane.
    ///
    /// The message is dropped and counted if the peer's queue is full or a connection attempt
    /// fails. Until an attempt is made it stays queued, so it may arrive late.
    fn tell(&self, to: impl Into<Peer> + Send, lane: Lane, message: Bytes);

    /// Sends a datagram, which may be lost, duplicated or reordered. A datagram longer than
    /// [`DATAGRAM_BYTES_MAX`] is dropped and counted.
    fn datagram(&self, to: SocketAddr, message: Bytes);

    /// Sets this node's cluster id. Connections are re-established so that peers learn it. Calls in
    /// flight on them end with an unknown outcome.
    fn belong(&self, cluster: ClusterId);

    /// Sets the boots that are registered in the metadata. Connections from superseded boots are
    /// closed, and new ones are rejected.
    fn know(&self, runs: KnownBoots);
}

/// The reason why a call returned no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request did not arrive, and never will.
    #[error("not delivered: {0}")]
    NotDelivered(#[from] NotDelivered),
    /// The request may have arrived and taken effect.
    #[error("outcome unknown: {0}")]
    Unknown(#[from] Unknown),
}

/// The reason why a request certainly did not arrive.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotDelivered {
    /// The connection attempt failed.
    #[error("cannot connect: {0}")]
    Unreachable(String),
    /// The call timed out before the request was sent.
    #[error("timed out before the request could be sent")]
    Expired,
    /// One of the two nodes rejected the handshake.
    #[error("{0}")]
    Refused(Refusal),
    /// A different node listens at the address.
    #[error("a different node ({0}) listens at this address")]
    OtherNode(DiskId),
    /// The lane is for cluster members only. Either one of the nodes has no cluster, or this boot
    /// is unregistered and another boot of its directory is connected.
    #[error("the lane is restricted to registered members of the same cluster")]
    Outsider,
    /// The peer has no receiver for this lane.
    #[error("the peer has no receiver for this lane")]
    NobodyListens,
    /// The peer's send queue is full, or there are too many peers.
    #[error("the send queue for this peer is full")]
    Full,
    /// The body exceeds the lane's frame size limit.
    #[error("message of {bytes} bytes exceeds the lane's limit of {bytes_max}")]
    TooLong {
        /// The size of the body.
        bytes: usize,
        /// The lane's limit.
        bytes_max: usize,
    },
    /// This node is shutting down.
    #[error("this node is shutting down")]
    Closed,
}

/// The reason why the outcome of a request is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unknown {
    /// No response arrived in time.
    #[error("timed out waiting for the response")]
    TimedOut,
    /// The connection broke after the request was sent.
    #[error("the connection was lost")]
    Broken,
    /// The handler dropped the request without responding, or the response was too long.
    #[error("the peer dropped the request without responding")]
    Unanswered,
}

/// Locks a mutex, ignoring poisoning. No holder leaves the data half updated.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
