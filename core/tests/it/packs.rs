//! The entries in which a leader stores messages at each feature level, and the delivery of packed
//! messages that have their own delays, priorities and times to live.

use std::time::Duration;

use sprawl_core::broker::command::{AppendBatch, Command, MirrorCommand};
use sprawl_core::broker::log::{
    AppendOptions, Message, PublishOptions, PublishRequest, Record, Timing,
};
use sprawl_core::broker::request::{
    FetchFrom, FetchOptions, Request, Response, Routed, Settlement,
};
use sprawl_core::cluster::metadata::{Change, WriteMode};
use sprawl_core::error::Refused;
use sprawl_core::ids::{EntryIndex, NUMBER_MAX, Offset, Priority, Source};
use sprawl_core::level::{OLDEST_LEVEL, SAFE_DEFAULTS_LEVEL, Versioned};

use crate::appends::{append, by, outcome_of, started_at};
use crate::compaction::command;
use crate::delivery::{settle, tokens};
use crate::harness::{Node, Unsynced, topic};
use crate::lanes::{generated, lane_batch};
use crate::tiering::{read_from, status};

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

fn subscribed_at(level: u32) -> Node {
    let mut node = started_at(level);
    node.subscribe();
    node.sync();
    node
}

fn delayed(seconds: u32) -> AppendOptions {
    AppendOptions { delay: seconds * SECOND, ..AppendOptions::default() }
}

fn expiring(seconds: u32) -> AppendOptions {
    AppendOptions { ttl: Some(seconds * SECOND), ..AppendOptions::default() }
}

fn prioritized(number: u8) -> AppendOptions {
    let priority = Priority::new(number).expect("a valid priority");
    AppendOptions { priority, ..AppendOptions::default() }
}

/// Publishes one batch of a lane, with a message for each of the options.
fn publish(node: &mut Node, options: &[AppendOptions]) {
    let first = status(node).end.0;
    let request = |(serial, &AppendOptions { ttl, delay, priority, .. }): (u64, &AppendOptions)| {
        let lane = Some(lane_batch(0, first));
        let options = PublishOptions { ttl, delay, priority, lane, ..PublishOptions::default() };
        PublishRequest { options, ..generated(serial, lane) }
    };
    let requests = (first..).zip(options).map(request).collect();
    node.request(Request::PublishBatch(requests, Routed::default()));
    node.sync();
    assert_eq!(status(node).end.0, first + options.len() as u64);
}

/// Returns a writer's first atomic batch, with a message for each of the options.
fn atomic(options: &[AppendOptions]) -> AppendBatch {
    AppendBatch { options: options.to_vec(), ..by("w", 0, 0, options.len()) }
}

/// The entries on the disk that hold messages.
fn entries(node: &Node) -> Vec<Record> {
    node.disk.messages(status(node).partition, EntryIndex(NUMBER_MAX)).collect()
}

/// The number of messages in each of those entries.
fn counts(node: &Node) -> Vec<u64> {
    entries(node).iter().map(Record::count).collect()
}

/// The feature level that a reader of the whole log needs.
fn log_level(node: &Node) -> u32 {
    let id = status(node).partition;
    let log = node.disk.logs[&id].iter();
    let log = log.map(|bytes| Record::open(id, bytes.clone()).expect("a valid entry"));
    log.map(|entry| entry.level()).max().expect("the log has an entry")
}

fn fetch(node: &mut Node, keeps_packs: bool) -> Vec<Record> {
    let from = FetchFrom::Offset(Offset(0), FetchOptions { keeps_packs, ..Default::default() });
    let wait = Duration::ZERO;
    let id =
        node.request(Request::Fetch { topic: topic(), partition: 0, from, count_max: 99, wait });
    let response = node.responses.remove(&id);
    let Some(Response::Fetched { records, .. }) = response else { panic!("{response:?}") };
    records
}

/// Every message as a reader gets it.
fn contents(node: &mut Node) -> Vec<(Offset, Timing, Option<Message>)> {
    let content = |record: &Record| {
        let message = record.message().expect("a valid message");
        (record.header().offset, record.header().timing, message)
    };
    fetch(node, false).iter().map(content).collect()
}

