//! The token buckets of all clients of a node, and the counts of rejections. It reads no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::cluster::access::AccessName;
use sprawl_core::time::Time;

use super::bucket::TokenBucket;
use super::budget::{Budget, BudgetKey, Limit};
use crate::ServiceError;

/// The maximum number of buckets of single principals. Further principals share one per limit.
const BUCKETS_MAX: usize = 100_000;
/// The interval at which full buckets, and the state of deleted quotas, are removed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// The longest wait that an error reports.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(1 << 31);

/// The limits on messages and on bytes in one direction.
pub(super) type Rates = [Limit; 2];
pub(super) const PUBLISH: Rates = [Limit::PublishMessages, Limit::PublishBytes];
pub(super) const CONSUME: Rates = [Limit::ConsumeMessages, Limit::ConsumeBytes];

/// An amount of traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Cost {
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

impl Cost {
    pub(super) fn add(&mut self, other: Self) {
        self.messages = self.messages.saturating_add(other.messages);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

/// The rate state of one node. A missing bucket is full.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    buckets: BTreeMap<(BudgetKey, Limit), TokenBucket>,
    throttled: BTreeMap<(AccessName, Limit), u64>,
    swept: Time,
}

impl Ledger {
    /// Returns the exhausted rate that takes longest to recover, and that time.
    pub(super) fn longest_wait<'a>(
        &self,
        budgets: impl Iterator<Item = &'a Budget>,
        rates: Rates,
        now: Time,
    ) -> Option<(&'a Budget, Limit, Duration)> {
        let all = budgets.flat_map(|budget| rates.map(|limit| (budget, limit)));
        let waits = all.filter_map(|(budget, limit)| {
            Some((budget, limit, self.bucket(budget, limit)?.wait(now)))
        });
        waits.filter(|(.., wait)| !wait.is_zero()).max_by_key(|(.., wait)| *wait)
    }

