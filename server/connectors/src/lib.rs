//! Connectors to outside systems: a webhook sink, a PostgreSQL sink and source, and an S3 sink.
//!
//! Each implements [`Connector`], and only talks to its outside system. The node that runs it
//! fetches and publishes messages, and stores its progress.

mod allow_list;
mod batch;
mod config;
mod connector;
mod envelope;
mod environment;
mod error;
mod http_url;
mod postgres;
mod s3;
mod secrets;
mod tls;
mod webhook;
mod webhook_headers;

pub use allow_list::{AllowList, Destination};
pub use batch::{
    Batching, CHECKPOINT_BYTES_MAX, KEY_BYTES_MAX, Rejection, SOURCE_BYTES_MAX,
    SOURCE_MESSAGES_MAX, SinkBatch, SinkMessage, SourceBatch, SourceMessage,
};
pub use config::{CONFIG_BYTES_MAX, ConnectorConfig, ConnectorKind, open};
pub use connector::{Connector, ConnectorFuture, ConnectorIdentity};
pub use environment::Environment;
pub use error::{ConfigError, ConnectorError, REASON_BYTES_MAX};
pub use postgres::{PostgresSinkConfig, PostgresSourceConfig, pgoutput};
pub use s3::S3SinkConfig;
pub use secrets::Secrets;
pub use tls::{check_ca_pem, tls_client_config};
pub use webhook::WebhookSinkConfig;
