//! The history of one topic's partitions, and the splits and merges that follow from it.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::auto_split::{AutoSplit, SUSTAIN_DEFAULT};
use super::model::{HotPartition, PublishRate, ScalingPlan, TopicTraffic};
use crate::cluster::topic::Resize;

/// The maximum number of splits or merges that a topic starts at once.
const ROUND_RESIZES_MAX: usize = 8;
/// The number of futile splits in a row after which a partition is not split again. One is too
/// few: two busy keys fall into the same half every second time.
pub const FUTILE_SPLITS_MAX: u32 = 2;
/// A split was futile if one half has this share of the load of both.
const FUTILE_SHARE: f64 = 0.9;
/// The load below which a partition stops being hot.
const COOLED_LOAD: f64 = 0.8;
/// The load below which a partition is cold. Two cold ones together are far from hot.
const COLD_LOAD: f64 = 0.25;
/// The time after a change of its key range for which a partition is not judged. Rates are averages
/// over five seconds, and still include the keys that moved.
const SETTLE_TIME: Duration = Duration::from_secs(6);

/// The history of one topic.
#[derive(Clone, Debug, Default)]
pub(super) struct TopicState {
    partitions: BTreeMap<u32, PartitionState>,
    /// The time until the next split or merge may start.
    cooldown: Duration,
    /// The ranges that the latest round asked to split. They are kept until the cooldown ends.
    splitting: Vec<SplitRange>,
}

#[derive(Clone, Debug, Default)]
struct PartitionState {
    range: Option<RangeInclusive<u64>>,
    rate: PublishRate,
    load: f64,
    /// The time until the rate reflects the current range.
    settling: Duration,
    hot_for: Duration,
    cold_for: Duration,
    /// The split that produced this range, until its effect is known.
    parent: Option<SplitRange>,
    /// The number of futile splits in a row that produced this range.
    futile_splits: u32,
}

/// A key range and its count of futile splits, before it was split.
#[derive(Clone, Debug)]
struct SplitRange {
    range: RangeInclusive<u64>,
    futile_splits: u32,
}

impl TopicState {
    /// Advances by `step`, and adds the topic's hot partitions and due changes to `plan`.
    pub(super) fn observe(
        &mut self,
        traffic: &TopicTraffic,
        step: Duration,
        default_limit: PublishRate,
        plan: &mut ScalingPlan,
    ) {
        let limit = traffic.auto_split.map_or(default_limit, |setting| PublishRate {
            messages: setting.message_rate as f64,
            bytes: setting.byte_rate as f64,
        });
        let sustain = traffic.auto_split.map_or(SUSTAIN_DEFAULT, |setting| setting.sustain);
        let has_changed = self.record(traffic, step, limit);
        self.cooldown = match has_changed || traffic.is_moving {
            true => sustain.max(SETTLE_TIME),
            false => self.cooldown.saturating_sub(step),
        };
        self.judge_splits(sustain);
        let hot = self.partitions.iter().filter(|(_, one)| one.is_hot(sustain));
        plan.hot.extend(hot.map(|(number, one)| HotPartition {
            topic: traffic.topic.clone(),
            number: *number,
            rate: one.rate,
            limit,
            has_hot_key: one.futile_splits >= FUTILE_SPLITS_MAX,
        }));
        let Some(setting) = traffic.auto_split else { return };
        if !self.cooldown.is_zero() {
            return;
        }
        let mut resizes = self.plan_splits(&setting);
        if resizes.is_empty() {
            resizes = self.plan_merges(&setting);
        }
        if !resizes.is_empty() {
            // The wait also spaces out the repeats of a request that fails.
            self.cooldown = sustain.max(SETTLE_TIME);
        }
        plan.resizes.extend(resizes.into_iter().map(|resize| (traffic.topic.clone(), resize)));
    }

    /// Updates the partitions. Returns whether a key range has changed.
    fn record(&mut self, traffic: &TopicTraffic, step: Duration, limit: PublishRate) -> bool {
        let mut known = std::mem::take(&mut self.partitions);
        let mut has_changed = false;
        let is_first = known.is_empty();
        let merge_after = traffic.auto_split.map_or(Duration::MAX, |setting| setting.merge_after);
        for (number, sample) in &traffic.partitions {
            let mut state = known.remove(number).unwrap_or_default();
            if state.range == sample.range {
                state.advance(sample.rate, limit, step);
            } else if is_first {
                state.range.clone_from(&sample.range);
            } else {
                has_changed = true;
                let range = sample.range.clone();
                let parent = self.splitting.iter().find(|split| split.contains(range.as_ref()));
                let parent = parent.cloned();
                state = PartitionState {
                    range,
                    parent,
                    settling: SETTLE_TIME,
                    ..PartitionState::default()
                };
            }
            if state.cold_for >= merge_after {
                state.parent = None;
                state.futile_splits = 0;
            }
            self.partitions.insert(*number, state);
        }
        has_changed
    }

