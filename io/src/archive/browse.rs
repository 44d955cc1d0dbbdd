//! Read-only access to the archives of this and other clusters, for restore and verification.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::broker::log::Record;
use sprawl_core::broker::log::Segment;
use sprawl_core::broker::replication::RestorePoint;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{
    RestoreAborts, RestoreCut, RestoredSubscription, RestoredTopic, SettingKey, SettingScope,
    SettingValue, View, WriteMode, former_name_setting,
};
use sprawl_core::cluster::remote::{Origin, RemotePartition};
use sprawl_core::cluster::topic::{Topic, TopicConfig};
use sprawl_core::ids::{ClusterId, PartitionId, TopicName};
use sprawl_core::zoo::is_planted;

use super::{
    ArchiveClient, ArchiveReadError, LOOKUP_CONCURRENCY, STATE_BYTES_MAX, SegmentLocation,
    metadata_backup,
};

/// Maximum size of a metadata backup that is downloaded.
const METADATA_BYTES_MAX: u64 = 1 << 30;
/// The prefix of the topic settings that belong to mirrors.
const MIRROR_SETTINGS: &str = "mirror.";

/// A topic as found in a cluster's archive.
#[derive(Clone, Debug)]
pub struct ArchivedTopic {
    name: TopicName,
    /// The topic's configuration.
    pub config: TopicConfig,
    /// The highest partition ID of the source cluster.
    last_partition: PartitionId,
    /// The settings of the topic and of its subscriptions.
    settings: Vec<(SettingKey, SettingValue)>,
    /// The topic's subscriptions.
    pub subscribers: Vec<RestoredSubscription>,
    /// The restore point of each partition, by partition number. `None` if it archived nothing.
    pub left: Vec<Option<RestorePoint>>,
    /// The messages to abort, because the archive has only a part of their transactions.
    pub aborts: RestoreAborts,
}

impl ArchivedTopic {
    /// Describes a topic of the cluster whose metadata is `view`.
    #[must_use]
    pub fn of(view: &View, topic: &Topic, left: Vec<Option<RestorePoint>>) -> Self {
        let ids = view
            .subscriptions
            .by_topic()
            .get(&topic.name)
            .map_or_else(Vec::new, |ids| ids.to_vec());
        let entry = ids.iter().filter_map(|id| view.subscriptions.get(id));
        let subscribers = entry.map(|entry| {
            let id = entry.id.clone();
            let topics = entry.topics.clone();
            let delivery = view.migrated_delivery(entry);
            RestoredSubscription { id, topics, from: entry.from, delivery }
        });
        let name = topic.name.clone();
        let config = view.migrated_config(&name, &topic.config);
        let last_partition = view.partitions.last_id();
        let mut settings = view.settings_to_restore(&name);
        let subscribers = subscribers.collect();
        // Mirrors are not restored, so every topic comes back writable.
        let (write_mode, _) = WriteMode::Writable.to_update(&name);
        settings.retain(|(key, _)| {
            *key != write_mode && !key.name.as_str().starts_with(MIRROR_SETTINGS)
        });
        // A partition that has not archived since its own restore still needs those aborts.
        let mut aborts = view.settings.restore_aborts(&name);
        aborts
            .partitions
            .retain(|(home, _)| left.iter().flatten().any(|point| point.origin.home == *home));
        Self { name, config, last_partition, settings, subscribers, left, aborts }
    }

    /// Gives the topic another name. Its subscriptions name the old one, and are left out.
    pub fn rename(&mut self, name: TopicName) {
        if name != self.name {
            self.settings.retain(|(key, _)| matches!(key.scope, SettingScope::Topic(_)));
            for (key, _) in &mut self.settings {
                key.scope = SettingScope::Topic(name.clone());
            }
            let former = former_name_setting(&name, &self.name);
            if !self.settings.contains(&former) {
                self.settings.push(former);
            }
            self.name = name;
            self.subscribers = Vec::new();
        }
    }

    /// Returns the encoded size of the subscriptions and settings that a restore carries.
    #[must_use]
    pub fn subscribers_bytes(&self) -> usize {
        sprawl_core::wire::length(&(&self.subscribers, &self.settings))
    }

    /// Leaves out the messages after a cut.
    pub fn cut(&mut self, cut: &RestoreCut) {
        for point in self.left.iter_mut().flatten() {
            if let Some(end) = cut.end_of(point.origin.home) {
                point.cut(end, cut.until);
            }
        }
        let (key, value) = cut.to_setting(&self.name);
        self.settings.retain(|(other, _)| *other != key);
        self.settings.push((key, value));
    }

    /// Builds the request that restores this topic.
    #[must_use]
    pub fn request(&self) -> ControlRequest {
        self.request_from(self.left.iter().map(|left| Some(left.as_ref()?.origin)).collect())
    }

    /// Builds the request that restores this topic, with the origin of each partition.
    #[must_use]
    pub fn request_from(&self, origins: Vec<Option<Origin>>) -> ControlRequest {
        let topic = RestoredTopic {
            name: self.name.clone(),
            config: self.config.clone(),
            origins,
            beyond: self.last_partition,
            subscribers: self.subscribers.clone(),
        };
        let mut settings = self.settings.clone();
        settings.extend(self.aborts.to_setting(&self.name));
        ControlRequest::RestoreTopic(topic, settings)
    }
}

/// Statistics of a verified segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VerifiedSegment {
    /// Number of messages in the segment.
    pub messages: u64,
    /// Size of the object in bytes.
    pub bytes: u64,
}

