//! Message transport between the shards of one node.
//!
//! The shards share a process, so messages travel over channels without serialization.

use sprawl_core::broker::event::Message;
use sprawl_core::ids::ShardId;
use tokio::sync::mpsc;

/// Delivers messages between shards: at most once, and in order for each pair of shards.
#[derive(Clone, Debug)]
pub(crate) struct Transport {
    shards: std::sync::Arc<[mpsc::UnboundedSender<(ShardId, Message)>]>,
}

impl Transport {
    /// Creates a transport from each shard's channel. The channels are bounded by the work that the
    /// shards have in flight (core's `FORWARDS_MAX`, `PULLS_MAX`, `WATCHERS_MAX`).
    pub(crate) fn new(shards: Vec<mpsc::UnboundedSender<(ShardId, Message)>>) -> Self {
        Self { shards: shards.into() }
    }

    /// Sends a message. It is lost if the receiver has stopped, which the sender detects by
    /// timeout.
    pub(crate) fn send(&self, from: ShardId, to: ShardId, message: Message) {
        let shard = self.shards.get(usize::from(to.0));
        if shard.is_none_or(|shard| shard.send((from, message)).is_err()) {
            tracing::debug!(to = to.0, "dropped a message to a stopped shard");
        }
    }
}
