//! The rules that find reasons for advice in recent load.

use std::collections::{BTreeMap, BTreeSet};

use super::model::{Action, Advice, Demand, Observation, TopicLoad};
use super::window::Window;
use crate::cluster::topic::PARTITIONS_MAX;
use crate::ids::TopicName;
use crate::insight::partitions::HotPartition;
use crate::insight::thresholds::{Signal, Threshold, Thresholds};

/// The span over which load is averaged.
const LOAD_WINDOW_MILLIS: u64 = 30_000;
/// The span of samples below which a load is not judged.
const LOAD_SPAN_MILLIS_MIN: u64 = 15_000;
/// The maximum number of topics whose partitions are judged.
const TOPICS_MAX: usize = 32;
/// A partition is hot if it has this many times the mean rate of the topic's other partitions.
const HOT_RATIO: f64 = 3.0;
/// The share of a node's message rate threshold above which a partition can be hot.
const HOT_SHARE: f64 = 0.5;
/// Advice names the same partition until another has this many times its rate.
const SUCCESSOR_RATIO: f64 = 1.25;
/// A smaller cluster loses its metadata quorum with one failure.
const QUORUM_NODES_MIN: u32 = 3;
/// The highest mean disk use, in percent, that removing a node may cause.
const DISK_AFTER_REMOVAL_MAX: f64 = 70.0;
const DISK_STEP_MILLIS: u64 = 15_000;
const DISK_WINDOW_MILLIS: u64 = 3_600_000;
const DISK_SPAN_MILLIS_MIN: u64 = 600_000;
/// A disk that fills within this many seconds causes advice.
const DISK_WARNING_SECONDS: f64 = 24.0 * 3_600.0;

/// Advice whose load is past its threshold, or within the hysteresis band before it.
pub(super) struct Finding {
    pub(super) advice: Advice,
    /// Whether the load is past the threshold, so that the advice may be raised.
    pub(super) is_past: bool,
}

/// The recent load of the cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct Evidence {
    /// Sums over nodes, which stay comparable when the number of nodes changes.
    totals: [Window; 3],
    /// The number of nodes in the latest observation.
    nodes: u32,
    /// For each topic, the partition that advice names, and the rate of the busiest one.
    topics: BTreeMap<TopicName, (u32, Window)>,
    disks: BTreeMap<String, Window>,
}

impl Evidence {
    pub(super) fn record(&mut self, seen: &Observation) {
        let before = std::mem::replace(&mut self.nodes, seen.nodes);
        if seen.nodes < before {
            // The others have not used the CPU and memory of a node that is gone.
            for signal in [Signal::Cpu, Signal::Memory] {
                self.totals[signal as usize].scale(f64::from(seen.nodes) / f64::from(before));
            }
        }
        for (window, demand) in self.totals.iter_mut().zip(&seen.demands) {
            let total = demand.map_or(f64::NAN, |demand| demand.measured * f64::from(seen.nodes));
            window.push(seen.time, total, LOAD_WINDOW_MILLIS);
        }
        let mut topics = std::mem::take(&mut self.topics);
        for load in seen.topics.iter().take(TOPICS_MAX) {
            let Some((number, rate)) = busiest_partition(load) else { continue };
            let (mut named, mut window) =
                topics.remove(&load.topic).unwrap_or_else(|| (number, Window::default()));
            if load.rates.get(&named).is_none_or(|own| rate > own * SUCCESSOR_RATIO) {
                named = number;
            }
            window.push(seen.time, rate, LOAD_WINDOW_MILLIS);
            self.topics.insert(load.topic.clone(), (named, window));
        }
        for (node, percent) in &seen.disks {
            let window = self.disks.entry(node.clone()).or_default();
            if window.latest().is_none_or(|(at, _)| at.0.abs_diff(seen.time.0) >= DISK_STEP_MILLIS)
            {
                window.push(seen.time, *percent, DISK_WINDOW_MILLIS);
            }
        }
        self.disks.retain(|_, window| {
            window.latest().is_some_and(|(at, _)| at.0.abs_diff(seen.time.0) < DISK_SPAN_MILLIS_MIN)
        });
    }

    pub(super) fn findings(&self, seen: &Observation, limits: &Thresholds) -> Vec<Finding> {
        let up = Signal::ALL.into_iter().filter_map(|signal| self.scale_up(signal, seen, limits));
        let mut topics = Vec::new();
        let mut advised = BTreeSet::new();
        for load in &seen.topics {
            let Some(finding) = self.partitions(load, seen, limits) else { continue };
            advised.extend(finding.is_past.then_some(&load.topic));
            topics.push(finding);
        }
        // One advice per topic is enough.
        let hot = seen.hot_partitions.iter().filter(|hot| advised.insert(&hot.topic));
        topics.extend(hot.take(TOPICS_MAX).map(|hot| hot_partition(hot, seen)));
        let disks = self.disks.iter().filter_map(|(node, used)| disk(node, used, seen, limits));
        up.chain(topics).chain(disks).chain(self.scale_down(seen, limits)).collect()
    }

