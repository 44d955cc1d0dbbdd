//! The advice to replace a job whose plan is from before feature level 9.

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_core::level::CHAINS_LEVEL;
use sprawl_core::streams::Selected;
use sprawl_core::tasks::connectors::SourceTable;
use sprawl_core::tasks::jobs::JobDefinition;

/// Says whether planning a job's statement again would correct its results.
pub(super) fn advice(view: &View, job: &JobDefinition) -> Option<String> {
    let plan = &job.plan;
    if plan.is_revised() || view.level < CHAINS_LEVEL {
        return None;
    }
    let keeps_rows = plan.join.is_none() && plan.aggregation.is_none() && plan.key.is_empty();
    let is_copy = plan.filter.is_none() && matches!(plan.columns(), [Selected::AllFields(_)]);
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

fn has_changes(view: &View, topic: &TopicName) -> bool {
    let writer =
        JobDefinition::writer_of(view, topic).and_then(|job| JobDefinition::of(view, &job));
    let is_compacted = view.topics.get(topic).is_some_and(|found| found.config.compaction);
    match writer {
        Some(job) => job.plan.emits_changes(job.is_table),
        None => is_compacted || SourceTable::find(view, topic).is_some(),
    }
}
