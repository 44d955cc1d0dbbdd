//! Balancing by load: convergence, stability, and precedence of everything else.

mod client_zones;

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::cluster::controller::*;
use sprawl_core::cluster::load::{LoadMoves, LoadReport, PartitionLoad};
use sprawl_core::cluster::metadata::*;
use sprawl_core::cluster::placement::Candidates;
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::*;

use super::Harness;
use crate::harness::registration;

const TICK: Duration = Duration::from_millis(250);
const TICKS_PER_REPORT: usize = 20;
const HOTTEST: u64 = 1 << 20;
const TARGET: f64 = 1.15;
const SIX: [(&str, u32); 6] = [("", 1); 6];

type Rates = BTreeMap<PartitionId, u64>;

/// A cluster that is sent load reports, and whose every change is checked against the limits.
struct Cluster {
    harness: Harness,
    /// The time of each partition's last leadership transfer.
    transfers: BTreeMap<PartitionId, Duration>,
    elapsed: Duration,
}

impl Cluster {
    /// Creates nodes with these zones and relative capacities, and single-partition topics.
    fn new(nodes: &[(&str, u32)], topics: usize, replication: u32) -> Self {
        let mut harness = Harness::new(1, 1);
        harness.view = View::default();
        harness.commit(&Change::Bootstrap { cluster: ClusterId(7) });
        for (disk, (zone, weight)) in (1..).zip(nodes) {
            let zone = (*zone).to_owned();
            let capacity = weight * CAPACITY_NORMAL;
            let node = Registration { zone, capacity, ..registration(DiskId(disk), Boot(1)) };
            harness.commit(&Change::Register(node));
        }
        harness.commit(&Change::Raise { level: FEATURE_LEVEL });
        harness.failover.clear();
        // The controller stores the copysets.
        harness.tick(Duration::ZERO);
        for topic in 0..topics {
            let name = format!("t{topic}").parse().expect("a valid name");
            let config = TopicConfig { replication, ..TopicConfig::default() };
            harness.view.apply(harness.view.version.next(), &Change::create_topic(name, config));
        }
        harness.set_all_log_ends();
        let mut cluster = Self { harness, transfers: BTreeMap::new(), elapsed: Duration::ZERO };
        cluster.run(60, || None);
        cluster.harness.committed.clear();
        cluster
    }

    /// Returns Zipf rates. `shift` selects which partitions are the busy ones.
    fn zipf(&self, shift: u64) -> Rates {
        let count = self.harness.view.partitions.len() as u64;
        let ids = self.harness.view.partitions.keys();
        ids.map(|id| (*id, HOTTEST / (1 + (id.0 * 37 + shift) % count))).collect()
    }

    /// Runs for `seconds`, and asks for a report every five.
    fn run(&mut self, seconds: usize, mut report: impl FnMut() -> Option<LoadReport>) {
        for tick in 0..seconds * 4 {
            if let Some(report) = (tick % TICKS_PER_REPORT == 0).then(&mut report).flatten() {
                self.harness.failover.report_load(&report, self.harness.now);
            }
            // New replicas take a while to catch up.
            if tick % 12 == 0 {
                self.harness.catch_up();
            }
            self.tick();
        }
    }

    fn tick(&mut self) {
        let before = self.harness.view.clone();
        let started = self.moves();
        self.harness.tick(TICK);
        self.elapsed += TICK;
        assert!(self.moves().leaders - started.leaders <= LOAD_LEADER_MOVES_MAX as u64);
        assert!(self.moves().replicas - started.replicas <= LOAD_REPLICA_MOVES_MAX as u64);
        let view = &self.harness.view;
        if view.version == before.version || view.nodes.values().any(|node| node.down.is_some()) {
            return;
        }
        let pins = Pins::of(view);
        for (id, partition) in view.partitions.iter() {
            let wanted = view.replicas_wanted(&partition.config);
            assert!(partition.in_sync.len() >= wanted, "the ISR of {id} shrank");
            if partition.leader != before.partitions[id].leader && pins.contains(*id) {
                let last = self.transfers.insert(*id, self.elapsed);
                let since = last.map(|last| self.elapsed - last + TICK);
                assert!(since.is_none_or(|since| since >= LOAD_LEADER_COOLDOWN), "{id}: {since:?}");
            }
        }
    }

