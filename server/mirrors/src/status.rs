//! The status and the lag of mirrors.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use sprawl_core::cluster::access::ClusterAccess;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Offset, TopicName};
use sprawl_core::mirror::PromotionStage;
use sprawl_core::time::WallTime;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::owners::ActorStatus;
use sprawl_server_service::{Caller, ServiceError};
use tokio::time::timeout;

use crate::Mirrors;
use crate::definition::{FailbackRecord, Mirror, TopicLink};
use crate::promotion::Promotion;
use crate::supervisor::{LatestObservations, Worker};

/// The time for which a status waits for fresh figures from the source.
pub(crate) const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// The age from which a report of the source is stale. Its age then counts as lag.
const REPORT_AGE_MAX: Duration = Duration::from_secs(5);

/// The state of a mirror as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MirrorStatus {
    /// The source has not answered yet.
    Starting,
    /// At work.
    Running,
    /// Stopped by a user, until it is resumed.
    Paused,
    /// Some or all topics wait until the owner has a grant or a quota again.
    Suspended,
    /// The latest attempt failed.
    Retrying,
    /// A topic can no longer be copied.
    Failed,
    /// The topics are writable in this cluster.
    Promoted,
}

/// A mirror with its progress.
#[derive(Debug)]
pub struct MirrorInfo {
    /// The stored definition.
    pub mirror: Mirror,
    /// The state of the mirror.
    pub status: MirrorStatus,
    /// The latest error.
    pub error: Option<String>,
    /// When the source last answered.
    pub last_contact: Option<WallTime>,
    /// The progress of each topic.
    pub topics: Vec<TopicInfo>,
    /// The source's topics whose names are taken here.
    pub conflicts: Vec<TopicName>,
    /// The report on the promotion, if there was one.
    pub promotion: Option<Promotion>,
    /// The owner, and the result of its check.
    pub ownership: ActorStatus,
    /// The stage of an unfinished promotion or failback.
    pub stage: Option<&'static str>,
    /// The reason why the latest switchover was given up, or the failback has stopped.
    pub switchover_error: Option<String>,
}

/// The progress of one mirrored topic.
#[derive(Debug)]
pub struct TopicInfo {
    /// The topic that this describes.
    pub topic: TopicName,
    /// Why the topic is no longer copied.
    pub failure: Option<String>,
    /// The local end and the source's end of each partition, where they are known.
    pub ends: Vec<(Option<Offset>, Option<Offset>)>,
    /// The age of the oldest message that may not have been copied.
    pub lag: Duration,
}

/// One mirror in this node's metrics.
#[derive(Debug)]
pub struct MirrorMetrics {
    /// The name of the mirror.
    pub name: String,
    /// Messages that this node copied.
    pub copied_messages: u64,
    /// Bytes that this node received from the source.
    pub received_bytes: u64,
    /// Only the coordinating node reports this.
    pub info: Option<MirrorInfo>,
}

impl TopicInfo {
    /// Returns the number of messages that are not copied yet.
    pub fn lag_messages(&self) -> u64 {
        let known = self.ends.iter().filter_map(|(own, source)| own.zip(*source));
        known.map(|(own, source)| source.0.saturating_sub(own.0)).sum()
    }
}

impl Mirrors {
    /// Returns all mirrors with their progress.
    pub async fn list_mirrors(&self, caller: &Caller) -> Result<Vec<MirrorInfo>, ServiceError> {
        self.service.access().authorize(caller, Need::Cluster(ClusterAccess::Monitor))?;
        let all: Vec<Mirror> = Mirror::all(&self.service.view()).collect();
        Ok(join_all(all.into_iter().map(|mirror| self.fresh_mirror_info(mirror))).await)
    }

    /// Returns the mirrors that follow a source, as it last reported. Checks no permission.
    pub async fn following_mirrors(&self) -> Vec<MirrorInfo> {
        let all: Vec<Mirror> = Mirror::all(&self.service.view()).filter(Mirror::follows).collect();
        join_all(all.into_iter().map(|mirror| self.mirror_info(mirror))).await
    }

