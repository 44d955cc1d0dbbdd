//! GET /metrics: node metrics in OpenMetrics text for Prometheus, or in JSON.

mod cluster;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use axum::extract::State;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use serde::Serialize;
use sprawl_core::broker::status::{Counters, LoadLevel, ShardStatus};
use sprawl_core::cluster::consensus::RaftStatus;
use sprawl_core::cluster::dht::Lookups;
use sprawl_core::state_machine::DiskSpace;
use sprawl_io::archive::RequestCounts;
use utoipa::ToSchema;

use super::http_metrics::{MetricSource, Scrape};
use crate::VERSION;
use crate::api::codec::query::Query;
use crate::api::{ApiState, json};
use crate::host::Reading;
use crate::problem::{Kind, Problem, ProblemDocument};
use crate::service::Caller;
use crate::service::status::NodeStats;

/// The media type of the text format.
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The metrics of a node.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Metrics {
    /// Node name.
    node_id: String,
    /// Cluster-wide counts.
    cluster: Cluster,
    /// Request and message counters since the node started.
    router: Router,
    /// Host statistics, or `null` if they are not available.
    system: Option<Reading>,
    /// Storage and load statistics.
    storage: Storage,
    /// Object store usage since the node started, or `null` if there is no object store.
    object_store: Option<ObjectStore>,
    /// Unacknowledged messages of each subscription, in the partitions that this node serves.
    pending: BTreeMap<String, u64>,
}

/// Cluster-wide counts.
#[derive(Debug, Serialize, ToSchema)]
struct Cluster {
    /// Number of nodes.
    nodes: usize,
    /// Number of topics.
    topics: usize,
    /// Number of partitions.
    partitions: usize,
    /// Number of subscriptions.
    subscriptions: usize,
    /// Metadata version that this node has applied.
    metadata_version: u64,
}

/// Request and message counters since the node started.
#[derive(Debug, Default, Serialize, ToSchema)]
struct Router {
    /// Messages committed.
    published: u64,
    /// Payload bytes committed.
    published_bytes: u64,
    /// Publishes that were recognized as duplicates.
    duplicates: u64,
    /// Messages read without a subscription.
    fetched: u64,
    /// Messages delivered to subscribers, including redeliveries.
    delivered: u64,
    /// Deliveries after the first attempt.
    redelivered: u64,
    /// Messages acknowledged.
    acknowledged: u64,
    /// Messages nacked by subscribers.
    given_back: u64,
    /// Ack deadlines extended.
    extended: u64,
    /// Messages skipped because their TTL had expired.
    expired: u64,
    /// Messages skipped because they did not match a subscription filter.
    filtered: u64,
    /// Pulls cut short by a limit on unacknowledged messages.
    pulls_throttled: u64,
    /// Messages moved to a dead-letter topic.
    dead_lettered: u64,
    /// Failed attempts to store a dead letter. They are retried.
    dead_letter_failures: u64,
    /// Messages deleted by retention or by a purge.
    trimmed: u64,
    /// Retention passes that stopped at a delayed message that could not be carried forward.
    retention_blocked: u64,
    /// Reads that hit a corrupt entry.
    unreadable: u64,
    /// Publishes that waited in the admission queue.
    queued: u64,
    /// Publishes rejected because of overload.
    shed: u64,
    /// Requests rejected.
    refused: u64,
    /// Requests that ended with an unknown outcome.
    unknown: u64,
    /// Requests forwarded between shards of this node.
    forwarded: u64,
    /// Attempts to forward a request to another node, including retries.
    calls: u64,
    /// Retries of requests forwarded to another node.
    call_retries: u64,
    /// Requests received from other nodes.
    asked: u64,
    /// Route cache hits for partitions on other nodes.
    route_hits: u64,
    /// Route lookups that used the metadata because the cache entry was missing or stale.
    route_misses: u64,
    /// Responses from other nodes that redirected to a newer leader.
    redirects: u64,
    /// Times that a circuit breaker opened for an unreachable node.
    breakers_opened: u64,
    /// HTTP responses by status class (the first digit of the status).
    #[schema(value_type = BTreeMap<String, u64>)]
    http_answers: BTreeMap<u16, u64>,
}

