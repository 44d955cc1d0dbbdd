//! The limits on topics and subscriptions, and the switch for automatic topic creation.

use std::time::Duration;

use sprawl_core::broker::ShardOptions;
use sprawl_core::broker::log::{PublishOptions, PublishRequest};
use sprawl_core::broker::request::{Request, Response, Routed, Settlement};
use sprawl_core::cluster::creation::CreationPolicy;
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::metadata::{RestoredSubscription, RestoredTopic};
use sprawl_core::cluster::subscription::{Delivery, DeliveryPatch, StartFrom};
use sprawl_core::cluster::topic::{ConfigPatch, TopicConfig};
use sprawl_core::error::Refused;
use sprawl_core::ids::*;

use crate::delivery::{settle, tokens};
use crate::harness::{Disk, Node, plain_message, published, topic};

fn start(creation: CreationPolicy) -> Node {
    Node::start_with(Disk::default(), ShardOptions { creation, ..ShardOptions::default() })
}

fn put(name: &str) -> ControlRequest {
    let name = name.parse().expect("valid name");
    ControlRequest::ConfigureTopic { name, patch: ConfigPatch::default(), reset: true }
}

fn subscribe(id: &str, topics: &[&str]) -> ControlRequest {
    let id = id.parse().expect("valid name");
    let topics = topics.iter().map(|text| text.parse().expect("valid pattern")).collect();
    ControlRequest::Subscribe {
        id,
        topics,
        from: StartFrom::Latest,
        delivery: DeliveryPatch::default(),
    }
}

fn restore(name: &str, subscribers: &[&str]) -> ControlRequest {
    let subscriber = |id: &&str| RestoredSubscription {
        id: id.parse().expect("valid name"),
        topics: vec![name.parse().expect("valid pattern")],
        from: StartFrom::Latest,
        delivery: Delivery::default(),
    };
    let topic = RestoredTopic {
        name: name.parse().expect("valid name"),
        config: TopicConfig::default(),
        origins: vec![None],
        beyond: PartitionId(0),
        subscribers: subscribers.iter().map(subscriber).collect(),
    };
    ControlRequest::RestoreTopic(topic, Vec::new())
}

fn error_of(response: &Response) -> Option<Refused> {
    if let Response::Refused(refused) = response { Some(refused.clone()) } else { None }
}

/// Sends all requests before any is committed, and returns their errors.
pub(crate) fn errors<const N: usize>(
    node: &mut Node,
    requests: [ControlRequest; N],
) -> [Option<Refused>; N] {
    let ids = requests.map(|request| node.request_control(request));
    node.sync();
    ids.map(|id| match node.control_responses.remove(&id) {
        Some(ControlResponse::Refused(refused)) => Some(refused),
        Some(ControlResponse::Done | ControlResponse::Subscribed { .. }) => None,
        other => panic!("unexpected response: {other:?}"),
    })
}

#[test]
fn concurrent_requests_do_not_exceed_the_topic_limit() {
    let mut node = start(CreationPolicy { topics_max: 2, ..CreationPolicy::default() });
    let full = || Some(Refused::TooManyTopics(2));
    let requests = [put("a"), subscribe("s", &["b", "c"]), subscribe("t", &["a", "b"]), put("c")];
    assert_eq!(errors(&mut node, requests), [None, full(), None, full()]);
    let requests = [put("a"), subscribe("u", &["b", "later.*"]), restore("r", &[])];
    assert_eq!(errors(&mut node, requests), [None, None, full()]);

    let publish = node.publish("m");
    node.sync();
    node.advance(Duration::from_secs(1));
    assert_eq!(error_of(&node.responses[&publish]), full());
    assert_eq!(node.view.topics.len(), 2);

    errors(&mut node, [ControlRequest::DeleteTopic { name: "a".parse().expect("valid name") }]);
    let publish = node.publish("m");
    node.sync();
    assert_eq!(published(node.responses.get(&publish)), Some((0, false)));
}

