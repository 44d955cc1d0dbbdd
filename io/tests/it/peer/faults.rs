//! Tests calls and messages between two nodes under network faults.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use sprawl_io::peer::{CallError, Lane, Network, NotDelivered, Options, Sockets, Unknown};
use sprawl_io::testing::network::Harness;

use super::{Loopback, TIMEOUT, echo, hello, node, node_at, proxy, wait_for_counter};

#[tokio::test]
async fn slow_network_delays_calls_until_their_timeout() {
    let (one, _) = node(1, |_| {}).await;
    let (other, mut inbound) = node(2, |_| {}).await;
    echo(&mut inbound, Lane::Raft);
    let (proxy_address, faults) = proxy::start(other.local()).await;
    faults.delay_ms.store(50, SeqCst);
    let started = tokio::time::Instant::now();
    assert_eq!(one.call(proxy_address, Lane::Raft, hello(), TIMEOUT).await, Ok(hello()));
    assert!(
        started.elapsed() >= Duration::from_millis(100),
        "the delay applies in both directions"
    );
    let short_call = one.call(proxy_address, Lane::Raft, hello(), Duration::from_millis(60)).await;
    assert_eq!(short_call, Err(Unknown::TimedOut.into()));
    let (black_hole, faults) = proxy::start(other.local()).await;
    faults.drop_all.store(true, SeqCst);
    let short_call = one.call(black_hole, Lane::Raft, hello(), Duration::from_millis(60)).await;
    assert_eq!(
        short_call,
        Err(NotDelivered::Expired.into()),
        "the connection was never established"
    );
}

#[tokio::test]
async fn cut_connection_is_reestablished() {
    let (one, _) = node(1, |_| {}).await;
    let (other, mut inbound) = node(2, |_| {}).await;
    let mut lane = inbound.lane(Lane::Data);
    let (proxy_address, faults) = proxy::start(other.local()).await;
    for round in 0..5 {
        let call = one.call(proxy_address, Lane::Data, hello(), TIMEOUT);
        let cut = async {
            let received = lane.recv().await.expect("the network is running");
            faults.cut();
            received
        };
        let (call, received) = tokio::join!(call, cut);
        assert_eq!(call, Err(Unknown::Broken.into()), "round {round}");
        assert_eq!(received.body, hello());
    }
    wait_for_counter("inbound connections", &other.counters().inbound, |count| count == 0).await;
}

#[tokio::test]
async fn inbound_connection_ends_the_reconnect_backoff() {
    let long_backoff = |options: &mut Options| {
        options.timeouts.retry_delay_min = 2 * TIMEOUT;
        options.timeouts.retry_delay_max = 2 * TIMEOUT;
    };
    let (one, mut inbound) = node(1, long_backoff).await;
    echo(&mut inbound, Lane::Control);
    let at = Loopback.fresh().await.local();
    let missed = one.call(at, Lane::Data, hello(), TIMEOUT).await;
    assert!(
        matches!(missed, Err(CallError::NotDelivered(_))),
        "the peer is not listening yet: {missed:?}"
    );
    let (other, mut inbound) = node_at(2, Loopback.again(at).await, |_| {}).await;
    echo(&mut inbound, Lane::Data);
    assert_eq!(other.call(one.local(), Lane::Control, hello(), TIMEOUT).await, Ok(hello()));
    assert_eq!(one.call(at, Lane::Data, hello(), TIMEOUT).await, Ok(hello()));
}

#[tokio::test]
async fn half_open_connection_is_detected() {
    let (one, _) = node(1, |_| {}).await;
    let (other, mut inbound) = node(2, |_| {}).await;
    echo(&mut inbound, Lane::Control);
    let (proxy_address, faults) = proxy::start(other.local()).await;
    assert_eq!(one.call(proxy_address, Lane::Control, hello(), TIMEOUT).await, Ok(hello()));
    faults.drop_all.store(true, SeqCst);
    let lost = one.call(proxy_address, Lane::Control, hello(), TIMEOUT).await;
    assert_eq!(lost, Err(Unknown::Broken.into()));
    // The side that times out first closes, and the proxy does forward the close.
    wait_for_counter("inbound connections", &other.counters().inbound, |count| count == 0).await;
    wait_for_counter("outbound connections", &one.counters().outbound, |count| count == 0).await;
    let timeouts = one.counters().silent.get() + other.counters().silent.get();
    assert!(timeouts >= 1, "the connection was closed by the keepalive timeout");
    let silent = one.call(proxy_address, Lane::Control, hello(), TIMEOUT).await;
    let unreachable = CallError::NotDelivered(NotDelivered::Unreachable(String::new()));
    let same = std::mem::discriminant(&unreachable);
    let silent = silent.expect_err("the handshake gets no response");
    assert_eq!(std::mem::discriminant(&silent), same, "{silent}");
    faults.drop_all.store(false, SeqCst);
    let healed =
        async { while one.call(proxy_address, Lane::Control, hello(), TIMEOUT).await.is_err() {} };
    assert!(tokio::time::timeout(TIMEOUT, healed).await.is_ok(), "the peer is reachable again");
}

/// Corruption of any header or body byte closes the connection, and no corrupt data is delivered.
#[tokio::test]
async fn flipped_bit_closes_the_connection() {
    let (one, _) = node(1, |_| {}).await;
    let (other, mut inbound) = node(2, |_| {}).await;
    let mut lane = inbound.lane(Lane::Data);
    let (proxy_address, faults) = proxy::start(other.local()).await;
    let body: Bytes = (0..200_u8).collect::<Vec<_>>().into();
    let mut arrived = 0;
    for byte in (0..224).step_by(5) {
        let call = async {
            while one.call(proxy_address, Lane::Data, body.clone(), TIMEOUT).await.is_err() {}
        };
        let respond = async {
            let incoming = lane.recv().await.expect("the network is running");
            assert!(incoming.body == body, "the body arrives unchanged");
            arrived += 1;
            incoming.answer.expect("the message is a request").answer(Bytes::new());
        };
        tokio::join!(call, respond);
        faults.flip_after.store(byte, SeqCst);
        let corrupted = one.call(proxy_address, Lane::Data, body.clone(), TIMEOUT).await;
        assert_eq!(corrupted, Err(Unknown::Broken.into()), "byte {byte}");
    }
    let protocol_errors = other.counters().nonsense.get();
    assert_eq!(protocol_errors, arrived, "each bit flip was counted as a protocol error");
}

#[tokio::test]
async fn idle_connection_is_closed_and_reopened() {
    let (one, _) = node(1, |options| {
        options.timeouts.idle_max = Duration::from_millis(50);
    })
    .await;
    let (other, mut inbound) = node(2, |_| {}).await;
    echo(&mut inbound, Lane::Raft);
    for _ in 0..3 {
        let response = one.call(other.local(), Lane::Raft, hello(), TIMEOUT).await;
        assert_eq!(response, Ok(hello()));
        wait_for_counter("outbound connections", &one.counters().outbound, |count| count == 0)
            .await;
        wait_for_counter("inbound connections", &other.counters().inbound, |count| count == 0)
            .await;
    }
    assert_eq!(one.counters().broken.get() + other.counters().broken.get(), 0);
}
