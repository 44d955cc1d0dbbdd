//! /jobs: lists, describes, pauses, resumes and drops the jobs that SQL statements have created.

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::access;
use sprawl_core::streams::{DataType, RowType};
use sprawl_core::tasks::jobs::JobProgress;
use sprawl_server_formats::duration;
use sprawl_server_jobs::Jobs;
use sprawl_server_jobs::streams::{JobInfo, JobState, TaskInfo, check_name, input_lag};
use sprawl_server_service::authorization::HIDDEN_NAME;
use sprawl_server_service::{Caller, Service, ServiceError};
use utoipa::ToSchema;

use crate::api::codec::query::PathParam;
use crate::api::codec::{body, byte_size, decode, texts};
use crate::api::json;
use crate::api::owners::{Suspension, owner_fields};
use crate::problem::Problem;

/// A continuous query that writes its results to a topic. Its figures cover the tasks that
/// responded. Except for its owner, `[hidden]` replaces a text that could name a topic which the
/// client may not see.
#[derive(Serialize, ToSchema)]
pub(crate) struct Job {
    /// Job name.
    name: String,
    /// `stream` or `table`.
    kind: &'static str,
    /// The statement that created the job.
    sql: String,
    /// The plan in words.
    plan: String,
    /// `running`, `paused`, `suspended`, `failed`, or `unavailable` if a task did not respond.
    status: &'static str,
    /// The reason why the job has failed, is unavailable or makes no progress; otherwise `null`.
    #[schema(required = true)]
    error: Option<String>,
    /// The topics that the job reads, as far as the client may see them.
    sources: Vec<String>,
    /// The topic of the results.
    topic: String,
    /// The topic of late, undecodable and failed rows.
    errors_topic: String,
    /// Number of tasks.
    parallelism: u32,
    /// Time of creation (RFC 3339).
    created_at: String,
    /// The principal whose grants and quotas apply, or `null` if there is none.
    owner: Option<String>,
    /// The reason why the owner may not run it, or `null`.
    suspension: Option<Suspension>,
    /// The owner's quotas that limit its rate.
    rate_quotas: Vec<String>,
    /// Whether a task did not respond, so that the lag, the state size and the rows are too low.
    partial: bool,
    /// Number of messages that some task has yet to read.
    lag: u64,
    /// Event time below which windows are closed, in epoch milliseconds, or `null`.
    #[schema(required = true)]
    watermark: Option<i64>,
    /// Size of the state of all tasks in bytes.
    state_bytes: u64,
    /// Size of one task's state at which the job fails, in bytes.
    state_limit: u64,
    /// Number of rows read.
    rows_in: u64,
    /// Number of rows written.
    rows_out: u64,
    /// Number of rows that arrived after their window had closed.
    rows_late: u64,
    /// Number of rows that could not be decoded or computed.
    rows_failed: u64,
    /// The position of each task in each partition that it reads.
    inputs: Vec<JobInput>,
    /// The cause of a wait, such as a partition that holds back the watermark; otherwise `null`.
    waiting_for: Option<String>,
    /// Whether that wait probably lasts until someone corrects the job or its input.
    stalled: bool,
    /// Why the results may be wrong, and how to correct them; otherwise `null`.
    advice: Option<String>,
    /// Number of times that the job was replaced. A table counts a dropped one in its topic.
    revision: u64,
    /// The known columns of the results.
    columns: Vec<JobColumn>,
}

/// A column of a job's results.
#[derive(Serialize, ToSchema)]
struct JobColumn {
    /// Column name.
    name: String,
    /// The SQL type, or `null` if it depends on the row.
    #[serde(rename = "type")]
    data_type: Option<String>,
}

/// The position of a task in one partition.
#[derive(Serialize, ToSchema)]
struct JobInput {
    /// Task number.
    task: u32,
    /// Topic name.
    topic: String,
    /// Partition number.
    partition: u32,
    /// Offset of the next message to read.
    offset: u64,
    /// Number of messages that the task has yet to read.
    lag: u64,
}

/// The jobs that the client may see.
#[derive(Serialize, ToSchema)]
#[schema(as = Jobs)]
pub(crate) struct JobList {
    /// The jobs, sorted by name.
    jobs: Vec<Job>,
}