/// Storage and load statistics of a node.
#[derive(Debug, Default, Serialize, ToSchema)]
struct Storage {
    #[serde(skip)]
    level: LoadLevel,
    /// Configured storage type, as in `/store`.
    storage_type: &'static str,
    /// Whether publishes are rejected because the disk is full.
    disk_full: bool,
    /// Messages in the object store, for the partitions that this node serves.
    archived: u64,
    /// Bytes waiting to be uploaded to the object store.
    archive_waiting_bytes: u64,
    /// Partitions whose last archive attempt failed.
    archive_failing: u64,
    /// Partitions with a replica on this node.
    partitions: u64,
    /// Partitions that this node leads and serves.
    serving: u64,
    /// Partitions whose local log is corrupt.
    damaged: u64,
    /// Messages retained.
    messages: u64,
    /// Bytes of entries waiting to be written to disk.
    in_flight_bytes: u64,
    /// Load level of the busiest shard: `calm`, `elevated`, `high` or `severe`.
    load: &'static str,
    /// Bytes of publishes in the admission queues.
    waiting_bytes: u64,
    /// Clients with queued publishes, on the shard that has the most.
    waiting_clients: u64,
    /// Size of the admission window: the bytes that may be in flight to the disk.
    window_bytes: u64,
    /// Smoothed commit latency of the slowest shard, in seconds.
    commit_seconds: f64,
    /// Bytes of entries in the read cache.
    cached_bytes: u64,
    /// Reads served from the cache.
    cache_hits: u64,
    /// Reads served from disk.
    cache_misses: u64,
}

/// Object store usage.
#[derive(Debug, Serialize, ToSchema)]
struct ObjectStore {
    /// Requests by operation: `put`, `get`, `list` or `remove`.
    #[schema(value_type = BTreeMap<String, u64>)]
    requests: BTreeMap<&'static str, u64>,
    /// Bytes uploaded.
    bytes_sent: u64,
    /// Bytes downloaded.
    bytes_read: u64,
}

impl From<RequestCounts> for ObjectStore {
    fn from(usage: RequestCounts) -> Self {
        let RequestCounts { put, get, list, remove, bytes_sent, bytes_read } = usage;
        let requests = [("put", put), ("get", get), ("list", list), ("remove", remove)].into();
        Self { requests, bytes_sent, bytes_read }
    }
}

/// Returns the metrics of the node.
///
/// The format is OpenMetrics text by default, and JSON with `Accept: application/json` or
/// `format=json`.
#[utoipa::path(
    get, path = "/metrics", tag = "status",
    params(("format" = Option<String>, Query, pattern = "^(json|text|prometheus)$",
        description = "Response format: `json`, or `text` (alias `prometheus`)")),
    responses(
        (status = 200, description = "The metrics", content(
            (Metrics = "application/json"),
            (String = "application/openmetrics-text"),
        )),
        (status = 503, description = "Temporarily unavailable; retry", body = ProblemDocument),
    )
)]
pub(crate) async fn metrics(
    State(state): State<Arc<ApiState>>,
    caller: Caller,
    headers: HeaderMap,
    mut query: Query,
) -> Result<Response, Problem> {
    let accepts = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or("");
    let as_json = match query.take("format").map(|name| name.to_ascii_lowercase()).as_deref() {
        Some("json") => true,
        Some("text" | "prometheus") => false,
        None => accepts.contains("application/json"),
        Some(other) => {
            let detail = format!("format: must be json or text, got '{other}'");
            return Err(Problem::new(Kind::Impossible, detail));
        }
    };
    query.finish("format")?;
    let stats = state.service.node_stats(&caller).await?;
    let metrics = gather(&state, stats);
    let raft = state.service.raft_status().await;
    if as_json {
        return Ok(json(StatusCode::OK, &metrics));
    }
    let text = render(Sample { metrics, raft, state, caller }).map_err(|error| {
        Problem::new(Kind::NotReady, format!("failed to encode the metrics: {error}"))
    })?;
    let mut response = text.into_response();
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(OPENMETRICS));
    Ok(response)
}

fn gather(state: &ApiState, stats: NodeStats) -> Metrics {
    let (shards, view) = (&stats.shards, &stats.view);
    let mut router =
        Router { http_answers: state.http_metrics.counts_by_class(), ..Router::default() };
    let mut storage = Storage { storage_type: stats.storage_type, ..Storage::default() };
    let mut pending = BTreeMap::new();
    for backlog in shards.iter().flat_map(|shard| &shard.partitions).flat_map(|one| &one.backlogs) {
        *pending.entry(backlog.subscription.to_string()).or_default() += backlog.pending;
    }
    for shard in shards {
        router.add(&shard.counters);
        router.add_lookups(shard.lookups);
        storage.add(shard);
    }
    if stats.object_store.is_none() {
        storage.archive_waiting_bytes = 0;
    }
    Metrics {
        node_id: state.service.node_id().to_owned(),
        cluster: Cluster {
            nodes: view.nodes.len(),
            topics: view.topics.len(),
            partitions: view.partitions.len(),
            subscriptions: view.subscriptions.len(),
            metadata_version: view.version.0,
        },
        router,
        system: stats.host,
        storage,
        object_store: stats.object_store.map(Into::into),
        pending,
    }
}

