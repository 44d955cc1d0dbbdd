//! Starts the listeners of all protocols, and drains connections on shutdown.

use std::convert::Infallible;
use std::future::Future;
use std::sync::Arc;

use sprawl_io::handle::NodeHandle;
use sprawl_server_backups::Backups;
use sprawl_server_http::api;
use sprawl_server_http::api::{ApiState, ClientListener, ListenerProtocol, StartOption};
use sprawl_server_http::net::connection::{ConnectionContext, PING_INTERVAL, serve_connection};
use sprawl_server_jobs::{Connectors, Jobs};
use sprawl_server_kafka::{Authentication, Kafka};
use sprawl_server_mirrors::Mirrors;
use sprawl_server_mqtt::{Mqtt, MqttSettings};
use sprawl_server_service::Service;
use sprawl_server_service::access::quota::ConnectionPermit;
use sprawl_server_service::clients::{ClientProtocol, TrustedProxies};
use sprawl_server_service::cluster::kafka_address::DEFAULT_LISTENER;
use sprawl_server_service::origins::AllowedOrigins;
use sprawl_server_service::settings::{
    AdvertisedAddress, Features, MQTT_CONNECTIONS_DEFAULT, SecuritySettings, Settings,
};
use sprawl_server_warnings::Warnings;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use crate::accept::{AcceptLoop, ConnectionSlots};
use crate::front_ends::{self, MqttFrontEnd};
use crate::kafka_listeners::{KafkaListener, KafkaOptions};
use crate::mqtt_listeners::MqttListener;

/// Maximum number of concurrent connections on the health port.
const HEALTH_CONNECTIONS_MAX: usize = 64;

/// The sockets on which a node accepts clients.
#[derive(Debug)]
pub struct Listeners {
    /// Serves the full API.
    pub api: TcpListener,
    /// Serves only the health endpoints. Its connections do not count towards the client connection
    /// limit, and it keeps serving until the process exits.
    pub health: Option<TcpListener>,
    /// Serve the other protocols.
    pub protocols: ProtocolListeners,
    /// The proxies that may report the address of a client.
    pub proxies: TrustedProxies,
}

impl Listeners {
    /// Creates listeners that serve only the HTTP API, and trust no proxy.
    #[must_use]
    pub fn new(api: TcpListener) -> Self {
        let protocols = ProtocolListeners::default();
        Self { api, health: None, protocols, proxies: TrustedProxies::default() }
    }
}

/// The sockets of the protocols besides HTTP. By default, all are off.
#[derive(Debug, Default)]
pub struct ProtocolListeners {
    /// The Kafka listener, and the address at which clients reach it.
    pub kafka: Option<(TcpListener, AdvertisedAddress)>,
    /// The named Kafka listeners, and the limits of all.
    pub kafka_options: KafkaOptions,
    /// The MQTT listener, and its settings.
    pub mqtt: Option<(TcpListener, MqttSettings)>,
    /// The further MQTT listeners. They are served only if the default one is on.
    pub mqtt_listeners: Vec<MqttListener>,
    /// Maximum number of MQTT connections; `None` means [`MQTT_CONNECTIONS_DEFAULT`]. They have a
    /// limit of their own, so that many idle devices do not keep other clients out.
    pub mqtt_connections_max: Option<usize>,
    /// The gRPC listener.
    #[cfg(not(madsim))]
    pub grpc: Option<TcpListener>,
}

