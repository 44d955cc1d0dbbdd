//! Chooses the follower that serves the reads of a zone (rule R10).

use std::time::Duration;

use crate::cluster::metadata::{IsrState, Partition, View};
use crate::ids::{DiskId, Offset, PartitionId};

/// A fetch of committed messages from a chosen replica.
#[derive(Clone, Copy, Debug, Hash)]
pub struct ReplicaFetch {
    /// The partition.
    pub partition: PartitionId,
    /// The node of the replica.
    pub replica: DiskId,
    /// The first offset, or the first retained one if that is later.
    pub from: Offset,
    /// Maximum number of messages.
    pub count_max: usize,
    /// Maximum time to wait for the first message.
    pub wait: Duration,
}

/// Returns a live follower in `zone` that is in the ISR with a complete log, preferably `me`.
/// Returns `None` if there is none, or the leader is in that zone.
#[must_use]
pub fn follower_in_zone(view: &View, of: &Partition, zone: &str, me: DiskId) -> Option<DiskId> {
    let is_in_zone = |disk| view.nodes.get(&disk).is_some_and(|node| node.zone == zone);
    if zone.is_empty() || of.led_by().is_some_and(is_in_zone) {
        return None;
    }
    let complete = of.in_sync.iter().filter(|member| member.state == IsrState::Whole);
    let live = complete.filter(|member| view.nodes.is_live(member)).map(|member| member.disk);
    live.filter(|disk| *disk != of.leader && is_in_zone(*disk)).min_by_key(|disk| *disk != me)
}
