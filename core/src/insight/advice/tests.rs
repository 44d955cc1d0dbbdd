//! Tests of the advisor's rules and hysteresis.

use super::*;

struct Cluster {
    advisor: Advisor,
    seen: Observation,
}

impl Cluster {
    fn new(nodes: u32) -> Self {
        let node_price = Some(100.0);
        let seen = Observation { nodes, replication: 3, node_price, ..Observation::default() };
        let mut cluster = Self { advisor: Advisor::default(), seen };
        for signal in Signal::ALL {
            cluster.load(signal, 1.0);
        }
        cluster
    }

    fn load(&mut self, signal: Signal, measured: f64) -> &mut Demand {
        let demand = Demand { measured, near_peak: measured, confidence: 0.9, far_peak: measured };
        self.seen.demands[signal as usize].insert(demand)
    }

    /// Returns the changes, as `+id` and `-id`.
    fn run(&mut self, seconds: u64) -> Vec<String> {
        let mut changes = Vec::new();
        for _ in 0..seconds {
            self.seen.time.0 += 1_000;
            changes.extend(self.advisor.observe(&self.seen, &Thresholds::default()));
        }
        let show = |change| match change {
            AdviceChange::Raised(advice) => format!("+{}", advice.action.id()),
            AdviceChange::Cleared(advice) => format!("-{}", advice.action.id()),
        };
        changes.into_iter().map(show).collect()
    }

    fn only(&self) -> &Advice {
        assert_eq!(self.advisor.advice().count(), 1);
        self.advisor.advice().next().expect("one advice")
    }
}

#[test]
fn cpu_use_without_traffic_gives_no_advice() {
    let mut cluster = Cluster::new(1);
    cluster.load(Signal::Cpu, 100.0);
    assert!(cluster.run(2_000).is_empty());
    cluster.seen.is_active = true;
    assert_eq!(cluster.run(10), ["+scale_up:cpu"]);
}

#[test]
fn scale_up_advice_has_a_cost_and_clears_only_below_the_band() {
    let mut cluster = Cluster::new(3);
    cluster.load(Signal::MessageRate, 7_000.0);
    assert_eq!(cluster.run(30), ["+scale_up:message_rate"]);
    assert_eq!((cluster.only().nodes, cluster.only().monthly_cost_change), (Some(5), Some(200.0)));
    assert!(cluster.only().reason.contains("7000 messages/s"));
    cluster.load(Signal::MessageRate, 4_700.0);
    assert!(cluster.run(120).is_empty());
    cluster.load(Signal::MessageRate, 4_400.0);
    assert_eq!(cluster.run(45), ["-scale_up:message_rate"]);
    assert_eq!(cluster.advisor.recommended_nodes(), None);
}

#[test]
fn lost_node_does_not_inflate_the_use_of_the_others() {
    let mut cluster = Cluster::new(3);
    cluster.seen.is_active = true;
    cluster.load(Signal::Cpu, 95.0);
    cluster.load(Signal::Memory, 65.0);
    assert_eq!(cluster.run(40), ["+scale_up:cpu"]);
    cluster.seen.nodes = 2;
    assert!(cluster.run(8).is_empty());
    assert!(cluster.only().reason.starts_with("CPU use per node is 95 %"), "{:?}", cluster.only());
}

#[test]
fn followed_advice_does_not_ask_for_more_nodes() {
    let mut cluster = Cluster::new(3);
    cluster.load(Signal::MessageRate, 7_000.0);
    cluster.run(30);
    cluster.seen.nodes = 5;
    cluster.load(Signal::MessageRate, 4_200.0);
    cluster.run(1);
    assert_eq!(cluster.advisor.recommended_nodes(), Some(5));
    assert_eq!(cluster.run(10), ["-scale_up:message_rate"]);
}

#[test]
fn short_spike_and_doubtful_forecast_give_no_advice() {
    let mut cluster = Cluster::new(3);
    cluster.run(30);
    cluster.load(Signal::MessageRate, 90_000.0).confidence = 0.2;
    assert!(cluster.run(5).is_empty());
    let doubtful = Demand { measured: 1.0, near_peak: 9_000.0, confidence: 0.5, far_peak: 0.0 };
    *cluster.load(Signal::MessageRate, 0.0) = doubtful;
    assert!(cluster.run(60).is_empty());
    *cluster.load(Signal::MessageRate, 0.0) = Demand { confidence: 0.8, ..doubtful };
    assert_eq!(cluster.run(10), ["+scale_up:message_rate"]);
    assert!(cluster.only().reason.contains("forecast to reach 9000"));
}

