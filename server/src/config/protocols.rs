//! The options of the listeners for protocols besides HTTP.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use sprawl_core::cluster::topic::PARTITIONS_MAX;
use sprawl_core::tasks::mqtt::{RETAINED_BYTES_MAX, SUBSCRIPTIONS_MAX};
use sprawl_server_formats::duration;
use sprawl_server_mqtt::{MqttRule, MqttSettings};
use sprawl_server_service::settings::{AdvertisedAddress, MQTT_CONNECTIONS_DEFAULT};
use sprawl_server_service::tls_options::ClientTlsOptions;

use super::listener_text::ListenerError;
use super::options::OptionId;
use super::value_error::ValueError;
use super::{Config, ConfigError, RawOptions, addresses, listener_text};

/// Maximum of `--mqtt-max-connections`.
const MQTT_CONNECTIONS_MAX: u32 = 1_000_000;
/// Maximum of `--mqtt-max-sessions`.
const MQTT_SESSIONS_MAX: u32 = 2_000_000;
/// Maximum number of entries in `--mqtt-listeners`.
const MQTT_LISTENERS_MAX: usize = 16;

/// The validated options of the listeners besides HTTP. By default, all are off.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProtocolConfig {
    /// The Kafka listener, if it is on.
    pub kafka: Option<ListenerConfig>,
    /// The number of partitions of a topic that a Kafka client creates without giving one.
    pub kafka_default_partitions: Option<u32>,
    /// The MQTT listener, if it is on.
    pub mqtt: Option<MqttConfig>,
    /// The listen address for gRPC, if it is on. Port 0 picks a free port.
    pub grpc: Option<SocketAddr>,
}

/// The validated options of the MQTT listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MqttConfig {
    /// The listen address. Port 0 picks a free port.
    pub bind: SocketAddr,
    /// Maximum number of concurrent connections.
    pub connections_max: usize,
    /// The mapping to topics, and the limits on packets and sessions.
    pub settings: MqttSettings,
}

/// A validated entry of `--mqtt-listeners`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MqttListenerConfig {
    /// The listen address. Port 0 picks a free port.
    pub bind: SocketAddr,
    /// The TLS settings, which may be the node's; `None` if TLS is off.
    pub tls: Option<ClientTlsOptions>,
}

/// A listener that tells clients the address at which to reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerConfig {
    /// The listen address. Port 0 picks a free port.
    pub bind: SocketAddr,
    pub(super) advertised_host: Option<String>,
    pub(super) advertised_port: Option<u16>,
}

impl ListenerConfig {
    /// Returns the address for clients, using the defaults for the parts that are not configured.
    #[must_use]
    pub fn advertised(&self, default_host: &str, bound_port: u16) -> AdvertisedAddress {
        AdvertisedAddress {
            host: self.advertised_host.clone().unwrap_or_else(|| default_host.to_owned()),
            port: self.advertised_port.unwrap_or(bound_port),
        }
    }
}

impl RawOptions {
    /// Validates the listeners, which are by default bound on the address of the HTTP API.
    pub(super) fn protocols(&self, http: IpAddr) -> Result<ProtocolConfig, ConfigError> {
        let advertised = self.parsed(OptionId::KafkaAdvertiseAddr, addresses::reachable)?;
        let port = self.port(OptionId::KafkaPort)?;
        if let (None, Some((source, _))) = (port, self.0.get(&OptionId::KafkaAdvertiseAddr)) {
            return Err(ConfigError::Value(source.clone(), "requires --kafka-port".to_owned()));
        }
        let (advertised_host, advertised_port) = advertised.unzip();
        let kafka = port.map(|port| ListenerConfig {
            bind: SocketAddr::new(http, port),
            advertised_host,
            advertised_port: advertised_port.flatten(),
        });
        Ok(ProtocolConfig {
            kafka,
            kafka_default_partitions: self
                .count(OptionId::KafkaDefaultPartitions, PARTITIONS_MAX)?,
            mqtt: self.mqtt(http)?,
            grpc: self.port(OptionId::GrpcPort)?.map(|port| SocketAddr::new(http, port)),
        })
    }

    fn mqtt(&self, http: IpAddr) -> Result<Option<MqttConfig>, ConfigError> {
        let connections = self.count(OptionId::MqttMaxConnections, MQTT_CONNECTIONS_MAX)?;
        let settings = self.mqtt_settings()?;
        let parse = |text: &str| text.parse().map_err(|_| "expected an IP address".to_owned());
        let address = self.parsed(OptionId::MqttAddr, parse)?;
        let port = self.port(OptionId::MqttPort)?;
        let dependent = [OptionId::MqttAddr, OptionId::MqttListeners];
        if let (None, Some((source, _))) = (port, dependent.iter().find_map(|key| self.0.get(key)))
        {
            return Err(ConfigError::Value(source.clone(), "requires --mqtt-port".to_owned()));
        }
        Ok(port.map(|port| MqttConfig {
            bind: SocketAddr::new(address.unwrap_or(http), port),
            connections_max: connections.map_or(MQTT_CONNECTIONS_DEFAULT, |count| count as usize),
            settings,
        }))
    }

