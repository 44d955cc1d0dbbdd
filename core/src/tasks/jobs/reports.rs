//! The reports that a task gives to the jobs that read its results, and to its job's other tasks
//! (rule F4a).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde_json::value::RawValue;

use super::job::Job;
use super::protocol::{JobReply, JobReport, Lane, Sample};
use super::rows::{self, Write};
use crate::error::Refused;
use crate::streams::{Document, Environment, InputMessage, ResultRow, SessionScan};
use crate::tasks::runtime::{CallId, OutboxMark, TaskContext, TopicPartition};
use crate::time::{Time, WallTime};
use crate::wire;

/// The time for which a report waits for a survey of the task's own upstreams.
const SURVEY_WAIT: Duration = Duration::from_secs(1);
/// The time after which a call is refused, because the earlier results are still in the outbox.
const DELIVERY_WAIT: Duration = Duration::from_secs(4);
/// The maximum size of a sample. A larger result loses its large columns, which hold no time.
const SAMPLE_BYTES_MAX: usize = 16 << 10;
const SAMPLE_COLUMN_BYTES_MAX: usize = 256;
/// The maximum size of the lanes that a report passes on. Beyond it, they count as one lane
/// without a sample.
const PASSED_BYTES_MAX: usize = 1 << 20;

/// The open calls for a report, and what a task remembers between reports.
#[derive(Debug, Default)]
pub(super) struct Reports {
    calls: Vec<Call>,
    /// The time of each lane's newest result in this leader epoch, by the key of its sample.
    results_at: BTreeMap<Bytes, Time>,
    loaded_at: Time,
    sessions: SessionScan,
}

#[derive(Debug)]
struct Call {
    id: CallId,
    at: Time,
    /// The report, and the results that must reach their topic before it is sent.
    reply: Option<(JobReport, OutboxMark)>,
}

impl Reports {
    pub(super) fn new(now: Time) -> Self {
        Self { loaded_at: now, ..Self::default() }
    }

    pub(super) fn on_call(&mut self, id: CallId, now: Time) {
        self.calls.push(Call { id, at: now, reply: None });
    }

    /// The time of the newest call whose report is yet to be made.
    pub(super) fn asked_at(&self) -> Option<Time> {
        self.calls.iter().filter(|call| call.reply.is_none()).map(|call| call.at).max()
    }

    pub(super) fn refuse_all(&mut self, ctx: &mut TaskContext<'_>) {
        self.calls.drain(..).for_each(|call| ctx.refuse(call.id, Refused::NotReady));
    }

    /// Returns the write that stores the newest result of a lane.
    pub(super) fn sample(
        &mut self,
        lane: Option<&TopicPartition>,
        row: &ResultRow,
        ctx: &TaskContext<'_>,
    ) -> Option<Write> {
        let key = sample_key(rows::SAMPLE, lane);
        self.results_at.insert(key.clone(), ctx.now.since_start);
        Some(rows::write(&key, &sample_of(row, ctx.now.wall)?))
    }

    fn lane(&self, input: Option<&TopicPartition>, is_quiet: bool, ctx: &TaskContext<'_>) -> Lane {
        let key = sample_key(rows::SAMPLE, input);
        let since = self.results_at.get(&key).copied().unwrap_or(self.loaded_at);
        let quiet_for = is_quiet.then(|| ctx.now.since_start.since(since));
        let unfiltered = rows::read(&sample_key(rows::UNFILTERED, input), ctx);
        Lane { sample: rows::read(&key, ctx), unfiltered, quiet_for }
    }
}

impl Job {
    /// Makes the reports that are due, and sends those whose results have been delivered.
    pub(super) fn answer_calls(&mut self, env: &Environment<'_>, ctx: &mut TaskContext<'_>) {
        for mut call in std::mem::take(&mut self.reports.calls) {
            let waited = ctx.now.since_start.since(call.at);
            let is_known = self.upstreams.iter().all(|one| one.is_known_since(call.at));
            if call.reply.is_none() && (is_known || waited >= SURVEY_WAIT) {
                call.reply = Some((self.report(call.at, env, ctx), ctx.mark_outbox()));
            }
            match call.reply.take_if(|(_, mark)| ctx.has_delivered(mark)) {
                Some((report, _)) => ctx.reply(call.id, &JobReply::Report(report)),
                None if waited >= DELIVERY_WAIT => ctx.refuse(call.id, Refused::NotReady),
                None => self.reports.calls.push(call),
            }
        }
    }

