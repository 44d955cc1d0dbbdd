//! Read-only access to the archives of this and other clusters, for restore and verification.

use std::collections::BTreeSet;
use std::fmt::Display;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::broker::log::Segment;
use sprawl_core::broker::replication::Inheritance;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{RestoredTopic, Subscriber, View};
use sprawl_core::cluster::origin::{Home, Origin};
use sprawl_core::cluster::topic::{Topic, TopicConfig};
use sprawl_core::ids::{ClusterId, PartitionId, TopicName};
use sprawl_core::zoo::{Bug, planted};

use super::{AT_ONCE, Archivist, Place, STATE_BYTES_MAX, Unread, catalogue};

/// Maximum size of a metadata backup that is downloaded.
const METADATA_BYTES_MAX: u64 = 1 << 30;

/// A topic as found in a cluster's archive.
#[derive(Clone, Debug)]
pub struct Legacy {
    name: TopicName,
    /// The topic's configuration.
    pub config: TopicConfig,
    /// The highest partition ID of the source cluster.
    beyond: PartitionId,
    /// The topic's subscriptions.
    pub subscribers: Vec<Subscriber>,
    /// The restore point of each partition, by partition number. `None` if it archived nothing.
    pub left: Vec<Option<Inheritance>>,
}

impl Legacy {
    /// Builds the request that restores this topic.
    #[must_use]
    pub fn request(&self) -> ControlRequest {
        ControlRequest::RestoreTopic(RestoredTopic {
            name: self.name.clone(),
            config: self.config.clone(),
            origins: self.left.iter().map(|left| Some(left.as_ref()?.origin)).collect(),
            beyond: self.beyond,
            subscribers: self.subscribers.clone(),
        })
    }
}

/// Statistics of a verified segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    /// Number of messages in the segment.
    pub messages: u64,
    /// Size of the object in bytes.
    pub bytes: u64,
}

impl Archivist {
    /// Lists the clusters that have objects in the store.
    ///
    /// # Errors
    ///
    /// Fails if the object store is unavailable.
    pub async fn clusters(&self) -> Result<BTreeSet<ClusterId>, String> {
        let found = self.folders("").await;
        let found = found.map_err(|error| format!("object store request failed: {error}"))?;
        Ok(found.iter().filter_map(|owner| owner.parse().ok()).collect())
    }

    /// Returns a cluster's newest valid metadata backup, or `None` if it has no backup.
    ///
    /// # Errors
    ///
    /// Fails if the object store is unavailable, or if all backups are corrupt.
    pub async fn metadata(&self, cluster: ClusterId) -> Result<Option<View>, Unread> {
        let names = self.listed(&catalogue::prefix(cluster)).await?;
        let names = names.into_iter().rev().map(|name| (name, ()));
        let what = format!("the metadata backup of cluster {cluster}");
        self.newest(names, METADATA_BYTES_MAX, &what, |(), bytes| View::restore(bytes)).await
    }

    /// Finds the archive of `topic` in the cluster whose metadata is `view`.
    ///
    /// # Errors
    ///
    /// Fails if the object store is unavailable or an object is corrupt.
    pub async fn legacy(&self, view: &View, topic: &Topic) -> Result<Legacy, Unread> {
        let all = topic.partitions.iter().map(|range| range.partition);
        let found = stream::iter(all.collect::<Vec<_>>());
        let found = found.map(|partition| self.left(view, partition));
        let left = found.buffered(AT_ONCE).try_collect().await?;
        let ids = view.subscribers.get(&topic.name).map_or_else(Vec::new, |ids| ids.to_vec());
        let held = ids.iter().filter_map(|id| view.subscriptions.get(id));
        let subscribers = held.map(|held| {
            let (id, topics) = (held.id.clone(), held.topics.clone());
            Subscriber { id, topics, from: held.from, delivery: held.delivery.clone() }
        });
        let (name, config, beyond) =
            (topic.name.clone(), topic.config.clone(), view.last_partition());
        Ok(Legacy { name, config, beyond, subscribers: subscribers.collect(), left })
    }

