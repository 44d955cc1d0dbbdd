//! Every shipped alert is checked against the truth: under lasting faults, by a scripted test, or
//! on real nodes.

use std::path::Path;

use super::alerts::ALERTS;

/// An alert, and the test that compares its metric with the truth.
struct AlertTest {
    alert: &'static str,
    metric: &'static str,
    file: &'static str,
    test: &'static str,
}

const SCRIPTS: &str = "sim-tests/src/scripted/alerts.rs";

/// The alerts whose truth is known only to a test that causes it. Random clients stall and fail on
/// purpose, so any value of these metrics may be right in their runs.
const SCRIPTED: &[AlertTest] = &[
    AlertTest {
        alert: "GroupLagging",
        metric: "sprawl_group_lag_seconds",
        file: SCRIPTS,
        test: "lag_of_every_kind_of_group_is_the_work_that_it_could_do_now",
    },
    AlertTest {
        alert: "BacklogGrowing",
        metric: "sprawl_subscription_lag_messages",
        file: SCRIPTS,
        test: "lag_of_every_kind_of_group_is_the_work_that_it_could_do_now",
    },
    AlertTest {
        alert: "MessagesDeadLettered",
        metric: "sprawl_dead_lettered_total",
        file: SCRIPTS,
        test: "dead_letter_is_counted_once_it_is_stored",
    },
    AlertTest {
        alert: "CommitsSlow",
        metric: "sprawl_commit_seconds",
        file: SCRIPTS,
        test: "commit_latency_follows_the_disk",
    },
    AlertTest {
        alert: "HttpErrors",
        metric: "sprawl_http_requests_total",
        file: SCRIPTS,
        test: "http_errors_are_those_that_clients_get",
    },
    AlertTest {
        alert: "NodeRestarting",
        metric: "sprawl_uptime_seconds",
        file: SCRIPTS,
        test: "uptime_falls_at_a_restart_but_not_at_a_pause",
    },
    AlertTest {
        alert: "ConnectorFailed",
        metric: "sprawl_connectors",
        file: SCRIPTS,
        test: "connector_status_follows_its_destination",
    },
    AlertTest {
        alert: "ConnectorRetrying",
        metric: "sprawl_connectors",
        file: SCRIPTS,
        test: "connector_status_follows_its_destination",
    },
    AlertTest {
        alert: "ConnectorDegraded",
        metric: "sprawl_connectors",
        file: SCRIPTS,
        test: "connector_status_follows_its_destination",
    },
    AlertTest {
        alert: "SqlJobStalled",
        metric: "sprawl_sql_stalled_jobs",
        file: SCRIPTS,
        test: "job_is_stalled_while_it_runs_and_rejects_every_row",
    },
    AlertTest {
        alert: "BackupOld",
        metric: "sprawl_backup_timestamp_seconds",
        file: SCRIPTS,
        test: "backup_time_is_that_of_the_latest_backup",
    },
    AlertTest {
        alert: "QuotaThrottling",
        metric: "sprawl_quota_throttled_total",
        file: SCRIPTS,
        test: "only_rejected_requests_count_as_rejections",
    },
    AlertTest {
        alert: "AuthenticationFailures",
        metric: "sprawl_authentication_failures_total",
        file: SCRIPTS,
        test: "only_rejected_requests_count_as_rejections",
    },
    AlertTest {
        alert: "ScaleUpAdvised",
        metric: "sprawl_recommended_nodes",
        file: SCRIPTS,
        test: "more_nodes_are_advised_while_the_load_is_high",
    },
    AlertTest {
        alert: "WarningActive",
        metric: "sprawl_warnings",
        file: SCRIPTS,
        test: "warning_lasts_while_a_consumer_is_stalled",
    },
    AlertTest {
        alert: "HotPartitions",
        metric: "sprawl_hot_partitions",
        file: "sim-tests/src/scripted/auto_split.rs",
        test: "busy_topic_splits_to_its_limit_and_merges_when_idle",
    },
];

