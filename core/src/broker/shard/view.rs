//! Applies a new metadata view to the shard's partitions, cursors and pending requests.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::ordmap::DiffItem;

use super::partitions::Partitions;
use super::placement::Placement;
use super::{InputContext, Shard};
use crate::broker::event::ShardEffect;
use crate::cluster::metadata;
use crate::cluster::metadata::{SettingScope, View};
use crate::cluster::subscription::Subscription;
use crate::ids::{PartitionId, ShardId, SubscriptionId, TopicName, shard_of};

/// The leadership differences between two views.
#[derive(Default)]
struct LeaderChanges {
    /// Partitions with a new leader epoch.
    new_epochs: BTreeSet<PartitionId>,
    /// Topics with a new partition or leader. Collected only while pulls are pending.
    moved_topics: BTreeSet<TopicName>,
}

impl Shard {
    pub(super) fn on_view(&mut self, view: Arc<View>, ctx: &mut InputContext<'_>) {
        let old = std::mem::replace(&mut self.view, view.clone());
        self.resources.view = view.clone();
        self.resources.dead_letter_gate.on_view();
        if !self.placement.is_registered_in(&view) {
            return;
        }
        // The first view of this boot is compared with an empty one, so that all of it is new.
        let old = if self.placement.is_registered_in(&old) { old } else { Arc::default() };
        let changes = self.apply_partition_changes(&old, &view, ctx);
        for id in self.partitions.with_changed_nodes(&old, &self.view) {
            self.apply_partition(&view.partitions[&id], ctx);
        }
        if old.store.is_some() && old.store != view.store {
            // The new object store needs everything that was uploaded to the previous one.
            for id in self.partitions.ids() {
                self.with_partition(id, ctx, |partition, ctx| partition.plan_archiving(ctx));
            }
        }
        if old.level != view.level {
            for id in self.partitions.ids() {
                self.with_partition(id, ctx, |partition, ctx| partition.on_level_raised(ctx));
            }
        }
        for partition in self.partitions.take_orphans(&view, self.placement.node.0) {
            ctx.effects.push(ShardEffect::Erase { partition });
        }
        self.partitions.prune_early_messages(&view);
        self.apply_subscription_changes(&old, &view, ctx);
        self.apply_range_changes(&old, ctx);
        self.reserve_first_offsets(&old, ctx);
        self.forwarder.reset_breakers(&old, &view);
        self.retry_stranded(&changes.new_epochs, ctx);
        self.abandon_stranded_polls(ctx);
        self.restart_pulls(&changes.moved_topics, ctx);
        self.resume_topic_waiters(&old, ctx);
        self.tasks.is_following = self.tasks.is_following
            || self.placement.shard == ShardId(0)
                && view.warm_tasks_on(self.placement.node.0).next().is_some();
        self.tasks.send_view(&view, ctx.effects);
    }

    /// Creates a subscription's missing cursors in this shard's partitions.
    pub(super) fn init_cursors(&mut self, id: &SubscriptionId, ctx: &mut InputContext<'_>) {
        let view = self.view.clone();
        let Some(subscription) = view.subscriptions.get(id) else { return };
        for metadata in view.partitions_of(subscription) {
            self.with_partition(metadata.id, ctx, |partition, ctx| {
                partition.ensure_cursor(subscription, ctx);
            });
        }
    }

    /// Creates the cursors that the bug `latest-at-first-pull` delays until the first pull.
    pub(super) fn init_cursors_late(&mut self, id: &SubscriptionId, ctx: &mut InputContext<'_>) {
        let view = self.view.clone();
        let Some(subscription) = view.subscriptions.get(id) else { return };
        for metadata in view.partitions_of(subscription) {
            self.with_partition(metadata.id, ctx, |partition, ctx| {
                partition.create_cursor_on_pull(subscription, ctx);
            });
        }
    }

    fn apply_partition_changes(
        &mut self,
        old: &View,
        new: &View,
        ctx: &mut InputContext<'_>,
    ) -> LeaderChanges {
        let has_pulls = !self.pulls.is_empty();
        let mut changes = LeaderChanges::default();
        for item in old.partitions.diff(&new.partitions) {
            let (metadata, has_new_leader) = match item {
                DiffItem::Add(_, metadata) => (metadata, true),
                DiffItem::Update { old: (_, old), new: (id, new) } => {
                    if old.epoch != new.epoch {
                        changes.new_epochs.insert(*id);
                    }
                    (new, old.leader != new.leader)
                }
                DiffItem::Remove(_, metadata) => {
                    self.remove_partition(metadata.id, ctx);
                    continue;
                }
            };
            if has_new_leader && has_pulls {
                changes.moved_topics.insert(metadata.topic.clone());
            }
            self.apply_partition(metadata, ctx);
        }
        changes
    }

    /// Has the leaders reserve offsets in the topics that have begun to allow unclean elections.
    fn reserve_first_offsets(&mut self, old: &View, ctx: &mut InputContext<'_>) {
        let view = self.view.clone();
        let mut topics: BTreeSet<&TopicName> = BTreeSet::new();
        if old.level == view.level {
            for item in old.settings.diff(&view.settings) {
                if let DiffItem::Add(key, _) | DiffItem::Remove(key, _) = item
                    && let SettingScope::Topic(topic) = &key.scope
                {
                    topics.insert(topic);
                }
            }
        } else {
            topics.extend(view.topics.keys());
        }
        topics.retain(|it| view.allows_unclean_election(it) && !old.allows_unclean_election(it));
        for range in
            topics.iter().filter_map(|it| view.topics.get(*it)).flat_map(|it| &it.partitions)
        {
            self.with_partition(range.partition, ctx, |partition, ctx| {
                partition.renew_reservation(ctx)
            });
        }
    }

