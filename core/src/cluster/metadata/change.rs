//! Metadata changes, as they are stored in the Raft log.

use core::net::SocketAddr;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::catalog::CatalogChange;
use super::cluster_restore::ClusterRestore;
use super::defaults::ClusterDefaults;
use super::mirrored::MirroredChange;
use super::partitions::IsrState;
use super::settings::{SettingKey, SettingUpdate, SettingValue};
use crate::cluster::access::AccessChange;
use crate::cluster::group::GroupConfig;
use crate::cluster::layout::Transfer;
use crate::cluster::pattern::TopicPattern;
use crate::cluster::remote::{Origin, StoreMark};
use crate::cluster::subscription::{Delivery, DeliveryPatch, StartFrom};
use crate::cluster::topic::{ConfigPatch, Resize, TopicConfig};
use crate::ids::{
    Boot, ChangeIndex, ClusterId, DiskId, Epoch, Offset, PartitionId, RequestId, SettingName,
    SubscriptionId, TopicName,
};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::small_limits::Limit;
use crate::time::WallTime;

/// Identifies the client request that waits for a metadata change, by node, boot and request id.
pub type Requester = (DiskId, Boot, RequestId);

/// The highest feature level that this version supports. It rises with each change, message or rule
/// that older versions do not know.
pub const FEATURE_LEVEL: u32 = 11;
/// The default capacity (placement weight) of a node.
pub const CAPACITY_NORMAL: u32 = 100;

/// The maximum number of [`PartitionChange`]s in one change.
pub const PARTITION_CHANGES_MAX: Limit<usize> = Limit::new(1_000, "partition-changes", &[2, 5]);
/// The maximum number of [`IsrChange`]s in one change.
pub const ISR_CHANGES_MAX: Limit<usize> = Limit::new(1_000, "isr-changes", &[1, 3]);

/// The details that a node registers at each boot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Registration {
    /// The node's disk id.
    pub disk: DiskId,
    /// The node's boot.
    pub boot: Boot,
    /// A random id of this process. It distinguishes processes that start from copies of one data
    /// directory, and so have the same boot number.
    pub run: u64,
    /// The node's display name.
    pub name: String,
    /// The address for traffic between nodes.
    pub address: SocketAddr,
    /// The address for clients.
    pub http: SocketAddr,
    /// The failure domain, such as a rack or availability zone; empty if not configured.
    pub zone: String,
    /// The placement weight: a node with 200 gets twice as many replicas as a node with 100.
    pub capacity: u32,
    /// The highest feature level that the node supports.
    pub level: u32,
    /// Whether the last registered boot, and every boot since, shut down cleanly. If so, the disk
    /// has every entry that the node ever acknowledged.
    pub clean: bool,
}

/// The mode in which a node is decommissioned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Leaving {
    /// Retire the node once it has no replicas.
    Empty,
    /// Retire the node as soon as each of its partitions has a complete replica on another live
    /// node.
    AtOnce,
    /// Retire a node that is down now, even if data is lost. A running node leaves as with
    /// [`Leaving::AtOnce`].
    GivenUp,
}

/// The controller's change to one partition. A change with no new leader and only empty lists marks
/// the partition as frozen (below minimum ISR).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PartitionChange {
    /// The partition.
    pub partition: PartitionId,
    /// The leader epoch that the change is based on.
    pub epoch: Epoch,
    /// The partition version that the change is based on.
    pub version: u64,
    /// The new leader, which starts a new epoch; `None` if there is no election.
    pub leader: Option<DiskId>,
    /// Backfilling replicas that have reported that they are complete.
    pub filled: Vec<DiskId>,
    /// Members to remove from the ISR.
    pub removed: Vec<DiskId>,
    /// Members that have lost acknowledged entries, but stay in the ISR because it would be too
    /// small without them.
    pub lost: Vec<DiskId>,
    /// Nodes that get a new replica.
    pub placed: Vec<DiskId>,
    /// Nodes whose replica is dropped. They must not remain in the ISR.
    pub dropped: Vec<DiskId>,
}

/// A replica that joins the ISR, or an ISR member whose [`IsrState`] improves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct IsrAddition {
    /// The node.
    pub disk: DiskId,
    /// The boot of the node in which the replica acknowledged the committed entries.
    pub boot: Boot,
    /// The replica's new state.
    pub state: IsrState,
}

