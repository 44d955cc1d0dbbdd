//! The context that replication runs in, its thresholds, and the actions that it returns.

use std::num::NonZeroU64;

use super::message::ReplicaMessage;
use super::snapshot::Images;
use crate::broker::log::{Replica, Store};
use crate::cluster::message::Complaint;
use crate::cluster::metadata::{Adjustment, View};
use crate::ids::{DiskId, EntryIndex, PartitionId};
use crate::time::Time;

/// What a replica wants done.
#[derive(Clone, Debug, Hash)]
pub enum Duty {
    /// Carry a message to the same partition's replica on another node. It may be lost.
    Send {
        /// The partition.
        partition: PartitionId,
        /// To whom.
        to: DiskId,
        /// What.
        message: ReplicaMessage,
    },
    /// Write this to the disk and sync it; [`Replication::stored`] answers.
    Store(Store),
    /// Read entries for a follower; [`Replication::read_done`] answers.
    Read {
        /// The partition.
        partition: PartitionId,
        /// For whom.
        to: DiskId,
        /// The first entry.
        from: EntryIndex,
        /// How many bytes at most, but always one entry.
        bytes_max: usize,
        /// Whether it is older than the state that the follower was given. Of one follower there is
        /// one such read at a time, and one other.
        is_older: bool,
    },
    /// Propose this change of the set that counts.
    Propose(Adjustment),
    /// Tell the controller that something is wrong.
    Complain(Complaint),
}

/// What a replica is shown of the world while it handles something.
pub struct Scene<'a> {
    /// The time.
    pub now: Time,
    /// The newest view.
    pub view: &'a View,
    /// The partition's log and state.
    pub replica: &'a mut Replica,
    /// What is to be done.
    pub duties: &'a mut Vec<Duty>,
    /// What is under way to other copies and this one.
    pub images: &'a mut Images,
}

/// From when on a replica does what costs more the more there is of its log.
#[derive(Clone, Copy, Debug)]
pub struct Thresholds {
    /// After how many committed entries the state is stored again.
    pub checkpoint_entries: u64,
    /// From how many retained bytes on a new copy is given the state and what follows it, and what
    /// is older behind that.
    pub newest_first_bytes: u64,
    /// How many bytes of what is older it asks for at a time.
    pub older_bytes: u32,
    /// How many of these bytes the shard's partitions take a second; none for as many as come.
    pub older_rate: Option<NonZeroU64>,
}
