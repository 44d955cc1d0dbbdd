//! The thresholds that turn load into advice: their values, their origins, and their adaptation.

use std::collections::{BTreeMap, VecDeque};

use crate::time::WallTime;

/// The length of one round of dynamic adjustment, in milliseconds.
const ROUND_MILLIS: u64 = 60_000;
/// The largest unforeseen load that counts, as a share of the scale-up threshold.
const SURPRISE_MAX: f64 = 0.5;
/// Advice that clears within this many milliseconds was a false alarm.
const FALSE_ALARM_MILLIS: u64 = 5 * 60_000;
/// The number of false alarms within [`FALSE_ALARM_WINDOW_MILLIS`] that marks a threshold as bad.
const FALSE_ALARMS_MAX: usize = 3;
const FALSE_ALARM_WINDOW_MILLIS: u64 = 6 * 3_600_000;
/// The time for which the correction of a bad threshold lasts, in milliseconds.
const CORRECTION_MILLIS: u64 = 24 * 3_600_000;
/// The largest correction of a bad threshold, as a share of its configured value.
const CORRECTION_MAX: f64 = 0.5;
/// A correction never raises a CPU or memory threshold above this percentage.
const CORRECTED_PERCENT_MAX: f64 = 95.0;
/// The largest message rate threshold, in messages per second and node.
const RATE_MAX: f64 = 1e9;

/// A setting of the advisor. Switches have the values 0 and 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Threshold {
    /// The mean CPU use, in percent, above which more nodes are advised.
    CpuUp,
    /// The mean CPU use, in percent, below which fewer nodes are advised.
    CpuDown,
    /// The mean memory use, in percent, above which more nodes are advised.
    MemoryUp,
    /// The mean memory use, in percent, below which fewer nodes are advised.
    MemoryDown,
    /// The messages per second and node above which more nodes are advised.
    RateUp,
    /// The messages per second and node below which fewer nodes are advised.
    RateDown,
    /// The confidence that advice needs.
    MinConfidence,
    /// Whether unforeseen load lowers the scale-up thresholds.
    DynamicAdjustment,
    /// The share of the typical unforeseen load by which they are lowered.
    AdjustmentFactor,
    /// The weight of the latest minute in the typical unforeseen load.
    LearningRate,
    /// The margin, in percent, by which load must recede past its threshold to clear advice.
    HysteresisPercent,
    /// Whether thresholds that cause repeated false alarms are corrected.
    BadDetection,
    /// The size of one such correction, as a share of the largest.
    BadAdjustmentFactor,
}

impl Threshold {
    /// All thresholds, in the order of their declaration.
    pub const ALL: [Self; 13] = [
        Self::CpuUp,
        Self::CpuDown,
        Self::MemoryUp,
        Self::MemoryDown,
        Self::RateUp,
        Self::RateDown,
        Self::MinConfidence,
        Self::DynamicAdjustment,
        Self::AdjustmentFactor,
        Self::LearningRate,
        Self::HysteresisPercent,
        Self::BadDetection,
        Self::BadAdjustmentFactor,
    ];

    /// Returns the name in the API and in the configuration file.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.definition().0
    }

    /// Returns whether the value is true or false, not a number.
    #[must_use]
    pub const fn is_switch(self) -> bool {
        matches!(self, Self::DynamicAdjustment | Self::BadDetection)
    }

    /// Checks that a value is within the range of this threshold.
    ///
    /// # Errors
    ///
    /// [`ThresholdError::Range`] if it is not.
    pub fn check(self, value: f64) -> Result<f64, ThresholdError> {
        let (name, _, max) = self.definition();
        if !(0.0..=max).contains(&value) {
            return Err(ThresholdError::Range { name, value, max });
        }
        Ok(value)
    }

    /// Returns the name, the default and the maximum.
    const fn definition(self) -> (&'static str, f64, f64) {
        match self {
            Self::CpuUp => ("cpu_scale_up_threshold", 80.0, 100.0),
            Self::CpuDown => ("cpu_scale_down_threshold", 20.0, 100.0),
            Self::MemoryUp => ("mem_scale_up_threshold", 85.0, 100.0),
            Self::MemoryDown => ("mem_scale_down_threshold", 30.0, 100.0),
            Self::RateUp => ("msg_rate_scale_up_threshold", 5_000.0, RATE_MAX),
            Self::RateDown => ("msg_rate_scale_down_threshold", 500.0, RATE_MAX),
            Self::MinConfidence => ("min_confidence_threshold", 0.7, 1.0),
            Self::DynamicAdjustment => ("enable_dynamic_adjustment", 1.0, 1.0),
            Self::AdjustmentFactor => ("adjustment_factor", 0.5, 1.0),
            Self::LearningRate => ("learning_rate", 0.1, 1.0),
            Self::HysteresisPercent => ("hysteresis_percent", 10.0, 50.0),
            Self::BadDetection => ("bad_threshold_detection", 1.0, 1.0),
            Self::BadAdjustmentFactor => ("bad_threshold_adjustment_factor", 0.3, 1.0),
        }
    }
}

