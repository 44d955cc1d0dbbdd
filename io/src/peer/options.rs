//! Settings and timeouts of connections between nodes.

use std::net::SocketAddr;
use std::time::Duration;

use sprawl_core::cluster::boot_history::BootHistory;
use sprawl_core::ids::{Boot, ClusterId, DiskId};

use super::{ClusterKey, VERSIONS};

/// The timeouts and intervals of the peer network.
#[derive(Clone, Debug)]
pub struct Timeouts {
    /// Timeout for connecting and the handshake together.
    pub connect_max: Duration,
    /// A keepalive is sent after this long without an outgoing frame.
    pub alive_every: Duration,
    /// A connection is closed after this long without receiving a byte.
    pub silence_max: Duration,
    /// The idle timeout. A connection that carries only keepalives is closed after one to two times
    /// this duration.
    pub idle_max: Duration,
    /// The backoff after the first failed connection attempt. It doubles with each further failure.
    pub retry_delay_min: Duration,
    /// The maximum backoff.
    pub retry_delay_max: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            connect_max: Duration::from_secs(2),
            alive_every: Duration::from_secs(1),
            silence_max: Duration::from_secs(3),
            idle_max: Duration::from_secs(120),
            retry_delay_min: Duration::from_millis(50),
            retry_delay_max: Duration::from_secs(1),
        }
    }
}

/// The options of the peer network.
#[derive(Clone, Debug)]
pub struct Options {
    /// The id of the node's data directory.
    pub disk: DiskId,
    /// The node's boot number.
    pub boot: Boot,
    /// A random id of this boot, which distinguishes it from a copied directory with the same boot
    /// number.
    pub run: u64,
    /// The earlier boots that the node remembers.
    pub history: BootHistory,
    /// The node name.
    pub name: String,
    /// The node's advertised address.
    pub address: SocketAddr,
    /// The node's cluster, if known.
    pub cluster: Option<ClusterId>,
    /// The cluster key. Without one, anyone who can reach the port can send any message.
    pub key: Option<ClusterKey>,
    /// The seed for nonces and jitter.
    pub entropy: [u8; 32],
    /// Timeouts and intervals.
    pub timeouts: Timeouts,
    /// Whether to compress large frames. Useful on slow or metered links.
    pub compresses: bool,
    /// The oldest and newest supported protocol versions.
    pub versions: (u16, u16),
}

impl Options {
    /// The options of a node that belongs to no cluster and has no key.
    #[must_use]
    pub fn new(node: (DiskId, Boot), address: SocketAddr, entropy: [u8; 32]) -> Self {
        Self {
            disk: node.0,
            boot: node.1,
            run: entropy.iter().fold(0, |run: u64, byte| run.rotate_left(5) ^ u64::from(*byte)),
            history: BootHistory::default(),
            name: String::new(),
            address,
            cluster: None,
            key: None,
            entropy,
            timeouts: Timeouts::default(),
            compresses: false,
            versions: VERSIONS,
        }
    }
}