#[test]
fn scale_down_waits_and_keeps_the_nodes_that_replication_needs() {
    let mut cluster = Cluster::new(5);
    cluster.seen.replication = 4;
    assert!(cluster.run(890).is_empty());
    assert_eq!(cluster.run(40), ["+scale_down"]);
    assert_eq!((cluster.only().nodes, cluster.only().monthly_cost_change), (Some(4), Some(-100.0)));
    cluster.seen.nodes = 4;
    assert_eq!(cluster.run(1), ["-scale_down"]);
    assert!(cluster.run(2_000).is_empty());
}

#[test]
fn missing_node_full_disks_or_a_later_peak_prevent_scale_down() {
    let obstacles: [fn(&mut Cluster); 3] = [
        |cluster| cluster.seen.is_partial = true,
        |cluster| cluster.seen.disks = (0..5).map(|node| (node.to_string(), 60.0)).collect(),
        |cluster| cluster.load(Signal::Cpu, 1.0).far_peak = 50.0,
    ];
    for obstacle in obstacles {
        let mut cluster = Cluster::new(5);
        obstacle(&mut cluster);
        assert!(cluster.run(1_000).is_empty());
    }
}

#[test]
fn even_load_needs_partitions_and_skewed_load_is_hot() {
    let mut cluster = Cluster::new(3);
    let load = |topic: &str, rate: f64, busiest: f64| TopicLoad {
        topic: topic.parse().expect("a topic name"),
        partitions: 2,
        rate,
        rates: [(0, rate - busiest), (1, busiest)].into(),
    };
    cluster.seen.topics = vec![
        load("even", 12_000.0, 6_000.0),
        load("skewed", 3_100.0, 3_000.0),
        load("low", 9.0, 9.0),
    ];
    assert_eq!(cluster.run(30), ["+add_partitions:even", "+hot_partition:skewed/1"]);
    assert!(cluster.advisor.advice().any(|one| one.summary.ends_with("over 3 partitions")));
    cluster.seen.topics.clear();
    assert_eq!(cluster.run(10).len(), 2);
}

#[test]
fn hot_partition_stays_named_until_another_clearly_exceeds_it() {
    let mut cluster = Cluster::new(3);
    let mut run = |first: f64, second: f64, seconds| {
        cluster.seen.topics = vec![TopicLoad {
            topic: "keys".parse().expect("a topic name"),
            partitions: 16,
            rate: first + second,
            rates: [(1, first), (2, second)].into(),
        }];
        cluster.run(seconds)
    };
    let mut changes = Vec::new();
    for _ in 0..30 {
        changes.extend(run(3_100.0, 3_000.0, 1));
        changes.extend(run(3_000.0, 3_100.0, 1));
    }
    assert_eq!(changes, ["+hot_partition:keys/1"]);
    assert!(run(3_000.0, 3_100.0, 30).is_empty());
    assert_eq!(run(3_000.0, 4_500.0, 30), ["+hot_partition:keys/2", "-hot_partition:keys/1"]);
}

#[test]
fn steady_growth_predicts_a_full_disk_but_one_step_does_not() {
    let mut cluster = Cluster::new(3);
    for minute in 0..=30 {
        let step = if minute < 28 { 50.0 } else { 80.0 };
        let steady = 35.0 + f64::from(minute) / 6.0;
        cluster.seen.disks = vec![("a".to_owned(), steady), ("b".to_owned(), step)];
        cluster.run(60);
    }
    assert_eq!(cluster.only().summary, "Disk of node a full in about 6 hours");
}

#[test]
fn flapping_advice_raises_its_threshold_until_it_stops() {
    let mut cluster = Cluster::new(3);
    let mut raised = Vec::new();
    for _ in 0..5 {
        cluster.load(Signal::MessageRate, 5_200.0);
        raised.push(cluster.run(60).len());
        cluster.load(Signal::MessageRate, 4_000.0).near_peak = 4_000.0;
        cluster.run(600);
    }
    assert_eq!(raised, [1, 1, 1, 0, 0]);
}
