//! Fits models from the cluster's stored history.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sprawl_core::ids::{DiskId, TopicName};
use sprawl_core::insight::series::{Point, SeriesKey, Subject};
use sprawl_core::time::WallTime;
use sprawl_server_formats::duration::wall_now;
use tokio::sync::OwnedSemaphorePermit;

use super::Insights;
use super::analysis::fit_all;
use super::models::{SCALES, SeriesModel, StoredSeries};
use super::report::{Prediction, Refit};
use super::resource::Resource;
use super::state::run_blocking;
use crate::ServiceError;
use crate::monitor::HistoryQuery;

/// The longest time that a request waits for its turn to fit a model.
const FIT_WAIT_MAX: Duration = Duration::from_secs(5);

impl Insights<'_> {
    /// Refits the coordinator's forecasters. The old ones keep working meanwhile.
    pub(super) async fn refit(self) -> Result<Refit, ServiceError> {
        let permit = self.fit_permit().await?;
        let (stored, missing) = self.stored_series(&Resource::ALL, Subject::Node, None).await;
        let lengths = || stored.values().flatten().map(|points| points.len() as u64);
        let series = lengths().filter(|length| *length > 0).count() as u64;
        let samples = lengths().sum();
        let (models, _permit) = run_blocking(move || (fit_all(&stored), permit)).await?;
        let status = self.enabled()?.with_analysis(|analysis| {
            analysis.replace_models(models, missing);
            analysis.state()
        });
        Ok(Refit { status: status.await?, series, samples })
    }

    /// Fits a model to the history of a topic, of a node, or of a topic on a node, and forecasts.
    pub(super) async fn predict_from_history(
        self,
        resource: Resource,
        horizon: Duration,
        topic: Option<TopicName>,
        node: Option<DiskId>,
    ) -> Result<Prediction, ServiceError> {
        let permit = self.fit_permit().await?;
        let subject = topic.map_or(Subject::Node, Subject::Topic);
        let (mut stored, missing) = self.stored_series(&[resource], subject, node).await;
        let series = stored.remove(&resource).unwrap_or_default();
        let now = wall_now();
        run_blocking(move || {
            // The permit outlives a request that the client abandons.
            let _permit = permit;
            SeriesModel::fit(resource, &series).predict(now, horizon, !missing.is_empty())
        })
        .await
    }

    /// Returns the merged history of resources at every scale, and the nodes that it lacks.
    pub(super) async fn stored_series(
        self,
        resources: &[Resource],
        subject: Subject,
        node: Option<DiskId>,
    ) -> (BTreeMap<Resource, StoredSeries>, BTreeSet<DiskId>) {
        let key = |one: &Resource| SeriesKey { subject: subject.clone(), metric: one.metric() };
        let now = wall_now();
        let queries = SCALES.iter().map(|scale| {
            self.service.monitoring().cluster_history(HistoryQuery {
                keys: resources.iter().map(key).collect(),
                resolution: scale.resolution,
                since: WallTime(now.0.saturating_sub(scale.history * 1_000)),
                node,
            })
        });
        let histories = futures_util::future::join_all(queries.collect::<Vec<_>>()).await;
        let series = |resource: &Resource| {
            let points = std::array::from_fn(|at| {
                let history = &histories[at];
                let key = key(resource);
                let mut points = match resource {
                    Resource::Disk => history.max(&key),
                    Resource::Cpu | Resource::Memory => history.mean(&key),
                    Resource::Network | Resource::MessageRate | Resource::ByteRate => {
                        history.sum(&key)
                    }
                };
                if matches!(subject, Subject::Topic(_)) {
                    drop_leading_zeros(&mut points);
                }
                // A step that is still in progress is not comparable with the others.
                let step = SCALES[at].resolution.step().as_millis() as u64;
                points.retain(|point| point.time.0 + step <= now.0);
                points
            });
            (*resource, points)
        };
        let missing = histories.iter().flat_map(|history| &history.missing).copied().collect();
        (resources.iter().map(series).collect(), missing)
    }

    async fn fit_permit(self) -> Result<OwnedSemaphorePermit, ServiceError> {
        let permit = self.enabled()?.fits.clone().acquire_owned();
        tokio::time::timeout(FIT_WAIT_MAX, permit).await.ok().and_then(Result::ok).ok_or_else(
            || ServiceError::Unavailable("too many models are being fitted; try again".to_owned()),
        )
    }
}

/// Drops the points before a topic's first traffic. The history has zeros even for the time before
/// the topic existed.
fn drop_leading_zeros(points: &mut Vec<Point>) {
    let zeros = points.iter().take_while(|point| point.value <= 0.0).count();
    points.drain(..zeros);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_of_a_topic_starts_with_its_first_traffic() {
        let kept = |values: &[f64]| {
            let point = |value: &f64| Point { time: WallTime(0), value: *value };
            let mut points: Vec<Point> = values.iter().map(point).collect();
            drop_leading_zeros(&mut points);
            points.iter().map(|point| point.value).collect::<Vec<_>>()
        };
        assert_eq!(kept(&[0.0, 0.0, 5.0, 0.0, 2.0]), [5.0, 0.0, 2.0]);
        assert!(kept(&[0.0, 0.0]).is_empty());
    }
}
