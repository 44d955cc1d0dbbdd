//! The batch evaluator: computes a query from all of its input at once, by nested loops.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::JobPlan;
use super::expression::{Datum, Joined};
use super::input::{END_TIME, Message, Side};
use super::query::{Shape, Source, Window};

/// A result: its message key, and its columns as [`columns_text`] writes them.
pub(super) type Outcome = (Option<String>, String);

/// The results of which exactly one must appear, where `None` stands for no result. There are
/// several if the order between partitions, or a tie, decides.
pub(super) type Choices = Vec<Option<Outcome>>;

pub(super) struct Batch<'a> {
    pub(super) plan: &'a JobPlan,
    pub(super) messages: &'a [Message],
    /// The watermark that each late message has met, by its id.
    pub(super) late: &'a BTreeMap<i64, i64>,
    /// Whether the end of the input closes all windows, as in a one-off query.
    pub(super) closes_all: bool,
}

/// Writes columns so that equal numbers have equal text.
pub(super) fn columns_text<'v>(columns: impl IntoIterator<Item = &'v Value>) -> String {
    let text = |column: &Value| match column.as_f64() {
        // The small term keeps a half from rounding either way.
        Some(number) => ((number * 1e4 + 0.500_001).floor() / 1e4).to_string(),
        None => column.to_string(),
    };
    columns.into_iter().map(text).collect::<Vec<_>>().join(", ")
}

impl<'a> Batch<'a> {
    pub(super) fn results(&self) -> Vec<Choices> {
        let query = &self.plan.query;
        match query.shape {
            Shape::Rows if !query.is_table => {
                let rows = self.selected(None).into_iter();
                rows.map(|row| vec![Some(self.project(row))]).collect()
            }
            Shape::Rows | Shape::Keyed | Shape::Distinct { .. } => self.one_per_key(),
            Shape::Groups { window, .. } => {
                let groups = match window {
                    None => self.totals(),
                    Some(Window::Hop { slide, size }) => self.hopping(slide, size),
                    Some(Window::Session { gap }) => self.sessions(gap),
                };
                groups.into_iter().map(|group| vec![Some(group)]).collect()
            }
        }
    }

    /// Whether the trap fails a message.
    pub(super) fn fails(&self, message: &'a Message) -> bool {
        self.plan.query.trap.is_some()
            && message.row().is_some_and(|row| row.v == Some(0))
            && self.expand(message, &[]).into_iter().any(|row| self.passes(row))
    }

