//! Learns which pauses are usual for a producer or a consumer.
//!
//! A short pause is usual only if it recurs, and a long one only at its time of day. One outage
//! therefore does not hide the next.

use std::time::Duration;

use super::SAMPLE_INTERVAL;

/// The time by which activity may be late. It covers a failover, or a rebalance of a Kafka group.
pub(super) const GRACE: Duration = Duration::from_secs(70);
pub(super) const DAY: Duration = Duration::from_secs(86_400);
/// The length from which a pause is expected only at the same time of the day or week.
pub(super) const LONG: Duration = Duration::from_secs(3 * 3_600);
/// The shortest time without activity that counts as a pause.
const PAUSE_MIN: Duration = Duration::from_secs(20);
/// The number of short pauses that must reach a length to make it usual.
const RECURRENCES: usize = 3;
/// A short pause is remembered for this multiple of its length.
const MEMORY_FACTOR: u32 = 24;
/// The margin for irregular pauses, as a multiple of the spread of their lengths.
const SPREAD_FACTOR: u32 = 6;
/// The most by which the start of a long pause may differ from that of an earlier day.
pub(super) const START_TOLERANCE: Duration = Duration::from_secs(1_800);
/// The seconds by which even the most regular activity may end early.
const SHORTFALL_MIN: u64 = 45;
/// The maximum number of remembered pauses, both of short and of long ones.
const PAUSES_MAX: usize = 64;

/// The current pause and the earlier ones.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    current: Option<Pause>,
    /// Longest first.
    short: Vec<Pause>,
    /// Oldest first.
    long: Vec<Pause>,
}

#[derive(Clone, Copy, Debug)]
struct Pause {
    start: Duration,
    length: Duration,
}

/// The length that recurring pauses reach, and a margin that is zero if they are regular.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RecurringPause {
    pub(super) length: Duration,
    pub(super) margin: Duration,
}

impl Pauses {
    /// Records a sample. Returns the length of the pause that it ends, if any.
    pub(super) fn observe(&mut self, now: Duration, is_active: bool) -> Option<Duration> {
        let fresh = Pause { start: now, length: Duration::ZERO };
        let current = self.current.get_or_insert(fresh);
        if !is_active {
            current.length = now.saturating_sub(current.start);
            return None;
        }
        let ended = std::mem::replace(current, fresh);
        self.short.retain(|pause| now < pause.forgotten_at());
        if ended.length >= LONG {
            if self.long.len() == PAUSES_MAX {
                self.long.remove(0);
            }
            self.long.push(ended);
        } else if ended.length >= PAUSE_MIN {
            self.short.truncate(PAUSES_MAX - 1);
            let at = self.short.partition_point(|pause| pause.length > ended.length);
            self.short.insert(at, ended);
        }
        Some(ended.length).filter(|length| *length >= PAUSE_MIN)
    }

    /// Returns the length of the current pause.
    pub(super) fn quiet(&self) -> Duration {
        self.current.map_or(Duration::ZERO, |pause| pause.length)
    }

    /// Returns the habit, if short pauses recur.
    pub(super) fn habit(&self) -> Option<RecurringPause> {
        let length = self.short.get(RECURRENCES - 1)?.length;
        let high = self.short[self.short.len() / 4].length.min(length);
        let low = self.short[self.short.len() * 3 / 4].length;
        // Equal pauses differ by one interval, depending on when the samples fall.
        let spread = high.saturating_sub(low + SAMPLE_INTERVAL * 3 / 2);
        Some(RecurringPause { length, margin: spread * SPREAD_FACTOR })
    }

    /// Returns whether so many pauses had the same length that a timer must cause them.
    pub(super) fn is_periodic(&self) -> bool {
        let is_regular =
            |habit: RecurringPause| habit.margin.is_zero() && habit.length >= PAUSE_MIN * 2;
        self.short.len() >= RECURRENCES * 2 && self.habit().is_some_and(is_regular)
    }

    /// Returns the length of the current pause if it ends as it did on earlier days.
    pub(super) fn scheduled(&self) -> Option<Duration> {
        let start = self.current?.start;
        let as_before = |days: u32| {
            let then = start.checked_sub(DAY * days)?;
            let pause = self.long.iter().find(|one| one.start.abs_diff(then) <= START_TOLERANCE)?;
            Some((pause.start + pause.length).saturating_sub(then))
        };
        let mut lengths: Vec<Duration> = (1..=7).filter_map(as_before).collect();
        lengths.sort_unstable();
        // The median ignores a day on which an incident delayed the end.
        let median = *lengths.get(lengths.len().saturating_sub(1) / 2)?;
        let spread = median.saturating_sub(lengths[0] + PAUSE_MIN * 2);
        let weekend = as_before(7).filter(|length| *length >= median + LONG);
        Some(weekend.unwrap_or(median) + (spread * SPREAD_FACTOR).min(START_TOLERANCE))
    }

    /// Returns whether the current pause began before a time of day that earlier ones have kept.
    pub(super) fn is_early(&self) -> bool {
        let Some(current) = self.current else { return false };
        let day = DAY.as_secs();
        let tolerance = START_TOLERANCE.as_secs();
        // Times of day, counted from one tolerance before the start of the current pause.
        let shift = day + tolerance - current.start.as_secs() % day;
        let starts = self.long.iter().map(|pause| (pause.start.as_secs() + shift) % day);
        falls_short(tolerance, starts.filter(|start| *start <= tolerance * 2).collect())
    }
}

/// Returns whether a number of seconds is clearly below the `usual` ones, given their spread.
pub(super) fn falls_short(seconds: u64, mut usual: Vec<u64>) -> bool {
    usual.sort_unstable();
    // The extremes may stem from incidents.
    let outliers = (usual.len() + 1) / 4;
    let (Some(low), Some(high)) = (usual.get(outliers), usual.iter().nth_back(outliers)) else {
        return false;
    };
    let spread = (high - low).saturating_sub(PAUSE_MIN.as_secs());
    usual.len() > 1 && seconds + SHORTFALL_MIN + spread * u64::from(SPREAD_FACTOR) < *low
}

impl Pause {
    fn forgotten_at(&self) -> Duration {
        self.start + (self.length + GRACE) * MEMORY_FACTOR
    }
}
