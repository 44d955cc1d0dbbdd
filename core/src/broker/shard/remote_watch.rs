//! Watches other nodes for messages. All pulls of a subscription at one entry shard share one
//! long-poll request per node, which responds when the node has messages.

use std::time::Duration;

use super::pull::REMOTE_POLL_WAIT;
use super::pull_state::{ActivePull, PullSource};
use super::pull_turns::takes_turns;
use super::{InputContext, Shard};
use crate::broker::request::{ReplyTo, Request};
use crate::broker::routing::forwarder::{ForwardPurpose, ForwardTarget, RetryState};
use crate::ids::{DiskId, RequestId, SubscriptionId};
use crate::time::Time;
use crate::zoo::is_planted;

/// The time for which a watched node holds the request while it has no messages.
const REMOTE_WATCH_DURATION: Duration = Duration::from_secs(5);

impl Shard {
    /// Starts watching a node for the idle pulls of a subscription, unless a watch already exists.
    /// If the forwarder is full, no watch starts and the pulls end at their deadlines.
    pub(super) fn watch_node(
        &mut self,
        subscription: &SubscriptionId,
        node: DiskId,
        ctx: &mut InputContext<'_>,
    ) {
        if is_planted("pull-watches-no-node") {
            return;
        }
        let Some((since, _)) = self.pulls.oldest_idle_client(subscription) else { return };
        let duration = REMOTE_WATCH_DURATION;
        let waited = if takes_turns(subscription) {
            ctx.now.since_start.since(since)
        } else {
            Duration::ZERO
        };
        let request = Request::Await { subscription: subscription.clone(), duration, waited };
        let allocate_id = || self.request_ids.allocate();
        if let Some(id) =
            self.forwarder.start_watch(subscription.clone(), node, request, allocate_id)
        {
            self.send_attempt(id, ForwardTarget { disk: node, epochs: Vec::new() }, ctx);
        }
    }

    /// Wakes the oldest pull if the node has messages, and otherwise renews the watch.
    pub(super) fn on_remote_watch_done(
        &mut self,
        subscription: &SubscriptionId,
        node: DiskId,
        is_available: bool,
        ctx: &mut InputContext<'_>,
    ) {
        if !is_available {
            return self.watch_node(subscription, node, ctx);
        }
        let source = PullSource::Node(node);
        if let Some((_, id)) = self.pulls.oldest_idle_client(subscription) {
            // The response to its poll renews the watch.
            return self.on_source_ready(id, source, ctx);
        }
        self.fill_polling_pull(subscription, source, ctx);
        if takes_turns(subscription) {
            self.decline_turn(subscription.clone(), node, ctx);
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
        let queue = self.pulls.queues.get(&subscription);
        if queue.is_none_or(|queue| queue.clients.is_empty())
            || !self.view.nodes.contains_key(&node)
        {
            self.forwarder.remove_watch(id, subscription, node);
        } else {
            self.send_attempt(id, ForwardTarget { disk: node, epochs: Vec::new() }, ctx);
        }
    }

    /// Serves another node's watch on the partitions that this node leads. That node's oldest pull
    /// has `waited` so far.
    pub(super) fn serve_remote_watch(
        &mut self,
        reply: ReplyTo,
        subscription: SubscriptionId,
        duration: Duration,
        waited: Duration,
        ctx: &mut InputContext<'_>,
    ) {
        if duration.is_zero()
            && let Some(node) = self.inbound_requests.sender(reply)
        {
            self.end_turn_of(&subscription, node, ctx);
        }
        let now = ctx.now.since_start;
        // The wait may have begun before this node started.
        let since = Time(0) + now.since(Time(0)).saturating_sub(waited);
        self.start_pull(ActivePull::watch_only(reply, subscription, since, now + duration), ctx);
    }

    /// Tells a node, with a watch of no duration, that no pull here is waiting for its messages.
    fn decline_turn(
        &mut self,
        subscription: SubscriptionId,
        node: DiskId,
        ctx: &mut InputContext<'_>,
    ) {
        // Like a poll, the call is not retried. No pull has this id, so its response is dropped.
        let purpose = ForwardPurpose::Pull(self.request_ids.allocate());
        let request =
            Request::Await { subscription, duration: Duration::ZERO, waited: Duration::ZERO };
        let target = ForwardTarget { disk: node, epochs: Vec::new() };
        let retry = RetryState::new(ctx.now.since_start + REMOTE_POLL_WAIT);
        self.start_forward(purpose, request, target, retry, ctx);
    }
}
