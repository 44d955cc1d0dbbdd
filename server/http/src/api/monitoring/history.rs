//! GET /health/metrics: the current rates of the cluster, and their history.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::DiskId;
use sprawl_core::insight::series::{Metric, Resolution};
use sprawl_core::time::WallTime;
use sprawl_server_formats::duration;
use sprawl_server_service::host::{
    DiskSample, InterfaceSample, PacketSample, ProcessSample, TcpSample,
};
use sprawl_server_service::monitor::report::{MetricsQuery, MetricsReport, TopicRates};
use sprawl_server_service::monitor::{
    ClusterSample, NodeSample, NodeUsage, PartitionSample, SubscriptionSample,
};
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use crate::api::codec::query::Query;
use crate::api::codec::schema;
use crate::api::json;
use crate::problem::{Kind, Problem};

/// Number of topics and subscriptions to list if the `limit` parameter is omitted.
const LIMIT_DEFAULT: usize = 20;

/// The metrics of the cluster. Rates are per second.
#[derive(Serialize, ToSchema)]
pub(crate) struct ClusterMetrics {
    /// Time at which the current rates were collected (RFC 3339).
    time: String,
    /// Whether the share of any node is absent.
    partial: bool,
    /// The nodes that are down, did not respond, or run a release without a metrics history.
    missing_nodes: Vec<String>,
    /// Totals over the nodes that responded.
    cluster: ClusterRates,
    /// The nodes that responded, by name.
    nodes: Vec<NodeMetrics>,
    /// The active topics, busiest first.
    topics: Vec<TopicMetrics>,
    /// The subscriptions that are active or have a backlog, busiest first.
    subscriptions: Vec<SubscriptionMetrics>,
    /// The history of the cluster, or of what the query selects.
    history: MetricsHistory,
}

/// The rates of the cluster in the last second.
#[derive(Serialize, ToSchema)]
struct ClusterRates {
    /// Messages published, without system topics.
    message_rate: f64,
    /// Payload bytes published.
    byte_rate: f64,
    /// Messages delivered.
    delivery_rate: f64,
    /// Messages acknowledged.
    ack_rate: f64,
    /// Bytes sent between nodes of different zones.
    cross_zone_byte_rate: f64,
    /// Unacknowledged messages of all subscriptions.
    backlog: u64,
    /// Mean CPU usage in percent.
    cpu: Option<f64>,
    /// Mean memory usage in percent.
    memory: Option<f64>,
    /// Usage of the fullest disk in percent.
    disk: Option<f64>,
    /// Bytes sent and received.
    network: Option<f64>,
}

/// The rates of a node in the last second. A partition counts at its leader.
#[derive(Serialize, ToSchema)]
struct NodeMetrics {
    /// Node name.
    node: String,
    /// The node's zone.
    zone: Option<String>,
    /// Messages published, without system topics.
    message_rate: f64,
    /// Payload bytes published.
    byte_rate: f64,
    /// Bytes of log entries received as a follower.
    replica_byte_rate: f64,
    /// Bytes sent to nodes of other zones.
    cross_zone_byte_rate: f64,
    /// Messages delivered.
    delivery_rate: f64,
    /// The used percentage of the allowed CPU.
    cpu: Option<f64>,
    /// The used percentage of the allowed memory.
    memory: Option<f64>,
    /// Usage of the data directory's file system or size limit in percent.
    disk: Option<f64>,
    /// Bytes to and from clients, other nodes and outside systems.
    network: Option<f64>,
    /// Open client connections.
    connections: u64,
    /// Messages written to system topics.
    internal_message_rate: Option<f64>,
    /// Payload bytes written to system topics.
    internal_byte_rate: Option<f64>,
    /// The figures behind `cpu` and `memory`.
    process: Option<ProcessSample>,
    /// CPU usage of the host, or of the cgroup's quota, in percent.
    host_cpu: Option<f64>,
    /// Bytes that all programs sent and received on the selected interfaces.
    host_network: Option<f64>,
    /// The packets of the selected interfaces.
    packets: Option<Vec<PacketSample>>,
    /// The TCP sockets of the host.
    tcp: Option<TcpSample>,
    /// Usage of each core in percent.
    cpu_cores: Vec<f64>,
    /// Total memory of the host or cgroup.
    memory_total_bytes: Option<u64>,
    /// Used memory of the host or cgroup.
    memory_used_bytes: Option<u64>,
    /// Total swap space.
    swap_total_bytes: Option<u64>,
    /// Used swap space.
    swap_used_bytes: Option<u64>,
    /// The mounted file systems.
    disks: Vec<DiskSample>,
    /// The selected network interfaces.
    interfaces: Vec<InterfaceSample>,
    /// The traffic with each other node.
    peers: Vec<PeerMetrics>,
}

