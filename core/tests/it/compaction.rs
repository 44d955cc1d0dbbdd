//! Compaction by key without an object store, on a single node.

mod model;

use std::time::Duration;

use bytes::Bytes;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use sprawl_core::broker::ShardOptions;
use sprawl_core::broker::command::{
    AppendBatch, Command, CommandResponse, CompactCommand, PartitionCommand,
};
use sprawl_core::broker::event::{ShardEffect, ShardInput};
use sprawl_core::broker::log::{Message, PublishOptions, PublishRequest, Record};
use sprawl_core::broker::request::{FetchFrom, Request, Response, Settlement};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{Change, SettingKey, SettingScope, SettingValue};
use sprawl_core::cluster::topic::{ConfigPatch, TopicConfig};
use sprawl_core::ids::*;
use sprawl_core::state_machine::DiskSpace;
use sprawl_core::time::WallTime;

use crate::harness::{Disk, Node, SHARDS, Unsynced, plain_message, published, subscription, topic};
use crate::tiering::{self, advance, status};

const DAY: Duration = Duration::from_secs(86_400);
/// A payload size of which two fit in a block.
const LARGE: usize = 100_000;

fn configure(node: &mut Node, patch: ConfigPatch) {
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: false });
    node.sync();
}

/// Starts a node with a compacted topic that has no retention.
fn start() -> Node {
    let mut node = Node::start(Disk::default());
    let compaction = Some(true);
    let retention = Some(None);
    configure(&mut node, ConfigPatch { compaction, retention, ..ConfigPatch::default() });
    node
}

pub(crate) fn command(topic: TopicName, command: Command) -> Request {
    Request::Command(Box::new(PartitionCommand { topic, partition: 0, of: None, command }))
}

/// A payload that keeps its size in a compressed block, even next to those of other keys.
fn noise(key: &str, bytes: usize) -> Bytes {
    let mut payload = vec![0; bytes];
    ChaCha8Rng::seed_from_u64(IdHash::of(key.as_bytes()).slot()).fill_bytes(&mut payload);
    payload.into()
}

/// An append of one message without an id. `bytes` is the size of its payload, if it has one.
pub(crate) fn value(key: &str, bytes: Option<usize>) -> Command {
    let payload = bytes.map(|bytes| noise(key, bytes));
    let key = Some(Bytes::from(key.to_owned())).filter(|key| !key.is_empty());
    let messages = vec![Message { key, payload, ..Message::default() }];
    Command::Append(AppendBatch::new(Source(1), messages))
}

fn put(node: &mut Node, key: &str, bytes: Option<usize>) {
    let id = node.request(command(topic(), value(key, bytes)));
    node.sync();
    let response = node.responses.remove(&id);
    assert!(matches!(response, Some(Response::Command(_))), "{response:?}");
}

fn put_all(node: &mut Node, keys: &str, bytes: usize) {
    keys.chars().for_each(|key| put(node, &key.to_string(), Some(bytes)));
}

/// Publishes a message that has an id, and returns its offset and whether it is a duplicate.
fn publish(node: &mut Node, (id, key): (&str, &str), bytes: usize, delay: Duration) -> (u64, bool) {
    let mut message = plain_message(id);
    message.key = Some(key.to_owned().into());
    message.payload = Some(noise(key, bytes));
    let options = PublishOptions { delay, ..PublishOptions::default() };
    let id = node.request(Request::Publish(PublishRequest {
        source: Source(1),
        topic: topic(),
        message,
        options,
    }));
    node.sync();
    published(node.responses.get(&id)).expect("the message is stored")
}

/// Sends a compaction command, and returns whether a requested compaction is in progress.
fn ask(node: &mut Node, step: CompactCommand) -> bool {
    let id = node.request(command(topic(), Command::Compact(step)));
    match node.responses.remove(&id) {
        Some(Response::Command(response)) => *response == CommandResponse::Compacting(true),
        other => panic!("expected a command response, got {other:?}"),
    }
}

