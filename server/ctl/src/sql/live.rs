//! Prints the rows of a live query, which arrive as lines of JSON.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::output::{self, Format};
use crate::rows::{self, LiveTable};

/// The maximum size of one line; more than the largest row.
const LINE_BYTES_MAX: usize = 128 << 20;
/// The time without a row or a keep-alive after which the node counts as lost.
const SILENCE_MAX: Duration = Duration::from_secs(90);

/// One line of the response.
#[derive(Debug, Default, Deserialize)]
struct Event<'a> {
    #[serde(borrow)]
    row: Option<&'a RawValue>,
    error: Option<String>,
    /// The number of rows skipped since the start.
    skipped: Option<u64>,
    skipped_reason: Option<String>,
    /// Present if an input has become stale, or is no longer.
    #[serde(default, deserialize_with = "freshness")]
    stale: Option<Freshness>,
}

/// The state of a query's inputs.
#[derive(Debug)]
enum Freshness {
    /// An input is out of date, for this reason.
    Stale(String),
    Recovered,
}

/// The state of a live query, which outlasts an interruption.
#[derive(Debug, Default)]
pub(super) struct LiveQuery {
    table: LiveTable,
    /// The number of skipped rows at the latest notice.
    skipped: u64,
    is_stale: bool,
}

impl LiveQuery {
    /// Prints rows until the query ends, `max` rows are printed, or the reader closes the pipe.
    pub(super) async fn follow(
        &mut self,
        mut response: reqwest::Response,
        max: Option<u64>,
        format: Format,
    ) -> anyhow::Result<()> {
        let mut line = Vec::new();
        let mut left = max.unwrap_or(u64::MAX);
        loop {
            let Ok(Ok(chunk)) = tokio::time::timeout(SILENCE_MAX, response.chunk()).await else {
                bail!("the connection to the node was lost; run the query again");
            };
            let Some(chunk) = chunk else {
                ensure!(line.is_empty(), "the node's response ends inside a row");
                return Ok(());
            };
            for part in chunk.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(part);
                ensure!(line.len() <= LINE_BYTES_MAX, "the node sent a row larger than 128 MiB");
                if !line.ends_with(b"\n") {
                    continue;
                }
                let event = parse(&line)?;
                self.report_gaps(&event);
                if let Some(row) = event.row {
                    left -= 1;
                    if !self.table.print(row, format)? || left == 0 {
                        return Ok(());
                    }
                }
                line.clear();
            }
        }
    }

    /// Returns whether no row or column was left out so far, and the inputs are current.
    pub(super) fn is_whole(&self) -> bool {
        self.skipped == 0 && !self.is_stale && !self.table.has_omitted_columns()
    }

    fn report_gaps(&mut self, event: &Event<'_>) {
        match &event.stale {
            Some(Freshness::Stale(reason)) => {
                self.is_stale = true;
                output::warn(reason);
            }
            Some(Freshness::Recovered) => {
                self.is_stale = false;
                output::warn("the results are no longer stale");
            }
            None => {}
        }
        // A notice for every skipped row would hide the results.
        let next_notice = self.skipped.saturating_mul(10).max(1);
        if let Some(count) = event.skipped.filter(|count| *count >= next_notice) {
            rows::warn_skipped(count, event.skipped_reason.clone());
            self.skipped = count;
        }
    }
}

/// Reads a `stale` field that is present. It is `null` after a recovery.
fn freshness<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Freshness>, D::Error> {
    let reason = Option::<String>::deserialize(field)?;
    Ok(Some(reason.map_or(Freshness::Recovered, Freshness::Stale)))
}

/// Parses a line, which is empty if it is a keep-alive. Fails if the line reports an error.
fn parse(line: &[u8]) -> anyhow::Result<Event<'_>> {
    if line.trim_ascii().is_empty() {
        return Ok(Event::default());
    }
    let event: Event<'_> = serde_json::from_slice(line).context("the node sent an invalid row")?;
    match event.error {
        Some(error) => bail!("the query stopped: {error}"),
        None => Ok(event),
    }
}
