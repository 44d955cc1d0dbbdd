//! Behaviour that adapts to reads: local retention, cache priority and read-ahead.

use std::time::Duration;

use sprawl_core::broker::event::{ShardEffect, ShardInput};
use sprawl_core::broker::log::{PublishOptions, PublishRequest};
use sprawl_core::broker::request::{FetchFrom, Request, Response};
use sprawl_core::broker::status::{AdaptiveCounters, PartitionStatus};
use sprawl_core::broker::{AdaptiveOptions, ArchiveOptions, ShardOptions};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::topic::{ConfigPatch, Tier};
use sprawl_core::ids::*;
use sprawl_core::state_machine::DiskSpace;

use crate::harness::{Disk, Node, SHARDS, plain_message, topic};

/// The configured local retention, in seconds.
const KEEP: u64 = 400;
const MESSAGES: u64 = 100;

fn archiving(keep: u64) -> ShardOptions {
    let archive = ArchiveOptions {
        segment_bytes: 4_000,
        segment_age: Duration::from_secs(10),
        keep: Duration::from_secs(keep),
        ..ArchiveOptions::default()
    };
    let archive = Some(archive);
    ShardOptions { archive, adaptive: AdaptiveOptions::ALL, ..ShardOptions::default() }
}

fn publish(node: &mut Node, topic: &TopicName, ids: std::ops::Range<u64>) {
    for id in ids {
        let message = plain_message(&format!("id-{id}"));
        let topic = topic.clone();
        node.request(Request::Publish(PublishRequest {
            source: Source(1),
            topic,
            message,
            options: PublishOptions::default(),
        }));
        node.sync();
    }
}

fn filled(options: ShardOptions) -> Node {
    let mut node = Node::start_with(Disk::default(), options);
    publish(&mut node, &topic(), 0..MESSAGES);
    node
}

fn advance(node: &mut Node, seconds: u64) {
    for _ in 0..seconds {
        node.advance(Duration::from_secs(1));
        node.sync();
    }
}

/// Fetches ten messages, and returns their offsets.
fn page(node: &mut Node, from: u64) -> Vec<u64> {
    let topic = topic();
    let from = FetchFrom::offset(Offset(from));
    let id = node.request(Request::Fetch {
        topic,
        partition: 0,
        from,
        count_max: 10,
        wait: Duration::ZERO,
    });
    let Some(Response::Fetched { records, .. }) = node.responses.remove(&id) else {
        panic!("the fetch is not answered")
    };
    records.iter().map(|record| record.header().offset.0).collect()
}

fn status(node: &Node, topic: &TopicName) -> PartitionStatus {
    let mut all = node.shards.iter().flat_map(|shard| shard.status().partitions);
    all.find(|one| one.topic == *topic).expect("topic exists")
}

fn on_disk(node: &Node) -> u64 {
    status(node, &topic()).disk.messages
}

fn count(node: &Node, counter: fn(AdaptiveCounters) -> u64) -> u64 {
    node.shards.iter().map(|shard| counter(shard.status().adaptive)).sum()
}

/// Reads the oldest messages every ten seconds.
fn keep_reading(node: &mut Node, seconds: u64) {
    for _ in 0..seconds / 10 {
        page(node, 0);
        advance(node, 10);
    }
}

#[test]
fn old_messages_that_are_read_stay_on_disk_for_twice_the_retention() {
    let mut node = filled(archiving(KEEP));
    keep_reading(&mut node, 2 * KEEP - 10);
    assert_eq!(on_disk(&node), MESSAGES);
    keep_reading(&mut node, 30);
    assert_eq!(on_disk(&node), 0);
    assert!(count(&node, |all| all.late_evictions) > 0);
}

