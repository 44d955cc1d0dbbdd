//! MQTT sessions: takeover, queues, QoS 2, wills and retained messages, across failovers.

mod cursors;
mod tables;

use std::time::Duration;

use proptest::prelude::*;
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::access::Action;
use sprawl_core::cluster::metadata::{Change, FEATURE_LEVEL, View};
use sprawl_core::cluster::subscription::{Condition, Filter};
use sprawl_core::ids::{Boot, DiskId, Offset};
use sprawl_core::level::{MQTT_LEVEL, Versioned};
use sprawl_core::tasks::builtin_task;
use sprawl_core::tasks::mqtt::{
    Connect, Connected, ConnectionId, Disconnect, FilterTrie, LogPosition, MqttMessage,
    MqttSubscription, MqttTopic, NodeRun, Notices, OUTBOX_PATIENCE, Operation, Qos, QueuedDelivery,
    RETAINED_PARTITION, ReadRetained, SESSIONS_TOPIC, SessionEpoch, SessionError, SessionReply,
    SessionRequest, SubscriptionOptions, TopicFilter, Update, Watch, Will, sessions_topic,
    sessions_topic_config,
};

use crate::dead_letter_routes::{grant, owner};
use crate::harness::cluster::brokers::task_hosts::reply_of;
use crate::harness::cluster::brokers::{self, BrokerCluster, name};

const CLIENT: &str = "client";
const NODE: NodeRun = NodeRun { disk: DiskId(1), boot: Boot(1) };
/// The time in which a task loads its table, consumes a message and empties its outbox.
const MOMENT: Duration = Duration::from_millis(300);

/// A cluster with the topic `t`, and the state of a client's latest connection.
struct Fixture {
    cluster: BrokerCluster,
    connections: u64,
    epoch: SessionEpoch,
    sequence: u64,
}

impl Fixture {
    fn new() -> Self {
        Self::on(BrokerCluster::with_tasks(3, builtin_task))
    }

    fn on(mut cluster: BrokerCluster) -> Self {
        cluster.create_topic("t", 1);
        let config = sessions_topic_config();
        cluster.commit(Change::create_topic(sessions_topic(), config));
        cluster.advance(MOMENT);
        Self { cluster, connections: 0, epoch: SessionEpoch(0), sequence: 0 }
    }

    fn ask(&mut self, request: SessionRequest) -> SessionReply {
        let response = self.cluster.request(1, request.to_request(FEATURE_LEVEL));
        reply_of(response).decode::<SessionReply>().expect("a reply")
    }

    fn fail_over(&mut self) {
        self.cluster.fail_over(SESSIONS_TOPIC, SessionRequest::partition_of(CLIENT));
        self.cluster.advance(MOMENT);
    }

    fn try_connect(&mut self, change: impl FnOnce(&mut Connect)) -> SessionReply {
        self.connections += 1;
        let mut connect = Connect {
            client: CLIENT.to_owned(),
            owner: "user:a".to_owned(),
            connection: ConnectionId { node: NODE, number: self.connections },
            clean_start: false,
            expiry_secs: 60,
            will: None,
        };
        change(&mut connect);
        self.ask(SessionRequest::Connect(connect.into(), None))
    }

    fn connect(&mut self, will: Option<Will>) -> Connected {
        let reply = self.try_connect(|connect| connect.will = will);
        let SessionReply::Connected(connected) = reply else { panic!("{reply:?}") };
        self.epoch = connected.epoch;
        self.sequence = 0;
        connected
    }

    fn disconnect(&mut self, is_normal: bool, expiry_secs: Option<u32>) {
        let request =
            Disconnect { client: CLIENT.to_owned(), epoch: self.epoch, is_normal, expiry_secs };
        assert_eq!(self.ask(SessionRequest::Disconnect(request)), SessionReply::Done);
    }

    fn next_update(&mut self, operations: Vec<Operation>) -> SessionRequest {
        self.sequence += 1;
        SessionRequest::Update(Update {
            client: CLIENT.to_owned(),
            epoch: self.epoch,
            sequence: self.sequence,
            operations,
            receive_from: 0,
            receive_max: 10,
        })
    }

