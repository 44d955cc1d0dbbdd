//! Sessions with cursors: their marks, their windows, their migration and delayed messages.

use std::time::Duration;

use sprawl_core::broker::request::Request;
use sprawl_core::cluster::metadata::Change;
use sprawl_core::ids::{DiskId, Offset};
use sprawl_core::tasks::mqtt::{
    BacklogRange, Connect, ConnectionId, DeliveryOptions, LogPosition, Opened, Qos, SESSIONS_TOPIC,
    SessionCursor, SessionError, SessionReply, SessionRequest, Will,
};

use super::{CLIENT, Fixture, MOMENT, NODE, message};
use crate::harness::cluster::brokers::{self, name};

impl Fixture {
    fn try_open(&mut self, client: &str, change: impl FnOnce(&mut Connect)) -> SessionReply {
        self.connections += 1;
        let mut connect = Box::new(Connect {
            client: client.to_owned(),
            owner: "user:a".to_owned(),
            connection: ConnectionId { node: NODE, number: self.connections },
            clean_start: false,
            expiry_secs: 600,
            will: None,
        });
        change(&mut connect);
        self.ask(SessionRequest::Open { connect, owner: None, sessions_max: 10_000 })
    }

    fn publish_with_delay(&mut self, topic: &str, delay: Duration) {
        let mut request = brokers::message("t", "late");
        request.message = message(topic).to_published(request.id().clone());
        request.options.delay = delay;
        self.cluster.request(1, Request::Publish(request));
    }

    fn open(&mut self, client: &str) -> Opened {
        let reply = self.try_open(client, |_| {});
        let SessionReply::Opened(opened) = reply else { panic!("{reply:?}") };
        self.epoch = opened.connected.epoch;
        self.sequence = 0;
        *opened
    }

    fn resume(&mut self) -> (SessionCursor, Vec<(u64, u16, bool, bool)>) {
        let progress = self.open(CLIENT).progress.expect("the session has cursors");
        let (cursor, resends) = SessionCursor::resume(progress, |_| true);
        let all = resends.iter();
        let all =
            all.map(|it| (it.message.offset.0, it.packet_id, it.is_duplicate, it.is_received));
        (cursor, all.collect())
    }

    fn backlog(&mut self) -> Vec<u64> {
        self.cluster.advance(MOMENT);
        let range = BacklogRange::new(Offset(0), self.end());
        let end = self.end().offset;
        let reply = self.ask(SessionRequest::ReadBacklog(CLIENT.to_owned(), vec![range]));
        let SessionReply::Backlog(pages) = reply else { panic!("{reply:?}") };
        assert_eq!(pages[0].next, end);
        pages[0].offsets.iter().map(|offset| offset.0).collect()
    }

    fn rows(&mut self, prefix: &[u8]) -> usize {
        self.cluster.advance(MOMENT);
        let table = self.cluster.loaded_table(SESSIONS_TOPIC, SessionRequest::partition_of(CLIENT));
        table.iter().filter(|(key, _)| key.starts_with(prefix)).count()
    }

    fn at(&self, offset: u64) -> LogPosition {
        LogPosition { offset: Offset(offset), ..self.end() }
    }
}

fn exactly_once() -> DeliveryOptions {
    DeliveryOptions { qos: Qos::ExactlyOnce, ..DeliveryOptions::default() }
}

#[test]
fn absent_session_costs_one_row_per_block_and_finds_its_messages_after_a_failover() {
    let mut fixture = Fixture::new();
    fixture.publish(&message("a/early"));
    fixture.open(CLIENT);
    fixture.subscribe("a/#", Qos::AtLeastOnce);
    fixture.subscribe("b", Qos::AtMostOnce);
    fixture.disconnect(true, None);
    let before = fixture.rows(b"td");
    (1..=300).for_each(|number| fixture.publish(&message(["a/1", "b", "c"][number % 3])));
    assert_eq!((fixture.rows(b"td"), fixture.rows(b"tm")), (before, 2));
    fixture.fail_over();
    assert_eq!(fixture.backlog(), Vec::from_iter((3..=300).step_by(3)));
}

#[test]
fn window_keeps_packet_ids_and_pubrecs_across_failover() {
    let mut fixture = Fixture::new();
    let (mut cursor, _) = fixture.resume();
    fixture.subscribe("a", Qos::ExactlyOnce);
    (0..5).for_each(|_| fixture.publish(&message("a")));
    let ids = [0, 1, 2, 3].map(|offset| cursor.admit(&fixture.at(offset), exactly_once()));
    let save = cursor.save(false).expect("there are changes");
    assert!(!cursor.is_saved());
    fixture.update(vec![save]);
    cursor.on_saved();
    assert!(cursor.is_saved());

    ids[..3].iter().for_each(|id| cursor.on_sent(*id));
    cursor.on_received(ids[0]);
    cursor.finish(ids[1]);
    assert!(!cursor.needs_save(true), "receipts wait while the client is busy");
    fixture.update(Vec::from_iter(cursor.save(true)));
    fixture.fail_over();
    let (cursor, resends) = fixture.resume();
    let expected = [(0, ids[0], true, true), (2, ids[2], true, false), (3, ids[3], false, false)];
    assert_eq!(resends, expected);
    assert!(!cursor.is_saved(), "the new message must be stored as sent first");
    assert_eq!(fixture.backlog(), [4]);
}

