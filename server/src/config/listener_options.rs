//! The table of the options for addresses, ports and client protocols.

use super::options::{OptionId, OptionSpec, option};

/// The options, in the order of `--help`.
pub(super) const OPTIONS: &[OptionSpec] = &[
    option(
        OptionId::BindAddr,
        "bind-addr",
        "SPRAWL_BIND_ADDR",
        "IP",
        "Address to listen on for other nodes, and for the HTTP API unless --http-addr is set \
         [default: 127.0.0.1]",
    ),
    option(
        OptionId::BindPort,
        "bind-port",
        "SPRAWL_BIND_PORT",
        "PORT",
        "TCP and UDP port for other nodes; 0 picks a free port. The default data directory is \
         named after it [default: 7946]",
    ),
    option(
        OptionId::AdvertiseAddr,
        "advertise-addr",
        "SPRAWL_ADVERTISE_ADDR",
        "HOST",
        "Address advertised to other nodes [default: the bind address]",
    ),
    option(
        OptionId::AdvertisePort,
        "advertise-port",
        "SPRAWL_ADVERTISE_PORT",
        "PORT",
        "Port advertised to other nodes [default: the bind port]",
    ),
    option(
        OptionId::HttpAddr,
        "http-addr",
        "SPRAWL_HTTP_ADDR",
        "IP",
        "Address to listen on for the HTTP API [default: the bind address]",
    ),
    option(
        OptionId::HttpPort,
        "http-port",
        "SPRAWL_HTTP_PORT",
        "PORT",
        "Port of the HTTP API; 0 picks a free port [default: 9070]",
    ),
    option(
        OptionId::HealthPort,
        "health-port",
        "SPRAWL_HEALTH_PORT",
        "PORT",
        "Additional port that serves only the health endpoints; 0 picks a free port [default: \
         none]",
    ),
    option(
        OptionId::KafkaPort,
        "kafka-port",
        "SPRAWL_KAFKA_PORT",
        "PORT",
        "Port for Kafka clients, on the address of the HTTP API; 0 picks a free port [default: \
         none]",
    ),
    option(
        OptionId::KafkaAdvertiseAddr,
        "kafka-advertise-addr",
        "SPRAWL_KAFKA_ADVERTISE_ADDR",
        "HOST[:PORT]",
        "Address at which Kafka clients reach this node [default: the advertised host of the HTTP \
         API, and the Kafka port]",
    ),
    option(
        OptionId::KafkaDefaultPartitions,
        "kafka-default-partitions",
        "SPRAWL_KAFKA_DEFAULT_PARTITIONS",
        "N",
        "Partitions of a topic that a Kafka client creates without giving a number [default: 1]",
    ),
    option(
        OptionId::KafkaListeners,
        "kafka-listeners",
        "SPRAWL_KAFKA_LISTENERS",
        "LIST",
        "Further Kafka listeners, such as OUTSIDE://:9094?advertise=HOST [default: none]",
    ),
    option(
        OptionId::KafkaMaxTransactionTimeout,
        "kafka-max-transaction-timeout",
        "SPRAWL_KAFKA_MAX_TRANSACTION_TIMEOUT",
        "DURATION",
        "Longest transaction timeout that a Kafka producer may request [default: 15m]",
    ),
    option(
        OptionId::KafkaMaxRequestSize,
        "kafka-max-request-size",
        "SPRAWL_KAFKA_MAX_REQUEST_SIZE",
        "SIZE",
        "Largest request of a Kafka client [default: 100MiB, or less with little memory]",
    ),
    option(
        OptionId::MqttPort,
        "mqtt-port",
        "SPRAWL_MQTT_PORT",
        "PORT",
        "Port for MQTT clients over TCP, TLS and WebSocket, on the address of the HTTP API; 0 \
         picks a free port [default: none]",
    ),
    option(
        OptionId::MqttAddr,
        "mqtt-addr",
        "SPRAWL_MQTT_ADDR",
        "IP",
        "Address of --mqtt-port [default: that of the HTTP API]",
    ),
    option(
        OptionId::MqttListeners,
        "mqtt-listeners",
        "SPRAWL_MQTT_LISTENERS",
        "LIST",
        "Further MQTT listeners, such as 0.0.0.0:8883?cert=FILE&key=FILE [default: none]",
    ),
    option(
        OptionId::MqttMaxConnections,
        "mqtt-max-connections",
        "SPRAWL_MQTT_MAX_CONNECTIONS",
        "N",
        "Maximum number of MQTT connections to this node [default: 50000]",
    ),
    option(
        OptionId::MqttTopic,
        "mqtt-topic",
        "SPRAWL_MQTT_TOPIC",
        "NAME",
        "Topic that stores the MQTT messages that match no rule [default: mqtt]",
    ),
    option(
        OptionId::MqttRules,
        "mqtt-rules",
        "SPRAWL_MQTT_RULES",
        "FILTER=TOPIC,...",
        "Topics for the MQTT messages that match a filter; the first match wins [default: none]",
    ),
    option(
        OptionId::MqttMaxPacketSize,
        "mqtt-max-packet-size",
        "SPRAWL_MQTT_MAX_PACKET_SIZE",
        "SIZE",
        "Maximum size of a packet from an MQTT client [default: 1MiB]",
    ),
    option(
        OptionId::MqttMaxKeepAlive,
        "mqtt-max-keep-alive",
        "SPRAWL_MQTT_MAX_KEEP_ALIVE",
        "DURATION",
        "Maximum keep-alive interval of an MQTT 5 client [default: 20m]",
    ),
    option(
        OptionId::MqttMaxSessionExpiry,
        "mqtt-max-session-expiry",
        "SPRAWL_MQTT_MAX_SESSION_EXPIRY",
        "DURATION",
        "Maximum time for which an MQTT session outlives its connection [default: 7d]",
    ),
    option(
        OptionId::MqttMaxSessions,
        "mqtt-max-sessions",
        "SPRAWL_MQTT_MAX_SESSIONS",
        "COUNT",
        "Maximum number of MQTT sessions of one principal [default: 1000000]",
    ),
    option(
        OptionId::MqttMaxSubscriptions,
        "mqtt-max-subscriptions",
        "SPRAWL_MQTT_MAX_SUBSCRIPTIONS",
        "COUNT",
        "Maximum number of subscriptions of an MQTT session [default: 10000]",
    ),
    option(
        OptionId::MqttMaxInFlight,
        "mqtt-max-in-flight",
        "SPRAWL_MQTT_MAX_IN_FLIGHT",
        "COUNT",
        "Maximum unacknowledged messages of an MQTT subscriber that sets no Receive Maximum \
         [default: 256]",
    ),
    option(
        OptionId::MqttMaxRetainedSize,
        "mqtt-max-retained-size",
        "SPRAWL_MQTT_MAX_RETAINED_SIZE",
        "SIZE",
        "Maximum size of all retained MQTT messages [default: 2GiB]",
    ),
    option(
        OptionId::GrpcPort,
        "grpc-port",
        "SPRAWL_GRPC_PORT",
        "PORT",
        "Port for gRPC clients, on the address of the HTTP API; 0 picks a free port [default: \
         none]",
    ),
];
