//! GET /metrics: node metrics in OpenMetrics text for Prometheus, or in JSON.
//!
//! Each submodule covers one group of metrics, in both formats.

mod audit;
mod authentication;
mod authorization;
mod clients;
mod cluster;
mod connectors;
mod dedup;
mod encryption;
mod groups;
#[cfg(not(madsim))]
mod grpc;
mod identity_providers;
mod insight;
mod kafka;
mod memory;
mod mirrors;
mod mqtt;
mod object_store;
mod owners;
mod peer_security;
mod placement;
mod queues;
mod quotas;
mod repair;
mod requests;
mod resize;
mod schemas;
mod storage;
mod streams;
mod system;
#[cfg(not(madsim))]
mod telemetry;
mod text;
mod tls;
mod topics;
mod usage;
mod warnings;
mod writer;

use std::collections::BTreeMap;

use axum::extract::State;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use futures_util::future;
use serde::Serialize;
use sprawl_server_service::cluster::status::NodeStats;
use sprawl_server_service::host::Reading;
use sprawl_server_service::statistics::snapshot::Family;
use sprawl_server_service::{Caller, SHARDS_WAIT_MAX, ServiceError, VERSION};
use tokio::time::timeout;
use utoipa::ToSchema;

use crate::api::codec::query::Query;
use crate::api::{ApiState, json};
use crate::problem::{Kind, Problem};
use cluster::Cluster;
use memory::NodeMemory;
use object_store::ObjectStore;
use requests::Router;
use storage::Storage;
use text::TextFormat;
use writer::{Gauge, MetricWriter};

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
    /// The memory limit and its use, or `null` if the process is not measured.
    memory: Option<NodeMemory>,
    /// Storage and load statistics.
    storage: Storage,
    /// Object store usage since the node started, or `null` if there is no object store.
    object_store: Option<ObjectStore>,
    /// Unacknowledged messages of each subscription, in the partitions that this node serves.
    pending: BTreeMap<String, u64>,
}

/// Returns the metrics of the node.
///
/// The format is OpenMetrics text by default, and JSON with `Accept: application/json` or
/// `format=json`. `Accept: text/plain` selects the classic Prometheus text format.
#[utoipa::path(
    get, path = "/metrics", tag = "status",
    params(
        ("format" = Option<String>, Query, pattern = "^(json|text|prometheus)$",
        description = "Response format: `json`, or `text` (alias `prometheus`)"),
    ),
    responses(
        (status = 200, description = "The metrics", content(
            (Metrics = "application/json"),
            (String = "application/openmetrics-text"),
            (String = "text/plain"),
        )),
        (status = 503),
    )
)]
pub(crate) async fn metrics(
    State(state): State<ApiState>,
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
    if as_json {
        let stats = state.service.node_stats(&caller).await?;
        return Ok(json(StatusCode::OK, &gather(&state, stats).await));
    }
    let format = TextFormat::accepted(accepts);
    let text = format.encode(snapshot(&state, &caller).await?).map_err(|error| {
        Problem::new(Kind::NotReady, format!("failed to encode the metrics: {error}"))
    })?;
    let mut response = text.into_response();
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(format.media_type()));
    Ok(response)
}

async fn gather(state: &ApiState, stats: NodeStats) -> Metrics {
    let memory = state.service.memory().report(&stats.shards).await.map(NodeMemory::from);
    let mut pending = BTreeMap::new();
    let partitions = stats.shards.iter().flat_map(|shard| &shard.partitions);
    for backlog in partitions.flat_map(|one| &one.backlogs) {
        *pending.entry(backlog.subscription.to_string()).or_default() += backlog.pending;
    }
    Metrics {
        node_id: state.service.node_id().to_owned(),
        cluster: Cluster::of(&stats.view),
        router: Router::of(
            &stats,
            state.service.monitoring().direct_traffic(),
            state.http_metrics.counts_by_class(),
        ),
        storage: Storage::of(&stats),
        system: stats.host,
        memory,
        object_store: stats.object_store.map(Into::into),
        pending,
    }
}