#[test]
fn full_disk_evicts_a_hot_partition() {
    let mut node = filled(archiving(KEEP));
    keep_reading(&mut node, KEEP + 50);
    assert_eq!(on_disk(&node), MESSAGES);
    (0..SHARDS).for_each(|at| node.shard(ShardId(at), ShardInput::DiskSpace(DiskSpace::Full)));
    keep_reading(&mut node, 10);
    assert_eq!(on_disk(&node), 0);
}

#[test]
fn unread_partition_is_evicted_early_unless_it_is_pinned_or_read() {
    let left_after = |prepare: fn(&mut Node)| {
        let mut node = filled(archiving(KEEP));
        advance(&mut node, KEEP + 20);
        publish(&mut node, &topic(), MESSAGES..2 * MESSAGES);
        prepare(&mut node);
        advance(&mut node, KEEP / 4 - 10);
        assert_eq!(on_disk(&node), MESSAGES);
        advance(&mut node, 30);
        (on_disk(&node), count(&node, |all| all.early_evictions) > 0)
    };
    assert_eq!(left_after(|_| {}), (0, true));
    assert_eq!(left_after(|node| drop(page(node, MESSAGES))), (MESSAGES, false));
    let pin = |node: &mut Node| {
        let patch = ConfigPatch { pinned: Some(Some(Tier::Disk)), ..ConfigPatch::default() };
        node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: false });
        node.sync();
    };
    assert_eq!(left_after(pin), (MESSAGES, false));
}

#[test]
fn full_cache_keeps_the_partition_that_is_read() {
    let cached = |adaptive| {
        let options = ShardOptions { cache_bytes: 20_000, adaptive, ..ShardOptions::default() };
        let mut node = Node::start_with(Disk::default(), options);
        publish(&mut node, &topic(), 0..5);
        page(&mut node, 0);
        for name in ["a", "b", "c", "d"] {
            publish(&mut node, &name.parse().expect("valid name"), 0..200);
        }
        assert!(node.shards.iter().all(|shard| shard.status().cached_bytes <= 20_000));
        status(&node, &topic()).memory.messages
    };
    assert_eq!((cached(AdaptiveOptions::default()), cached(AdaptiveOptions::ALL)), (0, 5));
}

/// Restarts a node, so that its cache is empty.
fn restarted(mut node: Node, options: ShardOptions) -> Node {
    advance(&mut node, 200);
    let mut node = node.crash_with(options);
    advance(&mut node, 1);
    node
}

#[test]
fn sequential_fetches_are_served_ahead_from_disk_and_object_store() {
    for (keep, local) in [(KEEP, MESSAGES), (0, 0)] {
        let options = ShardOptions { checkpoint_entries: 1, ..archiving(keep) };
        let mut node = restarted(filled(options), options);
        assert_eq!(on_disk(&node), local);
        let read: Vec<u64> = (0..2).flat_map(|at| page(&mut node, 10 * at)).collect();
        assert_eq!(read, (0..20).collect::<Vec<_>>());
        // The third page needs no further read.
        node.defer_if =
            Some(|effect| matches!(effect, ShardEffect::Read { .. } | ShardEffect::Recall { .. }));
        assert_eq!(page(&mut node, 20), (20..30).collect::<Vec<_>>());
        assert_eq!(count(&node, |all| all.read_ahead_hits), 1);
    }
}

#[test]
fn sequential_pulls_are_served_ahead_and_random_fetches_are_not() {
    let options = ShardOptions { checkpoint_entries: 1, ..archiving(KEEP) };
    let mut node = restarted(filled(options), options);
    [75, 5, 45].into_iter().for_each(|from| drop(page(&mut node, from)));
    assert_eq!(count(&node, |all| all.read_aheads), 0);
    node.subscribe();
    node.sync();
    let pulled: Vec<u64> = (0..10).flat_map(|_| node.pull()).map(|(offset, ..)| offset).collect();
    assert_eq!(pulled, (0..MESSAGES).collect::<Vec<_>>());
    assert!(count(&node, |all| all.read_ahead_hits) >= 7);
}