    /// Decides for each half of a split that has become hot whether the split was futile.
    fn judge_splits(&mut self, sustain: Duration) {
        let mut futile_counts = Vec::new();
        for (number, half) in self.partitions.iter().filter(|(_, one)| one.is_hot(sustain)) {
            let Some(parent) = &half.parent else { continue };
            let halves = self.partitions.values().filter(|one| parent.contains(one.range.as_ref()));
            let is_futile = half.load >= FUTILE_SHARE * halves.map(|one| one.load).sum::<f64>();
            futile_counts.push((*number, if is_futile { parent.futile_splits + 1 } else { 0 }));
        }
        for (number, futile_splits) in futile_counts {
            if let Some(half) = self.partitions.get_mut(&number) {
                half.parent = None;
                half.futile_splits = futile_splits;
            }
        }
    }

    /// Selects the hottest partitions that a split may help.
    fn plan_splits(&mut self, setting: &AutoSplit) -> Vec<Resize> {
        let mut ranged = self.ranged();
        let room = (setting.partitions_max as usize).saturating_sub(ranged.len());
        ranged.retain(|(_, range, one)| {
            one.is_hot(setting.sustain)
                && one.load > 1.0
                && one.futile_splits < FUTILE_SPLITS_MAX
                && range.start() < range.end()
        });
        ranged.sort_by(|a, b| b.2.load.total_cmp(&a.2.load));
        ranged.truncate(room.min(ROUND_RESIZES_MAX));
        let plan = |(partition, range, one): (u32, &RangeInclusive<u64>, &PartitionState)| {
            let split = SplitRange { range: range.clone(), futile_splits: one.futile_splits };
            (Resize::Split { partition }, split)
        };
        let (resizes, splitting) = ranged.into_iter().map(plan).unzip();
        self.splitting = splitting;
        resizes
    }

    /// Selects pairs of cold neighbours. The one with the lower number keeps the keys.
    fn plan_merges(&self, setting: &AutoSplit) -> Vec<Resize> {
        let mut ranged = self.ranged();
        ranged.sort_by_key(|(_, range, _)| *range.start());
        let surplus = ranged.len().saturating_sub(setting.partitions_min as usize);
        let is_cold = |one: &PartitionState| one.cold_for >= setting.merge_after;
        let cold_runs = ranged.split(|(_, _, one)| !is_cold(one));
        let merges = cold_runs.flat_map(|run| run.as_chunks::<2>().0).map(|pair| {
            let left = pair[0].0;
            let right = pair[1].0;
            Resize::Merge { partition: left.max(right), into: Some(left.min(right)) }
        });
        merges.take(surplus.min(ROUND_RESIZES_MAX)).collect()
    }

    /// Returns the partitions that have a key range.
    fn ranged(&self) -> Vec<(u32, &RangeInclusive<u64>, &PartitionState)> {
        let all = self.partitions.iter();
        all.filter_map(|(number, one)| Some((*number, one.range.as_ref()?, one))).collect()
    }
}

impl PartitionState {
    fn advance(&mut self, rate: Option<PublishRate>, limit: PublishRate, step: Duration) {
        self.rate = rate.unwrap_or_default();
        self.load = self.rate.load(limit);
        let is_known = rate.is_some() && self.settling.is_zero();
        self.settling = self.settling.saturating_sub(step);
        if !is_known || self.load < COOLED_LOAD {
            self.hot_for = Duration::ZERO;
        } else if self.load > 1.0 {
            self.hot_for += step;
        }
        let is_cold = is_known && self.load < COLD_LOAD;
        self.cold_for = if is_cold { self.cold_for + step } else { Duration::ZERO };
    }

    fn is_hot(&self, sustain: Duration) -> bool {
        self.hot_for >= sustain
    }
}

impl SplitRange {
    fn contains(&self, part: Option<&RangeInclusive<u64>>) -> bool {
        part.is_some_and(|part| {
            self.range.contains(part.start()) && self.range.contains(part.end())
        })
    }
}
