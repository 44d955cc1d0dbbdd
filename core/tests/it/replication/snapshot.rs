//! Snapshot install and backfill: replicas that receive the state before the entries that it
//! covers.

use std::time::Duration;

use sprawl_core::cluster::metadata::*;
use sprawl_core::cluster::topic::{ConfigPatch, Durability};
use sprawl_core::ids::*;

use crate::harness::cluster::replicas::ReplicaCluster;

/// Returns whether a node's replica is still backfilling.
fn is_backfilling(cluster: &ReplicaCluster, at: usize) -> bool {
    cluster.nodes[at].process.as_ref().is_some_and(|process| process.replica.is_filling())
}

/// Creates four nodes with one failed ISR member, whose replacement has just installed a snapshot
/// and has nothing else. Returns the cluster, the leader and the replacement.
fn with_installed_snapshot() -> (ReplicaCluster, usize, usize) {
    let mut cluster = ReplicaCluster::new(4, 3);
    cluster.advance(Duration::from_secs(1));
    let before = cluster.partition();
    let leader = cluster.position(before.leader);
    for _ in 0..20 {
        assert!(cluster.publish(leader).is_some());
        cluster.advance(Duration::from_millis(100));
    }
    cluster.trim(leader, 4);
    cluster.advance(Duration::from_secs(1));
    // The next entry triggers a checkpoint, which deletes the trimmed entries.
    assert!(cluster.publish(leader).is_some());
    cluster.advance(Duration::from_secs(1));
    assert!(cluster.nodes[leader].storage.start > 10, "{}", cluster.nodes[leader].storage.start);
    // Restart all nodes, so that no cache has the trimmed entries.
    (0..4).for_each(|at| cluster.restart(at));
    cluster.advance(Duration::from_secs(2));
    let leader = cluster.position(cluster.partition().leader);
    let spare = (1..=4).map(DiskId).find(|disk| !before.replicas.contains(disk));
    let spare = spare.expect("one spare node");
    let at = cluster.position(spare);
    let third = before.replicas.iter().copied().find(|disk| cluster.position(*disk) != leader);
    cluster.crash(cluster.position(third.expect("3 replicas")), 0);
    let changes = vec![PartitionChange { placed: vec![spare], ..cluster.empty_change() }];
    cluster.commit(&Change::ChangePartitions { changes });
    (0..4).for_each(|at| cluster.update_view(at));
    for _ in 0..1_000 {
        (0..cluster.env.reads.len().min(1)).for_each(|_| cluster.read(0));
        (0..cluster.packets.len().min(1)).for_each(|_| cluster.deliver(0, false));
        (0..4).for_each(|at| cluster.sync(at, 1));
        if is_backfilling(&cluster, at) && cluster.nodes[at].storage.start > 10 {
            break;
        }
    }
    assert!(is_backfilling(&cluster, at) && cluster.nodes[at].storage.start > 10);
    (cluster, leader, at)
}

#[test]
fn replica_missing_trimmed_entries_gets_a_snapshot() {
    let (mut cluster, leader, at) = with_installed_snapshot();
    let spare = cluster.nodes[at].disk;
    // The replica crashes during backfill, and resumes after the restart.
    cluster.crash(at, 0);
    cluster.restart(at);
    assert!(is_backfilling(&cluster, at), "backfill resumes after a restart");
    cluster.advance(Duration::from_secs(4));
    assert_eq!(cluster.partition().member(spare), Some(IsrMember::whole(spare)));
    let digests = [leader, at].map(|at| {
        let process = cluster.nodes[at].process.as_ref().expect("node is running");
        (process.replica.commit(), process.replica.state_digest(), process.replica.begins())
    });
    assert_eq!(digests[0], digests[1]);
    cluster.expect_progress().expect("partition commits again");
}

