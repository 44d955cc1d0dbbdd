//! Queries of the history, and the combination of the nodes' responses.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sprawl_core::ids::DiskId;
use sprawl_core::insight::series::{Point, Resolution, SeriesKey};
use sprawl_core::time::WallTime;

/// The furthest that a node's latest sample may trail the newest one for the others to wait for it,
/// in milliseconds.
const LAG_MILLIS_MAX: u64 = 3_000;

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
    pub(super) series: BTreeMap<SeriesKey, Vec<Point>>,
}

/// The series of the nodes that responded.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterHistory {
    /// The nodes that are down, did not respond, or run an older release.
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

    /// The sum over the nodes, at each time for which any has a point.
    pub(crate) fn sum(&self, key: &SeriesKey) -> Vec<Point> {
        self.combine(key, |values| values.iter().sum())
    }

    /// The mean over the nodes that have a point.
    pub(crate) fn mean(&self, key: &SeriesKey) -> Vec<Point> {
        self.combine(key, |values| values.iter().sum::<f64>() / values.len() as f64)
    }

    /// The maximum over the nodes.
    pub(crate) fn max(&self, key: &SeriesKey) -> Vec<Point> {
        self.combine(key, |values| values.iter().copied().fold(0.0, f64::max))
    }

    fn combine(&self, key: &SeriesKey, combine: impl Fn(&[f64]) -> f64) -> Vec<Point> {
        let mut by_time: BTreeMap<WallTime, Vec<f64>> = BTreeMap::new();
        let points = self.nodes.values().filter_map(|node| node.series.get(key)).flatten();
        for point in points.filter(|point| point.time <= self.until) {
            by_time.entry(point.time).or_default().push(point.value);
        }
        by_time.into_iter().map(|(time, values)| Point { time, value: combine(&values) }).collect()
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::insight::series::{Metric, Subject};

    use super::*;

    #[test]
    fn series_end_at_the_last_second_that_all_current_nodes_have_sampled() {
        let key = SeriesKey { subject: Subject::Node, metric: Metric::MessageRate };
        let node = |disk, seconds: std::ops::RangeInclusive<u64>, value| {
            let latest = WallTime(seconds.end() * 1_000);
            let points = seconds.map(|second| Point { time: WallTime(second * 1_000), value });
            (DiskId(disk), NodeHistory { latest, series: [(key.clone(), points.collect())].into() })
        };
        let nodes = [node(1, 10..=12, 1.0), node(2, 10..=11, 3.0), node(3, 2..=2, 7.0)];
        let history = ClusterHistory::new(nodes.into(), Vec::new());
        let values = |points: Vec<Point>| points.iter().map(|one| one.value).collect::<Vec<_>>();
        assert_eq!(values(history.sum(&key)), [7.0, 4.0, 4.0]);
        assert_eq!(values(history.mean(&key)), [7.0, 2.0, 2.0]);
        assert_eq!(values(history.max(&key)), [7.0, 3.0, 3.0]);
    }
}
