//! A cluster whose nodes reach each other through proxies with a round trip of 300 ms.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::{Instant, sleep_until};

use crate::addresses::publish;
use crate::http::read_all;
use crate::nodes::{Nodes, all_healthy, effective_replicas, has_voters};
use crate::process::{eventually, reserve_port};

/// The delay in each direction.
const DELAY: Duration = Duration::from_millis(150);

/// The treatment of the bytes that pass a proxy.
#[derive(Clone)]
pub(crate) enum Tap {
    Delay,
    /// Appends the bytes of all connections and datagrams to a buffer.
    Record(Arc<Mutex<Vec<u8>>>),
}

impl Tap {
    /// Returns the time at which to forward `bytes`.
    fn pass(&self, bytes: &[u8]) -> Instant {
        let Self::Record(buffer) = self else { return Instant::now() + DELAY };
        buffer.lock().expect("the lock is not poisoned").extend(bytes);
        Instant::now()
    }
}

async fn delay_stream(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, tap: Tap) {
    let (queue, mut queued) = tokio::sync::mpsc::channel(1_024);
    tokio::spawn(async move {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer).await
            && queue.send((tap.pass(&buffer[..length]), buffer[..length].to_vec())).await.is_ok()
        {
        }
    });
    while let Some((due, bytes)) = queued.recv().await {
        sleep_until(due).await;
        if to.write_all(&bytes).await.is_err() {
            return;
        }
    }
}

async fn proxy_streams(listener: TcpListener, node: SocketAddr, tap: Tap) {
    while let Ok((client, _)) = listener.accept().await {
        let Ok(server) = TcpStream::connect(node).await else { continue };
        client.set_nodelay(true).and(server.set_nodelay(true)).expect("a socket option");
        let (client, server) = (client.into_split(), server.into_split());
        tokio::spawn(delay_stream(client.0, server.1, tap.clone()));
        tokio::spawn(delay_stream(server.0, client.1, tap.clone()));
    }
}

fn delay_datagram(socket: &Arc<UdpSocket>, bytes: &[u8], to: SocketAddr, tap: &Tap) {
    let (socket, bytes, due) = (socket.clone(), bytes.to_vec(), tap.pass(bytes));
    tokio::spawn(async move {
        sleep_until(due).await;
        socket.send_to(&bytes, to).await
    });
}

/// Forwards each client's datagrams from a separate socket, so that responses can be routed back.
async fn proxy_datagrams(front: Arc<UdpSocket>, node: SocketAddr, tap: Tap) {
    let (mut clients, mut buffer) = (BTreeMap::new(), [0; 2_048]);
    while let Ok((length, client)) = front.recv_from(&mut buffer).await {
        let back = clients.entry(client).or_insert_with(|| {
            let (front, back) = (front.clone(), bind_datagrams("0"));
            let (responses, tap) = (back.clone(), tap.clone());
            tokio::spawn(async move {
                let mut buffer = [0; 2_048];
                while let Ok(length) = responses.recv(&mut buffer).await {
                    delay_datagram(&front, &buffer[..length], client, &tap);
                }
            });
            back
        });
        delay_datagram(back, &buffer[..length], node, &tap);
    }
}

fn bind_datagrams(port: &str) -> Arc<UdpSocket> {
    let socket = std::net::UdpSocket::bind(format!("127.0.0.1:{port}")).expect("a port");
    socket.set_nonblocking(true).expect("a socket option");
    Arc::new(UdpSocket::from_std(socket).expect("a runtime"))
}

/// Starts a proxy to a node's port, and returns the proxy's port.
pub(crate) async fn start_tapped_proxy(node_port: &str, tap: Tap) -> String {
    let node = format!("127.0.0.1:{node_port}").parse().expect("an address");
    let port = reserve_port();
    let listener = TcpListener::bind(format!("127.0.0.1:{port}")).await.expect("a port");
    tokio::spawn(proxy_streams(listener, node, tap.clone()));
    tokio::spawn(proxy_datagrams(bind_datagrams(&port), node, tap));
    port
}

#[test]
fn cluster_elects_and_fails_over_at_a_300_ms_round_trip() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut nodes = Nodes::new(3);
    let proxies: Vec<_> = nodes
        .ports
        .iter()
        .map(|port| runtime.block_on(start_tapped_proxy(port, Tap::Delay)))
        .collect();
    nodes.seeds = format!("127.0.0.1:{}", proxies[0]);
    for (at, proxy) in proxies.iter().enumerate() {
        nodes.start_with(at, &["--advertise-port", proxy, "--node-id", &nodes.name(at)]);
    }
    nodes.wait_for_voter_change(3);
    nodes.wait_for("three voters", |status| all_healthy(status, 3) && has_voters(status, 3));
    publish(nodes.node(1), "before");
    eventually("three replicas", || (effective_replicas(&nodes, 1, "t") == 3).then_some(()));

    let old = nodes.wait_for("a leader", |_| true)["leader"].clone();
    nodes.kill(nodes.index_of(&old));
    nodes.wait_for("another leader", |status| status["leader"] != old);
    let survivor = nodes.node(nodes.live().next().expect("two nodes run"));
    publish(survivor, "after");
    assert_eq!(read_all(&survivor.address, "t").len(), 2);
}
