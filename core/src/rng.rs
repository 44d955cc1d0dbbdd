//! The seeded random number generator of the state machines.

use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

/// An RNG seeded when the machine is created.
#[derive(Debug)]
pub(crate) struct SeededRng(ChaCha8Rng);

impl SeededRng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(ChaCha8Rng::seed_from_u64(seed))
    }

    /// Returns a uniform sample from `0..end`. `end` must be at least 1.
    pub(crate) fn below(&mut self, end: usize) -> usize {
        ((u64::from(self.0.next_u32()) * end as u64) >> 32) as usize
    }

    /// Returns 32 random bits.
    pub(crate) fn number(&mut self) -> u64 {
        u64::from(self.0.next_u32())
    }

    /// Shuffles a slice in place.
    pub(crate) fn shuffle<T>(&mut self, list: &mut [T]) {
        for at in 1..list.len() {
            list.swap(at, self.below(at + 1));
        }
    }

    /// Samples a duration uniformly between half of `duration` and all of it.
    pub(crate) fn jitter(&mut self, duration: Duration) -> Duration {
        let half = duration / 2;
        let micros = u64::try_from(half.as_micros()).unwrap_or(u64::from(u32::MAX));
        half + Duration::from_micros((u64::from(self.0.next_u32()) * micros) >> 32)
    }
}
