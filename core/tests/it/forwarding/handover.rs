//! Leadership handover: a planned move carries the delivery state to the next leader.

use std::time::Duration;

use sprawl_core::broker::request::{AckToken, Request, Response, Settlement};
use sprawl_core::cluster::metadata::*;
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::*;
use sprawl_core::level::OLDEST_LEVEL;

use super::{pull, pulled, settle, subscribe};
use crate::harness::cluster::brokers::{BrokerCluster, name};
use crate::harness::subscription;

const SECOND: Duration = Duration::from_secs(1);

/// A replicated topic with three leased messages. Returns its replicas, the leader first.
fn leased() -> (BrokerCluster, [u128; 3], Vec<AckToken>) {
    let mut nodes = BrokerCluster::new(3);
    nodes.commit(Change::Raise { level: OLDEST_LEVEL });
    nodes.commit(Change::create_topic(name("t"), TopicConfig::default()));
    subscribe(&mut nodes, &["t"]);
    nodes.advance(SECOND);
    let [first, next, other] = nodes.first_partition("t").replicas[..] else {
        panic!("expected 3 replicas")
    };
    for id in ["a", "b", "c"] {
        nodes.publish(first.0, "t", id);
    }
    let leases = take(&mut nodes, first.0);
    (nodes, [first.0, next.0, other.0], leases)
}

fn take(nodes: &mut BrokerCluster, disk: u128) -> Vec<AckToken> {
    let id = pull(nodes, disk, Duration::ZERO);
    pulled(nodes, id).into_iter().map(|one| one.token).collect()
}

pub(super) fn move_leader(nodes: &mut BrokerCluster, to: u128) {
    let Partition { id: partition, epoch, version, .. } = nodes.first_partition("t");
    let [filled, removed, lost, placed, dropped] = [const { Vec::new() }; 5];
    let leader = Some(DiskId(to));
    let change = PartitionChange {
        partition,
        epoch,
        version,
        leader,
        filled,
        removed,
        lost,
        placed,
        dropped,
    };
    nodes.commit(Change::ChangePartitions { changes: vec![change] });
}

fn start_ack(nodes: &mut BrokerCluster, disk: u128, token: AckToken) -> RequestId {
    let subscription = subscription();
    let tokens = vec![token];
    nodes.send(disk, Request::Settle { subscription, tokens, settlement: Settlement::Ack })
}

#[test]
fn next_leader_has_the_acks_and_the_leases() {
    let (mut nodes, [first, next, _], leases) = leased();
    assert_eq!(settle(&mut nodes, first, vec![leases[0]], Settlement::Ack), (1, 0));
    nodes.query_log_end(first, "t");
    assert_eq!(settle(&mut nodes, first, vec![leases[1]], Settlement::Ack), (1, 0));
    nodes.publish(first, "t", "d");
    let during = take(&mut nodes, first);
    move_leader(&mut nodes, next);

    assert_eq!(take(&mut nodes, next), []);
    assert_eq!(
        settle(&mut nodes, next, during, Settlement::Extend { by: Some(60 * SECOND) }),
        (1, 0)
    );
    nodes.advance(6 * SECOND);
    assert_eq!(take(&mut nodes, next), [AckToken { attempt: 2, ..leases[2] }]);
}

#[test]
fn ack_during_a_handover_is_not_confirmed_before_its_commit() {
    let (mut nodes, [first, next, other], leases) = leased();
    nodes.query_log_end(first, "t");
    nodes.env.partitioned = true;
    let local = start_ack(&mut nodes, first, leases[0]);
    let forwarded = start_ack(&mut nodes, other, leases[1]);
    assert!(
        !nodes.env.responses.contains_key(&local) && !nodes.env.responses.contains_key(&forwarded)
    );
    move_leader(&mut nodes, next);
    assert!(matches!(nodes.env.responses[&local], Response::Unknown));
    nodes.drop_replication();
    nodes.env.partitioned = false;
    nodes.advance(2 * SECOND);
    assert!(matches!(nodes.env.responses[&forwarded], Response::Settled { count: 1, .. }));
}

#[test]
fn handover_without_a_move_times_out() {
    let (mut nodes, [first, ..], leases) = leased();
    nodes.query_log_end(first, "t");
    nodes.env.partitioned = true;
    let ack = start_ack(&mut nodes, first, leases[0]);
    nodes.advance(3 * SECOND);
    assert!(matches!(nodes.env.responses[&ack], Response::Settled { count: 1, .. }));
    assert_eq!(settle(&mut nodes, first, vec![leases[1]], Settlement::Ack), (1, 0));
}