    /// Returns the signal that is closest to its scale-down threshold, or furthest above it.
    pub(super) fn tightest(&self, seen: &Observation, limits: &Thresholds) -> Option<Signal> {
        let shares = Signal::ALL.into_iter().filter_map(|signal| {
            let (window, demand) = self.load(signal, seen)?;
            let level = (window.mean() / f64::from(seen.nodes)).max(demand.far_peak);
            Some((signal, level / limits.get(signal.thresholds().1)))
        });
        shares.max_by(|a, b| a.1.total_cmp(&b.1)).map(|(signal, _)| signal)
    }

    fn load(&self, signal: Signal, seen: &Observation) -> Option<(&Window, Demand)> {
        let window = &self.totals[signal as usize];
        if seen.nodes == 0 || window.span_millis() < LOAD_SPAN_MILLIS_MIN {
            return None;
        }
        Some((window, seen.demands[signal as usize]?))
    }

    fn scale_up(&self, signal: Signal, seen: &Observation, limits: &Thresholds) -> Option<Finding> {
        let (window, demand) = self.load(signal, seen)?;
        let nodes = f64::from(seen.nodes);
        let limit = limits.get(signal.thresholds().0);
        let measured = window.mean() / nodes;
        let is_trusted = demand.confidence >= limits.get(Threshold::MinConfidence);
        let level = if is_trusted { measured.max(demand.near_peak) } else { measured };
        let clear_below = limit * (1.0 - hysteresis(limits));
        if level <= clear_below || (signal != Signal::MessageRate && !seen.is_active) {
            return None;
        }
        let mut confidence = window.share_above(limit * nodes);
        let mut reason = format!("{} over the last 30 seconds", describe(signal, measured));
        if level > measured {
            confidence = confidence.max(demand.confidence);
            let peak = amount(signal, level);
            reason.push_str(&format!(", and is forecast to reach {peak} within 5 minutes"));
        }
        reason.push_str(&format!("; the scale-up threshold is {}.", amount(signal, limit)));
        let needed = (level * nodes / clear_below).ceil() as u32;
        let target = needed.clamp(seen.nodes + 1, seen.nodes * 2);
        let summary = format!("Scale up from {} to {target} nodes", seen.nodes);
        let advice = advice(Action::ScaleUp(signal), summary, reason, confidence, seen);
        Some(Finding { advice: resized(advice, target, seen), is_past: level > limit })
    }

    fn scale_down(&self, seen: &Observation, limits: &Thresholds) -> Option<Finding> {
        if !can_remove_node(seen) {
            return None;
        }
        let nodes = f64::from(seen.nodes);
        let band = hysteresis(limits);
        let mut is_past = true;
        let mut confidence = 1.0_f64;
        let mut parts = Vec::new();
        for signal in Signal::ALL {
            let (window, demand) = self.load(signal, seen)?;
            let (up, down) = signal.thresholds();
            let level = (window.mean() / nodes).max(demand.far_peak).max(demand.near_peak);
            let after = level * nodes / (nodes - 1.0);
            if level >= limits.get(down) * (1.0 + band) || after >= limits.get(up) * (1.0 - band) {
                return None;
            }
            is_past &= level < limits.get(down);
            confidence = confidence.min(1.0 - window.share_above(limits.get(down) * nodes));
            let limit = amount(signal, limits.get(down));
            parts.push(format!("{} (threshold {limit})", describe(signal, level)));
        }
        let target = seen.nodes - 1;
        let summary = format!("Scale down from {} to {target} nodes", seen.nodes);
        let reason = format!("At the peak forecast for the next hour: {}.", parts.join("; "));
        let advice = advice(Action::ScaleDown, summary, reason, confidence, seen);
        Some(Finding { advice: resized(advice, target, seen), is_past })
    }

    fn partitions(
        &self,
        load: &TopicLoad,
        seen: &Observation,
        limits: &Thresholds,
    ) -> Option<Finding> {
        let TopicLoad { topic, partitions, rate, rates } = load;
        let (number, window) = self.topics.get(topic)?;
        let (_, busiest) = busiest_partition(load)?;
        let mean_without =
            |own: f64| (rate - own).max(0.0) / f64::from(partitions.saturating_sub(1).max(1));
        let is_hot = *partitions > 1 && busiest > HOT_RATIO * mean_without(busiest);
        let limit = limits.get(Threshold::RateUp) * if is_hot { HOT_SHARE } else { 1.0 };
        let level = window.mean();
        let clear_below = limit * (1.0 - hysteresis(limits));
        if window.span_millis() < LOAD_SPAN_MILLIS_MIN || level <= clear_below {
            return None;
        }
        let (action, summary, reason) = if is_hot {
            let own = *rates.get(number)?;
            let others = mean_without(own);
            let reason = format!(
                "Partition {number} receives {own:.0} messages/s and the others {others:.0} \
                 on average, so a few keys carry most of the traffic. Use more distinct keys, \
                 or split the partition."
            );
            let summary = format!("Partition {number} of topic {topic} is hot");
            (Action::HotPartition(topic.clone(), *number), summary, reason)
        } else if *partitions < PARTITIONS_MAX {
            let needed = (level * f64::from(*partitions) / clear_below).ceil() as u32;
            let target = needed.clamp(partitions + 1, PARTITIONS_MAX);
            let reason = format!(
                "Its busiest partition, of {partitions}, receives {level:.0} messages/s; the \
                 scale-up threshold of a whole node is {limit:.0}."
            );
            let summary = format!("Spread topic {topic} over {target} partitions");
            (Action::AddPartitions(topic.clone()), summary, reason)
        } else {
            return None;
        };
        let advice = advice(action, summary, reason, window.share_above(limit), seen);
        let monthly_cost_change = seen.node_price.map(|_| 0.0);
        Some(Finding { advice: Advice { monthly_cost_change, ..advice }, is_past: level > limit })
    }
}

