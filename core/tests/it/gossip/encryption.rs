//! Encrypted gossip: the time at which it starts, key rotation, nonces and the datagram size.

use std::collections::BTreeSet;

use bytes::Bytes;
use sprawl_core::cluster::Gossip;
use sprawl_core::cluster::gossip::{
    DropReason, GossipInit, GossipInput, GossipSecurity, MemberState, PeerTlsMode,
};
use sprawl_core::time::{Now, Time};

use super::{Network, address, gossip_init};

/// The second byte of a datagram with an HMAC, and of an encrypted one.
const KEYED: u8 = 1;
const ENCRYPTED: u8 = 2;

fn keyed_init(node: u16) -> GossipInit {
    GossipInit { key: Some(Bytes::from_static(b"old")), ..gossip_init(node, 1) }
}

impl Network {
    /// Sets the security of one node. An empty key stands for no key.
    fn secure(&mut self, node: usize, keys: &[&'static str], tls: Option<PeerTlsMode>) {
        let keys = keys.iter().map(|key| (!key.is_empty()).then(|| Bytes::from(*key))).collect();
        let security = GossipSecurity { keys, tls, nonce_prefix: [node as u8; 16] };
        self.input(node, GossipInput::Secure(security));
    }

    /// Advances by a second, and returns the forms of the datagrams sent meanwhile.
    fn forms(&mut self) -> BTreeSet<u8> {
        self.datagrams.clear();
        self.advance(1_000);
        self.datagrams.iter().map(|datagram| datagram[1]).collect()
    }

    fn rejected(&self, node: usize) -> u64 {
        use DropReason::{Forged, Malformed, Sealed, Unsealed};
        let counters = self.machine(node).counters();
        [Forged, Malformed, Sealed, Unsealed].map(|reason| counters.dropped(reason)).iter().sum()
    }
}

#[test]
fn keyed_and_encrypted_gossip_work_together() {
    let mut network = Network::new((0..2).map(keyed_init).collect());
    assert_eq!(network.forms(), [KEYED].into());
    network.secure(0, &["old"], Some(PeerTlsMode::Accept));
    assert_eq!(network.forms(), [KEYED, ENCRYPTED].into());
    network.secure(1, &["old"], None);
    assert_eq!(network.forms(), [ENCRYPTED].into());
    assert_eq!(network.rejected(0) + network.rejected(1), 0);
}

#[test]
fn node_that_requires_tls_drops_unencrypted_gossip() {
    let mut network = Network::new((0..2).map(keyed_init).collect());
    network.secure(0, &["old"], Some(PeerTlsMode::Required));
    network.advance(1_000);
    assert!(network.machine(0).counters().dropped(DropReason::Unsealed) > 0);
}

#[test]
fn key_rotation_drops_nothing_and_repeats_no_nonce() {
    let mut network = Network::with_nodes(3);
    let first_key: [&[&str]; 3] = [&["", "old"], &["old", ""], &["old"]];
    let second_key: [&[&str]; 3] = [&["old", "new"], &["new", "old"], &["new"]];
    for keys in first_key.into_iter().chain(second_key) {
        for node in 0..3 {
            network.secure(node, keys, None);
            network.advance(500);
        }
    }
    assert_eq!([0, 1, 2].map(|node| network.rejected(node)), [0; 3]);
    // One datagram may go to several nodes.
    let encrypted: BTreeSet<_> = network.datagrams.iter().filter(|d| d[1] == ENCRYPTED).collect();
    let nonces: BTreeSet<_> = encrypted.iter().map(|datagram| &datagram[2..26]).collect();
    assert!(nonces.len() > 10 && nonces.len() == encrypted.len());

    network.secure(2, &["old"], None);
    network.advance(1_000);
    assert!(network.machine(0).counters().dropped(DropReason::Forged) > 0);
}

#[test]
fn altered_encrypted_datagram_is_dropped() {
    let mut network = Network::new((0..2).map(keyed_init).collect());
    (0..2).for_each(|node| network.secure(node, &["old"], None));
    assert_eq!(network.forms(), [ENCRYPTED].into());
    let original = network.datagrams[0].clone();
    for at in 0..original.len() {
        let mut flipped = original.to_vec();
        flipped[at] ^= 3;
        for datagram in [flipped.into(), original.slice(..at)] {
            network.input(0, GossipInput::Received { from: address(1), datagram });
        }
    }
    let versions = network.machine(0).counters().dropped(DropReason::Version);
    assert_eq!(network.rejected(0) + versions, 2 * original.len() as u64);
}

/// The state machine asserts the size of every datagram.
#[test]
fn long_names_fit_in_encrypted_datagrams_and_stay_hidden() {
    let mut network = Network::new(Vec::new());
    let now = Now { since_start: Time(network.now), ..Now::default() };
    for node in 0..16 {
        let mut init = keyed_init(node);
        init.about.name = "n".repeat(255 - 8 * usize::from(node));
        network.nodes.push(Some(Gossip::new(init, now)));
        network.secure(node.into(), &["old"], None);
    }
    network.advance(2_000);
    assert!((0..16).all(|node| network.state(15, node) == Some(MemberState::Healthy)));
    assert!(network.datagrams.iter().any(|datagram| datagram.len() > 1_000));
    assert!(!network.datagrams.iter().any(|one| one.windows(8).any(|at| at == b"nnnnnnnn")));
}
