//! Connectors to outside systems: a webhook sink, a PostgreSQL sink and source, and an S3 sink.
//!
//! Each implements [`Connector`], and only talks to its outside system. The node that runs it
//! fetches and publishes messages, and stores its progress. A simulation has only the
//! interface, and brings its own outside systems.

#[cfg(not(madsim))]
mod allow_list;
mod batch;
mod changes;
#[cfg(not(madsim))]
mod column_value;
#[cfg(not(madsim))]
mod config;
mod connector;
#[cfg(not(madsim))]
mod envelope;
#[cfg(not(madsim))]
mod environment;
mod error;
#[cfg(not(madsim))]
mod http_url;
mod key_fields;
mod kind;
#[cfg(not(madsim))]
mod postgres;
#[cfg(not(madsim))]
mod s3;
#[cfg(not(madsim))]
mod secrets;
#[cfg(madsim)]
mod simulated;
#[cfg(not(madsim))]
mod tls;
mod traffic;
#[cfg(not(madsim))]
mod webhook;
#[cfg(not(madsim))]
mod webhook_headers;

#[cfg(not(madsim))]
pub use allow_list::{AllowList, Destination};
pub use batch::{
    Batching, CHECKPOINT_BYTES_MAX, KEY_BYTES_MAX, Rejection, SOURCE_BYTES_MAX,
    SOURCE_MESSAGES_MAX, SinkBatch, SinkMessage, SourceBatch, SourceMessage,
};
pub use changes::{Changes, Sweep};
#[cfg(not(madsim))]
pub use config::{ConnectorConfig, open};
pub use connector::{Connector, ConnectorFuture, ConnectorIdentity, WriteAudit};
#[cfg(not(madsim))]
pub use environment::Environment;
pub use error::{ConfigError, ConnectorError, REASON_BYTES_MAX};
pub use key_fields::KeyFields;
pub use kind::{ConnectorKind, SinkEffect};
#[cfg(not(madsim))]
pub use postgres::{PostgresSinkConfig, PostgresSourceConfig, pgoutput};
#[cfg(not(madsim))]
pub use s3::S3SinkConfig;
#[cfg(not(madsim))]
pub use secrets::Secrets;
#[cfg(madsim)]
pub use simulated::{ConnectorConfig, Environment, has_outside_systems, open, set_outside_systems};
pub use sprawl_schemas::{Notations, NumberUnits};
#[cfg(not(madsim))]
pub use tls::{check_ca_pem, tls_client_config};
pub use traffic::{count_outside_bytes, outside_bytes};
#[cfg(not(madsim))]
pub use webhook::WebhookSinkConfig;
