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
use sprawl_server_service::{Caller, ServiceError, VERSION};
use utoipa::ToSchema;

use crate::api::codec::query::Query;
use crate::api::{ApiState, json};
use crate::problem::{Kind, Problem, ProblemDocument};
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
    params(("format" = Option<String>, Query, pattern = "^(json|text|prometheus)$",
        description = "Response format: `json`, or `text` (alias `prometheus`)")),
    responses(
        (status = 200, description = "The metrics", content(
            (Metrics = "application/json"),
            (String = "application/openmetrics-text"),
            (String = "text/plain"),
        )),
        (status = 503, description = "Temporarily unavailable; retry", body = ProblemDocument),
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
    let memory = state.service.memory_report(&stats.shards).await.map(NodeMemory::from);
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
            state.service.direct_traffic(),
            state.http_metrics.counts_by_class(),
        ),
        storage: Storage::of(&stats),
        system: stats.host,
        memory,
        object_store: stats.object_store.map(Into::into),
        pending,
    }
}

/// Returns all metrics of the node, for the text formats and for OTLP.
pub(super) async fn snapshot(
    state: &ApiState,
    caller: &Caller,
) -> Result<Vec<Family>, ServiceError> {
    let service = &state.service;
    let stats = service.node_stats(caller).await?;
    let groups = service.group_metrics(caller);
    let sessions = mqtt::session_totals(state, caller);
    let jobs = state.jobs.led_jobs(caller);
    let (groups, sessions, jobs) = future::try_join3(groups, sessions, jobs).await?;
    let Metrics { cluster, router, storage, object_store, system, memory, node_id, pending } =
        &gather(state, stats).await;
    let (raft, moves) = service.raft_status_and_moves().await;
    let mirrors = state.mirrors.mirror_metrics().await;

    let mut out = MetricWriter::default();
    let labels = [("node_id", node_id.as_str()), ("version", VERSION), ("commit", state.commit)];
    let help = "Always 1; the labels give the node name, version and commit";
    out.declared(("sprawl_node", help), std::iter::once((labels, Gauge(1_u64))));
    let help = "Unacknowledged messages per subscription, in the partitions this node serves";
    let pending = pending.iter().map(|(id, count)| ([("subscription", id)], Gauge(*count)));
    out.declared(("sprawl_subscription_pending", help), pending);
    let uptime = service.uptime().as_secs_f64();
    out.float_gauge("sprawl_uptime_seconds", "Seconds since the node started", uptime);
    out.cluster(cluster, service, caller, &raft)?;
    if let Some(moves) = &moves {
        let help = "Leadership transfers that this node started to balance load";
        out.counter("sprawl_load_leader_moves", help, moves.leaders);
        let help = "Replica moves that this node started to balance load";
        out.counter("sprawl_load_replica_moves", help, moves.replicas);
    }
    out.clients(service.clients().counts());
    out.kafka(service);
    out.mqtt(state);
    out.mqtt_sessions(&sessions);
    #[cfg(not(madsim))]
    out.grpc(state);
    out.connectors(&state.connectors.connector_metrics());
    out.authentication(service);
    out.identity_providers(service);
    out.insight(service);
    out.warnings(&state.warnings.list(caller)?);
    out.repair(&service.damage_report(caller).await?);
    out.dedup(service.node().dedup_usage().await.unwrap_or_default());
    out.queues(service.node().queue_counters().await.unwrap_or_default());
    out.resizes(service);
    out.schemas(service);
    out.queries(&state.jobs);
    out.jobs(&jobs);
    out.mirrors(&mirrors, state.mirrors.stuck_switchovers().len());
    #[cfg(not(madsim))]
    out.telemetry();
    out.tls(service);
    out.authorization(service);
    out.peer_security(service.peer_security());
    out.router(router);
    out.topics(&service.topic_totals());
    out.usage(&service.own_usage());
    out.audit(service);
    out.backups(service.last_backup(), state.backups.failing_schedules().len());
    out.groups(&groups);
    out.owners(service);
    out.quotas(&service.quota_metrics());
    out.pools(&service.pool_rejections());
    out.storage(storage);
    let help = "Time for which the oldest unfinished write or sync has waited for the disk";
    out.float_gauge("sprawl_disk_wait_seconds", help, service.node().disk_wait().as_secs_f64());
    out.encryption(service, caller);
    if let Some(usage) = object_store {
        out.object_store(usage);
    }
    if let Some(memory) = memory {
        out.memory(memory);
    }
    if let Some(reading) = system {
        out.system(reading);
    }
    out.0.extend(state.http_metrics.families());
    Ok(out.0)
}
