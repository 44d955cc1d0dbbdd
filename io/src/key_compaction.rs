//! Compaction on request: compacts this node's partitions by key, and then reclaims the disk space
//! of the removed messages.

use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use sprawl_core::broker::command::{Command, CommandResponse, CompactCommand, PartitionCommand};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::ids::{DiskId, shard_of};

use crate::call::{ShardSenders, enqueue};
use crate::reclaim::Reclaimer;
use crate::storage::Reclaim;

/// The number of partitions that are compacted at a time.
const CONCURRENCY: usize = 16;
/// The interval at which a partition's leader is asked whether it is done.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time after which disk space is reclaimed although some partitions are not done.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Asks the leaders of a node's partitions to compact them.
pub(crate) struct KeyCompactor {
    pub(crate) disk: DiskId,
    pub(crate) view: Arc<RwLock<Arc<View>>>,
    pub(crate) shards: ShardSenders,
}

impl KeyCompactor {
    /// Starts the compaction in the background, and returns the number of its reclaim request. At
    /// most one task runs per node; it also serves the requests that arrive meanwhile.
    pub(crate) fn compact(self, reclaimer: &Reclaimer) -> u64 {
        if self.partitions().is_empty() {
            return reclaimer.request(Reclaim::All);
        }
        let (number, is_first) = reclaimer.hold();
        if is_first {
            tokio::spawn(self.run(reclaimer.clone(), number));
        }
        number
    }

    async fn run(self, reclaimer: Reclaimer, first: u64) {
        let mut next = Some(first);
        while let Some(number) = next {
            let partitions = stream::iter(self.partitions());
            let all = partitions.for_each_concurrent(CONCURRENCY, |one| self.compact_one(one));
            // Unboxed, the future cannot be proved `Send` inside the simulator's `timeout`.
            if tokio::time::timeout(TIMEOUT, all.boxed()).await.is_err() {
                tracing::warn!("compaction by key is slow; reclaiming disk space without waiting");
            }
            next = reclaimer.release(number);
        }
    }

    /// The partitions with a replica on this node that are compacted without an object store.
    fn partitions(&self) -> Vec<Arc<Partition>> {
        let view = self.view.read().unwrap_or_else(PoisonError::into_inner).clone();
        let is_compacted = |partition: &&Arc<Partition>| {
            view.compacts_locally(partition) && partition.replicas.contains(&self.disk)
        };
        view.partitions.values().filter(is_compacted).cloned().collect()
    }

    /// Returns when the partition is compacted, or its leader cannot compact it.
    async fn compact_one(&self, partition: Arc<Partition>) {
        let shards = u16::try_from(self.shards.len()).expect("the shard count fits in u16");
        let mut step = CompactCommand::Start;
        loop {
            let command = PartitionCommand::to(&partition, Command::Compact(step));
            let request = Request::Command(Box::new(command));
            let response = enqueue(&self.shards, shard_of(partition.id, shards), request).await;
            let is_running = CommandResponse::Compacting(true);
            if !matches!(response, Response::Command(response) if *response == is_running) {
                return;
            }
            step = CompactCommand::Poll;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
