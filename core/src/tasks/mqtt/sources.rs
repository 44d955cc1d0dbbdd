//! The Sprawl topics that hold MQTT messages, whose partitions are the task's inputs.

use std::collections::BTreeSet;

use super::reply::SessionError;
use super::rows;
use super::subscription::LogPosition;
use crate::ids::{Offset, PartitionId, TopicName};
use crate::tasks::runtime::{INPUTS_MAX, TaskContext, TopicPartition};

/// Consumes every partition of the stored topics, as far as the limit on inputs allows.
pub(super) fn consume_all(ctx: &mut TaskContext<'_>) {
    for topic in stored(ctx) {
        let count = ctx.view.topics.get(&topic).map_or(0, |found| found.partitions.len());
        for number in 0..count as u32 {
            // `require` reports the limit to the subscribers that it affects.
            if ctx.consume(TopicPartition { topic: topic.clone(), number }).is_err() {
                return;
            }
        }
    }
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
    if all.len() + new.len() > INPUTS_MAX {
        all.retain(|topic| ctx.view.topics.contains_key(topic));
    }
    all.extend(new);
    let fits = all.len() <= INPUTS_MAX;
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
    ctx.view.has_known(partition) && !ctx.view.partitions.contains_key(&partition)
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
