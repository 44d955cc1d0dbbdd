//! The policy of hot partitions and of automatic splits and merges, against a model of a topic.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::Duration;

use sprawl_core::cluster::topic::Resize;
use sprawl_core::insight::advice::{Advisor, Observation};
use sprawl_core::insight::partitions::{
    AutoSplit, FUTILE_SPLITS_MAX, HotPartition, PartitionScaler, PartitionTraffic, PublishRate,
    TopicTraffic,
};
use sprawl_core::insight::thresholds::Thresholds;
use sprawl_core::time::WallTime;

const LIMIT: PublishRate = PublishRate { messages: 100.0, bytes: 1e6 };
const SETTING: AutoSplit = AutoSplit {
    partitions_min: 1,
    partitions_max: 64,
    message_rate: 100,
    byte_rate: 1_000_000,
    sustain: Duration::from_secs(30),
    merge_after: Duration::from_secs(300),
};

/// A topic that follows the scaler's plans at once, and reports five-second averages.
#[derive(Default)]
struct Model {
    scaler: PartitionScaler,
    time: WallTime,
    setting: Option<AutoSplit>,
    ranges: Vec<Option<RangeInclusive<u64>>>,
    /// The messages per second that are spread evenly over all keys.
    even_rate: f64,
    /// The slot and the rate of each busy key.
    keys: Vec<(u64, f64)>,
    message_bytes: f64,
    recent: VecDeque<Vec<f64>>,
    unreported: Option<u32>,
    is_moving: bool,
    rejects: bool,
    hot: Vec<HotPartition>,
}

impl Model {
    fn new(partitions: u64, setting: Option<AutoSplit>) -> Self {
        let start = |number: u64| (u128::from(number) << 64) / u128::from(partitions);
        let range = |number| Some(start(number) as u64..=(start(number + 1) - 1) as u64);
        Self { setting, ranges: (0..partitions).map(range).collect(), ..Self::default() }
    }

    /// Returns the requested changes.
    fn run(&mut self, seconds: u64) -> Vec<Resize> {
        let mut requested = Vec::new();
        for _ in 0..seconds {
            self.time.0 += 1_000;
            let sample = self.sample();
            let plan = self.scaler.observe(self.time, &[sample], LIMIT);
            self.hot = plan.hot;
            for (_, resize) in plan.resizes {
                if !self.rejects {
                    self.apply(&resize);
                }
                requested.push(resize);
            }
        }
        requested
    }

    fn rate(&self, range: Option<&RangeInclusive<u64>>) -> f64 {
        let Some(range) = range else { return 0.0 };
        let keys = self.keys.iter().filter(|(slot, _)| range.contains(slot));
        let share = (range.end() - range.start()) as f64 / u64::MAX as f64;
        self.even_rate * share + keys.map(|(_, rate)| rate).sum::<f64>()
    }

    fn sample(&mut self) -> TopicTraffic {
        let rates = self.ranges.iter().map(|range| self.rate(range.as_ref())).collect();
        self.recent.push_front(rates);
        self.recent.truncate(5);
        let partitions = (0_u32..).zip(&self.ranges).map(|(number, range)| {
            let rates = self.recent.iter().filter_map(|rates| rates.get(number as usize));
            let messages = rates.sum::<f64>() / self.recent.len() as f64;
            let rate = PublishRate { messages, bytes: messages * self.message_bytes };
            let rate = (self.unreported != Some(number)).then_some(rate);
            (number, PartitionTraffic { range: range.clone(), rate })
        });
        TopicTraffic {
            topic: "t".parse().expect("a name"),
            auto_split: self.setting,
            is_moving: self.is_moving,
            partitions: partitions.collect(),
        }
    }

    fn apply(&mut self, resize: &Resize) {
        let mut take = |number: u32| self.ranges[number as usize].take().expect("a key range");
        match *resize {
            Resize::Split { partition } => {
                let (first, last) = take(partition).into_inner();
                let middle = first.midpoint(last);
                match self
                    .ranges
                    .iter()
                    .enumerate()
                    .position(|(number, range)| range.is_none() && number != partition as usize)
                {
                    Some(emptied) => self.ranges[emptied] = Some(middle + 1..=last),
                    None => self.ranges.push(Some(middle + 1..=last)),
                }
                self.ranges[partition as usize] = Some(first..=middle);
            }
            Resize::Merge { partition, into } => {
                let into = into.expect("the scaler names the neighbour");
                let mut pair = [take(partition), take(into)];
                pair.sort_by_key(|range| *range.start());
                assert_eq!(pair[0].end() + 1, *pair[1].start(), "not neighbours");
                self.ranges[into as usize] = Some(*pair[0].start()..=*pair[1].end());
            }
            Resize::Grow { .. } => panic!("the scaler does not grow topics"),
        }
    }

    fn active(&self) -> usize {
        self.ranges.iter().flatten().count()
    }

    fn hot_numbers(&self) -> Vec<u32> {
        self.hot.iter().map(|hot| hot.number).collect()
    }
}

fn splits(resizes: &[Resize]) -> usize {
    resizes.iter().filter(|resize| matches!(resize, Resize::Split { .. })).count()
}

#[test]
fn sustained_load_splits_until_no_partition_is_hot() {
    let mut model = Model::new(1, Some(SETTING));
    model.even_rate = 700.0;
    assert_eq!(model.run(30), []);
    assert_eq!(model.run(1), [Resize::Split { partition: 0 }]);
    assert_eq!(model.run(30), [], "the topic cools down after a change");
    assert_eq!(model.run(60).len(), 6, "all hot partitions split in the same round");
    assert_eq!(model.run(3_600), []);
    assert_eq!((model.active(), model.hot_numbers()), (8, vec![]));
}