#[test]
fn batch_creates_topics_up_to_limit_and_rejects_the_rest() {
    let mut node = start(CreationPolicy { topics_max: 2, ..CreationPolicy::default() });
    let message = |name: &str| {
        let topic = name.parse().expect("valid name");
        PublishRequest {
            source: Source(1),
            topic,
            message: plain_message(name),
            options: PublishOptions::default(),
        }
    };
    let items = ["a", "b", "c"].map(message).to_vec();
    let batch = node.request(Request::PublishBatch(items, Routed::default()));
    node.sync();
    node.advance(Duration::from_secs(5));
    let Some(Response::Batch(outcomes)) = node.responses.remove(&batch) else {
        panic!("not a batch")
    };
    assert!(outcomes[..2].iter().all(|one| published(Some(one)).is_some()), "{outcomes:?}");
    assert_eq!(error_of(&outcomes[2]), Some(Refused::TooManyTopics(2)));
}

#[test]
fn subscription_limit_does_not_affect_existing_subscriptions() {
    let mut node = start(CreationPolicy { subscriptions_max: 1, ..CreationPolicy::default() });
    let full = || Some(Refused::TooManySubscriptions(1));
    let requests = [subscribe("s", &["a"]), subscribe("s", &["a"]), subscribe("t", &["b"])];
    assert_eq!(errors(&mut node, requests), [None, None, full()]);
    let requests = [subscribe("s", &["a"]), restore("r", &["t"]), restore("r", &["s"])];
    assert_eq!(errors(&mut node, requests), [None, full(), None]);
}

#[test]
fn restore_of_an_empty_topic_can_be_repeated_at_the_topic_limit() {
    let mut node = start(CreationPolicy { topics_max: 1, ..CreationPolicy::default() });
    assert_eq!(errors(&mut node, [restore("orders", &["s"])]), [None]);
    assert_eq!(errors(&mut node, [restore("orders", &["s"])]), [None]);
    let different = restore("orders", &["t"]);
    assert_eq!(errors(&mut node, [different]), [Some(Refused::TopicExists(topic()))]);
}

#[test]
fn without_auto_creation_only_an_explicit_request_creates_a_topic() {
    let mut node = start(CreationPolicy { auto_create_topics: false, ..CreationPolicy::default() });
    let missing = || Some(Refused::AutoCreateDisabled(topic()));
    let publish = node.publish("m");
    node.sync();
    node.advance(Duration::from_secs(1));
    assert_eq!(error_of(&node.responses[&publish]), missing());
    let requests = [subscribe("s", &["orders"]), subscribe("t", &["orders.*"])];
    assert_eq!(errors(&mut node, requests), [missing(), None]);
    assert!(node.view.topics.is_empty());

    // The publish arrives before this node's view has the topic.
    let publish = node.publish("m");
    assert_eq!(errors(&mut node, [put("orders")]), [None]);
    assert_eq!(published(node.responses.get(&publish)), Some((0, false)));
}

#[test]
fn dead_letter_topic_is_created_regardless_of_policy() {
    let policy = CreationPolicy { topics_max: 1, subscriptions_max: 1, auto_create_topics: false };
    let mut node = start(policy);
    let failed: TopicName = "failed".parse().expect("valid name");
    let patch = ConfigPatch { dead_letter_topic: Some(Some(failed.clone())), ..Default::default() };
    errors(&mut node, [ControlRequest::ConfigureTopic { name: topic(), patch, reset: true }]);
    node.subscribe();
    node.publish("m");
    node.sync();
    let leased = tokens(&mut node);
    assert_eq!(settle(&mut node, leased, Settlement::Nack { delay: None, dead_letter: true }), 1);
    node.sync();
    let partition = node.view.partition_number(&failed, 0).expect("the topic exists").id;
    assert_eq!(node.disk.messages(partition, EntryIndex(100)).count(), 1);
}
