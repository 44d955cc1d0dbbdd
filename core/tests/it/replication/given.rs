//! Snapshot install and backfill: replicas that receive the state before the entries that it
//! covers.

use std::time::Duration;

use sprawl_core::cluster::metadata::*;
use sprawl_core::cluster::topic::{ConfigPatch, Durability};
use sprawl_core::ids::*;

use super::cluster::Cluster;

/// Returns whether a node's replica is still backfilling.
fn fills(cluster: &Cluster, at: usize) -> bool {
    cluster.nodes[at].run.as_ref().is_some_and(|run| run.replica.is_filling())
}

/// Creates four nodes with one failed ISR member, whose replacement has just installed a snapshot
/// and has nothing else. Returns the cluster, the leader and the replacement.
fn given_the_state() -> (Cluster, usize, usize) {
    let mut cluster = Cluster::new(4, 3);
    cluster.work(Duration::from_secs(1));
    let before = cluster.partition();
    let leader = cluster.position(before.leader);
    for _ in 0..20 {
        assert!(cluster.publish(leader).is_some());
        cluster.work(Duration::from_millis(100));
    }
    cluster.trim(leader, 4);
    cluster.work(Duration::from_secs(1));
    // The next entry triggers a checkpoint, which deletes the trimmed entries.
    assert!(cluster.publish(leader).is_some());
    cluster.work(Duration::from_secs(1));
    assert!(cluster.nodes[leader].hard.begins > 10, "{}", cluster.nodes[leader].hard.begins);
    // Restart all nodes, so that no cache has the trimmed entries.
    (0..4).for_each(|at| cluster.restart(at));
    cluster.work(Duration::from_secs(2));
    let leader = cluster.position(cluster.partition().leader);
    let newcomer = (1..=4).map(DiskId).find(|disk| !before.replicas.contains(disk));
    let newcomer = newcomer.expect("one spare node");
    let at = cluster.position(newcomer);
    let third = before.replicas.iter().copied().find(|disk| cluster.position(*disk) != leader);
    cluster.crash(cluster.position(third.expect("3 replicas")), 0);
    let rulings = vec![Ruling { placed: vec![newcomer], ..cluster.ruling() }];
    cluster.agree(&Change::Rule { rulings });
    (0..4).for_each(|at| cluster.show(at));
    for _ in 0..1_000 {
        (0..cluster.reads.len().min(1)).for_each(|_| cluster.read(0));
        (0..cluster.packets.len().min(1)).for_each(|_| cluster.deliver(0, false));
        (0..4).for_each(|at| cluster.sync(at, 1));
        if fills(&cluster, at) && cluster.nodes[at].hard.begins > 10 {
            break;
        }
    }
    assert!(fills(&cluster, at) && cluster.nodes[at].hard.begins > 10);
    (cluster, leader, at)
}

#[test]
fn a_copy_that_lacks_what_was_removed_is_given_the_state() {
    let (mut cluster, leader, at) = given_the_state();
    let newcomer = cluster.nodes[at].disk;
    // The replica crashes during backfill, and resumes after the restart.
    cluster.crash(at, 0);
    cluster.restart(at);
    assert!(fills(&cluster, at), "backfill resumes after a restart");
    cluster.work(Duration::from_secs(4));
    assert_eq!(cluster.partition().member(newcomer), Some(Member::whole(newcomer)));
    let digests = [leader, at].map(|at| {
        let run = cluster.nodes[at].run.as_ref().expect("node is running");
        (run.replica.commit(), run.replica.state_digest(), run.replica.begins())
    });
    assert_eq!(digests[0], digests[1]);
    cluster.expect_progress().expect("partition commits again");
}