impl Router {
    fn add(&mut self, counters: &Counters) {
        self.published += counters.published;
        self.published_bytes += counters.published_bytes;
        self.duplicates += counters.duplicates;
        self.fetched += counters.fetched;
        self.delivered += counters.delivered;
        self.redelivered += counters.redelivered;
        self.acknowledged += counters.acknowledged;
        self.given_back += counters.given_back;
        self.extended += counters.extended;
        self.expired += counters.expired;
        self.filtered += counters.filtered;
        self.pulls_throttled += counters.pulls_throttled;
        self.dead_lettered += counters.dead_lettered;
        self.dead_letter_failures += counters.dead_letter_failures;
        self.trimmed += counters.trimmed;
        self.retention_blocked += counters.retention_blocked;
        self.unreadable += counters.unreadable;
        self.queued += counters.queued;
        self.shed += counters.shed;
        self.refused += counters.refused;
        self.unknown += counters.unknown;
        self.forwarded += counters.forwarded;
        self.calls += counters.calls;
        self.call_retries += counters.call_retries;
        self.asked += counters.asked;
        self.breakers_opened += counters.breakers_opened;
    }

    fn add_lookups(&mut self, lookups: Lookups) {
        self.route_hits += lookups.hits;
        self.route_misses += lookups.misses;
        self.redirects += lookups.redirects;
    }
}

impl Storage {
    fn add(&mut self, shard: &ShardStatus) {
        self.disk_full |= shard.disk == DiskSpace::Full;
        self.in_flight_bytes += shard.in_flight_bytes;
        let admission = &shard.admission;
        self.level = self.level.max(admission.level);
        self.load = self.level.name();
        self.waiting_bytes += admission.waiting_bytes;
        self.waiting_clients = self.waiting_clients.max(admission.waiting_clients);
        self.window_bytes += admission.window_bytes;
        self.commit_seconds = self.commit_seconds.max(admission.commit_latency.as_secs_f64());
        self.cached_bytes += shard.cached_bytes;
        self.cache_hits += shard.counters.cache_hits;
        self.cache_misses += shard.counters.cache_misses;
        for partition in &shard.partitions {
            self.partitions += 1;
            self.serving += u64::from(partition.serving);
            self.damaged += u64::from(partition.damaged.is_some());
            self.messages += partition.messages();
            self.archived += partition.archive.held.messages;
            self.archive_waiting_bytes += partition.archive.waiting_bytes;
            self.archive_failing += u64::from(partition.archive.problem.is_some());
        }
    }
}

/// The data of one scrape: core metrics, Raft status and the server's HTTP metrics.
#[derive(Debug)]
struct Sample {
    metrics: Metrics,
    raft: RaftStatus,
    state: Arc<ApiState>,
    caller: Caller,
}

fn render(sample: Sample) -> Result<String, fmt::Error> {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Scrape(sample)));
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry)?;
    Ok(text)
}

impl MetricSource for Sample {
    fn write(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let Metrics { cluster, router, storage, object_store, system, node_id, pending } =
            &self.metrics;
        let labels = [("node_id", node_id.as_str()), ("version", VERSION)];
        let one = ConstGauge::new(1_u64);
        let kind = one.metric_type();
        let mut family = encoder.encode_descriptor(
            "sprawl_node",
            "Always 1; the labels give the node name and version",
            None,
            kind,
        )?;
        one.encode(family.encode_family(&labels)?)?;
        let (name, help) = (
            "sprawl_subscription_pending",
            "Unacknowledged messages per subscription, in the partitions this node serves",
        );
        let mut family = encoder.encode_descriptor(name, help, None, kind)?;
        for (subscription, count) in pending {
            let labels = [("subscription", subscription.as_str())];
            ConstGauge::new(*count).encode(family.encode_family(&labels)?)?;
        }
        let mut out = MetricWriter(encoder);
        let service = &self.state.service;
        out.float_gauge(
            "sprawl_uptime_seconds",
            "Seconds since the node started",
            service.uptime().as_secs_f64(),
        )?;
        out.gauge("sprawl_cluster_nodes", "Nodes in the cluster", cluster.nodes as u64)?;
        out.gauge("sprawl_topics", "Topics in the cluster", cluster.topics as u64)?;
        out.gauge(
            "sprawl_subscriptions",
            "Subscriptions in the cluster",
            cluster.subscriptions as u64,
        )?;
        out.cluster(service, &self.caller, &self.raft)?;
        out.router(router)?;
        out.storage(storage)?;
        if let Some(usage) = object_store {
            out.object_store(usage)?;
        }
        if let Some(reading) = system {
            out.system(reading)?;
        }
        self.state.http_metrics.encode(encoder)
    }
}

