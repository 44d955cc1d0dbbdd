//! CommitIsKept: after an acknowledged commit or reset, a cursor stays at or above its offset until
//! another one rewinds it.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use sprawl_core::ids::{Offset, PartitionId};

use super::Position;
use super::consumption::Exchange;
use crate::invariants::{Findings, wording};

/// The commits and resets of one group that were not rejected, by a number of their own.
#[derive(Debug, Default)]
pub(crate) struct CursorMoves {
    moves: BTreeMap<u64, CursorMove>,
    count: u64,
}

#[derive(Debug)]
struct CursorMove {
    partition: PartitionId,
    /// The offsets to which it may move the cursor.
    target: RangeInclusive<Offset>,
    is_reset: bool,
    sent: Duration,
    acknowledged: Option<Duration>,
    /// The time after which no attempt can take effect, if that is known.
    ended: Option<Duration>,
}

impl CursorMove {
    fn may_apply_after(&self, time: Duration) -> bool {
        self.ended.is_none_or(|ended| ended >= time)
    }
}

impl CursorMoves {
    /// Records that a commit or reset is sent, and returns its number.
    pub(crate) fn on_sent(
        &mut self,
        partition: PartitionId,
        target: RangeInclusive<Offset>,
        is_reset: bool,
        sent: Duration,
    ) -> u64 {
        self.count += 1;
        let sent =
            CursorMove { partition, target, is_reset, sent, acknowledged: None, ended: None };
        self.moves.insert(self.count, sent);
        self.count
    }

    pub(crate) fn on_rejected(&mut self, number: u64) {
        self.moves.remove(&number);
    }

    pub(crate) fn on_acknowledged(&mut self, number: u64, exchange: &Exchange) {
        let one = self.moves.get_mut(&number).expect("the move was sent");
        one.acknowledged = Some(exchange.answered);
        one.ended = exchange.is_exact(one.partition).then_some(exchange.answered);
    }

    fn of(&self, partition: PartitionId) -> impl DoubleEndedIterator<Item = &CursorMove> {
        self.moves.values().filter(move |one| one.partition == partition)
    }

    /// Checks a delivery, or a committed offset, that the current leader returned.
    pub(crate) fn check(&self, position: Position, read: &Exchange, found: &Findings) {
        let (partition, offset) = position;
        let is_before = |one: &&CursorMove| one.acknowledged.is_some_and(|at| at < read.sent);
        let Some(last) = self.of(partition).rfind(is_before) else { return };
        let later = self.of(partition).filter(|one| one.may_apply_after(last.sent));
        let floor = later.map(|one| *one.target.start()).min();
        if read.leader(partition).is_some() && Some(offset) < floor {
            let detail = format!(
                "the cursor of partition {partition} is at offset {offset}, but must be at {} or \
                 later after the acknowledged {} that was sent at {:?}",
                wording::optional(floor, "its target"),
                if last.is_reset { "reset" } else { "move" },
                last.sent
            );
            found.violated("CommitIsKept", detail);
        }
    }

    /// Whether a message needs no further delivery: it was acknowledged at `acked`, or a move may
    /// have passed it, and no reset has rewound to it since.
    pub(crate) fn is_done(&self, position: Position, acked: Option<Duration>) -> bool {
        let (partition, offset) = position;
        let rewinds = |one: &&CursorMove| {
            one.is_reset && one.acknowledged.is_some() && *one.target.end() <= offset
        };
        let since = self.of(partition).rfind(rewinds).map_or(Duration::ZERO, |one| one.sent);
        acked.is_some_and(|acked| acked >= since)
            || self
                .of(partition)
                .any(|one| *one.target.end() > offset && one.may_apply_after(since))
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::ids::Epoch;

    use super::*;
    use crate::invariants::fixtures::{HOLDS, P, violations_of};

    fn at(second: u64) -> Exchange {
        let time = Duration::from_secs(second);
        Exchange { sent: time, answered: time, leaders: [(P, Epoch(1))].into() }
    }

    /// Sends one reset per second, each given as its offset and whether it is acknowledged.
    fn after(resets: &[(u64, bool)]) -> CursorMoves {
        let mut moves = CursorMoves::default();
        for (second, &(offset, is_acknowledged)) in (1..).zip(resets) {
            let number = moves.on_sent(P, Offset(offset)..=Offset(offset), true, at(second).sent);
            if is_acknowledged {
                moves.on_acknowledged(number, &at(second));
            }
        }
        moves
    }

    #[test]
    fn cursor_falls_only_by_a_move_that_may_have_come_later() {
        let read = |resets: &[_]| {
            violations_of(|findings| after(resets).check((P, Offset(4)), &at(9), findings))
        };
        assert_eq!([read(&[(5, true), (4, true)]), read(&[(4, false), (5, true)])], [HOLDS; 2]);
        assert_eq!(read(&[(4, true), (5, true)]), ["CommitIsKept"]);
    }

    #[test]
    fn reset_forgets_earlier_acks_and_moves() {
        let is_done =
            |resets: &[_], acked: u64| after(resets).is_done((P, Offset(4)), Some(at(acked).sent));
        assert!(is_done(&[(4, true)], 2) && is_done(&[(5, false), (4, true)], 0));
        assert!(!is_done(&[(5, true), (4, true)], 0));
    }
}
