//! Retention by size around delayed messages and consumers' records, and the dedup window of an
//! idle or purged partition.

use std::time::Duration;

use sprawl_core::broker::ShardOptions;
use sprawl_core::broker::command::{AppendBatch, CursorAction};
use sprawl_core::broker::event::ShardEffect;
use sprawl_core::broker::log::{
    AppendOptions, CARRIED_BYTES_MAX, CommitStamp, CommittedOffset, DUE_KEPT, Message,
    PublishOptions, Record,
};
use sprawl_core::broker::request::{Request, Response, Routed};
use sprawl_core::broker::status::PartitionStatus;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::ids::{EntryIndex, Epoch, NUMBER_MAX, Offset, PartitionId, Source};
use sprawl_core::level::SETTINGS_LEVEL;

use crate::appends::append;
use crate::cursors::cursor_request;
use crate::harness::{Disk, Node, published, subscription, topic};
use crate::lanes::generated;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);
const MIB: usize = 1 << 20;

/// Starts a node whose topic retains 1 MiB.
fn node_with_size_limit(options: ShardOptions) -> Node {
    let mut node = Node::start_with(Disk::default(), options);
    for _ in 0..60 {
        advance(&mut node, SECOND);
    }
    assert!(node.view.level >= SETTINGS_LEVEL, "the controller raises the feature level");
    let patch = ConfigPatch { retention_bytes: Some(Some(MIB as u64)), ..ConfigPatch::default() };
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: true });
    node.sync();
    node
}

fn uncached() -> ShardOptions {
    ShardOptions { cache_bytes: 0, ..ShardOptions::default() }
}

fn publish(node: &mut Node, id: &str, bytes: usize, delay: Duration) {
    let message = Message::published(id.parse().expect("a valid id"), vec![7; bytes]);
    let options = PublishOptions { delay, ..PublishOptions::default() };
    node.publish_message(message, options);
    node.sync();
}

/// Publishes delayed messages at offsets 0 and 2, and 1 MiB at offsets 1, 3 and 4.
fn fill(node: &mut Node) {
    publish(node, "soon", 10, HOUR);
    publish(node, "a", MIB, Duration::ZERO);
    publish(node, "late", 20, 2 * HOUR);
    publish(node, "b", MIB, Duration::ZERO);
    publish(node, "c", MIB, Duration::ZERO);
}

fn advance(node: &mut Node, duration: Duration) {
    node.advance(duration);
    node.sync();
}

fn status(node: &Node) -> PartitionStatus {
    let mut all = node.shards.iter().flat_map(|shard| shard.status().partitions);
    all.find(|partition| partition.topic == topic()).expect("topic has a partition")
}

/// Pulls and acknowledges; returns the offsets.
fn consume(node: &mut Node) -> Vec<u64> {
    let (offsets, tokens) = node.pull().into_iter().map(|(at, _, token)| (at, token)).unzip();
    let settlement = sprawl_core::broker::request::Settlement::Ack;
    node.request(Request::Settle { subscription: subscription(), tokens, settlement });
    advance(node, SECOND);
    offsets
}

fn purge(node: &mut Node, below: u64) {
    let id = node.request(Request::Trim {
        topic: topic(),
        partition: 0,
        of: None,
        below: Offset(below),
    });
    node.sync();
    assert!(matches!(node.responses[&id], Response::Trimmed { .. }));
}

#[test]
fn delayed_messages_are_delivered_after_the_log_around_them_is_trimmed() {
    for (options, restarts) in [(ShardOptions::default(), false), (uncached(), true)] {
        let mut node = node_with_size_limit(options);
        node.subscribe();
        fill(&mut node);
        advance(&mut node, 2 * SECOND);
        if restarts {
            node = node.crash();
        }
        assert_eq!((status(&node).start, status(&node).delayed), (Offset(4), 2));
        assert_eq!(node.read_all(), ["c"]);
        assert_eq!(consume(&mut node), [4]);
        assert_eq!(status(&node).backlogs[0].pending, 2);
        advance(&mut node, HOUR);
        assert_eq!(consume(&mut node), [0]);
        advance(&mut node, HOUR);
        assert_eq!(consume(&mut node), [2]);
        assert_eq!(status(&node).backlogs[0].pending, 0);
    }
}