    /// Applies operations, and returns the whole queue.
    fn update(&mut self, operations: Vec<Operation>) -> Vec<QueuedDelivery> {
        let request = self.next_update(operations);
        let reply = self.ask(request);
        let SessionReply::Updated(updated) = reply else { panic!("{reply:?}") };
        updated.deliveries
    }

    fn subscribe(&mut self, filter: &str, qos: Qos) {
        let options = SubscriptionOptions { qos, ..SubscriptionOptions::default() };
        let filter = filter.parse().expect("a filter");
        let from = vec![self.end()];
        self.update(vec![Operation::Subscribe(MqttSubscription { filter, options, from })]);
    }

    fn watch(&mut self, after: Option<&Notices>, gone: Vec<u64>) -> Notices {
        let partition = SessionRequest::partition_of(CLIENT);
        let cursor = after.map(|it| it.cursor);
        let watch = Watch { partition, node: NODE, cursor, topics: vec![name("t")], gone };
        let reply = self.ask(SessionRequest::Watch(watch));
        let SessionReply::Notices(notices) = reply else { panic!("{reply:?}") };
        notices
    }

    fn publish(&mut self, message: &MqttMessage) {
        let mut request = brokers::message("t", &format!("m{}", self.end().offset));
        request.message = message.to_published(request.id().clone());
        let response = self.cluster.request(1, Request::Publish(request));
        assert!(matches!(response, Response::Published { .. }), "{response:?}");
    }

    fn end(&self) -> LogPosition {
        let partition = self.cluster.partition("t", 0);
        let offset = Offset(self.cluster.messages(&partition).len() as u64);
        LogPosition { topic: name("t"), number: 0, partition: partition.id, offset }
    }

    /// The MQTT topics of the messages in `t`, once the outbox is empty.
    fn stored(&mut self) -> Vec<String> {
        self.cluster.advance(MOMENT);
        let all = self.cluster.messages(&self.cluster.partition("t", 0)).into_iter();
        all.filter_map(|(_, one)| Some(MqttMessage::from_stored(one)?.topic.into())).collect()
    }
}

fn message(topic: &str) -> MqttMessage {
    MqttMessage::new(topic.parse().expect("a topic"), "p".into(), Qos::ExactlyOnce)
}

fn will(topic: &str, delay_secs: u32) -> Option<Will> {
    Some(Will { topic: name("t"), message: message(topic), delay_secs })
}

fn publish(packet_id: u16, topic: &str) -> Operation {
    Operation::Publish { packet_id, topic: name("t"), message: message(topic).into() }
}

#[test]
fn takeover_fences_and_wakes_the_old_connection() {
    let mut fixture = Fixture::new();
    assert!(!fixture.connect(None).session_present);
    let first = fixture.watch(None, vec![]);
    let old = fixture.next_update(vec![publish(1, "a")]);
    let stranger = fixture.try_connect(|connect| connect.owner = "user:b".to_owned());
    assert_eq!(stranger, SessionReply::Refused(SessionError::NotOwner));
    assert!(fixture.connect(None).session_present);
    let second = fixture.watch(Some(&first), vec![]);
    assert_eq!((second.is_complete, &second.wake), (false, &vec![1]));
    fixture.fail_over();
    let third = fixture.watch(Some(&second), vec![]);
    assert_eq!((third.is_complete, third.open), (true, vec![3]));
    assert_eq!(fixture.ask(old), SessionReply::Refused(SessionError::Fenced));
    assert_eq!(fixture.stored(), [""; 0]);
}

#[test]
fn queue_keeps_packet_ids_and_pubrecs_across_failover() {
    let mut fixture = Fixture::new();
    fixture.publish(&message("a/early"));
    fixture.connect(None);
    fixture.subscribe("a/#", Qos::ExactlyOnce);
    ["a", "b", "a/1", "a/2"].into_iter().for_each(|topic| fixture.publish(&message(topic)));
    fixture.cluster.advance(MOMENT);
    let state = |all: Vec<QueuedDelivery>| -> Vec<_> {
        all.iter()
            .map(|it| (it.message.offset.0, it.packet_id, it.is_duplicate, it.is_received))
            .collect()
    };
    let expected = [(1, 1, false, false), (3, 2, false, false), (4, 3, false, false)];
    assert_eq!(state(fixture.update(vec![])), expected);
    fixture.update(vec![Operation::Received(1), Operation::Acknowledge(2)]);
    fixture.publish(&message("a/3"));
    fixture.fail_over();
    fixture.connect(None);
    let expected = [(1, 1, true, true), (4, 3, true, false), (5, 4, false, false)];
    assert_eq!(state(fixture.update(vec![])), expected);
}

