//! Rebalancing: moving replicas and leadership to new nodes, off decommissioning or full nodes, and
//! back to restarted nodes.

use std::time::Duration;

use sprawl_core::cluster::controller::{BALANCE_AFTER, BALANCE_INTERVAL, MOVES_MAX, SLOW_REST};
use sprawl_core::cluster::metadata::*;
use sprawl_core::ids::*;

use super::World;

impl World {
    /// Returns each node's replica count and leader count, in node order.
    fn loads(&self) -> Vec<(usize, usize)> {
        let led = |disk| self.view.partitions.values().filter(|one| one.leader == disk).count();
        self.view.nodes.keys().map(|disk| (self.view.partitions_held(*disk), led(*disk))).collect()
    }

    /// Adds every new replica on a disk with free space to the ISR, as its leader would after
    /// catch-up.
    fn fill(&mut self) {
        for partition in self.view.partitions.values().cloned().collect::<Vec<_>>() {
            let Partition { id, epoch, version, leader, .. } = *partition;
            let comes =
                |disk: &&DiskId| partition.member(**disk).is_none() && !self.view.is_full(**disk);
            let comes = partition.replicas.iter().filter(comes);
            let standing = Standing::Whole;
            let boot = |disk: &DiskId| self.view.nodes[disk].boot;
            let addition = |disk: &DiskId| Addition { disk: *disk, boot: boot(disk), standing };
            let added: Vec<Addition> = comes.map(addition).collect();
            if !added.is_empty() {
                let by = (leader, boot(&leader));
                let removed = Vec::new();
                let adjustment = Adjustment { partition: id, epoch, version, added, removed };
                self.agree(&Change::Adjust { by, adjustments: vec![adjustment] });
            }
        }
    }

    /// Runs `ticks` balancing ticks, letting new replicas catch up before each.
    fn settle(&mut self, looks: usize) {
        for _ in 0..looks {
            self.fill();
            self.look(BALANCE_INTERVAL / 2);
        }
    }

    fn all_answer(&mut self) {
        let disks: Vec<DiskId> = self.view.nodes.keys().copied().collect();
        disks.into_iter().for_each(|disk| self.ends(disk, 1, 5, 5));
    }

    fn is_full(&mut self, disk: u128, is_full: bool) {
        let nodes = vec![(DiskId(disk), self.view.nodes[&DiskId(disk)].boot)];
        self.agree(&Change::Fill { nodes, is_full });
    }
}

#[test]
fn a_node_that_comes_gets_its_share_and_nobody_is_without_a_copy_meanwhile() {
    let mut world = World::new(3, 40);
    world.all_answer();
    world.register(DiskId(4), 1);
    world.all_answer();
    world.look(BALANCE_AFTER / 2);
    assert_eq!(world.loads()[3], (0, 0), "rebalancing starts after a delay");
    world.look(BALANCE_AFTER);
    let placed = world.loads()[3].0;
    assert_eq!(placed, MOVES_MAX, "concurrent moves are limited");
    world.look(BALANCE_INTERVAL);
    assert_eq!(world.loads()[3].0, MOVES_MAX, "no new moves while these run");
    let whole = |one: &Partition| one.in_sync.len() == 3 && !one.frozen;
    assert!(world.view.partitions.values().all(|one| whole(one)), "no replica is dropped early");
    world.settle(60);
    assert_eq!(world.loads().iter().map(|(held, _)| *held).collect::<Vec<_>>(), [30; 4]);
    assert_eq!(world.loads().iter().map(|(_, led)| *led).collect::<Vec<_>>(), [10; 4]);
    let changes = world.decided.len();
    world.settle(60);
    assert_eq!(world.decided.len(), changes, "no further changes");
}

#[test]
fn what_a_node_that_was_full_has_is_not_made_again_elsewhere() {
    let mut world = World::zoned(&["a", "a", "b", "b"], 40);
    world.all_answer();
    world.settle(60);
    world.is_full(4, true);
    world.settle(1);
    world.is_full(4, false);
    world.register_in(DiskId(5), 1, "a");
    world.all_answer();
    world.settle(200);
    let changes = world.decided.len();
    world.settle(60);
    assert_eq!(world.decided.len(), changes, "no further changes");
}

