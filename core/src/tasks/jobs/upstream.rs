//! The progress of the job or the source that writes one of a task's inputs (rules F4a and F4b).
//!
//! A *survey* asks each upstream task for a report, reads the ends of the topic, and waits until
//! this task has read up to them. The reports then describe everything that is still to come.
//!
//! # F4a. The watermark waits for the upstream job
//!
//! A job's topic mixes *lanes*, such as the results of each input partition, which advance at
//! different speeds. A reader asks each upstream task for a report, and reads up to the topic's
//! ends. Its watermark may then rise as far as the slowest active lane and the upstream's open
//! windows allow.
//!
//! *Without it:* behind a filter, the rows of all partitions but the fastest are late.
//!
//! # F4b. A join waits for the writer of its table
//!
//! A row waits until the upstream jobs report that they have processed all input up to its time of
//! storing, and up to the join's creation. For a source, it waits for the snapshot.
//!
//! Both times are cluster time, so one wrong wall clock has no effect. They are only as exact as
//! the nodes' estimates of cluster time agree.
//!
//! *Without it:* a script creates a table and a join, and most rows meet an empty table.

use std::collections::BTreeMap;
use std::time::Duration;

use super::definition::{JOB_PREFIX, JobDefinition};
use super::exchange::{Exchange, end_in, report_in};
use super::protocol::{JobReport, JobRequest, Lane, Sample};
use crate::cluster::metadata::View;
use crate::ids::{Offset, PartitionId, TopicName};
use crate::key_order::end_request;
use crate::streams::{Environment, Pipeline};
use crate::tasks::connectors::SourceTable;
use crate::tasks::runtime::{TaskContext, TopicPartition};
use crate::time::{Time, WallTime};

/// The time without progress after which the status names the upstream.
const STALL_REPORTED_AFTER: Duration = Duration::from_secs(2);

/// The writer of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Writer {
    /// A job, with the topic and the number of its tasks.
    Job(TopicName, u32),
    /// A source. Once its snapshot is read, its topic is an ordinary input.
    Source { is_loading: bool },
}

/// One input topic that has a [`Writer`].
#[derive(Debug)]
pub(super) struct Upstream {
    pub(super) topic: TopicName,
    pub(super) writer: Writer,
    pub(super) exchange: Exchange,
    running: Option<(Survey, Phase)>,
    /// The newest complete survey.
    known: Option<Survey>,
    /// Whether that survey has moved the clocks of the current pipeline.
    pub(super) is_applied: bool,
    /// The highest watermark that makes no row late that would be timely without the upstream.
    pub(super) ceiling: i64,
    /// The input that was stored up to this time has had its effect on this task.
    pub(super) complete_until: WallTime,
    stalled_since: Option<Time>,
}

/// The progress that a task currently needs from its upstreams.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequiredProgress {
    /// The time up to which a table must be complete for the next row, if one waits.
    pub(super) complete_until: Option<WallTime>,
    /// A time up to which everything that the task has fetched was stored.
    pub(super) fetched_until: WallTime,
    /// The time of the newest call for a report that is yet to be made.
    pub(super) asked_at: Option<Time>,
    pub(super) idle_timeout: Duration,
}

#[derive(Debug)]
struct Survey {
    started: Time,
    /// The watermark for the rows before the survey. The report says nothing about later ones.
    watermark: i64,
    fetched_until: WallTime,
    report: JobReport,
}

impl Survey {
    /// Whether nothing has changed since `earlier`. A quiet lane changes when it becomes idle.
    fn repeats(&self, earlier: &Self, idle_timeout: Duration) -> bool {
        let comparable = |survey: &Self| {
            let mut report = survey.report.clone();
            for lane in &mut report.lanes {
                lane.quiet_for = (lane.quiet_for >= Some(idle_timeout)).then_some(idle_timeout);
            }
            report
        };
        self.watermark == earlier.watermark && comparable(self) == comparable(earlier)
    }
}

#[derive(Debug)]
enum Phase {
    Reports,
    Ends(Vec<TopicPartition>),
    Reading(Vec<(TopicPartition, Offset)>),
}

/// Finds the writers of a task's input topics. It reads the definition of each job only once.
#[derive(Debug, Default)]
pub(super) struct Writers {
    /// The highest partition id in the previous view. The tasks of a new job have higher ones.
    newest: Option<PartitionId>,
    /// The first task of the job that writes each topic.
    jobs: BTreeMap<TopicName, PartitionId>,
}

impl Writers {
    pub(super) fn on_view(&mut self, view: &View, topics: &[&TopicName]) {
        let jobs: Vec<&TopicName> = match self.newest {
            None => view.topics_with_prefix(JOB_PREFIX).collect(),
            Some(PartitionId(id)) => {
                view.partitions.range(PartitionId(id + 1)..).map(|(_, new)| &new.topic).collect()
            }
        };
        for job in jobs.into_iter().filter(|topic| topic.is_internal()) {
            if let Some(JobDefinition { output, .. }) = JobDefinition::of(view, job)
                && topics.contains(&&output)
                && let Some(first) = view.partition_number(job, 0)
            {
                self.jobs.insert(output, first.id);
            }
        }
        self.newest = view.partitions.get_max().map(|(id, _)| *id);
    }

