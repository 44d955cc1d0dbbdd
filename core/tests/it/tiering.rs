//! Tiered storage: old messages move from disk to the object store, transparently to readers. Also
//! covers compaction and restoring a topic from the object store.

use std::time::Duration;

use sprawl_core::broker::event::{ArchiveWork, ShardEffect, ShardInput};
use sprawl_core::broker::log::{PublishOptions, PublishRequest};
use sprawl_core::broker::replication::RestorePoint;
use sprawl_core::broker::request::{FetchFrom, Request, Response, Settlement};
use sprawl_core::broker::status::PartitionStatus;
use sprawl_core::broker::{ArchiveOptions, ShardOptions};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{RestoredSubscription, RestoredTopic};
use sprawl_core::cluster::remote::{Origin, RemotePartition};
use sprawl_core::cluster::subscription::{Delivery, DeliveryPatch, StartFrom};
use sprawl_core::cluster::topic::{ConfigPatch, Tier, TopicConfig};
use sprawl_core::error::ReadFailure;
use sprawl_core::health::ConcernKind;
use sprawl_core::ids::*;
use sprawl_core::level::{AGEING_LEVEL, SAFE_DEFAULTS_LEVEL};
use sprawl_core::time::WallTime;

use crate::harness::{Disk, Node, plain_message, published, subscription, topic};

pub(crate) fn options() -> ShardOptions {
    let archive = ArchiveOptions {
        segment_bytes: 2_000,
        segment_age: Duration::from_secs(60),
        keep: Duration::from_secs(10),
        linger: Duration::from_secs(100),
        rate: None,
    };
    // Disable the cache, so that reads go to the disk or the object store.
    ShardOptions { cache_bytes: 0, archive: Some(archive), ..ShardOptions::default() }
}

pub(crate) fn publish(node: &mut Node, ids: std::ops::Range<u32>) {
    for id in ids {
        node.publish(&format!("id-{id}"));
        node.sync();
        node.advance(Duration::from_millis(100));
    }
}

pub(crate) fn advance(node: &mut Node, seconds: u64) {
    for _ in 0..seconds {
        node.advance(Duration::from_secs(1));
        node.sync();
    }
}

/// Fetches from `from` to the end of the log, and returns the offsets.
pub(crate) fn read_from(node: &mut Node, mut from: Offset) -> Vec<Offset> {
    let mut found = Vec::new();
    loop {
        let Some(Response::Fetched { records, next, end, .. }) = node.fetch(from) else {
            panic!("no messages from {from}")
        };
        found.extend(records.iter().map(|record| record.header().offset));
        from = next;
        if next >= end {
            return found;
        }
    }
}

pub(crate) fn status(node: &Node) -> PartitionStatus {
    let mut all = node.shards.iter().flat_map(|shard| shard.status().partitions);
    all.find(|one| one.topic == topic()).expect("topic exists")
}

pub(crate) fn offsets_below(count: u64) -> Vec<Offset> {
    (0..count).map(Offset).collect()
}

#[test]
fn archived_messages_are_evicted_from_disk_and_stay_readable() {
    let mut node = Node::start_with(Disk::default(), options());
    publish(&mut node, 0..200);
    // Wait past the dedup window, whose entries must stay in the local log for recovery.
    advance(&mut node, 200);
    let PartitionStatus { partition, disk, archive, .. } = status(&node);
    assert_eq!((archive.held.messages, archive.problem), (200, None));
    assert!(disk.messages < 20 && node.disk.objects.len() > 5, "{disk:?}");
    assert!(node.disk.log_starts[&partition] > EntryIndex(150), "disk space is reclaimed");
    let objects = node.disk.objects.len();
    let log = node.disk.logs[&partition].len();
    advance(&mut node, 300);
    let after = (node.disk.objects.len(), node.disk.logs[&partition].len());
    assert_eq!(after, (objects, log), "archive control records do not trigger uploads");
    assert_eq!(read_from(&mut node, Offset(0)), offsets_below(200));
    assert_eq!(read_from(&mut node, Offset(77)), offsets_below(200)[77..]);
    publish(&mut node, 200..230);
    assert_eq!(read_from(&mut node, Offset(0)), offsets_below(230));
    // Fetch by time. The first messages were published 100 ms apart, starting at about 1,000 s.
    let from = FetchFrom::Time(WallTime(1_005_000));
    let topic = topic();
    let id = node.request(Request::Fetch {
        topic,
        partition: 0,
        from,
        count_max: 5,
        wait: Duration::ZERO,
    });
    let Some(Response::Fetched { records, .. }) = node.responses.remove(&id) else {
        panic!("no messages")
    };
    assert!(records[0].header().time >= WallTime(1_005_000));
    assert!(records[0].header().time < WallTime(1_005_200), "{:?}", records[0].header());
}

