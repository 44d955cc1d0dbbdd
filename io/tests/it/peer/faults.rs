//! Tests calls and messages between two nodes under network faults.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use sprawl_io::peer::{CallError, Lane, Network, NotDelivered, Options, Sockets, Unknown};
use sprawl_io::testing::network::Bench;

use super::{Loopback, SOON, counted, echo, hello, node, node_at, proxy};

#[tokio::test]
async fn a_slow_network_is_waited_for() {
    let (one, _) = node(1, |_| {}).await;
    let (other, mut inbound) = node(2, |_| {}).await;
    echo(&mut inbound, Lane::Raft);
    let (way, faults) = proxy::between(other.local()).await;
    faults.delay_ms.store(50, SeqCst);
    let began = tokio::time::Instant::now();
    assert_eq!(one.call(way, Lane::Raft, hello(), SOON).await, Ok(hello()));
    assert!(began.elapsed() >= Duration::from_millis(100), "the delay applies in both directions");
    let hasty = one.call(way, Lane::Raft, hello(), Duration::from_millis(60)).await;
    assert_eq!(hasty, Err(Unknown::TimedOut.into()));
    let (nowhere, faults) = proxy::between(other.local()).await;
    faults.swallow.store(true, SeqCst);
    let hasty = one.call(nowhere, Lane::Raft, hello(), Duration::from_millis(60)).await;
    assert_eq!(hasty, Err(NotDelivered::Expired.into()), "the connection was never established");
}

#[tokio::test]
async fn a_cut_connection_is_made_anew() {
    let (one, _) = node(1, |_| {}).await;
    let (other, mut inbound) = node(2, |_| {}).await;
    let mut lane = inbound.lane(Lane::Data);
    let (way, faults) = proxy::between(other.local()).await;
    for round in 0..5 {
        let asked = one.call(way, Lane::Data, hello(), SOON);
        let cut = async {
            let taken = lane.recv().await.expect("the network is running");
            faults.cut();
            taken
        };
        let (asked, taken) = tokio::join!(asked, cut);
        assert_eq!(asked, Err(Unknown::Broken.into()), "round {round}");
        assert_eq!(taken.body, hello());
    }
    counted("inbound connections", &other.counters().inbound, |count| count == 0).await;
}

#[tokio::test]
async fn whoever_comes_is_reached_at_once() {
    let forever = |options: &mut Options| {
        (options.pace.retry_delay_min, options.pace.retry_delay_max) = (2 * SOON, 2 * SOON);
    };
    let (one, mut inbound) = node(1, forever).await;
    echo(&mut inbound, Lane::Control);
    let at = Loopback.fresh().await.local();
    let missed = one.call(at, Lane::Data, hello(), SOON).await;
    assert!(matches!(missed, Err(CallError::NotDelivered(_))), "the peer is not listening yet: {missed:?}");
    let (other, mut inbound) = node_at(2, Loopback.again(at).await, |_| {}).await;
    echo(&mut inbound, Lane::Data);
    assert_eq!(other.call(one.local(), Lane::Control, hello(), SOON).await, Ok(hello()));
    assert_eq!(one.call(at, Lane::Data, hello(), SOON).await, Ok(hello()));
}

#[tokio::test]
async fn a_half_open_connection_is_noticed() {
    let (one, _) = node(1, |_| {}).await;
    let (other, mut inbound) = node(2, |_| {}).await;
    echo(&mut inbound, Lane::Control);
    let (way, faults) = proxy::between(other.local()).await;
    assert_eq!(one.call(way, Lane::Control, hello(), SOON).await, Ok(hello()));
    faults.swallow.store(true, SeqCst);
    let lost = one.call(way, Lane::Control, hello(), SOON).await;
    assert_eq!(lost, Err(Unknown::Broken.into()));
    // The side that times out first closes, and the proxy does forward the close.
    counted("inbound connections", &other.counters().inbound, |count| count == 0).await;
    counted("outbound connections", &one.counters().outbound, |count| count == 0).await;
    let noticed = one.counters().silent.get() + other.counters().silent.get();
    assert!(noticed >= 1, "the connection was closed by the keepalive timeout");
    let silent = one.call(way, Lane::Control, hello(), SOON).await;
    let unreachable = CallError::NotDelivered(NotDelivered::Unreachable(String::new()));
    let same = std::mem::discriminant(&unreachable);
    let silent = silent.expect_err("the handshake gets no response");
    assert_eq!(std::mem::discriminant(&silent), same, "{silent}");
    faults.swallow.store(false, SeqCst);
    let healed = async { while one.call(way, Lane::Control, hello(), SOON).await.is_err() {} };
    assert!(tokio::time::timeout(SOON, healed).await.is_ok(), "the peer is reachable again");
}

/// Corruption of any header or body byte closes the connection, and no corrupt data is delivered.
#[tokio::test]
async fn a_flipped_bit_ends_the_connection() {
    let (one, _) = node(1, |_| {}).await;
    let (other, mut inbound) = node(2, |_| {}).await;
    let mut lane = inbound.lane(Lane::Data);
    let (way, faults) = proxy::between(other.local()).await;
    let body: Bytes = (0..200_u8).collect::<Vec<_>>().into();
    let mut arrived = 0;
    for byte in (0..224).step_by(5) {
        let asked = async { while one.call(way, Lane::Data, body.clone(), SOON).await.is_err() {} };
        let answered = async {
            let incoming = lane.recv().await.expect("the network is running");
            assert!(incoming.body == body, "the body arrives unchanged");
            arrived += 1;
            incoming.answer.expect("the message is a request").answer(Bytes::new());
        };
        tokio::join!(asked, answered);
        faults.flip_after.store(byte, SeqCst);
        let damaged = one.call(way, Lane::Data, body.clone(), SOON).await;
        assert_eq!(damaged, Err(Unknown::Broken.into()), "byte {byte}");
    }
    let nonsense = other.counters().nonsense.get();
    assert_eq!(nonsense, arrived, "each bit flip was counted as a protocol error");
}

#[tokio::test]
async fn an_idle_connection_is_closed_and_made_again() {
    let (one, _) = node(1, |options| {
        options.pace.idle_max = Duration::from_millis(50);
    })
    .await;
    let (other, mut inbound) = node(2, |_| {}).await;
    echo(&mut inbound, Lane::Raft);
    for _ in 0..3 {
        let answer = one.call(other.local(), Lane::Raft, hello(), SOON).await;
        assert_eq!(answer, Ok(hello()));
        counted("outbound connections", &one.counters().outbound, |count| count == 0).await;
        counted("inbound connections", &other.counters().inbound, |count| count == 0).await;
    }
    assert_eq!(one.counters().broken.get() + other.counters().broken.get(), 0);
}
