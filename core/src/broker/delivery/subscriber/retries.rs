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

    /// A count that falls whenever a trim removes a message that is leased or awaits redelivery.
    pub(in crate::broker::delivery) fn unfinished(&self) -> usize {
        let sent = self.leases.values().filter(|lease| lease.is_sent).count();
        sent + self.lapses.count() + self.cursor.redeliveries().count()
    }

    /// The first message in `range` that is leased, waits for a retry, is being dead-lettered, or
    /// may have become ready for redelivery after `since`.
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
        let leased = self.leases.range(range.start..).next().map(|(offset, _)| *offset);
        let leased = leased.filter(|_| !is_planted("leased-message-trimmed"));
        // Any unacknowledged message may be the one that came back.
        let returned = (self.returned_at > since).then(|| self.cursor.floor().max(range.start));
        let all = [committed, parked, leased, returned];
        all.into_iter().flatten().filter(|offset| range.contains(offset)).min()
    }
}
