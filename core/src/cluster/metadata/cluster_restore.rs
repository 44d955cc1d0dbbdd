//! Replaces the metadata of an empty cluster with that of a backup (rule BK5).
//!
//! The rows of tasks hold partition ids and change indexes. The restored cluster therefore keeps
//! those, and numbers its further changes above the backup's.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::catalog::revision_key;
use super::{SettingKey, SettingScope, SettingUpdate, SettingValue, Settings, Topic, View};
use crate::cluster::remote::Origin;
use crate::cluster::subscription::Subscription;
use crate::ids::{ChangeIndex, PartitionId, TopicName};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::time::WallTime;

/// The amount by which change indexes exceed those of the Raft log.
static INDEX_BASE: LazyLock<SettingKey> = LazyLock::new(|| key("metadata.index-base"));
/// The cluster and the metadata version of the backup that was restored.
static RESTORED: LazyLock<SettingKey> = LazyLock::new(|| key("metadata.restored"));

/// The prefixes of the cluster settings that describe this cluster's nodes and history, or its
/// access policy, which is restored record by record.
const OWN_SETTINGS: [&str; 7] =
    ["access.", "backup.", "balance.", "catalog.", "kafka.listener", "metadata.", "placement."];
const SCHEDULES: &str = "backup.schedule.";
/// The topics that a cluster creates by itself, besides the internal ones.
const OWN_TOPICS: [&str; 2] = ["_audit", "_events"];

/// The restore of a whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterRestore {
    /// The snapshot of the backup's metadata.
    snapshot: Bytes,
    /// The value of [`RESTORED`] afterwards.
    mark: String,
    /// Overrides the retention of the topics of clients; `Some(None)` is forever.
    #[serde(with = "crate::wire::tagged::compact")]
    retention: Option<Option<Duration>>,
    /// Writes that follow the restore, in the same change.
    pub(super) updates: Vec<SettingUpdate>,
    at: WallTime,
}

impl ClusterRestore {
    /// Plans the restore of a backup's metadata at the cluster time `at`.
    #[must_use]
    pub fn new(
        source: &View,
        retention: Option<Option<Duration>>,
        updates: Vec<SettingUpdate>,
        at: WallTime,
    ) -> Self {
        Self { snapshot: source.snapshot().into(), mark: mark_of(source), retention, updates, at }
    }

    pub(in crate::cluster) fn is_applied_in(&self, view: &View) -> bool {
        view.settings.restored_mark() == Some(self.mark.as_str())
    }

    pub(super) fn apply_to(&self, view: &mut View) {
        let is_possible = view.restore_obstacle().is_none() && !view.nodes.is_empty();
        let source = View::restore(&self.snapshot).ok();
        let Some(mut source) = source.filter(|it| is_possible && it.level <= view.level) else {
            return;
        };
        if view.level >= SAFE_DEFAULTS_LEVEL {
            source.migrate_defaults();
        }
        let skipped = source.version.next().0.saturating_sub(view.version.0);
        let base = SettingValue::Number(view.settings.index_base() + skipped);
        view.version = ChangeIndex(view.version.0 + skipped);
        view.settings.put(INDEX_BASE.clone(), Some(base));
        view.settings.put(RESTORED.clone(), Some(SettingValue::Text(self.mark.clone())));
        view.settings.put(revision_key(), Some(SettingValue::Number(view.version.0)));
        self.replace_all_topics(view, &source);
        for subscription in source.subscriptions.values() {
            // The time without a cluster must not expire it.
            let used = self.at;
            view.insert_subscription(Subscription { used, ..Subscription::clone(subscription) });
        }
        // The restored topics have inherited from the defaults of the backup.
        let own_defaults: Vec<_> =
            view.settings.keys().filter(|it| is_default(it)).cloned().collect();
        for key in own_defaults {
            view.settings.put(key, None);
        }
        for (key, value) in source.settings.iter() {
            let is_schedule = key.name.as_str().starts_with(SCHEDULES);
            if !is_own_setting(key) || is_schedule && !view.settings.contains_key(key) {
                view.settings.put(key.clone(), Some(SettingValue::clone(value)));
            }
        }
        for topic in source.topics.keys() {
            view.record_restore_time(topic, self.at);
        }
        for (key, value) in &self.updates {
            if view.has_scope(&key.scope) {
                view.settings.put(key.clone(), value.clone());
            }
        }
    }