    fn run_steady(&mut self, seconds: usize, rates: &Rates) {
        self.run(seconds, || Some(report(rates, &Rates::new())));
    }

    /// Runs until the first step has stored its pins, and has not started its moves yet.
    fn run_until_pinned(&mut self, rates: &Rates) -> Pins {
        for _ in 0..400 {
            self.harness.failover.report_load(&report(rates, &Rates::new()), self.harness.now);
            self.tick();
            if self.has_pins() {
                return Pins::of(&self.harness.view);
            }
        }
        panic!("nothing was pinned");
    }

    fn has_pins(&self) -> bool {
        Pins::of(&self.harness.view) != Pins::default()
    }

    fn moves(&self) -> LoadMoves {
        self.harness.failover.load_moves()
    }

    /// Returns the highest ratio of a node's load to its share, for led and for replicated bytes.
    fn skew(&self, rates: &Rates) -> [f64; 2] {
        let view = &self.harness.view;
        let leader = |one: &Partition| vec![one.leader];
        let replicas = |one: &Partition| one.replicas.clone();
        [&leader as &dyn Fn(&Partition) -> Vec<DiskId>, &replicas].map(|carriers| {
            let mut loads: BTreeMap<DiskId, f64> = BTreeMap::new();
            for (id, rate) in rates {
                for disk in carriers(&view.partitions[id]) {
                    *loads.entry(disk).or_default() += *rate as f64;
                }
            }
            let capacity: f64 = view.nodes.values().map(|node| f64::from(node.capacity)).sum();
            let mean = loads.values().sum::<f64>() / capacity;
            let relative =
                loads.iter().map(|(disk, load)| load / f64::from(view.nodes[disk].capacity));
            relative.fold(0.0, f64::max) / mean
        })
    }

    #[track_caller]
    fn assert_balanced(&self, rates: &Rates) {
        let skew = self.skew(rates);
        assert!(skew.iter().all(|ratio| *ratio < TARGET), "led and replicated: {skew:?}");
        let view = &self.harness.view;
        let mut settled = view.partitions.values().filter(|one| one.replicas.len() == 3);
        assert!(settled.all(|one| !view.is_outside_copysets(one)));
    }

    /// Asserts that the metadata does not change while `during` runs.
    #[track_caller]
    fn assert_still(&mut self, during: impl FnOnce(&mut Self)) {
        self.harness.committed.clear();
        during(self);
        assert_eq!(self.harness.committed, []);
    }

    /// Returns six nodes on which Zipf load has been balanced.
    fn balanced() -> (Self, Rates) {
        let mut cluster = Self::new(&SIX, 200, 3);
        let rates = cluster.zipf(0);
        cluster.run_steady(300, &rates);
        cluster.assert_balanced(&rates);
        assert!(cluster.moves().leaders > 0);
        (cluster, rates)
    }
}

fn report(measured: &Rates, forecast: &Rates) -> LoadReport {
    let load = |(id, rate): (&PartitionId, &u64)| PartitionLoad {
        partition: *id,
        bytes_per_second: *rate,
        forecast_bytes_per_second: forecast.get(id).copied().unwrap_or(0),
    };
    LoadReport { partitions: measured.iter().map(load).collect() }
}

/// Returns a source of reports in which each rate is off by up to 30 %.
fn noisy(rates: &Rates, mut state: u64) -> impl FnMut() -> Option<LoadReport> {
    move || {
        let mut jitter = |rate: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            rate * (70 + (state >> 33) % 61) / 100
        };
        Some(report(&rates.iter().map(|(id, rate)| (*id, jitter(*rate))).collect(), &Rates::new()))
    }
}

