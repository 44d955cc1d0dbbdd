//! The size of a catalog, as backups and archives report it.

use sprawl_core::cluster::metadata::View;
use sprawl_core::tasks::connectors::CONNECTOR_PREFIX;
use sprawl_core::tasks::jobs::JOB_PREFIX;

use super::function_definition::FunctionDefinition;
use crate::schemas::count_schemas;

/// The number of entries of each kind in a catalog.
pub struct CatalogCounts {
    /// Registered schemas.
    pub schemas: u64,
    /// Custom functions.
    pub functions: usize,
    /// SQL jobs.
    pub jobs: usize,
    /// Sources and sinks.
    pub connectors: usize,
}

impl CatalogCounts {
    /// Counts the entries of a cluster.
    pub fn of(view: &View) -> Self {
        Self {
            schemas: count_schemas(view),
            functions: FunctionDefinition::all(view).count(),
            jobs: view.topics_with_prefix(JOB_PREFIX).count(),
            connectors: view.topics_with_prefix(CONNECTOR_PREFIX).count(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.schemas == 0 && self.functions + self.jobs + self.connectors == 0
    }
}
