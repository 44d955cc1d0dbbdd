//! The quotas on dead letters that go to a target of a client's choice (rule Z10).

use std::convert::Infallible;
use std::time::Duration;

use sprawl_core::broker::dead_letter_gate::{Allowances, UsageByTopic};
use sprawl_core::cluster::access::{Action, Allowance, Traffic};
use sprawl_core::cluster::dead_letter_route::DeadLetterRoute;
use sprawl_core::small_limits;

use super::Quotas;
use super::budget::Limit;
use super::creation::TopicCounts;

/// The interval at which the shards get new allowances.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of dead letters in one allowance. Like a batch, they can leave a debt.
const ALLOWANCE_MAX: small_limits::Limit<u64> =
    small_limits::Limit::new(256, "dead-letter-allowance", &[4, 32]);

impl Quotas<'_> {
    /// Charges dead letters to the owners of their routes, and lets further ones start.
    pub async fn meter_dead_letters(self) -> Infallible {
        loop {
            let view = self.service.view();
            if view.settings.access().quotas.is_empty() {
                self.service.node().view_after(view.version).await;
                continue;
            }
            for shard in self.service.node().dead_letter_links() {
                let allowances = self.charge_dead_letters(shard.renew(Allowances::new()).await);
                if !allowances.is_empty() {
                    // Dead letters that had to be read from disk are reported late.
                    self.charge_dead_letters(shard.renew(allowances).await);
                }
            }
            tokio::time::sleep(RENEWAL_INTERVAL).await;
        }
    }

    /// Charges a shard's usage, and returns the allowances of the topics that wait.
    fn charge_dead_letters(self, usage: UsageByTopic) -> Allowances {
        let mut allowances = Allowances::new();
        for (topic, used) in usage {
            let Some(route) = DeadLetterRoute::of(&self.service.view(), &topic) else { continue };
            let actor = route.actor();
            self.charge_actor(&actor, Action::Consume, &topic, used.sent);
            self.charge_actor(&actor, Action::Publish, &route.target, used.sent);
            if used.is_waiting
                && let Ok(Allowance { read, write, .. }) = self.actor_allowance(&actor)
                && self.reserve_target(&route)
            {
                let messages_max = ALLOWANCE_MAX.get();
                let messages = messages_max.min(read.messages).min(write.messages);
                allowances.insert(topic, Traffic::new(messages, read.bytes.min(write.bytes)));
            }
        }
        allowances
    }

    /// Counts a missing target as a topic until it exists. Returns whether the quotas have room.
    fn reserve_target(self, route: &DeadLetterRoute) -> bool {
        let Some(caller) = self.service.actors().acting_caller(route.owner.as_ref()) else {
            return true;
        };
        let budgets = self.budgets(&caller, &[Limit::Topics]);
        let (mut usage, view, now) = self.lock_usage();
        let counts = &mut TopicCounts::default();
        usage.reserve_topic(&view, &budgets, counts, &route.target, now).is_ok()
    }
}