#[test]
fn what_is_behind_a_log_that_was_just_filled_is_compared() {
    let (mut cluster, leader, at) = given_the_state();
    let newcomer = cluster.nodes[at].disk;
    let may = |at: usize| at != leader && cluster.nodes[at].run.is_some();
    let other = cluster.partition().members().find(|disk| may(cluster.position(*disk)));
    let next = cluster.position(other.expect("two members are running"));
    // The replica receives the backfill, followed by entries that no other follower has. None of
    // them is durable.
    assert!((0..3).all(|_| cluster.publish(leader).is_some()));
    for _ in 0..200 {
        (0..cluster.reads.len()).for_each(|_| cluster.read(0));
        cluster.packets.retain(|packet| packet.to == newcomer);
        (0..cluster.packets.len()).for_each(|_| cluster.deliver(0, false));
        cluster.sync(leader, usize::MAX);
        let all = cluster.packets.len();
        (0..all).for_each(|_| cluster.deliver(0, false));
        cluster.pass(leader, Duration::from_millis(10));
    }
    let last =
        |cluster: &Cluster, at: usize| cluster.nodes[at].run.as_ref().map(|run| run.replica.last());
    assert_eq!(last(&cluster, at), last(&cluster, leader));
    assert!(fills(&cluster, at), "backfill is not synced yet");
    let ruling = Ruling { leader: other, ..cluster.ruling() };
    cluster.agree(&Change::Rule { rulings: vec![ruling] });
    cluster.crash(leader, 0);
    (0..4).for_each(|at| cluster.show(at));
    assert!((0..5).all(|_| cluster.publish(next).is_some()));
    // The new leader starts reconciliation before the replica has synced.
    (0..cluster.packets.len()).for_each(|_| cluster.deliver(0, false));
    assert!(fills(&cluster, at));
    cluster.work(Duration::from_secs(5));
    let counts = cluster.partition().member(newcomer);
    assert_eq!(counts, Some(Member::whole(newcomer)), "the replica joins the ISR");
    let logs = [next, at].map(|at| cluster.nodes[at].hard.log.clone());
    assert!(logs[1].iter().all(|(index, bytes)| logs[0].get(index) == Some(bytes)));
}

/// Creates five nodes, where two of three ISR members have failed. A replacement has joined the ISR
/// with a snapshot and the entries after it, and its backfill is blocked. Returns the cluster, the
/// leader and the replacement.
fn a_tail() -> (Cluster, usize, DiskId) {
    let mut cluster = Cluster::with(5, 3, Durability::Fsync, 0);
    cluster.work(Duration::from_secs(1));
    let before = cluster.partition();
    let leader = cluster.position(before.leader);
    for _ in 0..6 {
        assert!(cluster.publish(leader).is_some());
        cluster.work(Duration::from_millis(100));
    }
    cluster.withholds_older = true;
    for disk in before.members().filter(|disk| *disk != before.leader) {
        cluster.crash(cluster.position(disk), 0);
    }
    cluster.work(Duration::from_secs(3));
    let after = cluster.partition();
    let tail = after.in_sync.iter().find(|one| one.standing == Standing::Tail);
    let tail = tail.unwrap_or_else(|| panic!("{after:?}")).disk;
    assert!(!after.frozen && fills(&cluster, cluster.position(tail)));
    (cluster, leader, tail)
}

#[test]
fn where_a_tail_counts_nothing_is_answered_before_it_is_committed() {
    let (mut cluster, leader, _) = a_tail();
    let patch = ConfigPatch { durability: Some(Durability::Replicated), ..ConfigPatch::default() };
    let name = cluster.partition().topic;
    cluster.agree(&Change::ConfigureTopic { name, patch, reset: false });
    (0..5).for_each(|at| cluster.show(at));
    let index = cluster.publish(leader).expect("node is leader");
    (0..2).for_each(|_| (0..cluster.packets.len()).for_each(|_| cluster.deliver(0, false)));
    // If the leader crashed now, the backfilling member could not lead, and would have to truncate
    // the entry.
    let run = cluster.nodes[leader].run.as_ref().expect("node is running");
    assert!(run.replication.received_by_all() < index);
}

