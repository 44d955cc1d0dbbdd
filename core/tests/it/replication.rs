//! Replication under message loss, duplication, reordering and crashes: committed entries are never
//! lost, and the partition makes progress once the faults stop.

mod batches;
mod corruption;
mod early_ack;
mod lag;
mod snapshot;
mod sources;

use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::{Config, FileFailurePersistence};
use sprawl_core::cluster::metadata::*;
use sprawl_core::cluster::topic::Durability;
use sprawl_core::ids::*;
use sprawl_core::time::WallTime;

use crate::harness::cluster::replicas::{Disk, PARTITION, ReplicaCluster};
use crate::harness::force_retire;
use crate::is_long_tier;

const REGRESSIONS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../proptest-regressions/replication.txt");

/// One step of a random schedule: the action, and two numbers that select its target and
/// parameters.
type Step = (u8, u16, u16);

impl ReplicaCluster {
    fn empty_change(&self) -> PartitionChange {
        let Partition { id, epoch, version, .. } = self.partition();
        let [filled, removed, lost, placed, dropped] = [const { Vec::new() }; 5];
        let leader = None;
        PartitionChange {
            partition: id,
            epoch,
            version,
            leader,
            filled,
            removed,
            lost,
            placed,
            dropped,
        }
    }

    /// Picks any live, electable ISR member that is not in `exclude`, using `choice`. This covers
    /// every leader that the protocol allows, not only the best one.
    fn pick_leader(&self, choice: u16, exclude: &[DiskId]) -> Option<DiskId> {
        let partition = self.partition();
        let eligible = |one: &&IsrMember| {
            one.is_electable() && self.view.nodes.is_live(one) && !exclude.contains(&one.disk)
        };
        let eligible: Vec<DiskId> =
            partition.in_sync.iter().filter(eligible).map(|one| one.disk).collect();
        (!eligible.is_empty()).then(|| eligible[usize::from(choice) % eligible.len()])
    }

    /// Declares a node failed, whether or not it is running.
    fn declare_failed(&mut self, at: usize, choice: u16) {
        let disk = self.nodes[at].disk;
        let boot = self.nodes[at].boot;
        let partition = self.partition();
        let mut update = self.empty_change();
        if partition.led_by() == Some(disk) {
            update.leader = self.pick_leader(choice, &[disk]);
        }
        let stays_leader = update.leader.is_none() && partition.leader == disk;
        let others = partition.in_sync.iter().filter(|one| one.disk != disk).copied();
        let others: Vec<IsrMember> = others.collect();
        let was_member = others.len() < partition.in_sync.len();
        if was_member && !stays_leader && self.view.nodes.is_enough(&others, partition.min_in_sync)
        {
            update.removed.push(disk);
        }
        let fail =
            Change::Fail { nodes: vec![(disk, boot)], at: WallTime(1), changes: vec![update] };
        self.commit(&fail);
    }

    /// Elects an arbitrary eligible leader, without any failure.
    fn elect(&mut self, choice: u16) {
        let changes =
            vec![PartitionChange { leader: self.pick_leader(choice, &[]), ..self.empty_change() }];
        self.commit(&Change::ChangePartitions { changes });
    }

    /// Assigns a replica to the node, removes the node from the ISR, or drops its replica.
    fn reassign(&mut self, at: usize, choice: u16) {
        let disk = self.nodes[at].disk;
        let partition = self.partition();
        let mut update = self.empty_change();
        if !partition.replicas.contains(&disk) {
            update.placed.push(disk);
        } else if partition.member(disk).is_none() {
            update.dropped.push(disk);
        } else {
            update.removed.push(disk);
            if partition.leader == disk {
                update.leader = self.pick_leader(choice, &[disk]);
            }
        }
        self.commit(&Change::ChangePartitions { changes: vec![update] });
    }

