//! The notations of a topic's fields: those of its schema, and those of the fields that jobs copy.
//!
//! SQL reads a time of day or one of Debezium's timestamps as the count that its schema stores, and
//! bytes as base64. A sink behind the job still has to know what they are.

use std::collections::BTreeSet;

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_core::streams::{Plan, RowType, Selected};
use sprawl_core::tasks::jobs::JobDefinition;
use sprawl_server_service::schemas::{SchemaCache, TopicNotations, required_subject};

use super::source_types::copied_field;

/// The maximum number of jobs through which the fields of one topic are followed.
const JOBS_MAX: usize = 32;

/// Returns the notations of a topic's fields.
pub(crate) fn topic_notations(
    schemas: &SchemaCache,
    view: &View,
    topic: &TopicName,
) -> TopicNotations {
    Search { schemas, view, jobs: 0 }.of(topic, None)
}

struct Search<'a> {
    schemas: &'a SchemaCache,
    view: &'a View,
    /// The number of jobs that were followed so far.
    jobs: usize,
}

impl Search<'_> {
    /// `reader` is the schema with which a job reads the topic.
    fn of(&mut self, topic: &TopicName, reader: Option<u32>) -> TopicNotations {
        let mut found = self.schemas.topic_notations(self.view, topic, reader);
        let Some(plan) = self.writer(topic) else { return found };
        let sources: Vec<_> = (plan.sources())
            .map(|one| (&one.topic, self.of(&one.topic, plan.reader_schema(&one.topic))))
            .collect();
        let source = |wanted: &TopicName| {
            sources.iter().find(|(topic, _)| *topic == wanted).map(|(_, notations)| notations)
        };
        // A later item replaces an earlier one of the same name.
        let mut replaced = BTreeSet::new();
        for item in plan.select.iter().rev() {
            match item {
                Selected::Named(name, expr) => {
                    if replaced.insert(name.as_str())
                        && let Some((topic, from)) = copied_field(&plan, expr)
                        && let Some(source) = source(topic)
                    {
                        found.add_copy(name, source, from);
                    }
                }
                // After a join, `*` may or may not have replaced a column.
                Selected::AllFields(_) if plan.join.is_some() => break,
                Selected::AllFields(_) => {
                    let Some(source) = source(&plan.source.topic) else { break };
                    for name in source.names().filter(|name| !replaced.contains(name)) {
                        found.add_copy(name, source, name);
                    }
                    break;
                }
            }
        }
        found
    }

    /// Returns the plan of the job that decides about the types of a topic's fields.
    fn writer(&mut self, topic: &TopicName) -> Option<Plan> {
        self.jobs += 1;
        if self.jobs > JOBS_MAX || required_subject(self.view, topic).is_some() {
            return None;
        }
        // Only the output of a job has this, and looking for the job can decode all of them.
        RowType::of_topic(self.view, topic)?;
        let plan = JobDefinition::of(self.view, &JobDefinition::writer_of(self.view, topic)?)?.plan;
        let is_union = plan.branches().count() > 1;
        (!is_union).then_some(plan)
    }
}