#[test]
fn a_tail_counts_and_does_not_lead() {
    let (mut cluster, leader, tail) = a_tail();
    let before = cluster.laws.committed();
    assert!((0..3).all(|_| cluster.publish(leader).is_some()));
    cluster.work(Duration::from_secs(1));
    assert_eq!(cluster.laws.committed(), before + 3, "the entries commit");
    let at = cluster.position(tail);
    let log = &cluster.nodes[at].hard.log;
    assert!(log.contains_key(&(before + 3)) && !log.contains_key(&2), "only new entries are present");
    // The only complete replica crashes.
    cluster.crash(leader, 0);
    cluster.work(Duration::from_secs(3));
    let partition = cluster.partition();
    assert!(cluster.view.is_leaderless(&partition) && partition.frozen, "{partition:?}");
    // After its restart it leads again and serves the backfill.
    cluster.withholds_older = false;
    cluster.restart(leader);
    cluster.work(Duration::from_secs(10));
    assert_eq!(cluster.partition().member(tail), Some(Member::whole(tail)));
    let logs = [leader, at].map(|at| cluster.nodes[at].hard.log.clone());
    assert_eq!(logs[0], logs[1]);
    cluster.expect_progress().expect("partition commits again");
}

#[test]
fn a_tail_that_dies_is_one_afterwards() {
    let (mut cluster, leader, tail) = a_tail();
    assert!(cluster.publish(leader).is_some());
    cluster.work(Duration::from_secs(1));
    let at = cluster.position(tail);
    cluster.restart(at);
    assert!(fills(&cluster, at));
    assert!(cluster.publish(leader).is_some());
    cluster.work(Duration::from_secs(1));
    assert_eq!(cluster.partition().member(tail).map(|one| one.standing), Some(Standing::Tail));
    cluster.withholds_older = false;
    // Crash again when the backfill is partly done.
    for _ in 0..200 {
        if cluster.nodes[at].hard.log.contains_key(&2) {
            break;
        }
        cluster.flow();
        cluster.pass(at, Duration::from_millis(50));
    }
    cluster.crash(at, 0);
    cluster.restart(at);
    assert!(fills(&cluster, at) && cluster.nodes[at].hard.log.contains_key(&2));
    cluster.work(Duration::from_secs(5));
    assert_eq!(cluster.partition().member(tail), Some(Member::whole(tail)));
    assert_eq!(cluster.nodes[leader].hard.log, cluster.nodes[at].hard.log);
    cluster.expect_progress().expect("partition commits again");
}

#[test]
fn who_was_replaced_by_a_tail_makes_it_whole() {
    let (mut cluster, leader, tail) = a_tail();
    assert!((0..3).all(|_| cluster.publish(leader).is_some()));
    cluster.work(Duration::from_secs(1));
    // The only complete member fails permanently. A former member returns, outside the ISR.
    let gone = cluster.nodes[leader].disk;
    cluster.crash(leader, 0);
    let before = cluster.partition();
    let back = before.replicas.iter().find(|disk| before.member(**disk).is_none());
    let back = cluster.position(*back.expect("a former ISR member"));
    cluster.withholds_older = false;
    cluster.restart(back);
    cluster.work(Duration::from_secs(8));
    let after = cluster.partition();
    assert_eq!((after.leader, after.frozen), (tail, false), "{after:?}");
    assert_eq!(after.member(gone), None);
    cluster.expect_progress().expect("partition commits again");
    let at = cluster.position(tail);
    assert!(!fills(&cluster, at) && cluster.nodes[at].hard.log.contains_key(&1));
}

