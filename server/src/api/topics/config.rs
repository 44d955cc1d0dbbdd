//! How a topic is kept: PUT, PATCH and DELETE /topics/{topic}, and DELETE of its messages.

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::topic::{Tier, TopicConfig};
use sprawl_core::ids::TopicName;
use utoipa::ToSchema;

use crate::api::codec::query::{Named, NoQuery, Query};
use crate::api::codec::schema::{Deleted, given, nullable_duration};
use crate::api::codec::{body, byte_size, integer, schema};
use crate::api::json;
use crate::duration::Span;
use crate::problem::{Kind, Problem, ProblemDocument};
use crate::service::topic_settings::TopicSettings;
use crate::service::topics::{ConfigureMode, ConfigureOutcome};
use crate::service::{Caller, Service};

/// How a topic is to be kept; what is not named stays as it is, or is the default.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Wishes {
    /// Into how many partitions it is divided; fixed when it is made.
    #[serde(default, deserialize_with = "integer::whole")]
    #[schema(minimum = 1, maximum = 1024)]
    partitions: Option<u32>,
    /// How many nodes are to hold each partition.
    #[serde(default, deserialize_with = "integer::whole")]
    #[schema(minimum = 1, maximum = 5)]
    replication: Option<u32>,
    /// How many of these have to be there and in sync, or nothing is acknowledged; `null` is half
    /// of them, rounded up. It may not exceed `replication`.
    #[serde(default, deserialize_with = "integer::whole_or_null")]
    #[schema(value_type = Option<u32>, minimum = 1, maximum = 5)]
    min_in_sync: Option<Option<u32>>,
    /// When a publish is acknowledged: when it is synced on every node that counts (`fsync`), when
    /// all of these have received it (`replicated`), or when the leader has (`leader`).
    #[serde(default)]
    #[schema(pattern = "^(fsync|replicated|leader)$")]
    durability: Option<String>,
    /// How long a message is retained at least; `null` is for ever.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<schema::Span>, inline)]
    retention: Option<Option<Span>>,
    /// How many bytes a partition retains, about; `null` is without bound.
    #[serde(default, deserialize_with = "byte_size::size_or_null")]
    #[schema(value_type = Option<byte_size::RetentionSize>, inline)]
    retention_bytes: Option<Option<u64>>,
    /// After how long a message that does not say itself is not delivered any more.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<schema::Span>, inline)]
    ttl: Option<Option<Span>>,
    /// The largest payload, in bytes.
    #[serde(default, deserialize_with = "byte_size::size_or_null")]
    #[schema(value_type = Option<byte_size::MessageSize>, inline)]
    max_message_bytes: Option<Option<u32>>,
    /// Where messages go that cannot be delivered; `null` is `_dead.` and the topic's name.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<schema::Name>, inline)]
    dead_letter_topic: Option<Option<String>>,
    /// Whether of archived messages with one key only the newest is kept, and of a key whose newest
    /// message is empty none. It takes an object store.
    #[serde(default)]
    compaction: Option<bool>,
    /// Where its messages stay, whatever their age: in `memory` as long as there is room, on the
    /// `disk`, or in the `cloud` alone; `null` is by age.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<String>, pattern = "^(memory|disk|cloud)$")]
    tier: Option<Option<String>>,
}

