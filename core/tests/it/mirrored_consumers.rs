//! A mirror's changes of subscriptions and groups (rule F14a).

use std::time::Duration;

use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::group::GroupConfig;
use sprawl_core::cluster::metadata::{Change, SettingKey, SettingScope, SettingValue, WriteMode};
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::error::{AppendError, Refused};
use sprawl_core::ids::SubscriptionId;
use sprawl_core::level::MIRROR_CURSORS_LEVEL;

use crate::harness::{Disk, Node, Unsynced, subscription, topic};

const TOKEN: u64 = 7;

/// Starts a node with a mirrored topic, and a group that reads it.
fn start(level: u32) -> Node {
    let mut node = Node::start(Disk::default());
    node.hold_level(level);
    node.publish("a");
    node.sync();
    node.request_control(ControlRequest::ExtendGroup { id: subscription(), topics: vec![topic()] });
    propose_write_mode(&mut node, WriteMode::Mirror(TOKEN));
    node.sync();
    node
}

fn propose_write_mode(node: &mut Node, mode: WriteMode) {
    let updates = vec![mode.to_update(&topic())];
    node.unsynced.push_back(Unsynced::Change(Change::Set { updates }));
}

/// Returns one request of each kind that a mirror sends.
fn requests() -> Vec<ControlRequest> {
    let new: SubscriptionId = "new".parse().expect("a valid id");
    let patch = DeliveryPatch { ack_wait: Some(Duration::from_secs(77)), ..Default::default() };
    let name = "kafka.option".parse().expect("a valid name");
    let key = SettingKey { scope: SettingScope::Subscription(subscription()), name };
    vec![
        ControlRequest::UpdateSubscription { id: subscription(), patch: patch.clone() },
        ControlRequest::ConfigureGroup {
            id: subscription(),
            topics: vec![topic().into()],
            delivery: patch,
            config: GroupConfig::default(),
        },
        ControlRequest::ExtendGroup { id: new.clone(), topics: vec![topic()] },
        ControlRequest::Subscribe {
            id: new.clone(),
            topics: vec![topic().into()],
            from: StartFrom::Earliest,
            delivery: DeliveryPatch::default(),
        },
        ControlRequest::CreateGroup {
            id: new,
            topics: vec![topic().into()],
            from: StartFrom::Earliest,
            delivery: DeliveryPatch::default(),
            config: GroupConfig::default(),
        },
        ControlRequest::Set(vec![(key, Some(SettingValue::Flag(true)))]),
    ]
}

/// Sends a request with the token. Returns the response, and whether a consumer has changed.
fn call_as_mirror(node: &mut Node, request: &ControlRequest) -> (ControlResponse, bool) {
    let subscriptions = node.view.subscriptions.clone();
    let settings = consumer_settings(node);
    let id = node.request_control(ControlRequest::Mirrored(TOKEN, Box::new(request.clone())));
    node.sync();
    let has_changed =
        node.view.subscriptions != subscriptions || consumer_settings(node) != settings;
    (node.control_responses[&id].clone(), has_changed)
}

fn consumer_settings(node: &Node) -> usize {
    let keys = node.view.settings.keys();
    keys.filter(|key| matches!(key.scope, SettingScope::Subscription(_))).count()
}

#[test]
fn mirror_changes_consumers_while_a_topic_follows_it() {
    for request in requests() {
        let (response, has_changed) = call_as_mirror(&mut start(MIRROR_CURSORS_LEVEL), &request);
        assert!(matches!(response, ControlResponse::Subscribed { .. } | ControlResponse::Done));
        assert!(has_changed, "{request:?} ");
    }
}

#[test]
fn change_that_commits_after_a_promotion_leaves_consumers_alone() {
    let refused = (ControlResponse::Refused(Refused::Append(AppendError::NotMirrored)), false);
    for mode in [WriteMode::ReadOnly, WriteMode::Writable, WriteMode::Mirror(TOKEN + 1)] {
        for request in requests() {
            let mut node = start(MIRROR_CURSORS_LEVEL);
            // The promotion is ahead in the log, but only the second request finds it in the view.
            propose_write_mode(&mut node, mode);
            assert_eq!(call_as_mirror(&mut node, &request), refused, "{request:?}");
            assert_eq!(call_as_mirror(&mut node, &request), refused, "{request:?}");
        }
    }
}
