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

use crate::call::{Asked, Ended, Shards, describe};
use crate::peer::{Incoming, Lane, Network, Peer};
use crate::spawn::spawn_beside;
use crate::sync::watch::{Follower, Signal};

/// Timeout of a statistics request to another node.
const ANSWER_WAIT: Duration = Duration::from_secs(1);
/// Maximum number of queued local requests.
const ASKED_MAX: usize = 64;

/// Statistics of one partition, as seen by one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Figures {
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

impl Figures {
    pub(crate) fn of(status: &PartitionStatus) -> Self {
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
type Wish = Asked<Vec<PartitionId>, Vec<Figures>>;

/// Fetches statistics from other nodes, and serves their requests.
pub(crate) struct Census<N> {
    me: DiskId,
    face: Arc<RwLock<Arc<View>>>,
    shards: Shards,
    network: N,
    asked: mpsc::Receiver<Wish>,
    /// Requests from other nodes.
    incoming: mpsc::Receiver<Incoming>,
    stopped: Follower<Option<Ended>>,
}

impl<N: Network> Census<N> {
    /// Spawns the collector. Returns the channel for local requests.
    pub(crate) fn begin(
        (me, face): (DiskId, Arc<RwLock<Arc<View>>>),
        (network, incoming): (N, mpsc::Receiver<Incoming>),
        shards: Shards,
        stop: &Signal<Option<Ended>>,
    ) -> mpsc::Sender<Wish> {
        let (ask, asked) = mpsc::channel(ASKED_MAX);
        let stopped = stop.follow();
        let census = Self { me, face, shards, network, asked, incoming, stopped };
        spawn_beside(stop, census.run());
        ask
    }

    /// Runs until the node stops.
    async fn run(mut self) {
        loop {
            tokio::select! {
                biased;
                _ = self.stopped.until(Option::is_some) => return,
                Some(incoming) = self.incoming.recv() => {
                    tokio::spawn(tell(self.shards.clone(), incoming));
                }
                Some(Asked { request, answer }) = self.asked.recv() => {
                    let asking = self.ask(&request);
                    tokio::spawn(async move {
                        // The caller may have stopped waiting.
                        let _ = answer.send(asking.await);
                    });
                }
                else => return,
            }
        }
    }

    /// Fetches statistics from the remote leaders of these partitions. Skips leaders that do not
    /// respond.
    fn ask(&self, of: &[PartitionId]) -> impl Future<Output = Vec<Figures>> + Send + use<N> {
        let view = self.face.read().unwrap_or_else(PoisonError::into_inner).clone();
        let mut led: BTreeMap<DiskId, BTreeSet<PartitionId>> = BTreeMap::new();
        for partition in of.iter().filter_map(|id| view.partitions.get(id)) {
            let leader = partition.led_by().filter(|disk| *disk != self.me);
            if let Some(disk) = leader {
                led.entry(disk).or_default().insert(partition.id);
            }
        }
        let nodes = led.into_iter().filter_map(|(disk, those)| {
            let to: Peer = (view.nodes.get(&disk)?.address, disk).into();
            Some((to, wire::encode(&those)))
        });
        let calls: Vec<_> = nodes
            .map(|(to, those)| {
                let network = self.network.clone();
                async move {
                    let told = network.call(to, Lane::Census, those.into(), ANSWER_WAIT).await;
                    told.ok().and_then(|told| wire::decode::<Vec<Figures>>(&told).ok())
                }
            })
            .collect();
        async move { join_all(calls).await.into_iter().flatten().flatten().collect() }
    }
}

/// Responds with the statistics of the requested partitions that this node is serving as leader.
async fn tell(shards: Shards, incoming: Incoming) {
    let (Some(answer), Ok(wanted)) =
        (incoming.answer, wire::decode::<BTreeSet<PartitionId>>(&incoming.body))
    else {
        return;
    };
    let told = tokio::time::timeout(ANSWER_WAIT, describe(&shards)).await;
    let Ok(Some(shards)) = told else { return };
    let led = shards.iter().flat_map(|shard| &shard.partitions).filter(|one| one.serving);
    let led = led.filter(|one| wanted.contains(&one.partition));
    let figures: Vec<Figures> = led.map(Figures::of).collect();
    answer.answer(wire::encode(&figures).into());
}
