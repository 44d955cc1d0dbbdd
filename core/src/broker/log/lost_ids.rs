//! Remembers that the dedup window lacks the ids of entries that recovery has passed (rule P8a).
//!
//! The hole itself may be gone long before those ids would have expired: a later recovery starts
//! after it, and a repair or an eviction removes it. The message may still be readable then, from
//! the repaired entry or from the object store, so a lookup by id must not call it absent.

use serde::{Deserialize, Serialize};

use super::Replica;
use super::dedup::WINDOW_MILLIS_MAX;
use super::delta::StateDelta;
use super::state::State;
use crate::error::ReadFailure;
use crate::ids::{EntryIndex, Offset};
use crate::zoo::is_planted;

/// The newest entry whose ids are missing from the dedup window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LostIds {
    entry: EntryIndex,
    /// The offset after that entry's messages.
    end: Offset,
    /// The milliseconds by which the window has aged since the loss was found.
    age: u64,
}

impl State {
    /// Records that recovery has passed `entry`, whose messages end at `end`.
    pub(super) fn lose_ids(&mut self, entry: EntryIndex, end: Offset) {
        if self.lost_ids.is_none_or(|known| known.entry < entry) {
            self.lost_ids = Some(LostIds { entry, end, age: 0 });
        }
    }

    /// Ages the lost ids like those in the window, before `delta` moves the time.
    pub(super) fn age_lost_ids(&mut self, delta: &StateDelta) {
        let Some(lost) = &mut self.lost_ids else { return };
        if delta.index > lost.entry && !delta.is_start() {
            lost.age = lost.age.saturating_add(delta.time.0.saturating_sub(self.time.0));
        }
        if lost.age > WINDOW_MILLIS_MAX {
            self.lost_ids = None;
        }
    }
}

impl Replica {
    /// The damage that may hide a retained message from a lookup by id.
    pub(crate) fn damage_hiding_ids(&self) -> Option<ReadFailure> {
        self.hole_in_dedup_window().or_else(|| {
            let lost = self.state.lost_ids.filter(|lost| lost.end > self.state.start)?;
            let reason = "it was unreadable when the node started, so its ids are unknown".into();
            let failure = ReadFailure { partition: self.id, index: lost.entry, reason };
            (!is_planted("lost-ids-forgotten")).then_some(failure)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::dedup::tests::entry_delta;
    use crate::ids::PartitionId;

    #[test]
    fn lost_ids_outlive_a_checkpoint_and_age_like_the_window() {
        let mut state = State { may_write_optional_parts: true, ..State::default() };
        state.lose_ids(EntryIndex(1), Offset(1));
        let checkpoint = state.checkpoint(PartitionId(1));
        let (mut state, _) = State::open(PartitionId(1), &checkpoint.bytes).expect("intact");

        state.age_lost_ids(&entry_delta(2, 2 * WINDOW_MILLIS_MAX, None));
        state.age_lost_ids(&entry_delta(3, WINDOW_MILLIS_MAX, Some(3)));
        assert!(state.lost_ids.is_some(), "the time without a leader does not count");
        state.age_lost_ids(&entry_delta(4, 1, Some(4)));
        assert_eq!(state.lost_ids, None);
    }
}
