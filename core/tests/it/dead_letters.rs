//! Dead letters: a message that cannot be delivered is stored once in the dead-letter topic and
//! does not block later messages.

use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::log::{Body, PublishOptions, PublishRequest, Record};
use sprawl_core::broker::request::{FetchFrom, Request, Response, Routed, Settlement};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::cluster::topic::{ConfigPatch, RETENTION_DEFAULT};
use sprawl_core::error::Refused;
use sprawl_core::ids::*;

use crate::delivery::{NACK, offsets, settle, subscribed, tokens};
use crate::harness::{Disk, Node, id_of, plain_message, subscription, topic};

const SECOND: Duration = Duration::from_secs(1);

/// Returns the id and headers of every message in a topic.
pub(crate) fn read_topic(node: &mut Node, topic: &str) -> Vec<(String, Vec<(String, String)>)> {
    let topic = topic.parse().expect("valid name");
    let from = FetchFrom::offset(Offset(0));
    let id = node.request(Request::Fetch {
        topic,
        partition: 0,
        from,
        count_max: 1_000,
        wait: Duration::ZERO,
    });
    let Some(Response::Fetched { records, .. }) = node.responses.remove(&id) else {
        return Vec::new();
    };
    records.iter().map(|record| (id_of(record), text_headers(record))).collect()
}

/// Returns the headers of a published message.
fn text_headers(record: &Record) -> Vec<(String, String)> {
    let message = record.message().expect("a valid entry").expect("a message");
    assert!(message.is_published, "{message:?}");
    let text = |value: Option<Bytes>| String::from_utf8(value.expect("a value").to_vec());
    message.headers.into_iter().map(|(name, value)| (name, text(value).expect("text"))).collect()
}

#[test]
fn dead_letter_has_origin_header_despite_client_headers() {
    let mut node = subscribed(DeliveryPatch::default());
    let topic = topic();
    let mut message = plain_message("m");
    message.headers.push(("Sprawl-Dead-Reason".to_owned(), Some("none".into())));
    node.request(Request::Publish(PublishRequest {
        source: Source(1),
        topic,
        message,
        options: PublishOptions::default(),
    }));
    node.sync();
    let leased = node.pull().into_iter().map(|(.., token)| token).collect();
    assert_eq!(settle(&mut node, leased, Settlement::Nack { delay: None, dead_letter: true }), 1);
    node.sync();
    node.sync();
    let dead = read_topic(&mut node, "_dead.orders");
    let origin = ("Sprawl-Dead-Topic".to_owned(), "orders".to_owned());
    assert!(dead[0].1.contains(&origin), "{dead:?}");
}

#[test]
fn poison_message_is_dead_lettered_once() {
    let max_deliver = Some(2);
    let mut node = subscribed(DeliveryPatch { max_deliver, ..DeliveryPatch::default() });
    node.publish("poison");
    node.publish("good");
    node.sync();
    for _ in 0..2 {
        let leased = node.pull().into_iter().filter(|&(offset, ..)| offset == 0);
        let leased = leased.map(|(.., token)| token).collect();
        assert_eq!(settle(&mut node, leased, NACK), 1);
        node.sync();
    }
    node.sync();
    let dead = read_topic(&mut node, "_dead.orders");
    assert_eq!(dead.len(), 1, "{dead:?}");
    let headers = &dead[0].1;
    let header = |name: &str| {
        let found = headers.iter().find(|(leased, _)| leased == name);
        found.map(|(_, value)| value.as_str())
    };
    assert_eq!(header("Sprawl-Dead-Reason"), Some("max_deliver"));
    assert_eq!(header("Sprawl-Dead-Id"), Some("poison"));
    assert_eq!(header("Sprawl-Dead-Attempts"), Some("2"));
    node.advance(SECOND);
    node.sync();
    let mut node = node.crash();
    node.advance(10 * SECOND);
    node.sync();
    assert_eq!(offsets(&mut node), [1], "later messages are delivered");
    assert_eq!(read_topic(&mut node, "_dead.orders").len(), 1);
}

