//! Delivery from large backlogs: waiting retries, sparse filters and priorities.

use std::time::Duration;

use sprawl_core::broker::ShardOptions;
use sprawl_core::broker::delivery::{READY_MAX, WINDOW_MESSAGES_MAX};
use sprawl_core::broker::event::ShardEffect;
use sprawl_core::broker::log::{PublishOptions, PublishRequest};
use sprawl_core::broker::request::{AckToken, Request, Response, Routed, Settlement};
use sprawl_core::broker::status::Counters;
use sprawl_core::cluster::subscription::{Condition, DeliveryPatch, Filter, StartFrom};
use sprawl_core::ids::*;

use crate::delivery::{offsets, settle, subscribed};
use crate::harness::{Disk, Node, plain_message, subscription, topic};

const HOUR: Duration = Duration::from_secs(3_600);

/// Publishes `count` messages whose ids start with `key`.
fn publish(node: &mut Node, key: &str, count: usize, priority: u8) {
    let options = PublishOptions {
        priority: Priority::new(priority).expect("valid priority"),
        ..PublishOptions::default()
    };
    let one = |number| {
        let mut message = plain_message(&format!("{key}-{number}"));
        message.key = Some(key.to_owned().into());
        PublishRequest { source: Source(1), topic: topic(), message, options: options.clone() }
    };
    for first in (0..count).step_by(1_000) {
        let batch = (first..count.min(first + 1_000)).map(one).collect();
        node.request(Request::PublishBatch(batch, Routed::default()));
        node.sync();
    }
}

fn start_pull(node: &mut Node, count_max: usize, wait: Duration) -> RequestId {
    node.request(Request::pull(subscription(), count_max, wait))
}

fn pull(node: &mut Node, count_max: usize) -> Vec<AckToken> {
    let id = start_pull(node, count_max, Duration::ZERO);
    match node.responses.remove(&id) {
        Some(Response::Pulled(messages)) => messages.iter().map(|one| one.token).collect(),
        other => panic!("expected messages: {other:?}"),
    }
}

fn count(node: &Node, counter: fn(&Counters) -> u64) -> u64 {
    node.shards.iter().map(|shard| counter(&shard.status().counters)).sum()
}

/// Starts a node without a cache, whose subscription filters on the key prefix "rare".
fn filtered_node() -> Node {
    let options = ShardOptions { cache_bytes: 0, ..ShardOptions::default() };
    let mut node = Node::start_with(Disk::default(), options);
    let filter = Filter { key: Some(Condition::Prefix("rare".to_owned())), headers: Vec::new() };
    let delivery = DeliveryPatch { filter: Some(filter), ..DeliveryPatch::default() };
    node.subscribe_to(topic().into(), StartFrom::Earliest, delivery);
    node.sync();
    node
}

fn hold_reads(node: &mut Node) {
    node.defer_if = Some(|effect| matches!(effect, ShardEffect::Read { .. }));
}

#[test]
fn delayed_retries_leave_the_window_free() {
    let mut node = subscribed(DeliveryPatch::default());
    publish(&mut node, "failing", WINDOW_MESSAGES_MAX.normal() + 1, 4);
    let leased = pull(&mut node, WINDOW_MESSAGES_MAX.normal());
    assert_eq!(pull(&mut node, 1), [], "the window is full");
    assert_eq!(count(&node, |counters| counters.pulls_throttled), 1);
    settle(&mut node, leased, Settlement::Nack { delay: Some(HOUR), dead_letter: false });
    node.sync();
    assert_eq!(offsets(&mut node), [WINDOW_MESSAGES_MAX.normal() as u64]);
    let mut node = node.crash();
    assert_eq!(offsets(&mut node), [WINDOW_MESSAGES_MAX.normal() as u64]);
    node.advance(HOUR);
    node.sync();
    assert_eq!(
        pull(&mut node, 2 * WINDOW_MESSAGES_MAX.normal()).len(),
        WINDOW_MESSAGES_MAX.normal()
    );
}

#[test]
fn priority_holds_behind_a_large_backlog() {
    let bulk = READY_MAX.normal() as u64 + 500;
    let mut node = subscribed(DeliveryPatch::default());
    publish(&mut node, "bulk", bulk as usize, 1);
    for (key, priority) in [("low", 2), ("normal", 4), ("high", 7), ("urgent", 9)] {
        publish(&mut node, key, 1, priority);
    }
    let expected = [bulk + 3, bulk + 2, bulk + 1, bulk, 0, 1, 2, 3, 4, 5];
    assert_eq!(offsets(&mut node), expected);
    assert_eq!(offsets(&mut node.crash()), expected);
}

#[test]
fn sparse_filter_reads_ahead_and_preserves_order() {
    let mut node = filtered_node();
    publish(&mut node, "common", 3_000, 4);
    publish(&mut node, "rare", 3, 4);
    for offset in 3_000..3_003 {
        let pulled: Vec<_> =
            pull(&mut node, 1).iter().map(|one| (one.offset.0, one.attempt)).collect();
        assert_eq!(pulled, [(offset, 1)]);
    }
    let reads = count(&node, |counters| counters.cache_misses);
    assert!((1..20).contains(&reads), "{reads} reads");
}

#[test]
fn filter_scan_ends_at_pull_deadline_and_slow_read_costs_no_attempt() {
    let mut node = filtered_node();
    publish(&mut node, "common", 10, 4);
    publish(&mut node, "rare", 1, 4);
    hold_reads(&mut node);
    let id = start_pull(&mut node, 1, Duration::from_secs(1));
    node.advance(Duration::from_secs(2));
    node.perform_deferred();
    assert!(matches!(&node.responses[&id], Response::Pulled(none) if none.is_empty()));

    hold_reads(&mut node);
    let id = start_pull(&mut node, 100, Duration::from_secs(20));
    node.advance(Duration::from_secs(10));
    node.sync();
    node.perform_deferred();
    let Response::Pulled(messages) = &node.responses[&id] else { panic!("{:?}", node.responses) };
    let pulled: Vec<_> =
        messages.iter().map(|one| (one.token.offset.0, one.token.attempt)).collect();
    assert_eq!(pulled, [(10, 1)]);
}
