//! The Sprawl topics that hold MQTT messages, whose partitions are the task's inputs.

use std::collections::BTreeSet;

use super::reply::SessionError;
use super::rows;
use super::subscription::LogPosition;
use crate::ids::{Offset, PartitionId, TopicName};
use crate::tasks::runtime::{TaskContext, TopicPartition};

/// The maximum number of partitions that a task with sessions reads. A session's cursors fit in one
/// request. The task of the retained messages reads all, because any protocol can publish those.
pub(super) const PARTITIONS_MAX: usize = 2_048;
/// The maximum number of stored topics.
const TOPICS_MAX: usize = 64;

/// Consumes the partitions of the stored topics, as far as the limit on inputs allows.
pub(super) fn consume_all(ctx: &mut TaskContext<'_>) {
    // `require` reports the limit to the subscribers that it affects.
    _ = partitions(ctx).into_iter().try_for_each(|input| ctx.consume(input));
}

/// Drops the inputs of deleted partitions, whose fetches would fail forever.
pub(super) fn drop_deleted(ctx: &mut TaskContext<'_>) {
    let all = partitions(ctx);
    let in_use = all.iter().filter(|input| ctx.input(input).is_some()).count();
    let has_deleted = ctx.input_positions().any(|(input, (id, _))| {
        is_deleted(id, ctx) && ctx.view.partition_number(&input.topic, input.number).is_none()
    });
    // An input that was never fetched has no position, but counts towards the limit.
    if has_deleted || in_use < all.len().min(PARTITIONS_MAX) {
        // The others continue at their stored positions, as on a new leader.
        ctx.reset_inputs(true);
        consume_all(ctx);
    }
}

/// Returns the partitions of the stored topics.
pub(super) fn partitions(ctx: &TaskContext<'_>) -> Vec<TopicPartition> {
    let of_topic = |topic: TopicName| {
        let count = ctx.view.topics.get(&topic).map_or(0, |found| found.partitions.len());
        (0..count as u32).map(move |number| TopicPartition { topic: topic.clone(), number })
    };
    stored(ctx).into_iter().flat_map(of_topic).collect()
}

/// Stores topics, so that every later leader consumes them too. Returns whether all of them fit.
pub(super) fn add<'a>(
    topics: impl IntoIterator<Item = &'a TopicName>,
    ctx: &mut TaskContext<'_>,
) -> bool {
    let mut all = stored(ctx);
    let new: BTreeSet<TopicName> =
        topics.into_iter().filter(|topic| !all.contains(*topic)).cloned().collect();
    if new.is_empty() {
        return true;
    }
    if all.len() + new.len() > TOPICS_MAX {
        all.retain(|topic| ctx.view.topics.contains_key(topic));
    }
    all.extend(new);
    let fits = all.len() <= TOPICS_MAX;
    if fits {
        rows::write(rows::SOURCES, &all, ctx);
        consume_all(ctx);
    }
    fits
}

/// Ensures that the task consumes the partitions of these positions.
pub(super) fn require(ends: &[LogPosition], ctx: &mut TaskContext<'_>) -> Result<(), SessionError> {
    let fits = add(ends.iter().map(|end| &end.topic), ctx)
        && ends.iter().all(|end| ctx.consume(input_of(end)).is_ok());
    if fits { Ok(()) } else { Err(SessionError::TooManyPartitions) }
}

/// Whether the task has consumed all messages before `end`.
pub(super) fn has_reached(end: &LogPosition, ctx: &TaskContext<'_>) -> bool {
    end.offset <= read_below(end, ctx)
}

/// Returns the offset below which the task has consumed the partition of a position.
pub(super) fn read_below(position: &LogPosition, ctx: &TaskContext<'_>) -> Offset {
    match ctx.input_position(&input_of(position)) {
        Some((partition, offset)) if partition == position.partition => offset,
        // Partition ids rise, so a higher one has replaced it.
        Some((partition, _)) if partition > position.partition => Offset(u64::MAX),
        Some(_) | None => Offset(0),
    }
}

pub(super) fn is_deleted(partition: PartitionId, ctx: &TaskContext<'_>) -> bool {
    ctx.view.partitions.has_known(partition) && !ctx.view.partitions.contains_key(&partition)
}

pub(super) fn has_deleted_input(ctx: &TaskContext<'_>) -> bool {
    ctx.input_positions().any(|(_, (id, _))| is_deleted(id, ctx))
}

fn stored(ctx: &TaskContext<'_>) -> BTreeSet<TopicName> {
    rows::read(rows::SOURCES, ctx).unwrap_or_default()
}

fn input_of(position: &LogPosition) -> TopicPartition {
    TopicPartition { topic: position.topic.clone(), number: position.number }
}
