//! Limits that a simulation may shrink, so that a small workload fills pages, caches and tables.
//!
//! Each is a constant beside the code that it bounds. The simulator's build script collects their
//! names and small values from the source, so a new one changes no other crate. A simulation keeps
//! its values in a thread-local, so all its nodes agree, and parallel simulations stay apart.

use std::fmt;
use std::time::Duration;

/// A page size, batch size, capacity or interval that a simulation may shrink.
#[derive(Clone, Copy)]
pub struct Limit<T> {
    normal: T,
    /// The hash of the name, which is quicker to look up.
    key: u64,
}

/// The type of a limit's value.
pub trait Amount: Copy + Ord {
    /// Converts a small value. That of an interval is in milliseconds.
    fn of_small(value: u64) -> Option<Self>;
}

impl<T: Amount> Limit<T> {
    /// Declares a limit. Saved plans use its name, so give a new constant a new one.
    ///
    /// A seed chooses among the ascending small values, and a plan may name any value from the
    /// first on. With less, the node could not work, or not within the time limits of the checks.
    #[must_use]
    pub const fn new(normal: T, name: &str, _small_values: &[u64]) -> Self {
        Self { normal, key: key_of(name) }
    }

    /// Returns the value of production, also in a simulation.
    #[must_use]
    pub const fn normal(self) -> T {
        self.normal
    }

    /// Returns a limit with another normal value, which shrinks together with this one.
    #[must_use]
    pub const fn resized<U>(self, normal: U) -> Limit<U> {
        Limit { normal, key: self.key }
    }

    /// Returns the normal value, unless the simulation has set a lower one.
    #[must_use]
    #[inline]
    pub fn get(self) -> T {
        let small = small_value(self.key).and_then(T::of_small);
        small.map_or(self.normal, |small| small.min(self.normal))
    }

    /// Like [`Limit::get`], and notes for the simulation's summary whether `amount` reaches it.
    #[must_use]
    #[inline]
    pub fn applied_to(self, amount: T) -> T {
        let limit = self.get();
        if amount >= limit {
            note_reached(self.key);
        }
        limit
    }

    /// Whether `amount` is at or above the limit.
    #[must_use]
    #[inline]
    pub fn is_reached(self, amount: T) -> bool {
        amount >= self.applied_to(amount)
    }
}

/// Shows the normal value, as in an error.
impl<T: fmt::Display> fmt::Display for Limit<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.normal.fmt(f)
    }
}

impl<T: fmt::Debug> fmt::Debug for Limit<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.normal.fmt(f)
    }
}

impl Amount for usize {
    fn of_small(value: u64) -> Option<Self> {
        value.try_into().ok()
    }
}

impl Amount for u32 {
    fn of_small(value: u64) -> Option<Self> {
        value.try_into().ok()
    }
}

impl Amount for u64 {
    fn of_small(value: u64) -> Option<Self> {
        Some(value)
    }
}

impl Amount for Duration {
    fn of_small(value: u64) -> Option<Self> {
        Some(Self::from_millis(value))
    }
}

/// Shrinks the limits with these names on this thread, and restores all others.
#[cfg(madsim)]
pub fn shrink<'a>(values: impl IntoIterator<Item = (&'a str, u64)>) {
    SHRUNK.set(values.into_iter().map(|(name, value)| (key_of(name), (value, 0))).collect());
}

/// Returns how often an amount has reached a limit, or 0 if it is not shrunk on this thread.
#[cfg(madsim)]
#[must_use]
pub fn times_reached(name: &str) -> u64 {
    SHRUNK.with_borrow(|all| all.get(&key_of(name)).map_or(0, |(_, times)| *times))
}

/// Hashes a name with FNV-1a.
const fn key_of(name: &str) -> u64 {
    let mut key: u64 = 0xcbf2_9ce4_8422_2325;
    let mut rest = name.as_bytes();
    while let [byte, after @ ..] = rest {
        key = (key ^ *byte as u64).wrapping_mul(0x0100_0000_01b3);
        rest = after;
    }
    key
}

#[cfg(not(madsim))]
#[inline]
const fn small_value(_: u64) -> Option<u64> {
    None
}

#[cfg(not(madsim))]
#[inline]
const fn note_reached(_: u64) {}

#[cfg(madsim)]
std::thread_local! {
    /// The value of each shrunk limit, and how often it was reached.
    static SHRUNK: std::cell::RefCell<std::collections::BTreeMap<u64, (u64, u64)>> =
        const { std::cell::RefCell::new(std::collections::BTreeMap::new()) };
}

#[cfg(madsim)]
fn small_value(key: u64) -> Option<u64> {
    SHRUNK.with_borrow(|all| all.get(&key).map(|(value, _)| *value))
}

#[cfg(madsim)]
fn note_reached(key: u64) {
    SHRUNK.with_borrow_mut(|all| {
        if let Some((_, times)) = all.get_mut(&key) {
            *times += 1;
        }
    });
}
