//! Statistics over the recent samples of one series.

use std::collections::VecDeque;

use crate::time::WallTime;

/// The maximum number of samples in a window.
const SAMPLES_MAX: usize = 256;

/// The samples of a fixed span of time.
#[derive(Clone, Debug, Default)]
pub(super) struct Window(VecDeque<(WallTime, f64)>);

/// A least-squares line through a window.
pub(super) struct Trend {
    pub(super) per_second: f64,
    /// The share of the variance that the line explains.
    pub(super) fit: f64,
}

impl Window {
    /// Adds a sample, and drops those that are `span_millis` older or, after a clock jump, newer.
    pub(super) fn push(&mut self, time: WallTime, value: f64, span_millis: u64) {
        self.0.retain(|(at, _)| *at < time && time.0 - at.0 < span_millis);
        if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        if value.is_finite() {
            self.0.push_back((time, value));
        }
    }

    /// Multiplies every sample by `factor`.
    pub(super) fn scale(&mut self, factor: f64) {
        self.0.iter_mut().for_each(|(_, value)| *value *= factor);
    }

    pub(super) fn latest(&self) -> Option<(WallTime, f64)> {
        self.0.back().copied()
    }

    /// Returns the time between the first and the last sample, in milliseconds.
    pub(super) fn span_millis(&self) -> u64 {
        self.0.front().zip(self.0.back()).map_or(0, |(first, last)| last.0.0 - first.0.0)
    }

    pub(super) fn mean(&self) -> f64 {
        self.average(|_, value| value)
    }

    /// Returns the share of the samples that exceed `limit`.
    pub(super) fn share_above(&self, limit: f64) -> f64 {
        self.average(|_, value| f64::from(u8::from(value > limit)))
    }

    /// Returns `None` if the values are constant.
    pub(super) fn trend(&self) -> Option<Trend> {
        let mean_time = self.average(|time, _| time);
        let mean = self.mean();
        let time_variance = self.average(|time, _| (time - mean_time) * (time - mean_time));
        let variance = self.average(|_, value| (value - mean) * (value - mean));
        let covariance = self.average(|time, value| (time - mean_time) * (value - mean));
        (time_variance * variance > 0.0).then(|| Trend {
            per_second: covariance / time_variance,
            fit: (covariance * covariance / (time_variance * variance)).min(1.0),
        })
    }

    /// Averages a function of the seconds since the first sample and of the value.
    fn average(&self, term: impl Fn(f64, f64) -> f64) -> f64 {
        let Some((first, _)) = self.0.front() else { return 0.0 };
        let terms = self.0.iter().map(|(at, value)| term((at.0 - first.0) as f64 / 1e3, *value));
        terms.sum::<f64>() / self.0.len() as f64
    }
}
