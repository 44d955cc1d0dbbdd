//! The series of one subject, which are kept or evicted together. The types are part of the history
//! file's format.

use serde::{Deserialize, Serialize};

use super::ring::{NODE_STEPS_MAX, Rings, STEPS_MAX};
use crate::insight::series::{Metric, Subject};

/// The time in which the usefulness of an idle subject halves, in seconds.
const HALF_LIFE_SECONDS: f32 = 3_600.0;
/// The number of bytes, or of backlog messages, that count as much as one message per second.
const UNITS_PER_MESSAGE: f64 = 1_024.0;
/// The approximate memory of a subject's map entry and name, in bytes.
const ENTRY_BYTES: usize = 256;

/// The series of one subject.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Entry {
    /// The first second from which no sample of the subject was evicted.
    pub(super) complete_since: u32,
    pub(super) usefulness: Usefulness,
    pub(super) series: Vec<(Metric, Rings)>,
}

/// A subject's peak traffic in messages per second, which decays with time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Usefulness {
    pub(super) peak: f32,
    pub(super) second: u32,
}

impl Usefulness {
    /// The usefulness of one sample of a subject.
    pub(super) fn of(subject: &Subject, values: &[(Metric, f64)], second: u32) -> Self {
        let weight = |&(metric, value): &(Metric, f64)| {
            let counts_messages =
                matches!(metric, Metric::MessageRate | Metric::DeliveryRate | Metric::AckRate);
            if counts_messages { value } else { value / UNITS_PER_MESSAGE }
        };
        let peak = values.iter().filter(|(_, value)| is_stored(*value)).map(weight);
        let peak = peak.fold(0.0, f64::max) as f32;
        // A topic outlasts its partitions.
        let share = if matches!(subject, Subject::Partition(_)) { 0.25 } else { 1.0 };
        Self { peak: peak * share, second }
    }

    /// The decayed value at `second`.
    pub(super) fn at(self, second: u32) -> f32 {
        self.peak * (-(second.saturating_sub(self.second) as f32) / HALF_LIFE_SECONDS).exp2()
    }
}

impl Entry {
    /// Adds a sample of each metric, taken at the second of `usefulness`.
    pub(super) fn add(&mut self, subject: &Subject, values: &[(Metric, f64)], sample: Usefulness) {
        if sample.peak >= self.usefulness.at(sample.second) {
            self.usefulness = sample;
        }
        for &(metric, value) in values.iter().filter(|(_, value)| is_stored(*value)) {
            let at = self.series.iter().position(|(one, _)| *one == metric).unwrap_or_else(|| {
                self.series.reserve_exact(1);
                self.series.push((metric, Rings::default()));
                self.series.len() - 1
            });
            self.series[at].1.add(sample.second, value as f32, steps_max(subject));
        }
    }

    /// Adds the samples that only another version of this entry has.
    pub(super) fn merge(&mut self, other: &Self) {
        if other.usefulness.second > self.usefulness.second {
            self.usefulness = other.usefulness;
        }
        for (metric, rings) in &other.series {
            match self.series.iter_mut().find(|(one, _)| one == metric) {
                Some((_, own)) => own.merge(rings),
                None => self.series.push((*metric, rings.clone())),
            }
        }
    }

    /// The approximate memory of the entry, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let rings: usize = self.series.iter().map(|(_, rings)| rings.bytes()).sum();
        ENTRY_BYTES + self.series.capacity() * size_of::<(Metric, Rings)>() + rings
    }
}

/// Whether a value takes space. All others read as zero.
pub(super) fn is_stored(value: f64) -> bool {
    let value = value as f32;
    value > 0.0 && value.is_finite()
}

/// The number of steps that are kept of a subject at each resolution.
pub(super) fn steps_max(subject: &Subject) -> [u32; 3] {
    if *subject == Subject::Node { NODE_STEPS_MAX } else { STEPS_MAX }
}

/// Whether a subject describes messages. Such subjects are evicted before those of the host.
pub(super) fn is_traffic(subject: &Subject) -> bool {
    matches!(subject, Subject::Topic(_) | Subject::Partition(_) | Subject::Subscription(_))
}
