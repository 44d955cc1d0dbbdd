//! Replication with read errors and corrupt log entries.

use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::replication::message::ReplicaMessage;
use sprawl_core::cluster::metadata::{Change, IsrMember, PartitionChange};
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::EntryIndex;

use super::cluster::{Cluster, PARTITION};

#[test]
fn transient_read_error_is_retried() {
    let mut cluster = Cluster::new(3, 3);
    cluster.run_for(Duration::from_secs(1));
    let leader = cluster.position(cluster.partition().leader);
    let follower = (leader + 1) % 3;
    assert!((0..5).all(|_| cluster.publish(leader).is_some()));
    cluster.crash(follower, 0);
    cluster.run_for(Duration::from_secs(5));
    // The restart empties the leader's cache.
    cluster.crash(leader, usize::MAX);
    [leader, follower].into_iter().for_each(|at| cluster.restart(at));
    cluster.failing_reads = 3;
    cluster.run_for(Duration::from_secs(5));
    assert_eq!((cluster.failing_reads, cluster.corrupt.len()), (0, 0), "no corruption is reported");
    assert!(cluster.partition().in_sync.iter().all(IsrMember::is_electable));
}

#[test]
fn corrupt_replica_is_repaired_by_the_next_leader() {
    let mut cluster = Cluster::new(3, 3);
    cluster.run_for(Duration::from_secs(1));
    let before = cluster.partition();
    let leader = cluster.position(before.leader);
    assert!((0..5).all(|_| cluster.publish(leader).is_some()));
    cluster.run_for(Duration::from_secs(1));
    cluster.nodes[leader].storage.log.insert(3, Bytes::from_static(b"rot"));
    let damage = ReadFailure { partition: PARTITION, index: EntryIndex(3), reason: "rot".into() };
    cluster.act(leader, |replication, ctx| replication.finds_damage(damage, ctx));
    assert_eq!(
        std::mem::take(&mut cluster.corrupt),
        [before.leader],
        "the corrupt leader is reported"
    );
    assert!(cluster.publish(leader).is_some(), "it keeps leading until it is replaced");
    let next = before.members().find(|disk| *disk != before.leader);
    let removed = vec![before.leader];
    let rulings = vec![PartitionChange { leader: next, removed, ..cluster.empty_change() }];
    cluster.commit(&Change::Rule { rulings });
    cluster.run_for(Duration::from_secs(5));
    assert_eq!(cluster.partition().member(before.leader), Some(IsrMember::whole(before.leader)));
    let next = cluster.position(next.expect("3 replicas"));
    assert_eq!(cluster.nodes[leader].storage.log, cluster.nodes[next].storage.log);
}

#[test]
fn corrupt_log_serves_entries_after_the_corruption() {
    let mut cluster = Cluster::new(3, 3);
    cluster.run_for(Duration::from_secs(1));
    let [holder, requester, _] = cluster.partition().replicas[..] else {
        panic!("expected 3 replicas")
    };
    let leader = cluster.position(cluster.partition().leader);
    assert!((0..5).all(|_| cluster.publish(leader).is_some()));
    cluster.run_for(Duration::from_secs(1));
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
    let mut cluster = Cluster::new(3, 3);
    cluster.run_for(Duration::from_secs(1));
    let leader = cluster.position(cluster.partition().leader);
    let follower = (leader + 1) % 3;
    cluster.crash(follower, 0);
    assert!((0..5).all(|_| cluster.publish(leader).is_some()));
    cluster.run_for(Duration::from_secs(5));
    // The restarts empty all caches.
    (0..3).for_each(|at| cluster.restart(at));
    let leader = cluster.partition().leader;
    let at = cluster.position(leader);
    cluster.nodes[at].storage.log.remove(&4);
    for _ in 0..4 {
        (0..3).for_each(|at| cluster.update_view(at));
        cluster.flush();
    }
    assert_eq!(cluster.corrupt.first(), Some(&leader), "the corrupt leader is reported");
}