    /// Replaces the cluster's own topics with those of `source`, which await their data.
    fn replace_all_topics(&self, view: &mut View, source: &View) {
        let replaced = view.partitions.clone();
        replaced.values().for_each(|one| view.delete_topic(&one.topic, one.id));
        let last_partition = view.partitions.last_id.max(source.partitions.last_id);
        for topic in source.topics.values() {
            let mut topic = Topic::clone(topic);
            if let Some(retention) = self.retention
                && !topic.name.is_internal()
            {
                topic.config.retention = retention;
            }
            topic.config = view.with_system_replication(&topic.name, &topic.config);
            let config = Arc::new(topic.config.clone());
            for old in topic.partitions.iter().map(|range| &source.partitions[&range.partition]) {
                view.partitions.last_id = PartitionId(old.id.0 - 1);
                let id = view.create_partition(&topic.name, old.number, &config);
                // The epoch tells a replica of a replaced partition from one of this one.
                let epoch = replaced.get(&id).map_or(old.epoch, |it| it.epoch.max(old.epoch));
                view.set_origin(id, Origin::in_backup(id, epoch, source.version));
                let new = view.partitions.get_mut(&id).expect("the partition was just created");
                new.created = old.created;
            }
            view.topics.insert(topic.name.clone(), Arc::new(topic));
        }
        view.partitions.last_id = last_partition;
    }
}

impl View {
    /// Returns the index of the change in an entry of the Raft log.
    #[must_use]
    pub fn change_index(&self, log_index: u64) -> ChangeIndex {
        ChangeIndex(log_index + self.settings.index_base())
    }

    /// Returns the index in the Raft log of the last applied change.
    #[must_use]
    pub fn log_index(&self) -> u64 {
        self.version.0 - self.settings.index_base()
    }

    /// Returns whether this cluster was restored from the backup with the metadata `source`.
    #[must_use]
    pub fn is_restored_from(&self, source: &Self) -> bool {
        self.settings.restored_mark() == Some(mark_of(source).as_str())
    }

    /// Describes something of a client that the restore of a whole cluster would destroy.
    #[must_use]
    pub fn restore_obstacle(&self) -> Option<String> {
        let topic = self.topics.keys().find(|name| !is_own_topic(name));
        let setting = self.settings.keys().find(|key| is_of_clients(key) && !is_default(key));
        (topic.map(|name| format!("the topic '{name}'")))
            .or(self.subscriptions.keys().next().map(|id| format!("the subscription '{id}'")))
            .or(setting.map(|key| format!("the setting '{}'", key.name)))
    }

    /// Returns whether clients have created or changed anything since the view `earlier`.
    /// Deletions do not count.
    #[must_use]
    pub fn has_additions_since(&self, earlier: &Self) -> bool {
        let is_new_topic = |one: &Arc<Topic>| {
            let old = earlier.topics.get(&one.name);
            old.is_none_or(|old| (&old.config, &old.partitions) != (&one.config, &one.partitions))
        };
        let is_new_subscription = |one: &Arc<Subscription>| {
            let old = earlier.subscriptions.get(&one.id);
            old.is_none_or(|old| (&old.topics, &old.delivery) != (&one.topics, &one.delivery))
        };
        let mut settings = self.settings.iter().filter(|(key, _)| is_of_clients(key));
        self.topics.values().filter(|one| !is_own_topic(&one.name)).any(is_new_topic)
            || self.subscriptions.values().any(is_new_subscription)
            || settings.any(|(key, value)| earlier.settings.get(key) != Some(value))
    }
}

