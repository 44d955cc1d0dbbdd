//! Copies subscriptions and consumer groups with their committed offsets (rule F14).
//!
//! The source exports its consumers, and the target creates them and moves their cursors. A cursor
//! follows the source in both directions, but only within the messages that the copy has.
//!
//! The mirror advances a cursor by acknowledging the messages below the offset, which never
//! moves it backwards. A delayed commit would rewind a cursor that a switchover has moved
//! further, and drop its acknowledged ranges (rule F19). A commit is used only to move backwards.
//! Each change carries the mirror's token, so that a promoted topic refuses it (rule F14a).
//!
//! # F14. A consumer's offset is copied up to the mirrored end
//!
//! *Without it:* the offset is ahead of the copy at a failover, and the consumer skips new
//! messages.
//!
//! # F14a. A mirror changes consumers only while its topics follow it
//!
//! Each change carries the mirror's token, which the leader checks as in F10. A Kafka commit
//! therefore goes straight to the cursor (Q8), and keeps the cursor's stamp (Q6).
//!
//! A metadata change that creates or configures a consumer carries the token too
//! (`Change::Mirrored`). It applies only if some topic follows the mirror at that point of the Raft
//! log. A promotion takes the token from all topics in one change.
//!
//! The token does not order one mirror's changes. A delayed rewind that arrives between a
//! switchover's last copy and its promotion still applies, and repeats messages that were
//! acknowledged at the source.
//!
//! *Without it:* a delayed rewind arrives after the promotion, and undoes what consumers have
//! acknowledged since. A delayed update replaces their new settings.
//!
//! # F14b. A mirror leaves a local consumer alone
//!
//! A consumer is local once a client of this cluster has created it, pulled from it, joined it with
//! the Kafka protocol, or moved its cursor. The service layer stores that before the client gets a
//! message. The mirror then copies nothing to the consumer, the partition's leader refuses a change
//! that is already on its way, and a switchover names the consumer as a difference.
//!
//! *Without it:* two regions run the same application. While one worker is down, the other's
//! acknowledgements are copied, and it never gets those messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use sprawl_core::broker::command::{
    Acknowledgements, Command, CommandResponse, CursorAction, CursorCommand, CursorPosition,
    CursorTarget, MirrorCommand,
};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::cluster::subscription::{Delivery, DeliveryPatch, StartFrom, Subscription};
use sprawl_core::cluster::topic::Topic;
use sprawl_core::error::{AppendError, Refused};
use sprawl_core::ids::{Offset, SubscriptionId, TopicName};
use sprawl_core::zoo::is_planted;
use sprawl_server_service::{Caller, ServiceError};
use tokio::time::timeout;

use crate::Mirrors;
use crate::definition::Mirror;
use crate::protocol::{ConsumerKind, SourceConsumer};
use crate::source::CONCURRENT_REQUESTS;

/// The maximum number of offsets that one mirror copies.
const CURSORS_MAX: usize = 50_000;
/// The time for one command on a cursor.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);

impl Mirrors {
    /// Describes the consumers of these topics that the caller may see.
    pub(crate) async fn export_consumers(
        &self,
        caller: &Caller,
        view: &View,
        topics: &[Arc<Topic>],
    ) -> Result<Vec<SourceConsumer>, ServiceError> {
        let visible = self.service.access().visibility(caller)?;
        let mut cursors: BTreeMap<&SubscriptionId, Vec<(TopicName, u32)>> = BTreeMap::new();
        let mut count = 0;
        for topic in topics {
            let ids = view
                .subscriptions
                .by_topic()
                .get(&topic.name)
                .into_iter()
                .flat_map(|ids| ids.iter());
            for id in ids.filter(|id| visible.has_group(id)) {
                count += topic.partitions.len();
                if count > CURSORS_MAX {
                    let reason =
                        format!("one mirror copies at most {CURSORS_MAX} consumer offsets");
                    return Err(ServiceError::invalid("topics", reason));
                }
                let numbers = 0..topic.partitions.len() as u32;
                cursors.entry(id).or_default().extend(numbers.map(|at| (topic.name.clone(), at)));
            }
        }
        let known = cursors
            .into_iter()
            .filter_map(|(id, at)| Some((view.subscriptions.get(id)?.clone(), at)));
        let exports: Vec<_> = known.map(|(one, at)| self.export_consumer(view, one, at)).collect();
        let exports = stream::iter(exports).buffered(CONCURRENT_REQUESTS.get());
        let mut consumers: Vec<SourceConsumer> = exports.collect().await;
        for consumer in &mut consumers {
            // A wildcard names no topic, and the copy needs it to read the visible ones.
            consumer.patterns.retain(|one| one.plain().is_none_or(|name| visible.has_topic(&name)));
        }
        Ok(consumers)
    }

