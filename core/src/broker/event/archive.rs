//! What a shard wants of the object store, and what comes of it.

use bytes::Bytes;

use crate::broker::log::{CompactionTerms, Segment};
use crate::cluster::origin::Origin;
use crate::ids::{Boot, DiskId, EntryIndex, Epoch, Offset};

use crate::error::Unreadable;
use crate::time::WallTime;

/// What a partition's leader wants done with the partition's objects.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ArchiveWork {
    /// Put committed entries into one object, and read back that it is there.
    Put {
        /// The reign.
        epoch: Epoch,
        /// The first entry.
        first: EntryIndex,
        /// Nothing at or above this index.
        below: EntryIndex,
        /// Not more bytes of entries, but always one.
        bytes_max: u64,
    },
    /// Remove the objects of earlier reigns that no entry names.
    Sweep {
        /// The reign.
        epoch: Epoch,
        /// Those that entries name.
        named: Vec<Segment>,
    },
    /// Write consecutive segments anew, without what gave way to newer messages, and read back that
    /// what takes their place is there.
    Compact {
        /// The reign.
        epoch: Epoch,
        /// Which.
        segments: Vec<Segment>,
        /// What stays.
        terms: CompactionTerms,
        /// Not many more bytes of entries in one object.
        bytes_max: u64,
    },
    /// Look whether these are still there as they were put, where all replicas look for them, and
    /// make the first one anew if it is not: the disks are about to give them up.
    Confirm {
        /// The reign.
        epoch: Epoch,
        /// The first entry that the own disk has.
        begins: EntryIndex,
        /// Which.
        segments: Vec<Segment>,
        /// Those who run of the nodes that have the partition.
        runs: Vec<(DiskId, Boot)>,
    },
    /// Remove these objects.
    Remove {
        /// Which.
        segments: Vec<Segment>,
    },
    /// Put the partition's state there, and remove what is older of it: who has lost everything
    /// else begins with it.
    Keep {
        /// What it is called.
        origin: Origin,
        /// The state as the disks have it.
        state: Bytes,
        /// The newest one that is there, if this reign has put one there; then there is none else.
        before: Option<Origin>,
    },
    /// Read what the partition begins with.
    Restore {
        /// Where it is.
        origin: Origin,
    },
    /// Remove all that is there of the partition: its topic is gone.
    Abandon,
}

/// What has come of it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ArchiveDone {
    /// Entries stand in this object.
    Put(Box<Segment>),
    /// What the segments were made into, or what takes the place of one that was gone.
    Compacted(Vec<Segment>),
    /// This is the state.
    State(Bytes),
    /// The own disk does not have an entry that was to be put there.
    Unread(Unreadable),
    /// The node with this disk archives elsewhere, or nowhere.
    Unseen(DiskId),
    /// What lies below this entry is where it belongs.
    Seen(EntryIndex),
    /// Nothing is to be said.
    Done,
}

/// What is wanted of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Recalled {
    /// Messages; `ReadDone` answers.
    Messages {
        /// The first one.
        from: Offset,
        /// How many at most.
        count_max: usize,
        /// How many bytes at most, but always one message.
        bytes_max: usize,
    },
    /// The offset of the first message that is not older, or that follows an entry which is not;
    /// `Sought` answers.
    Since(WallTime),
}