#[test]
fn old_entries_are_evicted_from_cache_despite_free_space() {
    let cache_age = Some(Duration::from_secs(10));
    let options = ShardOptions { cache_age, ..ShardOptions::default() };
    let mut node = Node::start_with(Disk::default(), options);
    publish(&mut node, 0..50);
    assert_eq!(status(&node).memory.messages, 50);
    advance(&mut node, 11);
    publish(&mut node, 50..51);
    assert_eq!((status(&node).memory.messages, status(&node).disk.messages), (1, 51));
    assert_eq!(read_from(&mut node, Offset(0)), offsets_below(51));
}

#[test]
fn object_store_outage_loses_nothing_and_uploads_catch_up() {
    let disk = Disk { store_is_down: true, ..Disk::default() };
    let mut node = Node::start_with(disk, options());
    publish(&mut node, 0..100);
    advance(&mut node, 200);
    let PartitionStatus { disk, archive, .. } = status(&node);
    assert_eq!((archive.held.messages, disk.messages), (0, 100));
    assert_eq!(archive.problem.as_deref(), Some("it is away"));
    node.disk.store_is_down = false;
    advance(&mut node, 200);
    assert_eq!(status(&node).archive.held.messages, 100);
    assert_eq!(read_from(&mut node, Offset(0)), offsets_below(100));
}

#[test]
fn silent_object_store_does_not_hold_up_reads_from_the_disk() {
    let mut node = Node::start_with(Disk::default(), options());
    publish(&mut node, 0..10);
    advance(&mut node, 200);
    publish(&mut node, 10..12);
    node.defer_if = Some(|effect| matches!(effect, ShardEffect::Recall { .. }));
    let refusal = (0..1_000).find_map(|_| node.fetch(Offset(0)));
    assert!(format!("{refusal:?}").contains("reads from the object store"), "{refusal:?}");
    assert_eq!(read_from(&mut node, Offset(10)), offsets_from(10, 12));
    node.perform_deferred();
    assert_eq!(read_from(&mut node, Offset(0)), offsets_below(12));
}

#[test]
fn leader_crash_during_upload_loses_nothing_and_leaves_no_orphans() {
    for crash_after in 0..12 {
        let mut node = Node::start_with(Disk::default(), options());
        publish(&mut node, 0..60);
        // An upload in progress at the crash is in the object store, but not recorded in the log.
        for _ in 0..crash_after {
            node.advance(Duration::from_secs(1));
            node.sync_one();
        }
        let mut node = Node::start_with(node.disk, options());
        publish(&mut node, 60..120);
        advance(&mut node, 150);
        let archived = status(&node).archive.held.messages;
        assert_eq!(
            (archived, read_from(&mut node, Offset(0))),
            (120, offsets_below(120)),
            "{crash_after}"
        );
        let indexes = |records: &Vec<_>| records.len();
        let entries: usize = node.disk.objects.values().map(indexes).sum();
        let log = node.disk.logs.values().map(Vec::len).max().unwrap_or_default();
        assert!(
            entries <= log,
            "{entries} entries in objects but {log} in the log: orphaned objects remain"
        );
    }
}

#[test]
fn segment_trimmed_during_upload_is_retired_immediately() {
    let mut node = Node::start_with(Disk::default(), options());
    publish(&mut node, 0..100);
    for below in (1..100).step_by(3) {
        let topic = topic();
        let below = Offset(below);
        node.request(Request::Trim { topic, partition: 0, of: None, below });
        // The trim is not synced yet when the next segment is uploaded.
        node.advance(Duration::from_secs(1));
        node.advance(Duration::from_secs(1));
        node.sync();
        let PartitionStatus { start, end, archive, .. } = status(&node);
        assert!(archive.held.messages <= end.0 - start.0, "{:?}", archive.held);
    }
}

