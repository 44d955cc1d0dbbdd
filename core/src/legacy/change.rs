//! The positional form of a [`Change`], which feature levels up to 10 store and send.
//!
//! Raft's entries and requests stay positional. From level 11 they hold a last variant of this
//! form, which wraps the tagged frame of the change.

use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::cluster::access::AccessChange;
use crate::cluster::group::GroupConfig;
use crate::cluster::layout::Transfer;
use crate::cluster::metadata::{
    CatalogChange, Change, ClusterRestore, IsrChange, Leaving, LoggedChange, MirroredChange,
    PartitionChange, Registration, Requester, RestoredTopic, SettingKey, SettingUpdate,
    SettingValue,
};
use crate::cluster::pattern::TopicPattern;
use crate::cluster::remote::{Origin, StoreMark};
use crate::cluster::subscription::{Delivery, DeliveryPatch, StartFrom};
use crate::cluster::topic::{ConfigPatch, Resize, TopicConfig};
use crate::ids::{
    Boot, ChangeIndex, ClusterId, DiskId, Epoch, Offset, PartitionId, SettingName, SubscriptionId,
    TopicName,
};
use crate::time::WallTime;
use crate::wire::{BadFrame, tagged};

impl Serialize for Change {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() {
            // This is the derived function, not the method of the trait.
            Change::serialize(self, to)
        } else {
            Positional::from(self.clone()).serialize(to)
        }
    }
}

impl<'de> Deserialize<'de> for Change {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if from.is_human_readable() {
            Change::deserialize(from)
        } else {
            LoggedChange::deserialize(from).map(|logged| logged.change)
        }
    }
}

impl Serialize for LoggedChange {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if self.is_tagged {
            Positional::Tagged(tagged::encode(&self.change).into()).serialize(to)
        } else {
            Positional::from(self.change.clone()).serialize(to)
        }
    }
}

impl<'de> Deserialize<'de> for LoggedChange {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let form = Positional::deserialize(from)?;
        let is_tagged = matches!(form, Positional::Tagged(_));
        let change = Change::try_from(form).map_err(D::Error::custom)?;
        Ok(Self { change, is_tagged })
    }
}

/// The order of the variants and of their fields is the format.
#[derive(Serialize, Deserialize)]
enum Positional {
    Bootstrap(ClusterId),
    Register(Registration),
    Replace(DiskId, Boot, Registration),
    Retire(DiskId, Boot),
    Decommission(DiskId, Leaving),
    Fail(Vec<(DiskId, Boot)>, WallTime, Vec<PartitionChange>),
    Revive(Vec<(DiskId, Boot)>),
    Raise(u32),
    CreateTopic(TopicName, TopicConfig),
    Subscribe(NewSubscription, WallTime),
    ConfigureTopic(TopicName, ConfigPatch, bool),
    RestoreTopic(RestoredTopic, WallTime),
    DeleteTopic(TopicName, PartitionId, Option<Requester>),
    Unsubscribe(SubscriptionId, ChangeIndex, Option<WallTime>, Option<Requester>),
    RecordUse(Vec<SubscriptionId>, WallTime),
    ChangePartitions(Vec<PartitionChange>),
    ChangeIsr((DiskId, Boot), Vec<IsrChange>),
    SetDiskFull(Vec<(DiskId, Boot)>, bool),
    ForceRecovery(Vec<DiskId>),
    ReplaceLostPartitions(TopicName, Vec<(PartitionId, Option<Origin>)>),
    SetObjectStore(StoreMark, Option<StoreMark>),
    Set(Vec<SettingUpdate>),
    CreateTopicWithSettings(TopicName, TopicConfig, Vec<(SettingName, SettingValue)>),
    UpdateSubscription(SubscriptionId, ChangeIndex, DeliveryPatch, WallTime),
    CreateGroup(NewSubscription, GroupConfig, WallTime),
    ConfigureGroup(GroupUpdate),
    Resize(TopicName, Resize, (PartitionId, u64, u64), Option<Requester>),
    SwitchRange(Transfer),
    RestoreTopicWithSettings(RestoredTopic, Vec<(SettingKey, SettingValue)>, WallTime),
    Access(AccessChange),
    ExtendGroup(SubscriptionId, Vec<TopicName>, WallTime),
    Catalog(ChangeIndex, CatalogChange, Option<Requester>),
    SubscribeCreating(NewSubscription, Option<GroupConfig>, WallTime, Vec<TopicName>),
    ConfigureGroupCreating(GroupUpdate, Vec<TopicName>),
    ReserveOffsets(PartitionId, Epoch, Offset),
    RestoreCluster(Box<ClusterRestore>),
    Mirrored(MirroredChange),
    Tagged(Bytes),
}

