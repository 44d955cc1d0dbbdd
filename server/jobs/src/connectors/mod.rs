//! Connectors: their administration, and the workers that run them
//! (`docs/internals/design/streams.md`).
//!
//! A connector is the topic `_sys.connectors.NAME`, with its `definition` as a setting and its
//! progress in the topic's task. The `supervisor` of the node that leads the topic runs a `worker`,
//! which repeats the steps of a `sink` or a `source`.

mod admin;
mod checkpoint;
mod dead_letter;
mod definition;
mod interruption;
mod metrics;
mod positions;
mod restoration;
mod sink;
mod sink_input;
mod source;
mod status;
mod supervisor;
mod worker;

use std::sync::Arc;

use sprawl_server_service::Service;

pub use admin::NewConnector;
pub use metrics::ConnectorMetrics;
pub use status::{ConnectorInfo, ConnectorStatus};
use supervisor::ConnectorWorkers;

/// The connector operations and workers of one node. Clones share their state.
#[derive(Clone, Debug)]
pub struct Connectors {
    service: Service,
    state: Arc<ConnectorWorkers>,
}