#[test]
fn entries_trimmed_before_upload_are_not_reported_as_corrupt() {
    let mut node = Node::start_with(Disk::default(), options());
    node.defer_if =
        Some(|effect| matches!(effect, ShardEffect::Archive { work: ArchiveWork::Put { .. }, .. }));
    publish(&mut node, 0..300);
    let topic = topic();
    node.request(Request::Trim { topic, partition: 0, of: None, below: Offset(250) });
    // Wait until the ids leave the dedup window and the entries are deleted from disk.
    advance(&mut node, 200);
    assert!(!node.deferred.is_empty() && !node.disk.log_starts.is_empty());
    node.perform_deferred();
    assert_eq!(status(&node).archive.problem, None);
    advance(&mut node, 100);
    let PartitionStatus { archive, start, end, .. } = status(&node);
    assert_eq!((archive.held.messages, archive.problem), (end.0 - start.0, None));
}

#[test]
fn read_of_concurrently_evicted_entries_falls_back_to_object_store() {
    let mut node = Node::start_with(Disk::default(), options());
    publish(&mut node, 0..100);
    node.defer_if =
        Some(|effect| matches!(effect, ShardEffect::Read { .. } | ShardEffect::Seek { .. }));
    let fetch = |node: &mut Node, from| {
        let topic = topic();
        node.request(Request::Fetch {
            topic,
            partition: 0,
            from,
            count_max: 5,
            wait: Duration::ZERO,
        })
    };
    let reads = [FetchFrom::offset(Offset(3)), FetchFrom::Time(WallTime(1_000_250))];
    let reads = reads.map(|from| fetch(&mut node, from));
    advance(&mut node, 200);
    assert_eq!((node.deferred.len(), status(&node).disk.messages), (2, 0));
    node.perform_deferred();
    for id in reads {
        let Some(Response::Fetched { records, .. }) = node.responses.remove(&id) else {
            panic!("no messages: {:?}", node.responses)
        };
        assert_eq!(records[0].header().offset, Offset(3));
    }
}

#[test]
fn subscription_starts_after_a_failed_time_seek() {
    let mut node = Node::start_with(Disk::default(), options());
    publish(&mut node, 0..100);
    node.defer_if = Some(|effect| matches!(effect, ShardEffect::Seek { .. }));
    let delivery = DeliveryPatch::default();
    let id = node.subscribe_to(topic().into(), StartFrom::Time(WallTime(1_005_000)), delivery);
    node.sync();
    let Some((at, ShardEffect::Seek { read, partition, .. })) = node.deferred.pop() else {
        panic!("expected a seek")
    };
    node.defer_if = None;
    let result =
        Err(ReadFailure { partition, index: EntryIndex(0), reason: "it is away".to_owned() });
    node.shard(at, ShardInput::Sought { read, result });
    advance(&mut node, 3);
    assert!(node.control_responses.contains_key(&id), "the subscription has started");
    assert!((40..60).contains(&node.pull()[0].0));
}

#[test]
fn trimmed_segments_are_deleted_after_the_linger_time() {
    let mut node = Node::start_with(Disk::default(), options());
    publish(&mut node, 0..100);
    advance(&mut node, 100);
    let before = node.disk.objects.len();
    let topic = topic();
    node.request(Request::Trim { topic, partition: 0, of: None, below: Offset(90) });
    node.sync();
    advance(&mut node, 50);
    assert_eq!(node.disk.objects.len(), before, "readers may still use the objects");
    assert_eq!(read_from(&mut node, Offset(0)), offsets_below(100)[90..]);
    advance(&mut node, 100);
    let after = node.disk.objects.len();
    assert!(after <= 2 && after < before, "{after} objects of {before}");
    assert_eq!(read_from(&mut node, Offset(0)), offsets_below(100)[90..]);
}