#[test]
fn new_leader_wakes_connection_whose_delivery_went_to_a_late_copy_of_an_update() {
    let mut fixture = Fixture::new();
    fixture.connect(None);
    fixture.subscribe("a", Qos::AtLeastOnce);
    let update = fixture.next_update(Vec::new());
    fixture.ask(update.clone());
    fixture.publish(&message("a"));
    fixture.cluster.advance(MOMENT);
    fixture.ask(update);
    fixture.fail_over();
    assert_eq!(fixture.watch(None, vec![]).wake, [1]);
}

#[test]
fn inbound_message_is_stored_once_despite_repeats_and_failover() {
    let mut fixture = Fixture::new();
    fixture.connect(None);
    fixture.update(vec![publish(7, "a")]);
    fixture.fail_over();
    assert_eq!(fixture.connect(None).unreleased, [7]);
    let operations = vec![publish(7, "a"), Operation::Release(7), publish(7, "b")];
    let repeated = fixture.next_update(operations);
    assert_eq!(fixture.ask(repeated.clone()), fixture.ask(repeated.clone()));
    fixture.update(vec![Operation::Release(7)]);
    assert_eq!(fixture.ask(repeated), SessionReply::Refused(SessionError::Superseded));
    assert_eq!(fixture.stored(), ["a", "b"]);
}

#[test]
fn will_is_published_once_and_only_after_a_break() {
    let mut fixture = Fixture::new();
    fixture.connect(will("normal", 0));
    fixture.disconnect(true, None);
    fixture.connect(will("resumed", 1));
    fixture.disconnect(false, None);
    fixture.connect(will("delayed", 2));
    fixture.watch(None, vec![3]);
    assert_eq!(fixture.stored(), [""; 0]);
    fixture.fail_over();
    fixture.cluster.advance(Duration::from_secs(2));
    assert_eq!(fixture.stored(), ["delayed"]);
    fixture.fail_over();
    assert_eq!(fixture.stored(), ["delayed"]);
}

#[test]
fn will_without_a_grant_waits_until_its_client_returns() {
    for returns in [false, true] {
        let mut fixture = Fixture::new();
        let connect = Connect {
            client: CLIENT.to_owned(),
            owner: "user:a".to_owned(),
            connection: ConnectionId { node: NODE, number: 9 },
            clean_start: false,
            expiry_secs: 60,
            will: will("w", 0),
        };
        fixture.ask(SessionRequest::Connect(connect.into(), Some(owner().into())));
        fixture.watch(None, vec![9]);
        assert_eq!(fixture.stored(), [""; 0]);
        fixture.fail_over();
        let reason = "its owner cert:team lacks the permission publish on topic t".to_owned();
        let explained = fixture.ask(SessionRequest::ExplainWill(CLIENT.to_owned()));
        assert_eq!(explained, SessionReply::WillPaused(Some(reason)));
        if returns {
            fixture.connect(None);
        }
        fixture.cluster.commit(grant(&View::default(), &[Action::Publish]));
        assert_eq!(fixture.stored().len(), usize::from(!returns));
    }
}

#[test]
fn connection_breaks_once_its_node_has_been_down_for_some_seconds() {
    let mut fixture = Fixture::new();
    let leader = fixture.cluster.partition(SESSIONS_TOPIC, SessionRequest::partition_of(CLIENT));
    let disk = (1..=3).map(DiskId).find(|disk| *disk != leader.leader).expect("another node");
    fixture
        .try_connect(|connect| (connect.connection.node.disk, connect.will) = (disk, will("w", 0)));
    let nodes = vec![(disk, Boot(1))];
    let at = fixture.cluster.now.wall;
    fixture.cluster.commit(Change::Fail { nodes, at, changes: Vec::new() });
    for (seconds, is_open) in [(6, true), (3, false)] {
        let request = SessionRequest::DescribeSession(CLIENT.to_owned()).to_request(FEATURE_LEVEL);
        fixture.cluster.advance(Duration::from_secs(seconds));
        let reply =
            reply_of(fixture.cluster.request(leader.leader.0, request)).decode::<SessionReply>();
        let Ok(SessionReply::Session(session, _)) = reply else { panic!("{reply:?}") };
        assert_eq!((session.connection.is_some(), session.has_will), (is_open, is_open));
    }
}

