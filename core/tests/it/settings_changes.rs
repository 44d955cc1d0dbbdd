//! Updates to subscription and topic settings, and rejection of invalid settings.

use std::time::Duration;

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{Change, View};
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::cluster::subscription::{Condition, DeliveryPatch, Expires, Filter, StartFrom};
use sprawl_core::cluster::topic::{ConfigPatch, TopicConfig};
use sprawl_core::error::Refused;
use sprawl_core::ids::*;
use sprawl_core::time::WallTime;

use crate::creation_limits::errors;
use crate::delivery::{offsets, subscribed};
use crate::harness::{Disk, Node, registration, subscription, topic};

const SECOND: Duration = Duration::from_secs(1);

fn update(patch: DeliveryPatch) -> ControlRequest {
    ControlRequest::UpdateSubscription { id: subscription(), patch }
}

fn subscribe(delivery: DeliveryPatch) -> ControlRequest {
    ControlRequest::Subscribe {
        id: subscription(),
        topics: vec![topic().into()],
        from: StartFrom::Earliest,
        delivery,
    }
}

fn with_key_only() -> DeliveryPatch {
    let filter = Filter { key: Some(Condition::Exists(true)), headers: Vec::new() };
    DeliveryPatch { filter: Some(filter), ..DeliveryPatch::default() }
}

fn expiring(expires: Expires) -> DeliveryPatch {
    DeliveryPatch { expires: Some(expires), ..DeliveryPatch::default() }
}

fn idle(node: &mut Node, step: Duration, steps: u32) {
    for _ in 0..steps {
        node.advance(step);
        node.sync();
    }
}

#[test]
fn subscribing_again_with_another_filter_names_the_filter() {
    let mut node = subscribed(DeliveryPatch::default());
    let [error] = errors(&mut node, [subscribe(with_key_only())]);
    assert!(error.expect("a refusal").to_string().contains("another filter"));
}

#[test]
fn subscribing_again_without_the_filter_is_refused() {
    let mut node = subscribed(with_key_only());
    let requests = [subscribe(with_key_only()), subscribe(DeliveryPatch::default())];
    let [same, without] = errors(&mut node, requests);
    assert_eq!(same, None, "an omitted ack_wait keeps its value");
    assert!(matches!(without, Some(Refused::SubscriptionDiffers(..))), "{without:?}");
}

#[test]
fn running_deliveries_use_updated_settings_and_keep_their_position() {
    let mut node = subscribed(with_key_only());
    node.publish("filtered");
    node.sync();
    assert_eq!(offsets(&mut node), [0; 0]);
    let filter = Some(Filter::default());
    let ack_wait = Some(SECOND);
    let patch = DeliveryPatch { filter, ack_wait, ..DeliveryPatch::default() };
    assert_eq!(errors(&mut node, [update(patch)]), [None]);
    node.publish("wanted");
    node.sync();
    assert_eq!(offsets(&mut node), [1]);
    idle(&mut node, SECOND, 2);
    assert_eq!(offsets(&mut node), [1], "the lease lasted 1 s, not 5 s");
    let node = node.crash();
    assert_eq!(node.view.subscriptions[&subscription()].delivery.ack_wait, SECOND);
}

#[test]
fn update_does_not_apply_to_a_recreated_subscription() {
    let mut node = subscribed(DeliveryPatch::default());
    let created = node.view.subscriptions[&subscription()].created;
    let delete = ControlRequest::Unsubscribe { id: subscription() };
    let gone = Some(Refused::NoSubscription(subscription()));
    assert_eq!(errors(&mut node, [delete, update(with_key_only())]), [None, gone]);
    errors(&mut node, [subscribe(DeliveryPatch::default())]);
    let id = subscription();
    let patch = with_key_only();
    let mut view = node.view.clone();
    view.apply(
        view.version.next(),
        &Change::UpdateSubscription { id, created, patch, at: WallTime(0) },
    );
    assert!(view.subscriptions[&subscription()].delivery.filter.is_open());
}

#[test]
fn subscription_never_expires_until_an_expiry_is_set() {
    let mut node = subscribed(expiring(Expires::Never));
    idle(&mut node, 400 * 24 * 3_600 * SECOND, 12);
    assert_eq!(errors(&mut node, [update(expiring(Expires::After(60 * SECOND)))]), [None]);
    idle(&mut node, 10 * SECOND, 5);
    assert_eq!(node.view.subscriptions.len(), 1, "the idle time counts from the update");
    idle(&mut node, 10 * SECOND, 5);
    assert!(node.view.subscriptions.is_empty());
}

fn configure(replication: Option<u32>, min_in_sync: Option<u32>, reset: bool) -> ControlRequest {
    let patch =
        ConfigPatch { replication, min_in_sync: min_in_sync.map(Some), ..Default::default() };
    ControlRequest::ConfigureTopic { name: topic(), patch, reset }
}

#[test]
fn min_in_sync_never_exceeds_replication() {
    let mut node = Node::start(Disk::default());
    let above = |min_in_sync, replication| {
        Some(Refused::MinInSyncAboveReplication { min_in_sync, replication })
    };
    let requests = [configure(Some(1), Some(3), true), configure(None, Some(4), true)];
    assert_eq!(errors(&mut node, requests), [above(3, 1), above(4, 3)]);
    assert!(node.view.topics.is_empty());
    assert_eq!(errors(&mut node, [configure(None, None, true)]), [None]);
    let racing = [configure(None, Some(3), false), configure(Some(2), None, false)];
    assert_eq!(errors(&mut node, racing), [None, above(3, 2)]);
    assert_eq!(node.view.topics[&topic()].config.replication, 3);
    assert_eq!(errors(&mut node, [configure(Some(2), None, true)]), [None], "PUT resets it");
}

fn view_after(changes: impl IntoIterator<Item = Change>) -> View {
    let mut view = View::default();
    let node = Change::Register(registration(DiskId(1), Boot(1)));
    let first = [Change::Bootstrap { cluster: ClusterId(1) }, node, Change::Raise { level: 2 }];
    first.into_iter().chain(changes).for_each(|change| view.apply(view.version.next(), &change));
    view
}

#[test]
fn existing_log_with_min_in_sync_above_replication_replays_unchanged() {
    let patch =
        ConfigPatch { replication: Some(1), min_in_sync: Some(Some(3)), ..Default::default() };
    let view = view_after([Change::ConfigureTopic { name: topic(), patch, reset: true }]);
    assert_eq!(view.topics[&topic()].config.min_in_sync, Some(3));
}

#[test]
fn prefix_search_finds_every_topic_matching_a_pattern() {
    let names = ["a", "a-b.c", "a.b", "a.b.c", "a.c", "ab.c", "b.b", "_dead.a"];
    let create = |name: &str| {
        Change::create_topic(name.parse().expect("valid name"), TopicConfig::default())
    };
    let view = view_after(names.map(create));
    for text in [">", "*", "a", "z", "a.*", "a.>", "*.b", "a.*.c", "a.b.>", "_dead.>"] {
        let pattern: TopicPattern = text.parse().expect("valid pattern");
        let scanned: Vec<_> =
            view.topics.keys().filter(|name| pattern.matches(name)).cloned().collect();
        assert_eq!(view.topics_matching(&pattern), scanned, "{text}");
    }
}
