//! The link over which the service layer applies quotas to the dead letters of a shard.

use std::sync::Arc;

use sprawl_core::broker::dead_letter_gate::{Allowances, UsageByTopic};
use tokio::sync::oneshot;

/// A handle on the dead letters of one shard. Clones refer to the same shard.
#[derive(Clone)]
pub struct DeadLetterLink(
    pub(crate) Arc<dyn Fn(Allowances, oneshot::Sender<UsageByTopic>) + Send + Sync>,
);

impl DeadLetterLink {
    /// Replaces the shard's allowances, and returns their usage since the previous call. The result
    /// is empty if the node has stopped.
    pub async fn renew(&self, allowances: Allowances) -> UsageByTopic {
        let (reply, pending) = oneshot::channel();
        (self.0)(allowances, reply);
        pending.await.unwrap_or_default()
    }
}

impl std::fmt::Debug for DeadLetterLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DeadLetterLink").finish_non_exhaustive()
    }
}
