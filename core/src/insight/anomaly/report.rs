//! A detected anomaly and its explanation.

use crate::time::WallTime;

/// An unusual sample, or the sample that completes an unusual stretch of a series.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Anomaly {
    /// The time of the sample that raised the alarm.
    pub time: WallTime,
    /// The unusual quantity: the sample for a spike or a drop, the recent mean for a level shift or
    /// a seasonal anomaly, and the recent mean change between samples for a change of volatility.
    pub value: f64,
    /// The usual value of the same quantity.
    pub expected: f64,
    /// The severity, from 0.5 at the alarm threshold towards 1.
    pub score: f64,
    /// The way in which the series is unusual.
    pub kind: AnomalyKind,
}

/// The way in which a series is unusual.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AnomalyKind {
    /// A sample is unusually high.
    Spike,
    /// A sample is unusually low.
    Drop,
    /// The recent mean is unusual.
    LevelShift,
    /// The series varies more or less than usual.
    Volatility,
    /// The recent mean is unusual for the time of day.
    Seasonal,
}

impl AnomalyKind {
    /// Returns the name used in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Spike => "spike",
            Self::Drop => "drop",
            Self::LevelShift => "level_shift",
            Self::Volatility => "volatility",
            Self::Seasonal => "seasonal",
        }
    }
}

impl Anomaly {
    /// Describes the anomaly in one sentence that starts with `subject`.
    ///
    /// `format` writes a value with its unit.
    pub fn explain(&self, subject: &str, format: &dyn Fn(f64) -> String) -> String {
        let value = format(self.value);
        let expected = format(self.expected);
        let ratio = self.value / self.expected;
        let comparison = if self.expected > 0.0 && (2.0..1000.0).contains(&ratio) {
            format!("{ratio:.1} times")
        } else if self.value > self.expected {
            "above".to_owned()
        } else {
            "below".to_owned()
        };
        let usual = format!("{comparison} the usual {expected}");
        match self.kind {
            AnomalyKind::Spike => format!("{subject} rose to {value}, {usual}."),
            AnomalyKind::Drop => format!("{subject} fell to {value}, {usual}."),
            AnomalyKind::LevelShift => format!("{subject} moved to a mean of {value}, {usual}."),
            AnomalyKind::Volatility => {
                format!("{subject} changed by a mean of {value} between samples, {usual}.")
            }
            AnomalyKind::Seasonal => {
                format!("{subject} averaged {value}, {usual} for this time of day.")
            }
        }
    }
}