    pub(super) fn mqtt_listeners(
        &self,
        config: &Config,
    ) -> Result<Vec<MqttListenerConfig>, ConfigError> {
        let listener = |entry: &str| {
            let (bind, keys) = listener_text::parse(entry, &listener_text::TLS_KEYS, config)?;
            let tls = listener_text::tls(&keys, config.security.tls.options.as_ref())
                .map_err(ListenerError::Tls)?;
            Ok(MqttListenerConfig { bind, tls })
        };
        let all = self.parsed(OptionId::MqttListeners, |text| {
            let entries = text.split(',').map(str::trim).filter(|entry| !entry.is_empty());
            if entries.clone().count() > MQTT_LISTENERS_MAX {
                return Err(ListenerError::TooMany { max: MQTT_LISTENERS_MAX });
            }
            entries.map(listener).collect()
        });
        Ok(all?.unwrap_or_default())
    }

    fn mqtt_settings(&self) -> Result<MqttSettings, ConfigError> {
        let (least, most) = MqttSettings::PACKET_BYTES_RANGE.into_inner();
        let packet_bytes = self.size(OptionId::MqttMaxPacketSize, least as u64, most as u64)?;
        let topic = self.parsed(OptionId::MqttTopic, MqttSettings::parse_topic)?;
        let keep_alive = self.seconds(OptionId::MqttMaxKeepAlive, u16::MAX.into())?;
        let expiry = self.seconds(OptionId::MqttMaxSessionExpiry, u32::MAX.into())?;
        let sessions = self.count(OptionId::MqttMaxSessions, MQTT_SESSIONS_MAX)?;
        let filters = self.count(OptionId::MqttMaxSubscriptions, SUBSCRIPTIONS_MAX as u32)?;
        let in_flight = self.count(OptionId::MqttMaxInFlight, MqttSettings::WINDOW_MAX.normal())?;
        let retained =
            self.size(OptionId::MqttMaxRetainedSize, 1 << 20, RETAINED_BYTES_MAX as u64)?;
        let default = MqttSettings::default();
        Ok(MqttSettings {
            topic: topic.unwrap_or(default.topic),
            rules: self.parsed(OptionId::MqttRules, mqtt_rules)?.unwrap_or(default.rules),
            packet_bytes_max: packet_bytes.map_or(default.packet_bytes_max, |bytes| bytes as usize),
            keep_alive_max: keep_alive.unwrap_or(default.keep_alive_max),
            session_expiry_max: expiry.unwrap_or(default.session_expiry_max),
            subscriptions_max: filters.unwrap_or(default.subscriptions_max),
            in_flight_max: in_flight.unwrap_or(default.in_flight_max),
            sessions_max: sessions.unwrap_or(default.sessions_max),
            retained_bytes_max: retained.unwrap_or(default.retained_bytes_max),
        })
    }

    /// Parses an option as a duration of 1 to `most` whole seconds.
    fn seconds(&self, key: OptionId, most: u64) -> Result<Option<Duration>, ConfigError> {
        self.parsed(key, |text| {
            let span = duration::parse(text)?;
            let fits = span.subsec_nanos() == 0 && (1..=most).contains(&span.as_secs());
            if fits { Ok(span) } else { Err(ValueError::SecondsRange { max: most }) }
        })
    }

    /// Parses an option as a number from 1 to `most`.
    fn count(&self, key: OptionId, most: u32) -> Result<Option<u32>, ConfigError> {
        self.parsed(key, |text| {
            let count = text.parse().ok().filter(|count| (1..=most).contains(count));
            count.ok_or_else(|| format!("expected a number from 1 to {most}"))
        })
    }
}

