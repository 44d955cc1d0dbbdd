//! Publishes wills and QoS 2 messages through the task's outbox.

use super::message::MqttMessage;
use super::reply::SessionError;
use crate::cluster::metadata::View;
use crate::ids::{IdHash, TopicName};
use crate::tasks::runtime::{LimitExceeded, TaskContext, TopicPartition};

/// The partitions for which a session has messages in the outbox, each with the number of messages
/// that the task had emitted to it after the session's last one.
#[derive(Debug, Default)]
pub(super) struct OutboxPositions(Vec<(TopicPartition, u64)>);

impl OutboxPositions {
    /// Records the message that was just emitted to a partition.
    pub(super) fn record(&mut self, to: TopicPartition, ctx: &TaskContext<'_>) {
        self.0.retain(|(other, count)| *other != to && !ctx.has_forwarded(other, *count));
        let count = ctx.emitted_count(&to);
        self.0.push((to, count));
    }

    /// Whether all recorded messages have left the outbox.
    pub(super) fn is_forwarded(&self, ctx: &TaskContext<'_>) -> bool {
        self.0.iter().all(|(to, count)| ctx.has_forwarded(to, *count))
    }
}

/// Returns the stored size of a message, unless its topic would reject the payload.
pub(super) fn stored_bytes(
    topic: &TopicName,
    message: &MqttMessage,
    view: &View,
) -> Result<usize, SessionError> {
    let limit = view.partition_number(topic, 0).and_then(|one| one.config.message_bytes_max);
    match limit.is_some_and(|limit| message.payload.len() > limit as usize) {
        true => Err(SessionError::TooLarge),
        false => Ok(message.to_appended().bytes()),
    }
}

/// Emits a message to the partition that a publish of it would reach. If the view lacks the topic,
/// the message waits in the outbox for the topic's first partition. Returns the partition.
pub(super) fn publish(
    topic: &TopicName,
    message: &MqttMessage,
    ctx: &mut TaskContext<'_>,
) -> Result<TopicPartition, LimitExceeded> {
    let key = message.topic.as_str().as_bytes();
    let id = ctx.view.partition_for(topic, Some(key), || IdHash::of(key).slot());
    let number = id.and_then(|id| ctx.view.partitions.get(&id)).map_or(0, |one| one.number);
    let to = TopicPartition { topic: topic.clone(), number };
    ctx.emit(&to, &message.to_appended())?;
    Ok(to)
}
