//! Consumer groups in the metadata: creation, configuration, deletion, snapshots and restore.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::broker::ShardOptions;
use sprawl_core::broker::event::ShardInput;
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::creation::CreationPolicy;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::group::{GROUPS_PARTITIONS, GroupConfig, groups_topic};
use sprawl_core::cluster::metadata::{RestoredSubscription, RestoredTopic, View};
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::cluster::subscription::{Delivery, DeliveryPatch, StartFrom};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::error::{GroupError, Refused};
use sprawl_core::ids::*;
use sprawl_core::level::{OLDEST_LEVEL, SAFE_DEFAULTS_LEVEL};

use crate::creation_limits::errors;
use crate::harness::{Disk, Node, subscription, topic};

fn start(creation: CreationPolicy) -> Node {
    let options = ShardOptions { creation, ..ShardOptions::default() };
    Node::start_with(Disk::default(), options)
}

fn upgraded() -> Node {
    start(CreationPolicy::default())
}

fn patterns(names: &[&str]) -> Vec<TopicPattern> {
    names.iter().map(|name| name.parse().expect("valid pattern")).collect()
}

fn labelled(team: &str) -> GroupConfig {
    let metadata = BTreeMap::from([("team".to_owned(), team.to_owned())]);
    GroupConfig { session_timeout: Duration::from_secs(5), metadata }
}

fn create(topics: &[&str], config: GroupConfig) -> ControlRequest {
    let id = subscription();
    let topics = patterns(topics);
    ControlRequest::CreateGroup {
        id,
        topics,
        from: StartFrom::Latest,
        delivery: DeliveryPatch::default(),
        config,
    }
}

fn configure(topics: &[&str], config: GroupConfig) -> ControlRequest {
    let delivery = DeliveryPatch { max_deliver: Some(9), ..DeliveryPatch::default() };
    ControlRequest::ConfigureGroup {
        id: subscription(),
        topics: patterns(topics),
        delivery,
        config,
    }
}

fn subscribe(topics: &[&str]) -> ControlRequest {
    let id = subscription();
    let topics = patterns(topics);
    ControlRequest::Subscribe {
        id,
        topics,
        from: StartFrom::Latest,
        delivery: DeliveryPatch::default(),
    }
}

fn refused(error: fn(SubscriptionId) -> GroupError) -> Option<Refused> {
    Some(Refused::Group(error(subscription())))
}

/// Returns the backlog of each cursor, by topic.
fn backlogs(node: &mut Node) -> BTreeMap<String, u64> {
    let mut all = BTreeMap::new();
    for shard in 0..node.shards.len() as u16 {
        let id = RequestId(u64::MAX >> 2);
        let input = ShardInput::Requested { id, request: Request::Describe };
        node.shard(ShardId(shard), input);
        let Some(Response::Described(status)) = node.responses.remove(&id) else {
            panic!("shard {shard} did not report");
        };
        for partition in status.partitions {
            all.extend(
                partition.backlogs.iter().map(|one| (partition.topic.to_string(), one.pending)),
            );
        }
    }
    all
}

#[test]
fn group_is_created_with_its_cursors_and_the_coordinators_topic() {
    let mut node = upgraded();
    assert_eq!(errors(&mut node, [create(&["a", "_sys.>"], labelled("x"))]), [None]);
    assert_eq!(backlogs(&mut node), BTreeMap::from([("a".to_owned(), 0)]));
    let node = node.crash();
    let restored = View::restore(&node.view.snapshot()).expect("a valid snapshot");
    for view in [&node.view, &restored] {
        assert_eq!(view.settings.group(&subscription()), Some(labelled("x")));
        assert!(
            view.settings.is_group(&subscription()) && view.settings.groups().eq([&subscription()])
        );
        let config = &view.topics[&groups_topic()].config;
        assert_eq!((config.partitions, config.compaction), (GROUPS_PARTITIONS, true));
        assert_eq!((config.retention, view.public_topic_count()), (None, 1));
    }
}

#[test]
fn existing_group_keeps_its_settings_and_rejects_other_topics() {
    let mut node = upgraded();
    let racing = [create(&["a"], labelled("x")), create(&["b"], labelled("x")), subscribe(&["a"])];
    let losers = [None, refused(GroupError::TopicsDiffer), refused(GroupError::IsAGroup)];
    assert_eq!(errors(&mut node, racing), losers);
    let again =
        [create(&["a", "a"], labelled("y")), create(&["b"], labelled("y")), subscribe(&["a"])];
    assert_eq!(errors(&mut node, again), losers);
    assert_eq!(node.view.settings.group(&subscription()), Some(labelled("x")));
    assert_eq!(node.view.public_topic_count(), 1, "a loser creates no topic");
}