fn hot_partition(hot: &HotPartition, seen: &Observation) -> Finding {
    let HotPartition { topic, number, rate, limit, has_hot_key } = hot;
    let remedy = match has_hot_key {
        true => "Splitting it has not spread the load, so use more distinct keys.",
        false => "Split it, or give the topic more partitions.",
    };
    let reason = format!(
        "Partition {number} receives {:.0} messages/s and {:.0} bytes/s; the limits are {:.0} and \
         {:.0}. {remedy}",
        rate.messages, rate.bytes, limit.messages, limit.bytes,
    );
    let summary = format!("Partition {number} of topic {topic} is hot");
    let advice = advice(Action::HotPartition(topic.clone(), *number), summary, reason, 1.0, seen);
    let monthly_cost_change = seen.node_price.map(|_| 0.0);
    Finding { advice: Advice { monthly_cost_change, ..advice }, is_past: true }
}

/// Returns the number and the rate of a topic's busiest partition.
fn busiest_partition(load: &TopicLoad) -> Option<(u32, f64)> {
    load.rates.iter().map(|(number, rate)| (*number, *rate)).max_by(|a, b| a.1.total_cmp(&b.1))
}

/// Returns whether replication, the metadata quorum and the disks allow one node less.
pub(super) fn can_remove_node(seen: &Observation) -> bool {
    let used: f64 = seen.disks.iter().map(|(_, percent)| percent).sum();
    !seen.is_partial
        && seen.nodes > seen.replication.max(QUORUM_NODES_MIN)
        && used / f64::from(seen.nodes - 1) <= DISK_AFTER_REMOVAL_MAX
}

fn disk(node: &str, used: &Window, seen: &Observation, limits: &Thresholds) -> Option<Finding> {
    let (_, percent) = used.latest()?;
    if used.span_millis() < DISK_SPAN_MILLIS_MIN {
        return None;
    }
    let trend = used.trend().filter(|trend| trend.per_second > 0.0)?;
    let seconds = (100.0 - percent).max(0.0) / trend.per_second;
    if seconds > DISK_WARNING_SECONDS * (1.0 + hysteresis(limits)) {
        return None;
    }
    let left = match (seconds / 60.0).round() {
        minutes if minutes < 2.0 => "a minute".to_owned(),
        minutes if minutes < 90.0 => format!("{minutes} minutes"),
        minutes => format!("{} hours", (minutes / 60.0).round()),
    };
    let summary = format!("Disk of node {node} full in about {left}");
    let reason = format!(
        "The disk is {percent:.1} % full and has grown by {:.1} points per hour over the last {} \
         minutes. Shorten retention, archive to an object store, or add space.",
        trend.per_second * 3_600.0,
        used.span_millis() / 60_000,
    );
    let advice = advice(Action::DiskFull(node.to_owned()), summary, reason, trend.fit, seen);
    Some(Finding { advice, is_past: seconds <= DISK_WARNING_SECONDS })
}

fn advice(
    action: Action,
    summary: String,
    reason: String,
    confidence: f64,
    seen: &Observation,
) -> Advice {
    let since = seen.time;
    Advice { action, summary, reason, confidence, nodes: None, monthly_cost_change: None, since }
}

fn resized(advice: Advice, target: u32, seen: &Observation) -> Advice {
    let added = f64::from(target) - f64::from(seen.nodes);
    let monthly_cost_change = seen.node_price.map(|price| price * added);
    Advice { nodes: Some(target), monthly_cost_change, ..advice }
}

fn hysteresis(limits: &Thresholds) -> f64 {
    limits.get(Threshold::HysteresisPercent) / 100.0
}

fn describe(signal: Signal, value: f64) -> String {
    let subject = match signal {
        Signal::Cpu => "CPU use",
        Signal::Memory => "Memory use",
        Signal::MessageRate => "Traffic",
    };
    format!("{subject} per node is {}", amount(signal, value))
}

fn amount(signal: Signal, value: f64) -> String {
    match signal {
        Signal::Cpu | Signal::Memory => format!("{value:.0} %"),
        Signal::MessageRate => format!("{value:.0} messages/s"),
    }
}
