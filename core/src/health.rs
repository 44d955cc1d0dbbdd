//! The conditions of partitions and tasks that health checks report.

use std::sync::Arc;
use std::time::Duration;

use crate::cluster::metadata::{Node, Partition, View};
use crate::ids::{DiskId, PartitionId};
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The time without progress after which work counts as stuck.
pub const STUCK_AFTER: Duration = Duration::from_secs(10);
/// The share of a limit, in percent, from which it counts as close.
const CLOSE_PERCENT: usize = 80;

/// Something that is stuck, drops data, or is close to a limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Concern {
    /// The kind of problem.
    pub kind: ConcernKind,
    /// The affected partition. For a task, this is the partition that holds its state.
    pub partition: PartitionId,
    /// Details beyond the kind. May be empty.
    pub detail: String,
}

/// The kind of a [`Concern`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConcernKind {
    /// No replica can lead the partition.
    Leaderless,
    /// The partition is below its minimum ISR.
    Frozen,
    /// The leader's entries do not commit.
    CommitStalled,
    /// A running replica has been outside the ISR, or incomplete, for some time.
    ReplicaBehind,
    /// A task cannot load or store its state.
    TaskDown,
    /// Messages wait, because a source cannot be read or a destination rejects them.
    ForwardingStuck,
    /// A key range move does not finish.
    MoveStuck,
    /// A task has recently dropped messages.
    MessagesDropped,
    /// A table is close to its limit.
    NearLimit,
    /// A transaction has held readers back for longer than any timeout.
    TransactionHanging,
    /// The memory budget has cut a dedup window to a fraction of its normal length.
    DedupWindowShort,
    /// Retention has recently removed messages that waited for a retry.
    RetriesLost,
    /// A compaction in the object store has been due for a long time.
    CompactionBehind,
}

/// The use of a limited resource.
#[derive(Clone, Copy, Debug)]
pub struct Occupancy {
    /// The counted items, as a plural noun.
    pub unit: &'static str,
    /// The amount in use.
    pub used: usize,
    /// The amount from which requests are refused or data is dropped.
    pub limit: usize,
}

/// Returns a view for reports only, in which the unreachable nodes are down as well. Without a
/// controller, the metadata keeps showing them as running.
#[must_use]
pub fn with_nodes_down(
    view: &View,
    now: WallTime,
    is_unreachable: impl Fn(DiskId) -> bool,
) -> View {
    let mut observed = view.clone();
    for (&disk, node) in view.nodes.iter() {
        if node.down.is_none() && is_unreachable(disk) && !is_planted("dead-leaders-look-alive") {
            observed.nodes.insert(disk, Arc::new(Node { down: Some(now), ..Node::clone(node) }));
        }
    }
    observed
}

impl Concern {
    pub(crate) fn new(kind: ConcernKind, partition: PartitionId, detail: impl ToString) -> Self {
        Self { kind, partition, detail: detail.to_string() }
    }

    /// Returns the partitions that the metadata shows to be unavailable.
    pub fn of_view(view: &View) -> impl Iterator<Item = Self> {
        let kind = |partition: &Partition| {
            if partition.led_by().is_none_or(|leader| !view.nodes.is_up(leader)) {
                Some(ConcernKind::Leaderless)
            } else {
                partition.frozen.then_some(ConcernKind::Frozen)
            }
        };
        view.partitions.values().filter_map(move |one| {
            if is_planted("outage-not-reported") {
                return None;
            }
            Some(Self::new(kind(one)?, one.id, ""))
        })
    }
}

impl Occupancy {
    /// Describes the use of a resource.
    #[must_use]
    pub fn new(unit: &'static str, used: usize, limit: usize) -> Self {
        Self { unit, used, limit }
    }

    /// Describes the use if it is close to the limit.
    #[must_use]
    pub fn if_close(self) -> Option<String> {
        let Self { unit, used, limit } = self;
        (used * 100 >= limit * CLOSE_PERCENT).then(|| format!("{used} of {limit} {unit}"))
    }

    pub(crate) fn concern(self, partition: PartitionId) -> Option<Concern> {
        self.if_close().map(|detail| Concern::new(ConcernKind::NearLimit, partition, detail))
    }
}