#[test]
fn entries_after_a_just_backfilled_log_are_reconciled() {
    let (mut cluster, leader, at) = with_installed_snapshot();
    let spare = cluster.nodes[at].disk;
    let is_candidate = |at: usize| at != leader && cluster.nodes[at].process.is_some();
    let other = cluster.partition().members().find(|disk| is_candidate(cluster.position(*disk)));
    let next = cluster.position(other.expect("two members are running"));
    // The replica receives the backfill, followed by entries that no other follower has. None of
    // them is durable.
    assert!((0..3).all(|_| cluster.publish(leader).is_some()));
    for _ in 0..200 {
        (0..cluster.env.reads.len()).for_each(|_| cluster.read(0));
        cluster.packets.retain(|packet| packet.to == spare);
        (0..cluster.packets.len()).for_each(|_| cluster.deliver(0, false));
        cluster.sync(leader, usize::MAX);
        let all = cluster.packets.len();
        (0..all).for_each(|_| cluster.deliver(0, false));
        cluster.advance_node(leader, Duration::from_millis(10));
    }
    let last = |cluster: &ReplicaCluster, at: usize| {
        cluster.nodes[at].process.as_ref().map(|process| process.replica.last())
    };
    assert_eq!(last(&cluster, at), last(&cluster, leader));
    assert!(is_backfilling(&cluster, at), "backfill is not synced yet");
    let change = PartitionChange { leader: other, ..cluster.empty_change() };
    cluster.commit(&Change::ChangePartitions { changes: vec![change] });
    cluster.crash(leader, 0);
    (0..4).for_each(|at| cluster.update_view(at));
    assert!((0..5).all(|_| cluster.publish(next).is_some()));
    // The new leader starts reconciliation before the replica has synced.
    (0..cluster.packets.len()).for_each(|_| cluster.deliver(0, false));
    assert!(is_backfilling(&cluster, at));
    cluster.advance(Duration::from_secs(5));
    let member = cluster.partition().member(spare);
    assert_eq!(member, Some(IsrMember::whole(spare)), "the replica joins the ISR");
    let logs = [next, at].map(|at| cluster.nodes[at].storage.log.clone());
    assert!(logs[1].iter().all(|(index, bytes)| logs[0].get(index) == Some(bytes)));
}

/// Creates five nodes, where two of three ISR members have failed. A replacement has joined the ISR
/// with a snapshot and the entries after it, and its backfill is blocked. Returns the cluster, the
/// leader and the replacement.
fn with_backfilling_member() -> (ReplicaCluster, usize, DiskId) {
    let mut cluster = ReplicaCluster::with_options(5, 3, Durability::Fsync, 0);
    cluster.advance(Duration::from_secs(1));
    let before = cluster.partition();
    let leader = cluster.position(before.leader);
    for _ in 0..6 {
        assert!(cluster.publish(leader).is_some());
        cluster.advance(Duration::from_millis(100));
    }
    cluster.env.blocks_backfill = true;
    for disk in before.members().filter(|disk| *disk != before.leader) {
        cluster.crash(cluster.position(disk), 0);
    }
    cluster.advance(Duration::from_secs(3));
    let after = cluster.partition();
    let backfiller = after.in_sync.iter().find(|one| one.state == IsrState::Tail);
    let backfiller = backfiller.unwrap_or_else(|| panic!("{after:?}")).disk;
    assert!(!after.frozen && is_backfilling(&cluster, cluster.position(backfiller)));
    (cluster, leader, backfiller)
}

#[test]
fn no_early_ack_while_a_backfilling_member_is_in_the_isr() {
    let (mut cluster, leader, _) = with_backfilling_member();
    let patch = ConfigPatch { durability: Some(Durability::Replicated), ..ConfigPatch::default() };
    let name = cluster.partition().topic;
    cluster.commit(&Change::ConfigureTopic { name, patch, reset: false });
    (0..5).for_each(|at| cluster.update_view(at));
    let index = cluster.publish(leader).expect("node is leader");
    (0..2).for_each(|_| (0..cluster.packets.len()).for_each(|_| cluster.deliver(0, false)));
    // If the leader crashed now, the backfilling member could not lead, and would have to truncate
    // the entry.
    let process = cluster.nodes[leader].process.as_ref().expect("node is running");
    assert!(process.replication.received_by_all() < index);
}