    pub(super) fn of(&self, view: &View, topic: &TopicName) -> Option<Writer> {
        let Some(task) = self.jobs.get(topic).and_then(|id| view.partitions.get(id)) else {
            return Some(Writer::Source { is_loading: SourceTable::find(view, topic)?.is_loading });
        };
        let tasks = view.topics.get(&task.topic)?.partitions.len() as u32;
        Some(Writer::Job(task.topic.clone(), tasks))
    }
}

impl Upstream {
    pub(super) fn new(topic: TopicName, writer: Writer) -> Self {
        Self {
            topic,
            writer,
            exchange: Exchange::default(),
            running: None,
            known: None,
            is_applied: false,
            ceiling: i64::MIN,
            complete_until: WallTime(0),
            stalled_since: None,
        }
    }

    /// Starts a survey if the task needs one, and continues it.
    pub(super) fn poll(
        &mut self,
        need: RequiredProgress,
        pipeline: &mut Pipeline,
        env: &Environment<'_>,
        ctx: &mut TaskContext<'_>,
    ) {
        let now = ctx.now.since_start;
        let watermark = pipeline.wanted_watermark(&self.topic).unwrap_or(i64::MIN);
        let is_held = Some(watermark) > pipeline.watermark().max(Some(self.ceiling))
            || need.complete_until > Some(self.complete_until);
        self.stalled_since = is_held.then(|| self.stalled_since.unwrap_or(now));
        let is_asked = need.asked_at.is_some_and(|at| !self.is_known_since(at));
        // The upstream's time may advance without a result.
        let may_close = || {
            let floor = |known: &Survey| pipeline.floor_among(&self.topic, &known.report.floors);
            self.known
                .as_ref()
                .is_none_or(|known| floor(known).is_some() || known.report.is_filtered())
                && pipeline.has_open_windows(ctx)
        };
        if self.running.is_none()
            && self.writer != (Writer::Source { is_loading: true })
            && self.exchange.wakeup(now).is_none()
            && (is_held || is_asked || may_close())
        {
            let survey = Survey {
                started: now,
                watermark,
                fetched_until: need.fetched_until,
                report: JobReport::default(),
            };
            self.running = Some((survey, Phase::Reports));
        }
        let is_optional = self.is_applied && !is_held && !is_asked;
        let Some(survey) = self.continue_survey(is_optional, need.idle_timeout, ctx) else {
            return;
        };
        let before = (self.ceiling, self.complete_until);
        let (ceiling, complete_until) = match self.writer {
            Writer::Source { .. } => (i64::MAX, WallTime(u64::MAX)),
            Writer::Job(..) => (
                pass_time(
                    &self.topic,
                    survey.watermark,
                    &survey.report,
                    need.idle_timeout,
                    pipeline,
                    env,
                ),
                survey.report.behind.unwrap_or(survey.fetched_until),
            ),
        };
        self.ceiling = ceiling.max(before.0);
        self.complete_until = complete_until;
        let has_progressed = self.ceiling > before.0
            || need.complete_until.is_some_and(|needed| needed <= complete_until);
        self.stalled_since.take_if(|_| has_progressed);
        self.exchange.pause(has_progressed || is_asked, now);
        self.known = Some(survey);
        self.is_applied = true;
    }

    /// Whether the task knows how far the upstream was at this time or later.
    pub(super) fn is_known_since(&self, time: Time) -> bool {
        let is_final = matches!(self.writer, Writer::Source { .. });
        self.known.as_ref().is_some_and(|known| is_final || known.started >= time)
    }

    /// Returns the upstream's report for a call at `asked_at`. An older one proves no idleness.
    pub(super) fn report(&self, asked_at: Time) -> JobReport {
        let unknown = || JobReport { lanes: vec![Lane::default()], ..JobReport::default() };
        let mut report = self.known.as_ref().map_or_else(unknown, |known| known.report.clone());
        if !self.is_known_since(asked_at) {
            report.behind = Some(self.complete_until);
            report.lanes.iter_mut().for_each(|lane| lane.quiet_for = None);
        }
        report
    }

    /// Describes the upstream, if it has kept the task waiting for a while.
    pub(super) fn stall(&self, now: Time) -> Option<String> {
        self.stalled_since.filter(|since| now.since(*since) >= STALL_REPORTED_AFTER)?;
        Some(match self.writer {
            Writer::Job(..) => format!("the job that writes \"{}\" to advance", self.topic),
            Writer::Source { .. } => format!("the source of \"{}\" to load it", self.topic),
        })
    }

