//! Remembers that unread messages expired, which may leave no backlog to warn about.

use std::time::Duration;

use sprawl_core::ids::Offset;

/// The time for which a loss is reported. Losses come in bursts, so a short one would flap.
pub(crate) const LOSS_HOLD_TIME: Duration = Duration::from_secs(15 * 60);

/// Follows the oldest unread message of one cursor.
#[derive(Default)]
pub(crate) struct Expiry {
    /// The cursor's previous position, and the time at which the message there expires.
    previous: Option<(Offset, Duration)>,
    reported_until: Option<Duration>,
}

impl Expiry {
    /// Records the start of the log, the cursor's position, and the time until the message there
    /// expires. Returns whether the cursor has recently lost messages, and has read none since.
    pub(crate) fn observe(
        &mut self,
        now: Duration,
        start: Offset,
        next: Offset,
        left: Option<Duration>,
    ) -> bool {
        // A message that went before its time was purged.
        if self.previous.is_some_and(|(before, due)| before < start && due <= now) {
            self.reported_until = Some(now + LOSS_HOLD_TIME);
        }
        self.previous = left.map(|left| (next, now.saturating_add(left)));
        self.reported_until = self.reported_until.filter(|until| now < *until && next <= start);
        self.reported_until.is_some()
    }

    /// Returns whether the cursor must be observed again, even if it has no backlog by then.
    pub(crate) fn is_pending(&self) -> bool {
        self.previous.is_some() || self.reported_until.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes each time, start and position, after one at which offset 0 had `left` seconds.
    fn reports<const N: usize>(left: u64, rounds: [(u64, u64, u64); N]) -> [bool; N] {
        let mut expiry = Expiry::default();
        expiry.observe(Duration::ZERO, Offset(0), Offset(0), Some(Duration::from_secs(left)));
        rounds.map(|(now, start, next)| {
            expiry.observe(Duration::from_secs(now), Offset(start), Offset(next), None)
        })
    }

    #[test]
    fn loss_is_reported_for_the_hold_time_or_until_the_consumer_reads() {
        assert_eq!(reports(3, [(10, 5, 5), (900, 5, 5), (910, 5, 5)]), [true, true, false]);
        assert_eq!(reports(3, [(10, 5, 5), (20, 5, 6), (30, 6, 6)]), [true, false, false]);
    }

    #[test]
    fn purged_and_consumed_messages_are_not_losses() {
        assert_eq!(reports(60, [(10, 5, 5), (70, 5, 5)]), [false, false]);
        assert_eq!(reports(3, [(10, 0, 5), (20, 5, 5)]), [false, false]);
    }
}