fn compact(node: &mut Node) {
    ask(node, CompactCommand::Start);
    node.sync();
    assert!(!ask(node, CompactCommand::Poll), "the compaction has ended");
}

fn read(node: &mut Node) -> Vec<Record> {
    let mut all = Vec::new();
    let mut from = Offset(0);
    loop {
        match node.fetch(from) {
            Some(Response::Fetched { records, next, end, .. }) => {
                all.extend(records);
                if next >= end {
                    return all;
                }
                from = next;
            }
            other => panic!("cannot fetch from {from}: {other:?}"),
        }
    }
}

fn offsets(node: &mut Node) -> Vec<u64> {
    read(node).iter().map(|record| record.header().offset.0).collect()
}

/// The size of the entries that have not been deleted from the disk.
fn disk_bytes(node: &Node) -> usize {
    let id = status(node).partition;
    let start = node.disk.log_starts.get(&id).map_or(0, |start| start.0 as usize - 1);
    node.disk.logs[&id][start..].iter().map(Bytes::len).sum()
}

fn rounds(node: &Node) -> u64 {
    node.shards.iter().map(|shard| shard.status().counters.compaction.rounds).sum()
}

/// Pulls and acknowledges until nothing is left, and returns the offsets.
fn consume(node: &mut Node) -> Vec<u64> {
    let mut all = Vec::new();
    loop {
        let (pulled, tokens): (Vec<u64>, _) =
            node.pull().into_iter().map(|(offset, _, token)| (offset, token)).unzip();
        if pulled.is_empty() {
            return all;
        }
        all.extend(pulled);
        let subscription = subscription();
        node.request(Request::Settle { subscription, tokens, settlement: Settlement::Ack });
    }
}

#[test]
fn small_topic_is_compacted_by_itself_and_survives_a_restart() {
    let mut node = start();
    put_all(&mut node, "abababab", 1_000);
    put(&mut node, "", Some(1));
    put(&mut node, "empty", Some(0));
    put(&mut node, "b", None);
    advance(&mut node, 9);
    assert_eq!(offsets(&mut node).len(), 11, "recent history is complete");
    advance(&mut node, 4);
    assert_eq!(offsets(&mut node), [6, 8, 9, 10]);
    assert_eq!((status(&node).messages(), status(&node).disk.messages), (4, 4));
    assert!(disk_bytes(&node) < 2_000 && status(&node).disk.bytes < 2_000);
    advance(&mut node, 600);
    assert_eq!(rounds(&node), 1, "an unchanged topic is not compacted again");
    let mut node = node.crash();
    assert_eq!(offsets(&mut node), [6, 8, 9, 10]);
    put(&mut node, "empty", Some(1));
    advance(&mut node, 13);
    assert_eq!(offsets(&mut node), [6, 8, 10, 11]);
}

#[test]
fn busy_topic_stays_small_and_a_large_table_is_rewritten_rarely() {
    let mut node = start();
    for _ in 0..20 {
        put_all(&mut node, "abcdefghijkl", LARGE);
        advance(&mut node, 1);
        assert!(disk_bytes(&node) < 6 * 12 * LARGE, "{}", disk_bytes(&node));
    }
    compact(&mut node);
    assert_eq!(offsets(&mut node), (228..240).collect::<Vec<_>>());
    assert!(disk_bytes(&node) < 13 * LARGE, "{}", disk_bytes(&node));
    let before = rounds(&node);
    put(&mut node, "a", Some(10));
    advance(&mut node, 3_600);
    assert_eq!(rounds(&node), before);
    node.advance(DAY);
    advance(&mut node, 5);
    assert_eq!(offsets(&mut node), (229..241).collect::<Vec<_>>());
}

