//! SQL statements, jobs and connectors on a node, and their restore from an archived catalog.

pub mod connectors;
pub mod restore_catalog;
pub mod restored_entry;
pub mod streams;

pub use connectors::Connectors;
pub use streams::Jobs;
