//! POST /sql: runs one SQL statement.

use axum::extract::{Request as HttpRequest, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use serde::{Deserialize, Serialize};
use sprawl_server_jobs::Jobs;
use sprawl_server_jobs::streams::{StatementError, StatementOutcome};
use sprawl_server_service::{Caller, Service, ServiceError};
use sprawl_sql::{SqlError, Start};
use utoipa::ToSchema;

use super::functions::CustomFunction;
use super::jobs::{Job, shown_jobs};
use super::live::live_response;
use super::rows::{SqlRows, listing_response, rows_response};
use crate::api::audit::record;
use crate::api::codec::{body, decode};
use crate::api::json;
use crate::problem::{self, Kind, Problem, ProblemDocument};

/// A SQL statement to run.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SqlRequest {
    /// The statement.
    #[schema(example = "SHOW JOBS")]
    sql: String,
    /// The first messages that a live query reads; `latest` by default. Other statements ignore it.
    #[schema(inline)]
    from: Option<LiveStart>,
}

#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum LiveStart {
    Earliest,
    Latest,
}

/// The result of a statement that returns no rows.
#[derive(Serialize, ToSchema)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub(crate) enum SqlSummary {
    /// The result of CREATE, DESCRIBE, PAUSE and RESUME.
    Job {
        /// The job.
        job: Box<Job>,
    },
    /// The result of EXPLAIN.
    Plan {
        /// The plan in words.
        plan: String,
    },
    /// The result of DROP.
    Dropped {
        /// Name of the job.
        name: String,
    },
}

/// The result of a statement. Its `kind` is `rows`, `job`, `plan` or `dropped`.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
#[expect(dead_code, reason = "it only describes the response")]
pub(crate) enum SqlResult {
    Rows(SqlRows),
    Summary(SqlSummary),
}

/// A problem document. If the statement is invalid, it also locates the error.
#[derive(Serialize, ToSchema)]
pub(crate) struct SqlProblem<'a> {
    #[serde(flatten)]
    problem: ProblemDocument<'a>,
    /// Line of the error, from 1.
    #[schema(required = false)]
    line: u64,
    /// Column of the error, from 1.
    #[schema(required = false)]
    column: u64,
    /// Advice on how to correct the statement.
    #[schema(required = false)]
    hint: &'a str,
}

/// Runs a SQL statement.
///
/// It needs `consume` on the topics that it reads. Creating, pausing, resuming or dropping a job
/// also needs `manage` and `publish` on the job's output and errors topics.
#[utoipa::path(
    post, path = "/sql", tag = "streams",
    request_body = SqlRequest,
    responses(
        (status = 200, description = "The result. A live query sends the line \
             `{\"kind\":\"started\"}`, then lines with a `row`, a `skipped` count or a `stale` \
             reason, empty lines as keepalives, and a last line with an `error` \
             unless it reaches its LIMIT",
            content((SqlResult = "application/json"), (String = "application/x-ndjson"))),
        (status = 201, description = "The job was created", body = SqlSummary),
        (status = 409, description = "The job conflicts with another job or a topic"),
        (status = 422, description = "The statement is invalid, or exceeds a limit",
            body = SqlProblem, content_type = "application/problem+json"),
        (status = 503),
        (status = 504),
    )
)]
pub(crate) async fn run_sql(
    State(service): State<Service>,
    State(jobs): State<Jobs>,
    caller: Caller,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let buffered = body::read(&service, request).await?;
    let SqlRequest { sql, from } = decode::parse(&buffered.bytes)?;
    let statement = match jobs.prepare_statement(&caller, sql).await {
        Ok(statement) => statement,
        Err(StatementError::Sql(error)) => return Ok(sql_problem(&error)),
        Err(StatementError::Service(error)) => return Err(error.into()),
    };
    let start = from.map_or(Start::Latest, |from| match from {
        LiveStart::Earliest => Start::Earliest,
        LiveStart::Latest => Start::Latest,
    });
    let change = statement.job_change();
    let pending = change.and_then(|(action, name)| {
        record::begin_action(&service, &caller, action, &format!("/jobs/{name}"))
    });
    let outcome = jobs.run_statement(&caller, statement, start).await;
    let response = match outcome.and_then(|outcome| respond(&service, &caller, outcome)) {
        Ok(response) => response,
        Err(error) => Problem::from(error).into_response(),
    };
    let Some(pending) = pending else { return Ok(response) };
    Ok(pending.finish(response).await)
}

fn respond(
    service: &Service,
    caller: &Caller,
    outcome: StatementOutcome,
) -> Result<Response, ServiceError> {
    let summary =
        |info| Job::shown(service, caller, info).map(|job| SqlSummary::Job { job: Box::new(job) });
    Ok(match outcome {
        StatementOutcome::Rows(rows) => rows_response(rows),
        StatementOutcome::Live(query) => live_response(query),
        StatementOutcome::Jobs(jobs) => {
            listing_response(shown_jobs(service, caller, jobs)?.into_iter())
        }
        StatementOutcome::Functions(functions) => {
            listing_response(functions.into_iter().map(CustomFunction::from))
        }
        StatementOutcome::Created(info) => json(StatusCode::CREATED, &summary(info)?),
        StatementOutcome::Job(info) => json(StatusCode::OK, &summary(info)?),
        StatementOutcome::Plan(plan) => json(StatusCode::OK, &SqlSummary::Plan { plan }),
        StatementOutcome::Dropped(name) => json(StatusCode::OK, &SqlSummary::Dropped { name }),
    })
}

fn sql_problem(SqlError { message, line, column, hint }: &SqlError) -> Response {
    let problem = Problem::new(Kind::Impossible, message);
    let document = SqlProblem { problem: problem.document(), line: *line, column: *column, hint };
    let mut response = json(StatusCode::UNPROCESSABLE_ENTITY, &document);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(problem::MEDIA_TYPE));
    response
}
