//! The peer handshake. Each side learns the other's identity, checks that it is acceptable and, if
//! a cluster key is set, verifies that the other side has it.
//!
//! The messages are `Hello` (dialer), `Welcome` (acceptor), `Proof` (dialer) and `Accepted`
//! (acceptor). From `Welcome` on, each carries a MAC over the whole transcript, including both
//! nonces, so it cannot be replayed or reflected. Without a key the MACs are zeros. With a key, a
//! refusal for another cluster or a stale boot counts only if its MAC is valid.
//!
//! Each side signs with its first key and accepts any of its keys. Over TLS, the transcript starts
//! with the session's channel binding.
//!
//! The two sides also agree on a protocol version. Nodes with no version in common must still be
//! able to say so. The envelope of the messages, the first twelve bytes of the hello and the format
//! of a refusal must therefore stay the same in all versions.

use std::net::SocketAddr;
use std::sync::Arc;

use sprawl_core::wire;
use tokio::io::AsyncWrite;

use super::hello::{
    HandshakeError, Hello, Reply, read_hello, read_reply, read_versions, receive, send, write_hello,
};
use super::key::{MAC_BYTES, Role};
use super::key_ring::{Fingerprint, KeyRing};
use super::rng::SharedRng;
use super::security::{Channel, ChannelBinding, PeerStream};
use super::{Class, KnownBoots, PeerIdentity, Refusal};
use crate::data_dir::BootHistory;

/// This node's parameters for a handshake.
pub(super) struct Handshaker<'a> {
    pub(super) me: PeerIdentity,
    pub(super) keys: KeyRing,
    pub(super) requires_tls: bool,
    pub(super) versions: (u16, u16),
    pub(super) known_boots: Arc<KnownBoots>,
    pub(super) history: &'a BootHistory,
    pub(super) rng: &'a SharedRng,
}

/// The identity and connection class of an accepted dialer.
#[derive(Clone, Debug)]
pub(super) struct Caller {
    pub(super) peer: PeerIdentity,
    pub(super) class: Class,
    pub(super) dialed: SocketAddr,
    /// The key with which the dialer signed.
    pub(super) key: Fingerprint,
    /// The address to which the dialer wants the connection relayed, if it is not for this node.
    pub(super) relay_to: Option<SocketAddr>,
}

/// The result of a dialer's handshake.
#[derive(Clone, Debug)]
pub(super) struct Dialed {
    pub(super) peer: PeerIdentity,
    pub(super) keys: ProvedKeys,
}

/// The keys with which the two sides of a connection signed.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProvedKeys {
    pub(super) own: Fingerprint,
    pub(super) peer: Fingerprint,
}

/// One side's state during a handshake.
struct Exchange<'a> {
    stream: &'a mut PeerStream,
    keys: &'a KeyRing,
    role: Role,
    /// All messages so far, in order.
    transcript: Vec<u8>,
}

impl Exchange<'_> {
    async fn send_reply(&mut self, reply: &Reply) -> Result<(), HandshakeError> {
        let mut message = wire::encode(reply);
        let mac = self.keys.sign(self.role, &self.transcript, &message);
        message.extend(mac);
        send(&mut self.stream.writer, &message).await?;
        self.transcript.extend(message);
        Ok(())
    }

    /// Sends a refusal, on a best-effort basis.
    async fn refuse(&mut self, refusal: Refusal) -> HandshakeError {
        match self.send_reply(&Reply::Refused(refusal)).await {
            Ok(()) | Err(_) => HandshakeError::RefusedLocally(refusal),
        }
    }

    /// Returns the next message, and the key that signed it.
    async fn receive_reply(&mut self) -> Result<(Reply, Fingerprint), HandshakeError> {
        let message = receive(&mut self.stream.reader).await?;
        let (reply, signed, mac) = read_reply(&message)?;
        let key = self.keys.verify(self.role.other(), &self.transcript, signed, mac);
        match (reply, key) {
            (Reply::Refused(refusal), _) if key.is_some() || is_harmless(refusal) => {
                Err(HandshakeError::RefusedByPeer(refusal))
            }
            (Reply::Refused(_), _) => Err(HandshakeError::Protocol("refusal has an invalid MAC")),
            (Reply::Welcome { .. }, None) => {
                let error = self.refuse(Refusal::WrongKey).await;
                // The acceptor sends `Registered` without waiting. Closing with that unread would
                // reset the connection, and the acceptor might never read the refusal.
                let _ = receive(&mut self.stream.reader).await;
                Err(error)
            }
            (_, None) => Err(self.refuse(Refusal::WrongKey).await),
            (reply, Some(key)) => {
                self.transcript.extend(message);
                Ok((reply, key))
            }
        }
    }
}

fn start_transcript(binding: Option<&ChannelBinding>, hello: &[u8]) -> Vec<u8> {
    binding.into_iter().flatten().chain(hello).copied().collect()
}

/// Whether a peer's refusal is believed without a valid MAC. This is safe only for refusals that
/// never stop a node.
fn is_harmless(refusal: Refusal) -> bool {
    match refusal {
        Refusal::NoCommonVersion { .. }
        | Refusal::WrongKey
        | Refusal::Full
        | Refusal::TlsRequired => true,
        Refusal::OtherCluster(_) | Refusal::StaleBoot { .. } | Refusal::Twin => false,
    }
}

