//! Copysets: the risk of a loss and the balance, while nodes join, fail and leave.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sprawl_core::cluster::controller::{BALANCE_INTERVAL, REPLACE_AFTER};
use sprawl_core::cluster::load::SizeReport;
use sprawl_core::cluster::metadata::*;
use sprawl_core::cluster::placement::{Candidates, CopysetKind};
use sprawl_core::cluster::risk::{ClusterDescription, Failure, Risk};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::*;

use super::Harness;
use crate::harness::registration;

const ZONES: [&str; 3] = ["a", "b", "c"];
const COORDINATORS: [&str; 3] = ["_sys.groups", "_sys.sessions", "_sys.transactions"];
/// The most replicas, leaderships or bytes on a node, relative to the mean.
const SKEW_MAX: f64 = 1.2;

/// A cluster whose controller gets reports of its partitions' sizes.
struct Cluster {
    harness: Harness,
    /// The size of a partition.
    size: fn(PartitionId) -> u64,
    last_disk: u128,
}

impl Cluster {
    /// Creates nodes in three zones, at a feature level, without topics.
    fn at_level(nodes: usize, level: u32) -> Self {
        let mut harness = Harness::new(1, 1);
        harness.view = View::default();
        harness.failover.clear();
        harness.commit(&Change::Bootstrap { cluster: ClusterId(7) });
        let mut cluster = Self { harness, size: |_| 0, last_disk: 0 };
        (0..nodes).for_each(|number| cluster.join(ZONES[number % ZONES.len()]));
        cluster.harness.commit(&Change::Raise { level });
        cluster.harness.tick(Duration::ZERO);
        cluster
    }

    /// Creates nodes in three zones, with the coordinators and partitions of three replicas.
    fn new(nodes: usize, partitions: u32) -> Self {
        let mut cluster = Self::at_level(nodes, FEATURE_LEVEL);
        cluster.create_topics(partitions);
        cluster
    }

    fn create_topics(&mut self, partitions: u32) {
        for name in COORDINATORS {
            self.create(name, TopicConfig { partitions: 5, ..TopicConfig::default() });
        }
        for first in (0..partitions).step_by(1_000) {
            let partitions = (partitions - first).min(1_000);
            self.create(&format!("t{first}"), TopicConfig { partitions, ..TopicConfig::default() });
        }
    }

    fn create(&mut self, name: &str, config: TopicConfig) {
        let view = &mut self.harness.view;
        view.apply(
            view.version.next(),
            &Change::create_topic(name.parse().expect("a name"), config),
        );
    }

    fn join(&mut self, zone: &str) {
        self.last_disk += 1;
        let node = registration(DiskId(self.last_disk), Boot(1));
        self.harness.commit(&Change::Register(Registration { zone: zone.to_owned(), ..node }));
        self.harness.set_all_log_ends();
    }

    /// Fails nodes, and lets the controller react.
    fn fail(&mut self, disks: &[DiskId]) {
        self.harness.fail(disks);
        (0..4).for_each(|_| self.harness.tick(Duration::from_millis(1)));
    }

    fn run(&mut self, seconds: usize) {
        for _ in 0..seconds {
            let ids = self.harness.view.partitions.keys();
            let sizes = SizeReport::new(ids.map(|id| (*id, (self.size)(*id))), true);
            self.harness.failover.report_sizes(sizes, self.harness.now);
            self.harness.catch_up();
            (0..4).for_each(|_| self.harness.tick(BALANCE_INTERVAL / 4));
        }
    }

    /// Requests a rebalance until one changes nothing.
    fn settle(&mut self) {
        for _ in 0..60 {
            let version = self.harness.view.version;
            self.harness.failover.rebalance();
            self.run(10);
            if self.harness.view.version == version {
                return;
            }
        }
        panic!("partitions keep moving");
    }

    fn risk(&self, failure: Failure) -> Risk {
        ClusterDescription::of(&self.harness.view, &BTreeSet::new(), None).risk(failure)
    }

    fn replicas(&self) -> BTreeMap<PartitionId, BTreeSet<DiskId>> {
        let all = self.harness.view.partitions.values();
        all.map(|one| (one.id, one.replicas.iter().copied().collect())).collect()
    }

