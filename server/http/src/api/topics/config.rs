//! Topic administration: PUT, PATCH and DELETE /topics/{topic}, and DELETE
//! /topics/{topic}/messages.

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::http::header::IF_NONE_MATCH;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::topic::{Tier, Topic};
use sprawl_core::ids::TopicName;
use sprawl_core::insight::partitions::AutoSplit;
use sprawl_server_formats::duration::Span;
use sprawl_server_service::schemas::required_subject;
use sprawl_server_service::topics::topic_settings::{PartitioningSettings, TopicSettings};
use sprawl_server_service::topics::{ConfigureMode, ConfigureOutcome, TopicInfo};
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::auto_split::{AutoSplitField, AutoSplitState};
use crate::api::audit::record;
use crate::api::codec::query::{PathParam, Query};
use crate::api::codec::schema::{Deleted, given, nullable_duration};
use crate::api::codec::{body, byte_size, decode, integer, schema};
use crate::api::json;
use crate::problem::{Kind, Problem};

/// Topic settings. An omitted field keeps its value, or takes its default in a new topic.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Wishes {
    /// Number of partitions. A higher number grows the topic, and a lower one is rejected.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(minimum = 1, maximum = 1024)]
    partitions: Option<u32>,
    /// Replication factor: the number of replicas of each partition.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(minimum = 1, maximum = 5)]
    replication: Option<u32>,
    /// Minimum number of in-sync replicas required to acknowledge a publish. `null` means half of
    /// `replication`, rounded up. Must not exceed `replication`.
    #[serde(default, deserialize_with = "integer::nullable")]
    #[schema(value_type = Option<u32>, minimum = 1, maximum = 5)]
    min_in_sync: Option<Option<u32>>,
    /// The point at which a publish is acknowledged: after all in-sync replicas have synced it to
    /// disk (`fsync`), after all of them have received it (`replicated`), or after the leader has
    /// received it (`leader`).
    #[schema(pattern = "^(fsync|replicated|leader)$")]
    durability: Option<String>,
    /// Minimum time for which messages are retained. `null` means forever, which is the default of
    /// a compacted topic.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<schema::Span>, inline)]
    retention: Option<Option<Span>>,
    /// Approximate size limit of each partition; the oldest messages are deleted beyond it. `null`
    /// means no limit.
    #[serde(default, deserialize_with = "byte_size::size_or_null")]
    #[schema(value_type = Option<byte_size::RetentionSize>, inline)]
    retention_bytes: Option<Option<u64>>,
    /// Default time to live for messages that do not set their own. Expired messages are not
    /// delivered.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<schema::Span>, inline)]
    ttl: Option<Option<Span>>,
    /// Maximum payload size in bytes.
    #[serde(default, deserialize_with = "byte_size::size_or_null")]
    #[schema(value_type = Option<byte_size::MessageSize>, inline)]
    max_message_bytes: Option<Option<u32>>,
    /// Topic that receives undeliverable messages. `null` means `_dead.<topic>`, and `[hidden]`
    /// keeps the current one.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<schema::NameOrHidden>, inline)]
    dead_letter_topic: Option<Option<String>>,
    /// Whether to compact the topic: only the newest message of each key is kept, and a key
    /// is removed if its newest message is a tombstone.
    compaction: Option<bool>,
    /// The compression of new batches on disk. `producer` stores them as they arrive.
    #[schema(pattern = "^(producer|uncompressed|gzip|snappy|lz4|zstd)$")]
    compression: Option<String>,
    /// Pins messages to a storage tier regardless of age: `memory` (while there is space), `disk`,
    /// or `cloud` (object store only). `null` moves messages between tiers by age.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<String>, pattern = "^(memory|disk|cloud)$")]
    tier: Option<Option<String>>,
    /// The mapping of keys to partitions: by `modulo` as in Kafka, or by `range` of their hash,
    /// which allows splits and merges. It is fixed when the topic is created. The default is
    /// `modulo`, or `range` with `auto_split`.
    #[schema(pattern = "^(range|modulo)$")]
    routing: Option<String>,
    /// Whether hot partitions are split and cold ones merged automatically. An object turns this on
    /// with other limits than the defaults.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<AutoSplitField>, inline)]
    auto_split: Option<Option<AutoSplitField>>,
    /// The subject under which every message must be valid. `null` accepts any payload.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<TopicSchema>)]
    schema: Option<Option<TopicSchema>>,
    /// Names of the fields that return to their defaults, unless the request sets them. Not
    /// `partitions` or `routing`.
    #[serde(default)]
    reset: Vec<String>,
}

