//! The settings and limits that a server is started with.

use std::sync::Arc;
use std::time::Duration;

use crate::host::Host;

/// How many bytes the head of a request may have: request line and headers.
pub const HEAD_BYTES_MAX: usize = 64 << 10;
/// How many headers a request may have.
pub const HEADERS_MAX: usize = 100;

/// What the face of a node is started with.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The address that the node tells others, `host:port`.
    pub address: String,
    /// Random bytes, from which the ids are made that clients did not give.
    pub entropy: [u8; 32],
    /// Who reads the host's figures for `/metrics` and `/health`; nobody does in simulation.
    pub host: Option<Arc<dyn Host>>,
    /// How much is taken on.
    pub limits: Limits,
    /// Whether what the node keeps is gone when it ends.
    pub in_memory: bool,
}

/// How much the face takes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of a request's body.
    pub body_bytes_max: usize,
    /// Bytes of all bodies that are held at once. One client holds half of them at most; what is
    /// beyond is refused.
    pub bodies_bytes_max: usize,
    /// How long a body may take to arrive.
    pub body_wait_max: Duration,
    /// How long the head of a request may take, and so how long a connection may be idle.
    pub head_wait_max: Duration,
    /// How long a client may take nothing of its answer before the connection is cut.
    pub write_wait_max: Duration,
    /// Connections at once; the next one waits in the listener's queue.
    pub connections_max: usize,
    /// How long connections may take to end after the stop.
    pub drain_wait_max: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            body_bytes_max: 10 << 20,
            bodies_bytes_max: 256 << 20,
            body_wait_max: Duration::from_secs(30),
            head_wait_max: Duration::from_secs(30),
            write_wait_max: Duration::from_secs(30),
            connections_max: 10_000,
            drain_wait_max: Duration::from_secs(20),
        }
    }
}
