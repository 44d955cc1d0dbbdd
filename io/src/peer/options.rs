//! Settings and timeouts of connections between nodes.

use std::net::SocketAddr;
use std::time::Duration;

use sprawl_core::ids::{Boot, ClusterId, DiskId};

use super::{ClusterKey, VERSIONS};

/// How long the network waits for what.
#[derive(Clone, Debug)]
pub struct Pace {
    /// How long connecting and shaking hands may take, together.
    pub connect_max: Duration,
    /// After how long without a frame a sign of life is sent.
    pub alive_every: Duration,
    /// After how long without a byte a connection is cut.
    pub silence_max: Duration,
    /// After how long without a message a connection is closed: within once and twice this.
    pub idle_max: Duration,
    /// How long to wait after the first failure to connect; it doubles with each further one.
    pub retry_delay_min: Duration,
    /// How long to wait at most.
    pub retry_delay_max: Duration,
}

impl Default for Pace {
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

/// What a network is started with.
#[derive(Clone, Debug)]
pub struct Options {
    /// The node's data directory.
    pub disk: DiskId,
    /// This run of the node.
    pub boot: Boot,
    /// A random number of the run, by which a copied directory under the same boot is told apart.
    pub run: u64,
    /// What people call it.
    pub name: String,
    /// Where others reach it.
    pub address: SocketAddr,
    /// The cluster that it belongs to, as far as it knows.
    pub cluster: Option<ClusterId>,
    /// The secret of the cluster; without one anybody who reaches the port may say anything.
    pub key: Option<ClusterKey>,
    /// Where nonces and jitter come from.
    pub entropy: [u8; 32],
    /// How long it waits for what.
    pub pace: Pace,
    /// Whether it compresses what is long: for links that are narrow, or cost by the byte.
    pub packs: bool,
    /// The oldest and the newest version of the protocol that it speaks.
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
            name: String::new(),
            address,
            cluster: None,
            key: None,
            entropy,
            pace: Pace::default(),
            packs: false,
            versions: VERSIONS,
        }
    }
}
