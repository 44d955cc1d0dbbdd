//! The advice for a job whose results may be wrong although it runs.

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_core::streams::Selected;
use sprawl_core::tasks::connectors::SourceTable;
use sprawl_core::tasks::jobs::JobDefinition;
use sprawl_server_service::cluster::node::StatsByPartition;

use super::source_types::orders_outdated_enum;

pub(super) const OUTDATED_ENUM: &str =
    "orders an enum whose labels have changed; run its statement again with CREATE OR REPLACE";

/// Says whether planning a job's statement again would correct its results.
pub(super) fn advice(view: &View, job: &JobDefinition) -> Option<String> {
    let plan = &job.plan;
    if let Some(missing) = super::columns::missing_column(view, plan) {
        return Some(missing);
    }
    if orders_outdated_enum(view, plan) {
        return Some(format!("the job {OUTDATED_ENUM}"));
    }
    if plan.is_revised {
        return super::untyped_keys::advice(view, job);
    }
    let keeps_rows = plan.join.is_none() && plan.aggregation.is_none() && plan.key.is_empty();
    let is_copy = plan.filter.is_none() && matches!(plan.select[..], [Selected::AllFields(_)]);
    let topic = &plan.source.topic;
    let fault = if has_changes(view, topic) && !(keeps_rows && job.is_table) {
        format!("reads each update of '{topic}' as a new row, and ignores deletes")
    } else if keeps_rows && is_copy {
        return None;
    } else {
        "has no column types, so decimals, dates and comparisons of text with numbers or times \
         may differ from PostgreSQL's"
            .to_owned()
    };
    Some(format!(
        "the job was planned by an older version and {fault}; to correct that, run its statement \
         again with CREATE OR REPLACE"
    ))
}

/// Warns of an input that a source writes, and whose oldest messages were removed.
pub(super) fn lost_snapshot(
    view: &View,
    stats: &StatsByPartition,
    job: &JobDefinition,
) -> Option<String> {
    let is_trimmed = |topic: &TopicName| {
        let mut ranges = view.topics.get(topic).into_iter().flat_map(|found| &found.partitions);
        ranges.any(|range| stats.get(&range.partition).is_some_and(|one| one.start.0 > 0))
    };
    let mut topics = job.sources().into_iter();
    let topic =
        topics.find(|topic| is_trimmed(topic) && SourceTable::find(view, topic).is_some())?;
    Some(format!(
        "topic '{topic}' has lost its oldest messages, so a job that is created or rebuilt after \
         that may lack rows; create the source again with a new topic, which keeps its snapshot"
    ))
}

/// Warns of a change stream whose topic drops rows that its input keeps.
pub(super) fn expiring_rows(view: &View, job: &JobDefinition) -> Option<String> {
    let output = &job.output;
    let retention = view.topics.get(output)?.config.retention?;
    let of_input = view.topics.get(&job.plan.source.topic)?.config.retention;
    let is_shorter = of_input.is_none_or(|of_input| retention < of_input);
    (is_change_stream(job) && is_shorter).then(|| {
        format!(
            "rows that do not change expire from topic '{output}'; remove its retention, and turn \
             on compaction"
        )
    })
}

/// Returns whether a job is a stream whose results replace and delete each other.
pub(super) fn is_change_stream(job: &JobDefinition) -> bool {
    !job.is_table && job.plan.emits_changes(false)
}

/// Returns whether a message of a topic replaces or deletes the row of its key.
pub(crate) fn has_changes(view: &View, topic: &TopicName) -> bool {
    let writer =
        JobDefinition::writer_of(view, topic).and_then(|job| JobDefinition::of(view, &job));
    let is_compacted = view.topics.get(topic).is_some_and(|found| found.config.compaction);
    match writer {
        Some(job) => job.plan.emits_changes(job.is_table),
        None => is_compacted || SourceTable::find(view, topic).is_some(),
    }
}