    fn step(&mut self, (kind, a, b): Step) {
        let one = usize::from(a);
        let other = usize::from(b);
        let at = one % self.nodes.len();
        let packet = one.checked_rem(self.packets.len());
        match (kind, packet) {
            (0..30, Some(packet)) => self.deliver(packet, false),
            (30..34, Some(packet)) => drop(self.packets.swap_remove(packet)),
            (34..39, Some(packet)) => self.deliver(packet, true),
            (39..54, _) => self.sync(at, 1 + other % 4),
            (54..66, _) => drop(self.publish(at)),
            (66..76, _) => self.update_view(at),
            (76..82, _) => self.advance_node(at, Duration::from_millis(u64::from(b) % 1_200)),
            (82..85, _) => self.crash(at, other % 4),
            (85..89, _) => self.restart(at),
            (89..93, _) if !self.env.proposals.is_empty() => {
                let at = one % self.env.proposals.len();
                let change = self.env.proposals.swap_remove(at);
                if other % 8 > 0 {
                    self.commit(&change);
                }
                if other % 4 == 1 {
                    self.env.proposals.push(change);
                }
            }
            (93..95, _) => self.declare_failed(at, b),
            (95, _) => {
                let node = &self.nodes[at];
                let nodes = vec![(node.disk, node.boot)];
                self.commit(&Change::Revive { nodes });
            }
            (96, _) => self.elect(b),
            (97..99, _) => self.reassign(at, b),
            (99, _) if !self.env.reads.is_empty() => self.read(one % self.env.reads.len()),
            (100..108, _) => (0..1 + other % 3).for_each(|_| self.flush()),
            (112..115, _) => self.trim(at, u64::from(b) % 4),
            (115..118, _) => self.stop(at),
            (108..112, _) => {
                let silent = if other % 3 == 0 { vec![at] } else { Vec::new() };
                let duration = Duration::from_millis(u64::from(b) % 150);
                self.run_controller(&silent, duration, |asked| b & (1 << asked) > 0);
            }
            _ => {}
        }
        // Cap the queues: longer ones add no coverage.
        self.packets.truncate(200);
        self.env.proposals.truncate(20);
    }

    /// Restarts the stopped nodes, and runs without faults for `duration`.
    fn heal(&mut self, duration: Duration) {
        for at in 0..self.nodes.len() {
            if self.nodes[at].process.is_none() {
                self.restart(at);
            }
        }
        self.advance(duration);
    }

    /// Checks that a new message is committed within three seconds.
    fn expect_progress(&mut self) -> Result<(), TestCaseError> {
        let before = self.env.checker.committed();
        let leader = self.partition().led_by().expect("has a leader");
        let index = self.publish(self.position(leader)).expect("node is leader");
        self.advance(Duration::from_secs(3));
        let after = self.env.checker.committed();
        prop_assert!(index.0 > before && after >= index.0, "{before}, {index}, {after}");
        Ok(())
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec((0_u8..118, any::<u16>(), any::<u16>()), 0..400)
}

proptest! {
    #![proptest_config(Config {
        failure_persistence: Some(Box::new(FileFailurePersistence::Direct(REGRESSIONS))),
        cases: if is_long_tier() { 4_000 } else { 200 },
        max_shrink_iters: 20_000,
        ..Config::default()
    })]

    #[test]
    fn committed_entries_survive_faults_and_progress_resumes(
        nodes in 2_u128..6,
        replication in 2_u32..5,
        durability in prop::sample::select(vec![Durability::Fsync, Durability::Replicated]),
        newest_first_bytes in prop::sample::select(vec![0, 500, u64::MAX]),
        steps in steps(),
    ) {
        let mut cluster =
            ReplicaCluster::with_options(nodes, replication, durability, newest_first_bytes);
        for (at, step) in steps.into_iter().enumerate() {
            cluster.step(step);
            let checked = cluster.check();
            prop_assert!(checked.is_ok(), "{checked:?} after step {at}: {step:?}");
        }
        cluster.heal(Duration::from_secs(8));
        cluster.expect_progress()?;
        let partition = cluster.partition();
        let members = partition.in_sync.len();
        prop_assert!(members >= 2 && !partition.frozen, "{partition:?}");
        // The leader fails permanently. The others continue, since the minimum ISR is still met.
        if members > partition.min_in_sync as usize {
            cluster.crash(cluster.position(partition.leader), 0);
            cluster.advance(Duration::from_secs(3));
            prop_assert!(cluster.partition().leader != partition.leader);
            cluster.expect_progress()?;
        }
    }
}