#[test]
fn dead_letter_interrupted_by_crash_is_stored_after_restart() {
    let max_deliver = Some(1);
    let mut node = subscribed(DeliveryPatch { max_deliver, ..DeliveryPatch::default() });
    node.publish("poison");
    node.sync();
    let leased = tokens(&mut node);
    settle(&mut node, leased, NACK);
    // Sync the delivery attempt, but not the dead letter.
    node.sync_one();
    let mut node = node.crash();
    node.sync();
    assert_eq!(read_topic(&mut node, "_dead.orders").len(), 1);
    assert_eq!(offsets(&mut node), [0; 0]);
}

/// Produces more dead letters than a shard has in flight at once.
#[test]
fn dead_letters_of_one_partition_do_not_starve_another() {
    const EACH: usize = 600;
    let mut node = Node::start(Disk::default());
    let max_deliver = Some(1);
    let delivery = DeliveryPatch { max_deliver, ..DeliveryPatch::default() };
    node.subscribe_to("orders.>".parse().expect("valid pattern"), StartFrom::Earliest, delivery);
    node.sync();
    let topics = ["orders.a", "orders.b", "orders.c", "orders.d"];
    for name in topics {
        let one = |number: usize| PublishRequest {
            source: Source(1),
            topic: name.parse().expect("valid name"),
            message: plain_message(&format!("{name}-{number}")),
            options: PublishOptions::default(),
        };
        node.request(Request::PublishBatch((0..EACH).map(one).collect(), Routed::default()));
    }
    node.sync();
    let mut leased = 0;
    while leased < topics.len() * EACH {
        let subscription = subscription();
        let id = node.request(Request::pull(subscription, 1_000, Duration::ZERO));
        match node.responses.remove(&id) {
            Some(Response::Pulled(messages)) if !messages.is_empty() => leased += messages.len(),
            other => panic!("after {leased}: {other:?}"),
        }
    }
    node.advance(5 * SECOND);
    node.sync();
    let dead = topics.map(|name| read_topic(&mut node, &format!("_dead.{name}")).len());
    assert_eq!(dead, [EACH; 4]);
}

/// Dead-letters all messages of one pull, and returns their number.
pub(crate) fn reject(node: &mut Node) -> u32 {
    let leased = tokens(node);
    let count = settle(node, leased, Settlement::Nack { delay: None, dead_letter: true });
    node.sync();
    count
}

#[test]
fn recreated_subscription_or_topic_gets_its_own_dead_letter() {
    let mut node = subscribed(DeliveryPatch::default());
    node.publish("poison");
    node.sync();
    assert_eq!(reject(&mut node), 1);
    node.request_control(ControlRequest::Unsubscribe { id: subscription() });
    node.sync();
    node.subscribe();
    node.sync();
    assert_eq!(reject(&mut node), 1);
    assert_eq!(read_topic(&mut node, "_dead.orders").len(), 2);
    node.request_control(ControlRequest::DeleteTopic { name: topic() });
    node.sync();
    node.publish("poison");
    node.sync();
    assert_eq!(reject(&mut node), 1);
    assert_eq!(read_topic(&mut node, "_dead.orders").len(), 3);
}

#[test]
fn dead_letter_topic_size_limit_applies_to_clients_only() {
    let mut node = subscribed(DeliveryPatch::default());
    let name: TopicName = "_dead.orders".parse().expect("valid name");
    let patch = ConfigPatch { message_bytes_max: Some(Some(1)), ..ConfigPatch::default() };
    node.request_control(ControlRequest::ConfigureTopic { name: name.clone(), patch, reset: true });
    node.publish("poison");
    node.sync();
    assert_eq!(reject(&mut node), 1);
    assert_eq!(read_topic(&mut node, "_dead.orders").len(), 1);
    let message = plain_message("large");
    let id = node.request(Request::Publish(PublishRequest {
        source: Source(1),
        topic: name,
        message,
        options: PublishOptions::default(),
    }));
    assert!(matches!(node.responses[&id], Response::Refused(Refused::PayloadTooLarge(_, 1))));
}