impl Handshaker<'_> {
    /// Rejects a peer from another cluster, a stale boot or a copy.
    fn check_peer(&self, peer: &PeerIdentity) -> Result<(), Refusal> {
        if let (Some(mine), Some(theirs)) = (self.me.cluster, peer.cluster)
            && mine != theirs
        {
            return Err(Refusal::OtherCluster(mine));
        }
        self.known_boots.check(peer)
    }

    /// Tells the peer its registered boot, and ends the handshake if this node's is not one of its
    /// own.
    async fn compare_boots(
        &self,
        exchange: &mut Exchange<'_>,
        peer: &PeerIdentity,
    ) -> Result<(), HandshakeError> {
        let known = Reply::Registered(self.known_boots.registered.get(&peer.disk).copied());
        let sends_first = matches!(exchange.role, Role::Acceptor);
        if sends_first {
            exchange.send_reply(&known).await?;
        }
        let (Reply::Registered(own), _) = exchange.receive_reply().await? else {
            return Err(HandshakeError::Protocol("expected a Registered message"));
        };
        if let Some((boot, run)) = own
            && self.history.contradicts(self.me.boot, boot, run)
        {
            return Err(HandshakeError::RefusedByPeer(Refusal::Twin));
        }
        if sends_first { Ok(()) } else { exchange.send_reply(&known).await }
    }

    /// Runs the dialer's side. Returns once the peer has accepted. With `relay_to`, asks the peer
    /// to relay the connection.
    pub(super) async fn dial(
        &self,
        Channel { stream, binding }: &mut Channel,
        class: Class,
        dialed: SocketAddr,
        relay_to: Option<SocketAddr>,
    ) -> Result<Dialed, HandshakeError> {
        let nonce = self.rng.nonce();
        let hello = Hello { me: self.me.clone(), class, dialed, keyed: self.keys.signs(), nonce };
        let hello = write_hello(&hello, self.versions);
        send(&mut stream.writer, &hello).await?;
        let transcript = start_transcript(binding.as_ref(), &hello);
        let mut exchange = Exchange { stream, keys: &self.keys, role: Role::Dialer, transcript };
        let (Reply::Welcome { me: peer, version, .. }, _) = exchange.receive_reply().await? else {
            return Err(HandshakeError::Protocol("expected a Welcome message"));
        };
        if !(self.versions.0..=self.versions.1).contains(&version) {
            return Err(HandshakeError::Protocol(
                "peer chose a protocol version that was not offered",
            ));
        }
        self.compare_boots(&mut exchange, &peer).await?;
        if let Err(refusal) = self.check_peer(&peer) {
            return Err(exchange.refuse(refusal).await);
        }
        let reply = relay_to.map_or(Reply::Proof, |to| Reply::Relay { to });
        exchange.send_reply(&reply).await?;
        match exchange.receive_reply().await? {
            (Reply::Accepted, key) => {
                Ok(Dialed { peer, keys: ProvedKeys { own: self.keys.active(), peer: key } })
            }
            _ => Err(HandshakeError::Protocol("expected an Accepted message")),
        }
    }

    /// Runs the acceptor's side. Returns once the dialer is authenticated and `Accepted` has been
    /// sent.
    pub(super) async fn accept(
        &self,
        Channel { stream, binding }: &mut Channel,
    ) -> Result<Caller, HandshakeError> {
        let message = receive(&mut stream.reader).await?;
        let (offered, rest) = read_versions(&message)?;
        let transcript = start_transcript(binding.as_ref(), &message);
        let (min, max) = self.versions;
        let version = offered.1.min(max);
        let hello = if version >= offered.0.max(min) { Some(read_hello(rest)?) } else { None };
        let mut exchange = Exchange { stream, keys: &self.keys, role: Role::Acceptor, transcript };
        if self.requires_tls && binding.is_none() {
            return Err(exchange.refuse(Refusal::TlsRequired).await);
        }
        let Some(hello) = hello else {
            return Err(exchange.refuse(Refusal::NoCommonVersion { min, max }).await);
        };
        let may_match = if hello.keyed { self.keys.has_key() } else { self.keys.accepts_no_key() };
        if !may_match {
            return Err(exchange.refuse(Refusal::WrongKey).await);
        }
        let nonce = self.rng.nonce();
        exchange.send_reply(&Reply::Welcome { me: self.me.clone(), version, nonce }).await?;
        self.compare_boots(&mut exchange, &hello.me).await?;
        let (relay_to, key) = match exchange.receive_reply().await? {
            (Reply::Proof, key) => (None, key),
            (Reply::Relay { to }, key) => (Some(to), key),
            _ => return Err(HandshakeError::Protocol("expected a Proof message")),
        };
        if let Err(refusal) = self.check_peer(&hello.me) {
            return Err(exchange.refuse(refusal).await);
        }
        exchange.send_reply(&Reply::Accepted).await?;
        Ok(Caller { peer: hello.me, class: hello.class, dialed: hello.dialed, key, relay_to })
    }
}

/// Rejects a connection with `Refusal::Full`, without reading its `Hello`.
pub(super) async fn reject_as_full<W: AsyncWrite + Unpin>(writer: &mut W) {
    let mut message = wire::encode(&Reply::Refused(Refusal::Full));
    message.extend([0; MAC_BYTES]);
    // Best effort: the dialer may have disconnected already.
    let _ = send(writer, &message).await;
}