#[test]
fn crashed_follower_is_removed_from_isr_and_rejoins() {
    let mut cluster = ReplicaCluster::new(3, 3);
    cluster.heal(Duration::from_secs(1));
    let [leader, second, _] = cluster.partition().replicas[..] else {
        panic!("expected 3 replicas")
    };
    let at = cluster.position(leader);
    let follower = cluster.position(second);
    cluster.crash(follower, 0);
    assert!(cluster.publish(at).is_some());
    for _ in 0..40 {
        (0..3).for_each(|at| cluster.sync(at, usize::MAX));
        (0..cluster.packets.len()).for_each(|_| cluster.deliver(0, false));
        (0..3).for_each(|at| cluster.advance_node(at, Duration::from_millis(50)));
        for change in std::mem::take(&mut cluster.env.proposals) {
            cluster.commit(&change);
        }
        cluster.update_view(at);
        assert_eq!(cluster.check(), Ok(()));
    }
    assert!(cluster.partition().member(second).is_none());
    assert_eq!(
        cluster.env.checker.committed(),
        2,
        "Start and the message, on two of three replicas"
    );
    cluster.heal(Duration::from_secs(2));
    assert_eq!(cluster.partition().member(second), Some(IsrMember::whole(second)));
    assert_eq!(cluster.nodes[follower].storage.log.len(), 2);
    assert_eq!(cluster.partition().id, PARTITION);
}

#[test]
fn leader_missing_committed_entries_is_detected_and_repaired() {
    let mut cluster = ReplicaCluster::new(3, 3);
    cluster.advance(Duration::from_secs(1));
    let leader = cluster.position(cluster.partition().leader);
    assert!((0..5).all(|_| cluster.publish(leader).is_some()));
    cluster.advance(Duration::from_secs(1));
    assert_eq!(cluster.env.checker.committed(), 6);
    // The leader restarts with an empty log under its old identity, and leads again.
    cluster.crash(leader, 0);
    cluster.nodes[leader].storage = Disk::default();
    cluster.restart(leader);
    for _ in 0..3 {
        cluster.flush();
        (0..3).for_each(|at| cluster.update_view(at));
    }
    for at in (0..3).filter(|at| *at != leader) {
        let node = &cluster.nodes[at];
        let process = node.process.as_ref().expect("node is running");
        assert_eq!(node.storage.log.len(), 6, "followers do not truncate");
        assert!(!process.replication.log_end(&process.replica).damaged);
    }
    let lacks = cluster.nodes[leader].disk;
    assert!(
        !cluster.env.corrupt.is_empty() && cluster.env.corrupt.iter().all(|disk| *disk == lacks)
    );
    cluster.report_corruption();
    // Skip the invariant checks while the ISR still has a member without the committed entries.
    (0..10).for_each(|_| cluster.tick());
    cluster.env.corrupt.clear();
    cluster.advance(Duration::from_secs(5));
    let partition = cluster.partition();
    assert!(partition.leader != lacks && partition.in_sync.len() == 3, "{partition:?}");
    assert_eq!(cluster.env.checker.committed(), 7, "all earlier entries and the next Start");
    assert_eq!(cluster.nodes[leader].storage.log.len(), 7);
}

#[test]
fn uncommitted_entries_of_former_leader_are_truncated() {
    let mut cluster = ReplicaCluster::new(3, 3);
    cluster.advance(Duration::from_secs(1));
    let old = cluster.position(cluster.partition().leader);
    // Only the leader has these entries, partly synced.
    assert!((0..3).all(|_| cluster.publish(old).is_some()));
    cluster.packets.clear();
    cluster.sync(old, 2);
    assert_eq!(cluster.nodes[old].storage.log.len(), 3);
    cluster.declare_failed(old, 0);
    cluster.advance(Duration::from_secs(4));
    let [leader, second] = [0, 1].map(|number| cluster.partition().in_sync[number].disk);
    assert_eq!(cluster.check(), Ok(()));
    let logs =
        [leader, second].map(|disk| cluster.nodes[cluster.position(disk)].storage.log.clone());
    assert_eq!(logs[0], logs[1]);
    assert_eq!(cluster.nodes[old].storage.log, logs[0], "only the Start records of both epochs");
    assert_eq!((logs[0].len(), cluster.partition().in_sync.len()), (2, 3));
}

