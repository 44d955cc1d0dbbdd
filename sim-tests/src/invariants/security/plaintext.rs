//! NothingStoredInClear and NothingSentInClear: what must be encrypted has the encrypted form, and
//! does not contain the canary.

use std::collections::BTreeMap;

use sprawl_core::cipher::{NONCE_BYTES, TAG_BYTES};

use crate::invariants::Findings;

/// A word in the zone names, and in the topics, roles, tokens and messages of the security clients.
pub(crate) const CANARY: &str = "canary";
/// The second byte of an encrypted gossip datagram. The nonce follows it.
const ENCRYPTED_GOSSIP: u8 = 2;

fn has_canary(bytes: &[u8]) -> bool {
    bytes.windows(CANARY.len()).any(|window| window == CANARY.as_bytes())
}

/// Checks bytes that a node with a root key stores. `has_valid_form` says whether they are
/// encrypted, or of a kind that holds no data.
pub(crate) fn check_stored(what: &str, bytes: &[u8], has_valid_form: bool, findings: &Findings) {
    if !has_valid_form || has_canary(bytes) {
        findings.violated("NothingStoredInClear", format!("{what} is stored unencrypted"));
    }
}

/// Checks bytes that a machine writes to a connection that must use TLS.
pub(crate) fn check_sent(machine: usize, bytes: &[u8], findings: &Findings) {
    if has_canary(bytes) {
        let detail = format!("machine {machine} wrote plaintext to a connection");
        findings.violated("NothingSentInClear", detail);
    }
}

/// The nonce and tag of every encrypted gossip datagram.
#[derive(Default)]
pub(crate) struct GossipNonces(BTreeMap<[u8; NONCE_BYTES], [u8; TAG_BYTES]>);

impl GossipNonces {
    /// Checks a datagram that must be encrypted. A reused nonce would reveal its plaintext too.
    pub(crate) fn on_datagram(&mut self, machine: usize, bytes: &[u8], findings: &Findings) {
        let parts = match bytes {
            [_, ENCRYPTED_GOSSIP, rest @ ..] => rest.first_chunk().zip(rest.last_chunk()),
            _ => None,
        };
        let wrong = match parts {
            Some(_) if has_canary(bytes) => "unencrypted gossip",
            None => "unencrypted gossip",
            Some((nonce, tag)) if self.0.entry(*nonce).or_insert(*tag) != tag => "a reused nonce",
            Some(_) => return,
        };
        findings.violated("NothingSentInClear", format!("machine {machine} sent {wrong}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    #[test]
    fn stored_bytes_need_the_encrypted_form_and_no_canary() {
        let stored = |bytes: &[u8], is_encrypted| {
            violations_of(|findings| check_stored("an entry", bytes, is_encrypted, findings))
        };
        assert_eq!(stored(b"noise", true), HOLDS);
        assert_eq!(
            [stored(b"noise", false), stored(b"a canary.", true)],
            [["NothingStoredInClear"]; 2]
        );
    }

    #[test]
    fn gossip_is_encrypted_under_fresh_nonces() {
        let datagram =
            |form, nonce, tag| [&[1, form][..], &[nonce; NONCE_BYTES], &[tag; TAG_BYTES]].concat();
        let after_first = |second: Vec<u8>| {
            let mut nonces = GossipNonces::default();
            violations_of(|findings| {
                nonces.on_datagram(0, &datagram(ENCRYPTED_GOSSIP, 1, 1), findings);
                nonces.on_datagram(0, &second, findings);
            })
        };
        assert_eq!(after_first(datagram(ENCRYPTED_GOSSIP, 2, 2)), HOLDS);
        assert_eq!(after_first(datagram(ENCRYPTED_GOSSIP, 1, 2)), ["NothingSentInClear"]);
        assert_eq!(after_first(datagram(1, 2, 2)), ["NothingSentInClear"]);
    }
}
