//! The JSON documents of the connector endpoints.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sprawl_server_formats::duration;
use sprawl_server_jobs::connectors::{
    ConnectorChanges, ConnectorInfo, ConnectorStatus, NewConnector,
};
use utoipa::ToSchema;

use crate::api::owners::{Suspension, owner_fields};

/// The settings of a new connector.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ConnectorDefinition {
    /// Connector name: 1 to 100 characters that are valid in a topic name, not starting with `_`.
    name: String,
    /// `webhook_sink`, `postgres_sink`, `postgres_source` or `s3_sink`.
    #[serde(rename = "type")]
    kind: String,
    /// The topic that a sink reads, which must exist, or that a source writes.
    topic: String,
    /// The settings of the type. They name secrets, and never contain them.
    #[schema(value_type = Object)]
    config: Box<RawValue>,
    /// The first message of a sink: `earliest` (the default) or `latest`.
    start: Option<String>,
    /// The topic for messages that cannot be transferred; `_dead.connectors.NAME` by default.
    dead_letter_topic: Option<String>,
}

/// The changes to a connector. Omitted fields stay as they are.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ConnectorEdit {
    /// The options to replace. `null` restores the default of an option.
    #[schema(value_type = Option<Object>)]
    config: Option<Box<RawValue>>,
    /// The topic for messages that cannot be transferred.
    dead_letter_topic: Option<String>,
}

/// A connector, with its progress.
#[derive(Serialize, ToSchema)]
pub(super) struct Connector {
    /// Connector name.
    name: String,
    /// `webhook_sink`, `postgres_sink`, `postgres_source` or `s3_sink`.
    #[serde(rename = "type")]
    kind: String,
    /// The topic that a sink reads, or that a source writes.
    topic: String,
    /// The topic that a sink reads, or the topic of each table of a source.
    topics: Vec<String>,
    /// The settings of the type, with their defaults. Empty unless the client is a monitor.
    #[schema(value_type = Object)]
    config: Box<RawValue>,
    /// `earliest` or `latest` for a sink, and `null` for a source.
    #[schema(required = true)]
    start: Option<&'static str>,
    /// The topic for messages that cannot be transferred, or `[hidden]` if the client may not see
    /// it.
    dead_letter_topic: String,
    /// `running`, `degraded` if its messages end as dead letters, `paused`, `suspended`,
    /// `retrying`, `failed`, or `unavailable` without a leader.
    status: &'static str,
    /// The reason why the connector is degraded, is retrying or has failed, or `null`.
    #[schema(required = true)]
    error: Option<String>,
    /// Unwritten messages of a sink, or unread bytes of a source's log; `null` if unknown.
    #[schema(required = true)]
    lag: Option<u64>,
    /// Number of messages transferred; `null` if unknown.
    #[schema(required = true)]
    messages: Option<u64>,
    /// Number of messages sent to the dead-letter topic; `null` if unknown.
    #[schema(required = true)]
    dead_letters: Option<u64>,
    /// Time of creation (RFC 3339).
    created_at: String,
    /// The principal whose grants and quotas apply, or `null` if there is none.
    owner: Option<String>,
    /// The reason why the owner may not run it, or `null`.
    suspension: Option<Suspension>,
    /// The owner's quotas that limit its rate.
    rate_quotas: Vec<String>,
}

/// A list of connectors.
#[derive(Serialize, ToSchema)]
pub(super) struct ConnectorList {
    /// The connectors, sorted by name.
    pub(super) connectors: Vec<Connector>,
}

impl From<ConnectorDefinition> for NewConnector {
    fn from(definition: ConnectorDefinition) -> Self {
        let ConnectorDefinition { name, kind, topic, config, start, dead_letter_topic } =
            definition;
        let config = config.get().to_owned();
        Self { name, kind, topic, config, start, dead_letter_topic }
    }
}

impl From<ConnectorEdit> for ConnectorChanges {
    fn from(ConnectorEdit { config, dead_letter_topic }: ConnectorEdit) -> Self {
        Self { config: config.map(|json| json.get().to_owned()), dead_letter_topic }
    }
}

impl From<ConnectorInfo> for Connector {
    fn from(info: ConnectorInfo) -> Self {
        let (owner, suspension, rate_quotas) = owner_fields(&info.ownership);
        Self {
            name: info.name,
            kind: info.kind,
            topic: info.topic,
            topics: info.topics.iter().map(ToString::to_string).collect(),
            config: RawValue::from_string(info.config).unwrap_or_default(),
            start: info.starts_at_latest.map(|latest| if latest { "latest" } else { "earliest" }),
            dead_letter_topic: info.dead_letter_topic,
            owner,
            suspension,
            rate_quotas,
            status: match info.status {
                ConnectorStatus::Running => "running",
                ConnectorStatus::Degraded => "degraded",
                ConnectorStatus::Paused => "paused",
                ConnectorStatus::Suspended => "suspended",
                ConnectorStatus::Retrying => "retrying",
                ConnectorStatus::Failed => "failed",
                ConnectorStatus::Unavailable => "unavailable",
            },
            error: info.error,
            lag: info.lag,
            messages: info.messages,
            dead_letters: info.dead_letters,
            created_at: duration::rfc3339(info.created),
        }
    }
}
