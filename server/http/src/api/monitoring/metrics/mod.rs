//! GET /metrics: node metrics in OpenMetrics text for Prometheus, or in JSON.
//!
//! Each submodule covers one group of metrics, in both formats.

mod audit;
mod authentication;
mod authorization;
mod classic;
mod cluster;
#[cfg(not(madsim))]
mod connectors;
mod encryption;
mod groups;
#[cfg(not(madsim))]
mod grpc;
mod identity_providers;
mod insight;
mod kafka;
mod mirrors;
mod mqtt;
mod object_store;
mod peer_security;
mod quotas;
mod requests;
mod resize;
mod schemas;
mod storage;
mod streams;
mod system;
#[cfg(not(madsim))]
mod telemetry;
mod tls;
mod topics;
mod writer;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use axum::extract::State;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use futures_util::future;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use serde::Serialize;
use sprawl_core::cluster::consensus::RaftStatus;
use sprawl_core::cluster::load::LoadMoves;
use sprawl_server_jobs::streams::JobInfo;
use sprawl_server_mirrors::MirrorMetrics;
use sprawl_server_service::cluster::status::NodeStats;
use sprawl_server_service::groups::metrics::GroupMetrics;
use sprawl_server_service::host::Reading;
use sprawl_server_service::{Caller, VERSION};
use utoipa::ToSchema;

use super::http_metrics::{MetricSource, Scrape};
use crate::api::codec::query::Query;
use crate::api::{ApiState, json};
use crate::problem::{Kind, Problem, ProblemDocument};
use cluster::Cluster;
use object_store::ObjectStore;
use requests::Router;
use storage::Storage;
use writer::MetricWriter;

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
    let stats = state.service.node_stats(&caller).await?;
    let tasks = if as_json {
        None
    } else {
        let groups = state.service.group_metrics(&caller, &stats.shards);
        let jobs = state.jobs.led_jobs(&caller);
        Some(future::try_join3(groups, mqtt::session_totals(&state, &caller), jobs).await?)
    };
    let metrics = gather(&state, stats);
    let (raft, moves) = state.service.raft_status_and_moves().await;
    let Some((groups, sessions, jobs)) = tasks else { return Ok(json(StatusCode::OK, &metrics)) };
    let mirrors = state.mirrors.mirror_metrics().await;
    let sample = Sample { metrics, groups, sessions, jobs, mirrors, raft, moves, state, caller };
    let text = render(sample).map_err(|error| {
        Problem::new(Kind::NotReady, format!("failed to encode the metrics: {error}"))
    })?;
    let (text, media_type) = if classic::is_requested(accepts) {
        (classic::from_openmetrics(&text), classic::MEDIA_TYPE)
    } else {
        (text, OPENMETRICS)
    };
    let mut response = text.into_response();
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    Ok(response)
}

fn gather(state: &ApiState, stats: NodeStats) -> Metrics {
    let mut pending = BTreeMap::new();
    let partitions = stats.shards.iter().flat_map(|shard| &shard.partitions);
    for backlog in partitions.flat_map(|one| &one.backlogs) {
        *pending.entry(backlog.subscription.to_string()).or_default() += backlog.pending;
    }
    Metrics {
        node_id: state.service.node_id().to_owned(),
        cluster: Cluster::of(&stats.view),
        router: Router::of(&stats, state.http_metrics.counts_by_class()),
        storage: Storage::of(&stats),
        system: stats.host,
        object_store: stats.object_store.map(Into::into),
        pending,
    }
}

/// The data of one scrape: core metrics, Raft status and the server's HTTP metrics.
#[derive(Debug)]
struct Sample {
    metrics: Metrics,
    groups: GroupMetrics,
    sessions: mqtt::SessionTotals,
    jobs: Vec<JobInfo>,
    mirrors: Vec<MirrorMetrics>,
    raft: RaftStatus,
    moves: Option<LoadMoves>,
    state: ApiState,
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
        out.cluster(cluster, service, &self.caller, &self.raft)?;
        if let Some(moves) = &self.moves {
            let help = "Leadership transfers that this node started to balance load";
            out.counter("sprawl_load_leader_moves", help, moves.leaders)?;
            let help = "Replica moves that this node started to balance load";
            out.counter("sprawl_load_replica_moves", help, moves.replicas)?;
        }
        out.kafka(service)?;
        out.mqtt(&self.state)?;
        out.mqtt_sessions(&self.sessions)?;
        #[cfg(not(madsim))]
        out.grpc(&self.state)?;
        #[cfg(not(madsim))]
        out.connectors(&self.state.connectors.connector_metrics())?;
        out.authentication(service)?;
        out.identity_providers(service)?;
        out.insight(service)?;
        out.resizes(service)?;
        out.schemas(service)?;
        out.queries(&self.state.jobs)?;
        out.jobs(&self.jobs)?;
        out.mirrors(&self.mirrors)?;
        #[cfg(not(madsim))]
        out.telemetry()?;
        out.tls(service)?;
        out.authorization(service)?;
        out.peer_security(service.peer_security())?;
        out.router(router)?;
        out.topics(&service.topic_totals())?;
        out.audit(service)?;
        out.last_backup(service.last_backup())?;
        out.groups(&self.groups)?;
        out.quotas(&service.quota_metrics())?;
        out.storage(storage)?;
        out.encryption(service, &self.caller)?;
        if let Some(usage) = object_store {
            out.object_store(usage)?;
        }
        if let Some(reading) = system {
            out.system(reading)?;
        }
        self.state.http_metrics.encode(encoder)
    }
}
