//! Benchmark statistics: counters, and latencies in a log-linear histogram.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde_json::{Value, json};

use super::messages::MessageSet;

/// The highest latency that the histogram tracks, in microseconds: two hours.
const LATENCY_MICROS_MAX: u64 = 7_200_000_000;
/// Significant decimal digits of the histogram.
const DIGITS: u8 = 3;
/// The most error kinds that are counted separately.
const KINDS_MAX: usize = 50;

/// A latency histogram with three significant digits.
#[derive(Debug)]
pub(super) struct Latencies(Histogram<u64>);

impl Latencies {
    pub(super) fn new() -> Self {
        let histogram = Histogram::new_with_bounds(1, LATENCY_MICROS_MAX, DIGITS);
        Self(histogram.expect("the bounds are ordered and there are at most five digits"))
    }

    pub(super) fn add(&mut self, latency: Duration, times: u64) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.0.saturating_record_n(micros.max(1), times);
    }

    /// Returns the percentiles, maximum and mean by name, in milliseconds. All are zero for an
    /// empty histogram.
    pub(super) fn summary(&self) -> [(&'static str, f64); 6] {
        let millis = |micros: u64| micros as f64 / 1_000.0;
        let at = |quantile: f64| millis(self.0.value_at_quantile(quantile));
        [
            ("p50", at(0.5)),
            ("p90", at(0.9)),
            ("p99", at(0.99)),
            ("p99.9", at(0.999)),
            ("max", millis(self.0.max())),
            ("mean", self.0.mean() / 1_000.0),
        ]
    }

    /// Returns the summary as a JSON object.
    pub(super) fn json(&self) -> Value {
        let named = |(name, millis): &(&str, f64)| (name.replace('.', "_"), json!(millis));
        self.summary().iter().map(named).collect()
    }
}

/// Counts by error kind.
pub(super) type ErrorCounts = BTreeMap<String, u64>;

/// The statistics of all publishes in a run.
#[derive(Debug)]
pub(super) struct PublishStats {
    /// Time from a message's scheduled send time to its response.
    pub(super) latencies: Latencies,
    /// The acknowledged messages.
    pub(super) stored: MessageSet,
    /// The number of acknowledgements that reported a duplicate of an earlier attempt.
    pub(super) duplicates: u64,
    /// Attempts that failed with a retryable error, by kind.
    pub(super) retried: ErrorCounts,
    /// Messages that were never acknowledged, by kind.
    pub(super) failed: ErrorCounts,
    /// The delay between the scheduled time and the first attempt of the most recent batch.
    pub(super) behind: Duration,
    /// The time of the latest acknowledgement.
    pub(super) last: Option<Instant>,
}

impl PublishStats {
    pub(super) fn new(messages: u64) -> Self {
        Self {
            latencies: Latencies::new(),
            stored: MessageSet::below(messages),
            duplicates: 0,
            retried: ErrorCounts::new(),
            failed: ErrorCounts::new(),
            behind: Duration::ZERO,
            last: None,
        }
    }

    /// Records how long after its scheduled time a batch was first sent.
    pub(super) fn record_sent(&mut self, behind: Duration) {
        self.behind = behind;
    }

    /// Records an acknowledgement.
    pub(super) fn record_stored(&mut self, number: u64, due: Instant, duplicate: bool) {
        let now = Instant::now();
        self.latencies.add(now.saturating_duration_since(due), 1);
        self.stored.insert(number);
        self.duplicates += u64::from(duplicate);
        self.last = Some(now);
    }

    /// Records an attempt that failed with a retryable error.
    pub(super) fn record_retry(&mut self, kind: String) {
        count(&mut self.retried, kind, 1);
    }

    /// Records how far behind schedule a batch was when it was abandoned unsent.
    pub(super) fn record_unsent(&mut self, waited: Duration) {
        self.behind = self.behind.max(waited);
    }

    /// Records messages that failed permanently.
    pub(super) fn record_failed(&mut self, kind: &str, waited: Duration, messages: u64) {
        self.latencies.add(waited, messages);
        count(&mut self.failed, kind.to_owned(), messages);
    }
}

fn count(kinds: &mut ErrorCounts, kind: String, times: u64) {
    let known = kinds.len() < KINDS_MAX || kinds.contains_key(&kind);
    *kinds.entry(if known { kind } else { "others".to_owned() }).or_default() += times;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_exact_to_three_digits() {
        let mut latencies = Latencies::new();
        for millis in 1..=1_000 {
            latencies.add(Duration::from_millis(millis), 1);
        }
        let expected = [500.0, 900.0, 990.0, 999.0, 1_000.0, 500.5];
        for ((name, found), expected) in latencies.summary().into_iter().zip(expected) {
            assert!((found / expected - 1.0).abs() < 0.001, "{name}: {found}, not {expected}");
        }
    }

    #[test]
    fn out_of_range_latencies_are_clamped() {
        let mut latencies = Latencies::new();
        latencies.add(Duration::ZERO, 1);
        latencies.add(Duration::from_secs(1 << 20), 1);
        let summary = latencies.summary();
        assert!(summary[0].1 < 0.01 && summary[4].1 > 7_000_000.0, "{summary:?}");
    }

    #[test]
    fn kinds_are_bounded() {
        let mut kinds = ErrorCounts::new();
        (0..100).for_each(|number| count(&mut kinds, format!("kind {number}"), 2));
        assert_eq!((kinds.len(), kinds["others"]), (KINDS_MAX + 1, 100));
    }
}
