//! Forwarding of requests that arrive at a node that does not lead their partition.

mod appends;
mod compaction;
mod cursors;
mod fencing;
mod follower_reads;
mod handover;
mod leader_change;
mod ordering;
mod prefetch;
mod ranges;
mod recreated;
mod sharing;

use std::time::Duration;

use proptest::prelude::*;
use sprawl_core::broker::request::{
    AckToken, Delivered, FetchFrom, Request, Response, Routed, Settlement,
};
use sprawl_core::broker::routing::wire;
use sprawl_core::broker::rpc::HOPS_MAX;
use sprawl_core::cluster::metadata::*;
use sprawl_core::cluster::subscription::{Delivery, StartFrom};
use sprawl_core::error::Refused;
use sprawl_core::ids::*;
use sprawl_core::state_machine::DiskSpace;
use sprawl_core::time::WallTime;

use crate::harness::cluster::brokers::{BrokerCluster, Link, disks, message, name};
use crate::harness::{id_of, published, subscription};

/// The time limit for retrying a forwarded request.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates three nodes, where node N leads topic `tN`.
fn three_nodes() -> BrokerCluster {
    let mut nodes = BrokerCluster::new(3);
    for disk in 1..=3 {
        nodes.create_topic_on(&format!("t{disk}"), DiskId(disk));
    }
    nodes.take_calls();
    nodes
}

fn subscribe(nodes: &mut BrokerCluster, topics: &[&str]) {
    let topics = topics.iter().map(|topic| name(topic).into()).collect();
    let id = subscription();
    let delivery = Delivery { ack_wait: Duration::from_secs(5), ..Delivery::default() };
    nodes.commit(Change::Subscribe {
        id,
        topics,
        from: StartFrom::Earliest,
        delivery: Box::new(delivery),
        at: WallTime(1),
        group: None,
        creatable: None,
    });
}

fn pull(nodes: &mut BrokerCluster, disk: u128, wait: Duration) -> RequestId {
    let subscription = subscription();
    nodes.send(disk, Request::pull(subscription, 100, wait))
}

fn pulled(nodes: &mut BrokerCluster, id: RequestId) -> Vec<Delivered> {
    match nodes.env.responses.remove(&id) {
        Some(Response::Pulled(messages)) => messages,
        other => panic!("expected messages, got {other:?}"),
    }
}

fn settle(
    nodes: &mut BrokerCluster,
    disk: u128,
    tokens: Vec<AckToken>,
    settlement: Settlement,
) -> (u32, usize) {
    let request = Request::Settle { subscription: subscription(), tokens, settlement };
    let id = nodes.send(disk, request);
    match nodes.env.responses.remove(&id) {
        Some(Response::Settled { count, expired }) => (count, expired.len()),
        other => panic!("expected a settle response, got {other:?}"),
    }
}

#[test]
fn any_node_accepts_requests_for_any_partition() {
    let mut nodes = three_nodes();
    for (via, topic) in [(1, "t1"), (1, "t2"), (2, "t2"), (3, "t2"), (3, "t1"), (2, "t3")] {
        let id = nodes.publish(via, topic, &format!("{topic}-by-{via}"));
        assert!(
            published(nodes.env.responses.get(&id)).is_some(),
            "{:?}",
            nodes.env.responses[&id]
        );
    }
    for via in 1..=3 {
        assert_eq!(nodes.read(via, "t1"), ["t1-by-1", "t1-by-3"]);
        assert_eq!(nodes.read(via, "t2"), ["t2-by-1", "t2-by-2", "t2-by-3"]);
        assert_eq!(nodes.read(via, "t3"), ["t3-by-2"]);
    }
    let dup = nodes.publish(2, "t1", "t1-by-3");
    assert_eq!(published(nodes.env.responses.get(&dup)), Some((1, true)));
    let trim = Request::Trim { topic: name("t2"), partition: 0, of: None, below: Offset(2) };
    let trim = nodes.send(3, trim);
    assert!(matches!(nodes.env.responses[&trim], Response::Trimmed { start: Offset(2) }));
    assert_eq!(nodes.read(1, "t2"), ["t2-by-3"]);
}

