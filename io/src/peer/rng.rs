//! The peer network's random number generator, for unpredictable nonces and for jitter.

use std::sync::Mutex;
use std::time::Duration;

use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::lock;

/// Nonce length in bytes.
pub(super) const NONCE_BYTES: usize = 32;

/// A thread-safe RNG, seeded from the node's start-up entropy.
pub(super) struct SharedRng(Mutex<ChaCha20Rng>);

impl SharedRng {
    pub(super) fn new(entropy: [u8; 32]) -> Self {
        Self(Mutex::new(ChaCha20Rng::from_seed(entropy)))
    }

    pub(super) fn nonce(&self) -> [u8; NONCE_BYTES] {
        let mut nonce = [0; NONCE_BYTES];
        lock(&self.0).fill_bytes(&mut nonce);
        nonce
    }

    pub(super) fn next_u64(&self) -> u64 {
        lock(&self.0).next_u64()
    }

    /// Returns a duration uniformly distributed between 0.5 and 1.5 times `base`.
    pub(super) fn jitter(&self, base: Duration) -> Duration {
        let part = (self.next_u64() >> 32) as u32;
        base / 2 + base.mul_f64(f64::from(part) / f64::from(u32::MAX))
    }
}
