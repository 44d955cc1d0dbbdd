//! Requests between the monitors of different nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::load::ClientRates;
use sprawl_core::ids::{ChangeIndex, DiskId, PartitionId};
use sprawl_core::insight::history::History;
use sprawl_core::insight::series::{Resolution, SeriesKey};
use sprawl_core::small_limits::Limit;
use sprawl_core::time::WallTime;
use sprawl_core::wire;
use sprawl_io::monitoring::MonitorRequest;
use sprawl_server_formats::duration::wall_now;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::Monitoring;
use super::copies::keepers_of;
use super::merge::{ClusterHistory, HistoryQuery, NodeHistory, NodeSeries};
use super::sample::{ClusterSample, NodeSample};
use super::state::{Monitor, lock};
use super::usage::NodeUsage;
use crate::clients::{ClientRequest, ClientResponse};

/// The time that a node has to send its sample or history.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that a node has to respond to an insight call, for which it may query all other nodes.
const INSIGHT_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest wait for the first sample after the start.
const FIRST_SAMPLE_TIMEOUT: Duration = Duration::from_millis(1_800);
/// The age at which a sample no longer counts, as when a shard hangs.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(5);
/// Maximum number of series in one request, so that the response fits in a peer frame.
const KEYS_MAX: Limit<usize> = Limit::new(100, "monitor-keys", &[2, 8]);
/// Maximum number of nodes that one query asks at a time, and of requests that a node serves.
const CONCURRENT_CALLS_MAX: Limit<usize> = Limit::new(64, "monitor-calls", &[2, 3]);
/// The size in bytes below which a replica is not reported, and so counts as empty.
const REPLICA_BYTES_MIN: u64 = 64 << 10;
/// Maximum number of replica sizes in a response, so that it fits in a peer frame.
const REPLICA_SIZES_MAX: usize = 30_000;

/// A request to another node's monitor. Variants may only be appended.
#[derive(Debug, Serialize, Deserialize)]
enum PeerQuery {
    Sample,
    History {
        keys: Vec<SeriesKey>,
        resolution: Resolution,
        since: WallTime,
    },
    Insight(Vec<u8>),
    /// Returns the version of the node's view.
    ViewVersion,
    Clients(ClientRequest),
    /// Returns the node's usage.
    Usage,
    /// Returns the rates of the node's clients since the last such query.
    ClientRates,
    /// Returns the bytes on disk of the node's largest replicas.
    ReplicaSizes,
    /// Returns the latest steps of the node's history, or of a copy.
    Excerpt {
        of: DiskId,
        since: WallTime,
    },
    /// Like `History`, for the copy of another node's history.
    CopiedHistory {
        of: DiskId,
        keys: Vec<SeriesKey>,
        resolution: Resolution,
        since: WallTime,
    },
}

impl<'a> Monitoring<'a> {
    /// Returns the latest rates of every node.
    pub(crate) async fn cluster_sample(self) -> ClusterSample {
        let (nodes, missing) = self.ask_nodes(None, |disk| self.sample_of(disk)).await;
        ClusterSample { time: wall_now(), nodes, missing }
    }

    /// Returns the usage of each node that responds.
    pub(super) async fn cluster_usage(self) -> BTreeMap<DiskId, NodeUsage> {
        self.ask_nodes(None, |disk| self.usage_of(disk)).await.0
    }

    /// Returns the rates of every node's clients by partition, and the nodes that gave none.
    pub(crate) async fn client_rates(self) -> (BTreeMap<DiskId, ClientRates>, Vec<DiskId>) {
        self.ask_nodes(None, |disk| self.client_rates_of(disk)).await
    }

    /// Returns the sizes of all replicas; `None` unless every live node reports its own.
    pub(crate) async fn replica_sizes(self) -> Option<Vec<(PartitionId, u64)>> {
        let view = self.service.view();
        let (sizes, missing) = self.ask_nodes(None, |disk| self.replica_sizes_of(disk)).await;
        if missing.iter().any(|disk| view.nodes.is_up(*disk)) {
            return None;
        }
        Some(sizes.into_values().flatten().collect())
    }

