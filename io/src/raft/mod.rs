//! The metadata Raft group, built on openraft. No code outside this module depends on openraft.
//!
//! The Raft member runs on its own thread. The control loop submits proposals and receives the
//! committed changes, in the same order on every node. A node without a cluster first bootstraps or
//! joins one.
//!
//! Openraft is pinned to an alpha of 0.10. The stable 0.9 lacks pre-vote and leader transfer, can
//! split a vote for ever, and replayed 3 of 60 simulation seeds differently across threads. Read
//! and simulate each new version before you change the pin.
//!
//! The commit index has no sync of its own: `log` stores it with the next append. A restarted
//! leader may therefore not know what it had committed, and has to win a new election.

mod bootstrap;
mod channels;
mod events;
mod heartbeats;
mod log;
mod member;
mod messages;
mod network;
mod proposals;
pub mod recover;
mod rpc_server;
mod runtime;
mod state_machine;
mod stored;
mod ticks;
mod tie_breaker;
mod type_config;
mod watch;

use sprawl_core::cluster::consensus::{RaftChange, RaftStatus};
use sprawl_core::cluster::metadata::{LoggedChange, Registration};
use sprawl_core::ids::ClusterId;
use sprawl_core::small_limits::Limit;
use tokio::sync::mpsc;

use crate::discovery::Discovery;
use crate::peer::Responder;
use crate::seeds::Seeds;
use crate::sync::watch::WatchReceiver;
pub(crate) use events::EventReporter;
pub use events::{PendingEffects, pending, synced};
pub(crate) use member::{MemberIo, RaftLanes, RaftMember};
pub(crate) use state_machine::Decision;
use state_machine::MetadataStateMachine;
pub use stored::BadMetadata;
pub(crate) use stored::{AppliedState, StoredState};
pub use type_config::SNAPSHOT_ENTRIES;
use type_config::TypeConfig;

/// Maximum number of proposals queued while there is no leader.
pub(super) const PROPOSALS_MAX: Limit<usize> = Limit::new(4_096, "queued-proposals", &[16, 64]);
/// Maximum number of queued membership changes.
const CHANGES_MAX: usize = 16;
/// Maximum number of queued join requests.
pub(super) const JOIN_REQUESTS_MAX: Limit<usize> = Limit::new(64, "queued-joins", &[1, 2]);

type Raft = openraft::Raft<TypeConfig, MetadataStateMachine>;

/// The inputs that a node needs to bootstrap or join a cluster.
#[derive(Clone, Debug)]
pub(crate) struct BootstrapConfig {
    pub(crate) registration: Registration,
    pub(crate) seeds: Seeds,
    pub(crate) discovery: Discovery,
    pub(crate) force_bootstrap: bool,
    /// The cluster id to use if this node bootstraps the cluster.
    pub(crate) new_cluster_id: ClusterId,
    /// The number of log entries between metadata snapshots.
    pub(crate) snapshot_entries: u64,
}

/// A metadata change proposed by the control loop.
#[derive(Clone, Debug)]
struct Proposal {
    change: LoggedChange,
    /// If set, the proposal is valid only while this node is the Raft leader, and is never
    /// forwarded to another leader.
    leader_only: bool,
}

/// A node's registration request, with its responder.
#[derive(Debug)]
pub(crate) struct PendingJoin {
    pub(crate) registration: Registration,
    pub(crate) responder: Responder,
}

/// The control loop's handle to the metadata Raft group.
pub(crate) struct RaftHandle {
    proposals: mpsc::Sender<Proposal>,
    changes: mpsc::Sender<RaftChange>,
    /// Committed changes, in log order.
    pub(crate) decisions: mpsc::UnboundedReceiver<Decision>,
    pub(crate) join_requests: mpsc::Receiver<PendingJoin>,
    pub(crate) status: WatchReceiver<RaftStatus>,
    /// The reason why this node has not joined a cluster yet, or `None` once it has.
    pub(crate) wait_reason: WatchReceiver<Option<String>>,
}

impl RaftHandle {
    /// Proposes a change. It either appears in `decisions` or is silently lost.
    pub(crate) fn propose(&self, change: LoggedChange, leader_only: bool) {
        if self.proposals.try_send(Proposal { change, leader_only }).is_err() {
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
