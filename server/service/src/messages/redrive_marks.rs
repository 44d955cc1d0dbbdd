//! The marks of dead letters that are redriven but still in their log (rule S7).
//!
//! A log loses only its oldest messages. A setting of the topic therefore lists the redriven ones
//! that follow a kept one, until a trim passes them.

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::broker::log::Record;
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::cluster::metadata::{
    CatalogChange, SettingKey, SettingScope, SettingValue, View, WriteMode,
};
use sprawl_core::error::{AppendError, Refused};
use sprawl_core::ids::{Offset, TopicName};
use sprawl_core::level::KAFKA_4_LEVEL;
use sprawl_core::time::WallTime;
use sprawl_core::wire;

use crate::{MESSAGES_MAX, Page, Service, ServiceError, response};

/// The maximum number of runs in a partition. They fit into one setting.
const RUNS_MAX: usize = 2_000;

/// Adjacent messages: the first offset, the offset after the last, and the time of the last. A
/// restored topic may assign the offsets again, but at later times. This is a stored form.
type Run = (Offset, Offset, WallTime);

/// The marked messages of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marks(BTreeSet<Run>);

impl Marks {
    pub(crate) fn of(view: &View, topic: &TopicName, partition: u32) -> Self {
        let value = view.settings.get(&key(topic, partition)).map(|value| &**value);
        let Some(SettingValue::Bytes(bytes)) = value else { return Self::default() };
        Self(wire::decode(bytes).unwrap_or_default())
    }

    /// Returns the number of marked offsets from `start` to before `end`.
    pub(crate) fn count(&self, mut start: Offset, end: Offset) -> u64 {
        let mut count = 0;
        for &(first, after, _) in &self.0 {
            count += after.min(end).0.saturating_sub(first.max(start).0);
            start = start.max(after);
        }
        count
    }

    /// Returns the number of the other offsets.
    pub(super) fn remaining(&self, start: Offset, end: Offset) -> u64 {
        end.0.saturating_sub(start.0) - self.count(start, end)
    }

    pub(super) fn covers(&self, record: &Record) -> bool {
        let run = run_of(record);
        self.0.iter().any(|outer| contains(outer, &run))
    }

    /// Marks `records`, which are in order, and forgets the runs below `start`.
    pub(super) fn with(mut self, records: &[&Record], start: Offset) -> Self {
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
}

impl Service {
    /// Checks that `records` of `page` can be marked, before their originals are stored.
    pub(super) async fn check_marks(
        &self,
        topic: &TopicName,
        page: &Page,
        records: &[&Record],
    ) -> Result<(), ServiceError> {
        self.await_first_level().await;
        let (needed, current) = (KAFKA_4_LEVEL, self.view().level);
        if current < needed {
            return Err(Refused::FeatureLevel { needed, current }.into());
        }
        self.sync_catalog().await?;
        let (view, partition) = (self.view(), page.partition);
        if view.write_mode(topic) != WriteMode::Writable {
            return Err(Refused::Append(AppendError::ReadOnly).into());
        }
        if Marks::of(&view, topic, partition).with(records, page.start).0.len() > RUNS_MAX {
            return Err(ServiceError::Conflict(format!(
                "{topic}/{partition} would have more than {RUNS_MAX} gaps between its dead \
                 letters; redrive or purge the oldest first"
            )));
        }
        Ok(())
    }

    /// Marks `records` of `page`, and forgets the marks below its start.
    pub(super) async fn store_marks(
        &self,
        topic: &TopicName,
        page: &Page,
        records: &[&Record],
    ) -> Result<(), ServiceError> {
        self.edit_catalog(|view| {
            let (mut change, number) = (CatalogChange::default(), page.partition);
            if view.partition_number(topic, number).is_some_and(|it| it.id == page.partition_id) {
                let Marks(runs) = Marks::of(view, topic, number).with(records, page.start);
                let value = SettingValue::Bytes(wire::encode(&runs).into());
                change.updates.push((key(topic, number), (!runs.is_empty()).then_some(value)));
            }
            Ok((change, ()))
        })
        .await
    }

    /// Removes the marked messages from a page that was read at `from`. Reads on if none is left,
    /// because a client may take an empty page for the end.
    pub(super) async fn hide_marked(
        &self,
        topic: &TopicName,
        (mut from, wanted): (FetchFrom, usize),
        page: &mut Page,
    ) -> Result<(), ServiceError> {
        let (partition, count_max, wait) = (page.partition, MESSAGES_MAX, Duration::ZERO);
        let marks = Marks::of(&self.view(), topic, partition);
        if marks.0.is_empty() {
            return Ok(());
        }
        while !page.records.is_empty() {
            page.records.retain(|record| !marks.covers(record));
            if !page.records.is_empty() || page.next >= page.end {
                break;
            }
            match &mut from {
                FetchFrom::Offset(offset)
                | FetchFrom::Packs(offset)
                | FetchFrom::Matching(offset, _)
                | FetchFrom::Ordered { offset, .. } => *offset = page.next,
                FetchFrom::Time(_) => from = FetchFrom::Offset(page.next),
                FetchFrom::Id(_) => break,
            }
            let (topic, from) = (topic.clone(), from.clone());
            let request = Request::Fetch { topic, partition, from, count_max, wait };
            *page = response::fetched(self.read_from_leader(request, wait).await)?;
        }
        page.next = page.records.get(wanted).map_or(page.next, |next| next.header().offset);
        page.records.truncate(wanted);
        Ok(())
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
