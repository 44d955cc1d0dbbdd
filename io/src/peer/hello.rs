//! The handshake messages, their encoding, and the reasons for refusing a peer.

use std::io;
use std::net::SocketAddr;

use bytes::{Buf, BufMut};
use serde::{Deserialize, Serialize};
use sprawl_core::checksum::crc32c;
use sprawl_core::ids::{Boot, ClusterId, DiskId};
use sprawl_core::wire;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::Class;
use super::key::MAC_BYTES;
use super::rng::NONCE_BYTES;

/// The prefix of the first message on a connection.
const MAGIC: [u8; 8] = *b"sprawl\0p";
/// Maximum size of a handshake message in bytes.
pub(super) const MESSAGE_BYTES_MAX: usize = 4 << 10;
/// Size of a message header: the length of the body and its CRC32C.
const HEAD_BYTES: usize = 8;
/// Maximum size of a node name in a handshake, in bytes.
pub(super) const NAME_BYTES_MAX: usize = 1 << 10;

/// The identity that a node announces in the handshake.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerIdentity {
    /// The id of the node's data directory.
    pub disk: DiskId,
    /// The number of times that the node has started from its data directory.
    pub boot: Boot,
    /// A random id of this boot. Equal boot numbers with different ids reveal a copied directory.
    pub run: u64,
    /// The node's advertised address.
    pub address: SocketAddr,
    /// The node's name.
    pub name: String,
    /// The node's cluster, or `None` before it has bootstrapped or joined one.
    pub cluster: Option<ClusterId>,
}

/// The reason why a node refused a handshake. Only identities were exchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Refusal {
    /// The nodes have no protocol version in common.
    NoCommonVersion {
        /// The oldest version that the refusing node supports.
        min: u16,
        /// The newest version that the refusing node supports.
        max: u16,
    },
    /// The cluster keys differ, or only one node has a key.
    WrongKey,
    /// The refusing node belongs to another cluster.
    OtherCluster(ClusterId),
    /// A newer boot of the same data directory has registered with the cluster.
    StaleBoot {
        /// The registered boot number.
        known: Boot,
    },
    /// A copy of the same data directory has registered with the same boot number.
    Twin,
    /// The refusing node has reached its connection limit.
    Full,
    /// The refusing node accepts only TLS connections.
    TlsRequired,
}

impl Refusal {
    /// Whether the refusal is permanent: the metadata has registered another boot of this data
    /// directory.
    pub(super) fn is_final(self) -> bool {
        match self {
            Self::StaleBoot { .. } | Self::Twin => true,
            Self::NoCommonVersion { .. }
            | Self::WrongKey
            | Self::OtherCluster(_)
            | Self::Full
            | Self::TlsRequired => false,
        }
    }
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::NoCommonVersion { min, max } => write!(
                f,
                "no common protocol version: the refusing node supports {min} to {max}; a cluster \
                 older than 0.3.0 upgrades through 0.3.0, or by stopping all of its nodes"
            ),
            Self::WrongKey => f.write_str(
                "the cluster keys differ, or only one node has a key; set the same --cluster-key \
                 on all nodes",
            ),
            Self::OtherCluster(cluster) => {
                write!(f, "the refusing node belongs to another cluster ({cluster}); check --seeds")
            }
            Self::StaleBoot { known } => write!(
                f,
                "this data directory was copied or rolled back: the cluster has registered a \
                 later boot ({known}); start with an empty data directory"
            ),
            Self::Twin => f.write_str(
                "this data directory was copied or rolled back: the cluster has registered \
                 another process with the same boot number; start with an empty data directory",
            ),
            Self::Full => f.write_str("the refusing node has too many connections"),
            Self::TlsRequired => f.write_str(
                "the refusing node requires TLS between nodes; start the dialing node with \
                 --peer-tls-cert and --peer-tls-mode prefer or required",
            ),
        }
    }
}

/// The dialer's first message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) me: PeerIdentity,
    /// The class of lanes that the connection will carry.
    pub(super) class: Class,
    /// The dialed address. A later connection to the same address replaces this one.
    pub(super) dialed: SocketAddr,
    pub(super) keyed: bool,
    pub(super) nonce: [u8; NONCE_BYTES],
}