/// The schema that a topic requires.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct TopicSchema {
    /// A subject of the schema registry.
    subject: String,
}

/// The settings of a topic.
#[derive(Serialize, ToSchema)]
pub(crate) struct Config {
    /// Number of partitions, including those that a merge has emptied.
    partitions: u32,
    /// Replication factor: the number of replicas of each partition.
    replication: u32,
    /// Minimum number of in-sync replicas required to acknowledge a publish. `null` means half of
    /// `replication`, rounded up.
    min_in_sync: Option<u32>,
    /// The point at which a publish is acknowledged: `fsync`, `replicated` or `leader`.
    durability: &'static str,
    /// Minimum retention in seconds. `null` means forever.
    retention: Option<f64>,
    /// Approximate size limit of each partition in bytes. `null` means no limit.
    retention_bytes: Option<u64>,
    /// Default time to live in seconds, for messages that do not set their own.
    ttl: Option<f64>,
    /// Maximum payload size in bytes. `null` means that only the node's limit applies.
    max_message_bytes: Option<u32>,
    /// Topic that receives undeliverable messages. `null` means `_dead.<topic>`, and `[hidden]` one
    /// that the client may not see.
    dead_letter_topic: Option<String>,
    /// Whether the topic is compacted to the newest message of each key.
    compaction: bool,
    /// The compression of new batches on disk. `producer` stores them as they arrive.
    compression: &'static str,
    /// Storage tier to which messages are pinned. `null` moves messages between tiers by age.
    tier: Option<&'static str>,
    /// The mapping of keys to partitions: `range` or `modulo`.
    routing: &'static str,
    /// `false`, or the limits within which partitions are split and merged automatically.
    auto_split: AutoSplitState,
    /// The subject under which every message must be valid, or `null`.
    schema: Option<TopicSchema>,
    /// Settings that were saved but cannot take full effect at present. Only in responses to PUT
    /// and PATCH.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

impl Config {
    /// Returns the settings for a client, which may not be allowed to see the dead-letter target.
    pub(super) fn shown(info: &TopicInfo) -> Self {
        let dead_letter_topic = info.dead_letter_topic.clone();
        Self { dead_letter_topic, ..Self::of(&info.view, &info.topic) }
    }

    /// Returns all settings, as the audit log records them.
    fn of(view: &View, topic: &Topic) -> Self {
        let config = &topic.config;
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
            compression: view.settings.compression(&topic.name).map_or("producer", |it| it.name()),
            tier: config.pinned.map(Tier::name),
            routing: view.settings.routing(&topic.name).name(),
            auto_split: AutoSplitState::of(AutoSplit::of(view, &topic.name)),
            schema: required_subject(view, &topic.name).map(|subject| TopicSchema { subject }),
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

/// Creates a topic or changes its settings.
///
/// An existing topic keeps the settings that the request omits.
#[utoipa::path(
    put, path = "/topics/{topic}", tag = "topics",
    params(
        ("If-None-Match" = Option<String>, Header,
            description = "With `*`, the request only creates the topic"),
    ),
    request_body = Wishes,
    responses(
        (status = 412, description = "The topic exists, and `If-None-Match` is `*`"),
        (status = 200, description = "The topic's new settings", body = Config),
        (status = "4XX", description = "Nothing was changed"),
        (status = 503, description = "Nothing was changed; retry"),
    )
)]
pub(crate) async fn put(
    State(service): State<Service>,
    caller: Caller,
    topic: PathParam,
    request: HttpRequest,
) -> Result<Response, Problem> {
    // Topics have no entity tags, so no other value can match.
    let only_creates = request.headers().get(IF_NONE_MATCH).is_some_and(|value| value == "*");
    let mode = if only_creates { ConfigureMode::Create } else { ConfigureMode::CreateOrUpdate };
    configure(&service, &caller, topic.topic(&service, &caller)?, request, mode).await
}

/// Updates the settings of a topic.
///
/// Omitted settings keep their values.
#[utoipa::path(
    patch, path = "/topics/{topic}", tag = "topics",
    request_body = Wishes,
    responses(
        (status = 200, description = "The topic's new settings", body = Config),
        (status = "4XX", description = "Nothing was changed"),
        (status = 503, description = "Nothing was changed; retry"),
    )
)]
pub(crate) async fn patch(
    State(service): State<Service>,
    caller: Caller,
    topic: PathParam,
    request: HttpRequest,
) -> Result<Response, Problem> {
    configure(&service, &caller, topic.topic(&service, &caller)?, request, ConfigureMode::Update)
        .await
}

