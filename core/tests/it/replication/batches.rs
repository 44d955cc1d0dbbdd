//! Atomic batches under replication: no log and no commit index ends inside a batch (rule A1).
//!
//! The batches have an entry for each message, as in old logs and at feature level 10.

use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::{Config, FileFailurePersistence};
use sprawl_core::broker::log::{Message, Record, WriterSequence};
use sprawl_core::broker::replication::message::{APPEND_BYTES_MAX, ReplicaMessage};
use sprawl_core::cluster::topic::Durability;
use sprawl_core::time::WallTime;

use super::{REGRESSIONS, steps};
use crate::harness::cluster::replicas::{PARTITION, ReplicaCluster, ReplicaNode};
use crate::is_long_tier;

/// The messages of a large batch, which fills three `Append` messages.
const LARGE: (u32, usize) = (12, APPEND_BYTES_MAX.normal() / 4);

fn open(bytes: &Bytes) -> Record {
    Record::open(PARTITION, bytes.clone()).expect("record verifies")
}

impl ReplicaCluster {
    /// Appends `count` messages of `bytes` bytes each, if the node believes that it leads.
    fn append_batch(&mut self, at: usize, (count, bytes): (u32, usize)) {
        self.act(at, |replication, ctx| {
            if !replication.leads() {
                return;
            }
            let message = Message { payload: Some(vec![7; bytes].into()), ..Default::default() };
            let id = format!("w{count}").parse().expect("valid name");
            let writer = WriterSequence { id, epoch: ctx.replica.last().0, sequence: 0 };
            let messages = vec![message; count as usize];
            let records = ctx.replica.append_unpacked(messages, Some(writer), WallTime(0));
            replication.appended(records, ctx);
        });
    }

    /// The number of messages on each node's disk.
    fn stored_messages(&self) -> Vec<u32> {
        let count = |node: &ReplicaNode| {
            node.storage.log.values().map(|one| u32::from(open(one).header().is_message)).sum()
        };
        self.nodes.iter().map(count).collect()
    }

    fn all_end_at_batch_boundaries(&self) -> bool {
        self.nodes.iter().all(|node| {
            let log = &node.storage.log;
            let commit = node.process.as_ref().and_then(|one| log.get(&one.replica.commit().0));
            !log.values().next_back().into_iter().chain(commit).any(|one| open(one).is_continued())
        })
    }
}

/// Starts three replicas, and returns them with the position of the leader.
fn three_replicas() -> (ReplicaCluster, usize) {
    let mut cluster = ReplicaCluster::new(3, 3);
    cluster.advance(Duration::from_secs(1));
    let leader = cluster.position(cluster.partition().leader);
    (cluster, leader)
}

#[test]
fn large_batch_is_whole_or_absent_after_a_failover_at_any_point() {
    let mut outcomes = Vec::new();
    for (delivered, leader_synced) in (0..=6).flat_map(|count| [(count, 0), (count, 1)]) {
        let (mut cluster, leader) = three_replicas();
        cluster.append_batch(leader, LARGE);
        for _ in 0..cluster.packets.len().min(delivered) {
            cluster.deliver(0, false);
        }
        cluster.packets.clear();
        cluster.crash(leader, leader_synced);
        cluster.advance(Duration::from_secs(3));
        assert_ne!(cluster.position(cluster.partition().leader), leader);
        cluster.heal(Duration::from_secs(3));
        let stored = cluster.stored_messages();
        assert!(stored == [0; 3] || stored == [LARGE.0; 3], "{delivered} delivered: {stored:?}");
        outcomes.push(stored[0]);
    }
    assert!(outcomes.contains(&0) && outcomes.contains(&LARGE.0), "{outcomes:?}");
}

#[test]
fn follower_skips_a_batch_that_arrives_incomplete() {
    let damages: [fn(&mut Vec<Bytes>); 3] = [
        |records| drop(records.pop()),
        |records| drop(records.remove(2)),
        |records| records[2] = records[2].slice(1..),
    ];
    for damage in damages {
        let (mut cluster, leader) = three_replicas();
        cluster.append_batch(leader, (5, 10));
        for packet in &mut cluster.packets {
            if let ReplicaMessage::Append { records, .. } = &mut packet.message {
                damage(records);
            }
        }
        (0..2).for_each(|_| cluster.flush());
        assert_eq!(cluster.stored_messages().iter().sum::<u32>(), 5, "only the leader has it");
        cluster.advance(Duration::from_secs(1));
        assert_eq!(cluster.stored_messages(), [5; 3], "the leader sends it again");
    }
}

proptest! {
    #![proptest_config(Config {
        failure_persistence: Some(Box::new(FileFailurePersistence::Direct(REGRESSIONS))),
        cases: if is_long_tier() { 1_000 } else { 100 },
        ..Config::default()
    })]

    #[test]
    fn logs_end_at_batch_boundaries_under_faults(
        newest_first_bytes in prop::sample::select(vec![0, u64::MAX]),
        steps in steps(),
    ) {
        let mut cluster = ReplicaCluster::with_options(4, 3, Durability::Fsync, newest_first_bytes);
        for (kind, a, b) in steps {
            match kind {
                54..62 => cluster.append_batch(usize::from(a) % 4, (1 + u32::from(b) % 6, 10)),
                _ => cluster.step((kind, a, b)),
            }
            prop_assert_eq!(cluster.check(), Ok(()));
            prop_assert!(cluster.all_end_at_batch_boundaries());
        }
        cluster.heal(Duration::from_secs(8));
        cluster.expect_progress()?;
    }
}
