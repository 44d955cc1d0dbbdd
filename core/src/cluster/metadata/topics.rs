//! Topic metadata: creating, restoring, configuring and deleting topics and their partitions.

use std::sync::Arc;

use super::subscriptions::started_key;
use super::{
    Change, IsrMember, Partition, Requester, RestoredSubscription, RestoredTopic, SettingKey,
    SettingScope, SettingValue, View,
};
use crate::cluster::layout::even_start;
use crate::cluster::placement::Candidates;
use crate::cluster::remote::Origin;
use crate::cluster::topic::{
    ConfigPatch, Durability, KeyRange, PARTITIONS_MAX, Topic, TopicConfig,
};
use crate::ids::{Epoch, PartitionId, TopicName};
use crate::level::SETTINGS_LEVEL;
use crate::time::WallTime;

impl View {
    /// Returns whether a partition is compacted by key in its own log, instead of in an object
    /// store (rule K1).
    #[must_use]
    pub fn compacts_locally(&self, partition: &Partition) -> bool {
        let has_no_store = partition.config.compaction && self.store.is_none();
        has_no_store || partition.topic.is_internal()
    }

    pub(super) fn create_topic(&mut self, name: &TopicName, config: &TopicConfig) {
        if self.topics.contains_key(name) {
            return;
        }
        let count = config.partitions.clamp(1, PARTITIONS_MAX);
        if self.nodes.is_empty() {
            return;
        }
        let config = self.with_system_replication(name, config);
        let shared = Arc::new(config.clone());
        let mut make = |number| {
            let slot = even_start(number, count);
            KeyRange { slot, partition: self.create_partition(name, number, &shared) }
        };
        let partitions = (0..count).map(&mut make).collect();
        let topic = Topic { name: name.clone(), config, partitions };
        self.topics.insert(name.clone(), Arc::new(topic));
        self.subscriptions.match_topic(name);
    }

    /// Creates a partition, preferring live nodes with free disk space for its replicas.
    pub(super) fn create_partition(
        &mut self,
        topic: &TopicName,
        number: u32,
        config: &Arc<TopicConfig>,
    ) -> PartitionId {
        let wanted = self.replicas_wanted(config);
        let min_in_sync = self.min_in_sync_wanted(config);
        let key = crate::cluster::topic::key(topic, number).slot();
        let sets = self.settings.copysets().of(self.copyset_kind(topic, config));
        let mut replicas = Candidates::of(self).choose_in(sets, key, &[], wanted);
        let missing = wanted.saturating_sub(replicas.len());
        if missing > 0 {
            // Fall back on nodes that are down or full. They catch up when they return or have
            // space.
            let mut fallback = Candidates::which(self, |node| {
                node.leaving.is_none() && (node.down.is_some() || node.is_full)
            });
            replicas.extend(fallback.choose_beside(key, &replicas, missing));
        }
        let live = replicas.iter().filter(|disk| self.nodes.is_up(**disk)).count();
        let leader = self.first_leader(&replicas);
        self.partitions.last_id = self.partitions.last_id.next();
        let partition = Partition {
            id: self.partitions.last_id,
            topic: topic.clone(),
            config: config.clone(),
            number,
            created: self.version,
            epoch: Epoch(1),
            version: 1,
            leader,
            in_sync: replicas.iter().copied().map(IsrMember::whole).collect(),
            min_in_sync: min_in_sync.min(replicas.len() as u32),
            // If enough members are live, the controller removes the others from the ISR shortly.
            frozen: live < min_in_sync as usize,
            replicas,
            early: config.durability != Durability::Fsync,
            trusted: 0,
            origin: None,
        };
        self.partitions.insert(partition);
        self.partitions.last_id
    }

    /// Makes a new partition start from a checkpoint in the object store. The leader fetches the
    /// checkpoint, and the other replicas join the ISR once they have its state.
    pub(super) fn set_origin(&mut self, id: PartitionId, origin: Origin) {
        let mut next = Partition::clone(&self.partitions[&id]);
        next.origin = Some(origin);
        next.epoch = origin.epoch.next();
        next.in_sync = vec![IsrMember::whole(next.leader)];
        next.min_in_sync = 1;
        next.frozen = !self.nodes.is_up(next.leader);
        self.partitions.insert(next);
    }

    /// Creates a topic whose partitions start from another cluster's archive.
    pub(super) fn restore_topic(&mut self, topic: &RestoredTopic, at: WallTime) {
        let RestoredTopic { name, config, origins, beyond, subscribers } = topic;
        if self.topics.contains_key(name) {
            return;
        }
        for RestoredSubscription { id, topics, from, delivery } in subscribers {
            if !self.subscriptions.contains_key(id) {
                self.subscribe_only(id, topics, *from, delivery, at);
            }
        }
        self.partitions.last_id = self.partitions.last_id.max(*beyond);
        self.create_topic(name, config);
        let ranges = self.topics.get(name).map(|topic| topic.partitions.clone());
        for (range, origin) in ranges.into_iter().flatten().zip(origins) {
            if let Some(origin) = origin {
                self.set_origin(range.partition, *origin);
            }
        }
        self.record_restore_time(name, at);
    }

