//! The simulator's random numbers. Each purpose has its own ChaCha stream, so that an added sample
//! in one does not shift the others.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

/// A seeded stream of random numbers.
#[derive(Clone, Debug)]
pub(crate) struct SimRng(ChaCha8Rng);

impl SimRng {
    /// Returns the stream of a seed with the given number.
    pub(crate) fn new(seed: u64, stream: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(stream);
        Self(rng)
    }

    /// Returns a new stream, for a task that draws beside this one.
    pub(crate) fn fork(&mut self) -> Self {
        Self::new(self.0.next_u64(), 0)
    }

    /// Samples uniformly from `low..=high`.
    pub(crate) fn range(&mut self, low: u64, high: u64) -> u64 {
        assert!(low <= high, "empty range: {low}..={high}");
        let span = u128::from(high - low) + 1;
        low + ((u128::from(self.0.next_u64()) * span) >> 64) as u64
    }

    /// Samples log-uniformly from `low..=high`.
    pub(crate) fn log_range(&mut self, low: u64, high: u64) -> u64 {
        let log_low = (low.max(1) as f64).ln();
        let log_high = (high as f64).ln();
        let fraction = self.range(0, 1 << 32) as f64 / (1u64 << 32) as f64;
        ((log_low + (log_high - log_low) * fraction).exp() as u64).clamp(low, high)
    }

    /// Returns true with a probability of `percent` percent.
    pub(crate) fn percent(&mut self, percent: u64) -> bool {
        self.range(0, 99) < percent
    }

    /// Like `percent`, but consumes no random number if the probability is 0.
    pub(crate) fn chance(&mut self, percent: u64) -> bool {
        percent > 0 && self.percent(percent)
    }

    /// Picks a random element.
    pub(crate) fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.range(0, items.len() as u64 - 1) as usize]
    }

    /// Returns the items in random order (Fisher-Yates).
    pub(crate) fn shuffled<T>(&mut self, items: impl Iterator<Item = T>) -> Vec<T> {
        let mut all: Vec<T> = items.collect();
        (1..all.len()).for_each(|last| all.swap(last, self.range(0, last as u64) as usize));
        all
    }

    /// Returns 32 random bytes, for a key or the entropy of a process.
    pub(crate) fn entropy(&mut self) -> [u8; 32] {
        self.bytes(32).try_into().expect("32 bytes were sampled")
    }

    /// Returns `len` random bytes.
    pub(crate) fn bytes(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.0.fill_bytes(&mut bytes);
        bytes
    }
}
