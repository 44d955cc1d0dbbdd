//! SQL queries, and the tasks of jobs that this node leads.

use std::fmt;

use prometheus_client::encoding::EncodeMetric;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use sprawl_server_jobs::Jobs;
use sprawl_server_jobs::streams::{JobInfo, JobState, TaskInfo};

use super::writer::MetricWriter;

impl MetricWriter<'_, '_> {
    pub(super) fn queries(&mut self, jobs: &Jobs) -> fmt::Result {
        let queries = jobs.query_statistics();
        let help = "One-off and live queries that this node started";
        self.counter("sprawl_sql_queries", help, queries.started)?;
        let help = "Queries that were rejected because too many were running";
        self.counter("sprawl_sql_rejected_queries", help, queries.rejected)?;
        self.gauge("sprawl_sql_running_queries", "One-off queries in progress", queries.running)?;
        self.gauge("sprawl_sql_live_queries", "Live queries in progress", queries.live)
    }

    pub(super) fn jobs(&mut self, jobs: &[JobInfo]) -> fmt::Result {
        let failed = jobs.iter().filter(|info| info.state == JobState::Failed).count();
        let help = "Jobs with a failed task that this node leads";
        self.gauge("sprawl_sql_failed_jobs", help, failed as u64)?;
        self.by_task(("sprawl_sql_job_failed", "1 if the task has failed"), jobs, |task| {
            ConstGauge::new(u64::from(task.progress.failure.is_some()))
        })?;
        let described = ("sprawl_sql_job_lag_messages", "Messages that the task has yet to read");
        self.by_task(described, jobs, |task| ConstGauge::new(task.lag()))?;
        let described = ("sprawl_sql_job_state_bytes", "Size of the task's state");
        self.by_task(described, jobs, |task| ConstGauge::new(task.progress.state_bytes))?;
        let described = ("sprawl_sql_job_input_rows", "Rows that the task has read");
        self.by_task(described, jobs, |task| ConstCounter::new(task.progress.counters.rows_in))?;
        let described = ("sprawl_sql_job_output_rows", "Rows that the task has written");
        self.by_task(described, jobs, |task| ConstCounter::new(task.progress.counters.rows_out))?;
        let described = ("sprawl_sql_job_late_rows", "Rows that arrived behind the watermark");
        self.by_task(described, jobs, |task| ConstCounter::new(task.progress.counters.rows_late))?;
        let described = ("sprawl_sql_job_failed_rows", "Rows that were not decoded or computed");
        self.by_task(described, jobs, |task| ConstCounter::new(task.progress.counters.rows_failed))
    }

    fn by_task<M: EncodeMetric>(
        &mut self,
        (name, help): (&str, &str),
        jobs: &[JobInfo],
        metric: fn(&TaskInfo) -> M,
    ) -> fmt::Result {
        let Some(first) = jobs.iter().flat_map(|info| &info.tasks).next() else { return Ok(()) };
        let mut family = self.0.encode_descriptor(name, help, None, metric(first).metric_type())?;
        for info in jobs {
            for task in &info.tasks {
                // Prometheus reserves the label `job`.
                let labels = [("name", info.job.name.as_str()), ("task", &task.number.to_string())];
                metric(task).encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}
