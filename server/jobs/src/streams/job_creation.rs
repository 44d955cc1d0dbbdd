//! Creating a job: its topic, its definition and its missing output topics, in one change.

use std::collections::BTreeSet;
use std::sync::Arc;

use sprawl_core::cluster::access::{Action, Permissions};
use sprawl_core::cluster::metadata::{CatalogChange, SettingKey, SettingUpdate, View, WriteMode};
use sprawl_core::cluster::topic::{DEAD_LETTERS, TopicConfig};
use sprawl_core::fair_share::FairShare;
use sprawl_core::ids::{Offset, PartitionId, TopicName};
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_core::streams::{Division, OutputFormat, Plan, RowType};
use sprawl_core::tasks::INPUTS_MAX;
use sprawl_core::tasks::jobs::{
    JOB_PREFIX, JobControl, JobDefinition, JobRevision, PARALLELISM_MAX, job_topic,
    job_topic_config,
};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::catalog::function_definition::FunctionDefinition;
use sprawl_server_service::pools::Pool;
use sprawl_server_service::schemas::required_subject;
use sprawl_server_service::topics::{check_not_reserved, find_topic};
use sprawl_server_service::{Caller, ServiceError};
use sprawl_sql::{CreateJob, JobKind, Start, custom_functions};

use super::advice::is_change_stream;
use super::job::{JobEntry, UNNAMED_TOPIC, check_name};
use super::job_control::check_state_limit;
use super::notations::record_new;
use super::query::topics_in_order;
use super::time_units::{check_output, check_successor};
use crate::Jobs;

/// The pool of jobs of a cluster.
const JOBS: FairShare = FairShare::above(1_000);

impl Jobs {
    /// Creates a job that was compiled against `basis`. Also returns whether the job is new, which
    /// it always is without IF NOT EXISTS.
    pub(super) async fn create_job(
        &self,
        caller: &Caller,
        sql: String,
        statement: CreateJob,
        basis: &View,
    ) -> Result<(JobEntry, bool), ServiceError> {
        let if_not_exists = statement.if_not_exists;
        let partitions = statement.options.partitions;
        let mut job = self.define_job(caller, sql, statement).await?;
        let exists = basis.topics.contains_key(&job.topic);
        let schemas = self.service.schemas().cache().clone();
        if !exists {
            check_successor(&schemas, basis, None, &job.definition)?;
            self.service.memory().check_for_state()?;
            job.revision.schema = self.schema_of_results(caller, &job).await?;
        }
        // Only jobs record a topic's columns, so these are the rows of a dropped one (rule F5a).
        let has_old_rows = RowType::of_topic(basis, &job.definition.output).is_some();
        job.revision.number = u64::from(job.definition.is_table && has_old_rows);
        let outputs = vec![job.definition.output.clone(), job.definition.errors.clone()];
        let granted = self.service.access().permissions(caller)?;
        let mut is_over_share = false;
        let create = self.service.edit_catalog(|view| match JobEntry::find(view, &job.name) {
            Some(existing) if if_not_exists => Ok((CatalogChange::default(), (existing, false))),
            None if exists => Err(ServiceError::Conflict(format!(
                "job '{}' has just been dropped; try again",
                job.name
            ))),
            Some(_) | None => {
                self.check_name_is_free(caller, view, &job)?;
                check_job(view, basis, &job)?;
                check_share(view, granted.as_ref()).inspect_err(|_| is_over_share = true)?;
                let mut change = creation(view, &job, partitions);
                // Like its columns, the notations of a job do not apply to the rows of others.
                if let Some(columns) = output_type(view, &job.definition, false) {
                    change.updates.push(columns);
                    change.updates.extend(record_new(&schemas, view, &job.definition));
                }
                Ok((change, (job.clone(), true)))
            }
        });
        let created = self.service.quotas().within_topic_quota(caller, outputs, create).await;
        if is_over_share && created.is_err() {
            self.service.pools().count_rejection(Pool::JOBS);
        }
        let (job, is_new) = created?;
        let output = job.definition.output.as_str();
        self.service.access().authorize_unnamed(
            caller,
            Need::DescribeTopic(output),
            output,
            UNNAMED_TOPIC,
        )?;
        Ok((job, is_new))
    }