/// The messages after `Hello`. Never reorder the variants: older nodes must be able to read a
/// refusal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Reply {
    Refused(Refusal),
    Welcome {
        me: PeerIdentity,
        version: u16,
        nonce: [u8; NONCE_BYTES],
    },
    Proof,
    Accepted,
    /// In place of `Proof`: asks the acceptor to relay the connection.
    Relay {
        to: SocketAddr,
    },
    /// After `Welcome` and before `Proof`: the receiver's registered boot and its id, as far
    /// as the sender knows.
    Registered(Option<(Boot, u64)>),
}

/// The reason why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    /// The connection broke, or could not be established.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The peer violated the handshake protocol.
    #[error("{0}")]
    Protocol(&'static str),
    /// The peer refused this node.
    #[error("{0}")]
    RefusedByPeer(Refusal),
    /// This node refused the peer.
    #[error("{0}")]
    RefusedLocally(Refusal),
}

/// Encodes the first message. The magic and version range have the same position in every protocol
/// version.
pub(super) fn write_hello(hello: &Hello, versions: (u16, u16)) -> Vec<u8> {
    let mut message = MAGIC.to_vec();
    message.put_u16_le(versions.0);
    message.put_u16_le(versions.1);
    message.extend(wire::encode(hello));
    message
}

/// Splits the first message into the offered version range and the remaining bytes.
pub(super) fn read_versions(message: &[u8]) -> Result<((u16, u16), &[u8]), HandshakeError> {
    let rest = message
        .strip_prefix(&MAGIC)
        .ok_or(HandshakeError::Protocol("not a sprawl peer handshake"))?;
    let Some((mut versions, rest)) = rest.split_at_checked(4) else {
        return Err(HandshakeError::Protocol("Hello message has no version range"));
    };
    Ok(((versions.get_u16_le(), versions.get_u16_le()), rest))
}

/// Decodes the part of the first message after the version range.
pub(super) fn read_hello(rest: &[u8]) -> Result<Hello, HandshakeError> {
    let hello: Hello =
        wire::decode(rest).map_err(|_| HandshakeError::Protocol("malformed Hello message"))?;
    validate_identity(&hello.me)?;
    Ok(hello)
}

/// Splits a later message into the decoded reply, the authenticated bytes and the MAC.
pub(super) fn read_reply(message: &[u8]) -> Result<(Reply, &[u8], &[u8]), HandshakeError> {
    let split = message.len().checked_sub(MAC_BYTES).map(|at| message.split_at(at));
    let (payload, mac) = split.ok_or(HandshakeError::Protocol("handshake reply has no MAC"))?;
    let reply: Reply =
        wire::decode(payload).map_err(|_| HandshakeError::Protocol("malformed handshake reply"))?;
    if let Reply::Welcome { me, .. } = &reply {
        validate_identity(me)?;
    }
    Ok((reply, payload, mac))
}

fn validate_identity(peer: &PeerIdentity) -> Result<(), HandshakeError> {
    let fits = peer.name.len() <= NAME_BYTES_MAX;
    if fits { Ok(()) } else { Err(HandshakeError::Protocol("node name is too long")) }
}

/// Whether a connection starts with a TLS handshake record. The third byte of a valid message
/// length is always zero.
pub(super) fn starts_tls(head: &[u8]) -> bool {
    matches!(head, [0x16, 0x03, 1..=4, ..])
}

/// Sends a handshake message in one write.
pub(super) async fn send<W>(to: &mut W, message: &[u8]) -> io::Result<()>
where
    W: AsyncWrite + Unpin,
{
    assert!(
        message.len() <= MESSAGE_BYTES_MAX,
        "handshake message of {} bytes is too long",
        message.len()
    );
    let mut bytes = Vec::with_capacity(HEAD_BYTES + message.len());
    bytes.put_u32_le(message.len() as u32);
    bytes.put_u32_le(crc32c(message));
    bytes.extend_from_slice(message);
    to.write_all(&bytes).await?;
    to.flush().await
}

/// Receives one handshake message, without reading past its end.
pub(super) async fn receive<R>(from: &mut R) -> Result<Vec<u8>, HandshakeError>
where
    R: AsyncRead + Unpin,
{
    let mut head = [0; HEAD_BYTES];
    from.read_exact(&mut head).await?;
    let mut fields = &head[..];
    let length = fields.get_u32_le() as usize;
    let checksum = fields.get_u32_le();
    if starts_tls(&head) {
        return Err(HandshakeError::Protocol(
            "the peer dials TLS, but this node has no --peer-tls-cert",
        ));
    }
    if length > MESSAGE_BYTES_MAX {
        return Err(HandshakeError::Protocol(
            "not a sprawl peer handshake: invalid message length",
        ));
    }
    let mut message = vec![0; length];
    from.read_exact(&mut message).await?;
    if crc32c(&message) != checksum {
        return Err(HandshakeError::Protocol("handshake message checksum mismatch"));
    }
    Ok(message)
}