#[test]
fn pinned_topic_stays_in_its_tier() {
    let mut node = Node::start_with(Disk::default(), options());
    publish(&mut node, 0..100);
    let pin = |node: &mut Node, tier| {
        let patch = ConfigPatch { pinned: Some(tier), ..ConfigPatch::default() };
        let name = topic();
        node.request_control(ControlRequest::ConfigureTopic { name, patch, reset: false });
        node.sync();
        advance(node, 100);
        status(node)
    };
    let PartitionStatus { disk, archive, .. } = pin(&mut node, Some(Tier::Disk));
    assert_eq!((disk.messages, archive.held.messages), (100, 100));
    let PartitionStatus { disk, archive, .. } = pin(&mut node, Some(Tier::Cloud));
    assert_eq!((disk.messages, archive.held.messages), (0, 100));
}

#[test]
fn partial_segment_uploads_are_staggered() {
    let mut node = Node::start_with(Disk::default(), options());
    for number in 0..90 {
        let topic = format!("quiet-{number}").parse().expect("valid name");
        let message = plain_message("only");
        node.request(Request::Publish(PublishRequest {
            source: Source(1),
            topic,
            message,
            options: PublishOptions::default(),
        }));
        node.sync();
    }
    let shards = node.shards.len();
    advance(&mut node, 70);
    let uploaded = node.disk.objects.len();
    assert!(
        (1..=12 * shards).contains(&uploaded),
        "{uploaded} objects after ten seconds on {shards} shards"
    );
    advance(&mut node, 100);
    assert_eq!(node.disk.objects.len(), 90);
}

#[test]
fn small_segments_are_merged() {
    let archive =
        options().archive.map(|uploaded| ArchiveOptions { segment_bytes: 20_000, ..uploaded });
    let mut node = Node::start_with(Disk::default(), ShardOptions { archive, ..options() });
    for id in 0..40 {
        publish(&mut node, id..id + 1);
        advance(&mut node, 75);
    }
    advance(&mut node, 200);
    let PartitionStatus { archive, disk, .. } = status(&node);
    assert_eq!((archive.held.messages, disk.messages), (40, 0));
    assert!(node.disk.objects.len() <= 10, "{:?}", node.disk.objects.keys());
    assert_eq!(read_from(&mut node, Offset(0)), offsets_below(40));
}

/// Publishes one message per key and value. An empty value is a tombstone.
fn publish_values(node: &mut Node, values: &[(&str, &'static str)]) {
    for (key, value) in values {
        let mut message = plain_message(&format!("{key}-{}", node.disk.wall));
        message.key = Some((*key).to_owned().into());
        message.payload = Some((*value).into());
        let topic = topic();
        node.request(Request::Publish(PublishRequest {
            source: Source(1),
            topic,
            message,
            options: PublishOptions::default(),
        }));
        node.sync();
        node.advance(Duration::from_millis(100));
    }
}

#[test]
fn compaction_keeps_latest_value_per_key_for_readers_and_subscribers() {
    let mut node = Node::start_with(Disk::default(), options());
    node.subscribe();
    // Only then does compaction pass the subscription's cursor.
    node.shards.iter_mut().for_each(|shard| shard.set_nearly_full(true));
    publish_values(&mut node, &[("gone", "x"), ("a", "1"), ("b", "1")]);
    let patch = ConfigPatch { compaction: Some(true), ..ConfigPatch::default() };
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: false });
    for _ in 0..30 {
        publish_values(&mut node, &[("a", "2"), ("b", "2"), ("c", "2")]);
    }
    publish_values(&mut node, &[("gone", ""), ("last", "1")]);
    let end = status(&node).end;
    assert_eq!(
        read_from(&mut node, Offset(0)),
        offsets_below(end.0),
        "nothing is compacted on disk"
    );
    advance(&mut node, 300);
    let remaining = read_from(&mut node, Offset(0));
    assert_eq!(remaining, offsets_from(end.0 - 5, end.0));
    assert_eq!(read_from(&mut node, Offset(end.0 - 3)), remaining[2..]);
    let PartitionStatus { archive, disk, .. } = status(&node);
    assert_eq!((status(&node).messages(), archive.held.messages, disk.messages), (5, 5, 0));
    assert!(node.disk.objects.len() <= 3, "{:?}", node.disk.objects.keys());
    // Superseded messages are not delivered.
    let pulled: Vec<u64> = node.pull().iter().map(|(offset, ..)| *offset).collect();
    assert_eq!(pulled, remaining.iter().map(|offset| offset.0).collect::<Vec<_>>());
    let mut node = node.crash_with(options());
    assert_eq!(read_from(&mut node, Offset(0)), remaining);
    publish_values(&mut node, &[("a", "3")]);
    advance(&mut node, 300);
    let first = node.disk.cluster;
    let mut node = Node::start_with(only_objects(node.disk), options());
    assert_eq!(restore(&mut node, first).end, Offset(end.0 + 1));
    assert_eq!(read_from(&mut node, Offset(0)).last(), Some(&end));
}

