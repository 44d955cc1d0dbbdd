//! The peer handshake. Each side learns the other's identity, checks that it is acceptable and, if
//! a cluster key is set, verifies that the other side has it.
//!
//! The messages are `Hello` (dialer), `Welcome` (acceptor), `Proof` (dialer) and `Accepted`
//! (acceptor). From `Welcome` on, each carries a MAC over the whole transcript, including both
//! nonces, so it cannot be replayed or reflected. Without a key the MACs are zeros. With a key, a
//! refusal for another cluster or a stale boot counts only if its MAC is valid.

use std::net::SocketAddr;
use std::sync::Arc;

use sprawl_core::wire;
use tokio::io::{AsyncRead, AsyncWrite};

use super::hello::{
    HandshakeError, Hello, Reply, read_hello, read_reply, read_versions, receive, send, write_hello,
};
use super::key::{ClusterKey, MAC_BYTES, Role};
use super::rng::SharedRng;
use super::{Class, KnownBoots, PeerIdentity, Refusal};

/// This node's parameters for a handshake.
pub(super) struct Handshaker<'a> {
    pub(super) me: PeerIdentity,
    pub(super) key: Option<&'a ClusterKey>,
    pub(super) versions: (u16, u16),
    pub(super) known_boots: Arc<KnownBoots>,
    pub(super) rng: &'a SharedRng,
}

/// The identity and connection class of an accepted dialer.
#[derive(Clone, Debug)]
pub(super) struct Caller {
    pub(super) peer: PeerIdentity,
    pub(super) class: Class,
    pub(super) dialed: SocketAddr,
}

/// One side's state during a handshake.
struct Exchange<'a, R, W> {
    reader: &'a mut R,
    writer: &'a mut W,
    key: Option<&'a ClusterKey>,
    role: Role,
    /// All messages so far, in order.
    transcript: Vec<u8>,
}

impl<R, W> Exchange<'_, R, W>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    async fn send_reply(&mut self, reply: &Reply) -> Result<(), HandshakeError> {
        let mut message = wire::encode(reply);
        let mac = self.key.map(|key| key.sign(self.role, &self.transcript, &message));
        message.extend(mac.unwrap_or([0; MAC_BYTES]));
        send(self.writer, &message).await?;
        self.transcript.extend(message);
        Ok(())
    }

    /// Sends a refusal, on a best-effort basis.
    async fn refuse(&mut self, refusal: Refusal) -> HandshakeError {
        match self.send_reply(&Reply::Refused(refusal)).await {
            Ok(()) | Err(_) => HandshakeError::RefusedLocally(refusal),
        }
    }

    async fn receive_reply(&mut self) -> Result<Reply, HandshakeError> {
        let message = receive(self.reader).await?;
        let (reply, sealed, mac) = read_reply(&message)?;
        let is_valid =
            |key: &ClusterKey| key.verify(self.role.other(), &self.transcript, sealed, mac);
        let sealed = self.key.is_none_or(is_valid);
        match reply {
            Reply::Refused(refusal) if sealed || is_harmless(refusal) => {
                return Err(HandshakeError::RefusedByPeer(refusal));
            }
            Reply::Refused(_) => {
                return Err(HandshakeError::Protocol("refusal has an invalid MAC"));
            }
            Reply::Welcome { .. } | Reply::Proof | Reply::Accepted if !sealed => {
                return Err(self.refuse(Refusal::WrongKey).await);
            }
            Reply::Welcome { .. } | Reply::Proof | Reply::Accepted => {}
        }
        self.transcript.extend(message);
        Ok(reply)
    }
}

/// Whether a peer's refusal is believed without a valid MAC. This is safe only for refusals that
/// never stop a node.
fn is_harmless(refusal: Refusal) -> bool {
    match refusal {
        Refusal::NoCommonVersion { .. } | Refusal::WrongKey | Refusal::Full => true,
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

    /// Runs the dialer's side. Returns the peer's identity once the peer has accepted.
    pub(super) async fn dial<R, W>(
        &self,
        (reader, writer): (&mut R, &mut W),
        class: Class,
        dialed: SocketAddr,
    ) -> Result<PeerIdentity, HandshakeError>
    where
        R: AsyncRead + Unpin,
        W: AsyncWrite + Unpin,
    {
        let nonce = self.rng.nonce();
        let hello = Hello { me: self.me.clone(), class, dialed, keyed: self.key.is_some(), nonce };
        let transcript = write_hello(&hello, self.versions);
        send(writer, &transcript).await?;
        let mut exchange =
            Exchange { reader, writer, key: self.key, role: Role::Dialer, transcript };
        let Reply::Welcome { me: peer, version, .. } = exchange.receive_reply().await? else {
            return Err(HandshakeError::Protocol("expected a Welcome message"));
        };
        if !(self.versions.0..=self.versions.1).contains(&version) {
            return Err(HandshakeError::Protocol(
                "peer chose a protocol version that was not offered",
            ));
        }
        if let Err(refusal) = self.check_peer(&peer) {
            return Err(exchange.refuse(refusal).await);
        }
        exchange.send_reply(&Reply::Proof).await?;
        match exchange.receive_reply().await? {
            Reply::Accepted => Ok(peer),
            Reply::Refused(_) | Reply::Welcome { .. } | Reply::Proof => {
                Err(HandshakeError::Protocol("expected an Accepted message"))
            }
        }
    }

    /// Runs the acceptor's side. Returns once the dialer is authenticated and `Accepted` has been
    /// sent.
    pub(super) async fn accept<R, W>(
        &self,
        (reader, writer): (&mut R, &mut W),
    ) -> Result<Caller, HandshakeError>
    where
        R: AsyncRead + Unpin,
        W: AsyncWrite + Unpin,
    {
        let transcript = receive(reader).await?;
        let (offered, rest) = read_versions(&transcript)?;
        let (min, max) = self.versions;
        let version = offered.1.min(max);
        let hello = (version >= offered.0.max(min)).then(|| read_hello(rest)).transpose()?;
        let mut exchange =
            Exchange { reader, writer, key: self.key, role: Role::Acceptor, transcript };
        let Some(hello) = hello else {
            return Err(exchange.refuse(Refusal::NoCommonVersion { min, max }).await);
        };
        if hello.keyed != self.key.is_some() {
            return Err(exchange.refuse(Refusal::WrongKey).await);
        }
        let nonce = self.rng.nonce();
        exchange.send_reply(&Reply::Welcome { me: self.me.clone(), version, nonce }).await?;
        let Reply::Proof = exchange.receive_reply().await? else {
            return Err(HandshakeError::Protocol("expected a Proof message"));
        };
        if let Err(refusal) = self.check_peer(&hello.me) {
            return Err(exchange.refuse(refusal).await);
        }
        exchange.send_reply(&Reply::Accepted).await?;
        Ok(Caller { peer: hello.me, class: hello.class, dialed: hello.dialed })
    }
}

/// Rejects a connection with `Refusal::Full`, without reading its `Hello`.
pub(super) async fn reject_as_full<W: AsyncWrite + Unpin>(writer: &mut W) {
    let mut message = wire::encode(&Reply::Refused(Refusal::Full));
    message.extend([0; MAC_BYTES]);
    // Best effort: the dialer may have disconnected already.
    let _ = send(writer, &message).await;
}