    /// Checks that every rate has a token. Otherwise counts a rejection, whose `retry_after` is the
    /// time until they all have one.
    pub(super) fn check<'a>(
        &mut self,
        budgets: impl Iterator<Item = &'a Budget>,
        rates: Rates,
        now: Time,
    ) -> Result<(), ServiceError> {
        let Some((budget, limit, wait)) = self.longest_wait(budgets, rates, now) else {
            return Ok(());
        };
        Err(self.reject(budget, limit, "slow down", wait.min(RETRY_AFTER_MAX)))
    }

    /// Returns the tokens of a rate; `None` if the quota does not limit it.
    pub(super) fn available(&self, budget: &Budget, limit: Limit, now: Time) -> Option<u64> {
        Some(self.bucket(budget, limit)?.available(now))
    }

    pub(super) fn take(&mut self, budget: &Budget, rates: Rates, cost: Cost, now: Time) {
        for (limit, tokens) in rates.into_iter().zip([cost.messages, cost.bytes]) {
            let Some(mut bucket) = self.bucket(budget, limit) else { continue };
            bucket.take(tokens, now);
            self.buckets.insert(self.key(budget, limit), bucket);
        }
    }

    pub(super) fn refund(&mut self, budget: &Budget, rates: Rates, cost: Cost) {
        for (limit, tokens) in rates.into_iter().zip([cost.messages, cost.bytes]) {
            let key = self.key(budget, limit);
            if let Some(bucket) = self.buckets.get_mut(&key) {
                bucket.refund(tokens);
            }
        }
    }

    /// Counts a rejection, and returns its error.
    pub(super) fn reject(
        &mut self,
        budget: &Budget,
        limit: Limit,
        advice: &str,
        retry_after: Duration,
    ) -> ServiceError {
        *self.throttled.entry((budget.quota.name.clone(), limit)).or_default() += 1;
        let detail = format!("{}; {advice}", budget.describe(limit));
        ServiceError::QuotaExceeded { detail, retry_after }
    }

    /// Returns the number of rejections by one limit of a quota.
    pub(super) fn throttled(&self, quota: &AccessName, limit: Limit) -> u64 {
        self.throttled.get(&(quota.clone(), limit)).copied().unwrap_or_default()
    }

    /// Removes the state that no longer matters, at most once per [`SWEEP_INTERVAL`].
    pub(super) fn sweep(&mut self, now: Time, exists: impl Fn(&AccessName) -> bool) {
        if now.since(self.swept) >= SWEEP_INTERVAL {
            self.swept = now;
            self.buckets.retain(|_, bucket| !bucket.is_full(now));
            self.retain(exists);
        }
    }

    /// Removes the state of the quotas that do not exist.
    pub(super) fn retain(&mut self, exists: impl Fn(&AccessName) -> bool) {
        self.buckets.retain(|(key, _), _| exists(&key.quota));
        self.throttled.retain(|(quota, _), _| exists(quota));
    }

    fn bucket(&self, budget: &Budget, limit: Limit) -> Option<TokenBucket> {
        let rate = budget.limit(limit)?;
        let known = self.buckets.get(&self.key(budget, limit));
        Some(known.map_or(TokenBucket::new(rate), |bucket| bucket.at_rate(rate)))
    }

    fn key(&self, budget: &Budget, limit: Limit) -> (BudgetKey, Limit) {
        let mut key = (budget.key(), limit);
        // Evicting another principal's bucket would forgive its debt.
        if self.buckets.len() >= BUCKETS_MAX && !self.buckets.contains_key(&key) {
            key.0.owner = None;
            key.0.client = None;
        }
        key
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sprawl_core::cluster::access::{Quota, QuotaLimits, Selector};

    use super::*;

    const ONE: Cost = Cost { messages: 1, bytes: 300 };

    fn quota(is_shared: bool) -> Arc<Quota> {
        let limits = QuotaLimits {
            publish_message_rate: Some(1),
            publish_byte_rate: Some(100),
            ..QuotaLimits::default()
        };
        let name = "q".parse().expect("a name");
        let principal = Selector::everyone();
        Arc::new(Quota { name, principal, topics: Vec::new(), is_shared, limits })
    }

    fn budget(quota: &Arc<Quota>, user: usize) -> Budget {
        Budget::new(quota.clone(), Some(format!("user:u{user}").parse().expect("a principal")))
    }

    fn wait(ledger: &mut Ledger, budget: &Budget, now: Time) -> Option<Duration> {
        ledger.check([budget].into_iter(), PUBLISH, now).err()?.retry_after()
    }

    #[test]
    fn rejection_reports_the_slowest_rate_and_takes_nothing() {
        let mut ledger = Ledger::default();
        let budget = budget(&quota(false), 0);
        ledger.take(&budget, PUBLISH, ONE, Time(0));
        for _ in 0..3 {
            assert_eq!(wait(&mut ledger, &budget, Time(0)), Some(Duration::from_millis(2_010)));
        }
        assert_eq!(wait(&mut ledger, &budget, Time(2_010_000)), None);
        assert_eq!(ledger.throttled(&budget.quota.name, Limit::PublishBytes), 3);
    }

    #[test]
    fn principals_have_separate_buckets_unless_the_quota_is_shared() {
        for is_shared in [false, true] {
            let mut ledger = Ledger::default();
            let quota = quota(is_shared);
            ledger.take(&budget(&quota, 0), PUBLISH, ONE, Time(0));
            assert_eq!(wait(&mut ledger, &budget(&quota, 1), Time(0)).is_some(), is_shared);
        }
    }

    #[test]
    fn full_table_keeps_every_debt_and_still_limits_new_principals() {
        let mut ledger = Ledger::default();
        let quota = quota(false);
        for user in 0..BUCKETS_MAX / 2 + 10 {
            ledger.take(&budget(&quota, user), PUBLISH, ONE, Time(0));
        }
        assert_eq!(ledger.buckets.len(), BUCKETS_MAX + PUBLISH.len());
        for user in [0, BUCKETS_MAX] {
            assert!(wait(&mut ledger, &budget(&quota, user), Time(0)).is_some(), "{user}");
        }
        ledger.sweep(Time(0) + SWEEP_INTERVAL, |_| true);
        assert_eq!(ledger.buckets.len(), PUBLISH.len() - 1, "only the shared byte debt is left");
        ledger.retain(|_| false);
        assert!(ledger.buckets.is_empty() && ledger.throttled.is_empty());
    }
}
