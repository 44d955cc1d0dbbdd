//! Requests that span many topics: a batch that creates them, and a pull that reads them.

use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::delivery::DELIVERY_BYTES_MAX;
use sprawl_core::broker::event::{Message, ShardEffect};
use sprawl_core::broker::log::{PublishOptions, PublishRequest};
use sprawl_core::broker::request::{Delivered, Request, Response, Routed};
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::error::Refused;
use sprawl_core::ids::*;

use crate::harness::{Disk, Node, plain_message, subscription};

/// Publishes one message to each of `topics` topics, without syncing.
fn publish_to_each(node: &mut Node, topics: usize, bytes: usize) -> RequestId {
    let one = |number: usize| {
        let mut message = plain_message("m");
        message.payload = Some(Bytes::from(vec![0; bytes]));
        let topic = format!("many.{number}").parse().expect("valid name");
        PublishRequest { source: Source(1), topic, message, options: PublishOptions::default() }
    };
    node.request(Request::PublishBatch((0..topics).map(one).collect(), Routed::default()))
}

/// A node with a subscription to ten topics, each of which holds one message.
fn ten_topics(bytes: usize) -> Node {
    let mut node = Node::start(Disk::default());
    let pattern = "many.*".parse().expect("valid pattern");
    node.subscribe_to(pattern, StartFrom::Earliest, DeliveryPatch::default());
    node.sync();
    publish_to_each(&mut node, 10, bytes);
    node.sync();
    node
}

fn pull(node: &mut Node, count_max: usize, wait: Duration) -> RequestId {
    node.request(Request::pull(subscription(), count_max, wait))
}

fn pulled(node: &mut Node, id: RequestId) -> Vec<Delivered> {
    match node.responses.remove(&id) {
        Some(Response::Pulled(messages)) => messages,
        other => panic!("expected messages: {other:?}"),
    }
}

fn pull_now(node: &mut Node, count_max: usize) -> Vec<Delivered> {
    let id = pull(node, count_max, Duration::ZERO);
    pulled(node, id)
}

#[test]
fn pull_is_filled_from_all_partitions() {
    assert_eq!(pull_now(&mut ten_topics(1), 1_000).len(), 10);
    let mut node = ten_topics(1);
    assert_eq!([(); 4].map(|()| pull_now(&mut node, 4).len()), [4, 4, 2, 0]);
}

#[test]
fn offline_partition_is_reported_after_the_messages_of_the_others() {
    let mut node = ten_topics(1);
    let log = node.disk.logs.values_mut().next_back().expect("partition exists");
    let mut flipped = log.pop().expect("log is not empty").to_vec();
    *flipped.last_mut().expect("entry is not empty") ^= 1;
    log.push(Bytes::from(flipped));
    let mut node = node.crash();
    node.sync();
    for _ in 0..9 {
        assert_eq!(pull_now(&mut node, 1).len(), 1);
    }
    let id = pull(&mut node, 1, Duration::ZERO);
    let response = &node.responses[&id];
    assert!(matches!(response, Response::Refused(Refused::Unread(_))), "{response:?}");
}

#[test]
fn pull_stops_filling_at_the_byte_limit() {
    assert_eq!(pull_now(&mut ten_topics(DELIVERY_BYTES_MAX.normal() / 4), 1_000).len(), 4);
}

#[test]
fn pull_waits_for_slow_shard_so_next_pull_cannot_overtake_it() {
    // Successive pulls begin at different shards.
    for earlier in 0..2 {
        let mut node = ten_topics(1);
        let mut got: Vec<Delivered> = (0..earlier).flat_map(|_| pull_now(&mut node, 1)).collect();
        node.defer_if = Some(|effect| {
            matches!(effect, ShardEffect::Send { message: Message::Answer { .. }, .. })
        });
        let id = pull(&mut node, 1_000, Duration::ZERO);
        node.advance(Duration::from_millis(500));
        assert!(!node.responses.contains_key(&id), "the other shard holds leased messages");
        node.defer_if = None;
        node.perform_deferred();
        got.extend(pulled(&mut node, id));
        got.extend(pull_now(&mut node, 1_000));
        assert_eq!(got.len(), 10);
        assert!(got.iter().all(|message| message.token.attempt == 1));
    }
}

#[test]
fn thousands_of_pulls_can_wait_on_one_subscription() {
    let mut node = ten_topics(1);
    pull_now(&mut node, 10);
    let ids: Vec<_> = (0..2_000).map(|_| pull(&mut node, 1, Duration::from_secs(1))).collect();
    assert!(ids.iter().all(|id| !node.responses.contains_key(id)));
    node.advance(Duration::from_secs(1));
    assert!(ids.into_iter().all(|id| pulled(&mut node, id).is_empty()));
}

#[test]
fn batch_waits_longer_for_many_new_topics() {
    let mut node = Node::start(Disk::default());
    node.sync();
    let id = publish_to_each(&mut node, 200, 1);
    (0..100).for_each(|_| node.sync_one());
    node.advance(Duration::from_secs(5));
    node.sync();
    let Response::Batch(outcomes) = &node.responses[&id] else { panic!("not a batch") };
    assert!(matches!(outcomes[199], Response::Published { .. }), "{:?}", outcomes[199]);
}

#[test]
fn timeout_behind_many_new_topics_reports_the_cause() {
    let mut node = Node::start(Disk::default());
    node.sync();
    let id = publish_to_each(&mut node, 5_000, 1);
    node.advance(Duration::from_secs(10));
    let Response::Batch(outcomes) = &node.responses[&id] else { panic!("not a batch") };
    let Response::Refused(refused) = &outcomes[4_999] else { panic!("no topic was created") };
    assert!(refused.to_string().contains("100 new topics at a time"), "{refused}");
}
