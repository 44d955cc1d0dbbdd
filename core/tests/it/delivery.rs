//! Delivery on one node: delays, TTLs, priorities, filters, nacks, patterns, retention and seeks.

use std::time::Duration;

use sprawl_core::broker::ShardOptions;
use sprawl_core::broker::event::ShardEffect;
use sprawl_core::broker::log::{PublishOptions, PublishRequest};
use sprawl_core::broker::request::{
    AckToken, FetchFrom, LocalRequest, Request, Response, Routed, Settlement,
};
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::cluster::subscription::{Condition, DeliveryPatch, Filter, StartFrom};
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::error::Refused;
use sprawl_core::ids::*;
use sprawl_core::time::WallTime;

use crate::harness::{Disk, Node, SHARDS, plain_message, published, subscription, topic};

const SECOND: Duration = Duration::from_secs(1);

fn with_delay(delay: Duration) -> PublishOptions {
    PublishOptions { delay, ..PublishOptions::default() }
}

fn with_ttl(ttl: Duration) -> PublishOptions {
    PublishOptions { ttl: Some(ttl), ..PublishOptions::default() }
}

fn with_priority(number: u8) -> PublishOptions {
    PublishOptions {
        priority: Priority::new(number).expect("valid priority"),
        ..PublishOptions::default()
    }
}

/// Starts a node with a subscription to the test topic, from the earliest offset.
pub(crate) fn subscribed(delivery: DeliveryPatch) -> Node {
    let mut node = Node::start(Disk::default());
    node.subscribe_to(topic().into(), StartFrom::Earliest, delivery);
    node.sync();
    node
}

pub(crate) fn offsets(node: &mut Node) -> Vec<u64> {
    node.pull().into_iter().map(|(offset, ..)| offset).collect()
}

pub(crate) fn settle(node: &mut Node, tokens: Vec<AckToken>, settlement: Settlement) -> u32 {
    let subscription = subscription();
    let id = node.request(Request::Settle { subscription, tokens, settlement });
    match node.responses.remove(&id) {
        Some(Response::Settled { count, .. }) => count,
        other => panic!("expected an immediate settle response, got {other:?}"),
    }
}

pub(crate) fn tokens(node: &mut Node) -> Vec<AckToken> {
    node.pull().into_iter().map(|(.., token)| token).collect()
}

pub(crate) const NACK: Settlement = Settlement::Nack { delay: None, dead_letter: false };

#[test]
fn delayed_message_is_delivered_when_due_and_does_not_block_others() {
    let mut node = subscribed(DeliveryPatch::default());
    node.publish_with("late", with_delay(10 * SECOND));
    node.publish("now");
    node.sync();
    assert_eq!(offsets(&mut node), [1]);
    node.advance(9_999 * SECOND / 1_000);
    node.sync();
    assert!(!offsets(&mut node).contains(&0), "not due yet");
    node.advance(SECOND / 1_000);
    assert!(offsets(&mut node).contains(&0), "due now");
}

#[test]
fn delay_survives_a_crash() {
    let mut node = subscribed(DeliveryPatch::default());
    node.publish_with("late", with_delay(10 * SECOND));
    node.sync();
    node.advance(4 * SECOND);
    let mut node = node.crash();
    assert_eq!(offsets(&mut node), [0; 0]);
    node.advance(5_999 * SECOND / 1_000);
    assert_eq!(offsets(&mut node), [0; 0]);
    node.advance(SECOND / 1_000);
    assert_eq!(offsets(&mut node), [0]);
}

#[test]
fn delay_with_non_default_priority_survives_a_crash() {
    let mut node = subscribed(DeliveryPatch::default());
    node.publish_with("late", PublishOptions { delay: 10 * SECOND, ..with_priority(9) });
    node.sync();
    let mut node = node.crash();
    assert_eq!(offsets(&mut node), [0; 0]);
    node.advance(10 * SECOND);
    assert_eq!(offsets(&mut node), [0]);
}

