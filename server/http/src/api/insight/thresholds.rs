//! /ai/thresholds: reads, changes and reloads the thresholds of advice.

use std::collections::BTreeMap;

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::insight::thresholds::Threshold;
use sprawl_server_service::insight::{ThresholdReport, ThresholdUpdate};
use sprawl_server_service::{Caller, Service};
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

use crate::api::audit::record;
use crate::api::codec::schema::given;
use crate::api::codec::{body, decode};
use crate::api::json;
use crate::problem::Problem;

/// Threshold values. In a request, an omitted field keeps its value, and `null` resets it.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ThresholdValues {
    /// Mean CPU use, in percent, above which more nodes are advised.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<f64>)]
    cpu_scale_up_threshold: Option<Option<f64>>,
    /// Mean CPU use, in percent, below which fewer nodes are advised.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<f64>)]
    cpu_scale_down_threshold: Option<Option<f64>>,
    /// Mean memory use, in percent, above which more nodes are advised.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<f64>)]
    mem_scale_up_threshold: Option<Option<f64>>,
    /// Mean memory use, in percent, below which fewer nodes are advised.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<f64>)]
    mem_scale_down_threshold: Option<Option<f64>>,
    /// Messages per second and node above which more nodes are advised.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<f64>)]
    msg_rate_scale_up_threshold: Option<Option<f64>>,
    /// Messages per second and node below which fewer nodes are advised.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<f64>)]
    msg_rate_scale_down_threshold: Option<Option<f64>>,
    /// Confidence that advice needs, from 0 to 1.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<f64>)]
    min_confidence_threshold: Option<Option<f64>>,
    /// Lower the scale-up thresholds when load exceeds its forecasts.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<bool>)]
    enable_dynamic_adjustment: Option<Option<bool>>,
    /// Strength of the dynamic adjustment, from 0 to 1.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<f64>)]
    adjustment_factor: Option<Option<f64>>,
    /// Weight of the latest minute in the dynamic adjustment, from 0 to 1.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<f64>)]
    learning_rate: Option<Option<f64>>,
    /// Margin by which load must recede before advice clears, from 0 to 50.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<f64>)]
    hysteresis_percent: Option<Option<f64>>,
    /// Correct thresholds that cause repeated false alarms.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<bool>)]
    bad_threshold_detection: Option<Option<bool>>,
    /// Size of one correction of a bad threshold, from 0 to 1.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<f64>)]
    bad_threshold_adjustment_factor: Option<Option<f64>>,
}

/// The configured values in a response. Unlike a request, its schema allows further fields.
#[derive(Serialize)]
#[serde(transparent)]
struct ConfiguredThresholds(ThresholdValues);

impl PartialSchema for ConfiguredThresholds {
    fn schema() -> RefOr<Schema> {
        let mut schema = ThresholdValues::schema();
        if let RefOr::T(Schema::Object(object)) = &mut schema {
            object.additional_properties = None;
            object.description = Some("The configured thresholds.".to_owned());
        }
        schema
    }
}

impl ToSchema for ConfiguredThresholds {}

/// The thresholds as configured and as applied.
#[derive(Serialize, ToSchema)]
pub(crate) struct ThresholdDocument {
    #[serde(flatten)]
    configured: ConfiguredThresholds,
    /// The values that the leader applies after adaptation; `null` if it does not answer.
    effective: Option<ThresholdValues>,
    /// The origin of each value: `api`, `flag`, `file`, `variable` or `default`.
    sources: BTreeMap<&'static str, &'static str>,
    /// After a reload, the other nodes that kept their old values.
    #[serde(skip_serializing_if = "Option::is_none")]
    not_reloaded: Option<Vec<String>>,
}

/// Returns the thresholds of advice.
#[utoipa::path(
    get, path = "/ai/thresholds", tag = "insight",
    responses((status = 200, description = "The thresholds", body = ThresholdDocument))
)]
pub(crate) async fn get_thresholds(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    Ok(respond(service.insights().thresholds(&caller).await?))
}