/// The alerts that simulation cannot check, each after its reason.
const NOT_SIMULATED: &[(&str, AlertTest)] = &[
    (
        "A simulated node has no host statistics",
        AlertTest {
            alert: "DiskAlmostFull",
            metric: "sprawl_disk_available_bytes",
            file: "server/tests/it/monitoring.rs",
            test: "disk_use_agrees_with_df_and_memory_use_is_within_its_total",
        },
    ),
    (
        "A simulated node has no host statistics",
        AlertTest {
            alert: "DiskFillingUp",
            metric: "sprawl_disk_available_bytes",
            file: "server/tests/it/monitoring.rs",
            test: "disk_use_agrees_with_df_and_memory_use_is_within_its_total",
        },
    ),
    (
        "A simulated node has no host statistics",
        AlertTest {
            alert: "MemoryHigh",
            metric: "sprawl_host_memory_used_bytes",
            file: "server/tests/it/monitoring.rs",
            test: "disk_use_agrees_with_df_and_memory_use_is_within_its_total",
        },
    ),
    (
        "No lasting fault takes memory",
        AlertTest {
            alert: "MemoryRejections",
            metric: "sprawl_memory_rejections_total",
            file: "server/tests/it/memory_limit.rs",
            test: "node_near_its_limit_rejects_new_topics_serves_reads_and_recovers",
        },
    ),
    (
        "A simulated node reads no certificate or key files",
        AlertTest {
            alert: "CertificateExpiring",
            metric: "sprawl_tls_certificate_expiry_seconds",
            file: "server/tests/it/security/tls/reload.rs",
            test: "expiry_shows_in_metrics_and_health",
        },
    ),
    (
        "A simulated node reads no certificate or key files",
        AlertTest {
            alert: "CertificateExpiryImminent",
            metric: "sprawl_tls_certificate_expiry_seconds",
            file: "server/tests/it/security/tls/reload.rs",
            test: "expiry_shows_in_metrics_and_health",
        },
    ),
    (
        "A simulated node reads no certificate or key files",
        AlertTest {
            alert: "SecretReloadFailed",
            metric: "sprawl_cluster_key_reload_failures_total",
            file: "server/tests/it/security/peer_tls.rs",
            test: "certificates_and_cluster_key_rotate_without_a_failed_request",
        },
    ),
    (
        "Identity providers are not simulated",
        AlertTest {
            alert: "IdentityProviderDown",
            metric: "sprawl_identity_provider_up",
            file: "server/tests/it/security/external/oidc.rs",
            test: "node_authorizes_by_group_and_survives_provider_outages",
        },
    ),
    (
        "The runs that read metrics have no second cluster",
        AlertTest {
            alert: "MirrorFailed",
            metric: "sprawl_mirror_failed",
            file: "server/tests/interop/mirrors/test_copying.py",
            test: "test_wrong_address_stops_only_its_mirror",
        },
    ),
    (
        "The runs that read metrics have no second cluster",
        AlertTest {
            alert: "MirrorLagging",
            metric: "sprawl_mirror_lag_seconds",
            file: "server/tests/interop/mirrors/test_copying.py",
            test: "test_open_transaction_counts_as_lag_and_its_abort_takes_little_space",
        },
    ),
];

fn read(file: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file);
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("cannot read {file}: {error}"))
}

/// Returns the name and the text of each rule that begins with `start`.
fn rules(file: &str, start: &str) -> Vec<(String, String)> {
    let text = read(&format!("deploy/monitoring/prometheus/{file}"));
    let all = text.split(start).skip(1).filter_map(|rule| rule.split_once('\n'));
    all.map(|(name, rest)| (name.to_owned(), rest.to_owned())).collect()
}

fn covered_by_tests() -> impl Iterator<Item = &'static AlertTest> {
    SCRIPTED.iter().chain(NOT_SIMULATED.iter().map(|(_, covered)| covered))
}

#[test]
fn each_shipped_alert_is_checked_by_its_own_metric() {
    let mut checked: Vec<_> = ALERTS.iter().map(|&(alert, metric, ..)| (alert, metric)).collect();
    checked.extend(covered_by_tests().map(|one| (one.alert, one.metric)));
    let recorded = rules("recording.yaml", "- record: ");
    for (name, rule) in rules("alerts.yaml", "- alert: ") {
        let found = checked.iter().position(|(alert, _)| name == format!("Sprawl{alert}"));
        let Some(at) = found else {
            panic!("{name} is not checked; add it to ALERTS, SCRIPTED or NOT_SIMULATED");
        };
        let (_, metric) = checked.remove(at);
        let mut inputs = recorded.iter().filter(|(input, _)| rule.contains(input.as_str()));
        let is_used = rule.contains(metric) || inputs.any(|(_, text)| text.contains(metric));
        assert!(is_used, "{name} does not use {metric}");
    }
    assert!(checked.is_empty(), "not shipped, or listed twice: {checked:?}");
}

#[test]
fn each_named_test_exists_in_a_file_that_reads_the_metric() {
    for &AlertTest { alert, metric, file, test } in covered_by_tests() {
        let source = read(file);
        assert!(source.contains(&format!(" {test}(")), "{alert}: {file} has no test {test}");
        assert!(source.contains(metric), "{alert}: {file} does not read {metric}");
    }
}

#[test]
fn alerts_that_are_not_simulated_are_documented() {
    let page = read("docs/simulation/alerts.md");
    for (reason, AlertTest { alert, test, .. }) in NOT_SIMULATED {
        let name = format!("`Sprawl{alert}`");
        let cells = format!("| {reason} | `{test}` |");
        let has_row = page.lines().any(|row| row.contains(&name) && row.ends_with(&cells));
        assert!(has_row, "the page lacks a row with {name} {cells}");
    }
}
