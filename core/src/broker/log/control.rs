//! Control records: the log entries that change a partition's own state.

use serde::{Deserialize, Serialize};

use super::committed_offset::OffsetRecord;
use super::id_list::DedupRecord;
use super::ranges::RangeRecord;
use super::survivors::CompactionRecord;
use super::transactions::TransactionMarker;
use super::{CarriedMessage, CursorChange, Envelope, LeaseChange, Segment};
use crate::ids::{
    Boot, ChangeIndex, DiskId, EntryIndex, Epoch, KafkaProducer, Offset, PartitionId,
    SubscriptionId,
};
use crate::level::{BASE_LEVEL, SAFE_DEFAULTS_LEVEL, Versioned};
use crate::time::WallTime;

/// A log entry that is not a message, but a change to the partition's own state.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ControlRecord {
    /// A leader's first entry in its epoch. Nothing is acknowledged until it is committed.
    Start {
        /// The leader.
        leader: DiskId,
        /// The leader's boot, which distinguishes restarts of its node.
        boot: Boot,
    },
    /// Creates a subscription's cursor in this partition, at its start offset.
    CursorFixed {
        /// The subscription.
        subscription: SubscriptionId,
        /// The metadata change that created the subscription.
        created: ChangeIndex,
        /// The first offset to deliver.
        at: Offset,
    },
    /// Removes the cursor of a deleted subscription.
    CursorDropped {
        /// The subscription.
        subscription: SubscriptionId,
    },
    /// A subscription's new acknowledgements.
    Progress {
        /// The subscription.
        subscription: SubscriptionId,
        /// Half-open ranges of acknowledged offsets, ascending.
        acked: Vec<(Offset, Offset)>,
    },
    /// Schedules redeliveries. The record is committed before the messages are redelivered.
    Attempts {
        /// The subscription.
        subscription: SubscriptionId,
        /// The messages to redeliver.
        attempts: Vec<Attempt>,
    },
    /// Removes the oldest messages.
    Trim {
        /// The first offset to keep.
        below: Offset,
    },
    /// Adds a segment that was uploaded to the object store and verified.
    Archived {
        /// The segment.
        segment: Box<Segment>,
    },
    /// Evicts archived entries from the disks of all replicas.
    Released {
        /// The first entry to keep on disk.
        below: EntryIndex,
    },
    /// Replaces segments with their compacted form, which was uploaded and verified.
    Compacted {
        /// The new segments: consecutive, and covering the same entries as the old ones.
        segments: Vec<Segment>,
    },
    /// Records that the objects of retired segments were deleted.
    Forgotten {
        /// The objects of all segments retired at or before this time were deleted.
        until: WallTime,
    },
    /// Removes the oldest messages like `Trim`, but keeps carried delayed messages.
    TrimCarrying {
        /// The first offset that stays in the log.
        below: Offset,
        /// Delayed messages below `below`, which move from the log into the partition's state.
        carried: Vec<CarriedMessage<Envelope>>,
        /// Delayed messages to remove: carried ones that have expired, and superseded ones.
        dropped: Vec<Offset>,
    },
    /// Records changes to a subscription's leases, so that the next leader can take them over.
    Leases {
        /// The subscription.
        subscription: SubscriptionId,
        /// The changes, by offset.
        changes: Vec<LeaseChange>,
    },
    /// Rewinds a cursor, or assigns it to a member of its group.
    CursorChanged(Box<CursorChange>),
    /// A step of a key range move.
    Range(Box<RangeRecord>),
    /// Records a step of compaction without an object store.
    Compaction(Box<CompactionRecord>),
    /// Begins or ends a producer's transaction.
    Transaction(TransactionMarker),
    /// Moves a cursor to the offset that a Kafka client has committed.
    OffsetCommitted(Box<OffsetRecord>),
    /// Starts the index of create times, unless the partition has it.
    IndexCreateTimes,
    /// Removes all messages, and moves the end of the log to the offset in this record's header. It
    /// is the only entry whose offset may be above the end of its predecessor (rule F13).
    Skip,
    /// Lists or evicts ids of the dedup window.
    Dedup(Box<DedupRecord>),
    /// Merges the older blocks of the time index.
    ThinTimeIndex {
        /// The largest merged block, in bytes.
        block_bytes_max: u64,
        /// The longest time that a merged block covers, in milliseconds.
        block_millis_max: u64,
    },
    /// Forgets the Kafka producers that are idle and have no open transaction.
    ExpireProducers {
        /// A producer is idle if its latest message is below this offset.
        below: Offset,
    },
    /// Removes the older control records of a log that has no messages.
    TrimEmpty,
    /// A `Start` that identifies the entry before it, so that a repair can prove a copy (rule P8a).
    StartAfter {
        /// The leader.
        leader: DiskId,
        /// The leader's boot, which distinguishes restarts of its node.
        boot: Boot,
        /// The epoch of the preceding entry.
        previous: Epoch,
    },
    /// Removes the entries before the first retained message (rule S8a).
    TrimEntries {
        /// The offset of that message.
        start: Offset,
        /// The first entry to keep. No earlier one holds a message from `start` on.
        first: EntryIndex,
    },
    /// Names another partition of a transaction whose commit marker follows (rule O15).
    TransactionPeer {
        /// The producer.
        producer: KafkaProducer,
        /// The transaction's number.
        number: u64,
        /// The next of the transaction's partitions.
        peer: PartitionId,
    },
    /// A `TrimCarrying` with messages that were not published.
    TrimCarryingAppended {
        /// The first offset that stays in the log.
        below: Offset,
        /// Delayed messages below `below`, which move from the log into the partition's state.
        carried: Vec<CarriedMessage>,
        /// Delayed messages to remove.
        dropped: Vec<Offset>,
    },
}

