//! /ai: forecasts, anomalies and advice.

pub(super) mod thresholds;

use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_server_formats::duration;
use sprawl_server_service::insight::report::{
    AnomalyList, ForecastPoint, InsightStatus, ModelState, RecommendationList, TrainingResult,
};
use sprawl_server_service::insight::{PredictionQuery, Resource};
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use crate::api::codec::query::{PathParam, Query};
use crate::api::codec::schema;
use crate::api::json;
use crate::problem::{Kind, Problem};

/// The horizon if the request names none.
const HORIZON_DEFAULT: Duration = Duration::from_secs(3_600);

/// A forecast. While the model is learning, the fields from `value` to `model` are absent.
#[derive(Serialize, ToSchema)]
pub(crate) struct LoadPrediction {
    /// Whether there is a forecast.
    status: ModelState,
    /// The resource.
    resource: &'static str,
    /// The horizon in seconds.
    horizon: f64,
    /// `percent`, `bytes/s` or `messages/s`.
    unit: &'static str,
    /// The expected value at the horizon.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<f64>,
    /// The lower end of the 90 % interval.
    #[serde(skip_serializing_if = "Option::is_none")]
    lower: Option<f64>,
    /// The upper end of the 90 % interval.
    #[serde(skip_serializing_if = "Option::is_none")]
    upper: Option<f64>,
    /// An upper estimate of the highest value before the horizon.
    #[serde(skip_serializing_if = "Option::is_none")]
    peak: Option<f64>,
    /// From 0 to 1, by the amount of data and the recent error.
    #[serde(skip_serializing_if = "Option::is_none")]
    confidence: Option<f64>,
    /// The model with the most weight.
    #[serde(skip_serializing_if = "Option::is_none")]
    model: Option<String>,
    /// The period that was found, if any.
    period_seconds: Option<f64>,
    /// Whether the data of a node is missing.
    partial: bool,
    /// The path to the horizon, in at most 60 points.
    points: Vec<ForecastPoint>,
}

/// Returns the state of the forecasting models; same as `/ai/status`.
#[utoipa::path(
    get, path = "/ai", tag = "insight",
    responses(
        (status = 200, description = "The models", body = InsightStatus),
        (status = 503, description = "The leader does not answer; retry"),
    )
)]
pub(crate) async fn insight_overview(
    service: State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    insight_status(service, caller).await
}

/// Returns the forecasting models, their amount of data, and their recent error.
#[utoipa::path(
    get, path = "/ai/status", tag = "insight",
    responses(
        (status = 200, description = "The models", body = InsightStatus),
        (status = 503, description = "The leader does not answer; retry"),
    )
)]
pub(crate) async fn insight_status(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    Ok(json(StatusCode::OK, &service.insights().status(&caller).await?))
}

/// Forecasts a resource of the cluster, of a node or of a topic.
#[utoipa::path(
    get, path = "/ai/predictions", tag = "insight",
    params(
        ("resource" = String, Query, description = "The resource",
            pattern = "^(cpu|memory|network|disk|message_rate|byte_rate)$"),
        ("horizon" = inline(Option<schema::SpanText>), Query,
            description = "From `1s` to `7d`; default `1h`"),
        ("topic" = Option<String>, Query, description = "A topic, for its message or byte rate"),
        ("node" = Option<String>, Query, description = "The name of a node"),
    ),
    responses(
        (status = 200, description = "The forecast, or `learning`", body = LoadPrediction),
        (status = 404, description = "The topic or node does not exist"),
        (status = 503),
    )
)]
pub(crate) async fn predictions(
    State(service): State<Service>,
    caller: Caller,
    query: Query,
) -> Result<Response, Problem> {
    let query = parse_query(query)?;
    let resource = query.resource;
    let horizon = query.horizon;
    let prediction = service.insights().predict(&caller, query).await?;
    let estimate = prediction.estimate.as_ref();
    let body = LoadPrediction {
        status: ModelState::of(estimate.is_some()),
        resource: resource.name(),
        horizon: horizon.as_secs_f64(),
        unit: resource.unit(),
        value: estimate.map(|estimate| estimate.point.value),
        lower: estimate.map(|estimate| estimate.point.lower),
        upper: estimate.map(|estimate| estimate.point.upper),
        peak: estimate.map(|estimate| estimate.peak),
        confidence: estimate.map(|estimate| estimate.confidence),
        model: estimate.map(|estimate| estimate.model.clone()),
        period_seconds: estimate.and_then(|estimate| estimate.period_seconds),
        partial: prediction.partial,
        points: prediction.points,
    };
    Ok(json(StatusCode::OK, &body))
}

/// Returns recent anomalies in traffic and resources, newest first.
#[utoipa::path(
    get, path = "/ai/anomalies", tag = "insight",
    responses(
        (status = 200, description = "The anomalies", body = AnomalyList),
        (status = 503, description = "The leader does not answer; retry"),
    )
)]
pub(crate) async fn anomalies(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    Ok(json(StatusCode::OK, &service.insights().anomalies(&caller).await?))
}

/// Returns the active advice, and the advised number of nodes.
#[utoipa::path(
    get, path = "/ai/recommendations", tag = "insight",
    responses(
        (status = 200, description = "The advice", body = RecommendationList),
        (status = 503, description = "The leader does not answer; retry"),
    )
)]
pub(crate) async fn recommendations(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    Ok(json(StatusCode::OK, &service.insights().recommendations(&caller).await?))
}

/// Refits the forecasting models from the stored history.
#[utoipa::path(
    post, path = "/ai/train", tag = "insight",
    responses(
        (status = 200, description = "The models were refitted", body = TrainingResult),
        (status = 503),
    )
)]
pub(crate) async fn train(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    Ok(json(StatusCode::OK, &service.insights().train(&caller).await?))
}

fn parse_query(mut query: Query) -> Result<PredictionQuery, Problem> {
    let [resource, horizon, topic, node] =
        ["resource", "horizon", "topic", "node"].map(|name| query.take(name));
    query.finish("resource, horizon, topic, node")?;
    let names = Resource::ALL.map(Resource::name).join(", ");
    let name = resource.ok_or_else(|| {
        Problem::new(Kind::Malformed, format!("resource: is required; use one of {names}"))
    })?;
    let resource = Resource::ALL.into_iter().find(|one| one.name().eq_ignore_ascii_case(&name));
    let resource = resource.ok_or_else(|| {
        Problem::new(Kind::Impossible, format!("resource: must be one of {names}, got '{name}'"))
    })?;
    let horizon = horizon.map_or(Ok(HORIZON_DEFAULT), |text| duration::parse(&text));
    Ok(PredictionQuery {
        resource,
        horizon: horizon
            .map_err(|error| Problem::new(Kind::Malformed, format!("horizon: {error}")))?,
        topic: topic.map(|name| PathParam(name).parse()).transpose()?,
        node,
    })
}