    /// Returns the restore point of a partition of the cluster whose metadata is `view`, or `None`
    /// if it archived nothing.
    ///
    /// # Errors
    ///
    /// Fails if the object store is unavailable or an object is corrupt.
    pub async fn left(
        &self,
        view: &View,
        partition: PartitionId,
    ) -> Result<Option<Inheritance>, Unread> {
        let no_cluster = || Unread::Damaged("the metadata backup has no cluster ID".to_owned());
        let cluster = view.cluster.ok_or_else(no_cluster)?;
        let origin = view.partitions.get(&partition).and_then(|held| held.origin);
        self.inheritance(Home { cluster, partition }, origin).await
    }

    /// Returns a partition's newest valid archived state. If it archived nothing, falls back to the
    /// partition that it was restored from. Returns `None` if neither has a state.
    ///
    /// # Errors
    ///
    /// Fails if the object store is unavailable, or if all states are corrupt.
    pub async fn inheritance(
        &self,
        home: Home,
        origin: Option<Origin>,
    ) -> Result<Option<Inheritance>, Unread> {
        for home in [Some(home), origin.map(|origin| origin.home)].into_iter().flatten() {
            let mut names = self.listed(&Origin::prefix(home)).await?;
            if planted(Bug::OldestStateRestored) {
                names.reverse();
            }
            let origins = names.iter().rev().filter_map(|name| Origin::named(home, name));
            let origins = origins.map(|origin| (origin.name(), origin));
            let what = "the partition's archived state; without it the partition starts empty";
            let found = self.newest(origins, STATE_BYTES_MAX, what, Inheritance::read).await?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    async fn listed(&self, prefix: &str) -> Result<Vec<String>, Unread> {
        let names = self.all(prefix).await;
        names.map_err(|error| Unread::Away(format!("object store request failed: {error}")))
    }

    /// Returns the first of `objects` that decodes, or `None` if there are none. If all are
    /// corrupt, the error names and describes the first.
    async fn newest<K, T, E: Display>(
        &self,
        objects: impl Iterator<Item = (String, K)>,
        bytes_max: u64,
        what: &str,
        read: impl Fn(K, &[u8]) -> Result<T, E>,
    ) -> Result<Option<T>, Unread> {
        let mut damage = None;
        for (name, key) in objects {
            let failed = |error| Unread::Away(format!("failed to read the object {name}: {error}"));
            let bytes = self.whole(&name, bytes_max).await.map_err(failed)?;
            match read(key, &bytes) {
                Ok(found) => return Ok(Some(found)),
                Err(error) => {
                    tracing::warn!(name, %error, "skipping corrupt object");
                    let why = || format!("the object {name} ({what}) is corrupt: {error}");
                    damage.get_or_insert_with(why);
                }
            }
        }
        damage.map_or(Ok(None), |damage| Err(Unread::Damaged(damage)))
    }

    /// Checks that a segment exists and that its index is intact.
    ///
    /// # Errors
    ///
    /// Fails if the object store is unavailable, or the segment is missing or corrupt.
    pub async fn find(&self, home: Home, segment: Segment) -> Result<(), Unread> {
        let place = Place { home, segment };
        self.read_index(&place.name(), &place).await.map(drop)
    }

    /// Reads and verifies a whole segment.
    ///
    /// # Errors
    ///
    /// Fails if the object store is unavailable, or the segment is missing or corrupt.
    pub async fn check(&self, home: Home, segment: Segment) -> Result<Checked, Unread> {
        let (mut reader, mut messages) = (self.reader(home, &[segment]), 0);
        while let Some(records) = reader.next().await? {
            messages += records.iter().filter(|one| one.header().is_message).count() as u64;
        }
        let expected = segment.messages;
        match messages == expected {
            true => Ok(Checked { messages, bytes: segment.object_bytes }),
            false => {
                let name = Place { home, segment }.name();
                let why = format!("the object {name} has {messages} messages, expected {expected}");
                Err(Unread::Damaged(why))
            }
        }
    }
}
