//! The health findings about jobs, connectors, mirrors and backups, which the service layer does
//! not know. Every node reports those of the whole cluster.

use std::time::Duration;

use futures_util::future::join3;
use sprawl_server_jobs::streams::JobState;
use sprawl_server_mirrors::MirrorStatus;
use sprawl_server_service::cluster::health::HealthFinding;
use sprawl_server_service::cluster::health_code::HealthCode;
use tokio::time::timeout;

use crate::api::ApiState;

/// The wait for their status. What delays it has a finding of its own.
const STATUS_WAIT: Duration = Duration::from_secs(1);

pub(super) async fn findings(state: &ApiState) -> Vec<HealthFinding> {
    let jobs = timeout(STATUS_WAIT, state.jobs.responding_jobs());
    let mirrors = timeout(STATUS_WAIT, state.mirrors.following_mirrors());
    let (jobs, mirrors, connectors) = join3(jobs, mirrors, check_connectors(state)).await;
    let jobs: Vec<_> = jobs.unwrap_or_default();
    let text = ("jobs have left out rows that exceed a limit", "their errors topics name the rows");
    let names = jobs.iter().filter(|it| it.is_incomplete).map(|it| it.job.name.clone());
    let incomplete = HealthFinding::listing(HealthCode::JobsIncomplete, "jobs", text, names);
    let text = ("jobs order an enum whose labels have changed", "use CREATE OR REPLACE");
    let view = state.service.view();
    let names =
        jobs.iter().filter(|it| it.orders_outdated_enum(&view)).map(|it| it.job.name.clone());
    let outdated = HealthFinding::listing(HealthCode::JobsIncomplete, "jobs", text, names);
    let text = ("jobs make no progress", "their `waiting_for` says why");
    let names = jobs.iter().filter(|it| it.is_stalled()).map(|it| it.job.name.clone());
    let stalled = HealthFinding::listing(HealthCode::JobsStalled, "jobs", text, names);
    let jobs = jobs.iter().filter(|it| it.state == JobState::Failed);
    let text = ("jobs have failed", "`sprawlctl jobs` shows their errors");
    let jobs = HealthFinding::listing(
        HealthCode::JobsFailed,
        "jobs",
        text,
        jobs.map(|it| it.job.name.clone()),
    );
    let mirrors = mirrors.into_iter().flatten().filter_map(|info| {
        let is_failing = matches!(info.status, MirrorStatus::Retrying | MirrorStatus::Failed);
        (is_failing || !info.conflicts.is_empty()).then_some(info.mirror.name)
    });
    let text = ("mirrors do not copy all their topics", "`sprawlctl mirror` shows why");
    let mirrors = HealthFinding::listing(HealthCode::MirrorsFailing, "mirrors", text, mirrors);
    let text = (
        "mirrors have an unfinished promotion or failback",
        "topics may be read-only; `sprawlctl mirror status` shows why, or repeat the failback",
    );
    let stuck = state.mirrors.stuck_switchovers().into_iter();
    let stuck = HealthFinding::listing(HealthCode::SwitchoversStuck, "mirrors", text, stuck);
    let text = ("backup schedules fail or are overdue", "`sprawlctl backup operations` shows why");
    let failing = state.backups.failing_schedules().into_iter().map(|name| name.to_string());
    let backups = HealthFinding::listing(HealthCode::BackupsFailing, "backups", text, failing);
    let found = jobs.into_iter().chain(incomplete).chain(mirrors).chain(stuck).chain(backups);
    found.chain(outdated).chain(stalled).chain(connectors).collect()
}

async fn check_connectors(state: &ApiState) -> Option<HealthFinding> {
    let failing = state.connectors.failing_connectors().await.into_iter();
    let names = failing.map(|(name, reason)| format!("{name} ({reason})"));
    let text = (
        "connectors have failed, are retrying or are degraded",
        "`sprawlctl connectors` lists them",
    );
    HealthFinding::listing(HealthCode::ConnectorsFailing, "connectors", text, names)
}
