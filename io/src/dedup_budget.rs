//! The memory budget of a node's dedup windows, of which each shard has an equal share.

use sprawl_core::broker::DedupUsage;

use crate::handle::NodeHandle;

impl NodeHandle {
    /// Sets the budget in bytes.
    pub async fn set_dedup_budget(&self, bytes: usize) {
        let shards = &self.inspectors.shards;
        let share = bytes / shards.len();
        for shard in shards {
            shard.run(move |it, _| it.set_dedup_budget(share)).await;
        }
    }

    /// Returns the memory of the dedup windows, or `None` if the node has stopped.
    pub async fn dedup_usage(&self) -> Option<DedupUsage> {
        let mut total = DedupUsage::default();
        for shard in &self.inspectors.shards {
            let usage = shard.run(|it, _| it.dedup_usage()).await?;
            total.bytes += usage.bytes;
            total.bytes_max += usage.bytes_max;
            total.evicted_ids += usage.evicted_ids;
        }
        Some(total)
    }
}
