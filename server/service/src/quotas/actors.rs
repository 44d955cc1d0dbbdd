//! The quotas of actors, which share their owners' budgets. The size of a step is known only
//! afterwards, so a step starts while the budgets have room, and is charged for what it did.

use sprawl_core::cluster::access::{AccessName, Action, Actor, Allowance, Suspension, Traffic};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;

use super::budget::{Budget, Limit};
use super::ledger::{CONSUME, Cost, PUBLISH};
use super::{Quotas, Usage};
use crate::owners::Hold;

impl Quotas<'_> {
    /// Charges an actor's owner for messages that it has consumed from, or published to, a topic.
    pub fn charge_actor(self, actor: &Actor, action: Action, topic: &TopicName, used: Traffic) {
        let cost = Cost { messages: used.messages, bytes: used.bytes };
        for budget in self.actor_budgets(actor).iter().filter(|budget| budget.covers(topic)) {
            let (mut usage, _, now) = self.lock_usage();
            let is_write = action == Action::Publish;
            usage.ledger.take(budget, if is_write { PUBLISH } else { CONSUME }, cost, now);
            if is_write && budget.limit(Limit::StoredBytes).is_some() {
                *usage.storage.added.entry(budget.key()).or_default() += used.bytes;
            }
        }
    }

    /// Returns the traffic that the quotas allow an actor now.
    pub(crate) fn actor_allowance(self, actor: &Actor) -> Result<Allowance, Hold> {
        let budgets = self.actor_budgets(actor);
        let mut allowance = Allowance::UNLIMITED;
        if budgets.is_empty() {
            return Ok(allowance);
        }
        let (mut usage, view, now) = self.lock_usage();
        let room = self.storage_room(&mut usage, &view, covering(&budgets, &actor.writes));
        allowance.write.bytes = room.map_err(Hold::Suspended)?;
        let reads = (&actor.reads, CONSUME, &mut allowance.read);
        for (topics, rates, traffic) in [reads, (&actor.writes, PUBLISH, &mut allowance.write)] {
            let checked = usage.ledger.check(covering(&budgets, topics), rates, now);
            checked.map_err(|_| Hold::Throttled)?;
            for (limit, most) in rates.into_iter().zip([&mut traffic.messages, &mut traffic.bytes])
            {
                let tokens = |budget| usage.ledger.available(budget, limit, now);
                *most = covering(&budgets, topics).filter_map(tokens).fold(*most, u64::min);
            }
        }
        if allowance.write.bytes == 0 { Err(Hold::Throttled) } else { Ok(allowance) }
    }

    /// Returns the limit that suspends an actor, and the quotas that limit its rate.
    pub(crate) fn actor_quotas(self, actor: &Actor) -> (Option<Suspension>, Vec<AccessName>) {
        let budgets = self.actor_budgets(actor);
        let mut names = Vec::new();
        if budgets.is_empty() {
            return (None, names);
        }
        for (topics, rates) in [(&actor.reads, CONSUME), (&actor.writes, PUBLISH)] {
            let has_rate = |one: &&Budget| rates.iter().any(|rate| one.limit(*rate).is_some());
            let limiting = covering(&budgets, topics).filter(has_rate);
            names.extend(limiting.map(|budget| budget.quota.name.clone()));
        }
        names.sort();
        names.dedup();
        let (mut usage, view, _) = self.lock_usage();
        (self.storage_room(&mut usage, &view, covering(&budgets, &actor.writes)).err(), names)
    }

    /// Returns those of the missing `topics` that an actor's owner has no room for, each with the
    /// reason, if they were created in this order.
    pub fn topics_over_quota<'a>(
        self,
        actor: &Actor,
        topics: impl Iterator<Item = &'a TopicName>,
    ) -> Vec<(TopicName, Suspension)> {
        let budgets = self.actor_budgets(actor);
        let view = self.service.view();
        let mut over = Vec::new();
        let room = |budget: Budget| {
            let limit = budget.limit(Limit::Topics)?;
            let count = budget.scope().topics(&view).count() as u64;
            Some((budget, limit.saturating_sub(count)))
        };
        let mut rooms: Vec<(Budget, u64)> = budgets.into_iter().filter_map(room).collect();
        for topic in topics.filter(|topic| !view.topics.contains_key(*topic)) {
            if let Some((full, _)) =
                rooms.iter().find(|(one, room)| *room == 0 && one.covers(topic))
            {
                let reason = format!("{}; topic '{topic}' waits", full.describe(Limit::Topics));
                over.push((topic.clone(), Suspension::Quota(reason)));
            } else {
                rooms.iter_mut().for_each(|(one, room)| *room -= u64::from(one.covers(topic)));
            }
        }
        over
    }

    fn actor_budgets(self, actor: &Actor) -> Vec<Budget> {
        if !self.has_quotas() {
            return Vec::new();
        }
        let caller = self.service.actors().acting_caller(actor.owner.as_ref());
        caller.map(|caller| self.budgets(&caller, &Limit::ALL)).unwrap_or_default()
    }

    /// Returns the bytes that actors may write until the next measurement. An actor copies as fast
    /// as the disk allows, so unlike a client it waits for the first one, and its writes count.
    fn storage_room<'a>(
        self,
        usage: &mut Usage,
        view: &View,
        budgets: impl Iterator<Item = &'a Budget>,
    ) -> Result<u64, Suspension> {
        let storage = &mut usage.storage;
        let mut room = u64::MAX;
        for budget in budgets {
            let Some(limit) = budget.limit(Limit::StoredBytes) else { continue };
            self.start_measuring(storage);
            let stored = storage.total(view, budget);
            if stored >= limit {
                let reached = budget.describe(Limit::StoredBytes);
                return Err(Suspension::Quota(format!(
                    "{reached}; purge a topic or raise the limit"
                )));
            }
            let added = storage.added.get(&budget.key()).copied().unwrap_or_default();
            let is_measured =
                storage.measured.get(&budget.quota.name) == Some(&budget.quota.topics);
            room = room.min(if is_measured { (limit - stored).saturating_sub(added) } else { 0 });
        }
        Ok(room)
    }
}

fn covering<'a>(
    budgets: &'a [Budget],
    topics: &'a [TopicName],
) -> impl Iterator<Item = &'a Budget> {
    budgets.iter().filter(move |budget| topics.iter().any(|topic| budget.covers(topic)))
}
