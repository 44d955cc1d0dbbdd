//! Delivery to the group member that owns the partition, in key order (rules N6, N11 and N12).
//!
//! # N12. A retry revokes the later leases of its key
//!
//! The revoked leases count no attempt, and their acks are expired. A new leader does not know the
//! earlier leases, so it accepts their acks only in offset order, and none beyond a recorded retry.
//!
//! *Without it:* a member nacks the first message of a key and acks the second, and the first is
//! applied last.

use std::ops::Range;

use super::{Lease, ParkedRetry, RetryStep, Subscriber};
use crate::broker::delivery::key_order::DeliveryId;
use crate::broker::log::{Assignment, Ownership, Record};
use crate::broker::request::AckToken;
use crate::ids::{Generation, MemberId, Offset, Priority, SubscriptionId};
use crate::time::{Time, WallTime};
use crate::zoo::is_planted;

/// A reserved message that was read, but may not be sent yet. Its lease has ended.
pub(in crate::broker::delivery) struct Withheld {
    /// The deadline of the lease.
    pub(in crate::broker::delivery) deadline: Time,
    /// The next step, if the message itself awaits a retry or dead-lettering.
    pub(in crate::broker::delivery) next: Option<RetryStep>,
}

impl Subscriber {
    /// The id under which the messages are pulled: the owner's, or else the subscription's.
    pub(in crate::broker::delivery) fn consumer(&self) -> &SubscriptionId {
        &self.consumer
    }

    /// Whether `member` may pull and settle. `None` stands for a consumer outside any group.
    pub(in crate::broker::delivery) fn is_owned_by(&self, member: Option<MemberId>) -> bool {
        let Assignment { generation, owner, .. } = self.cursor.ownership().assignment;
        member == owner && (owner.is_some() || generation == Generation(0))
    }

    pub(in crate::broker::delivery) fn is_draining(&self) -> bool {
        self.cursor.ownership().assignment.is_draining()
    }

    /// Applies an assignment that keeps the owner.
    pub(in crate::broker::delivery) fn reassign(&mut self, assignment: Assignment) {
        self.cursor.set_ownership(Ownership { assignment, ..*self.cursor.ownership() });
    }

    /// Starts a pull of a member that has received the delivery `received`.
    pub(super) fn begin_pull(&mut self, received: Option<DeliveryId>) {
        if let Some(keys) = &mut self.keys {
            keys.begin_pull(received);
        }
    }

    /// Ends a member's pull, whose last message was `last_sent`.
    pub(in crate::broker::delivery) fn end_pull(&mut self, last_sent: Option<DeliveryId>) {
        if let Some(keys) = &mut self.keys {
            keys.end_pull(last_sent);
        }
    }

    /// Whether an earlier message of the same key keeps this one out of the current pull. While
    /// the pull `is_reserving`, a reserved message counts as part of it.
    ///
    /// A retry is sent without the later messages of its key. Their revoked tokens equal the new
    /// ones, so a stale ack could otherwise settle them before the retry succeeds.
    fn is_blocked(&self, offset: Offset, is_reserving: bool) -> bool {
        let Some(keys) = self.keys.as_deref() else { return false };
        if is_planted("retry-overtaken") {
            return false;
        }
        let Some(previous) = keys.previous(offset) else { return false };
        !self.leases.get(&previous).is_some_and(|lease| {
            let is_ahead =
                if lease.is_sent { keys.is_in_current_run(previous) } else { is_reserving };
            is_ahead && lease.attempt == 1 && !lease.is_suspect
        })
    }

    /// Decides whether a chosen message may be reserved, and holds it if not. A reserved message
    /// makes the next one of its key ready, so that one pull can carry both.
    pub(super) fn may_reserve(&mut self, offset: Offset, priority: Priority) -> bool {
        let is_blocked = self.is_blocked(offset, true);
        let Some(keys) = &mut self.keys else { return true };
        if is_blocked {
            keys.hold(offset, priority);
        } else if let Some((next, priority)) = keys.release_next(offset) {
            self.ready.insert(next, priority, self.cursor.attempts(next));
        }
        !is_blocked
    }

    /// Learns the key of a reserved message, and ends its lease if it may not be sent now.
    pub(in crate::broker::delivery) fn withhold(
        &mut self,
        record: &Record,
        now: WallTime,
    ) -> Option<Withheld> {
        let offset = record.header().offset;
        let priority = self.keys.as_ref().and(self.leases.get(&offset))?.priority;
        let is_new = self.keys.as_mut()?.learn(record);
        let next = if is_new { self.resume_retry(offset, priority, now) } else { None };
        if next.is_none() {
            let is_blocked = self.is_blocked(offset, false);
            let keys = self.keys.as_mut()?;
            if !is_blocked {
                keys.on_sent(offset);
                return None;
            }
            keys.hold(offset, priority);
        }
        self.end_lease(offset).map(|lease| Withheld { deadline: lease.deadline, next })
    }

