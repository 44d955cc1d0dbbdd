//! The operations that Kafka clients need in addition to those of other clients.

pub(crate) mod acl_binding;
mod acl_description;
pub(crate) mod acls;
pub(crate) mod admin;
pub(crate) mod brokers;
pub(crate) mod compression;
pub(crate) mod groups;
pub(crate) mod offsets;
pub(crate) mod produce;
mod racks;
pub(crate) mod read;
pub(crate) mod topics;
pub(crate) mod transactions;

use std::sync::Arc;

use sprawl_server_service::Service;

/// The Kafka operations of one node. Clones share their state.
#[derive(Clone, Debug)]
pub struct Kafka {
    pub(crate) service: Service,
    state: Arc<KafkaState>,
}

#[derive(Debug, Default)]
struct KafkaState {
    default_partitions: Option<u32>,
    compression: compression::ProducedCompression,
    redirects: racks::Redirects,
}

impl Kafka {
    /// Creates the state of a listener. `default_partitions` replaces the usual number of
    /// partitions for a topic whose creator gives none.
    pub fn new(service: Service, default_partitions: Option<u32>) -> Self {
        let state = Arc::new(KafkaState { default_partitions, ..KafkaState::default() });
        Self { service, state }
    }
}