    /// Returns the running survey once it is complete. Drops an optional one that brings no news,
    /// because each read of an end appends an entry to a replicated partition (rule R9).
    fn continue_survey(
        &mut self,
        is_optional: bool,
        idle_timeout: Duration,
        ctx: &mut TaskContext<'_>,
    ) -> Option<Survey> {
        loop {
            let (survey, phase) = self.running.as_mut()?;
            let next = match (&*phase, &self.writer) {
                (Phase::Reports, Writer::Source { .. }) => Some(ends_of(&self.topic, ctx)),
                (Phase::Reports, Writer::Job(job, tasks)) => {
                    let level = ctx.view.level;
                    let calls =
                        (0..*tasks).map(|task| JobRequest::Report.to_request(job, task, level));
                    let reports: Option<Vec<_>> =
                        self.exchange.poll(calls, ctx)?.iter().map(report_in).collect();
                    let report = reports.and_then(|all| all.into_iter().reduce(JobReport::merge));
                    report.filter(|it| it.view <= ctx.view.version).and_then(|report| {
                        survey.report = report;
                        if is_optional
                            && let Some(known) = &self.known
                            && survey.repeats(known, idle_timeout)
                        {
                            return None;
                        }
                        Some(ends_of(&self.topic, ctx))
                    })
                }
                (Phase::Ends(names), _) => {
                    let reads = names.iter().map(|name| end_request(&name.topic, name.number));
                    let ends: Option<Vec<_>> =
                        self.exchange.poll(reads, ctx)?.iter().map(end_in).collect();
                    ends.map(|ends| Phase::Reading(names.iter().cloned().zip(ends).collect()))
                }
                (Phase::Reading(ends), _) => {
                    let is_read = |(name, end): &(TopicPartition, Offset)| {
                        ctx.input(name)
                            .is_none_or(|input| input.offset >= *end || input.is_recreated)
                    };
                    let is_complete = ends.iter().all(is_read);
                    return self.running.take_if(|_| is_complete).map(|(survey, _)| survey);
                }
            };
            match next {
                Some(next) => *phase = next,
                None => {
                    self.running = None;
                    self.exchange.pause(false, ctx.now.since_start);
                }
            }
        }
    }
}

/// Moves the topic's clocks to the upstream's time, if that is known. Returns the ceiling.
pub(super) fn pass_time(
    topic: &TopicName,
    watermark: i64,
    report: &JobReport,
    idle_timeout: Duration,
    pipeline: &mut Pipeline,
    env: &Environment<'_>,
) -> i64 {
    let mut active = report.lanes.iter().filter(|lane| lane.quiet_for < Some(idle_timeout));
    if let Some(floor) = pipeline.floor_among(topic, &report.floors) {
        pipeline.advance_topic(topic, floor);
        let is_idle = report.open.is_none() && active.next().is_none();
        return if is_idle { floor.max(watermark) } else { floor };
    }
    let time_of = |lane: &Lane| {
        let time = |sample: &Option<Sample>, is_excluded: bool| {
            pipeline.time_of(&sample.as_ref()?.to_input(topic), is_excluded, env)
        };
        time(&lane.sample, false).max(time(&lane.unfiltered, true))
    };
    let slowest = active.map(time_of).min();
    let reached = slowest.unwrap_or_else(|| report.lanes.iter().filter_map(time_of).max());
    if let Some(time) = reached
        && report.is_filtered()
        && report.open.is_none()
    {
        pipeline.advance_topic(topic, time);
    }
    let slowest = slowest.map(|time| time.map_or(i64::MIN, |time| time - pipeline.grace()));
    // Times beyond those that the upstream has seen come from another clock than its windows.
    let open = report.open.filter(|(_, newest)| pipeline.newest_in(topic) <= Some(*newest));
    slowest.into_iter().chain(open.map(|(earliest, _)| earliest)).fold(watermark, i64::min)
}

fn ends_of(topic: &TopicName, ctx: &TaskContext<'_>) -> Phase {
    let count = ctx.view.topics.get(topic).map_or(0, |found| found.partitions.len() as u32);
    let names = (0..count).map(|number| TopicPartition { topic: topic.clone(), number });
    Phase::Ends(names.filter(|name| ctx.input(name).is_some()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survey(quiet_secs: u64) -> Survey {
        let lane = Lane { quiet_for: Some(Duration::from_secs(quiet_secs)), ..Lane::default() };
        let report = JobReport { lanes: vec![lane], ..JobReport::default() };
        Survey { started: Time(0), watermark: 0, fetched_until: WallTime(quiet_secs), report }
    }

    #[test]
    fn survey_of_an_unchanged_upstream_is_a_repeat() {
        let timeout = Duration::from_secs(10);
        assert!(survey(9).repeats(&survey(1), timeout));
        assert!(survey(99).repeats(&survey(10), timeout));
        assert!(!survey(10).repeats(&survey(9), timeout), "the lane has become idle");

        let later = Survey { watermark: 1, ..survey(1) };
        assert!(!later.repeats(&survey(1), timeout));
        let mut advanced = survey(1);
        advanced.report.floors.push(("time".to_owned(), 5));
        assert!(!advanced.repeats(&survey(1), timeout));
    }
}