#[test]
fn expired_message_is_neither_delivered_nor_fetched() {
    let mut node = subscribed(DeliveryPatch::default());
    node.publish_with("short", with_ttl(2 * SECOND));
    node.publish("long");
    node.sync();
    assert_eq!(node.read_all(), ["short", "long"]);
    node.advance(2 * SECOND);
    assert_eq!(node.read_all(), ["long"]);
    assert_eq!(offsets(&mut node), [1]);
}

#[test]
fn ttl_shorter_than_delay_is_rejected() {
    let mut node = subscribed(DeliveryPatch::default());
    let options = PublishOptions { ttl: Some(SECOND), ..with_delay(2 * SECOND) };
    let id = node.publish_with("never", options);
    let refused = Some(&Response::Refused(Refused::ExpiresBeforeDue));
    assert_eq!(format!("{:?}", node.responses.get(&id)), format!("{refused:?}"));
}

#[test]
fn delay_beyond_retention_is_rejected() {
    let mut node = subscribed(DeliveryPatch::default());
    let patch = ConfigPatch { retention: Some(Some(60 * SECOND)), ..ConfigPatch::default() };
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: false });
    node.sync();
    let id = node.publish_with("never", with_delay(60 * SECOND));
    let refused = matches!(node.responses[&id], Response::Refused(Refused::ExpiresBeforeDue));
    assert!(refused, "{:?}", node.responses[&id]);
    let id = node.publish_with("once", with_delay(59 * SECOND));
    node.sync();
    assert!(published(node.responses.get(&id)).is_some());
}

#[test]
fn size_retention_keeps_recently_due_message() {
    let mut node = subscribed(DeliveryPatch::default());
    let patch = ConfigPatch { retention_bytes: Some(Some(1)), ..ConfigPatch::default() };
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: false });
    node.publish_with("late", with_delay(60 * SECOND));
    node.sync();
    // Retention removes whole blocks. Passing time starts a new block.
    node.advance(20 * SECOND);
    node.publish("now");
    node.sync();
    for _ in 0..5 {
        node.advance(60 * SECOND);
        node.sync();
    }
    assert_eq!(node.read_all(), ["late", "now"], "the message has been due for only four minutes");
    let mut node = node.crash();
    node.advance(60 * SECOND);
    node.sync();
    assert_eq!(offsets(&mut node), [0, 1], "the message is kept after a restart");
    node.advance(600 * SECOND);
    node.sync();
    assert_eq!(node.read_all(), ["now"]);
}

#[test]
fn high_priority_goes_first_without_starving_lower_priorities() {
    let mut node = subscribed(DeliveryPatch::default());
    (0..4).for_each(|number| {
        node.publish(&format!("normal-{number}"));
    });
    node.publish_with("low", with_priority(1));
    (0..20).for_each(|number| {
        node.publish_with(&format!("urgent-{number}"), with_priority(9));
    });
    node.sync();
    let mut order = Vec::new();
    for _ in 0..3 {
        order.extend(offsets(&mut node));
    }
    let urgent: Vec<u64> = (5..13).collect();
    assert_eq!(order[..8], urgent, "eight high-priority messages first");
    assert_eq!(order[8], 0, "then one of normal priority");
    assert_eq!(order.last(), Some(&4), "the lowest priority comes last");
    assert_eq!(order.len(), 25);
    let mut sorted = order.clone();
    sorted.sort_unstable();
    assert_eq!(sorted, (0..25).collect::<Vec<_>>(), "each message is delivered once");
}

#[test]
fn filter_skips_non_matching_messages() {
    let filter = Filter { key: Some(Condition::Exists(true)), headers: Vec::new() };
    let mut node = subscribed(DeliveryPatch { filter: Some(filter), ..DeliveryPatch::default() });
    (0..30).for_each(|number| {
        node.publish(&format!("m-{number}"));
    });
    node.sync();
    assert_eq!(offsets(&mut node), [0; 0]);
    node.advance(SECOND);
    node.sync();
    let mut node = node.crash();
    assert_eq!(offsets(&mut node), [0; 0], "skipped messages are not delivered after a restart");
}

