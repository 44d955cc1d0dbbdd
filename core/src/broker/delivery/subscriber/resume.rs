//! The delivery state that a subscriber inherits from earlier leaders and passes to the next.

use std::time::Duration;

use super::{Lease, ParkedRetry, RetryStep, Subscriber, WINDOW_MESSAGES_MAX};
use crate::broker::delivery::InputTime;
use crate::broker::delivery::priorities::PriorityIndex;
use crate::broker::log::{Attempt, LeaseChange, LeaseState};
use crate::ids::Offset;
use crate::time::WallTime;

impl Subscriber {
    /// Restores the committed leases and retries, and returns the next step of each retry. A
    /// group's retries resume when they are read, because their keys are unknown until then.
    pub(in crate::broker::delivery) fn resume(
        &mut self,
        priorities: &PriorityIndex,
        log_time: WallTime,
        now: InputTime,
    ) -> Vec<(Offset, RetryStep)> {
        self.retried_at = now.cluster;
        let mut steps = Vec::new();
        for LeaseChange { offset, attempt, state } in self.cursor.take_leases() {
            match state {
                LeaseState::Held(until) | LeaseState::Prefetched { until, .. }
                    if !WINDOW_MESSAGES_MAX.is_reached(self.leases.len()) =>
                {
                    let left = lease_left(until, now.cluster, log_time, self.ack_wait());
                    let deadline = now.time + left;
                    let priority = priorities.priority_of(offset);
                    let mut lease = Lease::sent(deadline, attempt, priority);
                    if let LeaseState::Prefetched { stream, is_suspect, .. } = state {
                        lease = Lease { is_prefetched: true, is_suspect, stream, ..lease };
                    }
                    self.leases.insert(offset, lease);
                    if let Some(keys) = &mut self.keys {
                        keys.inherited.insert(offset);
                    }
                }
                LeaseState::Rejected if self.keys.is_some() => {
                    self.defer_rejection(offset, true);
                }
                LeaseState::Rejected => {
                    self.dead_lettering.insert(offset, true);
                    steps.push((offset, RetryStep::DeadLetter));
                }
                LeaseState::Held(_) | LeaseState::Prefetched { .. } | LeaseState::Released => {}
            }
        }
        if self.keys.is_some() {
            return steps;
        }
        let tried: Vec<Attempt> =
            self.cursor.redeliveries().filter(|at| !self.is_tracked(at.offset)).collect();
        for Attempt { offset, number, due } in tried {
            if self.exceeds_max_deliver(number) {
                self.dead_lettering.insert(offset, false);
                steps.push((offset, RetryStep::DeadLetter));
            } else if due > now.cluster {
                let parked = ParkedRetry {
                    attempt: number,
                    priority: priorities.priority_of(offset),
                    due,
                    committed: true,
                    rejected: false,
                };
                self.parked.insert(offset, parked);
                steps.push((offset, RetryStep::Wait(due)));
            }
        }
        steps
    }

    /// The current lease of a message, in its stored form; `None` if it is acknowledged.
    pub(in crate::broker::delivery) fn lease_change(
        &self,
        offset: Offset,
        now: InputTime,
    ) -> Option<LeaseChange> {
        if self.cursor.contains(offset) {
            return None;
        }
        let (attempt, state) = match self.leases.get(&offset).filter(|lease| lease.is_sent) {
            Some(&Lease { deadline, attempt, is_prefetched, is_suspect, stream, .. }) => {
                let left = deadline.since(now.time).as_millis() as u64;
                let until = WallTime(now.cluster.0.saturating_add(left));
                if is_prefetched || is_suspect {
                    (attempt, LeaseState::Prefetched { until, stream, is_suspect })
                } else {
                    (attempt, LeaseState::Held(until))
                }
            }
            None => (self.cursor.attempts(offset), LeaseState::Released),
        };
        Some(LeaseChange { offset, attempt, state })
    }

    /// Records that an earlier leader may have delivered any message below `end`.
    pub(in crate::broker::delivery) fn inherit(&mut self, end: Offset) {
        // In a group, a retry may have revoked any later delivery.
        let retried = if self.keys.is_some() { self.cursor.redeliveries().next() } else { None };
        self.inherited_end = retried.map_or(end, |first| end.min(first.offset.next()));
    }

    /// Whether an earlier leader may have delivered the message.
    pub(in crate::broker::delivery) fn is_inherited(&self, offset: Offset) -> bool {
        offset < self.inherited_end
    }

    /// Whether the message is known to have been delivered to this subscription.
    pub(in crate::broker::delivery) fn was_delivered(&self, offset: Offset) -> bool {
        self.leases.get(&offset).is_some_and(|lease| lease.is_sent)
            || self.parked.contains_key(&offset)
            || self.dead_lettering.contains_key(&offset)
            || self.cursor.attempts(offset) > 1
            || self.lapses.contains(offset)
    }
}

/// Returns the remaining time of an inherited lease that ends at `until` on its writer's clock.
///
/// That clock may be ahead of `now`, so the log's time, which it stamped too, limits the lease. The
/// limit is at least `ack_wait`, because the log may be far ahead of both clocks (rule T6).
fn lease_left(until: WallTime, now: WallTime, log_time: WallTime, ack_wait: Duration) -> Duration {
    let left_at = |time: WallTime| Duration::from_millis(until.0.saturating_sub(time.0));
    let limit = left_at(log_time).max(ack_wait);
    left_at(now).min(limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inherited_lease_is_bounded_despite_clock_skew() {
        let now = WallTime(1_000);
        let ack_wait = Duration::from_millis(30);
        let left = |until: u64, log_time: u64| {
            lease_left(WallTime(until), now, WallTime(log_time), ack_wait).as_millis()
        };
        assert_eq!(left(1_020, 990), 20, "the clocks agree");
        assert_eq!(left(1_500, 990), 500, "an extended lease");
        assert_eq!(left(995, 990), 0, "an expired lease");
        assert_eq!(left(9_020, 9_000), 30, "the writer is ahead");
        assert_eq!(left(9_500, 9_000), 500, "the writer of an extended lease is ahead");
        assert_eq!(left(1_020, 9_000), 20, "only the log is ahead");
    }
}