    /// Resumes the recorded backoff or dead-lettering of a message whose key has just been learned.
    fn resume_retry(
        &mut self,
        offset: Offset,
        priority: Priority,
        now: WallTime,
    ) -> Option<RetryStep> {
        let rejected = self.keys.as_mut()?.rejected.remove(&offset);
        let (attempt, due) = self.cursor.redelivery(offset)?;
        if rejected || self.exceeds_max_deliver(attempt) {
            self.dead_lettering.insert(offset, rejected);
            return Some(RetryStep::DeadLetter);
        }
        if due <= now {
            return None;
        }
        self.parked
            .insert(offset, ParkedRetry { attempt, priority, due, committed: true, rejected });
        Some(RetryStep::Wait(due))
    }

    /// Revokes the later leases of a message's key, because the message will be sent again. If the
    /// key is unknown, revokes all later leases. Returns their deadlines.
    pub(in crate::broker::delivery) fn revoke_after(
        &mut self,
        offset: Offset,
    ) -> Vec<(Time, Offset)> {
        let Some(keys) = self.keys.as_deref() else { return Vec::new() };
        if is_planted("retry-overtaken") {
            return Vec::new();
        }
        self.inherited_end = self.inherited_end.min(offset.next());
        let is_sent = |at: &Offset| self.leases.get(at).is_some_and(|lease| lease.is_sent);
        let later: Vec<Offset> = if keys.inherited.contains(&offset) {
            keys.inherited.range(offset.next()..).copied().filter(is_sent).collect()
        } else {
            keys.following(offset).take_while(is_sent).collect()
        };
        let revoke = |offset| {
            let lease = self.end_lease(offset)?;
            let keys = self.keys.as_mut()?;
            if !keys.inherited.remove(&offset) {
                keys.revoke(offset, lease.priority);
            }
            Some((lease.deadline, offset))
        };
        later.into_iter().filter_map(revoke).collect()
    }

    /// Restores the lease of a delivery by an earlier leader, if this one has not read the message.
    /// A nack can then keep the later messages of its key behind the retry.
    pub(in crate::broker::delivery) fn adopt_lease(
        &mut self,
        token: AckToken,
        priority: Priority,
        deadline: Time,
    ) {
        let offset = token.offset;
        let attempt = self.cursor.attempts(token.offset);
        let is_unread = self.is_inherited(offset)
            && !self.cursor.contains(offset)
            && !self.is_tracked(offset)
            && token.is_attempt(attempt);
        if is_unread && let Some(keys) = &mut self.keys {
            keys.inherited.insert(offset);
            let lease = Lease::sent(deadline, attempt, priority);
            self.leases.insert(offset, Lease { is_suspect: token.is_suspect(), ..lease });
        }
    }

    /// Leaves an inherited message to the scan, which learns its key. Returns `false` if the
    /// message is not inherited.
    pub(super) fn disinherit(&mut self, offset: Offset) -> bool {
        self.keys.as_mut().is_some_and(|keys| keys.inherited.remove(&offset))
    }

    /// Records whether a member rejected a message that has yet to be read.
    pub(super) fn defer_rejection(&mut self, offset: Offset, is_rejected: bool) {
        if is_rejected && let Some(keys) = &mut self.keys {
            keys.rejected.insert(offset);
        }
    }

    /// Whether a member may acknowledge the message; `None` outside a group.
    pub(in crate::broker::delivery) fn accepts_member_ack(&self, token: AckToken) -> Option<bool> {
        let keys = self.keys.as_deref()?;
        let offset = token.offset;
        if keys.inherited.contains(&offset) {
            return Some(keys.inherited.first() == Some(&offset));
        }
        if !self.stamp.is_on(token) {
            // Acks of earlier messages may have been lost with the leader that issued the token.
            return Some(offset == self.cursor.floor() && self.is_inherited(offset));
        }
        let is_leased = self.leases.get(&offset).is_some_and(|lease| lease.is_sent);
        Some(is_leased || self.was_delivered(offset) && keys.allows_late_ack(offset))
    }

    /// Whether an earlier leader leased the message, and its key is still unknown.
    pub(in crate::broker::delivery) fn is_inherited_lease(&self, offset: Offset) -> bool {
        self.keys.as_ref().is_some_and(|keys| keys.inherited.contains(&offset))
    }

    /// Removes an acknowledged message from the key order, which may release the next of its key.
    pub(super) fn forget_key(&mut self, offset: Offset) {
        if let Some((next, priority)) = self.keys.as_mut().and_then(|keys| keys.forget(offset)) {
            self.ready.insert(next, priority, self.cursor.attempts(next));
        }
    }

    /// Removes a range of messages from the key order. Some may become ready meanwhile, so the
    /// caller cleans the ready queue afterwards.
    pub(super) fn forget_keys(&mut self, range: Range<Offset>) {
        let offsets = self.keys.as_ref().map(|keys| keys.offsets_in(range));
        offsets.into_iter().flatten().for_each(|offset| self.forget_key(offset));
    }
}
