//! The errors of every model at one horizon, and the blend that follows from them.
//!
//! A tracked forecast waits in a queue until the sample of its slot arrives, and every model is
//! then scored against that sample. Each model is weighted by its recent absolute error at this
//! horizon. The prediction with the least absolute error is the median, so the blend ignores bursts
//! that come at irregular times.

use std::collections::VecDeque;
use std::ops::Range;

use super::conformal::Conformal;
use super::models::{LONG_MEDIAN, MODELS, NAIVE, Predictions};

/// Errors are averaged over about this many forecasts.
const MEMORY: f64 = 512.0;
/// The loss assumed for a new model weighs as much as this many forecasts.
const PRIOR_FORECASTS: f64 = 2.0;
/// A model's weight is (least error / its error) to this power.
const SHARPNESS: i32 = 8;
/// One outcome counts for at most this many usual ones, so that a burst cannot set the weights.
const OUTLIER_RATIO: f64 = 6.0;

/// A forecast whose slot has not arrived. Offsets from `value` keep `f32` precise enough.
#[derive(Clone, Debug)]
struct Pending {
    slot: u64,
    value: f64,
    margins: Option<(f32, f32)>,
    offsets: [f32; MODELS],
}

/// Fading sums over the forecasts that one model took part in.
#[derive(Clone, Copy, Debug, Default)]
struct Score {
    count: f64,
    error: f64,
    /// The error of the reference on the same forecasts, which makes models of any age comparable.
    reference: f64,
}

/// Tracks forecasts at one horizon, or at horizons spread over a band.
#[derive(Clone, Debug)]
pub(super) struct Horizon {
    slots: Range<u64>,
    /// Slots between tracked forecasts, so that the queue stays within its limit.
    stride: u64,
    next_slot: u64,
    issued: u64,
    pending: VecDeque<Pending>,
    scores: [Score; MODELS],
    priors: [f64; MODELS],
    conformal: Conformal,
}

impl Horizon {
    pub(super) fn new(slots: Range<u64>, pending_max: u64, errors_max: usize) -> Self {
        let longest = slots.end - 1;
        // An odd stride does not lock on to one phase of the common, even periods.
        let stride = longest.div_ceil(pending_max) | 1;
        let delay = longest.div_ceil(stride);
        Self {
            slots,
            stride,
            next_slot: 0,
            issued: 0,
            pending: VecDeque::with_capacity(delay as usize),
            scores: [Score::default(); MODELS],
            priors: [1.0; MODELS],
            conformal: Conformal::new(errors_max, delay as f64),
        }
    }

    pub(super) fn is_exactly(&self, ahead: u64) -> bool {
        self.slots == (ahead..ahead + 1)
    }

    /// Whether this is a band, or one step. Other single horizons may be a multiple of a period,
    /// and so say little about their neighbours.
    pub(super) fn is_general(&self) -> bool {
        self.is_exactly(1) || !self.is_exactly(self.slots.start)
    }

    /// The mean horizon of the tracked forecasts, in slots.
    pub(super) fn middle(&self) -> f64 {
        (self.slots.start + self.slots.end - 1) as f64 / 2.0
    }

    pub(super) fn conformal(&self) -> &Conformal {
        &self.conformal
    }

    /// Returns the distance ahead to forecast at `slot`, if a forecast is due.
    pub(super) fn due(&self, slot: u64) -> Option<u64> {
        // Multiples of the golden ratio spread evenly over the band.
        let position = (self.issued as f64 * 0.618_033_988_749_895).fract();
        let offset = (position * (self.slots.end - self.slots.start) as f64) as u64;
        (slot >= self.next_slot).then_some(self.slots.start + offset)
    }

    /// Remembers the forecasts made at `slot`, to score them `ahead` slots later.
    pub(super) fn track(&mut self, slot: u64, ahead: u64, predictions: &Predictions) {
        let (value, _) = self.blend(predictions);
        let (below, above) = self.conformal.margins();
        let pending = Pending {
            slot: slot.saturating_add(ahead),
            value,
            margins: self.conformal.is_ready().then_some((below as f32, above as f32)),
            offsets: predictions.map(|prediction| (prediction - value) as f32),
        };
        let index = self.pending.partition_point(|other| other.slot <= pending.slot);
        self.pending.insert(index, pending);
        self.next_slot = slot.saturating_add(self.stride);
        self.issued += 1;
    }

