//! The forecaster: the grid of slots, the tracked horizons, and the answers built from them.
//!
//! A *slot* is one step of time. The first sample of a slot scores the earlier forecasts for that
//! slot. The models then learn from it, and each horizon that is due records a new forecast. Errors
//! are thus always measured on samples that the models had not seen.

use std::collections::BTreeSet;
use std::time::Duration;

use super::horizon::Horizon;
use super::models::{Models, NAMES, Predictions};
use super::window::SortedWindow;
use super::{Forecast, ForecasterStatus, ModelStatus, Peak, is_usable};
use crate::time::WallTime;

/// Samples needed for the first forecast.
const SAMPLES_MIN: u64 = 30;
/// The most requested horizons that are tracked exactly; the shortest are chosen.
const HORIZONS_MAX: usize = 6;
/// Longer horizons, in slots, are treated as this one.
const AHEAD_MAX: u64 = 1 << 32;
/// Forecasts awaiting their outcome, over all requested horizons.
const PENDING_MAX: u64 = 288;
/// Errors kept for intervals, over all requested horizons.
const ERRORS_MAX: usize = 1024;
/// The limits of the bands of horizons that are always tracked, in slots.
const BAND_LIMITS: [u64; 6] = [2, 8, 32, 128, 512, 2048];
const BAND_PENDING_MAX: u64 = 32;
const BAND_ERRORS_MAX: usize = 128;
/// After this many samples in a row from before the newest slot, the clock has been set back.
const LATE_SAMPLES_MAX: u32 = 30;
/// The most points of a path.
const PATH_POINTS_MAX: usize = 1024;
/// The most forecasts that the search for a peak makes in each of its two passes.
const PEAK_POINTS_MAX: u64 = 256;
/// The most past stretches whose maxima bound a peak.
const PEAK_STRETCHES_MAX: usize = 32;
const PEAK_QUANTILE: f64 = 0.95;
/// A burst exceeds its forecast by this many times the spread of the usual errors.
const BURST_SPREADS: f64 = 3.0;
/// With data for this many horizons, a wide interval describes the series and not a lack of data.
const TESTED_HORIZONS: u64 = 2;

/// Learns one series incrementally and predicts it, in bounded memory.
#[derive(Clone, Debug)]
pub struct Forecaster {
    step_ms: u64,
    newest: Option<Slot>,
    late_samples: u32,
    has_negative: bool,
    is_bursting: bool,
    models: Models,
    /// One step first, then the bands in ascending order, then the requested horizons.
    horizons: Vec<Horizon>,
}

/// The newest slot that has a sample.
#[derive(Clone, Copy, Debug)]
struct Slot {
    index: u64,
    /// The middle of the slot, in milliseconds.
    middle: i128,
    /// The time of the latest sample.
    time: WallTime,
    count: f64,
    mean: f64,
}

impl Forecaster {
    /// Creates a forecaster for samples `step` apart (at least a millisecond).
    ///
    /// Errors are tracked exactly at up to six `horizons`, and in bands for all others.
    #[must_use]
    pub fn new(step: Duration, horizons: &[Duration]) -> Self {
        let step_ms = millis(step).clamp(1, u64::MAX / 4);
        let requested: BTreeSet<u64> =
            horizons.iter().map(|horizon| slots(*horizon, step_ms)).filter(|n| *n > 1).collect();
        let shares = requested.len().clamp(1, HORIZONS_MAX);
        let bands = BAND_LIMITS
            .windows(2)
            .map(|band| Horizon::new(band[0]..band[1], BAND_PENDING_MAX, BAND_ERRORS_MAX));
        let exact = requested.into_iter().take(HORIZONS_MAX).map(|ahead| {
            Horizon::new(ahead..ahead + 1, PENDING_MAX / shares as u64, ERRORS_MAX / shares)
        });
        let one_step = Horizon::new(1..2, 1, 2 * BAND_ERRORS_MAX);
        let mut horizons: Vec<_> = [one_step].into_iter().chain(bands).chain(exact).collect();
        horizons.shrink_to_fit();
        Self {
            step_ms,
            newest: None,
            late_samples: 0,
            has_negative: false,
            is_bursting: false,
            models: Models::new(step_ms),
            horizons,
        }
    }

    /// Learns from a sample.
    ///
    /// Samples in one slot are averaged. Values that are not finite are ignored, and so are samples
    /// from before the newest slot, unless so many follow each other that the clock was set back.
    pub fn observe(&mut self, time: WallTime, value: f64) {
        if !is_usable(value) {
            return;
        }
        let now = i128::from(time.0);
        let step = i128::from(self.step_ms);
        let mut slot = Slot { index: 0, middle: now, time, count: 1.0, mean: value };
        let mut elapsed = 1;
        if let Some(newest) = &mut self.newest {
            let distance = (now - newest.middle + step / 2).div_euclid(step);
            self.late_samples = if distance < 0 { self.late_samples + 1 } else { 0 };
            if distance == 0 {
                newest.time = newest.time.max(time);
                newest.count += 1.0;
                newest.mean += (value - newest.mean) / newest.count;
                self.has_negative |= value < 0.0;
                self.models.revise(newest.mean);
                return;
            } else if distance > 0 {
                elapsed = distance.min(i128::from(AHEAD_MAX)) as u64;
                slot.middle = newest.middle + distance * step;
            } else if self.late_samples < LATE_SAMPLES_MAX {
                return;
            }
            slot.index = newest.index.saturating_add(elapsed);
        }
        self.late_samples = 0;
        self.has_negative |= value < 0.0;
        self.newest = Some(slot);
        self.learn(slot.index, elapsed, value);
    }

