//! The proxies through which clients and other nodes reach a node under `--chaos`. They apply the
//! faults of the network, for which the kernel's own means would need root.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use sprawl_io::peer::receive_dialer;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::network::{End, Link, Network};
use super::node::Node;
use crate::output;

/// The size of one read, which is also enough for any datagram.
const CHUNK_BYTES: usize = 64 << 10;
/// The most reads that are on their way in one direction of a connection.
const CHUNKS_MAX: usize = 256;
/// The time between two attempts to reach a node that is down.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(10);

/// The proxy of one TCP port.
#[derive(Clone)]
struct Proxy {
    network: Network,
    /// The index of the node behind it.
    node: usize,
    public: SocketAddr,
    private: SocketAddr,
    /// The names of all nodes, if the port is the one for them.
    peers: Option<Arc<[String]>>,
}

/// The gossip port of one node.
struct GossipPort {
    public: UdpSocket,
    private: SocketAddr,
}

/// Starts the proxies of the nodes that have private ports, on the current runtime.
pub(super) fn start(network: &Network, nodes: &[Node]) -> io::Result<()> {
    let names: Arc<[String]> = nodes.iter().map(|node| node.name.clone()).collect();
    let mut gossip = Vec::new();
    for (index, node) in nodes.iter().enumerate() {
        let Some(private_ports) = &node.private_ports else { continue };
        for ((_, public), (_, private)) in node.ports.flags().into_iter().zip(private_ports.flags())
        {
            let proxy = Proxy {
                network: network.clone(),
                node: index,
                public: public.address(),
                private: private.address(),
                peers: (public.number == node.ports.peer.number).then(|| Arc::clone(&names)),
            };
            tokio::spawn(proxy.serve());
        }
        let socket = std::net::UdpSocket::bind(node.ports.peer.address())?;
        socket.set_nonblocking(true)?;
        let public = UdpSocket::from_std(socket)?;
        gossip.push(GossipPort { public, private: private_ports.peer.address() });
    }
    let gossip: Arc<[GossipPort]> = gossip.into();
    for node in 0..gossip.len() {
        tokio::spawn(relay_datagrams(network.clone(), Arc::clone(&gossip), node));
    }
    Ok(())
}

impl Proxy {
    /// Listens only while the node does, so that a node that is down refuses connections.
    async fn serve(self) {
        loop {
            if let Err(error) = self.accept_while_node_is_up().await {
                output::warn(&format!("cannot accept a connection on {}: {error}", self.public));
                sleep(Duration::from_secs(1)).await;
            }
            while TcpStream::connect(self.private).await.is_err() {
                sleep(RECONNECT_INTERVAL).await;
            }
        }
    }

    async fn accept_while_node_is_up(&self) -> io::Result<()> {
        let listener = TcpListener::bind(self.public).await?;
        loop {
            let (outside, _) = listener.accept().await?;
            let Ok(inside) = TcpStream::connect(self.private).await else { return Ok(()) };
            // A connection that fails is closed, which is all that its ends need to know.
            tokio::spawn(self.clone().relay(outside, inside));
        }
    }

    async fn relay(self, mut outside: TcpStream, mut inside: TcpStream) -> io::Result<()> {
        outside.set_nodelay(true)?;
        inside.set_nodelay(true)?;
        let (other, hello) = match &self.peers {
            Some(names) => {
                let (dialer, hello) = receive_dialer(&mut outside).await?;
                let index = names.iter().position(|name| *name == dialer.name);
                // A node that the user has added is cut off only with the node that it dials.
                (End::Node(index.unwrap_or(names.len())), hello)
            }
            None => (End::Client, Vec::new()),
        };
        let link = self.network.link(other, self.node);
        let (from_outside, to_outside) = outside.split();
        let (from_inside, to_inside) = inside.split();
        let requests = forward(&link, hello.as_slice().chain(from_outside), to_inside, || false);
        let responses = forward(&link, from_inside, to_outside, || link.loses_response());
        tokio::try_join!(requests, responses).map(drop)
    }
}

/// Copies one direction of a connection. Fails once `is_lost` says so of the bytes of a read.
async fn forward(
    link: &Link,
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    is_lost: impl Fn() -> bool,
) -> io::Result<()> {
    // Reading goes on while earlier bytes wait, or their delays would add up.
    let (sender, mut receiver) = mpsc::channel::<(Instant, Bytes)>(CHUNKS_MAX);
    let read = async {
        let sender = sender;
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(CHUNK_BYTES);
            if from.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
            if is_lost() {
                return Err(io::Error::from(io::ErrorKind::ConnectionAborted));
            }
            let chunk = (Instant::now() + link.delay(), buffer.split().freeze());
            sender.send(chunk).await.map_err(io::Error::other)?;
        }
    };
    let write = async {
        while let Some((due, chunk)) = receiver.recv().await {
            // A timer that has expired would still wait for the next millisecond.
            if due > Instant::now() {
                sleep_until(due).await;
            }
            link.wait_until_whole().await;
            to.write_all(&chunk).await?;
        }
        link.wait_until_whole().await;
        to.shutdown().await
    };
    tokio::try_join!(read, write).map(drop)
}

/// Passes on the gossip for a node. It leaves from the public port of its sender, so that the
/// replies pass a proxy too.
async fn relay_datagrams(network: Network, ports: Arc<[GossipPort]>, node: usize) {
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let Ok((length, source)) = ports[node].public.recv_from(&mut buffer).await else {
            continue;
        };
        let Some(sender) = ports.iter().position(|port| port.private == source) else { continue };
        let link = network.link(End::Node(sender), node);
        if link.is_cut() {
            continue;
        }
        let datagram = buffer[..length].to_vec();
        let ports = Arc::clone(&ports);
        tokio::spawn(async move {
            if !link.delay().is_zero() {
                sleep(link.delay()).await;
            }
            // Gossip expects to lose datagrams.
            let _ = ports[sender].public.send_to(&datagram, ports[node].private).await;
        });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::super::network::{Disruption, Links};
    use super::*;

    #[tokio::test]
    async fn bytes_wait_for_the_end_of_a_cut() {
        let network = Network::default();
        network.set(Some(Disruption::Cut(Links::ClientsOf(0))));
        let link = network.link(End::Client, 0);
        let (to, mut received) = tokio::io::duplex(CHUNK_BYTES);
        let mut forwarding = Box::pin(forward(&link, &b"request"[..], to, || false));
        assert!(forwarding.as_mut().now_or_never().is_none());
        assert!(received.read_u8().now_or_never().is_none());

        network.set(None);
        forwarding.await.expect("both ends work");
        let mut text = String::new();
        received.read_to_string(&mut text).await.expect("text");
        assert_eq!(text, "request");
    }

    #[tokio::test]
    async fn lost_response_breaks_the_connection() {
        let link = Network::default().link(End::Client, 0);
        let mut received = Vec::new();
        assert!(forward(&link, &b"response"[..], &mut received, || true).await.is_err());
        assert!(received.is_empty());
    }
}
