//! The state of Kafka's groups beside their cursors, which a switchover carries over (rule F19).

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use sprawl_core::broker::command::{Command, CommandResponse, CursorAction, MirrorCommand};
use sprawl_core::broker::log::{CommitStamp, CommittedOffset, OFFSET_METADATA_BYTES_MAX};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{SettingKey, SettingScope, SettingUpdate, View};
use sprawl_core::cluster::subscription::{DeliveryPatch, Expires};
use sprawl_core::ids::{PartitionId, SubscriptionId, TopicName};
use sprawl_core::tasks::groups::{
    Committer, GroupAction, GroupReply, OffsetsAction, OffsetsReply, OffsetsRequest,
};
use sprawl_server_service::ServiceError;
use sprawl_server_service::groups::commands::{CHANGE_WAIT, bad_reply};
use sprawl_server_service::groups::shares::share_of;
use tokio::time::Instant;

use crate::Mirrors;
use crate::consumers::{cursor_command, reads_only_copies};
use crate::definition::Mirror;
use crate::protocol::{ConsumerKind, SourceConsumer};
use crate::source::CONCURRENT_REQUESTS;

/// The prefix of a group's configs, and of the marks of a share group's unstarted partitions.
const SETTINGS_PREFIX: &str = "kafka.";

/// A group, a partition, and the group's commit for it.
type Commit = (SubscriptionId, TopicName, u32, CommittedOffset);

/// The Kafka state of a survey's consumers.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct KafkaGroups {
    /// The share groups to which some of the consumers belong.
    pub(crate) share_groups: BTreeSet<SubscriptionId>,
    settings: Vec<(SubscriptionId, Vec<SettingUpdate>)>,
    /// The commits that have metadata.
    commits: Vec<Commit>,
}

impl KafkaGroups {
    pub(crate) fn of(view: &View, consumers: &[SourceConsumer]) -> Self {
        let ids = consumers.iter().map(|one| &one.id);
        let owners = ids.clone().filter_map(|id| share_of(view, id.as_str())?.0.parse().ok());
        let share_groups: BTreeSet<SubscriptionId> = owners.collect();
        let settings =
            ids.chain(&share_groups).map(|id| (id.clone(), settings_of(view, id))).collect();
        Self { share_groups, settings, commits: Vec::new() }
    }
}

impl Mirrors {
    /// Adds the commits of the consumers to `groups`.
    pub(crate) async fn export_commits(
        &self,
        consumers: &[SourceConsumer],
        groups: &mut KafkaGroups,
    ) -> Result<(), ServiceError> {
        let mut reads = Vec::new();
        for one in consumers.iter().filter(|one| !matches!(one.kind, ConsumerKind::Subscription)) {
            reads.extend(
                one.offsets.iter().map(|(topic, at, _)| self.read_commit(&one.id, topic, *at)),
            );
        }
        let commits: Vec<_> =
            stream::iter(reads).buffered(CONCURRENT_REQUESTS.get()).try_collect().await?;
        groups.commits.extend(commits.into_iter().flatten().filter(|it| !it.3.metadata.is_empty()));
        Ok(())
    }

    /// Copies the state, once the consumers exist and their cursors are in place.
    pub(crate) async fn import_kafka_groups(
        &self,
        mirror: &Mirror,
        groups: &KafkaGroups,
    ) -> Result<(), ServiceError> {
        for id in &groups.share_groups {
            let create = ControlRequest::ExtendGroup { id: id.clone(), topics: Vec::new() };
            if !self.service.view().subscriptions.contains_key(id) {
                self.change_consumer(mirror, create).await?;
            }
            if self.service.view().settings.is_kafka_group(id) {
                let patch = DeliveryPatch { expires: Some(Expires::Never), ..Default::default() };
                let keep = ControlRequest::UpdateSubscription { id: id.clone(), patch };
                self.change_consumer(mirror, keep).await?;
            }
        }
        for (id, wanted) in &groups.settings {
            let view = self.service.view();
            let is_copy =
                view.subscriptions.get(id).is_some_and(|it| reads_only_copies(mirror, &view, it))
                    && !self.is_local(mirror, id);
            let mut updates = settings_of(&view, id);
            if is_copy && updates != *wanted {
                updates.retain(|(key, _)| wanted.iter().all(|(other, _)| other != key));
                updates.iter_mut().for_each(|(_, value)| *value = None);
                // The source may write only the settings of this consumer.
                updates.extend(wanted.iter().filter(|(key, _)| is_setting_of(key, id)).cloned());
                self.change_consumer(mirror, ControlRequest::Set(updates)).await?;
            }
        }
        let writes: Vec<_> =
            groups.commits.iter().map(|it| self.write_commit(mirror, it)).collect();
        stream::iter(writes).buffer_unordered(CONCURRENT_REQUESTS.get()).try_collect().await
    }