#[test]
fn expired_session_leaves_no_rows_and_publishes_its_will() {
    let mut fixture = Fixture::new();
    fixture.connect(will("w", 100));
    fixture.subscribe("a", Qos::AtLeastOnce);
    fixture.publish(&message("a"));
    fixture.disconnect(false, Some(1));
    fixture.cluster.advance(Duration::from_secs(1));
    assert_eq!(fixture.stored(), ["a", "w"]);
    let table = fixture.cluster.table(SESSIONS_TOPIC, SessionRequest::partition_of(CLIENT));
    assert!(table.iter().all(|(key, _)| !key.starts_with(b"tc") && !key.starts_with(b"td")));
    assert!(!fixture.connect(None).session_present);
}

#[test]
fn barrier_waits_for_the_outbox_across_failover() {
    let mut fixture = Fixture::new();
    fixture.connect(None);
    let barrier = SessionRequest::Barrier { client: CLIENT.to_owned(), epoch: fixture.epoch };
    fixture.update(vec![publish(1, "a")]);
    assert_eq!(fixture.stored(), ["a"]);
    assert_eq!(fixture.ask(barrier.clone()), SessionReply::Done);

    let stuck =
        Operation::Publish { packet_id: 2, topic: name("late"), message: message("b").into() };
    fixture.update(vec![stuck, publish(3, "c")]);
    assert_eq!(fixture.stored(), ["a", "c"]);
    assert_eq!(fixture.ask(barrier.clone()), SessionReply::Refused(SessionError::Lagging));
    let old_form = reply_of(fixture.cluster.request(1, barrier.to_request(10)));
    assert_eq!(old_form.decode(), Ok(SessionReply::Refused(SessionError::Lagging)));
    fixture.fail_over();
    assert_eq!(fixture.ask(barrier.clone()), SessionReply::Refused(SessionError::Lagging));

    fixture.cluster.create_topic("late", 1);
    fixture.cluster.advance(Duration::from_secs(8));
    assert_eq!(fixture.ask(barrier), SessionReply::Done);
}

#[test]
fn message_for_a_missing_topic_is_abandoned_and_counted() {
    let mut fixture = Fixture::new();
    fixture.connect(None);
    let to_late = |packet_id| {
        vec![Operation::Publish { packet_id, topic: name("late"), message: message("a").into() }]
    };
    fixture.update(to_late(1));
    fixture.cluster.advance(OUTBOX_PATIENCE + Duration::from_secs(8));
    let reply = fixture.ask(SessionRequest::Statistics(SessionRequest::partition_of(CLIENT)));
    let SessionReply::Statistics(statistics) = reply else { panic!("{reply:?}") };
    assert_eq!(statistics.counters.abandoned, 1);
    fixture.cluster.create_topic("late", 1);
    fixture.update(to_late(2));
    fixture.cluster.advance(MOMENT);
    assert_eq!(fixture.cluster.messages(&fixture.cluster.partition("late", 0)).len(), 1);
}

#[test]
fn retained_messages_are_current_and_paged_by_name() {
    let mut fixture = Fixture::new();
    let values = [("a/2", "old"), ("a", "1"), ("ab", "x"), ("a/3", "x"), ("a/2", "2"), ("a/3", "")];
    for (topic, payload) in values {
        fixture.publish(&MqttMessage { retain: true, payload: payload.into(), ..message(topic) });
    }
    for _ in 0..2 {
        let filter = "a/#".parse().ok();
        let ends = vec![fixture.end()];
        let mut read = ReadRetained { filter, after: None, ends, count_max: 1 };
        let mut found = vec![];
        while let SessionReply::Retained(page) =
            fixture.ask(SessionRequest::ReadRetained(read.clone()))
        {
            found.extend(page.messages.into_iter().map(|one| one.message.payload));
            let Some(next) = page.next else { break };
            read.after = Some(next);
        }
        assert_eq!(found, ["1", "2"]);
        fixture.cluster.fail_over(SESSIONS_TOPIC, RETAINED_PARTITION);
    }
}

