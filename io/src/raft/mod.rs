//! The metadata Raft group, built on openraft. No code outside this module depends on openraft (ADR
//! 0006).
//!
//! The Raft member runs on its own thread. The control loop submits proposals and receives the
//! committed changes, in the same order on every node. A node without a cluster first bootstraps or
//! joins one.

mod channels;
mod entry;
mod heartbeats;
mod kinds;
mod log;
mod machine;
mod member;
mod network;
mod observed;
mod proposals;
pub mod recover;
mod rivals;
mod runtime;
mod serving;
mod stored;
mod ticks;
mod watch;

use sprawl_core::cluster::consensus::{RaftChange, RaftStatus};
use sprawl_core::cluster::metadata::{Change, Registration};
use sprawl_core::ids::ClusterId;
use tokio::sync::mpsc;

use self::kinds::Kinds;
pub use self::kinds::SNAPSHOT_ENTRIES;
pub(crate) use self::machine::Decision;
use self::machine::Metadata;
pub(crate) use self::member::{Member, Reached};
pub(crate) use self::observed::Observed;
pub use self::observed::{Pending, pending, synced};
pub use self::stored::BadMetadata;
pub(crate) use self::stored::{Applied, Stored};
use crate::discovery::Discovery;
use crate::peer::Answerer;
use crate::seeds::Seeds;
use crate::sync::watch::Follower;

/// Maximum number of proposals queued while there is no leader.
const PROPOSALS_MAX: usize = 4_096;
/// Maximum number of queued membership changes.
const CHANGES_MAX: usize = 16;
/// Maximum number of queued join requests.
const VISITORS_MAX: usize = 64;

type Raft = openraft::Raft<Kinds, Metadata>;

/// The inputs that a node needs to bootstrap or join a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Search {
    pub(crate) said: Registration,
    pub(crate) seeds: Seeds,
    pub(crate) discovery: Discovery,
    pub(crate) founds: bool,
    /// The cluster id to use if this node bootstraps the cluster.
    pub(crate) fresh: ClusterId,
    /// The number of log entries between metadata snapshots.
    pub(crate) snapshot_entries: u64,
}

/// A metadata change proposed by the control loop.
#[derive(Clone, Debug)]
struct Proposal {
    change: Change,
    /// If set, the proposal is valid only while this node is the leader, and is never forwarded.
    only_here: bool,
}

/// A node's registration request, with its responder.
#[derive(Debug)]
pub(crate) struct Visitor {
    pub(crate) said: Registration,
    pub(crate) answer: Answerer,
}

/// The control loop's handle to the metadata Raft group.
pub(crate) struct Group {
    proposals: mpsc::Sender<Proposal>,
    changes: mpsc::Sender<RaftChange>,
    /// Committed changes, in log order.
    pub(crate) decisions: mpsc::UnboundedReceiver<Decision>,
    pub(crate) visitors: mpsc::Receiver<Visitor>,
    pub(crate) status: Follower<RaftStatus>,
    /// The reason why this node has not joined a cluster yet, or `None` once it has.
    pub(crate) waits: Follower<Option<String>>,
}

impl Group {
    /// Proposes a change. It either appears in `decisions` or is silently lost.
    pub(crate) fn propose(&self, change: Change, only_here: bool) {
        if self.proposals.try_send(Proposal { change, only_here }).is_err() {
            tracing::warn!("dropped a metadata change: too many are waiting for a Raft leader");
        }
    }

    /// Requests a membership change, if this node is the leader. It either appears in `status` or
    /// is silently lost.
    pub(crate) fn reconfigure(&self, change: RaftChange) {
        // If the queue is full, the controller requests the change again.
        let _ = self.changes.try_send(change);
    }
}