#[test]
fn a_node_that_is_to_leave_is_empty_in_the_end_and_its_lead_goes_first() {
    let mut world = World::new(4, 20);
    world.all_answer();
    world.agree(&Change::Decommission { disk: DiskId(2), how: Leaving::Empty });
    world.look(Duration::ZERO);
    let held = world.view.partitions_held(DiskId(2));
    assert!(held > 0, "replicas stay until they are replaced");
    world.settle(20);
    assert_eq!(world.loads()[1], (0, 0));
    assert!(world.view.partitions.values().all(|one| one.in_sync.len() == 3));
    let held: Vec<usize> = world.loads().iter().map(|(held, _)| *held).collect();
    assert_eq!(held, [20, 0, 20, 20]);
}

#[test]
fn who_leaves_does_not_wait_for_a_disk_that_is_full() {
    let mut world = World::new(5, 20);
    world.all_answer();
    world.settle(60);
    world.agree(&Change::Decommission { disk: DiskId(1), how: Leaving::Empty });
    world.look(Duration::ZERO);
    // Node 2 is the target of some replacement replicas.
    world.is_full(2, true);
    world.settle(120);
    assert_eq!(world.loads()[0], (0, 0));
}

#[test]
fn of_three_nodes_one_may_leave_and_two_copies_are_what_is_wanted_then() {
    let mut world = World::new(3, 4);
    world.all_answer();
    world.agree(&Change::Decommission { disk: DiskId(1), how: Leaving::Empty });
    world.settle(10);
    assert_eq!(world.loads()[0], (0, 0));
    let two = |one: &Partition| (one.in_sync.len(), one.min_in_sync) == (2, 1);
    assert!(world.view.partitions.values().all(|one| two(one)));
}

#[test]
fn the_lead_goes_back_to_who_lost_it_one_step_at_a_time() {
    let mut world = World::new(3, 12);
    world.all_answer();
    world.fail(&[DiskId(1)]);
    world.look(Duration::ZERO);
    world.look(Duration::ZERO);
    assert_eq!(world.loads()[0].1, 0);
    world.register(DiskId(1), 2);
    world.fill();
    world.look(BALANCE_AFTER / 2);
    assert_eq!(world.loads()[0].1, 0, "a node that just returned may fail again");
    world.settle(60);
    assert_eq!(world.loads(), [(12, 4); 3]);
}

#[test]
fn the_lead_goes_by_way_of_others_where_the_most_and_the_least_share_nothing() {
    let mut world = World::new(10, 50);
    world.all_answer();
    // Make the replica with the lowest disk id the leader of each partition.
    for partition in world.view.partitions.values().cloned().collect::<Vec<_>>() {
        let Partition { id: partition, epoch, version, leader, ref replicas, .. } = *partition;
        let first = replicas.iter().min().copied().filter(|first| *first != leader);
        let [filled, removed, lost, placed, dropped] = [const { Vec::new() }; 5];
        let leader = first;
        let ruling =
            Ruling { partition, epoch, version, leader, filled, removed, lost, placed, dropped };
        if first.is_some() {
            world.agree(&Change::Rule { rulings: vec![ruling] });
        }
    }
    assert!(world.loads()[0].1 > 10, "{:?}", world.loads());
    world.look(BALANCE_AFTER);
    world.settle(60);
    assert_eq!(world.loads().iter().map(|(_, led)| *led).collect::<Vec<_>>(), [5; 10]);
    let changes = world.decided.len();
    world.settle(60);
    assert_eq!(world.decided.len(), changes, "no further changes");
}