    /// Returns the highest sum of `amount` on a node that accepts partitions, relative to the mean.
    fn skew(&self, amount: impl Fn(&Partition, DiskId) -> u64) -> f64 {
        let view = &self.harness.view;
        let nodes = view.nodes.iter().filter(|(_, node)| node.takes_partitions());
        let sum = |disk: DiskId| view.partitions.held_by(disk).map(|one| amount(one, disk)).sum();
        let sums: Vec<u64> = nodes.map(|(disk, _)| sum(*disk)).collect();
        let highest = sums.iter().max().expect("a node") * sums.len() as u64;
        highest as f64 / sums.iter().sum::<u64>().max(1) as f64
    }

    /// Asserts that all partitions are in their sets and across the zones, and that the nodes are
    /// balanced.
    #[track_caller]
    fn assert_settled(&self) {
        let view = &self.harness.view;
        let candidates = Candidates::of(view);
        for partition in view.partitions.values() {
            assert!(!view.copysets_of(partition).is_empty());
            assert!(!view.is_outside_copysets(partition), "{partition:?}");
            assert!(!view.is_under_replicated(partition), "{partition:?}");
            assert_eq!(candidates.neglected(&partition.replicas), None, "{partition:?}");
        }
        let skews = [
            self.skew(|_, _| 1),
            self.skew(|one, disk| u64::from(one.leader == disk)),
            self.skew(|one, _| (self.size)(one.id)),
        ];
        println!("replicas, leaders and bytes: {skews:.2?}");
        assert!(skews.iter().all(|skew| *skew <= SKEW_MAX), "{skews:?}");
    }

    #[track_caller]
    fn assert_risk_of_nine_nodes(&self) {
        let risk = self.risk(Failure::Third);
        assert!(risk.any_partition_lost <= 0.08 && risk.any_coordinator_lost == 0.0, "{risk:?}");
    }

    /// Replaces a node of each zone: one leaves after its successor has joined, one before, and one
    /// fails.
    fn replace_three_nodes(&mut self, first: u128) {
        let leave = |disk| Change::Decommission { disk: DiskId(disk), mode: Leaving::Empty };
        let zone = |cluster: &Self, disk| cluster.harness.view.nodes[&DiskId(disk)].zone.clone();
        self.join(&zone(self, first));
        self.settle();
        self.harness.commit(&leave(first));
        self.harness.commit(&leave(first + 1));
        self.settle();
        self.fail(&[DiskId(first + 2)]);
        self.harness.tick(REPLACE_AFTER);
        self.settle();
        self.join(&zone(self, first + 1));
        self.join(&zone(self, first + 2));
        self.settle();
        for disk in (first..first + 3).map(DiskId) {
            assert_eq!(self.harness.view.partitions.count_held_by(disk), 0);
            self.harness.commit(&Change::Retire { disk, boot: Boot(1) });
        }
        self.settle();
    }
}

/// Every tenth partition is a hundred times as large as the others.
fn uneven_size(id: PartitionId) -> u64 {
    if IdHash::of(&id.0.to_le_bytes()).slot().is_multiple_of(10) { 100 << 20 } else { 1 << 20 }
}

#[test]
fn nine_nodes_seldom_lose_a_partition_and_never_a_coordinator() {
    for partitions in [1, 60, 3_000] {
        let mut cluster = Cluster::new(9, partitions);
        cluster.assert_risk_of_nine_nodes();
        cluster.settle();
        cluster.assert_risk_of_nine_nodes();
    }
}

#[test]
fn risk_and_balance_hold_after_every_node_was_replaced() {
    let mut cluster = Cluster::new(9, 400);
    cluster.size = uneven_size;
    for first in [1, 4, 7] {
        cluster.replace_three_nodes(first);
        cluster.assert_settled();
        cluster.assert_risk_of_nine_nodes();
    }
}

#[test]
fn large_cluster_keeps_its_risk_and_balance_while_nodes_change() {
    let mut cluster = Cluster::new(99, 3_000);
    cluster.size = uneven_size;
    cluster.replace_three_nodes(1);
    cluster.assert_settled();
    let [five, third] = [Failure::Nodes(5), Failure::Third].map(|it| cluster.risk(it));
    println!("{five:?}\n{third:?}");
    assert!(five.any_partition_lost < 0.01 && third.any_coordinator_lost < 0.02);
}

