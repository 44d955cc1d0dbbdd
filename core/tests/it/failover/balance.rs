//! Rebalancing: moving replicas and leadership to new nodes, off decommissioning or full nodes, and
//! back to restarted nodes.

use std::time::Duration;

use sprawl_core::cluster::controller::{
    BALANCE_AFTER, BALANCE_INTERVAL, MOVES_MAX, SLOW_NODE_COOLDOWN,
};
use sprawl_core::cluster::metadata::*;
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::*;

use super::Harness;

impl Harness {
    /// Returns each node's replica count and leader count, in node order.
    pub(super) fn loads(&self) -> Vec<(usize, usize)> {
        let led = |disk| self.view.partitions.values().filter(|one| one.leader == disk).count();
        self.view
            .nodes
            .keys()
            .map(|disk| (self.view.partitions.count_held_by(*disk), led(*disk)))
            .collect()
    }

    /// Adds every new replica on a live node with free space to the ISR, as its leader would after
    /// catch-up.
    pub(super) fn catch_up(&mut self) {
        for partition in self.view.partitions.values().cloned().collect::<Vec<_>>() {
            let Partition { id, epoch, version, leader, .. } = *partition;
            let joining = |disk: &&DiskId| {
                partition.member(**disk).is_none()
                    && self.view.nodes.is_up(**disk)
                    && !self.view.nodes.is_full(**disk)
            };
            let joining = partition.replicas.iter().filter(joining);
            let state = IsrState::Whole;
            let boot = |disk: &DiskId| self.view.nodes[disk].boot;
            let addition = |disk: &DiskId| IsrAddition { disk: *disk, boot: boot(disk), state };
            let added: Vec<IsrAddition> = joining.map(addition).collect();
            if !added.is_empty() {
                let by = (leader, boot(&leader));
                let removed = Vec::new();
                let adjustment = IsrChange { partition: id, epoch, version, added, removed };
                let change = Change::ChangeIsr { by, changes: vec![adjustment] };
                self.view.apply(self.view.version.next(), &change);
            }
        }
        assert_eq!(self.view.check(), Ok(()));
    }

    /// Runs `ticks` balancing ticks, letting new replicas catch up before each.
    fn settle(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.catch_up();
            self.tick(BALANCE_INTERVAL / 2);
        }
    }

    pub(super) fn set_all_log_ends(&mut self) {
        let disks: Vec<DiskId> = self.view.nodes.keys().copied().collect();
        disks.into_iter().for_each(|disk| self.set_log_end(disk, 1, 5, 5));
    }

    pub(super) fn set_full(&mut self, disk: u128, is_full: bool) {
        let nodes = vec![(DiskId(disk), self.view.nodes[&DiskId(disk)].boot)];
        self.commit(&Change::SetDiskFull { nodes, is_full });
    }
}

#[test]
fn new_node_gets_its_share_without_reducing_redundancy() {
    let mut harness = Harness::new(3, 40);
    harness.set_all_log_ends();
    harness.register(DiskId(4), 1);
    harness.set_all_log_ends();
    harness.tick(BALANCE_AFTER / 2);
    assert_eq!(harness.loads()[3], (0, 0), "rebalancing starts after a delay");
    harness.tick(BALANCE_AFTER);
    let placed = harness.loads()[3].0;
    assert_eq!(placed, MOVES_MAX, "concurrent moves are limited");
    harness.tick(BALANCE_INTERVAL);
    assert_eq!(harness.loads()[3].0, MOVES_MAX, "no new moves while these run");
    let is_complete = |one: &Partition| one.in_sync.len() == 3 && !one.frozen;
    assert!(
        harness.view.partitions.values().all(|one| is_complete(one)),
        "no replica is dropped early"
    );
    harness.settle(60);
    assert_eq!(harness.loads().iter().map(|(held, _)| *held).collect::<Vec<_>>(), [30; 4]);
    assert_eq!(harness.loads().iter().map(|(_, led)| *led).collect::<Vec<_>>(), [10; 4]);
    let changes = harness.committed.len();
    harness.settle(60);
    assert_eq!(harness.committed.len(), changes, "no further changes");
}

#[test]
fn rebalancing_converges_after_a_node_was_briefly_full() {
    let mut harness = Harness::with_zones(&["a", "a", "b", "b"], 40);
    harness.set_all_log_ends();
    harness.settle(60);
    harness.set_full(4, true);
    harness.settle(1);
    harness.set_full(4, false);
    harness.register_in(DiskId(5), 1, "a");
    harness.set_all_log_ends();
    harness.settle(200);
    let changes = harness.committed.len();
    harness.settle(60);
    assert_eq!(harness.committed.len(), changes, "no further changes");
}

