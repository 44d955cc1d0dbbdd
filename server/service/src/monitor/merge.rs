//! Queries of the history, and the combination of the nodes' responses.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sprawl_core::ids::DiskId;
use sprawl_core::insight::series::{Point, Resolution, SeriesKey, StepSum};
use sprawl_core::time::WallTime;

/// The furthest that a node's latest sample may trail the newest one for the others to wait for it,
/// in milliseconds.
const LAG_MILLIS_MAX: u64 = 3_000;

/// The time within which others take over from a node that has stopped, in milliseconds.
const TAKEOVER_MILLIS_MAX: u64 = 30_000;

/// A request for some series.
#[derive(Clone, Debug)]
pub(crate) struct HistoryQuery {
    pub(crate) keys: Vec<SeriesKey>,
    pub(crate) resolution: Resolution,
    pub(crate) since: WallTime,
    /// The only node to ask, or `None` for all.
    pub(crate) node: Option<DiskId>,
}

/// One node's response. It is sent between nodes, so its fields must not change.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct NodeHistory {
    /// The start of the node's latest sampled second.
    pub(super) latest: WallTime,
    pub(super) series: BTreeMap<SeriesKey, NodeSeries>,
}

/// One node's share of a series. It is sent between nodes, so its fields must not change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct NodeSeries {
    /// The time before which the node may have evicted samples.
    pub(super) complete_since: WallTime,
    pub(super) steps: Vec<StepSum>,
}

/// The series of the nodes that responded, and the copies of the others' series.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterHistory {
    /// The nodes that are down or did not respond.
    pub(crate) missing: Vec<DiskId>,
    nodes: BTreeMap<DiskId, NodeHistory>,
    /// The last second that all nodes have sampled. A sum over a later one would be too low.
    until: WallTime,
}

impl ClusterHistory {
    pub(super) fn new(nodes: BTreeMap<DiskId, NodeHistory>, missing: Vec<DiskId>) -> Self {
        let latest = || nodes.values().map(|node| node.latest);
        let newest = latest().max().unwrap_or_default();
        let until = latest().filter(|time| newest.0 - time.0 <= LAG_MILLIS_MAX).min();
        Self { missing, until: until.unwrap_or_default(), nodes }
    }

    /// The last second that is known of a node that did not respond; `None` if it did.
    pub(super) fn silent_after(&self, disk: DiskId) -> Option<WallTime> {
        let copied = self.nodes.get(&disk).map(|copy| copy.latest);
        self.missing.contains(&disk).then_some(copied.unwrap_or_default())
    }

    /// The sum over the nodes, at each time for which any has a point.
    ///
    /// The traffic of a node that is down moves to the others, so a sum of each node's mean would
    /// count it twice. All nodes therefore share one divisor.
    pub(crate) fn sum(&self, key: &SeriesKey) -> Vec<Point> {
        self.combine(key, |steps| {
            let samples = steps.iter().map(|step| step.samples).fold(1.0, f32::max);
            steps.iter().map(|step| f64::from(step.sum)).sum::<f64>() / f64::from(samples)
        })
    }

    /// Like [`Self::sum`], for an amount that remains while its node takes no sample, such as a
    /// backlog. Leaves out the times at which such a share is unknown.
    pub(super) fn known_sum(&self, key: &SeriesKey) -> Vec<Point> {
        let mut points = self.sum(key);
        for share in self.nodes.values().filter_map(|node| node.series.get(key)) {
            points.retain(|point| {
                let sampled = share.steps.partition_point(|step| step.time <= point.time);
                share.steps[..sampled].last().is_none_or(|last| {
                    last.sum == 0.0
                        || !(1..=TAKEOVER_MILLIS_MAX).contains(&(point.time.0 - last.time.0))
                })
            });
        }
        points
    }

    /// The mean over the nodes that have a point.
    pub(crate) fn mean(&self, key: &SeriesKey) -> Vec<Point> {
        self.combine(key, |steps| {
            steps.iter().map(|step| step.mean()).sum::<f64>() / steps.len() as f64
        })
    }

