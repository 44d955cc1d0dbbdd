//! Leases in their stored form: written to the log at a handover, and kept in the checkpoint.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use super::checkpoint::Parts;
use super::cursor::Cursor;
use crate::ids::{Offset, SubscriptionId};
use crate::time::WallTime;
use crate::wire;
use crate::wire::BadFrame;

/// The tag of the checkpoint part that holds the leases.
const LEASES_TAG: u32 = 16;
/// The tag of the same part if some lease needs feature level 7.
const PREFETCHED_LEASES_TAG: u32 = 24;

/// The new state of one delivery of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaseChange {
    /// The message.
    pub offset: Offset,
    /// The delivery attempt number. For a rejected message, the number that its next attempt would
    /// have.
    pub attempt: u32,
    /// The new state.
    pub state: LeaseState,
}

/// The state of a delivery that is not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LeaseState {
    /// A consumer holds the message until this cluster time.
    Held(WallTime),
    /// No consumer holds the message.
    Released,
    /// A consumer rejected the message: it is to become a dead letter.
    Rejected,
    /// A consumer holds a prefetched message or a suspect (rule S10).
    Prefetched {
        /// The cluster time at which the lease expires.
        until: WallTime,
        /// The stream that holds the message, if any.
        stream: Option<NonZeroU64>,
        /// Whether the expiry counts as an attempt.
        is_suspect: bool,
    },
}

/// Returns `parts` with the leases of all cursors added, if there are any.
pub(super) fn pack(cursors: &BTreeMap<SubscriptionId, Cursor>, parts: &Parts) -> Parts {
    let all = cursors.iter().map(|(id, cursor)| (id, cursor.leases().collect::<Vec<_>>()));
    let all: Vec<_> = all.filter(|(_, leases)| !leases.is_empty()).collect();
    let mut parts = parts.clone();
    if !all.is_empty() {
        let mut leases = all.iter().flat_map(|(_, leases)| leases);
        let has_prefetched = leases.any(|one| matches!(one.state, LeaseState::Prefetched { .. }));
        let tag = if has_prefetched { PREFETCHED_LEASES_TAG } else { LEASES_TAG };
        parts.insert(tag, wire::encode_state(&all).into());
    }
    parts
}

/// Moves the leases out of `parts` and into their cursors.
pub(super) fn unpack(
    cursors: &mut BTreeMap<SubscriptionId, Cursor>,
    parts: &mut Parts,
) -> Result<(), BadFrame> {
    let part = parts.remove(&LEASES_TAG).or_else(|| parts.remove(&PREFETCHED_LEASES_TAG));
    let Some(part) = part else { return Ok(()) };
    for (id, leases) in wire::decode_state::<Vec<(SubscriptionId, Vec<LeaseChange>)>>(&part)? {
        if let Some(cursor) = cursors.get_mut(&id) {
            leases.iter().for_each(|lease| cursor.change_lease(lease));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::{Attempt, State};
    use crate::ids::{ChangeIndex, PartitionId};

    #[test]
    fn checkpoint_keeps_leases_until_they_are_settled() {
        let until = WallTime(9);
        check_round_trip(LeaseState::Held(until), 2);
        check_round_trip(
            LeaseState::Prefetched { until, stream: NonZeroU64::new(7), is_suspect: true },
            5,
        );
    }

    fn check_round_trip(state: LeaseState, format: u8) {
        let id: SubscriptionId = "s".parse().expect("a name");
        let partition = PartitionId(1);
        let mut cursor = Cursor::at(ChangeIndex(1), Offset(0));
        for offset in [Offset(0), Offset(1)] {
            cursor.change_lease(&LeaseChange { offset, attempt: 1, state });
        }
        let mut state = State::default();
        state.cursors.insert(id.clone(), cursor);
        let checkpoint = state.checkpoint(partition);
        assert_eq!(checkpoint.bytes[0], format);
        let (mut opened, _) =
            State::open(partition, &checkpoint.bytes).expect("a valid checkpoint");
        assert_eq!(opened.cursors, state.cursors);

        let cursor = opened.cursors.get_mut(&id).expect("a cursor");
        assert_eq!(cursor.leases().count(), 2);
        cursor.acknowledge(Offset(0));
        cursor.record_attempt(&Attempt { offset: Offset(1), number: 2, due: WallTime(0) });
        assert_eq!(opened.checkpoint(partition).bytes[0], wire::FORMAT);
    }
}
