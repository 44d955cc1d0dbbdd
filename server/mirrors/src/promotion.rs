//! Makes a mirror's topics writable: after a planned switchover, or by force (rule F15).

use std::time::Duration;

use futures_util::future::try_join_all;
use sprawl_core::broker::command::MirrorEnd;
use sprawl_core::cluster::metadata::{CatalogChange, View, WriteMode};
use sprawl_core::ids::TopicName;
use sprawl_core::mirror::PromotionStage;
use sprawl_core::time::WallTime;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::{Caller, ServiceError};
use tokio::time::{Instant, sleep, timeout};

use crate::Mirrors;
use crate::admin::storing;
use crate::definition::{Attempt, Mirror, PartitionReport, Phase, TopicLink};
use crate::differences::Comparison;
use crate::supervisor::Worker;
use crate::topics::CHANGE_TOPICS_MAX;

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
const TIMEOUT_MAX: Duration = Duration::from_secs(3_600);
/// The time for which a partition's leader may take to confirm that it is read-only.
const SEAL_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The options of a promotion.
#[derive(Clone, Copy, Debug, Default)]
pub struct PromotionOptions {
    /// Whether it goes ahead without the source.
    pub is_forced: bool,
    /// The time after which a switchover is given up.
    pub timeout: Option<Duration>,
    /// Whether a switchover continues without what it cannot carry over.
    pub allows_differences: bool,
}

/// The outcome of a promotion.
#[derive(Debug)]
pub struct Promotion {
    /// Whether the promotion went ahead without the source.
    pub is_forced: bool,
    /// The time of the promotion.
    pub at: WallTime,
    /// The report on each partition, by topic.
    pub topics: Vec<(TopicName, Vec<PartitionReport>)>,
}

impl Promotion {
    pub(crate) fn of(mirror: &Mirror, links: &[TopicLink]) -> Option<Self> {
        let Phase::Promoted { is_forced, at } = mirror.phase else { return None };
        let promoted = links.iter().filter(|link| !link.promoted.is_empty());
        let topics = promoted.map(|link| (link.topic.clone(), link.promoted.clone())).collect();
        Some(Self { is_forced, at, topics })
    }
}