#[test]
fn bytes_alone_make_a_partition_hot() {
    let mut model = Model::new(1, Some(SETTING));
    model.even_rate = 15.0;
    model.message_bytes = 100_000.0;
    assert_eq!(model.run(3_600), [Resize::Split { partition: 0 }]);
}

#[test]
fn short_bursts_and_clock_jumps_do_not_split() {
    let mut model = Model::new(1, Some(SETTING));
    for _ in 0..20 {
        model.even_rate = 1_000.0;
        assert_eq!(model.run(10), []);
        model.time.0 += 3_600_000;
        assert_eq!(model.run(5), []);
        model.even_rate = 0.0;
        model.time.0 -= 60_000;
        assert_eq!(model.run(10), []);
    }
}

#[test]
fn rates_from_before_a_split_do_not_cause_another() {
    let mut model = Model::new(1, Some(AutoSplit { sustain: Duration::from_secs(1), ..SETTING }));
    model.even_rate = 190.0;
    assert_eq!(model.run(600).len(), 1);
}

#[test]
fn one_hot_key_stops_the_splits_for_as_long_as_it_lasts() {
    for slot in [0, u64::MAX, 0x5555_5555_5555_5555] {
        let mut model = Model::new(2, Some(SETTING));
        model.even_rate = 20.0;
        model.keys = vec![(slot, 500.0)];
        assert_eq!(splits(&model.run(2 * 3_600)), FUTILE_SPLITS_MAX as usize, "{slot}");
        assert!(matches!(&model.hot[..], [hot] if hot.has_hot_key), "{:?}", model.hot);

        // A pause does not restart the splits, but a long idle time does.
        let keys = std::mem::take(&mut model.keys);
        model.run(60);
        model.keys = keys;
        assert_eq!(splits(&model.run(600)), 0);
        model.keys.clear();
        model.run(1_800);
        model.even_rate = 700.0;
        model.run(600);
        assert_eq!(model.hot, []);
    }
}

#[test]
fn two_busy_keys_in_the_same_half_are_separated() {
    let mut model = Model::new(1, Some(SETTING));
    model.keys = vec![(1, 80.0), (u64::MAX / 3, 80.0)];
    assert_eq!(splits(&model.run(3_600)), 2);
    assert_eq!(model.hot, []);
}

#[test]
fn partition_count_stays_within_its_limits_and_emptied_partitions_are_reused() {
    let setting = AutoSplit { partitions_min: 2, partitions_max: 5, ..SETTING };
    let mut model = Model::new(1, Some(setting));
    for _ in 0..2 {
        model.even_rate = 10_000.0;
        model.run(600);
        assert_eq!((model.active(), model.ranges.len(), model.hot.len()), (5, 5, 5));
        model.even_rate = 0.0;
        assert_eq!(model.run(300), []);
        assert_eq!(splits(&model.run(3_600)), 0);
        assert_eq!(model.active(), 2);
    }
}

#[test]
fn only_cold_neighbours_merge() {
    let mut model = Model::new(4, Some(SETTING));
    model.keys = vec![(u64::MAX / 3, 30.0)];
    assert_eq!(model.run(3_600), [Resize::Merge { partition: 3, into: Some(2) }]);
}

#[test]
fn steady_load_never_alternates_between_splits_and_merges() {
    for rate in (0..2_000).step_by(111) {
        let mut model = Model::new(7, Some(SETTING));
        model.even_rate = f64::from(rate);
        let resizes = model.run(2_000);
        assert!([0, resizes.len()].contains(&splits(&resizes)), "{rate}: {resizes:?}");
        assert_eq!(model.run(1_000), [], "{rate}");
    }
}

#[test]
fn partition_without_a_report_is_not_cold() {
    let mut model = Model::new(2, Some(SETTING));
    model.unreported = Some(1);
    assert_eq!(model.run(3_600), []);
    model.unreported = None;
    assert_eq!(model.run(299), []);
    assert_eq!(model.run(1).len(), 1);
}

#[test]
fn pending_move_defers_changes_and_a_rejected_one_is_repeated_slowly() {
    let mut model = Model::new(2, Some(SETTING));
    model.keys = vec![(0, 500.0)];
    model.is_moving = true;
    assert_eq!(model.run(600), []);
    model.is_moving = false;
    model.rejects = true;
    assert_eq!(model.run(300).len(), 10);
}

#[test]
fn other_topics_are_reported_with_hysteresis_and_never_changed() {
    let mut model = Model::new(2, None);
    for (rate, seconds, hot) in [
        (90.0, 600, false),
        (150.0, 25, false),
        (150.0, 15, true),
        (90.0, 600, true),
        (70.0, 6, false),
    ] {
        model.keys = vec![(u64::MAX, rate)];
        assert_eq!(model.run(seconds), []);
        assert_eq!(model.hot_numbers(), if hot { vec![1] } else { vec![] }, "{rate}");
    }
}

#[test]
fn hot_partition_becomes_advice() {
    let mut model = Model::new(2, None);
    model.even_rate = 400.0;
    let mut advisor = Advisor::default();
    let thresholds = Thresholds::default();
    let mut advise = |model: &mut Model| {
        for _ in 0..45 {
            model.run(1);
            let time = model.time;
            let hot_partitions = model.hot.clone();
            let seen = Observation { time, hot_partitions, nodes: 1, ..Observation::default() };
            advisor.observe(&seen, &thresholds);
        }
        advisor.advice().map(|advice| advice.action.id()).collect::<Vec<_>>()
    };
    assert_eq!(advise(&mut model), ["hot_partition:t/0"]);
    model.even_rate = 0.0;
    assert!(advise(&mut model).is_empty());
}
