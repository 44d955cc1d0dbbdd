//! The marks of dead letters that are redriven but still in their log (rule S7).
//!
//! A log loses only its oldest messages. A setting of the topic therefore lists the redriven ones
//! that follow a kept one, until a trim passes them.

use std::collections::BTreeSet;

use crate::broker::log::Record;
use crate::cluster::metadata::{SettingKey, SettingScope, SettingUpdate, SettingValue, View};
use crate::ids::{Offset, TopicName};
use crate::time::WallTime;
use crate::wire;

/// The maximum number of runs in a partition. They fit into one setting.
pub const RUNS_MAX: usize = 2_000;

/// Adjacent messages: the first offset, the offset after the last, and the time of the last. A
/// restored topic may assign the offsets again, but at later times. This is a stored form.
type Run = (Offset, Offset, WallTime);

/// The marked messages of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Marks(BTreeSet<Run>);

impl Marks {
    /// Reads the marks of a partition.
    pub fn of(view: &View, topic: &TopicName, partition: u32) -> Self {
        let value = view.settings.get(&key(topic, partition)).map(|value| &**value);
        let Some(SettingValue::Bytes(bytes)) = value else { return Self::default() };
        Self(wire::decode(bytes).unwrap_or_default())
    }

    /// Returns the number of marked offsets from `start` to before `end`.
    pub fn count(&self, mut start: Offset, end: Offset) -> u64 {
        let mut count = 0;
        for &(first, after, _) in &self.0 {
            count += after.min(end).0.saturating_sub(first.max(start).0);
            start = start.max(after);
        }
        count
    }

    /// Returns the number of the other offsets.
    pub fn remaining(&self, start: Offset, end: Offset) -> u64 {
        end.0.saturating_sub(start.0) - self.count(start, end)
    }

    /// Whether no message is marked.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number that counts towards [`RUNS_MAX`].
    pub fn runs(&self) -> usize {
        self.0.len()
    }

    /// Returns the write that stores the marks.
    pub fn to_update(&self, topic: &TopicName, partition: u32) -> SettingUpdate {
        let value = SettingValue::Bytes(wire::encode(&self.0).into());
        (key(topic, partition), (!self.is_empty()).then_some(value))
    }

    /// Whether a message is marked.
    pub fn covers(&self, record: &Record) -> bool {
        let run = run_of(record);
        self.0.iter().any(|outer| contains(outer, &run))
    }

    /// Marks `records`, which are in order, and forgets the runs below `start`.
    pub fn with(mut self, records: &[&Record], start: Offset) -> Self {
        for adjacent in records.chunk_by(|one, next| one.end() == next.header().offset) {
            let (_, end, time) = run_of(adjacent[adjacent.len() - 1]);
            let run = (adjacent[0].header().offset, end, time);
            if !self.0.iter().any(|outer| contains(outer, &run)) {
                self.0.retain(|inner| !contains(&run, inner));
                self.0.insert(run);
            }
        }
        self.0.retain(|(_, end, _)| *end > start);
        self
    }

    /// Joins the touching runs within a fetched page. Elsewhere, the later time of a joined run
    /// could mark the new messages of a restored topic.
    pub fn joined(self, page: &[Record]) -> Self {
        let Some((first, last)) = page.first().zip(page.last()) else { return self };
        let kept: BTreeSet<Offset> =
            page.iter().filter(|it| !self.covers(it)).map(|it| it.header().offset).collect();
        let is_finished = |from: Offset, end: Offset| {
            first.header().offset <= from
                && end <= last.end()
                && kept.range(from..end).next().is_none()
        };
        let mut runs: Vec<Run> = Vec::new();
        for (from, end, time) in self.0 {
            match runs.last_mut() {
                Some(previous) if previous.1 == from && is_finished(previous.0, end) => {
                    *previous = (previous.0, end, time.max(previous.2));
                }
                Some(_) | None => runs.push((from, end, time)),
            }
        }
        Self(runs.into_iter().collect())
    }
}

fn run_of(record: &Record) -> Run {
    (record.header().offset, record.end(), record.header().time)
}

fn contains(outer: &Run, inner: &Run) -> bool {
    outer.0 <= inner.0 && inner.1 <= outer.1 && inner.2 <= outer.2
}

fn key(topic: &TopicName, partition: u32) -> SettingKey {
    let name = format!("redriven.{partition}").parse().expect("a valid setting name");
    SettingKey { scope: SettingScope::Topic(topic.clone()), name }
}