/// A partition leader's change to the ISR.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct IsrChange {
    /// The partition.
    pub partition: PartitionId,
    /// The leader epoch.
    pub epoch: Epoch,
    /// The partition version that the change is based on.
    pub version: u64,
    /// Members to add.
    pub added: Vec<IsrAddition>,
    /// Members to remove.
    pub removed: Vec<DiskId>,
}

/// A subscription that is restored with a topic; see [`Change::Subscribe`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RestoredSubscription {
    /// The subscription id.
    pub id: SubscriptionId,
    /// The topic names and patterns.
    pub topics: Vec<TopicPattern>,
    /// The start position in partitions that have no cursor for the subscription.
    pub from: StartFrom,
    /// The delivery settings.
    pub delivery: Delivery,
}

/// A topic to restore from the object store.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RestoredTopic {
    /// The topic's name.
    pub name: TopicName,
    /// The topic's configuration.
    pub config: TopicConfig,
    /// The checkpoint that each partition starts from; `None` starts it empty.
    pub origins: Vec<Option<Origin>>,
    /// The highest partition id of the source cluster. New ids start above it, so that an ack token
    /// from that cluster cannot acknowledge a message here.
    pub beyond: PartitionId,
    /// The subscriptions to restore.
    pub subscribers: Vec<RestoredSubscription>,
}

