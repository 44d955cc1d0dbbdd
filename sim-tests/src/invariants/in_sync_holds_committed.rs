//! InSyncHoldsCommitted: every ISR member has all committed entries on its disk.

use bytes::Bytes;
use sprawl_core::cluster::metadata::IsrState;
use sprawl_core::ids::{EntryIndex, PartitionId};

use super::Findings;

/// The state of a partition that a restart would recover from an ISR member's disk.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaOnDisk {
    pub(crate) machine: usize,
    pub(crate) partition: PartitionId,
    /// The member's ISR state in the metadata.
    pub(crate) isr_state: IsrState,
    /// Whether no fault has corrupted the replica.
    pub(crate) is_intact: bool,
    /// The last synced entry.
    pub(crate) end: EntryIndex,
    /// The entry stored at the last committed index, unless it was trimmed.
    pub(crate) entry: Option<Bytes>,
    /// Whether the replica is still backfilling.
    pub(crate) is_backfilling: bool,
    /// Whether the replica is missing entries other than those that it is backfilling.
    pub(crate) has_gaps: bool,
}

impl ReplicaOnDisk {
    /// Checks that the replica holds the log up to `committed`, and that its entry at that index
    /// equals `known`, if given.
    pub(crate) fn check(&self, committed: EntryIndex, known: Option<&Bytes>, findings: &Findings) {
        let Self { machine, partition, isr_state, is_intact, end, .. } = *self;
        let is_tail = isr_state == IsrState::Tail;
        // An `Unsure` member must hold the entries too. The extent of a corrupted snapshot is
        // unknown.
        if isr_state == IsrState::Lost || is_tail && !is_intact {
            return;
        }
        let entry_differs = known.zip(self.entry.as_ref()).is_some_and(|(one, other)| one != other);
        let wrong = if end < committed {
            format!("its log ends at {end} although {committed} is committed")
        } else if is_intact && entry_differs {
            format!("its entry at {committed} differs from the committed one")
        } else if is_intact && (self.has_gaps || self.is_backfilling && !is_tail) {
            "it is missing retained entries".to_owned()
        } else {
            return;
        };
        let detail = format!("partition {partition}: machine {machine} is in the ISR, but {wrong}");
        findings.violated("InSyncHoldsCommitted", detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{P, violations_of};

    /// Whether the invariant holds for a complete replica with five committed entries, after
    /// `change`.
    fn holds(isr_state: IsrState, change: fn(&mut ReplicaOnDisk)) -> bool {
        let entry = Bytes::from_static(b"fifth");
        let mut held = ReplicaOnDisk {
            machine: 0,
            partition: P,
            isr_state,
            is_intact: true,
            end: EntryIndex(5),
            entry: Some(entry.clone()),
            is_backfilling: false,
            has_gaps: false,
        };
        change(&mut held);
        violations_of(|findings| held.check(EntryIndex(5), Some(&entry), findings)).is_empty()
    }

    #[test]
    fn every_member_not_marked_lost_must_hold_committed_entries() {
        let defects: [fn(&mut ReplicaOnDisk); 3] = [
            |held| held.end = EntryIndex(4),
            |held| held.entry = Some(Bytes::from_static(b"another")),
            |held| held.has_gaps = true,
        ];
        for isr_state in [IsrState::Whole, IsrState::Unsure, IsrState::Tail] {
            assert!(holds(isr_state, |_| ()) && holds(isr_state, |held| held.entry = None));
            assert_eq!(defects.map(|wrong| holds(isr_state, wrong)), [false; 3], "{isr_state:?}");
        }
        assert_eq!(defects.map(|wrong| holds(IsrState::Lost, wrong)), [true; 3]);
    }

    #[test]
    fn only_a_backfilling_member_may_lack_older_entries() {
        assert!(holds(IsrState::Tail, |held| held.is_backfilling = true));
        assert!(!holds(IsrState::Whole, |held| held.is_backfilling = true));
    }

    #[test]
    fn corruption_exempts_log_contents_but_not_the_log_end() {
        let short = |held: &mut ReplicaOnDisk| (held.is_intact, held.end) = (false, EntryIndex(4));
        assert!(holds(IsrState::Whole, |held| (held.is_intact, held.has_gaps) = (false, true)));
        assert!(!holds(IsrState::Whole, short) && holds(IsrState::Tail, short));
    }
}