/// Returns a node without a cache, and with 8 partitions. Only a message with a key passes its
/// filter, and only the last message has `key`.
fn with_filtered_backlog_on_disk(key: Option<&str>) -> Node {
    let mut node = Node::start(Disk::default());
    let patch = ConfigPatch { partitions: Some(8), ..ConfigPatch::default() };
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: false });
    node.sync();
    let filter = Filter { key: Some(Condition::Exists(true)), headers: Vec::new() };
    let delivery = DeliveryPatch { filter: Some(filter), ..DeliveryPatch::default() };
    node.subscribe_to(topic().into(), StartFrom::Earliest, delivery);
    node.sync();
    for number in 0..40 {
        node.publish(&format!("m-{number}"));
    }
    let mut wanted = plain_message("wanted");
    wanted.key = key.map(|key| key.to_owned().into());
    node.publish_message(wanted, PublishOptions::default());
    node.sync();

    node.crash_with(ShardOptions { cache_bytes: 1, ..ShardOptions::default() })
}

#[test]
fn pull_goes_on_to_other_partitions_after_a_disk_read_without_a_match() {
    for key in ["a", "b", "c", "d"] {
        let mut node = with_filtered_backlog_on_disk(Some(key));
        assert_eq!(node.pull().len(), 1, "key {key}");
    }
}

#[test]
fn partitions_of_a_shard_share_the_time_limit_of_a_scan() {
    let mut node = with_filtered_backlog_on_disk(None);
    node.defer_if = Some(|effect| matches!(effect, ShardEffect::Read { .. }));
    let id = node.request(Request::pull(subscription(), 100, Duration::ZERO));
    let mut reads = [0; SHARDS as usize];
    while !node.responses.contains_key(&id) {
        let (shard, read) = node.deferred.pop().expect("the pull waits for a read");
        reads[usize::from(shard.0)] += 1;
        node.advance(Duration::from_millis(600));
        node.perform(shard, read);
    }
    assert_eq!(reads, [2, 2], "each shard stops at the first read that ends after a second");
}

#[test]
fn acquisition_stays_in_its_partition_after_a_disk_read_without_a_match() {
    for key in ["a", "b", "c", "d"] {
        let mut node = with_filtered_backlog_on_disk(Some(key));
        let mut acquired = 0;
        for number in 0..8 {
            let id = node.view.partition_number(&topic(), number).expect("a partition").id;
            let acquire = LocalRequest::Acquire(id, subscription(), 10);
            let request = node.request(Request::Local(Box::new(acquire)));
            node.sync();
            let Some(Response::Pulled(messages)) = node.responses.remove(&request) else {
                panic!("expected messages");
            };
            assert!(messages.iter().all(|one| one.token.partition == id), "key {key}");
            acquired += messages.len();
        }
        assert_eq!(acquired, 1, "key {key}");
    }
}

#[test]
fn nacked_message_is_redelivered_after_its_delay() {
    let mut node = subscribed(DeliveryPatch::default());
    node.publish("a");
    node.sync();
    let first = tokens(&mut node);
    let delay = Some(3 * SECOND);
    assert_eq!(settle(&mut node, first.clone(), Settlement::Nack { delay, dead_letter: false }), 1);
    node.sync();
    assert_eq!(settle(&mut node, first, NACK), 0, "the lease has ended");
    assert_eq!(offsets(&mut node), [0; 0]);
    let mut node = node.crash();
    node.advance(2 * SECOND);
    assert_eq!(offsets(&mut node), [0; 0], "the nack delay survives a crash");
    node.advance(SECOND);
    let again = node.pull();
    assert_eq!(again.iter().map(|&(o, n, _)| (o, n)).collect::<Vec<_>>(), [(0, 2)]);
}

#[test]
fn extended_lease_outlasts_ack_wait() {
    let mut node = subscribed(DeliveryPatch::default());
    node.publish("a");
    node.sync();
    let leased = tokens(&mut node);
    node.advance(4 * SECOND);
    let by = Some(20 * SECOND);
    assert_eq!(settle(&mut node, leased.clone(), Settlement::Extend { by }), 1);
    node.advance(15 * SECOND);
    node.sync();
    assert_eq!(offsets(&mut node), [0; 0]);
    assert_eq!(settle(&mut node, leased, Settlement::Ack), 1);
}