/// Parses rules that are separated by commas.
fn mqtt_rules(text: &str) -> Result<Vec<MqttRule>, ValueError> {
    let rules = text.split(',').map(str::trim).filter(|rule| !rule.is_empty());
    if rules.clone().count() > MqttSettings::RULES_MAX {
        return Err(ValueError::TooMany { max: MqttSettings::RULES_MAX, items: "rules" });
    }
    rules.map(|rule| rule.parse::<MqttRule>().map_err(ValueError::Syntax)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::start;

    fn protocols(flags: &[&str]) -> Result<ProtocolConfig, String> {
        start(flags, &[]).map(|config| config.protocols)
    }

    fn kafka(flags: &[&str]) -> Result<Option<ListenerConfig>, String> {
        protocols(flags).map(|protocols| protocols.kafka)
    }

    fn advertised(flags: &[&str]) -> String {
        let listener = kafka(flags).expect("valid options").expect("the listener is on");
        listener.advertised("10.0.0.1", 4_000).to_string()
    }

    #[test]
    fn kafka_is_off_by_default_and_binds_the_http_address() {
        assert_eq!(kafka(&[]), Ok(None));
        let listener = kafka(&["--kafka-port=9092", "--http-addr=::"]).expect("valid options");
        assert_eq!(listener.expect("the listener is on").bind.to_string(), "[::]:9092");
    }

    #[test]
    fn mqtt_and_grpc_are_off_by_default_and_bind_the_http_address() {
        assert_eq!(protocols(&[]), Ok(ProtocolConfig::default()));
        let flags = ["--mqtt-port=1883", "--grpc-port=0", "--http-addr=::"];
        let config = protocols(&flags).expect("valid options");
        assert_eq!(config.mqtt.expect("MQTT is on").bind.to_string(), "[::]:1883");
        assert_eq!(config.grpc.expect("gRPC is on").to_string(), "[::]:0");
    }

    #[test]
    fn mqtt_options_set_the_settings() {
        let flags = [
            "--mqtt-port=0",
            "--mqtt-topic=devices",
            "--mqtt-rules=sensors/#=telemetry, +/alarm=alarms",
            "--mqtt-max-packet-size=2KiB",
            "--mqtt-max-keep-alive=1m",
            "--mqtt-max-session-expiry=1h",
        ];
        let settings = protocols(&flags).expect("valid options").mqtt.expect("MQTT is on").settings;
        let rules: Vec<String> = settings.rules.iter().map(ToString::to_string).collect();
        assert_eq!(rules, ["sensors/#=telemetry", "+/alarm=alarms"]);
        assert_eq!((settings.topic.as_str(), settings.packet_bytes_max), ("devices", 2_048));
        assert_eq!(settings.keep_alive_max, Duration::from_secs(60));
        assert_eq!(settings.session_expiry_max, Duration::from_secs(3_600));
    }

    #[test]
    fn invalid_mqtt_and_grpc_options_are_rejected() {
        for (flag, given) in [
            ("--mqtt-port", "65536"),
            ("--grpc-port", "-1"),
            ("--mqtt-max-connections", "0"),
            ("--mqtt-addr", "localhost"),
            ("--mqtt-max-sessions", "0"),
            ("--mqtt-max-subscriptions", "50001"),
            ("--mqtt-max-in-flight", "4097"),
            ("--mqtt-max-retained-size", "4GiB"),
            ("--mqtt-max-connections", "1000001"),
            ("--mqtt-topic", "a/b"),
            ("--mqtt-rules", "sensors/#"),
            ("--mqtt-rules", "a/#/b=topic"),
            ("--mqtt-rules", &["a=b"; MqttSettings::RULES_MAX + 1].join(",")),
            ("--mqtt-max-packet-size", "1GiB"),
            ("--mqtt-max-keep-alive", "65536s"),
            ("--mqtt-max-keep-alive", "1500ms"),
            ("--mqtt-max-session-expiry", "0s"),
        ] {
            let error = protocols(&[flag, given]).expect_err(given);
            assert!(error.starts_with(&format!("flag {flag}: '{given}': ")), "{error}");
        }
    }

    #[test]
    fn further_mqtt_listeners_need_the_main_one_and_an_address() {
        let error = protocols(&["--mqtt-listeners=:8883"]).expect_err("MQTT is off");
        assert_eq!(error, "flag --mqtt-listeners: requires --mqtt-port");
        let error = protocols(&["--mqtt-port=0", "--mqtt-listeners=8883"]).expect_err("no colon");
        assert!(error.contains("the bind address must be"), "{error}");
    }

    #[test]
    fn advertised_address_defaults_to_the_http_host_and_the_bound_port() {
        assert_eq!(advertised(&["--kafka-port=0"]), "10.0.0.1:4000");
        for (given, wanted) in [
            ("kafka.example", "kafka.example:4000"),
            ("kafka.example:19092", "kafka.example:19092"),
            ("fd00::1", "[fd00::1]:4000"),
            ("[fd00::1]", "[fd00::1]:4000"),
            ("[fd00::1]:7", "[fd00::1]:7"),
        ] {
            assert_eq!(advertised(&["--kafka-port=0", "--kafka-advertise-addr", given]), wanted);
        }
    }

    #[test]
    fn default_partitions_are_limited() {
        for given in ["0", "1025", "x"] {
            let error = kafka(&["--kafka-default-partitions", given]).expect_err(given);
            assert!(error.ends_with("expected a number from 1 to 1024"), "{error}");
        }
    }

    #[test]
    fn invalid_advertised_address_is_rejected() {
        let error = kafka(&["--kafka-advertise-addr=a"]).expect_err("the listener is off");
        assert_eq!(error, "flag --kafka-advertise-addr: requires --kafka-port");
        let long = "a".repeat(254);
        for given in ["a:0", "a:x", ":1", "PLAINTEXT://a:1", "0.0.0.0", "[::]:1", long.as_str()] {
            let error = kafka(&["--kafka-port=0", "--kafka-advertise-addr", given]);
            assert!(error.expect_err(given).starts_with("flag --kafka-advertise-addr: '"));
        }
    }
}