#[test]
fn zipf_load_is_balanced_within_a_minute_and_then_stays() {
    for shift in 0..20 {
        let mut cluster = Cluster::new(&SIX, 200, 3);
        let rates = cluster.zipf(shift * 7);
        let before = cluster.skew(&rates);
        assert!(before[0] > TARGET, "equal counts do not balance this load");
        cluster.run_steady(60, &rates);
        println!("{before:.3?} {:.3?} {:?}", cluster.skew(&rates), cluster.moves());
        cluster.assert_balanced(&rates);
        cluster.run_steady(180, &rates);
        cluster.assert_still(|cluster| cluster.run_steady(600, &rates));
        cluster.assert_balanced(&rates);
    }
}

#[test]
fn capacities_and_zones_hold() {
    let nodes = [("a", 2), ("a", 1), ("b", 2), ("b", 1), ("c", 2), ("c", 1)];
    let mut cluster = Cluster::new(&nodes, 200, 3);
    let mut rates = cluster.zipf(3);
    // No partition may be too large for a small node.
    rates.values_mut().for_each(|rate| *rate = (*rate).min(HOTTEST / 3));
    let small = cluster.harness.view.partitions.held_by(DiskId(2));
    small.for_each(|one| *rates.entry(one.id).or_default() += HOTTEST / 30);
    cluster.run_steady(400, &rates);
    cluster.assert_balanced(&rates);
    assert!(cluster.moves().replicas > 0);
    let view = &cluster.harness.view;
    let candidates = Candidates::of(&cluster.harness.view);
    assert!(view.partitions.values().all(|one| candidates.neglected(&one.replicas).is_none()));
}

#[test]
fn unreplicated_topics_are_balanced() {
    let mut cluster = Cluster::new(&SIX, 200, 1);
    let rates = cluster.zipf(0);
    cluster.run_steady(300, &rates);
    cluster.assert_balanced(&rates);
}

#[test]
fn noise_causes_few_moves_and_a_shift_is_followed() {
    let (mut cluster, _) = Cluster::balanced();
    for shift in [50, 101, 150] {
        let rates = cluster.zipf(shift);
        cluster.run(600, noisy(&rates, shift));
        cluster.assert_balanced(&rates);
        let before = cluster.moves();
        cluster.run(3_600, noisy(&rates, shift + 1));
        let after = cluster.moves();
        let moves = after.leaders - before.leaders + after.replicas - before.replicas;
        println!("{moves} moves in an hour of noise");
        assert!(moves <= 20, "{moves} moves in an hour of noise");
        cluster.assert_balanced(&rates);
    }
}

#[test]
fn load_moves_before_a_forecast_peak() {
    let mut cluster = Cluster::new(&SIX, 200, 3);
    let view = cluster.harness.view.clone();
    let flat: Rates = view.partitions.keys().map(|id| (*id, 10_000)).collect();
    cluster.assert_still(|cluster| cluster.run_steady(120, &flat));
    let mut peak = flat.clone();
    let rising = view.partitions.values().filter(|one| one.leader == DiskId(1)).take(6);
    peak.extend(rising.map(|one| (one.id, 150_000)));
    assert!(cluster.skew(&peak)[0] > 2.0);
    cluster.run(240, || Some(report(&flat, &peak)));
    cluster.assert_balanced(&peak);
}

#[test]
fn little_traffic_a_short_burst_and_stale_reports_move_nothing() {
    let mut cluster = Cluster::new(&SIX, 200, 3);
    let rates = cluster.zipf(0);
    let little: Rates = rates.iter().map(|(id, rate)| (*id, rate / 30)).collect();
    assert!(little.values().sum::<u64>() < LOAD_TRAFFIC_MIN);
    cluster.assert_still(|cluster| {
        cluster.run_steady(300, &little);
        cluster.run_steady(10, &rates);
        cluster.run(300, || None);
    });
}

#[test]
fn extreme_and_unknown_entries_are_harmless() {
    let mut cluster = Cluster::new(&SIX, 20, 3);
    let rates: Rates = (0..40).map(|id| (PartitionId(id), u64::MAX)).collect();
    let mut twice = report(&rates, &rates);
    twice.partitions.extend(twice.partitions.clone());
    cluster.run(300, || Some(twice.clone()));
    cluster.assert_still(|cluster| cluster.run(300, || Some(twice.clone())));
}

