//! The epoch and owner of a cursor, and the control record that changes them (rules N6 and N9).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{ChangeIndex, Generation, MemberId, Offset, SubscriptionId};

/// A rewind or an assignment of a cursor, as a control record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CursorChange {
    /// The subscription or group.
    pub subscription: SubscriptionId,
    /// The metadata change that created it. The record does not apply to a re-created one.
    pub created: ChangeIndex,
    /// The change.
    pub kind: CursorChangeKind,
}

/// The kind of a [`CursorChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CursorChangeKind {
    /// Restarts delivery at this offset, in a new epoch, without acknowledgements or attempts.
    Restart(Offset),
    /// Replaces the assignment. Another owner starts a new epoch.
    Assign(Assignment),
}

/// The group member that a partition serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Assignment {
    /// The group's generation at the assignment; 0 if there was none.
    pub generation: Generation,
    /// The member that may settle messages.
    pub owner: Option<MemberId>,
    /// The member that the coordinator chose. While it is not the owner, the partition drains.
    pub target: Option<MemberId>,
}

impl Assignment {
    /// Whether the owner receives no more messages, and is replaced once its leases have ended.
    pub(crate) fn is_draining(&self) -> bool {
        self.owner != self.target
    }
}

/// The part of a cursor that feature level 4 adds. It is the default until the first
/// [`CursorChange`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Hash)]
pub(crate) struct Ownership {
    /// The number of restarts and owner changes, wrapping. Ack tokens carry its low bits.
    pub(crate) epoch: u32,
    /// The number of restarts, wrapping.
    pub(crate) restarts: u32,
    pub(crate) assignment: Assignment,
    /// The partition may have dropped the priorities of the messages below this offset.
    pub(crate) ranked_from: Offset,
}

/// The stored form of all ownerships that differ from the default.
pub(super) type StoredOwnerships = BTreeMap<SubscriptionId, Ownership>;