#[test]
fn pipelined_pull_of_a_plain_subscription_is_forwarded() {
    let mut nodes = three_nodes();
    subscribe(&mut nodes, &["t2"]);
    nodes.publish(2, "t2", "first");
    let first = pull(&mut nodes, 1, Duration::ZERO);
    let received = vec![pulled(&mut nodes, first)[0].token];
    nodes.publish(2, "t2", "second");
    let second = nodes.send(1, Request::pull_after(subscription(), 1, Duration::ZERO, received));
    assert_eq!(pulled(&mut nodes, second).len(), 1);
}

#[test]
fn long_poll_fetch_is_forwarded() {
    let mut nodes = three_nodes();
    let from = FetchFrom::offset(Offset(0));
    let topic = name("t2");
    let id = nodes.send(
        1,
        Request::Fetch { topic, partition: 0, from, count_max: 10, wait: Duration::from_secs(20) },
    );
    nodes.advance(Duration::from_secs(12));
    assert!(!nodes.env.responses.contains_key(&id));
    nodes.publish(3, "t2", "a");
    assert!(
        matches!(&nodes.env.responses[&id], Response::Fetched { records, .. } if records.len() == 1)
    );
}

#[test]
fn batch_is_forwarded_as_one_request_per_node() {
    let mut nodes = three_nodes();
    let items: Vec<_> =
        (0..30).map(|at| message(&format!("t{}", at % 3 + 1), &format!("{at:02}"))).collect();
    let id = nodes.send(1, Request::PublishBatch(items, Routed::default()));
    let Response::Batch(outcomes) = &nodes.env.responses[&id] else { panic!("not a batch") };
    let offsets: Vec<u64> =
        outcomes.iter().map(|one| published(Some(one)).expect("stored").0).collect();
    assert_eq!(offsets, (0..30).map(|at| at / 3).collect::<Vec<_>>());
    assert_eq!(nodes.take_calls(), [2, 3]);
    for topic in ["t1", "t2", "t3"] {
        let stored = nodes.read(2, topic);
        assert!(stored.len() == 10 && stored.is_sorted(), "{stored:?}");
    }
}

#[test]
fn failed_parts_of_a_batch_are_retried_in_order() {
    let mut nodes = three_nodes();
    nodes.set_link(2, Link::Down);
    nodes.set_link(3, Link::ResponseLost);
    let items: Vec<_> =
        (0..30).map(|at| message(&format!("t{}", at % 3 + 1), &format!("{at:02}"))).collect();
    let id = nodes.send(1, Request::PublishBatch(items, Routed::default()));
    nodes.advance(Duration::from_millis(300));
    assert!(!nodes.env.responses.contains_key(&id));
    nodes.set_link(2, Link::Good);
    nodes.set_link(3, Link::Good);
    nodes.advance(Duration::from_secs(2));
    let Response::Batch(outcomes) = &nodes.env.responses[&id] else { panic!("not a batch") };
    assert!(outcomes.iter().all(|one| published(Some(one)).is_some()), "{outcomes:?}");
    for topic in ["t1", "t2", "t3"] {
        let stored = nodes.read(1, topic);
        assert!(stored.len() == 10 && stored.is_sorted(), "{topic}: {stored:?}");
    }
}

#[test]
fn batch_keeps_order_after_waiting_for_topic_creation() {
    let mut nodes = three_nodes();
    let items: Vec<_> = (0..30).map(|at| message("new", &format!("{at:02}"))).collect();
    let id = nodes.send(1, Request::PublishBatch(items, Routed::default()));
    nodes.append_topic("new", DiskId(2));
    nodes.catch_up(DiskId(1));
    nodes.advance(Duration::from_millis(100));
    nodes.catch_up(DiskId(2));
    nodes.catch_up(DiskId(3));
    nodes.advance(Duration::from_secs(1));
    let Response::Batch(outcomes) = &nodes.env.responses[&id] else { panic!("not a batch") };
    assert!(outcomes.iter().all(|one| published(Some(one)).is_some()), "{outcomes:?}");
    let stored = nodes.read(1, "new");
    assert!(stored.len() == 30 && stored.is_sorted(), "{stored:?}");
}

#[test]
fn batch_with_unknown_outcome_is_not_rejected() {
    let mut nodes = three_nodes();
    nodes.set_link(2, Link::ResponseLost);
    let items = ["a", "b"].map(|id| message("t2", id)).into();
    let id = nodes.send(1, Request::PublishBatch(items, Routed::default()));
    nodes.set_link(2, Link::Down);
    nodes.advance(FORWARD_TIMEOUT);
    let Response::Batch(outcomes) = &nodes.env.responses[&id] else { panic!("not a batch") };
    assert!(outcomes.iter().all(|one| matches!(one, Response::Unknown)), "{outcomes:?}");
}

