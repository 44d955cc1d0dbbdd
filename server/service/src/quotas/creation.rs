//! The limit on topics. The count includes the topics that this node is about to create, so that
//! concurrent requests to one node count each other.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::error::Refused;
use sprawl_core::ids::{SubscriptionId, TopicName};
use sprawl_core::small_limits;
use sprawl_core::time::Time;

use super::budget::{Budget, Limit};
use super::{CAPACITY_RETRY_AFTER, Quotas, Usage};
use crate::topics::topic_settings::is_dead_letter_topic;
use crate::{Caller, ServiceError};

/// The maximum number of topics that are reserved at a time.
const RESERVATIONS_MAX: small_limits::Limit<usize> =
    small_limits::Limit::new(10_000, "topic-reservations", &[4, 8]);
/// The time for which a topic stays reserved if the outcome of its creation is unknown.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(40);

/// The topics that are being created under a limit, and the end of each reservation.
#[derive(Debug, Default)]
pub(super) struct PendingCreations(BTreeMap<TopicName, Time>);

/// The work that the topics of one request share.
#[derive(Default)]
pub(super) struct TopicCounts {
    /// The existing and reserved topics, by the position of the budget.
    by_budget: BTreeMap<usize, u64>,
    /// Whether the reservations that have ended were removed.
    is_pruned: bool,
}

impl Quotas<'_> {
    /// Runs `create`, unless creating the missing ones of `names` would exceed a quota.
    pub async fn within_topic_quota<T>(
        self,
        caller: &Caller,
        mut names: Vec<TopicName>,
        create: impl Future<Output = Result<T, ServiceError>>,
    ) -> Result<T, ServiceError> {
        let budgets = self.budgets(caller, &[Limit::Topics]);
        let view = self.service.view();
        names.retain(|name| !view.topics.contains_key(name));
        self.service.pools().check_topic_share(caller, names.len())?;
        let is_limited = |name: &TopicName| budgets.iter().any(|budget| budget.covers(name));
        names.retain(is_limited);
        if names.is_empty() {
            return create.await;
        }
        // The client may just have created or deleted a topic through another node.
        self.service.catch_up_view().await;
        let reserved = self.reserve_topics(&budgets, names)?;
        let result = create.await;
        if !result.as_ref().is_err_and(ServiceError::may_be_stored) {
            let (mut usage, ..) = self.lock_usage();
            reserved.iter().for_each(|name| usage.creations.release(name));
        }
        result
    }

    /// Returns the topics that subscribing to these patterns creates if they are missing.
    pub(crate) fn implicit_topics(self, patterns: &[TopicPattern]) -> Vec<TopicName> {
        let named = patterns.iter().filter_map(TopicPattern::plain);
        named.filter(|name| self.creates_implicitly(name)).collect()
    }

    /// Like [`implicit_topics`](Self::implicit_topics), but an existing subscription creates none.
    pub(crate) fn topics_of_new_subscription(
        self,
        id: &SubscriptionId,
        patterns: &[TopicPattern],
    ) -> Vec<TopicName> {
        let exists = self.service.view().subscriptions.contains_key(id);
        if exists { Vec::new() } else { self.implicit_topics(patterns) }
    }

    /// Returns whether using a missing topic creates it.
    pub(crate) fn creates_implicitly(self, name: &TopicName) -> bool {
        // A dead letter's header can name any topic, also one that only Kafka clients may create.
        !name.has_empty_level()
            && (self.service.creation_policy().auto_create_topics || is_dead_letter_topic(name))
    }

    /// Reserves all of the topics or none, and returns those that were not reserved before.
    fn reserve_topics(
        self,
        budgets: &[Budget],
        names: Vec<TopicName>,
    ) -> Result<Vec<TopicName>, ServiceError> {
        let (mut usage, view, now) = self.lock_usage();
        let mut counts = TopicCounts::default();
        let mut reserved = Vec::new();
        for name in names {
            match usage.reserve_topic(&view, budgets, &mut counts, &name, now) {
                Ok(is_new) => reserved.extend(is_new.then_some(name)),
                Err(error) => {
                    reserved.iter().for_each(|name| usage.creations.release(name));
                    return Err(error);
                }
            }
        }
        Ok(reserved)
    }
}

impl Usage {
    /// Makes room for a topic under every budget that limits it. Returns whether that took a new
    /// reservation, which the caller releases once it knows the outcome.
    pub(super) fn reserve_topic(
        &mut self,
        view: &View,
        budgets: &[Budget],
        counts: &mut TopicCounts,
        name: &TopicName,
        now: Time,
    ) -> Result<bool, ServiceError> {
        let limiting = budgets.iter().enumerate().filter_map(|(at, budget)| {
            let limit = budget.limit(Limit::Topics)?;
            budget.covers(name).then_some((at, budget, limit))
        });
        if view.topics.contains_key(name) || limiting.clone().next().is_none() {
            return Ok(false);
        }
        let pending = &mut self.creations.0;
        if !std::mem::replace(&mut counts.is_pruned, true) {
            pending.retain(|name, until| now < *until && !view.topics.contains_key(name));
        }
        if pending.contains_key(name) {
            return Ok(false);
        }
        for (at, budget, limit) in limiting.clone() {
            let count = *counts.by_budget.entry(at).or_insert_with(|| {
                let scope = budget.scope();
                let reserved = pending.keys().filter(|name| scope.contains(name));
                let enough = usize::try_from(limit).unwrap_or(usize::MAX);
                scope.topics(view).chain(reserved).take(enough).count() as u64
            });
            if count >= limit {
                let advice = format!(
                    "topic '{name}' was not created, and waiting does not help: delete a topic or \
                     raise the limit"
                );
                let retry_after = CAPACITY_RETRY_AFTER;
                return Err(self.ledger.reject(budget, Limit::Topics, &advice, retry_after));
            }
        }
        if RESERVATIONS_MAX.is_reached(pending.len()) {
            return Err(Refused::Overloaded("too many topics are being created").into());
        }
        pending.insert(name.clone(), now + RESERVATION_TIMEOUT);
        limiting.for_each(|(at, ..)| *counts.by_budget.entry(at).or_default() += 1);
        Ok(true)
    }
}

impl PendingCreations {
    pub(super) fn release(&mut self, name: &TopicName) {
        self.0.remove(name);
    }
}
