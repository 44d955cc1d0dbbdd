//! The order in which a job reads the partitions of a compacted topic (rule F4c).
//!
//! # F4c. The partitions of a compacted topic are read in the order of storing
//!
//! A Kafka producer may put a key into another partition than a publisher does, and the newer
//! message must win. So a task takes the oldest message of all partitions. A partition without a
//! fetched message could have an older one on its way. The task therefore makes a *survey*: it
//! reads the end of each partition, and fetches up to these ends. It may then take the messages
//! that it had fetched before the survey.
//!
//! A topic that a job or a source writes needs none of this, because each key has one partition.
//!
//! *Without it:* the partition that is fetched last decides, and a table keeps a key's old value.

use std::collections::BTreeMap;
use std::time::Duration;

use super::exchange::{Exchange, end_in};
use crate::broker::log::Record;
use crate::ids::{Offset, TopicName};
use crate::key_order::end_request;
use crate::tasks::runtime::{InputStatus, TaskContext, TopicPartition};
use crate::time::{Time, WallTime};

/// The age from which a survey is repeated, because a restore can shorten a log.
const SURVEY_LIFETIME: Duration = Duration::from_secs(3);

/// The inputs that a task reads in the order of storing.
#[derive(Debug, Default)]
pub(super) struct Merge {
    topics: BTreeMap<TopicName, Vec<TopicPartition>>,
    pub(super) exchange: Exchange,
    running: Option<Survey>,
    known: Survey,
    /// The first end that a survey found for each input. A join loads its table up to these.
    first_ends: BTreeMap<TopicPartition, Offset>,
}

#[derive(Debug, Default)]
struct Survey {
    started: Time,
    /// The offset below which each input had been fetched when the survey started.
    fetched: BTreeMap<TopicPartition, Offset>,
    ends: BTreeMap<TopicPartition, Offset>,
}

/// The messages that a task may take next from each merged topic.
pub(super) struct Turns(BTreeMap<TopicName, Option<Turn>>);

/// The partition with a topic's oldest fetched message, and how far it may be read.
struct Turn {
    partition: u32,
    oldest: WallTime,
    /// Whether a fetched message may be older than the task, however the clocks differ.
    is_loading: bool,
    /// The time of the oldest fetched message of the other partitions.
    until: WallTime,
    /// The offset from which a message could overtake one that has not been fetched.
    below: Offset,
}

impl Merge {
    /// Sets the inputs to merge.
    pub(super) fn update(&mut self, inputs: impl Iterator<Item = TopicPartition>) {
        self.topics.clear();
        for input in inputs {
            self.topics.entry(input.topic.clone()).or_default().push(input);
        }
    }

    /// Forgets the surveys, because the task may read its inputs again.
    pub(super) fn restart(&mut self) {
        self.known = Survey::default();
        self.first_ends.clear();
    }

    /// Starts a survey if a message waits for one, and continues it.
    pub(super) fn survey(&mut self, ctx: &mut TaskContext<'_>) {
        let now = ctx.now.since_start;
        if self.running.is_none()
            && self.exchange.wakeup(now).is_none()
            && self.topics.values().any(|inputs| self.needs_survey(inputs, ctx))
        {
            let inputs = self.topics.values().flatten();
            let fetched = inputs.filter_map(|name| {
                let input = ctx.input(name)?;
                let last = input.page.back().map(|record| record.header().offset.next());
                Some((name.clone(), last.unwrap_or(input.offset)))
            });
            let fetched = fetched.collect();
            self.running = Some(Survey { started: now, fetched, ends: BTreeMap::new() });
        }
        let Some(survey) = &self.running else { return };
        let requests = survey.fetched.keys().map(|name| end_request(&name.topic, name.number));
        let Some(responses) = self.exchange.poll(requests, ctx) else { return };
        let ends: Option<Vec<Offset>> = responses.iter().map(end_in).collect();
        self.exchange.pause(ends.is_some(), now);
        if let Some((mut survey, ends)) = self.running.take().zip(ends) {
            survey.ends = survey.fetched.keys().cloned().zip(ends).collect();
            for (name, end) in &survey.ends {
                self.first_ends.entry(name.clone()).or_insert(*end);
            }
            self.known = survey;
        }
    }

