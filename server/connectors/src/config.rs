//! The kinds of connectors, their configurations, and the function that opens one.

use std::str::FromStr;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::allow_list::Destination;
use crate::batch::Batching;
use crate::connector::{Connector, ConnectorIdentity};
use crate::environment::Environment;
use crate::error::ConfigError;
use crate::postgres::{PostgresSink, PostgresSinkConfig, PostgresSource, PostgresSourceConfig};
use crate::s3::{S3Sink, S3SinkConfig};
use crate::webhook::{WebhookSink, WebhookSinkConfig};

/// The maximum size of a configuration as JSON, in bytes.
pub const CONFIG_BYTES_MAX: usize = 32 << 10;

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

/// A valid configuration. It holds the names of secrets, and never their values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum ConnectorConfig {
    /// The options of a webhook sink.
    WebhookSink(WebhookSinkConfig),
    /// The options of a PostgreSQL sink.
    PostgresSink(PostgresSinkConfig),
    /// The options of a PostgreSQL source.
    PostgresSource(PostgresSourceConfig),
    /// The options of an S3 sink.
    S3Sink(S3SinkConfig),
}

impl ConnectorConfig {
    /// Parses and validates a JSON object of options.
    ///
    /// # Errors
    ///
    /// [`ConfigError::Invalid`] if an option is missing, unknown or invalid.
    pub fn parse(kind: ConnectorKind, json: &str) -> Result<Self, ConfigError> {
        check_size(json)?;
        let config = match kind {
            ConnectorKind::WebhookSink => Self::WebhookSink(parse_options(json)?),
            ConnectorKind::PostgresSink => Self::PostgresSink(parse_options(json)?),
            ConnectorKind::PostgresSource => Self::PostgresSource(parse_options(json)?),
            ConnectorKind::S3Sink => Self::S3Sink(parse_options(json)?),
        };
        match &config {
            Self::WebhookSink(options) => options.validate()?,
            Self::PostgresSink(options) => options.validate()?,
            Self::PostgresSource(_) => {}
            Self::S3Sink(options) => options.validate()?,
        }
        // The stored form has the defaults, and must be accepted again.
        check_size(&config.to_json().to_string())?;
        Ok(config)
    }

    /// Returns the connector's type.
    #[must_use]
    pub fn kind(&self) -> ConnectorKind {
        match self {
            Self::WebhookSink(_) => ConnectorKind::WebhookSink,
            Self::PostgresSink(_) => ConnectorKind::PostgresSink,
            Self::PostgresSource(_) => ConnectorKind::PostgresSource,
            Self::S3Sink(_) => ConnectorKind::S3Sink,
        }
    }

    /// Returns the options with their defaults, in the form that [`Self::parse`] accepts.
    #[must_use]
    pub fn to_json(&self) -> serde_json::Value {
        serde_json::to_value(self).expect("options can be serialized")
    }

    /// Returns whether an S3 sink sets `addressing`, which nodes below feature level 7 reject.
    #[must_use]
    pub fn sets_addressing(&self) -> bool {
        matches!(self, Self::S3Sink(options) if options.addressing.is_some())
    }

    /// Returns whether a webhook sink adds headers, which nodes below feature level 7 reject.
    #[must_use]
    pub fn sets_headers(&self) -> bool {
        matches!(self, Self::WebhookSink(options) if options.headers().count() > 0)
    }

    /// Returns the only host and port that the connector connects to.
    #[must_use]
    pub fn destination(&self) -> &Destination {
        match self {
            Self::WebhookSink(options) => &options.url.destination,
            Self::PostgresSink(options) => &options.url.destination,
            Self::PostgresSource(options) => &options.url.destination,
            Self::S3Sink(options) => options.destination(),
        }
    }

    /// Returns the batch size that suits a sink of this configuration.
    #[must_use]
    pub fn batching(&self) -> Batching {
        let (messages_max, bytes_max, linger_ms) = match self {
            Self::WebhookSink(_) => (100, 1 << 20, 0),
            Self::PostgresSink(_) | Self::PostgresSource(_) => (1_000, 1 << 20, 0),
            Self::S3Sink(options) => (10_000, 8 << 20, options.flush_interval_ms),
        };
        Batching { messages_max, bytes_max, linger: Duration::from_millis(linger_ms) }
    }
}

impl Environment {
    /// Checks that this node could run a connector, without using the network.
    ///
    /// # Errors
    ///
    /// The destination is not allowed, or a secret cannot be read.
    pub async fn check(&self, config: &ConnectorConfig) -> Result<(), ConfigError> {
        self.allow_list.check(config.destination())?;
        let password = match config {
            ConnectorConfig::WebhookSink(options) => {
                options.headers().read(&self.secrets).await?;
                return options.signing_key(&self.secrets).await.map(drop);
            }
            ConnectorConfig::S3Sink(options) => return options.keys(&self.secrets).await.map(drop),
            ConnectorConfig::PostgresSink(options) => &options.password_secret,
            ConnectorConfig::PostgresSource(options) => &options.password_secret,
        };
        match password {
            Some(name) => self.secrets.read(name).await.map(drop),
            None => Ok(()),
        }
    }
}

/// Creates a connector. It connects when it is first used, if the environment allows it.
#[must_use]
pub fn open(
    config: &ConnectorConfig,
    identity: &ConnectorIdentity,
    environment: &Environment,
) -> Box<dyn Connector> {
    let environment = environment.clone();
    match config.clone() {
        ConnectorConfig::WebhookSink(options) => {
            Box::new(WebhookSink::new(options, identity, environment))
        }
        ConnectorConfig::PostgresSink(options) => {
            Box::new(PostgresSink::new(options, identity, environment))
        }
        ConnectorConfig::PostgresSource(options) => {
            Box::new(PostgresSource::new(options, identity, environment))
        }
        ConnectorConfig::S3Sink(options) => Box::new(S3Sink::new(options, identity, environment)),
    }
}

fn check_size(json: &str) -> Result<(), ConfigError> {
    if json.len() > CONFIG_BYTES_MAX {
        return Err(ConfigError::invalid(format!("config exceeds {CONFIG_BYTES_MAX} bytes")));
    }
    Ok(())
}

fn parse_options<T: DeserializeOwned>(json: &str) -> Result<T, ConfigError> {
    if !json.trim_start().starts_with('{') {
        return Err(ConfigError::invalid("config must be a JSON object"));
    }
    let mut deserializer = serde_json::Deserializer::from_str(json);
    serde_path_to_error::deserialize(&mut deserializer).map_err(|error| {
        // The position refers to a text that the user has not seen.
        let text = error.to_string();
        let reason = text.rsplit_once(" at line ").map_or(text.as_str(), |(reason, _)| reason);
        ConfigError::invalid(format!("config is invalid: {reason}"))
    })
}