/// A change to the metadata: one entry of the Raft log.
///
/// The derived code writes tagged frames, so the names of variants and fields are the format.
/// `legacy::change` implements the serde traits, and adds the positional form of level 10.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Change {
    /// Bootstraps the cluster. This is the first change.
    Bootstrap {
        /// The cluster id.
        cluster: ClusterId,
    },
    /// Registers a new node, or a new boot of a known node. A new boot starts a new leader epoch in
    /// every partition that the node led. Does nothing if [`View::unfit`](super::View::unfit)
    /// returns an error.
    Register(Registration),
    /// Replaces a permanently lost node with a new one of the same name. Retiring and registering
    /// are one step, so that the node count and the effective replication factor never drop.
    ///
    /// Does nothing if another boot of the old node has registered meanwhile, if the old node has
    /// the only complete replica of a partition, if the new node is already registered, or if
    /// [`View::unfit`](super::View::unfit) returns an error once the old node is removed.
    Replace {
        /// The old node.
        disk: DiskId,
        /// The old node's boot.
        boot: Boot,
        /// The new node.
        by: Registration,
    },
    /// Permanently removes a disk id from the cluster. Does nothing if another boot has registered
    /// meanwhile, or if [`View::can_spare`](super::View::can_spare) is false.
    Retire {
        /// The disk id.
        disk: DiskId,
        /// The node's boot.
        boot: Boot,
    },
    /// Starts decommissioning a node. The controller retires it once it is no longer needed.
    Decommission {
        /// The node.
        disk: DiskId,
        /// The decommission mode.
        mode: Leaving,
    },
    /// Marks a batch of nodes as down.
    Fail {
        /// The unresponsive nodes, each with the boot that failed.
        nodes: Vec<(DiskId, Boot)>,
        /// The cluster time at which the failure was detected.
        at: WallTime,
        /// The resulting partition changes, as many as fit in one change.
        changes: Vec<PartitionChange>,
    },
    /// Marks nodes as up again after their heartbeats have resumed.
    Revive {
        /// The recovered nodes, each with its boot.
        nodes: Vec<(DiskId, Boot)>,
    },
    /// Raises the feature level. Does nothing unless every node supports it.
    Raise {
        /// The feature level.
        level: u32,
    },
    /// Creates a topic with its partitions and settings. Does nothing if the topic exists.
    CreateTopic {
        /// The topic's name.
        name: TopicName,
        /// The topic's configuration.
        config: TopicConfig,
        /// The topic's settings.
        settings: Vec<(SettingName, SettingValue)>,
        /// The defaults from which `config` was planned. The limits that the topic inherits take
        /// the values of the current ones instead. This needs feature level 11.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        planned_from: Option<ClusterDefaults>,
    },
    /// Creates a durable subscription or a consumer group, and missing topics that it names without
    /// wildcards. Does nothing if a subscription of that name exists.
    Subscribe {
        /// The subscription id.
        id: SubscriptionId,
        /// The topic names and patterns.
        topics: Vec<TopicPattern>,
        /// The start position.
        from: StartFrom,
        /// The delivery settings.
        delivery: Box<Delivery>,
        /// Cluster time of the request.
        at: WallTime,
        /// The group settings; `None` for a plain subscription.
        group: Option<GroupConfig>,
        /// The named topics that may be created; `None` allows all (rule Z12).
        creatable: Option<Vec<TopicName>>,
    },
    /// Creates a topic or changes its configuration. Only [`Change::Resize`] changes the
    /// partition count of an existing topic.
    ConfigureTopic {
        /// The topic's name.
        name: TopicName,
        /// The settings to change.
        patch: ConfigPatch,
        /// Whether settings that the patch omits are reset to their defaults. The API of releases
        /// up to 0.3.0 did that for a PUT.
        reset: bool,
    },
    /// Restores a topic from the object store, with those of its subscriptions that do not exist
    /// yet. Does nothing if a topic with that name exists.
    RestoreTopic {
        /// The topic.
        topic: RestoredTopic,
        /// The settings of the topic and of its subscriptions. A subscription that already exists
        /// keeps its own.
        settings: Vec<(SettingKey, SettingValue)>,
        /// Cluster time of the request.
        at: WallTime,
    },
    /// Deletes a topic and its data. Does nothing if the topic was re-created meanwhile.
    DeleteTopic {
        /// The topic's name.
        name: TopicName,
        /// The id of the topic's first partition. It distinguishes the topic from one re-created
        /// under the same name.
        first: PartitionId,
        /// The request that waits for the deletion.
        requester: Option<Requester>,
    },
    /// Deletes a subscription. Does nothing if it was re-created meanwhile.
    Unsubscribe {
        /// The subscription id.
        id: SubscriptionId,
        /// The change that created the subscription.
        created: ChangeIndex,
        /// If set, the subscription is deleted only if it has not been used after this time.
        unused_since: Option<WallTime>,
        /// The request that waits for the deletion; `None` for expiry.
        requester: Option<Requester>,
    },
    /// Records the use of subscriptions, which postpones their expiry.
    RecordUse {
        /// The subscriptions that were used.
        subscriptions: Vec<SubscriptionId>,
        /// The cluster time of the use.
        at: WallTime,
    },
    /// Applies the controller's partition changes. Partitions that have changed meanwhile are
    /// skipped.
    ChangePartitions {
        /// At most [`PARTITION_CHANGES_MAX`] changes.
        changes: Vec<PartitionChange>,
    },
    /// Applies a leader's ISR changes. Partitions that have changed meanwhile are skipped.
    ChangeIsr {
        /// The leader and its boot.
        by: (DiskId, Boot),
        /// At most [`ISR_CHANGES_MAX`] changes.
        changes: Vec<IsrChange>,
    },
    /// Records that the disks of nodes are full, or have free space again.
    SetDiskFull {
        /// The reporting nodes, each with its boot.
        nodes: Vec<(DiskId, Boot)>,
        /// Whether the disks are full.
        is_full: bool,
    },
    /// Unsafe recovery: one node continues without a quorum, although the lost nodes may have
    /// committed changes that it lacks. This change is written to the log without consensus.
    ForceRecovery {
        /// The lost nodes to retire. Data that only they have is given up.
        lost: Vec<DiskId>,
    },
    /// Replaces lost partitions, which no disk holds any more, with new ones. Other partitions are
    /// skipped.
    ReplaceLostPartitions {
        /// The topic of the partitions.
        topic: TopicName,
        /// The partitions, each with the checkpoint to start from; `None` starts it empty.
        partitions: Vec<(PartitionId, Option<Origin>)>,
    },
    /// Sets or replaces the object store that the cluster archives to.
    SetObjectStore {
        /// The marker of the new store.
        store: StoreMark,
        /// The marker of the object store being replaced. The change does nothing if the cluster's
        /// current marker differs.
        instead_of: Option<StoreMark>,
    },
    /// Writes or removes settings, all or none; see
    /// [`View::validate_settings`](super::View::validate_settings).
    Set {
        /// The writes, applied in order.
        updates: Vec<SettingUpdate>,
    },
    /// Changes the delivery settings of a subscription, which counts as a use of it. Does nothing
    /// if the subscription was deleted or re-created meanwhile.
    UpdateSubscription {
        /// The subscription's id.
        id: SubscriptionId,
        /// The change that created the subscription.
        created: ChangeIndex,
        /// The settings to change.
        patch: DeliveryPatch,
        /// Cluster time of the request.
        at: WallTime,
    },
    /// Changes the topics and settings of a consumer group, which counts as a use of it. Does
    /// nothing if the group was deleted or re-created meanwhile.
    ConfigureGroup {
        /// The group's id.
        id: SubscriptionId,
        /// The change that created the group.
        created: ChangeIndex,
        /// The new topic names and patterns. Missing topics without wildcards are created.
        topics: Vec<TopicPattern>,
        /// The delivery settings to change.
        delivery: Box<DeliveryPatch>,
        /// The new group settings.
        config: GroupConfig,
        /// Cluster time of the request.
        at: WallTime,
        /// The named topics that may be created; `None` allows all (rule Z12).
        creatable: Option<Vec<TopicName>>,
    },
    /// Grows a topic, or starts to split or merge a key range. Does nothing if
    /// [`View::plan_resize`](super::View::plan_resize) returns an error.
    Resize {
        /// The topic's name.
        name: TopicName,
        /// The operation.
        resize: Resize,
        /// The id of the topic's first partition, and the first and last slot of the range to split
        /// or merge. The change does nothing if they differ, so a repeated proposal has no effect.
        basis: (PartitionId, u64, u64),
        /// The request that waits for the change.
        requester: Option<Requester>,
    },
    /// Routes a moved key range to its receiver. Does nothing unless the transfer is current.
    SwitchRange(Transfer),
    /// Writes or removes a role, user, token or quota.
    Access(AccessChange),
    /// Adds existing topics to a consumer group. If no subscription has the name, first creates the
    /// group with the settings for Kafka clients.
    ExtendGroup {
        /// The group's id.
        id: SubscriptionId,
        /// The topics to add.
        topics: Vec<TopicName>,
        /// Cluster time of the request.
        at: WallTime,
    },
    /// Changes the catalog. Does nothing if the change is invalid, or another came first.
    Catalog {
        /// The revision of the catalog from which the change was planned.
        basis: ChangeIndex,
        /// The change.
        change: CatalogChange,
        /// The request that waits for the change.
        requester: Option<Requester>,
    },
    /// Lets a partition's leader assign more offsets, if its topic allows unclean elections.
    ReserveOffsets {
        /// The partition.
        partition: PartitionId,
        /// The leader epoch. The change does nothing in another one.
        epoch: Epoch,
        /// The first offset that is not reserved.
        until: Offset,
    },
    /// Replaces the topics, subscriptions and catalog with those of a backup. Does nothing if
    /// [`View::restore_obstacle`](super::View::restore_obstacle) finds one.
    RestoreCluster(Box<ClusterRestore>),
    /// Applies a mirror's change of a consumer. Does nothing unless a topic follows the mirror.
    Mirrored(MirroredChange),
}

