//! Fills a pull from several partitions (rule R7).
//!
//! Collected messages are already leased, so the search for more has a short deadline, after which
//! no further source is asked. A source that was asked is always awaited: it may have leased
//! messages, and the client's next pull, through any node, would overtake them.

use std::time::Duration;

use super::delivery::{DELIVERY_BYTES_MAX, Delivered};
use super::routing::Place;
use super::shard::Shard;
use crate::ids::RequestId;
use crate::machine::{Now, Response, ShardEffect};

/// The longest time in which further sources are asked; at most a tenth of the lease.
const FILL_WAIT_MAX: Duration = Duration::from_millis(500);

impl Shard {
    /// Adds a source's messages to a pull, and asks for more if there is room and time.
    pub(super) fn collect(
        &mut self,
        id: RequestId,
        messages: Vec<Delivered>,
        now: Now,
        effects: &mut Vec<ShardEffect>,
    ) {
        let Some(pull) = self.routes.pulls.get_mut(&id) else { return };
        let subscription = self.view.subscriptions.get(&pull.subscription);
        let is_first = pull.collected.is_empty();
        pull.collected_bytes += messages.iter().map(|one| one.record.len()).sum::<usize>();
        pull.collected.extend(messages);
        let has_room =
            pull.collected.len() < pull.count_max && pull.collected_bytes < DELIVERY_BYTES_MAX;
        let subscription =
            subscription.filter(|held| has_room && self.view.partitions_of(held).nth(1).is_some());
        let Some(subscription) = subscription else {
            return self.end_filled(id, now, effects);
        };
        if is_first {
            self.routes.pull_deadlines.remove(&(pull.deadline, id));
            let wait = FILL_WAIT_MAX.min(subscription.delivery.ack_wait / 10);
            pull.deadline = now.since_start + wait;
            self.routes.pull_deadlines.insert((pull.deadline, id), ());
        }
        // A shard answers from one partition, whereas another node has asked all of its shards.
        if let Some(place @ Place::Shard(_)) = pull.source
            && !pull.to_ask.contains(&place)
        {
            pull.to_ask.push_front(place);
        }
        self.ask(id, now, effects);
    }

    /// Answers a pull with the messages that it has collected.
    pub(super) fn end_filled(&mut self, id: RequestId, now: Now, effects: &mut Vec<ShardEffect>) {
        let Some(pull) = self.routes.pulls.get_mut(&id) else { return };
        let messages = std::mem::take(&mut pull.collected);
        self.end_pull(id, Response::Pulled(messages), now, effects);
    }

    /// Keeps a pull that has messages from asking nodes that are down, or past its deadline.
    pub(super) fn limit_fill(&mut self, id: RequestId, now: Now) {
        let Some(pull) = self.routes.pulls.get_mut(&id) else { return };
        if pull.collected.is_empty() {
            return;
        }
        let is_late = pull.deadline <= now.since_start;
        let is_down = |place: &Place| matches!(place, Place::Node(node) if !self.view.is_up(*node));
        pull.to_ask.retain(|place| !is_late && !is_down(place));
    }
}
