//! A node's counters of redriven and lost messages.

use sprawl_core::broker::status::QueueCounters;

use crate::handle::NodeHandle;

impl NodeHandle {
    /// Returns the sums over all shards, or `None` if the node has stopped.
    pub async fn queue_counters(&self) -> Option<QueueCounters> {
        let mut total = QueueCounters::default();
        for shard in &self.inspectors.shards {
            let counters = shard.run(|it, _| it.queue_counters()).await?;
            total.redriven += counters.redriven;
            total.trimmed_unacked += counters.trimmed_unacked;
        }
        Some(total)
    }
}
