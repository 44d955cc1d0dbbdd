//! Replica placement: even load, zone spread, determinism, and few moves.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proptest::test_runner::{Config, FileFailurePersistence};
use sprawl_core::cluster::placement::{Candidate, Candidates, Move, moves};
use sprawl_core::ids::{DiskId, IdHash, PartitionId};

const REGRESSIONS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../proptest-regressions/placement.txt");

fn config() -> Config {
    let persistence = FileFailurePersistence::Direct(REGRESSIONS);
    Config { failure_persistence: Some(Box::new(persistence)), cases: 64, ..Config::default() }
}

fn key(number: u64) -> u64 {
    IdHash::of(&number.to_le_bytes()).slot()
}

fn candidate(disk: u64, zone: usize, weight: u32) -> Candidate {
    let disk = DiskId(IdHash::of(&disk.to_be_bytes()).0);
    Candidate { disk, zone: format!("z{zone}"), weight, held: 0 }
}

/// Creates `count` nodes, assigned round-robin to `zones` zones.
fn nodes(count: u64, zones: usize) -> Vec<Candidate> {
    (0..count).map(|at| candidate(at, at as usize % zones, 100)).collect()
}

type Assignments = Vec<(PartitionId, u64, Vec<DiskId>)>;

fn place(nodes: &[Candidate], partitions: u64, factor: usize) -> Assignments {
    let mut candidates = Candidates::new(nodes.to_vec());
    let place = |at| (PartitionId(at), key(at), candidates.choose(key(at), factor));
    (0..partitions).map(place).collect()
}

fn loads(assignments: &Assignments) -> BTreeMap<DiskId, u64> {
    let mut loads = BTreeMap::new();
    let held = assignments.iter().flat_map(|(_, _, disks)| disks);
    held.for_each(|disk| *loads.entry(*disk).or_default() += 1);
    loads
}

fn apply_moves(assignments: &mut Assignments, moves: &[Move]) {
    for Move { partition, from, to } in moves {
        let at =
            assignments.iter().position(|(id, _, _)| id == partition).expect("known partition");
        let place = assignments[at]
            .2
            .iter()
            .position(|disk| disk == from)
            .expect("source node has the replica");
        assert!(!assignments[at].2.contains(to), "{to} holds {partition} already");
        assignments[at].2[place] = *to;
    }
}

/// Returns the zones of a partition's replicas.
fn zones(nodes: &[Candidate], disks: &[DiskId]) -> BTreeSet<String> {
    let of = |disk: &DiskId| nodes.iter().find(|node| node.disk == *disk).map(|n| n.zone.clone());
    disks.iter().filter_map(of).collect()
}

#[test]
fn hundred_nodes_are_loaded_in_proportion_to_weight() {
    let mut nodes = nodes(100, 1);
    nodes.iter_mut().take(20).for_each(|node| node.weight = 300);
    let assignments = place(&nodes, 14_000, 1);
    let loads = loads(&assignments);
    for node in &nodes {
        let share = u64::from(node.weight);
        let load = loads[&node.disk];
        assert!(load <= share * 105 / 100 + 1, "load {load} for a share of {share}");
        assert!(load >= share * 70 / 100, "load {load} for a share of {share}");
    }
}

#[test]
fn new_node_gets_its_share_with_few_other_moves() {
    let before = nodes(9, 1);
    let mut assignments = place(&before, 900, 1);
    let after = nodes(10, 1);
    let moves = moves(&Candidates::new(after.clone()), &assignments, &|_| true, 1_000);
    let new = after[9].disk;
    let to_new = moves.iter().filter(|step| step.to == new).count();
    assert_eq!(to_new, 90, "the new node gets its share");
    // Bounded-load placement leaves up to 5 % imbalance among the other nodes, which is also
    // corrected.
    assert!(moves.len() <= 90 + 45, "{} moves", moves.len());
    apply_moves(&mut assignments, &moves);
    assert!(loads(&assignments).values().all(|load| *load == 90), "{:?}", loads(&assignments));
}

#[test]
fn replicas_of_removed_node_are_spread_over_the_others() {
    let all = nodes(10, 1);
    let mut assignments = place(&all, 1_000, 1);
    let lost = loads(&assignments)[&all[9].disk] as usize;
    let moves = moves(&Candidates::new(all[..9].to_vec()), &assignments, &|_| true, 1_000);
    assert!((lost..lost + 50).contains(&moves.len()), "{} moves for {lost}", moves.len());
    apply_moves(&mut assignments, &moves);
    assert!(loads(&assignments).values().all(|load| (111..=112).contains(load)));
    let again = plan_moves(&all[..9], &assignments);
    assert_eq!(again, [], "a balanced placement needs no moves");
}