/// Serves the clients of `node` until `stop` completes. `GET /status/config` lists `shown`.
///
/// It then stops accepting connections, ends long polls, and finishes in-flight requests. It
/// returns when the last connection has closed, or after [`Limits::drain_wait_max`]. The node keeps
/// running; the caller shuts it down afterwards.
pub async fn serve(
    listeners: Listeners,
    node: NodeHandle,
    settings: Settings,
    features: Features,
    shown: Vec<StartOption>,
    stop: impl Future<Output = ()>,
) {
    let protocols = listeners.protocols;
    let security = features.security.clone();
    let limits = settings.limits;
    let origins = features.origins.clone();
    let shutdown = CancellationToken::new();
    let service = Service::new(node, settings, features, shutdown.clone());
    let ports = describe(&listeners.api, &protocols, &security);
    let state = start_features(&service, ports, shown);
    #[cfg(not(madsim))]
    let metric_export = api::start_metric_export(&state);
    let proxies = &Arc::new(listeners.proxies);
    let acceptor =
        Acceptor { service: &service, security: &security, shutdown: &shutdown, proxies };
    if let Some(listener) = listeners.health {
        let router = api::health_router(state.clone(), origins.clone());
        let ctx = ConnectionContext {
            router,
            short_path: None,
            limits,
            ping_interval: PING_INTERVAL,
            stopping: CancellationToken::new(),
        };
        let slots = ConnectionSlots::new(HEALTH_CONNECTIONS_MAX);
        let accept_loop = acceptor.of(&listener, ClientProtocol::Http, &slots, false);
        tokio::spawn(accept_loop.run(listener, ctx, spawn_plain));
    }
    let slots = ConnectionSlots::new(limits.connections_max);
    let mqtt_slots =
        ConnectionSlots::new(protocols.mqtt_connections_max.unwrap_or(MQTT_CONNECTIONS_DEFAULT));
    service.pools().limit_mqtt_connections(mqtt_slots.count);
    let accepting = acceptor.http(
        listeners.api,
        &slots,
        api::router(state.clone(), origins.clone()),
        api::ShortPath::new(state, origins.clone()),
        ClientProtocol::Http,
    );
    let kafka = acceptor.kafka(protocols.kafka, protocols.kafka_options, &slots);
    let mqtt = protocols.mqtt.map(|(socket, settings)| {
        acceptor.mqtt(socket, settings, protocols.mqtt_listeners, origins, &mqtt_slots)
    });
    #[cfg(not(madsim))]
    let grpc = protocols.grpc.map(|listener| {
        let router = sprawl_server_grpc::router(service.clone());
        acceptor.http(listener, &slots, router, None, ClientProtocol::Grpc)
    });
    #[cfg(madsim)]
    let grpc = None::<std::future::Pending<Infallible>>;
    tokio::select! {
        biased;
        () = stop => {}
        never = accepting => match never {},
        never = if_on(kafka) => match never {},
        never = if_on(mqtt) => match never {},
        never = if_on(grpc) => match never {},
        never = service.clients().run() => match never {},
        never = service.quotas().meter_dead_letters() => match never {},
    }
    shutdown.cancel();
    drain(&service, &slots, &mqtt_slots).await;
    #[cfg(not(madsim))]
    futures_util::future::OptionFuture::from(metric_export).await;
}

/// Starts the background work of a node, and returns the state of its HTTP API.
fn start_features(
    service: &Service,
    ports: Vec<ClientListener>,
    shown: Vec<StartOption>,
) -> ApiState {
    let jobs = Jobs::start(service.clone());
    service.actors().register(Arc::new(|service, view| service.topics().dead_letter_actors(view)));
    service.monitoring().start();
    service.audit().start();
    service.insights().start();
    let connectors = Connectors::start(service.clone());
    let mirrors = Mirrors::start(service.clone());
    let readers = (jobs.clone(), connectors.clone(), mirrors.clone());
    let features = (jobs, connectors, mirrors, Backups::start(service.clone()));
    let warnings = Warnings::start(service.clone(), readers);
    let state = ApiState::new(service.clone(), features, warnings, ports, shown, crate::COMMIT);
    service.authentication().log_credentials();
    state
}

/// Waits for the connections to close, and saves the metrics history and the audit log.
async fn drain(service: &Service, slots: &ConnectionSlots, mqtt_slots: &ConnectionSlots) {
    let closed = futures_util::future::join(slots.drained(), mqtt_slots.drained());
    let closed = tokio::time::timeout(service.limits().drain_wait_max, closed);
    // The handover of leadership waits for both, so they overlap.
    let (drained, ()) =
        futures_util::future::join(closed, service.monitoring().save_history()).await;
    if drained.is_err() {
        tracing::warn!("timed out draining connections; closing the remaining ones");
    }
    service.clients().summarize();
    service.audit().flush().await;
}

