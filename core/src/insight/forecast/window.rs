//! The recent values of a series, one per slot, and order statistics.

use std::collections::VecDeque;

/// Slots kept: 2.8 hours of seconds, a week of minutes, or five weeks of five-minute steps.
pub(super) const SLOTS_MAX: usize = 10_240;

/// A ring of the latest slots. An empty slot holds NaN.
#[derive(Clone, Debug, Default)]
pub(super) struct Window {
    values: Vec<f64>,
    newest: usize,
}

impl Window {
    /// Appends `skipped` empty slots, then `value`.
    pub(super) fn push(&mut self, skipped: u64, value: f64) {
        for _ in 0..skipped.min(SLOTS_MAX as u64) {
            self.push_slot(f64::NAN);
        }
        self.push_slot(value);
    }

    pub(super) fn replace_newest(&mut self, value: f64) {
        if let Some(slot) = self.values.get_mut(self.newest) {
            *slot = value;
        }
    }

    /// The number of slots, including empty ones.
    pub(super) fn len(&self) -> usize {
        self.values.len()
    }

    /// The value `age` slots before the newest.
    pub(super) fn get(&self, age: usize) -> Option<f64> {
        let len = self.values.len();
        if age >= len {
            return None;
        }
        let index = if age <= self.newest { self.newest - age } else { self.newest + len - age };
        Some(self.values[index]).filter(|value| !value.is_nan())
    }

    fn push_slot(&mut self, value: f64) {
        let len = self.values.len();
        if len == SLOTS_MAX {
            self.newest = (self.newest + 1) % SLOTS_MAX;
            self.values[self.newest] = value;
            return;
        }
        if len == self.values.capacity() {
            self.values.reserve_exact(len.max(64).min(SLOTS_MAX - len));
        }
        self.newest = len;
        self.values.push(value);
    }
}

/// The last `limit` values, both in order of arrival and sorted.
#[derive(Clone, Debug)]
pub(super) struct SortedWindow {
    limit: usize,
    arrivals: VecDeque<f64>,
    sorted: Vec<f64>,
}

impl SortedWindow {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, arrivals: VecDeque::with_capacity(limit), sorted: Vec::with_capacity(limit) }
    }

    pub(super) fn push(&mut self, value: f64) {
        if self.arrivals.len() == self.limit
            && let Some(oldest) = self.arrivals.pop_front()
        {
            self.sorted.remove(self.sorted.partition_point(|other| *other < oldest));
        }
        self.arrivals.push_back(value);
        self.sorted.insert(self.sorted.partition_point(|other| *other < value), value);
    }

    pub(super) fn len(&self) -> usize {
        self.sorted.len()
    }

    /// The value that a share `level` of future values is expected to stay below; 0 if empty.
    pub(super) fn quantile(&self, level: f64) -> f64 {
        let Some(last) = self.sorted.len().checked_sub(1) else { return 0.0 };
        let rank = (level * (last + 2) as f64 - 1.0).clamp(0.0, last as f64);
        let below = self.sorted[rank as usize];
        below + rank.fract() * (self.sorted[(rank as usize + 1).min(last)] - below)
    }
}

/// The median of `values`, which it reorders.
pub(super) fn median(values: &mut [f64]) -> Option<f64> {
    let len = values.len();
    if len == 0 {
        return None;
    }
    let (below, middle, _) = values.select_nth_unstable_by(len / 2, f64::total_cmp);
    if len % 2 == 1 {
        return Some(*middle);
    }
    Some(f64::midpoint(below.iter().copied().fold(f64::MIN, f64::max), *middle))
}
