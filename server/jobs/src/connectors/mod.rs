//! Connectors: their administration, and the workers that run them
//! (`docs/internals/design/connectors.md`).
//!
//! A connector is the topic `_sys.connectors.NAME`, with its `definition` as a setting and its
//! progress in the topic's task. The `supervisor` of the node that leads the topic runs a `worker`,
//! which repeats the steps of a `sink` or a `source`.

mod admin;
mod checkpoint;
mod creation;
mod dead_letter;
mod definition;
mod interruption;
mod metrics;
mod positions;
mod redriven;
mod restoration;
mod sink;
mod sink_input;
mod sink_release;
mod source;
mod source_sweep;
mod source_topics;
mod status;
mod supervisor;
mod worker;
mod write_history;

use std::sync::Arc;

use sprawl_server_service::Service;

pub use admin::{ConnectorChanges, NewConnector};
pub use metrics::ConnectorMetrics;
pub use status::{ConnectorInfo, ConnectorStatus, SinkProgress};
use supervisor::ConnectorWorkers;

/// The connector operations and workers of one node. Clones share their state.
#[derive(Clone, Debug)]
pub struct Connectors {
    service: Service,
    state: Arc<ConnectorWorkers>,
}
