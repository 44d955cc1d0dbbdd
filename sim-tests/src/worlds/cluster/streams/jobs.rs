//! The owner of a job, which creates it, watches its status, and pauses, resumes and replaces it.

use serde_json::Value;

use super::client::{BACKOFF_MS, Client};
use crate::client::HttpResult;
use crate::invariants::streams::Query;
use crate::worlds::cluster::streams_plan::JobPlan;

/// Percentage of rounds in which a running job is paused, and in which a paused one is resumed.
const PAUSE_PERCENT: u64 = 8;
const RESUME_PERCENT: u64 = 50;
/// Percentage of rounds in which a job that is to be replaced is, and in which a topic is resized.
const REPLACE_PERCENT: u64 = 10;
const RESIZE_PERCENT: u64 = 40;
/// An idle timeout that no run reaches, so that every partition holds back the watermark.
const IDLE_TIMEOUT: &str = "24h";

impl Client {
    pub(super) async fn run_job(mut self, job: JobPlan) {
        if matches!(job.query, Query::TableJoin | Query::Tiers) {
            self.write_customers().await;
        }
        if matches!(job.query, Query::Keyed | Query::Merged) {
            self.prepare_keyed_topic(job.query).await;
        }
        self.create_job(job).await;
        let name = job.query.name();
        let mut is_outdated = job.query.is_replaced();
        while self.next_round().await {
            if is_outdated && self.rng.percent(REPLACE_PERCENT) {
                is_outdated = !self.replace_job(job).await;
            }
            if job.query == Query::Keyed && self.rng.percent(RESIZE_PERCENT) {
                self.resize_keyed_topic().await;
            }
            if job.query == Query::Totals && job.parallelism == 1 {
                let answer = self.get(&format!("/tables/{name}/rows?from=c")).await;
                self.shared.state().lookups.extend(answer.ok().cloned());
            }
            let Some(status) = self.job_status(job.query).await else { continue };
            if status["status"] == "paused" {
                if self.rng.percent(RESUME_PERCENT) {
                    self.sql(&format!("RESUME JOB {name}")).await;
                }
            } else if self.rng.percent(PAUSE_PERCENT) {
                let result = self.sql(&format!("PAUSE JOB {name}")).await;
                self.shared.count("pauses", result.ok().is_some().into());
            }
        }
        while is_outdated && !self.replace_job(job).await {
            self.pause(BACKOFF_MS).await;
        }
    }

    /// Returns whether the job now has its final statement.
    async fn replace_job(&mut self, job: JobPlan) -> bool {
        let (kind, head) = self.definition(job);
        let statement = format!("CREATE OR REPLACE {kind} {head} AS {}", job.query.select());
        matches!(self.sql(&statement).await, HttpResult::Response(200 | 201, _))
    }

    /// Returns the kind of a job, and its name with its options.
    fn definition(&self, JobPlan { query, parallelism }: JobPlan) -> (&'static str, String) {
        let name = query.name();
        let kind = if query.is_table() { "TABLE" } else { "STREAM" };
        let mut options = format!("parallelism = {parallelism}, start = 'earliest'");
        if query.uses_event_time() {
            let grace_ms = self.shared.plan.grace_ms;
            options += &format!(", grace = '{grace_ms}ms', idle_timeout = '{IDLE_TIMEOUT}'");
        }
        if query == Query::Hopping {
            options += &format!(", errors_topic = '{}'", query.errors_topic());
        }
        if query == Query::Keyed {
            options += ", key = 'customer'";
        }
        (kind, format!("{name} WITH ({options})"))
    }

    async fn create_job(&mut self, job: JobPlan) {
        let name = job.query.name();
        let (kind, head) = self.definition(job);
        let select = job.query.first_select();
        let statement = format!("CREATE {kind} IF NOT EXISTS {head} AS {select}");
        while self.pause(BACKOFF_MS).await {
            let result = self.sql(&statement).await;
            let uncreated = &mut self.shared.state().uncreated;
            if matches!(result, HttpResult::Response(200 | 201, _)) {
                uncreated.remove(name);
                return;
            }
            uncreated.insert(name, format!("its statement got {result}"));
        }
    }

    /// Reads the status of a job, and checks its watermark if all of its tasks have answered.
    pub(super) async fn job_status(&mut self, query: Query) -> Option<Value> {
        let job = self.get(&format!("/jobs/{}", query.name())).await.ok()?.clone();
        // A replaced job builds its watermark anew.
        if job["status"] == "running" && !query.is_replaced() {
            let shared = &self.shared;
            let watermark = job["watermark"].as_i64();
            shared.state().watermarks.on_report(query.name(), watermark, &shared.findings);
            shared.count("watermarks", watermark.is_some().into());
            let mut state = shared.state();
            let rows = state.rows_read.entry(query.name()).or_default();
            *rows = job["rows_in"].as_u64().unwrap_or(0).max(*rows);
        }
        Some(job)
    }
}