    /// Returns the job of a statement, if the caller may run it.
    pub(super) async fn define_job(
        &self,
        caller: &Caller,
        sql: String,
        statement: CreateJob,
    ) -> Result<JobEntry, ServiceError> {
        let CreateJob { name, kind, mut plan, options, explanation, .. } = statement;
        // Such a job registers its own schema.
        let view = self.service.view();
        plan.writes_json_as_text =
            matches!(plan.format, Some(OutputFormat::Avro | OutputFormat::Protobuf))
                && required_subject(&view, &options.topic).is_none()
                && view.level >= SAFE_DEFAULTS_LEVEL;
        let mut definition = JobDefinition {
            sql,
            explanation,
            plan,
            is_table: kind == JobKind::Table,
            output: options.topic,
            errors: options.errors_topic,
            idle_timeout: options.idle_timeout,
            retention: options.retention,
            starts: Vec::new(),
            created: self.service.cluster_time(),
        };
        self.authorize_job_change(caller, &definition)?;
        check_name(&name)?;
        check_not_reserved(caller.protocol, &definition.output)?;
        if !definition.copies_rejected_rows() {
            check_not_reserved(caller.protocol, &definition.errors)?;
        }
        let output = &definition.output;
        if definition.plan.retains_for_mqtt
            && self.service.mqtt().is_mqtt_topic(output) == Some(false)
        {
            return Err(ServiceError::Invalid(format!(
                "mqtt_retain needs a topic that stores MQTT messages; add a rule for topic \
                 '{output}' to --mqtt-rules"
            )));
        }
        if definition.is_table {
            self.service.archives().check_compaction()?;
        }
        if options.start == Start::Latest {
            definition.starts = self.end_offsets(&definition.plan).await?;
        }
        let state_bytes_max = options.state_limit;
        check_state_limit(state_bytes_max)?;
        Ok(JobEntry {
            topic: job_topic(&name).expect("a valid name gives a valid topic"),
            name,
            definition: Arc::new(definition),
            control: JobControl { state_bytes_max, ..JobControl::default() },
            owner: self.service.actors().owner_for(caller)?,
            parallelism: options.parallelism,
            revision: JobRevision::default(),
        })
    }

    /// Returns the schema with which a job encodes its results, and registers it if necessary.
    pub(super) async fn schema_of_results(
        &self,
        caller: &Caller,
        job: &JobEntry,
    ) -> Result<Option<u32>, ServiceError> {
        let JobDefinition { plan, output, .. } = &*job.definition;
        let Some(row_type) = plan.row_type.as_ref() else { return Ok(None) };
        let schemas = self.service.schemas();
        let schema = schemas.output_schema(caller, output, plan.format, row_type).await?;
        check_output(schemas.cache(), &self.service.view(), &job.definition).map(|()| schema)
    }

    /// Returns the ends of a plan's sources, except those of a joined table, which is read whole.
    async fn end_offsets(&self, plan: &Plan) -> Result<Vec<(PartitionId, Offset)>, ServiceError> {
        let mut ends = Vec::new();
        for topic in topics_in_order(plan) {
            if plan.joined_table() != Some(&topic) {
                let cursors = self.open_cursors(&topic).await?;
                ends.extend(cursors.into_iter().map(|cursor| (cursor.id, cursor.end)));
            }
        }
        Ok(ends)
    }
}

