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

use super::dice::Dice;
use super::hello::{
    Failed, Hello, Reply, read_hello, read_reply, read_versions, receive, send, write_hello,
};
use super::key::{ClusterKey, SEAL_BYTES, Speaker};
use super::{Class, PeerIdentity, Refusal, Runs};

/// This node's parameters for a handshake.
pub(super) struct Side<'a> {
    pub(super) me: PeerIdentity,
    pub(super) key: Option<&'a ClusterKey>,
    pub(super) versions: (u16, u16),
    pub(super) runs: Arc<Runs>,
    pub(super) dice: &'a Dice,
}

/// The identity and connection class of an accepted dialer.
#[derive(Clone, Debug)]
pub(super) struct Caller {
    pub(super) peer: PeerIdentity,
    pub(super) class: Class,
    pub(super) dialed: SocketAddr,
}

/// One side's state during a handshake.
struct Talk<'a, R, W> {
    reader: &'a mut R,
    writer: &'a mut W,
    key: Option<&'a ClusterKey>,
    speaker: Speaker,
    /// All messages so far, in order.
    said: Vec<u8>,
}

impl<R, W> Talk<'_, R, W>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    async fn say(&mut self, reply: &Reply) -> Result<(), Failed> {
        let mut parcel = wire::encode(reply);
        let seal = self.key.map(|key| key.seal(self.speaker, &self.said, &parcel));
        parcel.extend(seal.unwrap_or([0; SEAL_BYTES]));
        send(self.writer, &parcel).await?;
        self.said.extend(parcel);
        Ok(())
    }

    /// Sends a refusal, on a best-effort basis.
    async fn refuse(&mut self, refusal: Refusal) -> Failed {
        match self.say(&Reply::Refused(refusal)).await {
            Ok(()) | Err(_) => Failed::SentAway(refusal),
        }
    }

    async fn hear(&mut self) -> Result<Reply, Failed> {
        let parcel = receive(self.reader).await?;
        let (reply, sealed, seal) = read_reply(&parcel)?;
        let fits = |key: &ClusterKey| key.fits(self.speaker.other(), &self.said, sealed, seal);
        let sealed = self.key.is_none_or(fits);
        match reply {
            Reply::Refused(refusal) if sealed || harmless(refusal) => {
                return Err(Failed::Refused(refusal));
            }
            Reply::Refused(_) => return Err(Failed::Nonsense("refusal has an invalid MAC")),
            Reply::Welcome { .. } | Reply::Proof | Reply::Accepted if !sealed => {
                return Err(self.refuse(Refusal::WrongKey).await);
            }
            Reply::Welcome { .. } | Reply::Proof | Reply::Accepted => {}
        }
        self.said.extend(parcel);
        Ok(reply)
    }
}

/// Whether a refusal is accepted without authentication. Such refusals never stop a node.
fn harmless(refusal: Refusal) -> bool {
    match refusal {
        Refusal::NoCommonVersion { .. } | Refusal::WrongKey | Refusal::Full => true,
        Refusal::OtherCluster(_) | Refusal::StaleBoot { .. } | Refusal::Twin => false,
    }
}

impl Side<'_> {
    /// Rejects a peer from another cluster, a stale boot or a copy.
    fn judge(&self, peer: &PeerIdentity) -> Result<(), Refusal> {
        if let (Some(mine), Some(theirs)) = (self.me.cluster, peer.cluster)
            && mine != theirs
        {
            return Err(Refusal::OtherCluster(mine));
        }
        self.runs.judge(peer)
    }

    /// Runs the dialer's side. Returns the peer's identity once the peer has accepted.
    pub(super) async fn dial<R, W>(
        &self,
        (reader, writer): (&mut R, &mut W),
        class: Class,
        dialed: SocketAddr,
    ) -> Result<PeerIdentity, Failed>
    where
        R: AsyncRead + Unpin,
        W: AsyncWrite + Unpin,
    {
        let nonce = self.dice.nonce();
        let hello = Hello { me: self.me.clone(), class, dialed, keyed: self.key.is_some(), nonce };
        let said = write_hello(&hello, self.versions);
        send(writer, &said).await?;
        let mut talk = Talk { reader, writer, key: self.key, speaker: Speaker::Dialer, said };
        let Reply::Welcome { me: peer, version, .. } = talk.hear().await? else {
            return Err(Failed::Nonsense("expected a Welcome message"));
        };
        if !(self.versions.0..=self.versions.1).contains(&version) {
            return Err(Failed::Nonsense("peer chose a protocol version that was not offered"));
        }
        if let Err(refusal) = self.judge(&peer) {
            return Err(talk.refuse(refusal).await);
        }
        talk.say(&Reply::Proof).await?;
        match talk.hear().await? {
            Reply::Accepted => Ok(peer),
            Reply::Refused(_) | Reply::Welcome { .. } | Reply::Proof => {
                Err(Failed::Nonsense("expected an Accepted message"))
            }
        }
    }

    /// Runs the acceptor's side. Returns once the dialer is authenticated and `Accepted` has been
    /// sent.
    pub(super) async fn greet<R, W>(
        &self,
        (reader, writer): (&mut R, &mut W),
    ) -> Result<Caller, Failed>
    where
        R: AsyncRead + Unpin,
        W: AsyncWrite + Unpin,
    {
        let said = receive(reader).await?;
        let (offered, rest) = read_versions(&said)?;
        let (min, max) = self.versions;
        let version = offered.1.min(max);
        let hello = (version >= offered.0.max(min)).then(|| read_hello(rest)).transpose()?;
        let mut talk = Talk { reader, writer, key: self.key, speaker: Speaker::Acceptor, said };
        let Some(hello) = hello else {
            return Err(talk.refuse(Refusal::NoCommonVersion { min, max }).await);
        };
        if hello.keyed != self.key.is_some() {
            return Err(talk.refuse(Refusal::WrongKey).await);
        }
        let nonce = self.dice.nonce();
        talk.say(&Reply::Welcome { me: self.me.clone(), version, nonce }).await?;
        let Reply::Proof = talk.hear().await? else {
            return Err(Failed::Nonsense("expected a Proof message"));
        };
        if let Err(refusal) = self.judge(&hello.me) {
            return Err(talk.refuse(refusal).await);
        }
        talk.say(&Reply::Accepted).await?;
        Ok(Caller { peer: hello.me, class: hello.class, dialed: hello.dialed })
    }
}

/// Rejects a connection with `Refusal::Full`, without reading its `Hello`.
pub(super) async fn turn_away<W: AsyncWrite + Unpin>(writer: &mut W) {
    let mut parcel = wire::encode(&Reply::Refused(Refusal::Full));
    parcel.extend([0; SEAL_BYTES]);
    // Best effort: the dialer may have disconnected already.
    let _ = send(writer, &parcel).await;
}
