//! The PostgreSQL sink and change-data source.

mod change;
mod checkpoint;
mod log_reader;
pub mod pgoutput;
mod publication;
mod row;
mod session;
mod sink;
mod slot;
mod snapshot;
mod source;
mod table;
mod url;

pub(crate) use sink::PostgresSink;
pub use sink::PostgresSinkConfig;
pub(crate) use source::PostgresSource;
pub use source::PostgresSourceConfig;
