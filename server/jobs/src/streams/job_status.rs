//! The status of jobs, gathered from their tasks.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, future, stream};
use sprawl_core::broker::command::CommandResponse;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::jobs::{
    InputProgress, JOB_PREFIX, JobProgress, JobReply, JobRequest, Staleness,
};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::cluster::node::StatsByPartition;
use sprawl_server_service::groups::commands::{CONCURRENT_COMMANDS_MAX, REPORT_WAIT, bad_reply};
use sprawl_server_service::owners::ActorStatus;
use sprawl_server_service::{Caller, ServiceError};
use tokio::time::{Instant, timeout};

use super::advice::{advice, expiring_rows, lost_snapshot};
use super::job::{JobEntry, no_job};
use crate::Jobs;

/// The time after which a scrape omits a task that has not responded.
const SCRAPE_WAIT: Duration = Duration::from_millis(500);
/// The size of a task's unsent results from which the status reports them.
const OUTBOX_BYTES_REPORTED_MIN: u64 = 4 << 20;

/// The state of a job as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobState {
    /// At work.
    Running,
    /// Stopped by a user, until it is resumed.
    Paused,
    /// Waiting until its owner has a grant or a quota again.
    Suspended,
    /// A task has stopped until the job is resumed.
    Failed,
    /// A task did not respond in time.
    Unavailable,
}

/// A job and the progress of its tasks.
#[derive(Debug)]
pub struct JobInfo {
    /// The job's entry in the catalog.
    pub job: JobEntry,
    /// The state of the job as a whole.
    pub state: JobState,
    /// The reason why the job is failed or unavailable, or cannot make progress.
    pub error: Option<String>,
    /// Whether the job has left out rows that exceed a limit.
    pub is_incomplete: bool,
    /// The way in which replacing an old job would correct its results.
    pub advice: Option<String>,
    /// The size of each task's state at which the job fails.
    pub state_limit: u64,
    /// The owner, and the result of its check.
    pub ownership: ActorStatus,
    /// The tasks that responded.
    pub tasks: Vec<TaskInfo>,
}

/// The progress of one task.
#[derive(Debug)]
pub struct TaskInfo {
    /// The number of the task in its job.
    pub number: u32,
    /// The progress. Its inputs have the current bounds of their partitions, if those are known.
    pub progress: JobProgress,
    /// The cause of the task's wait, if it waits.
    pub waiting_for: Option<String>,
    /// Whether that wait probably lasts until someone corrects the job or its input.
    pub is_stalled: bool,
}

/// The responses of some tasks of a job, by number.
struct TaskReports {
    replies: Vec<(u32, Result<TaskInfo, ServiceError>)>,
    /// Whether one of them has left out rows because of a limit.
    lacks_rows: bool,
}

impl JobInfo {
    /// Returns whether the job fails rows, because an enum that it orders has other labels now.
    pub fn orders_outdated_enum(&self, view: &View) -> bool {
        super::source_types::orders_outdated_enum(view, &self.job.definition.plan)
    }

    /// Returns whether the job runs, but probably makes no progress until someone acts.
    pub fn is_stalled(&self) -> bool {
        self.state == JobState::Running && self.tasks.iter().any(|task| task.is_stalled)
    }

    /// Returns the cause of a task's wait, preferably of one that is stalled.
    pub fn waiting_for(&self) -> Option<&str> {
        let stalled = self.tasks.iter().filter(|task| task.is_stalled);
        stalled.chain(&self.tasks).find_map(|task| task.waiting_for.as_deref())
    }

    /// Returns the number of messages that some task has yet to read.
    pub fn lag(&self) -> u64 {
        let mut lags = BTreeMap::new();
        for input in self.tasks.iter().flat_map(|task| &task.progress.inputs) {
            let lag: &mut u64 = lags.entry((&input.topic, input.partition)).or_default();
            *lag = input_lag(input).max(*lag);
        }
        lags.into_values().sum()
    }
}