    /// Returns the settings that a restore of this topic carries: its own, and those of its
    /// subscriptions.
    #[must_use]
    pub fn settings_to_restore(&self, name: &TopicName) -> Vec<(SettingKey, SettingValue)> {
        let ids = self.subscriptions.by_topic().get(name).into_iter().flat_map(|ids| ids.iter());
        // A restored subscription starts anew (rule S1).
        let of_subscriptions = ids.flat_map(|id| {
            let started = started_key(id);
            self.settings.of_scope(started.scope.clone()).filter(move |(key, _)| **key != started)
        });
        let own = self.settings.of_scope(SettingScope::Topic(name.clone()));
        let own = own.filter(|(key, _)| !super::restored::is_of_one_restore(key));
        let all =
            own.filter(|(key, _)| !super::unclean::is_of_partition(key)).chain(of_subscriptions);
        let stored = all.map(|(key, value)| (key.clone(), SettingValue::clone(value)));
        stored.chain(self.missing_marks(name)).collect()
    }

    /// Restores a topic, with the settings of the topic and of the subscriptions that this creates.
    pub(super) fn restore_topic_with_settings(
        &mut self,
        topic: &RestoredTopic,
        settings: &[(SettingKey, SettingValue)],
        at: WallTime,
    ) {
        let ownerless = settings.iter().filter(|(key, _)| !self.has_scope(&key.scope));
        let ownerless: Vec<_> = ownerless.collect();
        if self.topics.contains_key(&topic.name) {
            return;
        }
        self.restore_topic(topic, at);
        for (key, value) in ownerless {
            if self.has_scope(&key.scope) {
                self.settings.put(key.clone(), Some(value.clone()));
            }
        }
        self.adopt_layout(&topic.name);
    }

    /// Returns the resulting `(min_in_sync, replication)` if a patch would leave `min_in_sync`
    /// above `replication`. A patch that sets neither is never a conflict, because older versions
    /// stored such configurations.
    #[must_use]
    pub fn min_in_sync_conflict(
        &self,
        name: &TopicName,
        patch: &ConfigPatch,
        reset: bool,
    ) -> Option<(u32, u32)> {
        if patch.min_in_sync.is_none() && patch.replication.is_none() {
            return None;
        }
        let current = if reset { None } else { self.topics.get(name) };
        let default = self.settings.topic_defaults(name, patch.replication);
        let config = patch.apply(current.map_or(&default, |topic| &topic.config));
        let min_in_sync = config.min_in_sync.filter(|count| *count > config.replication)?;
        Some((min_in_sync, config.replication))
    }

    pub(super) fn configure_topic(&mut self, name: &TopicName, patch: &ConfigPatch, reset: bool) {
        if self.level >= SETTINGS_LEVEL && self.min_in_sync_conflict(name, patch, reset).is_some() {
            // Two patches raced, and each was valid alone.
            return;
        }
        let mut config = if reset {
            self.patch_over(name, patch, self.settings.topic_defaults(name, patch.replication))
        } else {
            self.patched_config(name, patch)
        };
        let Some(topic) = self.topics.get(name) else {
            return self.create_with_default_routing(name, &config);
        };
        if patch.partitions.is_some_and(|wanted| wanted as usize != topic.partitions.len()) {
            // The topic was created meanwhile with another partition count, so the request is
            // rejected.
            return;
        }
        config.partitions = topic.partitions.len() as u32;
        if config == topic.config {
            return;
        }
        let mut topic = Topic::clone(topic);
        topic.config = config.clone();
        let shared = Arc::new(config);
        for range in &topic.partitions {
            if let Some(partition) = self.partitions.get_mut(&range.partition) {
                partition.config = shared.clone();
                partition.early |= shared.durability != Durability::Fsync;
            }
        }
        let ids: Vec<PartitionId> = topic.partitions.iter().map(|range| range.partition).collect();
        self.topics.insert(name.clone(), Arc::new(topic));
        self.refresh_min_isr(&ids);
    }

    /// Returns the change that deletes this topic, but not a later one with the same name.
    #[must_use]
    pub fn deletion(&self, name: &TopicName, requester: Option<Requester>) -> Option<Change> {
        let first = self.topics.get(name)?.partitions.first()?.partition;
        Some(Change::DeleteTopic { name: name.clone(), first, requester })
    }

    pub(super) fn delete_topic(&mut self, name: &TopicName, first: PartitionId) {
        let is_target =
            |topic: &Arc<Topic>| topic.partitions.first().map(|it| it.partition) == Some(first);
        let Some(topic) = self.topics.get(name).filter(|topic| is_target(topic)).cloned() else {
            return;
        };
        self.topics.remove(name);
        self.settings.remove_scope(&SettingScope::Topic(name.clone()));
        for range in &topic.partitions {
            self.partitions.remove(range.partition);
        }
        self.subscriptions.unmatch_topic(name);
    }
}
