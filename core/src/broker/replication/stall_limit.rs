//! The time after which a replica counts as stalled, adapted to observed latency (rule P4c).
//!
//! With a fixed limit, leadership would circle among equally slow nodes when all are overloaded.
//! The limit therefore grows with the shard's own delays, and with those of the second slowest
//! node. General overload raises it, but one slow disk does not.

use std::time::Duration;

use super::SLOW_AFTER;
use crate::ids::DiskId;
use crate::time::Time;

/// The limit as a multiple of the waits that are common.
const FACTOR: u32 = 4;
/// The highest limit.
const LIMIT_MAX: Duration = Duration::from_secs(8);
/// The time for which a wait counts.
const MEMORY: Duration = Duration::from_secs(30);

/// A shard's stall limit. One slow node does not raise it, because the others can do without that
/// node. If two are slow, or the shard itself is, another ISR or leader would be no faster.
#[derive(Debug, Default)]
pub(crate) struct StallLimit {
    /// The two nodes with the longest recent waits, longest first.
    slowest: Vec<(DiskId, Peak)>,
    /// The shard's own longest recent delay.
    own: Peak,
}

/// The longest of some waits, which fades once no wait comes close to it.
#[derive(Clone, Copy, Debug, Default)]
struct Peak {
    wait: Duration,
    until: Time,
}

impl Peak {
    fn at(self, now: Time) -> Duration {
        if now < self.until { self.wait } else { Duration::ZERO }
    }

    fn observe(&mut self, wait: Duration, now: Time) {
        let wait = wait.min(LIMIT_MAX / FACTOR);
        let current = self.at(now);
        if wait >= current / 2 {
            *self = Self { wait: wait.max(current), until: now + MEMORY };
        }
    }
}

impl StallLimit {
    pub(crate) fn at(&self, now: Time) -> Duration {
        let second =
            self.slowest.get(1).map(|(_, peak)| peak.at(now).min(self.slowest[0].1.at(now)));
        (second.unwrap_or_default().max(self.own.at(now)) * FACTOR).max(SLOW_AFTER)
    }

    /// Records that an ISR member has made progress after `wait`.
    pub(crate) fn on_progress(&mut self, of: DiskId, wait: Duration, now: Time) {
        if wait * FACTOR <= SLOW_AFTER {
            return;
        }
        let known = self.slowest.iter().position(|(disk, _)| *disk == of);
        let (_, mut peak) = known.map_or((of, Peak::default()), |at| self.slowest.remove(at));
        peak.observe(wait, now);
        self.slowest.push((of, peak));
        self.slowest.sort_by_key(|(_, peak)| std::cmp::Reverse(peak.at(now)));
        self.slowest.truncate(2);
    }

    /// Records that the shard ran this much later than it was due.
    pub(crate) fn on_delay(&mut self, delay: Duration, now: Time) {
        if delay * FACTOR > SLOW_AFTER {
            self.own.observe(delay, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAIT: Duration = Duration::from_millis(700);

    #[test]
    fn limit_rises_only_if_several_nodes_are_slow() {
        let mut limit = StallLimit::default();
        let now = Time(1);
        limit.on_progress(DiskId(1), 10 * WAIT, now);
        limit.on_progress(DiskId(1), WAIT, now);
        assert_eq!(limit.at(now), SLOW_AFTER);
        limit.on_progress(DiskId(2), WAIT, now);
        assert_eq!(limit.at(now), FACTOR * WAIT);
        assert_eq!(limit.at(now + MEMORY), SLOW_AFTER);
    }

    #[test]
    fn own_delay_raises_the_limit_up_to_its_maximum() {
        let mut limit = StallLimit::default();
        let now = Time(1);
        limit.on_delay(Duration::from_secs(3_600), now);
        assert_eq!(limit.at(now), LIMIT_MAX);
    }
}