#[test]
fn survivors_are_compressed() {
    let mut node = start();
    for key in ["a", "a", "b"] {
        let payload = Some(vec![7; LARGE].into());
        let message = Message { key: Some(key.into()), payload, ..Message::default() };
        node.request(command(topic(), Command::Append(AppendBatch::new(Source(1), vec![message]))));
        node.sync();
    }
    let before = read(&mut node);
    compact(&mut node);
    assert!(disk_bytes(&node) < LARGE / 10, "{}", disk_bytes(&node));
    assert!(read(&mut node.crash()) == before[1..]);
}

#[test]
fn new_leader_compacts_a_message_that_has_waited_for_a_day() {
    let mut node = start();
    put_all(&mut node, "abcdefghijkl", LARGE);
    compact(&mut node);
    put(&mut node, "a", Some(10));
    for first in [0, 1] {
        node.disk.wall += 13 * 3_600_000;
        node = node.crash();
        advance(&mut node, 30);
        assert_eq!(offsets(&mut node), (first..13).collect::<Vec<u64>>());
    }
}

#[test]
fn topic_without_compaction_is_left_alone() {
    let mut node = start();
    put_all(&mut node, "aaa", 10);
    assert!(ask(&mut node, CompactCommand::Start));
    node.sync();
    configure(&mut node, ConfigPatch { compaction: Some(false), ..ConfigPatch::default() });
    put_all(&mut node, "aa", 10);
    assert!(!ask(&mut node, CompactCommand::Start));
    advance(&mut node, 60);
    assert_eq!(offsets(&mut node), [2, 3, 4]);
}

#[test]
fn subscriptions_and_seeks_skip_removed_messages() {
    let mut node = start();
    node.subscribe();
    node.sync();
    // Only then does compaction pass the subscription's cursor.
    node.shards.iter_mut().for_each(|shard| shard.set_nearly_full(true));
    for key in "abacdceffg".chars() {
        put(&mut node, &key.to_string(), Some(10 + LARGE * usize::from(key > 'b')));
        node.advance(Duration::from_millis(100));
    }
    let times: Vec<WallTime> = read(&mut node).iter().map(|one| one.header().time).collect();
    compact(&mut node);
    put_all(&mut node, "z", 10);
    let left = [1, 2, 4, 5, 6, 8, 9, 10];
    assert_eq!(consume(&mut node), left);
    assert_eq!(status(&node).backlogs[0].pending, 0);
    let after_all = WallTime(times[9].0 + 1);
    for (offset, at) in (0..).zip(times.into_iter().chain([after_all])) {
        let from = FetchFrom::Time(at);
        let fetch = Request::Fetch {
            topic: topic(),
            partition: 0,
            from,
            count_max: 1,
            wait: Duration::ZERO,
        };
        let id = node.request(fetch);
        let Response::Fetched { records, .. } = &node.responses[&id] else { panic!("at {offset}") };
        let expected = left.iter().find(|left| **left >= offset);
        assert_eq!(records.first().map(|first| &first.header().offset.0), expected);
    }
}

#[test]
fn reads_that_a_round_overtakes_are_repeated() {
    let options = ShardOptions { cache_bytes: 0, ..ShardOptions::default() };
    let mut node = start().crash_with(options);
    put_all(&mut node, "aab", 10);
    for expected in [[1, 2], [2, 3]] {
        node.defer_if =
            Some(|effect| matches!(effect, ShardEffect::Read { .. } | ShardEffect::Scan { .. }));
        assert!(node.fetch(Offset(0)).is_none(), "the read is in flight");
        let id = node.last_id;
        node.defer_if = None;
        compact(&mut node);
        node.perform_deferred();
        let Response::Fetched { records, .. } = &node.responses[&id] else { panic!("no page") };
        assert!(records.iter().map(|record| record.header().offset.0).eq(expected));
        put_all(&mut node, "a", 10);
    }
}

