//! Conditions under which slow or distant followers rejoin the ISR.

use std::time::Duration;

use sprawl_core::cluster::metadata::IsrMember;

use crate::harness::cluster::replicas::ReplicaCluster;
use crate::is_long_tier;

#[test]
fn distant_follower_rejoins_isr_under_continuous_load() {
    let mut cluster = ReplicaCluster::new(2, 2);
    cluster.heal(Duration::from_secs(1));
    let leader = cluster.partition().leader;
    let at = cluster.position(leader);
    let follower = 2 - cluster.position(leader) - 1;
    cluster.crash(follower, 0);
    cluster.declare_failed(follower, 0);
    cluster.advance(Duration::from_secs(1));
    assert_eq!(cluster.partition().in_sync, [IsrMember::whole(leader)]);
    cluster.restart(follower);
    for _ in 0..if is_long_tier() { 4_000 } else { 1_500 } {
        // The leader syncs the next message before the follower acknowledges this one.
        let packets = cluster.packets.len();
        let reads = cluster.env.reads.len();
        assert!(cluster.publish(at).is_some());
        cluster.sync(at, usize::MAX);
        (0..reads).for_each(|_| cluster.read(0));
        (0..packets).for_each(|_| cluster.deliver(0, false));
        cluster.sync(follower, usize::MAX);
        std::mem::take(&mut cluster.env.proposals).iter().for_each(|change| cluster.commit(change));
        for at in [at, follower] {
            cluster.update_view(at);
            cluster.advance_node(at, Duration::from_millis(1));
        }
        assert_eq!(cluster.check(), Ok(()));
    }
    assert_eq!(cluster.partition().in_sync.len(), 2);
}

#[test]
fn isr_rejoin_backoff_is_skipped_when_partition_is_frozen() {
    for is_needed in [false, true] {
        let mut cluster = ReplicaCluster::new(3, 3);
        cluster.heal(Duration::from_secs(1));
        let replicas = cluster.partition().replicas;
        let [at, follower, other] = [0, 1, 2].map(|one| cluster.position(replicas[one]));
        cluster.crash(follower, 0);
        assert!(cluster.publish(at).is_some());
        for _ in 0..40 {
            if cluster.partition().member(replicas[1]).is_some() {
                (0..4).for_each(|_| cluster.flush());
                (0..3).for_each(|at| cluster.advance_node(at, Duration::from_millis(50)));
                let proposed = std::mem::take(&mut cluster.env.proposals);
                proposed.iter().for_each(|change| cluster.commit(change));
                cluster.update_view(at);
            }
        }
        assert!(cluster.partition().member(replicas[1]).is_none());
        if is_needed {
            cluster.crash(other, usize::MAX);
            cluster.declare_failed(other, 0);
        }
        cluster.restart(follower);
        cluster.advance(Duration::from_millis(600));
        assert_eq!(cluster.partition().member(replicas[1]).is_some(), is_needed);
    }
}
