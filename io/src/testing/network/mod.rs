//! Conformance tests for [`Network`], which must pass over every implementation of [`Sockets`].
//!
//! Each test is a function that starts the nodes that it needs, and panics on failure.

mod admission;
mod order;

use std::future::Future;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::ids::{Boot, ClusterId, DiskId};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::peer::{
    CallError, Class, ClusterKey, Inbound, Incoming, KnownBoots, Lane, Network, NotDelivered,
    Options, Peers, Refusal, Sockets, Timeouts, Unknown,
};

/// Timeout for events that must happen.
const LONG_TIMEOUT: Duration = Duration::from_secs(20);
/// Time to wait for events that must not happen.
const SHORT_TIMEOUT: Duration = Duration::from_millis(300);
/// The cluster id of the test nodes.
const CLUSTER: ClusterId = ClusterId(0xC1);

/// Creates the sockets that the tests run on.
pub trait Harness {
    /// The implementation under test.
    type Sockets: Sockets;

    /// Creates sockets at a new address.
    fn fresh(&mut self) -> impl Future<Output = Self::Sockets>;

    /// Creates sockets at an address that an earlier process used, as soon as it is free.
    fn again(&mut self, at: SocketAddr) -> impl Future<Output = Self::Sockets>;
}

/// Runs all conformance tests.
///
/// # Panics
///
/// If a test fails.
pub async fn check<B: Harness>(harness: &mut B) {
    call_gets_a_response(harness).await;
    datagrams_arrive(harness).await;
    rejected_request_is_not_delivered(harness).await;
    sent_request_without_response_is_unknown(harness).await;
    dropped_request_is_reported_to_the_caller(harness).await;
    order::messages_keep_their_order(harness).await;
    order::requests_keep_their_order(harness).await;
    order::send_queue_is_bounded(harness).await;
    order::large_body_does_not_block_other_classes(harness).await;
    order::slow_receiver_stalls_only_its_lane(harness).await;
    admission::restarted_peer_is_reached(harness).await;
    admission::stale_boot_is_refused(harness).await;
    admission::copy_with_same_boot_is_refused(harness).await;
    admission::only_one_boot_of_a_directory_is_a_member(harness).await;
    admission::another_cluster_is_refused(harness).await;
    admission::wrong_key_is_refused(harness).await;
    admission::incompatible_versions_are_refused(harness).await;
    admission::node_without_cluster_may_only_join(harness).await;
    admission::another_node_at_the_address_gets_nothing(harness).await;
}

/// A test node.
struct Node<S> {
    peers: Peers<S>,
    inbound: Inbound,
    address: SocketAddr,
}

/// Short timeouts that keep the tests fast.
fn test_timeouts() -> Timeouts {
    Timeouts {
        connect_max: Duration::from_secs(2),
        alive_every: Duration::from_millis(100),
        silence_max: Duration::from_secs(2),
        idle_max: Duration::from_secs(60),
        retry_delay_min: Duration::from_millis(10),
        retry_delay_max: Duration::from_millis(200),
    }
}

/// The options of a cluster member.
fn member(disk: u128, boot: u64, address: SocketAddr) -> Options {
    let mut entropy = [0; 32];
    entropy[..16].copy_from_slice(&disk.to_le_bytes());
    entropy[16..24].copy_from_slice(&boot.to_le_bytes());
    let options = Options::new((DiskId(disk), Boot(boot)), address, entropy);
    let name = format!("node-{disk}");
    Options { cluster: Some(CLUSTER), run: boot, timeouts: test_timeouts(), name, ..options }
}

fn start<S: Sockets>(sockets: S, options: impl FnOnce(SocketAddr) -> Options) -> Node<S> {
    let address = sockets.local();
    let (peers, inbound) = Peers::start(sockets, options(address));
    Node { peers, inbound, address }
}

