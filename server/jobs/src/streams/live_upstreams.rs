//! Makes a live query wait for the jobs and sources that write its topics, with the surveys that a
//! job's task makes (rules F4a and F4b).

use futures_util::future;
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::connectors::SourceTable;
use sprawl_core::tasks::jobs::{JobReply, JobReport, JobRequest, QueryCeilings};
use sprawl_core::time::WallTime;
use sprawl_server_service::ServiceError;
use sprawl_server_service::groups::commands::REPORT_WAIT;
use tokio::time::Instant;

use super::evaluator::Evaluator;
use super::history::PartitionCursor;
use super::live_inputs::{IDLE_TIMEOUT, LiveInputs, SURVEY_INTERVAL};
use crate::Jobs;

pub(super) struct LiveUpstreams {
    jobs: Jobs,
    topics: Vec<TopicName>,
    table: Option<TopicName>,
    started: WallTime,
    all: Vec<Upstream>,
    ceilings: QueryCeilings,
}

struct Upstream {
    topic: TopicName,
    writer: Writer,
    /// The survey whose ends the query has yet to reach.
    survey: Option<Survey>,
    /// The time of the next survey; `None` once the snapshot of a source is read.
    due: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Writer {
    /// A job, with the time of its creation.
    Job(WallTime),
    Source {
        is_loading: bool,
    },
}

struct Survey {
    report: Option<JobReport>,
    ends: Vec<PartitionCursor>,
    /// The writer's input that was stored up to this time has its results below `ends`.
    complete_until: WallTime,
}

impl LiveUpstreams {
    pub(super) fn new(jobs: &Jobs, topics: Vec<TopicName>, table: Option<TopicName>) -> Self {
        let started = jobs.service.cluster_time();
        Self {
            jobs: jobs.clone(),
            topics,
            table,
            started,
            all: Vec::new(),
            ceilings: QueryCeilings::default(),
        }
    }

    /// Starts again if a topic has gained, lost or changed its writer.
    pub(super) async fn follow_writers(
        &mut self,
        evaluator: &mut Evaluator,
        inputs: &mut LiveInputs,
    ) -> Result<(), ServiceError> {
        let all: Vec<_> =
            self.topics.iter().filter_map(|it| Upstream::of(&self.jobs, it)).collect();
        if all.iter().map(Upstream::name).eq(self.all.iter().map(Upstream::name)) {
            return Ok(());
        }
        let topics: Vec<_> = all.iter().map(|upstream| upstream.topic.clone()).collect();
        inputs.table = self.table.clone().filter(|it| topics.contains(it)).map(|it| (it, None));
        self.all = all;
        self.ceilings = evaluator.slice(move |run, _| QueryCeilings::hold(run, &topics)).await?;
        Ok(())
    }

    /// Starts the surveys that the query needs. Returns whether any has completed.
    pub(super) async fn survey(
        &mut self,
        evaluator: &mut Evaluator,
        inputs: &mut LiveInputs,
    ) -> Result<bool, ServiceError> {
        let mut has_completed = false;
        for upstream in &mut self.all {
            let is_table = self.table.as_ref() == Some(&upstream.topic);
            let now = Instant::now();
            if upstream.survey.is_none() && upstream.due.is_some_and(|due| due <= now) {
                let topic = upstream.topic.clone();
                let mut own = std::mem::take(&mut self.ceilings);
                let begin = evaluator.slice(move |run, _| (own.begin_survey(run, &topic), own));
                let (is_needed, ceilings) = begin.await?;
                self.ceilings = ceilings;
                if is_needed || is_table && inputs.awaits_table() {
                    let until = inputs.newest_fetched().max(self.jobs.service.cluster_time());
                    upstream.survey = upstream.ask(&self.jobs, until.max(self.started)).await;
                }
                // A writer that is slow to answer takes at most half of the query's time.
                let pause = now.elapsed().max(SURVEY_INTERVAL);
                upstream.due = Some(if is_table { now } else { Instant::now() + pause });
            }
            let read = upstream.survey.take_if(|it| it.ends.iter().all(|end| inputs.has_read(end)));
            let Some(Survey { report, complete_until, .. }) = read else { continue };
            if is_table && complete_until >= self.started {
                inputs.table = Some((upstream.topic.clone(), Some(complete_until)));
            }
            if report.is_none() {
                upstream.due = None;
            }
            let topic = upstream.topic.clone();
            let mut own = std::mem::take(&mut self.ceilings);
            let complete = evaluator.slice(move |run, env| {
                own.complete_survey(run, (&topic, report.as_ref()), IDLE_TIMEOUT, env);
                own
            });
            self.ceilings = complete.await?;
            has_completed = true;
        }
        Ok(has_completed)
    }
}

impl Upstream {
    fn of(jobs: &Jobs, topic: &TopicName) -> Option<Self> {
        let view = jobs.service.view();
        let writer = match jobs.writer_of(topic) {
            Some(job) => Writer::Job(job.definition.created),
            None => Writer::Source { is_loading: SourceTable::find(&view, topic)?.is_loading },
        };
        Some(Self { topic: topic.clone(), writer, survey: None, due: Some(Instant::now()) })
    }

    fn name(&self) -> (&TopicName, Writer) {
        (&self.topic, self.writer)
    }

    /// Asks for the writer's progress, and then for the ends of its topic.
    async fn ask(&self, jobs: &Jobs, fetched_until: WallTime) -> Option<Survey> {
        let (complete_until, report) = match self.writer {
            Writer::Source { is_loading: true } => return None,
            Writer::Source { is_loading: false } => (WallTime(u64::MAX), None),
            Writer::Job(_) => {
                let report = self.report(jobs).await?;
                (report.behind.unwrap_or(fetched_until), Some(report))
            }
        };
        let ends = jobs.open_cursors(&self.topic).await.ok()?;
        Some(Survey { report, ends, complete_until })
    }

    async fn report(&self, jobs: &Jobs) -> Option<JobReport> {
        let job = jobs.writer_of(&self.topic)?;
        let request = JobRequest::Report;
        let deadline = Instant::now() + REPORT_WAIT;
        let calls = (0..job.parallelism).map(|n| jobs.call_job_task(&job, n, &request, deadline));
        let replies = future::join_all(calls.collect::<Vec<_>>()).await;
        let mut reports = Vec::new();
        for reply in replies {
            let Ok(JobReply::Report(report)) = reply else { return None };
            reports.push(report);
        }
        let merged = reports.into_iter().reduce(JobReport::merge);
        merged.filter(|report| report.view <= jobs.service.view().version)
    }
}
