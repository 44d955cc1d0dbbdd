//! The place of a shard in the cluster.

use crate::broker::replication::NodeBoot;
use crate::ids::ShardId;

/// A shard's index and node, from which it tells its own partitions from those of others.
#[derive(Debug)]
pub(super) struct Placement {
    pub(super) shard: ShardId,
    /// The number of shards in the node.
    pub(super) shard_count: u16,
    pub(super) node: NodeBoot,
}
