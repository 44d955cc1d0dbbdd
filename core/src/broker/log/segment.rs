//! The metadata and object names of log segments in the object store.

use serde::{Deserialize, Serialize};

use crate::ids::{ClusterId, EntryIndex, Epoch, Offset, PartitionId};
use crate::time::WallTime;

/// Consecutive committed entries of a partition, stored as one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Segment {
    /// The leader epoch in which the segment was uploaded.
    pub epoch: Epoch,
    /// The first entry.
    pub first: EntryIndex,
    /// The last entry.
    pub last: EntryIndex,
    /// The offset of the first message, or of the next one if the segment has none.
    pub start: Offset,
    /// The offset after the last message.
    pub end: Offset,
    /// The time of the first entry.
    pub from: WallTime,
    /// The time of the last entry.
    pub to: WallTime,
    /// The uncompressed size of the entries, in bytes.
    pub log_bytes: u64,
    /// The size of the object, in bytes.
    pub object_bytes: u64,
    /// The number of messages. After compaction it may be less than the number of offsets.
    pub messages: u64,
    /// The compaction that wrote the segment; the default if it is uncompacted.
    pub compaction: CompactionId,
}

/// Identifies an archive operation that wrote segments again. Log entries and object names have
/// fixed layouts, and store it as one number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "u64", into = "u64")]
pub struct CompactionId {
    /// The number of the operation within its leader epoch, from 1.
    pub number: u64,
    /// Whether the end of its output becomes the tombstone horizon (rule O7).
    pub moves_horizon: bool,
}

/// The bit of the stored number that holds [`CompactionId::moves_horizon`].
const MOVES_HORIZON: u64 = 1 << 52;

impl CompactionId {
    /// The id of an operation that does not move the horizon.
    #[must_use]
    pub fn new(number: u64) -> Self {
        Self { number, moves_horizon: false }
    }
}

impl From<u64> for CompactionId {
    fn from(stored: u64) -> Self {
        Self { number: stored & !MOVES_HORIZON, moves_horizon: stored & MOVES_HORIZON != 0 }
    }
}

impl From<CompactionId> for u64 {
    fn from(id: CompactionId) -> Self {
        if id.moves_horizon { id.number | MOVES_HORIZON } else { id.number }
    }
}

impl Segment {
    /// Whether a compaction wrote the segment.
    #[must_use]
    pub fn is_compacted(&self) -> bool {
        self.compaction != CompactionId::default()
    }

    /// Whether compaction has removed some of the segment's messages.
    pub(crate) fn is_sparse(&self) -> bool {
        self.messages < self.end.0 - self.start.0
    }

    /// Whether one compaction wrote both segments, and so has compared their keys.
    pub(crate) fn is_compacted_with(&self, other: &Self) -> bool {
        self.is_compacted() && self.compaction == other.compaction && self.epoch == other.epoch
    }

    /// Returns the part below the offset `end`, whose messages are no newer than `until`; `None` if
    /// it is empty. The object stays as it is, and readers stop at the new end (rule O13).
    pub(crate) fn cut(mut self, end: Offset, until: WallTime) -> Option<Self> {
        if end <= self.start {
            return None;
        }
        if end < self.end {
            let kept = end.0 - self.start.0;
            let all = self.end.0 - self.start.0;
            let bytes = u128::from(self.log_bytes) * u128::from(kept) / u128::from(all);
            self.end = end;
            self.messages = self.messages.min(kept);
            self.log_bytes = bytes as u64;
            self.to = self.to.min(until).max(self.from);
        }
        Some(self)
    }

    /// Describes the copy that the operation `number` of a leader in `epoch` makes of an inherited
    /// segment, except for the size of its object.
    #[must_use]
    pub fn copy(&self, epoch: Epoch, number: u64) -> Self {
        // The source's id could be that of a later compaction here, which has other contents.
        let compaction =
            if self.is_compacted() { CompactionId::new(number) } else { self.compaction };
        Self { epoch, compaction, ..*self }
    }

    /// The name prefix of all of a cluster's segments. The partition id follows it.
    #[must_use]
    pub fn folder(cluster: ClusterId) -> String {
        format!("{cluster}/log/")
    }

    /// The name prefix of a partition's segments.
    #[must_use]
    pub fn prefix(cluster: ClusterId, partition: PartitionId) -> String {
        format!("{}{:016x}/", Self::folder(cluster), partition.0)
    }

    /// The object's name. It includes the epoch, the entry range and the compaction, so different
    /// contents never share a name.
    #[must_use]
    pub fn name(&self, cluster: ClusterId, partition: PartitionId) -> String {
        let Self { epoch, first, last, compaction, .. } = self;
        let prefix = Self::prefix(cluster, partition);
        let name = format!("{prefix}{:016x}-{:016x}-{:016x}", epoch.0, first.0, last.0);
        if self.is_compacted() { format!("{name}-{:x}", u64::from(*compaction)) } else { name }
    }

    /// Parses the epoch from an object name; `None` if it is not a segment's name.
    #[must_use]
    pub fn epoch_of(name: &str) -> Option<Epoch> {
        let (_, name) = name.rsplit_once('/')?;
        let (epoch, _) = name.split_once('-')?;
        u64::from_str_radix(epoch, 16).ok().map(Epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire;

    #[test]
    fn compaction_id_is_stored_as_one_number() {
        for (moves_horizon, stored) in [(false, 7_u64), (true, (1 << 52) + 7)] {
            let id = CompactionId { number: 7, moves_horizon };
            assert_eq!(wire::encode(&id), wire::encode(&stored));
            assert_eq!(wire::decode(&wire::encode(&stored)), Ok(id));
        }
    }
}
