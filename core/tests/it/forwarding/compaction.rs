//! Compaction without an object store on three replicas: failover, load and snapshot install.

use std::time::Duration;

use sprawl_core::broker::command::{Command, CompactCommand};
use sprawl_core::broker::request::{FetchFrom, Request, Response};
use sprawl_core::cluster::metadata::{Change, PartitionChange};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::*;
use sprawl_core::level::GROUPS_LEVEL;

use crate::compaction::{command, value};
use crate::harness::cluster::brokers::{BrokerCluster, name};

/// A payload size of which two fit in a block.
const LARGE: usize = 100_000;
const TOPIC: &str = "table";

/// Creates three nodes with a compacted topic, and returns its replicas, the leader first.
fn cluster() -> (BrokerCluster, Vec<DiskId>) {
    let mut nodes = BrokerCluster::new(3);
    nodes.commit(Change::Raise { level: GROUPS_LEVEL });
    let config = TopicConfig { compaction: true, ..TopicConfig::default() };
    nodes.commit(Change::create_topic(name(TOPIC), config));
    let replicas = nodes.first_partition(TOPIC).replicas;
    (nodes, replicas)
}

fn put_all(nodes: &mut BrokerCluster, via: DiskId, keys: &str) {
    for key in keys.chars() {
        let id = nodes.send(via.0, command(name(TOPIC), value(&key.to_string(), Some(LARGE))));
        assert!(matches!(nodes.env.responses.get(&id), Some(Response::Command(_))));
    }
}

fn start_compaction(nodes: &mut BrokerCluster, via: DiskId) {
    nodes.send(via.0, command(name(TOPIC), Command::Compact(CompactCommand::Start)));
}

fn offsets(nodes: &mut BrokerCluster, via: DiskId) -> Vec<u64> {
    let mut all = Vec::new();
    let mut from = FetchFrom::offset(Offset(0));
    loop {
        let fetch = Request::Fetch {
            topic: name(TOPIC),
            partition: 0,
            from,
            count_max: 9,
            wait: Duration::ZERO,
        };
        let id = nodes.send(via.0, fetch);
        let Response::Fetched { records, next, end, .. } = &nodes.env.responses[&id] else {
            panic!("expected a page, got {:?}", nodes.env.responses[&id])
        };
        all.extend(records.iter().map(|record| record.header().offset.0));
        if next >= end {
            return all;
        }
        from = FetchFrom::offset(*next);
    }
}

fn log_bytes(nodes: &BrokerCluster, disk: DiskId) -> usize {
    nodes.entries(disk, nodes.first_partition(TOPIC).id).map(|record| record.len()).sum()
}

/// Commits a change of the partition that `fill` describes.
fn rule(nodes: &mut BrokerCluster, fill: impl FnOnce(&mut PartitionChange)) {
    let before = nodes.first_partition(TOPIC);
    let mut change = PartitionChange {
        partition: before.id,
        epoch: before.epoch,
        version: before.version,
        leader: None,
        filled: Vec::new(),
        removed: Vec::new(),
        lost: Vec::new(),
        placed: Vec::new(),
        dropped: Vec::new(),
    };
    fill(&mut change);
    nodes.commit(Change::ChangePartitions { changes: vec![change] });
}

#[test]
fn new_leader_serves_the_table_wherever_a_round_was_interrupted() {
    for exchanges in 0..12 {
        let (mut nodes, replicas) = cluster();
        put_all(&mut nodes, replicas[0], "abcdefghijklmnop");
        start_compaction(&mut nodes, replicas[0]);
        put_all(&mut nodes, replicas[0], "acegik");
        nodes.env.partitioned = true;
        start_compaction(&mut nodes, replicas[0]);
        (0..exchanges).for_each(|_| nodes.replicate_step());
        nodes.drop_replication();
        nodes.env.partitioned = false;
        rule(&mut nodes, |change| change.leader = Some(replicas[1]));
        let newest: Vec<u64> = [1, 3, 5, 7, 9].into_iter().chain(11..22).collect();
        let found = offsets(&mut nodes, replicas[1]);
        assert!(newest.iter().all(|at| found.contains(at)), "after {exchanges}: {found:?}");
        // The request is forwarded to the leader.
        start_compaction(&mut nodes, replicas[2]);
        assert_eq!(offsets(&mut nodes, replicas[2]), newest, "after {exchanges}");
        for disk in replicas {
            let bytes = log_bytes(&nodes, disk);
            assert!(bytes < 17 * LARGE, "{disk} holds {bytes} bytes after {exchanges}");
        }
    }
}

#[test]
fn appends_are_accepted_while_large_blocks_wait_for_followers() {
    let (mut nodes, replicas) = cluster();
    let leader = replicas[0];
    // Three of these exceed the partition's limit of uncommitted bytes.
    for key in ["a", "a", "b", "c", "d"] {
        nodes.send(leader.0, command(name(TOPIC), value(key, Some(3 << 20))));
    }
    nodes.env.partitioned = true;
    start_compaction(&mut nodes, leader);
    let mut appends = Vec::new();
    for _ in 0..20 {
        nodes.replicate_step();
        appends.push(nodes.send(leader.0, command(name(TOPIC), value("", Some(1)))));
    }
    nodes.env.partitioned = false;
    nodes.run();
    for id in appends {
        let response = nodes.env.responses.get(&id);
        assert!(matches!(response, Some(Response::Command(_))), "{response:?}");
    }
    assert_eq!(offsets(&mut nodes, leader), (1..25).collect::<Vec<u64>>());
}

#[test]
fn new_replica_backfills_the_survivors_and_can_lead() {
    let (mut nodes, replicas) = cluster();
    let leader = replicas[0];
    let late = replicas[2];
    rule(&mut nodes, |change| (change.removed, change.dropped) = (vec![late], vec![late]));
    put_all(&mut nodes, leader, "aabbccddee");
    start_compaction(&mut nodes, leader);
    put_all(&mut nodes, leader, "a");
    assert_eq!(log_bytes(&nodes, late), 0);
    rule(&mut nodes, |change| change.placed = vec![late]);
    for _ in 0..4 {
        nodes.advance(Duration::from_millis(500));
        nodes.commit_isr_changes();
    }
    assert!(log_bytes(&nodes, late) < 7 * LARGE);
    rule(&mut nodes, |change| change.leader = Some(late));
    assert_eq!(nodes.first_partition(TOPIC).led_by(), Some(late));
    assert_eq!(offsets(&mut nodes, late), [1, 3, 5, 7, 9, 10]);
    start_compaction(&mut nodes, late);
    assert_eq!(offsets(&mut nodes, late), [3, 5, 7, 9, 10]);
}
