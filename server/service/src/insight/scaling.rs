//! Hot partitions, and the automatic splits and merges of topics that opt in.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cluster::topic::Resize;
use sprawl_core::ids::{PartitionId, TopicName};
use tokio::time::timeout;

use super::Insights;

/// The time in which the splits and merges of one sample must start. It is shorter than the
/// policy's cooldown, so a request never overlaps with its own repeat.
const ROUND_TIMEOUT: Duration = Duration::from_secs(5);

impl Insights<'_> {
    /// Returns the cluster's hot partitions. Off the coordinator, they are a few seconds old.
    pub fn hot_partitions(self) -> Arc<BTreeSet<PartitionId>> {
        self.state.map_or_else(Arc::default, |insight| insight.hot.borrow().clone())
    }

    /// Requests splits and merges in the background. The policy repeats those that do not happen.
    pub(super) fn resize_automatically(self, resizes: Vec<(TopicName, Resize)>) {
        if resizes.is_empty() {
            return;
        }
        let service = self.service.clone();
        tokio::spawn(timeout(ROUND_TIMEOUT, async move {
            for (topic, resize) in resizes {
                if let Err(error) = service.topics().start_resize(&topic, resize).await {
                    tracing::warn!(%topic, ?resize, %error, "an automatic resize failed");
                }
            }
        }));
    }
}
