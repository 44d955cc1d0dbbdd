//! Forecasts, anomalies, advice, thresholds, and automatic splits and merges.
//!
//! The leader of the metadata Raft group is the coordinator: it runs the models of the cluster, and
//! other nodes forward requests to it. A forecast for one topic or node is fitted on demand, by the
//! node that receives the request.

mod analysis;
mod client_zones;
mod configuration;
mod coordinator;
mod detectors;
mod events;
mod loads;
mod models;
pub mod report;
mod resource;
mod rpc;
mod scaling;
mod sizes;
mod state;
mod traffic;
mod training;
pub mod warnings;
#[cfg(not(madsim))]
mod webhook;

use std::time::Duration;

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::error::Refused;
use sprawl_core::ids::TopicName;
use sprawl_core::insight::thresholds::Thresholds;

use crate::authorization::Need;
use crate::cluster::{find_node, node_name};
use crate::{Caller, Service, ServiceError};
pub use configuration::ThresholdUpdate;
use models::HORIZON_MAX;
use report::{AnomalyList, InsightStatus, Prediction, RecommendationList, Refit, TrainingResult};
pub use resource::Resource;
use rpc::Call;
pub(super) use state::Insight;

/// A request for a forecast.
pub struct PredictionQuery {
    /// The quantity to forecast.
    pub resource: Resource,
    /// The forecast horizon.
    pub horizon: Duration,
    /// Selects one topic.
    pub topic: Option<TopicName>,
    /// Selects one node.
    pub node: Option<String>,
}

/// The thresholds as configured and as applied.
pub struct ThresholdReport {
    /// The thresholds as they were set.
    pub configured: Thresholds,
    /// The coordinator's values after adaptation, by name; `None` if it did not answer.
    pub effective: Option<Vec<(String, f64)>>,
    /// After a reload, the other nodes that kept their old values.
    pub not_reloaded: Option<Vec<String>>,
}

/// Forecasts, anomalies, advice and thresholds.
#[derive(Clone, Copy, Debug)]
pub struct Insights<'a> {
    service: &'a Service,
    /// `None` if the node runs without prediction.
    state: Option<&'a Insight>,
}

impl<'a> Insights<'a> {
    pub(crate) fn new(service: &'a Service, state: Option<&'a Insight>) -> Self {
        Self { service, state }
    }

    /// Returns the state of the cluster's models.
    pub async fn status(self, caller: &Caller) -> Result<InsightStatus, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        self.ask_coordinator(Call::Status).await
    }

    /// Forecasts a resource of the cluster, of a node or of a topic.
    pub async fn predict(
        self,
        caller: &Caller,
        query: PredictionQuery,
    ) -> Result<Prediction, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        let PredictionQuery { resource, horizon, topic, node } = query;
        if !(Duration::from_secs(1)..=HORIZON_MAX).contains(&horizon) {
            return Err(ServiceError::invalid("horizon", "must be between 1s and 7d"));
        }
        let view = self.service.view();
        let node = node.map(|name| find_node(&view, &name)).transpose()?;
        match &topic {
            Some(_) if !resource.is_traffic() => {
                let reason =
                    format!("a topic has message_rate and byte_rate, not {}", resource.name());
                Err(ServiceError::invalid("resource", reason))
            }
            Some(topic) if !view.topics.contains_key(topic) => {
                Err(Refused::NoTopic(topic.clone()).into())
            }
            None if node.is_none() => {
                self.ask_coordinator(Call::Predict { resource, horizon }).await
            }
            Some(_) | None => self.predict_from_history(resource, horizon, topic, node).await,
        }
    }

    /// Returns the recent anomalies, newest first.
    pub async fn anomalies(self, caller: &Caller) -> Result<AnomalyList, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        self.ask_coordinator(Call::Anomalies).await
    }

    /// Returns the active advice.
    pub async fn recommendations(
        self,
        caller: &Caller,
    ) -> Result<RecommendationList, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        self.ask_coordinator(Call::Recommendations).await
    }

    /// Refits the cluster's forecasters from the stored history.
    pub async fn train(self, caller: &Caller) -> Result<TrainingResult, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let Refit { status, series, samples } = self.ask_coordinator::<Refit>(Call::Train).await?;
        let partial = self.status(caller).await?.partial;
        Ok(TrainingResult { status, series, samples, partial })
    }

    /// Returns the thresholds.
    pub async fn thresholds(self, caller: &Caller) -> Result<ThresholdReport, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        Ok(self.report_thresholds(self.configured_thresholds()?).await)
    }

    /// Changes thresholds for the whole cluster, all or none.
    pub async fn update_thresholds(
        self,
        caller: &Caller,
        updates: &[ThresholdUpdate],
    ) -> Result<ThresholdReport, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let (configured, writes) = self.plan_thresholds(updates)?;
        if !writes.is_empty() {
            self.service.change_metadata(ControlRequest::Set(writes)).await?;
        }
        Ok(self.report_thresholds(configured).await)
    }

    /// Makes this node, and if that succeeds all others, read their configuration files again.
    pub async fn reload_thresholds(self, caller: &Caller) -> Result<ThresholdReport, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        self.reload_local_thresholds().await?;
        let view = self.service.view();
        let own = self.service.node().identity().disk;
        let others: Vec<_> = view.nodes.keys().copied().filter(|disk| *disk != own).collect();
        let calls = others.iter().map(|disk| self.ask::<()>(*disk, Call::ReloadThresholds));
        let results = futures_util::future::join_all(calls.collect::<Vec<_>>()).await;
        let mut failed = Vec::new();
        for (disk, result) in others.iter().zip(results) {
            if let Err(error) = result {
                tracing::warn!(%error, "failed to reload the thresholds of another node");
                failed.push(node_name(&view, *disk));
            }
        }
        Ok(ThresholdReport { not_reloaded: Some(failed), ..self.thresholds(caller).await? })
    }

    async fn report_thresholds(self, configured: Thresholds) -> ThresholdReport {
        let effective = self.ask_coordinator(Call::EffectiveThresholds).await.ok();
        ThresholdReport { configured, effective, not_reloaded: None }
    }
}
