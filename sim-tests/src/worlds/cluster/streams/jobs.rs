//! The owner of a job, which creates it, watches its status, and pauses and resumes it.

use serde_json::Value;

use super::client::{BACKOFF_MS, Client};
use crate::client::HttpResult;
use crate::invariants::streams::Query;
use crate::worlds::cluster::streams_plan::JobPlan;

/// Percentage of rounds in which a running job is paused, and in which a paused one is resumed.
const PAUSE_PERCENT: u64 = 8;
const RESUME_PERCENT: u64 = 50;
/// An idle timeout that no run reaches, so that every partition holds back the watermark.
const IDLE_TIMEOUT: &str = "24h";

impl Client {
    pub(super) async fn run_job(mut self, job: JobPlan) {
        if job.query == Query::TableJoin {
            self.write_customers().await;
        }
        self.create_job(job).await;
        let name = job.query.name();
        while self.next_round().await {
            if job.query.is_table() && job.parallelism == 1 {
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
    }

    async fn create_job(&mut self, JobPlan { query, parallelism }: JobPlan) {
        let (name, kind) = (query.name(), if query.is_table() { "TABLE" } else { "STREAM" });
        let mut options = format!("parallelism = {parallelism}, start = 'earliest'");
        if query.uses_event_time() {
            let grace_ms = self.shared.plan.grace_ms;
            options += &format!(", grace = '{grace_ms}ms', idle_timeout = '{IDLE_TIMEOUT}'");
        }
        let statement =
            format!("CREATE {kind} IF NOT EXISTS {name} WITH ({options}) AS {}", query.select());
        while self.pause(BACKOFF_MS).await {
            let result = self.sql(&statement).await;
            let uncreated = &mut self.shared.state().uncreated;
            if matches!(result, HttpResult::Response(200 | 201, _)) {
                uncreated.remove(name);
                return;
            }
            uncreated.insert(name, format!("{result:?}"));
        }
    }

    /// Reads the status of a job, and checks its watermark if all of its tasks have answered.
    pub(super) async fn job_status(&mut self, query: Query) -> Option<Value> {
        let job = self.get(&format!("/jobs/{}", query.name())).await.ok()?.clone();
        if job["status"] == "running" {
            let (shared, watermark) = (&self.shared, job["watermark"].as_i64());
            shared.state().watermarks.on_report(query.name(), watermark, &shared.findings);
            shared.count("watermarks", watermark.is_some().into());
            let mut state = shared.state();
            let rows = state.rows_read.entry(query.name()).or_default();
            *rows = job["rows_in"].as_u64().unwrap_or(0).max(*rows);
        }
        Some(job)
    }
}
