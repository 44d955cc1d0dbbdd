//! GroupKeyOrder, MoveKeepsKeyOrder and CursorNeverRegresses, checked on the deliveries and
//! acknowledgements of one subscription or group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sprawl_core::ids::{Epoch, PartitionId};

use super::Position;
use super::key_ranges::KeyedLog;
use crate::invariants::{Findings, wording};

/// Response time below which a node did not retry a request because an attempt timed out.
const SINGLE_ATTEMPT: Duration = Duration::from_millis(900);

/// The circumstances of a request and its response.
#[derive(Clone, Debug, Default)]
pub(crate) struct Exchange {
    pub(crate) sent: Duration,
    pub(crate) answered: Duration,
    /// The leader epoch of each partition that had one leader throughout, with no deposed leader
    /// that could have responded instead.
    pub(crate) leaders: BTreeMap<PartitionId, Epoch>,
}

impl Exchange {
    pub(crate) fn leader(&self, partition: PartitionId) -> Option<Epoch> {
        self.leaders.get(&partition).copied()
    }

    /// Whether the partition's current leader executed the request exactly once.
    pub(crate) fn is_exact(&self, partition: PartitionId) -> bool {
        self.leader(partition).is_some() && self.answered - self.sent < SINGLE_ATTEMPT
    }
}

/// The order that a consumer is promised for the messages of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyOrder {
    /// None, because its cursors are moved.
    None,
    /// Order between partitions: a plain subscription.
    AcrossMoves,
    /// Order between and within partitions: a group.
    Full,
}

/// The history of one subscription or group.
#[derive(Debug, Default)]
pub(crate) struct Consumption {
    delivered: BTreeSet<Position>,
    /// The send times of the acknowledgements that may have taken effect.
    acks: BTreeMap<Position, Vec<Duration>>,
    /// The time and leader epoch of the latest confirmation of each acknowledgement.
    confirmed: BTreeMap<Position, (Duration, Epoch)>,
}

/// A pull and the messages that it returned.
#[derive(Clone, Copy)]
pub(crate) struct Pull<'a> {
    pub(crate) exchange: &'a Exchange,
    /// The unsettled messages of the pulls that this one continues.
    pub(crate) continued: &'a [Position],
    pub(crate) positions: &'a [Position],
}

impl Consumption {
    /// Checks the messages of a pull.
    pub(crate) fn on_pull(
        &mut self,
        name: &str,
        order: KeyOrder,
        pull: Pull<'_>,
        log: &KeyedLog,
        findings: &Findings,
    ) {
        let Pull { exchange, continued, positions } = pull;
        self.delivered.extend(positions);
        if order == KeyOrder::None {
            return;
        }
        for (at, &position) in positions.iter().enumerate() {
            for earlier in log.before(position).filter(|one| self.last_ack(*one).is_none()) {
                let detail = || {
                    format!(
                        "{name} got {} before it settled {}",
                        wording::position(position),
                        wording::position(earlier)
                    )
                };
                let is_held = positions[..at].contains(&earlier) || continued.contains(&earlier);
                if earlier.0 != position.0 {
                    findings.violated("MoveKeepsKeyOrder", detail());
                } else if order == KeyOrder::Full && !is_held {
                    findings.violated("GroupKeyOrder", detail());
                }
            }
            if let Some(&(time, epoch)) = self.confirmed.get(&position)
                && time < exchange.sent
                && exchange.leader(position.0) == Some(epoch)
            {
                let detail = format!(
                    "{name} got {} again after its ack at {time:?}",
                    wording::position(position)
                );
                findings.violated("CursorNeverRegresses", detail);
            }
        }
    }

    /// Records that an acknowledgement is sent.
    pub(crate) fn on_ack_sent(&mut self, position: Position, sent: Duration) {
        self.acks.entry(position).or_default().push(sent);
    }

    /// Records that the acknowledgement sent at `sent` certainly had no effect.
    pub(crate) fn on_ack_rejected(&mut self, position: Position, sent: Duration) {
        let acks = self.acks.entry(position).or_default();
        if let Some(at) = acks.iter().position(|time| *time == sent) {
            acks.remove(at);
        }
    }

    pub(crate) fn on_ack_confirmed(&mut self, position: Position, ack: &Exchange) {
        self.confirmed.extend(ack.leader(position.0).map(|at| (position, (ack.answered, at))));
    }

    pub(crate) fn was_delivered(&self, position: Position) -> bool {
        self.delivered.contains(&position)
    }

    /// Returns the send time of the last acknowledgement of a message that may have taken effect.
    pub(crate) fn last_ack(&self, position: Position) -> Option<Duration> {
        self.acks.get(&position)?.last().copied()
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::ids::Offset;

    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};
    use crate::invariants::groups::key_ranges::tests::committed;

    const A: Position = (PartitionId(0), Offset(0));
    const B: Position = (PartitionId(0), Offset(1));
    const MOVED: Position = (PartitionId(1), Offset(2));

    fn exchange(second: u64) -> Exchange {
        let time = Duration::from_secs(second);
        Exchange { sent: time, answered: time, leaders: [(A.0, Epoch(1))].into() }
    }

    fn pulled(
        order: KeyOrder,
        acked: &[Position],
        continued: &[Position],
        positions: &[Position],
    ) -> Vec<&'static str> {
        violations_of(|findings| {
            let log = committed(&[(0, "a"), (0, "b"), (1, "c")], findings);
            let mut history = Consumption::default();
            for &position in acked {
                history.on_ack_sent(position, Duration::ZERO);
                history.on_ack_confirmed(position, &exchange(1));
            }
            let pull = Pull { exchange: &exchange(2), continued, positions };
            history.on_pull("g", order, pull, &log, findings);
        })
    }

    #[test]
    fn group_gets_a_key_only_behind_its_unsettled_messages() {
        assert_eq!(pulled(KeyOrder::Full, &[], &[], &[A, B]), HOLDS);
        assert_eq!(pulled(KeyOrder::Full, &[A], &[], &[B]), HOLDS);
        assert_eq!(pulled(KeyOrder::Full, &[], &[A], &[B]), HOLDS);
        assert_eq!(pulled(KeyOrder::AcrossMoves, &[], &[], &[B]), HOLDS);
        assert_eq!(pulled(KeyOrder::Full, &[], &[], &[B, A]), ["GroupKeyOrder"]);
        assert_eq!(pulled(KeyOrder::Full, &[A], &[], &[A]), ["CursorNeverRegresses"]);
    }

    #[test]
    fn moved_key_waits_for_all_acks_at_the_donor() {
        assert_eq!(pulled(KeyOrder::AcrossMoves, &[A, B], &[], &[MOVED]), HOLDS);
        assert_eq!(pulled(KeyOrder::AcrossMoves, &[B], &[], &[MOVED]), ["MoveKeepsKeyOrder"]);
    }
}