impl Change {
    /// Returns the change that creates a topic without settings.
    #[must_use]
    pub fn create_topic(name: TopicName, config: TopicConfig) -> Self {
        Self::CreateTopic { name, config, settings: Vec::new(), planned_from: None }
    }

    /// Limits the topics that a change of a subscription creates, if there is a list (rule Z12).
    pub(in crate::cluster) fn creating_only(mut self, topics: Option<Vec<TopicName>>) -> Self {
        if let Self::Subscribe { creatable, .. } | Self::ConfigureGroup { creatable, .. } =
            &mut self
        {
            *creatable = topics;
        }
        self
    }
}

/// A change as the payload of a Raft entry or of a forwarded proposal.
///
/// It keeps the form that its proposer chose, so every node can read what any node stores or
/// passes on, however far the views of the two lag (rule U1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedChange {
    /// The change.
    pub change: Change,
    pub(crate) is_tagged: bool,
}

impl LoggedChange {
    /// Gives a change the form of the feature level at which it is proposed.
    #[must_use]
    pub fn new(change: Change, level: u32) -> Self {
        Self { change, is_tagged: level >= SAFE_DEFAULTS_LEVEL }
    }
}

/// Raft logs the payloads of its entries with `Display`, so this omits the contents.
impl fmt::Display for LoggedChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a change")
    }
}
