//! The link between the clusters. Nodes speak HTTP on madsim's network, which has no settings for a
//! single link. So the mirror connects to a relay, which carries each connection across the
//! simulated network to a node of the source.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use sprawl_io::peer::Sockets;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::env::net::{LinkConfig, SimNetwork, SimSockets};
use crate::worlds::cluster::machine::ip;
use crate::worlds::cluster::secure_process::HTTP_PORT;

/// The relay's end at the target. The world's madsim node has this address.
pub(super) const NEAR: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 9, 0, 1));
/// The relay's end at the source.
pub(super) const FAR: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 9, 0, 2));
/// The port that leads to machine 0. The next ports lead to the next machines.
const FIRST_PORT: u16 = 9_100;
/// The most bytes per packet.
const PACKET_BYTES: usize = 1_400;

/// Starts a relay to each of the source's machines, and returns their URLs.
pub(super) fn start(
    net: &SimNetwork,
    config: LinkConfig,
    machines: impl Iterator<Item = usize>,
) -> Vec<String> {
    net.set(NEAR, FAR, |link| *link = config);
    net.set(FAR, NEAR, |link| *link = config);
    let relay = |machine| {
        let port = FIRST_PORT + machine as u16;
        let bind = |end| net.bind(SocketAddr::new(end, port)).expect("the port is free");
        tokio::spawn(serve_near_end(bind(NEAR), port));
        tokio::spawn(serve_far_end(bind(FAR), SocketAddr::new(ip(machine), HTTP_PORT)));
        format!("http://{NEAR}:{port}")
    };
    machines.map(relay).collect()
}

async fn serve_near_end(sockets: SimSockets, port: u16) {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await;
    let listener = listener.expect("the port is free");
    while let Ok((stream, _)) = listener.accept().await {
        let sockets = sockets.clone();
        tokio::spawn(async move {
            if let Ok((reader, writer)) = sockets.connect(SocketAddr::new(FAR, port)).await {
                splice(stream, reader, writer).await;
            }
        });
    }
}

async fn serve_far_end(sockets: SimSockets, node: SocketAddr) {
    while let Ok((_, (reader, writer))) = sockets.accept().await {
        tokio::spawn(async move {
            if let Ok(stream) = TcpStream::connect(node).await {
                splice(stream, reader, writer).await;
            }
        });
    }
}

/// Forwards bytes in both directions. Closes both connections when one of them ends or fails.
async fn splice(
    stream: TcpStream,
    reader: impl AsyncRead + Unpin,
    writer: impl AsyncWrite + Unpin,
) {
    let (stream_reader, stream_writer) = tokio::io::split(stream);
    tokio::select! {
        biased;
        _ = forward(stream_reader, writer) => {}
        _ = forward(reader, stream_writer) => {}
    }
}

async fn forward(
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut packet = vec![0; PACKET_BYTES];
    while let length @ 1.. = reader.read(&mut packet).await? {
        writer.write_all(&packet[..length]).await?;
        writer.flush().await?;
    }
    Ok(())
}