    async fn export_consumer(
        &self,
        view: &View,
        subscription: Arc<Subscription>,
        partitions: Vec<(TopicName, u32)>,
    ) -> SourceConsumer {
        let id = subscription.id.clone();
        let wanted = partitions.len();
        let mut offsets = Vec::new();
        for (topic, number) in partitions {
            let position =
                self.on_cursor(&subscription, &topic, number, CursorAction::Report).await;
            offsets.extend(position.ok().map(|position| (topic, number, position.committed)));
        }
        let kind = match view.settings.group(&id) {
            Some(_) if view.settings.is_kafka_group(&id) => ConsumerKind::KafkaGroup,
            Some(config) => ConsumerKind::Group(config),
            None => ConsumerKind::Subscription,
        };
        let patterns = subscription.topics.clone();
        let delivery = subscription.delivery.clone();
        SourceConsumer {
            id,
            kind,
            patterns,
            delivery,
            is_complete: offsets.len() == wanted,
            offsets,
        }
    }

    /// Creates the missing consumers, and moves their offsets. After an error, it still handles the
    /// other consumers.
    pub(crate) async fn import_consumers(
        &self,
        mirror: &Mirror,
        consumers: &[SourceConsumer],
    ) -> Result<(), ServiceError> {
        let imports: Vec<_> =
            consumers.iter().map(|one| self.import_consumer(mirror, one)).collect();
        let results: Vec<_> =
            stream::iter(imports).buffer_unordered(CONCURRENT_REQUESTS.get()).collect().await;
        results.into_iter().collect()
    }

    async fn import_consumer(
        &self,
        mirror: &Mirror,
        source: &SourceConsumer,
    ) -> Result<(), ServiceError> {
        if !self.is_in_phase(mirror) || self.is_local(mirror, &source.id) {
            return Ok(());
        }
        if let Some(request) = update(mirror, &self.service.view(), source) {
            self.change_consumer(mirror, request).await?;
        }
        if let Some(request) = creation(mirror, &self.service.view(), source) {
            self.change_consumer(mirror, request).await?;
        }
        let Some(local) = self.service.view().subscriptions.get(&source.id).cloned() else {
            return Ok(());
        };
        let mut result = Ok(());
        for (topic, number, offset) in &source.offsets {
            if local.matched.contains(topic) && self.is_copying(mirror, topic) {
                let moved = self.move_cursor(mirror, &local, topic, *number, *offset).await;
                result = result.and(moved.map(drop));
            }
        }
        result
    }

    /// Creates or changes a consumer. Does nothing if no topic follows the mirror (rule F14a).
    pub(crate) async fn change_consumer(
        &self,
        mirror: &Mirror,
        request: ControlRequest,
    ) -> Result<(), ServiceError> {
        let request = ControlRequest::Mirrored(mirror.token, Box::new(request));
        let result = self.service.change_metadata(request).await;
        if let Err(ServiceError::Refused(Refused::Append(AppendError::NotMirrored))) = result {
            return Ok(());
        }
        result
    }

    /// Gives a cursor the acknowledgements that it has at the source (rule F19).
    pub(crate) async fn import_acks(
        &self,
        mirror: &Mirror,
        id: &SubscriptionId,
        topic: &TopicName,
        partition: u32,
        acks: &Acknowledgements,
    ) -> Result<(), ServiceError> {
        let local = self.service.view().subscriptions.get(id).cloned();
        let missing = || ServiceError::Unavailable(format!("consumer '{id}' is not copied yet"));
        let local = local.ok_or_else(missing)?;
        if !local.matched.contains(topic)
            || !self.is_copying(mirror, topic)
            || self.is_local(mirror, id)
        {
            // The comparison has named it.
            return Ok(());
        }
        let mut position = self.move_cursor(mirror, &local, topic, partition, acks.floor).await?;
        let ranges = [(Offset(0), acks.floor)].into_iter().chain(acks.ranges.iter().copied());
        let acknowledge = CursorAction::Acknowledge(ranges.collect());
        if position.committed < acks.floor
            || !acks.ranges.is_empty() && !is_planted("switchover-drops-ack-ranges")
        {
            position =
                self.change_cursor(mirror, &local, topic, partition, acknowledge.clone()).await?;
        } else if position.lag < acks.lag {
            // Unlike the source's count, a report leaves out the messages that are not due.
            position = self.on_cursor(&local, topic, partition, CursorAction::Read).await?;
        }
        // An earlier attempt or an earlier filter has acknowledged more than the source has.
        let has_more = position.lag < acks.lag && position.start <= acks.floor;
        if has_more && !is_in_use(&position) && self.is_in_phase(mirror) {
            let reset = CursorAction::Reset(CursorTarget::Offset(acks.floor));
            self.change_cursor(mirror, &local, topic, partition, reset).await?;
            self.change_cursor(mirror, &local, topic, partition, acknowledge).await?;
        }
        Ok(())
    }

