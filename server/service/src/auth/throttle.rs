//! Rate limits on failed attempts, in a bounded table.

use std::hash::Hash;
use std::num::NonZeroUsize;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lru::LruCache;
use tokio::time::Instant;

/// The maximum number of keys in a table. A further one replaces the least recently used.
const KEYS_MAX: NonZeroUsize = NonZeroUsize::new(50_000).expect("non-zero constant");

/// A bounded map that threads share. It is created on first use, so an unused one costs nothing.
#[derive(Debug)]
pub(crate) struct RecentTable<K: Hash + Eq, V>(LazyLock<Mutex<LruCache<K, V>>>);

impl<K: Hash + Eq, V> Default for RecentTable<K, V> {
    fn default() -> Self {
        Self(LazyLock::new(|| Mutex::new(LruCache::sparse(KEYS_MAX))))
    }
}

impl<K: Hash + Eq, V> RecentTable<K, V> {
    /// Locks the map.
    pub(crate) fn lock(&self) -> MutexGuard<'_, LruCache<K, V>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A token bucket for each key: a burst of attempts, and then one per interval.
#[derive(Debug)]
pub(crate) struct Throttle<K: Hash + Eq> {
    burst: u32,
    interval: Duration,
    /// The time at which each bucket is full again.
    full_at: RecentTable<K, Instant>,
}

impl<K: Hash + Eq> Throttle<K> {
    pub(crate) fn new(burst: u32, interval: Duration) -> Self {
        Self { burst, interval, full_at: RecentTable::default() }
    }

    /// Checks that an attempt is left. The error is the time until one is.
    pub(crate) fn check(&self, key: &K, now: Instant) -> Result<(), Duration> {
        self.full_at.lock().get(key).map_or(Ok(()), |full_at| self.admit(*full_at, now))
    }

    /// Uses up one attempt. The error is the time until one is left; a rejected one is not counted.
    pub(crate) fn take(&self, key: K, now: Instant) -> Result<(), Duration> {
        let mut buckets = self.full_at.lock();
        let full_at = buckets.get_or_insert_mut(key, || now);
        self.admit(*full_at, now)?;
        *full_at = now.max(*full_at) + self.interval;
        Ok(())
    }

    /// Returns an attempt that did not fail.
    pub(crate) fn refund(&self, key: &K) {
        if let Some(full_at) = self.full_at.lock().get_mut(key) {
            *full_at -= self.interval;
        }
    }

    fn admit(&self, full_at: Instant, now: Instant) -> Result<(), Duration> {
        let debt = full_at.saturating_duration_since(now);
        let wait = debt.saturating_sub(self.interval * (self.burst - 1));
        if wait.is_zero() { Ok(()) } else { Err(wait) }
    }
}

#[cfg(test)]
#[cfg(not(madsim))]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn burst_is_followed_by_one_attempt_per_interval() {
        let throttle = Throttle::new(3, SECOND);
        let now = Instant::now();
        assert!((0..3).all(|_| throttle.take('a', now).is_ok()));
        assert!((0..9).all(|_| throttle.take('a', now) == Err(SECOND)), "rejections add no wait");
        assert_eq!(throttle.check(&'b', now), Ok(()));
        assert_eq!(throttle.take('a', now + SECOND), Ok(()));
        assert_eq!(throttle.check(&'a', now + SECOND), Err(SECOND));
        throttle.refund(&'a');
        assert_eq!(throttle.check(&'a', now + SECOND), Ok(()));
        let later = now + 100 * SECOND;
        assert_eq!((0..9).filter(|_| throttle.take('a', later).is_ok()).count(), 3);
    }

    #[test]
    fn table_is_bounded() {
        let throttle = Throttle::new(1, SECOND);
        let now = Instant::now();
        assert!((0..KEYS_MAX.get() + 9).all(|key| throttle.take(key, now).is_ok()));
        assert_eq!(throttle.full_at.lock().len(), KEYS_MAX.get());
    }
}
