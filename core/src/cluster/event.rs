//! Inputs, effects, requests and responses of the control machine.

use std::sync::Arc;
use std::time::Duration;

use super::layout::Transfer;
use super::liveness::LivenessMap;
use super::load::{ClientReport, LoadMoves, LoadReport, SizeReport};
use super::remote::{Origin, StoreMark};
use crate::cluster::ClusterClock;
use crate::cluster::access::AccessChange;
use crate::cluster::consensus::{RaftChange, RaftStatus};
use crate::cluster::group::GroupConfig;
use crate::cluster::message::{
    ControlMessage, JoinError, Joined, LogEnds, LogEndsQuery, ReplicaReport,
};
use crate::cluster::metadata::{
    CatalogChange, Change, ClusterRestore, IsrChange, Leaving, RestoredTopic, SettingKey,
    SettingUpdate, SettingValue, TopicBasis, View,
};
use crate::cluster::pattern::TopicPattern;
use crate::cluster::subscription::{DeliveryPatch, StartFrom};
use crate::cluster::topic::{ConfigPatch, RangeMove, Resize, Routing, TopicConfig};
use crate::error::Refused;
use crate::ids::{
    Boot, ChangeIndex, DiskId, Epoch, Offset, PartitionId, RequestId, ShardId, SubscriptionId,
    TopicName,
};
use crate::state_machine::DiskSpace;
use crate::time::{Time, WallTime};

/// An input to the control machine.
#[derive(Clone, Debug, Hash)]
pub enum ControlInput {
    /// A client's administrative request arrived.
    Requested {
        /// The id to use in the reply.
        id: RequestId,
        /// The request.
        request: ControlRequest,
    },
    /// The metadata Raft group committed a change. Changes arrive in log order, each once.
    Decided {
        /// The change's position in the log.
        index: ChangeIndex,
        /// The change.
        change: Change,
        /// The metadata after the change.
        view: Arc<View>,
    },
    /// A newer snapshot replaced the metadata. Committed changes continue after it.
    Installed {
        /// The metadata in the snapshot.
        view: Arc<View>,
    },
    /// The status of the metadata Raft group changed, or a quorum acknowledged the leader again.
    Raft(RaftStatus),
    /// A message from another node's control machine arrived.
    Received {
        /// The sender's disk id and boot.
        from: (DiskId, Boot),
        /// The message.
        message: ControlMessage,
    },
    /// Gossip's view of node liveness changed.
    Liveness(Arc<LivenessMap>),
    /// A shard sent a report.
    Reported {
        /// The reporting shard.
        from: ShardId,
        /// The report.
        report: Report,
    },
    /// The disk became full, or has free space again.
    DiskSpace(DiskSpace),
    /// A sync failed. This is the last input, and no responses follow it.
    DiskFailed,
    /// The timer requested through `Machine::wakeup` fired.
    Woke,
}

/// An action that the control machine asks its driver to perform.
#[derive(Clone, Debug, Hash)]
pub enum ControlEffect {
    /// Propose a metadata change. Once committed, it arrives as `Decided`.
    Propose(Change),
    /// Propose a metadata change that is valid only in this node's current term as Raft leader.
    /// Unlike `Propose`, it is never forwarded to another leader.
    Decide(Change),
    /// Send a message to another node's control machine. It may be lost.
    Send {
        /// The destination node.
        to: DiskId,
        /// The boot of the destination node to send to, over the route that its messages arrived
        /// on. `None` means the registered boot, at its registered address.
        run: Option<Boot>,
        /// The message.
        message: ControlMessage,
    },
    /// Ask this node's shards where their partitions' logs end. Each shard responds with
    /// `Reported`.
    AskShards {
        /// The requesting node.
        asker: DiskId,
        /// The request.
        ask: LogEndsQuery,
    },
    /// Reconfigure the Raft group, which this node leads.
    Reconfigure(RaftChange),
    /// Announce that this boot is registered, with the node's identity and the other members.
    Joined(Joined),
    /// Publish the updated cluster clock.
    PublishClock(ClusterClock),
    /// Stop the node with this error. This is the last effect.
    Halt(Halt),
    /// Publish the latest view to all shards and other readers.
    PublishView(Arc<View>),
    /// Publish only the nodes and addresses in this metadata view. The shards do not get the view
    /// yet, because the node does not know cluster time, or the feature level is too low (rule U3).
    PublishNodes(Arc<View>),
    /// Tell the shards that the controller has not been heard since this time, or with `None` that
    /// it has been heard again (rule R11).
    ControllerLost(Option<Time>),
    /// Respond to a client request.
    Reply {
        /// The request's id.
        id: RequestId,
        /// The response.
        response: ControlResponse,
    },
}

