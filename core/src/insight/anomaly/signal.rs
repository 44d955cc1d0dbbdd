//! A moving mean that is judged against its own past.
//!
//! The *excess* of a mean is its distance from the range of the earlier means, as a share of that
//! range. The mean is a novelty if its excess is greater than the margin, which is wider while the
//! history is short. Its score is `excess / (excess + margin)`, and thus 0.5 at the threshold.

use std::collections::VecDeque;

use super::envelope::Envelope;

/// The number of means that a signal learns before it judges any, in addition to two windows.
const WARM_UP_SAMPLES: usize = 24;
/// The narrowest range, relative to the magnitude of the series. It hides rounding errors.
const RANGE_MIN: f64 = 1e-9;

/// The mean of the latest `window` inputs, with the range of the earlier means.
#[derive(Clone, Debug)]
pub(super) struct Signal {
    window: usize,
    /// The latest inputs, at most `window`.
    inputs: VecDeque<f64>,
    /// The means that share inputs with the next one, fewer than `window`. They are learned later,
    /// because a slow departure would otherwise widen the range as fast as it leaves it.
    pending: VecDeque<f64>,
    envelope: Envelope,
}

/// A mean that lies outside its range by more than the margin.
#[derive(Clone, Copy, Debug)]
pub(super) struct Novelty {
    pub(super) value: f64,
    pub(super) expected: f64,
    /// The distance from the range, as a share of the range.
    pub(super) excess: f64,
    /// 0.5 at the margin, and towards 1 beyond it.
    pub(super) score: f64,
}

impl Signal {
    pub(super) fn new(window: usize) -> Self {
        Self {
            window,
            inputs: VecDeque::with_capacity(window),
            pending: VecDeque::with_capacity(window),
            envelope: Envelope::default(),
        }
    }

    /// Adds an input and judges the new mean. `sample` is the sample that the input derives from.
    pub(super) fn observe(&mut self, input: f64, sample: f64, margin: f64) -> Option<Novelty> {
        if self.inputs.len() == self.window {
            self.inputs.pop_front();
        }
        self.inputs.push_back(input);
        if self.inputs.len() < self.window {
            return None;
        }
        let mean = self.mean_of_latest(self.window);
        let novelty = self.judge(mean, sample, margin);
        self.pending.push_back(mean);
        if self.pending.len() == self.window
            && let Some(oldest) = self.pending.pop_front()
        {
            self.envelope.learn(oldest);
        }
        novelty
    }

    /// Returns the mean of the latest `count` inputs, or of all if there are fewer.
    pub(super) fn mean_of_latest(&self, count: usize) -> f64 {
        let count = count.min(self.inputs.len());
        self.inputs.iter().rev().take(count).sum::<f64>() / count as f64
    }

    fn judge(&self, value: f64, sample: f64, margin: f64) -> Option<Novelty> {
        let warm_up = WARM_UP_SAMPLES + 2 * self.window;
        let learned = self.envelope.samples();
        if learned < warm_up as u64 {
            return None;
        }
        // A short history understates the range, so the margin starts wider and shrinks.
        let margin = margin.max((self.window as f64).sqrt() * warm_up as f64 / learned as f64);
        let (low, high) = self.envelope.bounds();
        let range = (high - low).max(RANGE_MIN * sample.abs()).max(f64::MIN_POSITIVE);
        let excess = (value - high).max(low - value) / range;
        (excess > margin).then(|| Novelty {
            value,
            expected: self.envelope.mean().max(low).min(high),
            excess,
            score: 1.0 / (1.0 + margin / excess),
        })
    }
}