#[test]
fn response_from_an_earlier_epoch_is_ignored() {
    let mut cluster = ReplicaCluster::new(3, 3);
    cluster.advance(Duration::from_secs(1));
    let disks = cluster.partition().replicas;
    let [first, second, third] = [0, 1, 2].map(|number| cluster.position(disks[number]));
    // The third replica stores the first one's messages, and its response is delayed.
    assert!((0..5).all(|_| cluster.publish(first).is_some()));
    cluster.packets.retain(|packet| packet.to == disks[2]);
    (0..cluster.packets.len()).for_each(|_| cluster.deliver(0, false));
    cluster.sync(third, usize::MAX);
    let mut delayed = std::mem::take(&mut cluster.packets);
    assert!(!delayed.is_empty() && cluster.nodes[third].storage.log.len() == 6);
    // The second replica leads, and the third truncates. Then the first leads again, and the third
    // is slow.
    for leader in [second, first] {
        let leader = Some(cluster.nodes[leader].disk);
        cluster.commit(&Change::ChangePartitions {
            changes: vec![PartitionChange { leader, ..cluster.empty_change() }],
        });
        (0..3).for_each(|at| cluster.update_view(at));
        (0..5).for_each(|_| cluster.flush());
    }
    assert!((0..4).all(|_| cluster.publish(first).is_some()));
    for _ in 0..3 {
        (0..cluster.packets.len()).for_each(|_| cluster.deliver(0, false));
        [first, second].into_iter().for_each(|at| cluster.sync(at, usize::MAX));
    }
    assert_eq!(cluster.check(), Ok(()));
    let before = cluster.env.checker.committed();
    assert_eq!(cluster.nodes[third].storage.log.len() as u64, before);
    cluster.packets.append(&mut delayed);
    (0..cluster.packets.len()).for_each(|_| cluster.deliver(0, false));
    assert_eq!((cluster.check(), cluster.env.checker.committed()), (Ok(()), before));
    cluster.flush();
    assert_eq!(cluster.check(), Ok(()));
    cluster.flush();
    assert_eq!((cluster.check(), cluster.env.checker.committed()), (Ok(()), before + 4));
}

#[test]
fn isr_with_lost_members_accepts_replacements() {
    let mut cluster = ReplicaCluster::new(5, 3);
    cluster.advance(Duration::from_secs(1));
    let before = cluster.partition();
    let leader = cluster.position(before.leader);
    assert!((0..3).all(|_| cluster.publish(leader).is_some()));
    cluster.advance(Duration::from_secs(1));
    assert_eq!((before.in_sync.len(), cluster.env.checker.committed()), (3, 4));
    // Two disks are lost permanently, and the first entry of the leader's new boot waits for one of
    // them.
    for disk in before.members().filter(|disk| *disk != before.leader) {
        let at = cluster.position(disk);
        cluster.crash(at, 0);
        force_retire(&cluster.view, disk).iter().for_each(|change| cluster.commit(change));
    }
    assert!(cluster.partition().in_sync.iter().any(|one| one.state == IsrState::Lost));
    cluster.restart(leader);
    cluster.advance(Duration::from_secs(6));
    let after = cluster.partition();
    assert_eq!((after.in_sync.len(), after.frozen), (3, false), "{after:?}");
    cluster.expect_progress().expect("partition commits again");
}

