//! Defaults that delete nothing: the retention of tables, the expiry of consumers, and the
//! migration of the defaults that earlier releases stored.

use std::time::Duration;

use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::group::GroupConfig;
use sprawl_core::cluster::metadata::{
    CatalogChange, Change, ClusterDefault, ClusterRestore, SettingKey, SettingScope, SettingValue,
    TopicBasis, View,
};
use sprawl_core::cluster::subscription::{
    Condition, Delivery, DeliveryPatch, EXPIRES_TEMPORARY, Expires, Filter, StartFrom,
};
use sprawl_core::cluster::topic::{ConfigPatch, RETENTION_DEFAULT, Routing, TopicConfig};
use sprawl_core::ids::{Boot, ClusterId, DiskId, SubscriptionId, TopicName};
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_core::tasks::connectors::SourceTable;
use sprawl_core::time::WallTime;

use crate::harness::{Disk, Node, registration, subscription, topic};

const DAY: Duration = Duration::from_secs(86_400);
const WEEK: Option<Duration> = Some(RETENTION_DEFAULT);
const MONTH: Option<Duration> = Some(Duration::from_secs(30 * 86_400));
const OLD_LEVEL: u32 = SAFE_DEFAULTS_LEVEL - 1;
const NOW: WallTime = WallTime(1 << 40);
const GENERATED_ID: &str = "0123456789abcdef0123456789abcdef";

fn apply(view: &mut View, change: Change) {
    view.apply(view.version.next(), &change);
    assert_eq!(view.check(), Ok(()));
}

fn cluster(level: u32) -> View {
    let mut view = View::default();
    apply(&mut view, Change::Bootstrap { cluster: ClusterId(1) });
    apply(&mut view, Change::Register(registration(DiskId(1), Boot(1))));
    apply(&mut view, Change::Raise { level });
    view
}

fn name(text: &str) -> TopicName {
    text.parse().expect("a valid name")
}

fn id(text: &str) -> SubscriptionId {
    text.parse().expect("a valid id")
}

fn compacting() -> ConfigPatch {
    ConfigPatch { compaction: Some(true), ..ConfigPatch::default() }
}

fn keeping(retention: Option<Duration>) -> ConfigPatch {
    ConfigPatch { retention: Some(retention), ..ConfigPatch::default() }
}

fn configure(view: &mut View, topic: &str, patch: ConfigPatch) {
    apply(view, Change::ConfigureTopic { name: name(topic), patch, reset: false });
}

fn set_default(view: &mut View, setting: ClusterDefault, value: u64) {
    let mut defaults = view.settings.defaults();
    defaults.0.insert(setting, Some(value));
    apply(view, Change::Set { updates: defaults.updates(NOW) });
}

fn retention(view: &View, topic: &str) -> Option<Duration> {
    view.topics[&name(topic)].config.retention
}

fn lifetime(view: &View, consumer: &str) -> Option<Duration> {
    view.subscriptions[&id(consumer)].delivery.lifetime()
}

fn subscribe(view: &mut View, consumer: &str, delivery: Delivery) {
    let topics = vec![name("stream").into()];
    let from = StartFrom::Earliest;
    apply(
        view,
        Change::Subscribe {
            id: id(consumer),
            topics,
            from,
            delivery: Box::new(delivery),
            at: NOW,
            group: None,
            creatable: None,
        },
    );
}

/// Returns metadata with each kind of topic and consumer, as release 0.3.0 stored them.
fn old_cluster() -> View {
    let mut view = cluster(OLD_LEVEL);
    configure(&mut view, "stream", ConfigPatch::default());
    configure(&mut view, "monthly", keeping(MONTH));
    configure(&mut view, "table", compacting());
    configure(&mut view, "stated", ConfigPatch { retention: Some(MONTH), ..compacting() });
    configure(&mut view, "kafka", compacting());
    configure(&mut view, "source", ConfigPatch::default());
    let policy = SettingKey {
        scope: SettingScope::Topic(name("kafka")),
        name: "kafka.cleanup.policy".parse().expect("a valid name"),
    };
    let updates = vec![
        (policy, Some(SettingValue::Text("compact,delete".to_owned()))),
        SourceTable::default().to_update(&name("source"), OLD_LEVEL),
    ];
    apply(&mut view, Change::Set { updates });

    let old = Delivery { expires: Expires::After(EXPIRES_TEMPORARY), ..Delivery::default() };
    subscribe(&mut view, "named", old.clone());
    subscribe(&mut view, "daily", Delivery { expires: Expires::After(DAY), ..old.clone() });
    subscribe(&mut view, GENERATED_ID, old.clone());
    subscribe(&mut view, &format!("private-{GENERATED_ID}-{GENERATED_ID}"), old.clone());
    let key = Some(Condition::Mqtt("a/#".parse().expect("a valid filter")));
    let filter = Filter { key, headers: Vec::new() };
    subscribe(&mut view, "mqtt", Delivery { filter, ..old.clone() });
    let group = Change::Subscribe {
        id: id("group"),
        topics: vec![name("stream").into()],
        from: StartFrom::Earliest,
        delivery: Box::new(old),
        at: NOW,
        group: Some(GroupConfig::default()),
        creatable: None,
    };
    apply(&mut view, group);
    apply(&mut view, Change::ExtendGroup { id: id("kafka"), topics: Vec::new(), at: NOW });
    view
}

