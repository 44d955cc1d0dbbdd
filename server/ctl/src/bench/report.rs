//! Prints the results of a benchmark run, as text or as one JSON object.

use std::time::Duration;

use serde_json::{Value, json};

use super::Arguments;
use super::delivery::Delivery;
use super::schedule::Schedule;
use super::stats::{ErrorCounts, Latencies, PublishStats};
use crate::output;
use crate::output::Format;

/// Sets the tolerated lateness of the last batch: the run's length divided by this number, but at
/// least `BEHIND_MIN`. A later batch means that the rate was not sustained.
const BEHIND_DIVISOR: u32 = 100;
/// The minimum tolerated lateness of the last batch, for short runs.
const BEHIND_MIN: Duration = Duration::from_millis(100);

/// The results of a run.
pub(super) struct Report<'a> {
    pub(super) arguments: &'a Arguments,
    pub(super) schedule: &'a Schedule,
    pub(super) stats: &'a PublishStats,
    pub(super) delivery: Option<&'a Delivery>,
}

impl Report<'_> {
    /// Whether every message was stored and, with `--subscribe`, received.
    pub(super) fn is_success(&self) -> bool {
        self.stats.failed.is_empty() && self.missing() == 0
    }

    pub(super) fn print(&self, format: Format) -> anyhow::Result<()> {
        match format {
            Format::Json => output::line(&self.json().to_string()),
            Format::Text => self.text(),
        }
    }

    fn missing(&self) -> u64 {
        self.delivery.map_or(0, |delivery| delivery.missing(&self.stats.stored))
    }

    /// Time from the start to the last acknowledgement, but at least the length of the schedule. A
    /// shorter time would overstate the rate.
    fn elapsed(&self) -> Duration {
        let last = self.stats.last.unwrap_or(self.schedule.began());
        last.max(self.schedule.end()) - self.schedule.began()
    }

    fn rate(&self) -> f64 {
        self.stats.stored.count() as f64 / self.elapsed().as_secs_f64()
    }

    fn kept_up(&self) -> bool {
        let length = self.schedule.end() - self.schedule.began();
        self.stats.behind <= BEHIND_MIN.max(length / BEHIND_DIVISOR)
    }

    fn json(&self) -> Value {
        let arguments = self.arguments;
        let stats = self.stats;
        let delivery = self.delivery.map(|delivery| {
            delivery.with_received(|received| {
                json!({
                    "received": received.numbers.count(),
                    "repeated": received.repeated,
                    "missing": stats.stored.count_missing_from(&received.numbers),
                    "latency_ms": received.latencies.json(),
                })
            })
        });
        json!({
            "ok": self.is_success(),
            "asked_rate": arguments.rate,
            "achieved_rate": self.rate(),
            "kept_up": self.kept_up(),
            "behind_ms": stats.behind.as_secs_f64() * 1_000.0,
            "seconds": self.elapsed().as_secs_f64(),
            "messages": self.schedule.messages,
            "size": arguments.size,
            "topics": arguments.topics,
            "connections": arguments.connections,
            "batch": arguments.batch,
            "stored": stats.stored.count(),
            "duplicates": stats.duplicates,
            "retried": stats.retried,
            "failed": stats.failed,
            "latency_ms": stats.latencies.json(),
            "delivery": delivery,
        })
    }

    fn text(&self) -> anyhow::Result<()> {
        let arguments = self.arguments;
        let stats = self.stats;
        let Arguments { rate, size, topics, connections, batch, .. } = arguments;
        output::line(&format!(
            "{rate} messages/s requested, {:.1} messages/s stored, {:.1} s; {size} bytes, \
             {topics} topics, {connections} connections, batches of {batch}",
            self.rate(),
            self.elapsed().as_secs_f64(),
        ))?;
        let mut rows = vec![row("ms from when it was due", &stats.latencies, |name, _| name)];
        rows.push(row("to its acknowledgement", &stats.latencies, |_, value| value));
        if let Some(delivery) = self.delivery {
            delivery.with_received(|received| {
                rows.push(row("to its reception", &received.latencies, |_, value| value));
            });
        }
        output::table(&rows)?;
        self.print_counts("retried", &stats.retried)?;
        self.print_counts("failed", &stats.failed)?;
        if !self.kept_up() {
            output::line(&format!(
                "could not sustain the rate: the last messages were sent {:.1} s late, and the \
                 latencies include that delay; lower --rate or raise --connections",
                stats.behind.as_secs_f64(),
            ))?;
        }
        match self.missing() {
            0 => Ok(()),
            missing => output::line(&format!("{missing} stored messages were not received")),
        }
    }

    fn print_counts(&self, what: &str, kinds: &ErrorCounts) -> anyhow::Result<()> {
        for (kind, times) in kinds {
            output::line(&format!("{what}: {times} × {kind}"))?;
        }
        Ok(())
    }
}

/// Builds a table row. `cell` selects the name or the value of each statistic.
fn row(title: &str, latencies: &Latencies, cell: fn(String, String) -> String) -> Vec<String> {
    let summary = latencies.summary();
    let cells = summary.iter().map(|(name, value)| cell((*name).to_owned(), format!("{value:.2}")));
    [title.to_owned()].into_iter().chain(cells).collect()
}