#[test]
fn backfilling_member_counts_for_commits_but_cannot_lead() {
    let (mut cluster, leader, backfiller) = with_backfilling_member();
    let before = cluster.env.checker.committed();
    assert!((0..3).all(|_| cluster.publish(leader).is_some()));
    cluster.advance(Duration::from_secs(1));
    assert_eq!(cluster.env.checker.committed(), before + 3, "the entries commit");
    let at = cluster.position(backfiller);
    let log = &cluster.nodes[at].storage.log;
    assert!(
        log.contains_key(&(before + 3)) && !log.contains_key(&2),
        "only new entries are present"
    );
    // The only complete replica crashes.
    cluster.crash(leader, 0);
    cluster.advance(Duration::from_secs(3));
    let partition = cluster.partition();
    assert!(cluster.view.is_leaderless(&partition) && partition.frozen, "{partition:?}");
    // After its restart it leads again and serves the backfill.
    cluster.env.blocks_backfill = false;
    cluster.restart(leader);
    cluster.advance(Duration::from_secs(10));
    assert_eq!(cluster.partition().member(backfiller), Some(IsrMember::whole(backfiller)));
    let logs = [leader, at].map(|at| cluster.nodes[at].storage.log.clone());
    assert_eq!(logs[0], logs[1]);
    cluster.expect_progress().expect("partition commits again");
}

#[test]
fn backfill_resumes_after_a_crash() {
    let (mut cluster, leader, backfiller) = with_backfilling_member();
    assert!(cluster.publish(leader).is_some());
    cluster.advance(Duration::from_secs(1));
    let at = cluster.position(backfiller);
    cluster.restart(at);
    assert!(is_backfilling(&cluster, at));
    assert!(cluster.publish(leader).is_some());
    cluster.advance(Duration::from_secs(1));
    assert_eq!(cluster.partition().member(backfiller).map(|one| one.state), Some(IsrState::Tail));
    cluster.env.blocks_backfill = false;
    // Crash again when the backfill is partly done.
    for _ in 0..200 {
        if cluster.nodes[at].storage.log.contains_key(&2) {
            break;
        }
        cluster.flush();
        cluster.advance_node(at, Duration::from_millis(50));
    }
    cluster.crash(at, 0);
    cluster.restart(at);
    assert!(is_backfilling(&cluster, at) && cluster.nodes[at].storage.log.contains_key(&2));
    cluster.advance(Duration::from_secs(5));
    assert_eq!(cluster.partition().member(backfiller), Some(IsrMember::whole(backfiller)));
    assert_eq!(cluster.nodes[leader].storage.log, cluster.nodes[at].storage.log);
    cluster.expect_progress().expect("partition commits again");
}

#[test]
fn replaced_replica_serves_backfill_to_its_replacement() {
    let (mut cluster, leader, backfiller) = with_backfilling_member();
    assert!((0..3).all(|_| cluster.publish(leader).is_some()));
    cluster.advance(Duration::from_secs(1));
    // The only complete member fails permanently. A former member returns, outside the ISR.
    let gone = cluster.nodes[leader].disk;
    cluster.crash(leader, 0);
    let before = cluster.partition();
    let former = before.replicas.iter().find(|disk| before.member(**disk).is_none());
    let former = cluster.position(*former.expect("a former ISR member"));
    cluster.env.blocks_backfill = false;
    cluster.restart(former);
    cluster.advance(Duration::from_secs(8));
    let after = cluster.partition();
    // Both replacements complete their backfill with equal logs, so either may lead.
    let former_state = before.member(after.leader).map(|member| member.state);
    assert_eq!((former_state, after.frozen), (Some(IsrState::Tail), false), "{after:?}");
    assert_eq!(after.member(backfiller), Some(IsrMember::whole(backfiller)));
    assert_eq!(after.member(gone), None);
    cluster.expect_progress().expect("partition commits again");
    let at = cluster.position(backfiller);
    assert!(!is_backfilling(&cluster, at) && cluster.nodes[at].storage.log.contains_key(&1));
}

