//! The task of a job, which passes the runtime's events to its parts.

use super::job::Job;
use super::protocol::{JobReply, JobRequest};
use super::rows;
use crate::error::Refused;
use crate::health::Occupancy;
use crate::ids::TopicName;
use crate::state_machine::InvariantViolation;
use crate::tasks::runtime::{CallId, TableLayout, Task, TaskContext, TaskEvent, TopicPartition};
use crate::time::Time;
use crate::wire;

/// One task of a job.
#[derive(Debug)]
pub struct JobTask {
    own: TopicPartition,
    /// `None` until the task is loaded, or if the definition is unreadable.
    job: Option<Job>,
    wakeup: Option<Time>,
}

impl JobTask {
    /// Creates the task of a partition of a job's topic.
    #[must_use]
    pub fn new(topic: TopicName, number: u32) -> Self {
        Self { own: TopicPartition { topic, number }, job: None, wakeup: None }
    }

    fn on_view(&mut self, ctx: &mut TaskContext<'_>) {
        match &mut self.job {
            Some(job) => job.on_view(ctx),
            None => self.job = Job::load(&self.own, ctx),
        }
        self.wakeup = Some(Time(0));
    }

    fn on_call(&mut self, call: CallId, request: &[u8], ctx: &mut TaskContext<'_>) {
        let reply = match (&mut self.job, wire::decode_any(request)) {
            (Some(job), Ok(JobRequest::Status)) => job.status(ctx),
            (Some(job), Ok(JobRequest::Scan { from, before, count_max })) => {
                job.scan(&from, &before, count_max as usize, ctx)
            }
            // A report would tell downstream jobs of positions that are not known.
            (Some(_), Ok(JobRequest::Report)) if ctx.has_failed() => {
                return ctx.refuse(call, Refused::NotReady);
            }
            (Some(job), Ok(JobRequest::Report)) => {
                self.wakeup = Some(Time(0));
                return job.reports.on_call(call, ctx.now.since_start);
            }
            (None, _) | (_, Err(_)) => JobReply::Invalid,
        };
        ctx.reply(call, &reply);
    }
}

impl Task for JobTask {
    fn handle(&mut self, event: TaskEvent<'_>, ctx: &mut TaskContext<'_>) {
        match event {
            TaskEvent::Loaded | TaskEvent::ViewChanged => self.on_view(ctx),
            TaskEvent::Called { call, request } => self.on_call(call, request, ctx),
            TaskEvent::Woke => self.wakeup = self.job.as_mut().map(|job| job.run(ctx)),
            TaskEvent::Responded { id, response } => {
                let exchanges = self.job.iter_mut().flat_map(Job::exchanges);
                exchanges.for_each(|exchange| exchange.on_response(id, &response));
                self.wakeup = Some(Time(0));
            }
            TaskEvent::Consumed { .. } | TaskEvent::Abandoned { .. } => {}
        }
    }

    fn layout(&self) -> TableLayout {
        rows::LAYOUT
    }

    fn occupancy(&self, ctx: &TaskContext<'_>) -> Vec<Occupancy> {
        let limit = |job: &Job| job.control.state_limit() as usize;
        let used = rows::state_bytes(ctx) as usize;
        self.job.iter().map(|job| Occupancy::new("bytes of job state", used, limit(job))).collect()
    }

    fn wakeup(&self) -> Option<Time> {
        self.wakeup
    }

    fn reads_in_bulk(&self) -> bool {
        true
    }

    fn reports_failure(&self) -> bool {
        true
    }

    fn check(&self) -> Result<(), InvariantViolation> {
        let pending = self.job.as_ref().map_or(0, |job| job.pipeline.pending_size().0);
        if pending > 0 {
            let detail = format!("a job has {pending} changes or results outside its table");
            return Err(InvariantViolation { invariant: "BoundsHold", detail });
        }
        Ok(())
    }
}