impl Mirrors {
    /// Promotes a mirror, or waits for or reports an earlier promotion. Once it has begun, it
    /// finishes or rolls back without the caller.
    pub async fn promote_mirror(
        &self,
        caller: &Caller,
        name: &str,
        options: PromotionOptions,
    ) -> Result<Promotion, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let limit = options.timeout.unwrap_or(TIMEOUT_DEFAULT);
        if limit.is_zero() || limit > TIMEOUT_MAX {
            return Err(ServiceError::invalid("timeout", "must be positive, and at most 1h"));
        }
        self.service.sync_catalog().await?;
        let mirror = Mirror::find(&self.service.view(), name)?;
        if options.is_forced || !mirror.follows() {
            self.refresh_lag(&mirror).await;
            return self.force_promotion(&mirror).await;
        }
        self.begin_switchover(&mirror, limit, options.allows_differences).await?;
        self.await_promotion(&mirror, limit + SEAL_TIMEOUT).await
    }

    /// Returns what a planned switchover would leave behind. This changes nothing.
    pub async fn compare_mirror(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<Comparison, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        self.service.sync_catalog().await?;
        let worker = Worker::new(self, Mirror::find(&self.service.view(), name)?);
        if !worker.mirror.follows() {
            return Err(ServiceError::Conflict(format!("mirror '{name}' has been promoted")));
        }
        let (listing, survey) = worker.survey(true).await?;
        Ok(worker.compare(&listing, &survey))
    }

    /// Ends the copying, unless a switchover has, and waits until the topics are writable.
    pub(crate) async fn force_promotion(&self, mirror: &Mirror) -> Result<Promotion, ServiceError> {
        self.service
            .edit_catalog(|view| {
                let mirror = mirror.reread(view)?;
                let change = match mirror.follows() {
                    true => end_copying(view, mirror, true, &self.new_attempt(view)),
                    false => CatalogChange::default(),
                };
                Ok::<_, ServiceError>((change, ()))
            })
            .await?;
        self.await_promotion(mirror, SEAL_TIMEOUT).await
    }

    pub(crate) fn new_attempt(&self, view: &View) -> Attempt {
        // Ids rise, so that the source can refuse a delayed request of an earlier attempt.
        let id = (view.version.0 << 16) + self.random_token() % (1 << 16);
        Attempt {
            id,
            driver: self.process(),
            due: self.service.now(),
            allows_differences: false,
            rollback: None,
        }
    }

    /// Compares both clusters and stores a switchover, unless one is in progress.
    async fn begin_switchover(
        &self,
        mirror: &Mirror,
        limit: Duration,
        allows_differences: bool,
    ) -> Result<(), ServiceError> {
        let due = WallTime(self.service.now().0 + limit.as_millis() as u64);
        if mirror.phase == Phase::Following {
            // A refusal at this point needs no rollback.
            let worker = Worker::new(self, mirror.clone());
            let silent = "nothing was changed: the source does not answer";
            let surveyed = timeout(limit, worker.survey(false)).await;
            let surveyed = surveyed.map_err(|_| ServiceError::Unavailable(silent.into()))?;
            let (listing, survey) = surveyed?;
            let differences = worker.compare(&listing, &survey).summary();
            if let Some(reason) = differences
                && !allows_differences
            {
                return Err(ServiceError::Conflict(format!("nothing was changed: {reason}")));
            }
        }
        self.service
            .edit_catalog(|view| {
                let mut mirror = mirror.reread(view)?;
                let mut change = CatalogChange::default();
                if mirror.stage(view) == Some(PromotionStage::RollingBack) {
                    let detail = "an earlier switchover is still rolling back; retry later";
                    return Err(ServiceError::Unavailable(detail.to_owned()));
                }
                if mirror.phase == Phase::Following {
                    let attempt = Attempt { due, allows_differences, ..self.new_attempt(view) };
                    mirror.phase = Phase::SwitchingOver(attempt.id);
                    change.updates = vec![
                        mirror.store(view.level),
                        mirror.store_attempt(Some(&attempt), view.level),
                    ];
                }
                Ok((change, ()))
            })
            .await
    }

    /// Waits until a promotion has finished or has been rolled back.
    async fn await_promotion(
        &self,
        mirror: &Mirror,
        limit: Duration,
    ) -> Result<Promotion, ServiceError> {
        let deadline = Instant::now() + limit;
        self.await_view(|view| {
            let mirror = mirror.reread(view)?;
            let rollback = mirror.attempt(view).and_then(|attempt| attempt.rollback);
            if let Some(rollback) =
                rollback.filter(|it| it.is_done && mirror.phase == Phase::Following)
            {
                let detail = format!(
                    "nothing was promoted, and the source is writable. {}",
                    rollback.reason
                );
                return Err(match rollback.is_refusal {
                    true => ServiceError::Conflict(detail),
                    false => ServiceError::Unavailable(detail),
                });
            }
            let promotion = Promotion::of(&mirror, &mirror.links(view));
            if promotion.is_none() && Instant::now() >= deadline {
                let detail = "the promotion has not ended yet, and finishes or rolls back by \
                              itself; see the mirror's status";
                return Err(ServiceError::Unavailable(detail.to_owned()));
            }
            Ok(promotion)
        })
        .await
    }

    /// Records where the copying ended, makes the topics writable, and ends the promotion.
    pub(crate) async fn release(&self, mirror: &Mirror) -> Result<(), ServiceError> {
        let view = self.service.view();
        let mut links = mirror.links(&view);
        links.retain(|link| is_unreleased(&view, link));
        for links in links.chunks(CHANGE_TOPICS_MAX.get()) {
            self.release_topics(mirror, links).await?;
        }
        self.service
            .edit_catalog(|view| {
                let mut mirror = mirror.reread(view)?;
                let mut change = CatalogChange::default();
                if let Phase::Promoting { is_forced } = mirror.phase {
                    mirror.phase = Phase::Promoted { is_forced, at: self.service.now() };
                    change.updates =
                        vec![mirror.store(view.level), mirror.store_attempt(None, view.level)];
                }
                Ok((change, ()))
            })
            .await
    }

    /// Records the final ends of read-only topics, and makes them writable.
    async fn release_topics(
        &self,
        mirror: &Mirror,
        links: &[TopicLink],
    ) -> Result<(), ServiceError> {
        let ends = try_join_all(links.iter().map(|link| self.sealed_ends(&link.topic))).await?;
        let lags = self.state.of(mirror).latest().lags.clone();
        self.service
            .edit_catalog(|view| {
                let mut change = CatalogChange::default();
                let is_planned =
                    mirror.reread(view)?.phase == Phase::Promoting { is_forced: false };
                for (link, ends) in links.iter().zip(&ends) {
                    let Some(mut link) =
                        mirror.link(view, &link.topic).filter(|it| is_unreleased(view, it))
                    else {
                        continue;
                    };
                    for (number, &MirrorEnd { end, partition, .. }) in (0..).zip(ends) {
                        link.promoted_partitions.push(partition);
                        let known = lags
                            .get(&(link.topic.clone(), number))
                            .map(|(source, _)| source.end.max(end));
                        let source_end = if is_planned { Some(end) } else { known };
                        link.promoted.push(PartitionReport {
                            end,
                            source_end,
                            is_source_end_final: is_planned,
                        });
                    }
                    change.updates.extend([
                        mirror.store_link(&link, view.level),
                        WriteMode::Writable.to_update(&link.topic),
                    ]);
                }
                Ok((change, ()))
            })
            .await
    }

    /// Waits until every leader of a read-only topic has confirmed its last offset.
    pub(crate) async fn sealed_ends(
        &self,
        topic: &TopicName,
    ) -> Result<Vec<MirrorEnd>, ServiceError> {
        let deadline = Instant::now() + SEAL_TIMEOUT;
        let sealed_end = async |number: u32| loop {
            match self.mirror_end(topic, number).await {
                Ok(end) if end.is_sealed => return Ok(end),
                _ if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                _ => {
                    return Err(ServiceError::Unavailable(format!(
                        "partition {number} of '{topic}' has no leader, or an open transaction"
                    )));
                }
            }
        };
        try_join_all((0..self.service.partition_count(topic)).map(sealed_end)).await
    }
}

/// Returns the change that ends the copying for good, and makes the topics read-only.
pub(crate) fn end_copying(
    view: &View,
    mut mirror: Mirror,
    is_forced: bool,
    attempt: &Attempt,
) -> CatalogChange {
    mirror.phase = Phase::Promoting { is_forced };
    let mut change = storing(view, &mirror);
    let owned = mirror.owned_links(view);
    change.updates.extend(owned.iter().map(|link| WriteMode::ReadOnly.to_update(&link.topic)));
    change.updates.push(mirror.store_attempt(Some(attempt), view.level));
    change
}

/// Whether a topic still waits to become writable.
fn is_unreleased(view: &View, link: &TopicLink) -> bool {
    link.promoted.is_empty() && view.settings.write_mode(&link.topic) == WriteMode::ReadOnly
}