#[test]
fn new_zone_gets_replicas_although_a_node_was_briefly_full() {
    for full in 1..=3 {
        let mut harness = Harness::with_zones(&["a", "a", "b"], 6);
        harness.set_all_log_ends();
        harness.set_full(full, true);
        harness.settle(4);
        harness.set_full(full, false);
        harness.register_in(DiskId(4), 1, "c");
        harness.set_all_log_ends();
        harness.settle(60);
        let held: Vec<usize> = harness.loads().iter().map(|(held, _)| *held).collect();
        assert_eq!([held[0] + held[1], held[2], held[3]], [6; 3], "node {full} was full");
    }
}

#[test]
fn decommissioning_node_is_drained() {
    let mut harness = Harness::new(4, 20);
    harness.set_all_log_ends();
    harness.commit(&Change::Decommission { disk: DiskId(2), mode: Leaving::Empty });
    harness.tick(Duration::ZERO);
    let held = harness.view.partitions.count_held_by(DiskId(2));
    assert!(held > 0, "replicas stay until they are replaced");
    harness.settle(20);
    assert_eq!(harness.loads()[1], (0, 0));
    assert!(harness.view.partitions.values().all(|one| one.in_sync.len() == 3));
    let held: Vec<usize> = harness.loads().iter().map(|(held, _)| *held).collect();
    assert_eq!(held, [20, 0, 20, 20]);
}

#[test]
fn decommission_does_not_wait_for_a_full_disk() {
    let mut harness = Harness::new(5, 20);
    harness.set_all_log_ends();
    harness.settle(60);
    harness.commit(&Change::Decommission { disk: DiskId(1), mode: Leaving::Empty });
    harness.tick(Duration::ZERO);
    // Node 2 is the target of some replacement replicas.
    harness.set_full(2, true);
    harness.settle(120);
    assert_eq!(harness.loads()[0], (0, 0));
}

#[test]
fn decommissioning_one_of_three_nodes_leaves_two_replicas() {
    let mut harness = Harness::new(3, 4);
    harness.set_all_log_ends();
    harness.commit(&Change::Decommission { disk: DiskId(1), mode: Leaving::Empty });
    harness.settle(10);
    assert_eq!(harness.loads()[0], (0, 0));
    let two = |one: &Partition| (one.in_sync.len(), one.min_in_sync) == (2, 1);
    assert!(harness.view.partitions.values().all(|one| two(one)));
}

#[test]
fn leadership_returns_to_a_restarted_node_after_a_delay() {
    let mut harness = Harness::new(3, 12);
    harness.set_all_log_ends();
    harness.fail(&[DiskId(1)]);
    harness.tick(Duration::ZERO);
    harness.tick(Duration::ZERO);
    assert_eq!(harness.loads()[0].1, 0);
    harness.register(DiskId(1), 2);
    harness.catch_up();
    harness.tick(BALANCE_AFTER / 2);
    assert_eq!(harness.loads()[0].1, 0, "a node that just returned may fail again");
    harness.settle(60);
    assert_eq!(harness.loads(), [(12, 4); 3]);
}

#[test]
fn leadership_is_balanced_through_intermediate_nodes() {
    let mut harness = Harness::new(10, 50);
    harness.set_all_log_ends();
    // Make the replica with the lowest disk id the leader of each partition.
    for partition in harness.view.partitions.values().cloned().collect::<Vec<_>>() {
        let Partition { id: partition, epoch, version, leader, ref replicas, .. } = *partition;
        let first = replicas.iter().min().copied().filter(|first| *first != leader);
        let [filled, removed, lost, placed, dropped] = [const { Vec::new() }; 5];
        let leader = first;
        let change = PartitionChange {
            partition,
            epoch,
            version,
            leader,
            filled,
            removed,
            lost,
            placed,
            dropped,
        };
        if first.is_some() {
            harness.commit(&Change::ChangePartitions { changes: vec![change] });
        }
    }
    assert!(harness.loads()[0].1 > 10, "{:?}", harness.loads());
    harness.tick(BALANCE_AFTER);
    harness.settle(60);
    assert_eq!(harness.loads().iter().map(|(_, led)| *led).collect::<Vec<_>>(), [5; 10]);
    let changes = harness.committed.len();
    harness.settle(60);
    assert_eq!(harness.committed.len(), changes, "no further changes");
}