#[test]
fn compacted_messages_do_not_count_toward_size_retention() {
    let mut node = Node::start_with(Disk::default(), options());
    let patch = ConfigPatch { compaction: Some(true), ..ConfigPatch::default() };
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: false });
    publish_values(&mut node, &[("seldom", "1")]);
    for _ in 0..100 {
        publish_values(&mut node, &[("often", "1")]);
        advance(&mut node, 1);
    }
    advance(&mut node, 300);
    let remaining = read_from(&mut node, Offset(0));
    assert_eq!(remaining, [0, 100].map(Offset));
    let patch = ConfigPatch { retention_bytes: Some(Some(4_000)), ..ConfigPatch::default() };
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: false });
    advance(&mut node, 60);
    assert_eq!(read_from(&mut node, Offset(0)), remaining);
}

#[test]
fn idle_topic_is_compacted_when_compaction_is_enabled() {
    let mut node = Node::start_with(Disk::default(), options());
    publish_values(&mut node, &[("a", "1"), ("a", "2"), ("a", "3")]);
    advance(&mut node, 300);
    assert_eq!(
        (read_from(&mut node, Offset(0)), status(&node).disk.messages),
        (offsets_below(3), 0)
    );
    let patch = ConfigPatch { compaction: Some(true), ..ConfigPatch::default() };
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: false });
    advance(&mut node, 60);
    assert_eq!(read_from(&mut node, Offset(0)), [Offset(2)]);
}

#[test]
fn deleted_value_of_a_quiet_table_is_removed_within_a_day() {
    let mut node = Node::start_with(Disk::default(), options());
    let patch = ConfigPatch { compaction: Some(true), ..ConfigPatch::default() };
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: false });
    for key in 0..100 {
        publish_values(&mut node, &[(&key.to_string(), "value")]);
    }
    let pass_a_day = |node: &mut Node| {
        node.advance(Duration::from_secs(86_400));
        advance(node, 200);
    };
    advance(&mut node, 200);
    pass_a_day(&mut node);

    publish_values(&mut node, &[("0", "")]);
    advance(&mut node, 200);
    assert_eq!(read_from(&mut node, Offset(0))[0], Offset(0), "one message is not worth a rewrite");
    pass_a_day(&mut node);
    assert_eq!(read_from(&mut node, Offset(0)), offsets_from(1, 101));

    let objects: Vec<String> = node.disk.objects.keys().cloned().collect();
    pass_a_day(&mut node);
    assert!(node.disk.objects.keys().eq(&objects), "an unchanged table is not rewritten");
}

#[test]
fn failed_compaction_is_retried_with_backoff() {
    let mut node = Node::start_with(Disk::default(), options());
    publish_values(&mut node, &[("a", "1"), ("a", "2"), ("a", "3")]);
    advance(&mut node, 300);
    let objects = std::mem::take(&mut node.disk.objects);
    let patch = ConfigPatch { compaction: Some(true), ..ConfigPatch::default() };
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: false });
    advance(&mut node, 600);
    assert!((5..=10).contains(&node.disk.failed_compactions), "{}", node.disk.failed_compactions);
    assert!(status(&node).archive.problem.is_some());
    node.disk.objects = objects;
    advance(&mut node, 600);
    assert_eq!(read_from(&mut node, Offset(0)), [Offset(2)]);
}

fn enable_compaction(node: &mut Node) {
    let patch = ConfigPatch { compaction: Some(true), ..ConfigPatch::default() };
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: false });
}

fn pass_hours(node: &mut Node, hours: u64) {
    node.advance(Duration::from_secs(hours * 3_600));
    advance(node, 200);
}