    /// Scores the forecasts for `slot` and drops those for empty slots. Returns the blend's error.
    pub(super) fn score(&mut self, slot: u64, value: f64) -> Option<f64> {
        let mut result = None;
        while let Some(pending) = self.pending.pop_front_if(|pending| pending.slot <= slot) {
            if pending.slot < slot {
                continue;
            }
            let error = value - pending.value;
            let covers = |(below, above): (f32, f32)| (-below..=above).contains(&(error as f32));
            self.conformal.learn(error, pending.margins.map(covers));
            self.score_models(&pending, error);
            result = Some(error);
        }
        result
    }

    /// Discards what is known about `models`.
    pub(super) fn forget(&mut self, models: Range<usize>) {
        self.scores[models.clone()].fill(Score::default());
        for pending in &mut self.pending {
            pending.offsets[models.clone()].fill(f32::NAN);
        }
    }

    /// The blended prediction, and the model with the largest weight.
    pub(super) fn blend(&self, predictions: &Predictions) -> (f64, usize) {
        let weights = self.weights(predictions);
        let best = (0..MODELS).fold(NAIVE, |a, b| if weights[b] > weights[a] { b } else { a });
        // Summing offsets gives exactly the models' value when they all agree.
        let offsets = (0..MODELS)
            .filter(|model| weights[*model] > 0.0)
            .map(|model| weights[model] * (predictions[model] - predictions[best]));
        (predictions[best] + offsets.sum::<f64>(), best)
    }

    /// Weights that sum to 1; 0 for models without a prediction.
    pub(super) fn weights(&self, predictions: &Predictions) -> [f64; MODELS] {
        let mut losses = self.losses();
        for (loss, prediction) in losses.iter_mut().zip(predictions) {
            if prediction.is_nan() {
                *loss = f64::INFINITY;
            }
        }
        let least = losses.iter().copied().fold(f64::INFINITY, f64::min);
        let weights = losses.map(|loss| (least / loss).powi(SHARPNESS));
        let total: f64 = weights.iter().sum();
        weights.map(|weight| weight / total)
    }

    /// Each model's recent error as a multiple of the reference's.
    pub(super) fn losses(&self) -> [f64; MODELS] {
        let prior = (PRIOR_FORECASTS * self.usual_error()).max(1e-100);
        std::array::from_fn(|model| {
            let score = self.scores[model];
            let loss = (score.error + prior * self.priors[model]) / (score.reference + prior);
            loss.clamp(1e-12, 1e12)
        })
    }

    /// Sets the losses to assume while a model has few outcomes at this horizon.
    pub(super) fn set_priors(&mut self, losses: [f64; MODELS]) {
        self.priors = losses;
    }

    /// The recent mean absolute error of `model`, once it has been scored.
    pub(super) fn error(&self, model: usize) -> Option<f64> {
        let score = self.scores[model];
        (score.count > 0.0).then(|| score.error / score.count)
    }

    /// The recent mean error of the reference, which is the mean of two plain models' errors.
    fn usual_error(&self) -> f64 {
        self.scores[NAIVE].reference / self.scores[NAIVE].count.max(1.0)
    }

    fn score_models(&mut self, pending: &Pending, error: f64) {
        let errors = pending.offsets.map(|offset| (error - f64::from(offset)).abs());
        let reference = f64::midpoint(errors[NAIVE], errors[LONG_MEDIAN]);
        let limit = OUTLIER_RATIO * self.usual_error();
        let weight = if limit > 0.0 && reference > limit { limit / reference } else { 1.0 };
        let retention = 1.0 - 1.0 / MEMORY;
        for (score, error) in self.scores.iter_mut().zip(errors) {
            if !error.is_nan() {
                score.count = score.count * retention + 1.0;
                score.error = score.error * retention + weight * error;
                score.reference = score.reference * retention + weight * reference;
            }
        }
    }
}