#[test]
fn new_topic_needs_no_moves() {
    let mut cluster = Cluster::new(9, 60);
    cluster.settle();
    cluster.create("new", TopicConfig { partitions: 48, ..TopicConfig::default() });
    let replicas = cluster.replicas();
    cluster.settle();
    assert_eq!(cluster.replicas(), replicas);
}

#[test]
fn upgraded_cluster_moves_into_sets_gradually_and_across_controllers() {
    let mut cluster = Cluster::at_level(9, FEATURE_LEVEL - 1);
    cluster.size = |_| 1 << 30;
    cluster.create_topics(90);
    cluster.settle();
    let risk = cluster.risk(Failure::Third);
    assert!(risk.any_partition_lost > 0.25 && risk.any_coordinator_lost > 0.0, "{risk:?}");

    cluster.harness.commit(&Change::Raise { level: FEATURE_LEVEL });
    for _ in 0..10 {
        cluster.run(6);
        let mut all = cluster.harness.view.partitions.values();
        assert!(all.all(|one| one.in_sync.len() >= 3), "no move reduces the redundancy");
        let all = cluster.harness.view.partitions.values();
        let moving = all.filter(|one| !one.topic.is_internal() && one.replicas.len() > 3);
        assert!(moving.count() <= 45);
        cluster.harness.failover.clear();
    }
    cluster.settle();
    cluster.assert_settled();
    cluster.assert_risk_of_nine_nodes();
}

#[test]
fn restart_changes_neither_the_sets_nor_the_replicas() {
    let mut cluster = Cluster::new(9, 60);
    cluster.settle();
    let sets = cluster.harness.view.settings.copysets().clone();
    let replicas = cluster.replicas();
    cluster.fail(&[DiskId(1)]);
    cluster.harness.tick(REPLACE_AFTER / 2);
    let zone = ZONES[0].to_owned();
    let node = Registration { zone, ..registration(DiskId(1), Boot(2)) };
    cluster.harness.commit(&Change::Register(node));
    cluster.settle();
    assert_eq!(*cluster.harness.view.settings.copysets(), sets);
    assert_eq!(cluster.replicas(), replicas);
}

#[test]
fn setting_trades_the_number_of_sets() {
    let mut cluster = Cluster::new(9, 180);
    for (per_node, sets) in [(1, 3), (3, 9), (0, 0), (2, 6)] {
        cluster.harness.commit(&Change::Set { updates: vec![copysets_per_node_update(per_node)] });
        cluster.settle();
        let view = &cluster.harness.view;
        assert_eq!(view.settings.copysets().of(CopysetKind::Replicas(3)).len(), sets);
        assert!(view.partitions.values().all(|one| !view.is_outside_copysets(one)));
        assert_eq!(cluster.risk(Failure::Third).any_coordinator_lost, 0.0);
    }
}

#[test]
fn target_sets_follow_the_setting_before_the_controller_stores_them() {
    let mut cluster = Cluster::new(9, 18);
    cluster.settle();
    let view = &mut cluster.harness.view;
    assert_eq!(view.target_copysets(), *view.settings.copysets());

    view.apply(view.version.next(), &Change::Set { updates: vec![copysets_per_node_update(1)] });
    let target = view.target_copysets();
    assert_ne!(target, *view.settings.copysets());
    cluster.settle();
    assert_eq!(target, *cluster.harness.view.settings.copysets());

    // A node that may return changes nothing.
    cluster.fail(&[DiskId(1)]);
    assert_eq!(cluster.harness.view.target_copysets(), target);
}

#[test]
fn topics_of_every_factor_are_balanced_together() {
    let mut cluster = Cluster::new(12, 60);
    for replication in [2, 4, 5] {
        let config = TopicConfig { partitions: 60, replication, ..TopicConfig::default() };
        cluster.create(&format!("r{replication}"), config);
    }
    ZONES.into_iter().for_each(|zone| cluster.join(zone));
    cluster.settle();
    cluster.assert_settled();
}

#[test]
fn last_copy_is_repaired_at_once_only_after_a_mass_failure() {
    for (failed, expected) in [(1, 2), (2, 3)] {
        let mut cluster = Cluster::at_level(9, FEATURE_LEVEL);
        cluster.create("pair", TopicConfig { replication: 2, ..TopicConfig::default() });
        cluster.create_topics(0);
        cluster.settle();
        let replicas = cluster.harness.partition().replicas;
        let other = (1..).map(DiskId).find(|disk| !replicas.contains(disk)).expect("a node");
        cluster.fail(&[replicas[0], other][..failed]);
        assert_eq!(cluster.harness.partition().replicas.len(), expected, "{failed} failed");
    }
}