/// The reason why a node must stop. Its data is left unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Halt {
    /// The node's registration was rejected.
    #[error("{0}")]
    Refused(JoinError),
    /// A later boot with the same disk id has registered, or one from a copy of the directory.
    #[error(
        "this data directory was copied or rolled back: the cluster has registered boot {known}, \
         but this is boot {mine}; start with an empty directory"
    )]
    Outdated {
        /// This boot.
        mine: Boot,
        /// The registered boot.
        known: Boot,
    },
    /// An unsafe recovery discarded metadata that this data directory has committed.
    #[error(
        "the cluster was recovered from a node that had no record of this node's registration; \
         start with an empty directory"
    )]
    Forgotten,
    /// The node was decommissioned or replaced.
    #[error("this node was decommissioned or replaced; start it with an empty directory")]
    Retired,
}

impl Halt {
    /// Whether this halt reason also applies to every later boot from this data directory.
    #[must_use]
    pub fn is_final(&self) -> bool {
        match self {
            Self::Refused(reason) => reason.is_final(),
            Self::Outdated { .. } | Self::Forgotten | Self::Retired => true,
        }
    }
}

/// A client's administrative request.
#[derive(Clone, Debug, Hash)]
pub enum ControlRequest {
    /// Create a durable subscription, and any missing topics that it names without wildcards.
    Subscribe {
        /// The subscription's id. Repeating the request with the same id is idempotent.
        id: SubscriptionId,
        /// The topic patterns to subscribe to.
        topics: Vec<TopicPattern>,
        /// The start position in partitions that already exist.
        from: StartFrom,
        /// The delivery settings.
        delivery: DeliveryPatch,
    },
    /// Delete a subscription.
    Unsubscribe {
        /// The subscription's id.
        id: SubscriptionId,
    },
    /// Create a topic, or change its configuration.
    ConfigureTopic {
        /// The topic's name.
        name: TopicName,
        /// The settings to change.
        patch: ConfigPatch,
        /// Whether to reset the settings that are not in the patch to their defaults.
        reset: bool,
    },
    /// Restore a topic from a cluster's archive in the object store.
    RestoreTopic(RestoredTopic, Vec<(SettingKey, SettingValue)>),
    /// Recreate partitions that no longer have a complete replica.
    ReplaceLostPartitions {
        /// The partitions' topic.
        topic: TopicName,
        /// The partitions, each with the checkpoint to restore from; `None` starts it empty.
        partitions: Vec<(PartitionId, Option<Origin>)>,
    },
    /// Delete a topic and all its messages.
    DeleteTopic {
        /// The topic's name.
        name: TopicName,
    },
    /// Remove a node from the cluster permanently.
    Decommission {
        /// The node.
        disk: DiskId,
        /// The decommission mode.
        how: Leaving,
    },
    /// Set or replace the cluster's object store.
    SetObjectStore {
        /// The marker that identifies the new object store.
        store: StoreMark,
        /// The marker of the object store being replaced, if any.
        instead_of: Option<StoreMark>,
    },
    /// Rebalance replicas and leaders as soon as possible.
    Rebalance,
    /// Start a controlled shutdown, which hands over this node's leaderships. The response comes
    /// when the handover is complete, or is `Unknown` on timeout. The node must then stop.
    Shutdown,
    /// Return this node's view of the control plane.
    Status,
    /// Write or remove settings atomically.
    Set(Vec<SettingUpdate>),
    /// Change the delivery settings of a subscription.
    UpdateSubscription {
        /// The subscription's id.
        id: SubscriptionId,
        /// The settings to change.
        patch: DeliveryPatch,
    },
    /// Report the cluster's traffic for balancing. Only the active controller uses the report; the
    /// response is `Done` on every node.
    ReportLoad(Arc<LoadReport>),
    /// Create a consumer group, and respond as to `Subscribe`. If the group exists, only its topics
    /// must match.
    CreateGroup {
        /// The group's id.
        id: SubscriptionId,
        /// The topic patterns to consume.
        topics: Vec<TopicPattern>,
        /// The start position in partitions that already exist.
        from: StartFrom,
        /// The delivery settings.
        delivery: DeliveryPatch,
        /// The group settings.
        config: GroupConfig,
    },
    /// Change the topics and settings of a consumer group. The group loses its position in a topic
    /// that it no longer consumes.
    ConfigureGroup {
        /// The group's id.
        id: SubscriptionId,
        /// The new topic patterns.
        topics: Vec<TopicPattern>,
        /// The delivery settings to change.
        delivery: DeliveryPatch,
        /// The new group settings.
        config: GroupConfig,
    },
    /// Add existing topics to a consumer group, creating it for Kafka clients if it is missing.
    ExtendGroup {
        /// The group's id.
        id: SubscriptionId,
        /// The topics to add.
        topics: Vec<TopicName>,
    },
    /// Create a topic with a routing mode. If the topic exists with that mode, nothing changes.
    CreateTopic {
        /// The topic's name.
        name: TopicName,
        /// The topic's configuration.
        config: TopicConfig,
        /// The way in which the topic maps keys to partitions.
        routing: Routing,
        /// The basis of `config`, if the topic is to follow the defaults. Only a topic with modulo
        /// routing does.
        basis: Option<TopicBasis>,
    },
    /// Grow a topic, or split or merge a key range. The response comes when the moves are recorded.
    Resize {
        /// The topic's name.
        topic: TopicName,
        /// The operation.
        resize: Resize,
    },
    /// Writes or removes a role, user, token or quota.
    Access(AccessChange),
    /// Changes the catalog. It is refused with `Changed` unless `basis` is the current revision.
    EditCatalog {
        /// The revision of the catalog from which the change was planned.
        basis: ChangeIndex,
        /// The change.
        change: CatalogChange,
    },
    /// Run a `Subscribe`, `CreateGroup` or `ConfigureGroup` that may create only these topics (rule
    /// Z12). The list has no effect below feature level 7.
    CreatingOnly(Vec<TopicName>, Box<ControlRequest>),
    /// Replace the metadata of an empty cluster with that of a backup.
    RestoreCluster(Box<ClusterRestore>),
    /// Report the zones of the partitions' clients. It is handled like `ReportLoad`.
    ReportClients(Arc<ClientReport>),
    /// Report the sizes of the partitions to the controller.
    ReportSizes(Arc<SizeReport>),
    /// Run a `Subscribe`, `CreateGroup`, `ConfigureGroup`, `ExtendGroup`, `UpdateSubscription` or
    /// `Set` that applies only while a topic follows the mirror with this token (rule F14a). The
    /// token has no effect below feature level 10.
    Mirrored(u64, Box<ControlRequest>),
}

