//! A node's metrics history at three resolutions, under a byte limit.
//!
//! Only values above zero take space or time. The history also counts the seconds that it sampled,
//! so a series reads as zero where it was idle, and has a gap where the node was down or the series
//! was evicted.

mod copy;
mod entry;
mod file;
mod ring;

use std::collections::BTreeMap;

use super::series::{Metric, Point, Resolution, SeriesKey, StepSum, Subject};
use crate::time::WallTime;
use entry::{Entry, Usefulness, is_stored, is_traffic, steps_max};
pub use file::BadHistory;
use ring::{NODE_STEPS_MAX, Rings, step_of};

/// The largest byte limit. A higher one is lowered to it, so that the history fits in its file.
pub const HISTORY_BYTES_MAX: usize = 512 << 20;
/// The largest backward step of the clock that is waited out, in seconds. After a larger one, the
/// history drops the points that now lie in the future.
const CLOCK_STEP_SECONDS_MAX: u32 = 60;
/// The factor by which a new subject must be more useful than the last evicted one to enter a
/// nearly full history. Without it, equally busy subjects would keep evicting each other.
const ADMISSION_FACTOR: f32 = 2.0;

/// The series of one node.
///
/// Once a second, call [`advance`](Self::advance), then [`record`](Self::record) for each subject
/// that is not idle.
#[derive(Clone, Debug)]
pub struct History {
    /// The second that is being recorded, since 1970.
    second: u32,
    /// The number of sampled seconds in each step.
    sampled: Rings,
    entries: BTreeMap<Subject, Entry>,
    /// The first second from which no sample of any subject was evicted or rejected.
    complete_since: u32,
    last_evicted: Usefulness,
    bytes: usize,
    bytes_max: usize,
}

