//! Aliases that keep the public paths of release 0.1.0 working.
//!
//! The modules here mirror the old tree and hold only the names that have moved or changed. The
//! workspace itself must not use them: `make lint` compiles it once with `--cfg no_compat`.

#![allow(missing_docs, reason = "each alias is documented at its current path")]


pub(crate) mod broker {

pub(crate) mod delivery {
pub use crate::broker::request::{BadToken, ClientToken, Delivered, TokenScope};
}

pub mod replica {
pub use crate::broker::log::{Attempt, BLOCKS_MAX, BadEntry, Body, CARRIED_BYTES_MAX, CURSOR_RUNS_MAX, CarriedMessage, Checkpoint, Compaction, CompactionTerms, DELAYED_MAX, DUE_KEPT, Draft, EPOCHS_MAX, Envelope, HEADER_BYTES, Header, LeaseChange, LeaseState, Manifest, Note, PAYLOAD_BYTES_MAX, PRODUCERS_MAX, RANKED_MAX, RECORD_BYTES_MAX, Record, Recovery, Replica, SEGMENTS_MAX, Seam, Segment, Submission, Terms, Timing, WINDOW_IDS_MAX, WINDOW_MILLIS_MAX, peek_offset};
pub use crate::broker::replication::{Duty, IMAGE_BYTES_MAX, IN_FLIGHT_BYTES_MAX, IN_FLIGHT_MAX, Images, Inheritance, PROPOSE_AGAIN, Replication, SLOW_AFTER, Scene, Thresholds};
pub use crate::broker::replication::message::{APPEND_BYTES_MAX};

pub mod frame {
pub use crate::broker::replication::frame::{FRAME_BYTES, FRAME_BYTES_MAX, bytes_about, decode, encode};
}

pub mod message {
pub use crate::broker::replication::message::{Image, Matched, Place, ReplicaMessage};
}
}

pub(crate) mod routing {
pub use crate::broker::request::{slot, target, target_of};
pub use crate::broker::rpc::{Answer, Ask, CallFailed, HOPS_MAX, Hops, ROUTES_TOLD_MAX, Told};
}
}

pub(crate) mod cluster {

pub(crate) mod dht {
pub use crate::cluster::topic::{key};
}

pub(crate) mod metadata {
pub use crate::error::{SettingsError};
pub use crate::limits::{CHANGE_SETTINGS_BYTES_MAX, SETTINGS_BYTES_MAX, SETTING_BYTES_MAX};
}

pub(crate) mod placement {
pub use crate::cluster::metadata::{is_even, leads, preferred};
pub use crate::testing::placement_checker::{PlacementWatch};
}

pub mod raft {
pub use crate::testing::raft_model::{Entry, LogId, RaftCounts, RaftEvent, RaftModel, Recovered, Voters};
}
}

pub mod machine {
pub use crate::broker::event::{ArchiveDone, ArchiveWork, Message, Recalled, ShardEffect, ShardInput};
pub use crate::broker::log::{Store};
pub use crate::broker::request::{FetchFrom, Request, Response, Verdict};
pub use crate::broker::status::{AdmissionStatus, ArchiveStatus, Backlog, Counters, FollowerStatus, Held, LoadLevel, PartitionStatus, ShardStatus};
pub use crate::cluster::event::{ControlEffect, ControlInput, ControlRequest, ControlResponse, ControlStatus, Halt, Report, SessionStatus};
pub use crate::cluster::gossip::{GossipEffect, GossipInput};
pub use crate::digest::{Digest};
pub use crate::error::{Refused, Unreadable};
pub use crate::state_machine::{Broken, DiskSpace, Machine};
pub use crate::time::{Now, Time, WallTime};
}

pub mod node {
pub use crate::broker::request::{entry_shard};
pub use crate::ids::{SHARDS_MAX, shard_of};
}
