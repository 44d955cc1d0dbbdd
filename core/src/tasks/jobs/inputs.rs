//! The partitions that a job's task reads, and the order in which it reads them (rule F4).

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::definition::JobDefinition;
use super::exchange::{Exchange, report_in};
use super::merge::{Merge, Turns};
use super::protocol::{InputProgress, JobRequest};
use super::replacement::Replay;
use crate::ids::{Offset, PartitionId, TopicName};
use crate::streams::{Division, Pipeline, Share};
use crate::tasks::runtime::{INPUTS_MAX, TaskContext, TopicPartition};
use crate::time::WallTime;

/// The inputs of one task.
#[derive(Debug, Default)]
pub(super) struct JobInputs {
    all: Vec<JobInput>,
    /// The calls for the positions of the job's other tasks.
    pub(super) exchange: Exchange,
    pub(super) merge: Merge,
}

#[derive(Debug)]
struct JobInput {
    name: TopicPartition,
    /// Whether this is a partition of the table in a stream-table join.
    is_table: bool,
}

/// Messages that were removed before the task read them. This is a stored form: add no fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Gap {
    pub(super) partition: PartitionId,
    /// The partition's first retained offset, which tells gaps of the same size apart.
    retained_from: Option<Offset>,
    pub(super) messages: u64,
}

/// The reason why a task cannot read all of its sources.
#[derive(Debug, thiserror::Error)]
pub(super) enum InputError {
    #[error("the topic \"{0}\" does not exist")]
    NoTopic(TopicName),
    #[error("a task reads at most {INPUTS_MAX} partitions, and \"{0}\" has more")]
    TooManyPartitions(TopicName),
}

/// Returns the share of the partitions that a task reads, and the share of the keys that it
/// handles. A job without state divides its partitions. Any other reads all of them in every task,
/// and divides its keys. `None` is for a task with nothing to do.
pub(super) fn shares(definition: &JobDefinition, task: Share) -> Option<(Share, Share)> {
    match definition.plan.division(definition.is_table) {
        Division::Partitions => Some((task, Share::ALL)),
        Division::Keys => Some((Share::ALL, task)),
        Division::Single => (task.index == 0).then_some((Share::ALL, Share::ALL)),
    }
}

impl JobInputs {
    /// Reads the partitions that the sources have in the current view.
    pub(super) fn update(
        &mut self,
        definition: &JobDefinition,
        share: Share,
        pipeline: &mut Pipeline,
        ctx: &mut TaskContext<'_>,
    ) -> Result<(), InputError> {
        self.all.clear();
        let mut outcome = Ok(());
        for topic in definition.sources() {
            let view = ctx.view;
            let Some(partitions) = view.topics.get(topic).map(|topic| &topic.partitions) else {
                outcome = Err(InputError::NoTopic(topic.clone()));
                continue;
            };
            pipeline.set_partitions(topic, partitions.len() as u32);
            for (number, range) in (0..).zip(partitions) {
                let name = TopicPartition { topic: topic.clone(), number };
                if number % share.count != share.index {
                    ctx.note_foreign_input(name, Offset(0));
                    continue;
                }
                let start = definition.starts.iter().find(|(id, _)| *id == range.partition);
                ctx.consume_from(name.clone(), start.copied())
                    .map_err(|_| InputError::TooManyPartitions(topic.clone()))?;
                self.all.push(JobInput {
                    name,
                    is_table: definition.plan.joined_table() == Some(topic),
                });
            }
        }
        outcome
    }

    /// Chooses the topics whose partitions are read in the order of storing (rule F4c).
    pub(super) fn merge_topics(&mut self, is_merged: impl Fn(&TopicName) -> bool) {
        let names = self.all.iter().map(|input| &input.name);
        self.merge.update(names.filter(|name| is_merged(&name.topic)).cloned());
    }

