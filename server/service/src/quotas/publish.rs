//! The quotas on writes: publish rates, stored bytes, and topics that a publish creates.
//!
//! All messages of a request to one topic are admitted or rejected together, which keeps their
//! order. They are charged before they are submitted, and refunded if they are not stored.

use std::collections::{BTreeMap, BTreeSet};

use sprawl_core::broker::log::{Message, PublishRequest};
use sprawl_core::ids::TopicName;

use super::Quotas;
use super::budget::{Budget, Limit};
use super::creation::TopicCounts;
use super::ledger::{Cost, PUBLISH};
use crate::{Caller, ServiceError};

/// The limits that can reject a write.
const WRITE_LIMITS: [Limit; 4] =
    [Limit::PublishMessages, Limit::PublishBytes, Limit::Topics, Limit::StoredBytes];

/// A publish or an append, as the quotas see it.
pub struct Write {
    topic: TopicName,
    cost: Cost,
    may_create: bool,
}

impl Write {
    pub(crate) fn publish(request: &PublishRequest) -> Self {
        Self { may_create: true, ..Self::sized(&request.topic, 1, request.message.bytes()) }
    }

    /// Describes an atomic batch.
    pub fn atomic(topic: &TopicName, messages: &[Message]) -> Self {
        Self::sized(topic, messages.len(), messages.iter().map(Message::bytes).sum())
    }

    /// Describes an atomic batch by its number of messages and their size.
    pub fn sized(topic: &TopicName, messages: usize, bytes: usize) -> Self {
        let cost = Cost { messages: messages as u64, bytes: bytes as u64 };
        Self { topic: topic.clone(), cost, may_create: false }
    }
}

/// The budget that the writes of one request have taken. Dropping it keeps the charge.
#[derive(Default)]
pub struct WriteCharge {
    budgets: Vec<Budget>,
    /// The admitted writes, in order.
    writes: Vec<Write>,
    /// The missing topics for which this request holds a reservation.
    reserved: BTreeSet<TopicName>,
    rejected: BTreeMap<TopicName, ServiceError>,
}