#[test]
fn node_that_misses_one_deadline_soon_gets_leadership() {
    let mut harness = Harness::new(3, 12);
    harness.fail(&[DiskId(1)]);
    (0..3).for_each(|_| harness.tick(Duration::from_millis(100)));
    harness.register(DiskId(1), 2);
    // No node reports its log end during the first attempt.
    (0..70).for_each(|_| harness.tick(Duration::from_millis(100)));
    assert_eq!(harness.loads()[0].1, 0);
    harness.set_all_log_ends();
    (0..200).for_each(|_| harness.tick(Duration::from_millis(100)));
    assert_eq!(harness.loads()[0].1, 4);
}

#[test]
fn unresponsive_or_slow_node_gets_no_leadership_for_a_while() {
    let mut harness = Harness::new(3, 12);
    harness.fail(&[DiskId(1)]);
    (0..3).for_each(|_| harness.tick(Duration::from_millis(100)));
    harness.register(DiskId(1), 2);
    harness.settle(60);
    assert_eq!(harness.loads()[0].1, 0, "no node reports its log end");
    harness.set_all_log_ends();
    harness.settle(60);
    assert_eq!(harness.loads()[0].1, 0, "the node is still in its cooldown");
    harness.tick(SLOW_NODE_COOLDOWN);
    harness.failover.rebalance();
    harness.settle(60);
    assert_eq!(harness.loads()[0].1, 4);
    // The node reports, as leader, that it or a required follower is slow.
    let led: Vec<_> =
        harness.view.partitions.values().filter(|one| one.leader == DiskId(1)).collect();
    let led: Vec<_> = led.iter().map(|one| (one.id, one.epoch)).collect();
    led.iter().for_each(|(id, epoch)| harness.failover.complain(DiskId(1), *id, *epoch));
    harness.settle(60);
    assert_eq!(harness.loads()[0].1, 0, "leadership does not return");
}

#[test]
fn decommissioning_nodes_get_no_replicas_even_without_other_targets() {
    let mut harness = Harness::new(4, 6);
    harness.set_all_log_ends();
    let leave = |disk| Change::Decommission { disk: DiskId(disk), mode: Leaving::Empty };
    (1..=3).for_each(|disk| harness.commit(&leave(disk)));
    harness.fail(&[DiskId(4)]);
    let held =
        |harness: &Harness| harness.loads()[..3].iter().map(|(held, _)| *held).sum::<usize>();
    let before = held(&harness);
    (0..20).for_each(|_| harness.tick(BALANCE_INTERVAL));
    assert!(held(&harness) <= before, "{:?}", harness.loads());
    harness.register(DiskId(4), 2);
    harness.set_all_log_ends();
    harness.settle(60);
    assert_eq!(harness.loads(), [(0, 0), (0, 0), (0, 0), (6, 6)]);
}

#[test]
fn no_rebalancing_while_a_recently_failed_node_may_return() {
    let mut harness = Harness::new(4, 20);
    harness.set_all_log_ends();
    harness.fail(&[DiskId(3)]);
    harness.tick(Duration::ZERO);
    harness.tick(Duration::ZERO);
    let before = harness.loads();
    harness.register(DiskId(5), 1);
    harness.set_all_log_ends();
    (0..9).for_each(|_| harness.tick(Duration::from_secs(2)));
    assert_eq!(harness.loads()[..4], before[..]);
    harness.register(DiskId(3), 2);
    harness.settle(90);
    assert_eq!(harness.loads(), [(12, 4); 5]);
}

#[test]
fn node_with_full_disk_hands_over_leadership_if_others_can_commit() {
    let mut harness = Harness::new(3, 6);
    harness.set_all_log_ends();
    harness.set_full(1, true);
    harness.settle(4);
    assert_eq!(harness.loads()[0], (6, 0));
    harness.settle(20);
    assert_eq!(harness.loads(), [(6, 0), (6, 3), (6, 3)], "the other nodes share the leadership");
    // With two full disks, the one remaining node cannot commit alone, so leadership stays.
    let changes = harness.committed.len();
    harness.set_full(2, true);
    harness.settle(20);
    assert_eq!(harness.committed.len(), changes);
    (1..3).for_each(|disk| harness.set_full(disk, false));
    harness.settle(20);
    assert_eq!(harness.loads(), [(6, 2); 3]);
}

