//! Subscriptions whose topics are deleted before they commit (rule Z12).

use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::group::GroupConfig;
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};

use crate::harness::cluster::brokers::name;
use crate::harness::{Disk, Node, subscription, topic};

fn start() -> Node {
    let mut node = Node::start(Disk::default());
    node.publish("a");
    node.sync();
    node
}

fn both_topics() -> Vec<TopicPattern> {
    vec![topic().into(), name("new").into()]
}

fn subscribe() -> ControlRequest {
    ControlRequest::Subscribe {
        id: subscription(),
        topics: both_topics(),
        from: StartFrom::Earliest,
        delivery: DeliveryPatch::default(),
    }
}

fn create_group(topics: Vec<TopicPattern>) -> ControlRequest {
    ControlRequest::CreateGroup {
        id: subscription(),
        topics,
        from: StartFrom::Earliest,
        delivery: DeliveryPatch::default(),
        config: GroupConfig::default(),
    }
}

/// Proposes a request right behind the deletion of a topic. Returns whether the topic is back.
fn race(node: &mut Node, request: ControlRequest) -> bool {
    node.request_control(ControlRequest::DeleteTopic { name: topic() });
    let id = node.request_control(ControlRequest::CreatingOnly(vec![name("new")], request.into()));
    node.sync();
    let response = &node.control_responses[&id];
    assert!(matches!(response, ControlResponse::Subscribed { .. } | ControlResponse::Done));
    assert_eq!(node.view.subscriptions[&subscription()].topics.len(), 2);
    assert!(node.view.topics.contains_key(&name("new")));
    node.view.topics.contains_key(&topic())
}

#[test]
fn new_subscription_or_group_does_not_undo_a_deletion() {
    for (request, is_group) in [(subscribe(), false), (create_group(both_topics()), true)] {
        let mut node = start();
        assert!(!race(&mut node, request));
        assert_eq!(node.view.settings.is_group(&subscription()), is_group);
    }
}

#[test]
fn changed_group_does_not_undo_a_deletion() {
    let mut node = start();
    node.request_control(create_group(vec![topic().into()]));
    node.sync();
    let id = subscription();
    let request = ControlRequest::ConfigureGroup {
        id,
        topics: both_topics(),
        delivery: DeliveryPatch::default(),
        config: GroupConfig::default(),
    };
    assert!(!race(&mut node, request));
}