#[test]
fn delayed_messages_of_packs_are_carried_from_the_disk_and_from_the_cache() {
    for (options, restarts) in [(uncached(), true), (ShardOptions::default(), false)] {
        let mut node = node_with_size_limit(options);
        node.subscribe();
        let delayed = |(serial, delay)| {
            let mut request = generated(serial, None);
            request.options.delay = delay;
            request
        };
        let batch = (0..).zip([HOUR, HOUR, 2 * HOUR, 2 * HOUR]).map(delayed).collect();
        node.request(Request::PublishBatch(batch, Routed::default()));
        node.sync();
        assert_eq!(offsets_on_disk(&node), [0, 2], "each delay has one pack");
        ["a", "b", "c"].iter().for_each(|id| publish(&mut node, id, MIB, Duration::ZERO));
        advance(&mut node, 2 * SECOND);
        if restarts {
            node = node.crash();
        }

        let PartitionStatus { start, delayed, .. } = status(&node);
        assert_eq!((start, delayed), (Offset(6), 4), "a cache of {} bytes", options.cache_bytes);
        assert_eq!(consume(&mut node), [6]);
        advance(&mut node, HOUR);
        assert_eq!(consume(&mut node), [0, 1]);
        advance(&mut node, HOUR);
        assert_eq!(consume(&mut node), [2, 3]);
    }
}

#[test]
fn delayed_messages_of_an_append_are_carried_whole() {
    let mut node = node_with_size_limit(uncached());
    node.subscribe();
    let key = Some(vec![0xff].into());
    let headers = vec![("null".to_owned(), None)];
    let tombstone = Message { key, headers, ..Message::default() };
    let messages = vec![tombstone, Message { payload: Some("value".into()), ..Message::default() }];
    let options = vec![AppendOptions { delay: HOUR, ..AppendOptions::default() }; 2];
    let batch = AppendBatch { options, ..AppendBatch::new(Source(1), messages.clone()) };
    assert_eq!(append(&mut node, batch), Ok((0, false)));
    ["a", "b", "c"].iter().for_each(|id| publish(&mut node, id, MIB, Duration::ZERO));
    advance(&mut node, 2 * SECOND);
    let mut node = node.crash();

    let PartitionStatus { start, delayed, .. } = status(&node);
    assert_eq!((start, delayed), (Offset(4), 2));
    assert_eq!(consume(&mut node), [4]);
    advance(&mut node, HOUR);
    let id = node.request(Request::pull(subscription(), 10, Duration::ZERO));
    node.sync();
    let Some(Response::Pulled(delivered)) = node.responses.remove(&id) else {
        panic!("the pull should succeed");
    };
    let stored = delivered.iter().filter_map(|one| one.record.message().expect("a valid entry"));
    assert_eq!(stored.collect::<Vec<_>>(), messages);
}

#[test]
fn later_subscription_receives_carried_messages_until_they_expire() {
    let mut node = node_with_size_limit(uncached());
    fill(&mut node);
    advance(&mut node, 2 * SECOND);
    node.subscribe();
    node.sync();
    assert_eq!(status(&node).backlogs[0].pending, 3);
    advance(&mut node, HOUR + DUE_KEPT);
    assert_eq!(consume(&mut node), [4]);
    advance(&mut node, HOUR - DUE_KEPT);
    assert_eq!(consume(&mut node), [2]);
}

#[test]
fn purge_removes_carried_messages_below_its_offset() {
    let mut node = node_with_size_limit(uncached());
    node.subscribe();
    fill(&mut node);
    advance(&mut node, 2 * SECOND);
    purge(&mut node, 1);
    assert_eq!(consume(&mut node), [4]);
    advance(&mut node, HOUR);
    assert_eq!(consume(&mut node), [0_u64; 0]);
    advance(&mut node, HOUR);
    assert_eq!(consume(&mut node), [2]);
}

#[test]
fn message_purged_while_being_read_is_not_carried() {
    let mut node = node_with_size_limit(uncached());
    node.subscribe();
    fill(&mut node);
    node.defer_if = Some(|effect| matches!(effect, ShardEffect::Read { .. }));
    advance(&mut node, 2 * SECOND);
    assert_eq!(node.deferred.len(), 1);
    node.request(Request::Trim { topic: topic(), partition: 0, of: None, below: Offset(1) });
    node.perform_deferred();
    node.sync();
    assert_eq!((status(&node).start, status(&node).delayed), (Offset(4), 1));
    assert_eq!(status(&node).backlogs[0].pending, 2);
}

#[test]
fn oversized_delayed_message_blocks_retention_and_is_counted() {
    let mut node = node_with_size_limit(ShardOptions::default());
    publish(&mut node, "first", MIB, Duration::ZERO);
    publish(&mut node, "huge", CARRIED_BYTES_MAX.normal(), HOUR);
    publish(&mut node, "last", MIB, Duration::ZERO);
    advance(&mut node, 2 * SECOND);
    advance(&mut node, 2 * SECOND);
    assert_eq!(status(&node).start, Offset(1));
    let blocked = node.shards.iter().map(|shard| shard.status().counters.retention_blocked);
    assert!(blocked.sum::<u64>() > 0);
}

