//! Listing, adopting and verifying the archives in the object store.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::Serialize;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::topic::Topic;
use sprawl_core::ids::{ClusterId, NUMBER_MAX, SubscriptionId, TopicName};
use sprawl_io::archive::{ArchiveClient, ArchiveReadError};
use tokio::time::Instant;
use utoipa::ToSchema;

use super::Archives;
use crate::authorization::Need;
use crate::catalog::catalog_counts::CatalogCounts;
use crate::{Caller, ServiceError};

/// The time after which one verification stops and returns a position to resume from.
const CHECK_MAX: Duration = Duration::from_secs(5);
/// The maximum number of corrupt objects that one verification reports.
const PROBLEMS_MAX: usize = 8;

/// The archive of one cluster.
pub struct ArchiveInfo {
    /// The cluster that wrote the archive.
    pub cluster: ClusterId,
    /// Whether this node belongs to the cluster.
    pub is_own: bool,
    /// The contents, or the reason why the metadata backup is unreadable.
    pub contents: Result<ArchiveContents, String>,
}

/// The names in a cluster's latest metadata backup.
#[derive(Default)]
pub struct ArchiveContents {
    /// The names of the cluster's nodes.
    pub nodes: Vec<String>,
    /// The archived topics.
    pub topics: Vec<TopicName>,
    /// The archived subscriptions.
    pub subscriptions: Vec<SubscriptionId>,
    /// The topics of this node's own cluster that have a partition without a complete replica.
    pub lost: BTreeSet<TopicName>,
    /// Whether there are schemas, functions, jobs or connectors.
    pub has_catalog: bool,
}

/// The position at which to continue a check.
#[derive(Clone, Copy, Serialize, ToSchema)]
#[schema(as = Next)]
pub struct ArchivePosition {
    /// Partition number.
    pub partition: u32,
    /// Offset in the partition.
    pub from: u64,
}

/// The result of one archive check.
#[derive(Default, Serialize, ToSchema)]
#[schema(as = Checked)]
pub struct VerifyOutcome {
    /// Number of objects read.
    pub objects: u64,
    /// Number of messages in the objects that were read.
    pub messages: u64,
    /// Number of bytes in the objects that were read.
    pub bytes: u64,
    /// The first few problems found.
    pub problems: Vec<String>,
    /// Position at which to continue, or `null` if the check has reached the end of the topic.
    pub next: Option<ArchivePosition>,
}

