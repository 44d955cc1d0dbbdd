//! The SprawlCluster resource.

use std::collections::BTreeMap;

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::ingress::Ingress;
use super::kafka_listener::{self, KafkaListener};
use super::pod::{PodField, PullPolicy, Resources, SecretRef, Variable};
use super::{Conditions, DeletionPolicy, OBJECT_NAME, SecretKeyRef, immutable, rule};

/// The maximum number of nodes.
pub const REPLICAS_MAX: u32 = 100;

/// The desired state of a cluster.
#[derive(Clone, Debug, CustomResource, Deserialize, Serialize, JsonSchema)]
#[kube(group = "sprawl.dev", version = "v1alpha1", kind = "SprawlCluster", namespaced)]
#[kube(status = "SprawlClusterStatus", category = "sprawl", doc = "A cluster of Sprawl nodes.")]
#[kube(scale(
    spec_replicas_path = ".spec.replicas",
    status_replicas_path = ".status.replicas",
    label_selector_path = ".status.selector"
))]
#[kube(
    printcolumn(name = "Target", type_ = "integer", json_path = ".status.targetReplicas"),
    printcolumn(name = "Ready", type_ = "integer", json_path = ".status.readyReplicas"),
    printcolumn(name = "Updated", type_ = "integer", json_path = ".status.updatedReplicas"),
    printcolumn(
        name = "Status",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].reason"
    ),
    printcolumn(name = "Image", type_ = "string", json_path = ".spec.image"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = spec_rules()))]
pub struct SprawlClusterSpec {
    /// Number of nodes. With autoscaling, only the initial number.
    #[serde(default = "three")]
    #[schemars(range(min = 1, max = REPLICAS_MAX))]
    pub replicas: u32,
    /// Image of the nodes. A change starts a rolling upgrade.
    #[serde(default = "default_image")]
    #[schemars(pattern(r"^\S+$"))]
    pub image: String,
    /// As in a container.
    pub image_pull_policy: Option<PullPolicy>,
    /// As in a pod.
    pub image_pull_secrets: Option<Vec<SecretRef>>,
    pub resources: Option<Resources>,
    #[serde(default)]
    pub storage: Storage,
    /// `Delete` deletes all volume claims with the SprawlCluster.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,
    pub tls: Option<Tls>,
    pub peer_tls: Option<PeerTls>,
    /// The admin token. Turns authentication on, and needs tls and peerTls.
    pub admin_token_secret_ref: Option<SecretKeyRef>,
    /// Lets everyone in, also from outside Kubernetes or after authentication.
    #[serde(default)]
    pub auth_disabled: bool,
    /// The cluster key file. By default, the operator generates a key.
    pub cluster_key_secret_ref: Option<SecretKeyRef>,
    /// Secret whose keys are the tokens that mirrors may name.
    #[schemars(length(max = 253), pattern(OBJECT_NAME))]
    pub mirror_secret_name: Option<String>,
    pub s3: Option<S3>,
    #[serde(default)]
    pub kafka: Kafka,
    /// The listener for MQTT clients, on port 1883.
    #[serde(default)]
    pub mqtt: Listener,
    /// The listener for gRPC clients, on port 9090.
    #[serde(default)]
    pub grpc: Listener,
    /// Type of the client service.
    #[serde(default)]
    pub service_type: ServiceType,
    /// Annotations of the client service.
    pub service_annotations: Option<BTreeMap<String, String>>,
    pub ingress: Option<Ingress>,
    /// Address on which the nodes listen. IPv6 pods need `::`.
    #[serde(default = "any_ipv4_address")]
    #[schemars(extend("enum" = ["0.0.0.0", "::"]))]
    pub bind_address: String,
    /// Time for services to drop a pod before its node stops accepting connections.
    #[serde(default = "seconds::<5>")]
    #[schemars(range(max = 600))]
    pub shutdown_delay_seconds: u32,
    /// Replaces the default security context, which has user and group 10001.
    pub pod_security_context: Option<PodField>,
    /// Further environment variables of the nodes.
    #[schemars(length(max = 128))]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"]))]
    pub env: Option<Vec<Variable>>,
    /// Further volumes, as in a pod.
    pub extra_volumes: Option<Vec<PodField>>,
    /// Further volume mounts, as in a container.
    pub extra_volume_mounts: Option<Vec<PodField>>,
    /// Containers that run beside each node.
    pub sidecars: Option<Vec<PodField>>,
    /// As in a pod.
    pub service_account_name: Option<String>,
    /// As in a pod.
    pub priority_class_name: Option<String>,
    /// As in a pod.
    pub node_selector: Option<BTreeMap<String, String>>,
    /// As in a pod.
    pub tolerations: Option<Vec<PodField>>,
    /// As in a pod.
    pub affinity: Option<PodField>,
    /// As in a pod. By default, nodes prefer different zones and hosts.
    pub topology_spread_constraints: Option<Vec<PodField>>,
    /// Further labels of the pods.
    pub pod_labels: Option<BTreeMap<String, String>>,
    /// Further annotations of the pods.
    pub pod_annotations: Option<BTreeMap<String, String>>,
    /// Report status, but change nothing.
    #[serde(default)]
    pub paused: bool,
    pub autoscaling: Option<Autoscaling>,
}