    /// Returns some series from every node, or from the node that the query names.
    pub(crate) async fn cluster_history(self, query: HistoryQuery) -> ClusterHistory {
        let ask = |disk| self.history_of(disk, disk, &query);
        let (mut nodes, missing) = self.ask_nodes(query.node, ask).await;
        let mut calls = Vec::new();
        for &disk in &missing {
            calls.push(self.copied_history_of(disk, &missing, &query));
        }
        let copies = futures_util::future::join_all(calls).await;
        nodes.extend(missing.iter().zip(copies).filter_map(|(&disk, copy)| Some((disk, copy?))));
        ClusterHistory::new(nodes, missing)
    }

    /// Asks `holder` for the encoded steps of a node's history from `since` on, unless it is down.
    pub(super) async fn fetch_excerpt(
        self,
        holder: DiskId,
        of: DiskId,
        since: WallTime,
    ) -> Option<Bytes> {
        if !self.service.view().nodes.is_up(holder) {
            return None;
        }
        let request = wire::encode(&PeerQuery::Excerpt { of, since });
        self.service.node().monitor().call(holder, &request, CALL_TIMEOUT).await
    }

    /// Returns the highest version of any node's view; `None` unless every node reports its own.
    ///
    /// A node runs one such query at a time, so that clients cannot crowd out the monitors' calls.
    pub(crate) async fn newest_view_version(self) -> Option<ChangeIndex> {
        let view = self.service.view();
        if view.nodes.values().any(|node| node.down.is_some()) {
            return None;
        }
        let _turn = self.monitor?.version_query.lock().await;
        let (versions, missing) = self.ask_nodes(None, |disk| self.view_version_of(disk)).await;
        if !missing.is_empty() {
            return None;
        }
        versions.into_values().max()
    }

    /// Returns the version of the view of each node that responds.
    pub async fn view_versions(self) -> BTreeMap<DiskId, ChangeIndex> {
        self.ask_nodes(None, |disk| self.view_version_of(disk)).await.0
    }

    /// Asks the client registries of all nodes, or `only` one. Also returns the silent nodes.
    pub(crate) async fn ask_clients(
        self,
        only: Option<DiskId>,
        request: ClientRequest,
    ) -> (ClientResponse, Vec<DiskId>) {
        let ask = |disk| self.clients_of(disk, request.clone());
        let (responses, missing) = self.ask_nodes(only, ask).await;
        (request.merge(responses.into_values()), missing)
    }

    /// Runs `on_insight_call` on a node. Returns `None` if it gives no response in time.
    pub(crate) async fn call_insight(self, to: DiskId, request: Bytes) -> Option<Bytes> {
        let request = wire::encode(&PeerQuery::Insight(request.into()));
        self.service.node().monitor().call(to, &request, INSIGHT_TIMEOUT).await
    }

    /// Serves the requests of other nodes until this one stops.
    pub(super) async fn serve_monitors(self, mut requests: mpsc::Receiver<MonitorRequest>) {
        let respond = |MonitorRequest { body, responder }| async move {
            if let Some(response) = self.on_peer_query(&body).await {
                responder.answer(response);
            }
        };
        let requests = stream::poll_fn(|ctx| requests.poll_recv(ctx));
        requests.for_each_concurrent(CONCURRENT_CALLS_MAX.normal(), respond).await;
    }

