//! Commands between the partitions of a topic while a key range moves, and afterwards.

use serde::{Deserialize, Serialize};

use crate::broker::log::{BarrierList, Cession, Inheritance, MovedId, MovedLane};
use crate::cluster::layout::Transfer;
use crate::ids::{ChangeIndex, NAME_BYTES_MAX, Offset, SubscriptionId};
use crate::wire::tagged::compact;

/// A step of a key range move. Every step may be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RangeCommand {
    /// The donor asks whether the receiver can take the range now.
    Prepare(Transfer),
    /// The donor sends some of the message ids and producer sequences of the range.
    Inherit(Transfer, #[serde(with = "compact")] Inheritance),
    /// The donor has sent everything, and the receiver is to commit its barrier.
    Acquire(Transfer, Cession),
    /// The receiver asks which of these subscriptions have consumed the donor's messages up to a
    /// cession. Each is named with the metadata change that created it.
    Passed(Cession, Vec<(SubscriptionId, ChangeIndex)>),
    /// A switchover reads the barriers of its source. The leader confirms that it still leads.
    ReadBarriers,
    /// The mirror with this token gives its copy the barriers of the source.
    CopyBarriers(u64, #[serde(with = "compact")] BarrierList),
    /// A job has written keys to the donor after their range moved. The receiver is to commit
    /// another barrier before the job continues there.
    Follow(Cession),
    /// A node asks whether it must search the partition for a deleted key (rule V13). The leader
    /// confirms that it still leads.
    ReadContents,
    /// The donor sends some of the lanes of its writers (rule D9). Needs feature level 11.
    InheritLanes(Transfer, #[serde(with = "compact")] Vec<MovedLane>),
}

/// The result of a [`RangeCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RangeResponse {
    /// The step is done, and its record is committed.
    Done,
    /// The subscriptions that have passed the cession.
    Passed(Vec<SubscriptionId>),
    /// The committed barriers.
    Barriers(#[serde(with = "compact")] BarrierList),
    /// A summary of the committed messages.
    Contents(PartitionContents),
}

/// The committed messages of a partition. This is a stored form: add no fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PartitionContents {
    /// The first retained offset.
    pub start: Offset,
    /// The offset after the last one.
    pub end: Offset,
    /// Whether a Kafka producer may have written any, here or in the source of a mirror.
    pub has_kafka_records: bool,
}

impl RangeCommand {
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Prepare(_)
            | Self::Acquire(..)
            | Self::ReadBarriers
            | Self::Follow(_)
            | Self::ReadContents => 0,
            Self::CopyBarriers(_, list) => list.bytes(),
            Self::Inherit(_, inheritance) => inheritance.bytes(),
            Self::InheritLanes(_, lanes) => {
                lanes.iter().map(MovedLane::weight).sum::<usize>() * size_of::<MovedId>()
            }
            Self::Passed(_, subscriptions) => subscriptions.len() * NAME_BYTES_MAX,
        }
    }
}