#[test]
fn tombstone_stays_for_a_day_after_it_took_effect() {
    let mut node = start();
    configure(&mut node, ConfigPatch { compaction: Some(false), ..ConfigPatch::default() });
    put(&mut node, "a", Some(1));
    put(&mut node, "a", None);
    put(&mut node, "b", Some(1));
    node.advance(3 * DAY);
    configure(&mut node, ConfigPatch { compaction: Some(true), ..ConfigPatch::default() });
    for _ in 0..2 {
        compact(&mut node);
        assert_eq!(offsets(&mut node), [1, 2], "a reader may have just seen the value");
    }
    node.advance(DAY);
    let mut node = node.crash();
    compact(&mut node);
    assert_eq!(offsets(&mut node), [2]);
}

#[test]
fn delayed_messages_take_effect_in_the_first_round_after_they_are_due() {
    let mut node = start();
    publish(&mut node, ("1", "a"), LARGE, Duration::ZERO);
    put_all(&mut node, "uvw", LARGE);
    publish(&mut node, ("2", "a"), 1, 2 * DAY);
    publish(&mut node, ("3", "b"), 1, 2 * DAY);
    put_all(&mut node, "xy", LARGE);
    put(&mut node, "b", None);
    put(&mut node, "z", Some(1));
    for _ in 0..2 {
        compact(&mut node);
        assert_eq!(offsets(&mut node), (0..10).collect::<Vec<_>>());
        node.advance(DAY + Duration::from_secs(1));
    }
    compact(&mut node);
    assert_eq!(offsets(&mut node), [1, 2, 3, 4, 6, 7, 9]);
}

#[test]
fn ids_are_remembered_and_their_entries_are_deleted_with_the_dedup_window() {
    let mut node = start();
    for id in ["1", "2", "3"] {
        publish(&mut node, (id, "a"), LARGE, Duration::ZERO);
    }
    compact(&mut node);
    let mut node = node.crash();
    assert_eq!(publish(&mut node, ("1", "a"), LARGE, Duration::ZERO), (0, true));
    assert_eq!(offsets(&mut node), [2]);
    advance(&mut node, 125);
    assert!(disk_bytes(&node) < 2 * LARGE, "{}", disk_bytes(&node));
}

#[test]
fn retention_applies_to_survivors_by_their_own_size_and_age() {
    let mut node = start();
    put_all(&mut node, "abc", LARGE);
    advance(&mut node, 100);
    put_all(&mut node, "dddddde", LARGE);
    compact(&mut node);
    let limit = |bytes| ConfigPatch { retention_bytes: Some(Some(bytes)), ..Default::default() };
    configure(&mut node, limit(6 * LARGE as u64));
    advance(&mut node, 5);
    assert_eq!(offsets(&mut node), [0, 1, 2, 8, 9], "removed messages do not count");
    configure(&mut node, limit(4 * LARGE as u64));
    advance(&mut node, 5);
    assert_eq!(offsets(&mut node), [2, 8, 9]);
    let retention = Some(Some(Duration::from_secs(60)));
    configure(&mut node, ConfigPatch { retention, ..ConfigPatch::default() });
    advance(&mut node, 5);
    assert_eq!(offsets(&mut node), [8, 9]);
    advance(&mut node, 100);
    assert_eq!((offsets(&mut node), status(&node).messages()), (vec![], 0));
    assert!(disk_bytes(&node) < 4 * LARGE, "{}", disk_bytes(&node));
}

#[test]
fn internal_topic_is_compacted_locally_despite_an_object_store() {
    let mut node = start().crash_with(tiering::options());
    let name: TopicName = "_sys.table".parse().expect("a valid name");
    let create = Change::create_topic(name.clone(), TopicConfig::default());
    node.unsynced.push_back(Unsynced::Change(create));
    node.sync();
    let write = |node: &mut Node, values: &[(&str, Option<usize>)], seconds| {
        for &(key, bytes) in values {
            node.request(command(name.clone(), value(key, bytes)));
        }
        advance(node, seconds);
        let mut all = node.shards.iter().flat_map(|shard| shard.status().partitions);
        all.find(|one| one.topic == name).expect("the topic exists").messages()
    };
    assert_eq!(write(&mut node, &[("a", Some(1)), ("a", None), ("b", Some(1))], 620), 2);
    assert_eq!(write(&mut node, &[("b", Some(2))], 15), 1, "the tombstone is removed");
    assert!(node.disk.objects.is_empty(), "{:?}", node.disk.objects.keys());
}

