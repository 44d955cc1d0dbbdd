//! The topics, jobs and functions that one caller's statement can name.

use std::cell::OnceCell;
use std::sync::Arc;

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_server_service::authorization::Visibility;
use sprawl_server_service::catalog::function_definition::FunctionDefinition;
use sprawl_sql::{Catalog, TopicEntry};

use super::job::JobEntry;

/// The maximum number of topics among which an error looks for a similar name.
const SUGGESTED_TOPICS_MAX: usize = 10_000;

/// A view, without the names that the caller may not see.
pub(super) struct VisibleNames {
    pub(super) view: Arc<View>,
    pub(super) visible: Visibility,
    /// The first topic that the statement names, but that the caller may not see.
    pub(super) hidden: OnceCell<TopicName>,
}

impl Catalog for VisibleNames {
    fn topic(&self, name: &TopicName) -> Option<TopicEntry> {
        // The statement is then denied, and no error reveals whether the topic exists.
        if !self.visible.has_topic(name) {
            self.hidden.get_or_init(|| name.clone());
            return Some(TopicEntry { is_compacted: true });
        }
        self.view.topics.get(name).map(|topic| TopicEntry { is_compacted: topic.config.compaction })
    }

    fn job(&self, name: &str) -> Option<sprawl_sql::JobEntry> {
        let job = JobEntry::find(&self.view, name)?.definition;
        self.visible.has_topic(&job.output).then(|| sprawl_sql::JobEntry {
            output: job.output.clone(),
            is_table: job.is_table,
            plan: job.plan.clone(),
        })
    }

    fn function_arity(&self, name: &str) -> Option<usize> {
        FunctionDefinition::of(&self.view, name).map(|function| function.parameters.len())
    }

    fn source_names(&self) -> Vec<String> {
        let topics = self.view.topics.keys();
        let topics = topics.filter(|name| !name.is_internal() && self.visible.has_topic(name));
        let jobs = JobEntry::all(&self.view);
        let jobs = jobs.filter(|job| self.visible.has_topic(&job.definition.output));
        let topics = topics.take(SUGGESTED_TOPICS_MAX).map(ToString::to_string);
        topics.chain(jobs.map(|job| job.name)).collect()
    }

    fn function_names(&self) -> Vec<String> {
        FunctionDefinition::all(&self.view).map(|(name, _)| name.to_owned()).collect()
    }
}