/// Starts two members.
async fn pair<B: Harness>(harness: &mut B) -> (Node<B::Sockets>, Node<B::Sockets>) {
    let one = start(harness.fresh().await, |at| member(1, 1, at));
    let other = start(harness.fresh().await, |at| member(2, 1, at));
    (one, other)
}

/// Closes the nodes' networks, which aborts their requests in flight.
fn close<S: Sockets, const N: usize>(nodes: [&Node<S>; N]) {
    nodes.iter().for_each(|node| node.peers.close());
}

/// Awaits a future, and panics after `LONG_TIMEOUT`.
async fn within_timeout<T>(what: &str, future: impl Future<Output = T>) -> T {
    timeout(LONG_TIMEOUT, future).await.unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

async fn next(what: &str, lane: &mut mpsc::Receiver<Incoming>) -> Incoming {
    within_timeout(what, lane.recv())
        .await
        .unwrap_or_else(|| panic!("the lane closed while waiting for {what}"))
}

/// Echoes every request on a lane until the network closes.
fn echo(mut lane: mpsc::Receiver<Incoming>) {
    tokio::spawn(async move {
        while let Some(incoming) = lane.recv().await {
            if let Some(answer) = incoming.answer {
                answer.answer(incoming.body);
            }
        }
    });
}

fn text(text: impl Into<String>) -> Bytes {
    Bytes::from(text.into())
}

/// Sleeps briefly so that other tasks can run.
async fn short_sleep() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

/// Makes a call that must eventually succeed. Retries if it is not delivered, or if it used a
/// connection that the peer had already closed.
async fn call_with_retry<S: Sockets>(from: &Node<S>, to: SocketAddr, lane: Lane) -> Bytes {
    let retrying = async {
        loop {
            match from.peers.call(to, lane, text("hello"), LONG_TIMEOUT).await {
                Ok(answer) => return answer,
                Err(CallError::NotDelivered(_) | CallError::Unknown(Unknown::Broken)) => {
                    short_sleep().await;
                }
                Err(unknown) => panic!("call to {to} failed: {unknown}"),
            }
        }
    };
    within_timeout("a retried call to succeed", retrying).await
}

async fn call_gets_a_response<B: Harness>(harness: &mut B) {
    let (one, mut other) = pair(harness).await;
    for lane in Lane::ALL {
        let mut received = other.inbound.lane(lane);
        let pending_call = one.peers.call(other.address, lane, text("what?"), LONG_TIMEOUT);
        let answered = async {
            let incoming = next("a request", &mut received).await;
            assert_eq!((incoming.lane, &incoming.body[..]), (lane, &b"what?"[..]));
            let from = &incoming.from;
            assert_eq!((from.disk, from.boot), (DiskId(1), Boot(1)), "sender identity");
            assert_eq!((from.address, from.cluster), (one.address, Some(CLUSTER)));
            assert_eq!(from.name, "node-1");
            incoming.answer.expect("a request has a responder").answer(text("this"));
        };
        let (answer, ()) = tokio::join!(pending_call, answered);
        assert_eq!(answer, Ok(text("this")), "on {lane:?}");
        let message = text("a message");
        one.peers.tell(other.address, lane, message.clone());
        let incoming = next("a message", &mut received).await;
        assert_eq!(incoming.body, message);
        assert!(incoming.answer.is_none(), "a one-way message has no responder");
    }
    assert_eq!(one.peers.counters().outbound.get(), 5, "one connection per class");
    assert_eq!(other.peers.counters().inbound.get(), 5);
    close([&one, &other]);
}

async fn datagrams_arrive<B: Harness>(harness: &mut B) {
    let (one, mut other) = pair(harness).await;
    let mut received = other.inbound.datagrams();
    let longest = crate::peer::DATAGRAM_BYTES_MAX;
    one.peers.datagram(other.address, vec![1; longest + 1].into());
    assert_eq!(one.peers.counters().datagrams_dropped.get(), 1, "an oversized datagram is dropped");
    for length in [0, 1, longest] {
        one.peers.datagram(other.address, vec![7; length].into());
        let datagram =
            within_timeout("a datagram", received.recv()).await.expect("the network is open");
        assert_eq!((datagram.from, datagram.body.len()), (one.address, length));
    }
    close([&one, &other]);
}

async fn rejected_request_is_not_delivered<B: Harness>(harness: &mut B) {
    let (one, mut other) = pair(harness).await;
    drop(other.inbound.lane(Lane::Raft));
    let call = |to, lane, bytes: usize| {
        let peers = one.peers.clone();
        async move { peers.call(to, lane, vec![0; bytes].into(), LONG_TIMEOUT).await }
    };
    let no_receiver = within_timeout("a refusal", call(other.address, Lane::Raft, 9)).await;
    assert_eq!(no_receiver, Err(NotDelivered::NobodyListens.into()));
    let bytes_max = Lane::Control.body_bytes_max();
    let long = call(other.address, Lane::Control, bytes_max + 1).await;
    assert_eq!(long, Err(NotDelivered::TooLong { bytes: bytes_max + 1, bytes_max }.into()));
    close([&other]);
    let empty = harness.fresh().await;
    let nowhere = empty.local();
    drop(empty);
    let refused = within_timeout("a refusal", call(nowhere, Lane::Raft, 9)).await;
    let unreachable = CallError::NotDelivered(NotDelivered::Unreachable(String::new()));
    match refused {
        Err(CallError::NotDelivered(NotDelivered::Unreachable(_))) => {}
        other => panic!("expected {unreachable:?}, got {other:?}"),
    }
    one.peers.tell(nowhere, Lane::Control, text("lost"));
    let again = within_timeout("a refusal", call(nowhere, Lane::Control, 9)).await;
    assert!(matches!(again, Err(CallError::NotDelivered(_))), "{again:?}");
    assert_eq!(one.peers.counters().dropped_unreachable.get(), 1, "the dropped message is counted");
    close([&one]);
    let closed = call(nowhere, Lane::Control, 9).await;
    assert_eq!(closed, Err(NotDelivered::Closed.into()));
}

async fn sent_request_without_response_is_unknown<B: Harness>(harness: &mut B) {
    let (one, mut other) = pair(harness).await;
    let mut lane = other.inbound.lane(Lane::Raft);
    let began = Instant::now();
    let late = one.peers.call(other.address, Lane::Raft, text("never"), SHORT_TIMEOUT);
    let (late, held) = tokio::join!(late, next("a request", &mut lane));
    assert_eq!(late, Err(Unknown::TimedOut.into()));
    assert!(began.elapsed() >= SHORT_TIMEOUT, "the call waits for its full timeout");
    held.answer.expect("a request has a responder").answer(text("too late"));
    // The late response does not affect later calls.
    let pending_call = one.peers.call(other.address, Lane::Raft, text("then"), LONG_TIMEOUT);
    let broken = async {
        let taken = next("a request", &mut lane).await;
        assert_eq!(taken.body, text("then"));
        other.peers.close();
        taken
    };
    let (pending_call, _taken) =
        within_timeout("the end of a call", async { tokio::join!(pending_call, broken) }).await;
    assert_eq!(pending_call, Err(Unknown::Broken.into()));
    close([&one]);
}

async fn dropped_request_is_reported_to_the_caller<B: Harness>(harness: &mut B) {
    let (one, mut other) = pair(harness).await;
    let mut lane = other.inbound.lane(Lane::Data);
    let pending_call = one.peers.call(other.address, Lane::Data, text("x"), LONG_TIMEOUT);
    let dropped = async { drop(next("a request", &mut lane).await) };
    let (pending_call, ()) = tokio::join!(pending_call, dropped);
    assert_eq!(pending_call, Err(Unknown::Unanswered.into()));
    close([&one, &other]);
}
