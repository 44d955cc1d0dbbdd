//! Binds the named Kafka listeners, and chooses the addresses that Kafka clients get.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, ensure};
use sprawl_server::config::{Config, KafkaListenerConfig, ListenerConfig};
use sprawl_server::kafka_listeners::{KafkaListener, KafkaOptions};
use sprawl_server_service::settings::{AdvertisedAddress, Limits, SecuritySettings};

/// Binds the named listeners. `resolved` is the IP address of `--advertise-addr`.
pub(super) fn bind(
    config: &Config,
    resolved: IpAddr,
    security: &mut SecuritySettings,
) -> anyhow::Result<KafkaOptions> {
    check_request_size(config)?;
    let mut listeners = Vec::new();
    for own in &config.kafka_listeners {
        let context = || format!("listener {} of --kafka-listeners", own.name);
        listeners.push(open(own, config, resolved, security).with_context(context)?);
    }
    Ok(KafkaOptions {
        listeners,
        default_partitions: config.protocols.kafka_default_partitions,
        transaction_timeout_max: config.kafka_transaction_timeout_max,
        request_bytes_max: config.kafka_request_bytes_max,
    })
}

/// Returns the address for clients. It keeps the name in `--advertise-addr`, which a certificate
/// may hold, unless the listener is bound to another address.
pub(super) fn advertised(
    listener: &ListenerConfig,
    bound: SocketAddr,
    config: &Config,
    resolved: IpAddr,
) -> AdvertisedAddress {
    if bound.ip().is_unspecified() || bound.ip() == resolved {
        return listener.advertised(&config.advertise.0, bound.port());
    }
    listener.advertised(&bound.ip().to_string(), bound.port())
}

/// Fails if a listener asks for credentials that the node cannot verify.
pub(super) fn check_authentication(
    own: &KafkaListenerConfig,
    security: &SecuritySettings,
) -> anyhow::Result<()> {
    let is_open = own.authentication.as_ref().is_none_or(|it| it.is_anonymous());
    ensure!(
        is_open || security.requires_authentication(),
        "auth requires authentication on the node; set --admin-token, or auth=none"
    );
    Ok(())
}

/// Fails if a named listener advertises a wildcard address.
pub(super) fn check_reachable(address: &AdvertisedAddress) -> anyhow::Result<()> {
    ensure!(
        !address.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()),
        "clients cannot reach {address}; add advertise=HOST"
    );
    Ok(())
}

/// Fails if the node's memory has no room for a request of `--kafka-max-request-size`.
pub(super) fn check_request_size(config: &Config) -> anyhow::Result<()> {
    let room = crate::memory_limit::request_budget(Limits::default().bodies_bytes_max, config);
    ensure!(
        config.kafka_request_bytes_max.is_none_or(|bytes| bytes <= room),
        "--kafka-max-request-size: the node's memory has room for {} MiB; lower the size, or raise \
         --memory-limit",
        room >> 20
    );
    Ok(())
}

fn open(
    own: &KafkaListenerConfig,
    config: &Config,
    resolved: IpAddr,
    security: &mut SecuritySettings,
) -> anyhow::Result<KafkaListener> {
    let name = own.name.as_str();
    let at = own.address.bind;
    let authentication = own.authentication.clone().unwrap_or_default();
    let is_on = security.requires_authentication();
    let is_anonymous = authentication.is_anonymous();
    check_authentication(own, security)?;
    let socket =
        crate::listeners::bind_socket(at).with_context(|| format!("cannot listen on {at}"))?;
    let address = advertised(&own.address, socket.local_addr()?, config, resolved);
    check_reachable(&address)?;
    let tls = own.tls.is_some();
    let authenticates = is_on && !is_anonymous;
    if !(at.ip().to_canonical().is_loopback() || (tls && authenticates)) {
        tracing::warn!(
            listener = name,
            tls,
            authenticates,
            "a Kafka listener beyond loopback lacks TLS or authentication"
        );
    }
    let tls = crate::tls::of_listener(format!("kafka:{name}"), own.tls.as_ref(), config, security)?;
    Ok(KafkaListener { name: name.to_owned(), socket, advertised: address, authentication, tls })
}
