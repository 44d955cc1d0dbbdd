//! The protocol-neutral service layer: every operation that a client can request of a node.
//!
//! Front ends decode a request, call a method of [`Service`], and encode the result. Validation,
//! quotas, admission and deadlines live here, and only this layer sends requests to the node.
//! Each module adds the operations of one area. A feature with state of its own, such as Kafka or
//! mirrors, is a crate above this one, with a type that holds a [`Service`].
//!
//! This crate is internal. The stable paths are those of `sprawl-server`.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use sprawl_core::time::WallTime;
use sprawl_io::handle::NodeHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::host::Host;
use crate::settings::{AdvertisedAddress, Features, Limits, SecuritySettings, Settings};

pub mod access;
pub mod archive;
pub mod audit;
pub mod auth;
pub mod authentication;
pub mod authorization;
pub mod catalog;
pub mod cluster;
mod connected;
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
pub mod owners;
pub mod pools;
pub mod quotas;
pub mod response;
pub mod schemas;
pub mod settings;
#[cfg_attr(madsim, path = "spans/simulated.rs")]
pub(crate) mod spans;
pub mod statistics;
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

use access::budget::ByteBudget;
use access::quota::ClientQuotas;
use groups::sessions::MemberSessions;
use id_generator::IdGenerator;
use messages::admission::AdmissionGate;
use monitor::Monitor;

/// The version of this build, as reported by `--version`, `/health` and the metrics.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The operations of one node. Clones share their state.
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
    /// Whether a readiness probe has found the node's replicas complete.
    has_caught_up: AtomicBool,
    /// Whether a request has found the node registered.
    has_joined: AtomicBool,
    ids: IdGenerator,
    authenticator: authentication::Authenticator,
    clients: Arc<clients::Registry>,
    members: MemberSessions,
    gate: AdmissionGate,
    quotas: Arc<ClientQuotas>,
    read_budget: ByteBudget,
    frame_budget: ByteBudget,
    large_request_budget: ByteBudget,
    memory: memory::MemoryState,
    quota_state: quotas::QuotaState,
    pools: pools::PoolState,
    actors: owners::ActorSources,
    monitor: Option<Arc<Monitor>>,
    shutdown: CancellationToken,
    resizes: topics::resize::ResizeCounters,
    stray_keys: messages::tombstones::StrayKeyCache,
    insight: Option<insight::Insight>,
    security: SecuritySettings,
    authorization: authorization::AuthorizationCounters,
    access_edits: tokio::sync::Mutex<()>,
    audit: audit::AuditLog,
    kafka: statistics::kafka::KafkaStatistics,
    /// The address at which clients reach the Kafka listener; unset if it is off.
    kafka_listeners: OnceLock<Vec<(String, AdvertisedAddress)>>,
    mqtt: statistics::mqtt::MqttStatistics,
    /// Unset if the MQTT listener is off.
    mqtt_mapping: OnceLock<Box<dyn mqtt::TopicMapping>>,
    schemas: schemas::SchemaState,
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
        let Settings { address, entropy, host, limits, in_memory } = settings;
        let Features { insight, monitor, security, .. } = features;
        let me = node.identity();
        let prefix = format!("{}{}-", connected::id_prefix(me.disk), me.boot.0);
        let clients = clients::Registry::new(me.name.clone(), prefix);
        Self(Arc::new(Shared {
            node,
            address,
            started: Instant::now(),
            host,
            limits,
            in_memory,
            has_joined: AtomicBool::new(false),
            has_caught_up: AtomicBool::new(false),
            ids: IdGenerator::new(entropy),
            authenticator: authentication::Authenticator::new(&entropy),
            clients,
            members: MemberSessions::default(),
            gate: AdmissionGate::new(limits.bodies_bytes_max / 4),
            quotas: ClientQuotas::new(limits.bodies_bytes_max),
            read_budget: ByteBudget::new(limits.bodies_bytes_max / 2),
            frame_budget: ByteBudget::new(limits.body_bytes_max.max(limits.bodies_bytes_max / 2)),
            large_request_budget: ByteBudget::new(limits.bodies_bytes_max),
            memory: memory::MemoryState::default(),
            quota_state: quotas::QuotaState::default(),
            pools: pools::PoolState::default(),
            actors: owners::ActorSources::default(),
            monitor: monitor.map(Monitor::new),
            shutdown,
            resizes: topics::resize::ResizeCounters::default(),
            stray_keys: messages::tombstones::StrayKeyCache::default(),
            insight: insight.map(insight::Insight::new),
            security,
            authorization: authorization::AuthorizationCounters::default(),
            access_edits: tokio::sync::Mutex::new(()),
            audit: audit::AuditLog::default(),
            kafka: statistics::kafka::KafkaStatistics::default(),
            kafka_listeners: OnceLock::new(),
            mqtt: statistics::mqtt::MqttStatistics::default(),
            mqtt_mapping: OnceLock::new(),
            schemas: schemas::SchemaState::default(),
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
