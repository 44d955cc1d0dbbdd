//! Fills a pull from several partitions (rule R7).
//!
//! Collected messages are already leased, so the search for more has a short deadline. A source
//! that misses it is overdue: its late messages are released, and no pull of the subscription asks
//! it until then, because that pull would receive newer messages first.

use std::time::Duration;

use super::delivery::{DELIVERY_BYTES_MAX, Delivered};
use super::desk::ReplyTo;
use super::routing::Place;
use super::shard::Shard;
use crate::ids::RequestId;
use crate::machine::{Now, Response, ShardEffect, Verdict};

/// The longest search for more messages. It also ends after a tenth of the lease.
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

    /// Answers a pull whose source has missed the deadline. It stays until the source answers.
    pub(super) fn on_fill_timeout(
        &mut self,
        id: RequestId,
        now: Now,
        effects: &mut Vec<ShardEffect>,
    ) {
        let Some(pull) = self.routes.pulls.get_mut(&id) else { return };
        let Some(source) = pull.source.filter(|_| !pull.collected.is_empty()) else { return };
        pull.is_abandoned = true;
        self.routes.overdue.entry((pull.subscription.clone(), source)).or_default();
        let response = Response::Pulled(std::mem::take(&mut pull.collected));
        self.bench.desk(now, effects).answer(pull.reply, response);
    }

    /// Releases the messages of an overdue source, and resumes the pulls that waited for it.
    pub(super) fn on_late_response(
        &mut self,
        id: RequestId,
        response: Response,
        now: Now,
        effects: &mut Vec<ShardEffect>,
    ) {
        let Some(pull) = self.routes.pulls.remove(&id) else { return };
        if let Response::Pulled(messages) = response
            && !messages.is_empty()
        {
            let tokens = messages.into_iter().map(|message| message.token).collect();
            let subscription = &pull.subscription;
            self.settle(ReplyTo::Nobody, subscription, tokens, Verdict::Release, now, effects);
        }
        let key = pull.source.map(|source| (pull.subscription, source));
        for waiting in key.and_then(|key| self.routes.overdue.remove(&key)).unwrap_or_default() {
            self.ask(waiting, now, effects);
        }
    }

    /// Keeps a pull away from overdue sources. A pull that has messages skips them, and also nodes
    /// that are down. An empty one asks them last; returns true if it has to wait for one now.
    pub(super) fn waits_for_overdue(&mut self, id: RequestId) -> bool {
        let Some(pull) = self.routes.pulls.get_mut(&id) else { return false };
        let overdue = &mut self.routes.overdue;
        let is_overdue = |place: &Place| {
            !overdue.is_empty() && overdue.contains_key(&(pull.subscription.clone(), *place))
        };
        if !pull.collected.is_empty() {
            let is_down =
                |place: &Place| matches!(place, Place::Node(node) if !self.view.is_up(*node));
            pull.to_ask.retain(|place| !is_overdue(place) && !is_down(place));
            return false;
        }
        if let Some(at) = pull.to_ask.iter().position(|place| !is_overdue(place)) {
            pull.to_ask.rotate_left(at);
            return false;
        }
        let Some(&place) = pull.to_ask.front() else { return false };
        overdue.entry((pull.subscription.clone(), place)).or_default().push(id);
        pull.asking = true;
        true
    }
}
