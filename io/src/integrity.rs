//! A node's reports on its damage and its health.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use sprawl_core::broker::integrity::{RepairCounters, ReplicaDamage};
use sprawl_core::broker::status::CursorLag;
use sprawl_core::health::Concern;
use sprawl_core::ids::{EntryIndex, PartitionId, SubscriptionId};
use sprawl_core::tasks::TaskHost;

use crate::handle::NodeHandle;
use crate::scrubber::Scrubber;

/// These methods return `None` if the node has stopped.
impl NodeHandle {
    /// Returns the node's damaged replicas, and the totals of its repairs.
    pub async fn damage(&self) -> Option<(Vec<ReplicaDamage>, RepairCounters)> {
        let mut all = Vec::new();
        let mut totals = RepairCounters::default();
        for shard in &self.inspectors.shards {
            let (damage, repairs) =
                shard.run(|it, _| (it.partitions().damage(), it.repairs())).await?;
            all.extend(damage);
            totals.copied += repairs.copied;
            totals.given_up += repairs.given_up;
        }
        all.sort_by(|one, other| (&one.topic, one.number).cmp(&(&other.topic, other.number)));
        Some((all, totals))
    }

    /// Calls [`sprawl_core::broker::shard::Partitions::accept_loss`].
    pub async fn accept_loss(&self, of: PartitionId, entries: Range<EntryIndex>) -> Option<bool> {
        self.inspectors
            .shard_of(of)
            .run(move |it, _| it.partitions_mut().accept_loss(of, &entries))
            .await
    }

    /// Returns the cluster's unavailable partitions, and the concerns of the partitions and tasks
    /// that this node leads.
    pub async fn concerns(&self) -> Option<Vec<Concern>> {
        let mut all: Vec<_> = Concern::of_view(&self.view()).collect();
        for shard in &self.inspectors.shards {
            all.extend(shard.run(|it, now| it.concerns(now.since_start)).await?);
        }
        // The task host starts with its first task.
        all.extend(self.inspectors.tasks.run(TaskHost::concerns).await.unwrap_or_default());
        Some(all)
    }

    /// Returns the lag of some subscriptions in the partitions that this node serves.
    pub async fn lags(&self, of: BTreeSet<SubscriptionId>) -> Option<Vec<CursorLag>> {
        let wanted = Arc::new(of);
        let mut all = Vec::new();
        for shard in &self.inspectors.shards {
            let wanted = wanted.clone();
            let lags =
                shard.run(move |it, now| it.lags(it.cluster_time(now), &|id| wanted.contains(id)));
            all.extend(lags.await?);
        }
        Some(all)
    }

    /// Returns the scrubber, which is idle until it is configured.
    #[must_use]
    pub fn scrubber(&self) -> &Arc<Scrubber> {
        &self.scrubber
    }
}