#[test]
fn pattern_subscription_includes_topics_created_later() {
    let mut node = Node::start(Disk::default());
    let pattern = "orders.>".parse().expect("valid pattern");
    node.subscribe_to(pattern, StartFrom::Latest, DeliveryPatch::default());
    node.sync();
    let topic = "orders.eu.paid".parse().expect("valid name");
    let options = PublishOptions::default();
    let other = "bills".parse().expect("valid name");
    node.request(Request::Publish(PublishRequest {
        source: Source(1),
        topic,
        message: plain_message("a"),
        options: options.clone(),
    }));
    node.request(Request::Publish(PublishRequest {
        source: Source(1),
        topic: other,
        message: plain_message("b"),
        options,
    }));
    node.sync();
    let pulled = node.pull();
    assert_eq!(pulled.len(), 1, "the new topic is delivered from its first message");
}

#[test]
fn pattern_over_hundreds_of_topics_starts_at_a_timestamp() {
    const TOPICS: usize = 700;
    let mut node = Node::start(Disk::default());
    let publish = |node: &mut Node, when: &str| {
        let one = |number: usize| PublishRequest {
            source: Source(1),
            topic: format!("orders.{number}").parse().expect("valid name"),
            message: plain_message(&format!("{when}-{number}")),
            options: PublishOptions::default(),
        };
        node.request(Request::PublishBatch((0..TOPICS).map(one).collect(), Routed::default()));
        node.sync();
    };
    publish(&mut node, "before");
    node.advance(SECOND);
    let at = WallTime(node.disk.wall);
    publish(&mut node, "after");
    let pattern: TopicPattern = "orders.>".parse().expect("valid pattern");
    let from = StartFrom::Time(at);
    let request_id = node.subscribe_to(pattern, from, DeliveryPatch::default());
    node.sync();
    let response = node.control_responses.remove(&request_id);
    assert!(matches!(response, Some(ControlResponse::Subscribed { .. })), "{response:?}");
    let mut pulled = 0;
    loop {
        let offsets = offsets(&mut node);
        if offsets.is_empty() {
            break;
        }
        assert!(offsets.iter().all(|&offset| offset == 1), "{offsets:?}");
        pulled += offsets.len();
    }
    assert_eq!(pulled, TOPICS);
}

#[test]
fn retention_removes_old_messages_for_fetches_and_subscriptions() {
    let mut node = subscribed(DeliveryPatch::default());
    let retention = Some(Some(60 * SECOND));
    let patch = ConfigPatch { retention, ..ConfigPatch::default() };
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: false });
    node.publish("old");
    node.sync();
    node.advance(30 * SECOND);
    node.publish("young");
    node.sync();
    node.advance(31 * SECOND);
    node.sync();
    assert_eq!(node.read_all(), ["young"]);
    assert_eq!(offsets(&mut node), [1]);
    let mut node = node.crash();
    assert_eq!(node.read_all(), ["young"]);
    node.advance(61 * SECOND);
    node.sync();
    assert_eq!(node.read_all(), [""; 0]);
    node.publish("new");
    node.sync();
    assert_eq!(node.read_all(), ["new"]);
}

#[test]
fn batch_has_one_outcome_per_message() {
    let mut node = Node::start(Disk::default());
    let item = |topic: &str, id: &str, options| {
        let topic = topic.parse().expect("valid name");
        PublishRequest { source: Source(1), topic, message: plain_message(id), options }
    };
    let moved = PublishOptions { expected: Some(Offset(7)), ..PublishOptions::default() };
    let options = PublishOptions::default();
    let items = vec![
        item("a", "1", options.clone()),
        item("b", "2", options.clone()),
        item("a", "1", options.clone()),
        item("a", "3", moved),
        item("c", "4", options),
    ];
    let id = node.request(Request::PublishBatch(items, Routed::default()));
    node.sync();
    let Some(Response::Batch(outcomes)) = node.responses.remove(&id) else {
        panic!("{:?}", node.responses);
    };
    let positions: Vec<_> = outcomes.iter().map(|one| published(Some(one))).collect();
    let first = Some((0, false));
    assert_eq!(positions, [first, first, Some((0, true)), None, first]);
    let refused = Refused::OffsetMoved { expected: Offset(7), end: Offset(1) };
    assert!(matches!(&outcomes[3], Response::Refused(found) if *found == refused), "{outcomes:?}");
}

