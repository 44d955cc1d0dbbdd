//! Requests that are pending or arrive while the leader of their partition changes.

use std::time::Duration;

use sprawl_core::broker::request::{Request, Response, Settlement};
use sprawl_core::cluster::metadata::{Change, PartitionChange, REPLICATION_LEVEL};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::error::Refused;
use sprawl_core::ids::{Boot, Epoch, shard_of};
use sprawl_core::time::WallTime;

use super::{FORWARD_TIMEOUT, pull, pulled, settle, subscribe};
use crate::harness::cluster::brokers::{BrokerCluster, Link, name};
use crate::harness::{SHARDS, published, subscription};

/// The leader changes while messages are waiting for their commit on the old leader.
#[test]
fn pending_publishes_are_resolved_by_the_next_leader() {
    for replicated in [true, false] {
        let mut nodes = BrokerCluster::new(3);
        nodes.commit(Change::Raise { level: REPLICATION_LEVEL });
        nodes.commit(Change::create_topic(name("t"), TopicConfig::default()));
        let before = nodes.first_partition("t");
        let [first, next, _] = before.replicas[..] else { panic!("expected 3 replicas") };
        let stored = nodes.publish(first.0, "t", "a");
        assert_eq!(published(nodes.env.responses.get(&stored)), Some((0, false)));
        nodes.env.partitioned = true;
        let pending = ["b", "c"].map(|id| nodes.publish(first.0, "t", id));
        if replicated {
            nodes.replicate_once();
        }
        let partition = before.id;
        let leader = Some(next);
        let [filled, removed, lost, placed, dropped] = [const { Vec::new() }; 5];
        let change = PartitionChange {
            partition,
            epoch: Epoch(1),
            version: 1,
            leader,
            filled,
            removed,
            lost,
            placed,
            dropped,
        };
        nodes.commit(Change::ChangePartitions { changes: vec![change] });
        assert_eq!(nodes.first_partition("t").led_by(), Some(next));
        assert!(pending.iter().all(|id| !nodes.env.responses.contains_key(id)));
        nodes.env.partitioned = false;
        nodes.advance(Duration::from_secs(1));
        for (offset, id) in (1..).zip(pending) {
            let response = nodes.env.responses.get(&id);
            match replicated {
                true => assert_eq!(published(response), Some((offset, false))),
                // The new leader wrote another entry at or before this index.
                false => assert!(matches!(response, Some(Response::Refused(Refused::NotReady)))),
            }
        }
        let again = nodes.publish(first.0, "t", "b");
        assert_eq!(published(nodes.env.responses.get(&again)), Some((1, replicated)));
    }
}

#[test]
fn request_to_failed_leader_is_resent_to_new_leader_immediately() {
    let mut nodes = BrokerCluster::new(3);
    nodes.commit(Change::Raise { level: REPLICATION_LEVEL });
    nodes.commit(Change::create_topic(name("t"), TopicConfig::default()));
    let before = nodes.first_partition("t");
    let [first, next, via] = before.replicas[..] else { panic!("expected 3 replicas") };
    nodes.set_link(first.0, Link::Blackhole);
    let pending = nodes.publish(via.0, "t", "a");
    nodes.advance(Duration::from_secs(1));
    assert!(!nodes.env.responses.contains_key(&pending));
    let partition = before.id;
    let leader = Some(next);
    let removed = vec![first];
    let [filled, lost, placed, dropped] = [const { Vec::new() }; 4];
    let change = PartitionChange {
        partition,
        epoch: Epoch(1),
        version: 1,
        leader,
        filled,
        removed,
        lost,
        placed,
        dropped,
    };
    let failed = vec![(first, Boot(1))];
    nodes.commit(Change::Fail { nodes: failed, at: WallTime(9), changes: vec![change] });
    nodes.advance(Duration::from_millis(1));
    assert_eq!(published(nodes.env.responses.get(&pending)), Some((0, false)));
}