    /// Whether the stored mirror is in the phase that its worker knows. A monitor's older offsets
    /// must not replace those that a switchover has copied.
    pub(crate) fn is_in_phase(&self, mirror: &Mirror) -> bool {
        mirror.reread(&self.service.view()).is_ok_and(|stored| stored.phase == mirror.phase)
    }

    /// Whether this cluster's clients use a consumer, so that it is no copy (rule F14b).
    pub(crate) fn is_local(&self, mirror: &Mirror, id: &SubscriptionId) -> bool {
        self.service.view().settings.is_local_consumer(id, mirror.token)
    }

    async fn move_cursor(
        &self,
        mirror: &Mirror,
        subscription: &Subscription,
        topic: &TopicName,
        partition: u32,
        offset: Offset,
    ) -> Result<CursorPosition, ServiceError> {
        let local = self.on_cursor(subscription, topic, partition, CursorAction::Report).await?;
        let offset = offset.min(local.end).max(local.start);
        let may_move = || {
            self.is_copying(mirror, topic)
                && self.is_in_phase(mirror)
                && !self.is_local(mirror, &subscription.id)
        };
        if offset == local.committed || is_in_use(&local) || !may_move() {
            return Ok(local);
        }
        let action = move_action(&local, offset);
        self.change_cursor(mirror, subscription, topic, partition, action).await
    }

    async fn change_cursor(
        &self,
        mirror: &Mirror,
        subscription: &Subscription,
        topic: &TopicName,
        partition: u32,
        action: CursorAction,
    ) -> Result<CursorPosition, ServiceError> {
        let deadline = tokio::time::Instant::now() + COMMAND_TIMEOUT;
        let command = cursor_command(subscription, action);
        let command = Command::Mirror(MirrorCommand::Cursor { token: mirror.token, command });
        let change = self.position_after(topic, partition, command);
        self.service
            .groups()
            .move_cursor(&subscription.id, (topic, partition), deadline, change)
            .await
    }

    /// Whether the offsets of a local topic mean the same as those of its source.
    fn is_copying(&self, mirror: &Mirror, topic: &TopicName) -> bool {
        let view = self.service.view();
        mirror.owns(&view, topic)
            && mirror.link(&view, topic).is_some_and(|it| it.failure.is_none())
    }

    async fn on_cursor(
        &self,
        subscription: &Subscription,
        topic: &TopicName,
        partition: u32,
        action: CursorAction,
    ) -> Result<CursorPosition, ServiceError> {
        let command = Command::Cursor(cursor_command(subscription, action));
        self.position_after(topic, partition, command).await
    }

    async fn position_after(
        &self,
        topic: &TopicName,
        partition: u32,
        command: Command,
    ) -> Result<CursorPosition, ServiceError> {
        let response =
            timeout(COMMAND_TIMEOUT, self.command_partition(topic, partition, command)).await;
        let response = response.map_err(|_| ServiceError::timed_out())?;
        let CommandResponse::Cursor(position) = response? else {
            return Err(ServiceError::timed_out());
        };
        Ok(position)
    }
}

pub(crate) fn cursor_command(subscription: &Subscription, action: CursorAction) -> CursorCommand {
    CursorCommand { subscription: subscription.id.clone(), created: subscription.created, action }
}

/// Returns the action that moves a cursor from its reported position to `offset`.
fn move_action(local: &CursorPosition, offset: Offset) -> CursorAction {
    // A commit that arrives after a switchover has moved the cursor further would rewind it.
    if offset > local.committed {
        return CursorAction::Acknowledge(vec![(Offset(0), offset)]);
    }
    // The generation fences this commit if a member has joined since the report.
    CursorAction::Commit { offset, generation: Some(local.generation), member: None }
}

fn is_in_use(position: &CursorPosition) -> bool {
    position.owner.is_some() || position.in_flight > 0
}

