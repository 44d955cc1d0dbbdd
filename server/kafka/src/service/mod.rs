//! The operations that Kafka clients need in addition to those of other clients.

pub(crate) mod acls;
pub(crate) mod admin;
pub(crate) mod brokers;
pub(crate) mod compression;
pub(crate) mod consumers;
pub(crate) mod group_ids;
pub(crate) mod groups;
pub(crate) mod offsets;
pub(crate) mod produce;
mod racks;
pub(crate) mod read;
pub(crate) mod regex;
pub(crate) mod share;
mod share_queues;
pub(crate) mod share_records;
mod sizes;
mod static_joins;
pub(crate) mod topics;
pub(crate) mod transactions;

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::tasks::transactions::TRANSACTION_TIMEOUT_MAX;
use sprawl_server_service::Service;
use sprawl_server_service::cluster::kafka_address::DEFAULT_LISTENER;

use crate::Authentication;
use sizes::SizeLimits;

/// The Kafka operations of one node. Clones share their state.
#[derive(Clone, Debug)]
pub struct Kafka {
    pub(crate) service: Service,
    state: Arc<KafkaState>,
    pub(crate) sizes: SizeLimits,
    /// The name of the listener on which requests arrive.
    listener: Arc<str>,
    pub(crate) authentication: Arc<Authentication>,
}

#[derive(Debug, Default)]
struct KafkaState {
    default_partitions: Option<u32>,
    transaction_timeout_max: Option<Duration>,
    compression: compression::ProducedCompression,
    redirects: racks::Redirects,
    regexes: regex::RegexCache,
    share_queues: share_queues::ShareQueues,
    static_joins: static_joins::StaticJoins,
}

impl Kafka {
    /// Creates the state of a listener. `default_partitions` replaces the usual number of
    /// partitions for a topic whose creator gives none.
    pub fn new(
        service: Service,
        default_partitions: Option<u32>,
        transaction_timeout_max: Option<Duration>,
        request_limit: Option<usize>,
    ) -> Self {
        let state = Arc::new(KafkaState {
            default_partitions,
            transaction_timeout_max,
            ..KafkaState::default()
        });
        Self {
            sizes: SizeLimits::new(service.limits(), request_limit),
            service,
            state,
            listener: DEFAULT_LISTENER.into(),
            authentication: Arc::default(),
        }
    }

    /// Returns the same operations for the clients of another listener.
    #[must_use]
    pub fn on_listener(&self, name: &str, authentication: Authentication) -> Self {
        Self { listener: name.into(), authentication: Arc::new(authentication), ..self.clone() }
    }

    /// Returns the longest transaction timeout that a producer may request.
    pub(crate) fn transaction_timeout_max(&self) -> Duration {
        self.state.transaction_timeout_max.unwrap_or(TRANSACTION_TIMEOUT_MAX)
    }

    /// Returns this node's listeners as `NAME://HOST:PORT,...`.
    pub(crate) fn advertised_listeners(&self) -> String {
        let all = self.service.cluster().kafka_listeners().iter();
        all.map(|(name, address)| format!("{name}://{address}")).collect::<Vec<_>>().join(",")
    }
}
