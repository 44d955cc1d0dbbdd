//! Restoring functions and jobs from another cluster's metadata. The state of jobs is not archived,
//! so a job comes back paused and empty.

use std::sync::Arc;

use sprawl_core::cluster::metadata::{CatalogChange, View};
use sprawl_core::ids::Offset;
use sprawl_core::tasks::jobs::{JobControl, JobDefinition};
use sprawl_core::time::WallTime;
use sprawl_server_service::ServiceError;
use sprawl_server_service::catalog::function_definition::FunctionDefinition;
use sprawl_server_service::topics::find_topic;
use sprawl_sql::custom_functions;

use super::functions::check_room;
use super::history::PartitionCursor;
use super::job::JobEntry;
use super::job_creation::{check_job, creation};
use super::missing_readers::completed_plan;
use crate::Jobs;
use crate::restored_entry::{EntryOutcome, RestoredEntry, StartOffset};

const TABLE_NOTE: &str = "when resumed, it rebuilds its rows from the retained messages and writes \
     them to its topic again; messages that retention has removed no longer count";
const STREAM_NOTE: &str = "when resumed, it reads only new messages, with empty windows and joins; \
     results that it had not written before the backup are missing";

impl Jobs {
    pub(crate) async fn restore_functions(
        &self,
        backup: &View,
        until: Option<WallTime>,
    ) -> Result<Vec<RestoredEntry>, ServiceError> {
        let mut entries = Vec::new();
        for (name, function) in FunctionDefinition::all(backup).collect::<Vec<_>>() {
            let restore =
                self.service.edit_catalog(|view| plan_function(view, backup, name, &function));
            entries.push(RestoredEntry::attempt(name, function.created, until, restore).await?);
        }
        Ok(entries)
    }

    pub(crate) async fn restore_jobs(
        &self,
        backup: &View,
        until: Option<WallTime>,
    ) -> Result<Vec<RestoredEntry>, ServiceError> {
        let mut entries = Vec::new();
        for job in JobEntry::all(backup).collect::<Vec<_>>() {
            let created = job.definition.created;
            let restore = self.restore_job(backup, &job);
            entries.push(RestoredEntry::attempt(&job.name, created, until, restore).await?);
        }
        Ok(entries)
    }

    async fn restore_job(
        &self,
        backup: &View,
        old: &JobEntry,
    ) -> Result<EntryOutcome, ServiceError> {
        let mut cursors = Vec::new();
        for topic in old.sources() {
            find_topic(&self.service.view(), topic)?;
            cursors.extend(self.open_cursors(topic).await?);
        }
        let starts = cursors.iter().map(|one| (one.id, start_of(backup, &old.definition, one)));
        let mut definition =
            JobDefinition { starts: starts.collect(), ..(*old.definition).clone() };
        if JobDefinition::is_older(backup, &old.topic)
            && let Some(plan) = completed_plan(&self.service, &self.service.view(), old)
        {
            definition.plan = plan;
        }
        let control = JobControl { is_paused: true, resumes: 0, ..old.control };
        let mut new = JobEntry { definition: Arc::new(definition), control, ..old.clone() };
        // Its tasks start without state, so they have nothing to replace.
        new.revision.number = 0;
        new.revision.kept_since = None;
        let job = self.service.edit_catalog(|view| plan_job(view, backup, &new)).await?;
        let start = |cursor: PartitionCursor| {
            let fixed = job.definition.starts.iter().find(|(id, _)| *id == cursor.id);
            let offset = fixed.map_or(cursor.next, |(_, offset)| *offset);
            StartOffset { topic: cursor.topic, partition: cursor.partition, offset }
        };
        let note = Some(if job.definition.is_table { TABLE_NOTE } else { STREAM_NOTE });
        Ok(EntryOutcome::Restored { starts: cursors.into_iter().map(start).collect(), note })
    }
}

/// Returns the offset at which a restored job starts. A table's rows replace one another, so it can
/// read its input again. A stream would repeat its results, so it reads again only a joined table.
fn start_of(backup: &View, job: &JobDefinition, cursor: &PartitionCursor) -> Offset {
    if !job.is_table && job.plan.joined_table() != Some(&cursor.topic) {
        return cursor.end;
    }
    let old_id = backup.partition_number(&cursor.topic, cursor.partition).map(|one| one.id);
    let original = job.starts.iter().find(|(id, _)| Some(*id) == old_id);
    original.map_or(cursor.next, |(_, offset)| (*offset).max(cursor.next).min(cursor.end))
}

fn plan_function(
    view: &View,
    backup: &View,
    name: &str,
    function: &FunctionDefinition,
) -> Result<(CatalogChange, EntryOutcome), ServiceError> {
    let updates = match FunctionDefinition::of(view, name) {
        Some(own) if own.is_same_as(function) => Vec::new(),
        Some(_) => return Err(differs("function", name)),
        None => {
            check_room(view, name, function.bytes)?;
            let module = function.module(backup, name).ok_or_else(|| {
                ServiceError::NotFound(format!("the archive lacks the module of function '{name}'"))
            })?;
            function.to_updates(name, &module, view.level)
        }
    };
    let outcome = EntryOutcome::Restored { starts: Vec::new(), note: None };
    Ok((CatalogChange { updates, topics: Vec::new() }, outcome))
}

fn plan_job(
    view: &View,
    backup: &View,
    job: &JobEntry,
) -> Result<(CatalogChange, JobEntry), ServiceError> {
    let JobDefinition { sql, created, plan, output, errors, .. } = &*job.definition;
    if let Some(own) = JobEntry::find(view, &job.name) {
        let is_same = own.definition.sql == *sql && own.definition.created == *created;
        let unchanged = is_same.then(|| (CatalogChange::default(), own));
        return unchanged.ok_or_else(|| differs("job", &job.name));
    }
    for name in custom_functions(plan) {
        let pair = FunctionDefinition::of(view, name).zip(FunctionDefinition::of(backup, name));
        if !pair.is_some_and(|(own, archived)| own.is_same_as(&archived)) {
            return Err(ServiceError::Conflict(format!("its function '{name}' was not restored")));
        }
    }
    // An empty topic in its place would prevent a later restore of the archived one.
    for topic in [output, errors].into_iter().filter(|topic| backup.topics.contains_key(*topic)) {
        find_topic(view, topic)?;
    }
    check_job(view, view, job)?;
    Ok((creation(view, job, None), job.clone()))
}

fn differs(kind: &str, name: &str) -> ServiceError {
    ServiceError::Conflict(format!("this cluster has a different {kind} '{name}'"))
}
