//! GET /warnings: the problems that will cause harm unless someone acts.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_server_formats::duration::rfc3339;
use sprawl_server_service::Caller;
use utoipa::ToSchema;

use crate::api::{ApiState, json};
use crate::problem::Problem;

/// A problem, with its cause and remedy.
#[derive(Serialize, ToSchema)]
struct ActiveWarning {
    /// `disk_filling`, `unread_expiring`, `consumer_stalled`, `topic_silent`, `disk_slow`,
    /// `link_slow` or `hot_key`. Later versions may add kinds.
    kind: &'static str,
    /// The affected topic, or `null`.
    topic: Option<String>,
    /// The affected subscription or consumer group, or `null`.
    subscription: Option<String>,
    /// The affected job, connector or mirror, such as `job totals`; `MQTT sessions`; or `null`.
    reader: Option<String>,
    /// The affected node, or `null`.
    node: Option<String>,
    /// The time at which the warning was raised (RFC 3339).
    since: String,
    /// The estimated seconds until the disk is full or unread messages are deleted, or `null`.
    seconds_left: Option<u64>,
    /// A description of the problem.
    summary: String,
    /// The cause, as far as the broker can see it.
    cause: String,
    /// The recommended action.
    remedy: String,
}

/// The warnings that the client may see.
#[derive(Serialize, ToSchema)]
struct WarningList {
    /// The warnings, the most urgent first.
    warnings: Vec<ActiveWarning>,
    /// Whether a node did not report, or warnings beyond the limit were left out.
    partial: bool,
}

/// Lists the active warnings of the cluster.
///
/// A monitor sees all of them. Other clients see those about their topics and consumers.
#[utoipa::path(
    get, path = "/warnings", tag = "insight",
    responses((status = 200, description = "The warnings", body = WarningList))
)]
pub(crate) async fn list_warnings(
    State(state): State<ApiState>,
    caller: Caller,
) -> Result<Response, Problem> {
    let report = state.warnings.list(&caller)?;
    let partial = report.is_partial;
    let warnings = report.warnings.into_iter().map(|one| ActiveWarning {
        kind: one.kind.name(),
        topic: one.topic.map(|topic| topic.to_string()),
        subscription: one.subscription.map(|id| id.to_string()),
        reader: one.reader,
        node: one.node,
        since: rfc3339(one.since),
        seconds_left: one.time_left.map(|left| left.as_secs()),
        summary: one.summary,
        cause: one.cause,
        remedy: one.remedy,
    });
    Ok(json(StatusCode::OK, &WarningList { warnings: warnings.collect(), partial }))
}
