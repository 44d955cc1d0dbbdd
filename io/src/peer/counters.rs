//! Traffic and error counters of the peer network.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use sprawl_core::ids::DiskId;
use sprawl_core::small_limits::Limit;

use super::lock;

/// The number of peers at which the byte counts of those without a connection are dropped.
const PEERS_MAX: Limit<usize> = Limit::new(4_096, "counted-peers", &[2, 4]);

macro_rules! counters {
    ($($(#[doc = $doc:literal])* $field:ident),* $(,)?) => {
        /// The counters of one network since its start. `outbound` and `inbound` are gauges.
        #[derive(Debug, Default)]
        pub struct Counters {
            $($(#[doc = $doc])* pub $field: Counter,)*
            peers: Mutex<BTreeMap<DiskId, Arc<PeerBytes>>>,
        }

        impl Counters {
            /// Returns the name, description and value of each counter.
            pub fn each(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
                [$((stringify!($field), concat!($($doc),*), self.$field.get())),*].into_iter()
            }
        }
    };
}

counters! {
    /// Open outbound connections.
    outbound,
    /// Open inbound connections.
    inbound,
    /// Failed connection attempts.
    connect_failures,
    /// Established connections that broke.
    broken,
    /// Connections closed by the read timeout.
    silent,
    /// Handshakes that either side rejected.
    refused,
    /// Connections closed for a protocol error: a bad handshake, frame or checksum.
    nonsense,
    /// Connections rejected because of the connection limit.
    turned_away,
    /// Connections replaced by a newer one from the same node.
    replaced,
    /// Bytes of frames written.
    bytes_sent,
    /// Bytes read.
    bytes_received,
    /// Frames written.
    frames_sent,
    /// Frames read.
    frames_received,
    /// Socket write calls made to send frames. One call may carry several frames.
    writes,
    /// Messages dropped because the peer's queue was full.
    dropped_full,
    /// Messages dropped because the peer was unreachable, or a different node had its address.
    dropped_unreachable,
    /// Messages and requests declined because their lane is for members only or has no receiver.
    declined,
    /// Responses dropped because the connection was closed or its queue was full.
    answers_dropped,
    /// Forwarded client requests, their responses, and replication frames that failed to decode.
    not_understood,
    /// Bytes passed on between two other nodes, whose direct link is broken or congested.
    bytes_relayed,
    /// Requests to relay a connection that were not between members, or exceeded the limit.
    relays_declined,
    /// Datagrams sent.
    datagrams_sent,
    /// Datagrams received.
    datagrams_received,
    /// Datagrams dropped because they were too long, or the system or receiver did not accept them.
    datagrams_dropped,
}

/// The bytes of frames exchanged with one peer, over all connections.
#[derive(Debug, Default)]
pub(super) struct PeerBytes {
    pub(super) sent: Counter,
    pub(super) received: Counter,
}

impl Counters {
    /// Returns the bytes sent to and received from each peer.
    #[must_use]
    pub fn bytes_by_peer(&self) -> BTreeMap<DiskId, (u64, u64)> {
        let peers = lock(&self.peers);
        peers
            .iter()
            .map(|(disk, bytes)| (*disk, (bytes.sent.get(), bytes.received.get())))
            .collect()
    }

    /// Returns the byte counts for a new connection with `peer`.
    pub(super) fn of_peer(&self, peer: DiskId) -> Arc<PeerBytes> {
        let mut peers = lock(&self.peers);
        if PEERS_MAX.is_reached(peers.len()) {
            peers.retain(|_, bytes| Arc::strong_count(bytes) > 1);
        }
        peers.entry(peer).or_default().clone()
    }
}

/// An atomic counter.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Returns the current value.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn add(&self, count: usize) {
        self.0.fetch_add(count as u64, Ordering::Relaxed);
    }

    pub(crate) fn increment(&self) {
        self.add(1);
    }

    /// Increments the counter until the returned guard is dropped.
    pub(super) fn increment_scoped(&self) -> CounterGuard<'_> {
        self.increment();
        CounterGuard(self)
    }
}

/// Decrements its counter on drop.
pub(super) struct CounterGuard<'a>(&'a Counter);

impl Drop for CounterGuard<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}
