//! Decodes the body of POST /consumer-groups and PUT /consumer-groups/{id}.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
use sprawl_core::cluster::subscription::{SUBSCRIPTION_TOPICS_MAX, StartFrom};
use sprawl_server_formats::duration::Span;
use sprawl_server_service::groups::GroupSettings;
use utoipa::ToSchema;

use crate::api::codec::bounded_list::BoundedList;
use crate::api::codec::schema::{given, nullable_duration};
use crate::api::codec::{integer, schema};
use crate::api::subscriptions::delivery_settings::{Backoff, SubscriptionPatch};
use crate::api::subscriptions::filter::Filter;
use crate::api::subscriptions::start_position::StartText;
use crate::problem::Problem;

/// The topics and settings of a consumer group. An omitted setting keeps its value, and `null`
/// restores its default. The read-only fields of a group are ignored, so that a client can send
/// back what it has read.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ConsumerGroupSettings {
    /// Group id. POST generates it if it is omitted; for PUT, it must match the path.
    #[schema(value_type = Option<schema::Name>, inline)]
    pub(super) id: Option<String>,
    /// Topic names and patterns, as in POST /subscribe. Required for POST; PUT keeps the topics if
    /// they are omitted. The group loses its offsets in a topic that is removed. The list may be
    /// empty only for a Kafka group that has no topics yet.
    #[schema(value_type = Option<Vec<schema::Pattern>>, inline, max_items = 1000)]
    topics: Option<BoundedList<String, SUBSCRIPTION_TOPICS_MAX>>,
    /// Start position: `latest` (default), `earliest`, an offset or a time. PUT ignores it.
    #[serde(default)]
    #[schema(value_type = schema::Beginning, inline, required = false)]
    from: Option<StartText>,
    /// Session timeout of members that do not set their own, from 1s to 1h. Defaults to 30s.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<schema::Span>, inline)]
    session_timeout: Option<Option<Span>>,
    /// Labels for the group's users, up to 16 KiB in total.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<BTreeMap<String, String>>)]
    metadata: Option<Option<BTreeMap<String, String>>>,
    /// Time within which a member must acknowledge a message. Defaults to 30s.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<schema::Span>, inline)]
    ack_wait: Option<Option<Span>>,
    /// Number of deliveries after which a message is dead-lettered. Defaults to 5.
    #[serde(default, deserialize_with = "integer::nullable")]
    #[schema(value_type = Option<u64>, minimum = 1, maximum = 10_000)]
    max_deliver: Option<Option<u64>>,
    /// Delays before redeliveries. They also hold back the later messages of the same key.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<Vec<schema::Span>>, inline)]
    backoff: Option<Option<Backoff>>,
    /// Selects the messages that the group receives. Defaults to all.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<Filter>)]
    filter: Option<Option<Filter>>,
    /// Idle time after which the group is deleted. Defaults to `null`, which means never.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<schema::Span>, inline)]
    expires: Option<Option<Span>>,
    #[serde(default, rename = "protocol")]
    #[schema(value_type = serde_json::Value)]
    _protocol: IgnoredAny,
    #[serde(default, rename = "members")]
    #[schema(value_type = serde_json::Value)]
    _members: IgnoredAny,
    #[serde(default, rename = "generation")]
    #[schema(value_type = serde_json::Value)]
    _generation: IgnoredAny,
    #[serde(default, rename = "leader")]
    #[schema(value_type = serde_json::Value)]
    _leader: IgnoredAny,
    #[serde(default, rename = "state")]
    #[schema(value_type = serde_json::Value)]
    _state: IgnoredAny,
    #[serde(default, rename = "coordinator")]
    #[schema(value_type = serde_json::Value)]
    _coordinator: IgnoredAny,
    #[serde(default, rename = "lag")]
    #[schema(value_type = serde_json::Value)]
    _lag: IgnoredAny,
    #[serde(default, rename = "matched")]
    #[schema(value_type = serde_json::Value)]
    _matched: IgnoredAny,
    #[serde(default, rename = "assignments")]
    #[schema(value_type = serde_json::Value)]
    _assignments: IgnoredAny,
}

impl TryFrom<ConsumerGroupSettings> for GroupSettings {
    type Error = Problem;

    fn try_from(body: ConsumerGroupSettings) -> Result<Self, Problem> {
        let ConsumerGroupSettings { ack_wait, max_deliver, backoff, filter, expires, .. } = body;
        Ok(Self {
            topics: body.topics.map(|topics| topics.0),
            from: body.from.map_or(Ok(StartFrom::Latest), StartText::parse)?,
            delivery: SubscriptionPatch { ack_wait, max_deliver, backoff, filter, expires }
                .try_into()?,
            session_timeout: nullable_duration(body.session_timeout),
            metadata: body.metadata.map(Option::unwrap_or_default),
        })
    }
}
