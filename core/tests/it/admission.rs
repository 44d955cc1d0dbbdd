//! The admission queue: each queued publish completes once and in order, as stored, rejected or
//! unknown. Also checks that no subscription starves behind another.

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::broker::ShardOptions;
use sprawl_core::broker::event::ShardInput;
use sprawl_core::broker::log::{PublishOptions, PublishRequest};
use sprawl_core::broker::request::{Request, Response, Routed};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{Change, REPLICATION_LEVEL};
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::error::Refused;
use sprawl_core::ids::*;
use sprawl_core::state_machine::DiskSpace;

use crate::harness::cluster::brokers::{BrokerCluster, message, name};
use crate::harness::{Disk, Node, SHARDS, plain_message, published, topic};

/// The longest time that a publish waits in the admission queue.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a node with a write in flight, so that new publishes are queued. Each sync admits the
/// next one.
pub(crate) fn busy_node(waiting_bytes: usize) -> (Node, RequestId) {
    let options = ShardOptions { in_flight_bytes: 1, waiting_bytes, ..ShardOptions::default() };
    let mut node = Node::start_with(Disk::default(), options);
    node.publish("first");
    node.sync();
    let in_flight = node.publish("under way");
    (node, in_flight)
}

fn submission(id: &str, source: u64) -> PublishRequest {
    let mut message = plain_message(id);
    message.key = Some("key".into());
    PublishRequest {
        source: Source(source),
        topic: topic(),
        message,
        options: PublishOptions::default(),
    }
}

fn send(node: &mut Node, id: &str, source: u64) -> RequestId {
    node.request(Request::Publish(submission(id, source)))
}

fn queued_bytes(node: &Node) -> u64 {
    node.shards.iter().map(|shard| shard.status().admission.waiting_bytes).sum()
}

#[test]
fn single_and_batched_publishes_of_a_client_keep_their_order() {
    let (mut node, _) = busy_node(1 << 20);
    for round in 0..5 {
        send(&mut node, &format!("{round}-a"), 1);
        let batch = ["b", "c"].map(|letter| submission(&format!("{round}-{letter}"), 1));
        node.request(Request::PublishBatch(batch.into(), Routed::default()));
        send(&mut node, &format!("{round}-d"), 1);
        node.sync_one();
    }
    assert!(queued_bytes(&node) > 0);
    node.sync();
    let stored: Vec<String> = node.read_all().split_off(2);
    assert_eq!(stored.len(), 20);
    assert!(stored.is_sorted(), "{stored:?}");
    assert_eq!(queued_bytes(&node), 0);
}

#[test]
fn publishes_of_several_clients_in_one_batch_are_queued_by_client() {
    let (mut node, _) = busy_node(3_000);
    let large = |id: &str| {
        let mut submission = submission(id, 1);
        submission.message.payload = Some(vec![b'x'; 1_000].into());
        submission
    };
    node.request(Request::Publish(large("a")));
    // The first client has used up its share of the queue, and the second has not.
    let batch = vec![large("b"), submission("c", 2), submission("d", 1), submission("e", 2)];
    let id = node.request(Request::PublishBatch(batch, Routed::default()));
    node.sync();

    let Response::Batch(outcomes) = &node.responses[&id] else { panic!("not a batch") };
    let is_shed = |one: &Response| matches!(one, Response::Refused(Refused::OverShare { .. }));
    assert_eq!(outcomes.iter().map(is_shed).collect::<Vec<_>>(), [true, false, true, false]);
    let stored = node.read_all().split_off(2);
    assert!(stored == ["a", "c", "e"] || stored == ["c", "e", "a"], "{stored:?}");
}

