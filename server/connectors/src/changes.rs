//! The result of a read of a source that has several tables.
//!
//! A table is identified by its index in [`crate::ConnectorConfig::source_tables`].

use sprawl_core::tasks::connectors::SourceTable;

use crate::batch::{SourceBatch, SourceMessage};

/// A batch, with the tables that it concerns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The deletions that the node completes before it commits the batch.
    pub sweeps: Vec<Sweep>,
    /// The messages and the checkpoint.
    pub batch: SourceBatch,
    /// The table of each message.
    pub targets: Vec<usize>,
    /// The description of every table once the sweeps are complete, or none if nothing is new.
    pub tables: Vec<SourceTable>,
}

/// A deletion of rows whose keys only the topic knows. The node publishes their tombstones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sweep {
    /// The table whose rows are deleted.
    pub table: usize,
    /// The header that all messages of the table have.
    pub scope: (String, String),
    /// The header of a new snapshot's rows, which stay. A truncation has none.
    pub except: Option<(String, String)>,
    /// The headers of the tombstones.
    pub headers: Vec<(String, String)>,
    /// The dead letter for the case that the node cannot find all rows.
    pub dead_letter: Option<SourceMessage>,
}

impl Sweep {
    /// Creates the deletion of all rows that have the header `scope`.
    #[must_use]
    pub fn new(table: usize, scope: (String, String), headers: Vec<(String, String)>) -> Self {
        Self { table, scope, except: None, headers, dead_letter: None }
    }
}