impl History {
    /// Creates an empty history. The series of [`Subject::Node`] are never evicted, so they alone
    /// can exceed `bytes_max`; they take less than 1 MiB.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self {
            second: 0,
            sampled: Rings::default(),
            entries: BTreeMap::new(),
            complete_since: 0,
            last_evicted: Usefulness::default(),
            bytes: 0,
            bytes_max: bytes_max.min(HISTORY_BYTES_MAX),
        }
    }

    /// Starts the sample of the second that contains `time`. Returns `false` if that second is
    /// already over; the caller must then record nothing.
    #[must_use]
    pub fn advance(&mut self, time: WallTime) -> bool {
        let Ok(second) = u32::try_from(time.0 / 1_000) else { return false };
        if second <= self.second {
            if self.second - second <= CLOCK_STEP_SECONDS_MAX {
                return false;
            }
            self.truncate(second);
        }
        let is_new_minute = second / 60 != self.second / 60;
        self.second = second;
        self.sampled.add(second, 1.0, NODE_STEPS_MAX);
        if is_new_minute {
            self.expire();
        }
        true
    }

    /// Records a subject's values for the current second. Negative and non-finite values count as
    /// zero.
    pub fn record(&mut self, subject: &Subject, values: &[(Metric, f64)]) {
        if !values.iter().any(|(_, value)| is_stored(*value)) {
            return;
        }
        let usefulness = Usefulness::of(subject, values, self.second);
        if let Some(entry) = self.entries.get_mut(subject) {
            self.bytes -= entry.bytes();
            entry.add(subject, values, usefulness);
            self.bytes += entry.bytes();
        } else if self.admits(subject, usefulness) {
            let complete_since = self.complete_since;
            let mut entry = Entry { complete_since, usefulness, series: Vec::new() };
            entry.add(subject, values, usefulness);
            self.bytes += entry.bytes();
            self.entries.insert(subject.clone(), entry);
        } else {
            self.complete_since = self.second.saturating_add(1);
        }
        self.evict();
    }

    /// Returns the known points of a series, oldest first, from the step that contains `since`. The
    /// last step may be incomplete; its value is the mean so far.
    #[must_use]
    pub fn points(&self, key: &SeriesKey, resolution: Resolution, since: WallTime) -> Vec<Point> {
        let sums = self.sums(key, resolution, since);
        sums.into_iter().map(|step| Point { time: step.time, value: step.mean() }).collect()
    }

    /// Like [`points`](Self::points), but returns the sum and the number of each step's samples.
    #[must_use]
    pub fn sums(&self, key: &SeriesKey, resolution: Resolution, since: WallTime) -> Vec<StepSum> {
        let entry = self.entries.get(&key.subject);
        let complete_since = (self.complete_since(&key.subject).0 / 1_000) as u32;
        let step_seconds = resolution.step().as_secs();
        let kept = steps_max(&key.subject)[resolution as usize];
        let first = step_of(u32::try_from(since.0 / 1_000).unwrap_or(u32::MAX), resolution)
            .max(complete_since.div_ceil(step_seconds as u32))
            .max(step_of(self.second, resolution).saturating_sub(kept - 1));
        let series = entry.into_iter().flat_map(|entry| &entry.series);
        let series = series.filter(|(metric, _)| *metric == key.metric);
        let mut sums = series.flat_map(|(_, rings)| rings.since(resolution, first)).peekable();
        let point = |(step, samples): (u32, f32)| {
            let sum = sums.next_if(|(at, _)| *at == step).map_or(0.0, |(_, sum)| sum);
            let time = WallTime(u64::from(step) * step_seconds * 1_000);
            StepSum { time, sum, samples }
        };
        self.sampled.since(resolution, first).map(point).collect()
    }

    /// The time from which no sample of a subject was evicted or rejected.
    #[must_use]
    pub fn complete_since(&self, subject: &Subject) -> WallTime {
        let second = match *subject == Subject::Node {
            true => 0,
            false => self.entries.get(subject).map_or(self.complete_since, |e| e.complete_since),
        };
        WallTime(u64::from(second) * 1_000)
    }

    /// The start of the latest sampled second.
    #[must_use]
    pub fn latest(&self) -> WallTime {
        WallTime(u64::from(self.second) * 1_000)
    }

    /// The approximate memory of the series, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The time span that is kept of a node's own series.
    #[must_use]
    pub fn retention(resolution: Resolution) -> std::time::Duration {
        resolution.step() * NODE_STEPS_MAX[resolution as usize]
    }

    /// The size to which an eviction shrinks the history, so that evictions are rare.
    fn low_water_bytes(&self) -> usize {
        self.bytes_max - self.bytes_max / 8
    }

    fn admits(&self, subject: &Subject, usefulness: Usefulness) -> bool {
        !is_traffic(subject)
            // Leaves space for the subjects that survived an eviction to grow.
            || self.bytes < self.bytes_max - self.bytes_max / 4
            || usefulness.peak > ADMISSION_FACTOR * self.last_evicted.at(self.second)
    }

    /// Evicts the least useful subjects if the history exceeds its limit.
    fn evict(&mut self) {
        if self.bytes <= self.bytes_max {
            return;
        }
        let second = self.second;
        let evictable = self.entries.iter().filter(|(subject, _)| **subject != Subject::Node);
        let mut ranked: Vec<(bool, f32, Subject)> = evictable
            .map(|(one, entry)| (!is_traffic(one), entry.usefulness.at(second), one.clone()))
            .collect();
        ranked.sort_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
        for (_, peak, subject) in ranked {
            if self.bytes <= self.low_water_bytes() {
                break;
            }
            self.bytes -= self.entries.remove(&subject).map_or(0, |entry| entry.bytes());
            self.last_evicted = Usefulness { peak, second };
            self.complete_since = second.saturating_add(1);
        }
    }

    /// Frees the expired points of idle series, and the series that have none left.
    fn expire(&mut self) {
        let second = self.second;
        self.entries.retain(|subject, entry| {
            entry.series.retain_mut(|(_, rings)| {
                rings.expire(second, steps_max(subject));
                rings.shrink();
                !rings.is_empty()
            });
            !entry.series.is_empty()
        });
        self.bytes = self.entries.values().map(Entry::bytes).sum();
    }

    /// Drops all points from `second` on.
    fn truncate(&mut self, second: u32) {
        self.sampled.truncate(second);
        self.complete_since = self.complete_since.min(second);
        for entry in self.entries.values_mut() {
            entry.complete_since = entry.complete_since.min(second);
            entry.series.iter_mut().for_each(|(_, rings)| rings.truncate(second));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The start of an hour, in seconds.
    const START: u64 = 500_000 * 3_600;

    fn topic(number: u32) -> Subject {
        Subject::Topic(format!("t{number}").parse().expect("a valid name"))
    }

    fn sample(history: &mut History, second: u64, rates: &[(Subject, f64)]) {
        assert!(history.advance(WallTime((START + second) * 1_000)));
        for (subject, rate) in rates {
            history.record(subject, &[(Metric::MessageRate, *rate)]);
        }
    }

    fn read(history: &History, subject: Subject, resolution: Resolution) -> Vec<(u64, f64)> {
        let key = SeriesKey { subject, metric: Metric::MessageRate };
        let points = history.points(&key, resolution, WallTime(0));
        points.iter().map(|point| (point.time.0 / 1_000 - START, point.value)).collect()
    }

    #[test]
    fn idle_seconds_are_zero_and_downtime_is_a_gap() {
        let mut history = History::new(1 << 20);
        sample(&mut history, 0, &[(topic(1), 6.0)]);
        sample(&mut history, 1, &[(topic(1), f64::NAN)]);
        sample(&mut history, 130, &[(topic(1), 9.0)]);
        assert_eq!(read(&history, topic(1), Resolution::Second), [(0, 6.0), (1, 0.0), (130, 9.0)]);
        assert_eq!(read(&history, topic(1), Resolution::Minute), [(0, 3.0), (120, 9.0)]);
        assert_eq!(read(&history, topic(1), Resolution::Hour), [(0, 5.0)]);
        let key = SeriesKey { subject: topic(1), metric: Metric::MessageRate };
        let hour = StepSum { time: WallTime(START * 1_000), sum: 15.0, samples: 3.0 };
        assert_eq!(history.sums(&key, Resolution::Hour, WallTime(0)), [hour]);
    }

    #[test]
    fn copy_follows_its_original_and_returns_the_samples_that_a_crash_lost() {
        let mut original = History::new(1 << 20);
        let mut copy = History::new(1 << 20);
        for second in 0..=140 {
            sample(&mut original, second, &[(topic(second as u32 / 100), 2.0)]);
            if second % 7 == 0 {
                copy.follow(&original.excerpt(copy.latest(), 1 << 20));
            }
        }
        assert_eq!(copy.encode(), original.encode());

        let mut restarted = History::new(1 << 20);
        sample(&mut restarted, 200, &[(topic(1), 5.0)]);
        restarted.merge(&copy);
        let minutes = read(&restarted, topic(1), Resolution::Minute);
        assert_eq!(minutes[2..], [(120, 2.0), (180, 5.0)]);
    }

    #[test]
    fn subject_that_does_not_fit_a_copy_is_unknown_there() {
        let mut original = History::new(1 << 20);
        sample(&mut original, 0, &[(Subject::Node, 2.0), (topic(1), 2.0)]);
        let mut copy = History::new(1 << 20);
        copy.follow(&original.excerpt(WallTime(0), 0));
        assert_eq!(read(&copy, Subject::Node, Resolution::Second), [(0, 2.0)]);
        assert_eq!(read(&copy, topic(1), Resolution::Second), []);
    }

    #[test]
    fn idle_series_take_no_space() {
        let mut history = History::new(1 << 20);
        sample(&mut history, 0, &[(topic(1), 0.0)]);
        assert_eq!(history.bytes(), 0);
        sample(&mut history, 1, &[(topic(1), 1.0)]);
        assert!(history.bytes() > 0);
        sample(&mut history, 36 * 86_400, &[]);
        assert_eq!(history.bytes(), 0);
    }

    #[test]
    fn two_days_of_minutes_and_five_weeks_of_hours_are_kept() {
        let mut history = History::new(0);
        for minute in 0..40 * 24 * 60 {
            sample(&mut history, minute * 60, &[(Subject::Node, 2.0)]);
        }
        assert_eq!(read(&history, Subject::Node, Resolution::Minute).len(), 2 * 24 * 60);
        let hours = read(&history, Subject::Node, Resolution::Hour);
        assert_eq!((hours.len(), hours[0]), (5 * 7 * 24, (5 * 86_400, 2.0)));
    }

    #[test]
    fn quiet_topics_are_evicted_first_and_read_as_unknown() {
        let mut history = History::new(64 << 10);
        let mut rates = vec![(Subject::Node, 0.001), (Subject::Core(0), 0.001)];
        rates.extend((1..=200).map(|number| (topic(number), f64::from(number))));
        rates.push((topic(0), 1e6));
        for second in 0..600 {
            sample(&mut history, second, &rates);
            assert!(history.bytes() <= 64 << 10, "{} bytes", history.bytes());
        }
        for subject in [Subject::Node, Subject::Core(0)] {
            assert_eq!(read(&history, subject, Resolution::Second).len(), 600);
        }
        assert!(read(&history, topic(0), Resolution::Second).len() >= 599);
        assert_eq!(read(&history, topic(1), Resolution::Second), []);
        assert!(history.complete_since(&topic(1)) > history.latest());
        assert_eq!(history.complete_since(&Subject::Node), WallTime(0));
    }

    #[test]
    fn small_clock_step_is_waited_out_and_a_large_one_drops_the_future() {
        let mut history = History::new(1 << 20);
        sample(&mut history, 0, &[(topic(1), 1.0)]);
        sample(&mut history, 500, &[(topic(1), 2.0)]);
        assert!(!history.advance(WallTime((START + 490) * 1_000)));
        sample(&mut history, 100, &[(topic(1), 3.0)]);
        assert_eq!(read(&history, topic(1), Resolution::Second), [(0, 1.0), (100, 3.0)]);
    }
}
