//! A token bucket that can go into debt. It reads no clock.

use std::time::Duration;

use sprawl_core::time::Time;

/// The number of parts into which a token is divided: a rate of 1 refills one per microsecond.
const PARTS: u128 = 1_000_000;

/// A bucket that refills at `rate` tokens per second, and holds one second's worth.
///
/// A request of any size may proceed while the bucket has a whole token, and then leaves a debt.
/// Large requests therefore never starve, and the average still stays at the rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TokenBucket {
    rate: u64,
    /// The parts that were missing from a full bucket at `updated`.
    used: u128,
    updated: Time,
}

impl TokenBucket {
    /// Creates a full bucket. A rate of 0 counts as 1.
    pub(super) fn new(rate: u64) -> Self {
        Self { rate: rate.max(1), used: 0, updated: Time(0) }
    }

    /// Returns this bucket, or a full one if `rate` is another rate.
    pub(super) fn at_rate(self, rate: u64) -> Self {
        if self.rate == rate.max(1) { self } else { Self::new(rate) }
    }

    /// Returns the number of whole tokens.
    pub(super) fn available(&self, now: Time) -> u64 {
        let parts = (u128::from(self.rate) * PARTS).saturating_sub(self.used_at(now));
        u64::try_from(parts / PARTS).unwrap_or(u64::MAX)
    }

    /// Returns the time until the bucket has a whole token.
    pub(super) fn wait(&self, now: Time) -> Duration {
        let rate = u128::from(self.rate);
        let missing = self.used_at(now).saturating_sub((rate - 1) * PARTS);
        Duration::from_micros(u64::try_from(missing.div_ceil(rate)).unwrap_or(u64::MAX))
    }

    /// Returns whether the bucket is equivalent to a new one.
    pub(super) fn is_full(&self, now: Time) -> bool {
        self.used_at(now) == 0
    }

    /// Removes tokens, even more than the bucket has.
    pub(super) fn take(&mut self, tokens: u64, now: Time) {
        self.used = self.used_at(now).saturating_add(u128::from(tokens) * PARTS);
        self.updated = self.updated.max(now);
    }

    /// Returns tokens that were taken for a request without effect.
    pub(super) fn refund(&mut self, tokens: u64) {
        self.used = self.used.saturating_sub(u128::from(tokens) * PARTS);
    }

    fn used_at(&self, now: Time) -> u128 {
        self.used.saturating_sub(now.since(self.updated).as_micros() * u128::from(self.rate))
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Requests, each as the microseconds since the previous one and its cost.
    fn requests() -> impl Strategy<Value = Vec<(u64, u64)>> {
        let gap = prop_oneof![Just(0), 0..2_000_u64, 0..3_000_000_u64];
        prop::collection::vec((gap, prop_oneof![1..4_u64, 1..50_000_u64]), 1..80)
    }

    proptest! {
        #[test]
        fn no_interval_exceeds_the_rate_by_more_than_the_burst_and_one_request(
            rate in 1..20_000_u64,
            requests in requests(),
        ) {
            let mut bucket = TokenBucket::new(rate);
            let mut now = Time(0);
            let mut admitted = Vec::new();
            for (gap, cost) in requests {
                now = Time(now.0 + gap);
                if bucket.wait(now).is_zero() {
                    bucket.take(cost, now);
                    let mut total = 0;
                    for &(since, cost) in admitted.iter().rev() {
                        total += u128::from(cost) * PARTS;
                        let allowed = u128::from(rate) * (PARTS + now.since(since).as_micros());
                        prop_assert!(total < allowed);
                    }
                    admitted.push((now, cost));
                }
            }
        }

        #[test]
        fn wait_is_exact(rate in 1..20_000_u64, requests in requests()) {
            let mut bucket = TokenBucket::new(rate);
            let mut now = Time(0);
            for (gap, cost) in requests {
                now = Time(now.0 + gap);
                bucket.take(cost, now);
                let ready = now + bucket.wait(now);
                prop_assert!(bucket.available(ready) >= 1 && bucket.wait(ready).is_zero());
                prop_assert!(ready == now || bucket.available(Time(ready.0 - 1)) == 0);
            }
        }

        #[test]
        fn refund_undoes_a_take(rate in 1..20_000_u64, requests in requests()) {
            let mut bucket = TokenBucket::new(rate);
            let mut now = Time(0);
            for (gap, cost) in requests {
                now = Time(now.0 + gap);
                let mut refunded = bucket;
                refunded.take(cost, now);
                refunded.refund(cost);
                prop_assert_eq!(refunded.used_at(now), bucket.used_at(now));
                bucket.take(cost, now);
            }
        }

        #[test]
        fn extreme_values_do_not_overflow(rate: u64, cost: u64, first: u64, second: u64) {
            let mut bucket = TokenBucket::new(rate);
            bucket.take(cost, Time(first));
            bucket.take(u64::MAX, Time(second));
            let now = Time(first ^ second);
            prop_assert_eq!(bucket.wait(now).is_zero(), bucket.available(now) > 0);
        }
    }

    #[test]
    fn idle_time_saves_up_one_second_only() {
        let mut bucket = TokenBucket::new(10);
        bucket.take(25, Time(0));
        assert_eq!(bucket.wait(Time(0)), Duration::from_millis(1_600));
        assert_eq!(bucket.available(Time(3_600_000_000)), 10);
        assert!(bucket.at_rate(11).is_full(Time(0)) && !bucket.at_rate(10).is_full(Time(0)));
    }
}
