//! CREATE OR REPLACE: gives a job a new definition in one change. Its tasks do the rest (rule F5a).

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cluster::metadata::View;
use sprawl_core::level::CHAINS_LEVEL;
use sprawl_core::streams::{Division, Modifier, Plan, Selected};
use sprawl_core::tasks::jobs::{JobDefinition, JobReply, JobRequest};
use sprawl_server_service::groups::commands::REPORT_WAIT;
use sprawl_server_service::{Caller, ServiceError};
use sprawl_sql::CreateJob;
use tokio::time::{Instant, sleep};

use super::job::JobEntry;
use super::job_control::Intent;
use super::job_creation::{check_definition, creation, output_type};
use crate::Jobs;

/// The interval at which a task is asked whether it has the new definition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Jobs {
    /// Replaces a job, or creates it. Also returns whether that changed anything: repeating the
    /// job's own statement does not, unless it now has another plan.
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
        let mut new = self.define_job(caller, sql, statement).await?;
        check_replacement(basis, &old, &new)?;
        new.revision.schema = self.schema_of_results(caller, &new).await?;
        let before = &old.definition;
        let after = &new.definition;
        if (&before.sql, without_clock_tolerance(&before.plan), old.revision.schema)
            == (&after.sql, without_clock_tolerance(&after.plan), new.revision.schema)
        {
            return Ok((old, false));
        }
        // A table with `start = 'latest'` keeps the input that it has counted.
        if !after.is_table || !after.starts.is_empty() {
            new.definition = Arc::new(self.with_starts_of(before, after).await?);
        }
        new.revision.number = old.revision.number + 1;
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
            Ok((change, job))
        });
        let job = self.service.within_topic_quota(caller, outputs, replace).await?;
        self.await_revision(&job).await;
        Ok((job, true))
    }

    /// Returns a job's new definition, which starts where the old one did in their common
    /// sources, or at the first retained message.
    async fn with_starts_of(
        &self,
        old: &JobDefinition,
        new: &JobDefinition,
    ) -> Result<JobDefinition, ServiceError> {
        let mut starts = Vec::new();
        for topic in new.sources() {
            let is_common =
                old.sources().contains(&topic) && new.plan.joined_table() != Some(topic);
            let definition = if is_common { old } else { new };
            for cursor in self.open_cursors(topic).await? {
                // A new cursor is at the first retained message. A start before it is left out,
                // because a partition without a start is read from its first message.
                let start = definition.starts.iter().find(|(id, _)| *id == cursor.id);
                starts.extend(start.copied().filter(|(_, offset)| *offset >= cursor.next));
            }
        }
        Ok(JobDefinition { starts, ..new.clone() })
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

/// Feature level 10 gives plans a default tolerance. That alone must not rebuild a job when a
/// script repeats its statement, because retention may have removed some of its input.
fn without_clock_tolerance(plan: &Plan) -> Plan {
    let mut plan = plan.clone();
    plan.select.retain(|item| !matches!(item, Selected::Modifier(Modifier::ClockTolerance(_))));
    plan
}

fn check_replacement(view: &View, old: &JobEntry, new: &JobEntry) -> Result<(), ServiceError> {
    let before = &old.definition;
    let after = &new.definition;
    // Tasks stop at different positions, so no common point divides the old results from the new.
    let has_state = |job: &JobDefinition| job.plan.division(false) != Division::Partitions;
    let obstacle = if view.level < CHAINS_LEVEL {
        format!("that needs feature level {CHAINS_LEVEL}")
    } else if before.is_table != after.is_table {
        format!("it is a {}", if before.is_table { "table" } else { "stream" })
    } else if before.output != after.output {
        format!("its topic must stay '{}'", before.output)
    } else if before.is_table && before.plan.retains_for_mqtt() && !after.plan.retains_for_mqtt() {
        "without mqtt_retain, its retained messages would no longer follow its rows".to_owned()
    } else if old.parallelism != new.parallelism {
        format!("its parallelism must stay {}", old.parallelism)
    } else if !before.is_table && before.plan.emits_changes(false) {
        "a stream over changes could no longer delete the rows that it has written".to_owned()
    } else if old.parallelism > 1 && !after.is_table && (has_state(before) || has_state(after)) {
        "a stream with state and several tasks would repeat or lose results".to_owned()
    } else {
        return Ok(());
    };
    Err(ServiceError::Conflict(format!(
        "job '{}' cannot be replaced: {obstacle}; drop it and create it again instead",
        old.name
    )))
}