#[test]
fn pause_in_reports_and_new_controller_undo_nothing() {
    let (mut cluster, rates) = Cluster::balanced();
    let moves = cluster.moves();
    let counts = cluster.harness.loads();
    assert!(counts.iter().any(|(_, led)| *led < 25), "counts are uneven: {counts:?}");
    cluster.assert_still(|cluster| {
        cluster.run(600, || None);
        cluster.harness.failover.clear();
        cluster.run(600, || None);
        cluster.run_steady(300, &rates);
    });
    assert_eq!(cluster.moves(), moves, "the counters outlive a term");
}

#[test]
fn new_controller_finishes_a_replica_move_as_planned() {
    let mut cluster = Cluster::new(&SIX, 200, 3);
    let rates: Rates =
        cluster.harness.view.partitions.held_by(DiskId(1)).map(|one| (one.id, 50_000)).collect();
    for _ in 0..400 {
        cluster.harness.failover.report_load(&report(&rates, &Rates::new()), cluster.harness.now);
        cluster.tick();
    }
    let moves = Pins::of(&cluster.harness.view).moves;
    assert_eq!(moves.len(), LOAD_REPLICA_MOVES_MAX, "no more start while these are copying");
    cluster.harness.failover = Failover::default();
    cluster.run(60, || None);
    for (id, (from, to)) in moves {
        let replicas = &cluster.harness.view.partitions[&id].replicas;
        assert!(replicas.contains(&to) && !replicas.contains(&from), "{id}: {replicas:?}");
    }
    assert_eq!(Pins::of(&cluster.harness.view).moves, BTreeMap::new());
}

#[test]
fn counts_return_when_pins_are_released() {
    let idle = || Some(LoadReport::default());
    let releases: [&dyn Fn(&mut Cluster); 3] = [
        &|cluster| cluster.run(UNPIN_UNREPORTED_AFTER.as_secs() as usize, || None),
        &|cluster| cluster.run(UNPIN_IDLE_AFTER.as_secs() as usize + 120, idle),
        &|cluster| {
            cluster.run(60, || None);
            cluster.harness.failover.rebalance();
        },
    ];
    for release in releases {
        let (mut cluster, _) = Cluster::balanced();
        release(&mut cluster);
        cluster.run(120, || None);
        assert!(!cluster.has_pins() && is_even(&cluster.harness.view));
    }
}

#[test]
fn new_node_gets_load_and_idle_partitions() {
    let mut cluster = Cluster::new(&SIX[..4], 200, 3);
    let mut rates = cluster.zipf(0);
    rates.retain(|_, rate| *rate >= HOTTEST / 100);
    cluster.run_steady(300, &rates);
    cluster.harness.commit(&Change::Register(registration(DiskId(5), Boot(1))));
    cluster.harness.set_all_log_ends();
    cluster.run_steady(600, &rates);
    cluster.assert_balanced(&rates);
    assert!(is_even(&cluster.harness.view), "the idle partitions are balanced by count");
    cluster.assert_still(|cluster| cluster.run_steady(600, &rates));
}

#[test]
fn thirteenth_node_takes_load_although_no_node_is_overloaded() {
    let mut cluster = Cluster::new(&[("", 1); 12], 312, 3);
    let rates: Rates = cluster.harness.view.partitions.keys().map(|id| (*id, 10_000)).collect();
    let pins = Pins { partitions: rates.keys().copied().collect(), ..Pins::default() };
    cluster.harness.commit(&pins.change_from(&Pins::default()));
    cluster.assert_still(|cluster| cluster.run_steady(60, &rates));
    cluster.harness.commit(&Change::Register(registration(DiskId(13), Boot(1))));
    cluster.harness.set_all_log_ends();
    cluster.run_steady(600, &rates);
    // A share is 72 replicas and 24 leaderships.
    let (held, led) = cluster.harness.loads()[12];
    assert!(held >= 62 && led >= 21, "{held} replicas and {led} leaderships");
    cluster.assert_still(|cluster| cluster.run_steady(600, &rates));
}