/// The first fields of the three variants that create a subscription.
#[derive(Serialize, Deserialize)]
struct NewSubscription {
    id: SubscriptionId,
    topics: Vec<TopicPattern>,
    from: StartFrom,
    delivery: Box<Delivery>,
}

impl NewSubscription {
    fn into_change(
        self,
        group: Option<GroupConfig>,
        at: WallTime,
        creatable: Option<Vec<TopicName>>,
    ) -> Change {
        let Self { id, topics, from, delivery } = self;
        Change::Subscribe { id, topics, from, delivery, at, group, creatable }
    }
}

/// The first fields of the two variants that configure a group.
#[derive(Serialize, Deserialize)]
struct GroupUpdate {
    id: SubscriptionId,
    created: ChangeIndex,
    topics: Vec<TopicPattern>,
    delivery: Box<DeliveryPatch>,
    config: GroupConfig,
    at: WallTime,
}

impl GroupUpdate {
    fn into_change(self, creatable: Option<Vec<TopicName>>) -> Change {
        let Self { id, created, topics, delivery, config, at } = self;
        Change::ConfigureGroup { id, created, topics, delivery, config, at, creatable }
    }
}

impl From<Change> for Positional {
    fn from(change: Change) -> Self {
        match change {
            Change::Bootstrap { cluster } => Self::Bootstrap(cluster),
            Change::Register(registration) => Self::Register(registration),
            Change::Replace { disk, boot, by } => Self::Replace(disk, boot, by),
            Change::Retire { disk, boot } => Self::Retire(disk, boot),
            Change::Decommission { disk, mode } => Self::Decommission(disk, mode),
            Change::Fail { nodes, at, changes } => Self::Fail(nodes, at, changes),
            Change::Revive { nodes } => Self::Revive(nodes),
            Change::Raise { level } => Self::Raise(level),
            Change::ConfigureTopic { name, patch, reset } => {
                Self::ConfigureTopic(name, patch, reset)
            }
            Change::DeleteTopic { name, first, requester } => {
                Self::DeleteTopic(name, first, requester)
            }
            Change::Unsubscribe { id, created, unused_since, requester } => {
                Self::Unsubscribe(id, created, unused_since, requester)
            }
            Change::RecordUse { subscriptions, at } => Self::RecordUse(subscriptions, at),
            Change::ChangePartitions { changes } => Self::ChangePartitions(changes),
            Change::ChangeIsr { by, changes } => Self::ChangeIsr(by, changes),
            Change::SetDiskFull { nodes, is_full } => Self::SetDiskFull(nodes, is_full),
            Change::ForceRecovery { lost } => Self::ForceRecovery(lost),
            Change::ReplaceLostPartitions { topic, partitions } => {
                Self::ReplaceLostPartitions(topic, partitions)
            }
            Change::SetObjectStore { store, instead_of } => Self::SetObjectStore(store, instead_of),
            Change::Set { updates } => Self::Set(updates),
            Change::UpdateSubscription { id, created, patch, at } => {
                Self::UpdateSubscription(id, created, patch, at)
            }
            Change::Resize { name, resize, basis, requester } => {
                Self::Resize(name, resize, basis, requester)
            }
            Change::SwitchRange(transfer) => Self::SwitchRange(transfer),
            Change::Access(change) => Self::Access(change),
            Change::ExtendGroup { id, topics, at } => Self::ExtendGroup(id, topics, at),
            Change::Catalog { basis, change, requester } => Self::Catalog(basis, change, requester),
            Change::ReserveOffsets { partition, epoch, until } => {
                Self::ReserveOffsets(partition, epoch, until)
            }
            Change::RestoreCluster(restore) => Self::RestoreCluster(restore),
            Change::Mirrored(change) => Self::Mirrored(change),
            Change::CreateTopic { name, config, settings, .. } if settings.is_empty() => {
                Self::CreateTopic(name, config)
            }
            Change::CreateTopic { name, config, settings, .. } => {
                Self::CreateTopicWithSettings(name, config, settings)
            }
            Change::RestoreTopic { topic, settings, at } if settings.is_empty() => {
                Self::RestoreTopic(topic, at)
            }
            Change::RestoreTopic { topic, settings, at } => {
                Self::RestoreTopicWithSettings(topic, settings, at)
            }
            Change::Subscribe { id, topics, from, delivery, at, group, creatable } => {
                let new = NewSubscription { id, topics, from, delivery };
                match (group, creatable) {
                    (None, None) => Self::Subscribe(new, at),
                    (Some(config), None) => Self::CreateGroup(new, config, at),
                    (group, Some(creatable)) => Self::SubscribeCreating(new, group, at, creatable),
                }
            }
            Change::ConfigureGroup { id, created, topics, delivery, config, at, creatable } => {
                let update = GroupUpdate { id, created, topics, delivery, config, at };
                match creatable {
                    None => Self::ConfigureGroup(update),
                    Some(creatable) => Self::ConfigureGroupCreating(update, creatable),
                }
            }
        }
    }
}

