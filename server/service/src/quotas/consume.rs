//! The consume rates. The size of a read is known only afterwards, so a read may start while its
//! budgets have a token, and is charged for what it returns.

use std::collections::BTreeMap;

use sprawl_core::broker::log::Record;
use sprawl_core::ids::{SubscriptionId, TopicName};

use super::Quotas;
use super::budget::{Budget, Limit};
use super::ledger::{CONSUME, Cost};
use crate::{Caller, ServiceError};

/// The seconds of a rate that one Kafka fetch may take, as in Kafka. The pause after a larger one
/// could outlast the session of a consumer that sends its heartbeats between fetches.
pub const FETCH_RATE_SECONDS: usize = 10;

impl Quotas<'_> {
    /// Returns the bytes that the caller's rates allow one Kafka fetch of these topics.
    pub fn fetch_bytes_max<'t>(
        self,
        caller: &Caller,
        topics: impl Iterator<Item = &'t TopicName> + Clone,
    ) -> usize {
        let mut budgets = self.budgets(caller, &CONSUME);
        budgets.retain(|budget| topics.clone().any(|topic| budget.covers(topic)));
        let rate = budgets.iter().filter_map(|budget| budget.limit(Limit::ConsumeBytes)).min();
        let rate = rate.and_then(|rate| usize::try_from(rate).ok());
        rate.map_or(usize::MAX, |rate| rate.saturating_mul(FETCH_RATE_SECONDS))
    }

    /// Returns the number of messages, from 1 to `count_max`, that the caller may read of a topic.
    pub fn fetch_allowance(
        self,
        caller: &Caller,
        topic: &TopicName,
        count_max: usize,
    ) -> Result<usize, ServiceError> {
        self.service.memory().check_for_read(caller)?;
        let mut budgets = self.budgets(caller, &CONSUME);
        budgets.retain(|budget| budget.covers(topic));
        self.allowance(&budgets, count_max)
    }

    /// Returns the number of messages, from 1 to `count_max`, that the caller may pull. A pull may
    /// return messages of any topic of its subscription, so the quotas of all of them apply.
    pub fn pull_allowance(
        self,
        caller: &Caller,
        id: &SubscriptionId,
        count_max: usize,
    ) -> Result<usize, ServiceError> {
        self.service.memory().check_for_read(caller)?;
        self.check_dead_letter_room(caller, id)?;
        let mut budgets = self.budgets(caller, &CONSUME);
        if !budgets.is_empty() {
            let subscription = self.service.view().subscriptions.get(&id.without_member()).cloned();
            let topics = || subscription.iter().flat_map(|found| found.matched.iter());
            budgets.retain(|budget| topics().any(|topic| budget.covers(topic)));
        }
        self.allowance(&budgets, count_max)
    }

    /// Charges the caller for the messages that it receives.
    pub fn charge_consumed<'a>(
        self,
        caller: &Caller,
        messages: impl Iterator<Item = (&'a TopicName, &'a Record)>,
    ) {
        let budgets = self.budgets(caller, &CONSUME);
        if budgets.is_empty() {
            return;
        }
        let mut costs: BTreeMap<&TopicName, Cost> = BTreeMap::new();
        for (topic, record) in messages {
            costs
                .entry(topic)
                .or_default()
                .add(Cost { messages: record.count(), bytes: record.len() as u64 });
        }
        let (mut usage, _, now) = self.lock_usage();
        for (topic, cost) in costs {
            for budget in budgets.iter().filter(|budget| budget.covers(topic)) {
                usage.ledger.take(budget, CONSUME, cost, now);
            }
        }
    }

    /// Charges the caller for the rows that it reads of the table with this topic.
    pub fn charge_rows(self, caller: &Caller, topic: &TopicName, messages: u64, bytes: u64) {
        for budget in self.budgets(caller, &CONSUME).iter().filter(|budget| budget.covers(topic)) {
            let (mut usage, _, now) = self.lock_usage();
            usage.ledger.take(budget, CONSUME, Cost { messages, bytes }, now);
        }
    }

    fn allowance(self, budgets: &[Budget], count_max: usize) -> Result<usize, ServiceError> {
        if budgets.is_empty() {
            return Ok(count_max);
        }
        let (mut usage, _, now) = self.lock_usage();
        usage.ledger.check(budgets.iter(), CONSUME, now)?;
        let tokens = |budget| usage.ledger.available(budget, Limit::ConsumeMessages, now);
        let fewest = budgets.iter().filter_map(tokens).min();
        Ok(fewest.map_or(count_max, |tokens| tokens.min(count_max as u64) as usize))
    }
}
