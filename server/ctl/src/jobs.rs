//! `sprawlctl jobs`: lists, shows, pauses, resumes and drops SQL jobs, and looks up rows of tables.

use std::time::Duration;

use anyhow::bail;
use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{Value, json};
use sprawl_core::ids::TopicName;
use sprawl_server_formats::size;

use crate::client::{self, Client, OpenResponse};
use crate::output::{self, Format, plain, row};
use crate::{models, rows, show, url_path};

/// The subcommands of `jobs`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the jobs with their status and lag; the default
    List,
    /// Shows a job's statement, counters and input positions
    Show(JobName),
    /// Shows a job's plan
    Explain(JobName),
    /// Stops a job from reading; it keeps its state and its position
    Pause(JobName),
    /// Continues a job that is paused or has failed
    Resume {
        #[command(flatten)]
        job: JobName,
        /// A new limit on the state of each task, such as 1GiB
        #[arg(long, value_name = "SIZE", value_parser = size::parse)]
        state_limit: Option<u64>,
    },
    /// Deletes a job and its state, and keeps its output topics
    #[command(alias = "delete")]
    Drop(JobName),
    /// Looks up the rows of a table by key or key range
    Rows(Lookup),
}

/// The job that a command works on.
#[derive(Debug, Args)]
pub(crate) struct JobName {
    /// The name of the stream or table
    name: TopicName,
}

/// The arguments of `jobs rows`.
#[derive(Debug, Args)]
pub(crate) struct Lookup {
    /// The name of the table
    table: TopicName,
    /// The value of the first key column: JSON if it is a JSON scalar, else text
    #[arg(allow_negative_numbers = true, value_name = "KEY", conflicts_with_all = ["from", "to"])]
    row_key: Option<String>,
    /// The lowest key
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    from: Option<String>,
    /// The highest key
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    to: Option<String>,
    /// The maximum number of rows
    #[arg(long, value_name = "N")]
    limit: Option<u32>,
    /// Exit with 0 even if the rows are incomplete or stale
    #[arg(long)]
    allow_partial: bool,
}

/// Runs a subcommand of `jobs`.
pub(crate) async fn jobs(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    let (name, action, body) = match command.unwrap_or(Command::List) {
        Command::List => return show::one(client, "/jobs", list, format).await,
        Command::Show(JobName { name }) => {
            let print = |job: &Value| describe(&models::Job::read(job));
            return show::one(client, &format!("/jobs/{name}"), print, format).await;
        }
        Command::Explain(JobName { name }) => {
            let plan = models::Job::read(&client.get(&format!("/jobs/{name}")).await?).plan;
            output::result(&json!({"plan": plan}), plain(&plan).trim_end(), format)?;
            return Ok(true);
        }
        Command::Drop(JobName { name }) => {
            let done = format!("dropped job {name}");
            return show::delete(client, &format!("/jobs/{name}"), &done, format).await;
        }
        Command::Rows(lookup) => return lookup.run(client, format).await,
        Command::Pause(JobName { name }) => (name, "pause", None),
        Command::Resume { job, state_limit } => {
            (job.name, "resume", state_limit.map(|bytes| json!({"state_limit": bytes})))
        }
    };
    let node = client.retrying();
    let path = format!("/jobs/{name}/{action}");
    let job = node.request(Method::POST, &path, body.as_ref(), Duration::ZERO).await?;
    output::result(&job, &status_line(&models::Job::read(&job)), format)?;
    Ok(true)
}

fn list(response: &Value) -> anyhow::Result<()> {
    let titles = ["JOB", "KIND", "STATUS", "LAG", "IN", "OUT", "LATE", "FAILED", "SOURCES"];
    show::table(&models::JobList::read(response).jobs, &titles, |job| {
        let total = |sum: Option<u64>| sum.filter(|_| !job.partial);
        row![
            job.name,
            job.kind,
            shown_status(job),
            total(job.lag),
            total(job.rows_in),
            total(job.rows_out),
            total(job.rows_late),
            total(job.rows_failed),
            job.sources
        ]
    })
}

/// A job that is stalled also runs, but a list must not make it look healthy.
fn shown_status(job: &models::Job) -> Option<String> {
    if job.stalled == Some(true) { Some("stalled".to_owned()) } else { job.status.clone() }
}

/// Describes the status of a job in one line.
pub(crate) fn status_line(job: &models::Job) -> String {
    format!("job {} is {}", plain(&job.name), plain(&job.status))
}

/// Prints a job's fields, its statement and its inputs.
pub(crate) fn describe(job: &models::Job) -> anyhow::Result<()> {
    let total = |sum: Option<u64>| sum.filter(|_| !job.partial);
    output::table(&[
        row!["name", job.name],
        row!["kind", job.kind],
        row!["status", shown_status(job)],
        row!["error", job.error],
        row!["sources", job.sources],
        row!["topic", job.topic],
        row!["errors_topic", job.errors_topic],
        row!["parallelism", job.parallelism],
        row!["created_at", job.created_at],
        row!["lag", total(job.lag)],
        row!["watermark", job.watermark],
        row!["state_bytes", total(job.state_bytes)],
        row!["state_limit", job.state_limit],
        row!["rows_in", total(job.rows_in)],
        row!["rows_out", total(job.rows_out)],
        row!["rows_late", total(job.rows_late)],
        row!["rows_failed", total(job.rows_failed)],
        row!["owner", job.owner],
        row!["rate_quotas", job.rate_quotas],
        row!["revision", job.revision],
        row!["waiting_for", job.waiting_for],
        row!["advice", job.advice],
    ])?;
    output::line(&format!("\n{}\n", plain(&job.sql).trim()))?;
    let titles = ["TASK", "TOPIC", "PARTITION", "OFFSET", "LAG"];
    show::table(&job.inputs, &titles, |input| {
        row![input.task, input.topic, input.partition, input.offset, input.lag]
    })
}

impl Lookup {
    async fn run(self, client: &Client, format: Format) -> anyhow::Result<bool> {
        let limit = self.limit.map(|limit| limit.to_string());
        let query =
            [("key", &self.row_key), ("from", &self.from), ("to", &self.to), ("limit", &limit)];
        let query = query.map(|(name, value)| (name, value.as_deref()));
        let path = url_path::build(&["tables", self.table.as_str(), "rows"], &query);
        match client.open(Method::GET, &path, None).await? {
            OpenResponse::Success(response) => {
                let body = client::read_body(response).await?;
                Ok(rows::print(&body, self.limit, format)? || self.allow_partial)
            }
            OpenResponse::Failure(problem) => bail!(problem.detail()),
        }
    }
}
