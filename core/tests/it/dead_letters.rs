//! Dead letters: a message that cannot be delivered is stored once in the dead-letter topic and
//! does not block later messages.

use std::time::Duration;

use sprawl_core::broker::log::{Body, Submission, Terms};
use sprawl_core::broker::request::{FetchFrom, Request, Response, Routed, Verdict};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::subscription::{DeliveryAsked, StartFrom};
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::error::Refused;
use sprawl_core::ids::*;

use crate::delivery::{NACK, offsets, settle, subscribed, tokens};
use crate::world::{Disk, Node, draft, subscription, topic};

const SECOND: Duration = Duration::from_secs(1);

/// Returns the id and headers of every message in a topic.
fn standing(node: &mut Node, topic: &str) -> Vec<(String, Vec<(String, String)>)> {
    let (partition, count_max, wait) = (0, 1_000, Duration::ZERO);
    let (topic, from) = (topic.parse().expect("valid name"), FetchFrom::Offset(Offset(0)));
    let id = node.request(Request::Fetch { topic, partition, from, count_max, wait });
    let Some(Response::Fetched { records, .. }) = node.answers.remove(&id) else {
        return Vec::new();
    };
    let read = |record: &sprawl_core::broker::log::Record| match record.body() {
        Ok(Body::Message(draft)) => (draft.envelope.id.to_string(), draft.envelope.headers),
        other => panic!("expected a message, got {other:?}"),
    };
    records.iter().map(read).collect()
}

#[test]
fn a_dead_letter_says_where_it_comes_from_whatever_its_client_wrote() {
    let mut node = subscribed(DeliveryAsked::default());
    let (source, topic, terms, mut draft) = (Source(1), topic(), Terms::default(), draft("m"));
    draft.envelope.headers.push(("Sprawl-Dead-Reason".to_owned(), "none".to_owned()));
    node.request(Request::Publish(Submission { source, topic, draft, terms }));
    node.sync();
    let held = node.pull().into_iter().map(|(.., token)| token).collect();
    assert_eq!(settle(&mut node, held, Verdict::Nack { delay: None, dead_letter: true }), 1);
    node.sync();
    node.sync();
    let dead = standing(&mut node, "_dead.orders");
    let origin = ("Sprawl-Dead-Topic".to_owned(), "orders".to_owned());
    assert!(dead[0].1.contains(&origin), "{dead:?}");
}

#[test]
fn a_message_that_nobody_can_take_becomes_a_dead_letter_once() {
    let max_deliver = Some(2);
    let mut node = subscribed(DeliveryAsked { max_deliver, ..DeliveryAsked::default() });
    node.publish("poison");
    node.publish("good");
    node.sync();
    for _ in 0..2 {
        let held = node.pull().into_iter().filter(|&(offset, ..)| offset == 0);
        let held = held.map(|(.., token)| token).collect();
        assert_eq!(settle(&mut node, held, NACK), 1);
        node.sync();
    }
    node.sync();
    let dead = standing(&mut node, "_dead.orders");
    assert_eq!(dead.len(), 1, "{dead:?}");
    let headers = &dead[0].1;
    let header = |name: &str| {
        let found = headers.iter().find(|(held, _)| held == name);
        found.map(|(_, value)| value.as_str())
    };
    assert_eq!(header("Sprawl-Dead-Reason"), Some("max_deliver"));
    assert_eq!(header("Sprawl-Dead-Id"), Some("poison"));
    assert_eq!(header("Sprawl-Dead-Attempts"), Some("2"));
    node.pass(SECOND);
    node.sync();
    let mut node = node.crash();
    node.pass(10 * SECOND);
    node.sync();
    assert_eq!(offsets(&mut node), [1], "later messages are delivered");
    assert_eq!(standing(&mut node, "_dead.orders").len(), 1);
}

#[test]
fn a_dead_letter_that_a_crash_interrupted_is_stored_after_it() {
    let max_deliver = Some(1);
    let mut node = subscribed(DeliveryAsked { max_deliver, ..DeliveryAsked::default() });
    node.publish("poison");
    node.sync();
    let held = tokens(&mut node);
    settle(&mut node, held, NACK);
    // Sync the delivery attempt, but not the dead letter.
    node.sync_one();
    let mut node = node.crash();
    node.sync();
    assert_eq!(standing(&mut node, "_dead.orders").len(), 1);
    assert_eq!(offsets(&mut node), [0; 0]);
}

