//! The topics, jobs and functions that one caller's statement can name, and the names that its
//! jobs may take. A job's name stands for its output, so it shares the name space of topics.

use std::cell::OnceCell;
use std::sync::Arc;

use sprawl_core::cluster::access::{AccessPolicy, Action, Permissions};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_core::streams::RowType;
use sprawl_core::tasks::connectors::SourceTable;
use sprawl_core::tasks::jobs::JobDefinition;
use sprawl_server_service::authorization::{Need, Visibility};
use sprawl_server_service::catalog::function_definition::FunctionDefinition;
use sprawl_server_service::{Caller, ServiceError};
use sprawl_sql::{Catalog, Step, TimeCount, TopicEntry};

use super::columns::TopicColumns;
use super::job::JobEntry;
use crate::Jobs;

/// The maximum number of topics among which an error looks for a similar name.
const SUGGESTED_TOPICS_MAX: usize = 10_000;

/// A view, without the names that the caller may not see.
pub(super) struct VisibleNames {
    pub(super) view: Arc<View>,
    pub(super) visible: Visibility,
    pub(super) types: TopicColumns,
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

    fn columns(&self, topic: &TopicName) -> Option<RowType> {
        if !self.visible.has_topic(topic) {
            return None;
        }
        self.types.of(&self.view, topic)
    }

    fn source_type(&self, topic: &TopicName, column: &str) -> Option<String> {
        super::source_types::source_type(&self.view, topic, column)
    }

    fn time_count(&self, topic: &TopicName, path: &[Step<'_>]) -> Option<TimeCount> {
        self.visible.has_topic(topic).then(|| self.types.time_count(&self.view, topic, path))?
    }

    fn reader_schema(&self, topic: &TopicName) -> Option<u32> {
        self.types.reader_schema(&self.view, topic)
    }

    fn job(&self, name: &str) -> Option<sprawl_sql::JobEntry> {
        let found = JobEntry::find(&self.view, name);
        // The topic wins, because it has no other name. The job's rows are also in its output.
        let job =
            found.filter(|job| !has_name_of_topic(&self.view, &self.visible, job))?.definition;
        self.visible.has_topic(&job.output).then(|| sprawl_sql::JobEntry {
            output: job.output.clone(),
            is_table: job.is_table,
            plan: job.plan.clone(),
        })
    }

    fn has_changes(&self, topic: &TopicName) -> Option<bool> {
        if !self.visible.has_topic(topic) {
            return None;
        }
        let writer = JobDefinition::writer_of(&self.view, topic);
        let Some(job) = writer.and_then(|job| JobDefinition::of(&self.view, &job)) else {
            return SourceTable::find(&self.view, topic).map(|_| true);
        };
        // A stream can also be written to a compacted topic.
        Some(job.plan.emits_changes(job.is_table)).filter(|changes| *changes || job.is_table)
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

impl Jobs {
    /// Checks that a new job takes no name that belongs to a topic or to another team.
    pub(super) fn check_name_is_free(
        &self,
        caller: &Caller,
        view: &View,
        job: &JobEntry,
    ) -> Result<(), ServiceError> {
        let name = &job.name;
        if is_granted(view.settings.access(), name) {
            self.service.access().authorize(caller, Need::Topics(Action::Manage, name))?;
        }
        if has_name_of_topic(view, &self.service.access().visibility(caller)?, job) {
            let detail =
                format!("topic '{name}' exists, and is not the job's output; rename the job");
            return Err(ServiceError::Conflict(detail));
        }
        Ok(())
    }

    /// Returns whether a job's name belongs to the caller, and not to the job's owner. The job may
    /// be older than the caller's grant.
    pub(super) fn may_reclaim_name(&self, caller: &Caller, view: &View, job: &JobEntry) -> bool {
        let policy = view.settings.access();
        let name = job.name.as_str();
        let holds_name = |granted: Permissions| {
            [Action::Manage, Action::Publish].iter().all(|one| granted.allows_topics(*one, name))
        };
        let of_owner =
            job.owner.as_ref().and_then(|one| one.permissions(policy, self.service.now()).ok());
        name != job.definition.output.as_str()
            && self.service.access().permissions(caller).ok().flatten().is_some_and(holds_name)
            && !of_owner.is_some_and(|granted| granted.allows_topics(Action::Manage, name))
    }
}

/// Returns whether a job has the name of a visible topic other than its output.
fn has_name_of_topic(view: &View, visible: &Visibility, job: &JobEntry) -> bool {
    job.name.parse().is_ok_and(|name: TopicName| {
        name != job.definition.output && view.topics.contains_key(&name) && visible.has_topic(&name)
    })
}

/// Returns whether a role sets a name aside for some principal. A grant on all topics does not.
fn is_granted(policy: &AccessPolicy, name: &str) -> bool {
    let grants = policy.roles.values().flat_map(|role| &role.grants);
    let mut patterns = grants.flat_map(|grant| &grant.topics).filter(|one| one.as_str() != ">");
    patterns.any(|pattern| name.split('.').any(|principal| pattern.covers_topics(name, principal)))
}
