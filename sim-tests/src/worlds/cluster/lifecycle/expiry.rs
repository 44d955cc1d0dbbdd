//! SubscriptionKeepsTime: a subscription outlives its `expires` while a consumer pulls, and is
//! deleted soon after it has been idle for that long.

use std::time::Duration;

use sprawl_core::cluster::subscription::{DeliveryPatch, Expires, StartFrom};

use super::abandoned::Abandoned;
use super::client::{Client, Timer, pull_request};
use super::topics::Topic;
use crate::time::elapsed;

/// The idle time of the subscription. The minimum of the HTTP API is too long for a run; the
/// core needs only a few times the interval at which uses are recorded.
const EXPIRES: Duration = Duration::from_secs(6);
/// A shard reports a use once a second, and the metadata rounds its time down.
const UNRECORDED_MAX: Duration = Duration::from_secs(2);
/// The controller's grace period of a quarter of `EXPIRES`, and two sweeps.
const GRACE: Duration = Duration::from_millis(3_500);

impl Client {
    /// Uses a subscription for a while, and never returns to it.
    pub(super) async fn leave_subscription(&mut self, topic: &Topic) {
        let id = self.subscription();
        let delivery =
            DeliveryPatch { expires: Some(Expires::After(EXPIRES)), ..DeliveryPatch::default() };
        self.subscribe(topic, StartFrom::Earliest, delivery).await;
        let until = elapsed() + if self.is_calm { EXPIRES + GRACE } else { EXPIRES / 3 };
        let mut used = elapsed();
        while elapsed() < until {
            used = elapsed();
            self.pull(pull_request(&id, 1)).await;
        }
        if !self.is_calm {
            // The subscription keeps its name until it expires.
            self.is_in_doubt = true;
            return self.shared.progress().abandoned.push(Abandoned::Subscription(id));
        }
        let least = Timer::started(used, EXPIRES - UNRECORDED_MAX);
        let most = Timer::started(used, EXPIRES + GRACE);
        while self.view().subscriptions.contains_key(&id) {
            if most.is_overdue() {
                let detail = format!("the subscription still exists after an idle time of {most}");
                self.violated("SubscriptionKeepsTime", &detail);
            }
            self.wait_for("the expiry", &id).await;
        }
        if least.is_running() {
            let detail = format!("the subscription was deleted within an idle time of {least}");
            self.violated("SubscriptionKeepsTime", &detail);
        }
        self.shared.count("subscriptions expired");
    }
}
