//! A proxy in front of a node's peer port, which records all connections and datagrams.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use crate::process::reserve_port;

/// The bytes that have passed a proxy, in either direction.
type Recording = Arc<Mutex<Vec<u8>>>;

/// Starts a proxy to a node's port, and returns the proxy's port.
pub(crate) async fn start_recording_proxy(node_port: &str, recording: Recording) -> String {
    let node = format!("127.0.0.1:{node_port}").parse().expect("an address");
    let port = reserve_port();
    let listener = TcpListener::bind(format!("127.0.0.1:{port}")).await.expect("a port");
    tokio::spawn(proxy_streams(listener, node, recording.clone()));
    tokio::spawn(proxy_datagrams(bind_datagrams(&port), node, recording));
    port
}

fn record(recording: &Recording, bytes: &[u8]) {
    recording.lock().expect("the lock is not poisoned").extend_from_slice(bytes);
}

async fn proxy_streams(listener: TcpListener, node: SocketAddr, recording: Recording) {
    while let Ok((client, _)) = listener.accept().await {
        let Ok(server) = TcpStream::connect(node).await else { continue };
        client.set_nodelay(true).and(server.set_nodelay(true)).expect("a socket option");
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        tokio::spawn(forward_stream(from_client, to_server, recording.clone()));
        tokio::spawn(forward_stream(from_server, to_client, recording.clone()));
    }
}

async fn forward_stream(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, recording: Recording) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        record(&recording, &buffer[..length]);
        if to.write_all(&buffer[..length]).await.is_err() {
            return;
        }
    }
}

/// Forwards each client's datagrams from a separate socket, so that responses can be routed back.
async fn proxy_datagrams(front: Arc<UdpSocket>, node: SocketAddr, recording: Recording) {
    let mut clients = BTreeMap::new();
    let mut buffer = [0; 2_048];
    while let Ok((length, client)) = front.recv_from(&mut buffer).await {
        let back = clients.entry(client).or_insert_with(|| {
            let back = bind_datagrams("0");
            tokio::spawn(return_datagrams(back.clone(), front.clone(), client, recording.clone()));
            back
        });
        forward_datagram(back, &buffer[..length], node, &recording).await;
    }
}

async fn return_datagrams(
    back: Arc<UdpSocket>,
    front: Arc<UdpSocket>,
    client: SocketAddr,
    recording: Recording,
) {
    let mut buffer = [0; 2_048];
    while let Ok(length) = back.recv(&mut buffer).await {
        forward_datagram(&front, &buffer[..length], client, &recording).await;
    }
}

async fn forward_datagram(socket: &UdpSocket, bytes: &[u8], to: SocketAddr, recording: &Recording) {
    record(recording, bytes);
    // A datagram that cannot be sent is lost, as on any network.
    let _ = socket.send_to(bytes, to).await;
}

fn bind_datagrams(port: &str) -> Arc<UdpSocket> {
    let socket = std::net::UdpSocket::bind(format!("127.0.0.1:{port}")).expect("a port");
    socket.set_nonblocking(true).expect("a socket option");
    Arc::new(UdpSocket::from_std(socket).expect("a runtime"))
}