#[test]
fn undelivered_request_is_retried() {
    let mut nodes = three_nodes();
    nodes.set_link(2, Link::Down);
    let id = nodes.publish(1, "t2", "a");
    nodes.advance(Duration::from_millis(200));
    assert!(!nodes.env.responses.contains_key(&id));
    assert!((3..=6).contains(&nodes.counters(1).calls), "{:?}", nodes.counters(1));
    nodes.set_link(2, Link::Good);
    nodes.advance(Duration::from_millis(500));
    assert_eq!(published(nodes.env.responses.get(&id)), Some((0, false)));
    assert_eq!(nodes.counters(1).call_retries, nodes.counters(1).calls - 1);
    assert_eq!(nodes.read(3, "t2"), ["a"]);
}

#[test]
fn request_that_is_never_delivered_is_rejected() {
    let mut nodes = three_nodes();
    nodes.set_link(2, Link::Down);
    let id = nodes.publish(1, "t2", "a");
    nodes.advance(FORWARD_TIMEOUT);
    assert!(matches!(nodes.env.responses[&id], Response::Refused(Refused::NotReady)));
    nodes.set_link(2, Link::Good);
    nodes.advance(Duration::from_secs(1));
    assert_eq!(nodes.read(1, "t2"), [""; 0]);
}

#[test]
fn request_is_never_rejected_after_an_unknown_outcome() {
    let mut nodes = three_nodes();
    // The message is stored, and then its leader becomes unreachable.
    nodes.set_link(2, Link::ResponseLost);
    let stored = nodes.publish(1, "t2", "a");
    nodes.set_link(2, Link::Down);
    nodes.advance(FORWARD_TIMEOUT);
    assert!(
        matches!(nodes.env.responses[&stored], Response::Unknown),
        "{:?}",
        nodes.env.responses[&stored]
    );
    // The leader rejects an attempt, but the outcome of an earlier attempt is unknown.
    nodes.set_link(2, Link::Lossy);
    let refused = nodes.publish(1, "t2", "b");
    nodes.advance(Duration::from_millis(1_500));
    nodes.set_link(2, Link::Good);
    nodes.disk_space(2, DiskSpace::Full);
    nodes.advance(Duration::from_secs(2));
    assert!(
        matches!(nodes.env.responses[&refused], Response::Unknown),
        "{:?}",
        nodes.env.responses[&refused]
    );
    // Publishing the first message again is detected as a duplicate.
    nodes.disk_space(2, DiskSpace::Free);
    let again = nodes.publish(3, "t2", "a");
    assert_eq!(published(nodes.env.responses.get(&again)), Some((0, true)));
    assert_eq!(nodes.read(1, "t2"), ["a"]);
}

#[test]
fn attempt_with_lost_response_is_retried_and_stored_once() {
    let mut nodes = three_nodes();
    nodes.set_link(2, Link::ResponseLost);
    let id = nodes.publish(1, "t2", "a");
    nodes.set_link(2, Link::Good);
    nodes.advance(Duration::from_millis(100));
    assert_eq!(published(nodes.env.responses.get(&id)), Some((0, true)));
    assert_eq!(nodes.read(1, "t2"), ["a"]);
}

#[test]
fn redirect_updates_the_route_cache() {
    let mut nodes = three_nodes();
    nodes.publish(1, "t2", "a");
    nodes.append_topic("t2", DiskId(3));
    nodes.catch_up(DiskId(2));
    nodes.catch_up(DiskId(3));
    nodes.run();
    nodes.take_calls();
    let id = nodes.publish(1, "t2", "b");
    assert_eq!(
        published(nodes.env.responses.get(&id)),
        Some((0, false)),
        "stored in the recreated topic"
    );
    assert_eq!(nodes.take_calls(), [2, 3], "forwarded via the former leader");
    assert_eq!(nodes.redirects(1), 1);
    nodes.catch_up(DiskId(1));
    nodes.publish(1, "t2", "c");
    assert_eq!(nodes.take_calls(), [3]);
    assert_eq!(nodes.read(1, "t2"), ["b", "c"]);
}

