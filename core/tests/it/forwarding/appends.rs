//! Atomic appends through other nodes, across a failover, and at an isolated leader.

use std::time::Duration;

use sprawl_core::broker::command::AppendBatch;
use sprawl_core::cluster::metadata::{Change, PartitionChange};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::error::{AppendError, Refused};
use sprawl_core::ids::DiskId;
use sprawl_core::level::GROUPS_LEVEL;

use crate::appends::{by, outcome_of, request};
use crate::harness::cluster::brokers::BrokerCluster;
use crate::harness::topic;

/// Creates a topic on three nodes, and returns its replicas with the leader first.
fn replicated() -> (BrokerCluster, [DiskId; 3]) {
    let mut nodes = BrokerCluster::new(3);
    nodes.commit(Change::Raise { level: GROUPS_LEVEL });
    nodes.commit(Change::create_topic(topic(), TopicConfig::default()));
    let replicas =
        nodes.first_partition(topic().as_str()).replicas[..].try_into().expect("3 replicas");
    (nodes, replicas)
}

fn append(
    nodes: &mut BrokerCluster,
    via: DiskId,
    batch: AppendBatch,
) -> Result<(u64, bool), Refused> {
    let id = nodes.send(via.0, request(batch));
    nodes.advance(Duration::from_secs(4));
    outcome_of(nodes.env.responses.remove(&id).expect("a response"))
}

#[test]
fn forwarded_batch_is_stored_once_across_a_failover() {
    for is_replicated in [false, true] {
        let (mut nodes, [first, next, via]) = replicated();
        nodes.env.partitioned = true;
        let pending = nodes.send(via.0, request(by("w", 0, 0, 3)));
        if is_replicated {
            nodes.replicate_once();
        }
        nodes.drop_replication();
        let before = nodes.first_partition(topic().as_str());
        let change = PartitionChange {
            partition: before.id,
            epoch: before.epoch,
            version: before.version,
            leader: Some(next),
            filled: Vec::new(),
            removed: Vec::new(),
            lost: Vec::new(),
            placed: Vec::new(),
            dropped: Vec::new(),
        };
        nodes.commit(Change::ChangePartitions { changes: vec![change] });
        nodes.env.partitioned = false;
        nodes.advance(Duration::from_secs(2));
        let outcome = outcome_of(nodes.env.responses.remove(&pending).expect("a response"));
        assert_eq!(outcome.map(|(offset, _)| offset), Ok(0));
        assert_eq!(append(&mut nodes, first, by("w", 0, 0, 3)), Ok((0, true)));
        assert_eq!(append(&mut nodes, via, by("w", 0, 3, 1)), Ok((3, false)));
    }
}

#[test]
fn only_a_confirmed_leader_reports_a_gap() {
    let (mut nodes, [leader, via, _]) = replicated();
    assert_eq!(append(&mut nodes, via, by("w", 0, 0, 1)), Ok((0, false)));
    let gap = Refused::Append(AppendError::OutOfSequence { sequence: 2, next: 1 });
    assert_eq!(append(&mut nodes, via, by("w", 0, 2, 1)), Err(gap));
    nodes.env.partitioned = true;
    for id in ["w", "unknown"] {
        assert_eq!(append(&mut nodes, leader, by(id, 0, 2, 1)), Err(Refused::NotReady), "{id}");
    }
}