#[test]
fn idle_partition_expires_dedup_ids_after_two_minutes() {
    let mut node = Node::start(Disk::default());
    publish(&mut node, "a", 1, Duration::ZERO);
    advance(&mut node, 119 * SECOND);
    assert_eq!(status(&node).window_ids, 1);
    advance(&mut node, 2 * SECOND);
    let idle = status(&node);
    assert_eq!(idle.window_ids, 0);
    advance(&mut node, HOUR);
    assert_eq!(status(&node).commit, idle.commit, "expiry writes only one entry");
}

#[test]
fn large_state_is_checkpointed_less_often() {
    let mut node =
        node_with_size_limit(ShardOptions { checkpoint_entries: 2, ..ShardOptions::default() });
    publish(&mut node, "delayed", MIB, HOUR);
    publish(&mut node, "a", MIB, Duration::ZERO);
    advance(&mut node, 2 * SECOND);
    let stored = node.disk.checkpoints.clone();
    assert!(stored.values().any(|state| state.len() > MIB));
    (0..20).for_each(|number| publish(&mut node, &format!("m{number}"), 1, Duration::ZERO));
    assert!(node.disk.checkpoints == stored);
    publish(&mut node, "b", MIB, Duration::ZERO);
    assert!(node.disk.checkpoints != stored);
}

#[test]
fn dedup_ids_survive_a_purge_and_a_restart_without_their_payloads() {
    let mut node = node_with_size_limit(ShardOptions::default());
    let ids = ["a", "b", "c", "d", "kept"];
    ids[..4].iter().for_each(|id| publish(&mut node, id, MIB, Duration::ZERO));
    publish(&mut node, "kept", 1, Duration::ZERO);
    purge(&mut node, 4);
    advance(&mut node, SECOND);
    let id = status(&node).partition;
    assert_eq!(node.disk.messages(id, EntryIndex(NUMBER_MAX)).count(), 1);
    assert!(node.disk.checkpoints[&id].len() < 4_096);
    // The harness would still offer the deleted entries to the recovery.
    let deleted = node.disk.log_starts[&id].0 as usize - 1;
    node.disk.logs.get_mut(&id).expect("a log")[..deleted].fill(bytes::Bytes::new());

    let mut node = node.crash();
    let retry = |node: &mut Node, id| {
        let request = node.publish(id);
        node.sync();
        published(node.responses.get(&request)).expect("the publish succeeds")
    };
    assert_eq!(ids.map(|id| retry(&mut node, id)), [0, 1, 2, 3, 4].map(|offset| (offset, true)));
    advance(&mut node, 121 * SECOND);
    assert_eq!(retry(&mut node, "a"), (5, false), "saved ids expire like the others");
}

#[test]
fn records_of_consumers_do_not_count_against_the_size_limit() {
    let options = ShardOptions { checkpoint_entries: 50, ..ShardOptions::default() };
    let mut node = node_with_size_limit(options);
    node.subscribe();
    publish(&mut node, "unread", MIB / 2, Duration::ZERO);
    let created = node.view.subscriptions[&subscription()].created;
    for number in 1..=600 {
        let stamp = CommitStamp { coordinator: PartitionId(9), epoch: Epoch(1), number };
        let metadata = format!("{number:4000}");
        let commit = CommittedOffset { offset: Offset(0), metadata, leader_epoch: None };
        let action = CursorAction::RecordOffset(stamp, Some(commit));
        node.request(cursor_request(topic(), created, action));
        advance(&mut node, SECOND / 10);
    }
    let log = &node.disk.logs[&status(&node).partition];
    assert!(log.iter().map(|entry| entry.len()).sum::<usize>() > 2 * MIB);
    let mut node = node.crash();
    publish(&mut node, "small", 1, Duration::ZERO);
    advance(&mut node, 2 * SECOND);
    assert_eq!(node.read_all(), ["unread", "small"]);
    ["a", "b"].iter().for_each(|id| publish(&mut node, id, MIB, Duration::ZERO));
    advance(&mut node, 2 * SECOND);
    assert_eq!(node.read_all(), ["b"], "messages still count");
}