#[test]
fn compaction_that_is_an_hour_behind_is_reported() {
    let is_reported = |node: &Node| {
        let mut concerns = node.shards.iter().flat_map(|it| it.concerns(node.now.since_start));
        concerns.any(|it| it.kind == ConcernKind::CompactionBehind)
    };
    let mut node = Node::start_with(Disk::default(), options());
    publish_values(&mut node, &[("a", "1"), ("a", "2")]);
    advance(&mut node, 300);
    let objects = std::mem::take(&mut node.disk.objects);
    enable_compaction(&mut node);
    advance(&mut node, 60);
    assert!(!is_reported(&node));
    pass_hours(&mut node, 1);
    assert!(is_reported(&node));
    node.disk.objects = objects;
    pass_hours(&mut node, 1);
    assert!(!is_reported(&node));
    pass_hours(&mut node, 2);
    assert!(!is_reported(&node), "an idle table is not behind");
}

#[test]
fn new_leader_continues_the_wait_for_compaction() {
    let mut node = Node::start_with(Disk::default(), options());
    enable_compaction(&mut node);
    for key in 0..100 {
        publish_values(&mut node, &[(&key.to_string(), "value")]);
    }
    advance(&mut node, 200);
    pass_hours(&mut node, 24);
    publish_values(&mut node, &[("0", "")]);
    advance(&mut node, 200);
    pass_hours(&mut node, 20);

    let mut node = node.crash_with(options());
    advance(&mut node, 200);
    assert_eq!(read_from(&mut node, Offset(0))[0], Offset(0));
    pass_hours(&mut node, 4);
    assert_eq!(read_from(&mut node, Offset(0))[0], Offset(1));
}

/// Acknowledges the subscription's few messages, for which compaction would wait.
fn acknowledge_all(node: &mut Node) {
    let tokens = node.pull().into_iter().map(|(.., token)| token).collect();
    let subscription = subscription();
    node.request(Request::Settle { subscription, tokens, settlement: Settlement::Ack });
}

#[test]
fn compaction_waits_for_a_restored_subscription_however_old_its_messages() {
    let mut node = Node::start_with(Disk::default(), options());
    node.subscribe();
    publish_values(&mut node, &[("a", "1"), ("a", "2")]);
    advance(&mut node, 300);
    let source = node.disk.cluster;
    let mut disk = only_objects(node.disk);
    disk.wall += 30 * 24 * 3_600_000;
    let mut node = Node::start_with(disk, options());
    node.hold_level(SAFE_DEFAULTS_LEVEL);
    restore(&mut node, source);
    enable_compaction(&mut node);
    advance(&mut node, 300);
    assert_eq!(read_from(&mut node, Offset(0)), offsets_below(2));

    acknowledge_all(&mut node);
    advance(&mut node, 300);
    assert_eq!(read_from(&mut node, Offset(0)), [Offset(1)]);
}

#[test]
fn restored_values_are_compacted_and_the_source_keeps_its_objects() {
    let mut node = Node::start_with(Disk::default(), options());
    publish_values(&mut node, &[("gone", "1"), ("kept", "1"), ("changed", "1")]);
    advance(&mut node, 300);
    let source = node.disk.cluster;
    let objects: Vec<String> = node.disk.objects.keys().cloned().collect();
    let mut node = Node::start_with(only_objects(node.disk), options());
    restore(&mut node, source);
    publish_values(&mut node, &[("gone", ""), ("changed", "2")]);
    acknowledge_all(&mut node);
    advance(&mut node, 300);

    enable_compaction(&mut node);
    advance(&mut node, 300);
    assert_eq!(read_from(&mut node, Offset(0)), [1, 3, 4].map(Offset));
    assert!(objects.iter().all(|name| node.disk.objects.contains_key(name)));
    let mut node = node.crash_with(options());
    assert_eq!(read_from(&mut node, Offset(0)), [1, 3, 4].map(Offset));
}

#[test]
fn restored_table_keeps_its_tombstone_horizon() {
    let mut node = Node::start_with(Disk::default(), options());
    node.hold_level(AGEING_LEVEL);
    publish_values(&mut node, &[("gone", "1"), ("gone", ""), ("a", "1")]);
    enable_compaction(&mut node);
    advance(&mut node, 300);
    let source = node.disk.cluster;
    let mut node = Node::start_with(only_objects(node.disk), options());
    restore(&mut node, source);
    publish_values(&mut node, &[("a", ""), ("b", "1"), ("b", "2"), ("b", "3")]);
    acknowledge_all(&mut node);
    advance(&mut node, 300);
    assert_eq!(read_from(&mut node, Offset(0)), offsets_from(1, 7));

    enable_compaction(&mut node);
    advance(&mut node, 300);
    assert_eq!(read_from(&mut node, Offset(0)), [3, 6].map(Offset), "the new tombstone stays");
}

