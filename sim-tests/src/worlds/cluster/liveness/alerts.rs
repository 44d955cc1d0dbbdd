//! The metrics behind shipped alerts, and the truth that decides whether each must fire under
//! lasting faults. `alert_coverage.rs` names the tests of the other alerts.

use std::collections::{BTreeMap, BTreeSet};

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{DiskId, SubscriptionId};
use sprawl_server_service::VERSION;

use crate::invariants::wording;

/// The state of the cluster, from the injected faults and from the results of clients' requests.
#[derive(Debug, Default)]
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
    /// Whether the nodes keep an audit log.
    pub(super) has_audit_log: bool,
    /// The pulls and calls between nodes that small limits have rejected since the previous round.
    pub(super) rejected_calls: u64,
}

/// The metrics of one node, by name and labels.
#[derive(Default)]
pub(super) struct Scrape(BTreeMap<String, f64>);

/// The condition of an alert on its metric.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fires {
    AtLeast(f64),
    /// Below the number of nodes.
    BelowNodes,
    AtZero,
    WhileRising,
    /// Without the label of this build's version.
    WithOtherVersion,
}

/// Returns whether an alert must fire, or `None` if both are right.
type Verdict = fn(&Truth) -> Option<bool>;

const ANY: Fires = Fires::AtLeast(1.0);
/// The only metric below that a node may lack: it exists only with an audit log.
const AUDIT_METRIC: &str = "sprawl_audit_dropped_events_total";
const FALSE_ALERT: &str = "fires without a cause";
const RETRIES_METRIC: &str = "sprawl_call_retries_total";

/// The alerts that each node of the healthy majority must get right.
pub(super) const ALERTS: &[(&str, &str, Fires, Verdict)] = &[
    ("ClusterDown", "sprawl_node", Fires::AtZero, never),
    ("NodeDown", "sprawl_node", Fires::AtZero, never),
    ("ShardsUnresponsive", "sprawl_shards_unresponsive", ANY, never),
    ("MembersMissing", "sprawl_members{state=\"healthy\"}", Fires::BelowNodes, with_lost_nodes),
    ("NoController", "sprawl_raft_has_leader", Fires::AtZero, never),
    ("PartitionsLeaderless", "sprawl_partitions_leaderless", ANY, only_in_outage),
    ("PartitionsUnwritable", "sprawl_partitions_unwritable", ANY, only_in_outage),
    ("PartitionsUnderReplicated", "sprawl_partitions_under_replicated", ANY, with_few_replicas),
    ("ForwardingRetries", RETRIES_METRIC, Fires::WhileRising, only_in_outage),
    ("VersionsMixed", "sprawl_node", Fires::WithOtherVersion, never),
    ("DiskFull", "sprawl_disk_full", ANY, never),
    ("DiskStalled", "sprawl_disk_wait_seconds", Fires::AtLeast(10.0), never),
    ("PartitionCorrupt", "sprawl_partitions_damaged", ANY, only_with_corruption),
    ("EntriesDamaged", "sprawl_damaged_entries", ANY, only_with_corruption),
    ("EntriesLost", "sprawl_lost_entries", ANY, only_with_corruption),
    ("CorruptReads", "sprawl_unreadable_total", Fires::WhileRising, only_with_corruption),
    ("ArchiveFailing", "sprawl_archive_failing", ANY, only_in_outage),
    ("RetentionBlocked", "sprawl_retention_blocked_total", Fires::WhileRising, only_in_outage),
    ("Overloaded", "sprawl_load_level", Fires::AtLeast(2.0), only_in_outage),
    ("OutcomesUnknown", "sprawl_unknown_total", Fires::WhileRising, only_in_outage),
    ("DeadLetteringFails", "sprawl_dead_letter_failures_total", Fires::WhileRising, only_provoked),
    ("SqlJobFailed", "sprawl_sql_failed_jobs", ANY, only_provoked),
    ("ActorSuspended", "sprawl_actors_suspended", ANY, only_provoked),
    ("BackupScheduleFailing", "sprawl_backup_schedules_failing", ANY, only_provoked),
    ("AuditEventsDropped", AUDIT_METRIC, Fires::WhileRising, only_in_outage),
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

    /// Returns the sum of the series that `name` or `name{label="value"}` selects, if any exist.
    pub(super) fn value(&self, selector: &str) -> Option<f64> {
        let (name, label) = split_series(selector);
        let selected = self.0.iter().filter(|(series, _)| {
            let (own_name, labels) = split_series(series);
            own_name == name && (label.is_empty() || labels.split(',').any(|own| own == label))
        });
        selected.map(|(_, value)| *value).reduce(|sum, value| sum + value)
    }

    /// Describes each alert that is false or missing on a node of the healthy majority.
    pub(super) fn mistakes(&self, previous: &Self, truth: &Truth) -> Vec<String> {
        let mut mistakes = Vec::new();
        for &(alert, metric, condition, verdict) in ALERTS {
            let Some(value) = self.value(metric) else {
                if metric != AUDIT_METRIC || truth.has_audit_log {
                    mistakes.push(format!("the alert Sprawl{alert} lacks its metric {metric}"));
                }
                continue;
            };
            let rise = value - previous.value(metric).unwrap_or(0.0);
            // A rejected call explains one retry, even while every partition is served.
            if metric == RETRIES_METRIC && rise <= truth.rejected_calls as f64 {
                continue;
            }
            let fires = match condition {
                Fires::AtLeast(threshold) => value >= threshold,
                Fires::BelowNodes => {
                    self.value("sprawl_cluster_nodes").is_none_or(|all| value < all)
                }
                Fires::AtZero => value == 0.0,
                Fires::WhileRising => rise > 0.0,
                Fires::WithOtherVersion => {
                    self.value(&format!("{metric}{{version=\"{VERSION}\"}}")).is_none()
                }
            };
            if verdict(truth) == Some(!fires) {
                let kind = if fires { FALSE_ALERT } else { "fails to fire" };
                mistakes.push(format!("the alert Sprawl{alert} on {metric} {kind}"));
            }
        }
        let outages = ["sprawl_partitions_leaderless", "sprawl_partitions_unwritable"];
        let reported: f64 = outages.into_iter().filter_map(|metric| self.value(metric)).sum();
        // Only the node of a damaged replica reports it.
        if reported < truth.unserved.len() as f64 && !truth.has_corruption {
            mistakes.push("the alerts count fewer partitions than are unserved".to_owned());
        }
        mistakes
    }

    /// Describes each lag that the node with this disk omits, although it leads a partition that
    /// the subscription reads. All partitions must be served.
    pub(super) fn missing_lags(&self, view: &View, disk: DiskId) -> Vec<String> {
        let led = view.partitions.values().filter(|one| one.leader == disk);
        let topics: BTreeSet<_> = led.map(|one| &one.topic).collect();
        let mut expected = Vec::new();
        for subscription in view.subscriptions.values() {
            if !subscription.matched.iter().any(|topic| topics.contains(topic)) {
                continue;
            }
            let id = &subscription.id;
            expected.push(format!("sprawl_subscription_lag_messages{{subscription=\"{id}\"}}"));
            if let Some(group) = group_of(view, id) {
                expected.push(format!("sprawl_group_lag_seconds{{group=\"{group}\"}}"));
            }
        }
        expected.retain(|series| self.value(series).is_none());
        expected.iter().map(|series| format!("the lag alerts lack {series}")).collect()
    }
}

