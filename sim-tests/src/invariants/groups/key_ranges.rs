//! RangesCoverSlots, OnePartitionPerSlot and MoveKeepsDedup, checked on the committed messages of
//! the topic that grows, splits and merges. A message's payload identifies it.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use sprawl_core::broker::log::{Message, Record};
use sprawl_core::cluster::topic::RangeMove;
use sprawl_core::ids::{Offset, PartitionId};

use super::Position;
use crate::invariants::{Findings, wording};

/// The key ranges of a topic, and the order in which the messages of each key were committed.
#[derive(Debug, Default)]
pub(crate) struct KeyedLog {
    /// The slots of each partition in the newest view.
    ranges: Vec<Vec<RangeInclusive<u64>>>,
    /// The pending moves, each with whether its receiver has stored a message of the range.
    moves: Vec<(RangeMove, bool)>,
    pub(crate) finished_moves: u64,
    /// Whether the topic has modulo routing, and so no ranges.
    is_modulo: bool,
    /// The partition number and offset of each message, and its rank in the commit order.
    stored: BTreeMap<Bytes, (u32, Offset, usize)>,
    keys: BTreeMap<Position, Bytes>,
    by_key: BTreeMap<Bytes, Vec<Position>>,
}

impl KeyedLog {
    /// Checks the ranges of the newest view.
    pub(super) fn on_ranges(
        &mut self,
        ranges: Vec<Vec<RangeInclusive<u64>>>,
        moves: Vec<RangeMove>,
        findings: &Findings,
    ) {
        let mut sorted: Vec<_> = ranges.iter().flatten().collect();
        sorted.sort_by_key(|range| range.start());
        let end = sorted.iter().try_fold(0, |next, range| {
            (u128::from(*range.start()) == next).then(|| u128::from(*range.end()) + 1)
        });
        // Donors finish in any order, so a receiver's ranges may not be adjacent until all have.
        let is_moving =
            |number: u32| moves.iter().any(|one| one.from == number || one.to == number);
        let is_scattered =
            ranges.iter().zip(0..).any(|(owned, number)| owned.len() > 1 && !is_moving(number));
        if end != Some(1 << 64) || is_scattered || ranges.len() < self.ranges.len() {
            let detail = format!(
                "the key ranges changed from {} to {}",
                describe_ranges(&self.ranges),
                describe_ranges(&ranges)
            );
            findings.violated("RangesCoverSlots", detail);
        }
        self.ranges = ranges;
        self.on_moves(moves);
    }

    /// Takes the pending moves of a topic with modulo routing. The consumers' checks show whether
    /// its keys change partitions in order.
    pub(super) fn on_modulo_moves(&mut self, moves: Vec<RangeMove>) {
        self.is_modulo = true;
        self.on_moves(moves);
    }

    fn on_moves(&mut self, moves: Vec<RangeMove>) {
        let before = std::mem::take(&mut self.moves);
        self.finished_moves += before.iter().filter(|(one, _)| !moves.contains(one)).count() as u64;
        self.moves = moves.into_iter().map(|one| (one, before.contains(&(one, true)))).collect();
    }

    pub(super) fn on_commit(
        &mut self,
        partition: PartitionId,
        number: u32,
        record: &Record,
        findings: &Findings,
    ) {
        let Ok(Some(message)) = record.message() else { return };
        let slot = message.slot();
        let Message { id: Some(id), payload: Some(payload), key, .. } = message else { return };
        let offset = record.header().offset;
        if !self.is_modulo && !self.accept(number, slot) {
            let Self { ranges, moves, .. } = self;
            let moves = moves.iter().map(|(RangeMove { from, to, first, last }, is_used)| {
                let stored = if *is_used { "a message" } else { "nothing" };
                format!("{first:#x}..={last:#x} from {from} to {to} (which has stored {stored})")
            });
            let detail = format!(
                "partition {number} stored {id}, whose slot it must not accept; the key ranges are \
                 {}; the pending moves are {}",
                describe_ranges(ranges),
                wording::list(moves)
            );
            findings.violated("OnePartitionPerSlot", detail);
        }
        let position = (number, offset, self.stored.len());
        let first = *self.stored.entry(payload).or_insert(position);
        if first != position {
            let detail = format!("{id} is stored at {}/{} and {number}/{offset}", first.0, first.1);
            findings.violated("MoveKeepsDedup", detail);
        }
        if let Some(key) = key {
            self.keys.insert((partition, offset), key.clone());
            self.by_key.entry(key).or_default().push((partition, offset));
        }
    }

    /// Records that a partition stored a message of `slot`, and returns whether it was allowed to.
    /// During a move, the donor is allowed to until the receiver has stored one.
    fn accept(&mut self, number: u32, slot: u64) -> bool {
        let moving = self.moves.iter_mut().find(|(one, _)| (one.first..=one.last).contains(&slot));
        match moving {
            Some((one, is_taken)) if one.to == number => *is_taken = true,
            Some((_, true)) => return false,
            Some((_, false)) | None => {
                let Some(owned) = self.ranges.get(number as usize) else { return false };
                return owned.iter().any(|range| range.contains(&slot));
            }
        }
        true
    }

