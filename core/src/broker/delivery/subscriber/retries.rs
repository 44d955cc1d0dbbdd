//! The leases and retries for which retention waits (rule T3).

use std::ops::Range;

use super::Subscriber;
use crate::ids::Offset;
use crate::time::WallTime;
use crate::zoo::is_planted;

impl Subscriber {
    /// Notes that a lease may have ended without a trace in the cursor.
    pub(in crate::broker::delivery) fn on_returned(&mut self, now: WallTime) {
        self.returned_at = now;
    }

    /// Notes that any unacknowledged message may have been leased by an earlier subscriber.
    pub(in crate::broker::delivery) fn on_predecessor_lost(&mut self, now: WallTime) {
        self.replaced_at = now;
    }

    /// Notes that the messages below `end` have expired, and spares those that are in delivery.
    pub(in crate::broker::delivery) fn on_expired(&mut self, end: Offset, since: WallTime) {
        if self.replaced_at > since {
            // Consumers still have time to take the predecessor's messages again.
            return;
        }
        self.spared.retain(|offset| !self.cursor.contains(*offset));
        let expired = self.expired_below..end;
        self.expired_below = end;
        let begun = self.leases.keys().copied().chain(self.ready.offsets());
        self.spared.extend(begun.filter(|offset| expired.contains(offset)));
        if let Some(keys) = &self.keys {
            self.spared.extend(keys.held().filter(|offset| expired.contains(offset)));
        }
    }

    /// Whether retention waits for a lease of this expired message. If first deliveries after the
    /// expiry counted, a consumer that lags would always hold the oldest message.
    pub(in crate::broker::delivery) fn is_spared(&self, offset: Offset) -> bool {
        self.spared.contains(&offset)
            || self.cursor.attempts(offset) > 1
            || self.lapses.is_suspect(offset)
    }

    /// A count that falls whenever a trim removes a message that is leased or awaits redelivery.
    pub(in crate::broker::delivery) fn unfinished(&self) -> usize {
        let sent = self.leases.values().filter(|lease| lease.is_sent).count();
        sent + self.lapses.count() + self.cursor.redeliveries().count()
    }

    /// The first message in `range` that has a spared lease, waits for a retry, is being
    /// dead-lettered, or may have become ready for redelivery after `since`.
    pub(in crate::broker::delivery) fn first_unfinished(
        &self,
        range: &Range<Offset>,
        since: WallTime,
    ) -> Option<Offset> {
        let committed = self
            .cursor
            .redeliveries()
            .skip_while(|attempt| attempt.offset < range.start)
            .take_while(|attempt| attempt.offset < range.end)
            .find(|attempt| {
                attempt.due.max(self.retried_at) > since
                    || self.dead_lettering.contains_key(&attempt.offset)
            })
            .map(|attempt| attempt.offset);
        // A nack is answered before its attempt is in the cursor.
        let parked = self.parked.range(range.start..).next().map(|(offset, _)| *offset);
        let mut offsets = self.leases.range(range.start..).map(|(offset, _)| *offset);
        let leased = offsets.find(|offset| self.is_spared(*offset));
        let leased = if is_planted("leased-message-trimmed") { None } else { leased };
        // Any spared message may be the one that came back.
        let spared = self.spared.range(range.start..).next().copied();
        let returned = if self.returned_at > since { spared } else { None };
        let unknown = (self.replaced_at > since).then(|| self.cursor.floor().max(range.start));
        let all = [committed, parked, leased, returned, unknown];
        all.into_iter().flatten().filter(|offset| range.contains(offset)).min()
    }
}
