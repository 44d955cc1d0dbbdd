//! Reading, committing and resetting the offsets of consumer groups and plain subscriptions.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::broker::command::{
    Command, CommandResponse, CursorAction, CursorCommand, CursorPosition, CursorTarget,
    PartitionCommand,
};
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::cluster::access::Action;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::subscription::{StartFrom, Subscription};
use sprawl_core::error::{GroupError, Refused};
use sprawl_core::ids::{Generation, MemberId, Offset, PartitionId, SubscriptionId, TopicName};
use sprawl_core::tasks::groups::{GroupAction, OffsetsAction, OffsetsRequest};
use tokio::time::Instant;

use super::Groups;
use super::commands::{CHANGE_WAIT, CONCURRENT_COMMANDS_MAX, REPORT_WAIT, bad_reply};
use super::kafka_members::CursorMove;
use crate::authorization::Need;
use crate::messages::start_position::TIME_HINT;
use crate::topics::find_topic;
use crate::{Caller, ServiceError, response};

/// The maximum number of cursors that one request reads or resets.
pub(super) const CURSORS_MAX: usize = 10_000;
/// The lowest offset that may be a Unix timestamp, given by mistake.
const TIMESTAMP_MIN: Offset = Offset(1_000_000_000);

/// A selection of cursors. `None` matches every value.
pub struct CursorFilter {
    /// A group or a plain subscription. `None` selects all groups.
    pub group: Option<SubscriptionId>,
    /// Selects one topic.
    pub topic: Option<TopicName>,
    /// Selects one partition.
    pub partition: Option<u32>,
}

/// The cursor of a group or plain subscription in one partition.
#[derive(Clone, Debug)]
pub struct CursorKey {
    /// The subscription's metadata.
    pub subscription: Arc<Subscription>,
    /// The name of the topic.
    pub topic: TopicName,
    /// The number of the partition in its topic.
    pub partition: u32,
    /// The id of the partition. Offsets that were read in it mean nothing in a later one.
    pub partition_id: PartitionId,
}

/// A cursor and its position, or the reason why its partition did not report it.
#[derive(Debug)]
pub struct CursorReport {
    /// The cursor that this is about.
    pub key: CursorKey,
    /// The position, or why it could not be read.
    pub position: Result<CursorPosition, ServiceError>,
}

/// The positions of the selected cursors, ordered by group, topic and partition.
pub struct OffsetListing {
    /// The cursors that the filter selected.
    pub cursors: Vec<CursorReport>,
    /// Whether more than [`CURSORS_MAX`] cursors were selected.
    pub is_truncated: bool,
}

/// A request to commit an offset.
pub struct OffsetCommit {
    /// The id of the group.
    pub group: SubscriptionId,
    /// The name of the topic.
    pub topic: TopicName,
    /// The number of the partition in its topic.
    pub partition: u32,
    /// The next offset to deliver.
    pub offset: Offset,
    /// If set, it must be the group's current generation.
    pub generation: Option<Generation>,
    /// If set, the id of the member that must own the partition.
    pub member: Option<SubscriptionId>,
}

/// The position of a reset.
#[derive(Clone, Copy)]
pub struct ResetPosition {
    /// The request field that holds the position. Errors name it.
    pub field: &'static str,
    /// The new position.
    pub to: StartFrom,
}

/// The reset of one cursor.
struct PlannedReset {
    key: CursorKey,
    current: CursorPosition,
    target: CursorTarget,
}

/// Returns the age of the oldest unacknowledged message; zero without lag.
pub fn lag_time(position: &CursorPosition) -> Duration {
    let oldest = position.oldest.unwrap_or(position.now);
    Duration::from_millis(position.now.0.saturating_sub(oldest.0))
}

