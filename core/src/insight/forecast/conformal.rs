//! Adaptive conformal intervals: quantiles of past errors, at a level that follows the misses.
//!
//! The 90 % interval comes from the quantiles of the blend's recent errors. As in adaptive
//! conformal inference, each miss widens the interval and each hit narrows it. A miss moves the
//! level nine times as far as a hit does, so the level settles where one sample in ten falls
//! outside.

use super::window::SortedWindow;

/// The share of samples that an interval should miss.
const MISS_RATE: f64 = 0.1;
/// Errors needed before an interval is given.
const ERRORS_MIN: usize = 16;
/// The step by which one outcome moves the level, when outcomes arrive without delay.
const ADAPTATION_RATE: f64 = 0.02;
/// Coverage is averaged over about this many outcomes.
const COVERAGE_MEMORY: f64 = 512.0;

#[derive(Clone, Debug)]
pub(super) struct Conformal {
    errors: SortedWindow,
    delay: f64,
    /// The miss rate asked of the quantiles. Below zero, the interval exceeds all recent errors.
    level: f64,
    outcomes: f64,
    coverage: f64,
}

impl Conformal {
    /// `delay` is the number of intervals that are issued before the first one's outcome is known.
    pub(super) fn new(errors_max: usize, delay: f64) -> Self {
        Self {
            errors: SortedWindow::new(errors_max),
            delay: delay.max(1.0),
            level: MISS_RATE,
            outcomes: 0.0,
            coverage: 0.0,
        }
    }

    /// Records the sample minus its forecast, and whether the interval held, if there was one.
    pub(super) fn learn(&mut self, error: f64, was_covered: Option<bool>) {
        self.errors.push(error);
        let Some(was_covered) = was_covered else { return };
        let hit = f64::from(u8::from(was_covered));
        let rate = ADAPTATION_RATE / self.delay.sqrt();
        self.level = (self.level + rate * (MISS_RATE - 1.0 + hit)).clamp(-0.1, 0.3);
        self.outcomes = (self.outcomes + 1.0).min(COVERAGE_MEMORY);
        self.coverage += (hit - self.coverage) / self.outcomes;
    }

    pub(super) fn is_ready(&self) -> bool {
        self.errors.len() >= ERRORS_MIN
    }

    /// The distances from the forecast to the lower and upper bound of the interval.
    pub(super) fn margins(&self) -> (f64, f64) {
        let tail = self.level.max(0.0) / 2.0;
        // Forecasts that overlap in time err together, so their errors understate the spread.
        let independent = (self.errors.len() as f64 / self.delay).max(1.0);
        let stretch = (1.0 + 1.0 / independent) * (1.0 - self.level.min(0.0) / MISS_RATE);
        let below = -self.errors.quantile(tail);
        let above = self.errors.quantile(1.0 - tail);
        (below.max(0.0) * stretch, above.max(0.0) * stretch)
    }

    pub(super) fn quantile(&self, level: f64) -> f64 {
        self.errors.quantile(level)
    }

    pub(super) fn coverage(&self) -> Option<f64> {
        (self.outcomes >= ERRORS_MIN as f64).then_some(self.coverage)
    }
}