impl Settings {
    fn index_base(&self) -> u64 {
        let value = self.get(&*INDEX_BASE).map(|value| &**value);
        if let Some(SettingValue::Number(base)) = value { *base } else { 0 }
    }

    fn restored_mark(&self) -> Option<&str> {
        let value = &**self.get(&*RESTORED)?;
        if let SettingValue::Text(mark) = value { Some(mark) } else { None }
    }
}

fn mark_of(source: &View) -> String {
    let cluster = source.cluster.map(|id| id.to_string()).unwrap_or_default();
    format!("{cluster}/{}", source.version)
}

/// Returns whether every cluster writes a topic of this name by itself.
#[must_use]
pub fn is_own_topic(name: &TopicName) -> bool {
    name.is_of_coordinator() || OWN_TOPICS.contains(&name.as_str())
}

fn is_own_setting(key: &SettingKey) -> bool {
    key.scope == SettingScope::Cluster
        && OWN_SETTINGS.iter().any(|prefix| key.name.as_str().starts_with(prefix))
}

fn is_default(key: &SettingKey) -> bool {
    key.scope == SettingScope::Cluster && key.name.as_str().starts_with("defaults.")
}

fn is_of_clients(key: &SettingKey) -> bool {
    !is_own_setting(key) && !matches!(&key.scope, SettingScope::Topic(name) if is_own_topic(name))
}

fn key(name: &str) -> SettingKey {
    SettingKey { scope: SettingScope::Cluster, name: name.parse().expect("a valid setting name") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::metadata::{Change, FEATURE_LEVEL, single_node_view};
    use crate::cluster::topic::TopicConfig;

    /// Returns a cluster whose topics are created from the entry `first` of its log on.
    fn cluster(first: u64, topics: &[&str]) -> View {
        let mut view = single_node_view();
        view.apply(view.version.next(), &Change::Raise { level: FEATURE_LEVEL });
        for (index, name) in (first..).zip(topics) {
            let name = name.parse().expect("a name");
            view.apply(ChangeIndex(index), &Change::create_topic(name, TopicConfig::default()));
        }
        view
    }

    fn restore(view: &mut View, source: &View) {
        let restore = ClusterRestore::new(source, Some(None), Vec::new(), WallTime(9));
        view.apply(view.change_index(20), &Change::RestoreCluster(Box::new(restore)));
    }

    #[test]
    fn restored_cluster_keeps_ids_and_continues_above_the_backup() {
        let source = cluster(500, &["orders", "payments"]);
        let mut view = cluster(10, &["_audit"]);
        restore(&mut view, &source);
        assert!(view.is_restored_from(&source));
        let identity = |it: &View| {
            Vec::from_iter(it.partitions.values().map(|p| (p.id, p.topic.clone(), p.created)))
        };
        assert_eq!(identity(&view), identity(&source));
        assert!(view.partitions.values().all(|one| one.origin.is_some_and(|it| it.is_in_backup())));
        assert!(view.topics.values().all(|topic| topic.config.retention.is_none()));
        assert!(
            view.topics.keys().all(|topic| view.settings.restore_time(topic) == Some(WallTime(9)))
        );
        let view = View::restore(&view.snapshot()).expect("the view is consistent");
        assert_eq!((view.log_index(), view.change_index(21)), (20, ChangeIndex(503)));
    }

    #[test]
    fn cluster_with_a_topic_of_a_client_is_left_alone() {
        let source = cluster(500, &["orders"]);
        let mut view = cluster(10, &["mine"]);
        restore(&mut view, &source);
        assert!(!view.is_restored_from(&source));
        assert_eq!(view.restore_obstacle().as_deref(), Some("the topic 'mine'"));
        assert_eq!(view.version, ChangeIndex(20));
    }
}