impl Groups<'_> {
    /// Checks that the filter's group, topic and partition exist, so that a front end can reject a
    /// request before it reads the body.
    pub async fn prepare_reset(
        self,
        caller: &Caller,
        filter: &CursorFilter,
    ) -> Result<(), ServiceError> {
        self.select_cursors(caller, Some(Action::Manage), filter).await.map(drop)
    }

    /// Reads committed offsets and lag.
    pub async fn read_offsets(
        self,
        caller: &Caller,
        filter: &CursorFilter,
    ) -> Result<OffsetListing, ServiceError> {
        let mut keys = self.select_cursors(caller, None, filter).await?;
        let is_truncated = keys.len() > CURSORS_MAX;
        keys.truncate(CURSORS_MAX);
        let mut cursors = self.read_cursors(keys, CursorAction::Report, REPORT_WAIT).await;
        self.add_kafka_owners(&mut cursors).await;
        Ok(OffsetListing { cursors, is_truncated })
    }

    /// Acknowledges everything below an offset, or rewinds to it.
    pub async fn commit_offset(
        self,
        caller: &Caller,
        commit: OffsetCommit,
    ) -> Result<(), ServiceError> {
        let OffsetCommit { group, topic, partition, offset, generation, member } = commit;
        let filter =
            CursorFilter { group: Some(group), topic: Some(topic), partition: Some(partition) };
        for key in self.select_cursors(caller, Some(Action::Consume), &filter).await? {
            let member = self.check_committer(&key.subscription.id, generation, &member).await?;
            self.service.messages().mark_local_use(&key.subscription.id).await?;
            let action = CursorAction::Commit { offset, generation, member };
            if member.is_some() {
                self.run_on_cursor(&key, action, Instant::now() + CHANGE_WAIT).await?;
            } else if !self.commit_kafka_offset(&key, offset).await? {
                self.check_no_kafka_members(&key.subscription.id).await?;
                self.run_on_cursor(&key, action, Instant::now() + CHANGE_WAIT).await?;
                self.confirm_move(&key.subscription.id).await?;
            }
        }
        Ok(())
    }

    /// Restarts delivery at a position, unless the group has Kafka members (rule Q19). After an
    /// unknown outcome, some partitions may be reset.
    pub async fn reset_offsets(
        self,
        caller: &Caller,
        filter: &CursorFilter,
        position: ResetPosition,
    ) -> Result<Vec<CursorReport>, ServiceError> {
        let keys = self.select_cursors(caller, Some(Action::Manage), filter).await?;
        if keys.len() > CURSORS_MAX {
            let reason = format!("more than {CURSORS_MAX} partitions; reset one topic at a time");
            return Err(ServiceError::invalid("topic", reason));
        }
        let Some(id) = &filter.group else {
            return Err(ServiceError::invalid("group", "a reset needs a group or a subscription"));
        };
        self.check_no_kafka_members(id).await?;
        let plan = self.plan_reset(keys, position).await?;
        self.service.messages().mark_local_use(id).await?;
        let moves: Vec<CursorMove<'_>> = plan.iter().map(PlannedReset::as_move).collect();
        if self.move_kafka_offsets(id, &moves).await? {
            let keys = plan.into_iter().map(|reset| reset.key).collect();
            return Ok(self.read_cursors(keys, CursorAction::Report, REPORT_WAIT).await);
        }
        if self.service.view().settings.is_kafka_group(id) {
            // The coordinator may have refused the move because of a member that has just joined.
            self.check_no_kafka_members(id).await?;
        }
        let reports = self.reset_cursors(plan).await?;
        self.confirm_move(id).await?;
        Ok(reports)
    }

    /// Commits an offset through the coordinator, if only Kafka clients have used the group.
    /// Returns whether it did.
    async fn commit_kafka_offset(
        self,
        key: &CursorKey,
        offset: Offset,
    ) -> Result<bool, ServiceError> {
        let id = &key.subscription.id;
        if !self.service.view().settings.is_kafka_group(id) {
            return Ok(false);
        }
        let deadline = Instant::now() + CHANGE_WAIT;
        let from = self.report_cursor(key.clone(), CursorAction::Read, deadline).await.position?;
        if offset > from.end {
            return Err(GroupError::OffsetBeyondEnd { offset, end: from.end }.into());
        }
        self.move_kafka_offsets(id, &[CursorMove { key, from: &from, to: offset }]).await
    }

    async fn reset_cursors(
        self,
        plan: Vec<PlannedReset>,
    ) -> Result<Vec<CursorReport>, ServiceError> {
        let deadline = Instant::now() + CHANGE_WAIT;
        let resets = stream::iter(plan).map(|PlannedReset { key, target, .. }| {
            self.report_cursor(key, CursorAction::Reset(target), deadline)
        });
        let reports: Vec<CursorReport> =
            resets.buffered(CONCURRENT_COMMANDS_MAX.normal()).collect().await;
        let failed = reports.iter().find_map(|one| Some((&one.key, one.position.as_ref().err()?)));
        let Some((key, error)) = failed else { return Ok(reports) };
        if reports.iter().all(|one| matches!(one.position, Err(ServiceError::Refused(_)))) {
            return Err(error.clone());
        }
        Err(ServiceError::OutcomeUnknown(format!(
            "only some partitions may have been reset; send the request again. Partition {} of \
             topic '{}': {error}",
            key.partition, key.topic
        )))
    }

    /// Reads cursors concurrently. Those that take longer than `wait` in total report an error.
    /// Checks no permission.
    pub async fn read_cursors(
        self,
        keys: Vec<CursorKey>,
        read: CursorAction,
        wait: Duration,
    ) -> Vec<CursorReport> {
        let deadline = Instant::now() + wait;
        // Unordered, so that a partition without a leader does not hold up those after it.
        let reads = stream::iter(keys).map(|key| self.report_cursor(key, read.clone(), deadline));
        let mut reports: Vec<CursorReport> =
            reads.buffer_unordered(CONCURRENT_COMMANDS_MAX.normal()).collect().await;
        reports.sort_by(|one, other| one.key.order().cmp(&other.key.order()));
        reports
    }

    /// Returns the target of each cursor. Every partition's leader must confirm its end, so that a
    /// reset that cannot succeed changes nothing, and a valid offset is not rejected (rule R9).
    async fn plan_reset(
        self,
        keys: Vec<CursorKey>,
        ResetPosition { field, to }: ResetPosition,
    ) -> Result<Vec<PlannedReset>, ServiceError> {
        let mut keys_read = Vec::new();
        let mut highest_end = None;
        let reports = self.read_cursors(keys, CursorAction::Read, CHANGE_WAIT).await;
        for CursorReport { key, position } in reports {
            let position = position?;
            highest_end = highest_end.max(Some(position.end));
            keys_read.push((key, position));
        }
        if let (StartFrom::Offset(offset), Some(end)) = (to, highest_end)
            && offset > end
        {
            let mut reason = format!("offset {offset} is beyond the end, which is {end}");
            if field == "to" && offset >= TIMESTAMP_MIN {
                reason = format!("{reason}; {TIME_HINT}");
            }
            return Err(ServiceError::invalid(field, reason));
        }
        if let StartFrom::Time(at) = to {
            self.service.subscriptions().await_cluster_time(field, at).await?;
        }
        let targets =
            stream::iter(keys_read).map(|(key, current)| self.resolve_target(key, current, to));
        let commands_max = CONCURRENT_COMMANDS_MAX.get();
        targets.buffered(commands_max).try_collect().await
    }

    async fn resolve_target(
        self,
        key: CursorKey,
        current: CursorPosition,
        to: StartFrom,
    ) -> Result<PlannedReset, ServiceError> {
        let target = match to {
            StartFrom::Earliest => CursorTarget::Earliest,
            StartFrom::Latest => CursorTarget::Latest,
            StartFrom::Offset(offset) => CursorTarget::Offset(offset),
            StartFrom::Time(at) => {
                let topic = key.topic.clone();
                let partition = key.partition;
                let wait = Duration::ZERO;
                let from = FetchFrom::Time(at);
                let request = Request::Fetch { topic, partition, from, count_max: 1, wait };
                let page = response::fetched(
                    self.service.messages().read_from_leader(request, wait).await,
                )?;
                if page.partition_id != key.partition_id {
                    return Err(Refused::NoTopic(key.topic).into());
                }
                CursorTarget::Offset(
                    page.records.first().map_or(page.next, |one| one.header().offset),
                )
            }
        };
        Ok(PlannedReset { key, current, target })
    }

    /// Checks a commit's generation and member with the coordinator, which knows of rebalances that
    /// did not move the partition.
    async fn check_committer(
        self,
        group: &SubscriptionId,
        generation: Option<Generation>,
        member_id: &Option<SubscriptionId>,
    ) -> Result<Option<MemberId>, ServiceError> {
        if generation.is_none() && member_id.is_none() {
            return Ok(None);
        }
        if !self.service.view().settings.is_group(group) {
            let detail = format!("'{group}' is a subscription, which has no members or generation");
            return Err(ServiceError::Conflict(detail));
        }
        let foreign = |id: &SubscriptionId| {
            ServiceError::Conflict(format!("'{id}' is not a member of consumer group '{group}'"))
        };
        let own = |id: &SubscriptionId| {
            let split = id.split_member().filter(|(its_group, _)| its_group == group);
            split.map(|(_, member)| member).ok_or_else(|| foreign(id))
        };
        let member = member_id.as_ref().map(own).transpose()?;
        let action = GroupAction::Validate { generation, member };
        match self.call(group, action, Instant::now() + CHANGE_WAIT).await {
            Ok(_) => Ok(member),
            Err(ServiceError::Refused(Refused::Group(GroupError::NoMember(id)))) => {
                Err(foreign(&id))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the cursors that the filter selects, up to one more than [`CURSORS_MAX`].
    ///
    /// `change` is the action that the caller needs in order to move them; `None` for a read.
    async fn select_cursors(
        self,
        caller: &Caller,
        change: Option<Action>,
        filter: &CursorFilter,
    ) -> Result<Vec<CursorKey>, ServiceError> {
        self.authorize_cursors(caller, change, filter)?;
        let view = self.service.await_view(|view| filter.check(view).is_ok()).await;
        // The view may have shown the group only now.
        self.authorize_cursors(caller, change, filter)?;
        let visible = self.service.access().visibility(caller)?;
        filter.check(&view)?;
        let ids: Vec<&SubscriptionId> =
            filter.group.as_ref().map_or_else(|| view.settings.groups().collect(), |id| vec![id]);
        let ids = ids.into_iter().filter(|id| visible.has_group(id));
        let subscriptions = ids.filter_map(|id| view.subscriptions.get(id));
        let keys = subscriptions.flat_map(|one| CursorKey::all_of(&view, one)).filter(|key| {
            filter.topic.as_ref().is_none_or(|topic| *topic == key.topic)
                && filter.partition.is_none_or(|number| number == key.partition)
                && visible.has_topic(&key.topic)
        });
        Ok(keys.take(CURSORS_MAX + 1).collect())
    }

    fn authorize_cursors(
        self,
        caller: &Caller,
        change: Option<Action>,
        filter: &CursorFilter,
    ) -> Result<(), ServiceError> {
        let group = match (&filter.group, change) {
            (Some(id), Some(action)) => Some(Need::Subscription(action, id)),
            (Some(id), None) => Some(Need::DescribeGroup(id.as_str())),
            (None, Some(_)) => Some(Need::ADMIN),
            (None, None) => None,
        };
        let topic = filter.topic.as_ref().map(|topic| Need::DescribeTopic(topic.as_str()));
        group
            .into_iter()
            .chain(topic)
            .try_for_each(|need| self.service.access().authorize(caller, need))
    }

    async fn report_cursor(
        self,
        key: CursorKey,
        action: CursorAction,
        deadline: Instant,
    ) -> CursorReport {
        let is_read = matches!(action, CursorAction::Read | CursorAction::Report);
        let position = match self.run_on_cursor(&key, action, deadline).await {
            Err(ServiceError::OutcomeUnknown(_)) if is_read => {
                Err(ServiceError::Unavailable("the partition's leader did not respond".to_owned()))
            }
            result => result,
        };
        CursorReport { key, position }
    }

    async fn run_on_cursor(
        self,
        key: &CursorKey,
        action: CursorAction,
        deadline: Instant,
    ) -> Result<CursorPosition, ServiceError> {
        let Subscription { id, created, .. } = &*key.subscription;
        let build = |view: &View| {
            let found = view.subscriptions.get(id).filter(|found| found.created == *created);
            check_consumes(found.ok_or_else(|| GroupError::NoGroup(id.clone()))?, &key.topic)?;
            let command = Command::Cursor(CursorCommand {
                subscription: id.clone(),
                created: *created,
                action: action.clone(),
            });
            Ok(Request::Command(Box::new(PartitionCommand {
                topic: key.topic.clone(),
                partition: key.partition,
                of: Some(key.partition_id),
                command,
            })))
        };
        let command = self.run_command(deadline, &build, cursor_position);
        if matches!(action, CursorAction::Reset(_) | CursorAction::Commit { member: None, .. }) {
            return Box::pin(self.move_cursor(id, (&key.topic, key.partition), deadline, command))
                .await;
        }
        command.await
    }

    /// Runs a command that moves a cursor, and makes the group's coordinator forget the offset
    /// before and after it (rule Q8).
    pub async fn move_cursor<T>(
        self,
        id: &SubscriptionId,
        (topic, number): (&TopicName, u32),
        deadline: Instant,
        command: impl Future<Output = Result<T, ServiceError>>,
    ) -> Result<T, ServiceError> {
        let view = self.service.view();
        let partition = match view.partition_number(topic, number) {
            Some(partition) if view.settings.is_group(id) => partition,
            Some(_) | None => return command.await,
        };
        let forget = |has_moved| {
            let action = OffsetsAction::Forget { partitions: vec![partition.id], has_moved };
            let request = OffsetsRequest { view: view.version, action };
            self.call(id, GroupAction::Offsets(request), deadline)
        };
        forget(false).await?;
        match (command.await, forget(true).await) {
            (Ok(_), Err(error)) => Err(crate::topics::topic_change::incomplete(&error)),
            (result, _) => result,
        }
    }
}

impl PlannedReset {
    fn as_move(&self) -> CursorMove<'_> {
        let to = match self.target {
            CursorTarget::Earliest => self.current.start,
            CursorTarget::Latest => self.current.end,
            CursorTarget::Offset(offset) => offset,
        };
        CursorMove { key: &self.key, from: &self.current, to }
    }
}

impl CursorKey {
    /// Returns the cursors of a subscription, ordered by topic and partition.
    pub(super) fn all_of<'a>(
        view: &'a View,
        subscription: &'a Arc<Subscription>,
    ) -> impl Iterator<Item = Self> + 'a {
        view.partitions_of(subscription).map(|partition| Self {
            subscription: subscription.clone(),
            topic: partition.topic.clone(),
            partition: partition.number,
            partition_id: partition.id,
        })
    }

    /// Returns the key by which reports are sorted.
    pub fn order(&self) -> (&SubscriptionId, &TopicName, u32) {
        (&self.subscription.id, &self.topic, self.partition)
    }
}