impl TaskInfo {
    /// Returns the number of messages that the task has yet to read.
    pub fn lag(&self) -> u64 {
        self.progress.inputs.iter().map(input_lag).sum()
    }
}

/// Returns the number of messages that a task has yet to read of one partition.
pub fn input_lag(input: &InputProgress) -> u64 {
    input.end.0.saturating_sub(input.offset.0)
}

impl Jobs {
    /// Describes the jobs that the caller owns, or whose output topic it may see, sorted by name.
    pub async fn list_jobs(&self, caller: &Caller) -> Result<Vec<JobInfo>, ServiceError> {
        let visible = self.service.access().visibility(caller)?;
        self.service.catch_up_view().await;
        let view = self.service.view();
        let jobs = JobEntry::all(&view).filter(|job| {
            visible.has_topic(&job.definition.output)
                || self.service.actors().is_owner(caller, job.owner.as_ref())
        });
        let jobs = jobs.map(with_all_tasks).collect();
        Ok(self.inspect_jobs(jobs, REPORT_WAIT).await)
    }

    /// Describes all jobs. Checks no permission.
    pub async fn all_jobs(&self) -> Vec<JobInfo> {
        let jobs = JobEntry::all(&self.service.view()).map(with_all_tasks).collect();
        self.inspect_jobs(jobs, REPORT_WAIT).await
    }

    /// Describes all jobs by those of their tasks that respond at once. Checks no permission.
    pub async fn responding_jobs(&self) -> Vec<JobInfo> {
        let jobs = JobEntry::all(&self.service.view()).map(with_all_tasks).collect();
        self.inspect_jobs(jobs, SCRAPE_WAIT).await
    }

    /// Describes one job.
    pub async fn describe_job(&self, caller: &Caller, name: &str) -> Result<JobInfo, ServiceError> {
        self.service.catch_up_view().await;
        let view = self.service.await_view(|view| JobEntry::find(view, name).is_some()).await;
        let job = match JobEntry::find(&view, name) {
            Some(job) if self.service.actors().is_owner(caller, job.owner.as_ref()) => Some(job),
            Some(_) | None => {
                self.authorized_job(caller, &view, name, |topic| Need::DescribeTopic(topic))?
            }
        };
        Ok(self.inspect_job(job.ok_or_else(|| no_job(name))?).await)
    }

