//! `Sockets` over the operating system's TCP and UDP, on one port number.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};

use super::sockets::Halves;
use super::{PeerSecurity, Sockets};

/// Maximum number of free TCP ports tried to find one that is also free for UDP.
const PORT_TRIES_MAX: usize = 64;
/// The listen backlog.
const ACCEPT_QUEUE_MAX: u32 = 1_024;

/// A TCP listener and a UDP socket on the same port.
#[derive(Clone, Debug)]
pub struct TcpSockets {
    shared: Arc<BoundSockets>,
    security: Option<PeerSecurity>,
}

#[derive(Debug)]
struct BoundSockets {
    listener: TcpListener,
    datagrams: UdpSocket,
    local: SocketAddr,
}

impl TcpSockets {
    /// Binds both sockets. Port 0 picks a port that is free for both.
    ///
    /// # Errors
    ///
    /// Fails if the TCP or UDP port is in use, or the address is not local.
    pub async fn bind(at: SocketAddr) -> io::Result<Self> {
        let mut tries = 1;
        loop {
            let bound = bind_once(at).await;
            let taken = matches!(&bound, Err(e) if e.kind() == io::ErrorKind::AddrInUse);
            if at.port() != 0 || !taken || tries == PORT_TRIES_MAX {
                return bound.map(|bound| Self { shared: Arc::new(bound), security: None });
            }
            tries += 1;
        }
    }

    /// Sets the cluster keys and TLS settings of the node that will use these sockets.
    #[must_use]
    pub fn with_security(self, security: PeerSecurity) -> Self {
        Self { security: Some(security), ..self }
    }
}

async fn bind_once(at: SocketAddr) -> io::Result<BoundSockets> {
    let socket = if at.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // Connections of the previous process may still be in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(at)?;
    let listener = socket.listen(ACCEPT_QUEUE_MAX)?;
    let local = listener.local_addr()?;
    let datagrams = UdpSocket::bind(local).await?;
    // `try_send_to` fails until the runtime has seen the socket become writable.
    datagrams.writable().await?;
    Ok(BoundSockets { listener, datagrams, local })
}

fn halves(stream: TcpStream) -> io::Result<Halves<TcpSockets>> {
    // Frames are already coalesced, so Nagle's algorithm would only add latency.
    stream.set_nodelay(true)?;
    Ok(stream.into_split())
}

impl Sockets for TcpSockets {
    type Reader = OwnedReadHalf;
    type Writer = OwnedWriteHalf;

    fn local(&self) -> SocketAddr {
        self.shared.local
    }

    fn security(&self) -> Option<PeerSecurity> {
        self.security.clone()
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<Halves<Self>> {
        halves(TcpStream::connect(to).await?)
    }

    async fn accept(&self) -> io::Result<(SocketAddr, Halves<Self>)> {
        let (stream, from) = self.shared.listener.accept().await?;
        Ok((from, halves(stream)?))
    }

    fn send_datagram(&self, to: SocketAddr, message: &[u8]) -> io::Result<()> {
        // A dual-stack socket takes IPv4 addresses in their mapped form.
        let to = match to.ip() {
            IpAddr::V4(ip) if self.shared.local.is_ipv6() => {
                (ip.to_ipv6_mapped(), to.port()).into()
            }
            IpAddr::V4(_) | IpAddr::V6(_) => to,
        };
        self.shared.datagrams.try_send_to(message, to).map(drop)
    }

    async fn receive_datagram(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        let (length, mut from) = self.shared.datagrams.recv_from(buffer).await?;
        from.set_ip(from.ip().to_canonical());
        Ok((length, from))
    }
}