#[test]
fn idle_restored_table_is_compacted() {
    let mut node = Node::start_with(Disk::default(), options());
    publish_values(&mut node, &[("a", "1"), ("a", "2")]);
    advance(&mut node, 300);
    let source = node.disk.cluster;
    let mut node = Node::start_with(only_objects(node.disk), options());
    node.hold_level(AGEING_LEVEL);
    restore(&mut node, source);
    enable_compaction(&mut node);
    advance(&mut node, 360);
    assert_eq!(read_from(&mut node, Offset(0)), [Offset(1)]);
}

/// Simulates the loss of all nodes and their disks: only the object store remains.
pub(crate) fn only_objects(disk: Disk) -> Disk {
    let cluster = ClusterId(disk.cluster.0 + 1);
    let wall = disk.wall;
    Disk {
        objects: disk.objects,
        remote_checkpoints: disk.remote_checkpoints,
        cluster,
        wall,
        ..Disk::default()
    }
}

/// Restores the topic from the latest checkpoint that `cluster` uploaded for its only partition.
pub(crate) fn restore(node: &mut Node, cluster: ClusterId) -> RestorePoint {
    let mut checkpoints = node
        .disk
        .remote_checkpoints
        .iter()
        .filter(|(name, _)| name.starts_with(&cluster.to_string()));
    let (name, state) = checkpoints.next_back().expect("checkpoint exists");
    let partition = name.split('/').nth(2).and_then(|id| u64::from_str_radix(id, 16).ok());
    let home =
        RemotePartition { cluster, partition: PartitionId(partition.expect("valid partition id")) };
    let origin = Origin::named(home, name).expect("valid checkpoint name");
    let remaining = RestorePoint::read(origin, state).expect("checkpoint verifies");
    let id = subscription();
    let topics = vec![topic().into()];
    let from = StartFrom::Latest;
    let subscribers =
        vec![RestoredSubscription { id, topics, from, delivery: Delivery::default() }];
    let name = topic();
    let origins = vec![Some(origin)];
    let beyond = home.partition;
    let topic =
        RestoredTopic { name, config: TopicConfig::default(), origins, beyond, subscribers };
    node.request_control(ControlRequest::RestoreTopic(topic, Vec::new()));
    node.sync();
    advance(node, 2);
    remaining
}

#[test]
fn archived_topic_is_restored_in_another_cluster() {
    let mut node = Node::start_with(Disk::default(), options());
    node.subscribe();
    publish(&mut node, 0..100);
    for (_, _, token) in node.pull().into_iter().take(7) {
        let subscription = subscription();
        let tokens = vec![token];
        node.request(Request::Settle { subscription, tokens, settlement: Settlement::Ack });
    }
    advance(&mut node, 200);
    publish(&mut node, 100..105);
    let first = node.disk.cluster;
    let mut node = Node::start_with(only_objects(node.disk), options());
    let remaining = restore(&mut node, first);
    assert_eq!((remaining.start, remaining.end, remaining.lost), (Offset(0), Offset(100), 0));
    assert_eq!(read_from(&mut node, Offset(0)), offsets_below(100));
    assert_eq!(node.pull()[0].0, 7, "acked messages are not redelivered");
    let again = node.publish("new");
    node.sync();
    assert_eq!(published(node.responses.get(&again)), Some((100, false)));
    let mut node = node.crash_with(options());
    assert_eq!(read_from(&mut node, Offset(0)), offsets_below(101));
    // The new cluster uploads its own segments, and leaves the source's objects in place.
    publish(&mut node, 200..300);
    advance(&mut node, 200);
    let second = node.disk.cluster;
    let objects = node.disk.objects.clone();
    assert_eq!((status(&node).archive.held.messages, status(&node).disk.messages), (201, 0));
    assert_eq!(read_from(&mut node, Offset(0)), offsets_below(201));
    let mut node = Node::start_with(only_objects(node.disk), options());
    assert_eq!(restore(&mut node, second).end, Offset(201));
    assert_eq!(read_from(&mut node, Offset(50)), offsets_below(201)[50..]);
    let topic = topic();
    node.request(Request::Trim { topic, partition: 0, of: None, below: Offset(201) });
    node.sync();
    advance(&mut node, 300);
    assert!(objects.keys().all(|name| node.disk.objects.contains_key(name)));
    assert_eq!(read_from(&mut node, Offset(0)), []);
}

