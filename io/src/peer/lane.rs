//! Lanes, which separate peer traffic by purpose, and the connection classes that carry them.

use sprawl_core::broker::replication::frame;
use sprawl_core::broker::routing::wire::CALL_BYTES_MAX;

/// A category of peer traffic. Each lane has its own receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Metadata Raft traffic: entries, votes and heartbeats.
    Raft,
    /// Chunks of Raft snapshots.
    Snapshot,
    /// Sessions and controller requests, which are small and latency-sensitive.
    Control,
    /// Bootstrapping and joining. The only lane open to a node that has no cluster yet.
    Join,
    /// Exchanges of full membership tables.
    Gossip,
    /// Client requests forwarded between shards of different nodes.
    Data,
    /// Partition replication.
    Replica,
    /// Partition statistics for the admin API.
    Census,
}

/// A group of lanes that share a connection. Separate connections keep large messages from delaying
/// urgent ones.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub enum Class {
    /// The connection for [`Lane::Raft`].
    Raft,
    /// The connection for bulk transfers: [`Lane::Snapshot`], [`Lane::Gossip`] and
    /// [`Lane::Census`].
    Bulk,
    /// The connection for latency-sensitive traffic: [`Lane::Control`] and [`Lane::Join`].
    Urgent,
    /// The connection for [`Lane::Data`].
    Data,
    /// The connection for [`Lane::Replica`].
    Replica,
}

impl Lane {
    /// All lanes, indexed by number.
    pub const ALL: [Self; 8] = [
        Self::Raft,
        Self::Snapshot,
        Self::Control,
        Self::Join,
        Self::Gossip,
        Self::Data,
        Self::Replica,
        Self::Census,
    ];

    /// The lane's number in a frame header.
    #[must_use]
    pub fn number(self) -> u8 {
        match self {
            Self::Raft => 0,
            Self::Snapshot => 1,
            Self::Control => 2,
            Self::Join => 3,
            Self::Gossip => 4,
            Self::Data => 5,
            Self::Replica => 6,
            Self::Census => 7,
        }
    }

    /// Returns the lane with this number.
    #[must_use]
    pub fn of(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).copied()
    }

    /// The class of the connection that carries this lane.
    #[must_use]
    pub fn class(self) -> Class {
        match self {
            Self::Raft => Class::Raft,
            Self::Snapshot | Self::Gossip | Self::Census => Class::Bulk,
            Self::Control | Self::Join => Class::Urgent,
            Self::Data => Class::Data,
            Self::Replica => Class::Replica,
        }
    }

    /// Maximum size of a frame body in bytes.
    #[must_use]
    pub const fn body_bytes_max(self) -> usize {
        match self {
            Self::Raft => 16 << 20,
            Self::Snapshot | Self::Gossip => 4 << 20,
            Self::Control => 64 << 10,
            Self::Join => 256 << 10,
            Self::Census => 8 << 20,
            Self::Data => CALL_BYTES_MAX,
            Self::Replica => frame::FRAME_BYTES_MAX,
        }
    }

    /// Whether the lane's queues shrink with the memory limit. Only these lanes carry messages.
    pub(super) fn follows_memory_limit(self) -> bool {
        matches!(self, Self::Data | Self::Replica)
    }

    /// Maximum bytes queued for the lane's receiver, across all peers. Beyond it, connections stop
    /// being read.
    pub(crate) const fn inbox_bytes_max(self) -> usize {
        match self {
            Self::Raft | Self::Snapshot | Self::Gossip | Self::Control | Self::Join => {
                4 * self.body_bytes_max()
            }
            Self::Data | Self::Replica | Self::Census => 2 * self.body_bytes_max(),
        }
    }
}

impl Class {
    /// Whether the connection bypasses a congested link. Consensus and failure detection do not, so
    /// that they depend on no third node while their link works.
    pub(super) fn avoids_congestion(self) -> bool {
        matches!(self, Self::Data | Self::Replica)
    }

    /// Maximum bytes queued for sending on one connection.
    pub(crate) const fn queue_bytes_max(self) -> usize {
        match self {
            Self::Raft => 64 << 20,
            Self::Bulk => 32 << 20,
            Self::Urgent => 1 << 20,
            Self::Data => 192 << 20,
            Self::Replica => 192 << 20,
        }
    }
}

// The largest frame of each lane fits into its connection's queue.
const _: () = {
    assert!(Lane::Raft.body_bytes_max() * 2 < Class::Raft.queue_bytes_max());
    assert!(Lane::Snapshot.body_bytes_max() * 2 < Class::Bulk.queue_bytes_max());
    assert!(Lane::Gossip.body_bytes_max() * 2 < Class::Bulk.queue_bytes_max());
    assert!(Lane::Census.body_bytes_max() * 2 < Class::Bulk.queue_bytes_max());
    assert!(Lane::Control.body_bytes_max() * 2 < Class::Urgent.queue_bytes_max());
    assert!(Lane::Join.body_bytes_max() * 2 < Class::Urgent.queue_bytes_max());
    assert!(Lane::Data.body_bytes_max() * 2 < Class::Data.queue_bytes_max());
    assert!(Lane::Replica.body_bytes_max() * 2 < Class::Replica.queue_bytes_max());
};
