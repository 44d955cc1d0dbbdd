//! Sends statements to a node, and prints the answers.

use anyhow::{Context as _, anyhow, bail};
use reqwest::Method;
use reqwest::header::CONTENT_TYPE;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::diagnostic;
use super::live::LiveQuery;
use super::splitter::Statement;
use crate::client::{self, Client, OpenResponse};
use crate::output::{self, Format, plain};
use crate::{jobs, models, rows};

/// The settings that all statements of one command share.
#[derive(Debug)]
pub(super) struct Session<'a> {
    pub(super) client: &'a Client,
    pub(super) format: Format,
    /// The position at which live queries start.
    pub(super) from: Option<String>,
    /// The number of rows after which a live query ends.
    pub(super) max: Option<u64>,
    /// Whether a person types the statements.
    pub(super) is_interactive: bool,
}

/// The way in which a statement ended without an error.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Completed,
    /// Ctrl-C ended a live query.
    Interrupted,
}

/// The result of a statement that did not fail.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) ending: Ending,
    /// False if rows or columns were left out, or if the rows are stale.
    pub(super) is_whole: bool,
}

/// The first response to a statement.
enum Started {
    /// The answer has been printed.
    Answered { is_whole: bool },
    /// The rows of a live query follow.
    Live(Box<reqwest::Response>),
}

/// Receives Ctrl-C, which no longer ends the process.
#[derive(Debug)]
pub(super) struct Interrupts(Signal);

#[derive(Debug, Deserialize)]
struct AnswerKind {
    kind: String,
}

impl Interrupts {
    pub(super) fn listen() -> anyhow::Result<Self> {
        signal(SignalKind::interrupt()).map(Self).context("cannot install a signal handler")
    }

    /// Returns the result of `work`, or `None` after Ctrl-C.
    pub(super) async fn cancel<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _ = self.0.recv() => None,
            result = work => Some(result),
        }
    }
}

impl Session<'_> {
    /// Runs a statement and prints its result. It is never retried, because it may not be
    /// idempotent.
    pub(super) async fn run(
        &self,
        statement: &Statement,
        interrupts: &mut Interrupts,
    ) -> anyhow::Result<Outcome> {
        let started = interrupts.cancel(self.start(statement)).await;
        let started = started.context("interrupted; the statement may still take effect")?;
        let response = match started? {
            Started::Answered { is_whole } => {
                return Ok(Outcome { ending: Ending::Completed, is_whole });
            }
            Started::Live(response) => *response,
        };
        if self.is_interactive {
            output::warn("waiting for rows; Ctrl-C stops the query");
        }
        let mut query = LiveQuery::default();
        let ending = match interrupts.cancel(query.follow(response, self.max, self.format)).await {
            Some(ended) => ended.map(|()| Ending::Completed)?,
            None => Ending::Interrupted,
        };
        Ok(Outcome { ending, is_whole: query.is_whole() })
    }

    /// Sends a statement. Returns the response of a live query, and prints any other.
    async fn start(&self, statement: &Statement) -> anyhow::Result<Started> {
        let mut body = json!({"sql": statement.text});
        if let Some(from) = &self.from {
            body["from"] = from.as_str().into();
        }
        let response = match self.client.open(Method::POST, "/sql", Some(&body)).await? {
            OpenResponse::Success(response) => response,
            OpenResponse::Failure(problem) => {
                bail!(diagnostic::describe(statement, &problem.detail(), &problem.body));
            }
        };
        let media_type = response.headers().get(CONTENT_TYPE);
        if media_type.is_some_and(|value| value.as_bytes().starts_with(b"application/x-ndjson")) {
            return Ok(Started::Live(Box::new(response)));
        }
        let is_created = response.status() == reqwest::StatusCode::CREATED;
        let is_whole = self.print(&client::read_body(response).await?, statement, is_created)?;
        Ok(Started::Answered { is_whole })
    }

    /// Prints an answer, and returns whether it is whole.
    fn print(&self, body: &[u8], statement: &Statement, is_created: bool) -> anyhow::Result<bool> {
        let invalid = |error| anyhow!("the node sent an invalid answer: {error}");
        let AnswerKind { kind } = serde_json::from_slice(body).map_err(invalid)?;
        if kind == "rows" {
            return rows::print(body, None, self.format);
        }
        let answer: Value = serde_json::from_slice(body).map_err(invalid)?;
        let summary = models::SqlSummary::read(&answer);
        let job = &summary.job;
        let keyword = statement.text.get(..4).unwrap_or_default();
        let text = match kind.as_str() {
            "job" if self.format == Format::Text && keyword.eq_ignore_ascii_case("DESC") => {
                return jobs::describe(job).map(|()| true);
            }
            "job" if is_created => {
                format!("created {} {}", plain(&job.kind), plain(&job.name))
            }
            "job" => jobs::status_line(job),
            "plan" => plain(&summary.plan).trim_end().to_owned(),
            "dropped" => format!("dropped job {}", plain(&summary.name)),
            _ => answer.to_string(),
        };
        output::result(&answer, &text, self.format).map(|()| true)
    }
}
