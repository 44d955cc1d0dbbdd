//! Validates the options of trusted proxies.

use sprawl_server_service::clients::TrustedProxies;

use super::options::OptionId;
use super::{Config, ConfigError, RawOptions};

impl RawOptions {
    pub(super) fn proxies(&self, config: &Config) -> Result<TrustedProxies, ConfigError> {
        let protocols = &config.protocols;
        let mut bound = vec![config.http];
        bound.extend(config.health.into_iter().chain(protocols.grpc));
        bound.extend(protocols.kafka.as_ref().map(|listener| listener.bind));
        bound.extend(protocols.mqtt.as_ref().map(|listener| listener.bind));
        bound.extend(config.kafka_listeners.iter().map(|listener| listener.address.bind));
        bound.extend(config.mqtt_listeners.iter().map(|listener| listener.bind));
        let listening: Vec<u16> = bound.iter().map(|address| address.port()).collect();
        let proxies = self.parsed(OptionId::TrustedProxies, TrustedProxies::parse)?;
        let proxies = proxies.unwrap_or_default();
        let add_ports = |ports: &str| proxies.clone().with_proxy_protocol(ports, &listening);
        let with_ports = self.parsed(OptionId::ProxyProtocol, add_ports)?;
        Ok(with_ports.unwrap_or(proxies))
    }
}