#[test]
fn publishes_wait_for_slow_followers_while_other_partitions_continue() {
    let mut nodes = BrokerCluster::new(3);
    nodes.commit(Change::Raise { level: REPLICATION_LEVEL });
    nodes.commit(Change::create_topic(name("replicated"), TopicConfig::default()));
    let slow = nodes.first_partition("replicated");
    // A topic without followers, on the same shard of the same node.
    let local = (0..100).map(|number| format!("local-{number}")).find(|topic| {
        let config = TopicConfig { replication: 1, ..TopicConfig::default() };
        nodes.commit(Change::create_topic(name(topic), config));
        let own = nodes.first_partition(topic);
        own.leader == slow.leader && shard_of(own.id, SHARDS) == shard_of(slow.id, SHARDS)
    });
    let local = local.expect("some topic shares the shard");

    nodes.env.partitioned = true;
    let large = (0..20).map(|number| {
        let mut publish = message("replicated", &format!("{number:02}"));
        publish.message.payload = Some(vec![0; 1 << 20].into());
        nodes.send(slow.leader.0, Request::Publish(publish))
    });
    let large: Vec<RequestId> = large.collect();
    assert!(nodes.env.responses.is_empty(), "{:?}", nodes.env.responses);
    assert_eq!(nodes.counters(slow.leader.0).queued, 12);

    let other = nodes.publish(slow.leader.0, &local, "other");
    assert!(matches!(nodes.env.responses[&other], Response::Published { .. }));
    assert_eq!(nodes.counters(slow.leader.0).queued, 12);

    nodes.env.partitioned = false;
    nodes.run();
    for (number, id) in (0..).zip(large) {
        let response = &nodes.env.responses[&id];
        assert!(matches!(response, Response::Published { offset, .. } if offset.0 == number));
    }
}

#[test]
fn duplicate_of_queued_publish_is_deduplicated() {
    let (mut node, _) = busy_node(1 << 20);
    let one = send(&mut node, "a", 1);
    let again = send(&mut node, "a", 1);
    let other_client = send(&mut node, "a", 2);
    node.sync();
    assert_eq!(published(node.responses.get(&one)), Some((2, false)));
    assert_eq!(published(node.responses.get(&again)), Some((2, true)));
    assert_eq!(published(node.responses.get(&other_client)), Some((2, true)));
}

#[test]
fn duplicate_of_timed_out_publish_is_stored() {
    let (mut node, _) = busy_node(1 << 20);
    let one = send(&mut node, "a", 1);
    node.advance(Duration::from_secs(3));
    let again = send(&mut node, "a", 1);
    node.advance(QUEUE_TIMEOUT - Duration::from_secs(3));
    let response = node.responses.get(&one);
    assert!(matches!(response, Some(Response::Refused(Refused::Busy { .. }))), "{response:?}");
    assert!(!node.responses.contains_key(&again));
    node.sync();
    assert_eq!(published(node.responses.get(&again)), Some((2, false)));
}

#[test]
fn queued_publishes_are_rejected_when_topic_is_deleted() {
    let (mut node, in_flight) = busy_node(1 << 20);
    let next = send(&mut node, "a", 1);
    let alone = send(&mut node, "b", 1);
    let batch = node.request(Request::PublishBatch(
        vec![submission("c", 1), submission("d", 1)],
        Routed::default(),
    ));
    node.request_control(ControlRequest::DeleteTopic { name: topic() });
    node.sync();
    assert_eq!(published(node.responses.get(&in_flight)), Some((1, false)));
    let response = &node.responses[&next];
    assert!(matches!(response, Response::Unknown), "the write was in flight: {response:?}");
    let refused = |response: &Response| matches!(response, Response::Refused(Refused::NotReady));
    assert!(refused(&node.responses[&alone]), "{:?}", node.responses[&alone]);
    match &node.responses[&batch] {
        Response::Batch(outcomes) => assert!(outcomes.iter().all(refused), "{outcomes:?}"),
        other => panic!("unexpected batch response: {other:?}"),
    }
    assert_eq!(queued_bytes(&node), 0);
    assert_eq!(node.read_all(), [""; 0]);
}

