//! Partition statistics for the admin API. Any node can serve them by querying the partition
//! leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use sprawl_core::broker::status::{Backlog, PartitionStatus};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{DiskId, Offset, PartitionId};
use sprawl_core::wire;
use tokio::sync::mpsc;

use crate::call::{Call, ExitReason, ShardSenders, describe};
use crate::monitoring::{MonitorCall, MonitorPort};
use crate::peer::{Incoming, Lane, Network, Peer};
use crate::spawn::spawn_task;
use crate::sync::watch::{WatchReceiver, WatchSender};

/// Timeout of a statistics request to another node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of queued local requests.
const QUEUED_REQUESTS_MAX: usize = 64;

/// Statistics of one partition, as seen by one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionStats {
    /// The partition.
    pub partition: PartitionId,
    /// Whether the reporting node leads the partition and is serving it.
    pub serving: bool,
    /// The first retained offset.
    pub start: Offset,
    /// The offset of the next message.
    pub end: Offset,
    /// Number of retained messages, on disk or in the object store.
    pub messages: u64,
    /// Number of retained messages on the node's disk.
    pub on_disk: u64,
    /// Approximate size of the entries on the node's disk, in bytes.
    pub bytes: u64,
    /// Number of delayed messages that are not due yet.
    pub delayed: u64,
    /// The backlog of each subscription.
    pub backlogs: Vec<Backlog>,
    /// Number of ids in the dedup window.
    pub window_ids: u64,
    /// A description of the corruption, if the log is corrupt.
    pub damaged: Option<String>,
}

impl PartitionStats {
    pub(crate) fn from_status(status: &PartitionStatus) -> Self {
        Self {
            partition: status.partition,
            serving: status.serving,
            start: status.start,
            end: status.end,
            messages: status.messages(),
            on_disk: status.disk.messages,
            bytes: status.disk.bytes,
            delayed: status.delayed,
            backlogs: status.backlogs.clone(),
            window_ids: status.window_ids,
            damaged: status.damaged.as_ref().map(ToString::to_string),
        }
    }
}

/// A local request for the statistics of some partitions.
type StatsCall = Call<Vec<PartitionId>, Vec<PartitionStats>>;

/// Fetches statistics from other nodes, and serves their requests. Also carries the calls between
/// monitors, which share the lane.
pub(crate) struct StatsCollector<N> {
    me: DiskId,
    view: Arc<RwLock<Arc<View>>>,
    shards: ShardSenders,
    network: N,
    local_requests: mpsc::Receiver<StatsCall>,
    /// Requests from other nodes.
    incoming: mpsc::Receiver<Incoming>,
    monitor: MonitorPort,
    stopped: WatchReceiver<Option<ExitReason>>,
}

impl<N: Network> StatsCollector<N> {
    /// Spawns the collector. Returns the channel for local requests.
    pub(crate) fn spawn(
        me: DiskId,
        shared_view: Arc<RwLock<Arc<View>>>,
        network: N,
        incoming: mpsc::Receiver<Incoming>,
        shards: ShardSenders,
        monitor: MonitorPort,
        stop: &WatchSender<Option<ExitReason>>,
    ) -> mpsc::Sender<StatsCall> {
        let (sender, receiver) = mpsc::channel(QUEUED_REQUESTS_MAX);
        let stopped = stop.subscribe();
        let collector = Self {
            me,
            view: shared_view,
            shards,
            network,
            local_requests: receiver,
            incoming,
            monitor,
            stopped,
        };
        spawn_task(stop, collector.run());
        sender
    }

    /// Runs until the node stops.
    async fn run(mut self) {
        loop {
            tokio::select! {
                biased;
                _ = self.stopped.wait_for(Option::is_some) => return,
                Some(incoming) = self.incoming.recv() => {
                    if let Some(incoming) = self.monitor.intercept(incoming) {
                        tokio::spawn(on_peer_request(self.shards.clone(), incoming));
                    }
                }
                Some(Call { request, reply: answer }) = self.local_requests.recv() => {
                    let query = self.query_leaders(&request);
                    tokio::spawn(async move {
                        // The caller may have stopped waiting.
                        let _ = answer.send(query.await);
                    });
                }
                Some(call) = self.monitor.calls.recv() => self.call_monitor(call),
                else => return,
            }
        }
    }

    /// Sends a request to another node's monitor, unless that node is unknown.
    fn call_monitor(&self, Call { request: (disk, body, wait), reply }: MonitorCall) {
        let view = self.view.read().unwrap_or_else(PoisonError::into_inner).clone();
        let Some(node) = view.nodes.get(&disk) else { return };
        let response = self.network.call((node.address, disk), Lane::Census, body, wait);
        tokio::spawn(async move {
            // The caller may have stopped waiting.
            let _ = reply.send(response.await.ok());
        });
    }

    /// Fetches statistics from the remote leaders of these partitions. Skips leaders that do not
    /// respond.
    fn query_leaders(
        &self,
        of: &[PartitionId],
    ) -> impl Future<Output = Vec<PartitionStats>> + Send + use<N> {
        let view = self.view.read().unwrap_or_else(PoisonError::into_inner).clone();
        let mut led: BTreeMap<DiskId, BTreeSet<PartitionId>> = BTreeMap::new();
        for partition in of.iter().filter_map(|id| view.partitions.get(id)) {
            let leader = partition.led_by().filter(|disk| *disk != self.me);
            if let Some(disk) = leader {
                led.entry(disk).or_default().insert(partition.id);
            }
        }
        let nodes = led.into_iter().filter_map(|(disk, partition_ids)| {
            let to: Peer = (view.nodes.get(&disk)?.address, disk).into();
            Some((to, wire::encode(&partition_ids)))
        });
        let calls: Vec<_> = nodes
            .map(|(to, partition_ids)| {
                let network = self.network.clone();
                async move {
                    let response =
                        network.call(to, Lane::Census, partition_ids.into(), REQUEST_TIMEOUT).await;
                    response
                        .ok()
                        .and_then(|response| wire::decode::<Vec<PartitionStats>>(&response).ok())
                }
            })
            .collect();
        async move { join_all(calls).await.into_iter().flatten().flatten().collect() }
    }
}

/// Responds with the statistics of the requested partitions that this node is serving as leader.
async fn on_peer_request(shards: ShardSenders, incoming: Incoming) {
    let (Some(answer), Ok(wanted)) =
        (incoming.answer, wire::decode::<BTreeSet<PartitionId>>(&incoming.body))
    else {
        return;
    };
    let response = tokio::time::timeout(REQUEST_TIMEOUT, describe(&shards)).await;
    let Ok(Some(shards)) = response else { return };
    let led = shards.iter().flat_map(|shard| &shard.partitions).filter(|one| one.serving);
    let led = led.filter(|one| wanted.contains(&one.partition));
    let stats: Vec<PartitionStats> = led.map(PartitionStats::from_status).collect();
    answer.answer(wire::encode(&stats).into());
}
