//! The demand of each partition: its measured and forecast traffic, smoothed over several reports
//! (rule B1).
//!
//! Each report contributes a partition's measured rate or, if the forecast peak is clearly higher,
//! that peak less a margin for noise. Load thus moves before a predicted peak. The demand is a
//! moving average of these values, so that a burst of a few seconds does not move partitions that
//! are quiet again when they arrive. A nearly idle cluster has no demand, and moves nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster::load::{LOAD_REPORT_PARTITIONS_MAX, LoadReport, PartitionLoad};
use crate::ids::PartitionId;
use crate::time::Time;

/// The cluster-wide demand, in bytes per second, below which load causes no moves.
pub const LOAD_TRAFFIC_MIN: u64 = 256 << 10;
/// The age at which the last report stops counting.
pub const LOAD_STALE_AFTER: Duration = Duration::from_secs(20);
/// The number of consecutive reports that the first move needs.
const REPORTS_MIN: u64 = 3;
/// The inverse of a new report's weight in the moving average.
pub(super) const SMOOTHING: u64 = 6;
/// The highest rate that is accepted for a partition, so that sums cannot overflow.
pub(super) const RATE_MAX: u64 = 1 << 40;
/// A forecast counts only where it exceeds the measured rate by more than a quarter of that rate,
/// and by more than a fiftieth of a node's mean traffic. A smaller excess is noise.
const FORECAST_MARGIN_OF_RATE: u64 = 4;
const FORECAST_MARGIN_OF_NODE: u64 = 50;

/// The smoothed demand of the active partitions, in bytes per second.
#[derive(Debug, Default)]
pub(super) struct Demand {
    /// At most [`LOAD_REPORT_PARTITIONS_MAX`] rates, none of them zero.
    rates: BTreeMap<PartitionId, u64>,
    /// The number of reports in the average, up to `SMOOTHING`.
    reports: u64,
    reported_at: Option<Time>,
    /// The time of the first of the consecutive reports that left the demand below the minimum.
    quiet_since: Option<Time>,
}

impl Demand {
    /// Adds a report about a cluster of `nodes` nodes to the average.
    pub(super) fn record(&mut self, report: &LoadReport, nodes: usize, now: Time) {
        if self.is_stale(now) {
            *self = Self::default();
        }
        self.reported_at = Some(now);
        self.reports = (self.reports + 1).min(SMOOTHING);
        let loads = || report.partitions.iter().take(LOAD_REPORT_PARTITIONS_MAX);
        let measured: u64 = loads().map(|load| load.bytes_per_second.min(RATE_MAX)).sum();
        let node_mean = measured / nodes.max(1) as u64;
        let mut latest: BTreeMap<PartitionId, u64> =
            loads().map(|load| (load.partition, demand_of(load, node_mean))).collect();
        let reports = self.reports;
        self.rates.retain(|id, rate| {
            *rate = (*rate * (reports - 1) + latest.remove(id).unwrap_or(0)) / reports;
            *rate > 0
        });
        let new = latest.into_iter().map(|(id, rate)| (id, rate / reports));
        let room = LOAD_REPORT_PARTITIONS_MAX - self.rates.len();
        self.rates.extend(new.filter(|(_, rate)| *rate > 0).take(room));
        if self.rates.values().sum::<u64>() < LOAD_TRAFFIC_MIN {
            // Start afresh, so that idle time does not dilute the average when traffic begins.
            self.rates.clear();
            self.reports = 0;
            self.quiet_since = self.quiet_since.or(Some(now));
        } else {
            self.quiet_since = None;
        }
    }

    /// Returns the rates, if they are recent, large enough and based on enough reports.
    pub(super) fn rates(&self, now: Time) -> Option<&BTreeMap<PartitionId, u64>> {
        (self.reports >= REPORTS_MIN && !self.is_stale(now)).then_some(&self.rates)
    }

    /// Returns the time of the last report, however little traffic it had.
    pub(super) fn reported_at(&self) -> Option<Time> {
        self.reported_at
    }

    /// Returns for how long after `start` the latest reports have shown less than the minimum.
    pub(super) fn quiet_after(&self, start: Time) -> Duration {
        let Some((first, last)) = self.quiet_since.zip(self.reported_at) else {
            return Duration::ZERO;
        };
        last.since(first.max(start))
    }

    fn is_stale(&self, now: Time) -> bool {
        self.reported_at.is_none_or(|at| now.since(at) >= LOAD_STALE_AFTER)
    }
}

fn demand_of(load: &PartitionLoad, node_mean: u64) -> u64 {
    let measured = load.bytes_per_second.min(RATE_MAX);
    let margin = (measured / FORECAST_MARGIN_OF_RATE).max(node_mean / FORECAST_MARGIN_OF_NODE);
    measured.max(load.forecast_bytes_per_second.min(RATE_MAX).saturating_sub(margin))
}
