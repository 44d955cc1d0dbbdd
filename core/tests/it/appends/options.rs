//! The options of appended messages, and the headers and ids that only look like them.

use std::time::Duration;

use sprawl_core::broker::command::AppendBatch;
use sprawl_core::broker::log::{AppendOptions, Message, Record, TombstoneCopy};
use sprawl_core::broker::request::Response;
use sprawl_core::cluster::metadata::Change;
use sprawl_core::cluster::subscription::DeliveryPatch;
use sprawl_core::ids::Offset;
use sprawl_core::level::{BASE_LEVEL, SAFE_DEFAULTS_LEVEL, Versioned};

use super::{append, batch, writer};
use crate::delivery::{offsets, subscribed};
use crate::harness::{Node, Unsynced, topic};

fn at_level_11() -> Node {
    let mut node = subscribed(DeliveryPatch::default());
    node.unsynced.push_back(Unsynced::Change(Change::Raise { level: SAFE_DEFAULTS_LEVEL }));
    node.sync();
    node
}

fn records(node: &mut Node) -> Vec<Record> {
    let response = node.fetch(Offset(0));
    let Some(Response::Fetched { records, .. }) = response else { panic!("{response:?}") };
    records
}

fn mark(record: &Record) -> Option<TombstoneCopy> {
    record.message().expect("a valid entry").expect("a message").tombstone_copy
}

#[test]
fn only_an_option_makes_a_tombstone_a_copy() {
    let mut node = at_level_11();
    let tombstone = |id: &str| Message { id: id.parse().ok(), ..Default::default() };
    let marks = [Some(TombstoneCopy::Redundant), Some(TombstoneCopy::Needed)];
    let marked = |tombstone_copy| AppendOptions { tombstone_copy, ..AppendOptions::default() };
    let options = marks.map(marked).to_vec();
    let copies = AppendBatch { options, ..batch(vec![tombstone("a"), tombstone("b")]) };
    assert_eq!(append(&mut node, copies), Ok((0, false)));

    // A message that was read with the mark, as for a dead letter, does not pass it on.
    let reread = Message { tombstone_copy: marks[0], ..tombstone("c") };
    let similar = vec![tombstone("redundant-tombstone-1"), tombstone("copied-tombstone-1"), reread];
    assert_eq!(append(&mut node, batch(similar)), Ok((2, false)));

    let mut node = node.crash();
    let stored = records(&mut node);
    assert_eq!(stored.iter().map(mark).collect::<Vec<_>>(), [marks[0], marks[1], None, None, None]);
    assert_eq!(offsets(&mut node), [1, 2, 3, 4]);
    // The stored frame ends with the mark, and the absent batch of a writer.
    assert!(stored[0].bytes().ends_with(&[2, 1, 0]) && stored[1].bytes().ends_with(&[2, 0, 0]));

    let partition = node.view.partition_number(&topic(), 0).expect("the topic exists").id;
    let converted = stored[0].at_level_10(partition).expect("a valid entry");
    let [for_old_mirror] = &converted[..] else { panic!("expected one entry: {converted:?}") };
    assert_eq!((stored[0].level(), for_old_mirror.level()), (SAFE_DEFAULTS_LEVEL, BASE_LEVEL));
    assert_eq!(for_old_mirror.message(), Ok(Some(tombstone("a"))));
}

#[test]
fn only_an_option_gives_an_appended_message_its_ttl() {
    let mut node = at_level_11();
    let headers = vec![("mqtt-message-expiry".to_owned(), Some("5".into()))];
    let message = Message { headers, ..Message::default() };
    let ttl = AppendOptions { ttl: Some(Duration::from_secs(60)), ..AppendOptions::default() };
    let by_task = AppendBatch {
        writer: Some(writer("_task.1.1", 0, 0)),
        options: vec![ttl, AppendOptions::default()],
        ..batch(vec![message; 2])
    };
    assert_eq!(append(&mut node, by_task), Ok((0, false)));
    let ttl_millis =
        |one: &Record| one.header().timing.expires.map(|at| at.0 - one.header().time.0);
    assert_eq!(records(&mut node).iter().map(ttl_millis).collect::<Vec<_>>(), [Some(60_000), None]);
}
