//! The configurations of connectors, and the function that opens one.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use sprawl_core::streams::RowType;

use crate::allow_list::Destination;
use crate::batch::Batching;
use crate::connector::{Connector, ConnectorIdentity};
use crate::environment::Environment;
use crate::error::ConfigError;
use crate::kind::{ConnectorKind, SinkEffect};
use crate::postgres::{PostgresSink, PostgresSinkConfig, PostgresSource, PostgresSourceConfig};
use crate::s3::{S3Sink, S3SinkConfig};
use crate::webhook::{WebhookSink, WebhookSinkConfig};

/// The maximum size of a configuration as JSON, in bytes.
const CONFIG_BYTES_MAX: usize = 32 << 10;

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
            ConnectorKind::PostgresSink => Self::PostgresSink(parse_sink_options(json)?),
            ConnectorKind::PostgresSource => Self::PostgresSource(parse_options(json)?),
            ConnectorKind::S3Sink => Self::S3Sink(parse_options(json)?),
        };
        match &config {
            Self::WebhookSink(options) => options.validate()?,
            Self::PostgresSink(options) => options.validate()?,
            Self::PostgresSource(options) => options.validate()?,
            Self::S3Sink(options) => options.validate()?,
        }
        // The stored form has the defaults, and must be accepted again.
        check_size(&config.to_json().to_string())?;
        Ok(config)
    }

    /// Applies a JSON object of changed options, in which `null` restores the default.
    ///
    /// # Errors
    ///
    /// [`ConfigError::Invalid`] if the result is invalid, or an option cannot change.
    pub fn edited(&self, changes: &str) -> Result<Self, ConfigError> {
        check_size(changes)?;
        let mut options = self.to_json().as_object().cloned().unwrap_or_default();
        let changes = parse_options::<Map<String, Value>>(changes)?;
        // Every new Parquet sink has this option, which no other format accepts.
        if changes.get("format").is_some_and(|format| *format != "parquet") {
            options.remove("column_prefix");
        }
        for (name, value) in changes {
            if value.is_null() {
                options.remove(&name);
            } else {
                options.insert(name, value);
            }
        }
        let edited = Self::parse(self.kind(), &Value::Object(options).to_string())?;
        if let (Self::S3Sink(old), Self::S3Sink(new)) = (self, &edited) {
            old.check_edit(new)?;
        }
        if let (Self::PostgresSource(old), Self::PostgresSource(new)) = (self, &edited) {
            old.check_edit(new)?;
        }
        Ok(edited)
    }

    /// Gives a Parquet sink the default `column_prefix` if it names none. A sink whose `stored`
    /// options already lack one keeps the column names that its files have.
    ///
    /// # Errors
    ///
    /// [`ConfigError::Invalid`] if the option `columns` has one of the resulting names.
    pub fn with_column_prefix(self, stored: Option<&Self>) -> Result<Self, ConfigError> {
        let Self::S3Sink(mut options) = self else { return Ok(self) };
        let keeps_names = matches!(stored, Some(Self::S3Sink(old)) if old.lacks_column_prefix());
        if options.lacks_column_prefix() && !keeps_names {
            options.set_default_column_prefix();
        }
        Self::parse(ConnectorKind::S3Sink, &Self::S3Sink(options).to_json().to_string())
    }

    /// Checks the options of a sink against the columns of its topic.
    pub fn check_columns(&self, topic: Option<&RowType>) -> Result<(), ConfigError> {
        let Self::S3Sink(options) = self else { return Ok(()) };
        options.check_columns(topic)
    }

    /// Returns `schema.table` and the topic of each table of a source, whose own topic is `topic`.
    #[must_use]
    pub fn source_tables(&self, topic: &str) -> Vec<(String, String)> {
        let Self::PostgresSource(options) = self else { return Vec::new() };
        options.topics(topic)
    }

    /// Returns what a message does at the destination of a sink.
    #[must_use]
    pub fn effect(&self) -> SinkEffect {
        match self {
            Self::PostgresSink(options) if options.inserts() => SinkEffect::Insert,
            Self::PostgresSink(_) => SinkEffect::Replace,
            Self::WebhookSink(_) | Self::PostgresSource(_) | Self::S3Sink(_) => SinkEffect::Forward,
        }
    }

    /// Returns whether a sink writes typed columns, and so needs exact values and decoded keys.
    #[must_use]
    pub fn writes_columns(&self) -> bool {
        matches!(self, Self::PostgresSink(_))
            || matches!(self, Self::S3Sink(options) if options.is_parquet())
    }

    /// Returns whether a sink fails on a message that it cannot write, and makes no dead letter.
    #[must_use]
    pub fn stops_on_error(&self) -> bool {
        matches!(self, Self::PostgresSink(options) if options.stops_on_error())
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
    pub fn to_json(&self) -> Value {
        serde_json::to_value(self).expect("options can be serialized")
    }

    /// Returns the host and port that the connector connects to, or the first of several.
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
            Self::WebhookSink(options) => (options.batch_messages(), 1 << 20, 0),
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
            ConnectorConfig::PostgresSink(options) => {
                options.url.check(self).await?;
                &options.password_secret
            }
            ConnectorConfig::PostgresSource(options) => {
                options.url.check(self).await?;
                &options.password_secret
            }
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

/// Stored PostgreSQL sinks can have an option that no longer has a meaning.
fn parse_sink_options(json: &str) -> Result<PostgresSinkConfig, ConfigError> {
    let mut options: Map<String, Value> = parse_options(json)?;
    match options.remove("accept_json_null_loss") {
        Some(_) => parse_options(&Value::Object(options).to_string()),
        None => parse_options(json),
    }
}

fn parse_options<T: DeserializeOwned>(json: &str) -> Result<T, ConfigError> {
    if !json.trim_start().starts_with('{') {
        return Err(ConfigError::invalid("config must be a JSON object"));
    }
    let mut deserializer = serde_json::Deserializer::from_str(json);
    serde_path_to_error::deserialize(&mut deserializer).or_else(|error| {
        if let Some(unquoted) = unquote(json, &error) {
            return parse_options(&unquoted);
        }
        // The position refers to a text that the user has not seen.
        let text = error.to_string();
        let reason = text.rsplit_once(" at line ").map_or(text.as_str(), |(reason, _)| reason);
        Err(ConfigError::invalid(format!("config is invalid: {reason}")))
    })
}

/// Rewrites the option that caused an error, if it is a number or a boolean written as text, as
/// templates and the configurations of Kafka Connect have them, or a whole number with `.0`.
fn unquote(json: &str, error: &serde_path_to_error::Error<serde_json::Error>) -> Option<String> {
    let is_mistyped = error.inner().to_string().starts_with("invalid type");
    if !is_mistyped {
        return None;
    }
    let mut options: Value = serde_json::from_str(json).ok()?;
    let option = options.get_mut(error.path().to_string())?;
    let text = option.to_string();
    *option = serde_json::from_str(option.as_str().or(text.strip_suffix(".0"))?).ok()?;
    (option.is_number() || option.is_boolean()).then(|| options.to_string())
}
