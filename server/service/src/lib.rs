//! The protocol-neutral service layer: every operation that a client can request of a node.
//!
//! Front ends decode a request, call an operation, and encode the result. Validation, quotas,
//! admission and deadlines live here, and only this layer sends requests to the node.
//!
//! [`Service`] has what all operations share: the node, its view, and its clients. Each area has a
//! handle with its own state and operations, as in `service.topics().list(..)`. A larger feature,
//! such as Kafka or mirrors, is a crate above this one, with a type that holds a [`Service`].

use std::sync::Arc;

use sprawl_core::time::WallTime;
use sprawl_io::handle::NodeHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::host::Host;
use crate::settings::{Features, Limits, SecuritySettings, Settings};

pub mod access;
pub mod archive;
mod areas;
pub mod audit;
pub mod auth;
pub mod authentication;
pub mod authorization;
pub mod catalog;
pub mod cluster;
mod connected;
pub mod consequences;
pub(crate) mod error;
pub mod groups;
pub mod hosts;
pub(crate) mod id_generator;
pub mod insight;
mod key_order;
pub mod memory;
pub mod messages;
pub mod monitor;
pub mod mqtt;
pub mod net;
pub mod origins;
pub mod overload;
pub mod owners;
pub mod pools;
pub mod quotas;
pub mod response;
pub mod schemas;
pub mod settings;
#[cfg_attr(madsim, path = "spans/simulated.rs")]
pub(crate) mod spans;
pub mod statistics;
pub mod text_filter;
#[cfg(not(madsim))]
pub mod tls;
pub mod tls_options;
pub mod topics;

pub use access::caller::{Caller, ClientCertificate, Protocol};
pub use cluster::node::SHARDS_WAIT_MAX;
pub use error::{ErrorKind, ServiceError};
pub use messages::fetch::{MESSAGES_MAX, WAIT_MAX};
pub use response::Page;
pub use sprawl_server_clients as clients;
pub use sprawl_server_host as host;
#[cfg(not(madsim))]
pub use sprawl_server_telemetry as telemetry;

use access::budget::{ByteBudget, produce_budgets};
use access::quota::ClientQuotas;
use areas::Areas;
use id_generator::IdGenerator;

/// The version of this build, as reported by `--version`, `/health` and the metrics.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The service layer of one node. Clones share their state.
#[derive(Clone, Debug)]
pub struct Service(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    node: NodeHandle,
    address: String,
    started: Instant,
    host: Option<Arc<dyn Host>>,
    limits: Limits,
    in_memory: bool,
    ids: IdGenerator,
    clients: Arc<clients::Registry>,
    quotas: Arc<ClientQuotas>,
    read_budget: ByteBudget,
    frame_budget: ByteBudget,
    large_request_budget: ByteBudget,
    produce_budgets: Vec<ByteBudget>,
    shutdown: CancellationToken,
    security: SecuritySettings,
    areas: Areas,
    kafka: statistics::kafka::KafkaStatistics,
    mqtt: statistics::mqtt::MqttStatistics,
    #[cfg(not(madsim))]
    grpc: statistics::grpc::GrpcStatistics,
}

impl Service {
    /// Creates the service of a running node. Cancelling `shutdown` ends long polls early.
    pub fn new(
        node: NodeHandle,
        settings: Settings,
        features: Features,
        shutdown: CancellationToken,
    ) -> Self {
        let Features { insight, monitor, security, .. } = features;
        let areas = Areas::new(&settings, insight, monitor);
        let Settings { address, entropy, host, limits, in_memory } = settings;
        let me = node.identity();
        let prefix = format!("{}{}-", connected::id_prefix(me.disk), me.boot.0);
        let clients = clients::Registry::new(me.name.clone(), prefix);
        let produce_budgets = produce_budgets(limits.bodies_bytes_max, node.shard_count());
        Self(Arc::new(Shared {
            node,
            address,
            started: Instant::now(),
            host,
            limits,
            in_memory,
            ids: IdGenerator::new(entropy),
            clients,
            quotas: ClientQuotas::new(limits.bodies_bytes_max),
            read_budget: ByteBudget::new(limits.bodies_bytes_max / 2),
            frame_budget: ByteBudget::new(limits.body_bytes_max.max(limits.bodies_bytes_max / 2)),
            large_request_budget: ByteBudget::new(limits.bodies_bytes_max),
            produce_budgets,
            shutdown,
            security,
            areas,
            kafka: statistics::kafka::KafkaStatistics::default(),
            mqtt: statistics::mqtt::MqttStatistics::default(),
            #[cfg(not(madsim))]
            grpc: statistics::grpc::GrpcStatistics::default(),
        }))
    }

    /// Returns the configured limits on requests and connections.
    pub fn limits(&self) -> &Limits {
        &self.0.limits
    }

    /// Returns the wall clock's time, against which credentials expire.
    pub fn now(&self) -> WallTime {
        sprawl_server_formats::duration::wall_now()
    }

    /// Returns a new random id.
    pub fn generate_id(&self) -> String {
        self.0.ids.generate()
    }

    /// Returns a new random number.
    pub fn random_number(&self) -> u64 {
        self.0.ids.number()
    }

    /// Returns the handle of the node. It checks no permission or quota.
    pub fn node(&self) -> &NodeHandle {
        &self.0.node
    }

    /// Returns the source of the host's statistics; `None` in simulation.
    pub fn host(&self) -> Option<&Arc<dyn Host>> {
        self.0.host.as_ref()
    }

    /// Returns whether the node runs without a data directory.
    pub(crate) fn is_in_memory(&self) -> bool {
        self.0.in_memory
    }

    /// Returns the counts of the clients' connections and request bodies.
    pub(crate) fn client_quotas(&self) -> &ClientQuotas {
        &self.0.quotas
    }

    /// Returns the node's security settings.
    pub fn security(&self) -> &SecuritySettings {
        &self.0.security
    }

    /// Returns the token that is cancelled when the server starts to shut down.
    pub fn shutdown_token(&self) -> &CancellationToken {
        &self.0.shutdown
    }

    /// Completes when the server starts to shut down.
    pub async fn shutting_down(&self) {
        self.0.shutdown.cancelled().await;
    }
}
