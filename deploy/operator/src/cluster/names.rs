//! The names, labels, annotations and ports of a cluster's objects.

use serde_json::{Value, json};

use crate::context::MANAGER;
use crate::resources::REPLICAS_MAX;

pub const PEER_PORT: u16 = 7946;
pub const HTTP_PORT: u16 = 9070;
pub const HEALTH_PORT: u16 = 9071;
pub const KAFKA_PORT: u16 = 9092;
pub const MQTT_PORT: u16 = 1883;
pub const GRPC_PORT: u16 = 9090;

const NAME_LABEL: &str = "app.kubernetes.io/name";
pub const INSTANCE_LABEL: &str = "app.kubernetes.io/instance";
pub const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";

/// Marks a claim whose node must leave, or has left, the cluster.
pub const DECOMMISSION: &str = "sprawl.dev/decommission";
/// Numbers the directory that a claim's node uses; 1 if absent.
pub const DATA_DIRECTORY: &str = "sprawl.dev/data-directory";
/// Records on a claim the cluster that its node joined.
pub const CLUSTER_ID: &str = "sprawl.dev/cluster-id";
/// Records on a claim a metadata version in which its current directory was a member.
pub const JOINED_VERSION: &str = "sprawl.dev/joined-version";
/// Names on a SprawlCluster the cluster that may replace the recorded one.
pub const ACCEPT_CLUSTER_ID: &str = "sprawl.dev/accept-cluster-id";
/// Records on a pod the name that its certificate has.
pub const SERVER_NAME: &str = "sprawl.dev/tls-server-name";

pub const DATA_VOLUME: &str = "data";
pub const DATA_PATH: &str = "/var/lib/sprawl";
pub const TLS_VOLUME: &str = "tls";
pub const PEER_TLS_VOLUME: &str = "peer-tls";
pub const ADMIN_TOKEN_VOLUME: &str = "admin-token";
/// The key in the generated cluster key Secret.
pub const CLUSTER_KEY: &str = "key";

pub fn labels(cluster: &str) -> Value {
    json!({NAME_LABEL: "sprawl", INSTANCE_LABEL: cluster, MANAGED_BY_LABEL: MANAGER})
}

/// Returns the label selector that matches [`labels`].
pub fn selector(cluster: &str) -> String {
    format!("{NAME_LABEL}=sprawl,{INSTANCE_LABEL}={cluster},{MANAGED_BY_LABEL}={MANAGER}")
}

/// Returns the name of a pod, which is also its node id.
pub fn pod(cluster: &str, ordinal: u32) -> String {
    format!("{cluster}-{ordinal}")
}

pub fn claim(cluster: &str, ordinal: u32) -> String {
    format!("{DATA_VOLUME}-{}", pod(cluster, ordinal))
}

pub fn headless_service(cluster: &str) -> String {
    format!("{cluster}-headless")
}

/// Returns the name of the container port of a named Kafka listener.
pub fn listener_port(listener: &str) -> String {
    format!("kafka-{listener}")
}

pub fn config_map(cluster: &str) -> String {
    format!("{cluster}-nodes")
}

/// Returns the key of a node's configuration in the ConfigMap.
pub fn config_file(cluster: &str, ordinal: u32) -> String {
    format!("{}.toml", pod(cluster, ordinal))
}

pub fn cluster_key_secret(cluster: &str) -> String {
    format!("{cluster}-cluster-key")
}

/// Returns N if `name` is `PREFIX-N`.
pub fn ordinal(prefix: &str, name: &str) -> Option<u32> {
    let ordinal = name.rsplit_once('-')?.1.parse().ok()?;
    (ordinal < REPLICAS_MAX && pod(prefix, ordinal) == name).then_some(ordinal)
}