    /// The forecast for `horizon` after the latest sample, or `None` while learning.
    #[must_use]
    pub fn forecast(&self, horizon: Duration) -> Option<Forecast> {
        let newest = self.newest?;
        if self.models.samples() < SAMPLES_MIN {
            return None;
        }
        let ahead = slots(horizon, self.step_ms);
        let (tracked, (below, above)) = self.calibration(ahead)?;
        let (value, model) = tracked.blend(&self.predict(ahead));
        let value = self.bounded(value);
        Some(Forecast {
            time: WallTime(newest.time.0.saturating_add(millis(horizon))),
            value,
            lower: self.bounded(value - below),
            upper: value + above,
            confidence: self.confidence(ahead, value, f64::midpoint(below, above)),
            model: NAMES[model],
        })
    }

    /// Whether the interval at `horizon` is narrow enough to act on. A width of up to `tolerance`
    /// always is.
    ///
    /// The interval may be as wide as the forecast is high. Once the data span two horizons, it
    /// may be twice as wide as the recent values are high, so that a bursty series has a forecast.
    #[must_use]
    pub fn is_informative(&self, horizon: Duration, tolerance: f64) -> bool {
        let Some(Forecast { value, lower, upper, .. }) = self.forecast(horizon) else {
            return false;
        };
        let is_tested = self.models.samples() >= TESTED_HORIZONS * slots(horizon, self.step_ms);
        let highest = self.models.quantile(0.99).max(-self.models.quantile(0.01));
        let allowed = if is_tested { value.abs().max(2.0 * highest) } else { value.abs() };
        upper - lower <= allowed.max(tolerance)
    }

    /// Up to 1,024 evenly spaced forecasts, the last at `horizon`. Empty while learning.
    #[must_use]
    pub fn path(&self, horizon: Duration, points: usize) -> Vec<Forecast> {
        let points = points.min(PATH_POINTS_MAX) as u128;
        let total = u128::from(millis(horizon));
        let at = |point: u128| Duration::from_millis((total * point / points) as u64);
        (1..=points).filter_map(|point| self.forecast(at(point))).collect()
    }

    /// The maximum within `horizon` after the latest sample, or `None` while learning.
    ///
    /// The peak's `expected` is the highest forecast within the horizon. Its `upper` also covers
    /// the intervals of those forecasts, the recent errors, and bursts that have recurred.
    #[must_use]
    pub fn peak(&self, horizon: Duration) -> Option<Peak> {
        let last = self.forecast(horizon)?;
        let ahead = slots(horizon, self.step_ms);
        // An even grid alone could step over the narrow peak of a short period.
        let period = self.models.period().map_or(1, |period| period.ceil() as u64);
        let grid = |end: u64| (1..end).step_by(end.div_ceil(PEAK_POINTS_MAX) as usize);
        let forecasts = grid(ahead.min(period + 1))
            .chain(grid(ahead))
            .filter_map(|n| self.forecast(Duration::from_millis(n.saturating_mul(self.step_ms))));
        let mut highest = last;
        let mut upper = last.upper;
        for forecast in forecasts {
            upper = upper.max(forecast.upper);
            if (forecast.value, highest.time) > (highest.value, forecast.time) {
                highest = forecast;
            }
        }
        // The maximum of many samples lies further out in the tail than any one of them.
        let noise = self.horizons[0].conformal().quantile(PEAK_QUANTILE.powf(1.0 / ahead as f64));
        Some(Peak {
            time: highest.time,
            expected: highest.value,
            upper: upper.max(highest.value + noise).max(self.recurring_maximum(ahead)),
            confidence: self.confidence(ahead, highest.value, (last.upper - last.lower) / 2.0),
        })
    }

    /// Returns the sample count, period, trend and model weights learned so far.
    #[must_use]
    pub fn status(&self) -> ForecasterStatus {
        let one_step = &self.horizons[0];
        let predictions = self.predict(1);
        let weights = one_step.weights(&predictions);
        let mut models: Vec<ModelStatus> = (0..NAMES.len())
            .filter(|model| !predictions[*model].is_nan())
            .filter_map(|model| {
                let error = one_step.error(model)?;
                Some(ModelStatus { name: NAMES[model], weight: weights[model], error })
            })
            .collect();
        let total: f64 = models.iter().map(|model| model.weight).sum();
        models.iter_mut().for_each(|model| model.weight /= total.max(f64::MIN_POSITIVE));
        let duration =
            |slots: f64| Duration::from_millis((slots * self.step_ms as f64).round() as u64);
        ForecasterStatus {
            samples: self.models.samples(),
            period: self.models.period().map(duration),
            trend_per_second: self.models.trend_per_slot() * 1000.0 / self.step_ms as f64,
            is_bursting: self.is_bursting,
            coverage: one_step.conformal().coverage(),
            models,
        }
    }

