//! The cluster metadata: the replicated state machine of the metadata Raft group.
//!
//! Every node applies the same changes in the same order and so has the same [`View`]. Views share
//! unchanged data with their predecessors, so publishing one costs only as much as the change.
//!
//! A view is immutable. A change copies one path of a tree, which also makes comparing two views as
//! cheap as the change between them. There were two alternatives: a map behind a lock would change
//! in the middle of a reader's step, and a stream of changes would make every reader maintain its
//! own map. The price is that shards may briefly use different versions, so whatever depends on a
//! particular version has to name it.

mod access;
mod authentication;
mod candidates;
mod catalog;
mod change;
mod change_level;
mod check;
mod cluster_restore;
mod copysets;
mod defaults;
mod expiry;
mod fingerprint;
mod first_leader;
mod groups;
mod inheritance;
mod kafka_groups;
mod local_consumers;
mod migration;
mod mirrored;
mod node_table;
mod nodes;
mod owners;
mod partition_table;
mod partitions;
mod pins;
mod resize;
mod restore_cut;
mod restored;
mod retention;
mod setting_frames;
mod settings;
mod snapshot;
mod subscription_table;
mod subscriptions;
mod topic_configs;
mod topics;
mod unclean;
mod unsafe_recovery;
mod write_mode;

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use imbl::OrdMap;

pub use catalog::CatalogChange;
pub use change::{
    CAPACITY_NORMAL, Change, FEATURE_LEVEL, ISR_CHANGES_MAX, IsrAddition, IsrChange, Leaving,
    LoggedChange, PARTITION_CHANGES_MAX, PartitionChange, Registration, Requester,
    RestoredSubscription, RestoredTopic,
};
pub use cluster_restore::{ClusterRestore, is_own_topic};
pub use copysets::copysets_per_node_update;
pub(crate) use copysets::copysets_updates;
pub use defaults::{ClusterDefault, ClusterDefaults};
pub use fingerprint::Fingerprint;
pub use inheritance::TopicBasis;
pub use mirrored::MirroredChange;
pub use node_table::Nodes;
pub use partition_table::Partitions;
pub use pins::{PINS_MAX, Pins};
pub use restore_cut::RestoreCut;
pub use restored::{RestoreAborts, former_name_setting};
pub(crate) use retention::source_table_key;
pub use settings::{SettingKey, SettingScope, SettingUpdate, SettingValue, Settings};
pub use snapshot::{BadSnapshot, snapshot_level};
pub use subscription_table::Subscriptions;
pub use topic_configs::{DeletionRule, compression_update};
pub use write_mode::WriteMode;

pub use nodes::{CAPACITY_MAX, NODES_MAX, Node, RETIRED_MAX, RegistrationError, Retired};

pub use candidates::{is_even, leads, unpinned_leads};
pub use partitions::{IsrMember, IsrState, Partition, REPLICAS_MAX, REPLICATION_LEVEL};

use super::remote::StoreMark;
use super::subscription::Subscription;
use super::topic::Topic;
use crate::ids::{ChangeIndex, ClusterId, DiskId, TopicName};
use crate::level::Versioned as _;
use subscriptions::RequestedTopics;