#[test]
fn dead_letter_keeps_original_attributes_and_does_not_expire() {
    let mut node = subscribed(DeliveryPatch::default());
    let priority = Priority::new(9).expect("valid priority");
    let options = PublishOptions { ttl: Some(90 * SECOND), priority, ..PublishOptions::default() };
    let mut message = plain_message("m");
    message.key = Some("k".into());
    message.content_type = Some("text/plain".to_owned());
    message.sequence = Some(Sequence { producer: "p".parse().expect("valid name"), number: 7 });
    let original =
        PublishRequest { source: Source(1), topic: topic(), message: message.clone(), options };
    node.request(Request::Publish(original));
    node.sync();
    assert_eq!(reject(&mut node), 1);
    let topic = "_dead.orders".parse().expect("valid name");
    let from = FetchFrom::offset(Offset(0));
    let wait = Duration::ZERO;
    let id = node.request(Request::Fetch { topic, partition: 0, from, count_max: 1, wait });
    let Response::Fetched { records, .. } = &node.responses[&id] else {
        panic!("expected fetched records")
    };
    let timing = records[0].header().timing;
    assert_eq!((timing.priority, timing.expires), (priority, None));
    let Ok(Body::Message(dead)) = records[0].body() else { panic!("expected a message") };
    assert_eq!(dead.key, message.key);
    assert_eq!(dead.content_type, message.content_type);
    let headers = text_headers(&records[0]);
    for (name, value) in [("Ttl", "90000ms"), ("Producer", "p"), ("Sequence", "7")] {
        let header = (format!("Sprawl-Dead-{name}"), value.to_owned());
        assert!(headers.contains(&header), "{headers:?}");
    }
}

#[test]
fn subscription_of_a_dead_letter_topic_gives_up_and_leaves_the_message_there() {
    let mut node = subscribed(DeliveryPatch::default());
    node.publish("poison");
    node.sync();
    assert_eq!(reject(&mut node), 1);
    node.request_control(ControlRequest::Unsubscribe { id: subscription() });
    node.sync();
    let delivery = DeliveryPatch { max_deliver: Some(2), ..DeliveryPatch::default() };
    node.subscribe_to("_dead.>".parse().expect("a pattern"), StartFrom::Earliest, delivery);
    node.sync();
    for expected in [1, 1, 0] {
        let leased = tokens(&mut node);
        assert_eq!(settle(&mut node, leased, NACK), expected);
        node.sync();
    }
    let partitions = node.shards.iter().flat_map(|shard| shard.status().partitions);
    let pending: Vec<u64> =
        partitions.flat_map(|one| one.backlogs).map(|one| one.pending).collect();
    assert_eq!((pending, read_topic(&mut node, "_dead.orders").len()), (vec![0], 1));
}

#[test]
fn dead_letters_are_retained_at_least_as_long_as_their_topic() {
    let dead: TopicName = "_dead.orders".parse().expect("valid name");
    let long = Some(2 * RETENTION_DEFAULT);
    let cases = [(None, None), (long, long), (Some(60 * SECOND), Some(RETENTION_DEFAULT))];
    for (retention, expected) in cases {
        for is_subscribed_first in [false, true] {
            let mut node = subscribed(DeliveryPatch::default());
            let patch = ConfigPatch { retention: Some(retention), ..ConfigPatch::default() };
            node.request_control(ControlRequest::ConfigureTopic {
                name: topic(),
                patch,
                reset: false,
            });
            node.publish("poison");
            node.sync();
            if is_subscribed_first {
                node.request_control(ControlRequest::Subscribe {
                    id: "alerts".parse().expect("valid id"),
                    topics: vec![dead.clone().into()],
                    from: StartFrom::Earliest,
                    delivery: DeliveryPatch::default(),
                });
                node.sync();
            }
            let leased = tokens(&mut node);
            settle(&mut node, leased, Settlement::Nack { delay: None, dead_letter: true });
            node.sync();
            assert_eq!(node.view.topics[&dead].config.retention, expected);
        }
    }
}

#[test]
fn custom_target_is_created_with_the_retention_of_its_source() {
    let target: TopicName = "failed".parse().expect("valid name");
    for retention in [None, Some(2 * RETENTION_DEFAULT)] {
        let mut node = subscribed(DeliveryPatch::default());
        let patch = ConfigPatch {
            retention: Some(retention),
            dead_letter_topic: Some(Some(target.clone())),
            ..ConfigPatch::default()
        };
        node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: false });
        node.publish("poison");
        node.sync();
        let leased = tokens(&mut node);
        settle(&mut node, leased, Settlement::Nack { delay: None, dead_letter: true });
        node.sync();
        assert_eq!(node.view.topics[&target].config.retention, retention);
    }
}