#[test]
fn deleted_topic_is_erased_and_recreated_empty() {
    let mut node = subscribed(DeliveryPatch::default());
    node.publish("a");
    node.sync();
    let waiting = node.publish("b");
    let id = node.request_control(ControlRequest::DeleteTopic { name: topic() });
    node.sync();
    assert_eq!(node.control_responses.get(&id), Some(&ControlResponse::Done));
    assert!(node.responses.contains_key(&waiting), "the pending publish gets a response");
    assert_eq!(node.disk.logs.len(), 0, "the log is erased");
    node.publish("c");
    node.sync();
    assert_eq!(node.read_all(), ["c"]);
    assert_eq!(offsets(&mut node), [0], "the subscription covers the recreated topic");
}

#[test]
fn released_message_is_redelivered_without_counting_an_attempt() {
    let mut node = subscribed(DeliveryPatch::default());
    node.publish("a");
    node.sync();
    let undelivered = tokens(&mut node);
    assert_eq!(settle(&mut node, undelivered.clone(), Settlement::Release), 1);
    let again: Vec<_> =
        node.pull().into_iter().map(|(offset, attempt, _)| (offset, attempt)).collect();
    assert_eq!(again, [(0, 1)], "the attempt number is unchanged");
    assert_eq!(settle(&mut node, undelivered.clone(), Settlement::Ack), 1);
    assert_eq!(settle(&mut node, undelivered, Settlement::Release), 0, "already acked");
}

