//! The messages between a mirror and its source. Requests are JSON. Replies are frames of the
//! internal codec: add no fields, and append new variants at the end.

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize};
use sprawl_core::broker::command::Acknowledgements;
use sprawl_core::broker::log::BarrierList;
use sprawl_core::cluster::group::GroupConfig;
use sprawl_core::cluster::metadata::SettingValue;
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::cluster::subscription::Delivery;
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::{
    ChangeIndex, ClusterId, Offset, PartitionId, SettingName, SubscriptionId, TopicName,
};
use sprawl_core::key_order::Prerequisite;
use sprawl_server_service::schemas::{ExportedSchema, ExportedSubjects};
use utoipa::ToSchema;

use crate::definition::TopicLink;

/// The maximum number of topics of a mirror.
pub(crate) const TOPICS_MAX: usize = 1_000;
/// The maximum number of partitions of a mirror.
pub(crate) const PARTITIONS_MAX: usize = 10_000;
/// The size at which the reply to a fetch takes no further page.
pub(crate) const FETCH_BYTES_MAX: u64 = 12 << 20;

/// A request of a mirror. It changes nothing.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SourceRequest {
    pub(crate) action: SourceAction,
    /// The topic patterns, for `list` and `consumers`; the mirror's name, for `promotion`.
    #[serde(default)]
    pub(crate) names: Vec<String>,
    /// The offsets from which to read, for `fetch` and `lag`.
    #[serde(default)]
    pub(crate) positions: Vec<Position>,
    /// The approximate size of the reply, for `fetch`; the id, for `schema`.
    #[serde(default, deserialize_with = "whole")]
    #[schema(format = Int64, maximum = 4_294_967_295_u32)]
    pub(crate) number: u32,
    /// Whether the mirror takes batches as they are stored, for `fetch`.
    #[serde(default)]
    pub(crate) packs: bool,
    /// Whether the mirror takes dead-letter topics, for `list` and `consumers`.
    #[serde(default)]
    pub(crate) dead_letters: bool,
    /// Whether a switchover asks, for `list`.
    #[serde(default)]
    pub(crate) survey: bool,
    /// Whether the survey includes acknowledgements and barriers.
    #[serde(default)]
    pub(crate) state: bool,
    /// Whether the mirror keeps the order of keys across splits and merges, for `fetch`.
    #[serde(default)]
    pub(crate) barriers: bool,
    /// Whether it also keeps that order when a topic with `modulo` routing grows, for `list` and
    /// `fetch`.
    #[serde(default)]
    pub(crate) growths: bool,
    /// Whether the mirror can tell the copy of a tombstone from its original, for `fetch`.
    #[serde(default)]
    pub(crate) tombstone_copies: bool,
}

/// The information that a mirror asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SourceAction {
    #[default]
    List,
    Fetch,
    Lag,
    Consumers,
    Subjects,
    Schema,
    Promotion,
}

/// An offset in a partition.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Position {
    pub(crate) topic: String,
    #[serde(deserialize_with = "whole")]
    #[schema(format = Int64, maximum = 4_294_967_295_u32)]
    pub(crate) partition: u32,
    #[serde(deserialize_with = "whole")]
    #[schema(maximum = 9_007_199_254_740_991_u64)]
    pub(crate) offset: u64,
}

/// A request to make topics read-only for a switchover, or writable again.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SealRequest {
    /// The topics.
    pub(crate) topics: Vec<String>,
    /// Whether they become read-only.
    pub(crate) read_only: bool,
    /// The id of the promotion. If it is set, only topics that this promotion has made read-only
    /// become writable.
    #[serde(default)]
    pub(crate) promotion: Option<String>,
}

/// A reply, with the cluster that gave it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Reply {
    pub(crate) cluster: ClusterId,
    pub(crate) body: ReplyBody,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ReplyBody {
    Listing(Listing),
    /// One page for each position; `None` if it was not read this time.
    Pages(Vec<Option<SourcePage>>),
    /// One entry for each position; `None` if its partition did not respond.
    Lags(Vec<Option<SourceLag>>),
    Consumers(Vec<SourceConsumer>),
    Subjects(ExportedSubjects),
    Schema(ExportedSchema),
    Promotion(PromotionRecord),
    Survey(Listing, Survey),
    /// Pages that span no barrier. One that starts at a barrier has prerequisites.
    OrderedPages(Vec<Option<(SourcePage, Vec<Prerequisite>)>>),
}

/// All that a switchover must carry over, apart from the topics and their messages.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Survey {
    pub(crate) consumers: Vec<SourceConsumer>,
    /// The topics that have consumers which the caller may not see.
    pub(crate) with_hidden_consumers: Vec<TopicName>,
    /// The topics that the caller may not make read-only.
    pub(crate) unmanaged: Vec<TopicName>,
    /// The dead-letter topics that exist, but are not offered. A target that the caller may not see
    /// goes by the name of the listed topic that sends to it.
    pub(crate) unlisted_dead_letters: Vec<TopicName>,
    pub(crate) acks: Vec<(SubscriptionId, TopicName, u32, Acknowledgements)>,
    pub(crate) barriers: Vec<(TopicName, u32, BarrierList)>,
    pub(crate) kafka: crate::kafka_groups::KafkaGroups,
}

/// The topics that match a mirror's patterns.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Listing {
    pub(crate) version: ChangeIndex,
    pub(crate) topics: Vec<SourceTopic>,
    /// A number that changes with the schema registry.
    pub(crate) schema_revision: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SourceTopic {
    pub(crate) name: TopicName,
    pub(crate) config: TopicConfig,
    pub(crate) settings: Vec<(SettingName, SettingValue)>,
    pub(crate) partitions: Vec<PartitionId>,
}

/// The committed messages of a partition from a position on.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SourcePage {
    pub(crate) partition: PartitionId,
    pub(crate) start: Offset,
    /// The offset at which to continue. It is below the position if the log ends before that.
    pub(crate) next: Offset,
    pub(crate) entries: Vec<Bytes>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SourceLag {
    pub(crate) partition: PartitionId,
    pub(crate) end: Offset,
    /// The age of the first message from the position on, in milliseconds.
    pub(crate) age: u64,
    /// Whether the topic is read-only, and `end` is confirmed to be its last.
    pub(crate) is_sealed: bool,
}

/// A subscription or a consumer group, with its committed offsets.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SourceConsumer {
    pub(crate) id: SubscriptionId,
    pub(crate) kind: ConsumerKind,
    pub(crate) patterns: Vec<TopicPattern>,
    pub(crate) delivery: Delivery,
    pub(crate) offsets: Vec<(TopicName, u32, Offset)>,
    /// Whether every partition reported its offset.
    pub(crate) is_complete: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ConsumerKind {
    Subscription,
    Group(GroupConfig),
    KafkaGroup,
}

/// The record of a promoted mirror, for the failback of its former source.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PromotionRecord {
    pub(crate) former_source: Option<ClusterId>,
    pub(crate) patterns: Vec<TopicPattern>,
    pub(crate) links: Vec<TopicLink>,
    pub(crate) token: u64,
}

/// Reads an integer below 2⁵³. As in JSON Schema, it may be written with a fraction of zero.
fn whole<'de, D: Deserializer<'de>, T: TryFrom<u64>>(from: D) -> Result<T, D::Error> {
    let number = f64::deserialize(from)?;
    let is_whole = number.fract() == 0.0 && (0.0..2_f64.powi(53)).contains(&number);
    if is_whole && let Ok(converted) = T::try_from(number as u64) {
        return Ok(converted);
    }
    Err(serde::de::Error::custom("must be a whole number in its range"))
}