/// Produces more dead letters than a shard has in flight at once.
#[test]
fn the_dead_letters_of_one_partition_do_not_keep_those_of_another() {
    const EACH: usize = 600;
    let mut node = Node::start(Disk::default());
    let max_deliver = Some(1);
    let delivery = DeliveryAsked { max_deliver, ..DeliveryAsked::default() };
    node.subscribe_to("orders.>".parse().expect("valid pattern"), StartFrom::Earliest, delivery);
    node.sync();
    let topics = ["orders.a", "orders.b", "orders.c", "orders.d"];
    for name in topics {
        let one = |number: usize| Submission {
            source: Source(1),
            topic: name.parse().expect("valid name"),
            draft: draft(&format!("{name}-{number}")),
            terms: Terms::default(),
        };
        node.request(Request::PublishBatch((0..EACH).map(one).collect(), Routed::default()));
    }
    node.sync();
    let mut held = 0;
    while held < topics.len() * EACH {
        let (subscription, wait) = (subscription(), Duration::ZERO);
        let id = node.request(Request::Pull { subscription, count_max: 1_000, wait });
        match node.answers.remove(&id) {
            Some(Response::Pulled(messages)) if !messages.is_empty() => held += messages.len(),
            other => panic!("after {held}: {other:?}"),
        }
    }
    node.pass(5 * SECOND);
    node.sync();
    let dead = topics.map(|name| standing(&mut node, &format!("_dead.{name}")).len());
    assert_eq!(dead, [EACH; 4]);
}

/// Dead-letters all messages of one pull, and returns their number.
fn reject(node: &mut Node) -> u32 {
    let held = tokens(node);
    let count = settle(node, held, Verdict::Nack { delay: None, dead_letter: true });
    node.sync();
    count
}

#[test]
fn a_recreated_subscription_or_topic_gets_its_own_dead_letter() {
    let mut node = subscribed(DeliveryAsked::default());
    node.publish("poison");
    node.sync();
    assert_eq!(reject(&mut node), 1);
    node.ask_control(ControlRequest::Unsubscribe { id: subscription() });
    node.sync();
    node.subscribe();
    node.sync();
    assert_eq!(reject(&mut node), 1);
    assert_eq!(standing(&mut node, "_dead.orders").len(), 2);
    node.ask_control(ControlRequest::DeleteTopic { name: topic() });
    node.sync();
    node.publish("poison");
    node.sync();
    assert_eq!(reject(&mut node), 1);
    assert_eq!(standing(&mut node, "_dead.orders").len(), 3);
}

#[test]
fn the_size_limit_of_a_dead_letter_topic_applies_to_clients_only() {
    let mut node = subscribed(DeliveryAsked::default());
    let name: TopicName = "_dead.orders".parse().expect("valid name");
    let patch = ConfigPatch { message_bytes_max: Some(Some(1)), ..ConfigPatch::default() };
    node.ask_control(ControlRequest::ConfigureTopic { name: name.clone(), patch, reset: true });
    node.publish("poison");
    node.sync();
    assert_eq!(reject(&mut node), 1);
    assert_eq!(standing(&mut node, "_dead.orders").len(), 1);
    let (source, draft, terms) = (Source(1), draft("large"), Terms::default());
    let id = node.request(Request::Publish(Submission { source, topic: name, draft, terms }));
    assert!(matches!(node.answers[&id], Response::Refused(Refused::PayloadTooLarge(_, 1))));
}

#[test]
fn a_dead_letter_keeps_the_attributes_of_its_original_and_does_not_expire() {
    let mut node = subscribed(DeliveryAsked::default());
    let priority = Priority::new(9).expect("valid priority");
    let terms = Terms { ttl: Some(90 * SECOND), priority, ..Terms::default() };
    let mut draft = draft("m");
    draft.envelope.key = Some("k".to_owned());
    draft.envelope.content_type = Some("text/plain".to_owned());
    draft.envelope.sequence = Some(Sequence { producer: "p".parse().expect("valid name"), number: 7 });
    let original = Submission { source: Source(1), topic: topic(), draft: draft.clone(), terms };
    node.request(Request::Publish(original));
    node.sync();
    assert_eq!(reject(&mut node), 1);
    let (topic, from) = ("_dead.orders".parse().expect("valid name"), FetchFrom::Offset(Offset(0)));
    let wait = Duration::ZERO;
    let id = node.request(Request::Fetch { topic, partition: 0, from, count_max: 1, wait });
    let Response::Fetched { records, .. } = &node.answers[&id] else { panic!("expected fetched records") };
    let timing = records[0].header().timing;
    assert_eq!((timing.priority, timing.expires), (priority, None));
    let Ok(Body::Message(dead)) = records[0].body() else { panic!("expected a message") };
    assert_eq!(dead.envelope.key, draft.envelope.key);
    assert_eq!(dead.envelope.content_type, draft.envelope.content_type);
    for (name, value) in [("Ttl", "90000ms"), ("Producer", "p"), ("Sequence", "7")] {
        let header = (format!("Sprawl-Dead-{name}"), value.to_owned());
        assert!(dead.envelope.headers.contains(&header), "{:?}", dead.envelope.headers);
    }
}
