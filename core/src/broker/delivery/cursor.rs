//! The leader's side of commits, rewinds and assignments (rules N7 to N9).
//!
//! A change that starts a new epoch stops the subscriber when its record is appended. A new one
//! starts from the committed cursor. No record of the old epoch can therefore follow the change.
//!
//! # N9. A commit acknowledges or rewinds
//!
//! A higher offset acknowledges everything below it. A lower one forgets acks, attempts and leases.
//! The partition rejects an old generation, and a member that is not its owner.
//!
//! *Without it:* a zombie's commit moves the cursor under the new owner.

use super::{Deliveries, InputTime, Lapse, PROGRESS_DELAY, Subscriber, attempt_records};
use crate::broker::command::Handoff;
use crate::broker::log::{Assignment, Attempt, ControlRecord, Cursor, RangeSet};
use crate::ids::{Offset, SubscriptionId};
use crate::time::Time;

impl Deliveries {
    /// The cursor with all answered acknowledgements; `None` unless the subscription is served and
    /// has no uncommitted change.
    pub(crate) fn settled_cursor(&self, id: &SubscriptionId) -> Option<&Cursor> {
        if self.changing.contains(id) {
            return None;
        }
        self.subscribers.get(id).map(Subscriber::cursor)
    }

    /// The number of leased messages of a subscription.
    pub(crate) fn leases_of(&self, id: &SubscriptionId) -> usize {
        self.subscribers.get(id).map_or(0, Subscriber::leases)
    }

    /// Whether a subscription has acknowledgements that are not written yet.
    pub(crate) fn has_unwritten_acks(&self, id: &SubscriptionId) -> bool {
        self.dirty.contains_key(id)
    }

    /// Acknowledges all messages below `below`, whether or not they were delivered.
    pub(crate) fn acknowledge_below(&mut self, id: &SubscriptionId, below: Offset, now: Time) {
        let Some(subscriber) = self.subscribers.get_mut(id) else { return };
        self.dirty.entry(id.clone()).or_default().insert(subscriber.cursor().floor(), below);
        self.flush_at.get_or_insert(now + PROGRESS_DELAY);
        for (deadline, offset) in subscriber.trim(below) {
            self.deadlines.remove(&(deadline, id.clone(), offset));
        }
        self.touched.insert(id.clone());
    }

    /// Acknowledges ranges of messages, whether or not they were delivered.
    pub(crate) fn acknowledge_ranges(&mut self, id: &SubscriptionId, ranges: &RangeSet, now: Time) {
        let Some(subscriber) = self.subscribers.get_mut(id) else { return };
        let dirty = self.dirty.entry(id.clone()).or_default();
        ranges.iter().for_each(|(first, end)| dirty.insert(first, end));
        self.flush_at.get_or_insert(now + PROGRESS_DELAY);
        for (deadline, offset) in subscriber.discard(ranges) {
            self.deadlines.remove(&(deadline, id.clone(), offset));
        }
        self.touched.insert(id.clone());
    }

    /// Starts or cancels a drain, or raises the generation, ahead of the record's commit.
    pub(crate) fn reassign(&mut self, id: &SubscriptionId, assignment: Assignment) {
        let Some(subscriber) = self.subscribers.get_mut(id) else { return };
        subscriber.reassign(assignment);
        if assignment.is_draining() {
            self.draining.insert(id.clone());
        } else {
            self.draining.remove(id);
        }
        self.changing.insert(id.clone());
        self.touched.insert(id.clone());
    }

    /// Ends all leases of an owner that has gone without leaving. Returns the attempts to commit.
    pub(crate) fn expire_all(
        &mut self,
        id: &SubscriptionId,
        handoff: Handoff,
        now: InputTime,
    ) -> Vec<ControlRecord> {
        let lapse = if handoff == Handoff::Replace { Lapse::Replaced } else { Lapse::Expired };
        let Some(subscriber) = self.subscribers.get(id) else { return Vec::new() };
        let leased = subscriber.deadlines().map(|(_, offset)| offset);
        let sent: Vec<Offset> = leased.filter(|offset| !subscriber.is_reserved(*offset)).collect();
        let expire = |offset| self.expire_lease(id, offset, lapse, now.cluster);
        let attempts: Vec<Attempt> = sent.into_iter().filter_map(expire).collect();
        attempt_records(id, &attempts)
    }

    /// Stops serving a subscription until a change of its epoch is committed. The caller has
    /// written its acknowledgements.
    pub(crate) fn suspend(&mut self, id: &SubscriptionId) {
        if let Some(subscriber) = self.subscribers.get_mut(id) {
            self.lapses.insert(id.clone(), subscriber.take_lapses());
        }
        self.remove_subscriber(id);
        self.parked.retain(|(_, other, _)| other != id);
        self.dead_letters.retain(|(other, _)| other != id);
        self.dead_letter_retries.retain(|(_, other, _)| other != id);
        self.changing.insert(id.clone());
    }

    /// Handles the commit of a cursor change. Returns whether the subscription was suspended for
    /// it, and must be served again.
    pub(crate) fn on_change_committed(&mut self, id: &SubscriptionId) -> bool {
        self.changing.remove(id) && !self.subscribers.contains_key(id)
    }

    /// A draining group whose previous owner holds no more leases.
    pub(crate) fn next_drained(&self) -> Option<&SubscriptionId> {
        self.draining.iter().find(|id| self.settled_cursor(id).is_some() && self.leases_of(id) == 0)
    }
}
