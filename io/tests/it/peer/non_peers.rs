//! Tests connections to the peer port from clients that are not nodes.

use std::sync::atomic::Ordering::SeqCst;

use sprawl_io::peer::{ClusterKey, Lane, Network};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{TIMEOUT, echo, hello, node, proxy, wait_for_counter};

/// Maximum number of pending handshakes before further connections are rejected.
const HANDSHAKES_MAX: usize = 256;

#[tokio::test]
async fn invalid_or_missing_handshake_closes_the_connection() {
    let (one, _) = node(1, |_| {}).await;
    let first: [&[u8]; 5] =
        [b"GET / HTTP/1.1\r\n\r\n", b"", b"\x10\0\0\0", &[0; 64], b"\x04\0\0\0\0\0\0\0sprl"];
    for bytes in first {
        let before = one.counters().nonsense.get();
        let mut client = TcpStream::connect(one.local()).await.expect("connect");
        client.write_all(bytes).await.expect("write");
        let mut response = Vec::new();
        let closed = timeout(TIMEOUT, client.read_to_end(&mut response)).await;
        // The read ends with EOF, or with a reset if the node left bytes unread.
        assert!(closed.is_ok(), "the connection is closed");
        assert!(response.is_empty(), "unexpected response to {bytes:?}");
        wait_for_counter("protocol errors", &one.counters().nonsense, |count| count == before + 1)
            .await;
    }
}

#[tokio::test]
async fn silent_connections_do_not_lock_out_a_node() {
    let (one, _) = node(1, |_| {}).await;
    let (other, mut inbound) = node(2, |_| {}).await;
    echo(&mut inbound, Lane::Raft);
    let mut clients = Vec::new();
    for _ in 0..HANDSHAKES_MAX + 8 {
        clients.push(TcpStream::connect(other.local()).await.expect("connect"));
    }
    wait_for_counter("rejected connections", &other.counters().turned_away, |count| count >= 8)
        .await;
    let calls =
        async { while one.call(other.local(), Lane::Raft, hello(), TIMEOUT).await.is_err() {} };
    assert!(timeout(TIMEOUT, calls).await.is_ok(), "the node connects eventually");
}

/// A recording of a node's traffic, including its proof of the cluster key, cannot be replayed.
#[tokio::test]
async fn replayed_handshake_is_rejected() {
    let keyed = |options: &mut sprawl_io::peer::Options| {
        options.key = ClusterKey::new(b"the key");
    };
    let (one, _) = node(1, keyed).await;
    let (other, mut inbound) = node(2, keyed).await;
    let mut lane = inbound.lane(Lane::Raft);
    let (proxy_address, faults) = proxy::start(other.local()).await;
    one.tell(proxy_address, Lane::Raft, hello());
    let genuine = timeout(TIMEOUT, lane.recv())
        .await
        .expect("message arrives in time")
        .expect("the network is running");
    assert_eq!(genuine.body, hello());
    faults.drop_all.store(true, SeqCst);
    let recorded = faults.recorded.lock().expect("lock is not poisoned").clone();
    let mut client = TcpStream::connect(other.local()).await.expect("connect");
    client.write_all(&recorded).await.expect("write");
    wait_for_counter("rejected handshakes", &other.counters().refused, |count| count == 1).await;
    assert!(lane.try_recv().is_err(), "no replayed message was delivered");
}
