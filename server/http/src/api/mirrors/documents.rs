//! The JSON documents of the mirror endpoints.

use serde::{Deserialize, Serialize};
use sprawl_core::ids::TopicName;
use sprawl_server_formats::duration::{Span, rfc3339};
use sprawl_server_mirrors::{
    Connection, Diverged, DivergedPolicy, MirrorInfo, MirrorPatch, MirrorStatus, NewMirror,
    PartitionReport, Promotion, TopicInfo,
};
use utoipa::ToSchema;

use crate::api::codec::{byte_size, schema};
use crate::api::owners::{Suspension, owner_fields};

/// The compression of the messages on the link.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum MirrorCompression {
    #[default]
    Zstd,
    None,
}

/// The settings of a new mirror.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct MirrorDefinition {
    /// Mirror name: 1 to 100 characters that are valid in a topic name, not starting with `_`.
    name: String,
    /// Base URLs of nodes of the source cluster.
    source: Vec<String>,
    /// Names and patterns of the topics to copy.
    topics: Vec<String>,
    /// File in `--connector-secrets-dir` with the bearer token. Its name starts with `mirror-`.
    token_secret: Option<String>,
    /// PEM certificates of the CAs to trust, instead of the system's.
    ca_pem: Option<String>,
    /// Bytes per second that each node may receive.
    #[serde(default, deserialize_with = "byte_size::size_or_null")]
    #[schema(value_type = Option<byte_size::ByteRate>, inline)]
    rate_limit: Option<Option<u64>>,
    #[serde(default)]
    compression: MirrorCompression,
}

/// A change of a mirror. A missing field keeps its value, and `null` clears it.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct MirrorChange {
    /// Base URLs of nodes of the source cluster.
    source: Option<Vec<String>>,
    /// Names and patterns of the topics to copy.
    topics: Option<Vec<String>>,
    /// File in `--connector-secrets-dir` with the bearer token.
    #[serde(default, deserialize_with = "schema::given")]
    #[schema(value_type = Option<String>)]
    token_secret: Option<Option<String>>,
    /// PEM certificates of the CAs to trust.
    #[serde(default, deserialize_with = "schema::given")]
    #[schema(value_type = Option<String>)]
    ca_pem: Option<Option<String>>,
    /// Bytes per second that each node may receive.
    #[serde(default, deserialize_with = "byte_size::size_or_null")]
    #[schema(value_type = Option<byte_size::ByteRate>, inline)]
    rate_limit: Option<Option<u64>>,
    compression: Option<MirrorCompression>,
}

/// The options of a promotion.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PromoteOptions {
    /// Promote without the source. Messages that have not been copied are then missing.
    #[serde(default)]
    pub(super) force: bool,
    /// Time for a planned switchover, up to 1h. Defaults to 60s.
    #[schema(value_type = Option<schema::Span>, inline)]
    pub(super) timeout: Option<Span>,
    /// Switch over without the things that cannot be carried over, instead of refusing.
    #[serde(default)]
    pub(super) allow_differences: bool,
    /// Only compare both clusters. The answer is 204, or 409 with the differences.
    #[serde(default)]
    pub(super) dry_run: bool,
}

/// The treatment of messages that the promoted cluster lacks.
#[derive(Clone, Copy, Default, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum DivergedHandling {
    #[default]
    Refuse,
    Keep,
    Discard,
}

/// The options of a failback.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct FailbackOptions {
    /// Base URLs of nodes of the cluster in which the mirror was promoted.
    source: Vec<String>,
    /// File in `--connector-secrets-dir` with the bearer token. Its name starts with `mirror-`.
    token_secret: Option<String>,
    /// PEM certificates of the CAs to trust, instead of the system's.
    ca_pem: Option<String>,
    /// Bytes per second that each node may receive.
    #[serde(default, deserialize_with = "byte_size::size_or_null")]
    #[schema(value_type = Option<byte_size::ByteRate>, inline)]
    rate_limit: Option<Option<u64>>,
    #[serde(default)]
    compression: MirrorCompression,
    #[serde(default)]
    diverged: DivergedHandling,
}

