//! The open groups of an aggregation, in tumbling, hopping and session windows or in none.

mod contribution;
mod form;
mod group;
mod hopping;
mod sessions;
#[cfg(test)]
mod tests;
mod values;

use std::collections::BTreeMap;

use bytes::Bytes;
pub(super) use contribution::Contribution;
pub(super) use form::Form;
use form::Layout;
pub(super) use group::{Group, LeftOut};
use group::{UNBOUNDED, WindowBounds};
use hopping::Hop;

use super::accumulator::Sign;
use super::plan::{Aggregation, Window};
use super::results::trailer;
use super::state::{Section, State, time_key};

/// The most that a stored group counts toward the size of a step. If a large set of distinct values
/// filled a step by itself, it would be written again for every row.
const COUNTED_BYTES_MAX: usize = 512 << 10;

/// The groups that have changed since the previous flush, by their keys in the state. A group is
/// decoded and encoded once per flush, however many rows it gets.
#[derive(Debug)]
pub(super) struct Groups {
    pub(super) form: Form,
    changed: BTreeMap<Vec<u8>, ChangedGroup>,
    /// An estimate of the encoded size of `changed`.
    bytes: usize,
    left_out: Vec<LeftOut>,
}

/// A group that awaits a flush.
#[derive(Debug)]
pub(super) struct ChangedGroup {
    pub(super) group: Group,
    /// The row of the state that it replaces.
    pub(super) stored: Option<Bytes>,
}

/// The outcome of [`Groups::close_one`].
#[derive(Debug)]
pub(super) enum Closing {
    /// No window or timer is due.
    NothingDue,
    /// A timer was due but its session has grown since, or a value of a closed window was removed.
    NoResult,
    /// A window has closed.
    Closed(Group),
}

/// Whether the watermark has closed a window that a row with this time could belong to.
pub(super) fn is_late(window: Window, time: i64, watermark: i64) -> bool {
    match window {
        Window::Hopping { size, slide } => Hop { size, slide }.first_end(time) <= watermark,
        Window::Session { .. } => time < watermark,
    }
}

impl Groups {
    pub(super) fn new(form: Form) -> Self {
        Self { form, changed: BTreeMap::new(), bytes: 0, left_out: Vec::new() }
    }

    /// Whether a late row still enters some of its hopping windows.
    pub(super) fn has_open_window(&self, time: i64, watermark: i64) -> bool {
        let (Layout::Windows(hop) | Layout::Slices(hop)) = self.form.layout else { return false };
        self.form.is_revised && hop.open_windows(time, watermark).next().is_some()
    }

    /// Adds a row to each of its groups that is open at the watermark, or retracts it from them.
    pub(super) fn update(
        &mut self,
        aggregation: &Aggregation,
        row: &Contribution,
        sign: Sign,
        watermark: i64,
        state: &mut State<'_>,
    ) {
        let groups_before = self.changed.len();
        let left_out_before = self.left_out.len();
        match self.form.layout {
            Layout::Unbounded => self.update_window(UNBOUNDED, aggregation, row, sign, state),
            Layout::Windows(hop) => {
                for window in hop.open_windows(row.time, watermark) {
                    self.update_window(window, aggregation, row, sign, state);
                }
            }
            // The row's slice is also part of windows that are due, but may not be written yet.
            Layout::Slices(hop) if hop.first_end(row.time) <= watermark => {
                for window in hop.open_windows(row.time, watermark) {
                    self.update_window(window, aggregation, row, sign, state);
                    set_timer(&row.key, window.1, state);
                }
            }
            Layout::Slices(hop) => self.add_to_slice(hop, aggregation, row, state),
            Layout::Sessions { gap } => self.add_to_session(gap, aggregation, row, state),
        }
        // A row is reported once, however many windows it has.
        self.left_out.truncate(left_out_before + 1);
        // A small row changes the size of a group that is already counted very little.
        if self.changed.len() > groups_before || row.has_large_argument() {
            self.bytes += row.bytes();
        }
    }

    /// Creates the only group of an aggregation without keys and window, unless it exists.
    pub(super) fn ensure_global(&mut self, aggregation: &Aggregation, state: &State<'_>) {
        let key = self.state_key(&[], UNBOUNDED.1);
        let form = self.form;
        if aggregation.keys.is_empty() && aggregation.window.is_none() && state.get(&key).is_none()
        {
            self.open(key, state, || Group::new(form, aggregation, &[], UNBOUNDED));
        }
    }