impl TryFrom<Positional> for Change {
    type Error = BadFrame;

    fn try_from(old: Positional) -> Result<Self, BadFrame> {
        use Positional as Old;
        Ok(match old {
            Old::Tagged(frame) => tagged::decode(&frame)?,
            Old::Bootstrap(cluster) => Self::Bootstrap { cluster },
            Old::Register(registration) => Self::Register(registration),
            Old::Replace(disk, boot, by) => Self::Replace { disk, boot, by },
            Old::Retire(disk, boot) => Self::Retire { disk, boot },
            Old::Decommission(disk, mode) => Self::Decommission { disk, mode },
            Old::Fail(nodes, at, changes) => Self::Fail { nodes, at, changes },
            Old::Revive(nodes) => Self::Revive { nodes },
            Old::Raise(level) => Self::Raise { level },
            Old::ConfigureTopic(name, patch, reset) => Self::ConfigureTopic { name, patch, reset },
            Old::DeleteTopic(name, first, requester) => {
                Self::DeleteTopic { name, first, requester }
            }
            Old::Unsubscribe(id, created, unused_since, requester) => {
                Self::Unsubscribe { id, created, unused_since, requester }
            }
            Old::RecordUse(subscriptions, at) => Self::RecordUse { subscriptions, at },
            Old::ChangePartitions(changes) => Self::ChangePartitions { changes },
            Old::ChangeIsr(by, changes) => Self::ChangeIsr { by, changes },
            Old::SetDiskFull(nodes, is_full) => Self::SetDiskFull { nodes, is_full },
            Old::ForceRecovery(lost) => Self::ForceRecovery { lost },
            Old::ReplaceLostPartitions(topic, partitions) => {
                Self::ReplaceLostPartitions { topic, partitions }
            }
            Old::SetObjectStore(store, instead_of) => Self::SetObjectStore { store, instead_of },
            Old::Set(updates) => Self::Set { updates },
            Old::UpdateSubscription(id, created, patch, at) => {
                Self::UpdateSubscription { id, created, patch, at }
            }
            Old::Resize(name, resize, basis, requester) => {
                Self::Resize { name, resize, basis, requester }
            }
            Old::SwitchRange(transfer) => Self::SwitchRange(transfer),
            Old::Access(change) => Self::Access(change),
            Old::ExtendGroup(id, topics, at) => Self::ExtendGroup { id, topics, at },
            Old::Catalog(basis, change, requester) => Self::Catalog { basis, change, requester },
            Old::ReserveOffsets(partition, epoch, until) => {
                Self::ReserveOffsets { partition, epoch, until }
            }
            Old::RestoreCluster(restore) => Self::RestoreCluster(restore),
            Old::Mirrored(change) => Self::Mirrored(change),
            Old::CreateTopic(name, config) => Self::create_topic(name, config),
            Old::CreateTopicWithSettings(name, config, settings) => {
                Self::CreateTopic { name, config, settings, planned_from: None }
            }
            Old::RestoreTopic(topic, at) => Self::RestoreTopic { topic, settings: Vec::new(), at },
            Old::RestoreTopicWithSettings(topic, settings, at) => {
                Self::RestoreTopic { topic, settings, at }
            }
            Old::Subscribe(new, at) => new.into_change(None, at, None),
            Old::CreateGroup(new, config, at) => new.into_change(Some(config), at, None),
            Old::SubscribeCreating(new, group, at, creatable) => {
                new.into_change(group, at, Some(creatable))
            }
            Old::ConfigureGroup(update) => update.into_change(None),
            Old::ConfigureGroupCreating(update, creatable) => update.into_change(Some(creatable)),
        })
    }
}