/// The traffic between two nodes.
#[derive(Serialize, ToSchema)]
struct PeerMetrics {
    /// The other node's name.
    node: String,
    /// Bytes sent to it.
    sent_byte_rate: f64,
    /// Bytes received from it.
    received_byte_rate: f64,
    /// Round-trip time in milliseconds, or `null` if it is not measured yet.
    latency_ms: Option<f64>,
    /// Whether the round-trip time indicates congestion.
    congested: bool,
    /// The node that relays messages to it because the link is congested or broken, or `null`.
    relay: Option<String>,
}

/// The rates of a topic over the last five seconds.
#[derive(Serialize, ToSchema)]
pub(super) struct TopicMetrics {
    /// Topic name.
    topic: String,
    /// Messages published.
    message_rate: f64,
    /// Payload bytes published.
    byte_rate: f64,
    /// Messages delivered.
    delivery_rate: f64,
    /// The active partitions.
    partitions: Vec<PartitionMetrics>,
}

/// The rates of a partition over the last five seconds.
#[derive(Serialize, ToSchema)]
struct PartitionMetrics {
    /// Partition number.
    partition: u32,
    /// The leader's name, or `null` if there is no leader.
    leader: Option<String>,
    /// Messages published.
    message_rate: f64,
    /// Payload bytes published.
    byte_rate: f64,
}

/// The rates of a subscription over the last five seconds.
#[derive(Serialize, ToSchema)]
pub(super) struct SubscriptionMetrics {
    /// Subscription id.
    subscription: String,
    /// Messages delivered.
    delivery_rate: f64,
    /// Messages acknowledged.
    ack_rate: f64,
    /// Unacknowledged messages.
    backlog: u64,
}

/// Series of equal length, with one value per step.
#[derive(Serialize, ToSchema)]
pub(super) struct MetricsHistory {
    /// Start of the first step (RFC 3339).
    start: String,
    /// Length of a step.
    step_seconds: u64,
    /// The mean of each metric in each step, or `null` where it is unknown.
    series: BTreeMap<String, Vec<Option<f64>>>,
}

/// Returns the current rates of the cluster, and their history.
#[utoipa::path(
    get, path = "/health/metrics", tag = "health",
    params(
        ("resolution" = Option<String>, Query, pattern = "^(1s|1m|1h)$",
            description = "Step of the history: `1s` (default), `1m` or `1h`"),
        ("since" = inline(Option<schema::SpanText>), Query,
            description = "Length of the history; by default `15m`, `6h` or `7d`, by resolution"),
        ("node" = Option<String>, Query, description = "Selects one node's share"),
        ("topic" = Option<String>, Query, description = "Selects one topic"),
        ("partition" = Option<u32>, Query, description = "Selects one partition of `topic`"),
        ("subscription" = Option<String>, Query, description = "Selects one subscription"),
        ("peer" = Option<String>, Query,
            description = "Selects the traffic between `node` and this node"),
        ("core" = Option<u16>, Query, maximum = 65535,
            description = "Selects one CPU core of `node`, from 0"),
        ("mount" = Option<String>, Query,
            description = "Selects one file system of `node`, by mount point"),
        ("interface" = Option<String>, Query,
            description = "Selects one network interface of `node`"),
        ("limit" = Option<u32>, Query, maximum = 1000,
            description = "Maximum number of topics and of subscriptions; 20 by default"),
    ),
    responses(
        (status = 200, description = "The metrics", body = ClusterMetrics),
        (status = 404, description = "A selector matches nothing"),
    )
)]
pub(crate) async fn cluster_metrics(
    State(service): State<Service>,
    caller: Caller,
    query: Query,
) -> Result<Response, Problem> {
    let query = decode(&service, &caller, query)?;
    let step_seconds = query.resolution.step().as_secs();
    let MetricsReport { view, sample, usage, missing, topics, subscriptions, start, series } =
        service.monitoring().metrics_report(&caller, query).await?;
    let name = |disk: DiskId| match view.nodes.get(&disk) {
        Some(node) => node.name.clone(),
        None if disk == service.identity().disk => service.node_id().to_owned(),
        None => disk.to_string(),
    };
    // The sample is cached, so it may include a node that has stopped responding since.
    let responding = sample.nodes.iter().filter(|(disk, _)| !missing.contains(disk));
    let mut nodes: Vec<NodeMetrics> = responding
        .map(|(&disk, one)| node_metrics(disk, one, usage.get(&disk), &view, &name))
        .collect();
    nodes.sort_by(|a, b| a.node.cmp(&b.node));
    let mut missing_nodes: Vec<String> = missing.into_iter().map(name).collect();
    missing_nodes.sort();
    let metrics = ClusterMetrics {
        time: duration::rfc3339(sample.time),
        partial: !missing_nodes.is_empty(),
        missing_nodes,
        cluster: cluster_rates(&sample, &view),
        nodes,
        topics: topics.iter().map(|rates| topic_metrics(rates, &view, &name)).collect(),
        subscriptions: subscriptions.iter().map(subscription_metrics).collect(),
        history: metrics_history(start, step_seconds, series),
    };
    Ok(json(StatusCode::OK, &metrics))
}

