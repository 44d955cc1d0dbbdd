//! Finds outages by their length. A range cannot: after one zero, it includes every later zero.
//!
//! A *pause* is a run of samples below a tenth of the usual level. It is reported as a `drop` once
//! it exceeds both 30 samples and twice the second longest earlier pause. Because the longest pause
//! is left out, one outage does not hide the next, while gaps that recur, such as those of a batch
//! load, become normal.

use std::collections::VecDeque;

use super::signal::Novelty;

/// A sample below this share of the usual level belongs to a pause.
const PAUSE_SHARE: f64 = 0.1;
/// The number of positive samples that the usual level averages over.
const LEVEL_SAMPLES: u64 = 256;
/// The number of samples outside pauses before any pause is judged.
const WARM_UP_SAMPLES: u64 = 60;
/// A pause of up to this many samples is never an outage.
const TOLERATED_SAMPLES_MIN: u64 = 30;
/// An outage lasts this many times as long as the longest pause that has recurred.
const TOLERATED_RATIO: u64 = 2;
/// The maximum number of pauses that are remembered.
const PAUSES_MAX: usize = 64;
/// A pause is forgotten after this many samples outside pauses.
const MEMORY_SAMPLES: u64 = 4_096;

/// Compares the current pause of a series with its earlier pauses.
#[derive(Clone, Debug, Default)]
pub(super) struct OutageDetector {
    /// The mean logarithm of the positive samples. A burst would dominate their plain mean.
    log_level: f64,
    positive_samples: u64,
    /// The number of samples outside pauses.
    active_samples: u64,
    /// Zero is an ordinary value for a series that crosses it.
    has_negative: bool,
    /// For each earlier pause, `active_samples` at that time and its length. Oldest first.
    pauses: VecDeque<(u64, u64)>,
    current: Option<Pause>,
}

#[derive(Clone, Copy, Debug)]
struct Pause {
    samples: u64,
    tolerated: u64,
    level_before: f64,
    is_reported: bool,
}

impl OutageDetector {
    /// Learns a sample. Returns a novelty if it belongs to an outage that has had no alarm.
    pub(super) fn observe(&mut self, value: f64) -> Option<Novelty> {
        self.has_negative |= value < 0.0;
        if value > 0.0 {
            self.positive_samples += 1;
            let count = self.positive_samples.min(LEVEL_SAMPLES) as f64;
            self.log_level += (value.ln() - self.log_level) / count;
        }
        if self.has_negative || self.positive_samples == 0 {
            return None;
        }
        let level = self.log_level.exp();
        if value >= PAUSE_SHARE * level {
            self.end_pause();
            self.active_samples += 1;
            return None;
        }
        let mut pause = self.current.unwrap_or_else(|| self.start_pause(level));
        pause.samples += 1;
        self.current = Some(pause);
        let excess = pause.samples as f64 / pause.tolerated as f64;
        let is_outage = excess > 1.0 && self.active_samples >= WARM_UP_SAMPLES;
        (is_outage && !pause.is_reported).then(|| {
            let expected = pause.level_before;
            Novelty { value, expected, excess, score: (1.0 - value / expected).max(0.5) }
        })
    }

    /// Notes an alarm, so that the current pause raises no other.
    pub(super) fn on_alarm(&mut self) {
        if let Some(pause) = &mut self.current {
            pause.is_reported = true;
        }
    }

    fn start_pause(&self, level_before: f64) -> Pause {
        let recent = self.pauses.iter().filter(|(at, _)| self.active_samples - at < MEMORY_SAMPLES);
        // The second longest, so that one outage does not hide the next.
        let (_, recurring) = recent.fold((0, 0), |(first, second): (u64, u64), &(_, length)| {
            (first.max(length), second.max(first.min(length)))
        });
        let tolerated = TOLERATED_SAMPLES_MIN.max(TOLERATED_RATIO * recurring);
        Pause { samples: 0, tolerated, level_before, is_reported: false }
    }

    fn end_pause(&mut self) {
        // Shorter pauses cannot raise the tolerance, and would displace those that do.
        let matters = |pause: &Pause| TOLERATED_RATIO * pause.samples > TOLERATED_SAMPLES_MIN;
        let Some(pause) = self.current.take().filter(matters) else { return };
        if self.pauses.len() == PAUSES_MAX {
            self.pauses.pop_front();
        }
        self.pauses.push_back((self.active_samples, pause.samples));
    }
}
