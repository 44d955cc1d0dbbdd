//! The rule that divides a pool between its holders, so that one cannot lock the others out.
//!
//! A pool has an open part, which goes to whoever asks first, and a reserve. A holder gets some of
//! the reserve only if all that it then holds would fit in what is still free. So the holder that
//! filled the open part gets nothing more, and each later one leaves half of the rest.

/// The size of a pool and of its open part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FairShare {
    open: usize,
    capacity: usize,
}

impl FairShare {
    /// Creates a pool in which one holder can use `limit`, with half as much again in reserve.
    #[must_use]
    pub const fn above(limit: usize) -> Self {
        Self { open: limit, capacity: limit + limit / 2 }
    }

    /// Creates a pool that cannot exceed `limit`. Its last sixteenth is the reserve.
    #[must_use]
    pub const fn within(limit: usize) -> Self {
        Self { open: limit - limit.div_ceil(16), capacity: limit }
    }

    /// Creates a pool whose reserve lies between `open` and `capacity`.
    pub(crate) const fn between(open: usize, capacity: usize) -> Self {
        Self { open, capacity }
    }

    /// Returns the size of the open part.
    #[must_use]
    pub const fn open(self) -> usize {
        self.open
    }

    /// Returns the size of the whole pool.
    #[must_use]
    pub const fn capacity(self) -> usize {
        self.capacity
    }

    /// Returns whether a holder may take `wanted` more while all holders together have `used`.
    /// `held` counts what it has already, and is called only once the open part is full.
    #[must_use]
    pub fn admits(self, used: usize, wanted: usize, held: impl FnOnce() -> usize) -> bool {
        let free = self.capacity.saturating_sub(used);
        wanted == 0 || used + wanted <= self.open || (wanted <= free && held() + wanted <= free)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what each of five holders gets if they take all that they can, in turn.
    fn greedy(pool: FairShare) -> [usize; 5] {
        let mut used = 0;
        [(); 5].map(|()| {
            let held = (0..).take_while(|held| pool.admits(used + held, 1, || *held)).count();
            used += held;
            held
        })
    }

    #[test]
    fn first_holder_gets_the_open_part_and_later_ones_half_of_the_rest() {
        assert_eq!(greedy(FairShare::above(8)), [8, 2, 1, 1, 0]);
        assert_eq!(greedy(FairShare::above(1_000)), [1_000, 250, 125, 63, 31]);
        assert_eq!(greedy(FairShare::within(160)), [150, 5, 3, 1, 1]);
        assert_eq!(greedy(FairShare::within(1)), [1, 0, 0, 0, 0]);
    }
}
