//! Rebalancing with known sizes: the pace of moves, and the balance of stored bytes.

use sprawl_core::cluster::controller::{BALANCE_AFTER, BALANCE_INTERVAL, MOVES_MAX};
use sprawl_core::cluster::load::{LoadReport, PartitionLoad, SizeReport};
use sprawl_core::cluster::metadata::is_even;
use sprawl_core::ids::{DiskId, PartitionId};

use super::Harness;

const LARGE: u64 = 10 << 30;

impl Harness {
    fn add_nodes(&mut self, zones: &[&str]) {
        for zone in zones {
            self.register_in(DiskId(self.view.nodes.len() as u128 + 1), 1, zone);
        }
        self.set_all_log_ends();
        self.tick(BALANCE_INTERVAL);
    }

    /// Runs with reports in which the `large` partitions are the only ones with data.
    fn run_with_sizes(&mut self, seconds: usize, large: &[PartitionId]) {
        for second in 0..seconds {
            if second % 5 == 0 {
                self.failover.report_sizes(report(large), self.now);
            }
            self.catch_up();
            (0..8).for_each(|_| self.tick(BALANCE_INTERVAL / 8));
            assert!(self.view.partitions.values().all(|one| one.in_sync.len() >= 3));
        }
    }

    /// Returns the number of `large` partitions on each node.
    fn large_replicas(&self, large: &[PartitionId]) -> Vec<usize> {
        let count =
            |disk| self.view.partitions.held_by(disk).filter(|one| large.contains(&one.id)).count();
        self.view.nodes.keys().copied().map(count).collect()
    }

    fn first_partitions_of(&self, disk: u128, count: usize) -> Vec<PartitionId> {
        self.view.partitions.held_by(DiskId(disk)).map(|one| one.id).take(count).collect()
    }
}

fn report(large: &[PartitionId]) -> SizeReport {
    SizeReport::new(large.iter().map(|id| (*id, LARGE)), true)
}

#[test]
fn concurrent_moves_are_limited_by_bytes_and_traffic() {
    for (bytes, rate, expected) in [(0, 0, 512), (32 << 20, 0, 32), (LARGE, 0, 4), (0, 1 << 20, 64)]
    {
        let mut harness = Harness::new(3, 800);
        harness.add_nodes(&[""]);
        let all = harness.first_partitions_of(1, 800);
        let sizes = SizeReport::new(all.iter().map(|id| (*id, bytes)), false);
        harness.failover.report_sizes(sizes, harness.now);
        let load = |&partition: &PartitionId| PartitionLoad {
            partition,
            bytes_per_second: rate,
            forecast_bytes_per_second: 0,
        };
        let traffic = LoadReport { partitions: all.iter().map(load).collect() };
        (0..3).for_each(|_| harness.failover.report_load(&traffic, harness.now));
        harness.tick(BALANCE_AFTER);
        (0..8).for_each(|_| harness.tick(BALANCE_INTERVAL / 4));
        assert_eq!(harness.loads()[3].0, expected, "{bytes} bytes, {rate} a second");
    }
}

#[test]
fn old_sizes_do_not_raise_the_limit() {
    let mut harness = Harness::new(3, 40);
    harness.failover.report_sizes(report(&[]), harness.now);
    harness.add_nodes(&[""]);
    harness.tick(BALANCE_AFTER * 10);
    assert_eq!(harness.loads()[3].0, MOVES_MAX);
}

#[test]
fn new_node_gets_its_empty_partitions_within_seconds() {
    let mut harness = Harness::new(3, 800);
    harness.add_nodes(&[""]);
    harness.run_with_sizes(12, &[]);
    assert!(harness.loads().iter().all(|(held, _)| *held == 600), "{:?}", harness.loads());
}

#[test]
fn new_nodes_even_out_bytes_and_counts_and_then_nothing_moves() {
    for zones in [["", "", ""], ["a", "b", "c"]] {
        let mut harness = Harness::with_zones(&zones, 60);
        let large = harness.first_partitions_of(1, 6);
        harness.add_nodes(&zones);
        harness.run_with_sizes(60, &large);
        assert_eq!(harness.large_replicas(&large), [3; 6]);
        assert!(is_even(&harness.view) && report(&large).is_even(&harness.view));
        let changes = harness.committed.len();
        harness.failover.rebalance();
        harness.run_with_sizes(20, &large);
        assert_eq!(harness.committed.len(), changes);
    }
}

#[test]
fn bytes_that_grow_uneven_move_only_if_that_lasts() {
    let mut harness = Harness::new(6, 30);
    harness.set_all_log_ends();
    harness.run_with_sizes(30, &[]);
    let large = harness.first_partitions_of(1, 6);
    harness.run_with_sizes(590, &large);
    assert_eq!(harness.large_replicas(&large)[0], 6);
    assert!(!report(&large).is_even(&harness.view));
    harness.run_with_sizes(60, &large);
    assert_eq!(harness.large_replicas(&large), [3; 6]);
}

#[test]
fn new_node_relieves_full_disks_of_idle_partitions() {
    let mut harness = Harness::new(3, 20);
    let large = harness.first_partitions_of(1, 8);
    (1..=3).for_each(|disk| harness.set_full(disk, true));
    harness.add_nodes(&[""]);
    harness.run_with_sizes(60, &large);
    assert_eq!(harness.large_replicas(&large), [6; 4]);
}

#[test]
fn next_controller_completes_the_exchanges() {
    let mut harness = Harness::new(3, 60);
    let large = harness.first_partitions_of(1, 6);
    harness.add_nodes(&["", "", ""]);
    for _ in 0..4 {
        harness.run_with_sizes(6, &large);
        harness.failover.clear();
    }
    harness.run_with_sizes(60, &large);
    assert_eq!(harness.large_replicas(&large), [3; 6]);
    assert!(is_even(&harness.view));
}
