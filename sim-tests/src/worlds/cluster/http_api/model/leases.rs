//! The ends of leases: settlements, timeouts and changes of the owner, and what follows from them.

use super::{Arrival, Cursor, Message, Model, Pending, Place};
use crate::worlds::cluster::http_api::times::{Window, millis};

/// The time in which a partition learns that a consumer has finished the keys that moved to it.
const BARRIER_MS: u64 = 1_500;

/// A delivery whose token the client has.
#[derive(Clone)]
pub(crate) struct Delivery {
    pub(crate) consumer: String,
    pub(crate) member: Option<String>,
    pub(crate) place: Place,
    pub(crate) offset: u64,
    pub(crate) epoch: u64,
    pub(crate) token: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Settlement {
    Ack,
    Nack { delay: Option<u64>, is_rejected: bool },
    Release,
    Extend { by: Option<u64> },
}

impl Model {
    /// Applies the timers that have ended by `now`.
    pub(crate) fn advance(&mut self, now: u64) {
        self.now = now;
        self.note_barriers();
        while let Some((deadline, id, place, offset)) = self.first_expired_lease() {
            self.count("expired leases");
            let pending = self.pending_mut(&id, &place, offset);
            let is_prefetched = pending.lease.take().is_some_and(|lease| lease.is_prefetched);
            if is_prefetched && !pending.is_suspect {
                self.count("suspects");
                for offset in self.revoke_after(&id, &place, offset).into_iter().chain([offset]) {
                    self.pending_mut(&id, &place, offset).is_suspect = true;
                }
            } else {
                let timeout = Settlement::Nack { delay: None, is_rejected: false };
                self.end_attempt(&id, &place, offset, timeout, deadline);
            }
        }
        self.hand_over();
    }

    /// Gives each partition whose owner has left or has no more leases to its new owner.
    pub(crate) fn hand_over(&mut self) {
        for id in Vec::from_iter(self.consumers.keys().cloned()) {
            for place in self.places_read_by(&id) {
                let consumer = &self.consumers[&id];
                let cursor = &consumer.cursors[&place];
                let stays =
                    consumer.members().iter().any(|it| Some(&it.id) == cursor.owner.as_ref());
                if cursor.is_draining() && (cursor.leases() == 0 || !stays) {
                    self.begin_epoch(&id, &place);
                    let cursor = self.cursor_mut(&id, &place);
                    cursor.owner = cursor.target.clone();
                }
            }
        }
    }

    /// Whether a token is that of a current lease.
    pub(crate) fn is_leased(&self, delivery: &Delivery) -> bool {
        let lease = self.pending_of(delivery).and_then(|pending| pending.lease.as_ref());
        lease.is_some_and(|lease| lease.token == delivery.token)
    }

    /// Whether a token is of a partition that is about to change its owner.
    pub(crate) fn is_draining(&self, delivery: &Delivery) -> bool {
        let consumer = self.consumers.get(&delivery.consumer);
        consumer.and_then(|it| it.cursors.get(&delivery.place)).is_some_and(Cursor::is_draining)
    }

    /// Whether a message becomes a dead letter if its current attempt fails.
    pub(crate) fn is_last_attempt(&self, delivery: &Delivery) -> bool {
        let limit = self.consumers[&delivery.consumer].settings["max_deliver"].as_u64();
        self.pending_of(delivery).map(|pending| pending.attempt) >= limit
    }

    /// Whether the manual leaves it open if a late ack counts: after the release of a first
    /// attempt, or behind another message of a group's key.
    pub(crate) fn is_late_ack_open(&self, delivery: &Delivery) -> bool {
        let Some(pending) = self.pending_of(delivery) else { return false };
        let Delivery { consumer, place, offset, .. } = delivery;
        let has_earlier = self.in_order_with(consumer, place, *offset).first() < Some(offset);
        let is_released = pending.attempt == 1 && !pending.is_suspect;
        delivery.member.is_some() && pending.lease.is_none() && pending.may_be_skipped
            || pending.lease.is_none() && !pending.is_revoked && (is_released || has_earlier)
    }

    /// Applies the settlement of a token that `sender` has sent. Returns whether it is accepted.
    pub(crate) fn settle(
        &mut self,
        sender: &str,
        delivery: &Delivery,
        settlement: Settlement,
        window: Window,
    ) -> bool {
        let Delivery { consumer: id, member, place, offset, .. } = delivery;
        let Some(consumer) = self.consumers.get(id) else { return false };
        let cursor = consumer.cursors.get(place).filter(|one| one.epoch == delivery.epoch);
        let Some(cursor) = cursor.filter(|_| member.as_ref().unwrap_or(id) == sender) else {
            return false;
        };
        let is_leased = self.is_leased(delivery);
        match settlement {
            Settlement::Ack if cursor.pending.get(offset).is_some_and(|it| it.is_revoked) => {
                return false;
            }
            Settlement::Ack => {
                self.cursor_mut(id, place).pending.remove(offset);
                if !is_leased {
                    self.count("acks of old tokens");
                }
            }
            _ if !is_leased => return false,
            Settlement::Extend { .. } if cursor.is_draining() => return false,
            Settlement::Extend { by } => {
                let deadline = window.later(by.unwrap_or(consumer.ack_wait()));
                let lease = self.pending_mut(id, place, *offset).lease.as_mut();
                lease.expect("it is leased").deadline = deadline;
            }
            Settlement::Nack { .. } | Settlement::Release => {
                self.end_attempt(id, place, *offset, settlement, window);
            }
        }
        true
    }

