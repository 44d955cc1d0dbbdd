//! Makes a mirror's topics writable: after a planned switchover, or by force (rule F15).

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use sprawl_core::broker::command::MirrorEnd;
use sprawl_core::cluster::metadata::{CatalogChange, View, WriteMode};
use sprawl_core::ids::TopicName;
use sprawl_core::time::WallTime;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::{Caller, ErrorKind, ServiceError};
use tokio::time::{Instant, sleep, timeout};

use crate::Mirrors;
use crate::admin::storing;
use crate::definition::{Mirror, PartitionReport, Phase, TopicLink};
use crate::monitor::Synced;
use crate::protocol::SealRequest;
use crate::supervisor::Worker;
use crate::topics::CHANGE_TOPICS_MAX;

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
const TIMEOUT_MAX: Duration = Duration::from_secs(3_600);
/// The time for which a partition's leader may take to confirm that it is read-only.
const SEAL_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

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
    /// Promotes a mirror, or completes or reports an earlier promotion.
    pub async fn promote_mirror(
        &self,
        caller: &Caller,
        name: &str,
        (is_forced, limit): (bool, Option<Duration>),
    ) -> Result<Promotion, ServiceError> {
        self.service.authorize(caller, Need::ADMIN)?;
        let limit = limit.unwrap_or(TIMEOUT_DEFAULT);
        if limit.is_zero() || limit > TIMEOUT_MAX {
            return Err(ServiceError::invalid("timeout", "must be positive, and at most 1h"));
        }
        self.service.sync_catalog().await?;
        let (mirrors, mirror) = (self.clone(), Mirror::find(&self.service.view(), name)?);
        // A client that disconnects must not leave the source read-only.
        let promotion = tokio::spawn(async move {
            if mirror.follows() && !is_forced {
                return mirrors.switch_over(&mirror, limit).await;
            }
            mirrors.refresh_lag(&mirror).await;
            mirrors.finish_promotion(&mirror).await
        });
        promotion.await.map_err(|_| ServiceError::timed_out())?
    }

    /// Makes the source read-only, copies the rest, and promotes. If that fails, makes the source
    /// writable again.
    async fn switch_over(
        &self,
        mirror: &Mirror,
        limit: Duration,
    ) -> Result<Promotion, ServiceError> {
        // Ids rise, so that the source can refuse a delayed request of an earlier attempt.
        let id = (self.service.view().version.0 << 16) + self.random_token() % (1 << 16);
        let started = self.edit_mirror(&mirror.name, |current| {
            if !current.is_active() || current.source_cluster.is_none() {
                let detail =
                    "only a running mirror can switch over; resume it, or promote it by force";
                return Err(ServiceError::Conflict(detail.to_owned()));
            }
            current.phase = Phase::SwitchingOver(id);
            Ok(())
        });
        let worker = Worker::new(self, started.await?);
        let mut seal = SealRequest {
            topics: Vec::new(),
            read_only: true,
            promotion: Some(format!("{:x}.{id:016x}", mirror.token)),
        };
        let mut obstacle = ServiceError::Unavailable("the source does not answer".to_owned());
        let caught_up = timeout(limit, worker.catch_up(id, &mut seal, &mut obstacle)).await;
        let Err(error) = caught_up.unwrap_or(Err(obstacle)) else {
            return self.finish_promotion(mirror).await;
        };
        // If another promotion has taken over, the source must stay read-only.
        let undone = self.edit_mirror(&mirror.name, |current| {
            if current.phase != Phase::SwitchingOver(id) {
                return Err(superseded());
            }
            current.phase = Phase::Following;
            Ok(())
        });
        undone.await?;
        seal.read_only = false;
        let source = match seal.topics.is_empty() || worker.link.seal(&seal).await.is_ok() {
            true => "the source is writable",
            false => {
                "the source may still be read-only: promote again, or see POST /mirror-source/seal"
            }
        };
        let detail = format!("nothing was promoted, and {source}. {error}");
        Err(if error.kind() == ErrorKind::Conflict {
            ServiceError::Conflict(detail)
        } else {
            ServiceError::Unavailable(detail)
        })
    }

    /// Ends the copying for good, and makes the topics read-only. A planned promotion names its id,
    /// and the topics that have caught up.
    async fn end_copying(
        &self,
        mirror: &Mirror,
        switchover: Option<(u64, &[String])>,
    ) -> Result<(), ServiceError> {
        self.service
            .edit_catalog(|view| {
                let mut mirror = mirror.reread(view)?;
                if !mirror.follows() {
                    return Ok((CatalogChange::default(), ()));
                }
                let mut owned = mirror.links(view);
                owned.retain(|link| mirror.owns(view, &link.topic));
                if let Some((id, caught_up)) = switchover {
                    if mirror.phase != Phase::SwitchingOver(id) {
                        return Err(superseded());
                    }
                    if !owned.iter().map(|link| link.topic.as_str()).eq(caught_up) {
                        return Err(ServiceError::Unavailable(
                            "the source has a new topic".to_owned(),
                        ));
                    }
                }
                mirror.phase = Phase::Promoting { is_forced: switchover.is_none() };
                let mut change = storing(&mirror);
                change
                    .updates
                    .extend(owned.iter().map(|link| WriteMode::ReadOnly.to_update(&link.topic)));
                Ok((change, ()))
            })
            .await
    }

    /// Records where the copying ended, and makes the topics writable. Unless a switchover has
    /// ended the copying, this is a forced promotion.
    pub(crate) async fn finish_promotion(
        &self,
        mirror: &Mirror,
    ) -> Result<Promotion, ServiceError> {
        self.end_copying(mirror, None).await?;
        let view = self.service.view();
        let mut links = mirror.links(&view);
        links.retain(|link| is_unreleased(&view, link));
        for links in links.chunks(CHANGE_TOPICS_MAX) {
            self.release_topics(mirror, links).await?;
        }
        self.service
            .edit_catalog(|view| {
                let mut mirror = mirror.reread(view)?;
                if let Phase::Promoting { is_forced } = mirror.phase {
                    mirror.phase = Phase::Promoted { is_forced, at: self.service.now() };
                }
                let promotion =
                    Promotion::of(&mirror, &mirror.links(view)).ok_or_else(superseded)?;
                Ok((storing(&mirror), promotion))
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
                        mirror.store_link(&link),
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
                        "partition {number} of '{topic}' has no leader, or an open transaction; \
                         the topic stays read-only until the request is repeated"
                    )));
                }
            }
        };
        try_join_all((0..self.service.partition_count(topic)).map(sealed_end)).await
    }
}