impl ControlRecord {
    /// A control record that only advances the log and its time.
    pub(crate) const NO_OP: Self = Self::Trim { below: Offset(0) };

    /// Builds a leader's first entry, for a log that ends in the epoch `previous` (0 if empty).
    pub(crate) fn start(leader: DiskId, boot: Boot, previous: Epoch) -> Self {
        if previous > Epoch(0) {
            Self::StartAfter { leader, boot, previous }
        } else {
            Self::Start { leader, boot }
        }
    }

    /// Whether the record tracks consumers or ids, and so must not push messages out of retention.
    pub(super) fn is_exempt_from_retention(&self) -> bool {
        matches!(
            self,
            Self::CursorFixed { .. }
                | Self::CursorDropped { .. }
                | Self::CursorChanged(_)
                | Self::Progress { .. }
                | Self::Attempts { .. }
                | Self::Leases { .. }
                | Self::OffsetCommitted(_)
                | Self::Dedup(_)
        )
    }
}

impl Versioned for ControlRecord {
    fn level(&self) -> u32 {
        match self {
            Self::TransactionPeer { .. }
            | Self::TrimEntries { .. }
            | Self::TrimCarryingAppended { .. } => SAFE_DEFAULTS_LEVEL,
            Self::Range(record) if matches!(**record, RangeRecord::InheritedLanes(_)) => {
                SAFE_DEFAULTS_LEVEL
            }
            Self::Dedup(record) if matches!(**record, DedupRecord::LanesEvicted { .. }) => {
                SAFE_DEFAULTS_LEVEL
            }
            Self::Start { .. }
            | Self::CursorFixed { .. }
            | Self::CursorDropped { .. }
            | Self::Progress { .. }
            | Self::Attempts { .. }
            | Self::Trim { .. }
            | Self::Archived { .. }
            | Self::Released { .. }
            | Self::Compacted { .. }
            | Self::Forgotten { .. }
            | Self::TrimCarrying { .. }
            | Self::Leases { .. }
            | Self::Range(_)
            | Self::CursorChanged(_)
            | Self::Compaction(_)
            | Self::Transaction(_)
            | Self::OffsetCommitted(_)
            | Self::IndexCreateTimes
            | Self::Skip
            | Self::Dedup(_)
            | Self::ThinTimeIndex { .. }
            | Self::ExpireProducers { .. }
            | Self::TrimEmpty
            | Self::StartAfter { .. } => BASE_LEVEL,
        }
    }
}

/// A scheduled redelivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Attempt {
    /// The message's offset.
    pub offset: Offset,
    /// The number of the next delivery: 2 or more.
    pub number: u32,
    /// The earliest cluster time for the delivery.
    pub due: WallTime,
}
