//! Fits models from the cluster's stored history.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::ids::{DiskId, TopicName};
use sprawl_core::insight::series::{SeriesKey, Subject};
use sprawl_core::time::WallTime;
use tokio::sync::OwnedSemaphorePermit;

use super::analysis::fit_all;
use super::models::{SCALES, SeriesModel, StoredSeries};
use super::report::{Prediction, TrainingResult};
use super::resource::Resource;
use super::state::run_blocking;
use crate::duration::wall_now;
use crate::service::monitor::HistoryQuery;
use crate::service::{Service, ServiceError};

/// The longest time that a request waits for its turn to fit a model.
const FIT_WAIT_MAX: Duration = Duration::from_secs(5);

impl Service {
    /// Refits the coordinator's forecasters. The old ones keep working meanwhile.
    pub(super) async fn refit(&self) -> Result<TrainingResult, ServiceError> {
        let permit = self.fit_permit().await?;
        let (stored, _) = self.stored_series(&Resource::ALL, Subject::Node, None).await;
        let lengths = || stored.values().flatten().map(|points| points.len() as u64);
        let series = lengths().filter(|length| *length > 0).count() as u64;
        let samples = lengths().sum();
        let (models, _permit) = run_blocking(move || (fit_all(&stored), permit)).await?;
        let status = self.insight()?.with_analysis(|analysis| {
            analysis.replace_models(models);
            analysis.state()
        });
        Ok(TrainingResult { status: status.await?, series, samples })
    }

    /// Fits a model to the history of a topic, of a node, or of a topic on a node, and forecasts.
    pub(super) async fn predict_from_history(
        &self,
        resource: Resource,
        horizon: Duration,
        topic: Option<TopicName>,
        node: Option<DiskId>,
    ) -> Result<Prediction, ServiceError> {
        let permit = self.fit_permit().await?;
        let subject = topic.map_or(Subject::Node, Subject::Topic);
        let (mut stored, partial) = self.stored_series(&[resource], subject, node).await;
        let series = stored.remove(&resource).unwrap_or_default();
        let now = wall_now();
        run_blocking(move || {
            // The permit outlives a request that the client abandons.
            let _permit = permit;
            SeriesModel::fit(resource, &series).predict(now, horizon, partial)
        })
        .await
    }

    /// Returns the merged history of resources at every scale, and whether a node is missing.
    pub(super) async fn stored_series(
        &self,
        resources: &[Resource],
        subject: Subject,
        node: Option<DiskId>,
    ) -> (BTreeMap<Resource, StoredSeries>, bool) {
        let key = |one: &Resource| SeriesKey { subject: subject.clone(), metric: one.metric() };
        let now = wall_now();
        let queries = SCALES.iter().map(|scale| {
            self.cluster_history(HistoryQuery {
                keys: resources.iter().map(key).collect(),
                resolution: scale.resolution,
                since: WallTime(now.0.saturating_sub(scale.history * 1_000)),
                node,
            })
        });
        let histories = futures_util::future::join_all(queries.collect::<Vec<_>>()).await;
        let series = |resource: &Resource| {
            let points = std::array::from_fn(|at| {
                let (history, key) = (&histories[at], key(resource));
                let mut points =
                    if resource.is_percent() { history.mean(&key) } else { history.sum(&key) };
                // A step that is still in progress is not comparable with the others.
                let step = SCALES[at].resolution.step().as_millis() as u64;
                points.retain(|point| point.time.0 + step <= now.0);
                points
            });
            (*resource, points)
        };
        let partial = histories.iter().any(|history| !history.missing.is_empty());
        (resources.iter().map(series).collect(), partial)
    }

    async fn fit_permit(&self) -> Result<OwnedSemaphorePermit, ServiceError> {
        let permit = self.insight()?.fits.clone().acquire_owned();
        tokio::time::timeout(FIT_WAIT_MAX, permit).await.ok().and_then(Result::ok).ok_or_else(
            || ServiceError::Unavailable("too many models are being fitted; try again".to_owned()),
        )
    }
}
