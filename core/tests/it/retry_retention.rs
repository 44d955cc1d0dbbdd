//! Retention by age waits for the messages that a subscription has leased or is retrying.

use std::time::Duration;

use sprawl_core::broker::request::Settlement;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::subscription::{DeliveryPatch, Expires};
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::health::ConcernKind;

use crate::dead_letters::read_topic;
use crate::delivery::{NACK, settle, subscribed, tokens};
use crate::harness::{Node, topic};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3_600);

/// Starts a node with one message in a topic that retains it for a minute.
fn node_with_job(delivery: DeliveryPatch) -> Node {
    let mut node = subscribed(delivery);
    let patch = ConfigPatch { retention: Some(Some(MINUTE)), ..ConfigPatch::default() };
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: false });
    node.publish("job");
    node.sync();
    node
}

#[track_caller]
fn pull_and_settle(node: &mut Node, settlement: Settlement) {
    let leased = tokens(node);
    assert_eq!(settle(node, leased, settlement), 1);
    node.sync();
}

fn retry_after(delay: Duration) -> Settlement {
    Settlement::Nack { delay: Some(delay), dead_letter: false }
}

/// Returns the number of lost messages, and whether health reports a loss.
fn losses(node: &Node) -> (u64, bool) {
    let count = node.shards.iter().map(|shard| shard.queue_counters().trimmed_unacked).sum();
    let mut concerns = node.shards.iter().flat_map(|shard| shard.concerns(node.now.since_start));
    (count, concerns.any(|concern| concern.kind == ConcernKind::RetriesLost))
}

fn advance(node: &mut Node, duration: Duration) {
    node.advance(duration);
    node.sync();
}

#[test]
fn nack_delay_outlasts_retention_and_a_crash() {
    let mut node = node_with_job(DeliveryPatch::default());
    pull_and_settle(&mut node, retry_after(10 * MINUTE));
    advance(&mut node, 5 * MINUTE);
    let mut node = node.crash();
    advance(&mut node, 5 * MINUTE);
    pull_and_settle(&mut node, Settlement::Ack);
    advance(&mut node, MINUTE / 10);
    assert_eq!(node.read_all(), [""; 0], "the acknowledgement ends the extension");
    assert_eq!(losses(&node), (0, false));
}

#[test]
fn backoff_that_outlasts_retention_ends_in_a_dead_letter() {
    let mut node = node_with_job(DeliveryPatch {
        backoff: Some(vec![5 * MINUTE, Duration::ZERO]),
        max_deliver: Some(3),
        ack_wait: Some(10 * MINUTE),
        ..DeliveryPatch::default()
    });
    pull_and_settle(&mut node, NACK);
    advance(&mut node, 5 * MINUTE);
    let slow = tokens(&mut node);
    advance(&mut node, 5 * MINUTE);
    assert_eq!(settle(&mut node, slow, NACK), 1);
    node.sync();
    advance(&mut node, MINUTE / 10);
    pull_and_settle(&mut node, NACK);
    assert_eq!(read_topic(&mut node, "_dead.orders").len(), 1);
}

#[test]
fn retry_that_no_consumer_takes_is_removed_and_reported() {
    let mut node = node_with_job(DeliveryPatch::default());
    pull_and_settle(&mut node, retry_after(5 * MINUTE));
    advance(&mut node, 5 * MINUTE);
    assert_eq!(node.read_all(), ["job"]);
    advance(&mut node, 2 * MINUTE);
    assert_eq!(node.read_all(), [""; 0]);
    assert_eq!(losses(&node), (1, true));
    advance(&mut node, 15 * MINUTE);
    assert_eq!(losses(&node), (1, false));
}

#[test]
fn retries_extend_retention_by_at_most_eight_days() {
    let mut node =
        node_with_job(DeliveryPatch { expires: Some(Expires::Never), ..DeliveryPatch::default() });
    pull_and_settle(&mut node, retry_after(7 * DAY));
    advance(&mut node, 7 * DAY);
    pull_and_settle(&mut node, retry_after(7 * DAY));
    advance(&mut node, 2 * DAY);
    assert_eq!(node.read_all(), [""; 0]);
}

fn node_with_slow_job() -> Node {
    node_with_job(DeliveryPatch {
        ack_wait: Some(10 * MINUTE),
        expires: Some(Expires::Never),
        ..DeliveryPatch::default()
    })
}

#[test]
fn job_is_redelivered_after_a_first_lease_that_outlasts_retention() {
    for ending in [Some(NACK), Some(Settlement::Release), None] {
        let mut node = node_with_slow_job();
        let leased = tokens(&mut node);
        advance(&mut node, 5 * MINUTE);
        match ending {
            Some(settlement) => assert_eq!(settle(&mut node, leased, settlement), 1),
            None => node = node.crash(),
        }
        node.sync();
        advance(&mut node, MINUTE / 10);
        pull_and_settle(&mut node, Settlement::Ack);
        advance(&mut node, MINUTE / 10);
        assert_eq!(node.read_all(), [""; 0], "{ending:?}");
        assert_eq!(losses(&node), (0, false), "{ending:?}");
    }
}

#[test]
fn released_job_that_no_consumer_takes_is_removed() {
    let mut node = node_with_slow_job();
    pull_and_settle(&mut node, Settlement::Release);
    advance(&mut node, 2 * MINUTE);
    assert_eq!(node.read_all(), [""; 0]);
}

#[test]
fn lease_extends_retention_by_at_most_eight_days_and_its_loss_is_reported() {
    let mut node = node_with_slow_job();
    pull_and_settle(&mut node, Settlement::Extend { by: Some(10 * DAY) });
    advance(&mut node, 7 * DAY);
    assert_eq!(node.read_all(), ["job"]);
    advance(&mut node, 2 * DAY);
    assert_eq!(node.read_all(), [""; 0]);
    assert_eq!(losses(&node), (1, true));
}

#[test]
fn first_lease_after_the_expiry_does_not_extend_retention() {
    for is_released in [false, true] {
        let mut node = node_with_slow_job();
        let timely = tokens(&mut node);
        node.publish("late");
        node.sync();
        advance(&mut node, 5 * MINUTE);
        let late = tokens(&mut node);
        assert_eq!(late.len(), 1);
        if is_released {
            assert_eq!(settle(&mut node, late, Settlement::Release), 1);
        }
        assert_eq!(settle(&mut node, timely, Settlement::Ack), 1);
        advance(&mut node, MINUTE / 10);
        assert_eq!(node.read_all(), [""; 0], "released: {is_released}");
        assert_eq!(losses(&node).0, 1);
    }
}