/// The metadata after the change at `version`. A published view is immutable.
///
/// Each part keeps its own indexes, and answers the questions that concern only it. The view has
/// the rules that span several parts.
///
/// Invariants, checked by [`View::check`]:
///
/// 1. A partition's leader is in its ISR, and the ISR is a subset of its replicas.
/// 2. A partition's replicas are distinct disk ids, each registered or retired.
/// 3. A partition's topic lists it under its number.
/// 4. No disk id is both registered and retired, and node names and Raft ids are unique.
/// 5. The numbers of nodes and retired disk ids are within their limits.
/// 6. Every node supports the feature level.
/// 7. The indexes of the nodes, partitions and subscriptions are accurate.
/// 8. An ISR member that is no longer a node is marked as lost.
/// 9. An ISR has at least `min_in_sync` members, which is at most the configured minimum.
/// 10. A partition is frozen only if an ISR member is not live.
/// 11. The owner of every setting exists.
/// 12. The key ranges of a topic cover every slot once, and each move starts at the slots' owner.
#[derive(Clone, Default)]
pub struct View {
    /// The index of the last applied change.
    pub version: ChangeIndex,
    /// The cluster id, once bootstrapped.
    pub cluster: Option<ClusterId>,
    /// The registered and retired nodes.
    pub nodes: Nodes,
    /// The feature level. Every node supports the features up to it.
    pub level: u32,
    /// The marker of the object store that the cluster archives to.
    pub store: Option<StoreMark>,
    /// The topics.
    pub topics: OrdMap<TopicName, Arc<Topic>>,
    /// The partitions.
    pub partitions: Partitions,
    /// The subscriptions.
    pub subscriptions: Subscriptions,
    /// Options of the cluster, of topics and of subscriptions that have no field of their own.
    pub settings: Settings,
}

impl View {
    /// Applies the change at `index`. The same changes give the same view on every node.
    ///
    /// # Panics
    ///
    /// Panics if `index` is not above the view's version. Indexes rise but are not consecutive,
    /// because the log also holds Raft's own entries.
    pub fn apply(&mut self, index: ChangeIndex, change: &Change) {
        assert!(
            index > self.version,
            "change {index} is not above the view's version {}",
            self.version
        );
        self.version = index;
        if change.level() > self.level {
            // Proposers check the level first. Skipping keeps this view storable at its level.
            return;
        }
        self.execute(change);
        self.ensure_groups_topic();
    }

    fn execute(&mut self, change: &Change) {
        match change {
            Change::Bootstrap { cluster } => self.cluster = self.cluster.or(Some(*cluster)),
            Change::Register(registration) => self.register(registration),
            Change::Replace { disk, boot, by } => self.replace(*disk, *boot, by),
            Change::Retire { disk, boot } => self.retire(*disk, *boot),
            Change::Decommission { disk, mode } => self.decommission(*disk, *mode),
            Change::Fail { nodes, at, changes } => {
                self.nodes.fail(nodes, *at);
                self.apply_partition_changes(changes);
            }
            Change::Revive { nodes } => self.revive(nodes),
            Change::Raise { level } => self.raise_level(*level),
            Change::CreateTopic { name, config, settings, planned_from } => {
                self.create_topic_with_settings(name, config, settings, planned_from.as_ref());
            }
            Change::RestoreTopic { topic, settings, at } => {
                self.restore_topic_with_settings(topic, settings, *at);
            }
            Change::ConfigureTopic { name, patch, reset } => {
                self.configure_topic(name, patch, *reset);
                self.mark_stated_limits(name, patch);
            }
            Change::DeleteTopic { name, first, .. } => self.delete_topic(name, *first),
            Change::Unsubscribe { id, created, unused_since, .. } => {
                self.unsubscribe(id, *created, *unused_since);
            }
            Change::RecordUse { subscriptions, at } => {
                self.subscriptions.record_uses(subscriptions, *at)
            }
            Change::ChangePartitions { changes } => self.apply_partition_changes(changes),
            Change::ChangeIsr { by: (leader, boot), changes } => {
                self.apply_isr_changes(*leader, *boot, changes)
            }
            Change::SetDiskFull { nodes, is_full } => self.nodes.set_disk_full(nodes, *is_full),
            Change::ForceRecovery { lost } => self.force_recover(lost),
            Change::ReplaceLostPartitions { topic, partitions } => {
                self.replace_lost_partitions(topic, partitions)
            }
            Change::SetObjectStore { store, instead_of } => {
                if self.store == *instead_of {
                    self.store = Some(*store);
                }
            }
            Change::Resize { name, resize, basis, .. } => self.resize_topic(name, *resize, *basis),
            Change::SwitchRange(transfer) => self.switch_range(transfer),
            Change::RestoreCluster(restore) => restore.apply_to(self),
            Change::Set { updates } => {
                self.apply_settings(updates);
                self.raise_system_replication(updates);
            }
            Change::ReserveOffsets { partition, epoch, until } => {
                self.reserve_offsets(*partition, *epoch, *until);
            }
            Change::Mirrored(mirrored) => self.execute_mirrored(mirrored),
            Change::Access(change) => self.change_access(change),
            Change::Catalog { basis, change, .. } => self.change_catalog(*basis, change),
            Change::ExtendGroup { id, topics, at } => self.extend_group(id, topics, *at),
            Change::UpdateSubscription { id, created, patch, at } => {
                self.subscriptions.update(id, *created, patch, *at);
            }
            Change::Subscribe { id, topics, from, delivery, at, group, creatable } => {
                let topics = RequestedTopics::new(topics, creatable.as_deref());
                match group {
                    Some(config) => self.create_group(id, topics, *from, delivery, config, *at),
                    None => self.subscribe(id, topics, *from, delivery, *at),
                }
            }
            Change::ConfigureGroup { id, created, topics, delivery, config, at, creatable } => {
                let topics = RequestedTopics::new(topics, creatable.as_deref());
                self.configure_group(id, *created, topics, delivery, config, *at);
            }
        }
    }

