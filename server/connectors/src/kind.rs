//! The kinds of connectors, and what a message does at the destination of a sink.

use std::str::FromStr;

use crate::error::ConfigError;

/// The type of a connector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectorKind {
    /// Posts each message to a URL.
    WebhookSink,
    /// Upserts messages into a PostgreSQL table.
    PostgresSink,
    /// Publishes the changes of a PostgreSQL table.
    PostgresSource,
    /// Writes messages to an S3 bucket.
    S3Sink,
}

impl ConnectorKind {
    /// Every kind.
    pub const ALL: [Self; 4] =
        [Self::WebhookSink, Self::PostgresSink, Self::PostgresSource, Self::S3Sink];

    /// Returns the name that the API uses.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::WebhookSink => "webhook_sink",
            Self::PostgresSink => "postgres_sink",
            Self::PostgresSource => "postgres_source",
            Self::S3Sink => "s3_sink",
        }
    }

    /// Returns whether connectors of this kind write to their topic.
    #[must_use]
    pub fn is_source(self) -> bool {
        self == Self::PostgresSource
    }
}

impl FromStr for ConnectorKind {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<Self, ConfigError> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == text).ok_or_else(|| {
            let names = Self::ALL.map(Self::as_str).join(", ");
            ConfigError::invalid(format!("the connector type must be one of {names}"))
        })
    }
}

/// The effect of a message at the destination of a sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SinkEffect {
    /// It is passed on with its position and headers.
    Forward,
    /// It replaces or deletes a row, so it must not follow a newer message of that row.
    Replace,
    /// It adds a row, so it must be written only once.
    Insert,
}