/// Returns a cluster whose only partition has five replicas, and five more on the returned nodes.
fn with_every_slot_taken() -> (Cluster, Vec<DiskId>) {
    let mut cluster = Cluster::at_level(18, FEATURE_LEVEL);
    cluster.create("five", TopicConfig { replication: 5, ..TopicConfig::default() });
    let Partition { id: partition, epoch, version, replicas, .. } = cluster.harness.partition();
    let targets: Vec<_> = (1..).map(DiskId).filter(|it| !replicas.contains(it)).take(5).collect();
    let [filled, removed, lost, dropped] = [const { Vec::new() }; 4];
    let change = PartitionChange {
        partition,
        epoch,
        version,
        leader: None,
        filled,
        removed,
        lost,
        placed: targets.clone(),
        dropped,
    };
    cluster.harness.commit(&Change::ChangePartitions { changes: vec![change] });
    (cluster, targets)
}

#[test]
fn repair_takes_the_slot_of_an_empty_replica_when_most_nodes_of_a_move_fail() {
    let (mut cluster, mut failed) = with_every_slot_taken();
    let leader = cluster.harness.partition().leader;
    let follower = cluster.harness.isr().into_iter().find(|it| *it != leader).expect("a follower");
    failed.push(follower);
    cluster.fail(&failed);
    cluster.harness.tick(REPLACE_AFTER);
    assert!(cluster.harness.partition().replicas.contains(&follower));
    cluster.settle();
    assert!(!cluster.harness.view.is_under_replicated(&cluster.harness.partition()));
}

#[test]
fn decommissioning_finishes_when_most_nodes_of_a_move_leave() {
    let (mut cluster, _) = with_every_slot_taken();
    cluster.harness.catch_up();
    let leaving = cluster.harness.partition().replicas[2..8].to_vec();
    for &disk in &leaving {
        cluster.harness.commit(&Change::Decommission { disk, mode: Leaving::Empty });
    }
    cluster.settle();
    let replicas = cluster.harness.partition().replicas;
    assert!(replicas.len() == 5 && !leaving.iter().any(|disk| replicas.contains(disk)));
}

#[test]
fn small_zones_cause_no_endless_exchanges() {
    let mut cluster = Cluster::new(10, 300);
    cluster.size = uneven_size;
    cluster.settle();
    let replicas = cluster.replicas();
    cluster.size = |id| uneven_size(id) / 100 * (98 + id.0 % 5);
    cluster.settle();
    assert_eq!(cluster.replicas(), replicas);
}

#[test]
fn new_node_keeps_what_it_takes_from_the_full_disks_of_its_sets() {
    let mut cluster = Cluster::new(12, 120);
    cluster.size = |_| 1 << 30;
    cluster.settle();
    cluster.join(ZONES[0]);
    cluster.harness.tick(Duration::ZERO);
    let new = DiskId(13);
    let sets = cluster.harness.view.settings.copysets().of(CopysetKind::Replicas(3)).to_vec();
    let own = sets.iter().filter(|set| set.contains(&new));
    let mut full: Vec<DiskId> =
        own.filter_map(|set| set.iter().copied().find(|it| *it != new)).collect();
    full.push(DiskId(1));
    full.iter().for_each(|disk| cluster.harness.set_full(disk.0, true));
    cluster.run(120);
    let held = cluster.harness.view.partitions.held_by(new);
    assert!(held.filter(|one| !one.topic.is_internal()).count() > 0);
}

#[test]
fn new_node_relieves_full_disks_although_no_set_is_usable() {
    let mut cluster = Cluster::new(6, 30);
    cluster.size = |_| 1 << 30;
    cluster.settle();
    (1..=6).for_each(|disk| cluster.harness.set_full(disk, true));
    cluster.join(ZONES[0]);
    cluster.run(60);
    let loads = cluster.harness.loads();
    // Nodes 1 and 4 share its zone, and shed replicas until they are below the mean of 135 / 7.
    assert!(loads[0].0 <= 19 && loads[3].0 <= 19, "{loads:?}");
}
