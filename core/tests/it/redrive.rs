//! The conditions and recipients of the copies that a redrive stores.

use sprawl_core::broker::command::CursorAction;
use sprawl_core::broker::log::{
    CommitStamp, CommittedOffset, Isolation, Message, Period, PublishOptions, RedriveConditions,
};
use sprawl_core::broker::origin_headers::{
    REDRIVEN_FROM, REDRIVEN_TO, copy_id, remove_redrive_headers,
};
use sprawl_core::broker::request::{LocalRequest, LogRead, Request, Response};
use sprawl_core::cluster::metadata::{Change, former_name_setting};
use sprawl_core::cluster::subscription::DeliveryPatch;
use sprawl_core::ids::{IdHash, Offset};
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_core::time::WallTime;

use crate::cursors::{cursor_request, position_of};
use crate::dead_letters::read_topic;
use crate::delivery::{offsets, subscribed};
use crate::harness::{Node, Unsynced, plain_message, subscription, topic};

/// Starts a node whose topic has a copy for another consumer, one for the test's subscription, and
/// a client's message that has the header of a copy, and an id with its prefix.
fn with_copies() -> Node {
    let mut node = subscribed(DeliveryPatch::default());
    node.unsynced.push_back(Unsynced::Change(Change::Raise { level: SAFE_DEFAULTS_LEVEL }));
    node.sync();
    let own = subscription();
    let ids = [copy_id(IdHash(0)), copy_id(IdHash(1))];
    for (id, to) in
        [(ids[0].as_str(), "other"), (ids[1].as_str(), own.as_str()), ("redriven-2", "other")]
    {
        publish(&mut node, id, (REDRIVEN_TO.to_owned(), to.to_owned()));
    }
    node
}

fn call(node: &mut Node, request: Request) -> Option<Response> {
    let id = node.request(request);
    node.sync();
    node.responses.remove(&id)
}

fn on_cursor(node: &mut Node, action: CursorAction) -> Option<Response> {
    let created = node.view.subscriptions[&subscription()].created;
    call(node, cursor_request(topic(), created, action))
}

fn kafka_offsets(node: &mut Node) -> Vec<u64> {
    let id = node.view.partition_number(&topic(), 0).expect("the topic exists").id;
    let isolation = Isolation::ReadCommitted;
    let read = LogRead {
        from: Offset(0),
        created_since: None,
        isolation,
        bytes_max: 1 << 20,
        keeps_packs: false,
        accepts_follower: false,
    };
    let response = call(node, Request::Local(Box::new(LocalRequest::Read(id, read))));
    let Some(Response::Fetched { records, .. }) = response else { panic!("{response:?}") };
    records.iter().map(|record| record.header().offset.0).collect()
}

fn publish(node: &mut Node, id: &str, header: (String, String)) {
    let mut message = plain_message(id);
    message.headers = Message::text_headers([header]);
    node.publish_message(message, PublishOptions::default());
    node.sync();
}

#[test]
fn copy_is_stored_only_within_its_period() {
    let mut node = subscribed(DeliveryPatch::default());
    for (id, from, until) in [
        ("redriven-late", 0, 1),
        ("redriven-early", u64::MAX, u64::MAX),
        ("redriven-due", 0, u64::MAX),
    ] {
        let period = Some(Period { from: WallTime(from), until: WallTime(until) });
        let redrive = Some(Box::new(RedriveConditions { period, searched_partition: None }));
        node.publish_with(id, PublishOptions { redrive, ..PublishOptions::default() });
        node.sync();
    }
    assert_eq!(read_topic(&mut node, "orders"), [("redriven-due".to_owned(), Vec::new())]);
}

#[test]
fn leader_takes_no_header_for_a_condition() {
    let mut node = subscribed(DeliveryPatch::default());
    let header = ("Sprawl-Redriven-During".to_owned(), "0 1".to_owned());
    publish(&mut node, "redriven-0", header.clone());
    assert_eq!(read_topic(&mut node, "orders"), [("redriven-0".to_owned(), vec![header])]);
}

#[test]
fn only_a_forwarded_copy_loses_its_recipient() {
    let headers = vec![(REDRIVEN_TO.to_owned(), "mail"), ("Region".to_owned(), "eu")];
    let similar = "redriven-0".parse().expect("a valid id");
    for (id, kept) in [(copy_id(IdHash(0)), &headers[1..]), (similar, &headers[..])] {
        let mut sent = headers.clone();
        remove_redrive_headers(Some(&id), &mut sent);
        assert_eq!(sent, kept);
    }
}

#[test]
fn subscription_skips_the_copies_for_others() {
    assert_eq!(offsets(&mut with_copies()), [1, 2]);
}

#[test]
fn stored_copy_from_another_topic_reaches_every_reader() {
    let mut node = subscribed(DeliveryPatch::default());
    for (number, from) in [(0, "orders/0/7"), (1, "mail/0/7"), (2, "orders.eu/0/7")] {
        let mut message = plain_message(copy_id(IdHash(number)).as_str());
        message.headers = Message::text_headers([
            (REDRIVEN_FROM.to_owned(), from.to_owned()),
            (REDRIVEN_TO.to_owned(), "other".to_owned()),
        ]);
        node.publish_message(message, PublishOptions::default());
        node.sync();
    }
    assert_eq!(kafka_offsets(&mut node), [1, 2]);

    // After a restore under a new name, the topic's own copies have the former one.
    let (key, value) = former_name_setting(&topic(), &"mail".parse().expect("a valid name"));
    node.unsynced.push_back(Unsynced::Change(Change::Set { updates: vec![(key, Some(value))] }));
    node.sync();
    assert_eq!(kafka_offsets(&mut node), [2]);
    assert_eq!(offsets(&mut node), [2]);
}

#[test]
fn copy_for_another_consumer_is_no_lag_even_after_a_restart() {
    let lag = |node: &mut Node| position_of(on_cursor(node, CursorAction::Report)).map(|it| it.lag);
    let mut node = with_copies();
    assert_eq!(lag(&mut node), Ok(2));
    assert_eq!(lag(&mut node.crash()), Ok(2));
}

#[test]
fn kafka_consumers_get_only_the_copies_for_a_cursor_that_they_commit() {
    let mut node = with_copies();
    assert_eq!(kafka_offsets(&mut node), [2]);
    let commit = Some(CommittedOffset::new(Offset(0)));
    on_cursor(&mut node, CursorAction::RecordOffset(CommitStamp::default(), commit));
    assert_eq!(kafka_offsets(&mut node), [1, 2]);
}
