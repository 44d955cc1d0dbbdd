//! MirrorLeavesLocalConsumer: both clusters have a subscription of the same name. The one at the
//! source acknowledges everything, and the one at the target is used, but acknowledges nothing.

use sprawl_core::broker::command::CursorAction;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::ids::{NUMBER_MAX, Offset, SubscriptionId};
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;

use super::client::{BACKOFF_MS, Client, RESPONSE_TIMEOUT};
use crate::invariants::mirrors::Side;
use crate::invariants::wording;
use crate::worlds::cluster::machine::Machine;

/// The time that the mirror gets to copy the last acknowledgements, if it wrongly does.
const COPY_PAUSE_MS: u64 = 2_000;

impl Client {
    /// Subscribes at the source, pulls from the copy, and then acknowledges at the source.
    pub(super) async fn use_local_consumer(mut self) {
        let world = self.world.clone();
        while !world.source.observer.newest_view().subscriptions.contains_key(&cache_id()) {
            let request = ControlRequest::Subscribe {
                id: cache_id(),
                topics: vec!["orders.*".parse().expect("the pattern is valid")],
                from: StartFrom::Earliest,
                // A dead letter would acknowledge its original.
                delivery: DeliveryPatch { max_deliver: Some(1_000), ..DeliveryPatch::default() },
            };
            self.change_source(request).await;
            self.pause(BACKOFF_MS).await;
        }
        self.await_target_views(|view| view.level >= SAFE_DEFAULTS_LEVEL).await;
        let path = format!("/subscriptions/{}/messages?max=1&wait=0s", cache_id());
        while self.http(&path, None, RESPONSE_TIMEOUT).await.ok().is_none() {
            self.pause(BACKOFF_MS).await;
        }
        // A partition's leader enforces the rule once its view shows the use.
        let version = world.target.observer.newest_view().version;
        self.await_target_views(|view| view.version >= version).await;
        self.acknowledge_all().await;
    }

    /// Checks the copy, and deletes the source's subscription, so that a switchover is possible.
    pub(super) async fn check_local_consumer(&mut self) {
        let world = self.world.clone();
        self.acknowledge_all().await;
        self.pause(COPY_PAUSE_MS).await;
        let lasting = self.read_logs(Side::Target, "").await;
        for partition in world.partitions(Side::Target) {
            let floor = self.read_target_acks(&cache_id(), partition).await.floor;
            if let Some(at) = lasting.keys().find(|at| at.0 == partition && at.1 < floor.0) {
                let detail = format!(
                    "{} is acknowledged for a consumer that the target uses",
                    wording::topic_position(*at)
                );
                world.findings.violated("MirrorLeavesLocalConsumer", detail);
            }
        }
        while world.source.observer.newest_view().subscriptions.contains_key(&cache_id()) {
            self.change_source(ControlRequest::Unsubscribe { id: cache_id() }).await;
            self.pause(BACKOFF_MS).await;
        }
    }

    async fn acknowledge_all(&mut self) {
        for partition in self.world.partitions(Side::Source) {
            let all = CursorAction::Acknowledge(vec![(Offset(0), Offset(NUMBER_MAX))]);
            self.on_cursor(&cache_id(), Side::Source, partition, all).await;
        }
    }

    /// Waits until the view of each running node of the target meets a condition.
    async fn await_target_views(&mut self, is_met: impl Fn(&View) -> bool) {
        loop {
            let machines = self.world.target.endpoints.all();
            let views: Vec<_> =
                machines.iter().filter_map(Machine::handle).map(|node| node.view()).collect();
            if !views.is_empty() && views.iter().all(|view| is_met(view)) {
                return;
            }
            self.pause(BACKOFF_MS).await;
        }
    }
}

fn cache_id() -> SubscriptionId {
    "cache".parse().expect("the subscription id is valid")
}
