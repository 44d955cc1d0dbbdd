//! The two steps of a pull: reserving messages, and sending them once they are read.

use std::collections::BTreeSet;

use super::key_order::DeliveryId;
use super::{Deliveries, InputTime, LogIndex, OffsetRange, RetryStep, Subscriber};
use crate::broker::log::Record;
use crate::broker::request::PrefetchOptions;
use crate::ids::{MemberId, Offset, SubscriptionId};
use crate::time::{Time, WallTime};
use crate::zoo::is_planted;

/// The consumer that pulls. The default is outside any group, and does not prefetch.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PullOrigin {
    pub(crate) member: Option<MemberId>,
    /// The last delivery that the member received from the partition.
    pub(crate) received: Option<DeliveryId>,
    pub(crate) prefetch: Option<PrefetchOptions>,
    /// Whether the request names its partition, so that no other partition may answer it.
    pub(crate) names_partition: bool,
}

/// The subscriber and member for which a pull reserved its messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reservation {
    serial: u64,
    member: Option<MemberId>,
}

impl Reservation {
    /// Whether the reserved leases belong to `subscriber`, and not to one of an earlier epoch.
    fn is_held_by(self, subscriber: &Subscriber) -> bool {
        let is_unchanged = self.member.is_none() && subscriber.cursor().ownership().epoch == 0;
        is_unchanged || self.serial == subscriber.serial
    }
}

/// The result of reading the messages that a pull has reserved.
#[derive(Debug)]
pub(crate) struct CompletedRead<'a> {
    /// The reserved offsets. The read may have stopped before their end.
    pub(crate) ranges: &'a [OffsetRange],
    pub(crate) records: Vec<Record>,
    /// The offsets that are acknowledged without a delivery.
    pub(crate) superseded: BTreeSet<Offset>,
    /// The time of the newest committed entry. Every delay up to it has ended.
    pub(crate) log_time: WallTime,
}

#[derive(Debug, Default)]
pub(crate) struct DeliveryOutcome {
    /// The messages to send, each with the `attempt` field of its token.
    pub(crate) messages: Vec<(Record, u32)>,
    /// The number of those that were delivered before.
    pub(crate) redelivered: u64,
    /// The number of messages skipped because their TTL expired.
    pub(crate) expired: u64,
    /// The number of messages skipped by the subscription's filter.
    pub(crate) filtered: u64,
}

impl Deliveries {
    /// Leases the next messages for a pull, if there are any. A read-ahead reserves more than the
    /// pull will deliver.
    pub(crate) fn reserve(
        &mut self,
        id: &SubscriptionId,
        origin: PullOrigin,
        end: Offset,
        count_max: usize,
        is_read_ahead: bool,
        now: Time,
    ) -> Option<(Reservation, Vec<OffsetRange>)> {
        let subscriber = self.subscribers.get_mut(id)?;
        if self.is_paused || !subscriber.is_owned_by(origin.member) {
            return None;
        }
        let log = LogIndex { end, delayed: self.delays.offsets(), priorities: &self.priorities };
        let ranges = subscriber.reserve(log, count_max, origin, now);
        self.touched.insert(id.clone());
        let first = ranges.first()?.from;
        subscriber.read_ahead(is_read_ahead.then_some(first));
        let deadline = now + subscriber.ack_wait();
        for offset in ranges.iter().flat_map(|range| range.offsets()) {
            self.deadlines.insert((deadline, id.clone(), offset));
        }
        Some((Reservation { serial: subscriber.serial, member: origin.member }, ranges))
    }

    /// Releases the messages of a pull whose read failed.
    pub(crate) fn cancel(
        &mut self,
        id: &SubscriptionId,
        reservation: Reservation,
        ranges: &[OffsetRange],
    ) {
        let subscriber = self.subscribers.get_mut(id).filter(|one| reservation.is_held_by(one));
        let Some(subscriber) = subscriber else { return };
        subscriber.end_pull(None);
        ranges.iter().flat_map(|range| range.offsets()).for_each(|offset| self.release(id, offset));
    }

