//! Subscription lifecycle: creation, re-creation, and expiry when unused.

use std::time::Duration;

use sprawl_core::broker::ShardOptions;
use sprawl_core::broker::log::{Body, ControlRecord, Record};
use sprawl_core::broker::request::{Request, Response, Settlement};
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::subscription::{DeliveryPatch, Expires, StartFrom};
use sprawl_core::error::Refused;

use crate::delivery::{offsets, settle, subscribed, tokens};
use crate::harness::{Disk, Node, subscription, topic};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn concurrent_create_with_different_settings_is_rejected() {
    let mut node = Node::start(Disk::default());
    let mut subscribe = |max_deliver| {
        let delivery = DeliveryPatch { max_deliver: Some(max_deliver), ..DeliveryPatch::default() };
        node.subscribe_to(topic().into(), StartFrom::Earliest, delivery)
    };
    let ids = [subscribe(2), subscribe(3)];
    node.sync();
    let [first, second] = ids.map(|id| node.control_responses.remove(&id));
    assert!(matches!(first, Some(ControlResponse::Subscribed { .. })), "{first:?}");
    let differs = matches!(
        second,
        Some(ControlResponse::Refused(Refused::SubscriptionDiffers(_, "delivery settings")))
    );
    assert!(differs, "{second:?}");
}

#[test]
fn subscription_does_not_expire_during_an_outage() {
    let expires = Some(Expires::After(60 * SECOND));
    let mut node = subscribed(DeliveryPatch { expires, ..DeliveryPatch::default() });
    node.publish("a");
    node.sync();
    node.disk.wall += 3_600_000;
    let mut node = node.crash();
    node.advance(10 * SECOND);
    node.sync();
    assert_eq!(offsets(&mut node), [0]);
    node.advance(40 * SECOND);
    node.sync();
    assert_eq!(offsets(&mut node), [0], "the pull renewed the subscription");
}

#[test]
fn recreated_subscription_starts_with_fresh_state() {
    let mut node = subscribed(DeliveryPatch::default());
    node.publish("a");
    node.sync();
    let leased = tokens(&mut node);
    settle(&mut node, leased, Settlement::Ack);
    node.advance(SECOND);
    node.sync();
    node.request_control(ControlRequest::Unsubscribe { id: subscription() });
    node.sync();
    node.subscribe();
    node.sync();
    assert_eq!(offsets(&mut node), [0]);
}

#[test]
fn unused_subscription_expires() {
    let expires = Some(Expires::After(60 * SECOND));
    let mut node = subscribed(DeliveryPatch { expires, ..DeliveryPatch::default() });
    for _ in 0..10 {
        node.advance(20 * SECOND);
        node.sync();
        assert_eq!(offsets(&mut node), [0; 0], "a subscription in use does not expire");
    }
    for _ in 0..8 {
        node.advance(20 * SECOND);
        node.sync();
    }
    let subscription = subscription();
    let id = node.request(Request::pull(subscription, 10, Duration::ZERO));
    let response = node.responses.remove(&id);
    let refused = matches!(response, Some(Response::Refused(Refused::NoSubscription(_))));
    assert!(refused, "{response:?}");
}

#[test]
fn unused_subscription_expires_despite_daily_restarts() {
    let expires = Some(Expires::After(7 * 86_400 * SECOND + SECOND));
    let mut node = subscribed(DeliveryPatch { expires, ..DeliveryPatch::default() });
    for day in 0..15 {
        assert!(day > 7 || node.view.subscriptions.contains_key(&subscription()), "day {day}");
        node = node.crash();
        for _ in 0..24 {
            node.advance(3_600 * SECOND);
            node.sync();
        }
    }
    assert!(!node.view.subscriptions.contains_key(&subscription()));
}

#[test]
fn extending_a_lease_keeps_the_subscription() {
    let expires = Some(Expires::After(60 * SECOND));
    let mut node = subscribed(DeliveryPatch { expires, ..DeliveryPatch::default() });
    node.publish("long");
    node.sync();
    let leased = tokens(&mut node);
    for _ in 0..10 {
        let by = Some(40 * SECOND);
        assert_eq!(settle(&mut node, leased.clone(), Settlement::Extend { by }), 1);
        node.advance(20 * SECOND);
        node.sync();
    }
    assert_eq!(settle(&mut node, leased, Settlement::Ack), 1);
}

#[test]
fn restart_does_not_create_a_cursor_above_the_checkpoint_again() {
    let mut node = Node::start_with(Disk::default(), ShardOptions::default());
    node.subscribe();
    node.sync();
    node.publish("a");
    node.sync();
    let mut node = node.crash_with(ShardOptions::default());
    assert_eq!(node.pull().len(), 1);

    let partition = node.view.topics[&topic()].partitions[0].partition;
    let creations = node.disk.logs[&partition].iter().filter(|&bytes| {
        let record = Record::open(partition, bytes.clone()).expect("record verifies");
        matches!(record.body(), Ok(Body::Note(ControlRecord::CursorFixed { .. })))
    });
    assert_eq!(creations.count(), 1);
}