/// Lists the ports for clients.
#[cfg_attr(madsim, expect(unused_variables, reason = "TLS is not simulated"))]
fn describe(
    api: &TcpListener,
    protocols: &ProtocolListeners,
    security: &SecuritySettings,
) -> Vec<ClientListener> {
    #[cfg(not(madsim))]
    let tls = security.tls.is_some();
    #[cfg(madsim)]
    let tls = false;
    #[cfg(not(madsim))]
    let grpc = protocols.grpc.as_ref();
    #[cfg(madsim)]
    let grpc = None;
    let all = [
        (ListenerProtocol::Http, Some(api)),
        (ListenerProtocol::Kafka, protocols.kafka.as_ref().map(|(listener, _)| listener)),
        (ListenerProtocol::Mqtt, protocols.mqtt.as_ref().map(|(listener, _)| listener)),
        (ListenerProtocol::Grpc, grpc),
    ];
    let bound = all.into_iter().filter_map(|(protocol, listener)| {
        Some(ClientListener::new(protocol, listener?.local_addr().ok()?, tls))
    });
    let named = protocols.kafka_options.listeners.iter().filter_map(|listener| {
        #[cfg(not(madsim))]
        let tls = listener.tls.is_some();
        Some(ClientListener::new(ListenerProtocol::Kafka, listener.socket.local_addr().ok()?, tls))
    });
    let further = protocols.mqtt_listeners.iter().filter_map(|listener| {
        #[cfg(not(madsim))]
        let tls = listener.tls.is_some();
        Some(ClientListener::new(ListenerProtocol::Mqtt, listener.socket.local_addr().ok()?, tls))
    });
    bound.chain(named).chain(further).collect()
}

/// The state that the accept loops of all ports for clients share.
#[derive(Clone, Copy)]
struct Acceptor<'a> {
    service: &'a Service,
    security: &'a SecuritySettings,
    shutdown: &'a CancellationToken,
    proxies: &'a Arc<TrustedProxies>,
}

