//! The PostgreSQL sink and change-data source.

mod cascade;
mod change;
mod checkpoint;
mod counted;
mod cursor;
mod enum_labels;
mod enum_types;
mod fingerprint;
mod key_order;
mod log_reader;
pub mod pgoutput;
mod pooler;
mod publication;
mod published_table;
mod relation;
mod reload;
mod replication;
mod row;
mod row_id;
mod selection;
mod session;
mod sink;
mod sink_progress;
mod sink_transaction;
mod slot;
mod snapshot;
mod source;
mod source_config;
mod stream;
mod table;
mod transport;
mod url;

pub(crate) use sink::PostgresSink;
pub use sink::PostgresSinkConfig;
pub(crate) use source::PostgresSource;
pub use source_config::PostgresSourceConfig;