fn assert_migrated(mut view: View) {
    let topics = ["stream", "monthly", "table", "stated", "kafka", "source"];
    assert_eq!(topics.map(|it| retention(&view, it)), [WEEK, MONTH, None, MONTH, WEEK, None]);
    let private = format!("private-{GENERATED_ID}-{GENERATED_ID}");
    let consumers = ["named", "group", "daily", GENERATED_ID, &private, "mqtt", "kafka"];
    let expected = [None, None, Some(DAY), WEEK, WEEK, WEEK, WEEK];
    assert_eq!(consumers.map(|it| lifetime(&view, it)), expected);

    configure(&mut view, "stream", compacting());
    configure(&mut view, "monthly", compacting());
    assert_eq!(["stream", "monthly"].map(|it| retention(&view, it)), [None, MONTH]);
}

fn pass_days(node: &mut Node, days: u32) {
    for _ in 0..days * 24 {
        node.advance(DAY / 24);
        node.sync();
    }
}

#[test]
fn compacted_topic_has_only_stated_limits() {
    let mut view = cluster(SAFE_DEFAULTS_LEVEL);
    set_default(&mut view, ClusterDefault::RetentionBytes, 1 << 30);
    configure(&mut view, "created", compacting());
    configure(&mut view, "stated", ConfigPatch { retention: Some(WEEK), ..compacting() });
    configure(&mut view, "later", ConfigPatch::default());
    configure(&mut view, "monthly", keeping(MONTH));
    configure(&mut view, "weekly", keeping(WEEK));
    let updates = view.own_limits(&name("weekly"), &keeping(WEEK));
    apply(&mut view, Change::Set { updates });
    // The topics now have limits that are no longer the defaults.
    set_default(&mut view, ClusterDefault::Retention, 3_600_000);
    set_default(&mut view, ClusterDefault::RetentionBytes, 1 << 20);

    let topics = ["created", "stated", "later", "monthly", "weekly"];
    for topic in topics {
        configure(&mut view, topic, compacting());
        assert_eq!(view.topics[&name(topic)].config.retention_bytes, None, "{topic}");
    }
    assert_eq!(topics.map(|it| retention(&view, it)), [None, WEEK, None, MONTH, WEEK]);
}

#[test]
fn source_lifts_the_default_retention_of_an_existing_topic() {
    let mut view = cluster(SAFE_DEFAULTS_LEVEL);
    subscribe(&mut view, "early", Delivery::default());
    configure(&mut view, "monthly", keeping(MONTH));
    let table = TopicConfig { retention: None, compaction: true, ..TopicConfig::default() };
    let topics = vec![(name("stream"), table.clone()), (name("monthly"), table)];
    let change = CatalogChange { updates: Vec::new(), topics };
    let basis = view.settings.catalog_revision();
    apply(&mut view, Change::Catalog { basis, change, requester: None });
    assert_eq!(["stream", "monthly"].map(|it| retention(&view, it)), [None, MONTH]);
    assert!(!view.topics[&name("monthly")].config.compaction);
}

#[test]
fn upgrade_removes_only_the_old_defaults() {
    let mut view = old_cluster();
    assert_eq!(retention(&view, "table"), WEEK, "an old log replays as it did");
    apply(&mut view, Change::Raise { level: SAFE_DEFAULTS_LEVEL });
    assert_migrated(view);
}

#[test]
fn upgrade_removes_the_defaults_of_the_cluster() {
    let mut view = cluster(OLD_LEVEL);
    set_default(&mut view, ClusterDefault::Retention, 3_600_000);
    set_default(&mut view, ClusterDefault::RetentionBytes, 1 << 20);
    configure(&mut view, "table", compacting());
    apply(&mut view, Change::Raise { level: SAFE_DEFAULTS_LEVEL });
    let config = &view.topics[&name("table")].config;
    assert_eq!((config.retention, config.retention_bytes), (None, None));
}

#[test]
fn restore_of_an_old_backup_is_migrated() {
    let mut view = cluster(SAFE_DEFAULTS_LEVEL);
    let restore = ClusterRestore::new(&old_cluster(), None, Vec::new(), NOW);
    apply(&mut view, Change::RestoreCluster(Box::new(restore)));
    assert_migrated(view);
}

