//! Generates ids for clients that supply none.

use std::sync::{Mutex, PoisonError};

use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};

/// A seeded generator of ids. Each has 128 random bits, so collisions are negligible.
#[derive(Debug)]
pub(crate) struct IdGenerator(Mutex<ChaCha12Rng>);

impl IdGenerator {
    pub(crate) fn new(entropy: [u8; 32]) -> Self {
        Self(Mutex::new(ChaCha12Rng::from_seed(entropy)))
    }

    /// Returns a new id of 32 hex digits.
    pub(crate) fn generate(&self) -> String {
        let mut rng = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let digits = [rng.next_u64(), rng.next_u64()].map(hex_digits);
        drop(rng);
        str::from_utf8(digits.as_flattened()).expect("the digits are ASCII").to_owned()
    }

    /// Returns 64 random bits.
    pub(crate) fn number(&self) -> u64 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).next_u64()
    }
}

/// Formats a number several times faster than `format!`, because every generated id needs it.
pub(crate) fn hex_digits(bits: u64) -> [u8; 16] {
    std::array::from_fn(|at| b"0123456789abcdef"[(bits >> (60 - 4 * at)) as usize & 15])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_depend_only_on_the_seed() {
        let one = IdGenerator::new([1; 32]);
        let same = IdGenerator::new([1; 32]);
        let other = IdGenerator::new([2; 32]);
        let first = one.generate();
        assert_eq!((first.len(), &first), (32, &same.generate()));
        assert_ne!(first, other.generate());
        assert_ne!(first, one.generate());
    }
}