impl CursorFilter {
    /// Checks that everything that the filter names exists, and that the cluster has offsets.
    fn check(&self, view: &View) -> Result<(), ServiceError> {
        let find = |id: &SubscriptionId| {
            view.subscriptions.get(id).ok_or_else(|| GroupError::NoGroup(id.clone()))
        };
        let subscription = self.group.as_ref().map(find).transpose()?;
        if let Some(name) = &self.topic {
            let count = find_topic(view, name)?.partitions.len();
            if let Some(number) = self.partition.filter(|number| *number as usize >= count) {
                return Err(Refused::NoPartition(name.clone(), number).into());
            }
            subscription.map_or(Ok(()), |found| check_consumes(found, name))?;
        } else if let (Some(found), Some(number)) = (subscription, self.partition)
            && view.partitions_of(found).all(|partition| partition.number != number)
        {
            let detail = format!("no topic of '{}' has a partition {number}", found.id);
            return Err(ServiceError::NotFound(detail));
        }
        Ok(())
    }
}

fn check_consumes(subscription: &Subscription, topic: &TopicName) -> Result<(), ServiceError> {
    if subscription.matched.contains(topic) {
        return Ok(());
    }
    Err(ServiceError::NotFound(format!("'{}' does not consume topic '{topic}'", subscription.id)))
}

fn cursor_position(response: CommandResponse) -> Result<CursorPosition, ServiceError> {
    if let CommandResponse::Cursor(position) = response { Ok(position) } else { Err(bad_reply()) }
}