async fn configure(
    service: &Service,
    caller: &Caller,
    topic: TopicName,
    request: HttpRequest,
    mode: ConfigureMode,
) -> Result<Response, Problem> {
    let mut target = service.topics().prepare_configure(caller, topic.clone(), mode)?;
    let buffered = body::read(service, request).await?;
    if mode == ConfigureMode::Create {
        service.catch_up_view().await;
        if service.view().topics.contains_key(&topic) {
            return Err(Problem::precondition_failed(format!("topic '{topic}' already exists")));
        }
    }
    let mut body = decode::parse::<Wishes>(&buffered.bytes)?;
    target.compression = body.compression.take();
    target.reset = std::mem::take(&mut body.reset);
    let partitioning = PartitioningSettings {
        routing: body.routing.take(),
        auto_split: body.auto_split.take().map(|field| field?.0),
    };
    let subject = body.schema.take().map(|schema| Some(schema?.subject));
    let earlier = service.view();
    let before = earlier.topics.get(&topic).map(|topic| Config::of(&earlier, topic));
    let ConfigureOutcome { view, topic, dead_letter_topic, warnings } =
        service.topics().configure(caller, target, body.into(), partitioning, subject).await?;
    let after = Config { warnings: warnings.clone(), ..Config::of(&view, &topic) };
    let shown = Config { dead_letter_topic, warnings, ..Config::of(&view, &topic) };
    let response = json(StatusCode::OK, &shown);
    Ok(match before {
        Some(before) => record::with_changes(response, &before, &after),
        None => record::with_detail(response, "config", &after),
    })
}

/// Deletes a topic and all its messages.
#[utoipa::path(
    delete, path = "/topics/{topic}", tag = "topics",
    responses(
        (status = 200, description = "The topic was deleted", body = Deleted),
        (status = 404, description = "The topic does not exist"),
        (status = 409, description = "The topic was re-created during the request"),
        (status = 503, description = "The topic was not deleted; retry"),
    )
)]
pub(crate) async fn delete(
    State(service): State<Service>,
    caller: Caller,
    topic: PathParam,
) -> Result<Response, Problem> {
    let name: TopicName = topic.topic(&service, &caller)?;
    service.topics().delete(&caller, &name).await?;
    Ok(json(StatusCode::OK, &Deleted::named(name)))
}

/// The result of a purge.
#[derive(Serialize, ToSchema)]
pub(crate) struct Purged {
    /// Always `purged`.
    status: &'static str,
    /// Topic name.
    topic: String,
    /// The purged partitions.
    partitions: Vec<Left>,
}

/// A partition after a purge.
#[derive(Serialize, ToSchema)]
struct Left {
    /// Partition number.
    partition: u32,
    /// First offset that the partition still retains.
    start_offset: u64,
}

/// Purges all messages of a topic, or the oldest messages of one partition.
#[utoipa::path(
    delete, path = "/topics/{topic}/messages", tag = "messages",
    params(
        ("partition" = Option<u32>, Query, description = "Partition to purge. Defaults to all \
             partitions"),
        ("before" = inline(Option<schema::Position>), Query,
            description = "Purge only messages below this offset. Requires `partition`"),
    ),
    responses(
        (status = 200, description = "The messages were purged", body = Purged),
        (status = "4XX", description = "Nothing was purged"),
        (status = 503, description = "The purge is incomplete; retry"),
    )
)]
pub(crate) async fn purge(
    State(service): State<Service>,
    caller: Caller,
    topic: PathParam,
    mut query: Query,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let topic: TopicName = topic.topic(&service, &caller)?;
    let partition = query.optional("partition")?;
    let before = query.offset("before")?;
    query.finish("partition, before")?;
    if !body::read(&service, request).await?.bytes.iter().all(u8::is_ascii_whitespace) {
        // Ignoring a range given in the body would purge the whole topic.
        let detail = "this endpoint takes no body; select the messages with the query parameters \
             partition and before";
        return Err(Problem::new(Kind::Malformed, detail));
    }
    let purged = service.topics().purge(&caller, &topic, partition, before).await?;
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
        let settings = decode::parse::<Wishes>(text.as_bytes());
        let patch = settings.and_then(|body| Ok(TopicSettings::from(body).validate()?));
        patch.map_err(|problem| problem.kind())
    }

    #[test]
    fn null_clears_a_limit_and_omitted_fields_are_unchanged() {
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
    fn invalid_settings_are_rejected() {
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
