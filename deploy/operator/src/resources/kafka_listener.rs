//! The named Kafka listeners of a SprawlCluster. The rules reject what would keep a node from
//! starting, and match those of the chart.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::cluster::ServiceType;
use super::{OBJECT_NAME, rule};
use crate::cluster::names::{GRPC_PORT, HEALTH_PORT, HTTP_PORT, KAFKA_PORT, MQTT_PORT, PEER_PORT};

const METHOD: &str = "^(none|plain|scram-sha-256|scram-sha-512|oauthbearer|certificate)$";

/// A named listener for Kafka clients.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = listener_rules()))]
pub struct KafkaListener {
    /// Name of the listener. It is short, because the name of a port has at most 15 characters.
    #[schemars(length(max = 9), pattern("^[a-z0-9]+$"))]
    pub name: String,
    /// Port of the pods, and of their services.
    #[schemars(range(min = 1))]
    pub port: u16,
    /// HOST or HOST:PORT, with `$(POD_NAME)` or `$(POD_INDEX)`. Defaults to the pod's DNS name.
    #[schemars(length(max = 260), pattern(r"^[^\s/,&]+$"))]
    pub advertised_address: Option<String>,
    /// Whether to use the node's TLS.
    #[schemars(length(max = 4), pattern("^(node|off)$"))]
    pub tls: Option<String>,
    /// Secret with the listener's own tls.crt and tls.key.
    #[schemars(length(max = 253), pattern(OBJECT_NAME))]
    pub tls_secret_name: Option<String>,
    /// Secret with the ca.crt of client certificates.
    #[schemars(length(max = 253), pattern(OBJECT_NAME))]
    pub client_ca_secret_name: Option<String>,
    /// The accepted authentication methods. Defaults to all.
    #[schemars(length(min = 1, max = 5), inner(length(max = 13), pattern(METHOD)))]
    pub auth: Option<Vec<String>>,
    pub pod_services: Option<PodServices>,
}

/// One service for each pod, for clients outside Kubernetes.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = service_rules()))]
pub struct PodServices {
    /// Type of the services.
    #[serde(rename = "type")]
    pub service_type: ServiceType,
    /// Node port of the first pod. Each further pod has the next one.
    #[schemars(range(min = 1))]
    pub first_node_port: Option<u16>,
    /// Annotations of the services. `$(POD_NAME)` and `$(POD_INDEX)` are replaced in the values.
    pub annotations: Option<BTreeMap<String, String>>,
    /// As in a service.
    pub load_balancer_source_ranges: Option<Vec<String>>,
}

/// Returns the rule of a cluster's spec that `condition` holds for every listener `one`.
pub(super) fn spec_rule(condition: &str, message: &str) -> Value {
    let has_none = "!has(self.kafka) || !has(self.kafka.listeners)";
    rule(&format!("{has_none} || self.kafka.listeners.all(one, {condition})"), message)
}

fn listener_rules() -> Vec<Value> {
    let ports = [MQTT_PORT, PEER_PORT, HTTP_PORT, HEALTH_PORT, GRPC_PORT, KAFKA_PORT];
    vec![
        rule("self.name != 'kafka'", "the name kafka is taken by the default listener"),
        rule(&format!("!(self.port in {ports:?})"), &format!("the ports {ports:?} are taken")),
        rule(
            "!has(self.advertisedAddress) || self.advertisedAddress.contains('$(')",
            "advertisedAddress must differ between pods; use $(POD_NAME) or $(POD_INDEX) in it",
        ),
        rule("!has(self.tls) || !has(self.tlsSecretName)", "tls excludes tlsSecretName"),
        rule(
            "!has(self.clientCaSecretName) || has(self.tlsSecretName)",
            "clientCaSecretName needs tlsSecretName",
        ),
        rule(
            "!has(self.auth) || !('none' in self.auth) || size(self.auth) == 1",
            "auth none excludes other methods",
        ),
        rule(
            "!has(self.auth) || !('certificate' in self.auth) || has(self.clientCaSecretName)",
            "auth certificate needs clientCaSecretName",
        ),
        rule(
            "!has(self.podServices) || has(self.advertisedAddress)",
            "podServices needs advertisedAddress, which leads clients to the services",
        ),
    ]
}

fn service_rules() -> Vec<Value> {
    vec![
        rule(
            "!has(self.firstNodePort) || self.type != 'ClusterIP'",
            "firstNodePort needs the type NodePort or LoadBalancer",
        ),
        rule(
            "!has(self.loadBalancerSourceRanges) || size(self.loadBalancerSourceRanges) == 0 || \
             self.type == 'LoadBalancer'",
            "loadBalancerSourceRanges needs the type LoadBalancer",
        ),
    ]
}
