//! Reserves the ports of a sandbox's nodes, so that a node finds them free when it restarts.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use tokio::net::TcpSocket;

/// The usual ports of the first node. Each further node adds one.
const USUAL_HTTP: u16 = 9070;
const USUAL_KAFKA: u16 = 9092;
const USUAL_MQTT: u16 = 1883;
const USUAL_GRPC: u16 = 9080;
/// The most TCP ports that are tried in search of one that is free for UDP too.
const ATTEMPTS_MAX: usize = 100;

/// The ports of one node.
pub(super) struct Ports {
    pub(super) peer: Port,
    pub(super) http: Port,
    pub(super) kafka: Port,
    pub(super) mqtt: Port,
    pub(super) grpc: Port,
}

/// A port that the kernel does not assign again, because a socket is bound to it. That socket does
/// not listen, so a node, which sets `SO_REUSEADDR`, can.
pub(super) struct Port {
    pub(super) number: u16,
    _holder: TcpSocket,
}

impl Ports {
    /// Reserves the usual ports of the node with this index. Fails if one is in use.
    pub(super) fn usual(index: u16) -> io::Result<Self> {
        Self::reserve(|first| {
            let number = first + index;
            let probe = TcpListener::bind((Ipv4Addr::LOCALHOST, number)).map(drop);
            probe.map_err(|error| io::Error::other(format!("port {number}: {error}")))?;
            Port::reserve(number)
        })
    }

    /// Reserves any free ports.
    pub(super) fn free() -> io::Result<Self> {
        Self::reserve(|_| Port::reserve(0))
    }

    /// Returns each port with the flag by which a node listens on it.
    pub(super) fn flags(&self) -> [(&'static str, &Port); 5] {
        [
            ("--bind-port", &self.peer),
            ("--http-port", &self.http),
            ("--kafka-port", &self.kafka),
            ("--mqtt-port", &self.mqtt),
            ("--grpc-port", &self.grpc),
        ]
    }

    fn reserve(choose: impl Fn(u16) -> io::Result<Port>) -> io::Result<Self> {
        Ok(Self {
            peer: Port::reserve_for_gossip()?,
            http: choose(USUAL_HTTP)?,
            kafka: choose(USUAL_KAFKA)?,
            mqtt: choose(USUAL_MQTT)?,
            grpc: choose(USUAL_GRPC)?,
        })
    }
}

impl Port {
    pub(super) fn address(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.number))
    }

    fn reserve(number: u16) -> io::Result<Self> {
        // BSD systems share a port only between the wildcard address and a specific one.
        let ip =
            if cfg!(target_os = "linux") { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
        let holder = TcpSocket::new_v4()?;
        holder.set_reuseaddr(true)?;
        holder.bind(SocketAddr::from((ip, number)))?;
        Ok(Self { number: holder.local_addr()?.port(), _holder: holder })
    }

    fn reserve_for_gossip() -> io::Result<Self> {
        for _ in 0..ATTEMPTS_MAX {
            let port = Self::reserve(0)?;
            if UdpSocket::bind((Ipv4Addr::LOCALHOST, port.number)).is_ok() {
                return Ok(port);
            }
        }
        Err(io::Error::other("no port is free for both TCP and UDP"))
    }
}