/// Receives the first message of a connection between nodes without TLS, for a proxy. Returns the
/// dialer's identity, and the bytes to pass on.
///
/// # Errors
///
/// The connection breaks, or starts with anything else.
pub async fn receive_dialer<R>(from: &mut R) -> io::Result<(PeerIdentity, Vec<u8>)>
where
    R: AsyncRead + Unpin,
{
    let message = receive(from).await.map_err(io::Error::other)?;
    let hello = read_versions(&message).and_then(|(_, rest)| read_hello(rest));
    let mut bytes = Vec::new();
    send(&mut bytes, &message).await?;
    Ok((hello.map_err(io::Error::other)?.me, bytes))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::FileFailurePersistence;

    use super::*;

    const REGRESSIONS: &str =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../proptest-regressions/hello.txt");

    fn config() -> ProptestConfig {
        let persistence = FileFailurePersistence::Direct(REGRESSIONS);
        ProptestConfig { failure_persistence: Some(Box::new(persistence)), ..Default::default() }
    }

    fn identity() -> PeerIdentity {
        let address = ([10, 0, 0, 1], 7946).into();
        let name = "one".to_owned();
        let cluster = Some(ClusterId(7));
        PeerIdentity { disk: DiskId(1), boot: Boot(3), run: 9, address, name, cluster }
    }

    fn hello() -> Hello {
        Hello {
            me: identity(),
            class: Class::Raft,
            dialed: ([10, 0, 0, 2], 1).into(),
            keyed: true,
            nonce: [5; NONCE_BYTES],
        }
    }

    fn reply(reply: &Reply) -> Vec<u8> {
        let mut message = wire::encode(reply);
        message.extend([7; MAC_BYTES]);
        message
    }

    #[test]
    fn messages_round_trip() {
        let message = write_hello(&hello(), (2, 5));
        let (versions, rest) = read_versions(&message).expect("the versions decode");
        assert_eq!(versions, (2, 5));
        assert_eq!(read_hello(rest).expect("the hello decodes"), hello());
        let me = identity();
        let nonce = [1; NONCE_BYTES];
        for payload in [
            Reply::Refused(Refusal::StaleBoot { known: Boot(4) }),
            Reply::Welcome { me, version: 1, nonce },
            Reply::Proof,
            Reply::Accepted,
            Reply::Relay { to: identity().address },
        ] {
            let message = reply(&payload);
            let (read, sealed, mac) = read_reply(&message).expect("the reply decodes");
            assert_eq!((read, sealed.len() + mac.len()), (payload, message.len()));
            assert_eq!(mac, [7; MAC_BYTES]);
        }
    }

    #[test]
    fn longest_name_fits_and_longer_is_rejected() {
        let name = "n".repeat(NAME_BYTES_MAX);
        let long = Hello { me: PeerIdentity { name, ..identity() }, ..hello() };
        assert!(write_hello(&long, (1, 1)).len() <= MESSAGE_BYTES_MAX);
        let longer = PeerIdentity { name: "n".repeat(NAME_BYTES_MAX + 1), ..identity() };
        let message = write_hello(&Hello { me: longer, ..hello() }, (1, 1));
        let read = read_versions(&message).and_then(|(_, rest)| read_hello(rest));
        assert!(matches!(read, Err(HandshakeError::Protocol(_))), "{read:?}");
    }

    proptest! {
        #![proptest_config(config())]

        #[test]
        fn arbitrary_input_never_panics(
            bytes in prop::collection::vec(any::<u8>(), 0..300),
            which in 0..3_usize,
            at in any::<prop::sample::Index>(),
            byte in any::<u8>(),
        ) {
            // Arbitrary bytes, or a valid message with one byte changed.
            let welcome = Reply::Welcome { me: identity(), version: 1, nonce: [1; NONCE_BYTES] };
            let mut message =
                vec![bytes, write_hello(&hello(), (1, 1)), reply(&welcome)].swap_remove(which);
            if !message.is_empty() {
                let at = at.index(message.len());
                message[at] = byte;
            }
            let hello = read_versions(&message).and_then(|(_, rest)| read_hello(rest));
            prop_assert!(hello.is_err() || which == 1);
            let reply = read_reply(&message);
            prop_assert!(reply.is_err() || which != 1);
        }
    }
}