    /// Checks the position that a publisher was given.
    pub(crate) fn on_published(&self, payload: &Bytes, at: (u32, Offset), findings: &Findings) {
        let stored = self.stored.get(payload).map(|(number, offset, _)| (*number, *offset));
        if stored != Some(at) {
            let detail = format!(
                "{} was acknowledged at {}, but is stored at {}",
                payload.escape_ascii(),
                wording::position(at),
                wording::optional(stored.map(wording::position), "no offset")
            );
            findings.violated("AckBindsContent", detail);
        }
    }

    /// Checks two acknowledged messages of one key that a client submitted in this order.
    pub(crate) fn check_order(&self, first: &Bytes, second: &Bytes, findings: &Findings) {
        let rank = |payload| self.stored.get(payload).map(|(.., rank)| *rank);
        if rank(first) > rank(second) {
            let detail = format!(
                "{} was committed before {}, which was sent first",
                second.escape_ascii(),
                first.escape_ascii()
            );
            findings.violated("PipelineKeepsOrder", detail);
        }
    }

    /// Returns the earlier messages with the key of the message at `position`.
    pub(super) fn before(&self, position: Position) -> impl Iterator<Item = Position> {
        let all = self.keys.get(&position).map(|key| &self.by_key[key]);
        all.into_iter().flatten().copied().take_while(move |other| *other != position)
    }
}

fn describe_ranges(ranges: &[Vec<RangeInclusive<u64>>]) -> String {
    wording::list(ranges.iter().enumerate().map(|(number, owned)| {
        if owned.is_empty() {
            return format!("no slots in partition {number}");
        }
        let slots = owned.iter().map(|range| format!("{:#x}..={:#x}", range.start(), range.end()));
        format!("{} in partition {number}", wording::list(slots))
    }))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, new_message, sealed, violations_of};

    const ALL: RangeInclusive<u64> = 0..=u64::MAX;
    const LOW: RangeInclusive<u64> = 0..=7;
    const SHORT: RangeInclusive<u64> = 0..=6;
    const HIGH: RangeInclusive<u64> = 8..=u64::MAX;
    const MOVE: RangeMove = RangeMove { from: 0, to: 1, first: 0, last: u64::MAX };

    /// Commits messages of one key, each given as its partition and id, while all slots move from
    /// partition 0 to partition 1.
    pub(crate) fn committed(messages: &[(u32, &str)], findings: &Findings) -> KeyedLog {
        let mut log = KeyedLog::default();
        log.on_ranges(vec![vec![ALL], vec![], vec![]], vec![MOVE], findings);
        for (offset, &(number, id)) in (0..).zip(messages) {
            let mut message = new_message(id, None, id);
            message.key = Some("key".into());
            let record = sealed(1, offset + 1, offset, message);
            log.on_commit(PartitionId(number.into()), number, &record, findings);
        }
        log
    }

    #[test]
    fn slot_passes_once_from_donor_to_receiver() {
        let found = |messages: &[_]| violations_of(|findings| committed(messages, findings));
        assert_eq!(found(&[(0, "a"), (1, "b")]), HOLDS);
        assert_eq!(found(&[(1, "a"), (0, "b")]), ["OnePartitionPerSlot"]);
        assert_eq!(found(&[(2, "a")]), ["OnePartitionPerSlot"]);
        assert_eq!(found(&[(0, "a"), (1, "a")]), ["MoveKeepsDedup"]);
    }

    #[test]
    fn ranges_have_no_gap_or_overlap_and_partitions_stay() {
        let found = |ranges: &[Vec<RangeInclusive<u64>>]| {
            violations_of(|found| committed(&[], found).on_ranges(ranges.to_vec(), vec![], found))
        };
        assert_eq!(found(&[vec![HIGH], vec![], vec![LOW]]), HOLDS);
        assert_eq!(found(&[vec![HIGH], vec![], vec![SHORT]]), ["RangesCoverSlots"]);
        assert_eq!(found(&[vec![ALL], vec![], vec![LOW]]), ["RangesCoverSlots"]);
        assert_eq!(found(&[vec![ALL], vec![]]), ["RangesCoverSlots"]);
    }

    #[test]
    fn partition_has_several_ranges_only_during_its_moves() {
        let found = |moves: Vec<RangeMove>| {
            let ranges = vec![vec![RangeInclusive::new(7, 7)], vec![SHORT, HIGH]];
            violations_of(|found| KeyedLog::default().on_ranges(ranges, moves, found))
        };
        assert_eq!(found(vec![RangeMove { first: 7, last: 7, ..MOVE }]), HOLDS);
        assert_eq!(found(vec![]), ["RangesCoverSlots"]);
    }
}