struct MetricWriter<'a, 'e>(&'a mut DescriptorEncoder<'e>);

impl MetricWriter<'_, '_> {
    fn put(&mut self, name: &str, help: &str, metric: &impl EncodeMetric) -> fmt::Result {
        let kind = metric.metric_type();
        metric.encode(self.0.encode_descriptor(name, help, None, kind)?)
    }

    fn gauge(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        self.put(name, help, &ConstGauge::new(value))
    }

    fn float_gauge(&mut self, name: &str, help: &str, value: f64) -> fmt::Result {
        self.put(name, help, &ConstGauge::new(value))
    }

    fn counter(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        self.put(name, help, &ConstCounter::new(value))
    }

    /// Writes a metric family with one sample per value of `label`.
    fn family<M: EncodeMetric>(
        &mut self,
        (name, help): (&str, &str),
        label: &str,
        samples: impl Iterator<Item = (&'static str, M)>,
    ) -> fmt::Result {
        let mut samples = samples.peekable();
        let Some((_, first)) = samples.peek() else { return Ok(()) };
        let kind = first.metric_type();
        let mut family = self.0.encode_descriptor(name, help, None, kind)?;
        for (label_value, metric) in samples {
            metric.encode(family.encode_family(&[(label, label_value)])?)?;
        }
        Ok(())
    }

    fn router(&mut self, router: &Router) -> fmt::Result {
        self.counter("sprawl_published", "Messages committed", router.published)?;
        self.counter("sprawl_published_bytes", "Payload bytes committed", router.published_bytes)?;
        self.counter("sprawl_duplicates", "Publishes recognized as duplicates", router.duplicates)?;
        self.counter("sprawl_fetched", "Messages read without a subscription", router.fetched)?;
        self.counter(
            "sprawl_delivered",
            "Messages delivered to subscribers, including redeliveries",
            router.delivered,
        )?;
        self.counter(
            "sprawl_redelivered",
            "Deliveries after the first attempt",
            router.redelivered,
        )?;
        self.counter("sprawl_acknowledged", "Messages acknowledged", router.acknowledged)?;
        self.counter("sprawl_given_back", "Messages nacked by subscribers", router.given_back)?;
        self.counter("sprawl_extended", "Ack deadlines extended", router.extended)?;
        self.counter(
            "sprawl_expired",
            "Messages skipped because their TTL expired",
            router.expired,
        )?;
        self.counter(
            "sprawl_filtered",
            "Messages skipped by a subscription filter",
            router.filtered,
        )?;
        self.counter(
            "sprawl_pulls_throttled",
            "Pulls cut short by a limit on unacknowledged messages",
            router.pulls_throttled,
        )?;
        self.counter(
            "sprawl_dead_lettered",
            "Messages moved to a dead-letter topic",
            router.dead_lettered,
        )?;
        let help = "Failed attempts to store a dead letter";
        self.counter("sprawl_dead_letter_failures", help, router.dead_letter_failures)?;
        self.counter("sprawl_trimmed", "Messages deleted by retention or a purge", router.trimmed)?;
        let help = "Retention passes blocked by a delayed message";
        self.counter("sprawl_retention_blocked", help, router.retention_blocked)?;
        let help = "Reads that hit a corrupt entry";
        self.counter("sprawl_unreadable", help, router.unreadable)?;
        self.counter(
            "sprawl_queued",
            "Publishes that waited in the admission queue",
            router.queued,
        )?;
        self.counter("sprawl_shed", "Publishes rejected because of overload", router.shed)?;
        self.counter("sprawl_refused", "Requests rejected", router.refused)?;
        self.counter(
            "sprawl_unknown",
            "Requests that ended with an unknown outcome",
            router.unknown,
        )?;
        self.counter("sprawl_forwarded", "Requests forwarded between shards", router.forwarded)?;
        self.counter(
            "sprawl_calls",
            "Attempts to forward a request to another node",
            router.calls,
        )?;
        self.counter(
            "sprawl_call_retries",
            "Retries of requests forwarded to another node",
            router.call_retries,
        )?;
        self.counter("sprawl_asked", "Requests received from other nodes", router.asked)?;
        self.counter("sprawl_route_hits", "Route cache hits", router.route_hits)?;
        self.counter("sprawl_route_misses", "Route cache misses", router.route_misses)?;
        self.counter(
            "sprawl_redirects",
            "Responses that redirected to a newer leader",
            router.redirects,
        )?;
        let opened = router.breakers_opened;
        self.counter(
            "sprawl_breakers_opened",
            "Circuit breakers opened for unreachable nodes",
            opened,
        )
    }

    fn storage(&mut self, storage: &Storage) -> fmt::Result {
        let kind = std::iter::once((storage.storage_type, ConstGauge::new(1_u64)));
        self.family(
            ("sprawl_storage_type", "Always 1; the label gives the configured storage type"),
            "type",
            kind,
        )?;
        let full = u64::from(storage.disk_full);
        self.gauge(
            "sprawl_disk_full",
            "1 if publishes are rejected because the disk is full",
            full,
        )?;
        self.gauge("sprawl_archived_messages", "Messages in the object store", storage.archived)?;
        let waiting = storage.archive_waiting_bytes;
        self.gauge(
            "sprawl_archive_waiting_bytes",
            "Bytes waiting to be uploaded to the object store",
            waiting,
        )?;
        let failing = storage.archive_failing;
        self.gauge(
            "sprawl_archive_failing",
            "Partitions whose last archive attempt failed",
            failing,
        )?;
        self.gauge(
            "sprawl_partitions",
            "Partitions with a replica on this node",
            storage.partitions,
        )?;
        self.gauge(
            "sprawl_partitions_serving",
            "Partitions that this node leads and serves",
            storage.serving,
        )?;
        self.gauge(
            "sprawl_partitions_damaged",
            "Partitions whose local log is corrupt",
            storage.damaged,
        )?;
        self.gauge("sprawl_messages", "Messages retained", storage.messages)?;
        let in_flight = storage.in_flight_bytes;
        self.gauge("sprawl_in_flight_bytes", "Bytes waiting to be written to disk", in_flight)?;
        let level = storage.level as u64;
        self.gauge(
            "sprawl_load_level",
            "Load of the busiest shard: 0 calm, 1 elevated, 2 high, 3 severe",
            level,
        )?;
        let waiting = storage.waiting_bytes;
        self.gauge("sprawl_waiting_bytes", "Bytes of publishes in the admission queues", waiting)?;
        self.gauge(
            "sprawl_waiting_clients",
            "Clients with queued publishes, on the shard with the most",
            storage.waiting_clients,
        )?;
        let window = storage.window_bytes;
        self.gauge(
            "sprawl_window_bytes",
            "Admission window: bytes that may be in flight to the disk",
            window,
        )?;
        let seconds = storage.commit_seconds;
        self.float_gauge(
            "sprawl_commit_seconds",
            "Smoothed commit latency of the slowest shard",
            seconds,
        )?;
        self.gauge("sprawl_cached_bytes", "Bytes in the read cache", storage.cached_bytes)?;
        self.counter("sprawl_cache_hits", "Reads served from the cache", storage.cache_hits)?;
        self.counter("sprawl_cache_misses", "Reads served from disk", storage.cache_misses)
    }

    fn object_store(&mut self, usage: &ObjectStore) -> fmt::Result {
        let requests = usage
            .requests
            .iter()
            .map(|(label_value, count)| (*label_value, ConstCounter::new(*count)));
        let title = ("sprawl_object_requests", "Requests to the object store, by operation");
        self.family(title, "operation", requests)?;
        let help = "Bytes sent to the object store";
        self.counter("sprawl_object_sent_bytes", help, usage.bytes_sent)?;
        let help = "Bytes read from the object store";
        self.counter("sprawl_object_read_bytes", help, usage.bytes_read)
    }

    fn system(&mut self, host: &Reading) -> fmt::Result {
        self.float_gauge(
            "sprawl_host_cpu_percent",
            "Usage of all CPUs, in percent",
            host.cpu_percent,
        )?;
        self.gauge(
            "sprawl_host_memory_used_bytes",
            "Used memory of the host or cgroup",
            host.memory_used_bytes,
        )?;
        self.gauge(
            "sprawl_host_memory_total_bytes",
            "Total memory of the host or cgroup",
            host.memory_total_bytes,
        )?;
        let resident = host.process_resident_bytes;
        self.gauge("sprawl_process_resident_bytes", "Resident memory of this process", resident)?;
        self.gauge("sprawl_data_bytes", "Disk space used by the data directory", host.data_bytes)?;
        self.gauge(
            "sprawl_disk_total_bytes",
            "Size of the data directory's file system",
            host.disk_total_bytes,
        )?;
        let free = host.disk_available_bytes;
        self.gauge(
            "sprawl_disk_available_bytes",
            "Free space on the data directory's file system",
            free,
        )
    }
}
