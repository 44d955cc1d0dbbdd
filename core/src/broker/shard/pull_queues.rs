//! The waiting pulls of each subscription at its entry shard, oldest first (rule S12).
//!
//! A queue holds the pulls of this node's clients, and one watch for each other node, which stands
//! for that node's oldest pull. The queue, and not each pull, watches the sources.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::check_limit;
use crate::ids::{DiskId, RequestId, SubscriptionId};
use crate::time::Time;

/// The longest time for which messages are kept for another node that was notified of them.
const TURN_DURATION: Duration = Duration::from_millis(100);

/// A pull's place in its queue: the start of its wait, and its id.
pub(super) type QueuePosition = (Time, RequestId);

/// The queues of all subscriptions and group members that have a waiting pull.
#[derive(Debug, Default)]
pub(super) struct PullQueues {
    by_subscription: BTreeMap<SubscriptionId, PullQueue>,
    by_id: BTreeMap<RequestId, SubscriptionId>,
    turn_ends: BTreeSet<(Time, SubscriptionId)>,
}

/// The pulls of one subscription that have found no messages. A pull keeps its place while it polls
/// again, so it loses nothing if another pull is faster.
#[derive(Debug)]
pub(super) struct PullQueue {
    /// The id in the queue's watches on shards, which is that of its first pull.
    pub(super) id: RequestId,
    /// The latest deadline of any pull so far, and so the end of those watches.
    pub(super) deadline: Time,
    pub(super) clients: BTreeSet<QueuePosition>,
    pub(super) peers: BTreeMap<QueuePosition, DiskId>,
    /// The node for whose poll the messages are kept, and the end of its turn.
    pub(super) turn: Option<(DiskId, Time)>,
}

impl PullQueues {
    pub(super) fn get(&self, subscription: &SubscriptionId) -> Option<&PullQueue> {
        self.by_subscription.get(subscription)
    }

    pub(super) fn subscription_of(&self, queue: RequestId) -> Option<&SubscriptionId> {
        self.by_id.get(&queue)
    }

    /// Adds a client's pull, or the watch of `peer`, unless it is in the queue already.
    pub(super) fn join(
        &mut self,
        subscription: &SubscriptionId,
        position: QueuePosition,
        peer: Option<DiskId>,
        deadline: Time,
    ) {
        let queue = self.by_subscription.entry(subscription.clone()).or_insert_with(|| {
            let (_, id) = position;
            self.by_id.insert(id, subscription.clone());
            PullQueue { id, deadline, clients: BTreeSet::new(), peers: BTreeMap::new(), turn: None }
        });
        queue.deadline = queue.deadline.max(deadline);
        if let Some(node) = peer {
            queue.peers.insert(position, node);
        } else {
            queue.clients.insert(position);
        }
    }

    /// Removes a pull if it is in the queue. The last pull takes the queue with it.
    pub(super) fn leave(&mut self, subscription: &SubscriptionId, position: QueuePosition) {
        let Some(queue) = self.by_subscription.get_mut(subscription) else { return };
        queue.clients.remove(&position);
        queue.peers.remove(&position);
        if queue.clients.is_empty() && queue.peers.is_empty() {
            self.by_id.remove(&queue.id);
            self.end_turn(subscription);
            self.by_subscription.remove(subscription);
        }
    }

    /// Keeps this node's messages from the pulls in the queue until `node` has polled.
    pub(super) fn begin_turn(&mut self, subscription: &SubscriptionId, node: DiskId, now: Time) {
        let Some(queue) = self.by_subscription.get_mut(subscription) else { return };
        debug_assert!(queue.turn.is_none(), "no node is notified during the turn of another");
        let end = now + TURN_DURATION;
        queue.turn = Some((node, end));
        self.turn_ends.insert((end, subscription.clone()));
    }

    pub(super) fn end_turn(&mut self, subscription: &SubscriptionId) {
        if let Some(queue) = self.by_subscription.get_mut(subscription)
            && let Some((_, end)) = queue.turn.take()
        {
            self.turn_ends.remove(&(end, subscription.clone()));
        }
    }

    /// Ends a turn whose node has not polled in time, and returns its subscription.
    pub(super) fn pop_expired_turn(&mut self, now: Time) -> Option<SubscriptionId> {
        if self.wakeup()? > now {
            return None;
        }
        let (_, subscription) = self.turn_ends.pop_first()?;
        self.end_turn(&subscription);
        Some(subscription)
    }

    /// Returns the earliest end of a turn.
    pub(super) fn wakeup(&self) -> Option<Time> {
        self.turn_ends.first().map(|(end, _)| *end)
    }

    pub(super) fn check(&self, pull_count: usize) -> Result<(), String> {
        check_limit("pull queues", self.by_id.len(), pull_count)?;
        check_limit("turns", self.turn_ends.len(), self.by_subscription.len())
    }
}
