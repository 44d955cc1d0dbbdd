//! Publishes many messages while a follower is dead, so that BoundsHold checks the limit on data in
//! flight to it.

use std::time::Duration;

use sprawl_core::cluster::metadata::Partition;
use sprawl_core::ids::{DiskId, TopicName};

use super::goodput_returns::{is_workload_partition, publish};
use super::running_nodes;
use crate::worlds::cluster::world::World;

/// Number of sequential publishes. Exceeds the limit on data in flight to one follower.
const MESSAGES: u32 = 80;

/// Publishes to a partition with a follower in `dead`. Stops at the first message that is not
/// acknowledged.
pub(super) async fn grow(world: &World, dead: &[DiskId]) {
    let all = running_nodes(world);
    let Some((entry, node)) = all.first() else { return };
    let view = node.view();
    let Some(topic) = view.partitions.values().find_map(|one| followed_by(one, dead)) else {
        return;
    };
    for number in 0..MESSAGES {
        let id = format!("backlog-{number}");
        let messages = world.messages.clone();
        let entry = entry.clone();
        let topic = topic.clone();
        if publish(messages, entry, id, topic, Duration::ZERO).await.is_none() {
            return;
        }
    }
}

/// Returns the partition's topic, if the workload publishes to it and one of `disks` holds a
/// follower replica.
fn followed_by(partition: &Partition, disks: &[DiskId]) -> Option<TopicName> {
    let leads = |disk: &DiskId| partition.led_by() == Some(*disk);
    let mut replicas = partition.replicas.iter();
    let follows = replicas.any(|disk| disks.contains(disk) && !leads(disk));
    (is_workload_partition(partition) && follows && !partition.frozen)
        .then(|| partition.topic.clone())
}