/// The options of resuming a job.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ResumeOptions {
    /// New limit on the state of each task. By default, the limit stays.
    #[serde(default, deserialize_with = "byte_size::size_or_null")]
    #[schema(value_type = Option<byte_size::ByteRate>, inline)]
    state_limit: Option<Option<u64>>,
}

impl Job {
    /// Describes a job without the topics that the caller may not see. Its owner sees them all.
    pub(super) fn shown(
        service: &Service,
        caller: &Caller,
        mut info: JobInfo,
    ) -> Result<Self, ServiceError> {
        let visible = service.access().visibility(caller)?;
        let owner = info.ownership.actor.owner.as_ref();
        if visible.is_complete() || service.actors().is_owner(caller, owner) {
            return Ok(Self::of(&info));
        }
        let is_quota = |cause: &access::Suspension| matches!(cause, access::Suspension::Quota(_));
        let names_quota = info.ownership.suspension.as_ref().is_some_and(is_quota);
        info.ownership.redact(&visible);
        let mut job = Self::of(&info);
        if names_quota && info.state == JobState::Suspended {
            // The text of a quota may name the owner's other topics.
            job.error = info.ownership.suspension.as_ref().map(ToString::to_string);
        }
        let sources = job.sources.len();
        job.sources = texts(&info.ownership.actor.reads);
        job.inputs.retain(|input| job.sources.contains(&input.topic));
        let errors = &info.job.definition.errors;
        visible.topic_name(errors).clone_into(&mut job.errors_topic);

        // A text can also name a source by the job that writes it, so no search could find it.
        let hides_source = job.sources.len() < sources;
        let hides_errors = !visible.has_topic(errors);
        let optional = [&mut job.error, &mut job.waiting_for, &mut job.advice];
        for text in optional.into_iter().flatten().chain([&mut job.sql, &mut job.plan]) {
            if hides_source {
                HIDDEN_NAME.clone_into(text);
            } else if hides_errors {
                *text = text.replace(errors.as_str(), HIDDEN_NAME);
            }
        }
        Ok(job)
    }

    fn of(info: &JobInfo) -> Self {
        let (owner, suspension, rate_quotas) = owner_fields(&info.ownership);
        let job = &info.job;
        let definition = &info.job.definition;
        let tasks = &info.tasks;
        let sum = |figure: fn(&JobProgress) -> u64| tasks.iter().map(|t| figure(&t.progress)).sum();
        Self {
            name: job.name.clone(),
            kind: if definition.is_table { "table" } else { "stream" },
            sql: definition.sql.clone(),
            plan: definition.explanation.clone(),
            owner,
            suspension,
            rate_quotas,
            status: match info.state {
                JobState::Running => "running",
                JobState::Paused => "paused",
                JobState::Suspended => "suspended",
                JobState::Failed => "failed",
                JobState::Unavailable => "unavailable",
            },
            error: info.error.clone(),
            sources: job.sources().into_iter().map(ToString::to_string).collect(),
            topic: definition.output.to_string(),
            errors_topic: definition.errors.to_string(),
            parallelism: job.parallelism,
            created_at: duration::rfc3339(definition.created),
            partial: tasks.len() < job.parallelism as usize,
            lag: info.lag(),
            watermark: tasks.iter().map(|task| task.progress.watermark).min().flatten(),
            state_bytes: sum(|progress| progress.state_bytes),
            state_limit: info.state_limit,
            rows_in: sum(|progress| progress.counters.rows_in),
            rows_out: sum(|progress| progress.counters.rows_out),
            rows_late: sum(|progress| progress.counters.rows_late),
            rows_failed: sum(|progress| progress.counters.rows_failed),
            inputs: tasks.iter().flat_map(inputs_of).collect(),
            waiting_for: info.waiting_for().map(str::to_owned),
            stalled: info.is_stalled(),
            advice: info.advice.clone(),
            revision: job.revision.number,
            columns: definition.plan.row_type.as_ref().into_iter().flat_map(columns_of).collect(),
        }
    }
}

/// Applies [`Job::shown`] to a listing.
pub(super) fn shown_jobs(
    service: &Service,
    caller: &Caller,
    infos: Vec<JobInfo>,
) -> Result<Vec<Job>, ServiceError> {
    infos.into_iter().map(|info| Job::shown(service, caller, info)).collect()
}