impl Acceptor<'_> {
    fn of(
        self,
        listener: &TcpListener,
        protocol: ClientProtocol,
        slots: &ConnectionSlots,
        requires_tls: bool,
    ) -> AcceptLoop {
        let service = self.service.clone();
        let proxies = self.proxies.clone();
        let is_local = listener.local_addr().is_ok_and(|at| at.ip().to_canonical().is_loopback());
        let is_unguarded = is_local && !self.security.requires_authentication();
        // With TLS, the client has checked the name against the certificate.
        let hosts = self.security.allowed_hosts.for_port(is_unguarded).filter(|_| !requires_tls);
        AcceptLoop { service, protocol, slots: slots.clone(), proxies, hosts }
    }

    /// Advertises the Kafka listeners at once, and returns their accept loops if there are any.
    fn kafka(
        self,
        default: Option<(TcpListener, AdvertisedAddress)>,
        options: KafkaOptions,
        slots: &ConnectionSlots,
    ) -> Option<impl Future<Output = Infallible>> {
        let default = default.map(|(socket, advertised)| KafkaListener {
            name: DEFAULT_LISTENER.to_owned(),
            socket,
            advertised,
            authentication: Authentication::default(),
            #[cfg(not(madsim))]
            tls: self.security.tls.clone(),
        });
        let all: Vec<_> = default.into_iter().chain(options.listeners).collect();
        self.service.cluster().advertise_kafka(
            all.iter().map(|one| (one.name.clone(), one.advertised.clone())).collect(),
        );
        if all.is_empty() {
            return None;
        }
        let kafka = Kafka::new(
            self.service.clone(),
            options.default_partitions,
            options.transaction_timeout_max,
            options.request_bytes_max,
        );
        let mut loops = Vec::new();
        for listener in all {
            let kafka = kafka.on_listener(&listener.name, listener.authentication);
            let security = SecuritySettings {
                #[cfg(not(madsim))]
                tls: listener.tls,
                ..self.security.clone()
            };
            loops.push(Box::pin(self.stream(listener.socket, security, slots, kafka)));
        }
        Some(async move { futures_util::future::select_all(loops).await.0 })
    }

    /// Serves all MQTT listeners, which share their sessions and their connection limit.
    async fn mqtt(
        self,
        socket: TcpListener,
        settings: MqttSettings,
        further: Vec<MqttListener>,
        origins: AllowedOrigins,
        slots: &ConnectionSlots,
    ) -> Infallible {
        let default = MqttListener {
            socket,
            #[cfg(not(madsim))]
            tls: self.security.tls.clone(),
        };
        let mqtt = Mqtt::new(self.service.clone(), settings);
        let front_end = MqttFrontEnd { mqtt, origins };
        let loops = [default].into_iter().chain(further).map(|listener| {
            let security = SecuritySettings {
                #[cfg(not(madsim))]
                tls: listener.tls,
                ..self.security.clone()
            };
            Box::pin(self.stream(listener.socket, security, slots, front_end.clone()))
        });
        let mut serving = futures_util::future::select_all(loops.collect::<Vec<_>>());
        tokio::select! {
            biased;
            ended = &mut serving => ended.0,
            () = front_end.mqtt.watch_once_in_use() => serving.await.0,
        }
    }

    /// Serves `router` over HTTP, with TLS if it is configured.
    async fn http(
        self,
        listener: TcpListener,
        slots: &ConnectionSlots,
        router: axum::Router,
        short_path: Option<api::ShortPath>,
        protocol: ClientProtocol,
    ) -> Infallible {
        let ping_interval = match protocol {
            ClientProtocol::Grpc => sprawl_server_service::net::liveness::PING_INTERVAL,
            _ => PING_INTERVAL,
        };
        #[cfg(not(madsim))]
        let spawn = api_connection_server(self.security.tls.clone());
        #[cfg(madsim)]
        let spawn = spawn_plain;
        let ctx = ConnectionContext {
            router,
            short_path,
            limits: *self.service.limits(),
            ping_interval,
            stopping: self.shutdown.clone(),
        };
        let accept_loop = self.of(&listener, protocol, slots, self.security.requires_tls());
        accept_loop.run(listener, ctx, spawn).await
    }

    /// Hands each connection to `front_end`, with TLS if it is configured.
    async fn stream<F: front_ends::FrontEnd>(
        self,
        listener: TcpListener,
        security: SecuritySettings,
        slots: &ConnectionSlots,
        front_end: F,
    ) -> Infallible {
        let service = self.service.clone();
        let accept_loop = self.of(&listener, F::PROTOCOL, slots, security.requires_tls());
        let security = Arc::new(security);
        let spawn = move |socket, permit, front_end: F| {
            front_ends::open(front_end, socket, permit, service.clone(), &security);
        };
        accept_loop.run(listener, front_end, spawn).await
    }
}

/// Runs the accept loop of a listener that is on, and otherwise never completes.
async fn if_on(accepting: Option<impl Future<Output = Infallible>>) -> Infallible {
    match accepting {
        Some(accepting) => accepting.await,
        None => std::future::pending().await,
    }
}

fn spawn_plain(stream: TcpStream, permit: ConnectionPermit, ctx: ConnectionContext) {
    tokio::spawn(serve_connection(stream, permit, ctx));
}

/// Returns the function that spawns the task of an HTTP connection.
#[cfg(not(madsim))]
fn api_connection_server(
    tls: Option<Arc<sprawl_server_service::tls::ClientTls>>,
) -> impl Fn(TcpStream, ConnectionPermit, ConnectionContext) + Clone + Send + 'static {
    use sprawl_server_http::net::https;
    move |stream, permit: ConnectionPermit, ctx| {
        let Some(tls) = tls.clone() else { return spawn_plain(stream, permit, ctx) };
        let connection = permit.connection.clone();
        let permit = move |verified| front_ends::with_certificate(permit, verified);
        tokio::spawn(https::serve_connection(stream, connection, tls, permit, ctx));
    }
}