#[test]
fn replicas_sharing_a_zone_move_to_an_unused_zone() {
    // Start with two zones of three nodes, then add one node in a third zone. It gets a replica of
    // every partition, far more than its share.
    let mut all = nodes(7, 3);
    let zones = ["a", "a", "a", "b", "b", "b", "c"];
    all.iter_mut().zip(zones).for_each(|(node, zone)| node.zone = zone.to_owned());
    let mut assignments = place(&all[..6], 60, 3);
    let crowded = |assignments: &Assignments| {
        let candidates = Candidates::new(all.clone());
        assignments.iter().filter(|(_, _, disks)| candidates.neglected(disks).is_some()).count()
    };
    assert_eq!(crowded(&assignments), 60);
    let found = plan_moves(&all, &assignments);
    assert_eq!(found.len(), 60, "each partition moves once");
    apply_moves(&mut assignments, &found);
    assert_eq!(crowded(&assignments), 0, "{:?}", loads(&assignments));
    assert!(plan_moves(&all, &assignments).iter().all(|step| step.to != all[6].disk));
}

#[test]
fn surplus_replica_is_chosen_by_zone_then_by_load() {
    let mut all = nodes(4, 2);
    all.iter_mut().zip([5, 9, 1, 2]).for_each(|(node, held)| node.held = held);
    let candidates = Candidates::new(all.clone());
    let disks: Vec<DiskId> = all.iter().map(|node| node.disk).collect();
    assert_eq!(
        candidates.surplus(&[disks[0], disks[1], disks[2]]),
        Some(0),
        "zone takes precedence over load"
    );
    assert_eq!(candidates.surplus(&disks), Some(1), "the most loaded node");
    assert_eq!(
        candidates.surplus(&[disks[3], disks[0], DiskId(99)]),
        Some(1),
        "an unknown node is not chosen"
    );
    all.iter_mut().for_each(|node| (node.held, node.zone) = (4, String::new()));
    assert_eq!(Candidates::new(all).surplus(&disks), Some(3), "the last node on a tie");
}

fn plan_moves(nodes: &[Candidate], assignments: &Assignments) -> Vec<Move> {
    moves(&Candidates::new(nodes.to_vec()), assignments, &|_| true, 1_000)
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn replicas_are_on_distinct_nodes_in_as_many_zones_as_possible(
        count in 1_u64..20, zone_count in 1_usize..6, factor in 1_usize..=5,
    ) {
        let nodes = nodes(count, zone_count);
        let zones_there: BTreeSet<&str> = nodes.iter().map(|node| &*node.zone).collect();
        for (_, _, disks) in place(&nodes, 50, factor) {
            let distinct: BTreeSet<_> = disks.iter().collect();
            prop_assert_eq!(distinct.len(), factor.min(nodes.len()));
            prop_assert_eq!(zones(&nodes, &disks).len(), factor.min(zones_there.len()));
        }
    }

    #[test]
    fn placement_is_independent_of_node_order(
        shuffled in Just(nodes(12, 3)).prop_shuffle(), factor in 1_usize..=5,
    ) {
        let sorted = place(&nodes(12, 3), 40, factor);
        prop_assert_eq!(&place(&shuffled, 40, factor), &sorted);
        let fewer = |all: &[Candidate]| -> Vec<Candidate> {
            all.iter().filter(|node| node.disk != nodes(12, 3)[0].disk).cloned().collect()
        };
        let mut backwards = sorted.clone();
        backwards.reverse();
        prop_assert_eq!(plan_moves(&fewer(&shuffled), &backwards),
            plan_moves(&fewer(&nodes(12, 3)), &sorted));
    }

    #[test]
    fn load_is_bounded_with_equally_sized_zones(
        groups in 1_u64..5, factor in 1_usize..=3, partitions in 1_u64..200,
    ) {
        let nodes = nodes(groups * 3, 3);
        let assignments = place(&nodes, partitions, factor);
        let total: u64 = partitions * factor.min(nodes.len()) as u64;
        let limit = (total * 105).div_ceil(nodes.len() as u64 * 100);
        for (disk, load) in loads(&assignments) {
            // Zone spread takes precedence, so the limit holds per zone.
            prop_assert!(load <= limit + 1, "{} holds {} of {}, above the limit of {}",
                disk, load, total, limit);
        }
    }

    #[test]
    fn move_count_is_near_minimal_and_preserves_zone_spread(
        count in 4_u64..12, removed in 0_usize..3, added in 0_u64..3, factor in 1_usize..=3,
    ) {
        let before = nodes(count * 3, 3);
        let mut assignments = place(&before, 120, factor);
        let after: Vec<Candidate> =
            nodes(count * 3 + added * 3, 3).into_iter().skip(removed).collect();
        let spread = |assignments: &Assignments| -> Vec<usize> {
            assignments.iter().map(|(_, _, disks)| zones(&after, disks).len()).collect()
        };
        let held = loads(&assignments);
        let lost = before[..removed].iter().filter_map(|node| held.get(&node.disk)).sum::<u64>();
        let moves = plan_moves(&after, &assignments);
        let total = 120 * factor;
        let wanted = lost as usize + total * (added as usize * 3) / after.len();
        // Placement tolerates an imbalance of 5 % of the load plus one replica per node.
        let slack = total / 10 + 2 * after.len();
        prop_assert!(moves.len() <= wanted + slack, "{} moves, {} are needed", moves.len(), wanted);
        apply_moves(&mut assignments, &moves);
        prop_assert!(
            spread(&assignments).iter().all(|found| *found == factor),
            "{:?}",
            spread(&assignments)
        );
        let once: BTreeSet<_> = moves.iter().map(|step| (step.partition, step.from)).collect();
        prop_assert_eq!(once.len(), moves.len());
    }
}