/// How a topic is kept.
#[derive(Serialize, ToSchema)]
pub(crate) struct Config {
    /// Into how many partitions it is divided.
    partitions: u32,
    /// How many nodes are to hold each partition.
    replication: u32,
    /// How many of these have to be there and in sync, or nothing is acknowledged; `null` is half
    /// of them, rounded up.
    min_in_sync: Option<u32>,
    /// When a publish is acknowledged: `fsync`, `replicated` or `leader`.
    durability: &'static str,
    /// How many seconds a message is retained at least; `null` is for ever.
    retention: Option<f64>,
    /// How many bytes a partition retains, about; `null` is without bound.
    retention_bytes: Option<u64>,
    /// After how many seconds a message that does not say itself is not delivered any more.
    ttl: Option<f64>,
    /// The largest payload, in bytes, where it is less than the node's own.
    max_message_bytes: Option<u32>,
    /// Where messages go that cannot be delivered; `null` is `_dead.` and the topic's name.
    dead_letter_topic: Option<String>,
    /// Whether of archived messages with one key only the newest is kept.
    compaction: bool,
    /// Where its messages stay, whatever their age; `null` is by age.
    tier: Option<&'static str>,
    /// Settings that are stored but cannot take full effect at present; only after PUT and PATCH.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

impl Config {
    pub(crate) fn of(config: &TopicConfig) -> Self {
        Self {
            partitions: config.partitions,
            replication: config.replication,
            min_in_sync: config.min_in_sync,
            durability: config.durability.name(),
            retention: config.retention.map(|span| span.as_secs_f64()),
            retention_bytes: config.retention_bytes,
            ttl: config.ttl.map(|span| span.as_secs_f64()),
            max_message_bytes: config.message_bytes_max,
            dead_letter_topic: config.dead_letter_topic.as_ref().map(ToString::to_string),
            compaction: config.compaction,
            tier: config.pinned.map(Tier::name),
            warnings: Vec::new(),
        }
    }
}

impl From<Wishes> for TopicSettings {
    fn from(body: Wishes) -> Self {
        Self {
            partitions: body.partitions,
            replication: body.replication,
            min_in_sync: body.min_in_sync,
            durability: body.durability,
            retention: nullable_duration(body.retention),
            retention_bytes: body.retention_bytes,
            ttl: nullable_duration(body.ttl),
            max_message_bytes: body.max_message_bytes,
            dead_letter_topic: body.dead_letter_topic,
            compaction: body.compaction,
            tier: body.tier,
        }
    }
}

/// Makes a topic, or keeps it as is said and by default in all else.
#[utoipa::path(
    put, path = "/topics/{topic}", tag = "topics",
    params(("topic" = inline(schema::Name), Path, description = "The topic")),
    request_body = Wishes,
    responses(
        (status = 200, description = "How it is kept now", body = Config),
        (status = "4XX", description = "Nothing was changed", body = ProblemDocument),
        (status = 503, description = "Nothing was changed; try again", body = ProblemDocument),
        (status = 504, description = "Not known; ask again", body = ProblemDocument),
    )
)]
pub(crate) async fn put(
    State(service): State<Service>,
    caller: Caller,
    topic: Named,
    _: NoQuery,
    request: HttpRequest,
) -> Result<Response, Problem> {
    configure(&service, &caller, topic.parse()?, request, ConfigureMode::Replace).await
}

/// Keeps a topic in another way; what is not named stays as it is.
#[utoipa::path(
    patch, path = "/topics/{topic}", tag = "topics",
    params(("topic" = inline(schema::Name), Path, description = "The topic")),
    request_body = Wishes,
    responses(
        (status = 200, description = "How it is kept now", body = Config),
        (status = "4XX", description = "Nothing was changed", body = ProblemDocument),
        (status = 503, description = "Nothing was changed; try again", body = ProblemDocument),
        (status = 504, description = "Not known; ask again", body = ProblemDocument),
    )
)]
pub(crate) async fn patch(
    State(service): State<Service>,
    caller: Caller,
    topic: Named,
    _: NoQuery,
    request: HttpRequest,
) -> Result<Response, Problem> {
    configure(&service, &caller, topic.parse()?, request, ConfigureMode::Update).await
}

async fn configure(
    service: &Service,
    caller: &Caller,
    topic: TopicName,
    request: HttpRequest,
    mode: ConfigureMode,
) -> Result<Response, Problem> {
    let target = service.prepare_configure(caller, topic, mode)?;
    let held = body::read(service, request).await?;
    let settings = crate::api::codec::decode::parse::<Wishes>(&held.bytes)?.into();
    let ConfigureOutcome { topic, warnings } =
        service.configure_topic(caller, target, settings).await?;
    Ok(json(StatusCode::OK, &Config { warnings, ..Config::of(&topic.config) }))
}

/// Removes a topic and all that it holds.
#[utoipa::path(
    delete, path = "/topics/{topic}", tag = "topics",
    params(("topic" = inline(schema::Name), Path, description = "The topic")),
    responses(
        (status = 200, description = "It is gone", body = Deleted),
        (status = 404, description = "There is none of this name", body = ProblemDocument),
        (status = 409, description = "It was made anew meanwhile", body = ProblemDocument),
        (status = 503, description = "It is still there; try again", body = ProblemDocument),
        (status = 504, description = "Not known; ask again", body = ProblemDocument),
    )
)]
pub(crate) async fn delete(
    State(service): State<Service>,
    caller: Caller,
    topic: Named,
    _: NoQuery,
) -> Result<Response, Problem> {
    let name: TopicName = topic.parse()?;
    service.delete_topic(&caller, &name).await?;
    Ok(json(StatusCode::OK, &Deleted::named(name)))
}

/// What a removal left.
#[derive(Serialize, ToSchema)]
pub(crate) struct Purged {
    /// Always `purged`.
    status: &'static str,
    /// The topic.
    topic: String,
    /// The partitions whose oldest messages are gone.
    partitions: Vec<Left>,
}