pub(super) fn creation(view: &View, job: &JobEntry, partitions: Option<u32>) -> CatalogChange {
    let definition = &job.definition;
    // A default limit on sizes would drop results.
    let default = view.settings.defaults().topic(None);
    let mut output = TopicConfig {
        partitions: partitions.unwrap_or(default.partitions),
        replication: default.replication,
        min_in_sync: default.min_in_sync,
        compaction: definition.is_table,
        retention: if definition.is_table { None } else { default.retention },
        ..TopicConfig::default()
    };
    if is_change_stream(definition)
        && let Some(input) = view.topics.get(&definition.plan.source.topic)
    {
        // The topic has the only copy of each result, so it keeps rows as long as its input does.
        output.compaction = input.config.compaction;
        let retentions = output.retention.zip(input.config.retention);
        output.retention = retentions.map(|(usual, of_input)| usual.max(of_input));
    }
    let mut updates = vec![
        definition.to_update(&job.topic, view.level),
        job.control.to_update(&job.topic, view.level),
    ];
    if job.revision != JobRevision::default() {
        updates.push(job.revision.to_update(&job.topic, view.level));
    }
    if job.owner.is_some() {
        updates.push(SettingKey::task_owner(&job.topic).set_owner(job.owner.as_ref(), view.level));
    }
    CatalogChange {
        updates,
        topics: vec![
            (definition.output.clone(), output),
            (definition.errors.clone(), default),
            (job.topic.clone(), job_topic_config(job.parallelism)),
        ],
    }
}

/// Returns the write that records the columns of a job's topic. They also cover the topic's older
/// messages, unless the job replaces their writer.
pub(super) fn output_type(
    view: &View,
    job: &JobDefinition,
    replaces: bool,
) -> Option<SettingUpdate> {
    let topic = &job.output;
    let own = job.plan.row_type.as_ref()?;
    if replaces || !view.topics.contains_key(topic) {
        return Some(RowType::setting(topic, Some(own), view.level));
    }
    RowType::of_topic(view, topic)
        .map(|old| RowType::setting(topic, Some(&old.union(own)), view.level))
}

/// Checks that a client's share has room for a job. Without permissions, it holds all of them.
fn check_share(view: &View, granted: Option<&Permissions>) -> Result<(), ServiceError> {
    let is_own = |job: &JobEntry| {
        granted.is_none_or(|granted| match &job.owner {
            Some(owner) => owner.principal() == granted.principal(),
            None => granted.allows_topics(Action::Manage, job.definition.output.as_str()),
        })
    };
    let used = view.topics_with_prefix(JOB_PREFIX).count();
    if JOBS.admits(used, 1, || JobEntry::all(view).filter(is_own).count()) {
        return Ok(());
    }
    Err(ServiceError::Conflict(format!(
        "the cluster has {used} jobs, and this client has its fair share; drop one first"
    )))
}

/// Checks that a job, which was compiled against `basis`, can be added to `view`.
pub(super) fn check_job(view: &View, basis: &View, job: &JobEntry) -> Result<(), ServiceError> {
    let conflict = |detail: String| Err(ServiceError::Conflict(detail));
    let name = &job.name;
    if view.topics.contains_key(&job.topic) {
        return conflict(format!(
            "job '{name}' exists; drop it first, or use IF NOT EXISTS or OR REPLACE"
        ));
    }
    if view.topics_with_prefix(JOB_PREFIX).count() >= JOBS.capacity() {
        return conflict(format!(
            "the cluster has {} jobs, the maximum; drop one first",
            JOBS.capacity()
        ));
    }
    check_definition(view, basis, job)
}

/// Checks a job's definition against the topics, the functions and the other jobs of `view`.
pub(super) fn check_definition(
    view: &View,
    basis: &View,
    job: &JobEntry,
) -> Result<(), ServiceError> {
    let conflict = |detail: String| Err(ServiceError::Conflict(detail));
    let definition = &job.definition;
    for function in custom_functions(&definition.plan) {
        if FunctionDefinition::of(view, function) != FunctionDefinition::of(basis, function) {
            return conflict(format!("function '{function}' has just changed; try again"));
        }
    }
    check_inputs(view, job)?;
    check_errors_topic(view, job)?;
    let output = &definition.output;
    if definition.is_table && view.topics.get(output).is_some_and(|one| !one.config.compaction) {
        return conflict(format!("topic '{output}' is not compacted, so it cannot hold a table"));
    }
    for topic in [output, &definition.errors] {
        if view.settings.write_mode(topic) != WriteMode::Writable {
            return conflict(format!("topic '{topic}' is read-only, so no job can write it"));
        }
        let is_encoded = topic == output && job.revision.schema.is_some();
        if required_subject(view, topic).is_some() && !is_encoded {
            return conflict(format!(
                "topic '{topic}' requires a schema, so the job cannot write it"
            ));
        }
    }
    let others: Vec<JobEntry> =
        JobEntry::all(view).filter(|other| other.name != job.name).collect();
    check_single_writer(&others, definition)?;
    check_no_cycle(&others, job)
}

