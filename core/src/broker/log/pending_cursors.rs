//! The cursors that uncommitted entries create.
//!
//! After a restart, every entry above the checkpoint is uncommitted. A leader that looked only at
//! the committed state would create all of their cursors again, in all partitions at once.

use std::collections::BTreeMap;

use super::Replica;
use super::control::ControlRecord;
use super::delta::{DeltaKind, StateDelta};
use crate::ids::{ChangeIndex, EntryIndex, SubscriptionId};

/// The last uncommitted `CursorFixed` of each subscription, unless a `CursorDropped` follows it.
#[derive(Debug, Default)]
pub(super) struct PendingCursors(BTreeMap<SubscriptionId, PendingCursor>);

#[derive(Debug)]
struct PendingCursor {
    entry: EntryIndex,
    created: ChangeIndex,
}

impl Replica {
    /// Whether the uncommitted entries create this subscription's cursor, and do not drop it again.
    pub(crate) fn has_pending_cursor(&self, id: &SubscriptionId, created: ChangeIndex) -> bool {
        self.pending_cursors.0.get(id).is_some_and(|pending| pending.created == created)
    }
}

impl PendingCursors {
    pub(super) fn on_appended(&mut self, delta: &StateDelta) {
        let DeltaKind::Control(record) = &delta.kind else { return };
        if let ControlRecord::CursorFixed { subscription, created, .. } = record {
            let pending = PendingCursor { entry: delta.index, created: *created };
            self.0.insert(subscription.clone(), pending);
        } else if let ControlRecord::CursorDropped { subscription } = record {
            self.0.remove(subscription);
        }
    }

    pub(super) fn on_applied(&mut self, delta: &StateDelta) {
        if let DeltaKind::Control(ControlRecord::CursorFixed { subscription, .. }) = &delta.kind
            && self.0.get(subscription).is_some_and(|pending| pending.entry == delta.index)
        {
            self.0.remove(subscription);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::{Role, State};
    use crate::ids::{Epoch, Offset, PartitionId};
    use crate::time::WallTime;

    const CREATED: ChangeIndex = ChangeIndex(5);

    fn id() -> SubscriptionId {
        "workers".parse().expect("a valid id")
    }

    /// Returns a leader whose three uncommitted entries create, drop and create a cursor.
    fn leader() -> Replica {
        let mut replica = Replica::empty(PartitionId(1));
        replica.role = Role::Leading { epoch: Epoch(1), start: EntryIndex(1) };
        let fixed =
            ControlRecord::CursorFixed { subscription: id(), created: CREATED, at: Offset(0) };
        for record in [fixed.clone(), ControlRecord::CursorDropped { subscription: id() }, fixed] {
            let _record = replica.append_note(record, WallTime(1));
        }
        replica
    }

    #[test]
    fn pending_cursor_follows_the_end_of_the_log() {
        let mut replica = leader();
        assert!(replica.has_pending_cursor(&id(), CREATED));
        assert!(!replica.has_pending_cursor(&id(), ChangeIndex(6)));
        for (last, is_pending) in [(2, false), (1, true), (0, false)] {
            replica.truncate_after(EntryIndex(last));
            assert_eq!(replica.has_pending_cursor(&id(), CREATED), is_pending, "up to {last}");
        }
    }

    #[test]
    fn replayed_entries_take_no_memory_once_they_are_applied() {
        let deltas = Vec::from(leader().uncommitted);
        let mut replica = Replica::recovered(PartitionId(1), State::default(), deltas, None, None);
        replica.apply_to(EntryIndex(2));
        assert!(replica.has_pending_cursor(&id(), CREATED));
        replica.apply_to(EntryIndex(3));
        assert!(!replica.has_pending_cursor(&id(), CREATED));
        assert_eq!(replica.uncommitted.capacity(), 0);
    }
}
