//! Commands on a subscription's cursor: reading it, moving it, and assigning it to a group member.

use serde::{Deserialize, Serialize};

use crate::broker::log::{CommitStamp, CommittedOffset};
use crate::ids::{ChangeIndex, Generation, MemberId, Offset, SubscriptionId};
use crate::time::WallTime;

/// A command on the cursor of a subscription or consumer group. The response follows the commit.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CursorCommand {
    /// The subscription, or the group.
    pub subscription: SubscriptionId,
    /// The metadata change that created it. The command does not apply to a re-created one.
    pub created: ChangeIndex,
    /// The action.
    pub action: CursorAction,
}

/// The action of a [`CursorCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CursorAction {
    /// Changes nothing. The leader confirms that it still leads, which may cost an empty entry.
    Read,
    /// Makes `offset` the committed offset: acknowledges everything below it, or rewinds to it.
    Commit {
        /// The next offset to deliver.
        offset: Offset,
        /// The committer's generation. The commit is refused if the partition was assigned in a
        /// later one.
        generation: Option<Generation>,
        /// The committing member. The commit is refused unless it owns the partition.
        member: Option<MemberId>,
    },
    /// Restarts delivery at a position. Forgets acknowledgements, attempts and leases, and
    /// invalidates all ack tokens.
    Reset(CursorTarget),
    /// Assigns the partition to a member of the group. Only the group coordinator sends this.
    Assign {
        /// The generation of the assignment. A lower one than the partition's has no effect.
        generation: Generation,
        /// The new owner, or `None` if the group is empty.
        owner: Option<MemberId>,
        /// The treatment of the current owner's leases, if the owner changes.
        handoff: Handoff,
    },
    /// Reads without confirming the leadership, so an idle partition writes nothing. An isolated
    /// leader may report an old position.
    Report,
    /// Stores or deletes a Kafka client's offset, unless the cursor has a commit with this stamp or
    /// a higher one. Only the group coordinator and mirrors send this.
    RecordOffset(CommitStamp, Option<CommittedOffset>),
    /// Reads the offset that a Kafka client sees. The leader confirms that it still leads.
    ReadOffset,
    /// Reads the acknowledged offsets. The leader confirms that it still leads.
    ReadAcks,
    /// Acknowledges these half-open ranges, whether or not they were delivered.
    Acknowledge(Vec<(Offset, Offset)>),
}

/// The maximum number of ranges in [`Acknowledgements`].
pub const ACK_RANGES_MAX: usize = 100_000;

/// The acknowledged offsets of a cursor.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Acknowledgements {
    /// The first unacknowledged offset.
    pub floor: Offset,
    /// The lowest acknowledged ranges above it, at most [`ACK_RANGES_MAX`].
    pub ranges: Vec<(Offset, Offset)>,
    /// Whether those are all of them.
    pub is_complete: bool,
    /// The number of unacknowledged messages.
    pub lag: u64,
}

impl CursorAction {
    /// Whether the response is the offset that a Kafka client sees, instead of the position.
    pub(crate) fn is_of_kafka(&self) -> bool {
        matches!(self, Self::RecordOffset(..) | Self::ReadOffset)
    }
}

/// The position to which a cursor is reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CursorTarget {
    /// The oldest retained message.
    Earliest,
    /// The next message.
    Latest,
    /// This offset, limited to the retained range.
    Offset(Offset),
}

/// The treatment of the previous owner's leases when a partition changes owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Handoff {
    /// The previous owner is still a member. The new owner starts once its leases have ended.
    Drain,
    /// The previous owner left. Its leases end at once, and do not count as attempts.
    Release,
    /// The previous owner's session expired. Its leases end at once, and count as attempts.
    Expire,
    /// The previous owner was a static member that joined again, possibly after a crash. Its leases
    /// end at once, and count as attempts the second time (rule S10).
    Replace,
}

/// The committed position of a cursor, and its lag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CursorPosition {
    /// The first unacknowledged offset.
    pub committed: Offset,
    /// The first retained offset.
    pub start: Offset,
    /// The offset of the next message.
    pub end: Offset,
    /// The number of unacknowledged messages. After `Report` and `Reset`, this and `oldest` cover
    /// only those that a consumer could work on now.
    pub lag: u64,
    /// The time at which the oldest unacknowledged message was stored; `None` without lag. It is
    /// an estimate after `Commit` and `Assign`, and if the message cannot be read.
    pub oldest: Option<WallTime>,
    /// The leader's cluster time at the response.
    pub now: WallTime,
    /// The number of leased messages.
    pub in_flight: u64,
    /// The generation of the latest assignment; 0 if there was none.
    pub generation: Generation,
    /// The member that may settle messages. During a drain, it is the previous owner.
    pub owner: Option<MemberId>,
}

impl CursorCommand {
    pub(super) fn bytes(&self) -> usize {
        let CursorAction::Acknowledge(ranges) = &self.action else { return 0 };
        size_of_val(ranges.as_slice())
    }

    pub(super) fn is_idempotent(&self) -> bool {
        match self.action {
            CursorAction::Read
            | CursorAction::Report
            | CursorAction::RecordOffset(..)
            | CursorAction::ReadOffset
            | CursorAction::ReadAcks
            | CursorAction::Acknowledge(_)
            | CursorAction::Commit { .. }
            | CursorAction::Assign { .. } => true,
            // A second reset to the end would also skip the messages published since the first.
            CursorAction::Reset(target) => target != CursorTarget::Latest,
        }
    }
}
