//! Calls between nodes: most are answered by the coordinator.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sprawl_core::ids::DiskId;
use sprawl_core::insight::thresholds::Threshold;
use sprawl_core::wire;

use super::Insights;
use super::analysis::Analysis;
use super::models::HORIZON_MAX;
use super::resource::Resource;
use super::warnings::Scope;
use crate::ServiceError;
use crate::cluster::node_name;

/// A request. Its answer is a `Result` of the named type and an error message.
///
/// This is a sent form: append new variants at the end.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Call {
    /// Returns an `InsightStatus`.
    Status,
    /// Returns a `Prediction`.
    Predict { resource: Resource, horizon: Duration },
    /// Returns an `AnomalyList`.
    Anomalies,
    /// Returns a `RecommendationList`.
    Recommendations,
    /// Returns a `u32`, which is 0 without scaling advice.
    RecommendedNodes,
    /// Returns a `Refit`.
    Train,
    /// Returns the name and the effective value of each threshold, as `Vec<(String, f64)>`.
    EffectiveThresholds,
    /// Makes any node read its configuration file again. Returns `()`.
    ReloadThresholds,
    /// Returns a `BTreeSet<PartitionId>`.
    HotPartitions,
    /// Returns the list that any node offers, as `Option<Vec<u8>>`.
    Warnings(Scope),
}

impl Insights<'_> {
    /// Answers a call from another node. Returns `None` if the request cannot be decoded.
    pub(crate) async fn on_insight_call(self, request: Bytes) -> Option<Bytes> {
        let answer = self.answer(wire::decode(&request).ok()?).await;
        Some(answer.unwrap_or_else(|error| wire::encode(&Err::<(), _>(error.to_string())).into()))
    }

    pub(super) async fn ask_coordinator<T: DeserializeOwned>(
        self,
        call: Call,
    ) -> Result<T, ServiceError> {
        self.enabled()?;
        let coordinator = self.coordinator().ok_or_else(|| {
            ServiceError::Unavailable("the cluster has no leader to run the models".to_owned())
        })?;
        self.ask(coordinator, call).await
    }

    pub(super) async fn ask<T: DeserializeOwned>(
        self,
        node: DiskId,
        call: Call,
    ) -> Result<T, ServiceError> {
        let answer = if node == self.service.node().identity().disk {
            Some(self.answer(call).await?)
        } else {
            self.service.monitoring().call_insight(node, wire::encode(&call).into()).await
        };
        let answer = answer.and_then(|bytes| wire::decode::<Result<T, String>>(&bytes).ok());
        answer.unwrap_or_else(|| Err("no answer; try again".to_owned())).map_err(|why| {
            ServiceError::Unavailable(format!(
                "node {}: {why}",
                node_name(&self.service.view(), node)
            ))
        })
    }

    async fn answer(self, call: Call) -> Result<Bytes, ServiceError> {
        let insight = self.enabled()?;
        if !matches!(call, Call::ReloadThresholds | Call::Warnings(_)) && !self.is_coordinator() {
            return Err(ServiceError::Unavailable("the leader has changed; try again".to_owned()));
        }
        let view = self.service.view();
        match call {
            Call::Status => {
                let name = self.service.node_id().to_owned();
                self.read(move |analysis| analysis.status(name, &view)).await
            }
            Call::Predict { resource, horizon } => {
                self.read(move |analysis| analysis.predict(resource, horizon.min(HORIZON_MAX)))
                    .await
            }
            Call::Anomalies => self.read(Analysis::anomalies).await,
            Call::Recommendations => {
                self.read(move |analysis| analysis.recommendations(&view)).await
            }
            Call::RecommendedNodes => {
                Ok(success(insight.recommended_nodes.load(Ordering::Relaxed)))
            }
            Call::Train => self.refit().await.map(success),
            Call::EffectiveThresholds => {
                let configured = self.configured_thresholds()?;
                self.read(move |analysis| {
                    let effective = analysis.effective(&configured);
                    Threshold::ALL.map(|one| (one.name(), effective.get(one))).to_vec()
                })
                .await
            }
            Call::HotPartitions => Ok(success(&*self.hot_partitions())),
            Call::Warnings(scope) => Ok(success(self.offered_warnings(scope))),
            Call::ReloadThresholds => self.reload_local_thresholds().await.map(success),
        }
    }

    async fn read<T: Serialize>(
        self,
        read: impl FnOnce(&Analysis) -> T + Send + 'static,
    ) -> Result<Bytes, ServiceError> {
        self.enabled()?.with_analysis(|analysis| success(read(analysis))).await
    }
}

fn success<T: Serialize>(value: T) -> Bytes {
    wire::encode(&Ok::<T, String>(value)).into()
}