#[test]
fn deleted_group_leaves_no_trace_on_a_subscription_of_its_name() {
    let mut node = upgraded();
    assert_eq!(errors(&mut node, [create(&["a"], labelled("x"))]), [None]);
    assert_eq!(errors(&mut node, [ControlRequest::Unsubscribe { id: subscription() }]), [None]);
    assert_eq!(errors(&mut node, [subscribe(&["a"])]), [None]);
    assert_eq!(
        (node.view.settings.groups().count(), node.view.settings.group(&subscription())),
        (0, None)
    );
    let requests = [create(&["a"], labelled("x")), configure(&["a"], labelled("x"))];
    let expected = [refused(GroupError::NotAGroup), refused(GroupError::NoGroup)];
    assert_eq!(errors(&mut node, requests), expected);
}

#[test]
fn cursors_follow_the_topics_of_a_group() {
    let mut node = upgraded();
    let t = topic().to_string();
    assert_eq!(errors(&mut node, [create(&[&t], labelled("x"))]), [None]);
    node.publish("m");
    node.sync();
    assert_eq!(errors(&mut node, [configure(&[&t, "added"], labelled("y"))]), [None]);
    assert_eq!(backlogs(&mut node), BTreeMap::from([(t.clone(), 1), ("added".to_owned(), 0)]));
    assert_eq!(node.view.settings.group(&subscription()), Some(labelled("y")));
    assert_eq!(node.view.subscriptions[&subscription()].delivery.max_deliver, 9);
    assert_eq!(errors(&mut node, [configure(&["added"], labelled("y"))]), [None]);
    assert_eq!(backlogs(&mut node), BTreeMap::from([("added".to_owned(), 0)]));

    let configured = node.request_control(configure(&[&t], labelled("y")));
    while !node.control_responses.contains_key(&configured) {
        node.sync_one();
    }
    let joined = node.request_control(create(&[&t], labelled("y")));
    assert!(!node.control_responses.contains_key(&joined), "the new cursor is not committed");
    node.sync();
    assert!(node.control_responses.contains_key(&joined));
    assert_eq!(backlogs(&mut node), BTreeMap::from([(t, 0)]), "the old position is gone");
}

#[test]
fn topic_that_is_removed_before_its_cursor_commits_has_no_backlog() {
    let mut node = upgraded();
    assert_eq!(errors(&mut node, [create(&["a"], labelled("x"))]), [None]);
    let changes = [configure(&["a", "b"], labelled("x")), configure(&["a"], labelled("x"))];
    assert_eq!(errors(&mut node, changes), [None, None]);
    assert_eq!(backlogs(&mut node), BTreeMap::from([("a".to_owned(), 0)]));
}

#[test]
fn coordinators_topic_does_not_count_towards_the_topic_limit() {
    let mut node = start(CreationPolicy { topics_max: 2, ..Default::default() });
    assert_eq!(errors(&mut node, [create(&["a"], labelled("x"))]), [None]);
    assert_eq!(errors(&mut node, [configure(&["a", "b"], labelled("x"))]), [None]);
    let too_many = Some(Refused::TooManyTopics(2));
    assert_eq!(errors(&mut node, [configure(&["a", "b", "c"], labelled("x"))]), [too_many]);
}

#[test]
fn restored_group_stays_a_group_and_gets_a_coordinator() {
    let mut source = upgraded();
    source.hold_level(SAFE_DEFAULTS_LEVEL);
    assert_eq!(errors(&mut source, [create(&["a"], labelled("x"))]), [None]);
    let settings = source.view.settings.iter().map(|(key, value)| (key.clone(), (**value).clone()));
    let id = subscription();
    let topics = patterns(&["a"]);
    let from = StartFrom::Latest;
    let topic = RestoredTopic {
        name: "a".parse().expect("valid name"),
        config: TopicConfig::default(),
        origins: vec![None],
        beyond: source.view.partitions.last_id(),
        subscribers: vec![RestoredSubscription { id, topics, from, delivery: Delivery::default() }],
    };
    let request = ControlRequest::RestoreTopic(topic, settings.collect());
    // The old level cannot store the group's tagged frame, and takes the positional one.
    for level in [OLDEST_LEVEL, SAFE_DEFAULTS_LEVEL] {
        let mut node = upgraded();
        node.hold_level(level);
        assert_eq!(errors(&mut node, [request.clone()]), [None]);
        let view = &node.view;
        assert_eq!(view.check(), Ok(()));
        assert_eq!(view.settings.group(&subscription()), Some(labelled("x")));
        assert!(view.topics.contains_key(&groups_topic()));
    }
}
