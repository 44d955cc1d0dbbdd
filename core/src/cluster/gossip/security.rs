//! The settings that decide whether gossip is encrypted, and under which keys.

use std::fmt;

use bytes::Bytes;

/// The steps of moving a cluster to TLS between nodes. Nodes in neighbouring steps work together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PeerTlsMode {
    /// Accepts TLS and plain connections, and dials plain ones.
    Accept,
    /// Accepts TLS and plain connections, and dials TLS.
    Prefer,
    /// Accepts and dials only TLS, and drops unencrypted gossip.
    Required,
}

impl PeerTlsMode {
    /// Whether outbound connections use TLS.
    #[must_use]
    pub fn dials_tls(self) -> bool {
        match self {
            Self::Accept => false,
            Self::Prefer | Self::Required => true,
        }
    }
}

/// The security settings of gossip. They replace the key that the machine was created with.
#[derive(Clone, Hash)]
pub struct GossipSecurity {
    /// The accepted cluster keys; the first is used for sending. `None` stands for no key, and so
    /// does an empty list.
    pub keys: Vec<Option<Bytes>>,
    /// The TLS mode of the node's connections, if it has a certificate.
    pub tls: Option<PeerTlsMode>,
    /// The start of every nonce. It must be random, and differ between boots.
    pub nonce_prefix: [u8; 16],
}

impl fmt::Debug for GossipSecurity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GossipSecurity")
            .field("keys", &self.keys.len())
            .field("tls", &self.tls)
            .finish_non_exhaustive()
    }
}