/// The new leader has the ack's log entry, but has not applied it yet.
#[test]
fn new_leader_rejects_settlements_until_it_is_ready() {
    let mut nodes = BrokerCluster::new(3);
    nodes.commit(Change::Raise { level: REPLICATION_LEVEL });
    nodes.commit(Change::create_topic(name("t"), TopicConfig::default()));
    subscribe(&mut nodes, &["t"]);
    nodes.advance(Duration::from_secs(1));
    let before = nodes.first_partition("t");
    let [first, next, via] = before.replicas[..] else { panic!("expected 3 replicas") };
    nodes.publish(first.0, "t", "a");
    let id = pull(&mut nodes, first.0, Duration::ZERO);
    let tokens: Vec<_> = pulled(&mut nodes, id).into_iter().map(|one| one.token).collect();
    assert_eq!(settle(&mut nodes, first.0, tokens.clone(), Settlement::Ack), (1, 0));
    nodes.advance(Duration::from_secs(1));
    nodes.env.partitioned = true;
    let partition = before.id;
    let leader = Some(next);
    let [filled, removed, lost, placed, dropped] = [const { Vec::new() }; 5];
    let change = PartitionChange {
        partition,
        epoch: Epoch(1),
        version: 1,
        leader,
        filled,
        removed,
        lost,
        placed,
        dropped,
    };
    nodes.commit(Change::ChangePartitions { changes: vec![change] });
    let request =
        Request::Settle { subscription: subscription(), tokens, settlement: Settlement::Ack };
    let here = nodes.send(next.0, request.clone());
    assert!(matches!(nodes.env.responses[&here], Response::Refused(Refused::NotReady)));
    let there = nodes.send(via.0, request);
    assert!(!nodes.env.responses.contains_key(&there), "{:?}", nodes.env.responses[&there]);
    nodes.env.partitioned = false;
    nodes.advance(Duration::from_secs(1));
    let response = &nodes.env.responses[&there];
    assert!(matches!(response, Response::Settled { count: 1, .. }), "{response:?}");
}

/// The old leader takes one token of an ack, but its response is lost. The retry finds that a
/// sibling shard now leads that partition, and is not ready. The other token is never delivered.
#[test]
fn ack_in_doubt_stays_unknown_if_a_sibling_shard_rejects_its_retry() {
    let mut nodes = BrokerCluster::new(3);
    nodes.commit(Change::Raise { level: REPLICATION_LEVEL });
    let topics = ["t", "u", "v", "w", "x", "y", "z", "a", "b", "c", "d", "e"];
    for topic in topics {
        nodes.commit(Change::create_topic(name(topic), TopicConfig::default()));
    }
    subscribe(&mut nodes, &topics);
    nodes.advance(Duration::from_secs(1));
    let moving = nodes.first_partition("t");
    let old = moving.led_by().expect("a leader");
    let is_elsewhere = |topic: &&str| {
        let other = nodes.first_partition(topic);
        other.led_by() != Some(old) && shard_of(other.id, SHARDS) != shard_of(moving.id, SHARDS)
    };
    let other = topics.into_iter().find(is_elsewhere).expect("a topic on another node and shard");
    let unreachable = nodes.first_partition(other).led_by().expect("a leader");
    let next = *moving
        .replicas
        .iter()
        .find(|one| ![old, unreachable].contains(one))
        .expect("a third replica");
    // The first token decides which shard takes the request.
    let mut tokens = Vec::new();
    for topic in [other, "t"] {
        nodes.publish(next.0, topic, "a");
        let id = pull(&mut nodes, next.0, Duration::ZERO);
        tokens.push(pulled(&mut nodes, id)[0].token);
    }
    nodes.set_link(unreachable.0, Link::Down);
    nodes.set_link(old.0, Link::ResponseLost);
    let request =
        Request::Settle { subscription: subscription(), tokens, settlement: Settlement::Ack };
    let ack = nodes.send(next.0, request);
    nodes.advance(Duration::from_secs(1));

    nodes.env.partitioned = true;
    let [filled, removed, lost, placed, dropped] = [const { Vec::new() }; 5];
    let change = PartitionChange {
        partition: moving.id,
        epoch: Epoch(1),
        version: 1,
        leader: Some(next),
        filled,
        removed,
        lost,
        placed,
        dropped,
    };
    nodes.commit(Change::ChangePartitions { changes: vec![change] });
    nodes.advance(FORWARD_TIMEOUT);
    let response = nodes.env.responses.get(&ack);
    assert!(matches!(response, Some(Response::Unknown)), "{response:?}");
}