/// A resource that has scale-up and scale-down thresholds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    /// CPU use in percent.
    Cpu,
    /// Memory use in percent.
    Memory,
    /// Published messages per second.
    MessageRate,
}

impl Signal {
    /// All signals, in the order of their declaration.
    pub const ALL: [Self; 3] = [Self::Cpu, Self::Memory, Self::MessageRate];

    /// Returns the name of the resource in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::MessageRate => "message_rate",
        }
    }

    /// Returns the scale-up and the scale-down threshold.
    #[must_use]
    pub fn thresholds(self) -> (Threshold, Threshold) {
        match self {
            Self::Cpu => (Threshold::CpuUp, Threshold::CpuDown),
            Self::Memory => (Threshold::MemoryUp, Threshold::MemoryDown),
            Self::MessageRate => (Threshold::RateUp, Threshold::RateDown),
        }
    }
}

/// The origin of a value. Later variants override earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// The built-in default.
    Default,
    /// An environment variable.
    Variable,
    /// The configuration file.
    File,
    /// A command-line flag.
    Flag,
    /// The cluster's settings, written through the API.
    Api,
}

impl Origin {
    /// Returns the name in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Variable => "variable",
            Self::File => "file",
            Self::Flag => "flag",
            Self::Api => "api",
        }
    }
}

/// The reason why thresholds are invalid.
#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
pub enum ThresholdError {
    /// A value is out of range.
    #[error("{name} must be between 0 and {max}, got {value}")]
    Range {
        /// The threshold.
        name: &'static str,
        /// The rejected value.
        value: f64,
        /// The largest allowed value.
        max: f64,
    },
    /// A scale-down threshold (first) is not below its scale-up threshold (second).
    #[error("{0} ({1}) must be below {2} ({3}); change both together")]
    Contradiction(&'static str, f64, &'static str, f64),
}

/// A value and an origin for every threshold.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Thresholds(BTreeMap<Threshold, (f64, Origin)>);

// `set` rejects NaN, so equality is reflexive.
impl Eq for Thresholds {}

impl Thresholds {
    /// Returns the value of a threshold.
    #[must_use]
    pub fn get(&self, threshold: Threshold) -> f64 {
        self.0.get(&threshold).map_or(threshold.definition().1, |(value, _)| *value)
    }

    /// Returns whether a switch is on.
    #[must_use]
    pub fn is_on(&self, switch: Threshold) -> bool {
        self.get(switch) > 0.0
    }

    /// Returns the origin of a threshold's value.
    #[must_use]
    pub fn origin(&self, threshold: Threshold) -> Origin {
        self.0.get(&threshold).map_or(Origin::Default, |(_, origin)| *origin)
    }

    /// Sets a value, unless the present one has an origin that overrides `origin`.
    ///
    /// # Errors
    ///
    /// Fails without a change if the value is out of range.
    pub fn set(
        &mut self,
        key: Threshold,
        value: f64,
        origin: Origin,
    ) -> Result<(), ThresholdError> {
        key.check(value)?;
        if origin >= self.origin(key) {
            self.0.insert(key, (value, origin));
        }
        Ok(())
    }