    async fn on_peer_query(self, body: &[u8]) -> Option<Bytes> {
        match wire::decode(body).ok()? {
            PeerQuery::Sample => Some(wire::encode(&self.own_sample().await?).into()),
            PeerQuery::History { keys, .. } | PeerQuery::CopiedHistory { keys, .. }
                if keys.len() > KEYS_MAX.normal() =>
            {
                None
            }
            PeerQuery::History { keys, resolution, since } => {
                let me = self.service.identity().disk;
                Some(wire::encode(&self.held_history(me, keys, resolution, since).await?).into())
            }
            PeerQuery::CopiedHistory { of, keys, resolution, since } => {
                Some(wire::encode(&self.held_history(of, keys, resolution, since).await?).into())
            }
            PeerQuery::Excerpt { of, since } => self.encode_excerpt(of, since).await,
            PeerQuery::Insight(request) => {
                self.service.insights().on_insight_call(request.into()).await
            }
            PeerQuery::Clients(request) => {
                Some(wire::encode(&self.own_clients(request).await?).into())
            }
            PeerQuery::Usage => Some(wire::encode(&self.sampled_usage().await?).into()),
            PeerQuery::ClientRates => {
                Some(wire::encode(&self.service.node().take_client_rates().await?).into())
            }
            PeerQuery::ReplicaSizes => Some(wire::encode(&self.own_replica_sizes().await?).into()),
            PeerQuery::ViewVersion => Some(wire::encode(&self.service.view().version).into()),
        }
    }

    /// Asks all nodes, or `only` one. Returns the responses, and the nodes that gave none.
    async fn ask_nodes<T, F: Future<Output = Option<T>>>(
        self,
        only: Option<DiskId>,
        ask: impl Fn(DiskId) -> F,
    ) -> (BTreeMap<DiskId, T>, Vec<DiskId>) {
        let view = self.service.view();
        let me = self.service.identity().disk;
        let mut disks: Vec<DiskId> = view.nodes.keys().copied().collect();
        disks.extend(Some(me).filter(|me| !view.nodes.contains_key(me)));
        if let Some(only) = only {
            disks = vec![only];
        }
        // Waiting for a node that is known to be down would delay every response.
        let is_up = |disk| disk == me || view.nodes.get(&disk).is_some_and(|n| n.down.is_none());
        let mut calls = Vec::new();
        for disk in disks.iter().copied().filter(|&disk| is_up(disk)) {
            let response = ask(disk);
            calls.push(async move { response.await.map(|response| (disk, response)) });
        }
        let calls_max = CONCURRENT_CALLS_MAX.get();
        let responses: Vec<_> = stream::iter(calls).buffer_unordered(calls_max).collect().await;
        let responses: BTreeMap<DiskId, T> = responses.into_iter().flatten().collect();
        disks.retain(|disk| !responses.contains_key(disk));
        (responses, disks)
    }

    async fn sample_of(self, disk: DiskId) -> Option<NodeSample> {
        match disk == self.service.identity().disk {
            true => self.own_sample().await,
            false => self.call_monitor(disk, PeerQuery::Sample).await,
        }
    }

    async fn clients_of(self, disk: DiskId, request: ClientRequest) -> Option<ClientResponse> {
        match disk == self.service.identity().disk {
            true => self.own_clients(request).await,
            false => self.call_monitor(disk, PeerQuery::Clients(request)).await,
        }
    }

    async fn own_clients(self, request: ClientRequest) -> Option<ClientResponse> {
        let registry = self.service.clients().clone();
        super::blocking(move || registry.handle(&request)).await
    }

    async fn usage_of(self, disk: DiskId) -> Option<NodeUsage> {
        match disk == self.service.identity().disk {
            true => self.sampled_usage().await,
            false => self.call_monitor(disk, PeerQuery::Usage).await,
        }
    }

    async fn sampled_usage(self) -> Option<NodeUsage> {
        self.sampled_monitor().await?;
        Some(NodeUsage { relays: self.service.node().relays_by_peer(), ..self.own_usage() })
    }

    async fn client_rates_of(self, disk: DiskId) -> Option<ClientRates> {
        match disk == self.service.identity().disk {
            true => timeout(CALL_TIMEOUT, self.service.node().take_client_rates()).await.ok()?,
            false => self.call_monitor(disk, PeerQuery::ClientRates).await,
        }
    }