/// The response to a [`ControlRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ControlResponse {
    /// The subscription exists, and each of its partitions has committed its start offset.
    Subscribed {
        /// The subscription's topic patterns.
        topics: Vec<TopicPattern>,
    },
    /// The change is committed.
    Done,
    /// The status of the control plane.
    Status(ControlStatus),
    /// The request was rejected, and has no effect.
    Refused(Refused),
    /// The request may or may not have taken effect. Repeat it to find out.
    Unknown,
    /// The resize is committed, and has started these moves.
    Resized(Vec<RangeMove>),
}

/// A report from a shard to the control machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Report {
    /// A publish is waiting for the creation of a topic that is not in the metadata view.
    TopicWanted(TopicName),
    /// A dead letter or a node event is waiting for its topic to be created. Topic creation limits
    /// do not apply.
    InternalTopicWanted(TopicName),
    /// A partition has committed a subscription's start offset.
    CursorFixed {
        /// The subscription.
        subscription: SubscriptionId,
        /// The metadata change that created the subscription.
        created: ChangeIndex,
        /// The partition.
        partition: PartitionId,
    },
    /// A consumer is using the subscription. Sent periodically, so that the subscription does not
    /// expire.
    Used(SubscriptionId),
    /// A partition's leader proposes an ISR change.
    ChangeIsr(IsrChange),
    /// A slow or corrupt replica, to be reported to the controller.
    Replica(ReplicaReport),
    /// The log ends of this shard's partitions.
    LogEnds {
        /// The requesting node.
        asker: DiskId,
        /// The log ends.
        ends: LogEnds,
    },
    /// The partitions of a drain request whose delivery state is committed.
    Drained(Vec<PartitionId>),
    /// The receiver of a key range has committed `Acquired`, so the route can switch.
    RangeAcquired(Transfer),
    /// A partition's leader wants to reserve more offsets. It repeats this until the view has them.
    OffsetsWanted {
        /// The partition.
        partition: PartitionId,
        /// The leader epoch.
        epoch: Epoch,
        /// The first offset that is not needed yet.
        until: Offset,
    },
}

/// The status of the control plane, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ControlStatus {
    /// Whether this boot is registered.
    pub is_registered: bool,
    /// Whether this node is the active controller.
    pub acts: bool,
    /// The status of the metadata Raft group. It names a leader only if one that is backed by a
    /// quorum was seen recently.
    pub raft: RaftStatus,
    /// Cluster time.
    pub time: WallTime,
    /// The difference between this node's wall clock and cluster time, if it exceeds
    /// `CLOCK_OFF_MAX`.
    pub clock_off: Option<Duration>,
    /// The status of each node according to its heartbeats. Empty unless this node is a voter.
    pub sessions: Vec<SessionStatus>,
    /// The number of messages from other nodes that were ignored as invalid or stale.
    pub ignored: u64,
    /// The moves that this node has started to balance load.
    pub load_moves: LoadMoves,
}

/// A node's status according to its heartbeats.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SessionStatus {
    /// The node.
    pub disk: DiskId,
    /// The node's registered boot.
    pub boot: Boot,
    /// The time since the node's last heartbeat.
    pub silent: Duration,
    /// The last metadata change that the node has applied.
    pub applied: ChangeIndex,
    /// The node's last reported wall-clock time, and the local monotonic time of that report;
    /// `None` before the first heartbeat.
    pub wall: Option<(WallTime, Time)>,
}