    /// Checks that each scale-down threshold is below its scale-up threshold.
    ///
    /// # Errors
    ///
    /// Names the first pair that is not.
    pub fn validate(&self) -> Result<(), ThresholdError> {
        for (up, down) in Signal::ALL.map(Signal::thresholds) {
            let high = self.get(up);
            let low = self.get(down);
            if low >= high {
                return Err(ThresholdError::Contradiction(down.name(), low, up.name(), high));
            }
        }
        Ok(())
    }

    fn adapt(&mut self, threshold: Threshold, value: f64) {
        self.0.insert(threshold, (value, self.origin(threshold)));
    }
}

/// Adapts the scaling thresholds to the errors of forecasts and of earlier advice.
#[derive(Clone, Debug, Default)]
pub struct Adaptation {
    surprises: [Surprise; 3],
    corrections: BTreeMap<Threshold, Correction>,
}

/// The load that forecasts did not foresee, as a share of the scale-up threshold.
#[derive(Clone, Copy, Debug, Default)]
struct Surprise {
    /// The start of the current round, and the peak that was forecast then.
    round: Option<(WallTime, f64)>,
    highest: f64,
    typical: f64,
}

#[derive(Clone, Debug, Default)]
struct Correction {
    /// The configured value that caused the false alarms. A new value starts afresh.
    configured: f64,
    false_alarms: VecDeque<WallTime>,
    share: f64,
    corrected: WallTime,
}

impl Adaptation {
    /// Records the measured load of a node and its forecast peak.
    pub fn observe(
        &mut self,
        time: WallTime,
        signal: Signal,
        (measured, forecast): (f64, f64),
        configured: &Thresholds,
    ) {
        let surprise = &mut self.surprises[signal as usize];
        let (start, foreseen) = *surprise.round.get_or_insert((time, forecast));
        surprise.highest = surprise.highest.max(measured);
        if time.0.abs_diff(start.0) >= ROUND_MILLIS {
            let up = configured.get(signal.thresholds().0).max(f64::MIN_POSITIVE);
            let missed = ((surprise.highest - foreseen) / up).clamp(0.0, SURPRISE_MAX);
            let step = configured.get(Threshold::LearningRate) * (missed - surprise.typical);
            let typical = surprise.typical + step;
            *surprise = Surprise { round: Some((time, forecast)), highest: 0.0, typical };
        }
        for correction in self.corrections.values_mut() {
            if time.0.saturating_sub(correction.corrected.0) > CORRECTION_MILLIS {
                correction.share = 0.0;
            }
        }
    }

    /// Records that advice which `threshold` raised at `since` has cleared although no node was
    /// added or removed.
    pub(crate) fn on_cleared(
        &mut self,
        time: WallTime,
        threshold: Threshold,
        since: WallTime,
        configured: &Thresholds,
    ) {
        let is_false_alarm = time.0.saturating_sub(since.0) < FALSE_ALARM_MILLIS;
        if !is_false_alarm || !configured.is_on(Threshold::BadDetection) {
            return;
        }
        let value = configured.get(threshold);
        let correction = self.corrections.entry(threshold).or_default();
        if correction.configured != value {
            *correction = Correction { configured: value, ..Correction::default() };
        }
        let alarms = &mut correction.false_alarms;
        alarms.retain(|alarm| time.0.saturating_sub(alarm.0) < FALSE_ALARM_WINDOW_MILLIS);
        alarms.push_back(time);
        if alarms.len() >= FALSE_ALARMS_MAX {
            alarms.clear();
            let factor = configured.get(Threshold::BadAdjustmentFactor);
            correction.share += factor * (CORRECTION_MAX - correction.share);
            correction.corrected = time;
        }
    }

