//! The Kafka front end: decodes requests, calls the service layer, and encodes responses
//! (`docs/guide/kafka.md`).

mod admin;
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
mod produce;
mod sasl;
mod service;
mod transactions;

pub use connection::serve_connection;
pub use service::Kafka;
