//! GET /rates: the part of the metrics that a client may see without monitor access.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_core::ids::DiskId;
use sprawl_server_service::cluster::node_name;
use sprawl_server_service::monitor::report::MetricsReport;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::history::{self, MetricsHistory, SubscriptionMetrics, TopicMetrics};
use crate::api::codec::query::Query;
use crate::api::codec::schema;
use crate::api::json;
use crate::problem::Problem;

/// The traffic that the caller may see. Rates are per second.
#[derive(Serialize, ToSchema)]
struct VisibleRates {
    /// Whether the share of any node is absent.
    partial: bool,
    /// The active topics, busiest first.
    topics: Vec<TopicMetrics>,
    /// The subscriptions that are active or have a backlog, busiest first.
    subscriptions: Vec<SubscriptionMetrics>,
    /// The history of the selected topic or subscription. Without a selection, it has no series.
    history: MetricsHistory,
}

/// Returns the rates of the topics and subscriptions that the caller may see.
#[utoipa::path(
    get, path = "/rates", tag = "health",
    params(
        ("resolution" = Option<String>, Query, pattern = "^(1s|1m|1h)$",
            description = "Step of the history: `1s` (default), `1m` or `1h`"),
        ("since" = inline(Option<schema::SpanText>), Query,
            description = "Length of the history; by default `15m`, `6h` or `7d`, by resolution"),
        ("topic" = Option<String>, Query, description = "Selects one topic"),
        ("partition" = Option<u32>, Query, description = "Selects one partition of `topic`"),
        ("subscription" = Option<String>, Query, description = "Selects one subscription"),
        ("limit" = Option<u32>, Query, maximum = 1000,
            description = "Maximum number of topics and of subscriptions; 20 by default"),
    ),
    responses(
        (status = 200, description = "The rates", body = VisibleRates),
        (status = 404, description = "A selector matches nothing"),
    )
)]
pub(crate) async fn visible_rates(
    State(service): State<Service>,
    caller: Caller,
    query: Query,
) -> Result<Response, Problem> {
    let known = ["resolution", "since", "topic", "partition", "subscription", "limit"];
    let query = history::decode(&service, &caller, query.only(&known)?)?;
    let step_seconds = query.resolution.step().as_secs();
    let MetricsReport { view, missing, topics, subscriptions, start, series, .. } =
        service.monitoring().traffic_report(&caller, query).await?;
    let name = |disk: DiskId| node_name(&view, disk);
    let rates = VisibleRates {
        partial: !missing.is_empty(),
        topics: topics.iter().map(|one| history::topic_metrics(one, &view, &name)).collect(),
        subscriptions: subscriptions.iter().map(history::subscription_metrics).collect(),
        history: history::metrics_history(start, step_seconds, series),
    };
    Ok(json(StatusCode::OK, &rates))
}