    /// Opens, updates or removes the local replica of a partition to match its metadata.
    fn apply_partition(&mut self, metadata: &Arc<metadata::Partition>, ctx: &mut InputContext<'_>) {
        let id = metadata.id;
        let node = self.placement.node;
        if shard_of(id, self.placement.shard_count) != self.placement.shard {
            return;
        }
        if !metadata.replicas.contains(&node.0) {
            return self.remove_partition(id, ctx);
        }
        // The restore of a whole cluster takes over the ids of the partitions that it replaces.
        if self.partitions.get(id).is_some_and(|open| open.log.origin() != metadata.origin) {
            self.remove_partition(id, ctx);
        }
        if self.partitions.discard_replaced(metadata) {
            ctx.effects.push(ShardEffect::Erase { partition: id });
        }
        self.partitions.open(metadata, node, self.resources.options.thresholds());
        let early_message = self.partitions.take_early_message(id);
        self.with_partition(id, ctx, |partition, ctx| {
            partition.on_metadata(metadata.clone(), node, ctx);
            if let Some((from, message)) = early_message {
                partition.on_replica_message(from, message, ctx);
            }
        });
    }

    /// Removes a partition whose topic was deleted, or whose replica was moved to another node.
    fn remove_partition(&mut self, id: PartitionId, ctx: &mut InputContext<'_>) {
        self.watchers.remove_partition(id);
        self.log_watches.on_change(id, None);
        self.tasks.set_epoch(id, None, &self.view, ctx.effects);
        if let Some(partition) = self.partitions.remove(id) {
            partition.remove(&mut self.resources.context(ctx.now, ctx.effects));
        }
    }

    fn apply_subscription_changes(&mut self, old: &View, new: &View, ctx: &mut InputContext<'_>) {
        for item in old.subscriptions.diff(&new.subscriptions) {
            match item {
                DiffItem::Add(id, _) => self.init_cursors(id, ctx),
                DiffItem::Update { old: (_, old), new: (id, new) } => {
                    // Newly matched topics get their cursors when their partitions are applied.
                    if old.created != new.created {
                        self.remove_subscription(id, old, ctx);
                        self.init_cursors(id, ctx);
                        continue;
                    }
                    if old.delivery != new.delivery {
                        self.update_subscription(new, ctx);
                    }
                    if old.topics != new.topics {
                        self.replace_topics(old, new, ctx);
                    }
                }
                DiffItem::Remove(id, old) => self.remove_subscription(id, old, ctx),
            }
        }
    }

    fn update_subscription(&mut self, new: &Arc<Subscription>, ctx: &mut InputContext<'_>) {
        for metadata in self.view.clone().partitions_of(new) {
            self.with_partition(metadata.id, ctx, |partition, _| {
                partition.update_subscription(new);
            });
        }
    }

    /// Drops a group's cursors in the topics that it left, and creates those in its new topics.
    fn replace_topics(
        &mut self,
        old: &Subscription,
        new: &Subscription,
        ctx: &mut InputContext<'_>,
    ) {
        let view = self.view.clone();
        for left in view.partitions_of(old).filter(|one| !new.matched.contains(&one.topic)) {
            self.with_partition(left.id, ctx, |partition, ctx| partition.drop_cursor(&new.id, ctx));
        }
        self.init_cursors(&new.id, ctx);
        self.restart_pulls(&new.matched.iter().cloned().collect(), ctx);
    }

    fn remove_subscription(
        &mut self,
        id: &SubscriptionId,
        old: &Subscription,
        ctx: &mut InputContext<'_>,
    ) {
        for metadata in self.view.clone().partitions_of(old) {
            self.with_partition(metadata.id, ctx, |partition, ctx| partition.drop_cursor(id, ctx));
        }
        self.resources.deferred_seeks.retain(|(_, other)| other != id);
        self.watchers.remove_subscription(id);
        self.reject_pulls_of(id, ctx);
    }
}

impl Partitions {
    /// Returns the open partitions with a replica on a node that has joined, left or changed, for
    /// example by rebooting.
    fn with_changed_nodes(&self, old: &View, view: &View) -> BTreeSet<PartitionId> {
        let nodes = old.nodes.diff(&view.nodes).map(|item| match item {
            DiffItem::Add(disk, _) | DiffItem::Remove(disk, _) => *disk,
            DiffItem::Update { new: (disk, _), .. } => *disk,
        });
        let hosted = nodes.flat_map(|disk| view.partitions.held_by(disk));
        hosted.map(|metadata| metadata.id).filter(|&id| self.contains(id)).collect()
    }
}

impl Placement {
    /// Returns whether a view contains this node's current boot.
    pub(super) fn is_registered_in(&self, view: &View) -> bool {
        let (disk, boot) = self.node;
        view.nodes.get(&disk).is_some_and(|node| node.boot == boot)
    }
}
