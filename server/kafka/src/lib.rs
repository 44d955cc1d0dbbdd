//! The Kafka front end: decodes requests, calls the service layer, and encodes responses
//! (`docs/guide/kafka.md`).

mod admin;
mod cluster;
pub mod codec;
mod connection;
mod context;
mod dispatch;
mod error;
mod fetch;
mod groups;
mod list_offsets;
mod metadata;
mod offsets;
mod operations;
mod produce;
mod producers;
mod sasl;
mod service;
mod share;
mod topic_ids;
mod transactions;

pub use connection::serve_connection;
pub use sasl::{Authentication, UnknownMethod};
pub use service::Kafka;