    async fn read_commit(
        &self,
        id: &SubscriptionId,
        topic: &TopicName,
        number: u32,
    ) -> Result<Option<Commit>, ServiceError> {
        let view = self.service.view();
        let found = view.subscriptions.get(id).zip(view.partition_number(topic, number));
        let Some((group, partition)) = found else { return Ok(None) };
        let reply = self.call_offsets(id, OffsetsAction::Read(vec![partition.id])).await?;
        let OffsetsReply::Pending(mut pending) = reply else { return Err(bad_reply()) };
        let read = Command::Cursor(cursor_command(group, CursorAction::ReadOffset));
        let commit = match pending.pop().and_then(|it| it.unapplied) {
            Some(unapplied) => unapplied,
            None => {
                let response = self.command_partition(topic, number, read).await?;
                let CommandResponse::Offset(stored) = response else { return Err(bad_reply()) };
                stored
            }
        };
        Ok(commit.map(|commit| (id.clone(), topic.clone(), number, commit)))
    }

    /// Stores a commit with its metadata, unless the group has members here.
    async fn write_commit(&self, mirror: &Mirror, entry: &Commit) -> Result<(), ServiceError> {
        let (id, topic, number, commit) = entry;
        let view = self.service.view();
        let Some(group) = view.subscriptions.get(id) else { return Ok(()) };
        let is_copy = view.settings.is_group(id)
            && mirror.owns(&view, topic)
            && group.matched.contains(topic)
            && !self.is_local(mirror, id);
        if !is_copy || commit.metadata.len() > OFFSET_METADATA_BYTES_MAX {
            return Ok(());
        }
        if view.partition_number(topic, *number).is_none() {
            return Ok(());
        }
        // Leader epochs differ between the clusters. A negative one stands for a negative offset.
        let leader_epoch = commit.leader_epoch.filter(|epoch| epoch.cast_signed() < 0);
        let commit = CommittedOffset { leader_epoch, ..commit.clone() };
        let reply = self.call_offsets(id, commit_without_member(Vec::new())).await?;
        if matches!(reply, OffsetsReply::Rejected(_)) {
            return Ok(());
        }
        // The coordinator would pass the commit on even after a promotion (rule F14a).
        let action = CursorAction::RecordOffset(CommitStamp::default(), Some(commit));
        let command = cursor_command(group, action);
        let command = Command::Mirror(MirrorCommand::Cursor { token: mirror.token, command });
        let change = self.command_partition(topic, *number, command);
        let deadline = Instant::now() + CHANGE_WAIT;
        self.service.groups().move_cursor(id, (topic, *number), deadline, change).await.map(drop)
    }

    async fn call_offsets(
        &self,
        id: &SubscriptionId,
        action: OffsetsAction,
    ) -> Result<OffsetsReply, ServiceError> {
        let request =
            GroupAction::Offsets(OffsetsRequest { view: self.service.view().version, action });
        let reply = self.service.groups().call(id, request, Instant::now() + CHANGE_WAIT).await?;
        if let GroupReply::Offsets(reply) = reply { Ok(reply) } else { Err(bad_reply()) }
    }
}

/// Returns the commit of a client that is no member. A group that has members rejects it.
fn commit_without_member(offsets: Vec<(PartitionId, CommittedOffset)>) -> OffsetsAction {
    let committer = Committer { generation: -1, member: String::new(), instance: None };
    OffsetsAction::Commit { committer, producer: None, offsets }
}

fn settings_of(view: &View, id: &SubscriptionId) -> Vec<SettingUpdate> {
    let scope = SettingScope::Subscription(id.clone());
    let key = |name| SettingKey { scope: scope.clone(), name };
    let all = view.settings.with_prefix(&scope, SETTINGS_PREFIX);
    all.map(|(name, value)| (key(name.clone()), Some((**value).clone()))).collect()
}

fn is_setting_of(key: &SettingKey, id: &SubscriptionId) -> bool {
    key.scope == SettingScope::Subscription(id.clone())
        && key.name.as_str().starts_with(SETTINGS_PREFIX)
}