/// Waits, and then pulls and acknowledges. Returns the offsets in the order of their delivery.
fn consume_after(node: &mut Node, wait: Duration) -> Vec<u64> {
    node.advance(wait);
    node.sync();
    let leased = tokens(node);
    let offsets = leased.iter().map(|token| token.offset.0).collect();
    settle(node, leased, Settlement::Ack);
    offsets
}

/// Runs a test at both levels, with and without a restart between `write` and `check`. The messages
/// have an entry each at level 10, and the entries in `packed` at level 11.
fn at_both_levels(write: fn(&mut Node), packed: &[u64], check: fn(&mut Node)) {
    let unpacked = vec![1; packed.iter().sum::<u64>() as usize];
    for (level, expected) in [(OLDEST_LEVEL, &unpacked[..]), (SAFE_DEFAULTS_LEVEL, packed)] {
        for restarts in [false, true] {
            let mut node = subscribed_at(level);
            write(&mut node);
            assert_eq!(counts(&node), expected, "level {level}");
            assert!(log_level(&node) <= level);
            if restarts {
                node = node.crash();
            }
            check(&mut node);
        }
    }
}

#[test]
fn level_10_has_only_the_entries_of_release_0_3_0() {
    let mut node = started_at(OLDEST_LEVEL);
    publish(&mut node, &[AppendOptions::default()]);
    publish(&mut node, &[AppendOptions::default(); 3]);
    publish(&mut node, &[expiring(60); 2]);
    publish(&mut node, &[delayed(5), delayed(5), prioritized(9), prioritized(9)]);
    assert_eq!(append(&mut node, atomic(&[expiring(60); 2])), Ok((10, false)));

    assert_eq!(counts(&node), [1, 3, 2, 1, 1, 1, 1, 2]);
    assert!(entries(&node).iter().all(|it| it.is_pack() == (it.count() > 1) && !it.is_continued()));
    assert!(log_level(&node) <= OLDEST_LEVEL);
}

#[test]
fn batch_that_no_pack_of_level_10_can_hold_has_continued_entries() {
    let mut node = started_at(OLDEST_LEVEL);
    let batch = atomic(&[expiring(60), expiring(70), expiring(60)]);
    assert_eq!(append(&mut node, batch.clone()), Ok((0, false)));
    let continued: Vec<bool> = entries(&node).iter().map(Record::is_continued).collect();
    assert_eq!(continued, [true, true, false]);
    assert_eq!(append(&mut node.crash(), batch), Ok((0, true)));
}

#[test]
fn lone_message_is_packed_only_in_a_lane() {
    let mut node = started_at(SAFE_DEFAULTS_LEVEL);
    node.publish("chosen");
    node.sync();
    publish(&mut node, &[AppendOptions::default()]);
    assert_eq!(entries(&node).iter().map(Record::is_pack).collect::<Vec<_>>(), [false, true]);
    assert_eq!(node.read_all(), ["chosen", "writer-1"]);
}

#[test]
fn publishes_of_several_clients_and_lanes_share_an_entry() {
    let mut node = started_at(SAFE_DEFAULTS_LEVEL);
    let request = |serial: u64| {
        let client = serial % 2 + 1;
        PublishRequest { source: Source(client), ..generated(serial, Some(lane_batch(client, 1))) }
    };
    for _ in 0..2 {
        node.request(Request::PublishBatch((0..4).map(request).collect(), Routed::default()));
        node.sync();
        assert_eq!(counts(&node), [4]);
    }
}

#[test]
fn delayed_publishes_are_delivered_when_each_is_due() {
    at_both_levels(
        |node| publish(node, &[10, 10, 10, 5, 5].map(delayed)),
        &[3, 2],
        |node| {
            for due in [vec![3, 4], vec![0, 1, 2]] {
                assert_eq!(consume_after(node, 5 * SECOND - MILLI), [0; 0]);
                assert_eq!(consume_after(node, MILLI), due);
            }
        },
    );
}

#[test]
fn prioritized_publishes_are_delivered_in_priority_order() {
    at_both_levels(
        |node| publish(node, &[1, 1, 4, 9, 9, 9, 7, 7].map(prioritized)),
        &[2, 1, 3, 2],
        |node| assert_eq!(consume_after(node, Duration::ZERO), [3, 4, 5, 6, 7, 2, 0, 1]),
    );
}

