//! Restoring a topic, or its lost partitions, from the object store.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::broker::replication::RestorePoint;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{IsrMember, Partition, View};
use sprawl_core::cluster::remote::RemotePartition;
use sprawl_core::error::Refused;
use sprawl_core::ids::{ClusterId, SubscriptionId, TopicName};
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_core::time::WallTime;
use sprawl_core::wire;
use sprawl_io::archive::{ArchiveClient, ArchiveReadError, ArchivedTopic};
use sprawl_server_formats::duration;

use super::Archives;
use super::archives::{archived_topic, read_backup};
use crate::authorization::Need;
use crate::cluster::node_name;
use crate::topics::topic_settings::check_lifetime;
use crate::topics::{find_topic, partitions_of};
use crate::{Caller, ServiceError};

/// The number of objects that are looked up concurrently.
pub(super) const CONCURRENT_LOOKUPS: usize = 8;
/// The maximum encoded size of a restored topic's subscriptions, which commit in one Raft entry.
pub const SUBSCRIBERS_BYTES_MAX: usize = 4 << 20;

/// The result of a restore.
pub struct RestoreOutcome {
    /// The number of restored messages.
    pub message_count: u64,
    /// A lower bound on the number of messages that had not been archived.
    pub lost: u64,
    /// The time of the newest restored message.
    pub newest_message: Option<WallTime>,
    /// The subscriptions that resume from their last archived position.
    pub subscriptions: Vec<SubscriptionId>,
    /// The subscriptions that were not restored because their ids are in use.
    pub names_taken: Vec<SubscriptionId>,
    /// The number of archived messages that were left out because they are too new.
    pub left_out: u64,
    /// The number of offsets that retention or a purge had removed from the archive.
    pub expired: u64,
    /// The number of restored messages that were aborted, because their transactions are not whole.
    pub aborted: u64,
}

/// The choices of a restore from another cluster.
#[derive(Clone, Copy)]
pub struct RestoreOptions {
    /// Overrides the archived retention; `Some(None)` is forever.
    pub retention: Option<Option<Duration>>,
    /// The time of the last message to restore.
    pub until: Option<WallTime>,
}

/// Parses the time to restore to.
pub fn parse_until(text: Option<&str>) -> Result<Option<WallTime>, ServiceError> {
    let until = text.map(duration::parse_time).transpose();
    until.map_err(|error| ServiceError::invalid("until", error))
}

