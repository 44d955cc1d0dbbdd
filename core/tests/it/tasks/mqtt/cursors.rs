//! Sessions with cursors: their marks, their windows, their migration and delayed messages.

use std::time::Duration;

use sprawl_core::broker::request::Request;
use sprawl_core::ids::Offset;
use sprawl_core::tasks::mqtt::{
    BacklogRange, Connect, ConnectionId, DeliveryOptions, LogPosition, Opened, Qos, SESSIONS_TOPIC,
    SessionCursor, SessionReply, SessionRequest,
};

use super::{CLIENT, Fixture, MOMENT, NODE, message};
use crate::forwarding::nodes;

impl Fixture {
    fn open(&mut self, client: &str) -> Opened {
        self.connections += 1;
        let connect = Box::new(Connect {
            client: client.to_owned(),
            owner: "user:a".to_owned(),
            connection: ConnectionId { node: NODE, number: self.connections },
            clean_start: false,
            expiry_secs: 600,
            will: None,
        });
        let reply = self.ask(SessionRequest::Open { connect, owner: None, sessions_max: 10 });
        let SessionReply::Opened(opened) = reply else { panic!("{reply:?}") };
        (self.epoch, self.sequence) = (opened.connected.epoch, 0);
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
        let (range, end) = (BacklogRange::new(Offset(0), self.end()), self.end().offset);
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
fn delayed_message_is_queued_when_it_is_due() {
    let mut fixture = Fixture::new();
    fixture.open(CLIENT);
    fixture.subscribe("a", Qos::AtLeastOnce);
    let mut request = nodes::message("t", "late");
    request.draft = message("a").to_draft(request.draft.envelope.id.clone());
    request.terms.delay = Duration::from_secs(3);
    fixture.cluster.request(1, Request::Publish(request));
    assert_eq!((fixture.backlog(), fixture.update(vec![])), (vec![], vec![]));
    fixture.fail_over();
    fixture.cluster.nodes.now.wall.0 += 5_000;
    fixture.cluster.advance(Duration::from_secs(3));
    assert_eq!((fixture.update(vec![]).len(), fixture.rows(b"tl")), (1, 0));
}