    /// While an input waits at a barrier, asks how far the tasks of the other partitions have
    /// delivered their results (rule V10).
    pub(super) fn ask_other_tasks(
        &mut self,
        own: &TopicPartition,
        share: Share,
        revision: u64,
        ctx: &mut TaskContext<'_>,
    ) {
        if share.count == 1 || !self.all.iter().any(|input| ctx.is_input_held(&input.name)) {
            return;
        }
        let others = (0..share.count).filter(|task| *task != own.number);
        let level = ctx.view.level;
        let calls = others.map(|task| JobRequest::Report.to_request(&own.topic, task, level));
        let Some(responses) = self.exchange.poll(calls, ctx) else { return };
        let reports = responses.iter().filter_map(report_in).filter(|it| it.revision == revision);
        for InputProgress { topic, partition, offset, .. } in reports.flat_map(|it| it.inputs) {
            ctx.note_foreign_input(TopicPartition { topic, number: partition }, offset);
        }
        self.exchange.pause(false, ctx.now.since_start);
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &TopicPartition> {
        self.all.iter().map(|input| &input.name)
    }

    /// The inputs other than a joined table.
    pub(super) fn streams(&self) -> impl Iterator<Item = &TopicPartition> {
        self.all.iter().filter(|input| !input.is_table).map(|input| &input.name)
    }

    /// The time at which the newest unread message of the streams' pages was stored.
    pub(super) fn newest_fetched(&self, ctx: &TaskContext<'_>) -> Option<WallTime> {
        let pages = self.streams().filter_map(|name| ctx.input(name)).map(|input| input.page);
        // After a clock was set back, the first message is the newer one.
        let ends = pages.flat_map(|page| [page.front(), page.back()]).flatten();
        ends.map(|record| record.header().time).max()
    }

    /// The time up to which the task has read all stored messages; `None` if it has caught up.
    pub(super) fn behind(&self, ctx: &TaskContext<'_>) -> Option<WallTime> {
        let lagging = self.all.iter().filter(|input| !ctx.is_input_caught_up(&input.name));
        lagging.map(|input| WallTime(ctx.input_time(&input.name).0.saturating_sub(1))).min()
    }

    /// The offset at which a replay stops reading an input. A new table is read whole.
    pub(super) fn end_of(&self, name: &TopicPartition, replay: Option<&Replay>) -> Offset {
        let Some(Replay { inputs, .. }) = replay else { return Offset(u64::MAX) };
        match inputs.iter().find(|old| old.topic == name.topic && old.partition == name.number) {
            Some(old) => old.offset,
            None if self.streams().any(|stream| stream == name) => Offset(0),
            None => Offset(u64::MAX),
        }
    }

    pub(super) fn has_replayed(&self, replay: &Replay, ctx: &TaskContext<'_>) -> bool {
        self.all.iter().all(|JobInput { name, .. }| match self.end_of(name, Some(replay)) {
            Offset(u64::MAX) => ctx.is_input_caught_up(name),
            end => ctx.input(name).is_some_and(|input| input.offset >= end),
        })
    }

    /// Returns the messages that may be taken next from the merged topics.
    pub(super) fn turns(
        &self,
        taken: &BTreeMap<TopicPartition, usize>,
        replay: Option<&Replay>,
        ctx: &TaskContext<'_>,
    ) -> Turns {
        self.merge.turns(taken, |name| self.end_of(name, replay), ctx)
    }

    /// Chooses the input to read next. A joined table comes first, and then the input with the
    /// oldest event time. An input that has more to fetch keeps those after it waiting, but
    /// one at a barrier must not hold up its donor.
    pub(super) fn next(
        &self,
        pipeline: &Pipeline,
        taken: &BTreeMap<TopicPartition, usize>,
        turns: &Turns,
        replay: Option<&Replay>,
        ctx: &TaskContext<'_>,
    ) -> Option<&TopicPartition> {
        let candidates = self.all.iter().filter_map(|input| {
            let status = ctx.input(&input.name)?;
            let next = status.page.get(taken.get(&input.name).copied().unwrap_or(0));
            if next.is_some_and(|record| !turns.allow(&input.name, record)) {
                return None;
            }
            let time = pipeline.newest_time(&input.name.topic, input.name.number);
            let last = status.page.back().map(|one| one.header().offset.next());
            let offset = next.map(|one| one.header().offset).or(last).unwrap_or(status.offset);
            let is_held = next.is_none() && ctx.is_input_held(&input.name);
            // Among equals, the oldest message goes first, so that no partition starves.
            let stored = next.map(|one| one.header().time);
            let order = (!input.is_table, is_held, time, next.is_none(), stored);
            let is_unread = next.is_some() || status.has_more;
            (is_unread && offset < self.end_of(&input.name, replay)).then_some((order, &input.name))
        });
        let ((.., is_empty, _), name) = candidates.min_by_key(|(order, _)| *order)?;
        (!is_empty).then_some(name)
    }

    /// The inputs whose partitions have replaced those that the task had read.
    pub(super) fn recreated(&self, ctx: &TaskContext<'_>) -> Vec<TopicPartition> {
        let names = self.all.iter().map(|input| &input.name);
        names.filter(|name| ctx.input(name).is_some_and(|one| one.is_recreated)).cloned().collect()
    }

    /// The gaps that fetches have found, and that the task has not passed.
    pub(super) fn gaps(&self, ctx: &TaskContext<'_>) -> Vec<(TopicPartition, Gap)> {
        let gaps = self.all.iter().filter_map(|input| {
            let messages = ctx.input(&input.name).filter(|status| status.lost > 0)?.lost;
            let (partition, _) = ctx.input_position(&input.name)?;
            let retained_from = ctx.input_start(partition);
            Some((input.name.clone(), Gap { partition, retained_from, messages }))
        });
        gaps.collect()
    }

    /// Whether an input may still have lost messages to skip, besides those that a step has read,
    /// or is still positioned in a partition that no longer exists.
    pub(super) fn has_gap_after(
        &self,
        taken: &BTreeMap<TopicPartition, usize>,
        ctx: &TaskContext<'_>,
    ) -> bool {
        let unread =
            self.all.iter().filter(|one| taken.get(&one.name).is_none_or(|count| *count == 0));
        let mut statuses = unread.filter_map(|one| ctx.input(&one.name));
        let mut positions = self.all.iter().filter_map(|one| ctx.input_position(&one.name));
        statuses.any(|status| status.lost > 0 || status.page.is_empty() && status.has_more)
            || positions.any(|(partition, _)| !ctx.view.partitions.contains_key(&partition))
    }

    /// Marks the inputs in which fetches have found nothing for `timeout`.
    pub(super) fn mark_idle(
        &self,
        timeout: Duration,
        pipeline: &mut Pipeline,
        ctx: &TaskContext<'_>,
    ) {
        for JobInput { name, .. } in &self.all {
            let quiet = ctx.input(name).and_then(|status| status.quiet_for);
            pipeline.set_idle(&name.topic, name.number, quiet.is_some_and(|time| time >= timeout));
        }
    }

    pub(super) fn progress(&self, ctx: &TaskContext<'_>) -> Vec<InputProgress> {
        let progress = |JobInput { name, .. }: &JobInput| {
            let (offset, end) =
                ctx.input(name).map_or((Offset(0), Offset(0)), |one| (one.offset, one.end));
            InputProgress { topic: name.topic.clone(), partition: name.number, offset, end }
        };
        self.all.iter().map(progress).collect()
    }
}