#[test]
fn existing_subscription_does_not_receive_restored_messages() {
    let mut node = Node::start_with(Disk::default(), options());
    publish(&mut node, 0..50);
    advance(&mut node, 100);
    let first = node.disk.cluster;
    let mut node = Node::start_with(only_objects(node.disk), options());
    let id = subscription();
    let topics = vec![">".parse().expect("valid pattern")];
    node.request_control(ControlRequest::Subscribe {
        id,
        topics,
        from: StartFrom::Latest,
        delivery: DeliveryPatch::default(),
    });
    node.sync();
    let end = restore(&mut node, first).end;
    assert!(node.pull().is_empty());
    publish(&mut node, 50..51);
    assert_eq!(node.pull()[0].0, end.0);
}

#[test]
fn restored_topic_waits_for_the_object_store() {
    let mut node = Node::start_with(Disk::default(), options());
    publish(&mut node, 0..50);
    advance(&mut node, 100);
    let first = node.disk.cluster;
    let disk = Disk { store_is_down: true, ..only_objects(node.disk) };
    let mut node = Node::start_with(disk, options());
    restore(&mut node, first);
    assert_eq!(status(&node).archive.problem.as_deref(), Some("it is away"));
    let early = node.publish("early");
    advance(&mut node, 60);
    assert_eq!(published(node.responses.get(&early)), None);
    node.disk.store_is_down = false;
    advance(&mut node, 60);
    let again = node.publish("early");
    node.sync();
    assert_eq!(published(node.responses.get(&again)), Some((50, false)));
    assert_eq!(read_from(&mut node, Offset(0)), offsets_below(51));
}

#[test]
fn restore_skips_offsets_that_were_never_archived() {
    let mut node = Node::start_with(Disk::default(), options());
    node.subscribe();
    publish(&mut node, 0..50);
    advance(&mut node, 100);
    // The archived messages are trimmed, and the rest are lost with the disk.
    publish(&mut node, 50..55);
    let all = topic();
    node.request(Request::Trim { topic: all, partition: 0, of: None, below: Offset(50) });
    for _ in 0..3 {
        node.sync();
        node.advance(Duration::from_secs(1));
    }
    let first = node.disk.cluster;
    let mut node = Node::start_with(only_objects(node.disk), options());
    let remaining = restore(&mut node, first);
    assert_eq!((remaining.start, remaining.end, remaining.lost), (Offset(55), Offset(55), 5));
    assert_eq!(node.pull(), [], "nothing is left to deliver");
    publish(&mut node, 60..63);
    let offsets: Vec<u64> = node.pull().iter().map(|(offset, ..)| *offset).collect();
    assert_eq!(
        (offsets, read_from(&mut node, Offset(0))),
        (vec![55, 56, 57], offsets_from(55, 58))
    );
}

fn offsets_from(first: u64, end: u64) -> Vec<Offset> {
    (first..end).map(Offset).collect()
}

#[test]
fn corrupt_log_is_not_overwritten_by_its_restore_point() {
    let mut node = Node::start_with(Disk::default(), options());
    publish(&mut node, 0..50);
    advance(&mut node, 100);
    let first = node.disk.cluster;
    let mut node = Node::start_with(only_objects(node.disk), options());
    restore(&mut node, first);
    publish(&mut node, 50..60);
    let partition = status(&node).partition;
    let mut disk = node.disk;
    let state = disk.checkpoints.get_mut(&partition).expect("checkpoint exists");
    let mut bytes = state.to_vec();
    bytes[3] ^= 1;
    *state = bytes.into();
    let log = disk.logs[&partition].clone();
    let mut node = Node::start_with(disk, options());
    advance(&mut node, 100);
    assert!(status(&node).damaged.is_some());
    assert_eq!(node.disk.logs[&partition], log, "the log is unchanged");
}