/// A mirror, with its progress.
#[derive(Serialize, ToSchema)]
pub(super) struct Mirror {
    /// Mirror name.
    name: String,
    /// Base URLs of nodes of the source cluster.
    source: Vec<String>,
    /// Names and patterns of the topics to copy.
    topics: Vec<String>,
    /// Name of the file with the bearer token.
    token_secret: Option<String>,
    /// PEM certificates of the trusted CAs.
    ca_pem: Option<String>,
    /// Bytes per second that each node may receive.
    rate_limit: Option<u64>,
    compression: MirrorCompression,
    /// `starting`, `running`, `paused`, `suspended`, `retrying`, `failed` or `promoted`.
    status: &'static str,
    /// The reason why the mirror has failed, is retrying, or could not copy a consumer or a schema.
    error: Option<String>,
    /// Id of the source cluster, from the first contact on.
    source_cluster: Option<String>,
    /// Number of offsets that the source is known to be ahead.
    lag_messages: u64,
    /// Age of the oldest message that may not have been copied.
    lag_seconds: f64,
    /// Time at which this node last heard from the source.
    last_contact: Option<String>,
    /// Time of creation.
    created_at: String,
    /// The principal whose grants and quotas apply, or `null` if there is none.
    owner: Option<String>,
    /// The reason why the owner may not run it, or `null`.
    suspension: Option<Suspension>,
    /// The owner's quotas that limit its rate.
    rate_quotas: Vec<String>,
    /// `switching_over`, `rolling_back`, `promoting` or `failing_back`, until that has ended.
    stage: Option<&'static str>,
    /// The reason why the latest switchover was given up, or the failback has stopped.
    switchover_error: Option<String>,
    promotion: Option<PromotionReport>,
    /// The topics.
    mirrored: Vec<MirroredTopic>,
}

/// The mirrors of a cluster.
#[derive(Serialize, ToSchema)]
pub(super) struct MirrorList {
    /// The mirrors, by name.
    pub(super) mirrors: Vec<Mirror>,
}

/// A topic of a mirror.
#[derive(Serialize, ToSchema)]
struct MirroredTopic {
    /// Topic name.
    topic: String,
    /// `mirroring`, `failed`, `promoted`, or `conflict` if the name is taken in this cluster.
    status: &'static str,
    /// The reason why the topic is not copied.
    error: Option<String>,
    /// Number of offsets that the source is known to be ahead.
    lag_messages: u64,
    /// Age of the oldest message that may not have been copied.
    lag_seconds: f64,
    /// The partitions.
    partitions: Vec<MirroredPartition>,
}

/// A partition of a mirrored topic.
#[derive(Serialize, ToSchema)]
struct MirroredPartition {
    /// Partition number.
    partition: u32,
    /// Offset after the last copied message; `null` if the leader does not respond.
    offset: Option<u64>,
    /// The source's end offset, as last reported.
    source_end: Option<u64>,
    /// The difference of the two.
    lag_messages: u64,
}

/// The outcome of a promotion.
#[derive(Serialize, ToSchema)]
pub(super) struct PromotionReport {
    /// Whether the mirror was promoted without a switchover.
    forced: bool,
    /// Time of the promotion.
    promoted_at: String,
    /// The topics.
    topics: Vec<PromotedTopic>,
}

/// A promoted topic.
#[derive(Serialize, ToSchema)]
struct PromotedTopic {
    /// Topic name.
    topic: String,
    /// The partitions.
    partitions: Vec<PromotedPartition>,
}

/// A promoted partition.
#[derive(Serialize, ToSchema)]
struct PromotedPartition {
    /// Partition number.
    partition: u32,
    /// Offset after the last copied message.
    end_offset: u64,
    /// First offset of the source that may be missing; `null` if none is.
    missing_from: Option<u64>,
    /// The offsets from `missing_from` to below this one are known to be missing.
    missing_until: Option<u64>,
    /// Whether the source was read-only, so that it has no later offsets.
    source_end_is_final: bool,
}

/// The outcome of a failback.
#[derive(Serialize, ToSchema)]
pub(super) struct FailbackReport {
    pub(super) mirror: Mirror,
    /// The messages that the promoted cluster lacked.
    pub(super) diverged: Vec<Diverged>,
}

impl From<MirrorDefinition> for NewMirror {
    fn from(new: MirrorDefinition) -> Self {
        let MirrorDefinition {
            name,
            source: urls,
            topics,
            token_secret,
            ca_pem,
            rate_limit,
            compression,
        } = new;
        let rate_limit = rate_limit.flatten();
        let compresses = compression == MirrorCompression::Zstd;
        Self {
            name,
            topics,
            connection: Connection { urls, token_secret, ca_pem, rate_limit, compresses },
        }
    }
}

impl From<MirrorChange> for MirrorPatch {
    fn from(change: MirrorChange) -> Self {
        let MirrorChange { source: urls, topics, token_secret, ca_pem, rate_limit, compression } =
            change;
        let compresses = compression.map(|compression| compression == MirrorCompression::Zstd);
        Self { topics, urls, token_secret, ca_pem, rate_limit, compresses }
    }
}

