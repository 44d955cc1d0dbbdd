//! SQL queries, and the tasks of jobs that this node leads.

use sprawl_server_jobs::Jobs;
use sprawl_server_jobs::streams::{JobInfo, JobState, TaskInfo};

use super::writer::{Counter, Described, Gauge, MetricWriter, Sample};

impl MetricWriter {
    pub(super) fn queries(&mut self, jobs: &Jobs) {
        let queries = jobs.query_statistics();
        let help = "One-off and live queries that this node started";
        self.counter("sprawl_sql_queries", help, queries.started);
        let help = "Queries that were rejected because too many were running";
        self.counter("sprawl_sql_rejected_queries", help, queries.rejected);
        self.gauge("sprawl_sql_running_queries", "One-off queries in progress", queries.running);
        self.gauge("sprawl_sql_live_queries", "Live queries in progress", queries.live);
    }

    pub(super) fn jobs(&mut self, jobs: &[JobInfo], has_shards: bool) {
        let failed = jobs.iter().filter(|info| info.state == JobState::Failed).count();
        let stalled = jobs.iter().filter(|info| info.is_stalled()).count();
        if has_shards {
            let help = "Jobs with a failed task that this node leads";
            self.gauge("sprawl_sql_failed_jobs", help, failed as u64);
            let help = "Running jobs with a stalled task that this node leads";
            self.gauge("sprawl_sql_stalled_jobs", help, stalled as u64);
        }
        self.by_task(("sprawl_sql_job_failed", "1 if the task has failed"), jobs, |task| {
            Gauge(u64::from(task.progress.failure.is_some()))
        });
        let described = ("sprawl_sql_job_waiting", "1 if the task waits, as for another job");
        self.by_task(described, jobs, |task| Gauge(u64::from(task.waiting_for.is_some())));
        let described = ("sprawl_sql_job_stalled", "1 if the task waits until someone acts");
        self.by_task(described, jobs, |task| Gauge(u64::from(task.is_stalled)));
        let described = ("sprawl_sql_job_lag_messages", "Messages that the task has yet to read");
        self.by_task(described, jobs, |task| Gauge(task.lag()));
        let described = ("sprawl_sql_job_state_bytes", "Size of the task's state");
        self.by_task(described, jobs, |task| Gauge(task.progress.state_bytes));
        let described = ("sprawl_sql_job_input_rows", "Rows that the task has read");
        self.by_task(described, jobs, |task| Counter(task.progress.counters.rows_in));
        let described = ("sprawl_sql_job_output_rows", "Rows that the task has written");
        self.by_task(described, jobs, |task| Counter(task.progress.counters.rows_out));
        let described = ("sprawl_sql_job_late_rows", "Rows that arrived behind the watermark");
        self.by_task(described, jobs, |task| Counter(task.progress.counters.rows_late));
        let described = ("sprawl_sql_job_failed_rows", "Rows that were not decoded or computed");
        self.by_task(described, jobs, |task| Counter(task.progress.counters.rows_failed));
    }

    fn by_task<M: Sample>(
        &mut self,
        described: Described,
        jobs: &[JobInfo],
        metric: fn(&TaskInfo) -> M,
    ) {
        let samples = jobs.iter().flat_map(|info| {
            info.tasks.iter().map(move |task| {
                // Prometheus reserves the label `job`.
                ([("name", info.job.name.clone()), ("task", task.number.to_string())], metric(task))
            })
        });
        self.labelled(described, samples);
    }
}