    /// Returns the partition of `topic` with this number.
    #[must_use]
    pub fn partition_number(&self, topic: &TopicName, number: u32) -> Option<&Arc<Partition>> {
        let range = self.topics.get(topic)?.partitions.get(number as usize)?;
        self.partitions.get(&range.partition)
    }

    /// Returns the partitions of the coordinators and jobs of which a node has a replica.
    pub(crate) fn warm_tasks_on(&self, node: DiskId) -> impl Iterator<Item = &Arc<Partition>> {
        let names = TopicName::OF_COORDINATORS.iter().flat_map(|name| name.parse::<TopicName>());
        let names = names.chain(self.topics_with_prefix(TopicName::JOB_PREFIX).cloned());
        let ranges = names.filter_map(|name| self.topics.get(&name)).flat_map(|it| &it.partitions);
        let all = ranges.filter_map(|range| self.partitions.get(&range.partition));
        all.filter(move |partition| partition.replicas.contains(&node))
    }

    /// Returns the partitions that a subscription consumes from.
    pub fn partitions_of<'a>(
        &'a self,
        subscription: &'a Subscription,
    ) -> impl Iterator<Item = &'a Arc<Partition>> {
        let topics = subscription.matched.iter().filter_map(|name| self.topics.get(name));
        let ranges = topics.flat_map(|topic| &topic.partitions);
        ranges.filter_map(|range| self.partitions.get(&range.partition))
    }
}

impl Hash for View {
    /// Hashes only the version, which identifies the view.
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.version.hash(state);
    }
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "View({})", self.version)
    }
}

/// A bootstrapped cluster with the single node 1, for unit tests.
#[cfg(test)]
pub(crate) fn single_node_view() -> View {
    let mut view = View::default();
    view.apply(ChangeIndex(1), &Change::Bootstrap { cluster: ClusterId(7) });
    view.apply(ChangeIndex(3), &restarted(1));
    view
}

/// Returns the change that registers boot `boot` of node 1.
#[cfg(test)]
pub(crate) fn restarted(boot: u64) -> Change {
    let address = core::net::SocketAddr::from(([127, 0, 0, 1], 7946));
    Change::Register(Registration {
        disk: DiskId(1),
        boot: crate::ids::Boot(boot),
        run: boot,
        name: "a".to_owned(),
        address,
        http: address,
        zone: String::new(),
        capacity: CAPACITY_NORMAL,
        level: FEATURE_LEVEL,
        clean: true,
    })
}