#[test]
fn full_disk_postpones_compaction() {
    let mut node = start();
    let set = |node: &mut Node, space| {
        (0..SHARDS).for_each(|at| node.shard(ShardId(at), ShardInput::DiskSpace(space)));
    };
    put_all(&mut node, "aa", 10);
    set(&mut node, DiskSpace::Full);
    assert!(!ask(&mut node, CompactCommand::Start));
    advance(&mut node, 60);
    assert_eq!(offsets(&mut node), [0, 1]);
    set(&mut node, DiskSpace::Free);
    advance(&mut node, 25);
    assert_eq!(offsets(&mut node), [1]);
}

#[test]
fn lost_block_is_reported_and_never_compacted_away() {
    let mut node = start();
    put_all(&mut node, "abcde", LARGE);
    compact(&mut node);
    let log = node.disk.logs.values_mut().next().expect("the partition exists");
    let at = log.iter().position(|entry| entry.len() > 2 * LARGE).expect("a block");
    let block = std::mem::take(&mut log[at]);
    assert!(matches!(node.fetch(Offset(0)), Some(Response::Refused(_))));
    compact(&mut node);
    let failures = node.shards.iter().map(|shard| shard.status().counters.compaction.failures);
    assert_eq!((failures.sum::<u64>(), rounds(&node)), (1, 1));
    node.disk.logs.values_mut().next().expect("the partition exists")[at] = block;
    assert_eq!(offsets(&mut node), [0, 1, 2, 3, 4]);
}

#[test]
fn object_store_that_is_added_later_takes_over_the_survivors() {
    let mut node = start();
    put_all(&mut node, "aabbcdeffg", LARGE);
    compact(&mut node);
    node.request(Request::Trim { topic: topic(), partition: 0, of: None, below: Offset(2) });
    put_all(&mut node, "ch", 10);
    let disk = Disk { store_is_down: true, ..node.disk };
    let mut node = Node::start_with(disk, tiering::options());
    advance(&mut node, 100);
    assert_eq!(offsets(&mut node), [3, 4, 5, 6, 8, 9, 10, 11]);
    node.disk.store_is_down = false;
    advance(&mut node, 400);
    let left = offsets(&mut node);
    assert!(left.ends_with(&[5, 6, 8, 9, 10, 11]) && left[0] == 3, "{left:?}");
    let held = (status(&node).archive.held.messages, status(&node).disk.messages);
    assert_eq!(held, (left.len() as u64, 0));
    assert!(disk_bytes(&node) < LARGE, "{}", disk_bytes(&node));
    let cluster = node.disk.cluster;
    let mut node = Node::start_with(tiering::only_objects(node.disk), tiering::options());
    tiering::restore(&mut node, cluster);
    assert_eq!(offsets(&mut node), left);
}

#[test]
fn topic_with_an_object_store_is_compacted_only_once_it_is_archived() {
    let disk = Disk { store_is_down: true, ..start().disk };
    let mut node = Node::start_with(disk, tiering::options());
    advance(&mut node, 1);
    put_all(&mut node, "aab", 10);
    assert!(!ask(&mut node, CompactCommand::Start));
    advance(&mut node, 100);
    assert_eq!(offsets(&mut node), [0, 1, 2]);
    node.disk.store_is_down = false;
    advance(&mut node, 400);
    assert_eq!((offsets(&mut node), rounds(&node)), (vec![1, 2], 0));
}

