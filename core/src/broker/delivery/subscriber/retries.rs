//! The retries for which retention waits (rule T3).

use std::ops::Range;

use super::Subscriber;
use crate::ids::Offset;
use crate::time::WallTime;

impl Subscriber {
    /// The first message in `range` that waits for a retry, is being retried or dead-lettered, or
    /// whose retry became due after `since`.
    pub(in crate::broker::delivery) fn first_retry(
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
                    || self.leases.contains_key(&attempt.offset)
                    || self.dead_lettering.contains_key(&attempt.offset)
            })
            .map(|attempt| attempt.offset);
        // A nack is answered before its attempt is in the cursor.
        let parked = self.parked.range(range.start..).next().map(|(offset, _)| *offset);
        committed.into_iter().chain(parked).filter(|offset| range.contains(offset)).min()
    }
}
