//! HealthReportsOutages: a partition that serves no reader is among the concerns of a healthy node.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use sprawl_core::broker::request::{FetchFrom, Request, Response};
use sprawl_core::cluster::metadata::Partition;
use sprawl_core::error::Refused;
use sprawl_core::health::STUCK_AFTER;
use sprawl_core::ids::{Offset, PartitionId};
use sprawl_io::handle::NodeHandle;
use tokio::time::{Instant, sleep};

use crate::worlds::cluster::final_checks::wait_until;
use crate::worlds::cluster::machine::Machine;
use crate::worlds::cluster::world::World;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Health reports most conditions only once they have lasted.
const REPORT_LIMIT: Duration = STUCK_AFTER.saturating_mul(3);

pub(super) async fn check(world: &mut World, healthy: &[Machine]) {
    let nodes: Vec<NodeHandle> = healthy.iter().filter_map(Machine::handle).collect();
    let all: Vec<_> = world.observer.newest_view().partitions.keys().copied().collect();
    let task = tokio::spawn(async move {
        let stuck = join_all(all.iter().map(|id| is_silently_stuck(&nodes, *id))).await;
        all.into_iter().zip(stuck).find_map(|(id, is_stuck)| is_stuck.then_some(id))
    });
    wait_until(world, Duration::MAX, |_| task.is_finished()).await;
    if let Some(id) = task.await.expect("the check is not cancelled") {
        let detail = format!("partition {id} was down for {REPORT_LIMIT:?}, and no node said so");
        world.findings.violated("HealthReportsOutages", detail);
    }
}

/// Returns the partitions that cannot commit. The reads take turns among `nodes`.
pub(super) async fn find_unserved(
    nodes: Vec<NodeHandle>,
    partitions: Vec<Arc<Partition>>,
) -> Vec<PartitionId> {
    let mut reads = Vec::new();
    for (partition, entry) in partitions.iter().zip(nodes.iter().cycle()) {
        reads.push(fetch_beyond_end(entry, partition));
    }
    let responses = join_all(reads).await;
    let mut unserved = Vec::new();
    for (index, mut response) in responses.into_iter().enumerate() {
        let partition = &partitions[index];
        // The burst above can overflow a small queue by itself, so repeat a rejected read alone.
        if matches!(response, Response::Refused(Refused::Overloaded(_))) {
            response = fetch_beyond_end(&nodes[index % nodes.len()], partition).await;
        }
        if !matches!(response, Response::Fetched { .. }) {
            unserved.push(partition.id);
        }
    }
    unserved
}

/// Returns whether a partition can commit: only then does its leader answer a fetch beyond its end
/// (rule R9).
async fn is_served(entry: &NodeHandle, partition: &Partition) -> bool {
    matches!(fetch_beyond_end(entry, partition).await, Response::Fetched { .. })
}

async fn fetch_beyond_end(entry: &NodeHandle, partition: &Partition) -> Response {
    let request = Request::Fetch {
        topic: partition.topic.clone(),
        partition: partition.number,
        from: FetchFrom::offset(Offset(u32::MAX.into())),
        count_max: 1,
        wait: Duration::ZERO,
    };
    entry.request(request).await
}

async fn is_silently_stuck(nodes: &[NodeHandle], id: PartitionId) -> bool {
    let deadline = Instant::now() + REPORT_LIMIT;
    for entry in nodes.iter().cycle() {
        let Some(known) = entry.view().partitions.get(&id).cloned() else { return false };
        if is_served(entry, &known).await {
            return false;
        }
        for node in nodes {
            let (damage, _) = node.damage().await.unwrap_or_default();
            let concerns = node.concerns().await.unwrap_or_default();
            if concerns.iter().any(|it| it.partition == id)
                || damage.iter().any(|it| it.partition == id)
            {
                return false;
            }
        }
        if Instant::now() >= deadline {
            return true;
        }
        sleep(POLL_INTERVAL).await;
    }
    false
}
