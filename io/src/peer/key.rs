//! The shared cluster key, and the MACs that prove possession of it.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// MAC length in bytes.
pub(super) const MAC_BYTES: usize = 32;

/// The secret of a cluster. It is never printed.
#[derive(Clone)]
pub struct ClusterKey(Arc<[u8]>);

impl ClusterKey {
    /// Creates a key from a secret. Returns `None` if the secret is empty.
    #[must_use]
    pub fn new(secret: &[u8]) -> Option<Self> {
        (!secret.is_empty()).then(|| Self(secret.into()))
    }

    /// Returns the raw secret, for gossip, which computes its own MACs.
    pub(crate) fn secret(&self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }

    /// Computes HMAC-SHA-256 (RFC 2104) over the sender's role, the transcript and the new message.
    fn mac(&self, role: Role, transcript: &[u8], message: &[u8]) -> Hmac<Sha256> {
        let mut mac = <Hmac<Sha256> as KeyInit>::new_from_slice(&self.0)
            .expect("HMAC accepts keys of any length");
        // The role prevents an attacker without the key from reflecting a node's own messages.
        mac.update(&[role as u8]);
        mac.update(&(transcript.len() as u64).to_le_bytes());
        mac.update(transcript);
        mac.update(message);
        mac
    }

    pub(super) fn sign(&self, role: Role, transcript: &[u8], message: &[u8]) -> [u8; MAC_BYTES] {
        self.mac(role, transcript, message).finalize().into_bytes().into()
    }

    /// Verifies a MAC in constant time.
    pub(super) fn verify(&self, role: Role, transcript: &[u8], message: &[u8], tag: &[u8]) -> bool {
        self.mac(role, transcript, message).verify_slice(tag).is_ok()
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterKey")
    }
}

/// The side of a connection that sends a handshake message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Dialer = 1,
    Acceptor = 2,
}

impl Role {
    pub(super) fn other(self) -> Self {
        match self {
            Self::Dialer => Self::Acceptor,
            Self::Acceptor => Self::Dialer,
        }
    }
}