#[test]
fn message_keeps_its_properties_when_stored() {
    let names = ["a", "a", "MQTT-qos", "mqtt-user-x", "sprawl-id"];
    let full = MqttMessage {
        retain: true,
        publisher: Some(CLIENT.to_owned()),
        expiry_secs: Some(5),
        is_utf8: true,
        content_type: Some("text/plain".to_owned()),
        response_topic: Some("r".to_owned()),
        correlation_data: Some(vec![0, 255].into()),
        user_properties: names.map(|name| (name.to_owned(), "0".to_owned())).into(),
        ..message("a//b")
    };
    assert_eq!(MqttMessage::from_stored(full.to_appended()), Some(full));
}

#[test]
fn filters_follow_the_specification() {
    for text in ["", "a/#/b", "a+", "#a", "a\0", "$share/g", "$share//a", "$share/+/a"] {
        assert!(text.parse::<TopicFilter>().is_err(), "{text:?}");
    }
    let passes = |filter: &str, key: &str| {
        let condition = Condition::Mqtt(filter.parse().expect("a filter"));
        let filter = Filter { key: Some(condition), headers: Vec::new() };
        assert_eq!(filter.level(), MQTT_LEVEL);
        filter.passes(Some(key.as_bytes()), &[])
    };
    assert!(passes("a/#", "a") && passes("+/+", "/a") && passes("$share/g/$a/+", "$a/"));
    assert!(!passes("#", "$a") && !passes("a/+", "a") && !passes("#", "a/+"));
}

proptest! {
    #[test]
    fn trie_agrees_with_the_filters(
        filters in prop::collection::vec(r"((a|\$b|\+|)/){0,3}(a|\$b|\+|#)", 0..20),
        topic in r"((a|\$b|)/){0,3}(a|\$b)",
    ) {
        let topic: MqttTopic = topic.parse().expect("a topic");
        let filters: Vec<TopicFilter> =
            filters.iter().map(|it| it.parse().expect("a filter")).collect();
        let mut trie = FilterTrie::default();
        for (index, filter) in filters.iter().enumerate() {
            trie.insert(filter, index, ());
        }
        let mut found: Vec<usize> = trie.matches(&topic).iter().map(|(index, _)| **index).collect();
        found.sort_unstable();
        let expected: Vec<_> =
            (0..filters.len()).filter(|it| filters[*it].matches(&topic)).collect();
        prop_assert_eq!(found, expected);
        for (index, filter) in filters.iter().enumerate() {
            prop_assert!(trie.remove(filter, &index).is_some());
        }
        prop_assert!(trie.is_empty());
    }
}

#[test]
fn principal_that_fills_the_sessions_leaves_a_reserve() {
    let mut fixture = Fixture::on(BrokerCluster::with_tasks(1, builtin_task));
    let partition = SessionRequest::partition_of(CLIENT);
    let names = (0..).map(|number| format!("c{number}"));
    let clients: Vec<_> =
        names.filter(|one| SessionRequest::partition_of(one) == partition).take(1_500).collect();
    let is_refused = |fixture: &mut Fixture, client: &String| {
        let message = MqttMessage { payload: vec![0; 250_000].into(), ..message("gone") };
        let reply = fixture.try_connect(|connect| {
            connect.client = client.clone();
            connect.owner = "user:b".to_owned();
            connect.will = Some(Will { topic: name("t"), message, delay_secs: 0 });
        });
        reply == SessionReply::Refused(SessionError::Full)
    };
    // So many wills, with the other rows of their sessions, fill 352 MiB.
    let admitted = clients.iter().position(|one| is_refused(&mut fixture, one));
    assert!(matches!(admitted, Some(1_473..=1_477)), "{admitted:?}");

    fixture.connect(None);
    fixture.subscribe("a", Qos::AtLeastOnce);
    fixture.disconnect(true, None);
    fixture.publish(&message("a"));
    fixture.cluster.advance(MOMENT);
    fixture.connect(None);
    assert_eq!(fixture.update(Vec::new()).len(), 1, "the absent client has its message");
    assert!(is_refused(&mut fixture, &clients[1_499]));
}