#[test]
fn messages_of_an_atomic_batch_keep_their_delays_and_priorities() {
    let batch = || atomic(&[delayed(5), prioritized(1), prioritized(4), prioritized(9)]);
    let too_early = Refused::FeatureLevel { needed: SAFE_DEFAULTS_LEVEL, current: OLDEST_LEVEL };
    assert_eq!(append(&mut subscribed_at(OLDEST_LEVEL), batch()), Err(too_early));

    for restarts in [false, true] {
        let mut node = subscribed_at(SAFE_DEFAULTS_LEVEL);
        assert_eq!(append(&mut node, batch()), Ok((0, false)));
        assert_eq!(counts(&node), [4]);
        if restarts {
            node = node.crash();
        }
        assert_eq!(consume_after(&mut node, 5 * SECOND - MILLI), [3, 2, 1]);
        assert_eq!(consume_after(&mut node, MILLI), [0]);
    }
}

#[test]
fn messages_of_an_atomic_batch_expire_separately() {
    at_both_levels(
        |node| assert_eq!(append(node, atomic(&[2, 3, 1].map(expiring))), Ok((0, false))),
        &[3],
        |node| {
            assert_eq!(read_from(node, Offset(0)), [0, 1, 2].map(Offset));
            node.advance(SECOND);
            assert_eq!(read_from(node, Offset(0)), [0, 1].map(Offset));
            assert_eq!(consume_after(node, SECOND), [1]);
            assert_eq!(read_from(node, Offset(0)), [Offset(1)]);
            node.advance(SECOND);
            assert_eq!(read_from(node, Offset(0)), []);
        },
    );
}

/// Starts a node of level 11 with two packs, which have three delayed messages.
fn source_of_mirror() -> Node {
    let mut node = started_at(SAFE_DEFAULTS_LEVEL);
    let urgent = AppendOptions { priority: Priority::MAX, ..delayed(5) };
    let batch = atomic(&[expiring(60), urgent, AppendOptions::default()]);
    assert_eq!(append(&mut node, batch), Ok((0, false)));
    publish(&mut node, &[delayed(10); 2]);
    node
}

/// Starts a mirror at this level, and copies these entries of the source to it.
fn mirror_at(level: u32, source: &Node, records: &[Record]) -> Node {
    const TOKEN: u64 = 7;
    let mut node = started_at(level);
    let updates = vec![WriteMode::Mirror(TOKEN).to_update(&topic())];
    node.unsynced.push_back(Unsynced::Change(Change::Set { updates }));
    node.sync();

    let source = status(source);
    let page = (Offset(0), source.start, source.end);
    for copy in MirrorCommand::for_page((TOKEN, source.partition), page, records) {
        let id = node.request(command(topic(), Command::Mirror(copy)));
        node.sync();
        assert_eq!(node.responses.remove(&id).map(outcome_of), Some(Ok((0, false))));
    }
    node
}

#[test]
fn mirror_copies_the_timings_of_packed_messages() {
    let mut source = source_of_mirror();
    let packs = fetch(&mut source, true);
    assert_eq!(packs, entries(&source));
    for (level, expected) in [(SAFE_DEFAULTS_LEVEL, vec![3, 2]), (OLDEST_LEVEL, vec![1; 5])] {
        let mut mirror = mirror_at(level, &source, &packs);
        assert_eq!(counts(&mirror), expected);
        assert!(log_level(&mirror) <= level);
        assert_eq!(contents(&mut mirror), contents(&mut source));
        assert_eq!(status(&mirror).delayed, 3);
    }
}

#[test]
fn mirror_of_release_0_3_0_gets_newer_packs_message_by_message() {
    let mut source = source_of_mirror();
    assert_eq!(append(&mut source, by("other", 0, 0, 2)), Ok((5, false)));
    let partition = status(&source).partition;
    let mut converted = Vec::new();
    for pack in entries(&source) {
        converted.extend(pack.at_level_10(partition).expect("a valid pack"));
    }
    assert_eq!(converted.iter().map(Record::count).collect::<Vec<_>>(), [1, 1, 1, 1, 1, 2]);
    for record in &converted {
        let sent = Record::open(partition, record.bytes().clone()).expect("a valid entry");
        assert!(sent.level() <= OLDEST_LEVEL && sent.header() == record.header(), "{sent:?}");
    }
    let mut mirror = mirror_at(OLDEST_LEVEL, &source, &converted);
    assert_eq!(contents(&mut mirror), contents(&mut source));
}