#[test]
fn request_to_node_with_stale_metadata_is_retried() {
    let mut nodes = three_nodes();
    nodes.append_topic("t2", DiskId(3));
    nodes.catch_up(DiskId(1));
    let id = nodes.publish(1, "t2", "a");
    nodes.advance(Duration::from_millis(300));
    assert!(!nodes.env.responses.contains_key(&id), "the new leader has stale metadata");
    nodes.catch_up(DiskId(3));
    nodes.run();
    nodes.advance(Duration::from_millis(300));
    assert_eq!(published(nodes.env.responses.get(&id)), Some((0, false)));
}

/// Checks HopBound on a chain of nodes, each of which knows a newer leader.
#[test]
fn forwarding_stops_at_the_hop_limit() {
    let mut nodes = BrokerCluster::new(6);
    nodes.create_topic_on("t", DiskId(2));
    for (node, leader) in [(2, 3), (3, 4), (4, 5), (5, 6)] {
        nodes.append_topic("t", DiskId(leader));
        nodes.apply_up_to(DiskId(node), nodes.log.len());
    }
    nodes.take_calls();
    let id = nodes.publish(1, "t", "a");
    let hops: Vec<u8> = nodes.env.calls.iter().map(|(.., hops)| *hops).collect();
    assert_eq!(hops, (1..=HOPS_MAX).collect::<Vec<_>>(), "{:?}", nodes.env.calls);
    assert_eq!(nodes.take_calls(), [2, 3, 4]);
    assert!(!nodes.env.responses.contains_key(&id));
    for disk in disks(&[1, 2, 3, 4, 5, 6]) {
        nodes.catch_up(disk);
    }
    nodes.run();
    nodes.advance(Duration::from_secs(1));
    assert_eq!(published(nodes.env.responses.get(&id)), Some((0, false)));
}

/// Checks HopBound on two nodes that each consider the other the leader.
#[test]
fn forwarding_loop_between_two_nodes_terminates() {
    let mut nodes = three_nodes();
    nodes.append_topic("t1", DiskId(2));
    nodes.catch_up(DiskId(1));
    // Node 2 has not seen the change, so each node forwards to the other.
    nodes.take_calls();
    let id = nodes.publish(1, "t1", "a");
    let other = nodes.publish(2, "t1", "b");
    assert!(nodes.env.calls.iter().all(|(.., hops)| *hops <= HOPS_MAX), "{:?}", nodes.env.calls);
    assert!(nodes.take_calls().len() <= 6);
    nodes.catch_up(DiskId(2));
    nodes.run();
    nodes.advance(Duration::from_secs(1));
    for id in [id, other] {
        assert!(
            published(nodes.env.responses.get(&id)).is_some(),
            "{:?}",
            nodes.env.responses.get(&id)
        );
    }
}

#[test]
fn circuit_breaker_opens_and_half_opens() {
    let mut nodes = three_nodes();
    nodes.set_link(2, Link::Down);
    let ids: Vec<_> = (0..50).map(|at| nodes.publish(1, "t2", &format!("{at:02}"))).collect();
    assert!(nodes.take_calls().len() <= 10, "each shard's breaker opens after 5 failures");
    assert!(nodes.counters(1).breakers_opened >= 1);
    nodes.advance(Duration::from_secs(5));
    let probes = nodes.take_calls().len();
    assert!((4..=40).contains(&probes), "{probes} probes in 5 s, for 50 messages");
    let other = nodes.publish(1, "t3", "x");
    assert!(published(nodes.env.responses.get(&other)).is_some(), "each node has its own breaker");
    nodes.set_link(2, Link::Good);
    nodes.advance(Duration::from_millis(2_000));
    for id in ids {
        assert!(
            published(nodes.env.responses.get(&id)).is_some(),
            "{:?}",
            nodes.env.responses.get(&id)
        );
    }
    assert_eq!(nodes.read(3, "t2").len(), 50);
}