    /// Returns one mirror with its progress.
    pub async fn describe_mirror(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<MirrorInfo, ServiceError> {
        self.service.access().authorize(caller, Need::Cluster(ClusterAccess::Monitor))?;
        if Mirror::find(&self.service.view(), name).is_err() {
            // Another node may have created it a moment ago.
            drop(timeout(REFRESH_TIMEOUT, self.service.sync_catalog()).await);
        }
        Ok(self.fresh_mirror_info(Mirror::find(&self.service.view(), name)?).await)
    }

    /// Returns this node's counters, and on the coordinating node the status of each mirror.
    pub async fn mirror_metrics(&self) -> Vec<MirrorMetrics> {
        let view = self.service.view();
        let mut metrics = Vec::new();
        for mirror in Mirror::all(&view).filter(Mirror::follows).collect::<Vec<_>>() {
            let name = mirror.name.clone();
            let counters = self.state.of(&mirror);
            let info = if self.coordinates_mirrors(&view) {
                Some(self.mirror_info(mirror).await)
            } else {
                None
            };
            let copied_messages = counters.copied_messages.load(Ordering::Relaxed);
            let received_bytes = counters.received_bytes.load(Ordering::Relaxed);
            metrics.push(MirrorMetrics { name, copied_messages, received_bytes, info });
        }
        metrics
    }

    async fn fresh_mirror_info(&self, mirror: Mirror) -> MirrorInfo {
        self.refresh_lag(&mirror).await;
        self.mirror_info(mirror).await
    }

    /// Asks the source for its ends, unless it is known not to answer.
    pub(crate) async fn refresh_lag(&self, mirror: &Mirror) {
        if mirror.follows() && mirror.failure.is_none() && mirror.source_cluster.is_some() {
            drop(timeout(REFRESH_TIMEOUT, Worker::new(self, mirror.clone()).measure_lag()).await);
        }
    }

    pub(crate) async fn mirror_info(&self, mirror: Mirror) -> MirrorInfo {
        let view = self.service.view();
        let latest = self.state.of(&mirror).latest().clone();
        let mut links = mirror.links(&view);
        let promotion = Promotion::of(&mirror, &links);
        links.retain(|link| view.topics.contains_key(&link.topic));
        let describe = |link| self.topic_info(&view, &mirror, link, &latest);
        let topics: Vec<TopicInfo> = join_all(links.into_iter().map(describe)).await;
        let failed =
            topics.iter().find_map(|one| Some(format!("{}: {}", one.topic, one.failure.as_ref()?)));
        let transient = latest.link_error.or(latest.copy_error);
        let ownership = self.state.ownership(&self.service, &view, &mirror);
        let suspension = ownership.obstacle().map(ToString::to_string);
        let (stage, switchover_error) = progress(&view, &mirror);
        let obstacle = self.workflows.with(&mirror.name, |status| status.obstacle.clone());
        let obstacle = if stage.is_some() { obstacle.map(|(reason, _)| reason) } else { None };
        let conflict = latest.conflicts.first().map(|topic| {
            format!("topic '{topic}' is not copied, because this cluster has its own")
        });
        let (status, error) = match (mirror.failure.clone().or(failed), transient) {
            _ if promotion.is_some() => (MirrorStatus::Promoted, None),
            _ if obstacle.is_some() => (MirrorStatus::Retrying, obstacle),
            _ if !mirror.follows() => (MirrorStatus::Running, None),
            (Some(failure), _) => (MirrorStatus::Failed, Some(failure)),
            (None, error) if mirror.is_paused => (MirrorStatus::Paused, error),
            (None, _) if suspension.is_some() => (MirrorStatus::Suspended, suspension),
            (None, error) if mirror.source_cluster.is_none() => (MirrorStatus::Starting, error),
            (None, Some(error)) => (MirrorStatus::Retrying, Some(error)),
            (None, None) => (MirrorStatus::Running, latest.sync_error.or(conflict)),
        };
        let conflicts = if mirror.follows() { latest.conflicts } else { Vec::new() };
        MirrorInfo {
            mirror,
            status,
            error,
            last_contact: latest.contact,
            topics,
            conflicts,
            promotion,
            ownership,
            stage,
            switchover_error,
        }
    }

    async fn topic_info(
        &self,
        view: &View,
        mirror: &Mirror,
        link: TopicLink,
        latest: &LatestObservations,
    ) -> TopicInfo {
        let TopicLink { topic, failure, promoted, .. } = link;
        if !promoted.is_empty() {
            let ends = promoted.iter().map(|one| (Some(one.end), one.source_end)).collect();
            return TopicInfo { topic, failure: None, ends, lag: Duration::ZERO };
        }
        let ranges = view.topics.get(&topic).into_iter().flat_map(|local| &local.partitions);
        let ids: Vec<_> = ranges.map(|range| range.partition).collect();
        let own = self.local_ends(ids.clone()).await;
        let now = self.service.now();
        let mut ends = Vec::new();
        let mut lag = Duration::ZERO;
        for (number, id) in (0..).zip(ids) {
            let own = own.get(&id).copied();
            let report = latest.lags.get(&(topic.clone(), number));
            // A node that has never heard from the source counts from its own start.
            let unheard = self
                .service
                .uptime()
                .min(Duration::from_millis(now.0.saturating_sub(mirror.created.0)));
            let silence =
                report.map_or(unheard, |(_, at)| Duration::from_millis(now.0.saturating_sub(at.0)));
            let age = Duration::from_millis(report.map_or(0, |(source, _)| source.age));
            lag = lag.max(if silence > REPORT_AGE_MAX { age + silence } else { age });
            ends.push((own, report.map(|(source, _)| source.end.max(own.unwrap_or_default()))));
        }
        TopicInfo { topic, failure: failure.map(|failure| failure.to_string()), ends, lag }
    }
}

/// Returns the stage of a mirror's promotion or failback, and the reason for its failure.
fn progress(view: &View, mirror: &Mirror) -> (Option<&'static str>, Option<String>) {
    if let Some(record) = FailbackRecord::find(view, &mirror.name) {
        return (Some("failing_back"), record.failure);
    }
    let stage = mirror.stage(view).map(|stage| match stage {
        PromotionStage::RollingBack => "rolling_back",
        PromotionStage::Promoting => "promoting",
        PromotionStage::SwitchingOver { .. } => "switching_over",
    });
    (stage, mirror.attempt(view).and_then(|attempt| Some(attempt.rollback?.reason)))
}