/// Publishes 100 bytes at each interval, and returns the bytes of checkpoints per message.
fn trickle(node: &mut Node, messages: usize, interval: Duration) -> usize {
    let partition = status(node).partition;
    let mut bytes = 0;
    for _ in 0..messages {
        let before = node.disk.checkpoints.get(&partition).cloned();
        let id = node.disk.wall.to_string();
        publish(node, &id, 100, Duration::ZERO);
        advance(node, interval);
        if let Some(checkpoint) = node.disk.checkpoints.get(&partition)
            && before.as_ref() != Some(checkpoint)
        {
            bytes += checkpoint.len();
        }
    }
    bytes / messages
}

fn configure(node: &mut Node, patch: ConfigPatch) {
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: true });
    node.sync();
}

#[test]
fn slow_topic_is_trimmed_by_age_without_a_checkpoint_per_message() {
    let retain = |age| ConfigPatch { retention: Some(Some(age)), ..ConfigPatch::default() };
    // At the longer interval, the dedup window expires between two messages.
    for interval in [10 * SECOND, 600 * SECOND] {
        let mut node = Node::start_with(Disk::default(), ShardOptions::default());
        configure(&mut node, retain(500 * interval));
        trickle(&mut node, 510, interval);
        let bytes = trickle(&mut node, 200, interval);
        assert!(bytes < 1_000, "{bytes} bytes of checkpoints per message");
        let messages = status(&node).messages();
        assert!((500..=526).contains(&messages), "{messages} messages are retained");

        configure(&mut node, retain(400 * interval));
        advance(&mut node, SECOND);
        // A block of the time index covers up to a twentieth of its age.
        let messages = status(&node).messages();
        assert!((399..=420).contains(&messages), "a new retention time applies at once");
    }
}

#[test]
fn checkpoint_of_a_slow_topic_stays_small() {
    let options = ShardOptions { checkpoint_entries: 100, ..ShardOptions::default() };
    let mut node = Node::start_with(Disk::default(), options);
    configure(&mut node, ConfigPatch::default());
    trickle(&mut node, 1_000, 10 * SECOND);
    let node = node.crash();
    assert_eq!(status(&node).messages(), 1_000);
    let bytes = node.disk.checkpoints[&status(&node).partition].len();
    assert!(bytes < 7_000, "the checkpoint has {bytes} bytes");
}

#[test]
fn slow_topic_is_trimmed_by_size_without_a_checkpoint_per_message() {
    let mut node = Node::start_with(Disk::default(), ShardOptions::default());
    let retention_bytes = Some(Some(80_000));
    configure(&mut node, ConfigPatch { retention_bytes, ..ConfigPatch::default() });
    trickle(&mut node, 700, 10 * SECOND);
    let start = status(&node).start;
    let bytes = trickle(&mut node, 200, 10 * SECOND);
    assert!(bytes < 1_000, "{bytes} bytes of checkpoints per message");
    assert!(status(&node).start.0 >= start.0 + 100, "retention keeps up");
}

/// The offsets of the messages whose entries have not been deleted from the disk.
fn offsets_on_disk(node: &Node) -> Vec<u64> {
    let id = status(node).partition;
    let start = node.disk.log_starts.get(&id).map_or(0, |start| start.0 as usize - 1);
    let entries = node.disk.logs[&id][start..].iter();
    let records = entries.map(|entry| Record::open(id, entry.clone()).expect("an intact entry"));
    records.filter(|record| record.count() > 0).map(|record| record.header().offset.0).collect()
}

#[test]
fn purged_messages_leave_the_disk_even_if_the_leader_restarts() {
    for (below, restarts) in [(5, false), (5, true), (3, false), (3, true)] {
        let mut node = node_with_size_limit(uncached());
        for id in ["a", "b", "c", "d", "e"] {
            publish(&mut node, id, 10, Duration::ZERO);
        }
        node.request(Request::Trim {
            topic: topic(),
            partition: 0,
            of: None,
            below: Offset(below),
        });
        node.sync();
        publish(&mut node, "later", 10, Duration::ZERO);
        if restarts {
            node = node.crash_with(uncached());
        }
        for _ in 0..30 {
            advance(&mut node, 10 * SECOND);
        }
        assert_eq!(offsets_on_disk(&node), (below..6).collect::<Vec<u64>>());
        assert_eq!(node.crash().read_all().len() as u64, 6 - below);
    }
}

#[test]
fn topic_that_is_purged_right_after_its_publishes_keeps_nothing_on_disk() {
    let mut node = node_with_size_limit(ShardOptions::default());
    publish(&mut node, "a", 10, Duration::ZERO);
    node.request(Request::Trim { topic: topic(), partition: 0, of: None, below: Offset(1) });
    for _ in 0..30 {
        advance(&mut node, 10 * SECOND);
    }
    assert_eq!(offsets_on_disk(&node), Vec::<u64>::new());
}