/// Sets a Kafka config of the topic to a time.
fn set_config(node: &mut Node, config: &str, time: Duration) {
    set_config_text(node, config, &time.as_millis().to_string());
}

fn set_config_text(node: &mut Node, config: &str, text: &str) {
    let name = format!("kafka.{config}").parse().expect("a name");
    let key = SettingKey { scope: SettingScope::Topic(topic()), name };
    let value = SettingValue::Text(text.to_owned());
    node.request_control(ControlRequest::Set(vec![(key, Some(value))]));
    node.sync();
}

#[test]
fn messages_within_the_lag_are_kept_with_and_without_an_object_store() {
    for options in [ShardOptions::default(), tiering::options()] {
        let mut node = start().crash_with(options);
        set_config(&mut node, "min.compaction.lag.ms", Duration::from_secs(1_000));
        put_all(&mut node, "aaab", 1);
        advance(&mut node, 700);
        put_all(&mut node, "aabb", 1);
        compact(&mut node);
        assert_eq!(offsets(&mut node), [0, 1, 2, 3, 4, 5, 6, 7]);
        let mut node = node.crash_with(options);
        advance(&mut node, 700);
        assert_eq!(offsets(&mut node), [2, 3, 4, 5, 6, 7]);
        advance(&mut node, 700);
        assert_eq!(offsets(&mut node), [5, 7]);
    }
}

#[test]
fn topic_keeps_tombstones_for_as_long_as_it_asks() {
    let mut node = start();
    set_config(&mut node, "delete.retention.ms", 3 * DAY);
    put(&mut node, "gone", None);
    for first in [0, 0, 3] {
        put_all(&mut node, "a", 1);
        compact(&mut node);
        assert_eq!(offsets(&mut node)[0], first);
        node.advance(2 * DAY);
    }
}

#[test]
fn archived_tombstone_stays_for_its_retention_despite_restarts_and_frequent_compactions() {
    let mut node = start().crash_with(tiering::options());
    configure(&mut node, ConfigPatch { compaction: Some(false), ..ConfigPatch::default() });
    set_config(&mut node, "delete.retention.ms", Duration::from_secs(1_000));
    put(&mut node, "gone", Some(1));
    put(&mut node, "gone", None);
    advance(&mut node, 1);
    put(&mut node, "a", Some(1));
    advance(&mut node, 1_200);
    configure(&mut node, ConfigPatch { compaction: Some(true), ..ConfigPatch::default() });
    advance(&mut node, 10);
    assert_eq!(offsets(&mut node), [1, 2], "a reader may have just seen the value");

    for expected in [vec![1, 6], vec![1, 10], vec![1, 14], vec![18]] {
        node = node.crash_with(tiering::options());
        put_all(&mut node, "aaaa", 1);
        advance(&mut node, 400);
        assert_eq!(offsets(&mut node), expected);
    }
}

#[test]
fn short_tombstone_retention_of_an_earlier_release_deletes_nothing() {
    for is_on in [false, true] {
        let mut node = start();
        set_config(&mut node, "delete.retention.ms", Duration::from_secs(1));
        if is_on {
            let rule = sprawl_core::cluster::metadata::DeletionRule::ShortTombstones;
            node.request_control(ControlRequest::Set(vec![rule.turn_on(&topic())]));
        }
        put(&mut node, "gone", None);
        for _ in 0..3 {
            put_all(&mut node, "a", 1);
            advance(&mut node, 30);
        }
        assert_eq!(offsets(&mut node).contains(&0), !is_on);
    }
}

#[test]
fn maximum_lag_brings_compaction_forward_with_and_without_an_object_store() {
    for options in [ShardOptions::default(), tiering::options()] {
        let mut node = start().crash_with(options);
        set_config(&mut node, "max.compaction.lag.ms", Duration::from_secs(4));
        put_all(&mut node, "aaab", 1);
        advance(&mut node, 9);
        assert_eq!(offsets(&mut node), [2, 3]);
    }
}