#[test]
fn quiet_cluster_releases_pins_only_after_a_change_of_nodes_or_controller() {
    let idle = || Some(LoadReport::default());
    let changes: [fn(&mut Harness); 2] = [
        |harness| harness.failover.clear(),
        |harness| harness.commit(&Change::Register(registration(DiskId(7), Boot(1)))),
    ];
    for change in changes {
        let (mut cluster, _) = Cluster::balanced();
        cluster.run(600, idle);
        change(&mut cluster.harness);
        cluster.harness.set_all_log_ends();
        cluster.run(50, idle);
        assert!(!Pins::of(&cluster.harness.view).partitions.is_empty());
        cluster.run(300, idle);
        assert!(!cluster.has_pins() && is_even(&cluster.harness.view));
    }
}

#[test]
fn step_starts_before_the_count_moves_that_its_pins_cause() {
    let mut cluster = Cluster::new(&SIX, 200, 3);
    let led = cluster.harness.view.partitions.values().filter(|one| one.leader == DiskId(1));
    let rates: Rates = led.map(|one| (one.id, 50_000)).collect();
    cluster.run_until_pinned(&rates);
    assert_eq!(cluster.moves().leaders, 0);
    cluster.run(2, || None);
    assert!(cluster.moves().leaders > 0);
}

#[test]
fn record_of_an_uncommitted_move_is_kept_for_the_cooldown() {
    let mut cluster = Cluster::new(&SIX, 200, 3);
    let mut rates: Rates = cluster.harness.view.partitions.keys().map(|id| (*id, 10_000)).collect();
    rates.extend(cluster.harness.view.partitions.held_by(DiskId(1)).map(|one| (one.id, 50_000)));
    let planned = cluster.run_until_pinned(&rates).moves;
    let before_moves = cluster.harness.view.clone();
    cluster.run(1, || None);
    assert!(!planned.is_empty() && cluster.moves().replicas > 0);
    // The changes that start the moves do not commit.
    cluster.harness.view = before_moves;
    cluster.run(30, || None);
    let stored = Pins::of(&cluster.harness.view).moves;
    assert!(planned.iter().all(|(id, ends)| stored.get(id) == Some(ends)), "{stored:?}");
    cluster.run(LOAD_REPLICA_COOLDOWN.as_secs() as usize, || None);
    assert_eq!(Pins::of(&cluster.harness.view).moves, BTreeMap::new());
}

#[test]
fn failover_full_disks_and_decommissioning_override_pins() {
    let led = |cluster: &Cluster, node: usize| cluster.harness.loads()[node - 1].1;
    let (mut cluster, rates) = Cluster::balanced();
    let moves = cluster.moves();
    cluster.harness.fail(&[DiskId(1)]);
    cluster.run_steady(50, &rates);
    assert_eq!((led(&cluster, 1), cluster.moves()), (0, moves), "the node may still return");

    let (mut cluster, rates) = Cluster::balanced();
    let held = cluster.harness.view.partitions.count_held_by(DiskId(2));
    cluster.transfers.clear();
    cluster.harness.set_full(2, true);
    cluster.run_steady(300, &rates);
    assert_eq!(led(&cluster, 2), 0);
    assert!(cluster.harness.view.partitions.count_held_by(DiskId(2)) <= held);

    let (mut cluster, rates) = Cluster::balanced();
    cluster.transfers.clear();
    cluster.harness.commit(&Change::Decommission { disk: DiskId(3), mode: Leaving::Empty });
    cluster.run_steady(60, &rates);
    assert_eq!((cluster.harness.loads()[2], cluster.moves()), ((0, 0), moves));
}

#[test]
fn ten_thousand_partitions_are_balanced() {
    let mut cluster = Cluster::new(&SIX, 10_000, 3);
    let rates = cluster.zipf(0);
    cluster.run_steady(120, &rates);
    cluster.assert_balanced(&rates);
}
