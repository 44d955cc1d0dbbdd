//! Health endpoints: /health with findings for operators and monitors, and the liveness and
//! readiness probes.

use axum::extract::State;
use axum::http::header::RETRY_AFTER;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use serde::Serialize;
use sprawl_server_formats::duration;
use sprawl_server_service::cluster::health::{HealthFinding, Severity};
use sprawl_server_service::cluster::incident::Incident;
use sprawl_server_service::{Caller, Service, VERSION};
use utoipa::ToSchema;

use crate::api::ApiState;
use crate::api::cluster::placement::FailureRisk;
use crate::api::json;
use crate::problem::Problem;

/// Severity of a health finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    /// No problems.
    Ok,
    /// The node works, but needs attention.
    Warning,
    /// Part of the node does not work.
    Critical,
}

/// A problem found by the health check.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Finding {
    /// The kind of problem, such as `disk_full`. Unlike `detail`, a code never changes; later
    /// versions may add codes.
    code: &'static str,
    /// The affected area, such as `archive`, `cluster`, `connectors`, `disk`, `jobs`, `mirrors`,
    /// `node` or `partitions`.
    subject: &'static str,
    /// Severity.
    status: Level,
    /// Description of the problem and the recommended action.
    detail: String,
}

/// A root cause, with the findings that follow from it.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct HealthIncident {
    /// The code of the finding that is the root cause.
    code: &'static str,
    /// Highest severity among that finding and the symptoms.
    status: Level,
    /// Description of the root cause.
    cause: String,
    /// The effect on clients, or `null` if `cause` states it.
    effect: Option<String>,
    /// The recommended action, or `null` if none is known.
    remedy: Option<String>,
    /// The findings that should clear with the root cause, without their own remedies.
    symptoms: Vec<Finding>,
}

/// The health of a node.
#[derive(Serialize, ToSchema)]
pub(crate) struct Health<'a> {
    /// Highest severity among the findings.
    status: Level,
    /// Node name.
    #[serde(rename = "nodeId")]
    node_id: &'a str,
    /// Seconds since the node started.
    uptime: f64,
    /// Sprawl version.
    version: &'a str,
    /// Number of nodes in the cluster.
    cluster_size: usize,
    /// Time of the check (RFC 3339).
    timestamp: String,
    /// The findings, grouped by root cause. The most serious incident is first.
    incidents: Vec<HealthIncident>,
    /// The problems found. Empty if the node is healthy.
    findings: Vec<Finding>,
    /// The risks that `/cluster/placement` gives, without their bytes. They do not affect `status`.
    /// Empty if they were not ready in time.
    risks: Vec<FailureRisk>,
    /// Number of partitions that have yet to move into a copyset, or `null` if it is unknown.
    partitions_outside_copysets: Option<usize>,
}

/// The response to a successful probe.
#[derive(Serialize, ToSchema)]
pub(crate) struct Probe {
    /// `ok`, `live` or `ready`.
    status: &'static str,
}

/// Returns the health of the node, with a list of problems.
#[utoipa::path(
    get, path = "/health", tag = "health",
    responses(
        (status = 200, description = "`status` is `ok` or `warning`", body = Health),
        (status = 503, description = "`status` is `critical`", body = Health),
    )
)]
pub(crate) async fn health(
    State(state): State<ApiState>,
    caller: Caller,
) -> Result<Response, Problem> {
    let service = &state.service;
    let mut report = service.health().report(&caller).await?;
    report.findings.extend(super::worker_health::findings(&state).await);
    report.findings.extend(state.warnings.findings(&caller));
    let findings: Vec<Finding> = report.findings.iter().map(Finding::from).collect();
    let status = findings.iter().map(|finding| finding.status).max().unwrap_or(Level::Ok);
    let health = Health {
        status,
        node_id: service.node_id(),
        uptime: service.uptime().as_secs_f64(),
        version: VERSION,
        cluster_size: report.cluster_size,
        timestamp: duration::rfc3339(duration::wall_now()),
        incidents: report.incidents().into_iter().map(HealthIncident::from).collect(),
        findings,
        risks: report.placement.as_ref().map(FailureRisk::all_of).unwrap_or_default(),
        partitions_outside_copysets: report.placement.as_ref().map(|it| it.outside_copysets),
    };
    Ok(match status {
        Level::Ok | Level::Warning => json(StatusCode::OK, &health),
        Level::Critical => {
            let mut response = json(StatusCode::SERVICE_UNAVAILABLE, &health);
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("5"));
            response
        }
    })
}

/// Alias of /health.
#[utoipa::path(
    get, path = "/healthz", tag = "health",
    responses(
        (status = 200, description = "`status` is `ok` or `warning`", body = Health),
        (status = 503, description = "`status` is `critical`", body = Health),
    )
)]
pub(crate) async fn healthz(service: State<ApiState>, caller: Caller) -> Result<Response, Problem> {
    health(service, caller).await
}

/// Load balancer check: reports whether the node accepts requests.
#[utoipa::path(
    get, path = "/health/check", tag = "health",
    responses(
        (status = 200, description = "The node accepts requests", body = Probe),
        (status = 503, description = "The node is starting or shutting down"),
    )
)]
pub(crate) async fn load_balancer_check(
    State(service): State<Service>,
) -> Result<Response, Problem> {
    service.probes().check_accepting()?;
    Ok(json(StatusCode::OK, &Probe { status: "ok" }))
}

/// Liveness probe: reports whether the node is running.
#[utoipa::path(
    get, path = "/health/live", tag = "health",
    responses(
        (status = 200, description = "The node is running", body = Probe),
        (status = 503, description = "The node has stopped"),
    )
)]
pub(crate) async fn live(State(service): State<Service>) -> Result<Response, Problem> {
    service.probes().check_live()?;
    Ok(json(StatusCode::OK, &Probe { status: "live" }))
}

/// Readiness probe: reports whether the node should receive client traffic.
///
/// A node is ready when it is registered with the cluster, serves every partition that it leads,
/// and has copied the entries that it lacked at its start. A node whose disk hangs is not ready.
#[utoipa::path(
    get, path = "/health/ready", tag = "health",
    responses(
        (status = 200, description = "The node is ready", body = Probe),
        (status = 503, description = "The node is starting or shutting down"),
    )
)]
pub(crate) async fn ready(State(service): State<Service>) -> Result<Response, Problem> {
    service.probes().check_ready().await?;
    Ok(json(StatusCode::OK, &Probe { status: "ready" }))
}

impl From<Severity> for Level {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Warning => Self::Warning,
            Severity::Critical => Self::Critical,
        }
    }
}

impl From<&HealthFinding> for Finding {
    fn from(found: &HealthFinding) -> Self {
        Self {
            code: found.code.as_str(),
            subject: found.subject,
            status: found.severity.into(),
            detail: found.detail.clone(),
        }
    }
}

impl From<Incident<'_>> for HealthIncident {
    fn from(incident: Incident<'_>) -> Self {
        let symptom = |found: &HealthFinding| Finding {
            detail: found.problem().to_owned(),
            ..Finding::from(found)
        };
        Self {
            code: incident.root.code.as_str(),
            status: incident.severity.into(),
            cause: incident.cause.to_owned(),
            effect: incident.effect,
            remedy: incident.remedy.map(str::to_owned),
            symptoms: incident.symptoms.into_iter().map(symptom).collect(),
        }
    }
}