/// What is left of a partition.
#[derive(Serialize, ToSchema)]
struct Left {
    /// Its number within the topic.
    partition: u32,
    /// The first offset that it retains.
    start_offset: u64,
}

/// Removes the messages of a topic, or the oldest of one partition.
#[utoipa::path(
    delete, path = "/topics/{topic}/messages", tag = "messages",
    params(
        ("topic" = inline(schema::Name), Path, description = "The topic"),
        ("partition" = Option<u32>, Query, description = "One partition; all without it"),
        ("before" = inline(Option<schema::Position>), Query,
            description = "Only those below this offset; it needs a partition"),
    ),
    responses(
        (status = 200, description = "They are gone", body = Purged),
        (status = "4XX", description = "Nothing was removed", body = ProblemDocument),
        (status = 503, description = "Not all were removed; try again", body = ProblemDocument),
        (status = 504, description = "Not known; ask again", body = ProblemDocument),
    )
)]
pub(crate) async fn purge(
    State(service): State<Service>,
    caller: Caller,
    topic: Named,
    mut query: Query,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let topic: TopicName = topic.parse()?;
    let (partition, before) = (query.optional("partition")?, query.position("before")?);
    query.end("partition, before")?;
    if !body::read(&service, request).await?.bytes.iter().all(u8::is_ascii_whitespace) {
        // Whoever says there what to remove would lose everything.
        let detail = "the body is not read here: the query string says which messages to remove";
        return Err(Problem::new(Kind::Malformed, detail));
    }
    let purged = service.purge_topic(&caller, &topic, partition, before).await?;
    let partitions = purged
        .iter()
        .map(|one| Left { partition: one.partition, start_offset: one.start.0 })
        .collect();
    let topic = topic.to_string();
    Ok(json(StatusCode::OK, &Purged { status: "purged", topic, partitions }))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use sprawl_core::cluster::topic::ConfigPatch;

    use super::*;

    fn read(text: &str) -> Result<ConfigPatch, Kind> {
        let wishes = crate::api::codec::decode::parse::<Wishes>(text.as_bytes());
        let patch = wishes.and_then(|body| Ok(TopicSettings::from(body).validate()?));
        patch.map_err(|problem| problem.kind())
    }

    #[test]
    fn null_is_without_bound_and_absence_is_no_wish() {
        let patch = read(r#"{"retention":null,"ttl":"10s","partitions":3}"#).expect("a patch");
        let wanted = ConfigPatch {
            partitions: Some(3),
            retention: Some(None),
            ttl: Some(Some(Duration::from_secs(10))),
            ..ConfigPatch::default()
        };
        assert_eq!(patch, wanted);
        assert_eq!(read("{}"), Ok(ConfigPatch::default()));
    }

    #[test]
    fn sizes_are_numbers_or_text() {
        let patch = read(r#"{"retention_bytes":"1GiB","max_message_bytes":"64KiB"}"#);
        let sizes = patch.map(|patch| (patch.retention_bytes, patch.message_bytes_max));
        assert_eq!(sizes, Ok((Some(Some(1 << 30)), Some(Some(64 << 10)))));
        let patch = read(r#"{"retention_bytes":2e6,"max_message_bytes":null}"#);
        let sizes = patch.map(|patch| (patch.retention_bytes, patch.message_bytes_max));
        assert_eq!(sizes, Ok((Some(Some(2_000_000)), Some(None))));
        assert_eq!(read(r#"{"retention_bytes":"much"}"#), Err(Kind::Impossible));
        assert_eq!(read(r#"{"retention_bytes":-1}"#), Err(Kind::Malformed));
    }

    #[test]
    fn what_cannot_be_is_refused() {
        for (bad, kind) in [
            (r#"{"partitions":0}"#, Kind::Impossible),
            (r#"{"partitions":4000000000}"#, Kind::Impossible),
            (r#"{"partitions":-1}"#, Kind::Malformed),
            (r#"{"replication":6}"#, Kind::Impossible),
            (r#"{"min_in_sync":0}"#, Kind::Impossible),
            (r#"{"durability":"none"}"#, Kind::Impossible),
            (r#"{"retention":"1ms"}"#, Kind::Impossible),
            (r#"{"retention_bytes":1}"#, Kind::Impossible),
            (r#"{"retention_bytes":9223372036854775808}"#, Kind::Impossible),
            (r#"{"dead_letter_topic":"_raft"}"#, Kind::Impossible),
            (r#"{"tier":"moon"}"#, Kind::Impossible),
            (r#"{"color":"red"}"#, Kind::Malformed),
            ("[]", Kind::Malformed),
        ] {
            assert_eq!(read(bad), Err(kind), "{bad}");
        }
    }
}
