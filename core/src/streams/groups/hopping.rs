//! Hopping windows, which overlap.
//!
//! Each changed row of the state is a message in the task's log, so an input row should change few
//! of them. The windows are therefore stored as *slices*: periods in which no window starts or
//! ends. With windows of an hour that start every minute, a row changes one slice instead of 60
//! windows. When a window closes, its slices are merged.
//!
//! A row can be late for some of its windows while others are still open. It then goes into a
//! separate group for each open window, which is merged with the slices. In its own slice, the row
//! would also count in a window that is due but not yet written.
//!
//! Sets of distinct values are not sliced, because merging them could stall the shard. Nor are
//! lists, or groups from which rows can be retracted. These have one group per window (see `form`).

use super::{Contribution, Group, Groups, LeftOut, set_timer, slice_key, window_key};
use crate::streams::accumulator::Sign;
use crate::streams::plan::Aggregation;
use crate::streams::state::{Section, State, read_time};

/// Windows of length `size` that start at each multiple of `slide`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hop {
    pub(super) size: i64,
    pub(super) slide: i64,
}

impl Hop {
    /// The maximum number of windows that hold one row.
    pub(super) fn windows_per_row(self) -> usize {
        ((self.size + self.slide - 1) / self.slide) as usize
    }

    /// The end of the earliest window that holds a time.
    pub(super) fn first_end(self, time: i64) -> i64 {
        ((time - self.size).div_euclid(self.slide) + 1) * self.slide + self.size
    }

    /// The windows that hold a time, and end after the watermark.
    pub(super) fn open_windows(
        self,
        time: i64,
        watermark: i64,
    ) -> impl Iterator<Item = (i64, i64)> {
        let starts = (self.first_end(time) - self.size..=time).step_by(self.slide as usize);
        starts.map(move |start| (start, start + self.size)).filter(move |(_, end)| *end > watermark)
    }

    /// Merges a key's window that ends at `end`, and removes the slices that no later one holds.
    pub(super) fn close(
        self,
        key: &[u8],
        end: i64,
        left_out: &mut Vec<LeftOut>,
        state: &mut State<'_>,
    ) -> Option<Group> {
        let prefix = Section::Slice.key(&[key]);
        let start = end - self.size;
        let slices: Vec<Group> = (state.scan(&prefix, slice_key(key, start)))
            .take_while(|(row, _)| read_time(&row[prefix.len()..]).is_some_and(|at| at < end))
            .filter_map(|(_, stored)| state.decode(&stored))
            .collect();
        for slice in &slices {
            if slice.window.0 < start + self.slide {
                state.delete(&slice_key(key, slice.window.0));
            }
        }
        if slices.last().is_some_and(|last| last.window.0 >= start + self.slide) {
            set_timer(key, end + self.slide, state);
        }
        let late = state.take(&window_key(key, end)).and_then(|row| state.decode::<Group>(&row));
        let mut window = slices.into_iter().chain(late).reduce(|mut window, slice| {
            left_out.extend(window.merge(slice));
            window
        })?;
        window.window = (start, end);
        Some(window)
    }

    /// The period around a time in which no window starts or ends.
    fn slice(self, time: i64) -> (i64, i64) {
        let last_start = time - time.rem_euclid(self.slide);
        let first_end = self.first_end(time);
        (last_start.max(first_end - self.slide), first_end.min(last_start + self.slide))
    }
}

impl Groups {
    /// Adds a row to its slice. A new slice sets the timer of its first window, and each window
    /// sets that of the next.
    pub(super) fn add_to_slice(
        &mut self,
        hop: Hop,
        aggregation: &Aggregation,
        row: &Contribution,
        state: &mut State<'_>,
    ) {
        let form = self.form;
        let slice = hop.slice(row.time);
        let mut is_new = false;
        let create = || {
            is_new = true;
            Group::new(form, aggregation, &row.keys, slice)
        };
        let group = self.open(slice_key(&row.key, slice.0), state, create);
        let left_out = group.update(form, aggregation, row, Sign::Add, state);
        self.left_out.extend(left_out);
        if is_new {
            set_timer(&row.key, hop.first_end(row.time), state);
        }
    }
}
