//! GET /topics and /topics/{topic}: the settings, partitions and subscribers of topics.

mod auto_split;
pub(crate) mod config;
pub(crate) mod resize;
pub(crate) mod routes;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_core::cluster::dead_letter_route::DeadLetterRoute;
use sprawl_core::cluster::metadata;
use sprawl_core::cluster::metadata::{IsrState, View, WriteMode};
use sprawl_core::ids::{DiskId, TopicName};
use sprawl_core::insight::partitions::AutoSplit;
use sprawl_server_service::cluster::node_name;
use sprawl_server_service::topics::{PartitionInfo, TopicInfo};
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::codec::query::{PathParam, Query};
use super::json;
use crate::problem::Problem;
use auto_split::AutoSplitState;
use config::Config;
use resize::{KeyRange, PendingRangeMove};

/// A list of topics.
#[derive(Serialize, ToSchema)]
pub(super) struct Topics {
    /// Number of topics.
    count: usize,
    /// The topics, sorted by name.
    topics: Vec<Summary>,
}

/// A summary of a topic.
#[derive(Serialize, ToSchema)]
pub(super) struct Summary {
    /// Topic name.
    name: String,
    /// Number of retained messages. `null` while the leader of one of the partitions is
    /// unavailable.
    message_count: Option<u64>,
    /// Number of subscriptions that receive from the topic.
    subscriber_count: usize,
    /// Whether the topic has any subscription.
    has_subscribers: bool,
    /// Nodes that hold a replica of one of the partitions.
    nodes: Vec<String>,
    /// `cloud` if some messages are only in the object store, otherwise `disk`.
    storage_tier: &'static str,
    /// Number of partitions.
    partitions: usize,
    /// Approximate bytes on disk of one replica of each partition. `null` if one is unknown.
    size_bytes: Option<u64>,
    /// The topic that receives its undeliverable messages, if its settings name one; `[hidden]` if
    /// the client may not see it.
    #[serde(skip_serializing_if = "Option::is_none")]
    dead_letter_topic: Option<String>,
}

/// The full description of a topic.
#[derive(Serialize, ToSchema)]
pub(super) struct Topic {
    /// Topic name.
    name: String,
    /// Topic settings.
    config: Config,
    /// Lowest number of running in-sync replicas among the partitions. Normally `replication` or
    /// the number of nodes, whichever is less.
    replication_in_effect: usize,
    /// Number of retained messages. `null` while the leader of one of the partitions is
    /// unavailable.
    message_count: Option<u64>,
    /// Ids of the subscriptions that receive from the topic.
    subscribers: Vec<String>,
    /// `cloud` if some messages are only in the object store, otherwise `disk`.
    storage_tier: &'static str,
    /// The mapping of keys to partitions: `range` or `modulo`.
    routing: &'static str,
    /// `false`, or the limits within which partitions are split and merged automatically.
    auto_split: AutoSplitState,
    /// The key ranges that are moving between partitions.
    moves: Vec<PendingRangeMove>,
    /// The partitions, in order.
    partitions: Vec<Partition>,
    /// The principal whose grants and quotas apply to `dead_letter_topic`, if one is recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    dead_letter_owner: Option<String>,
    /// The grant or quota for which dead letters have to wait at present, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    dead_letter_paused: Option<String>,
    /// Why clients cannot publish: `mirrored` if a mirror fills the topic, or `sealed` if a
    /// switchover or failback has closed it. Omitted if they can.
    #[serde(skip_serializing_if = "Option::is_none")]
    read_only: Option<&'static str>,
}

/// A partition of a topic.
#[derive(Serialize, ToSchema)]
struct Partition {
    /// Partition number within the topic.
    partition: u32,
    /// Unique partition id.
    id: u64,
    /// Leader epoch.
    epoch: u64,
    /// The leader, or `null` if no live replica holds all acknowledged messages.
    leader: Option<String>,
    /// Nodes that are assigned a replica.
    replicas: Vec<String>,
    /// The in-sync replica set (ISR): the nodes that a commit waits for.
    in_sync: Vec<String>,
    /// ISR members that have lost data that they had acknowledged.
    lost: Vec<String>,
    /// ISR members that have the newest entries and are still backfilling older ones. They take
    /// part in commits, but cannot lead.
    tail: Vec<String>,
    /// Minimum number of live replicas in the ISR.
    min_in_sync: u32,
    /// Whether commits are blocked, because an ISR member is unresponsive and removing it would go
    /// below `min_in_sync`.
    frozen: bool,
    /// Number of times that a possibly incomplete replica was elected, so that acknowledged
    /// messages may have been lost: after every ISR member had crashed before a sync, or in an
    /// unclean election.
    trusted: u64,
    /// Whether the leader is serving. The statistics of the partition come from the leader; if it
    /// is unavailable, they come from the responding node's replica, or are `null`.
    serving: bool,
    /// First retained offset.
    start_offset: Option<u64>,
    /// Offset that the next published message will get.
    end_offset: Option<u64>,
    /// Number of retained messages.
    message_count: Option<u64>,
    /// Approximate bytes retained on disk per replica.
    bytes: Option<u64>,
    /// Number of delayed messages that are not yet due.
    delayed: Option<u64>,
    /// Number of ids in the deduplication window.
    window_ids: Option<u64>,
    /// Description of the corruption in the log, or `null` if there is none.
    damaged: Option<String>,
    /// The keys that are routed to the partition. `null` if a merge has emptied it, if it has yet
    /// to receive its range, or with `modulo` routing.
    key_range: Option<KeyRange>,
    /// Whether the partition's publish rate has stayed above the topic's limit.
    hot: bool,
}