    async fn replica_sizes_of(self, disk: DiskId) -> Option<Vec<(PartitionId, u64)>> {
        match disk == self.service.identity().disk {
            true => self.own_replica_sizes().await,
            false => self.call_monitor(disk, PeerQuery::ReplicaSizes).await,
        }
    }

    async fn own_replica_sizes(self) -> Option<Vec<(PartitionId, u64)>> {
        let mut sizes =
            timeout(CALL_TIMEOUT, self.service.node().replica_sizes()).await.ok().flatten()?;
        sizes.retain(|(_, bytes)| *bytes >= REPLICA_BYTES_MIN);
        sizes.sort_by_key(|(_, bytes)| Reverse(*bytes));
        sizes.truncate(REPLICA_SIZES_MAX);
        Some(sizes)
    }

    async fn view_version_of(self, disk: DiskId) -> Option<ChangeIndex> {
        match disk == self.service.identity().disk {
            true => Some(self.service.view().version),
            false => self.call_monitor(disk, PeerQuery::ViewVersion).await,
        }
    }

    /// Returns the series of a node from the first of its keepers that has a copy.
    async fn copied_history_of(
        self,
        of: DiskId,
        silent: &[DiskId],
        query: &HistoryQuery,
    ) -> Option<NodeHistory> {
        let view = self.service.view();
        for keeper in keepers_of(&view, of) {
            if view.nodes.is_up(keeper)
                && !silent.contains(&keeper)
                && let Some(copy) = self.history_of(of, keeper, query).await
            {
                return Some(copy);
            }
        }
        None
    }

    async fn history_of(
        self,
        of: DiskId,
        holder: DiskId,
        query: &HistoryQuery,
    ) -> Option<NodeHistory> {
        let resolution = query.resolution;
        let since = query.since;
        let mut all: Option<NodeHistory> = None;
        let keys_max = KEYS_MAX.applied_to(query.keys.len());
        for keys in query.keys.chunks(keys_max) {
            let keys = keys.to_vec();
            let mut part: NodeHistory = if holder == self.service.identity().disk {
                self.held_history(of, keys, resolution, since).await?
            } else if holder == of {
                self.call_monitor(holder, PeerQuery::History { keys, resolution, since }).await?
            } else {
                let query = PeerQuery::CopiedHistory { of, keys, resolution, since };
                self.call_monitor(holder, query).await?
            };
            let first = || NodeHistory { latest: part.latest, series: BTreeMap::new() };
            all.get_or_insert_with(first).series.append(&mut part.series);
        }
        Some(all.unwrap_or_default())
    }

    async fn call_monitor<T: DeserializeOwned>(self, to: DiskId, query: PeerQuery) -> Option<T> {
        let response =
            self.service.node().monitor().call(to, &wire::encode(&query), CALL_TIMEOUT).await?;
        wire::decode(&response).ok()
    }

    /// Returns the monitor once it has taken its first sample.
    pub(super) async fn sampled_monitor(self) -> Option<&'a std::sync::Arc<Monitor>> {
        let monitor = self.monitor?;
        timeout(FIRST_SAMPLE_TIMEOUT, monitor.sampled.cancelled()).await.ok()?;
        Some(monitor)
    }

    async fn own_sample(self) -> Option<NodeSample> {
        let monitor = self.sampled_monitor().await?;
        let (sample, taken) = lock(&monitor.latest).clone()?;
        (taken.elapsed() <= SAMPLE_AGE_MAX).then(|| NodeSample::clone(&sample))
    }

    async fn held_history(
        self,
        of: DiskId,
        keys: Vec<SeriesKey>,
        resolution: Resolution,
        since: WallTime,
    ) -> Option<NodeHistory> {
        let query = move |history: &History| {
            let read = |key: SeriesKey| {
                let complete_since = history.complete_since(&key.subject);
                let steps = history.sums(&key, resolution, since);
                (key, NodeSeries { complete_since, steps })
            };
            NodeHistory { latest: history.latest(), series: keys.into_iter().map(read).collect() }
        };
        self.read_history_of(of, query).await
    }
}
