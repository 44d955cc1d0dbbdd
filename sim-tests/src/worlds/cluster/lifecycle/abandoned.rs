//! Requests whose senders never return. The cluster must finish or drop each by itself.

use std::time::Duration;

use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{PartitionId, SubscriptionId};

use super::client::Client;
use super::topics::Topic;

/// Longest time until a sender leaves, or its node fails: a few round trips and syncs.
const PATIENCE_US_MAX: u64 = 100_000;
/// Longest downtime of that node. Most downtimes are long enough for a failover.
const DOWN_MS_MAX: u64 = 4_000;

/// An operation that a client has abandoned.
#[derive(Debug)]
pub(super) enum Abandoned {
    /// A topic whose deletion has an unknown outcome. It must be either gone or whole.
    Deletion(Topic),
    /// A subscription that must expire.
    Subscription(SubscriptionId),
}

impl Client {
    /// Sends a control request. During the faults, it may leave before the response, and the node
    /// may then fail.
    pub(super) async fn control_or_abandon(&mut self, request: ControlRequest) -> ControlResponse {
        let plan = self.shared.plan.clone();
        let abandons = !self.is_calm && self.rng.percent(plan.abandons_percent);
        // The node is drawn either way. Skipping the draw would change the runs of saved seeds.
        let Some((machine, node)) = self.pick_node().filter(|_| abandons) else {
            return self.control(request).await;
        };
        self.log(&format!("machine {}: {request:?} is abandoned", machine.number));
        let patience = Duration::from_micros(self.rng.log_range(200, PATIENCE_US_MAX));
        _ = tokio::time::timeout(patience, node.control(request)).await;
        self.shared.count("requests abandoned");
        self.is_in_doubt = true;
        if self.rng.chance(plan.aimed_percent)
            && let Some(machine) = self.shared.endpoints.aim(|one| one.number == machine.number)
        {
            let event = format!("a fault is aimed at machine {}", machine.number);
            self.shared.observer.log_world(&event);
            let down = Duration::from_millis(self.rng.range(10, DOWN_MS_MAX));
            machine.disrupt(self.rng.range(0, 2), down);
        }
        ControlResponse::Unknown
    }

    /// Waits until the calm cluster has dealt with everything that was abandoned.
    pub(super) async fn check_abandoned(mut self, all: Vec<Abandoned>) {
        for abandoned in all {
            match abandoned {
                Abandoned::Deletion(topic)
                    if !self.view().partitions.contains_key(&topic.first) => {}
                Abandoned::Deletion(mut topic) => {
                    while !self.view().settings.range_moves(&topic.name).is_empty() {
                        self.wait_for("the end of a move", &topic.name).await;
                    }
                    self.publish(&mut topic).await;
                    for message in &topic.messages {
                        self.read(&topic, message).await;
                    }
                    self.delete_topic(topic).await;
                }
                Abandoned::Subscription(id) => {
                    while self.view().subscriptions.contains_key(&id) {
                        self.wait_for("the expiry", &id).await;
                    }
                }
            }
        }
        let view = self.view();
        while let Some(held) = self.deleted_replica(&view).await {
            self.wait_for("the removal of a deleted partition from a machine", &held).await;
        }
    }

    /// Finds a machine that holds a partition that `view` has deleted.
    async fn deleted_replica(&self, view: &View) -> Option<(PartitionId, usize)> {
        for machine in self.shared.endpoints.all() {
            let Some(node) = machine.handle() else { continue };
            let shards = node.describe().await.unwrap_or_default();
            let mut held = shards.iter().flat_map(|shard| &shard.partitions);
            if let Some(found) = held.find(|held| view.partitions.has_deleted(held.partition)) {
                return Some((found.partition, machine.number));
            }
        }
        None
    }
}
