//! Forecasts of one series, with prediction intervals. See docs/internals/design/forecasting.md.
//!
//! A [`Forecaster`] puts samples on a grid of slots (`window`), runs a family of small models over
//! them (`models`, `period`), blends the models by their recent error at each horizon (`horizon`),
//! and takes intervals from the blend's own past errors (`conformal`).

mod conformal;
mod forecaster;
mod horizon;
mod models;
mod peak_tracker;
mod period;
mod window;

use std::time::Duration;

pub use self::forecaster::Forecaster;
pub use self::peak_tracker::PeakTracker;
use crate::time::WallTime;

/// Samples of a larger magnitude are ignored, so that no sum or `f32` offset overflows.
const MAGNITUDE_MAX: f64 = 1e30;

/// The predicted value of a series at one time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Forecast {
    /// The time of the latest sample plus the horizon.
    pub time: WallTime,
    /// The prediction. It aims at the median, so it ignores irregular bursts.
    pub value: f64,
    /// The lower end of the 90 % interval; at most `value`.
    pub lower: f64,
    /// The upper end of the 90 % interval; at least `value`.
    pub upper: f64,
    /// From 0 to 1. Falls as the interval widens and as the horizon outgrows the data.
    pub confidence: f64,
    /// The model with the largest weight in the blend.
    pub model: &'static str,
}

/// The predicted maximum of a series within a horizon.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Peak {
    /// When the forecast is highest.
    pub time: WallTime,
    /// The highest forecast.
    pub expected: f64,
    /// An upper quantile of the maximum, which allows for noise and for recurring bursts.
    pub upper: f64,
    /// As [`Forecast::confidence`], at the end of the horizon.
    pub confidence: f64,
}

/// The period, trend and model weights that a [`Forecaster`] has learned.
#[derive(Clone, Debug, PartialEq)]
pub struct ForecasterStatus {
    /// The number of slots that have had a sample.
    pub samples: u64,
    /// The strongest period detected in the data.
    pub period: Option<Duration>,
    /// The slope of the series over the last few hundred samples.
    pub trend_per_second: f64,
    /// Whether the latest sample is far above both its forecast and the usual level.
    pub is_bursting: bool,
    /// The share of recent samples that fell within their one-step interval.
    pub coverage: Option<f64>,
    /// The models that have enough data, as blended for one step ahead.
    pub models: Vec<ModelStatus>,
}

/// One model's part in the blend.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ModelStatus {
    /// The model's name, such as `daily_profile`.
    pub name: &'static str,
    /// From 0 to 1. The weights sum to 1.
    pub weight: f64,
    /// The recent mean absolute error, in the unit of the series.
    pub error: f64,
}

/// Whether `value` can be learned from. False for NaN.
fn is_usable(value: f64) -> bool {
    value.abs() <= MAGNITUDE_MAX
}

#[cfg(test)]
mod tests;