/// The volume of each node.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(extend("x-kubernetes-validations" = [immutable("storageClassName")]))]
pub struct Storage {
    /// Size of each volume, such as 100Gi. It can only grow.
    #[schemars(length(max = 20), extend("x-kubernetes-validations" = size_rules()))]
    pub size: String,
    /// Storage class of the volumes. Immutable.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub storage_class_name: Option<String>,
    /// `Delete` deletes the claim of a node after its decommission.
    pub scale_down_policy: DeletionPolicy,
}

impl Default for Storage {
    fn default() -> Self {
        let scale_down_policy = DeletionPolicy::Retain;
        Self { size: "10Gi".into(), storage_class_name: None, scale_down_policy }
    }
}

/// TLS for clients.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Tls {
    /// Secret with tls.crt, tls.key and, unless the CA is public, ca.crt.
    #[schemars(length(max = 253), pattern(OBJECT_NAME))]
    pub secret_name: String,
    /// Name that the operator expects in the certificate. Defaults to NAME.NAMESPACE.svc.
    #[schemars(length(max = 253), pattern(OBJECT_NAME))]
    pub server_name: Option<String>,
    /// `optional` also serves plain HTTP.
    #[serde(default = "required")]
    #[schemars(extend("enum" = ["required", "optional"]))]
    pub mode: String,
}

/// TLS between nodes.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PeerTls {
    /// Secret with tls.crt, tls.key and ca.crt.
    #[schemars(length(max = 253), pattern(OBJECT_NAME))]
    pub secret_name: String,
    /// `accept` and `prefer` are the steps of moving a running cluster to TLS.
    #[serde(default = "required")]
    #[schemars(extend("enum" = ["accept", "prefer", "required"]))]
    pub mode: String,
}

/// The object store for archived messages. It cannot be removed.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct S3 {
    /// Name of an existing bucket.
    #[schemars(length(min = 1))]
    pub bucket: String,
    /// URL of the service. Defaults to Amazon S3.
    #[schemars(pattern("^https?://"))]
    pub endpoint: Option<String>,
    /// Folder of the bucket that holds the archive.
    #[schemars(length(max = 512), pattern("^[-_.=/a-zA-Z0-9]*$"))]
    pub prefix: Option<String>,
    /// Place of the bucket in URLs. Defaults to auto.
    #[schemars(pattern("^(auto|path|virtual)$"))]
    pub addressing: Option<String>,
    /// Region of the bucket.
    pub region: Option<String>,
    /// Secret with accessKey and secretKey. Defaults to the AWS credential chain.
    #[schemars(length(max = 253), pattern(OBJECT_NAME))]
    pub credentials_secret_name: Option<String>,
}

