//! Mirrors: copies of another cluster's topics, at the same offsets
//! (`docs/internals/design/mirrors.md`).
//!
//! On the target, the `supervisor` of each node runs a `copier` for the partitions that it leads,
//! and a `monitor` for the lag. One node's monitor also syncs `topics`, `consumers` and schemas.
//! `source` answers their requests in the other cluster.

mod admin;
mod barriers;
mod consumers;
mod copier;
mod definition;
mod differences;
mod diverged;
mod failback;
mod kafka_groups;
mod legacy;
mod link;
mod monitor;
mod promotion;
mod protocol;
mod source;
mod status;
mod supervisor;
mod survey;
mod switchover;
mod topics;
#[cfg_attr(madsim, path = "transport/simulated.rs")]
mod transport;
mod workflow;

use std::sync::Arc;

use sprawl_server_service::Service;

pub use admin::{MirrorPatch, NewMirror};
pub use definition::{Connection, PartitionReport};
pub use differences::{Comparison, Difference};
pub use failback::{Diverged, DivergedPolicy, Failback};
pub use promotion::{Promotion, PromotionOptions};
pub use protocol::{SealRequest, SourceRequest};
pub use status::{MirrorInfo, MirrorMetrics, MirrorStatus, TopicInfo};
use supervisor::MirrorWorkers;
use workflow::WorkflowStatuses;

/// The mirror operations and workers of one node. Clones share their state.
#[derive(Clone, Debug)]
pub struct Mirrors {
    service: Service,
    state: Arc<MirrorWorkers>,
    workflows: Arc<WorkflowStatuses>,
}