    /// The rows of a side, as a hopping window with this end sees them, or else any other operator.
    fn input(&self, side: Side, window_end: Option<i64>) -> Vec<&'a Message> {
        let query = &self.plan.query;
        let window_end = if query.interval().is_none() { window_end } else { None };
        let mut rows: Vec<&Message> = Vec::new();
        let mut closed = BTreeSet::new();
        for message in self.messages.iter().filter(|message| message.side == side) {
            let watermark = self.late.get(&message.id);
            let mut is_late = watermark.is_some_and(|at| window_end.is_none_or(|end| end <= *at));
            if query.changes(side) {
                // Once a window has closed, no later version of the row reaches it.
                closed.extend(is_late.then_some(message.key));
                is_late = closed.contains(&message.key);
                rows.retain(|old| is_late || old.key != message.key);
            }
            if !is_late && message.row().is_some() && !self.fails(message) {
                rows.push(message);
            }
        }
        rows
    }

    /// The rows of the FROM clause.
    fn joined(&self, window_end: Option<i64>) -> Vec<Joined<'a>> {
        let mut lefts = self.input(Side::Left, window_end);
        let mut rights = Vec::new();
        match self.plan.query.source {
            Source::Union => lefts.extend(self.input(Side::Right, None)),
            Source::Join { right, .. } => rights = self.input(right, None),
            Source::Left | Source::Unnest { .. } => {}
        }
        lefts.into_iter().flat_map(|left| self.expand(left, &rights)).collect()
    }

    fn expand(&self, left: &'a Message, rights: &[&'a Message]) -> Vec<Joined<'a>> {
        let alone = Joined { left, right: None, element: None };
        let (rows, is_outer): (Vec<_>, bool) = match &self.plan.query.source {
            Source::Left | Source::Union => return vec![alone],
            Source::Unnest { is_outer } => {
                let elements = left.row().into_iter().flat_map(|row| &row.list).copied().zip(1..);
                (elements.map(|one| Joined { element: Some(one), ..alone }).collect(), *is_outer)
            }
            Source::Join { is_outer, on, interval, .. } => {
                let (lower, upper) = interval.unwrap_or((i64::MIN, i64::MAX));
                let is_near =
                    |right: &&Message| (lower..=upper).contains(&(time(right) - time(left)));
                let near = rights.iter().copied().filter(is_near);
                let pairs = near.map(|right| Joined { right: Some(right), ..alone });
                (pairs.filter(|pair| on.holds(*pair)).collect(), *is_outer)
            }
        };
        if rows.is_empty() && is_outer { vec![alone] } else { rows }
    }

    fn passes(&self, row: Joined<'_>) -> bool {
        self.plan.query.filter.iter().all(|filter| filter.holds(row))
    }

    fn selected(&self, window_end: Option<i64>) -> Vec<Joined<'a>> {
        self.joined(window_end).into_iter().filter(|row| self.passes(*row)).collect()
    }

    fn key(&self, row: Joined<'_>) -> Vec<Datum> {
        if self.plan.query.shape == Shape::Rows {
            return vec![Datum::Text(row.left.message_key())];
        }
        self.plan.query.keys.iter().map(|key| key.value(row)).collect()
    }

    fn by_key(&self, rows: Vec<Joined<'a>>) -> BTreeMap<Vec<Datum>, Vec<Joined<'a>>> {
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for row in rows {
            groups.entry(self.key(row)).or_default().push(row);
        }
        groups
    }

    fn project(&self, row: Joined<'_>) -> Outcome {
        let query = &self.plan.query;
        let columns = query.keys.iter().chain(&query.values).map(|one| json!(one.value(row)));
        let columns: Vec<_> = columns.chain(query.trap.map(|_| Value::Null)).collect();
        let key = if query.is_table { message_key(&self.key(row)) } else { row.left.message_key() };
        (Some(key), columns_text(&columns))
    }

    fn one_per_key(&self) -> Vec<Choices> {
        let query = &self.plan.query;
        let is_distinct = matches!(query.shape, Shape::Distinct { .. });
        // An appended row is then the new version of its key, which it deletes if WHERE drops it.
        let deletes = !is_distinct && !query.left_changes && query.source == Source::Left;
        let rows = if deletes { self.joined(None) } else { self.selected(None) };
        let choices = |rows: Vec<Joined<'_>>| {
            let best =
                rows.iter().filter(|row| !rows.iter().any(|other| self.beats(*other, **row)));
            best.map(|row| self.passes(*row).then(|| self.project(*row))).collect::<Choices>()
        };
        self.by_key(rows).into_values().map(choices).collect()
    }

    /// Whether one row of a key is certain to be preferred to another.
    fn beats(&self, one: Joined<'_>, other: Joined<'_>) -> bool {
        let JobPlan { query, partitions, .. } = self.plan;
        if let Shape::Distinct { descends: Some(descends) } = query.shape {
            let order = query.values[0].value(one).cmp(&query.values[0].value(other));
            if order.is_ne() {
                return order.is_gt() == descends;
            }
        }
        let keeps_first = matches!(query.shape, Shape::Distinct { .. }) && !query.left_changes;
        one.left.lane(*partitions) == other.left.lane(*partitions)
            && if keeps_first { one.left.id < other.left.id } else { one.left.id > other.left.id }
    }

    fn totals(&self) -> Vec<Outcome> {
        let mut groups = self.by_key(self.selected(None));
        if self.plan.query.keys.is_empty() {
            groups.entry(Vec::new()).or_default();
        }
        groups.iter().filter_map(|(key, rows)| self.group(key, None, rows)).collect()
    }

    fn hopping(&self, slide: i64, size: i64) -> Vec<Outcome> {
        let mut starts = BTreeSet::new();
        for row in self.messages.iter().filter_map(Message::row) {
            let last = row.ts - row.ts.rem_euclid(slide);
            starts.extend((0..=size / slide).map(|back| last - back * slide));
        }
        let mut results = Vec::new();
        // Windows that no watermark of a late row lies between see the same rows.
        let mut seen = BTreeMap::new();
        for start in starts {
            let end = start + size;
            let missed = self.late.values().filter(|watermark| end <= **watermark).count();
            let mut rows = seen.entry(missed).or_insert_with(|| self.selected(Some(end))).clone();
            rows.retain(|row| (start..end).contains(&time(row.left)));
            for (key, rows) in self.by_key(rows) {
                results.extend(self.group(&key, Some((start, end)), &rows));
            }
        }
        results
    }

    fn sessions(&self, gap: i64) -> Vec<Outcome> {
        let mut results = Vec::new();
        for (key, mut rows) in self.by_key(self.selected(None)) {
            rows.sort_by_key(|row| time(row.left));
            for session in rows.chunk_by(|one, next| time(next.left) - time(one.left) < gap) {
                let window = (time(session[0].left), time(session[session.len() - 1].left) + gap);
                results.extend(self.group(&key, Some(window), session));
            }
        }
        results
    }

    fn group(
        &self,
        key: &[Datum],
        window: Option<(i64, i64)>,
        rows: &[Joined<'_>],
    ) -> Option<Outcome> {
        let query = &self.plan.query;
        let Shape::Groups { aggregates, rows_min, .. } = &query.shape else { return None };
        let is_open = !self.closes_all && window.is_some_and(|(_, end)| end > END_TIME);
        if is_open || rows.len() < *rows_min {
            return None;
        }
        let mut key = key.to_vec();
        let mut columns: Vec<_> = key.iter().map(|part| json!(part)).collect();
        if let Some((start, end)) = window {
            columns.extend([json!(start), json!(end)]);
            key.extend(query.is_table.then_some(Datum::Int(start)));
        }
        columns.extend(aggregates.iter().map(|aggregate| aggregate.value(rows)));
        columns.extend(query.trap.map(|_| Value::Null));
        let has_key = query.is_table || !key.is_empty();
        Some((has_key.then(|| message_key(&key)), columns_text(&columns)))
    }
}

fn time(message: &Message) -> i64 {
    message.row().map_or(0, |row| row.ts)
}

fn message_key(key: &[Datum]) -> String {
    if let [only] = key { only.text() } else { json!(key).to_string() }
}
