//! How the node is: for people, for monitors, and for probes.

use axum::extract::State;
use axum::http::header::RETRY_AFTER;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::codec::query::NoQuery;
use crate::api::json;
use crate::problem::{Problem, ProblemDocument};
use crate::service::Service;
use crate::service::health::{HealthFinding, Severity};
use crate::{VERSION, duration};

/// How bad it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    /// Nothing is wrong.
    Ok,
    /// All works; something should be looked at.
    Warning,
    /// Something does not work.
    Critical,
}

/// Something that is not as it should be.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Finding {
    /// What it is about: `archive`, `cluster`, `clock`, `disk`, `load`, `partitions`, `seeds`,
    /// `shards`, `storage` or `node`.
    subject: &'static str,
    /// How bad it is.
    status: Level,
    /// What is wrong, and what to do.
    detail: String,
}

/// How the node is.
#[derive(Serialize, ToSchema)]
pub(crate) struct Health<'a> {
    /// The worst of the findings.
    status: Level,
    /// The node.
    #[serde(rename = "nodeId")]
    node_id: &'a str,
    /// For how many seconds it has run.
    uptime: f64,
    /// The version of the program.
    version: &'a str,
    /// How many nodes the cluster has.
    cluster_size: usize,
    /// When this was found, as RFC 3339.
    timestamp: String,
    /// What is not as it should be.
    findings: Vec<Finding>,
}

/// What a probe is told.
#[derive(Serialize, ToSchema)]
pub(crate) struct Probe {
    /// `live` or `ready`.
    status: &'static str,
}

/// Says how the node is.
#[utoipa::path(
    get, path = "/health", tag = "health",
    responses(
        (status = 200, description = "It works", body = Health),
        (status = 503, description = "Something does not: `status` is critical", body = Health),
    )
)]
pub(crate) async fn health(State(service): State<Service>, _: NoQuery) -> Response {
    let report = service.health().await;
    let findings: Vec<Finding> = report.findings.into_iter().map(Finding::from).collect();
    let status = findings.iter().map(|finding| finding.status).max().unwrap_or(Level::Ok);
    let health = Health {
        status,
        node_id: service.node_id(),
        uptime: service.uptime().as_secs_f64(),
        version: VERSION,
        cluster_size: report.cluster_size,
        timestamp: duration::rfc3339(duration::wall_now()),
        findings,
    };
    match status {
        Level::Ok | Level::Warning => json(StatusCode::OK, &health),
        Level::Critical => {
            let mut response = json(StatusCode::SERVICE_UNAVAILABLE, &health);
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("5"));
            response
        }
    }
}

/// The same as /health.
#[utoipa::path(
    get, path = "/healthz", tag = "health",
    responses(
        (status = 200, description = "It works", body = Health),
        (status = 503, description = "Something does not: `status` is critical", body = Health),
    )
)]
pub(crate) async fn healthz(service: State<Service>, query: NoQuery) -> Response {
    health(service, query).await
}

/// Says whether the process should be left running.
#[utoipa::path(
    get, path = "/health/live", tag = "health",
    responses(
        (status = 200, description = "Leave it running", body = Probe),
        (status = 503, description = "The node has ended", body = ProblemDocument),
    )
)]
pub(crate) async fn live(State(service): State<Service>, _: NoQuery) -> Result<Response, Problem> {
    service.check_live()?;
    Ok(json(StatusCode::OK, &Probe { status: "live" }))
}

/// Says whether clients should be sent here: every partition that the node leads is served.
#[utoipa::path(
    get, path = "/health/ready", tag = "health",
    responses(
        (status = 200, description = "Send clients here", body = Probe),
        (status = 503, description = "Not yet, or no longer", body = ProblemDocument),
    )
)]
pub(crate) async fn ready(State(service): State<Service>, _: NoQuery) -> Result<Response, Problem> {
    service.check_ready().await?;
    Ok(json(StatusCode::OK, &Probe { status: "ready" }))
}

impl From<HealthFinding> for Finding {
    fn from(HealthFinding { subject, severity, detail }: HealthFinding) -> Self {
        let status = match severity {
            Severity::Warning => Level::Warning,
            Severity::Critical => Level::Critical,
        };
        Self { subject, status, detail }
    }
}