#[test]
fn a_tail_lacks_nothing_when_all_that_it_lacked_is_removed() {
    let (mut cluster, leader, tail) = a_tail();
    assert!((0..9).all(|_| cluster.publish(leader).is_some()));
    cluster.work(Duration::from_secs(1));
    let at = cluster.position(tail);
    assert!(fills(&cluster, at));
    cluster.trim(leader, 1);
    cluster.work(Duration::from_secs(1));
    assert!(cluster.publish(leader).is_some());
    cluster.work(Duration::from_secs(1));
    assert!(!fills(&cluster, at), "complete without any backfill");
    assert_eq!(cluster.partition().member(tail), Some(Member::whole(tail)));
    cluster.restart(at);
    assert!(!fills(&cluster, at));
    cluster.work(Duration::from_secs(1));
    // The leader crashes, and the now complete replica is elected.
    cluster.crash(leader, 0);
    cluster.work(Duration::from_secs(3));
    assert_eq!(cluster.partition().led_by(), Some(tail));
}

#[test]
fn a_tail_keeps_what_it_has_when_some_of_what_it_lacks_is_removed() {
    let (mut cluster, leader, tail) = a_tail();
    assert!((0..9).all(|_| cluster.publish(leader).is_some()));
    // Wait until the leader no longer retains its log for a stalled backfill.
    cluster.work(Duration::from_secs(61));
    cluster.trim(leader, 10);
    cluster.work(Duration::from_secs(1));
    assert!((0..9).all(|_| cluster.publish(leader).is_some()));
    cluster.work(Duration::from_secs(1));
    let at = cluster.position(tail);
    assert!(cluster.nodes[leader].hard.begins > 2 && fills(&cluster, at));
    assert_eq!(cluster.partition().member(tail).map(|one| one.standing), Some(Standing::Tail));
    // The replica requests backfill and gets a newer snapshot. The invariants require it to leave
    // the ISR first.
    cluster.withholds_older = false;
    cluster.work(Duration::from_secs(20));
    assert_eq!(cluster.partition().member(tail), Some(Member::whole(tail)));
    assert!(!fills(&cluster, at));
    cluster.expect_progress().expect("partition commits again");
}

#[test]
fn that_a_tail_is_whole_is_said_again() {
    let (mut cluster, _, tail) = a_tail();
    cluster.withholds_older = false;
    // Drop the replica's responses to the leader.
    cluster.muted = Some(tail);
    let at = cluster.position(tail);
    for _ in 0..400 {
        if !fills(&cluster, at) {
            break;
        }
        cluster.flow();
        cluster.pass(at, Duration::from_millis(50));
    }
    assert!(!fills(&cluster, at));
    cluster.flow();
    assert_eq!(cluster.partition().member(tail).map(|one| one.standing), Some(Standing::Tail));
    cluster.muted = None;
    // Nothing is published.
    cluster.work(Duration::from_secs(8));
    assert_eq!(cluster.partition().member(tail), Some(Member::whole(tail)));
}

#[test]
fn a_copy_of_what_cannot_be_read_whole_is_given_the_state_and_counts() {
    let mut cluster = Cluster::new(3, 2);
    cluster.work(Duration::from_secs(1));
    let before = cluster.partition();
    let leader = cluster.position(before.leader);
    assert!((0..10).all(|_| cluster.publish(leader).is_some()));
    cluster.work(Duration::from_secs(1));
    let other = before.members().find(|disk| *disk != before.leader).expect("2 replicas");
    cluster.crash(cluster.position(other), 0);
    // The restart empties the leader's cache.
    cluster.crash(leader, usize::MAX);
    cluster.restart(leader);
    cluster.rotten = Some((before.leader, 5));
    let newcomer = (1..=3).map(DiskId).find(|disk| !before.replicas.contains(disk));
    let newcomer = newcomer.expect("one spare node");
    let rulings = vec![Ruling { placed: vec![newcomer], ..cluster.ruling() }];
    cluster.agree(&Change::Rule { rulings });
    cluster.work(Duration::from_secs(8));
    let member = cluster.partition().member(newcomer).map(|member| member.standing);
    assert_eq!(member, Some(Standing::Tail), "in the ISR, but missing the corrupt entry");
    assert!(cluster.publish(cluster.position(cluster.partition().leader)).is_some());
}
