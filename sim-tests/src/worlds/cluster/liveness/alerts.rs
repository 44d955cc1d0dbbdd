//! The metric behind each shipped alert, and the truth that decides whether it must fire.

use std::collections::BTreeMap;

/// The state of the cluster, from the injected faults and from the results of clients' requests.
#[derive(Debug)]
pub(super) struct Truth {
    /// The members that are dead, paused or cut off.
    pub(super) lost_nodes: usize,
    /// The partitions in which a read that needs a commit has failed.
    pub(super) unserved: Vec<String>,
    /// Whether the newest metadata has a partition with too few replicas.
    pub(super) lacks_replicas: bool,
    /// Whether a fault has corrupted a replica.
    pub(super) has_corruption: bool,
    /// Whether the clients make jobs, connectors, backups or logins fail on purpose.
    pub(super) provokes_failures: bool,
}

/// The metrics of one node, by name and labels.
#[derive(Default)]
pub(super) struct Scrape(BTreeMap<String, f64>);

/// The condition of an alert on its metric.
#[derive(Clone, Copy, Debug)]
enum Fires {
    AtLeast(f64),
    /// Below the number of nodes.
    BelowNodes,
    AtZero,
    WhileRising,
}

/// Returns whether an alert must fire, or `None` if both are right.
type Verdict = fn(&Truth) -> Option<bool>;

const ANY: Fires = Fires::AtLeast(1.0);

/// The alerts that each node of the healthy majority must get right.
const ALERTS: &[(&str, &str, Fires, Verdict)] = &[
    ("ClusterDown", "sprawl_node", Fires::AtZero, never),
    ("NodeDown", "sprawl_node", Fires::AtZero, never),
    ("MembersMissing", "sprawl_members{state=\"healthy\"}", Fires::BelowNodes, with_lost_nodes),
    ("NoController", "sprawl_raft_has_leader", Fires::AtZero, never),
    ("PartitionsLeaderless", "sprawl_partitions_leaderless", ANY, only_in_outage),
    ("PartitionsUnwritable", "sprawl_partitions_unwritable", ANY, only_in_outage),
    ("PartitionsUnderReplicated", "sprawl_partitions_under_replicated", ANY, with_few_replicas),
    ("ForwardingRetries", "sprawl_call_retries_total", Fires::WhileRising, only_in_outage),
    ("DiskFull", "sprawl_disk_full", ANY, never),
    ("DiskStalled", "sprawl_disk_wait_seconds", Fires::AtLeast(10.0), never),
    ("PartitionCorrupt", "sprawl_partitions_damaged", ANY, only_with_corruption),
    ("EntriesDamaged", "sprawl_damaged_entries", ANY, only_with_corruption),
    ("EntriesLost", "sprawl_lost_entries", ANY, only_with_corruption),
    ("CorruptReads", "sprawl_unreadable_total", Fires::WhileRising, only_with_corruption),
    ("ArchiveFailing", "sprawl_archive_failing", ANY, only_in_outage),
    ("Overloaded", "sprawl_load_level", Fires::AtLeast(2.0), only_in_outage),
    ("OutcomesUnknown", "sprawl_unknown_total", Fires::WhileRising, only_in_outage),
    ("DeadLetteringFails", "sprawl_dead_letter_failures_total", Fires::WhileRising, only_provoked),
    ("SqlJobFailed", "sprawl_sql_failed_jobs", ANY, only_provoked),
    ("ActorSuspended", "sprawl_actors_suspended", ANY, only_provoked),
    ("BackupScheduleFailing", "sprawl_backup_schedules_failing", ANY, only_provoked),
    ("QuotaThrottling", "sprawl_quota_throttled_total", Fires::WhileRising, only_provoked),
    ("AuthenticationFailures", "sprawl_authentication_failures_total", ANY, only_provoked),
    ("AuditEventsDropped", "sprawl_audit_dropped_events_total", Fires::WhileRising, only_in_outage),
    ("MirrorFailed", "sprawl_mirror_failed", ANY, never),
    ("SwitchoverStuck", "sprawl_mirror_switchovers_stuck", ANY, never),
];

impl Scrape {
    /// Parses the text format of `/metrics`.
    pub(super) fn parse(text: &str) -> Self {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        let samples = lines.filter_map(|line| {
            let (series, value) = line.rsplit_once(' ')?;
            Some((series.to_owned(), value.parse::<f64>().ok()?))
        });
        Self(samples.collect())
    }

    /// Returns one series, or the sum of all series of a metric.
    pub(super) fn value(&self, name: &str) -> f64 {
        let is_match = |series: &str| series == name || series.split('{').next() == Some(name);
        self.0.iter().filter(|(series, _)| is_match(series)).map(|(_, value)| value).sum()
    }

    /// Describes each alert that is false or missing on a node of the healthy majority.
    pub(super) fn mistakes(&self, previous: &Self, truth: &Truth) -> Vec<String> {
        let mut mistakes = Vec::new();
        for &(alert, metric, condition, verdict) in ALERTS {
            let value = self.value(metric);
            let fires = match condition {
                Fires::AtLeast(threshold) => value >= threshold,
                Fires::BelowNodes => value < self.value("sprawl_cluster_nodes"),
                Fires::AtZero => value == 0.0,
                Fires::WhileRising => value > previous.value(metric),
            };
            if verdict(truth) == Some(!fires) {
                let kind = if fires { "false" } else { "missing" };
                mistakes.push(format!("the alert Sprawl{alert} on {metric} is {kind}"));
            }
        }
        let reported =
            self.value("sprawl_partitions_leaderless") + self.value("sprawl_partitions_unwritable");
        // Only the node of a damaged replica reports it.
        if reported < truth.unserved.len() as f64 && !truth.has_corruption {
            mistakes.push("the alerts count fewer partitions than are unserved".to_owned());
        }
        mistakes
    }
}

impl Truth {
    /// Whether clients get all that they ask for.
    pub(super) fn serves_all(&self) -> bool {
        self.unserved.is_empty() && !self.has_corruption
    }
}

fn never(_: &Truth) -> Option<bool> {
    Some(false)
}

fn with_lost_nodes(truth: &Truth) -> Option<bool> {
    Some(truth.lost_nodes > 0)
}

fn with_few_replicas(truth: &Truth) -> Option<bool> {
    Some(truth.lacks_replicas)
}

fn only_in_outage(truth: &Truth) -> Option<bool> {
    truth.serves_all().then_some(false)
}

fn only_with_corruption(truth: &Truth) -> Option<bool> {
    (!truth.has_corruption).then_some(false)
}

fn only_provoked(truth: &Truth) -> Option<bool> {
    only_in_outage(truth).filter(|_| !truth.provokes_failures)
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: &str = include_str!("../../../../../deploy/monitoring/prometheus/alerts.yaml");

    #[test]
    fn each_checked_alert_is_shipped_with_its_metric() {
        for (alert, metric, ..) in ALERTS {
            let name = format!("Sprawl{alert}\n");
            let rule = RULES.split("- alert: ").find(|rule| rule.starts_with(&name));
            // Prometheus itself reports a failed scrape.
            let metric = if *metric == "sprawl_node" { "sprawl_up" } else { *metric };
            assert!(rule.is_some_and(|rule| rule.contains(metric)), "{alert} on {metric}");
        }
    }
}