/// Returns the request that gives a local consumer the settings of the source's. A consumer that
/// also reads this cluster's own topics keeps its settings.
fn update(mirror: &Mirror, view: &View, source: &SourceConsumer) -> Option<ControlRequest> {
    let local =
        view.subscriptions.get(&source.id).filter(|it| reads_only_copies(mirror, view, it))?;
    let id = source.id.clone();
    let delivery = patch_of(&source.delivery);
    if let ConsumerKind::Group(config) = &source.kind
        && view.settings.is_group(&id)
    {
        let exists =
            |one: &&TopicPattern| one.plain().is_none_or(|it| view.topics.contains_key(&it));
        let topics: Vec<TopicPattern> = source.patterns.iter().filter(exists).cloned().collect();
        if !topics.is_empty()
            && (topics != local.topics || view.settings.group(&id).as_ref() != Some(config))
        {
            let config = config.clone();
            return Some(ControlRequest::ConfigureGroup { id, topics, delivery, config });
        }
    }
    let request = ControlRequest::UpdateSubscription { id, patch: delivery };
    (local.delivery != source.delivery).then_some(request)
}

pub(crate) fn reads_only_copies(mirror: &Mirror, view: &View, local: &Subscription) -> bool {
    local.matched.iter().all(|topic| mirror.owns(view, topic))
}

fn patch_of(settings: &Delivery) -> DeliveryPatch {
    DeliveryPatch {
        ack_wait: Some(settings.ack_wait),
        max_deliver: Some(settings.max_deliver),
        backoff: Some(settings.backoff.clone()),
        filter: Some(settings.filter.clone()),
        expires: Some(settings.expires),
    }
}

/// Returns the request that creates a consumer here, or adds topics to its group.
fn creation(mirror: &Mirror, view: &View, source: &SourceConsumer) -> Option<ControlRequest> {
    let id = source.id.clone();
    let mut mirrored: Vec<TopicName> =
        source.offsets.iter().map(|(topic, ..)| topic.clone()).collect();
    mirrored.dedup();
    mirrored.retain(|topic| mirror.owns(view, topic));
    if let Some(local) = view.subscriptions.get(&id) {
        mirrored.retain(|topic| !local.matched.contains(topic));
    }
    if mirrored.is_empty() {
        return None;
    }
    if view.subscriptions.contains_key(&id) || matches!(source.kind, ConsumerKind::KafkaGroup) {
        let is_extensible = view.settings.is_group(&id) || !view.subscriptions.contains_key(&id);
        return is_extensible.then_some(ControlRequest::ExtendGroup { id, topics: mirrored });
    }
    // Naming a missing topic would create it, and so take the name from the mirror.
    let missing =
        |pattern: &TopicPattern| pattern.plain().filter(|name| !view.topics.contains_key(name));
    let is_awaited = |name: TopicName| {
        mirror.patterns.iter().any(|pattern| pattern.matches(&name))
            || source.offsets.iter().any(|(topic, ..)| *topic == name)
    };
    let is_plain = matches!(source.kind, ConsumerKind::Subscription);
    if is_plain && source.patterns.iter().filter_map(missing).any(is_awaited) {
        return None;
    }
    let topics =
        source.patterns.iter().filter(|pattern| missing(pattern).is_none()).cloned().collect();
    let from = StartFrom::Earliest;
    let delivery = patch_of(&source.delivery);
    Some(match &source.kind {
        ConsumerKind::Group(config) => {
            ControlRequest::CreateGroup { id, topics, from, delivery, config: config.clone() }
        }
        ConsumerKind::Subscription | ConsumerKind::KafkaGroup => {
            ControlRequest::Subscribe { id, topics, from, delivery }
        }
    })
}

#[cfg(test)]
mod tests {
    use sprawl_core::ids::Generation;
    use sprawl_core::time::WallTime;

    use super::*;

    #[test]
    fn cursor_advances_by_acknowledgement_and_rewinds_by_commit() {
        let local = CursorPosition {
            committed: Offset(5),
            start: Offset(0),
            end: Offset(9),
            lag: 4,
            oldest: None,
            now: WallTime(0),
            in_flight: 0,
            generation: Generation(2),
            owner: None,
        };
        let generation = Some(local.generation);
        let commit = |offset| CursorAction::Commit { offset, generation, member: None };
        let acknowledge = CursorAction::Acknowledge(vec![(Offset(0), Offset(7))]);
        assert_eq!(move_action(&local, Offset(7)), acknowledge);
        assert_eq!(move_action(&local, Offset(3)), commit(Offset(3)));
    }
}
