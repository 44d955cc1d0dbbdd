//! `replicated` durability, which acknowledges before the sync: leader election after crashes, and
//! ISR changes.

use std::time::Duration;

use sprawl_core::cluster::metadata::{Change, IsrMember, IsrState};
use sprawl_core::cluster::topic::{ConfigPatch, Durability};
use sprawl_core::ids::EntryIndex;

use crate::harness::cluster::replicas::ReplicaCluster;

/// Creates three replicas with `replicated` durability, and a message that all have received and
/// none has synced. Returns the cluster and the leader.
fn received_and_not_synced() -> (ReplicaCluster, usize) {
    let mut cluster = ReplicaCluster::with_durability(3, 3, Durability::Replicated);
    cluster.heal(Duration::from_secs(1));
    let leader = cluster.position(cluster.partition().leader);
    let index = cluster.publish(leader).expect("node is leader");
    (0..2).for_each(|_| (0..cluster.packets.len()).for_each(|_| cluster.deliver(0, false)));
    let process = cluster.nodes[leader].process.as_ref().expect("node is running");
    assert_eq!((process.replication.received_by_all(), process.replication.commit().0), (index, 1));
    (cluster, leader)
}

#[test]
fn message_received_by_all_survives_crash_of_all_but_one() {
    let (mut cluster, leader) = received_and_not_synced();
    let second = (leader + 1) % 3;
    cluster.crash(leader, 0);
    cluster.crash(second, 0);
    cluster.restart(leader);
    cluster.restart(second);
    cluster.advance(Duration::from_secs(3));
    let third = cluster.nodes[(leader + 2) % 3].disk;
    assert_eq!((cluster.partition().leader, cluster.partition().trusted), (third, 0));
    assert!(cluster.env.checker.committed() > 2, "one message and two Start records");
    assert_eq!(cluster.partition().in_sync.len(), 3);
}

#[test]
fn longest_log_is_elected_after_all_crashed_and_all_reported() {
    let (mut cluster, leader) = received_and_not_synced();
    cluster.crash(leader, usize::MAX);
    cluster.restart(leader);
    for at in [1, 2].map(|next| (leader + next) % 3) {
        cluster.crash(at, 0);
        cluster.restart(at);
    }
    assert!(cluster.partition().is_forsaken());
    cluster.crash(leader, 0);
    cluster.advance(Duration::from_secs(3));
    let partition = cluster.partition();
    assert!(cluster.view.is_leaderless(&partition) && partition.trusted == 0, "{partition:?}");
    cluster.restart(leader);
    cluster.advance(Duration::from_secs(3));
    let partition = cluster.partition();
    assert_eq!((partition.led_by(), partition.trusted), (Some(cluster.nodes[leader].disk), 1));
    assert_eq!((partition.in_sync.len(), partition.frozen), (3, false));
    assert_eq!(cluster.env.checker.committed(), 3, "one message and two Start records");
}

#[test]
fn cleanly_stopped_members_stay_electable() {
    let (mut cluster, leader) = received_and_not_synced();
    (0..3).for_each(|at| cluster.stop(at));
    (0..3).for_each(|at| cluster.restart(at));
    let partition = cluster.partition();
    assert!(partition.in_sync.iter().all(IsrMember::is_electable), "{partition:?}");
    cluster.advance(Duration::from_secs(2));
    assert_eq!(cluster.partition().led_by(), Some(cluster.nodes[leader].disk));
}

#[test]
fn early_ack_waits_for_a_replica_that_is_joining_the_isr() {
    let mut cluster = ReplicaCluster::with_durability(3, 3, Durability::Replicated);
    cluster.heal(Duration::from_secs(1));
    let [first, second, third] = cluster.partition().replicas[..] else {
        panic!("expected 3 replicas")
    };
    let leader = cluster.position(first);
    let index = cluster.publish(leader).expect("node is leader");
    cluster.packets.retain(|packet| packet.to == second);
    (0..2).for_each(|_| (0..cluster.packets.len()).for_each(|_| cluster.deliver(0, false)));
    cluster.reassign(cluster.position(third), 0);
    cluster.update_view(leader);
    let received = |cluster: &ReplicaCluster| {
        cluster.nodes[leader].process.as_ref().map(|process| process.replication.received_by_all())
    };
    assert_eq!(
        received(&cluster),
        Some(EntryIndex(index.0 - 1)),
        "the third replica is joining the ISR"
    );
    assert_eq!(cluster.env.proposals.len(), 1, "{:?}", cluster.env.proposals);
    cluster.advance(Duration::from_secs(3));
    assert!(cluster.partition().member(third).is_some());
    assert!(received(&cluster) >= Some(index));
}

#[test]
fn unclean_election_picks_longest_log_when_crashes_are_noticed_late() {
    let (mut cluster, leader) = received_and_not_synced();
    let [second, third] = [1, 2].map(|next| (leader + next) % 3);
    cluster.crash(second, usize::MAX);
    cluster.crash(leader, 0);
    cluster.crash(third, 0);
    // The node registers before the failure of the other two is detected.
    cluster.restart(second);
    let disk = cluster.nodes[second].disk;
    let state = cluster.partition().member(disk).map(|member| member.state);
    assert_eq!(
        state,
        Some(IsrState::Unsure),
        "no other member has confirmed that it can take over"
    );
    cluster.restart(leader);
    cluster.restart(third);
    assert!(cluster.partition().is_forsaken());
    cluster.advance(Duration::from_secs(3));
    let partition = cluster.partition();
    assert_eq!((partition.led_by(), partition.trusted), (Some(disk), 1));
    assert_eq!((partition.in_sync.len(), partition.frozen), (3, false));
    assert_eq!(cluster.env.checker.committed(), 3, "one message and two Start records");
}

#[test]
fn early_acks_are_honored_after_switching_to_fsync() {
    let (mut cluster, leader) = received_and_not_synced();
    let patch = ConfigPatch { durability: Some(Durability::Fsync), ..ConfigPatch::default() };
    let name = cluster.partition().topic;
    cluster.commit(&Change::ConfigureTopic { name, patch, reset: false });
    for at in [0, 1].map(|next| (leader + next) % 3) {
        cluster.crash(at, 0);
        cluster.restart(at);
    }
    cluster.advance(Duration::from_secs(3));
    let third = cluster.nodes[(leader + 2) % 3].disk;
    assert_eq!((cluster.partition().leader, cluster.partition().trusted), (third, 0));
}