#[test]
fn kafka_topic_is_not_compacted_until_its_active_segment_would_close() {
    for config in ["segment.ms", "segment.bytes", "max.compaction.lag.ms"] {
        let mut node = start();
        set_config_text(&mut node, "cleanup.policy", "compact");
        put_all(&mut node, "aaab", LARGE);
        advance(&mut node, 120);
        assert_eq!(offsets(&mut node), [0, 1, 2, 3]);
        set_config_text(&mut node, config, "100000");
        advance(&mut node, 30);
        assert_eq!(offsets(&mut node), [2, 3], "{config}");
        put_all(&mut node, "aa", 1);
        advance(&mut node, 60);
        assert_eq!(offsets(&mut node), [2, 3, 4, 5], "{config}");
    }
}

#[test]
fn requested_compaction_includes_the_active_segment() {
    let mut node = start();
    set_config_text(&mut node, "cleanup.policy", "compact");
    put_all(&mut node, "aaab", 1);
    compact(&mut node);
    assert_eq!(offsets(&mut node), [2, 3]);
}

#[test]
fn nearly_full_disk_ends_the_wait_for_the_active_segment() {
    let mut node = start();
    set_config_text(&mut node, "cleanup.policy", "compact");
    put_all(&mut node, "aaab", LARGE);
    advance(&mut node, 120);
    assert_eq!(offsets(&mut node), [0, 1, 2, 3]);
    node.shards.iter_mut().for_each(|shard| shard.set_nearly_full(true));
    advance(&mut node, 30);
    assert_eq!(offsets(&mut node), [2, 3]);
}

/// Starts a node whose subscription has acknowledged the offsets 0 to 2, but not 3 to 5.
fn start_with_backlog(options: ShardOptions) -> Node {
    let mut node = start().crash_with(options);
    node.subscribe();
    node.sync();
    put_all(&mut node, "aaa", 1);
    assert_eq!(consume(&mut node), [0, 1, 2]);
    advance(&mut node, 400);
    put_all(&mut node, "bbb", 1);
    advance(&mut node, 400);
    node
}

#[test]
fn compaction_waits_for_a_subscription_with_and_without_an_object_store() {
    for options in [ShardOptions::default(), tiering::options()] {
        let mut node = start_with_backlog(options).crash_with(options);
        advance(&mut node, 30);
        compact(&mut node);
        assert_eq!(offsets(&mut node), [2, 3, 4, 5]);
        assert_eq!(consume(&mut node), [3, 4, 5]);
        advance(&mut node, 400);
        assert_eq!(offsets(&mut node), [2, 5]);
    }
}

#[test]
fn compaction_waits_for_a_subscription_for_seven_days() {
    let mut node = start_with_backlog(ShardOptions::default());
    for (days, expected) in [(6, vec![2, 3, 4, 5]), (1, vec![2, 5])] {
        node.disk.wall += days * DAY.as_millis() as u64;
        node = node.crash();
        advance(&mut node, 30);
        assert_eq!(offsets(&mut node), expected);
    }
}

#[test]
fn maximum_lag_and_size_limit_end_the_wait_for_a_subscription() {
    let mut node = start_with_backlog(ShardOptions::default());
    set_config(&mut node, "max.compaction.lag.ms", Duration::from_secs(100));
    advance(&mut node, 30);
    assert_eq!(offsets(&mut node), [2, 5]);

    let mut node = start_with_backlog(ShardOptions::default());
    let retention_bytes = Some(Some(10 * LARGE as u64));
    configure(&mut node, ConfigPatch { retention_bytes, ..ConfigPatch::default() });
    put_all(&mut node, "ccc", LARGE);
    advance(&mut node, 30);
    assert_eq!(offsets(&mut node), [2, 5, 8]);
}