    /// Returns the progress of the tasks that this node leads. Sends no request if there is none.
    pub async fn led_jobs(&self, caller: &Caller) -> Result<Vec<JobInfo>, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        let view = self.service.view();
        let node = self.service.identity().disk;
        let led = |topic: &TopicName| {
            let numbers = 0..view.topics.get(topic)?.partitions.len() as u32;
            let is_led = |number: &u32| {
                view.partition_number(topic, *number).is_some_and(|one| one.leader == node)
            };
            let tasks = Some(numbers.filter(is_led).collect::<Vec<_>>());
            let tasks = tasks.filter(|tasks| !tasks.is_empty())?;
            Some((JobEntry::of_topic(&view, topic)?, tasks))
        };
        let jobs = view.topics_with_prefix(JOB_PREFIX).filter_map(led).collect();
        Ok(self.inspect_jobs(jobs, SCRAPE_WAIT).await)
    }

    /// Asks all tasks of a job for their progress.
    pub(super) async fn inspect_job(&self, job: JobEntry) -> JobInfo {
        let infos = self.inspect_jobs(vec![with_all_tasks(job)], REPORT_WAIT).await;
        infos.into_iter().next().expect("one description for each job")
    }

    /// Sends a request to a task, and repeats it while the task is not ready.
    pub(super) async fn call_job_task(
        &self,
        job: &JobEntry,
        task: u32,
        request: &JobRequest,
        deadline: Instant,
    ) -> Result<JobReply, ServiceError> {
        let build = |view: &View| {
            if !view.topics.contains_key(&job.topic) {
                return Err(no_job(&job.name));
            }
            Ok(request.to_request(&job.topic, task, view.level))
        };
        let decode = |response| {
            let CommandResponse::Task(reply) = response else { return Err(bad_reply()) };
            reply.decode::<JobReply>().map_err(|_| bad_reply())
        };
        self.service.groups().run_command(deadline, &build, decode).await
    }

    async fn inspect_jobs(&self, jobs: Vec<(JobEntry, Vec<u32>)>, wait: Duration) -> Vec<JobInfo> {
        if jobs.is_empty() {
            return Vec::new();
        }
        let view = self.service.view();
        let deadline = Instant::now() + wait;
        let sources = jobs.iter().flat_map(|(job, _)| job.sources());
        let ranges = sources.filter_map(|name| view.topics.get(name)).flat_map(|t| &t.partitions);
        let mut partitions: Vec<_> = ranges.map(|range| range.partition).collect();
        partitions.sort_unstable();
        partitions.dedup();
        // Out of order, so that a task that does not respond delays no other job.
        let reports = stream::iter(jobs).map(|(job, tasks)| self.ask_tasks(job, tasks, deadline));
        let reports =
            reports.buffer_unordered(CONCURRENT_COMMANDS_MAX.normal()).collect::<Vec<_>>();
        let stats = timeout(wait, self.service.partition_stats(partitions));
        let (stats, mut reports) = future::join(stats, reports).await;
        reports.sort_by(|(one, _), (other, _)| one.name.cmp(&other.name));
        let stats = stats.ok().and_then(Result::ok).unwrap_or_default();
        let describe = |(job, reports): (JobEntry, _)| {
            summarize(&view, &stats, job.ownership(&self.service, &view), job, reports)
        };
        reports.into_iter().map(describe).collect()
    }

    async fn ask_tasks(
        &self,
        job: JobEntry,
        tasks: Vec<u32>,
        deadline: Instant,
    ) -> (JobEntry, TaskReports) {
        let calls = tasks.iter().map(|task| self.ask_task(&job, *task, deadline));
        let replies = future::join_all(calls.collect::<Vec<_>>()).await;
        let lacks_rows = replies.iter().flatten().any(|(_, lacks_rows)| *lacks_rows);
        let replies = replies.into_iter().map(|reply| reply.map(|(info, _)| info));
        (job, TaskReports { replies: tasks.into_iter().zip(replies).collect(), lacks_rows })
    }

    /// Returns a task's progress, and whether it has left out rows because of a limit.
    async fn ask_task(
        &self,
        job: &JobEntry,
        task: u32,
        deadline: Instant,
    ) -> Result<(TaskInfo, bool), ServiceError> {
        let info = self.task_progress(job, task, deadline).await?;
        // A failed task names only its failure as the cause of staleness.
        if info.progress.counters.rows_failed == 0 || info.progress.failure.is_some() {
            return Ok((info, false));
        }
        let nothing = JobRequest::Scan { from: Vec::new(), before: Vec::new(), count_max: 0 };
        let reply = self.call_job_task(job, task, &nothing, deadline).await;
        Ok((info, shows_missing_rows(reply)?))
    }

    pub(super) async fn task_progress(
        &self,
        job: &JobEntry,
        task: u32,
        deadline: Instant,
    ) -> Result<TaskInfo, ServiceError> {
        let reply = self.call_job_task(job, task, &JobRequest::Status, deadline).await?;
        let JobReply::Status { progress, waiting_for, is_stalled } = reply else {
            return Err(bad_reply());
        };
        Ok(TaskInfo { number: task, progress, waiting_for, is_stalled })
    }
}

/// Reads the reply to a scan. Without one, the task counts as unavailable instead of complete.
fn shows_missing_rows(reply: Result<JobReply, ServiceError>) -> Result<bool, ServiceError> {
    Ok(matches!(reply?, JobReply::Page { stale: Some(Staleness::Incomplete), .. }))
}

