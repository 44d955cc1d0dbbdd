//! A constant-size summary for series that are too many to give each a forecaster.

use super::is_usable;
use crate::time::WallTime;

const MEAN_HALF_LIFE_MS: f64 = 60_000.0;
const PEAK_HALF_LIFE_MS: f64 = 900_000.0;

/// A moving mean (half-life one minute) and a peak that decays to it (half-life 15 minutes).
///
/// Time advances only with samples, so an idle series must be given its zeros.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct PeakTracker {
    latest: WallTime,
    weight: f64,
    mean: f64,
    peak: f64,
}

impl PeakTracker {
    /// Adds a sample. Ignores values that are not finite.
    pub fn observe(&mut self, time: WallTime, value: f64) {
        if !is_usable(value) {
            return;
        }
        if self.weight == 0.0 {
            *self = Self { latest: time, weight: 1.0, mean: value, peak: value };
            return;
        }
        let elapsed = time.0.saturating_sub(self.latest.0) as f64;
        self.latest = time;
        self.weight = self.weight * (-elapsed / MEAN_HALF_LIFE_MS).exp2() + 1.0;
        self.mean += (value - self.mean) / self.weight;
        let excess = (self.peak - self.mean).max(0.0) * (-elapsed / PEAK_HALF_LIFE_MS).exp2();
        self.peak = value.max(self.mean + excess);
    }

    /// The recent mean; 0 before the first sample.
    #[must_use]
    pub fn mean(&self) -> f64 {
        self.mean
    }

    /// The recent maximum, never below the mean; 0 before the first sample.
    #[must_use]
    pub fn peak(&self) -> f64 {
        self.peak
    }
}
