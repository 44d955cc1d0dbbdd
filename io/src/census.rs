//! What partitions hold, for people who ask any node: it asks those that lead them.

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

/// How long the others may take, each.
const ANSWER_WAIT: Duration = Duration::from_secs(1);
/// How many questions of people wait at most.
const ASKED_MAX: usize = 64;

/// What a partition holds, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Figures {
    /// The partition.
    pub partition: PartitionId,
    /// Whether that node leads it, and serves.
    pub serving: bool,
    /// The first offset that is retained.
    pub start: Offset,
    /// The offset that the next message will have.
    pub end: Offset,
    /// How many messages are retained, wherever they are.
    pub messages: u64,
    /// How many of them the node's disk has.
    pub on_disk: u64,
    /// How many bytes of entries that is, about.
    pub bytes: u64,
    /// How many messages are not due yet.
    pub delayed: u64,
    /// How far its subscriptions have come.
    pub backlogs: Vec<Backlog>,
    /// How many ids the dedup window holds.
    pub window_ids: u64,
    /// What is wrong with the log, if anything is.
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

/// Of which partitions people want to know, and what is known of them.
type Wish = Asked<Vec<PartitionId>, Vec<Figures>>;

/// Asks the other nodes, and answers them.
pub(crate) struct Census<N> {
    me: DiskId,
    face: Arc<RwLock<Arc<View>>>,
    shards: Shards,
    network: N,
    asked: mpsc::Receiver<Wish>,
    /// The same of other nodes.
    incoming: mpsc::Receiver<Incoming>,
    stopped: Follower<Option<Ended>>,
}

impl<N: Network> Census<N> {
    /// Sets it going, for a node with this view; gives the way to ask it.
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

    /// Runs until the node ends.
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
                        // An error means that whoever asked has gone.
                        let _ = answer.send(asking.await);
                    });
                }
                else => return,
            }
        }
    }

    /// What the leaders of these partitions say of them, where that is another node and answers.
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
                    // Of who is silent nothing is known.
                    told.ok().and_then(|told| wire::decode::<Vec<Figures>>(&told).ok())
                }
            })
            .collect();
        async move { join_all(calls).await.into_iter().flatten().flatten().collect() }
    }
}

/// Tells another node of partitions that this one leads.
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
