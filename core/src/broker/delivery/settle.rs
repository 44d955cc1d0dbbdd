//! Settlements: acks, nacks, extensions and releases of delivered messages.

use super::{ConsumerId, Deliveries, InputTime, Lapse, LogIndex};
use crate::broker::log::Attempt;
use crate::broker::request::{AckToken, Settlement, StreamId};
use crate::ids::{Offset, SubscriptionId};
use crate::time::Time;
use crate::zoo::is_planted;

impl Deliveries {
    /// Applies a settlement. Returns whether it was accepted, and the attempt to commit, if any.
    /// The token must be of the cursor's epoch, and a member must own the partition. A nack,
    /// extension or release also needs the token's attempt to be leased.
    pub(crate) fn settle(
        &mut self,
        consumer: &ConsumerId,
        token: AckToken,
        settlement: Settlement,
        end: Offset,
        now: InputTime,
    ) -> (bool, Option<Attempt>) {
        let id = &consumer.subscription;
        let offset = token.offset;
        if offset >= end {
            return (false, None);
        }
        let Some(subscriber) = self.subscribers.get_mut(id) else {
            return (false, None);
        };
        if !subscriber.is_owned_by(consumer.member) {
            let is_accepted = is_planted("zombie-settles") && settlement == Settlement::Ack;
            if is_accepted {
                self.acknowledge(id, offset, now.time);
            }
            return (is_accepted, None);
        }
        // A stream's token may only name the partition, and may precede a rewind.
        let is_of_stream = matches!(settlement, Settlement::Probe(_) | Settlement::Disconnect(_));
        if !is_of_stream && !subscriber.stamp.is_epoch_of(token) {
            return (false, None);
        }
        if consumer.member.is_some() && matches!(settlement, Settlement::Nack { .. }) {
            // The nack ends this lease at once, so it needs no deadline.
            subscriber.adopt_lease(token, self.priorities.priority_of(offset), now.time);
        }
        match settlement {
            Settlement::Ack => (self.settle_ack(id, token, end, now.time), None),
            Settlement::Nack { .. } | Settlement::Release if !subscriber.is_leased(token) => {
                (false, None)
            }
            Settlement::Nack { delay, dead_letter } => {
                let retried = self.retry(id, offset, delay, dead_letter, now.cluster);
                (retried.is_some(), retried)
            }
            Settlement::Extend { .. } if is_planted("extension-ignored") => {
                (subscriber.is_leased(token), None)
            }
            Settlement::Extend { by } => {
                let to = now.time + by.unwrap_or_else(|| subscriber.ack_wait());
                let Some(before) = subscriber.extend(token, to) else {
                    return (false, None);
                };
                self.deadlines.remove(&(before, id.clone(), offset));
                self.deadlines.insert((to, id.clone(), offset));
                self.lease_changed(id, offset);
                (true, None)
            }
            Settlement::Release => {
                subscriber.on_returned(now.cluster);
                self.take_back(id, offset);
                (true, None)
            }
            Settlement::Probe(stream) => (subscriber.leases_of(stream).next().is_some(), None),
            Settlement::Disconnect(stream) => {
                if subscriber.leases_of(stream).next().is_some() {
                    subscriber.on_returned(now.cluster);
                }
                self.disconnect(id, stream, token, now.time);
                (true, None)
            }
        }
    }

    /// Ends the leases of a broken stream. Only a suspect that `token` names reached the client;
    /// the stream's node releases any other.
    fn disconnect(&mut self, id: &SubscriptionId, stream: StreamId, token: AckToken, now: Time) {
        let Some(subscriber) = self.subscribers.get(id) else { return };
        for offset in subscriber.leases_of(stream).collect::<Vec<_>>() {
            let Some(subscriber) = self.subscribers.get_mut(id) else { return };
            if subscriber.excuse(offset, Lapse::Disconnected) {
                self.take_back(id, offset);
            } else if offset == token.offset
                && let Some(before) = subscriber.extend(token, now)
            {
                // The timer counts the attempt, as soon as the disk has space for it.
                self.deadlines.remove(&(before, id.clone(), offset));
                self.deadlines.insert((now, id.clone(), offset));
            }
        }
    }

    /// Accepts an ack if the message may have been delivered to the subscription in any attempt
    /// (rule S5), and if a group's keys stay in order (rule N12).
    fn settle_ack(&mut self, id: &SubscriptionId, token: AckToken, end: Offset, now: Time) -> bool {
        let (Some(subscriber), offset) = (self.subscribers.get(id), token.offset) else {
            return false;
        };
        let is_dropped = is_planted("late-ack-dropped") && !subscriber.is_leased(token);
        if subscriber.cursor().contains(offset) || is_dropped {
            return true;
        }
        let is_accepted = subscriber.accepts_member_ack(token).unwrap_or_else(|| {
            let delayed = self.delays.offsets();
            let priorities = &self.priorities;
            // An ack next to an acknowledged range does not fragment the cursor further.
            let fits = subscriber.cursor().touches(offset)
                || !subscriber.is_fragmented(LogIndex { end, delayed, priorities });
            subscriber.was_delivered(offset) || subscriber.is_inherited(offset) && fits
        });
        if is_accepted {
            self.acknowledge(id, offset, now);
        } else if subscriber.is_inherited_lease(offset) {
            // The member will not settle it again, and it withholds all later messages.
            self.take_back(id, offset);
        }
        is_accepted
    }

    /// Ends the lease of a sent message without counting an attempt.
    pub(super) fn take_back(&mut self, id: &SubscriptionId, offset: Offset) {
        self.revoke_after(id, offset);
        self.release(id, offset);
        self.lease_changed(id, offset);
    }
}