fn with_all_tasks(job: JobEntry) -> (JobEntry, Vec<u32>) {
    let tasks = (0..job.parallelism).collect();
    (job, tasks)
}

fn summarize(
    view: &View,
    stats: &StatsByPartition,
    ownership: ActorStatus,
    job: JobEntry,
    reports: TaskReports,
) -> JobInfo {
    let mut tasks = Vec::new();
    let mut silence = None;
    let mut is_passed = false;
    for (number, report) in reports.replies {
        match report {
            Ok(mut task) => {
                for input in &mut task.progress.inputs {
                    let position = input.offset;
                    update_bounds(view, stats, input);
                    is_passed |= input.offset > position;
                }
                tasks.push(task);
            }
            Err(ServiceError::OutcomeUnknown(_)) => {
                silence = Some(format!("task {number} does not respond"));
            }
            Err(error) => silence = Some(format!("task {number} is unavailable: {error}")),
        }
    }
    let failure = tasks.iter().find_map(|task| task.progress.failure.clone());
    let (state, error) = match (failure, silence) {
        (Some(failure), _) => (JobState::Failed, Some(failure)),
        (None, Some(silence)) => (JobState::Unavailable, Some(silence)),
        (None, None) if job.control.is_paused => (JobState::Paused, obstacle(view, &job, &tasks)),
        (None, None) => match &ownership.suspension {
            Some(cause) => {
                let loss = if is_passed { "; retention has passed the job's position" } else { "" };
                (JobState::Suspended, Some(format!("{cause}{loss}")))
            }
            None => (JobState::Running, obstacle(view, &job, &tasks)),
        },
    };
    let is_incomplete = reports.lacks_rows;
    let missing_rows = is_incomplete.then(|| {
        format!(
            "the job {}; topic '{}' names them; correct the job's statement, or resume it while it \
             runs to accept its results without them",
            Staleness::Incomplete,
            job.definition.errors
        )
    });
    let join = |first: String, next: String| format!("{first}. Also, {next}");
    let error = error.into_iter().chain(missing_rows).reduce(join);
    let all = [
        advice(view, &job.definition),
        lost_snapshot(view, stats, &job.definition),
        expiring_rows(view, &job.definition),
    ];
    let advice = all.into_iter().flatten().reduce(join);
    let state_limit = job.control.state_limit();
    JobInfo { job, state, error, is_incomplete, advice, state_limit, ownership, tasks }
}

/// Replaces the end that a task last saw with the current one, and skips removed messages.
fn update_bounds(view: &View, stats: &StatsByPartition, input: &mut InputProgress) {
    let partition = view.partition_number(&input.topic, input.partition);
    if let Some(stats) = partition.and_then(|partition| stats.get(&partition.id)) {
        input.end = input.end.max(stats.end);
        input.offset = input.offset.max(stats.start);
    }
}

/// Describes the cause, if there is one, for which a job that has not failed makes no progress.
fn obstacle(view: &View, job: &JobEntry, tasks: &[TaskInfo]) -> Option<String> {
    let output = &job.definition.output;
    let errors = &job.definition.errors;
    if let Some(topic) =
        [output, errors].into_iter().find(|topic| !view.topics.contains_key(*topic))
    {
        return Some(format!("topic '{topic}' does not exist; create it, or drop the job"));
    }
    let unsent = tasks.iter().map(|task| task.progress.outbox_bytes).max()?;
    (unsent >= OUTBOX_BYTES_REPORTED_MIN).then(|| {
        format!("{unsent} bytes of results wait for topic '{output}' or '{errors}' to accept them")
    })
}

#[cfg(test)]
mod tests {
    use super::{bad_reply, shows_missing_rows};

    #[test]
    fn task_whose_scan_fails_does_not_count_as_complete() {
        assert!(shows_missing_rows(Err(bad_reply())).is_err());
    }
}