pub(super) fn decode(
    service: &Service,
    caller: &Caller,
    mut query: Query,
) -> Result<MetricsQuery, Problem> {
    let (resolution, since) = match query.take("resolution").as_deref() {
        None | Some("1s") => (Resolution::Second, "15m"),
        Some("1m") => (Resolution::Minute, "6h"),
        Some("1h") => (Resolution::Hour, "7d"),
        Some(other) => {
            let detail = format!("resolution: must be 1s, 1m or 1h, got '{other}'");
            return Err(Problem::new(Kind::Impossible, detail));
        }
    };
    let since = duration::parse(query.take("since").as_deref().unwrap_or(since))
        .map_err(|error| Problem::new(Kind::Malformed, format!("since: {error}")))?;
    let topic =
        query.take("topic").map(|name| service.topics().topic_name(caller, &name)).transpose();
    let decoded = MetricsQuery {
        resolution,
        since,
        node: query.take("node"),
        topic: topic.map_err(|error| Problem::invalid("topic", error))?,
        partition: query.optional("partition")?,
        subscription: take_name(&mut query, "subscription")?,
        peer: query.take("peer"),
        core: query.optional("core")?,
        mount: query.take("mount"),
        interface: query.take("interface"),
        limit: query.number("limit", LIMIT_DEFAULT)?,
    };
    query.finish(
        "resolution, since, node, topic, partition, subscription, peer, core, mount, interface, \
         limit",
    )?;
    Ok(decoded)
}

fn take_name<T>(query: &mut Query, parameter: &str) -> Result<Option<T>, Problem>
where
    T: std::str::FromStr<Err: std::fmt::Display>,
{
    let name = query.take(parameter).map(|name| name.parse()).transpose();
    name.map_err(|error| Problem::new(Kind::Impossible, format!("{parameter}: {error}")))
}

fn cross_zone_rate(disk: DiskId, sample: &NodeSample, view: &View) -> f64 {
    let remote = sample.peers.iter().filter(|peer| view.nodes.is_cross_zone(disk, peer.disk));
    remote.fold(0.0, |sum, peer| sum + peer.sent_byte_rate)
}

fn cluster_rates(sample: &ClusterSample, view: &View) -> ClusterRates {
    let cross_zone = sample.nodes.iter().map(|(disk, node)| cross_zone_rate(*disk, node, view));
    let nodes = || sample.nodes.values();
    let sum = |of: fn(&NodeSample) -> f64| round(nodes().map(of).fold(0.0, |a, b| a + b));
    let hosts = || nodes().filter(|node| node.host.is_some());
    let host_sum = |of: fn(&NodeSample) -> f64| hosts().map(of).reduce(|a, b| a + b);
    let mean = |of| host_sum(of).map(|sum| round(sum / hosts().count() as f64));
    ClusterRates {
        message_rate: sum(|node| node.message_rate),
        byte_rate: sum(|node| node.byte_rate),
        delivery_rate: sum(|node| node.delivery_rate),
        ack_rate: sum(|node| node.ack_rate),
        cross_zone_byte_rate: round(cross_zone.fold(0.0, |a, b| a + b)),
        backlog: nodes().map(|node| node.backlog).fold(0, u64::saturating_add),
        cpu: mean(|node| node.cpu),
        memory: mean(|node| node.memory),
        disk: hosts().map(|node| node.disk).reduce(f64::max).map(round),
        network: host_sum(|node| node.network).map(round),
    }
}

