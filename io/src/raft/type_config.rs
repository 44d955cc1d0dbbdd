//! Openraft's type configuration, timeouts and limits.

use std::net::SocketAddr;
use std::time::Duration;

use openraft::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft::{Config, SnapshotPolicy};
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::metadata::LoggedChange;
use sprawl_core::ids::DiskId;
use sprawl_core::zoo::is_planted;

use super::runtime::Runtime;
use crate::peer::Peer;

/// Minimum election timeout in milliseconds.
pub(super) const ELECTION_MS_MIN: u64 = 300;
/// Maximum election timeout. A new timeout is sampled for each election, so that split votes do not
/// repeat.
const ELECTION_MS_MAX: u64 = 600;
/// The leader's heartbeat interval in milliseconds.
pub(super) const HEARTBEAT_MS: u64 = 100;
/// The timeout of a Raft RPC. It covers a connection attempt and a round trip on a slow link.
/// Failure detection does not depend on it.
pub(super) const RPC_TIMEOUT: Duration = Duration::from_secs(2);
/// Time in milliseconds for which a leader that has lost its quorum stays silent before it probes
/// again. The silence lets the other voters elect a new leader.
const PROBE_MS: u64 = 1_200;
/// The default number of log entries between metadata snapshots.
pub const SNAPSHOT_ENTRIES: u64 = 4_096;
/// After a snapshot, the log keeps 1/n of the snapshot interval's entries, so that slightly lagging
/// followers need no snapshot.
const KEPT_ENTRIES_DIVISOR: u64 = 4;
/// Timeout for installing a snapshot, in milliseconds.
const SNAPSHOT_MS_MAX: u64 = 60_000;
/// Maximum number of entries per append request. Fewer are sent if they do not fit in a frame.
const REQUEST_ENTRIES_MAX: u64 = 32;

const _: () =
    assert!(3 * HEARTBEAT_MS <= ELECTION_MS_MIN, "one lost heartbeat must not trigger an election");
const _: () =
    assert!(PROBE_MS >= 2 * ELECTION_MS_MAX, "openraft requires at least two election timeouts");
const _: () = assert!(KEPT_ENTRIES_DIVISOR > 1, "a snapshot must shorten the log");

/// The identity and address of a Raft member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct RaftNode {
    pub(crate) disk: DiskId,
    pub(crate) address: SocketAddr,
}

impl RaftNode {
    pub(super) fn peer(&self) -> Peer {
        Peer { address: self.address, disk: Some(self.disk), moves: true }
    }
}

/// Openraft requires a default value. This one refers to no real member.
impl Default for RaftNode {
    fn default() -> Self {
        Self { disk: DiskId(0), address: SocketAddr::from(([0, 0, 0, 0], 0)) }
    }
}

openraft::declare_raft_types!(
    /// The openraft types of the metadata group. Entries are changes, and their responses are
    /// empty.
    pub(crate) TypeConfig:
        D = LoggedChange,
        R = (),
        NodeId = u64,
        Node = RaftNode,
        LeaderId = openraft::impls::leader_id_std::LeaderId<Self::Term, Self::NodeId>,
        AsyncRuntime = Runtime,
);

/// A Raft log entry.
pub(super) type Entry = EntryOf<TypeConfig>;
/// The term and index of an entry.
pub(super) type LogId = LogIdOf<TypeConfig>;
/// A vote for a candidate, or an established leader.
pub(super) type Vote = VoteOf<TypeConfig>;
/// The Raft membership, with the id of the entry that set it.
pub(super) type Members = StoredMembershipOf<TypeConfig>;
/// The last log id and the membership that a snapshot covers.
pub(super) type SnapshotMeta = SnapshotMetaOf<TypeConfig>;
/// A snapshot, with the encoded view as its data.
pub(super) type Snapshot = SnapshotOf<TypeConfig, bytes::Bytes>;

/// Builds the openraft configuration, with a snapshot every `snapshot_entries` entries.
pub(super) fn config(snapshot_entries: u64) -> Config {
    let kept_entries = snapshot_entries / KEPT_ENTRIES_DIVISOR;
    let jitterless = is_planted("election-without-jitter");
    let election_max = if jitterless { ELECTION_MS_MIN + 1 } else { ELECTION_MS_MAX };
    Config {
        cluster_name: "sprawl".to_owned(),
        election_timeout_min: ELECTION_MS_MIN,
        election_timeout_max: election_max,
        heartbeat_interval: HEARTBEAT_MS,
        install_snapshot_timeout: SNAPSHOT_MS_MAX,
        max_payload_entries: REQUEST_ENTRIES_MAX,
        // Retry an unreachable peer quickly, because its session is about to time out.
        backoff: Some("50ms, 100ms, 200ms ...400ms".to_owned()),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(snapshot_entries),
        replication_lag_threshold: snapshot_entries + kept_entries,
        max_in_snapshot_log_to_keep: kept_entries,
        quorum_loss_probe_interval: Some(PROBE_MS),
        enable_pre_vote: Some(true),
        // The commit index is persisted lazily, so a restarted leader must win a new election.
        enable_leader_restore: Some(false),
        ..Config::default()
    }
}
