//! The measured and forecast load of partitions, for the controller's balancing.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::cluster::load::{LoadReport, PartitionLoad};
use sprawl_core::ids::PartitionId;
use sprawl_core::insight::forecast::{Forecaster, PeakTracker};
use sprawl_core::time::WallTime;

/// The time between load reports.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// How far ahead a peak counts. It exceeds the time that moving a partition usually takes.
const PEAK_HORIZON: Duration = Duration::from_secs(600);
/// A partition gets a full forecaster when it is among this many busiest, and loses it when it is
/// no longer among twice as many.
const FORECASTERS: usize = 24;
/// The maximum number of partitions with a forecast. Others are reported as measured.
const TRACKED_MAX: usize = 100_000;
/// A partition that was idle for this many milliseconds is forgotten.
const IDLE_MILLIS_MAX: u64 = 3_600_000;

/// The load models of the partitions that were recently active.
#[derive(Debug, Default)]
pub(super) struct PartitionLoads(BTreeMap<PartitionId, TrackedPartition>);

#[derive(Debug, Default)]
struct TrackedPartition {
    tracker: PeakTracker,
    forecaster: Option<Box<Forecaster>>,
    active: WallTime,
}

impl PartitionLoads {
    /// Learns the bytes per second of the active partitions, and returns the next report.
    pub(super) fn report(
        &mut self,
        time: WallTime,
        mut rates: BTreeMap<PartitionId, f64>,
        exists: impl Fn(&PartitionId) -> bool,
    ) -> LoadReport {
        rates.retain(|partition, rate| *rate > 0.0 && exists(partition));
        self.0.retain(|partition, tracked| {
            time.0.abs_diff(tracked.active.0) < IDLE_MILLIS_MAX && exists(partition)
        });
        for partition in rates.keys() {
            if self.0.len() < TRACKED_MAX || self.0.contains_key(partition) {
                self.0.entry(*partition).or_default().active = time;
            }
        }
        let mut partitions = Vec::new();
        for (partition, tracked) in &mut self.0 {
            let rate = rates.remove(partition).unwrap_or(0.0);
            partitions.push(load(*partition, rate, tracked.observe(time, rate)));
        }
        partitions.extend(rates.into_iter().map(|(partition, rate)| load(partition, rate, rate)));
        partitions.retain(|load| load.forecast_bytes_per_second > 0);
        self.assign_forecasters();
        LoadReport { partitions }
    }

    fn assign_forecasters(&mut self) {
        let mut ranked: Vec<&mut TrackedPartition> = self.0.values_mut().collect();
        ranked.sort_by(|a, b| b.tracker.peak().total_cmp(&a.tracker.peak()));
        for (rank, tracked) in ranked.into_iter().enumerate() {
            if rank >= 2 * FORECASTERS {
                tracked.forecaster = None;
            } else if rank < FORECASTERS && tracked.forecaster.is_none() {
                let forecaster = Forecaster::new(REPORT_INTERVAL, &[PEAK_HORIZON]);
                tracked.forecaster = Some(Box::new(forecaster));
            }
        }
    }
}

impl TrackedPartition {
    /// Returns the forecast peak.
    fn observe(&mut self, time: WallTime, rate: f64) -> f64 {
        self.tracker.observe(time, rate);
        let peak = self.forecaster.as_mut().and_then(|forecaster| {
            forecaster.observe(time, rate);
            forecaster.peak(PEAK_HORIZON)
        });
        peak.map_or_else(|| self.tracker.peak(), |peak| peak.expected)
    }
}

fn load(partition: PartitionId, measured: f64, peak: f64) -> PartitionLoad {
    PartitionLoad {
        partition,
        bytes_per_second: measured as u64,
        forecast_bytes_per_second: peak.max(measured) as u64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_busiest_get_forecasters_and_deleted_partitions_are_forgotten() {
        let mut loads = PartitionLoads::default();
        let rates = || (1..=500).map(|id| (PartitionId(id), id as f64 * 1e3)).collect();
        let report = loads.report(WallTime(5_000), rates(), |_| true);
        assert_eq!(report.partitions.len(), 500);
        assert_eq!(report.partitions[0].bytes_per_second, 1_000);
        let full = loads.0.iter().filter(|(_, tracked)| tracked.forecaster.is_some());
        assert!(full.map(|(id, _)| id.0).eq(477..=500));

        let report = loads.report(WallTime(10_000), BTreeMap::new(), |id| id.0 == 500);
        let [idle] = &report.partitions[..] else { panic!("{report:?}") };
        assert!(idle.bytes_per_second == 0 && idle.forecast_bytes_per_second > 0);
    }
}
