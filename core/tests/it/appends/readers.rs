//! Filters, dead letters and compaction on binary messages.

use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::command::APPEND_BATCH_BYTES_MAX;
use sprawl_core::broker::log::Message;
use sprawl_core::broker::request::{FetchFrom, Request, Response, Settlement};
use sprawl_core::cluster::subscription::{Condition, DeliveryPatch, Filter};
use sprawl_core::ids::{MESSAGE_ID_BYTES_MAX, NAME_BYTES_MAX, Offset};

use super::{append, batch, binary_message, messages, prepared, sized, started};
use crate::delivery::{offsets, settle, subscribed, tokens};
use crate::harness::Node;
use crate::tiering::advance;

fn dead_letters(node: &mut Node) -> Vec<Message> {
    let topic = "_dead.orders".parse().expect("valid name");
    let from = FetchFrom::offset(Offset(0));
    let wait = Duration::ZERO;
    let id = node.request(Request::Fetch { topic, partition: 0, from, count_max: 9, wait });
    messages(node.responses.remove(&id))
}

#[test]
fn filters_compare_bytes_and_take_a_null_header_as_absent() {
    let key = Some(Condition::Prefix("eu".to_owned()));
    let filter = Filter { key, headers: vec![("h".to_owned(), Condition::Exists(true))] };
    let mut node =
        prepared(subscribed(DeliveryPatch { filter: Some(filter), ..Default::default() }));
    let message = |key: &'static [u8], value: Option<&'static [u8]>| Message {
        key: Some(key.into()),
        headers: vec![("h".to_owned(), value.map(Bytes::from))],
        ..Message::default()
    };
    let all = vec![
        message(b"\xffeu", Some(b"")),
        message(b"eu\xff", Some(b"\xff")),
        message(b"eu", None),
    ];
    assert_eq!(append(&mut node, batch(all)), Ok((0, false)));
    assert_eq!(offsets(&mut node), [1]);
}

#[test]
fn dead_letter_keeps_a_binary_message_of_any_size() {
    for original in [binary_message(), sized(APPEND_BATCH_BYTES_MAX)] {
        let mut node = prepared(subscribed(DeliveryPatch::default()));
        assert_eq!(append(&mut node, batch(vec![original.clone()])), Ok((0, false)));
        let leased = tokens(&mut node);
        assert_eq!(
            settle(&mut node, leased, Settlement::Nack { delay: None, dead_letter: true }),
            1
        );
        advance(&mut node, 10);
        let [mut dead] = dead_letters(&mut node).try_into().expect("one dead letter");
        let origin = dead.headers.split_off(original.headers.len());
        assert!(origin.contains(&("Sprawl-Dead-Topic".to_owned(), Some("orders".into()))));
        assert!(origin.iter().all(|(name, _)| name != "Sprawl-Dead-Id"), "{origin:?}");
        assert!(dead.id.take().is_some_and(|id| id.as_str().starts_with("dead-")));
        assert!(dead == original, "the dead letter differs from its original");
        assert_eq!(offsets(&mut node), [0_u64; 0], "the original is settled");
    }
}

#[test]
fn largest_message_can_be_redriven_and_dead_lettered_again() {
    let mut node = prepared(subscribed(DeliveryPatch::default()));
    let header = |name: &str, bytes| (name.to_owned(), Some(Bytes::from(vec![b'x'; bytes])));
    let redriven = Message {
        id: Some(format!("redriven-{:032x}", 1).parse().expect("valid id")),
        headers: vec![
            header("Sprawl-Redriven-Id", MESSAGE_ID_BYTES_MAX),
            header("Sprawl-Redriven-Subscription", NAME_BYTES_MAX),
        ],
        ..sized(APPEND_BATCH_BYTES_MAX)
    };
    assert_eq!(append(&mut node, batch(vec![redriven])), Ok((0, false)));
    let leased = tokens(&mut node);
    assert_eq!(settle(&mut node, leased, Settlement::Nack { delay: None, dead_letter: true }), 1);
    advance(&mut node, 10);
    assert_eq!(dead_letters(&mut node).len(), 1);
}

#[test]
fn only_a_null_payload_is_a_tombstone() {
    let mut node = started();
    let empty = Message { payload: Some(Bytes::new()), ..binary_message() };
    let all = vec![binary_message(), empty, Message::default()];
    assert_eq!(append(&mut node, batch(all)), Ok((0, false)));
    let Some(Response::Fetched { records, .. }) = node.fetch(Offset(0)) else {
        panic!("expected a fetch response");
    };
    let keys = records.iter().map(|record| record.key().expect("a valid entry"));
    let tombstones: Vec<_> = keys.map(|key| key.map(|key| key.is_tombstone)).collect();
    assert_eq!(tombstones, [Some(true), Some(false), None]);
}