    /// Removes a group without a window, and returns the prefix of its values. No change may await
    /// a flush.
    pub(super) fn forget(&self, key: &[u8], state: &mut State<'_>) -> Vec<u8> {
        state.delete(&self.state_key(key, UNBOUNDED.1));
        values::group_prefix(key, UNBOUNDED.1)
    }

    /// Handles the first window or timer that is due at the watermark. No change may await a flush.
    pub(super) fn close_one(&mut self, watermark: i64, state: &mut State<'_>) -> Closing {
        let section = match self.form.layout {
            Layout::Unbounded | Layout::Windows(_) => Section::Group,
            Layout::Slices(_) | Layout::Sessions { .. } => Section::Timer,
        };
        let Some((due, row)) = state.due(section, watermark) else {
            let Some((_, value)) = state.due(Section::Value, watermark) else {
                return Closing::NothingDue;
            };
            state.delete(&value);
            return Closing::NoResult;
        };
        let stored = state.take(&row);
        // The group's key follows the section's byte and the due time.
        let key = &row[1 + size_of::<i64>()..];
        let closed = match self.form.layout {
            Layout::Unbounded | Layout::Windows(_) => stored.and_then(|one| state.decode(&one)),
            Layout::Slices(hop) => hop.close(key, due, &mut self.left_out, state),
            Layout::Sessions { .. } => sessions::close(key, due, state),
        };
        closed.map_or(Closing::NoResult, Closing::Closed)
    }

    /// The number of changed groups and of values to report, and an estimate of their size.
    pub(super) fn change_size(&self) -> (usize, usize) {
        (self.changed.len() + self.left_out.len(), self.bytes)
    }

    /// Takes the changed groups, which the caller writes to the state.
    pub(super) fn take_changed(&mut self) -> BTreeMap<Vec<u8>, ChangedGroup> {
        self.bytes = 0;
        std::mem::take(&mut self.changed)
    }

    /// Takes the values that `MIN` and `MAX` have left out, which the caller reports.
    pub(super) fn take_left_out(&mut self) -> Vec<LeftOut> {
        std::mem::take(&mut self.left_out)
    }

    fn update_window(
        &mut self,
        window: WindowBounds,
        aggregation: &Aggregation,
        row: &Contribution,
        sign: Sign,
        state: &mut State<'_>,
    ) {
        let key = self.state_key(&row.key, window.1);
        let form = self.form;
        let group = self.open(key, state, || Group::new(form, aggregation, &row.keys, window));
        let left_out = group.update(form, aggregation, row, sign, state);
        self.left_out.extend(left_out);
    }

    fn state_key(&self, key: &[u8], window_end: i64) -> Vec<u8> {
        if self.form.is_in_table { Section::Table.key(&[key]) } else { window_key(key, window_end) }
    }

    /// Returns a group for changing. It comes from the state, or else from `create`.
    fn open(
        &mut self,
        key: Vec<u8>,
        state: &State<'_>,
        create: impl FnOnce() -> Group,
    ) -> &mut Group {
        let changed = self.changed.entry(key).or_insert_with_key(|key| {
            let stored = state.get(key);
            self.bytes += stored.as_ref().map_or(0, Bytes::len).min(COUNTED_BYTES_MAX);
            let group = stored.as_deref().and_then(|row| {
                let encoded = if self.form.is_in_table { trailer(row) } else { Some(row) };
                state.decode(encoded.unwrap_or_default())
            });
            ChangedGroup { group: group.unwrap_or_else(create), stored }
        });
        &mut changed.group
    }
}

/// The key in the state of a whole window's group.
fn window_key(key: &[u8], end: i64) -> Vec<u8> {
    Section::Group.key(&[&time_key(end), key])
}

/// The key in the state of a slice or a session.
fn slice_key(key: &[u8], start: i64) -> Vec<u8> {
    Section::Slice.key(&[key, &time_key(start)])
}

/// Has [`Groups::close_one`] look at a key's slices or sessions when the watermark reaches `due`.
fn set_timer(key: &[u8], due: i64, state: &mut State<'_>) {
    state.write(Section::Timer.key(&[&time_key(due), key]), &());
}