impl<'a> Archives<'a> {
    /// Lists the clusters that have an archive in this node's object store.
    pub async fn list(self, caller: &Caller) -> Result<Vec<ArchiveInfo>, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        let archive = self.client()?;
        let current = self.service.view();
        let mut archives = Vec::new();
        for cluster in archive.clusters().await.map_err(ServiceError::Unavailable)? {
            let is_own = current.cluster == Some(cluster);
            let contents = match archive.metadata(cluster).await {
                Ok(Some(backup)) => Ok(ArchiveContents::new(&backup, is_own.then_some(&*current))),
                Ok(None) => continue,
                Err(ArchiveReadError::Damaged(reason)) => Err(reason),
                // A bucket may also hold the archives of clusters with other root keys.
                Err(ArchiveReadError::MissingKey(reason)) => Err(reason),
                Err(error @ ArchiveReadError::Away(_)) => return Err(error.into()),
            };
            archives.push(ArchiveInfo { cluster, is_own, contents });
        }
        Ok(archives)
    }

    /// Makes this node's object store the one that the cluster archives to, even if it was emptied
    /// or replaced. Returns the id of the cluster.
    pub async fn adopt_object_store(self, caller: &Caller) -> Result<ClusterId, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let me = self.service.identity();
        let change = self.client()?.adopt((me.disk, me.boot)).await;
        if let Some(change) = change.map_err(ServiceError::Unavailable)? {
            self.service.change_metadata(change).await?;
        }
        self.service.view().cluster.ok_or_else(ServiceError::timed_out)
    }

    /// Reads and verifies the segments of an archived topic from `start`, for about [`CHECK_MAX`].
    pub async fn verify(
        self,
        caller: &Caller,
        cluster: ClusterId,
        topic: &TopicName,
        start: ArchivePosition,
    ) -> Result<VerifyOutcome, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let archive = self.client()?;
        let backup = read_backup(archive, cluster).await?;
        if start.from > NUMBER_MAX {
            let reason = format!("{} is above {NUMBER_MAX}", start.from);
            return Err(ServiceError::invalid("from", reason));
        }
        let mut outcome = VerifyOutcome::default();
        let started = Instant::now();
        let partitions = (0..).zip(&archived_topic(&backup, topic)?.partitions);
        for (partition, range) in partitions.filter(|(number, _)| *number >= start.partition) {
            let from = if partition == start.partition { start.from } else { 0 };
            let archived =
                outcome.record(archive.restore_point(&backup, range.partition).await)?.flatten();
            let segments = archived.into_iter().flat_map(|archived| archived.segments);
            for (home, segment) in segments.filter(|(_, segment)| segment.end.0 > from) {
                if outcome.objects > 0 && started.elapsed() >= CHECK_MAX {
                    outcome.next = Some(ArchivePosition { partition, from: segment.start.0 });
                    return Ok(outcome);
                }
                if let Some(read) = outcome.record(archive.check(home, segment).await)? {
                    outcome.messages += read.messages;
                    outcome.bytes += read.bytes;
                }
                outcome.objects += 1;
            }
        }
        Ok(outcome)
    }

    /// Returns the client of the object store, or a conflict if the node has none.
    pub fn client(self) -> Result<&'a ArchiveClient, ServiceError> {
        self.service.node().archive().ok_or_else(|| {
            let detail = "this node has no object store; start it with --storage-type s3 or folder";
            ServiceError::Conflict(detail.to_owned())
        })
    }

    /// Checks that topics can be compacted: in the cluster's object store, or else on the disks.
    pub fn check_compaction(self) -> Result<(), ServiceError> {
        let view = self.service.view();
        if view.store.is_some() || self.service.node().archive().is_some() {
            return self.client().map(drop);
        }
        Ok(())
    }
}

impl ArchiveContents {
    /// Summarizes a metadata backup. `current` is the live metadata if the backup belongs to this
    /// node's cluster, and is used to find topics with lost partitions.
    fn new(backup: &View, current: Option<&View>) -> Self {
        let lost = current
            .into_iter()
            .flat_map(|view| view.partitions.values().filter(|partition| view.is_lost(partition)));
        Self {
            nodes: backup.nodes.values().map(|node| node.name.clone()).collect(),
            topics: backup.topics.keys().filter(|name| !name.is_internal()).cloned().collect(),
            subscriptions: backup.subscriptions.keys().cloned().collect(),
            lost: lost.map(|partition| partition.topic.clone()).collect(),
            has_catalog: !CatalogCounts::of(backup).is_empty(),
        }
    }
}

impl VerifyOutcome {
    /// Records a corruption error as a problem and returns `Ok(None)`, so that verification
    /// continues. Returns any other read result to the caller.
    fn record<T>(
        &mut self,
        read: Result<T, ArchiveReadError>,
    ) -> Result<Option<T>, ArchiveReadError> {
        match read {
            Ok(read) => Ok(Some(read)),
            Err(ArchiveReadError::Damaged(reason)) => {
                if self.problems.len() < PROBLEMS_MAX {
                    self.problems.push(reason);
                }
                Ok(None)
            }
            Err(error @ (ArchiveReadError::Away(_) | ArchiveReadError::MissingKey(_))) => {
                Err(error)
            }
        }
    }
}

/// Reads the latest metadata backup of a cluster.
pub async fn read_backup(archive: &ArchiveClient, id: ClusterId) -> Result<View, ServiceError> {
    archive.metadata(id).await?.ok_or_else(|| {
        let detail = format!(
            "the object store has no archive of cluster {id}; GET /store/archives lists the \
             archives"
        );
        ServiceError::NotFound(detail)
    })
}

/// Finds a topic in a metadata backup.
pub(crate) fn archived_topic<'a>(
    backup: &'a View,
    name: &TopicName,
) -> Result<&'a Topic, ServiceError> {
    let not_found =
        || ServiceError::NotFound(format!("the archived cluster has no topic '{name}'"));
    if name.is_internal() {
        return Err(not_found());
    }
    backup.topics.get(name).map(|topic| &**topic).ok_or_else(not_found)
}