    pub(crate) fn pending_mut(&mut self, id: &str, place: &Place, offset: u64) -> &mut Pending {
        self.cursor_mut(id, place).pending.get_mut(&offset).expect("the message is pending")
    }

    /// Returns the pending messages that a group keeps in order with this one, and itself.
    pub(crate) fn in_order_with(&self, id: &str, place: &Place, offset: u64) -> Vec<u64> {
        let consumer = &self.consumers[id];
        let order = consumer.order_of(self.entry(place, offset));
        let is_alike = |other: &u64| {
            *other == offset
                || order.is_some() && consumer.order_of(self.entry(place, *other)) == order
        };
        consumer.cursors[place].pending.keys().copied().filter(is_alike).collect()
    }

    fn pending_of(&self, delivery: &Delivery) -> Option<&Pending> {
        let cursor = self.consumers.get(&delivery.consumer)?.cursors.get(&delivery.place)?;
        cursor.pending.get(&delivery.offset).filter(|_| cursor.epoch == delivery.epoch)
    }

    fn first_expired_lease(&self) -> Option<(Window, String, Place, u64)> {
        let mut expired = Vec::new();
        for (id, consumer) in &self.consumers {
            for (place, cursor) in &consumer.cursors {
                for (offset, pending) in &cursor.pending {
                    let deadline = pending.lease.as_ref().map(|lease| lease.deadline);
                    let passed = deadline.filter(|deadline| deadline.has_passed(self.now));
                    expired.extend(passed.map(|at| (at, id.clone(), place.clone(), *offset)));
                }
            }
        }
        expired.into_iter().min_by_key(|(deadline, ..)| deadline.earliest)
    }

    /// Ends a lease by a nack or a release.
    fn end_attempt(&mut self, id: &str, place: &Place, offset: u64, how: Settlement, at: Window) {
        self.revoke_after(id, place, offset);
        let settings = self.consumers[id].settings.clone();
        let pending = self.pending_mut(id, place, offset);
        pending.lease = None;
        let Settlement::Nack { delay, is_rejected } = how else { return };
        if is_rejected || Some(pending.attempt) >= settings["max_deliver"].as_u64() {
            return self.dead_letter(id, place, offset, is_rejected, at);
        }
        let delays = settings["backoff"].as_array().expect("it is a list");
        let backoff = delays.get(pending.attempt as usize - 1).or(delays.last()).and_then(millis);
        pending.retry_at =
            delay.or(backoff).filter(|delay| *delay > 0).map(|delay| at.later(delay));
        pending.attempt += 1;
    }

    /// Ends the leases of the later messages of a group's key, and returns their offsets.
    fn revoke_after(&mut self, id: &str, place: &Place, offset: u64) -> Vec<u64> {
        let mut later = self.in_order_with(id, place, offset);
        later.retain(|at| *at > offset && self.pending_mut(id, place, *at).lease.take().is_some());
        for offset in &later {
            self.pending_mut(id, place, *offset).is_revoked = true;
            self.count("revoked leases");
        }
        later
    }

    fn dead_letter(&mut self, id: &str, place: &Place, offset: u64, is_rejected: bool, at: Window) {
        self.count("dead letters");
        let pending = self.cursor_mut(id, place).pending.remove(&offset).expect("it was leased");
        let entry = self.entry(place, offset);
        let original = &entry.message;
        let mut message = Message { producer: None, ..original.clone() };
        let added = [
            ("Reason", Some(if is_rejected { "rejected" } else { "max_deliver" }.to_owned())),
            ("Topic", Some(place.0.clone())),
            ("Partition", Some(place.1.to_string())),
            ("Offset", Some(offset.to_string())),
            ("Id", original.id.clone()),
            ("Subscription", Some(id.to_owned())),
            ("Attempts", Some(pending.attempt.to_string())),
            ("Error", pending.error),
            ("Ttl", entry.ttl.map(|ttl| format!("{ttl}ms"))),
            ("Producer", original.producer.as_ref().map(|(name, _)| name.clone())),
            ("Sequence", original.producer.as_ref().map(|(_, number)| number.to_string())),
        ];
        for (name, value) in added {
            message.set_header(&format!("Sprawl-Dead-{name}"), value);
        }
        let custom = self.topics[&place.0].settings["dead_letter_topic"].as_str();
        let topic = custom.map_or_else(|| format!("_dead.{}", place.0), str::to_owned);
        let since = at.earliest;
        self.arrivals.push(Arrival { topic, partition: None, message, ttl: None, since });
    }

    /// Notes the consumers that have messages from before a resize, or whose cursors are so new
    /// that their partitions have yet to ask. Later messages may wait for those (rule V7).
    fn note_barriers(&mut self) {
        for consumer in self.consumers.values_mut() {
            let is_gated = consumer.cursors.iter().any(|((name, partition), cursor)| {
                let topic = &self.topics[name];
                let entries = &topic.logs[*partition].entries;
                let is_older = |offset: &u64| entries[*offset as usize].resizes < topic.resizes;
                let is_new = cursor.began + BARRIER_MS > self.now;
                topic.resizes > 0 && (is_new || cursor.pending.keys().any(is_older))
            });
            if is_gated {
                consumer.gated_until = self.now + BARRIER_MS;
            }
        }
    }
}