fn node_metrics(
    disk: DiskId,
    sample: &NodeSample,
    usage: Option<&NodeUsage>,
    view: &View,
    name: &impl Fn(DiskId) -> String,
) -> NodeMetrics {
    let host = sample.host.as_ref();
    let details = usage.and_then(|usage| usage.details.as_ref());
    let peers = sample.peers.iter().map(|peer| PeerMetrics {
        node: name(peer.disk),
        sent_byte_rate: round(peer.sent_byte_rate),
        received_byte_rate: round(peer.received_byte_rate),
        latency_ms: peer.round_trip.map(|time| round(time.as_secs_f64() * 1e3)),
        congested: peer.is_congested,
        relay: usage.and_then(|usage| usage.relays.get(&peer.disk)).copied().map(name),
    });
    NodeMetrics {
        node: name(disk),
        zone: view.nodes.get(&disk).map(|node| node.zone.clone()),
        message_rate: round(sample.message_rate),
        byte_rate: round(sample.byte_rate),
        replica_byte_rate: round(sample.replica_byte_rate),
        cross_zone_byte_rate: round(cross_zone_rate(disk, sample, view)),
        delivery_rate: round(sample.delivery_rate),
        cpu: host.map(|_| round(sample.cpu)),
        memory: host.map(|_| round(sample.memory)),
        disk: host.map(|_| round(sample.disk)),
        network: host.map(|_| round(sample.network)),
        connections: sample.connections,
        internal_message_rate: usage.map(|usage| round(usage.internal.message_rate)),
        internal_byte_rate: usage.map(|usage| round(usage.internal.byte_rate)),
        process: details.map(|details| details.process),
        host_cpu: host.map(|host| round(host.cpu)),
        host_network: host.map(|host| round(host.network)),
        packets: details.map(|details| details.packets.clone()),
        tcp: details.and_then(|details| details.tcp.clone()),
        cpu_cores: host.iter().flat_map(|host| &host.cpu_cores).copied().map(round).collect(),
        memory_total_bytes: host.map(|host| host.memory_total_bytes),
        memory_used_bytes: host.map(|host| host.memory_used_bytes),
        swap_total_bytes: host.map(|host| host.swap_total_bytes),
        swap_used_bytes: host.map(|host| host.swap_used_bytes),
        disks: host.map(|host| host.disks.clone()).unwrap_or_default(),
        interfaces: host.map(|host| host.interfaces.clone()).unwrap_or_default(),
        peers: peers.collect(),
    }
}

pub(super) fn topic_metrics(
    rates: &TopicRates,
    view: &View,
    name: &impl Fn(DiskId) -> String,
) -> TopicMetrics {
    let partition = |(id, sample): (_, &PartitionSample)| {
        let partition = view.partitions.get(id)?;
        Some(PartitionMetrics {
            partition: partition.number,
            leader: view.live_leader(partition).map(name),
            message_rate: round(sample.message_rate),
            byte_rate: round(sample.byte_rate),
        })
    };
    TopicMetrics {
        topic: rates.topic.to_string(),
        message_rate: round(rates.total.message_rate),
        byte_rate: round(rates.total.byte_rate),
        delivery_rate: round(rates.total.delivery_rate),
        partitions: rates.partitions.iter().filter_map(partition).collect(),
    }
}

pub(super) fn subscription_metrics(sample: &SubscriptionSample) -> SubscriptionMetrics {
    SubscriptionMetrics {
        subscription: sample.subscription.to_string(),
        delivery_rate: round(sample.delivery_rate),
        ack_rate: round(sample.ack_rate),
        backlog: sample.backlog,
    }
}

pub(super) fn metrics_history(
    start: WallTime,
    step_seconds: u64,
    series: Vec<(Metric, Vec<Option<f64>>)>,
) -> MetricsHistory {
    let series = series.into_iter().map(|(metric, values)| {
        (metric.name().to_owned(), values.into_iter().map(|value| value.map(round)).collect())
    });
    MetricsHistory { start: duration::rfc3339(start), step_seconds, series: series.collect() }
}

/// Rounds to four decimals, which keeps responses short and still shows one message in an hour.
fn round(value: f64) -> f64 {
    (value * 1e4).round() / 1e4
}