impl Worker {
    /// Seals the source's topics, and ends the copying once they are here with their consumers.
    /// `seal` then holds the topics, and `obstacle` the reason for the latest wait.
    async fn catch_up(
        &self,
        id: u64,
        seal: &mut SealRequest,
        obstacle: &mut ServiceError,
    ) -> Result<(), ServiceError> {
        let mut is_sealed = false;
        loop {
            let mut outcome = self.try_catch_up(seal, &mut is_sealed).await;
            if outcome.is_ok() {
                outcome = self.mirrors.end_copying(&self.mirror, Some((id, &seal.topics))).await;
            }
            match outcome {
                Err(error) if error.kind() != ErrorKind::Conflict => *obstacle = error,
                outcome => return outcome,
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn try_catch_up(
        &self,
        seal: &mut SealRequest,
        is_sealed: &mut bool,
    ) -> Result<(), ServiceError> {
        let wait = |reason: String| Err(ServiceError::Unavailable(reason));
        let (listing, service) = (self.list().await?, &self.mirrors.service);
        // A topic that waits for a quota would be left behind.
        if let Some(cause) =
            self.mirrors.state.ownership(service, &service.view(), &self.mirror).suspension
        {
            return Err(ServiceError::Conflict(format!("the mirror is suspended: {cause}")));
        }
        self.sync(&listing, &mut Synced::default()).await?;
        let view = self.mirrors.service.view();
        let mut links = self.mirror.links(&view);
        links.retain(|link| self.mirror.owns(&view, &link.topic));
        if let Some((topic, failure)) =
            links.iter().find_map(|it| Some((&it.topic, it.failure.as_ref()?)))
        {
            return Err(ServiceError::Conflict(format!("{topic}: {failure}")));
        }
        let topics: Vec<String> = links.iter().map(|link| link.topic.to_string()).collect();
        if seal.topics != topics || !*is_sealed {
            (seal.topics, *is_sealed) = (topics, false);
            self.link.seal(seal).await?;
            *is_sealed = true;
            // A topic may have grown until now, so list them again.
            return wait("the source has just become read-only".to_owned());
        }
        self.counters.latest().lags = BTreeMap::new();
        self.measure_lag().await?;
        let lags = self.counters.latest().lags.clone();
        for link in &links {
            for number in 0..link.source_partitions.len() as u32 {
                let source =
                    lags.get(&(link.topic.clone(), number)).filter(|(lag, _)| lag.is_sealed);
                let own = self.mirrors.mirror_end(&link.topic, number).await?.end;
                if source.is_none_or(|(source, _)| source.end != own) {
                    return wait(format!(
                        "partition {number} of '{}' has not caught up",
                        link.topic
                    ));
                }
            }
        }
        if self.sync_consumers().await? {
            Ok(())
        } else {
            wait("consumer offsets are missing".to_owned())
        }
    }
}

/// Whether a topic still waits to become writable.
fn is_unreleased(view: &View, link: &TopicLink) -> bool {
    link.promoted.is_empty() && view.write_mode(&link.topic) == WriteMode::ReadOnly
}

fn superseded() -> ServiceError {
    ServiceError::Conflict("another promotion of the mirror has begun".to_owned())
}