#[test]
fn response_from_dropped_replica_does_not_apply_to_its_successor() {
    let mut cluster = ReplicaCluster::new(3, 3);
    cluster.advance(Duration::from_secs(1));
    let [leader, second, third] = cluster.partition().replicas[..] else {
        panic!("expected 3 replicas")
    };
    let first = cluster.position(leader);
    let at = cluster.position(third);
    assert!((0..3).all(|_| cluster.publish(first).is_some()));
    cluster.advance(Duration::from_secs(1));
    // The third replica reconciles its log again, and its response is delayed.
    cluster.restart(at);
    cluster.packets.clear();
    cluster.update_view(first);
    (0..cluster.packets.len()).for_each(|_| cluster.deliver(0, false));
    cluster.sync(at, usize::MAX);
    let delayed = cluster.packets_to(leader, third);
    assert!(!delayed.is_empty(), "the replica has responded");
    for (placed, dropped) in [(vec![], vec![third]), (vec![third], vec![])] {
        let removed = cluster.partition().member(third).map(|member| member.disk);
        let changes = vec![PartitionChange {
            removed: removed.into_iter().collect(),
            placed,
            dropped,
            ..cluster.empty_change()
        }];
        cluster.commit(&Change::ChangePartitions { changes });
        cluster.update_view(at);
    }
    cluster.packets.clear();
    (0..3).for_each(|at| cluster.update_view(at));
    assert_eq!(cluster.nodes[at].storage.log.len(), 0, "the new replica is empty");
    for packet in delayed.into_iter().flat_map(|packet| [packet.clone(), packet]) {
        cluster.packets.insert(0, packet);
        cluster.deliver(0, false);
        cluster.update_view(first);
        cluster.advance_node(first, Duration::from_millis(300));
    }
    let proposed = |change: &Change| match change {
        Change::ChangeIsr { changes, .. } => {
            changes.iter().any(|one| one.added.iter().any(|added| added.disk == third))
        }
        _ => false,
    };
    assert!(!cluster.env.proposals.iter().any(proposed), "{:?}", cluster.env.proposals);
    assert_eq!(cluster.partition().replicas, [leader, second, third]);
    cluster.heal(Duration::from_secs(3));
    assert_eq!(cluster.partition().member(third), Some(IsrMember::whole(third)));
}

#[test]
fn leader_with_stalled_disk_gives_up_leadership() {
    let mut cluster = ReplicaCluster::new(3, 3);
    cluster.advance(Duration::from_secs(1));
    let before = cluster.partition();
    let leader = cluster.position(before.leader);
    let committed = cluster.env.checker.committed();
    assert!(cluster.publish(leader).is_some());
    let tick = Duration::from_millis(50);
    for _ in 0..100 {
        let others = (0..3).filter(|at| *at != leader);
        others.for_each(|at| cluster.sync(at, usize::MAX));
        (0..cluster.packets.len()).for_each(|_| cluster.deliver(0, false));
        cluster.run_controller(&[], tick, |_| true);
        for change in std::mem::take(&mut cluster.env.proposals) {
            cluster.commit(&change);
        }
        for at in 0..3 {
            cluster.update_view(at);
            cluster.advance_node(at, tick);
        }
        assert_eq!(cluster.check(), Ok(()));
    }
    let after = cluster.partition();
    assert!(after.leader != before.leader && after.epoch > before.epoch, "{after:?}");
    assert!(cluster.env.checker.committed() > committed, "the others commit the pending entry");
}

#[test]
fn member_that_lost_its_log_is_reported_and_repaired() {
    let mut cluster = ReplicaCluster::new(3, 3);
    cluster.advance(Duration::from_secs(1));
    let [leader, second, _] = cluster.partition().replicas[..] else {
        panic!("expected 3 replicas")
    };
    let first = cluster.position(leader);
    let at = cluster.position(second);
    assert!((0..5).all(|_| cluster.publish(first).is_some()));
    cluster.advance(Duration::from_secs(1));
    cluster.crash(at, 0);
    cluster.nodes[at].storage = Disk::default();
    cluster.restart(at);
    for _ in 0..4 {
        (0..3).for_each(|at| cluster.update_view(at));
        cluster.flush();
    }
    assert_eq!(cluster.env.corrupt, [second], "it must not lead until it is repaired");
    assert_eq!(cluster.nodes[at].storage.log.len(), cluster.nodes[first].storage.log.len());
}

#[test]
fn commit_index_is_resent_until_received() {
    let mut cluster = ReplicaCluster::new(3, 3);
    cluster.advance(Duration::from_secs(1));
    let leader = cluster.position(cluster.partition().leader);
    cluster.env.loses_commits = true;
    let last = cluster.publish(leader).expect("node is leader");
    cluster.advance(Duration::from_secs(1));
    let commits = |cluster: &ReplicaCluster| {
        let commit =
            |at: usize| cluster.nodes[at].process.as_ref().map(|process| process.replica.commit());
        [commit(leader), commit((leader + 1) % 3), commit((leader + 2) % 3)]
    };
    let before = commits(&cluster);
    assert!(before[0] == Some(last) && before[1] < Some(last), "{before:?}");
    cluster.env.loses_commits = false;
    // Nothing more is published.
    cluster.advance(Duration::from_secs(5));
    assert_eq!(commits(&cluster), [Some(last); 3]);
}