    /// Completes the read of a pull. Releases messages that were not read, exceed the window or
    /// `count_max`, or were acknowledged meanwhile. Acknowledges those that are expired, filtered
    /// out or superseded by compaction. Holds those that wait for an earlier message of their key,
    /// and parks those that are not due.
    pub(crate) fn deliver(
        &mut self,
        id: &SubscriptionId,
        reservation: Reservation,
        read: CompletedRead<'_>,
        count_max: usize,
        now: InputTime,
        ttl_time: WallTime,
    ) -> DeliveryOutcome {
        let CompletedRead { ranges, records, superseded, log_time } = read;
        let mut outcome = DeliveryOutcome::default();
        let mut unread: BTreeSet<Offset> =
            ranges.iter().flat_map(|range| range.offsets()).collect();
        let subscriber = self.subscribers.get_mut(id).filter(|one| reservation.is_held_by(one));
        let Some(subscriber) = subscriber else { return outcome };
        let limit = subscriber.limit();
        let mut resumed = Vec::new();
        // A cursor beyond a barrier counts as having passed it (rule V7), so a gap ends there.
        unread.retain(|offset| *offset >= limit || !superseded.contains(offset));
        let mut unwanted: Vec<Offset> = superseded.range(..limit).copied().collect();
        let count_max = if subscriber.is_draining() { 0 } else { count_max };
        for record in records {
            let offset = record.header().offset;
            if !unread.contains(&offset) || offset >= limit {
                continue;
            }
            if record.header().timing.is_over(ttl_time) {
                outcome.expired += 1;
                unwanted.push(offset);
            } else if !subscriber.passes_filter(&record) {
                outcome.filtered += 1;
                unwanted.push(offset);
            } else if is_early(&record, now.cluster.max(log_time)) {
                let due = record.header().timing.due;
                if let Some(deadline) = subscriber.park_until(offset, due) {
                    self.deadlines.remove(&(deadline, id.clone(), offset));
                    resumed.push((offset, RetryStep::Wait(due)));
                }
            } else if subscriber.is_full() || outcome.messages.len() >= count_max {
                continue;
            } else if let Some(withheld) = subscriber.withhold(&record, now.cluster) {
                self.deadlines.remove(&(withheld.deadline, id.clone(), offset));
                resumed.extend(withheld.next.map(|next| (offset, next)));
            } else if let Some(deadline) = subscriber.defer_suspect(&record) {
                self.deadlines.remove(&(deadline, id.clone(), offset));
            } else if let Some((number, is_suspect)) = subscriber.mark_sent(offset, record.len()) {
                outcome.redelivered += u64::from(number > 1 || is_suspect);
                outcome.messages.push((record, subscriber.stamp.attempt(number, is_suspect)));
            }
            unread.remove(&offset);
        }
        let last = outcome.messages.last();
        subscriber.end_pull(last.map(|(record, attempt)| (record.header().offset, *attempt)));
        resumed.into_iter().for_each(|(offset, next)| self.schedule(id, offset, next));
        unread.into_iter().for_each(|offset| self.release(id, offset));
        unwanted.into_iter().for_each(|offset| self.acknowledge(id, offset, now.time));
        outcome.messages.iter().for_each(|(one, _)| self.lease_changed(id, one.header().offset));
        self.touched.insert(id.clone());
        outcome
    }
}

/// Whether a message was reserved before it is due. That happens if recovery passed its unreadable
/// entry (rule P8a), and so never learned of the delay, and a repair or the archive supplied it.
fn is_early(record: &Record, now: WallTime) -> bool {
    let is_delay_forgotten = is_planted("delay-ignored") || is_planted("checkpoint-forgets-delays");
    record.header().timing.due > now && !is_delay_forgotten
}