#[test]
fn who_does_not_say_what_it_holds_or_was_slow_is_not_handed_the_lead_for_a_while() {
    let mut world = World::new(3, 12);
    world.fail(&[DiskId(1)]);
    (0..3).for_each(|_| world.look(Duration::from_millis(100)));
    world.register(DiskId(1), 2);
    world.settle(60);
    assert_eq!(world.loads()[0].1, 0, "no node reports its log end");
    world.all_answer();
    world.settle(60);
    assert_eq!(world.loads()[0].1, 0, "the node is still in its cooldown");
    world.look(SLOW_REST);
    world.failover.rebalance();
    world.settle(60);
    assert_eq!(world.loads()[0].1, 4);
    // The node reports, as leader, that it or a required follower is slow.
    let led: Vec<_> =
        world.view.partitions.values().filter(|one| one.leader == DiskId(1)).collect();
    let led: Vec<_> = led.iter().map(|one| (one.id, one.epoch)).collect();
    led.iter().for_each(|(id, epoch)| world.failover.complain(DiskId(1), *id, *epoch));
    world.settle(60);
    assert_eq!(world.loads()[0].1, 0, "leadership does not return");
}

#[test]
fn who_is_to_leave_is_given_nothing_where_nobody_takes_anything() {
    let mut world = World::new(4, 6);
    world.all_answer();
    let leave = |disk| Change::Decommission { disk: DiskId(disk), how: Leaving::Empty };
    (1..=3).for_each(|disk| world.agree(&leave(disk)));
    world.fail(&[DiskId(4)]);
    let held = |world: &World| world.loads()[..3].iter().map(|(held, _)| *held).sum::<usize>();
    let before = held(&world);
    (0..20).for_each(|_| world.look(BALANCE_INTERVAL));
    assert!(held(&world) <= before, "{:?}", world.loads());
    world.register(DiskId(4), 2);
    world.all_answer();
    world.settle(60);
    assert_eq!(world.loads(), [(0, 0), (0, 0), (0, 0), (6, 6)]);
}

#[test]
fn while_somebody_is_down_who_may_be_back_soon_nothing_is_moved() {
    let mut world = World::new(4, 20);
    world.all_answer();
    world.fail(&[DiskId(3)]);
    world.look(Duration::ZERO);
    world.look(Duration::ZERO);
    let before = world.loads();
    world.register(DiskId(5), 1);
    world.all_answer();
    (0..9).for_each(|_| world.look(Duration::from_secs(2)));
    assert_eq!(world.loads()[..4], before[..]);
    world.register(DiskId(3), 2);
    world.settle(90);
    assert_eq!(world.loads(), [(12, 4); 5]);
}

#[test]
fn whoever_has_a_full_disk_leads_nothing_that_others_can_go_on_with() {
    let mut world = World::new(3, 6);
    world.all_answer();
    world.is_full(1, true);
    world.settle(4);
    assert_eq!(world.loads()[0], (6, 0));
    world.settle(20);
    assert_eq!(world.loads(), [(6, 0), (6, 3), (6, 3)], "the other nodes share the leadership");
    // With two full disks, the one remaining node cannot commit alone, so leadership stays.
    let changes = world.decided.len();
    world.is_full(2, true);
    world.settle(20);
    assert_eq!(world.decided.len(), changes);
    (1..3).for_each(|disk| world.is_full(disk, false));
    world.settle(20);
    assert_eq!(world.loads(), [(6, 2); 3]);
}

#[test]
fn what_a_full_disk_does_not_take_is_held_by_another_node() {
    let mut world = World::new(3, 20);
    world.all_answer();
    world.is_full(1, true);
    world.settle(20);
    for partition in world.view.partitions.values().cloned().collect::<Vec<_>>() {
        let Partition { id, epoch, version, leader, .. } = *partition;
        let (added, removed) = (Vec::new(), vec![DiskId(1)]);
        let adjustment = Adjustment { partition: id, epoch, version, added, removed };
        let by = (leader, world.view.nodes[&leader].boot);
        world.agree(&Change::Adjust { by, adjustments: vec![adjustment] });
    }
    world.register(DiskId(4), 1);
    world.all_answer();
    world.settle(60);
    let whole = |one: &Partition| one.in_sync.len() == 3 && one.replicas.len() == 3;
    assert!(world.view.partitions.values().all(|one| whole(one)));
    assert_eq!(world.loads()[0], (0, 0), "dropping the replicas frees space");
    world.is_full(1, false);
    world.settle(60);
    assert_eq!(world.loads()[0], (0, 0), "no replicas return soon: the disk would fill up again");
    world.settle(7_300);
    assert_eq!(world.loads(), [(15, 5); 4]);
}