impl Quotas<'_> {
    /// Charges all of the writes or none. Without a quota, `writes` is not evaluated.
    pub fn charge_writes(
        self,
        caller: &Caller,
        writes: impl Iterator<Item = Write>,
    ) -> Result<WriteCharge, ServiceError> {
        let charge = self.charge_each_topic(caller, writes.size_hint().0, writes);
        let Some(error) = charge.longest_rejection() else { return Ok(charge) };
        self.settle_writes(charge, std::iter::repeat(Some(&error)));
        Err(error)
    }

    /// Refunds the writes that were certainly not stored. `errors` has an item for each write.
    pub fn settle_writes<'a>(
        self,
        charge: WriteCharge,
        errors: impl IntoIterator<Item = Option<&'a ServiceError>>,
    ) {
        let WriteCharge { budgets, writes, mut reserved, .. } = charge;
        let mut refunds: BTreeMap<TopicName, Cost> = BTreeMap::new();
        for (write, error) in writes.into_iter().zip(errors) {
            match error {
                // The topic may yet be created, so its reservation runs out instead.
                Some(error) if error.may_be_stored() => {
                    reserved.remove(&write.topic);
                }
                Some(_) => refunds.entry(write.topic).or_default().add(write.cost),
                None => {}
            }
        }
        if refunds.is_empty() && reserved.is_empty() {
            return;
        }
        let (mut usage, ..) = self.lock_usage();
        reserved.iter().for_each(|name| usage.creations.release(name));
        for (topic, cost) in &refunds {
            for budget in covering(&budgets, topic) {
                usage.ledger.refund(budget, PUBLISH, *cost);
            }
        }
    }

    /// Charges those of at most `count` publishes whose topics the quotas admit. Fails as a whole
    /// if they admit none.
    pub(crate) fn charge_publishes(
        self,
        caller: &Caller,
        count: usize,
        writes: impl Iterator<Item = Write>,
    ) -> Result<WriteCharge, ServiceError> {
        let charge = self.charge_each_topic(caller, count, writes);
        match charge.longest_rejection() {
            Some(error) if charge.writes.is_empty() => Err(error),
            Some(_) | None => Ok(charge),
        }
    }

    /// Returns the topics that the writes would create, if those exceed the caller's fair share.
    fn topics_over_share(
        self,
        caller: &Caller,
        writes: &[Write],
    ) -> BTreeMap<TopicName, ServiceError> {
        let view = self.service.view();
        let names = writes.iter().filter(|write| write.may_create).map(|write| &write.topic);
        let new =
            names.filter(|name| !view.topics.contains_key(*name) && self.creates_implicitly(name));
        let error = self.service.pools().check_topic_share(caller, new.clone().count()).err();
        new.filter_map(|name| Some((name.clone(), error.clone()?))).collect()
    }

    /// Decides on each topic against the budgets from before the request, then charges the writes
    /// to the admitted topics.
    fn charge_each_topic(
        self,
        caller: &Caller,
        count: usize,
        writes: impl Iterator<Item = Write>,
    ) -> WriteCharge {
        let budgets = self.budgets(caller, &WRITE_LIMITS);
        let is_scarce = self.service.pools().are_topics_scarce(caller, count);
        if budgets.is_empty() && !is_scarce {
            return WriteCharge::default();
        }
        let mut charge = WriteCharge { writes: writes.collect(), ..WriteCharge::default() };
        let mut topics = sum_by_topic(&charge.writes);
        if is_scarce {
            charge.rejected = self.topics_over_share(caller, &topics);
            topics.retain(|write| !charge.rejected.contains_key(&write.topic));
        }
        let (mut usage, view, now) = self.lock_usage();
        if budgets.iter().any(|budget| budget.limit(Limit::StoredBytes).is_some()) {
            self.start_measuring(&mut usage.storage);
        }
        let mut counts = TopicCounts::default();
        let mut admitted = vec![];
        let mut deferred = vec![];
        for Write { topic, cost, may_create } in topics {
            let mut admission =
                covering(&budgets, &topic).try_for_each(|one| usage.check_storage(&view, one));
            let must_wait =
                usage.ledger.longest_wait(covering(&budgets, &topic), PUBLISH, now).is_some();
            if admission.is_ok() && must_wait {
                deferred.push(topic);
                continue;
            }
            if admission.is_ok() && may_create && self.creates_implicitly(&topic) {
                let is_new = usage.reserve_topic(&view, &budgets, &mut counts, &topic, now);
                admission =
                    is_new.map(|is_new| charge.reserved.extend(is_new.then(|| topic.clone())));
            }
            match admission {
                Ok(()) => admitted.push((topic, cost)),
                Err(error) => drop(charge.rejected.insert(topic, error)),
            }
        }
        for (topic, cost) in &admitted {
            covering(&budgets, topic).for_each(|one| usage.ledger.take(one, PUBLISH, *cost, now));
        }
        // The waits are computed last, because the admitted topics may share budgets with these.
        for topic in deferred {
            let error = usage.ledger.check(covering(&budgets, &topic), PUBLISH, now).err();
            charge.rejected.extend(error.map(|error| (topic, error)));
        }
        drop(usage);
        charge.writes.retain(|write| !charge.rejected.contains_key(&write.topic));
        WriteCharge { budgets, ..charge }
    }
}

impl WriteCharge {
    /// The reason why the writes to a topic were not admitted, if they were not.
    pub(crate) fn rejection_of(&self, topic: &TopicName) -> Option<&ServiceError> {
        self.rejected.get(topic)
    }

    fn longest_rejection(&self) -> Option<ServiceError> {
        self.rejected.values().max_by_key(|error| error.retry_after()).cloned()
    }
}

fn covering<'a>(budgets: &'a [Budget], topic: &'a TopicName) -> impl Iterator<Item = &'a Budget> {
    budgets.iter().filter(move |budget| budget.covers(topic))
}

/// Merges the writes to each topic, in the order in which the topics first appear.
fn sum_by_topic(writes: &[Write]) -> Vec<Write> {
    let mut positions = BTreeMap::new();
    let mut sums = Vec::new();
    for Write { topic, cost, may_create } in writes {
        let at = *positions.entry(topic).or_insert_with(|| {
            sums.push(Write { topic: topic.clone(), cost: Cost::default(), may_create: false });
            sums.len() - 1
        });
        sums[at].cost.add(*cost);
        sums[at].may_create |= may_create;
    }
    sums
}