    /// The maximum over the nodes.
    pub(crate) fn max(&self, key: &SeriesKey) -> Vec<Point> {
        self.combine(key, |steps| steps.iter().map(|step| step.mean()).fold(0.0, f64::max))
    }

    /// Combines the steps from the time at which the share of every node is complete.
    fn combine(&self, key: &SeriesKey, combine: impl Fn(&[StepSum]) -> f64) -> Vec<Point> {
        let shares = || self.nodes.values().filter_map(|node| node.series.get(key));
        let since = shares().map(|share| share.complete_since).max().unwrap_or_default();
        let mut by_time: BTreeMap<WallTime, Vec<StepSum>> = BTreeMap::new();
        let steps = shares().flat_map(|share| &share.steps);
        for step in steps.filter(|step| (since..=self.until).contains(&step.time)) {
            by_time.entry(step.time).or_default().push(*step);
        }
        by_time.into_iter().map(|(time, steps)| Point { time, value: combine(&steps) }).collect()
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::insight::series::{Metric, Subject};

    use super::*;

    const KEY: SeriesKey = SeriesKey { subject: Subject::Node, metric: Metric::MessageRate };

    /// A share that has one step in each of `seconds`, and has evicted nothing.
    fn share(seconds: std::ops::RangeInclusive<u64>, sum: f32, samples: f32) -> NodeHistory {
        let latest = WallTime(seconds.end() * 1_000);
        let steps = seconds.map(|second| StepSum { time: WallTime(second * 1_000), sum, samples });
        let series = NodeSeries { complete_since: WallTime(0), steps: steps.collect() };
        NodeHistory { latest, series: [(KEY, series)].into() }
    }

    fn merge(shares: Vec<NodeHistory>) -> ClusterHistory {
        ClusterHistory::new((1..).map(DiskId).zip(shares).collect(), Vec::new())
    }

    fn values(points: Vec<Point>) -> Vec<f64> {
        points.iter().map(|point| point.value).collect()
    }

    #[test]
    fn traffic_that_moves_during_an_outage_counts_once() {
        // One node takes 10 per second for half a minute and stops; the other takes over.
        let history = merge(vec![share(60..=60, 300.0, 30.0), share(60..=60, 300.0, 60.0)]);
        assert_eq!(values(history.sum(&KEY)), [10.0]);
        assert_eq!(values(history.mean(&KEY)), [7.5]);
    }

    #[test]
    fn backlog_is_unknown_in_a_second_that_its_node_skipped() {
        let mut leader = share(10..=12, 500.0, 1.0);
        leader.series.get_mut(&KEY).expect("a series").steps.remove(1);
        let history = merge(vec![leader, share(10..=12, 0.0, 1.0), share(2..=2, 0.0, 1.0)]);
        assert_eq!(values(history.sum(&KEY)), [0.0, 500.0, 0.0, 500.0]);
        assert_eq!(values(history.known_sum(&KEY)), [0.0, 500.0, 500.0]);
    }

    #[test]
    fn series_is_unknown_where_any_node_evicted_it() {
        let mut evicted = share(12..=12, 5.0, 1.0);
        evicted.series.get_mut(&KEY).expect("a series").complete_since = WallTime(12_000);
        let history = merge(vec![evicted, share(10..=12, 0.0, 1.0)]);
        assert_eq!(history.sum(&KEY), [Point { time: WallTime(12_000), value: 5.0 }]);
    }

    #[test]
    fn series_end_at_the_last_second_that_all_current_nodes_have_sampled() {
        let history =
            merge(vec![share(10..=12, 1.0, 1.0), share(10..=11, 3.0, 1.0), share(2..=2, 7.0, 1.0)]);
        assert_eq!(values(history.sum(&KEY)), [7.0, 4.0, 4.0]);
        assert_eq!(values(history.mean(&KEY)), [7.0, 2.0, 2.0]);
        assert_eq!(values(history.max(&KEY)), [7.0, 3.0, 3.0]);
    }
}
