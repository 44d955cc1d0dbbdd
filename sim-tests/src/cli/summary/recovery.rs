//! The recovery of each feature over many mass-failure runs.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use crate::worlds::cluster::{MassFailureStats, ProbedFeature, Recovery};

/// The recoveries of all clients so far, by feature.
#[derive(Default)]
pub(in crate::cli) struct RecoveryTimes {
    features: BTreeMap<ProbedFeature, FeatureTimes>,
    /// The times until all partitions were fully replicated again.
    restored_after: Vec<Duration>,
}

#[derive(Default)]
struct FeatureTimes {
    /// The outages of the clients that failed over, and of those that needed a restart. Sorted.
    failed_over: Vec<Duration>,
    awaited_restart: Vec<Duration>,
    /// The numbers of clients that stayed unavailable, by cause.
    blocked: u64,
    lost_partition: u64,
    lost_coordinator: u64,
    /// The latest of the errors for a lost coordinator, with its time after the failure.
    latest_error: Option<(Duration, String)>,
}

impl RecoveryTimes {
    pub(in crate::cli) fn add(&mut self, stats: &MassFailureStats) {
        for (feature, recovery) in &stats.recoveries {
            let times = self.features.entry(*feature).or_default();
            match recovery {
                Recovery::FailedOver(outage) => times.failed_over.push(*outage),
                Recovery::AwaitedRestart(outage) => times.awaited_restart.push(*outage),
                Recovery::Blocked => times.blocked += 1,
                Recovery::LostPartition => times.lost_partition += 1,
                Recovery::LostCoordinator(error) => {
                    times.lost_coordinator += 1;
                    times.latest_error = times.latest_error.take().max(error.clone());
                }
            }
        }
        for times in self.features.values_mut() {
            times.failed_over.sort();
            times.awaited_restart.sort();
        }
        self.restored_after.extend(stats.restored_after);
        self.restored_after.sort();
    }

    /// Returns the longest outage of a client that failed over.
    pub(in crate::cli) fn slowest_failover(&self) -> Option<Duration> {
        self.features.values().filter_map(|times| times.failed_over.last().copied()).max()
    }

    /// Whether some client lost a partition or a coordinator.
    pub(in crate::cli) fn has_losses(&self) -> bool {
        self.features.values().any(|times| times.lost_partition + times.lost_coordinator > 0)
    }

    /// Prints a table of the features, and a line for each kind of client that did not fail over.
    pub(in crate::cli) fn print(&self) {
        if self.features.is_empty() {
            return;
        }
        println!("| feature            | clients | resumed | outage: p50 |     p99 |     max |");
        println!("|--------------------|---------|---------|-------------|---------|---------|");
        for (feature, times) in &self.features {
            let [p50, p99, max] = [50, 99, 100].map(|percent| seconds(&times.failed_over, percent));
            let name = feature.name();
            let all = times.clients();
            let resumed = times.failed_over.len();
            println!("| {name:<18} | {all:>7} | {resumed:>7} | {p50:>11} | {p99:>7} | {max:>7} |");
        }
        for (feature, times) in &self.features {
            times.exceptions().iter().for_each(|line| println!("{}: {line}", feature.name()));
        }
        if !self.restored_after.is_empty() {
            let [p50, max] = [50, 100].map(|percent| nearest_rank(&self.restored_after, percent));
            println!("fully replicated again after: p50 {p50:.1?}, max {max:.1?}");
        }
    }

    pub(in crate::cli) fn to_json(&self) -> Value {
        let feature = |(feature, times): (&ProbedFeature, &FeatureTimes)| {
            json!({
                "feature": feature.name(),
                "clients": times.clients(),
                "resumed": distribution(&times.failed_over),
                "resumed_after_restart": distribution(&times.awaited_restart),
                "blocked": times.blocked,
                "lost_partition": times.lost_partition,
                "lost_coordinator": times.lost_coordinator,
                "lost_coordinator_error": times.latest_error.as_ref().map(|(_, error)| error),
            })
        };
        json!({
            "features": Vec::from_iter(self.features.iter().map(feature)),
            "fully_replicated": distribution(&self.restored_after),
        })
    }
}

impl FeatureTimes {
    fn clients(&self) -> u64 {
        let resumed = self.failed_over.len() + self.awaited_restart.len();
        resumed as u64 + self.blocked + self.lost_partition + self.lost_coordinator
    }

    /// Describes the clients that did not fail over.
    fn exceptions(&self) -> Vec<String> {
        let restart =
            format!("waited for a restart, up to {}", seconds(&self.awaited_restart, 100));
        let coordinator = match &self.latest_error {
            Some((at, error)) => format!("lost the coordinator; error within {at:.1?}: {error}"),
            None => "lost the coordinator, without an error".to_owned(),
        };
        let all = [
            (self.awaited_restart.len() as u64, restart.as_str()),
            (self.blocked, "lacked the metadata quorum or enough nodes"),
            (self.lost_partition, "lost a partition"),
            (self.lost_coordinator, coordinator.as_str()),
        ];
        let occurred = all.into_iter().filter(|(count, _)| *count > 0);
        occurred.map(|(count, what)| format!("{count} {what}")).collect()
    }
}

/// Formats a percentile of an ascending list.
pub(super) fn seconds(sorted: &[Duration], percent: usize) -> String {
    match sorted.is_empty() {
        true => "–".to_owned(),
        false => format!("{:.2} s", nearest_rank(sorted, percent).as_secs_f64()),
    }
}

fn distribution(sorted: &[Duration]) -> Value {
    let at =
        |percent| (!sorted.is_empty()).then(|| nearest_rank(sorted, percent).as_millis() as u64);
    json!({"count": sorted.len(), "p50_ms": at(50), "p99_ms": at(99), "max_ms": at(100)})
}

/// Returns the smallest time of an ascending list that covers `percent` % of its entries.
fn nearest_rank(sorted: &[Duration], percent: usize) -> Duration {
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted.get(rank.saturating_sub(1)).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p99_of_few_clients_includes_the_slowest() {
        let outages = [1, 2, 3, 4].map(Duration::from_secs);
        assert_eq!(seconds(&outages, 50), "2.00 s");
        assert_eq!(seconds(&outages, 99), "4.00 s");
    }
}