    /// Returns the writes that store the last row that a step took from each lane, so that the rows
    /// which WHERE drops also move the time of readers.
    pub(super) fn unfiltered_samples(
        &self,
        taken: &BTreeMap<TopicPartition, usize>,
        env: &Environment<'_>,
        ctx: &TaskContext<'_>,
    ) -> Vec<Write> {
        let is_filter = self.definition.plan.filter.is_some() && self.pipeline.keeps_row_order();
        if !is_filter {
            return Vec::new();
        }
        let writes = self.inputs.streams().filter_map(|name| {
            let record = ctx.input(name)?.page.get(taken.get(name)?.checked_sub(1)?)?;
            let sample = self.preview(&InputMessage::of(&name.topic, name.number, record)?, env)?;
            Some(rows::write(&sample_key(rows::UNFILTERED, Some(name)), &sample))
        });
        writes.collect()
    }

    fn preview(&self, input: &InputMessage, env: &Environment<'_>) -> Option<Sample> {
        sample_of(&self.pipeline.preview(input, env)?, input.stored)
    }

    fn report(&mut self, at: Time, env: &Environment<'_>, ctx: &TaskContext<'_>) -> JobReport {
        let is_replacing = self.is_replacing();
        let is_busy = is_replacing || self.pipeline.has_backlog(ctx);
        let (floors, open) = self.pipeline.future_times(&mut self.reports.sessions, ctx);
        let mut report = JobReport {
            revision: self.revision.number,
            is_replacing,
            view: ctx.view.version,
            inputs: self.inputs.progress(ctx),
            behind: if is_busy { Some(WallTime(0)) } else { self.inputs.behind(ctx) },
            lanes: Vec::new(),
            floors,
            open,
        };
        let mut is_quiet = !is_busy && !self.control.is_paused && self.failure(ctx).is_none();
        for upstream in &self.upstreams {
            let topic = &upstream.topic;
            let passed = upstream.report(at);
            report.behind = report.behind.into_iter().chain(passed.behind).min();
            is_quiet &= passed.behind.is_none();
            if !self.pipeline.keeps_row_order()
                || self.definition.plan.joined_table() == Some(topic)
            {
                continue;
            }
            report.floors = self.pipeline.pass_floors(&passed.floors);
            report.widen(passed.open);
            let pass = |sample: Sample| self.preview(&sample.to_input(topic), env);
            report.lanes.extend(passed.lanes.into_iter().map(|lane| Lane {
                sample: lane.sample.and_then(pass),
                unfiltered: lane.unfiltered.and_then(pass),
                quiet_for: lane.quiet_for,
            }));
        }
        if wire::length(&report.lanes) > PASSED_BYTES_MAX {
            let quiet_for = report.lanes.iter().map(|lane| lane.quiet_for).min().flatten();
            report.lanes = vec![Lane { quiet_for, ..Lane::default() }];
        }
        if self.pipeline.keeps_row_order() {
            let is_quiet = |name| is_quiet && ctx.is_input_caught_up(name);
            let lane = |name| self.reports.lane(Some(name), is_quiet(name), ctx);
            report.lanes.extend(self.inputs.streams().map(lane));
        } else {
            report.lanes.push(self.reports.lane(None, is_quiet && report.behind.is_none(), ctx));
        }
        report
    }
}

fn sample_key(prefix: &[u8], lane: Option<&TopicPartition>) -> Bytes {
    let name = wire::encode(&lane.map(|input| (&input.topic, input.number)));
    [prefix, &name].concat().into()
}

fn sample_of(row: &ResultRow, stored: WallTime) -> Option<Sample> {
    // A sample has no headers, and its readers need only the values.
    let payload = str::from_utf8(row.json.as_ref()?).ok()?;
    let whole = Document::of_payload(payload, &row.headers);
    let mut json = Bytes::copy_from_slice(whole.json().as_bytes());
    if json.len() > SAMPLE_BYTES_MAX {
        let mut columns: BTreeMap<String, &RawValue> = serde_json::from_str(whole.json()).ok()?;
        columns.retain(|_, value| value.get().len() <= SAMPLE_COLUMN_BYTES_MAX);
        json = serde_json::to_vec(&columns).ok()?.into();
    }
    let key = row.message_key().filter(|key| key.len() <= SAMPLE_COLUMN_BYTES_MAX);
    let created = super::messages::created(row);
    (json.len() <= SAMPLE_BYTES_MAX).then_some(Sample { key, json, created, stored })
}