fn columns_of(row_type: &RowType) -> impl Iterator<Item = JobColumn> {
    row_type.fields.iter().map(|field| JobColumn {
        name: field.name.clone(),
        data_type: (field.data_type != DataType::Any).then(|| field.data_type.to_string()),
    })
}

fn inputs_of(task: &TaskInfo) -> impl Iterator<Item = JobInput> {
    task.progress.inputs.iter().map(|input| JobInput {
        task: task.number,
        topic: input.topic.to_string(),
        partition: input.partition,
        offset: input.offset.0,
        lag: input_lag(input),
    })
}

/// Lists the jobs.
#[utoipa::path(
    get, path = "/jobs", tag = "streams",
    responses((status = 200, description = "The jobs", body = JobList))
)]
pub(crate) async fn list_jobs(
    State(service): State<Service>,
    State(jobs): State<Jobs>,
    caller: Caller,
) -> Result<Response, Problem> {
    let jobs = shown_jobs(&service, &caller, jobs.list_jobs(&caller).await?)?;
    Ok(json(StatusCode::OK, &JobList { jobs }))
}

/// Returns the definition, status and progress of a job.
#[utoipa::path(
    get, path = "/jobs/{name}", tag = "streams",
    responses((status = 200, description = "The job", body = Job))
)]
pub(crate) async fn get_job(
    State(service): State<Service>,
    State(jobs): State<Jobs>,
    caller: Caller,
    PathParam(name): PathParam,
) -> Result<Response, Problem> {
    let info = jobs.describe_job(&caller, &name).await?;
    Ok(json(StatusCode::OK, &Job::shown(&service, &caller, info)?))
}

/// Drops a job and its state. Its output and errors topics stay.
#[utoipa::path(
    delete, path = "/jobs/{name}", tag = "streams",
    responses(
        (status = 204, description = "The job was dropped"),
        (status = 503, description = "The job was not dropped; retry"),
        (status = 504),
    )
)]
pub(crate) async fn drop_job(
    State(jobs): State<Jobs>,
    caller: Caller,
    PathParam(name): PathParam,
) -> Result<Response, Problem> {
    jobs.drop_job(&caller, &name).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Makes the client the owner of a job, which then runs under its grants and quotas.
#[utoipa::path(
    post, path = "/jobs/{name}/take-ownership", tag = "streams",
    responses(
        (status = 200, description = "The job", body = Job),
        (status = 409, description = "Authentication is off"),
        (status = "5XX"),
    )
)]
pub(crate) async fn take_job(
    State(service): State<Service>,
    State(jobs): State<Jobs>,
    caller: Caller,
    PathParam(name): PathParam,
) -> Result<Response, Problem> {
    let info = jobs.take_job(&caller, &name).await?;
    Ok(json(StatusCode::OK, &Job::shown(&service, &caller, info)?))
}

/// Pauses a job. It keeps its state and its positions.
#[utoipa::path(
    post, path = "/jobs/{name}/pause", tag = "streams",
    responses(
        (status = 200, description = "The job is paused", body = Job),
        (status = 503, description = "Nothing was changed; retry"),
        (status = 504),
    )
)]
pub(crate) async fn pause_job(
    State(service): State<Service>,
    State(jobs): State<Jobs>,
    caller: Caller,
    PathParam(name): PathParam,
) -> Result<Response, Problem> {
    let info = jobs.pause_job(&caller, &name).await?;
    Ok(json(StatusCode::OK, &Job::shown(&service, &caller, info)?))
}

/// Resumes a paused or failed job.
#[utoipa::path(
    post, path = "/jobs/{name}/resume", tag = "streams",
    request_body = ResumeOptions,
    responses(
        (status = 200, description = "The job is resumed", body = Job),
        (status = 503, description = "Nothing was changed; retry"),
        (status = 504),
    )
)]
pub(crate) async fn resume_job(
    State(service): State<Service>,
    State(jobs): State<Jobs>,
    caller: Caller,
    PathParam(name): PathParam,
    request: HttpRequest,
) -> Result<Response, Problem> {
    check_name(&name)?;
    let buffered = body::read(&service, request).await?;
    let options: ResumeOptions = decode::parse_or_default(&buffered.bytes)?;
    let info = jobs.resume_job(&caller, &name, options.state_limit.flatten()).await?;
    Ok(json(StatusCode::OK, &Job::shown(&service, &caller, info)?))
}