    /// Returns the thresholds after adaptation.
    #[must_use]
    pub fn effective(&self, configured: &Thresholds) -> Thresholds {
        let correction = |threshold| {
            let found = self.corrections.get(&threshold).filter(|correction| {
                configured.is_on(Threshold::BadDetection)
                    && correction.configured == configured.get(threshold)
            });
            found.map_or(0.0, |correction| correction.share)
        };
        let mut effective = configured.clone();
        for signal in Signal::ALL {
            let (up, down) = signal.thresholds();
            let mut high = configured.get(up) * (1.0 + correction(up));
            if signal != Signal::MessageRate {
                high = high.min(CORRECTED_PERCENT_MAX.max(configured.get(up)));
            }
            if configured.is_on(Threshold::DynamicAdjustment) {
                let typical = self.surprises[signal as usize].typical;
                high *= 1.0 - configured.get(Threshold::AdjustmentFactor) * typical;
            }
            effective.adapt(up, high);
            effective.adapt(down, (configured.get(down) * (1.0 - correction(down))).min(high));
        }
        effective
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(values: &[(Threshold, f64)]) -> Thresholds {
        let mut thresholds = Thresholds::default();
        for (key, value) in values {
            thresholds.set(*key, *value, Origin::Api).expect("in range");
        }
        thresholds
    }

    #[test]
    fn api_beats_file_beats_variable_in_any_order() {
        let mut thresholds = Thresholds::default();
        for (value, origin, wanted) in [
            (70.0, Origin::File, 70.0),
            (60.0, Origin::Variable, 70.0),
            (90.0, Origin::Api, 90.0),
            (50.0, Origin::Flag, 90.0),
        ] {
            thresholds.set(Threshold::CpuUp, value, origin).expect("in range");
            assert_eq!(thresholds.get(Threshold::CpuUp), wanted);
        }
    }

    #[test]
    fn invalid_values_are_rejected() {
        for value in [-1.0, 100.5, f64::NAN, f64::INFINITY] {
            assert!(Thresholds::default().set(Threshold::CpuUp, value, Origin::Api).is_err());
        }
        assert_eq!(Thresholds::default().validate(), Ok(()));
        let error = with(&[(Threshold::RateUp, 500.0)]).validate().expect_err("equal thresholds");
        assert!(error.to_string().starts_with("msg_rate_scale_down_threshold (500) must be below"));
    }

    #[test]
    fn unforeseen_load_lowers_the_scale_up_threshold() {
        let after_one_round = |values: &[(Threshold, f64)], measured| {
            let configured = with(values);
            let mut adaptation = Adaptation::default();
            for second in 0..=60 {
                let time = WallTime(second * 1_000);
                adaptation.observe(time, Signal::Cpu, (measured, 30.0), &configured);
            }
            (adaptation.effective(&configured).get(Threshold::CpuUp) * 100.0).round() / 100.0
        };
        assert_eq!(after_one_round(&[], 30.0), 80.0);
        assert_eq!(after_one_round(&[], 50.0), 79.0);
        assert_eq!(after_one_round(&[(Threshold::LearningRate, 1.0)], 50.0), 70.0);
        assert_eq!(after_one_round(&[(Threshold::AdjustmentFactor, 1.0)], 50.0), 78.0);
        assert_eq!(after_one_round(&[(Threshold::DynamicAdjustment, 0.0)], 50.0), 80.0);
    }

    #[test]
    fn repeated_false_alarms_correct_a_threshold() {
        let after = |values: &[(Threshold, f64)], threshold, alarms: u64, minutes: u64| {
            let configured = with(values);
            let mut adaptation = Adaptation::default();
            for since in (0..alarms).map(|alarm| alarm * 1_200_000) {
                let time = WallTime(since + minutes * 60_000);
                adaptation.on_cleared(time, threshold, WallTime(since), &configured);
            }
            adaptation.effective(&configured).get(threshold).round()
        };
        assert_eq!(after(&[], Threshold::RateUp, 2, 1), 5_000.0);
        assert_eq!(after(&[], Threshold::RateUp, 3, 10), 5_000.0);
        assert_eq!(after(&[], Threshold::RateUp, 3, 1), 5_750.0);
        assert_eq!(after(&[], Threshold::RateDown, 3, 1), 425.0);
        assert_eq!(after(&[], Threshold::CpuUp, 30, 1), 95.0);
        assert_eq!(
            after(&[(Threshold::BadAdjustmentFactor, 1.0)], Threshold::RateUp, 3, 1),
            7_500.0
        );
        assert_eq!(after(&[(Threshold::BadDetection, 0.0)], Threshold::RateUp, 3, 1), 5_000.0);
    }
}