/// The listener for Kafka clients.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Kafka {
    /// Listen on port 9092.
    pub enabled: bool,
    /// HOST or HOST:PORT at which clients reach a node. Defaults to the pod's DNS name.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 260), extend("x-kubernetes-validations" = [rule(
        "self.contains('$(POD_NAME)')",
        "advertisedAddress must contain $(POD_NAME), because each node needs its own address",
    )]))]
    pub advertised_address: Option<String>,
    /// Further listeners.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 16), extend("x-kubernetes-validations" = [rule(
        "self.all(a, self.exists_one(b, a.port == b.port))",
        "each listener needs its own port",
    )]))]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"]))]
    pub listeners: Option<Vec<KafkaListener>>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct Listener {
    /// Listen on the port.
    pub enabled: bool,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
pub enum ServiceType {
    #[default]
    #[serde(rename = "ClusterIP")]
    ClusterIp,
    NodePort,
    LoadBalancer,
}

/// The limits within which the cluster follows its own scaling advice.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = autoscaling_rules()))]
pub struct Autoscaling {
    /// Lower limit of the number of nodes.
    #[serde(default = "three")]
    #[schemars(range(min = 1, max = REPLICAS_MAX))]
    pub min_replicas: u32,
    /// Upper limit of the number of nodes.
    #[schemars(range(min = 1, max = REPLICAS_MAX))]
    pub max_replicas: u32,
    /// Time after any change of size before the cluster grows.
    #[serde(default = "seconds::<300>")]
    #[schemars(range(max = 604_800))]
    pub scale_up_cooldown_seconds: u32,
    /// Time after any change of size before the cluster shrinks.
    #[serde(default = "seconds::<900>")]
    #[schemars(range(max = 604_800))]
    pub scale_down_cooldown_seconds: u32,
    /// Advice with less confidence is ignored.
    #[serde(default = "default_confidence")]
    #[schemars(range(min = 0, max = 1))]
    pub min_confidence: f64,
    /// Monthly price of one node.
    #[schemars(range(min = 0))]
    pub node_monthly_cost: Option<f64>,
    /// Ceiling of the monthly price of all nodes.
    #[schemars(range(min = 0))]
    pub max_monthly_cost: Option<f64>,
}

/// The observed state of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SprawlClusterStatus {
    /// Generation of the spec that this status describes.
    pub observed_generation: Option<i64>,
    /// Current size of the StatefulSet.
    pub replicas: Option<u32>,
    /// Label selector of the pods, for a HorizontalPodAutoscaler.
    pub selector: Option<String>,
    /// Number of pods that are ready.
    pub ready_replicas: Option<u32>,
    /// Number of pods that match the spec.
    pub updated_replicas: Option<u32>,
    /// Size that the operator is working towards.
    pub target_replicas: Option<u32>,
    /// Time of the last change of size.
    pub last_scale_time: Option<String>,
    /// Id of the Sprawl cluster.
    pub cluster_id: Option<String>,
    #[serde(default)]
    pub conditions: Conditions,
}

/// Returns the rule that leaves room for the suffixes of services and pod labels.
pub(super) fn name_rule() -> Value {
    rule(
        "self.metadata.name.matches('^[a-z]([-a-z0-9]{0,48}[a-z0-9])?$')",
        "the name must start with a letter, and have at most 50 lower-case letters, digits or '-'",
    )
}