impl Truth {
    /// Whether clients get all that they ask for.
    pub(super) fn serves_all(&self) -> bool {
        self.unserved.is_empty() && !self.has_corruption
    }

    /// Describes the state of the cluster, as a clause of a violation.
    pub(super) fn describe(&self) -> String {
        let nodes = match self.lost_nodes {
            0 => "no node is lost".to_owned(),
            1 => "1 node is lost".to_owned(),
            count => format!("{count} nodes are lost"),
        };
        let partitions = if self.unserved.is_empty() {
            "every partition is served".to_owned()
        } else {
            format!("reads of {} fail", wording::list(&self.unserved))
        };
        let mut facts = vec![nodes, partitions];
        if self.lacks_replicas {
            facts.push("a partition has too few replicas".to_owned());
        }
        if self.has_corruption {
            facts.push("a replica is corrupt".to_owned());
        }
        if self.rejected_calls > 0 {
            let count = self.rejected_calls;
            facts.push(format!("small limits rejected {count} of the last round's calls"));
        }
        wording::list(facts)
    }
}

/// Returns the name of a series, and its labels without their braces.
fn split_series(series: &str) -> (&str, &str) {
    series.trim_end_matches('}').split_once('{').unwrap_or((series, ""))
}

/// Returns the group, of any kind, whose positions a subscription holds.
fn group_of<'a>(view: &View, id: &'a SubscriptionId) -> Option<&'a str> {
    if let Some((group, _)) = id.as_str().split_once(".share.") {
        return view.settings.is_kafka_group(&group.parse().ok()?).then_some(group);
    }
    // A share group is reported by its subscriptions, even if it has cursors of its own.
    let prefix = format!("{id}.share.");
    let has_shares = view.subscriptions.keys().any(|other| other.as_str().starts_with(&prefix));
    let is_group = view.settings.is_group(id) || id.as_str().starts_with("mqtt-share.");
    (is_group && !has_shares).then_some(id.as_str())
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
    if truth.provokes_failures { None } else { only_in_outage(truth) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selector_sums_its_series_and_tells_absent_from_zero() {
        let scrape = Scrape::parse("a{x=\"1\",y=\"1\"} 2\na{x=\"1\",y=\"2\"} 3\nab 0\n");
        assert_eq!(scrape.value("a"), Some(5.0));
        assert_eq!(scrape.value("a{y=\"2\"}"), Some(3.0));
        assert_eq!(scrape.value("a{x=\"2\"}"), None);
        assert_eq!(scrape.value("ab"), Some(0.0));
    }

    #[test]
    fn absent_metric_is_a_mistake() {
        let empty = Scrape::default();
        let truth = Truth { has_audit_log: true, ..Truth::default() };
        assert_eq!(empty.mistakes(&empty, &truth).len(), ALERTS.len());
    }

    #[test]
    fn each_rejected_call_excuses_one_retry() {
        let previous = Scrape::parse("sprawl_call_retries_total 10");
        let current = Scrape::parse("sprawl_call_retries_total 13");
        let is_mistake = |rejected_calls: u64| {
            let truth = Truth { rejected_calls, ..Truth::default() };
            current.mistakes(&previous, &truth).iter().any(|one| one.contains(RETRIES_METRIC))
        };
        assert!(is_mistake(0));
        assert!(is_mistake(2));
        assert!(!is_mistake(3));
    }

    #[test]
    fn truth_reads_as_prose() {
        let truth = Truth { lost_nodes: 1, ..Truth::default() };
        assert_eq!(truth.describe(), "1 node is lost and every partition is served");
    }
}