#[test]
fn any_node_serves_a_subscription_from_all_partitions() {
    let mut nodes = three_nodes();
    subscribe(&mut nodes, &["t1", "t2", "t3"]);
    for at in 0..9 {
        nodes.publish(at % 3 + 1, &format!("t{}", at / 3 + 1), &format!("m{at}"));
    }
    for via in [2, 3] {
        let mut tokens = Vec::new();
        let mut got = Vec::new();
        for _ in 0..3 {
            let id = pull(&mut nodes, via, Duration::ZERO);
            for message in pulled(&mut nodes, id) {
                tokens.push(message.token);
                got.push(id_of(&message.record));
            }
        }
        got.sort();
        let all: Vec<_> = (0..9).map(|at| format!("m{at}")).collect();
        assert_eq!(got, all, "each message once, via node {via}");
        let id = pull(&mut nodes, via, Duration::ZERO);
        assert_eq!(pulled(&mut nodes, id).len(), 0);
        if via == 2 {
            let nack = Settlement::Nack { delay: Some(Duration::ZERO), dead_letter: false };
            assert_eq!(settle(&mut nodes, 1, tokens, nack), (9, 0));
            nodes.advance(Duration::from_millis(100));
        } else {
            assert_eq!(settle(&mut nodes, 1, tokens.clone(), Settlement::Ack), (9, 0));
            assert_eq!(settle(&mut nodes, 2, tokens, Settlement::Ack), (9, 0), "repeated ack");
        }
    }
}

#[test]
fn pull_waits_for_messages_on_remote_partitions() {
    let mut nodes = three_nodes();
    subscribe(&mut nodes, &["t2", "t3"]);
    let waiting = [1, 3].map(|via| pull(&mut nodes, via, Duration::from_secs(20)));
    nodes.advance(Duration::from_secs(12));
    assert!(waiting.iter().all(|id| !nodes.env.responses.contains_key(id)));
    nodes.publish(3, "t2", "a");
    nodes.publish(1, "t2", "b");
    let got: Vec<_> = waiting.into_iter().flat_map(|id| pulled(&mut nodes, id)).collect();
    assert_eq!(got.len(), 2);
    nodes.advance(Duration::from_secs(30));
    let calls = nodes.counters(1).calls;
    let now = nodes.now;
    nodes.advance(Duration::from_secs(10));
    assert_eq!(nodes.counters(1).calls, calls, "no calls without a waiting pull at {now:?}");
}

#[test]
fn waiting_pull_includes_a_newly_created_topic() {
    let mut nodes = three_nodes();
    let id = subscription();
    let topics = vec!["new.*".parse().expect("valid pattern")];
    nodes.commit(Change::Subscribe {
        id,
        topics,
        from: StartFrom::Earliest,
        delivery: Box::default(),
        at: WallTime(1),
        group: None,
        creatable: None,
    });
    let id = pull(&mut nodes, 1, Duration::from_secs(20));
    nodes.advance(Duration::from_millis(100));
    nodes.create_topic_on("new.one", DiskId(2));
    nodes.publish(3, "new.one", "a");
    assert_eq!(pulled(&mut nodes, id).len(), 1);
}

#[test]
fn pull_skips_a_node_that_is_down() {
    let mut nodes = three_nodes();
    subscribe(&mut nodes, &["t2", "t3"]);
    nodes.publish(1, "t2", "a");
    nodes.set_link(3, Link::Down);
    let id = pull(&mut nodes, 1, Duration::ZERO);
    assert_eq!(pulled(&mut nodes, id).len(), 1);
    nodes.set_link(2, Link::Down);
    let id = pull(&mut nodes, 1, Duration::from_secs(1));
    nodes.advance(Duration::from_secs(1));
    assert!(matches!(nodes.env.responses[&id], Response::Refused(Refused::NotReady)));
    let id = pull(&mut nodes, 1, Duration::from_secs(20));
    nodes.set_link(3, Link::Good);
    nodes.advance(Duration::from_secs(2));
    nodes.publish(1, "t3", "b");
    assert_eq!(pulled(&mut nodes, id).len(), 1);
}