#[test]
fn replicas_on_a_full_disk_move_to_another_node() {
    let mut harness = Harness::new(3, 20);
    harness.set_all_log_ends();
    harness.set_full(1, true);
    harness.settle(20);
    for partition in harness.view.partitions.values().cloned().collect::<Vec<_>>() {
        let Partition { id, epoch, version, leader, .. } = *partition;
        let adjustment = IsrChange {
            partition: id,
            epoch,
            version,
            added: Vec::new(),
            removed: vec![DiskId(1)],
        };
        let by = (leader, harness.view.nodes[&leader].boot);
        harness.commit(&Change::ChangeIsr { by, changes: vec![adjustment] });
    }
    harness.register(DiskId(4), 1);
    harness.set_all_log_ends();
    harness.settle(60);
    let is_complete = |one: &Partition| one.in_sync.len() == 3 && one.replicas.len() == 3;
    assert!(harness.view.partitions.values().all(|one| is_complete(one)));
    assert_eq!(harness.loads()[0], (0, 0), "dropping the replicas frees space");
    harness.set_full(1, false);
    harness.settle(60);
    assert_eq!(harness.loads()[0], (0, 0), "no replicas return soon: the disk would fill up again");
    harness.settle(7_300);
    assert_eq!(harness.loads(), [(15, 5); 4]);
}

#[test]
fn only_a_lasting_imbalance_moves_a_leader() {
    let mut harness = Harness::new(3, 6);
    harness.set_all_log_ends();
    harness.settle(60);
    assert_eq!(harness.loads(), [(6, 2); 3]);
    let elect = |harness: &mut Harness, leader| {
        let Partition { id: partition, epoch, version, .. } = harness.partition();
        let [filled, removed, lost, placed, dropped] = [const { Vec::new() }; 5];
        let change = PartitionChange {
            partition,
            epoch,
            version,
            leader,
            filled,
            removed,
            lost,
            placed,
            dropped,
        };
        harness.commit(&Change::ChangePartitions { changes: vec![change] });
    };
    let home = harness.partition().leader;
    let changes = harness.committed.len();
    let other = harness.isr().into_iter().find(|disk| *disk != home);
    // Two imbalances of ten seconds each do not add up.
    for leader in [other, Some(home), other] {
        elect(&mut harness, leader);
        harness.settle(20);
        assert_eq!((harness.partition().led_by(), harness.committed.len()), (leader, changes));
    }
    harness.settle(20);
    assert_eq!(harness.loads(), [(6, 2); 3]);
}

#[test]
fn node_with_cold_tables_leads_no_task_until_they_are_warm() {
    let mut harness = Harness::new(3, 3);
    let name = "_sys.sessions".parse().expect("valid name");
    let config = TopicConfig { partitions: 9, ..TopicConfig::default() };
    harness.commit(&Change::create_topic(name, config));
    harness.set_all_log_ends();
    let tasks = |harness: &Harness, disk| {
        let led = harness.view.partitions.values().filter(|one| one.leader == DiskId(disk));
        led.filter(|one| one.topic.is_internal()).count()
    };
    let before = tasks(&harness, 2);
    harness.set_log_end(DiskId(2), 1, 6, 5);
    harness.log_ends.entry(DiskId(2)).and_modify(|end| end.is_cold = true);
    harness.fail(&[DiskId(1)]);
    harness.tick(Duration::ZERO);
    harness.tick(Duration::ZERO);
    assert_eq!([1, 2, 3].map(|disk| tasks(&harness, disk)), [0, before, 9 - before]);

    harness.register(DiskId(1), 2);
    harness.set_log_end(DiskId(1), 1, 5, 5);
    harness.log_ends.entry(DiskId(1)).and_modify(|end| end.is_cold = true);
    harness.settle(60);
    assert_eq!(tasks(&harness, 1), 0);
    harness.set_all_log_ends();
    harness.settle(60);
    assert_eq!(harness.loads(), [(12, 4); 3]);
}

#[test]
fn leaderships_spread_over_the_survivors_and_return_within_30_seconds() {
    let mut harness = Harness::new(3, 1_000);
    for name in ["u", "v"] {
        let config = TopicConfig { partitions: 1_000, ..TopicConfig::default() };
        harness.commit(&Change::create_topic(name.parse().expect("valid name"), config));
    }
    harness.set_all_log_ends();
    harness.fail(&[DiskId(3)]);
    (0..3).for_each(|_| harness.tick(Duration::ZERO));
    let led = |harness: &Harness| harness.loads().iter().map(|(_, led)| *led).collect::<Vec<_>>();
    let after = led(&harness);
    assert!(after[0].abs_diff(after[1]) < 200 && after[2] == 0, "{after:?}");

    harness.register(DiskId(3), 2);
    harness.settle(60);
    assert_eq!(led(&harness), [1_000; 3]);
}
