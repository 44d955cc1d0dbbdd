//! The results of the insight operations.
//!
//! The coordinator sends these to other nodes, so they are sent forms: never add a field.

use serde::{Deserialize, Serialize};
use sprawl_core::insight::advice::{Action, Advice};
use sprawl_server_formats::duration::rfc3339;
use utoipa::ToSchema;

/// Whether a model has enough data to forecast.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ModelState {
    /// It has too little data for a useful forecast.
    Learning,
    /// It gives forecasts.
    Ready,
}

impl ModelState {
    /// Returns the state of a model that is ready, or still learns.
    pub fn of(is_ready: bool) -> Self {
        if is_ready { Self::Ready } else { Self::Learning }
    }
}

/// The state of the cluster's models.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct InsightStatus {
    /// `ready` once every resource has a forecast.
    pub(crate) status: ModelState,
    /// The node that runs the models.
    pub(crate) coordinator: String,
    /// Whether a node is missing from the latest sample or from the fitted history.
    pub(crate) partial: bool,
    /// The nodes that are missing from either.
    pub(crate) missing_nodes: Vec<String>,
    /// One model for each resource and step.
    pub(crate) models: Vec<ResourceModel>,
}

/// The forecaster of one resource at one step.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ResourceModel {
    /// The resource.
    pub(crate) resource: String,
    /// Whether this model gives forecasts.
    pub(crate) status: ModelState,
    /// Number of samples learned.
    pub(crate) samples: u64,
    /// Seconds between samples.
    pub(crate) step_seconds: u64,
    /// The period that was found, if any.
    pub(crate) period_seconds: Option<f64>,
    /// The trend, in the resource's unit per hour; `null` while learning.
    pub(crate) trend_per_hour: Option<f64>,
    /// The share of recent values that fell within their 90 % interval.
    pub(crate) coverage: Option<f64>,
    /// The models that are blended.
    pub(crate) members: Vec<MemberModel>,
}

/// One model of a blend.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct MemberModel {
    /// Name of the model.
    pub(crate) name: String,
    /// Its share of the blend.
    pub(crate) weight: f64,
    /// Its recent error.
    pub(crate) error: f64,
}

/// A forecast with its path.
#[derive(Debug, Serialize, Deserialize)]
pub struct Prediction {
    /// `None` while the model is learning.
    pub estimate: Option<Estimate>,
    /// Whether some of the data is missing.
    pub partial: bool,
    /// The forecast, step by step.
    pub points: Vec<ForecastPoint>,
}

/// The forecast at the horizon.
#[derive(Debug, Serialize, Deserialize)]
pub struct Estimate {
    /// The forecast at the horizon.
    pub point: ForecastPoint,
    /// The highest value that is expected.
    pub peak: f64,
    /// The reliability of the forecast.
    pub confidence: f64,
    /// The name of the model.
    pub model: String,
    /// The period of the series, if it has one.
    pub period_seconds: Option<f64>,
}

/// The forecast for one time.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ForecastPoint {
    /// The time, in RFC 3339.
    pub(crate) time: String,
    /// The expected value.
    pub value: f64,
    /// The lower end of the 90 % interval.
    pub lower: f64,
    /// The upper end of the 90 % interval.
    pub upper: f64,
}

/// Recent anomalies.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct AnomalyList {
    /// The anomalies, newest first.
    pub(crate) anomalies: Vec<AnomalyReport>,
    /// Whether a node is missing from the latest sample.
    pub(crate) partial: bool,
}

/// A value that its series' past does not explain.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct AnomalyReport {
    /// Unique id.
    pub(crate) id: String,
    /// Time of the value, in RFC 3339.
    pub(crate) time: String,
    /// The resource.
    pub(crate) resource: String,
    /// The node, for a node's resource.
    pub(crate) node: Option<String>,
    /// The topic, for a topic's traffic.
    pub(crate) topic: Option<String>,
    /// The kind, such as `spike` or `drop`.
    pub(crate) kind: String,
    /// The measured value.
    pub(crate) value: f64,
    /// The value that was expected.
    pub(crate) expected: f64,
    /// How unusual the value is; higher is more unusual.
    pub(crate) score: f64,
    /// One sentence with the numbers.
    pub(crate) explanation: String,
}

/// The active advice.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RecommendationList {
    /// The advice, the most urgent kind first.
    pub(crate) recommendations: Vec<Recommendation>,
    /// The advised number of nodes; `current_nodes` without scaling advice.
    pub(crate) recommended_nodes: u32,
    /// The number of nodes that are not leaving.
    pub(crate) current_nodes: u32,
    /// Whether a node is missing from the latest sample or from the fitted history.
    pub(crate) partial: bool,
}

/// One piece of advice.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Recommendation {
    /// An id that is the same whenever this advice is given.
    pub(crate) id: String,
    /// `scale_up`, `scale_down`, `add_partitions`, `hot_partition` or `disk_full`.
    pub(crate) action: String,
    /// The node, for `disk_full`.
    pub(crate) node: Option<String>,
    /// The topic, for `add_partitions` and `hot_partition`.
    pub(crate) topic: Option<String>,
    /// The partition number, for `hot_partition`.
    pub(crate) partition: Option<u32>,
    /// The action in a few words.
    pub(crate) summary: String,
    /// The evidence, with its numbers.
    pub(crate) reason: String,
    /// The strength of the evidence, from 0 to 1.
    pub(crate) confidence: f64,
    /// The change in monthly cost; `null` without `--node-price`, and for `disk_full`.
    pub(crate) monthly_cost_change: Option<f64>,
    /// When the advice was raised, in RFC 3339.
    pub(crate) since: String,
}

impl From<&Advice> for Recommendation {
    fn from(advice: &Advice) -> Self {
        let (node, topic, partition) = match &advice.action {
            Action::DiskFull(node) => (Some(node.clone()), None, None),
            Action::HotPartition(topic, number) => (None, Some(topic.to_string()), Some(*number)),
            Action::AddPartitions(topic) => (None, Some(topic.to_string()), None),
            Action::ScaleUp(_) | Action::ScaleDown => (None, None, None),
        };
        Self {
            id: advice.action.id(),
            action: advice.action.name().to_owned(),
            node,
            topic,
            partition,
            summary: advice.summary.clone(),
            reason: advice.reason.clone(),
            confidence: advice.confidence,
            monthly_cost_change: advice.monthly_cost_change,
            since: rfc3339(advice.since),
        }
    }
}

/// The coordinator's part of a [`TrainingResult`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Refit {
    pub(super) status: ModelState,
    pub(super) series: u64,
    pub(super) samples: u64,
}

/// The result of refitting the models.
#[derive(Debug, Serialize, ToSchema)]
pub struct TrainingResult {
    /// `ready` if every resource now has a forecast.
    pub(crate) status: ModelState,
    /// Number of stored series that were read.
    pub(crate) series: u64,
    /// Number of samples in them.
    pub(crate) samples: u64,
    /// Whether the data of a node is missing.
    pub(crate) partial: bool,
}
