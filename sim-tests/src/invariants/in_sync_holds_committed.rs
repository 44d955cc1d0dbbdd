//! InSyncHoldsCommitted: every ISR member has all committed entries on its disk.

use bytes::Bytes;
use sprawl_core::cluster::metadata::Standing;
use sprawl_core::ids::{EntryIndex, PartitionId};

use super::Findings;

/// The state of a partition that a restart would recover from an ISR member's disk.
#[derive(Clone, Debug)]
pub(crate) struct Held {
    pub(crate) machine: usize,
    pub(crate) partition: PartitionId,
    /// The member's ISR state in the metadata.
    pub(crate) standing: Standing,
    /// Whether no fault has corrupted the replica.
    pub(crate) is_as_written: bool,
    /// The last synced entry.
    pub(crate) end: EntryIndex,
    /// The entry stored at the last committed index, unless it was trimmed.
    pub(crate) entry: Option<Bytes>,
    /// Whether the replica is still backfilling.
    pub(crate) is_filling: bool,
    /// Whether the replica is missing any other entries.
    pub(crate) is_damaged: bool,
}

impl Held {
    /// Checks the replica against the last committed index, and the entry `known` to be there.
    pub(crate) fn check(&self, committed: EntryIndex, known: Option<&Bytes>, findings: &Findings) {
        let Self { machine, partition, standing, is_as_written, end, .. } = *self;
        let is_tail = standing == Standing::Tail;
        // An `Unsure` member must hold the entries too. The extent of a corrupted snapshot is
        // unknown.
        if standing == Standing::Lost || is_tail && !is_as_written {
            return;
        }
        let is_another = known.zip(self.entry.as_ref()).is_some_and(|(one, other)| one != other);
        let wrong = if end < committed {
            format!("its log ends at {end} although {committed} is committed")
        } else if is_as_written && is_another {
            format!("its entry at {committed} differs from the committed one")
        } else if is_as_written && (self.is_damaged || self.is_filling && !is_tail) {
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
    use crate::invariants::samples::{P, broken};

    /// Whether the invariant holds for a complete replica with five committed entries, after
    /// `change`.
    fn holds(standing: Standing, change: fn(&mut Held)) -> bool {
        let entry = Bytes::from_static(b"fifth");
        let mut held = Held {
            machine: 0,
            partition: P,
            standing,
            is_as_written: true,
            end: EntryIndex(5),
            entry: Some(entry.clone()),
            is_filling: false,
            is_damaged: false,
        };
        change(&mut held);
        broken(|findings| held.check(EntryIndex(5), Some(&entry), findings)).is_empty()
    }

    #[test]
    fn whoever_is_not_known_to_be_lost_holds_what_is_committed() {
        let wrongs: [fn(&mut Held); 3] = [
            |held| held.end = EntryIndex(4),
            |held| held.entry = Some(Bytes::from_static(b"another")),
            |held| held.is_damaged = true,
        ];
        for standing in [Standing::Whole, Standing::Unsure, Standing::Tail] {
            assert!(holds(standing, |_| ()) && holds(standing, |held| held.entry = None));
            assert_eq!(wrongs.map(|wrong| holds(standing, wrong)), [false; 3], "{standing:?}");
        }
        assert_eq!(wrongs.map(|wrong| holds(Standing::Lost, wrong)), [true; 3]);
    }

    #[test]
    fn only_a_tail_may_lack_what_is_older() {
        assert!(holds(Standing::Tail, |held| held.is_filling = true));
        assert!(!holds(Standing::Whole, |held| held.is_filling = true));
    }

    #[test]
    fn harm_excuses_what_is_in_a_log_and_not_where_it_ends() {
        let short = |held: &mut Held| (held.is_as_written, held.end) = (false, EntryIndex(4));
        assert!(
            holds(Standing::Whole, |held| (held.is_as_written, held.is_damaged) = (false, true))
        );
        assert!(!holds(Standing::Whole, short) && holds(Standing::Tail, short));
    }
}