#[test]
fn week_that_is_stated_after_the_upgrade_is_restored() {
    let mut source = cluster(SAFE_DEFAULTS_LEVEL);
    configure(&mut source, "table", ConfigPatch { retention: Some(WEEK), ..compacting() });
    subscribe(
        &mut source,
        "named",
        Delivery { expires: Expires::After(EXPIRES_TEMPORARY), ..Delivery::default() },
    );
    let mut view = cluster(SAFE_DEFAULTS_LEVEL);
    let restore = ClusterRestore::new(&source, None, Vec::new(), NOW);
    apply(&mut view, Change::RestoreCluster(Box::new(restore)));
    assert_eq!((retention(&view, "table"), lifetime(&view, "named")), (WEEK, WEEK));
}

#[test]
fn expiry_that_commits_after_the_migration_has_no_effect() {
    let mut view = old_cluster();
    let expiry =
        view.subscriptions.unsubscription(&id("named"), Some(NOW), None).expect("it exists");
    apply(&mut view, Change::Raise { level: SAFE_DEFAULTS_LEVEL });
    apply(&mut view, expiry);
    assert!(view.subscriptions.contains_key(&id("named")));
}

#[test]
fn idle_subscription_keeps_its_backlog() {
    let mut node = Node::start(Disk::default());
    node.hold_level(SAFE_DEFAULTS_LEVEL);
    let patch = keeping(None);
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: false });
    node.subscribe();
    node.sync();
    node.publish("a");
    pass_days(&mut node, 20);
    assert_eq!(node.pull().len(), 1);
}

#[test]
fn old_defaults_delete_nothing_before_the_migration() {
    let mut node = Node::start(Disk::default());
    node.hold_level(OLD_LEVEL);
    let patch = compacting();
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: false });
    let weekly = DeliveryPatch { expires: WEEK.map(Expires::After), ..DeliveryPatch::default() };
    node.subscribe_to(topic().into(), StartFrom::Earliest, weekly.clone());
    node.sync();
    node.publish("a");
    pass_days(&mut node, 20);
    assert_eq!(node.view.topics[&topic()].config.retention, WEEK);

    node.hold_level(SAFE_DEFAULTS_LEVEL);
    pass_days(&mut node, 1);
    assert_eq!(node.view.subscriptions[&subscription()].delivery.lifetime(), None);
    // A client that has always stated the week can still subscribe.
    let request = node.subscribe_to(topic().into(), StartFrom::Earliest, weekly);
    node.sync();
    let response = node.control_responses.remove(&request);
    assert!(matches!(response, Some(ControlResponse::Subscribed { .. })), "{response:?}");
    assert_eq!(node.pull().len(), 1);
}

/// Creates a topic of Kafka clients with the limits in `stated`, while a change of the default
/// retention to a day is about to commit. Returns the node and the number of changes of the topic.
fn create_during_change_of_defaults(level: u32, stated: &ConfigPatch) -> (Node, usize) {
    let mut node = Node::start(Disk::default());
    node.hold_level(level);
    let defaults = node.view.settings.defaults();
    let config = stated.apply(&defaults.topic(None));
    let mut newer = defaults.clone();
    newer.0.insert(ClusterDefault::Retention, Some(DAY.as_millis() as u64));
    node.request_control(ControlRequest::Set(newer.updates(NOW)));

    let basis = Some(TopicBasis { defaults, settings: node.view.own_limits(&topic(), stated) });
    let routing = Routing::Modulo;
    let request = ControlRequest::CreateTopic { name: topic(), config, routing, basis };
    let id = node.request_control(request);
    while !node.control_responses.contains_key(&id) {
        assert!(!node.unsynced.is_empty(), "the creation gets no response");
        node.sync_one();
    }
    assert_eq!(node.control_responses[&id], ControlResponse::Done);
    let is_of_topic = |change: &&Change| {
        matches!(change, Change::CreateTopic { name, .. } | Change::ConfigureTopic { name, .. }
            if *name == topic())
    };
    let changes = node.disk.changes.iter().filter(is_of_topic).count();
    (node, changes)
}

#[test]
fn creation_takes_the_defaults_that_commit_before_it() {
    // Only the old level needs a second change.
    for (level, expected) in [(OLD_LEVEL, 2), (SAFE_DEFAULTS_LEVEL, 1)] {
        let (node, changes) = create_during_change_of_defaults(level, &ConfigPatch::default());
        assert_eq!(node.view.topics[&topic()].config.retention, Some(DAY), "level {level}");
        assert_eq!(changes, expected, "level {level}");
        for change in &node.disk.changes {
            let frame = sprawl_core::wire::encode_at(level, change);
            assert_eq!(sprawl_core::wire::decode_any::<Change>(&frame).as_ref(), Ok(change));
        }
    }
}

#[test]
fn newer_default_never_lowers_the_retention_that_a_creation_states() {
    for level in [OLD_LEVEL, SAFE_DEFAULTS_LEVEL] {
        // A week is also the old default.
        for retention in [WEEK, MONTH, None] {
            let (node, changes) = create_during_change_of_defaults(level, &keeping(retention));
            assert_eq!(node.view.topics[&topic()].config.retention, retention, "level {level}");
            assert_eq!(changes, 1, "level {level}");
        }
    }
}
