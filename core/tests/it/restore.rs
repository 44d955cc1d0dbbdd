//! A restored topic is its own: it copies the objects of its source (rule O6a), and its retention
//! counts from the restore (rule O16).

use std::time::Duration;

use sprawl_core::broker::command::Command;
use sprawl_core::broker::event::{ArchiveWork, ShardEffect};
use sprawl_core::broker::log::{MarkerKind, TransactionMarker};
use sprawl_core::broker::replication::RestorePoint;
use sprawl_core::broker::request::Request;
use sprawl_core::cluster::remote::{Origin, RemotePartition};
use sprawl_core::cluster::topic::RETENTION_DEFAULT;
use sprawl_core::ids::{ClusterId, KafkaProducer, Offset, PartitionId};
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;

use crate::compaction::command;
use crate::harness::{Disk, Node, topic};
use crate::tiering::{
    advance, offsets_below, only_objects, options, publish, read_from, restore, status,
};

/// Enough messages for more segments than one operation copies.
const MESSAGES: u32 = 400;

/// Returns the object store of a lost cluster, on the disk of a new one, and the lost cluster's id.
fn lost_cluster() -> (Disk, ClusterId) {
    let mut node = Node::start_with(Disk::default(), options());
    publish(&mut node, 0..MESSAGES);
    advance(&mut node, 200);
    let source = node.disk.cluster;
    (only_objects(node.disk), source)
}

/// Restores the topic and holds back its first copy until `perform_deferred`.
fn restored_in_place() -> (Node, ClusterId) {
    let (disk, source) = lost_cluster();
    let mut node = Node::start_with(disk, options());
    node.defer_if = Some(|effect| {
        matches!(effect, ShardEffect::Archive { work: ArchiveWork::Copy { .. }, .. })
    });
    restore(&mut node, source);
    advance(&mut node, 10);
    assert_eq!(objects_of(&node, node.disk.cluster), 0);
    (node, source)
}

fn objects_of(node: &Node, cluster: ClusterId) -> usize {
    node.disk.objects.keys().filter(|name| name.starts_with(&cluster.to_string())).count()
}

fn delete_archive(node: &mut Node, cluster: ClusterId) {
    let prefix = cluster.to_string();
    node.disk.objects.retain(|name, _| !name.starts_with(&prefix));
    node.disk.remote_checkpoints.retain(|name, _| !name.starts_with(&prefix));
}

/// Reads the checkpoint that the node's own cluster has uploaded.
fn own_restore_point(node: &Node) -> RestorePoint {
    let home = RemotePartition { cluster: node.disk.cluster, partition: status(node).partition };
    let mut checkpoints = node.disk.remote_checkpoints.iter();
    let found = checkpoints.find_map(|(name, state)| Some((Origin::named(home, name)?, state)));
    let (origin, state) = found.expect("the cluster has uploaded a checkpoint");
    RestorePoint::read(origin, state).expect("the checkpoint is valid")
}

#[test]
fn restored_topic_outlives_the_archive_of_its_source() {
    let (disk, source) = lost_cluster();
    let mut node = Node::start_with(disk, options());
    let segments = restore(&mut node, source).segments.len();
    advance(&mut node, 30);
    assert_eq!(objects_of(&node, source), segments, "the source keeps its objects");
    delete_archive(&mut node, source);
    assert_eq!(read_from(&mut node, Offset(0)), offsets_below(MESSAGES.into()));

    let second = node.disk.cluster;
    let mut node = Node::start_with(only_objects(node.disk), options());
    restore(&mut node, second);
    assert_eq!(read_from(&mut node, Offset(0)), offsets_below(MESSAGES.into()));
}

#[test]
fn restore_is_copied_despite_a_crash_at_any_step() {
    for steps in 0..25 {
        let (mut node, source) = restored_in_place();
        let segments = objects_of(&node, source);
        node.perform_deferred();
        for _ in 0..steps {
            node.advance(Duration::from_millis(500));
            node.sync_one();
        }
        let mut node = Node::start_with(node.disk, options());
        advance(&mut node, 200);
        delete_archive(&mut node, source);
        assert_eq!(read_from(&mut node, Offset(0)), offsets_below(MESSAGES.into()), "{steps}");
        assert_eq!(objects_of(&node, node.disk.cluster), segments, "no orphan after {steps} steps");
    }
}

#[test]
fn purge_during_the_copy_deletes_no_copy_that_is_in_use() {
    for steps in 0..12 {
        let (mut node, source) = restored_in_place();
        node.perform_deferred();
        for _ in 0..steps {
            node.advance(Duration::from_millis(500));
            node.sync_one();
        }
        node.request(Request::Trim { topic: topic(), partition: 0, of: None, below: Offset(300) });
        advance(&mut node, 300);
        delete_archive(&mut node, source);
        assert_eq!(read_from(&mut node, Offset(300)), offsets_below(MESSAGES.into())[300..]);
    }
}

#[test]
fn missing_object_of_the_source_is_reported_and_holds_up_no_upload() {
    let (mut node, source) = restored_in_place();
    let (name, records) = node.disk.objects.pop_first().expect("the source has objects");
    node.perform_deferred();
    publish(&mut node, MESSAGES..MESSAGES + 10);
    advance(&mut node, 200);
    assert_eq!(status(&node).archive.problem.as_deref(), Some("there is no such object"));
    let point = own_restore_point(&node);
    assert_eq!(point.end, Offset(u64::from(MESSAGES) + 10));
    assert_eq!(point.segments.iter().filter(|(home, _)| home.cluster == source).count(), 1);

    node.disk.objects.insert(name, records);
    advance(&mut node, 100);
    assert_eq!(status(&node).archive.problem, None);
    assert!(own_restore_point(&node).segments.iter().all(|(home, _)| home.cluster != source));
}

#[test]
fn retention_counts_from_the_restore() {
    let (mut disk, source) = lost_cluster();
    disk.wall += 3 * RETENTION_DEFAULT.as_millis() as u64;
    let mut node = Node::start_with(disk, options());
    node.hold_level(SAFE_DEFAULTS_LEVEL);
    restore(&mut node, source);
    let mut node = node.crash_with(options());
    advance(&mut node, 10);
    node.advance(RETENTION_DEFAULT - Duration::from_secs(100));
    advance(&mut node, 10);
    assert_eq!(read_from(&mut node, Offset(0)), offsets_below(MESSAGES.into()));
    advance(&mut node, 100);
    assert_eq!(status(&node).start, Offset(MESSAGES.into()));
}

#[test]
fn outcome_of_a_transaction_is_uploaded_without_a_new_segment() {
    let mut node = Node::start_with(Disk::default(), options());
    node.hold_level(SAFE_DEFAULTS_LEVEL);
    publish(&mut node, 0..1);
    let producer = KafkaProducer { id: 7, epoch: 0 };
    let marker = |kind| TransactionMarker { producer, number: 1, kind };
    node.request(command(
        topic(),
        Command::Marker { marker: marker(MarkerKind::Begin), peer: None },
    ));
    advance(&mut node, 200);
    let open = own_restore_point(&node);

    let commit = Command::Marker { marker: marker(MarkerKind::Commit), peer: Some(PartitionId(9)) };
    node.request(command(topic(), commit));
    advance(&mut node, 5);
    let committed = own_restore_point(&node);
    assert_eq!(committed.origin.index, status(&node).commit);
    assert!(committed.origin.index > open.origin.index);
    assert_eq!(committed.segments, open.segments);
}
