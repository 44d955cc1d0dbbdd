//! Binds the ports for clients, and divides the file descriptors among their connections.

use std::io;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, anyhow};
use sprawl_server::config::{Config, ListenerConfig, ProtocolConfig};
use sprawl_server::mqtt_listeners::MqttListener;
use sprawl_server::serve::ProtocolListeners;
use sprawl_server_service::settings::{AdvertisedAddress, Limits, SecuritySettings};
use tokio::net::{TcpListener, TcpSocket};

/// Listen backlog. The kernel may cap it at a lower value.
const ACCEPT_QUEUE_MAX: u32 = 1_024;
/// The file descriptors that connections never take, however low the limit is. An idle node has
/// about 60 open, and fails if it cannot open another, as when it raises the directory format.
const RESERVED_DESCRIPTORS: usize = 96;

/// The bound ports of the protocols besides HTTP.
pub(super) struct BoundProtocols {
    kafka: Option<TcpListener>,
    mqtt: Option<TcpListener>,
    grpc: Option<TcpListener>,
    config: ProtocolConfig,
}

/// The maximum numbers of concurrent client connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ConnectionLimits {
    /// The limit of HTTP, Kafka and gRPC together.
    pub(super) shared: usize,
    /// The limit of MQTT, if its listener is on.
    mqtt: Option<usize>,
}

impl BoundProtocols {
    /// Binds the port of each protocol that is on.
    pub(super) fn bind(config: ProtocolConfig) -> anyhow::Result<Self> {
        let bind = |what, at: Option<SocketAddr>| at.map(|at| listen(what, at)).transpose();
        Ok(Self {
            kafka: bind("kafka", config.kafka.as_ref().map(|kafka| kafka.bind))?,
            mqtt: bind("mqtt", config.mqtt.as_ref().map(|mqtt| mqtt.bind))?,
            grpc: bind("grpc", config.grpc)?,
            config,
        })
    }

    /// Returns the listeners for the server. `resolved` is the IP address of `--advertise-addr`.
    pub(super) fn into_listeners(
        self,
        node: &Config,
        resolved: IpAddr,
        limits: ConnectionLimits,
        security: &mut SecuritySettings,
    ) -> anyhow::Result<ProtocolListeners> {
        let Self { kafka, mqtt, grpc, config } = self;
        let kafka = kafka
            .zip(config.kafka)
            .map(|(listener, config)| advertise_kafka(listener, config, node, resolved));
        Ok(ProtocolListeners {
            kafka: kafka.transpose()?,
            kafka_options: crate::kafka::bind(node, resolved, security)?,
            mqtt_listeners: bind_mqtt(node, security)?,
            mqtt: mqtt.zip(config.mqtt.map(|mqtt| mqtt.settings)),
            mqtt_connections_max: limits.mqtt,
            grpc,
        })
    }
}

impl ConnectionLimits {
    /// Fits the limits to the process's limit on file descriptors.
    pub(super) fn of_process(config: &ProtocolConfig) -> Self {
        let descriptors = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        let descriptors = descriptors.map_or(usize::MAX, |descriptors| descriptors as usize);
        let wanted = config.mqtt.as_ref().map(|mqtt| mqtt.connections_max);
        let limits = Self::within(descriptors, wanted);
        if limits.mqtt < wanted {
            tracing::info!(
                descriptors,
                mqtt_connections_max = limits.mqtt,
                "the file descriptor limit allows fewer MQTT connections than configured"
            );
        }
        limits
    }

    /// Leaves at least a quarter of the descriptors to the database, which fails if it runs out,
    /// and to peers. MQTT leaves at least an eighth to the other protocols.
    fn within(descriptors: usize, mqtt: Option<usize>) -> Self {
        let eighth = descriptors / 8;
        let all = (6 * eighth).min(descriptors.saturating_sub(RESERVED_DESCRIPTORS));
        let mqtt = mqtt.map(|wanted| wanted.min(5 * eighth).min(all).max(1));
        let left = all.saturating_sub(mqtt.unwrap_or(0));
        let shared = Limits::default().connections_max.min(descriptors / 2).min(left).max(1);
        Self { shared, mqtt }
    }
}

