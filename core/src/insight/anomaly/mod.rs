//! Incremental anomaly detection for one series.

mod report;

use std::collections::VecDeque;

pub use report::{Anomaly, AnomalyKind};

use crate::time::WallTime;

const WARM_UP_SAMPLES: usize = 30;
const SAMPLES_MAX: usize = 1024;
const REFRACTORY_SAMPLES: u32 = 30;
const MARGIN: f64 = 0.2;

/// Flags samples that lie outside the range of the recent ones.
#[derive(Clone, Debug)]
pub struct AnomalyDetector {
    min_deviation: f64,
    recent: VecDeque<f64>,
    refractory: u32,
}

impl AnomalyDetector {
    /// Creates a detector that never flags an absolute deviation below `min_deviation`.
    pub fn new(min_deviation: f64) -> Self {
        Self { min_deviation, recent: VecDeque::new(), refractory: 0 }
    }

    /// Judges a sample against the earlier ones, then learns from it.
    pub fn observe(&mut self, time: WallTime, value: f64) -> Option<Anomaly> {
        if !value.is_finite() {
            return None;
        }
        let count = self.recent.len();
        let low = self.recent.iter().copied().fold(f64::INFINITY, f64::min);
        let high = self.recent.iter().copied().fold(f64::NEG_INFINITY, f64::max);
        let expected = self.recent.iter().sum::<f64>() / count as f64;
        if count == SAMPLES_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(value);
        self.refractory = self.refractory.saturating_sub(1);
        let (excess, margin) = ((value - high).max(low - value), MARGIN * (high - low));
        let is_novel = excess > margin && (value - expected).abs() >= self.min_deviation;
        if count < WARM_UP_SAMPLES || self.refractory > 0 || !is_novel {
            return None;
        }
        self.refractory = REFRACTORY_SAMPLES;
        let kind = if value > high { AnomalyKind::Spike } else { AnomalyKind::Drop };
        Some(Anomaly { time, value, expected, score: excess / (excess + margin), kind })
    }
}