impl Archives<'_> {
    /// Restores a topic that `cluster` archived. For this node's own cluster, restores the lost
    /// partitions of the topic.
    pub async fn restore_topic(
        self,
        caller: &Caller,
        cluster: ClusterId,
        name: &TopicName,
        RestoreOptions { retention, until }: RestoreOptions,
    ) -> Result<RestoreOutcome, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        check_lifetime("retention", retention)?;
        if until.is_some() && self.service.view().cluster == Some(cluster) {
            let detail = "until: only another cluster can restore this archive to a point in time";
            return Err(ServiceError::Conflict(detail.to_owned()));
        }
        if name.is_internal() && self.service.view().cluster == Some(cluster) {
            return self.replace_lost_internal(name).await;
        }
        let archive = self.client()?;
        if self.service.view().cluster == Some(cluster) {
            if retention.is_some() {
                let detail = "retention: an existing topic keeps its setting; PATCH it";
                return Err(ServiceError::Conflict(detail.to_owned()));
            }
            return self.restore_lost_partitions(caller, cluster, name).await;
        }
        // The feature level decides whether the restore records its time.
        self.service.await_first_level().await;
        let backup = read_backup(archive, cluster).await?;
        let topic = archive.archived_topic(&backup, archived_topic(&backup, name)?).await;
        let mut topic = topic.map_err(|error| read_error(name, error))?;
        topic.config.retention = retention.unwrap_or(topic.config.retention);
        if topic.subscribers_bytes() > SUBSCRIBERS_BYTES_MAX {
            let detail =
                format!("'{name}' has more subscriptions than can be restored with a topic");
            return Err(ServiceError::Conflict(detail));
        }
        let archived: u64 = topic.left.iter().flatten().map(|point| point.messages).sum();
        if let Some(until) = until {
            self.cut_topic(name, &mut topic, until).await?;
        }
        self.abort_partial_transactions(name, &backup, &mut topic, until).await?;
        let points: Vec<&RestorePoint> = topic.left.iter().flatten().collect();
        check_segments_exist(archive, name, &points).await?;
        let newest_message = archive.newest_message(&points).await;
        // Reading a large archive takes long enough for a revocation.
        self.service.access().authorize(caller, Need::ADMIN)?;
        let restore = self.service.change_metadata(topic.request());
        self.service.quotas().within_topic_quota(caller, vec![name.clone()], restore).await?;
        // A repeat succeeds without effect, which must not hide that it asked for another time.
        let expected = until.or(backup.settings.restore_cut(name).map(|cut| cut.until));
        let view = self.service.await_view(|view| view.topics.contains_key(name)).await;
        if view.settings.restore_cut(name).map(|cut| cut.until) != expected {
            let detail = format!("'{name}' is already restored to another time; delete it first");
            return Err(ServiceError::Conflict(detail));
        }
        let current = view.subscriptions.by_topic().get(name).cloned().unwrap_or_default();
        let (subscriptions, names_taken) =
            topic.subscribers.iter().map(|one| one.id.clone()).partition(|id| current.contains(id));
        let outcome = RestoreOutcome::new(&points, newest_message, subscriptions);
        let left_out = archived - outcome.message_count;
        Ok(RestoreOutcome { names_taken, left_out, aborted: topic.aborts.messages(), ..outcome })
    }

    /// Makes the restore abort the transactions of which the archive has only a part (rule O15).
    async fn abort_partial_transactions(
        self,
        name: &TopicName,
        source: &View,
        topic: &mut ArchivedTopic,
        until: Option<WallTime>,
    ) -> Result<(), ServiceError> {
        let scanned = self.client()?.abort_partial_transactions(source, topic, until).await;
        scanned.map_err(|error| read_error(name, error))?;
        // An older leader would ignore the aborts.
        let current = self.service.view().level;
        if current < SAFE_DEFAULTS_LEVEL && topic.aborts.messages() > 0 {
            return Err(Refused::FeatureLevel { needed: SAFE_DEFAULTS_LEVEL, current }.into());
        }
        if topic.subscribers_bytes() + wire::length(&topic.aborts) > SUBSCRIBERS_BYTES_MAX {
            return Err(ServiceError::Conflict(format!(
                "'{name}' has more partial transactions than a restore can abort; restore it to an \
                 earlier time, or from a backup"
            )));
        }
        Ok(())
    }

    /// Leaves out the messages that were stored after `until` (rule O13).
    async fn cut_topic(
        self,
        name: &TopicName,
        topic: &mut ArchivedTopic,
        until: WallTime,
    ) -> Result<(), ServiceError> {
        self.service.subscriptions().await_cluster_time("until", until).await?;
        let cut = self.client()?.find_cut(topic, until).await;
        let cut = cut.map_err(|error| read_error(name, error))?;
        let compacted =
            |point: &RestorePoint| point.compacted_until(cut.end_of(point.origin.home)?);
        if let Some(earliest) = topic.left.iter().flatten().filter_map(compacted).max() {
            return Err(ServiceError::Conflict(format!(
                "until: compaction may have removed messages that '{name}' had at that time; it \
                 can be restored to {} or later",
                duration::rfc3339(earliest)
            )));
        }
        topic.cut(&cut);
        Ok(())
    }

    /// Replaces the lost partitions of an internal topic, which is not archived, with empty ones.
    /// Single entries of which no copy is left are given up.
    async fn replace_lost_internal(self, name: &TopicName) -> Result<RestoreOutcome, ServiceError> {
        let view = self.service.view();
        let all: Vec<_> = partitions_of(&view, find_topic(&view, name)?).collect();
        let lost = all.iter().filter(|partition| view.is_lost(partition));
        let partitions: Vec<_> = lost.map(|partition| (partition.id, None)).collect();
        let has_salvaged = self.service.cluster().salvage_topic(name).await?;
        if !partitions.is_empty() {
            self.service
                .change_metadata(ControlRequest::ReplaceLostPartitions {
                    topic: name.clone(),
                    partitions,
                })
                .await?;
        } else if !has_salvaged {
            return Err(nothing_to_restore(&view, name, all));
        }
        Ok(RestoreOutcome::new(&[], None, Vec::new()))
    }

    /// Re-creates the partitions that have no complete replica from their archived segments.
    async fn restore_lost_partitions(
        self,
        caller: &Caller,
        cluster: ClusterId,
        name: &TopicName,
    ) -> Result<RestoreOutcome, ServiceError> {
        let archive = self.client()?;
        let view = self.service.view();
        let partitions: Vec<_> = partitions_of(&view, find_topic(&view, name)?).collect();
        let any_lost = partitions.iter().any(|partition| view.is_lost(partition));
        let any_leaderless = partitions.iter().any(|partition| view.is_leaderless(partition));
        let mut restored = Vec::new();
        for partition in &partitions {
            let id = partition.id;
            let origin = partition.origin;
            let point = if view.is_lost(partition) {
                archive.find_restore_point(RemotePartition { cluster, partition: id }, origin).await
            } else if any_leaderless || !view.partitions.is_heir(id) {
                continue;
            } else if let Some(origin) = origin {
                // The partition is restored already. The client may be retrying after a timeout.
                archive.find_restore_point(origin.home, None).await
            } else {
                Ok(None)
            };
            restored.push((id, point.map_err(|error| read_error(name, error))?));
        }
        if restored.is_empty() {
            return Err(nothing_to_restore(&view, name, partitions));
        }
        let points: Vec<_> = restored.iter().filter_map(|(_, point)| point.as_ref()).collect();
        let newest_message = archive.newest_message(&points).await;
        if any_lost {
            check_segments_exist(archive, name, &points).await?;
            self.service.access().authorize(caller, Need::ADMIN)?;
            let origin = |point: &Option<RestorePoint>| point.as_ref().map(|point| point.origin);
            let partitions = restored.iter().map(|(id, point)| (*id, origin(point))).collect();
            self.service
                .change_metadata(ControlRequest::ReplaceLostPartitions {
                    topic: name.clone(),
                    partitions,
                })
                .await?;
        }
        let subscriptions =
            view.subscriptions.by_topic().get(name).into_iter().flat_map(|ids| ids.iter());
        Ok(RestoreOutcome::new(&points, newest_message, subscriptions.cloned().collect()))
    }
}

