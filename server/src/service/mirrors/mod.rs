//! Mirrors: copies of another cluster's topics, at the same offsets
//! (`docs/internals/design/mirrors.md`).
//!
//! On the target, the `supervisor` of each node runs a `copier` for the partitions that it leads,
//! and a `monitor` for the lag. One node's monitor also syncs `topics`, `consumers` and schemas.
//! `source` answers their requests in the other cluster.

mod admin;
mod consumers;
mod copier;
mod definition;
mod diverged;
mod failback;
mod link;
mod monitor;
mod promotion;
mod protocol;
mod source;
mod status;
mod supervisor;
mod topics;
#[cfg_attr(madsim, path = "transport/simulated.rs")]
mod transport;

pub(crate) use admin::{MirrorPatch, NewMirror};
pub(crate) use definition::{Connection, PartitionReport};
pub(crate) use failback::{Diverged, DivergedPolicy, Failback};
pub(crate) use promotion::Promotion;
pub(crate) use protocol::{SealRequest, SourceRequest};
pub(crate) use status::{MirrorInfo, MirrorMetrics, MirrorStatus, TopicInfo};
pub(super) use supervisor::MirrorWorkers;
