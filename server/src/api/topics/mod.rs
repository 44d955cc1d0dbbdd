//! The topics: how they are configured, what they hold, who reads them.

pub(crate) mod config;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_core::cluster::metadata;
use sprawl_core::cluster::metadata::{Standing, View};
use sprawl_core::ids::{DiskId, TopicName};
use utoipa::ToSchema;

use self::config::Config;
use super::codec::query::{Named, NoQuery, Query};
use super::codec::schema;
use super::json;
use crate::problem::{Problem, ProblemDocument};
use crate::service::cluster::node_name;
use crate::service::topics::{PartitionInfo, TopicInfo};
use crate::service::{Caller, Service};

/// All topics.
#[derive(Serialize, ToSchema)]
pub(super) struct Topics {
    /// How many there are.
    count: usize,
    /// Each, ascending by name.
    topics: Vec<Summary>,
}

/// A topic in a list.
#[derive(Serialize, ToSchema)]
pub(super) struct Summary {
    /// Its name.
    name: String,
    /// How many messages it retains; null while a node that leads part of it does not answer.
    message_count: Option<u64>,
    /// How many durable subscriptions receive from it.
    subscriber_count: usize,
    /// Whether any does.
    has_subscribers: bool,
    /// The nodes that hold a copy.
    nodes: Vec<String>,
    /// Where its messages are.
    storage_tier: &'static str,
    /// How many partitions it has.
    partitions: usize,
}

/// A topic with all that is known of it.
#[derive(Serialize, ToSchema)]
pub(super) struct Topic {
    /// Its name.
    name: String,
    /// How it is kept.
    config: Config,
    /// How many nodes hold each partition: the lesser of `replication` and the number of nodes.
    replication_in_effect: usize,
    /// How many messages it retains; null while a node that leads part of it does not answer.
    message_count: Option<u64>,
    /// The durable subscriptions that receive from it.
    subscribers: Vec<String>,
    /// Where its messages are.
    storage_tier: &'static str,
    /// Its partitions by number.
    partitions: Vec<Partition>,
}

/// A partition of a topic.
#[derive(Serialize, ToSchema)]
struct Partition {
    /// Its number within the topic.
    partition: u32,
    /// Its own name.
    id: u64,
    /// The reign of its leader.
    epoch: u64,
    /// The node that leads it; null where none of those that live holds what was acknowledged.
    leader: Option<String>,
    /// The nodes that are to hold a copy.
    replicas: Vec<String>,
    /// The nodes whose copies count for commits.
    in_sync: Vec<String>,
    /// Those of them that do not hold what they acknowledged any more.
    lost: Vec<String>,
    /// Those that have what is new and are being given what is older: they count, and do not lead.
    tail: Vec<String>,
    /// How many live ones the set keeps at least.
    min_in_sync: u32,
    /// Whether nothing commits, because one of the set does not answer and cannot be removed.
    frozen: bool,
    /// How often a copy was taken on trust, because every node that counted had ended without
    /// order: what was acknowledged before it was synced may be lost.
    trusted: u64,
    /// Whether its leader serves. What follows is what that says; where it says nothing, what the
    /// copy of the node that was asked shows, or null.
    serving: bool,
    /// The first offset that it retains.
    start_offset: Option<u64>,
    /// The offset that its next message will have.
    end_offset: Option<u64>,
    /// How many messages it retains.
    message_count: Option<u64>,
    /// How many bytes of entries a disk retains, about.
    bytes: Option<u64>,
    /// How many of its messages are not due yet.
    delayed: Option<u64>,
    /// How many ids its dedup window holds now.
    window_ids: Option<u64>,
    /// What is wrong with its log, if anything is.
    damaged: Option<String>,
}

/// Lists the topics.
#[utoipa::path(
    get, path = "/topics", tag = "topics",
    responses(
        (status = 200, description = "All of them", body = Topics),
        (status = 503, description = "Try again", body = ProblemDocument),
    )
)]
pub(super) async fn list(
    State(service): State<Service>,
    caller: Caller,
    query: Query,
) -> Result<Response, Problem> {
    query.end("")?;
    let topics: Vec<Summary> = service.list_topics(&caller).await?.iter().map(summary).collect();
    Ok(json(StatusCode::OK, &Topics { count: topics.len(), topics }))
}

/// Shows a topic: its configuration and its partitions.
#[utoipa::path(
    get, path = "/topics/{topic}", tag = "topics",
    params(("topic" = inline(schema::Name), Path, description = "The topic")),
    responses(
        (status = 200, description = "The topic", body = Topic),
        (status = 404, description = "There is none of this name", body = ProblemDocument),
        (status = 503, description = "Try again", body = ProblemDocument),
    )
)]
pub(super) async fn one(
    State(service): State<Service>,
    caller: Caller,
    topic: Named,
    _: NoQuery,
) -> Result<Response, Problem> {
    let name: TopicName = topic.parse()?;
    let info = service.describe_topic(&caller, &name).await?;
    let shown = Topic {
        name: name.to_string(),
        config: Config::of(&info.topic.config),
        replication_in_effect: info.replication_in_effect(),
        message_count: info.message_count(),
        subscribers: info.subscribers().iter().map(ToString::to_string).collect(),
        storage_tier: info.oldest_tier().name(),
        partitions: info.partitions.iter().map(|one| partition(&info.view, one)).collect(),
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
    }
}

fn partition(view: &View, info: &PartitionInfo) -> Partition {
    let (part, held) = (&info.metadata, info.stats.as_ref());
    let those = |which: fn(&metadata::Member) -> bool| {
        let those = part.in_sync.iter().filter(|one| which(one)).map(|one| one.disk);
        those.collect::<Vec<_>>()
    };
    let names = |disks: &[DiskId]| disks.iter().map(|disk| node_name(view, *disk)).collect();
    Partition {
        partition: part.number,
        id: part.id.0,
        epoch: part.epoch.0,
        leader: part.led_by().map(|leader| node_name(view, leader)),
        replicas: names(&part.replicas),
        in_sync: names(&those(|_| true)),
        lost: names(&those(|one| one.standing == Standing::Lost)),
        tail: names(&those(|one| one.counts() && !one.is_electable())),
        min_in_sync: part.min_in_sync,
        frozen: part.frozen,
        trusted: part.trusted,
        serving: held.is_some_and(|held| held.serving),
        start_offset: held.map(|held| held.start.0),
        end_offset: held.map(|held| held.end.0),
        message_count: held.map(|held| held.messages),
        bytes: held.map(|held| held.bytes),
        delayed: held.map(|held| held.delayed),
        window_ids: held.map(|held| held.window_ids),
        damaged: held.and_then(|held| held.damaged.clone()),
    }
}