#[test]
fn full_disk_rejects_queued_publishes_and_confirms_duplicates() {
    let (mut node, in_flight) = busy_node(1 << 20);
    let new = send(&mut node, "a", 1);
    let duplicate = node.publish("first");
    for shard in 0..crate::harness::SHARDS {
        node.shard(ShardId(shard), ShardInput::DiskSpace(DiskSpace::Full));
    }
    let immediate = send(&mut node, "b", 1);
    let full = |node: &Node, id| {
        matches!(node.responses.get(&id), Some(Response::Refused(Refused::DiskFull)))
    };
    assert!(full(&node, immediate), "a full disk rejects without queueing");
    node.sync();
    assert_eq!(published(node.responses.get(&in_flight)), Some((1, false)));
    assert!(full(&node, new), "{:?}", node.responses.get(&new));
    assert_eq!(published(node.responses.get(&duplicate)), Some((0, true)));
    assert_eq!(queued_bytes(&node), 0);
}

#[test]
fn oversized_publish_is_accepted_when_queue_is_empty() {
    let (mut node, _) = busy_node(2_000);
    let large = |id: &str| {
        let mut submission = submission(id, 1);
        submission.message.payload = Some(vec![b'x'; 100_000].into());
        Request::Publish(submission)
    };
    let one = node.request(large("a"));
    assert!(queued_bytes(&node) > 100_000);
    let second = node.request(large("b"));
    let other = send(&mut node, "c", 2);
    for id in [second, other] {
        assert!(matches!(node.responses[&id], Response::Refused(_)), "{:?}", node.responses[&id]);
    }
    node.sync();
    assert_eq!(published(node.responses.get(&one)), Some((2, false)));
}

#[test]
fn crash_drops_queued_publishes_without_a_response() {
    let (mut node, _) = busy_node(1 << 20);
    let queued = send(&mut node, "a", 1);
    node.shard(ShardId(0), ShardInput::DiskFailed);
    node.shard(ShardId(1), ShardInput::DiskFailed);
    node.advance(2 * QUEUE_TIMEOUT);
    assert!(!node.responses.contains_key(&queued));
    let mut node = node.crash();
    assert_eq!(node.read_all(), ["first"]);
    let again = send(&mut node, "a", 1);
    node.sync();
    assert_eq!(published(node.responses.get(&again)), Some((1, false)));
}

#[test]
fn alternating_subscriptions_both_receive_every_topic() {
    let mut node = Node::start(Disk::default());
    let topics: Vec<TopicName> =
        (0..4).map(|at| format!("t.{at}").parse().expect("valid name")).collect();
    for (topic, at) in topics.iter().cycle().zip(0..80) {
        let message = plain_message(&format!("m-{at}"));
        let topic = topic.clone();
        node.request(Request::Publish(PublishRequest {
            source: Source(1),
            topic,
            message,
            options: PublishOptions::default(),
        }));
    }
    node.sync();
    let subscriptions = ["a", "b"].map(|id| id.parse::<SubscriptionId>().expect("valid name"));
    for id in &subscriptions {
        let id = id.clone();
        let topics = topics.iter().cloned().map(Into::into).collect();
        node.request_control(ControlRequest::Subscribe {
            id,
            topics,
            from: StartFrom::Earliest,
            delivery: DeliveryPatch::default(),
        });
        node.sync();
    }
    let mut received = [(); 2].map(|()| BTreeSet::new());
    for _ in 0..8 {
        for (subscription, received) in subscriptions.iter().zip(&mut received) {
            let subscription = subscription.clone();
            let id = node.request(Request::pull(subscription, 1, Duration::ZERO));
            match node.responses.remove(&id) {
                Some(Response::Pulled(messages)) => {
                    received.extend(messages.into_iter().map(|message| message.topic));
                }
                other => panic!("expected an immediate pull response, got {other:?}"),
            }
        }
    }
    for received in received {
        assert_eq!(received.len(), topics.len(), "{received:?}");
    }
}
