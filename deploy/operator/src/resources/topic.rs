//! The SprawlTopic resource.

use kube::{CustomResource, ResourceExt as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Conditions, DeletionPolicy, OBJECT_NAME, immutable, rule};

const TOPIC_NAME: &str = r"^[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*$";

/// The desired settings of a topic. Settings that are omitted keep their values.
#[derive(Clone, Debug, CustomResource, Deserialize, Serialize, JsonSchema)]
#[kube(group = "sprawl.dev", version = "v1alpha1", kind = "SprawlTopic", namespaced)]
#[kube(status = "SprawlTopicStatus", category = "sprawl", doc = "A topic of a SprawlCluster.")]
#[kube(
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster"),
    printcolumn(name = "Topic", type_ = "string", json_path = ".status.topicName"),
    printcolumn(name = "Partitions", type_ = "integer", json_path = ".status.partitions"),
    printcolumn(name = "Replication", type_ = "integer", json_path = ".status.replication"),
    printcolumn(
        name = "Status",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].reason"
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = spec_rules()))]
pub struct SprawlTopicSpec {
    /// Name of a SprawlCluster in the same namespace. Immutable.
    #[schemars(length(max = 50), pattern(OBJECT_NAME))]
    pub cluster: String,
    /// Name of the topic. Defaults to the name of the resource. Immutable.
    #[schemars(length(max = 249), pattern(TOPIC_NAME))]
    pub topic_name: Option<String>,
    /// Number of partitions. It can only grow.
    #[schemars(range(min = 1, max = 1024))]
    #[schemars(extend("x-kubernetes-validations" = [
        rule("self >= oldSelf", "partitions can only grow"),
    ]))]
    pub partitions: Option<u32>,
    /// Number of replicas of each partition.
    #[schemars(range(min = 1, max = 5))]
    pub replication: Option<u32>,
    /// Minimum number of in-sync replicas for a publish.
    #[schemars(range(min = 1, max = 5))]
    pub min_in_sync: Option<u32>,
    /// The point at which a publish is acknowledged.
    #[schemars(extend("enum" = ["fsync", "replicated", "leader"]))]
    pub durability: Option<String>,
    /// Time for which messages are retained, such as 7d, or `forever`.
    #[schemars(length(max = 32), extend("x-kubernetes-validations" = [duration_rule()]))]
    pub retention: Option<String>,
    /// Default time to live of a message, such as 1h, or `forever`.
    #[schemars(length(max = 32), extend("x-kubernetes-validations" = [duration_rule()]))]
    pub ttl: Option<String>,
    /// Size limit of each partition, such as 10Gi, or `unlimited`.
    #[schemars(length(max = 32), extend("x-kubernetes-validations" = [size_rule()]))]
    pub retention_bytes: Option<String>,
    /// Size limit of a payload, such as 1Mi, or `unlimited`.
    #[schemars(length(max = 32), extend("x-kubernetes-validations" = [size_rule()]))]
    pub max_message_bytes: Option<String>,
    /// Topic that receives undeliverable messages.
    #[schemars(length(max = 249), pattern(TOPIC_NAME))]
    pub dead_letter_topic: Option<String>,
    /// Keep only the newest message of each key.
    pub compaction: Option<bool>,
    /// Compression of new batches on disk; `producer` stores them as they arrive.
    #[schemars(extend("enum" = ["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]))]
    pub compression: Option<String>,
    /// Split hot partitions and merge cold ones.
    pub auto_split: Option<bool>,
    /// Storage tier to which messages are pinned; `auto` moves them by age.
    #[schemars(extend("enum" = ["memory", "disk", "cloud", "auto"]))]
    pub tier: Option<String>,
    /// Mapping of keys to partitions. Immutable.
    #[schemars(extend("enum" = ["range", "modulo"]))]
    pub routing: Option<String>,
    /// `Delete` deletes the topic and its messages with the resource.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,
}

/// The observed state of a topic.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SprawlTopicStatus {
    /// Generation of the spec that this status describes.
    pub observed_generation: Option<i64>,
    /// Name of the topic.
    pub topic_name: Option<String>,
    /// Current number of partitions.
    pub partitions: Option<u64>,
    /// Current replication factor.
    pub replication: Option<u64>,
    /// Hash of the spec and the topic's settings when they last matched.
    pub settings_hash: Option<String>,
    #[serde(default)]
    pub conditions: Conditions,
}

impl SprawlTopic {
    pub fn topic_name(&self) -> String {
        self.spec.topic_name.clone().unwrap_or_else(|| self.name_any())
    }
}

pub(super) fn name_rule() -> Value {
    rule(
        "has(self.spec.topicName) || size(self.metadata.name) <= 249",
        "a topic name has at most 249 characters; set spec.topicName",
    )
}

fn spec_rules() -> Vec<Value> {
    vec![
        rule(
            "!has(self.minInSync) || !has(self.replication) || self.minInSync <= self.replication",
            "minInSync must not exceed replication",
        ),
        immutable("cluster"),
        immutable("topicName"),
        immutable("routing"),
    ]
}

fn duration_rule() -> Value {
    rule(
        "self.matches('^(forever|([0-9]+(ms|s|m|h|d|w))+)$')",
        "must be a duration such as 90s, 36h or 7d, or forever",
    )
}

fn size_rule() -> Value {
    rule(
        "self.matches('^(unlimited|[0-9]+([.][0-9]+)?([KMGT](i|iB|B))?)$')",
        "must be a size such as 512Mi or 10GB, or unlimited",
    )
}