impl FailbackOptions {
    pub(super) fn into_parts(self) -> (Connection, DivergedPolicy) {
        let Self { source: urls, token_secret, ca_pem, rate_limit, compression, diverged } = self;
        let rate_limit = rate_limit.flatten();
        let compresses = compression == MirrorCompression::Zstd;
        let policy = match diverged {
            DivergedHandling::Refuse => DivergedPolicy::Refuse,
            DivergedHandling::Keep => DivergedPolicy::Keep,
            DivergedHandling::Discard => DivergedPolicy::Discard,
        };
        (Connection { urls, token_secret, ca_pem, rate_limit, compresses }, policy)
    }
}

impl From<MirrorInfo> for Mirror {
    fn from(info: MirrorInfo) -> Self {
        let (owner, suspension, rate_quotas) = owner_fields(&info.ownership);
        let MirrorInfo {
            mirror,
            status,
            error,
            last_contact,
            topics,
            conflicts,
            promotion,
            stage,
            switchover_error,
            ..
        } = info;
        let is_promoted = status == MirrorStatus::Promoted;
        let copied = topics.into_iter().map(|topic| MirroredTopic::new(topic, is_promoted));
        let mirrored: Vec<_> =
            copied.chain(conflicts.iter().map(MirroredTopic::conflict)).collect();
        let Connection { urls, token_secret, ca_pem, rate_limit, compresses } = mirror.connection;
        Self {
            name: mirror.name,
            source: urls,
            topics: mirror.patterns.iter().map(|pattern| pattern.as_str().to_owned()).collect(),
            token_secret,
            ca_pem,
            rate_limit,
            compression: if compresses { MirrorCompression::Zstd } else { MirrorCompression::None },
            owner,
            suspension,
            rate_quotas,
            status: match status {
                MirrorStatus::Starting => "starting",
                MirrorStatus::Running => "running",
                MirrorStatus::Paused => "paused",
                MirrorStatus::Suspended => "suspended",
                MirrorStatus::Retrying => "retrying",
                MirrorStatus::Failed => "failed",
                MirrorStatus::Promoted => "promoted",
            },
            error,
            source_cluster: mirror.source_cluster.map(|id| id.to_string()),
            lag_messages: mirrored.iter().map(|topic| topic.lag_messages).sum(),
            lag_seconds: mirrored.iter().map(|topic| topic.lag_seconds).fold(0.0, f64::max),
            last_contact: last_contact.map(rfc3339),
            created_at: rfc3339(mirror.created),
            stage,
            switchover_error,
            promotion: promotion.map(Into::into),
            mirrored,
        }
    }
}

impl MirroredTopic {
    fn new(info: TopicInfo, is_promoted: bool) -> Self {
        let partitions = (0..).zip(&info.ends).map(|(partition, (own, source))| {
            let offset = own.map(|end| end.0);
            let source_end = source.map(|end| end.0);
            let lag_messages =
                offset.zip(source_end).map_or(0, |(own, source)| source.saturating_sub(own));
            MirroredPartition { partition, offset, source_end, lag_messages }
        });
        let status = match &info.failure {
            Some(_) => "failed",
            None if is_promoted => "promoted",
            None => "mirroring",
        };
        Self {
            topic: info.topic.to_string(),
            status,
            lag_messages: info.lag_messages(),
            lag_seconds: info.lag.as_secs_f64(),
            partitions: partitions.collect(),
            error: info.failure,
        }
    }

    fn conflict(topic: &TopicName) -> Self {
        let error = "this cluster has its own topic of that name; delete it to copy the source's";
        let topic = topic.to_string();
        let error = Some(error.to_owned());
        Self {
            topic,
            status: "conflict",
            error,
            lag_messages: 0,
            lag_seconds: 0.0,
            partitions: Vec::new(),
        }
    }
}

impl From<Promotion> for PromotionReport {
    fn from(promotion: Promotion) -> Self {
        let partition = |(partition, report): (u32, PartitionReport)| PromotedPartition {
            partition,
            end_offset: report.end.0,
            missing_from: (!report.is_source_end_final).then_some(report.end.0),
            missing_until: report.source_end.filter(|end| *end > report.end).map(|end| end.0),
            source_end_is_final: report.is_source_end_final,
        };
        let topic = |(topic, reports): (TopicName, Vec<PartitionReport>)| PromotedTopic {
            topic: topic.to_string(),
            partitions: (0..).zip(reports).map(partition).collect(),
        };
        let topics = promotion.topics.into_iter().map(topic).collect();
        Self { forced: promotion.is_forced, promoted_at: rfc3339(promotion.at), topics }
    }
}
