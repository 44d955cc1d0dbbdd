//! Tests the connections between nodes over real sockets.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::ids::{Boot, ClusterId, DiskId};
use sprawl_io::peer::tcp::TcpSockets;
use sprawl_io::peer::{Counter, Inbound, Lane, Options, Peers, Timeouts};
use sprawl_io::testing::network;
use sprawl_io::testing::network::Harness;

mod faults;
mod frames;
mod non_peers;
mod proxy;
mod relays;
mod security;

/// Timeout for anything that is expected to happen.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Starts a peer endpoint with short timeouts.
async fn node(disk: u8, configure: impl FnOnce(&mut Options)) -> (Peers<TcpSockets>, Inbound) {
    node_at(disk, TcpSockets::bind(any_port()).await.expect("bind"), configure).await
}

async fn node_at(
    disk: u8,
    sockets: TcpSockets,
    configure: impl FnOnce(&mut Options),
) -> (Peers<TcpSockets>, Inbound) {
    let address = sprawl_io::peer::Sockets::local(&sockets);
    let id = (DiskId(disk.into()), Boot(1));
    let mut options = Options::new(id, address, [disk; 32]);
    options.cluster = Some(ClusterId(1));
    options.timeouts = Timeouts {
        connect_max: Duration::from_millis(500),
        alive_every: Duration::from_millis(100),
        silence_max: Duration::from_millis(500),
        retry_delay_min: Duration::from_millis(10),
        retry_delay_max: Duration::from_millis(100),
        ..Timeouts::default()
    };
    configure(&mut options);
    Peers::start(sockets, options)
}

/// Echoes every request on a lane.
fn echo(inbound: &mut Inbound, lane: Lane) {
    let mut lane = inbound.lane(lane);
    tokio::spawn(async move {
        while let Some(incoming) = lane.recv().await {
            if let Some(answer) = incoming.answer {
                answer.answer(incoming.body);
            }
        }
    });
}

fn hello() -> Bytes {
    Bytes::from_static(b"hello")
}

/// Waits until a counter satisfies `condition`.
async fn wait_for_counter(label: &str, counter: &Counter, condition: impl Fn(u64) -> bool) {
    let counting = async {
        while !condition(counter.get()) {
            tokio::task::yield_now().await;
        }
    };
    let result = tokio::time::timeout(TIMEOUT, counting).await;
    assert!(result.is_ok(), "{label}: {}", counter.get());
}

struct Loopback;

fn any_port() -> SocketAddr {
    ([127, 0, 0, 1], 0).into()
}

impl Harness for Loopback {
    type Sockets = TcpSockets;

    async fn fresh(&mut self) -> TcpSockets {
        TcpSockets::bind(any_port()).await.expect("bind")
    }

    async fn again(&mut self, at: SocketAddr) -> TcpSockets {
        loop {
            match TcpSockets::bind(at).await {
                Ok(sockets) => return sockets,
                // The tasks of the previous endpoint release the port shortly.
                Err(_) => tokio::task::yield_now().await,
            }
        }
    }
}

#[tokio::test]
async fn tcp_passes_network_conformance() {
    network::check(&mut Loopback).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tcp_passes_network_conformance_on_multiple_threads() {
    network::check(&mut Loopback).await;
}

#[tokio::test]
async fn second_bind_to_the_same_port_fails() {
    let sockets = TcpSockets::bind(any_port()).await.expect("bind");
    let again = TcpSockets::bind(sprawl_io::peer::Sockets::local(&sockets)).await;
    let error = again.expect_err("the port is in use");
    assert_eq!(error.kind(), std::io::ErrorKind::AddrInUse);
}
