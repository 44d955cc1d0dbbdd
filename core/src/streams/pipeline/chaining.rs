//! The event times that a job passes on to its readers, and takes from its upstreams (rule F4a).

use std::sync::Arc;

use super::{Mode, Pipeline, Share, timed_sources};
use crate::ids::TopicName;
use crate::small_limits::Limit;
use crate::streams::decode::{InputMessage, event_time, read_row};
use crate::streams::document::Part;
use crate::streams::extensions::Environment;
use crate::streams::join::Side;
use crate::streams::memory_rows::MemoryRows;
use crate::streams::plan::{Column, Selected, Source, TIME_MAX, Window};
use crate::streams::properties::TimeColumn;
use crate::streams::results::ResultRow;
use crate::streams::state::{Section, StoredRows, read_time, successor};
use crate::streams::watermark::FAST_CLOCK_WAIT;

/// The maximum number of open sessions that one report looks at.
const SCAN_ROWS_MAX: Limit<usize> = Limit::new(10_000, "window-scan-rows", &[4, 16]);
/// A time before every event time.
const NO_TIME: i64 = -TIME_MAX - 1;

/// Output columns, each with a time below which no later result has a value.
pub(crate) type Floors = Vec<(String, i64)>;

/// A repeated pass over the open sessions, which are sorted by key, for the earliest start.
#[derive(Debug, Default)]
pub(crate) struct SessionScan {
    /// The next key of the current pass, and its earliest start so far.
    pass: Option<(Vec<u8>, i64)>,
    earliest: Option<i64>,
}

impl Pipeline {
    /// Whether results follow their input rows at once, and so have the order of their partition.
    pub(crate) fn keeps_row_order(&self) -> bool {
        self.plan.aggregation.is_none() && !self.is_timed()
    }

    /// Whether a higher watermark would close a window, or expire a row of a join.
    pub(crate) fn has_open_windows(&self, rows: &dyn StoredRows) -> bool {
        self.is_timed() && self.next_closing(rows).is_some()
    }

    /// Returns the floors of the results. While windows are open, also returns the earliest time
    /// of a row in one, and the newest time that the pipeline has reached.
    pub(crate) fn future_times(
        &self,
        sessions: &mut SessionScan,
        rows: &dyn StoredRows,
    ) -> (Floors, Option<(i64, i64)>) {
        if !self.is_timed() {
            return (Floors::new(), None);
        }
        let watermark = self.output_watermark(rows);
        let (start, end) = watermark.map_or((NO_TIME, NO_TIME), |time| match self.plan.window() {
            Some(Window::Hopping { size, slide }) => {
                let start = ((time - size).div_euclid(slide) + 1) * slide;
                (start, start + size)
            }
            Some(Window::Session { .. }) => (sessions.advance(time, rows), time + 1),
            None => (time, time),
        });
        let floor = |(name, origin): (&str, TimeColumn<'_>)| match origin {
            TimeColumn::Input(column) if self.plan.source.time_column() != Some(column) => None,
            TimeColumn::Input(_) | TimeColumn::WindowStart => Some((name.to_owned(), start)),
            TimeColumn::WindowEnd => Some((name.to_owned(), end)),
        };
        let newest = self.progress.watermarks.newest_of(None).max(self.watermark());
        let open = match newest {
            Some(newest) if self.has_open_windows(rows) => Some((start, newest)),
            _ => None,
        };
        (self.plan.time_columns().into_iter().filter_map(floor).collect(), open)
    }

    /// Returns the floors of the results of a plan that keeps row order, given those of its input.
    pub(crate) fn pass_floors(&self, floors: &[(String, i64)]) -> Floors {
        if self.plan.branches().count() > 1 || self.plan.follows_changes {
            return Floors::new();
        }
        if let ([Selected::AllFields(_)], None) = (&self.plan.select[..], &self.plan.join) {
            return floors.to_vec();
        }
        let passed = self.plan.time_columns().into_iter().filter_map(|(name, origin)| {
            let TimeColumn::Input(column) = origin else { return None };
            Some((name.to_owned(), floor_of(column, floors)?))
        });
        passed.collect()
    }

    /// Returns the result that a message would have if no condition dropped it.
    pub(crate) fn preview(&self, input: &InputMessage, env: &Environment<'_>) -> Option<ResultRow> {
        let mut plan = (*self.plan).clone();
        let rows = MemoryRows::default();
        plan.filter = None;
        plan.join.iter_mut().for_each(|join| join.is_left = true);
        let mut scratch = Self::new(Arc::new(plan), Mode::Stream, Share::ALL, &rows);
        scratch.push(input, false, &rows, env);
        scratch.take_output().results.pop()
    }