#[test]
fn fetch_finds_messages_by_time_and_by_id() {
    let mut node = Node::start(Disk::default());
    for number in 0..5 {
        node.publish(&format!("m-{number}"));
        node.sync();
        node.advance(SECOND);
    }
    let mut fetch = |from| {
        let topic = topic();
        let id = node.request(Request::Fetch {
            topic,
            partition: 0,
            from,
            count_max: 100,
            wait: Duration::ZERO,
        });
        match node.responses.remove(&id) {
            Some(Response::Fetched { records, .. }) => {
                Ok(records.iter().map(|record| record.header().offset.0).collect::<Vec<_>>())
            }
            Some(Response::Refused(refused)) => Err(refused),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(fetch(FetchFrom::Time(WallTime(0))), Ok(vec![0, 1, 2, 3, 4]));
    assert_eq!(fetch(FetchFrom::Time(WallTime(1_002_500))), Ok(vec![3, 4]));
    assert_eq!(fetch(FetchFrom::Time(WallTime(1_900_000))), Ok(vec![]));
    assert_eq!(fetch(FetchFrom::Id("m-2".parse().expect("valid id"))), Ok(vec![2]));
    let unknown: MessageId = "x".parse().expect("valid id");
    assert_eq!(fetch(FetchFrom::Id(unknown.clone())), Err(Refused::NoMessage(unknown)));
}

#[test]
fn fetch_by_id_of_expired_message_returns_not_found() {
    let mut node = Node::start(Disk::default());
    node.publish_with("short", with_ttl(SECOND));
    node.publish("long");
    node.sync();
    node.advance(SECOND);
    let short: MessageId = "short".parse().expect("valid id");
    let topic = topic();
    let from = FetchFrom::Id(short.clone());
    let id = node.request(Request::Fetch {
        topic,
        partition: 0,
        from,
        count_max: 100,
        wait: Duration::ZERO,
    });
    let refused = Some(Response::Refused(Refused::NoMessage(short)));
    assert_eq!(format!("{:?}", node.responses.remove(&id)), format!("{refused:?}"));
}

/// Publishes messages so large that only 13 fit in one pull response.
fn publish_large(node: &mut Node, numbers: std::ops::Range<u64>) {
    for number in numbers {
        let mut message = plain_message(&format!("m-{number}"));
        message.payload = Some(vec![b'x'; 300_000].into());
        let topic = topic();
        node.request(Request::Publish(PublishRequest {
            source: Source(1),
            topic,
            message,
            options: PublishOptions::default(),
        }));
    }
    node.sync();
}

#[test]
fn leased_but_unread_messages_keep_their_order_behind_high_priority() {
    let mut node = subscribed(DeliveryPatch::default());
    publish_large(&mut node, 0..20);
    let subscription = subscription();
    let id = node.request(Request::pull(subscription, 20, Duration::ZERO));
    let Some(Response::Pulled(messages)) = node.responses.remove(&id) else {
        panic!("expected an immediate pull response");
    };
    let first = messages.len() as u64;
    assert!(first < 20, "some messages were leased but not read");
    publish_large(&mut node, 20..25);
    (0..12).for_each(|number| {
        node.publish_with(&format!("urgent-{number}"), with_priority(9));
    });
    node.sync();
    let order = offsets(&mut node);
    let normal: Vec<u64> = order.into_iter().filter(|offset| *offset < 25).collect();
    assert_eq!(normal.first(), Some(&first));
    assert!(normal.is_sorted(), "{normal:?}");
}

#[test]
fn leased_but_unread_messages_keep_their_order() {
    let mut node = subscribed(DeliveryPatch::default());
    publish_large(&mut node, 0..40);
    let mut order = Vec::new();
    while order.len() < 40 {
        let subscription = subscription();
        let id = node.request(Request::pull(subscription, 1_000, Duration::ZERO));
        let Some(Response::Pulled(messages)) = node.responses.remove(&id) else {
            panic!("expected an immediate pull response");
        };
        assert!(!messages.is_empty(), "after {order:?}");
        order.extend(messages.iter().map(|message| message.record.header().offset.0));
        let tokens = messages.iter().map(|message| message.token).collect();
        settle(&mut node, tokens, Settlement::Ack);
        node.publish(&format!("more-{}", order.len()));
        node.sync();
    }
    assert!(order.is_sorted(), "{order:?}");
}

#[test]
fn producer_sequence_detects_duplicates_past_dedup_window_and_restart() {
    let mut node = Node::start(Disk::default());
    let numbered = |node: &mut Node, id: &str, number: u64| {
        let mut message = plain_message(id);
        let producer = "sensor-7".parse().expect("valid name");
        message.sequence = Some(Sequence { producer, number });
        node.request(Request::Publish(PublishRequest {
            source: Source(1),
            topic: topic(),
            message,
            options: PublishOptions::default(),
        }))
    };
    let first = numbered(&mut node, "a", 1);
    let in_flight = numbered(&mut node, "b", 1);
    assert!(node.responses.is_empty(), "no response before the commit");
    node.sync();
    let published = |node: &mut Node, id| match node.responses.remove(&id) {
        Some(Response::Published { offset, duplicate, .. }) => (offset.0, duplicate),
        other => panic!("unexpected publish response: {other:?}"),
    };
    assert_eq!(published(&mut node, first), (0, false));
    assert_eq!(published(&mut node, in_flight), (0, true));
    let second = numbered(&mut node, "c", 5);
    node.sync();
    assert_eq!(published(&mut node, second), (1, false));
    for number in 0..20 {
        node.publish(&format!("other-{number}"));
        node.sync();
    }
    node.advance(Duration::from_secs(600));
    node.publish("much later");
    node.sync();
    let mut node = node.crash();
    let again = numbered(&mut node, "d", 5);
    assert_eq!(
        published(&mut node, again),
        (1, true),
        "still a duplicate after ten minutes and a crash"
    );
    let outdated = numbered(&mut node, "e", 4);
    match node.responses.remove(&outdated) {
        Some(Response::Refused(Refused::NumberPassed { number: 4, newest: 5 })) => {}
        other => panic!("expected an outdated sequence error, got {other:?}"),
    }
    let next = numbered(&mut node, "f", 6);
    node.sync();
    assert_eq!(published(&mut node, next), (23, false));
}
