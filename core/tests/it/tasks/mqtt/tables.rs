//! Tables that are larger than their cache, on leaders and on followers.

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::request::Request;
use sprawl_core::cluster::metadata::FEATURE_LEVEL;
use sprawl_core::tasks::mqtt::{
    MqttMessage, RETAINED_PARTITION, ReadRetained, RetainedWrite, SESSIONS_TOPIC, SessionReply,
    SessionRequest, Watch,
};
use sprawl_core::tasks::{INPUTS_MAX, TABLE_BYTES_MAX, builtin_task};
use sprawl_core::testing::MemoryPages;

use super::{BrokerCluster, Fixture, MOMENT, NODE, message, name};

const VALUE_BYTES: usize = 1_000_000;

fn value(number: usize, bytes: usize) -> MqttMessage {
    MqttMessage { retain: true, payload: vec![7; bytes].into(), ..message(&format!("a/{number}")) }
}

/// Returns a cluster with so many retained messages, and its page store.
fn filled(nodes: u128, count: usize) -> (Fixture, Arc<MemoryPages>) {
    let pages = Arc::default();
    let mut fixture =
        Fixture::on(BrokerCluster::with_tasks(nodes, builtin_task).with_pages(&pages));
    let topics = vec![name("t")];
    let watch =
        Watch { partition: RETAINED_PARTITION, node: NODE, cursor: None, topics, gone: Vec::new() };
    fixture.ask(SessionRequest::Watch(watch));
    for number in 0..count {
        let mut request = crate::harness::cluster::brokers::message("t", &format!("m{number}"));
        request.message = value(number, VALUE_BYTES).to_published(request.id().clone());
        fixture.cluster.request(1, Request::Publish(request));
    }
    fixture.cluster.advance(Duration::from_secs(2));
    (fixture, pages)
}

fn read(topic: &str) -> SessionRequest {
    SessionRequest::ReadRetained(ReadRetained {
        filter: topic.parse().ok(),
        after: None,
        ends: Vec::new(),
        count_max: 1,
    })
}

#[test]
fn table_beyond_64_mib_is_paged_and_admits_only_what_fits() {
    let count = TABLE_BYTES_MAX / VALUE_BYTES + 3;
    let (mut fixture, pages) = filled(1, count);
    assert!(pages.count() > count / 2);
    let table = fixture.cluster.loaded_table(SESSIONS_TOPIC, RETAINED_PARTITION);
    assert_eq!(table.iter().filter(|(key, _)| key.starts_with(b"tr")).count(), count);

    let writes = [value(0, VALUE_BYTES), value(0, VALUE_BYTES + 1), value(count, 1)];
    let writes = writes.iter().map(|one| RetainedWrite::new(name("t"), one)).collect();
    let reply = fixture.ask(SessionRequest::AdmitRetained(TABLE_BYTES_MAX as u64, writes));
    let SessionReply::RetainedRoom(room) = reply else { panic!("{reply:?}") };
    assert_eq!((room.fits, room.free), (vec![true, false, false], 0));
}

#[test]
fn topic_that_fills_the_retained_messages_leaves_a_reserve() {
    let (mut fixture, _) = filled(1, 16);
    let writes = ["t", "u"].map(|topic| RetainedWrite::new(name(topic), &value(16, 1_000)));
    let reply = fixture.ask(SessionRequest::AdmitRetained(17 * VALUE_BYTES as u64, writes.into()));
    let SessionReply::RetainedRoom(room) = reply else { panic!("{reply:?}") };
    assert_eq!((room.fits, room.free), (vec![false, true], 0));
}

#[test]
fn new_leader_reads_only_the_tail_of_the_log() {
    let (mut fixture, _) = filled(3, 20);
    fixture.cluster.env.tasks.fetched = 0;
    fixture.cluster.fail_over(SESSIONS_TOPIC, RETAINED_PARTITION);
    fixture.cluster.advance(MOMENT);
    assert!(
        fixture.cluster.env.tasks.fetched < 10,
        "{} messages were read",
        fixture.cluster.env.tasks.fetched
    );
    let table = fixture.cluster.loaded_table(SESSIONS_TOPIC, RETAINED_PARTITION);
    assert_eq!(table.iter().filter(|(key, _)| key.starts_with(b"tr")).count(), 20);
}

#[test]
fn task_that_has_lost_a_page_answers_nothing() {
    let (mut fixture, pages) = filled(1, 20);
    pages.wipe();
    let id = fixture.cluster.send(1, read("a/0").to_request(FEATURE_LEVEL));
    fixture.cluster.advance(MOMENT);
    assert!(fixture.cluster.has_damaged_host());
    assert!(!fixture.cluster.env.responses.contains_key(&id));
}

#[test]
fn retained_messages_are_deleted_with_their_topic() {
    let (mut fixture, _) = filled(1, 2);
    let count = |fixture: &Fixture| {
        let table = fixture.cluster.loaded_table(SESSIONS_TOPIC, RETAINED_PARTITION);
        table.iter().filter(|(key, _)| key.starts_with(b"tr")).count()
    };
    assert_eq!(count(&fixture), 2);
    let first = fixture.end().partition;
    fixture.cluster.commit(super::Change::DeleteTopic { name: name("t"), first, requester: None });
    fixture.cluster.advance(Duration::from_secs(2));
    assert_eq!(count(&fixture), 0);
}

#[test]
fn partition_beyond_64_is_read_before_and_after_a_topic_is_deleted() {
    let mut fixture = Fixture::on(BrokerCluster::with_tasks(1, builtin_task));
    fixture.cluster.create_topic("big", INPUTS_MAX as u32);
    let partition = RETAINED_PARTITION;
    let topics = vec![name("big"), name("t")];
    let watch = Watch { partition, node: NODE, cursor: None, topics, gone: Vec::new() };
    fixture.ask(SessionRequest::Watch(watch));
    let assert_is_retained = |fixture: &mut Fixture, number: usize| {
        fixture.publish(&value(number, 1));
        fixture.cluster.advance(Duration::from_secs(2));
        let reply = fixture.ask(read(&format!("a/{number}")));
        assert!(matches!(reply, SessionReply::Retained(page) if page.messages.len() == 1));
    };
    assert_is_retained(&mut fixture, 0);

    let first = fixture.cluster.partition("big", 0).id;
    fixture.cluster.commit(super::Change::DeleteTopic {
        name: name("big"),
        first,
        requester: None,
    });
    assert_is_retained(&mut fixture, 1);
}