/// Checks the number of partitions that each task reads. Only the tasks of a stream without state
/// divide the partitions among them.
fn check_inputs(view: &View, job: &JobEntry) -> Result<(), ServiceError> {
    let mut total = 0;
    for topic in job.sources() {
        total += find_topic(view, topic)?.partitions.len();
    }
    let JobDefinition { plan, is_table, .. } = &*job.definition;
    let is_divided = plan.division(*is_table) == Division::Partitions;
    let each = if is_divided { total.div_ceil(job.parallelism as usize) } else { total };
    if each <= INPUTS_MAX {
        return Ok(());
    }
    let needed = total.div_ceil(INPUTS_MAX);
    let advice = match is_divided && needed <= PARALLELISM_MAX as usize {
        true => format!("set parallelism to {needed} or more"),
        false => "first copy the rows to a stream with fewer partitions".to_owned(),
    };
    Err(ServiceError::Invalid(format!(
        "each task would read {each} partitions, but can read {INPUTS_MAX}; {advice}"
    )))
}

/// Checks that a job's errors do not join the dead letters of a topic, which has other readers.
fn check_errors_topic(view: &View, job: &JobEntry) -> Result<(), ServiceError> {
    let errors = &job.definition.errors;
    let Some((DEAD_LETTERS, origin)) = errors.as_str().split_once('.') else { return Ok(()) };
    let is_taken = origin == job.definition.output.as_str()
        || TopicName::parse_any(origin)
            .is_ok_and(|name| name.is_system() || view.topics.contains_key(&name));
    if is_taken {
        return Err(ServiceError::Conflict(format!(
            "topic '{errors}' is for the dead letters of '{origin}'; choose another errors_topic, \
             such as '{DEAD_LETTERS}.sql.{}'",
            job.name
        )));
    }
    Ok(())
}

/// Checks that an output topic belongs to one job. Jobs may share an errors topic.
fn check_single_writer(others: &[JobEntry], new: &JobDefinition) -> Result<(), ServiceError> {
    for other in others.iter().map(|job| &job.definition) {
        let taken = match [&other.output, &other.errors].contains(&&new.output) {
            true => &new.output,
            false if other.output == new.errors => &new.errors,
            false => continue,
        };
        let detail = format!("another job writes topic '{taken}'; choose another topic");
        return Err(ServiceError::Conflict(detail));
    }
    Ok(())
}

/// Checks that no row of a job can return to it through other jobs.
fn check_no_cycle(others: &[JobEntry], job: &JobEntry) -> Result<(), ServiceError> {
    let reads = |job: &JobEntry, topic: &TopicName| {
        job.definition.plan.sources().any(|source| source.topic == *topic)
    };
    let mut pending = vec![&job.definition.output, &job.definition.errors];
    let mut visited = BTreeSet::new();
    while let Some(topic) = pending.pop() {
        if reads(job, topic) {
            return Err(ServiceError::Conflict(format!(
                "job '{}' would form a cycle: its rows would come back to it in topic '{topic}'",
                job.name
            )));
        }
        if visited.insert(topic) {
            let readers = others.iter().filter(|other| reads(other, topic));
            pending
                .extend(readers.flat_map(|one| [&one.definition.output, &one.definition.errors]));
        }
    }
    Ok(())
}
