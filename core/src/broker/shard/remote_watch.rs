//! Watches other nodes for messages. All pulls of a subscription at one entry shard share one
//! long-poll request per node, which responds when the node has messages.

use std::time::Duration;

use super::pull_state::{ActivePull, PullSource};
use super::{InputContext, Shard};
use crate::broker::request::ReplyTo;
use crate::broker::routing::forwarder::ForwardTarget;
use crate::ids::{DiskId, RequestId, SubscriptionId};

/// The time for which a watched node holds the request while it has no messages.
const REMOTE_WATCH_DURATION: Duration = Duration::from_secs(5);

impl Shard {
    /// Starts watching a node for messages of a subscription, unless a watch already exists. If the
    /// forwarder is full, no watch starts and the pulls end at their deadlines.
    pub(super) fn watch_node(
        &mut self,
        subscription: SubscriptionId,
        node: DiskId,
        ctx: &mut InputContext<'_>,
    ) {
        let allocate_id = || self.request_ids.allocate();
        if let Some(id) =
            self.forwarder.start_watch(subscription, node, REMOTE_WATCH_DURATION, allocate_id)
        {
            self.send_attempt(id, ForwardTarget { disk: node, epochs: Vec::new() }, ctx);
        }
    }

    /// Notifies the pulls if the node has messages. Otherwise renews the watch while pulls remain.
    pub(super) fn on_remote_watch_done(
        &mut self,
        subscription: SubscriptionId,
        node: DiskId,
        is_available: bool,
        ctx: &mut InputContext<'_>,
    ) {
        let pulls = self.client_pulls_of(&subscription);
        if is_available {
            for pull in pulls {
                self.on_source_ready(pull, PullSource::Node(node), ctx);
            }
        } else if !pulls.is_empty() {
            self.watch_node(subscription, node, ctx);
        }
    }

    /// Retries a failed watch, or drops it if no pull needs it or the node has left the cluster.
    pub(super) fn retry_remote_watch(
        &mut self,
        id: RequestId,
        subscription: SubscriptionId,
        node: DiskId,
        ctx: &mut InputContext<'_>,
    ) {
        if self.client_pulls_of(&subscription).is_empty() || !self.view.nodes.contains_key(&node) {
            self.forwarder.remove_watch(id, subscription, node);
        } else {
            self.send_attempt(id, ForwardTarget { disk: node, epochs: Vec::new() }, ctx);
        }
    }

    /// Serves another node's watch on the partitions that this node leads.
    pub(super) fn serve_remote_watch(
        &mut self,
        reply: ReplyTo,
        subscription: SubscriptionId,
        duration: Duration,
        ctx: &mut InputContext<'_>,
    ) {
        let deadline = ctx.now.since_start + duration;
        self.start_pull(ActivePull::watch_only(reply, subscription, deadline), ctx);
    }

    fn client_pulls_of(&self, subscription: &SubscriptionId) -> Vec<RequestId> {
        let pulls = self.pulls.client_pulls().filter(|&(_, other)| other == subscription);
        pulls.map(|(id, _)| id).collect()
    }
}