#[test]
fn backfill_completes_when_all_missing_entries_are_trimmed() {
    let (mut cluster, leader, backfiller) = with_backfilling_member();
    assert!((0..9).all(|_| cluster.publish(leader).is_some()));
    cluster.advance(Duration::from_secs(1));
    let at = cluster.position(backfiller);
    assert!(is_backfilling(&cluster, at));
    cluster.trim(leader, 1);
    cluster.advance(Duration::from_secs(1));
    assert!(cluster.publish(leader).is_some());
    cluster.advance(Duration::from_secs(1));
    assert!(!is_backfilling(&cluster, at), "complete without any backfill");
    assert_eq!(cluster.partition().member(backfiller), Some(IsrMember::whole(backfiller)));
    cluster.restart(at);
    assert!(!is_backfilling(&cluster, at));
    cluster.advance(Duration::from_secs(1));
    // The other members crash, and the now complete replica is elected.
    for other in cluster.partition().members().filter(|disk| *disk != backfiller) {
        cluster.crash(cluster.position(other), 0);
    }
    cluster.advance(Duration::from_secs(3));
    assert_eq!(cluster.partition().led_by(), Some(backfiller));
}

#[test]
fn backfilling_member_keeps_its_log_when_missing_entries_are_partly_trimmed() {
    let (mut cluster, leader, backfiller) = with_backfilling_member();
    assert!((0..9).all(|_| cluster.publish(leader).is_some()));
    // Wait until the leader no longer retains its log for a stalled backfill.
    cluster.advance(Duration::from_secs(61));
    cluster.trim(leader, 10);
    cluster.advance(Duration::from_secs(1));
    assert!((0..9).all(|_| cluster.publish(leader).is_some()));
    cluster.advance(Duration::from_secs(1));
    let at = cluster.position(backfiller);
    assert!(cluster.nodes[leader].storage.start > 2 && is_backfilling(&cluster, at));
    assert_eq!(cluster.partition().member(backfiller).map(|one| one.state), Some(IsrState::Tail));
    // The replica requests backfill and gets a newer snapshot. The invariants require it to leave
    // the ISR first.
    cluster.env.blocks_backfill = false;
    cluster.advance(Duration::from_secs(20));
    assert_eq!(cluster.partition().member(backfiller), Some(IsrMember::whole(backfiller)));
    assert!(!is_backfilling(&cluster, at));
    cluster.expect_progress().expect("partition commits again");
}

#[test]
fn backfill_completion_is_reported_again_if_lost() {
    let (mut cluster, _, backfiller) = with_backfilling_member();
    cluster.env.blocks_backfill = false;
    // Drop the replica's responses to the leader.
    cluster.env.muted = Some(backfiller);
    let at = cluster.position(backfiller);
    for _ in 0..400 {
        if !is_backfilling(&cluster, at) {
            break;
        }
        cluster.flush();
        cluster.advance_node(at, Duration::from_millis(50));
    }
    assert!(!is_backfilling(&cluster, at));
    cluster.flush();
    assert_eq!(cluster.partition().member(backfiller).map(|one| one.state), Some(IsrState::Tail));
    cluster.env.muted = None;
    // Nothing is published.
    cluster.advance(Duration::from_secs(8));
    assert_eq!(cluster.partition().member(backfiller), Some(IsrMember::whole(backfiller)));
}

#[test]
fn replica_of_partly_corrupt_log_gets_a_snapshot_and_joins_the_isr() {
    let mut cluster = ReplicaCluster::new(3, 2);
    cluster.advance(Duration::from_secs(1));
    let before = cluster.partition();
    let leader = cluster.position(before.leader);
    assert!((0..10).all(|_| cluster.publish(leader).is_some()));
    cluster.advance(Duration::from_secs(1));
    let other = before.members().find(|disk| *disk != before.leader).expect("2 replicas");
    cluster.crash(cluster.position(other), 0);
    // The restart empties the leader's cache.
    cluster.crash(leader, usize::MAX);
    cluster.restart(leader);
    cluster.env.corrupt_entry = Some((before.leader, 5));
    let spare = (1..=3).map(DiskId).find(|disk| !before.replicas.contains(disk));
    let spare = spare.expect("one spare node");
    let changes = vec![PartitionChange { placed: vec![spare], ..cluster.empty_change() }];
    cluster.commit(&Change::ChangePartitions { changes });
    cluster.advance(Duration::from_secs(8));
    let member = cluster.partition().member(spare).map(|member| member.state);
    assert_eq!(member, Some(IsrState::Tail), "in the ISR, but missing the corrupt entry");
    assert!(cluster.publish(cluster.position(cluster.partition().leader)).is_some());
}