#[test]
fn forwarded_settlement_is_accepted_rejected_or_unknown() {
    let mut nodes = three_nodes();
    subscribe(&mut nodes, &["t2"]);
    nodes.publish(1, "t2", "a");
    let id = pull(&mut nodes, 1, Duration::ZERO);
    let tokens: Vec<_> = pulled(&mut nodes, id).into_iter().map(|one| one.token).collect();
    let request = |tokens: &[AckToken], settlement| Request::Settle {
        subscription: subscription(),
        tokens: tokens.to_vec(),
        settlement,
    };
    let nack = Settlement::Nack { delay: None, dead_letter: false };
    nodes.set_link(2, Link::Down);
    let id = nodes.send(1, request(&tokens, Settlement::Ack));
    nodes.advance(FORWARD_TIMEOUT);
    assert!(matches!(nodes.env.responses[&id], Response::Refused(Refused::NotReady)));
    nodes.set_link(2, Link::ResponseLost);
    nodes.advance(Duration::from_secs(1));
    let nacked = nodes.send(1, request(&tokens, nack));
    nodes.advance(Duration::from_secs(2));
    assert!(matches!(nodes.env.responses[&nacked], Response::Unknown), "a nack is not retried");
    let acked = nodes.send(1, request(&tokens, Settlement::Ack));
    nodes.set_link(2, Link::Good);
    nodes.advance(Duration::from_secs(3));
    let response = &nodes.env.responses[&acked];
    assert!(matches!(response, Response::Settled { count: 1, .. }), "{response:?}");
}

#[test]
fn dead_letter_is_forwarded_to_the_leader_of_its_topic() {
    let mut nodes = three_nodes();
    nodes.create_topic_on("_dead.t2", DiskId(3));
    subscribe(&mut nodes, &["t2"]);
    nodes.publish(1, "t2", "a");
    let id = pull(&mut nodes, 1, Duration::ZERO);
    let tokens = pulled(&mut nodes, id).into_iter().map(|one| one.token).collect();
    let reject = Settlement::Nack { delay: None, dead_letter: true };
    assert_eq!(settle(&mut nodes, 1, tokens, reject), (1, 0));
    nodes.advance(Duration::from_millis(200));
    assert_eq!(nodes.read(1, "_dead.t2").len(), 1);
    let id = pull(&mut nodes, 3, Duration::ZERO);
    assert_eq!(pulled(&mut nodes, id).len(), 0);
}

proptest! {
    /// Malformed requests and responses from a peer must not cause a panic.
    #[test]
    fn arbitrary_bytes_do_not_panic(
        bytes in prop::collection::vec(any::<u8>(), 0..200),
        head in 0_u8..64,
    ) {
        let framed = [&[head, 0, 0, 0, 1][..], &bytes].concat();
        let tagged = [&[head, 0, 0, 0, sprawl_core::wire::tagged::FORMAT][..], &bytes].concat();
        for bytes in [bytes, framed, tagged] {
            let _ = wire::decode_request(bytes.clone().into());
            let _ = wire::decode_response(bytes.into());
        }
    }
}

#[test]
fn frozen_partition_rejects_new_messages_and_confirms_duplicates() {
    let mut nodes = three_nodes();
    nodes.env.partitioned = true;
    nodes.commit(Change::Raise { level: REPLICATION_LEVEL });
    let stored = nodes.publish(3, "t1", "before");
    assert_eq!(published(nodes.env.responses.get(&stored)), Some((0, false)));
    let partition = PartitionId(1);
    let epoch = Epoch(1);
    let by = (DiskId(1), Boot(1));
    let no_op = |version| {
        let [filled, removed, lost, placed, dropped] = [const { Vec::new() }; 5];
        let leader = None;
        PartitionChange {
            partition,
            epoch,
            version,
            leader,
            filled,
            removed,
            lost,
            placed,
            dropped,
        }
    };
    nodes.commit(Change::ChangePartitions {
        changes: vec![PartitionChange { placed: vec![DiskId(2)], ..no_op(1) }],
    });
    let added = vec![IsrAddition { disk: DiskId(2), boot: Boot(1), state: IsrState::Whole }];
    let adjustment = IsrChange { partition, epoch, version: 2, added, removed: vec![] };
    nodes.commit(Change::ChangeIsr { by, changes: vec![adjustment] });
    let failed = vec![(DiskId(2), Boot(1))];
    nodes.commit(Change::Fail { nodes: failed.clone(), at: WallTime(9), changes: vec![no_op(3)] });
    for via in [1, 3] {
        let refused = nodes.publish(via, "t1", "new");
        assert!(matches!(nodes.env.responses[&refused], Response::Refused(Refused::Frozen)));
        let dup = nodes.publish(via, "t1", "before");
        assert_eq!(published(nodes.env.responses.get(&dup)), Some((0, true)));
    }
    // The member is back, so new publishes wait for it to replicate them.
    nodes.commit(Change::Revive { nodes: failed });
    let pending = nodes.publish(3, "t1", "new");
    assert!(!nodes.env.responses.contains_key(&pending));
}
