//! Conditions under which slow or distant followers rejoin the ISR.

use std::time::Duration;

use sprawl_core::cluster::metadata::Member;

use super::cluster::Cluster;

#[test]
fn who_is_farther_away_than_the_others_comes_back_while_messages_come_without_a_pause() {
    let mut cluster = Cluster::new(2, 2);
    cluster.heal(Duration::from_secs(1));
    let leader = cluster.partition().leader;
    let (at, away) = (cluster.position(leader), 2 - cluster.position(leader) - 1);
    cluster.crash(away, 0);
    cluster.bury(away, 0);
    cluster.work(Duration::from_secs(1));
    assert_eq!(cluster.partition().in_sync, [Member::whole(leader)]);
    cluster.restart(away);
    for _ in 0..if cfg!(debug_assertions) { 1_500 } else { 4_000 } {
        // The leader syncs the next message before the follower acknowledges this one.
        let (packets, reads) = (cluster.packets.len(), cluster.reads.len());
        assert!(cluster.publish(at).is_some());
        cluster.sync(at, usize::MAX);
        (0..reads).for_each(|_| cluster.read(0));
        (0..packets).for_each(|_| cluster.deliver(0, false));
        cluster.sync(away, usize::MAX);
        std::mem::take(&mut cluster.proposals).iter().for_each(|change| cluster.agree(change));
        for at in [at, away] {
            cluster.show(at);
            cluster.pass(at, Duration::from_millis(1));
        }
        assert_eq!(cluster.check(), Ok(()));
    }
    assert_eq!(cluster.partition().in_sync.len(), 2);
}

#[test]
fn who_was_removed_for_lag_waits_but_not_where_nothing_commits_without_it() {
    for is_wanted in [false, true] {
        let mut cluster = Cluster::new(3, 3);
        cluster.heal(Duration::from_secs(1));
        let places = cluster.partition().replicas;
        let [at, away, other] = [0, 1, 2].map(|one| cluster.position(places[one]));
        cluster.crash(away, 0);
        assert!(cluster.publish(at).is_some());
        for _ in 0..40 {
            if cluster.partition().member(places[1]).is_some() {
                (0..4).for_each(|_| cluster.flow());
                (0..3).for_each(|at| cluster.pass(at, Duration::from_millis(50)));
                let proposed = std::mem::take(&mut cluster.proposals);
                proposed.iter().for_each(|change| cluster.agree(change));
                cluster.show(at);
            }
        }
        assert!(cluster.partition().member(places[1]).is_none());
        if is_wanted {
            cluster.crash(other, usize::MAX);
            cluster.bury(other, 0);
        }
        cluster.restart(away);
        cluster.work(Duration::from_millis(600));
        assert_eq!(cluster.partition().member(places[1]).is_some(), is_wanted);
    }
}