/// Binds the further MQTT listeners.
fn bind_mqtt(
    config: &Config,
    security: &mut SecuritySettings,
) -> anyhow::Result<Vec<MqttListener>> {
    let mut listeners = Vec::new();
    let warn_if_exposed = |address: SocketAddr, tls: bool, authenticates: bool| {
        if !(address.ip().to_canonical().is_loopback() || (tls && authenticates)) {
            tracing::warn!(
                %address,
                tls,
                authenticates,
                "an MQTT listener beyond loopback lacks TLS or authentication"
            );
        }
    };
    let authenticates = security.requires_authentication();
    if let Some(own) = config.protocols.mqtt.as_ref().filter(|it| it.bind.ip() != config.http.ip())
    {
        warn_if_exposed(own.bind, security.tls.is_some(), authenticates);
    }
    for own in &config.mqtt_listeners {
        let context = || format!("listener {} of --mqtt-listeners", own.bind);
        let socket = bind_socket(own.bind).with_context(context)?;
        let label = format!("mqtt:{}", socket.local_addr()?);
        let tls = crate::tls::of_listener(label, own.tls.as_ref(), config, security);
        let tls = tls.with_context(context)?;
        warn_if_exposed(own.bind, tls.is_some(), authenticates);
        listeners.push(MqttListener { socket, tls });
    }
    Ok(listeners)
}

/// Binds a listener with `SO_REUSEADDR`, so that lingering connections of a previous process do not
/// block the port.
pub(super) fn bind_socket(at: SocketAddr) -> io::Result<TcpListener> {
    let socket = if at.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(at)?;
    socket.listen(ACCEPT_QUEUE_MAX)
}

/// Like [`bind_socket`], with advice in the error.
pub(super) fn listen(what: &str, at: SocketAddr) -> anyhow::Result<TcpListener> {
    bind_socket(at).map_err(|error| {
        let hint = bind_hint(what, at.port(), &error);
        anyhow!("cannot listen on {at}: {error}; {hint}")
    })
}

/// Returns advice for a failure to bind. `what` is the prefix of the relevant flags.
pub(super) fn bind_hint(what: &str, port: u16, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrNotAvailable => {
            // The other ports for clients are bound on the address of the HTTP API.
            let what = if matches!(what, "bind" | "mqtt") { what } else { "http" };
            format!("set --{what}-addr to an address of this machine")
        }
        _ => format!("set --{what}-port to a port other than {port}"),
    }
}

/// Returns the part of the startup line that names the listeners, such as `MQTT on ADDRESS, `.
pub(super) fn describe(protocols: &ProtocolListeners) -> io::Result<String> {
    let named = &protocols.kafka_options;
    let kafka = protocols.kafka.as_ref().map(|(listener, _)| listener);
    let mqtt = protocols.mqtt.as_ref().map(|(listener, _)| listener);
    [("Kafka", kafka), ("MQTT", mqtt), ("gRPC", protocols.grpc.as_ref())]
        .into_iter()
        .filter_map(|(name, listener)| Some((name.to_owned(), listener?)))
        .chain(named.listeners.iter().map(|one| (format!("Kafka {}", one.name), &one.socket)))
        .chain(protocols.mqtt_listeners.iter().map(|one| ("MQTT".to_owned(), &one.socket)))
        .map(|(name, listener)| Ok(format!("{name} on {}, ", listener.local_addr()?)))
        .collect()
}

/// Pairs the Kafka listener with the address that clients get in metadata responses.
fn advertise_kafka(
    listener: TcpListener,
    config: ListenerConfig,
    node: &Config,
    resolved: IpAddr,
) -> anyhow::Result<(TcpListener, AdvertisedAddress)> {
    let bound = listener.local_addr().context("cannot get the address of the Kafka listener")?;
    let address = crate::kafka::advertised(&config, bound, node, resolved);
    if address.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        tracing::warn!(
            %address,
            "Kafka clients on other machines cannot reach this address; set --kafka-advertise-addr"
        );
    }
    Ok((listener, address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_descriptors_to_the_database_and_to_each_other() {
        for (descriptors, wanted, shared, mqtt) in [
            (100, None, 4, None),
            (200, None, 100, None),
            (65_536, None, 10_000, None),
            (1_024, Some(10), 512, Some(10)),
            (20_000, Some(50_000), 2_500, Some(12_500)),
            (usize::MAX, Some(50_000), 10_000, Some(50_000)),
        ] {
            let limits = ConnectionLimits::within(descriptors, wanted);
            assert_eq!(limits, ConnectionLimits { shared, mqtt }, "{descriptors}");
        }
    }
}