    fn learn(&mut self, slot: u64, elapsed: u64, value: f64) {
        let usual = self.horizons[0].conformal();
        let spread = usual.is_ready().then(|| usual.quantile(0.9) - usual.quantile(0.1));
        let error = self.horizons[0].score(slot, value);
        let is_surprise = error.zip(spread).is_some_and(|(e, spread)| e > BURST_SPREADS * spread);
        // A burst ends when the series falls back, or when the new level has become usual.
        self.is_bursting = (self.is_bursting || is_surprise) && {
            let low = self.models.quantile(0.1);
            let high = self.models.quantile(0.8);
            value > high + (high - low) / 2.0
        };
        for horizon in &mut self.horizons[1..] {
            horizon.score(slot, value);
        }
        for models in self.models.learn(elapsed, value) {
            self.horizons.iter_mut().for_each(|horizon| horizon.forget(models.clone()));
        }
        for index in 0..self.horizons.len() {
            // Outcomes arrive late at long horizons; until then, a shorter one is the best guide.
            let middle = self.horizons[index].middle();
            let guides = |other: &&Horizon| other.is_general() && other.middle() < middle;
            if let Some(losses) = self.horizons.iter().rfind(guides).map(Horizon::losses) {
                self.horizons[index].set_priors(losses);
            }
            if let Some(ahead) = self.horizons[index].due(slot) {
                let predictions = self.predict(ahead);
                self.horizons[index].track(slot, ahead, &predictions);
            }
        }
    }

    fn predict(&self, ahead: u64) -> Predictions {
        self.models.predict(ahead).map(|prediction| self.bounded(prediction))
    }

    /// Keeps the forecasts of a non-negative series non-negative. Keeps NaN.
    fn bounded(&self, value: f64) -> f64 {
        if value < 0.0 && !self.has_negative { 0.0 } else { value }
    }

    /// The tracked horizon whose weights suit `ahead`, and the interval's margins.
    fn calibration(&self, ahead: u64) -> Option<(&Horizon, (f64, f64))> {
        let ready = self.horizons.iter().filter(|horizon| horizon.conformal().is_ready());
        if let Some(exact) = ready.clone().find(|horizon| horizon.is_exactly(ahead)) {
            return Some((exact, exact.conformal().margins()));
        }
        let ahead = ahead as f64;
        let mut general = ready.filter(|horizon| horizon.is_general());
        let shorter = general.clone().rfind(|horizon| horizon.middle() <= ahead)?;
        let (below, above) = shorter.conformal().margins();
        let Some(longer) = general.find(|horizon| horizon.middle() > ahead) else {
            // Nothing has been checked this far ahead: assume that errors grow as in a random walk,
            // and in either direction.
            let growth = below.max(above) * ((ahead / shorter.middle()).sqrt() - 1.0);
            return Some((shorter, (below + growth, above + growth)));
        };
        let share = (ahead / shorter.middle()).ln() / (longer.middle() / shorter.middle()).ln();
        let (far_below, far_above) = longer.conformal().margins();
        let margins = (below + share * (far_below - below), above + share * (far_above - above));
        Some((if share < 0.5 { shorter } else { longer }, margins))
    }

    /// The product of three factors: the amount of data, its length against the horizon, and the
    /// interval's half-width `margin` against the size of the series.
    fn confidence(&self, ahead: u64, value: f64, margin: f64) -> f64 {
        let samples = self.models.samples().min(self.models.window().len() as u64) as f64;
        let size = value.abs().max(self.models.quantile(0.75)).max(-self.models.quantile(0.25));
        let precision = if margin > 0.0 { size / (size + margin) } else { 1.0 };
        samples / (samples + 4.0) / (1.0 + (ahead as f64 / samples).powi(2)) * precision
    }

    /// The upper quartile of the maxima of past stretches of `ahead` slots. It covers bursts that
    /// recur at irregular times, which no model predicts.
    fn recurring_maximum(&self, ahead: u64) -> f64 {
        let window = self.models.window();
        let length = ahead.min(window.len() as u64 / 4).max(1) as usize;
        let mut maxima = SortedWindow::new(PEAK_STRETCHES_MAX);
        (0..window.len())
            .step_by(length)
            .take(PEAK_STRETCHES_MAX)
            .filter_map(|age| (age..age + length).filter_map(|n| window.get(n)).reduce(f64::max))
            .for_each(|maximum| maxima.push(maximum));
        // Never above the second highest: a burst that happened once does not recur.
        maxima.quantile((1.0 - 2.0 / (maxima.len() + 1) as f64).min(0.75))
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// `horizon` as the nearest whole number of slots, at least one.
fn slots(horizon: Duration, step_ms: u64) -> u64 {
    (millis(horizon).saturating_add(step_ms / 2) / step_ms).clamp(1, AHEAD_MAX)
}