    /// Returns the floor of the event time in a topic, if that time is one of these columns.
    pub(crate) fn floor_among(&self, topic: &TopicName, floors: &[(String, i64)]) -> Option<i64> {
        self.timed_in(topic).map(|(_, source)| floor_of(source.time_column()?, floors)).min()?
    }

    /// Moves the clocks of all partitions of a topic to a floor.
    pub(crate) fn advance_topic(&mut self, topic: &TopicName, floor: i64) {
        if floor <= NO_TIME {
            return;
        }
        let sides = timed_sources(&self.plan).filter(|(_, source)| source.topic == *topic);
        for (side, _) in sides {
            self.progress.watermarks.advance(side, floor);
        }
    }

    pub(crate) fn grace(&self) -> i64 {
        self.plan.grace
    }

    /// Returns the event time of a message, if that may move the watermark (rule F3a).
    pub(crate) fn time_of(
        &self,
        input: &InputMessage,
        is_excluded: bool,
        env: &Environment<'_>,
    ) -> Option<i64> {
        let json = Part::plain(str::from_utf8(input.message.payload.as_deref()?).ok()?);
        let time = |source| event_time(source, &read_row(source, input, json, env).ok()?, env).ok();
        let time = self.timed_in(&input.topic).map(|(_, source)| time(source)).min().flatten()?;
        self.progress.watermarks.check_time(time, input.stored).ok()?;
        if self.plan.is_from_fast_clock(time, input.stored) {
            if is_excluded {
                return None;
            }
            // The lane counts as an input with only fast clocks, but moves no clock further.
            let substitute = i64::try_from(input.stored.0.saturating_sub(FAST_CLOCK_WAIT)).ok();
            return self.newest_in(&input.topic).min(substitute);
        }
        if is_excluded && !self.progress.watermarks.trusts_excluded(time, input.stored) {
            return None;
        }
        Some(time)
    }

    /// The newest event time in any partition of a topic.
    pub(crate) fn newest_in(&self, topic: &TopicName) -> Option<i64> {
        self.timed_in(topic)
            .map(|(side, _)| self.progress.watermarks.newest_of(Some(side)))
            .max()?
    }

    /// The watermark without a ceiling; `None` unless it depends on the topic.
    pub(crate) fn wanted_watermark(&self, topic: &TopicName) -> Option<i64> {
        self.timed_in(topic).next().map(|_| self.progress.watermarks.wanted().unwrap_or(i64::MIN))
    }

    /// Keeps the watermark from rising above a time.
    pub(crate) fn set_ceiling(&mut self, ceiling: Option<i64>) {
        self.progress.watermarks.set_ceiling(ceiling);
    }

    /// Raises the watermark, if the plan has one. Returns whether it has moved.
    pub(crate) fn raise_watermark(&mut self, time: i64) -> bool {
        let before = self.watermark();
        if self.is_timed() {
            self.progress.watermarks.raise(time);
        }
        self.watermark() > before
    }

    fn timed_in(&self, topic: &TopicName) -> impl Iterator<Item = (Side, &Source)> {
        timed_sources(&self.plan).filter(move |(_, source)| source.topic == *topic)
    }
}

impl SessionScan {
    /// Returns a time before which no open or later session starts. A session that the pass misses
    /// starts at or after the watermark at which the pass began.
    fn advance(&mut self, watermark: i64, rows: &dyn StoredRows) -> i64 {
        let prefix = Section::Slice.key(&[]);
        let (mut from, mut earliest) = self.pass.take().unwrap_or((prefix.clone(), watermark));
        for _ in 0..SCAN_ROWS_MAX.get() {
            let Some((key, _)) = rows.seek(&prefix, &from) else {
                return *self.earliest.insert(earliest);
            };
            let start = key.last_chunk::<8>().and_then(|time| read_time(time));
            from = successor(&key);
            earliest = earliest.min(start.unwrap_or(earliest));
        }
        self.pass = Some((from, earliest));
        self.earliest.unwrap_or(NO_TIME)
    }
}

fn floor_of(column: &Column, floors: &[(String, i64)]) -> Option<i64> {
    let found = floors.iter().find(|(name, _)| column.field_name() == Some(name.as_str()));
    found.map(|(_, floor)| (*floor).clamp(NO_TIME, TIME_MAX))
}