/// Lists all topics.
#[utoipa::path(
    get, path = "/topics", tag = "topics",
    params(
        ("internal" = Option<bool>, Query,
        description = "If `true`, also list the broker's own `_sys` topics"),
    ),
    responses((status = 200, description = "The topics", body = Topics), (status = 503))
)]
pub(super) async fn list(
    State(service): State<Service>,
    caller: Caller,
    mut query: Query,
) -> Result<Response, Problem> {
    let with_internal = query.boolean("internal")?;
    query.finish("internal")?;
    let topics: Vec<Summary> =
        service.topics().list(&caller, with_internal).await?.iter().map(summary).collect();
    Ok(json(StatusCode::OK, &Topics { count: topics.len(), topics }))
}

/// Returns the settings and partitions of a topic.
#[utoipa::path(
    get, path = "/topics/{topic}", tag = "topics",
    responses(
        (status = 200, description = "The topic", body = Topic),
        (status = 404, description = "The topic does not exist"),
        (status = 503),
    )
)]
pub(super) async fn one(
    State(service): State<Service>,
    caller: Caller,
    topic: PathParam,
) -> Result<Response, Problem> {
    let name: TopicName = topic.topic(&service, &caller)?;
    let info = service.topics().describe(&caller, &name).await?;
    let view = &info.view;
    let hot = service.insights().hot_partitions();
    let observed = service.cluster().observed_view(&service.cluster().raft_status().await);
    let describe = |one: &PartitionInfo| {
        describe_partition(view, &observed, one, hot.contains(&one.metadata.id))
    };
    let route = DeadLetterRoute::of(view, &name);
    let shown = Topic {
        read_only: match view.settings.write_mode(&name) {
            WriteMode::Writable => None,
            WriteMode::Mirror(_) => Some("mirrored"),
            WriteMode::ReadOnly => Some("sealed"),
        },
        dead_letter_paused: route
            .as_ref()
            .and_then(|route| service.topics().dead_letter_pause(&caller, route)),
        dead_letter_owner: route.and_then(|route| Some(route.owner?.principal().to_string())),
        name: name.to_string(),
        config: Config::shown(&info),
        replication_in_effect: info.replication_in_effect(&observed),
        message_count: info.message_count(),
        subscribers: info.subscribers().iter().map(ToString::to_string).collect(),
        storage_tier: info.oldest_tier().name(),
        routing: view.settings.routing(&name).name(),
        auto_split: AutoSplitState::of(AutoSplit::of(view, &name)),
        moves: view.settings.range_moves(&name).into_iter().map(PendingRangeMove::of).collect(),
        partitions: info.partitions.iter().map(describe).collect(),
    };
    Ok(json(StatusCode::OK, &shown))
}

fn summary(info: &TopicInfo) -> Summary {
    let subscriber_count = info.subscribers().len();
    Summary {
        name: info.topic.name.to_string(),
        message_count: info.message_count(),
        subscriber_count,
        has_subscribers: subscriber_count > 0,
        nodes: info.replica_nodes().iter().map(|disk| node_name(&info.view, *disk)).collect(),
        storage_tier: info.oldest_tier().name(),
        partitions: info.partitions.len(),
        size_bytes: info.partitions.iter().map(|one| Some(one.stats.as_ref()?.bytes)).sum(),
        dead_letter_topic: info.dead_letter_topic.clone(),
    }
}

fn describe_partition(view: &View, observed: &View, info: &PartitionInfo, hot: bool) -> Partition {
    let part = &info.metadata;
    let stats = info.stats.as_ref();
    let members = |predicate: fn(&metadata::IsrMember) -> bool| {
        let members = part.in_sync.iter().filter(|one| predicate(one)).map(|one| one.disk);
        members.collect::<Vec<_>>()
    };
    let names = |disks: &[DiskId]| disks.iter().map(|disk| node_name(view, *disk)).collect();
    Partition {
        partition: part.number,
        id: part.id.0,
        epoch: part.epoch.0,
        leader: observed.live_leader(part).map(|leader| node_name(view, leader)),
        replicas: names(&part.replicas),
        in_sync: names(&members(|_| true)),
        lost: names(&members(|one| one.state == IsrState::Lost)),
        tail: names(&members(|one| one.counts() && !one.is_electable())),
        min_in_sync: part.min_in_sync,
        frozen: part.frozen,
        trusted: part.trusted,
        serving: stats.is_some_and(|stats| stats.serving),
        start_offset: stats.map(|stats| stats.start.0),
        end_offset: stats.map(|stats| stats.end.0),
        message_count: stats.map(|stats| stats.messages),
        bytes: stats.map(|stats| stats.bytes),
        delayed: stats.map(|stats| stats.delayed),
        window_ids: stats.map(|stats| stats.window_ids),
        damaged: stats.and_then(|stats| stats.damaged.clone()),
        key_range: view.key_range(&part.topic, part.number).map(KeyRange::of),
        hot,
    }
}