impl ArchiveClient {
    /// Lists the clusters that have objects in the store.
    ///
    /// # Errors
    ///
    /// Fails if the object store is unavailable.
    pub async fn clusters(&self) -> Result<BTreeSet<ClusterId>, String> {
        let found = self.list_folders("").await;
        let found = found.map_err(|error| format!("object store request failed: {error}"))?;
        Ok(found.iter().filter_map(|name| super::s3_layout::cluster_of_folder(name)).collect())
    }

    /// Returns a cluster's newest valid metadata backup, or `None` if it has no backup.
    ///
    /// # Errors
    ///
    /// Fails if the object store is unavailable, or if all backups are corrupt.
    pub async fn metadata(&self, cluster: ClusterId) -> Result<Option<View>, ArchiveReadError> {
        let prefix = metadata_backup::prefix(cluster);
        let backups = |names: Vec<String>| names.into_iter().rev().map(|name| (name, ())).collect();
        let description = format!("the metadata backup of cluster {cluster}");
        let read = |(), bytes: &[u8]| View::restore(bytes);
        self.newest_valid(&prefix, backups, METADATA_BYTES_MAX, &description, read).await
    }

    /// Finds the archive of `topic` in the cluster whose metadata is `view`.
    ///
    /// # Errors
    ///
    /// Fails if the object store is unavailable or an object is corrupt.
    pub async fn archived_topic(
        &self,
        view: &View,
        topic: &Topic,
    ) -> Result<ArchivedTopic, ArchiveReadError> {
        let all = topic.partitions.iter().map(|range| range.partition);
        let found = stream::iter(all.collect::<Vec<_>>());
        let found = found.map(|partition| self.restore_point(view, partition));
        let left = found.buffered(LOOKUP_CONCURRENCY).try_collect().await?;
        let mut found = ArchivedTopic::of(view, topic, left);
        // A partition that has not archived since its own restore still starts from that cut.
        view.settings.restore_cut(&topic.name).iter().for_each(|cut| found.cut(cut));
        Ok(found)
    }

    /// Returns the restore point of a partition of the cluster whose metadata is `view`, or `None`
    /// if it archived nothing.
    ///
    /// # Errors
    ///
    /// Fails if the object store is unavailable or an object is corrupt.
    pub async fn restore_point(
        &self,
        view: &View,
        partition: PartitionId,
    ) -> Result<Option<RestorePoint>, ArchiveReadError> {
        let no_cluster =
            || ArchiveReadError::Damaged("the metadata backup has no cluster ID".to_owned());
        let cluster = view.cluster.ok_or_else(no_cluster)?;
        let origin = view.partitions.get(&partition).and_then(|entry| entry.origin);
        self.find_restore_point(RemotePartition { cluster, partition }, origin).await
    }

    /// Returns a partition's newest valid archived state. If it archived nothing, falls back to the
    /// partition that it was restored from. Returns `None` if neither has a state.
    ///
    /// # Errors
    ///
    /// Fails if the object store is unavailable, or if all states are corrupt.
    pub async fn find_restore_point(
        &self,
        home: RemotePartition,
        origin: Option<Origin>,
    ) -> Result<Option<RestorePoint>, ArchiveReadError> {
        let origin = origin.filter(|origin| !origin.is_in_backup());
        for home in [Some(home), origin.map(|origin| origin.home)].into_iter().flatten() {
            let found = self.newest_state(home, RestorePoint::read).await?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Returns a partition's newest archived state that `read` accepts, or `None` if it has none.
    pub(super) async fn newest_state<T>(
        &self,
        home: RemotePartition,
        read: impl Fn(Origin, &[u8]) -> Result<T, String>,
    ) -> Result<Option<T>, ArchiveReadError> {
        let origins = |mut names: Vec<String>| {
            if is_planted("oldest-state-restored") {
                names.reverse();
            }
            let origins = names.iter().rev().filter_map(|name| Origin::named(home, name));
            origins.map(|origin| (origin.name(), origin)).collect()
        };
        let description = "the partition's archived state; without it the partition starts empty";
        self.newest_valid(&Origin::prefix(home), origins, STATE_BYTES_MAX, description, read).await
    }

    /// Checks that a segment exists and that its index is intact.
    ///
    /// # Errors
    ///
    /// Fails if the object store is unavailable, or the segment is missing or corrupt.
    pub async fn find(
        &self,
        home: RemotePartition,
        segment: Segment,
    ) -> Result<(), ArchiveReadError> {
        let location = SegmentLocation { home, segment };
        self.read_index(&location.name(), &location).await.map(drop)
    }

    /// Reads and verifies a whole segment.
    ///
    /// # Errors
    ///
    /// Fails if the object store is unavailable, or the segment is missing or corrupt.
    pub async fn check(
        &self,
        home: RemotePartition,
        segment: Segment,
    ) -> Result<VerifiedSegment, ArchiveReadError> {
        let mut reader = self.reader(home, &[segment]);
        let mut messages = 0;
        while let Some(records) = reader.next().await? {
            messages += records.iter().map(Record::count).sum::<u64>();
        }
        let expected = segment.messages;
        match messages == expected {
            true => Ok(VerifiedSegment { messages, bytes: segment.object_bytes }),
            false => {
                let name = SegmentLocation { home, segment }.name();
                let message =
                    format!("the object {name} has {messages} messages, expected {expected}");
                Err(ArchiveReadError::Damaged(message))
            }
        }
    }
}