/// Returns the available metrics of the node, for the text formats and for OTLP.
pub(super) async fn snapshot(
    state: &ApiState,
    caller: &Caller,
) -> Result<Vec<Family>, ServiceError> {
    let service = &state.service;
    // The sources are asked together, so that their waits for one busy shard do not add up.
    let stats = service.node_stats(caller);
    let groups = service.groups().metrics(caller);
    let damage = service.cluster().damage_report(caller);
    let dedup = timeout(SHARDS_WAIT_MAX, service.node().dedup_usage());
    let queues = timeout(SHARDS_WAIT_MAX, service.node().queue_counters());
    let shards = future::join5(stats, groups, damage, dedup, queues);
    let sessions = mqtt::session_totals(state, caller);
    let jobs = state.jobs.led_jobs(caller);
    let control = service.cluster().raft_status_and_moves();
    let mirrors = state.mirrors.mirror_metrics();
    let actors = future::join3(jobs, state.connectors.connector_metrics(), mirrors);
    let all = Box::pin(future::join4(shards, sessions, control, actors));
    let (shards, sessions, (raft, moves), (jobs, connectors, mut mirrors)) = all.await;
    let (stats, groups, damage, dedup, queues) = shards;

    // A sum over only some shards would look like the reset of a counter, so it is left out.
    let stats = if_available(stats)?;
    let has_shards = stats.is_some();
    let stats = match stats {
        Some(stats) => stats,
        None => service.node_stats_without_shards(caller)?,
    };
    let mut gathered = gather(state, stats).await;
    if !has_shards {
        if let Some(memory) = &mut gathered.memory {
            memory.omit_shard_parts();
        }
        // The lag of a mirrored topic is measured from the ends that the shards report.
        for info in mirrors.iter_mut().filter_map(|mirror| mirror.info.as_mut()) {
            info.topics.clear();
        }
    }
    let placement = service.placement().summary(&raft).await;
    let Metrics { cluster, router, storage, .. } = &gathered;

    let mut out = MetricWriter::default();
    out.node(state, &gathered, has_shards);
    out.cluster(cluster, service, caller, &raft)?;
    out.placement(placement);
    if let Some(moves) = &moves {
        let help = "Leadership transfers that this node started to balance load";
        out.counter("sprawl_load_leader_moves", help, moves.leaders);
        let help = "Replica moves that this node started to balance load";
        out.counter("sprawl_load_replica_moves", help, moves.replicas);
    }
    out.clients(service.clients().counts());
    out.kafka(service);
    out.mqtt(state);
    out.mqtt_sessions(&sessions?);
    #[cfg(not(madsim))]
    out.grpc(state);
    out.connectors(&connectors);
    out.authentication(service);
    out.identity_providers(service);
    out.insight(service);
    out.warnings(&state.warnings.list(caller)?);
    if let Some(report) = if_available(damage)? {
        out.repair(&report);
    }
    if let Ok(Some(usage)) = dedup {
        out.dedup(usage);
    }
    if let Ok(Some(counters)) = queues {
        out.queues(counters);
    }
    out.resizes(service);
    out.schemas(service);
    out.queries(&state.jobs);
    out.jobs(&jobs?, has_shards);
    out.mirrors(&mirrors, state.mirrors.stuck_switchovers().len());
    #[cfg(not(madsim))]
    out.telemetry();
    out.tls(service);
    out.authorization(service);
    out.peer_security(service.peer_security());
    if has_shards {
        out.router(router);
        out.shard_storage(storage);
    }
    out.topics(&service.monitoring().topic_totals());
    out.usage(&service.monitoring().own_usage());
    out.audit(service);
    out.backups(service.archives().last_backup(), state.backups.failing_schedules().len());
    if let Some(groups) = if_available(groups)? {
        out.groups(&groups);
    }
    out.owners(service);
    out.quotas(&service.quotas().metrics());
    out.pools(&service.pools().rejections());
    out.storage(storage);
    let help = "Time for which the oldest unfinished write or sync has waited for the disk";
    out.float_gauge("sprawl_disk_wait_seconds", help, service.node().disk_wait().as_secs_f64());
    out.encryption(service, caller);
    out.0.extend(state.http_metrics.families());
    Ok(out.0)
}

impl MetricWriter {
    fn node(&mut self, state: &ApiState, metrics: &Metrics, has_shards: bool) {
        let Metrics { node_id, pending, object_store, memory, system, .. } = metrics;
        let labels =
            [("node_id", node_id.as_str()), ("version", VERSION), ("commit", state.commit)];
        let help = "Always 1; the labels give the node name, version and commit";
        self.declared(("sprawl_node", help), std::iter::once((labels, Gauge(1_u64))));
        let help = "Unacknowledged messages per subscription, in the partitions this node serves";
        let pending = pending.iter().map(|(id, count)| ([("subscription", id)], Gauge(*count)));
        self.declared(("sprawl_subscription_pending", help), pending);
        let uptime = state.service.uptime().as_secs_f64();
        self.float_gauge("sprawl_uptime_seconds", "Seconds since the node started", uptime);
        let help = "1 if a shard did not respond in time, and the scrape is incomplete";
        self.gauge("sprawl_shards_unresponsive", help, u64::from(!has_shards));
        if let Some(usage) = object_store {
            self.object_store(usage);
        }
        if let Some(memory) = memory {
            self.memory(memory);
        }
        if let Some(reading) = system {
            self.system(reading);
        }
    }
}

/// Returns `None` for a source that does not respond. Other errors fail the scrape.
fn if_available<T>(result: Result<T, ServiceError>) -> Result<Option<T>, ServiceError> {
    if matches!(result, Err(ServiceError::Unavailable(_))) {
        return Ok(None);
    }
    result.map(Some)
}
