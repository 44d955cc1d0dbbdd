//! CREATE OR REPLACE: gives a job a new definition in one change. The core decides what becomes of
//! its state (rules F5c and F5d), and its tasks do the rest (rule F5a).

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Offset, TopicName};
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_core::streams::Division;
use sprawl_core::tasks::jobs::{
    JobDefinition, JobReply, JobRequest, Rebuild, RetainedInput, Succession,
};
use sprawl_core::time::WallTime;
use sprawl_server_service::groups::commands::{CONCURRENT_COMMANDS_MAX, REPORT_WAIT};
use sprawl_server_service::{Caller, ServiceError, response};
use sprawl_sql::CreateJob;
use tokio::time::{Instant, sleep};

use super::history::PartitionCursor;
use super::job::JobEntry;
use super::job_control::Intent;
use super::job_creation::{check_definition, creation, output_type};
use super::notations::record_new;
use super::time_units::check_successor;
use crate::Jobs;

/// The interval at which a task is asked whether it has the new definition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Jobs {
    /// Replaces a job, or creates it. Also returns whether the job now does anything else.
    pub(super) async fn replace_job(
        &self,
        caller: &Caller,
        sql: String,
        statement: CreateJob,
        basis: &View,
    ) -> Result<(JobEntry, bool), ServiceError> {
        self.service.sync_catalog().await?;
        // The old definition only stops running, so the permission to pause it is enough here.
        let old = match JobEntry::find(&self.service.view(), &statement.name) {
            Some(_) => self.job_to_change(caller, &statement.name, Intent::Pause).await?,
            None => None,
        };
        let Some(old) = old else { return self.create_job(caller, sql, statement, basis).await };
        let partitions = statement.options.partitions;
        let accepts_loss = statement.options.accepts_data_loss;
        let mut new = self.define_job(caller, sql, statement).await?;
        check_replacement(&old, &new)?;
        let schemas = self.service.schemas().cache().clone();
        check_successor(&schemas, basis, Some(&old.definition), &new.definition)?;
        let succession = self.succession(caller, basis, &old, &new).await?;
        let before = &*old.definition;
        let after = (*new.definition).clone();
        let definition = match succession {
            Succession::Unchanged if before.sql == after.sql => return Ok((old, false)),
            Succession::Unchanged => JobDefinition { sql: after.sql, ..before.clone() },
            Succession::KeepsState => after.with_state_of(before),
            Succession::Rebuilds => self.plan_rebuild(&old, after, accepts_loss).await?,
        };
        let is_changed = succession != Succession::Unchanged;
        new.definition = Arc::new(definition);
        new.revision.number = old.revision.number + u64::from(is_changed);
        new.revision.kept_since = succession.kept_since(old.revision);
        new.revision.schema = self.schema_of_results(caller, &new).await?;
        let outputs = vec![new.definition.output.clone(), new.definition.errors.clone()];
        let replace = self.service.edit_catalog(|view| {
            // The checks above hold only for `old`, which may have been replaced meanwhile.
            let current = JobEntry::find(view, &old.name)
                .filter(|job| job.revision == old.revision && job.definition == old.definition);
            let changed = || format!("job '{}' has just changed; try again", old.name);
            let mut control = current.ok_or_else(|| ServiceError::Conflict(changed()))?.control;
            control.state_bytes_max = new.control.state_bytes_max;
            let job = JobEntry { control, ..new.clone() };
            check_definition(view, basis, &job)?;
            let mut change = creation(view, &job, partitions);
            change.updates.extend(output_type(view, &job.definition, true));
            change.updates.extend(record_new(&schemas, view, &job.definition));
            Ok((change, job))
        });
        let job = self.service.quotas().within_topic_quota(caller, outputs, replace).await?;
        self.await_revision(&job).await;
        Ok((job, is_changed))
    }

    /// Decides what becomes of the state, given the schema of the results and the feature level.
    async fn succession(
        &self,
        caller: &Caller,
        view: &View,
        old: &JobEntry,
        new: &JobEntry,
    ) -> Result<Succession, ServiceError> {
        let mut succession = Succession::between(&old.definition, &new.definition);
        if succession == Succession::Rebuilds {
            // A rebuild may still be refused, and must then have registered no schema.
            return Ok(succession);
        }
        if self.schema_of_results(caller, new).await? != old.revision.schema {
            let has_new_rows =
                old.definition.plan.row_type.as_ref() != new.definition.plan.row_type.as_ref();
            // A table writes only the rows that change, so the others would keep the old schema.
            succession = if new.definition.is_table && !has_new_rows {
                Succession::Rebuilds
            } else {
                Succession::KeepsState
            };
        }
        // A task on an older node rebuilds its state at every new revision.
        if succession == Succession::KeepsState && view.level < SAFE_DEFAULTS_LEVEL {
            return Ok(Succession::Rebuilds);
        }
        Ok(succession)
    }

    /// Checks that a job can rebuild its state, and gives its new definition the offsets for that.
    async fn plan_rebuild(
        &self,
        old: &JobEntry,
        new: JobDefinition,
        accepts_loss: bool,
    ) -> Result<JobDefinition, ServiceError> {
        check_rebuild(old, &new)?;
        let mut inputs = Vec::new();
        for topic in new.sources() {
            inputs.extend(self.retained_inputs(old, topic).await?);
        }
        let has_replay = !new.is_table && has_state(&new);
        let mut progress = None;
        if has_replay && !accepts_loss && inputs.iter().any(|input| input.start.0 > 0) {
            let deadline = Instant::now() + REPORT_WAIT;
            progress = Some(self.task_progress(old, 0, deadline).await?.progress);
        }
        let now = self.service.cluster_time();
        let rebuild = Rebuild { old: &old.definition, new: &new, progress: progress.as_ref(), now };
        if let Some(input) = inputs.iter().find(|input| !accepts_loss && rebuild.lacks(input)) {
            return Err(ServiceError::Conflict(format!(
                "job '{}' cannot be replaced: the new statement rebuilds its state, but messages \
                 that it needs were removed from topic '{}'; create a second job for the new \
                 statement, or add the option accept_data_loss = true to rebuild without them",
                old.name, input.topic
            )));
        }
        let starts = rebuild.starts(&inputs);
        Ok(JobDefinition { starts, ..new })
    }

    /// Describes what is left of each partition of a job's source.
    async fn retained_inputs(
        &self,
        job: &JobEntry,
        topic: &TopicName,
    ) -> Result<Vec<RetainedInput>, ServiceError> {
        let cursors = self.open_cursors(topic).await?;
        let view = self.service.view();
        let created = |topic: &TopicName| view.partition_number(topic, 0).map(|one| one.created);
        let is_newer_than_job = created(topic) > created(&job.topic);
        let has_compaction = view.topics.get(topic).is_some_and(|found| found.config.compaction);
        let has_ttl = view.topics.get(topic).is_some_and(|found| found.config.ttl.is_some());
        let ids = cursors.iter().filter(|_| has_compaction).map(|cursor| cursor.id).collect();
        let stats = &self.service.partition_stats(ids).await.unwrap_or_default();
        let inputs = stream::iter(cursors).map(|cursor| async move {
            // A partition that does not answer may have been compacted.
            let is_whole = stats
                .get(&cursor.id)
                .is_some_and(|one| one.messages >= one.end.0.saturating_sub(one.start.0));
            let (first, removed_until) = if has_ttl || cursor.next.0 > 0 {
                self.first_message(&cursor).await?
            } else {
                (cursor.next, WallTime(0))
            };
            Ok(RetainedInput {
                topic: cursor.topic,
                partition: cursor.partition,
                id: cursor.id,
                // Expired messages keep their offsets until retention removes them.
                start: if has_ttl { first } else { cursor.next },
                removed_until,
                is_compacted: has_compaction && !is_whole,
                is_newer_than_job,
            })
        });
        inputs.buffered(CONCURRENT_COMMANDS_MAX.normal()).try_collect().await
    }

    /// Returns the offset and the time of the first message that a new cursor reads. Without one,
    /// they are those of the partition's end.
    async fn first_message(
        &self,
        cursor: &PartitionCursor,
    ) -> Result<(Offset, WallTime), ServiceError> {
        let mut next = cursor.next;
        while next < cursor.end {
            let read = || async move {
                let topic = cursor.topic.clone();
                let partition = cursor.partition;
                let from = FetchFrom::offset(next);
                let wait = Duration::ZERO;
                let request = Request::Fetch { topic, partition, from, count_max: 1, wait };
                response::fetched(self.service.request(request, wait).await)
            };
            let page = self.retry_read(&cursor.topic, None, read).await?;
            if let Some(record) = page.records.first() {
                return Ok((record.header().offset, record.header().time));
            }
            // An open transaction ends the readable part.
            if page.next <= next {
                break;
            }
            next = page.next;
        }
        Ok((next, self.service.cluster_time()))
    }

    /// Waits a while for the tasks to take the new definition, so that it handles later messages.
    async fn await_revision(&self, job: &JobEntry) {
        let deadline = Instant::now() + REPORT_WAIT;
        let mut task = 0;
        while task < job.parallelism && !job.control.is_paused && Instant::now() < deadline {
            match self.call_job_task(job, task, &JobRequest::Report, deadline).await {
                Ok(JobReply::Report(report)) if report.revision >= job.revision.number => task += 1,
                Ok(_) | Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }
}

/// Checks what no replacement can change.
fn check_replacement(old: &JobEntry, new: &JobEntry) -> Result<(), ServiceError> {
    let before = &old.definition;
    let after = &new.definition;
    let obstacle = if before.is_table != after.is_table {
        format!("it is a {}", if before.is_table { "table" } else { "stream" })
    } else if before.output != after.output {
        format!("its topic must stay '{}'", before.output)
    } else if before.is_table && before.plan.retains_for_mqtt && !after.plan.retains_for_mqtt {
        "without mqtt_retain, its retained messages would no longer follow its rows".to_owned()
    } else if old.parallelism != new.parallelism {
        format!("its parallelism must stay {}", old.parallelism)
    } else {
        return Ok(());
    };
    Err(cannot_replace(old, &obstacle))
}

/// Refuses the streams whose state cannot be rebuilt.
fn check_rebuild(old: &JobEntry, after: &JobDefinition) -> Result<(), ServiceError> {
    let before = &old.definition;
    let obstacle = if !before.is_table && before.plan.emits_changes(false) {
        "a stream over changes could no longer delete the rows that it has written"
    } else if old.parallelism > 1 && !after.is_table && (has_state(before) || has_state(after)) {
        // Tasks stop at different positions, so no point divides the old results from the new.
        "a stream with state and several tasks would repeat or lose results"
    } else {
        return Ok(());
    };
    Err(cannot_replace(old, obstacle))
}

fn has_state(job: &JobDefinition) -> bool {
    job.plan.division(job.is_table) != Division::Partitions
}

fn cannot_replace(job: &JobEntry, obstacle: &str) -> ServiceError {
    ServiceError::Conflict(format!(
        "job '{}' cannot be replaced: {obstacle}; drop it and create it again instead",
        job.name
    ))
}