#[test]
fn marks_are_deleted_once_their_sessions_have_passed_them() {
    let mut fixture = Fixture::new();
    let (mut cursor, _) = fixture.resume();
    fixture.subscribe("a", Qos::AtLeastOnce);
    fixture.publish(&message("a"));
    fixture.cluster.advance(Duration::from_secs(31));
    assert_eq!(fixture.rows(b"tm"), 1);
    cursor.advance(&fixture.end());
    cursor.touch();
    fixture.update(Vec::from_iter(cursor.save(false)));
    fixture.cluster.advance(Duration::from_secs(31));
    assert_eq!(fixture.rows(b"tm"), 0);
}

#[test]
fn absent_session_keeps_its_queue_and_continues_with_cursors() {
    let mut fixture = Fixture::new();
    fixture.connect(None);
    fixture.subscribe("a", Qos::AtLeastOnce);
    fixture.disconnect(true, None);
    fixture.publish(&message("a"));
    fixture.cluster.advance(MOMENT);
    let mut names = (0..).map(|number| format!("c{number}"));
    let partition = SessionRequest::partition_of(CLIENT);
    fixture.open(&names.find(|it| SessionRequest::partition_of(it) == partition).expect("an id"));
    fixture.cluster.advance(MOMENT);
    fixture.publish(&message("a"));
    fixture.fail_over();
    assert!(fixture.open(CLIENT).has_queued);
    let queued: Vec<_> = fixture.update(vec![]).iter().map(|it| it.message.offset.0).collect();
    assert_eq!((queued, fixture.backlog()), (vec![0], vec![1]));
}

#[test]
fn delayed_message_is_queued_when_it_is_due_by_cluster_time() {
    let mut fixture = Fixture::new();
    fixture.cluster.set_cluster_time(Duration::ZERO);
    fixture.open(CLIENT);
    fixture.subscribe("a", Qos::AtLeastOnce);
    fixture.publish_with_delay("a", Duration::from_secs(3));
    fixture.cluster.now.wall.0 += 3_600_000;
    fixture.fail_over();
    assert_eq!((fixture.backlog(), fixture.update(vec![])), (vec![], vec![]));
    fixture.cluster.advance(Duration::from_secs(4));
    assert_eq!((fixture.update(vec![]).len(), fixture.rows(b"tl")), (1, 0));
}

#[test]
fn delayed_message_waits_for_room_in_a_full_table() {
    let mut fixture =
        Fixture::on(super::BrokerCluster::with_tasks(1, sprawl_core::tasks::builtin_task));
    fixture.cluster.set_cluster_time(Duration::ZERO);
    fixture.open(CLIENT);
    fixture.subscribe("a", Qos::AtLeastOnce);
    fixture.disconnect(true, None);
    let mut will = Will { topic: name("t"), message: message("gone"), delay_secs: 0 };
    will.message.payload = vec![0; 260_000].into();
    let partition = SessionRequest::partition_of(CLIENT);
    let names = (0..).map(|number| format!("c{number}"));
    for client in names.filter(|it| SessionRequest::partition_of(it) == partition).take(1_040) {
        fixture.try_open(&client, |connect| connect.will = Some(will.clone()));
    }
    fixture.publish_with_delay("a", Duration::from_millis(1));
    fixture.cluster.advance(Duration::from_secs(2));
    assert!(!fixture.open(CLIENT).has_queued, "an absent session has no room");
    fixture.cluster.advance(Duration::from_secs(6));
    assert_eq!((fixture.update(vec![]).len(), fixture.rows(b"tl")), (1, 0));
}

#[test]
fn backlog_in_a_deleted_topic_is_counted_as_lost() {
    let mut fixture = Fixture::new();
    let (mut cursor, _) = fixture.resume();
    fixture.subscribe("a", Qos::AtLeastOnce);
    (0..5).for_each(|_| fixture.publish(&message("a")));
    cursor.pass(&fixture.at(1));
    fixture.update(Vec::from_iter(cursor.save(true)));
    assert_eq!(fixture.backlog(), [2, 3, 4]);
    let first = fixture.end().partition;
    fixture.cluster.commit(Change::DeleteTopic { name: name("t"), first, requester: None });
    assert_eq!(fixture.rows(b"tm"), 0);
    let reply = fixture.ask(SessionRequest::Statistics(SessionRequest::partition_of(CLIENT)));
    let SessionReply::Statistics(all) = reply else { panic!("{reply:?}") };
    assert_eq!(all.counters.lost, 3);
}

#[test]
fn takeover_through_another_node_waits_for_the_old_connection() {
    let ends: [fn(&mut Fixture); 3] = [
        |fixture| fixture.disconnect(true, None),
        |fixture| drop(fixture.update(vec![])),
        |fixture| fixture.cluster.advance(Duration::from_secs(1)),
    ];
    for (end, wills) in ends.into_iter().zip([0, 1, 1]) {
        let mut fixture = Fixture::new();
        fixture.connect(Some(Will { topic: name("t"), message: message("gone"), delay_secs: 0 }));
        let elsewhere = |connect: &mut Connect| connect.connection.node.disk = DiskId(2);
        assert_eq!(
            fixture.try_open(CLIENT, elsewhere),
            SessionReply::Refused(SessionError::Lagging)
        );
        end(&mut fixture);
        assert!(matches!(fixture.try_open(CLIENT, elsewhere), SessionReply::Opened(_)));
        assert_eq!(fixture.stored().len(), wills);
    }
}
