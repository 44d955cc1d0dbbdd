//! Models of forecasts, anomalies and advice.

use std::collections::BTreeMap;

use serde_json::Value;

use super::from_json::models;

models! {
    /// The field with which a response of `/ai` says that the data of some nodes is missing.
    struct Completeness {
        partial: bool,
    }

    /// The response of `/ai/status`.
    struct InsightStatus {
        status: Option<String>,
        coordinator: Option<String>,
        models: Vec<ResourceModel>,
    }

    /// The ensemble that forecasts one resource.
    struct ResourceModel {
        resource: Option<String>,
        status: Option<String>,
        samples: Option<u64>,
        step_seconds: Option<f64>,
        period_seconds: Option<f64>,
        trend_per_hour: Option<f64>,
        coverage: Option<f64>,
        members: Vec<MemberModel>,
    }

    /// One forecaster of an ensemble.
    struct MemberModel {
        name: Option<String>,
        weight: f64,
        error: Option<f64>,
    }

    /// The response of `/ai/predictions`.
    struct Prediction {
        status: Option<String>,
        value: Option<f64>,
        lower: Option<f64>,
        upper: Option<f64>,
        peak: Option<f64>,
        confidence: Option<f64>,
        model: Option<String>,
        partial: bool,
    }

    /// The response of `/ai/anomalies`.
    struct AnomalyList {
        anomalies: Vec<Anomaly>,
    }

    /// An unexpected measurement.
    struct Anomaly {
        time: Option<String>,
        resource: Option<String>,
        node: Option<String>,
        topic: Option<String>,
        kind: Option<String>,
        explanation: Option<String>,
    }

    /// The response of `/ai/recommendations`.
    struct RecommendationList {
        current_nodes: Option<u64>,
        recommended_nodes: Option<u64>,
        recommendations: Vec<Recommendation>,
    }

    /// One piece of scaling advice.
    struct Recommendation {
        action: Option<String>,
        summary: Option<String>,
        reason: Option<String>,
        confidence: Option<f64>,
        monthly_cost_change: Option<f64>,
        since: Option<String>,
    }

    /// The response of `/ai/train`.
    struct TrainingResult {
        series: Option<u64>,
        samples: Option<u64>,
        status: Option<String>,
    }

    /// The response of `/ai/thresholds`, without the configured values.
    struct Thresholds {
        effective: BTreeMap<String, Value>,
        sources: BTreeMap<String, Option<String>>,
        not_reloaded: Vec<String>,
    }
}
