//! Incremental anomaly detection for one series.
//!
//! The detector derives four signals from the series. A sample is anomalous if a signal leaves the
//! range that it has kept so far (`envelope`) by more than a margin (`signal`), or if the series
//! stays near zero for unusually long (`outage`). If several signals leave their ranges, the first
//! in this table names the anomaly and supplies the numbers of its explanation.
//!
//! | Signal | Kind |
//! |---|---|
//! | The value | `spike`, `drop` |
//! | The mean of 16 values | `level_shift` |
//! | The mean of 8 residuals against the daily profile (`profile`) | `seasonal` |
//! | The mean of 32 absolute changes between samples | `volatility` |
//!
//! The margin is 5 % of the range when samples are five minutes or more apart. A shorter step gives
//! noise more chances per day to leave the range, so the margin grows with the cube root of the
//! sampling rate, to 33 % at one sample per second.
//!
//! Anomalous samples that are close together form an incident, which ends after 32 ordinary
//! samples. Only its first sample raises an alarm, unless a later value is far more extreme or an
//! outage is found.
//!
//! The detector's accuracy and limits are in `docs/internals/design/anomalies.md`.

mod envelope;
mod outage;
mod profile;
mod report;
mod signal;
#[cfg(test)]
mod tests;

pub use report::{Anomaly, AnomalyKind};

use self::outage::OutageDetector;
use self::profile::DailyProfile;
use self::signal::{Novelty, Signal};
use crate::time::WallTime;

/// The number of samples in the mean that reveals a level shift.
const LEVEL_WINDOW: usize = 16;
/// The number of changes between samples in the mean that measures volatility.
const VOLATILITY_WINDOW: usize = 32;
/// The number of samples in the mean residual against the daily profile.
const SEASONAL_WINDOW: usize = 8;

/// The share of its range by which a signal must leave that range, at `MARGIN_STEP_MILLIS`.
const MARGIN: f64 = 0.05;
/// The step below which the margin grows, because more samples per day give noise more chances.
const MARGIN_STEP_MILLIS: f64 = 300_000.0;
/// The weight of the latest gap between samples in the estimate of the step.
const STEP_WEIGHT: f64 = 1.0 / 16.0;

/// The number of ordinary samples that end an incident. An incident raises one alarm.
const REFRACTORY_SAMPLES: u32 = 32;
/// The share of its range by which the value must leave it to raise another alarm in an incident.
const ESCALATION_MARGIN: f64 = 1.0;
/// The number of samples after an alarm in which not even an escalation raises another.
const ESCALATION_DELAY_SAMPLES: u32 = 8;

/// The largest magnitude of a usable sample. Sums of such samples cannot overflow.
const MAGNITUDE_MAX: f64 = 1e300;

/// Flags the unusual samples of one series, in bounded memory and time per sample.
#[derive(Clone, Debug)]
pub struct AnomalyDetector {
    min_deviation: f64,
    previous: Option<(WallTime, f64)>,
    /// The usual gap between samples, at most `MARGIN_STEP_MILLIS`.
    step_millis: Option<f64>,
    profile: DailyProfile,
    value: Signal,
    level: Signal,
    volatility: Signal,
    residual: Signal,
    outage: OutageDetector,
    samples_since_novelty: u32,
    samples_since_alarm: u32,
}

impl AnomalyDetector {
    /// Creates a detector that never flags an absolute deviation below `min_deviation`.
    pub fn new(min_deviation: f64) -> Self {
        Self {
            min_deviation: min_deviation.max(0.0),
            previous: None,
            step_millis: None,
            profile: DailyProfile::default(),
            value: Signal::new(1),
            level: Signal::new(LEVEL_WINDOW),
            volatility: Signal::new(VOLATILITY_WINDOW),
            residual: Signal::new(SEASONAL_WINDOW),
            outage: OutageDetector::default(),
            samples_since_novelty: u32::MAX,
            samples_since_alarm: u32::MAX,
        }
    }

    /// Judges a sample against the earlier ones, then learns from it.
    ///
    /// Samples count in the order of the calls, whatever their times. Values that are not finite
    /// are ignored.
    pub fn observe(&mut self, time: WallTime, value: f64) -> Option<Anomaly> {
        if !value.is_finite() || value.abs() > MAGNITUDE_MAX {
            return None;
        }
        self.samples_since_novelty = self.samples_since_novelty.saturating_add(1);
        self.samples_since_alarm = self.samples_since_alarm.saturating_add(1);
        let outage = self.outage.observe(value).filter(|it| self.is_large(it));
        let (kind, novelty) = self
            .update_signals(time, value)
            .filter(|(kind, novelty)| self.on_novelty(*kind, novelty))
            .or(outage.map(|novelty| (AnomalyKind::Drop, novelty)))?;
        // A change of volatility does not tell the reader that the series has stopped.
        if kind != AnomalyKind::Volatility {
            self.outage.on_alarm();
        }
        self.samples_since_novelty = 0;
        self.samples_since_alarm = 0;
        let Novelty { value, expected, score, .. } = novelty;
        Some(Anomaly { time, value, expected, score, kind })
    }

    /// Starts or extends an incident. Returns whether the novelty raises an alarm.
    fn on_novelty(&mut self, kind: AnomalyKind, novelty: &Novelty) -> bool {
        let starts_incident = self.samples_since_novelty > REFRACTORY_SAMPLES;
        let escalates = matches!(kind, AnomalyKind::Spike | AnomalyKind::Drop)
            && novelty.excess > ESCALATION_MARGIN
            && self.samples_since_alarm > ESCALATION_DELAY_SAMPLES;
        self.samples_since_novelty = 0;
        starts_incident || escalates
    }

    fn is_large(&self, novelty: &Novelty) -> bool {
        (novelty.value - novelty.expected).abs() >= self.min_deviation
    }

    /// Feeds a sample to every signal. Returns the novelty that is simplest to explain, if any.
    fn update_signals(&mut self, time: WallTime, value: f64) -> Option<(AnomalyKind, Novelty)> {
        let previous = self.previous.replace((time, value));
        if let Some((before, _)) = previous.filter(|(before, _)| *before < time) {
            let gap = ((time.0 - before.0) as f64).min(MARGIN_STEP_MILLIS);
            let step = self.step_millis.get_or_insert(gap);
            *step += STEP_WEIGHT * (gap - *step);
        }
        let speed = self.step_millis.map_or(1.0, |step| MARGIN_STEP_MILLIS / step);
        let margin = MARGIN * speed.cbrt();

        let point = self.value.observe(value, value, margin).map(|novelty| {
            let is_high = novelty.value > novelty.expected;
            (if is_high { AnomalyKind::Spike } else { AnomalyKind::Drop }, novelty)
        });
        let level = self.level.observe(value, value, margin);
        let volatility = previous
            .and_then(|(_, before)| self.volatility.observe((value - before).abs(), value, margin));
        let seasonal = self.profile.observe(time, value).and_then(|usual| {
            let residual = self.residual.observe(value - usual, value, margin)?;
            let mean = self.level.mean_of_latest(SEASONAL_WINDOW);
            Some(Novelty { value: mean, expected: mean - residual.value, ..residual })
        });

        let candidates = [
            point,
            level.map(|novelty| (AnomalyKind::LevelShift, novelty)),
            seasonal.map(|novelty| (AnomalyKind::Seasonal, novelty)),
            volatility.map(|novelty| (AnomalyKind::Volatility, novelty)),
        ];
        let mut novelties = candidates.into_iter().flatten();
        novelties.find(|(_, it)| self.is_large(it))
    }
}