/// Changes thresholds of advice for the whole cluster.
#[utoipa::path(
    put, path = "/ai/thresholds", tag = "insight",
    request_body = ThresholdValues,
    responses(
        (status = 200, description = "The new thresholds", body = ThresholdDocument),
        (status = 422, description = "Out of range, or contradictory"),
        (status = 503, description = "Nothing was changed; retry"),
        (status = 504),
    )
)]
pub(crate) async fn put_thresholds(
    State(service): State<Service>,
    caller: Caller,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let buffered = body::read(&service, request).await?;
    let values: ThresholdValues = decode::parse(&buffered.bytes)?;
    let updates = values.updates();
    let response = respond(service.insights().update_thresholds(&caller, &updates).await?);
    let set: BTreeMap<_, _> = updates.iter().map(|(one, value)| (one.name(), *value)).collect();
    Ok(record::with_detail(response, "set", &set))
}

/// Makes every node read the thresholds in its configuration file again.
#[utoipa::path(
    post, path = "/ai/thresholds/reload", tag = "insight",
    responses(
        (status = 200, description = "The new thresholds", body = ThresholdDocument),
        (status = 422, description = "Invalid file; nothing changed"),
    )
)]
pub(crate) async fn reload_thresholds(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    Ok(respond(service.insights().reload_thresholds(&caller).await?))
}

fn respond(report: ThresholdReport) -> Response {
    let ThresholdReport { configured, effective, not_reloaded } = report;
    let effective = effective.map(BTreeMap::from_iter);
    let document = ThresholdDocument {
        configured: ConfiguredThresholds(ThresholdValues::of(|one| Some(configured.get(one)))),
        effective: effective.map(|all| ThresholdValues::of(|one| all.get(one.name()).copied())),
        sources: Threshold::ALL.map(|one| (one.name(), configured.origin(one).name())).into(),
        not_reloaded,
    };
    json(StatusCode::OK, &document)
}

impl ThresholdValues {
    fn of(value: impl Fn(Threshold) -> Option<f64>) -> Self {
        let number = |threshold| Some(value(threshold));
        let switch = |threshold| Some(value(threshold).map(|value| value > 0.0));
        Self {
            cpu_scale_up_threshold: number(Threshold::CpuUp),
            cpu_scale_down_threshold: number(Threshold::CpuDown),
            mem_scale_up_threshold: number(Threshold::MemoryUp),
            mem_scale_down_threshold: number(Threshold::MemoryDown),
            msg_rate_scale_up_threshold: number(Threshold::RateUp),
            msg_rate_scale_down_threshold: number(Threshold::RateDown),
            min_confidence_threshold: number(Threshold::MinConfidence),
            enable_dynamic_adjustment: switch(Threshold::DynamicAdjustment),
            adjustment_factor: number(Threshold::AdjustmentFactor),
            learning_rate: number(Threshold::LearningRate),
            hysteresis_percent: number(Threshold::HysteresisPercent),
            bad_threshold_detection: switch(Threshold::BadDetection),
            bad_threshold_adjustment_factor: number(Threshold::BadAdjustmentFactor),
        }
    }

    fn updates(&self) -> Vec<ThresholdUpdate> {
        let switch = |field: Option<Option<bool>>| field.map(|value| value.map(f64::from));
        let fields = [
            (Threshold::CpuUp, self.cpu_scale_up_threshold),
            (Threshold::CpuDown, self.cpu_scale_down_threshold),
            (Threshold::MemoryUp, self.mem_scale_up_threshold),
            (Threshold::MemoryDown, self.mem_scale_down_threshold),
            (Threshold::RateUp, self.msg_rate_scale_up_threshold),
            (Threshold::RateDown, self.msg_rate_scale_down_threshold),
            (Threshold::MinConfidence, self.min_confidence_threshold),
            (Threshold::DynamicAdjustment, switch(self.enable_dynamic_adjustment)),
            (Threshold::AdjustmentFactor, self.adjustment_factor),
            (Threshold::LearningRate, self.learning_rate),
            (Threshold::HysteresisPercent, self.hysteresis_percent),
            (Threshold::BadDetection, switch(self.bad_threshold_detection)),
            (Threshold::BadAdjustmentFactor, self.bad_threshold_adjustment_factor),
        ];
        fields.into_iter().filter_map(|(threshold, field)| Some((threshold, field?))).collect()
    }
}