fn spec_rules() -> Vec<Value> {
    let step = |spec: &str| {
        format!(
            "(!has({spec}.peerTls) ? 0 : {spec}.peerTls.mode == 'accept' ? 1 : \
             {spec}.peerTls.mode == 'prefer' ? 2 : 3)"
        )
    };
    let mut rules = vec![
        rule(
            "!has(self.adminTokenSecretRef) || has(self.peerTls)",
            "adminTokenSecretRef needs peerTls, because authentication requires TLS between nodes",
        ),
        rule(
            "!has(self.adminTokenSecretRef) || has(self.tls)",
            "adminTokenSecretRef needs tls, because the operator sends the token to the nodes",
        ),
        rule(
            "has(self.s3) || !has(oldSelf.s3)",
            "s3 cannot be removed, because it may hold the only copy of messages",
        ),
        rule(
            &format!("{} - {} in [-1, 0, 1]", step("self"), step("oldSelf")),
            "peerTls changes one step at a time: none, mode accept, mode prefer, mode required",
        ),
        immutable("clusterKeySecretRef"),
        kafka_listener::spec_rule(
            "has(self.tls) || !has(one.tls) || one.tls != 'node'",
            "a Kafka listener with the node's TLS needs spec.tls",
        ),
        kafka_listener::spec_rule(
            "has(self.adminTokenSecretRef) || !has(one.auth) || 'none' in one.auth",
            "the auth of a Kafka listener needs adminTokenSecretRef",
        ),
    ];
    rules.extend(open_cluster_rules());
    rules
}

/// Returns the rules that keep a cluster from opening, or from being exposed, by omission.
fn open_cluster_rules() -> Vec<Value> {
    let is_chosen = "has(self.adminTokenSecretRef) || self.authDisabled";
    vec![
        rule(
            "!has(self.adminTokenSecretRef) || !self.authDisabled",
            "authDisabled excludes adminTokenSecretRef",
        ),
        rule(
            &format!("!has(oldSelf.adminTokenSecretRef) || {is_chosen}"),
            "removing adminTokenSecretRef needs authDisabled",
        ),
        rule(
            &format!("!has(self.ingress) || {is_chosen}"),
            "ingress needs adminTokenSecretRef or authDisabled",
        ),
        rule(
            &format!("!(self.serviceType in ['NodePort', 'LoadBalancer']) || {is_chosen}"),
            "this serviceType needs adminTokenSecretRef or authDisabled",
        ),
        kafka_listener::spec_rule(
            &format!(
                "{is_chosen} || has(one.clientCaSecretName) || !has(one.podServices) || \
                 one.podServices.type == 'ClusterIP'"
            ),
            "podServices needs adminTokenSecretRef, clientCaSecretName or authDisabled",
        ),
    ]
}

fn size_rules() -> Vec<Value> {
    vec![
        rule(
            "isQuantity(self) && quantity(self).compareTo(quantity('64Mi')) >= 0",
            "size must be a quantity of at least 64Mi, such as 100Gi",
        ),
        rule(
            "!isQuantity(self) || quantity(self).compareTo(quantity(oldSelf)) >= 0",
            "size can only grow, because volumes cannot shrink",
        ),
    ]
}

fn autoscaling_rules() -> Vec<Value> {
    vec![
        rule("self.minReplicas <= self.maxReplicas", "minReplicas must not exceed maxReplicas"),
        rule(
            "!has(self.maxMonthlyCost) || has(self.nodeMonthlyCost)",
            "maxMonthlyCost needs nodeMonthlyCost",
        ),
        rule(
            "!has(self.maxMonthlyCost) || !has(self.nodeMonthlyCost) || double(self.minReplicas) \
             * double(self.nodeMonthlyCost) <= double(self.maxMonthlyCost) + 1e-9",
            "maxMonthlyCost must cover minReplicas nodes at nodeMonthlyCost",
        ),
    ]
}

fn three() -> u32 {
    3
}

fn seconds<const SECONDS: u32>() -> u32 {
    SECONDS
}

fn default_confidence() -> f64 {
    0.7
}

fn default_image() -> String {
    concat!("sprawl:", env!("CARGO_PKG_VERSION")).into()
}

fn any_ipv4_address() -> String {
    "0.0.0.0".into()
}

fn required() -> String {
    "required".into()
}