    /// Decides what may be read after the `taken` messages. `end_of` gives the offset at which the
    /// task stops reading an input.
    pub(super) fn turns(
        &self,
        taken: &BTreeMap<TopicPartition, usize>,
        end_of: impl Fn(&TopicPartition) -> Offset,
        ctx: &TaskContext<'_>,
    ) -> Turns {
        let mut turns = BTreeMap::new();
        for (topic, inputs) in &self.topics {
            turns.insert(topic.clone(), self.turn(inputs, taken, &end_of, ctx));
        }
        Turns(turns)
    }

    fn turn(
        &self,
        inputs: &[TopicPartition],
        taken: &BTreeMap<TopicPartition, usize>,
        end_of: &impl Fn(&TopicPartition) -> Offset,
        ctx: &TaskContext<'_>,
    ) -> Option<Turn> {
        let mut fronts = Vec::new();
        let mut oldest_held = WallTime(u64::MAX);
        let mut has_empty_input = false;
        let mut has_unfetched_messages = false;
        for name in inputs {
            let Some(input) = ctx.input(name) else { continue };
            let next = input.page.get(taken.get(name).copied().unwrap_or(0));
            let last = input.page.back().map(|record| record.header().offset.next());
            let offset = next.or(input.held).map(|record| record.header().offset).or(last);
            if offset.unwrap_or(input.offset) >= end_of(name) {
                continue;
            }
            if let Some(record) = next {
                fronts.push((record.header().time, name, record.header().offset));
            } else if let Some(record) = input.held {
                oldest_held = oldest_held.min(record.header().time);
            } else {
                has_empty_input = true;
                has_unfetched_messages |= !self.is_fetched_to_end(name, &input);
            }
        }
        fronts.sort_unstable();
        let &(oldest, name, _) = fronts.first()?;
        let is_loading = fronts
            .iter()
            .any(|(_, name, at)| self.first_ends.get(*name).is_none_or(|end| at < end));
        if oldest_held < oldest {
            // Only the messages that a barrier waits for may go first. They can look newer than
            // those behind it, if the leaders' clocks differ.
            let ceded = fronts.iter().find(|(_, name, at)| *at < ctx.input_ceded_below(name));
            let below = ceded.map_or(Offset(0), |(_, name, _)| ctx.input_ceded_below(name));
            let partition = ceded.map_or(name.number, |(_, name, _)| name.number);
            let until = WallTime(u64::MAX);
            return Some(Turn { partition, oldest: oldest_held, is_loading, until, below });
        }
        let below = if has_unfetched_messages {
            Offset(0)
        } else if has_empty_input {
            self.known.fetched.get(name).copied().unwrap_or_default()
        } else {
            Offset(u64::MAX)
        };
        let until = fronts.get(1).map_or(oldest_held, |(time, ..)| oldest_held.min(*time));
        Some(Turn { partition: name.number, oldest, is_loading, until, below })
    }

    fn is_fetched_to_end(&self, name: &TopicPartition, input: &InputStatus<'_>) -> bool {
        !input.has_more && self.known.ends.get(name).is_some_and(|end| input.end >= *end)
    }

    /// Whether one input of a topic has run out, and the known survey does not let another go on.
    fn needs_survey(&self, inputs: &[TopicPartition], ctx: &TaskContext<'_>) -> bool {
        let is_outdated = ctx.now.since_start.since(self.known.started) >= SURVEY_LIFETIME;
        let mut has_run_out = false;
        let mut is_waiting = false;
        for name in inputs {
            let Some(input) = ctx.input(name) else { continue };
            let Some(next) = input.page.front() else {
                has_run_out |= !input.has_more;
                continue;
            };
            let fetched = self.known.fetched.get(name);
            is_waiting |= is_outdated || fetched.is_none_or(|end| next.header().offset >= *end);
        }
        has_run_out && is_waiting
    }
}

impl Turns {
    /// Whether the task may take this message, after all before it in its input.
    pub(super) fn allow(&self, name: &TopicPartition, record: &Record) -> bool {
        let Some(turn) = self.0.get(&name.topic) else { return true };
        let header = record.header();
        turn.as_ref().is_some_and(|turn| {
            turn.partition == name.number && header.time <= turn.until && header.offset < turn.below
        })
    }

    /// Whether a merged topic has a fetched message from before the task began, or from this time
    /// or earlier.
    pub(super) fn has_unread(&self, topic: &TopicName, until: WallTime) -> bool {
        let turn = self.0.get(topic).and_then(Option::as_ref);
        turn.is_some_and(|turn| turn.is_loading || turn.oldest <= until)
    }
}
