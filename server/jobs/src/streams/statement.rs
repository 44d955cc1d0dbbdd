//! Compiles a SQL statement, checks its permissions, and runs it.

use std::cell::OnceCell;
use std::sync::Arc;

use sprawl_core::cluster::access::Action;
use sprawl_core::cluster::metadata::View;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::catalog::function_definition::FunctionDefinition;
use sprawl_server_service::{Caller, ServiceError};
use sprawl_sql::{JobKind, Listing, SqlError, Start, Statement};

use super::columns::TopicColumns;
use super::job::no_job;
use super::job_control::Intent;
use super::job_status::JobInfo;
use super::live::LiveQuery;
use super::names::VisibleNames;
use super::query::QueryRows;
use super::time_units::check_union;
use crate::Jobs;

/// A compiled statement.
#[derive(Debug)]
pub struct PreparedStatement {
    sql: String,
    statement: Statement,
    /// The view against which it was compiled.
    view: Arc<View>,
}

/// The reason why a statement was not compiled.
#[derive(Debug, thiserror::Error)]
pub enum StatementError {
    /// The statement is invalid.
    #[error(transparent)]
    Sql(SqlError),
    /// An error of the service layer.
    #[error(transparent)]
    Service(#[from] ServiceError),
}

/// The result of a statement.
#[derive(Debug)]
pub enum StatementOutcome {
    /// The result of a one-off query.
    Rows(QueryRows),
    /// A live query that has started.
    Live(LiveQuery),
    /// A list of jobs.
    Jobs(Vec<JobInfo>),
    /// A list of custom functions, with their names.
    Functions(Vec<(String, FunctionDefinition)>),
    /// A job that the statement has created.
    Created(JobInfo),
    /// A job that existed before.
    Job(JobInfo),
    /// A plan in words.
    Plan(String),
    /// The name of a job that no longer exists.
    Dropped(String),
}

impl PreparedStatement {
    /// Returns the action for the audit log and the name of the job, if the statement changes one.
    pub fn job_change(&self) -> Option<(&'static str, &str)> {
        match &self.statement {
            Statement::Create(job) | Statement::Replace(job) => Some(("job.create", &job.name)),
            Statement::Pause(name) => Some(("job.pause", name)),
            Statement::Resume(name) => Some(("job.resume", name)),
            Statement::Drop { name, .. } => Some(("job.delete", name)),
            Statement::Select(_)
            | Statement::Explain(_)
            | Statement::Show(_)
            | Statement::Describe(_) => None,
        }
    }
}

impl Jobs {
    /// Compiles a statement. This is a separate step so that a front end knows what to audit.
    pub async fn prepare_statement(
        &self,
        caller: &Caller,
        sql: String,
    ) -> Result<PreparedStatement, StatementError> {
        let visible = self.service.access().visibility(caller)?;
        // The client may just have created a topic, a job or a function through another node.
        self.service.catch_up_view().await;
        // The feature level decides how a job is stored and replaced.
        self.service.await_first_level().await;
        let types = TopicColumns::new(&self.service, caller)?;
        let names =
            VisibleNames { view: self.service.view(), visible, types, hidden: OnceCell::new() };
        let compile = move || (sprawl_sql::compile(&sql, &names), sql, names);
        let (compiled, sql, names) = self.state.slots.compile(compile).await?;
        let VisibleNames { view, hidden, .. } = names;
        // The error may be due to what the compiler had to assume of a hidden topic.
        if let Some(topic) = hidden.into_inner()
            && compiled.is_err()
        {
            self.service.access().authorize(caller, Need::DescribeTopic(topic.as_str()))?;
        }
        Ok(PreparedStatement { sql, statement: compiled.map_err(StatementError::Sql)?, view })
    }

    /// Runs a statement. Only a live query uses `start`.
    pub async fn run_statement(
        &self,
        caller: &Caller,
        PreparedStatement { sql, statement, view }: PreparedStatement,
        start: Start,
    ) -> Result<StatementOutcome, ServiceError> {
        for source in statement.plan().into_iter().flat_map(|(plan, _)| plan.sources()) {
            self.service
                .access()
                .authorize(caller, Need::Topics(Action::Consume, source.topic.as_str()))?;
            if source.topic.is_internal() {
                return Err(ServiceError::invalid("sql", "no query can read a _sys topic"));
            }
        }
        if let Some((plan, _)) = statement.plan() {
            check_union(self.service.schemas().cache(), &view, plan)?;
        }
        Ok(match statement {
            Statement::Select(query) if query.is_live => {
                StatementOutcome::Live(self.start_live_query(caller, *query, start).await?)
            }
            Statement::Select(query) => {
                StatementOutcome::Rows(self.run_query(caller, *query).await?)
            }
            Statement::Create(job) => match self.create_job(caller, sql, *job, &view).await? {
                (job, true) => StatementOutcome::Created(self.inspect_job(job).await),
                (job, false) => StatementOutcome::Job(self.inspect_job(job).await),
            },
            Statement::Replace(job) => match self.replace_job(caller, sql, *job, &view).await? {
                (job, true) => StatementOutcome::Created(self.inspect_job(job).await),
                (job, false) => StatementOutcome::Job(self.inspect_job(job).await),
            },
            Statement::Explain(inner) => {
                StatementOutcome::Plan(inner.plan().map_or("", |(_, text)| text).to_owned())
            }
            Statement::Show(listing) => self.show(caller, listing).await?,
            Statement::Describe(name) => {
                StatementOutcome::Job(self.describe_job(caller, &name).await?)
            }
            Statement::Pause(name) => StatementOutcome::Job(self.pause_job(caller, &name).await?),
            Statement::Resume(name) => {
                StatementOutcome::Job(self.resume_job(caller, &name, None).await?)
            }
            Statement::Drop { name, kind, if_exists } => {
                self.drop_job_of_kind(caller, &name, kind, if_exists).await?;
                StatementOutcome::Dropped(name)
            }
        })
    }

    async fn show(
        &self,
        caller: &Caller,
        listing: Listing,
    ) -> Result<StatementOutcome, ServiceError> {
        let is_table = match listing {
            Listing::Functions => {
                return Ok(StatementOutcome::Functions(self.list_functions(caller).await?));
            }
            Listing::Jobs => None,
            Listing::Streams => Some(false),
            Listing::Tables => Some(true),
        };
        let mut jobs = self.list_jobs(caller).await?;
        jobs.retain(|info| is_table.is_none_or(|wanted| info.job.definition.is_table == wanted));
        Ok(StatementOutcome::Jobs(jobs))
    }

    async fn drop_job_of_kind(
        &self,
        caller: &Caller,
        name: &str,
        kind: Option<JobKind>,
        if_exists: bool,
    ) -> Result<(), ServiceError> {
        let Some(job) = self.job_to_change(caller, name, Intent::Drop).await? else {
            return if if_exists { Ok(()) } else { Err(no_job(name)) };
        };
        let is_table = job.definition.is_table;
        if kind.is_some_and(|kind| (kind == JobKind::Table) != is_table) {
            let (noun, keyword) = if is_table { ("table", "TABLE") } else { ("stream", "STREAM") };
            let detail = format!("job '{name}' is a {noun}; use DROP {keyword} or DROP JOB");
            return Err(ServiceError::Conflict(detail));
        }
        self.delete_job(&job).await
    }
}