impl RestoreOutcome {
    fn new(
        points: &[&RestorePoint],
        newest_message: Option<WallTime>,
        subscriptions: Vec<SubscriptionId>,
    ) -> Self {
        Self {
            message_count: points.iter().map(|point| point.messages).sum(),
            lost: points.iter().map(|point| point.lost).sum(),
            newest_message,
            subscriptions,
            names_taken: Vec::new(),
            left_out: 0,
            aborted: 0,
            expired: points.iter().map(|point| point.start.0).sum(),
        }
    }
}

/// Checks that the object store has every segment of the restore points.
async fn check_segments_exist(
    archive: &ArchiveClient,
    topic: &TopicName,
    points: &[&RestorePoint],
) -> Result<(), ServiceError> {
    let segments: Vec<_> = points.iter().flat_map(|point| point.segments.clone()).collect();
    let lookups = stream::iter(segments).map(|(home, segment)| archive.find(home, segment));
    let found = lookups.buffered(CONCURRENT_LOOKUPS).try_collect::<()>().await;
    found.map_err(|error| read_error(topic, error))
}

/// Builds the error for an object that a restore needs but cannot read.
fn read_error(topic: &TopicName, error: ArchiveReadError) -> ServiceError {
    match error {
        ArchiveReadError::Damaged(reason) => ServiceError::Corrupt(format!(
            "'{topic}' is incomplete, and was not restored: {reason}"
        )),
        ArchiveReadError::Away(reason) | ArchiveReadError::MissingKey(reason) => {
            ServiceError::Unavailable(reason)
        }
    }
}

/// Explains why no partition is restored: its data is present, or may be on nodes that are down.
fn nothing_to_restore(
    view: &View,
    topic: &TopicName,
    mut partitions: Vec<&Arc<Partition>>,
) -> ServiceError {
    partitions.retain(|one| view.is_leaderless(one));
    if partitions.is_empty() {
        let detail = format!("nothing of '{topic}' is lost: it has all of its archived messages");
        return ServiceError::Conflict(detail);
    }
    let members = partitions.iter().flat_map(|one| &one.in_sync);
    let down = members.filter(|one| one.holds_committed() && !view.nodes.is_up(one.disk));
    let down: BTreeSet<String> = down.map(|one| node_name(view, one.disk)).collect();
    if !down.is_empty() {
        let names = down.into_iter().collect::<Vec<_>>().join(", ");
        return ServiceError::Conflict(format!(
            "'{topic}' waits for {names}: its data returns with them. Only if such a node never \
             comes back, run `sprawlctl cluster decommission --at-once NODE` and retry"
        ));
    }
    if partitions.iter().all(|one| one.in_sync.iter().any(IsrMember::holds_committed)) {
        return ServiceError::Unavailable(format!("'{topic}' is about to get a leader"));
    }
    ServiceError::Conflict(format!(
        "only the newest messages of '{topic}' remain, on replicas that wait for backfill. Only if \
         the nodes with the older messages never come back, remove all but one of the nodes that \
         the topic lists under `tail`: run `sprawlctl cluster decommission NODE`, stop the node \
         when it holds nothing else, run `sprawlctl cluster decommission --at-once NODE`, and retry"
    ))
}
