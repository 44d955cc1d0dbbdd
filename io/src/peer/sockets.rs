//! The socket abstraction under the peer network: byte streams and datagrams.

use std::future::Future;
use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncRead, AsyncWrite};

use super::PeerSecurity;

/// The read and write halves of a connection.
pub type Halves<S> = (<S as Sockets>::Reader, <S as Sockets>::Writer);

/// A node's sockets, with one address for both connections and datagrams. Clones share the sockets.
pub trait Sockets: Clone + Send + Sync + 'static {
    /// The read half of a connection.
    type Reader: AsyncRead + Unpin + Send + 'static;
    /// The write half of a connection. Dropping both halves closes the connection.
    type Writer: AsyncWrite + Unpin + Send + 'static;

    /// The local listening address.
    fn local(&self) -> SocketAddr;

    /// Returns the cluster keys and TLS settings for these sockets. Without them, a node uses the
    /// key in its options, and sends nothing encrypted.
    fn security(&self) -> Option<PeerSecurity> {
        None
    }

    /// Connects to `to`. The caller applies the timeout.
    ///
    /// # Errors
    ///
    /// Fails if the connection is refused or the address is unreachable.
    fn connect(&self, to: SocketAddr) -> impl Future<Output = io::Result<Halves<Self>>> + Send;

    /// Accepts the next inbound connection.
    ///
    /// # Errors
    ///
    /// Fails if the system is out of resources. A later call may succeed.
    fn accept(&self) -> impl Future<Output = io::Result<(SocketAddr, Halves<Self>)>> + Send;

    /// Sends a datagram without waiting.
    ///
    /// # Errors
    ///
    /// Fails if the system does not accept the datagram, which is then lost.
    fn send_datagram(&self, to: SocketAddr, message: &[u8]) -> io::Result<()>;

    /// Receives the next datagram into `buffer`. Returns its length and its claimed source.
    ///
    /// # Errors
    ///
    /// Returns any error that the system reports. A later call may succeed.
    fn receive_datagram(
        &self,
        buffer: &mut [u8],
    ) -> impl Future<Output = io::Result<(usize, SocketAddr)>> + Send;
}
