//! Replication with read errors and corrupt log entries.

use std::time::Duration;

use sprawl_core::broker::replication::message::ReplicaMessage;
use sprawl_core::cluster::metadata::IsrMember;
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::EntryIndex;

use crate::harness::cluster::replicas::{PARTITION, ROT, ReplicaCluster};

#[test]
fn transient_read_error_is_retried() {
    let mut cluster = ReplicaCluster::new(3, 3);
    cluster.advance(Duration::from_secs(1));
    let leader = cluster.position(cluster.partition().leader);
    let follower = (leader + 1) % 3;
    assert!((0..5).all(|_| cluster.publish(leader).is_some()));
    cluster.crash(follower, 0);
    cluster.advance(Duration::from_secs(5));
    // The restart empties the leader's cache.
    cluster.crash(leader, usize::MAX);
    [leader, follower].into_iter().for_each(|at| cluster.restart(at));
    cluster.env.failing_reads = 3;
    cluster.advance(Duration::from_secs(5));
    assert_eq!(
        (cluster.env.failing_reads, cluster.env.corrupt.len()),
        (0, 0),
        "no corruption is reported"
    );
    assert!(cluster.partition().in_sync.iter().all(IsrMember::is_electable));
}

#[test]
fn corrupt_entries_are_repaired_in_place_from_their_only_copy() {
    let mut cluster = ReplicaCluster::new(3, 3);
    cluster.advance(Duration::from_secs(1));
    let before = cluster.partition();
    let leader = cluster.position(before.leader);
    assert!((0..5).all(|_| cluster.publish(leader).is_some()));
    cluster.advance(Duration::from_secs(1));
    let intact = cluster.nodes[leader].storage.log.clone();
    for (at, indexes) in [[3, 4], [4, 5], [3, 5]].into_iter().enumerate() {
        for index in indexes.map(EntryIndex) {
            cluster.nodes[at].storage.log.insert(index.0, ROT.into());
            let damage = ReadFailure { partition: PARTITION, index, reason: "rot".into() };
            cluster.act(at, |replication, ctx| replication.finds_damage(damage, ctx));
        }
    }
    for _ in 0..50 {
        cluster.flush();
        let is_complete = |at: usize| cluster.nodes[at].storage.log.keys().eq(intact.keys());
        assert!((0..3).all(is_complete), "a repair erases nothing");
    }
    cluster.nodes.iter().for_each(|node| assert_eq!(node.storage.log, intact));
    let next = cluster.publish(leader).expect("the leader keeps its role");
    cluster.advance(Duration::from_secs(5));
    assert_eq!((cluster.env.checker.committed(), cluster.env.corrupt.len()), (next.0, 0));
    assert_eq!(cluster.partition().version, before.version, "the leader and the ISR stay");
}

#[test]
fn corrupt_log_serves_entries_after_the_corruption() {
    let mut cluster = ReplicaCluster::new(3, 3);
    cluster.advance(Duration::from_secs(1));
    let [holder, requester, _] = cluster.partition().replicas[..] else {
        panic!("expected 3 replicas")
    };
    let leader = cluster.position(cluster.partition().leader);
    assert!((0..5).all(|_| cluster.publish(leader).is_some()));
    cluster.advance(Duration::from_secs(1));
    let at = cluster.position(holder);
    cluster.crash(at, usize::MAX);
    cluster.nodes[at].storage.log.remove(&3);
    let replica = cluster.nodes[at].storage.recover();
    assert_eq!(replica.damaged().map(|damage| damage.index), Some(EntryIndex(3)));
    cluster.start_replica(at, replica);
    let from = (requester, cluster.nodes[cluster.position(requester)].boot);
    let lacks = ReplicaMessage::Lacks { from: EntryIndex(5), bytes_max: 1 };
    cluster.act(at, |replication, ctx| replication.received(from, lacks, ctx));
    cluster.read(0);
    let sent = cluster.packets_to(requester, holder).pop().map(|packet| packet.message);
    let is_sent = matches!(&sent, Some(ReplicaMessage::Older { from: EntryIndex(5), records })
        if !records.is_empty());
    assert!(is_sent, "{sent:?}");
}

#[test]
fn missing_entry_is_corruption_not_retention() {
    let mut cluster = ReplicaCluster::new(3, 3);
    cluster.advance(Duration::from_secs(1));
    let leader = cluster.position(cluster.partition().leader);
    let follower = (leader + 1) % 3;
    cluster.crash(follower, 0);
    assert!((0..5).all(|_| cluster.publish(leader).is_some()));
    cluster.advance(Duration::from_secs(5));
    // The restarts empty all caches.
    (0..3).for_each(|at| cluster.restart(at));
    let leader = cluster.partition().leader;
    let at = cluster.position(leader);
    let missing = cluster.nodes[at].storage.log.remove(&4).expect("the leader has the entry");
    for _ in 0..20 {
        cluster.tick();
    }
    cluster.advance(Duration::from_secs(5));
    for node in &cluster.nodes {
        assert_eq!(node.storage.log.get(&4), Some(&missing), "on node {}", node.disk);
        assert_eq!(node.storage.log, cluster.nodes[at].storage.log, "on node {}", node.disk);
        assert_eq!(cluster.partition().member(node.disk), Some(IsrMember::whole(node.disk)));
    }
    assert_eq!((cluster.partition().leader, cluster.env.corrupt.len()), (leader, 0));
}
