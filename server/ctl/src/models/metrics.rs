//! Models of the load and the memory of nodes.

use std::collections::BTreeMap;

use serde_json::Value;

use super::from_json::models;

models! {
    /// The response of `/health/metrics`, to which `top` adds the recommendations.
    struct ClusterMetrics {
        time: Option<String>,
        partial: bool,
        missing_nodes: Option<Vec<String>>,
        cluster: ClusterRates,
        nodes: Option<Vec<NodeMetrics>>,
        topics: Option<Vec<TopicMetrics>>,
        subscriptions: Option<Vec<SubscriptionMetrics>>,
        history: MetricsHistory,
        recommendations: Option<Vec<super::Recommendation>>,
    }

    /// The load of the whole cluster.
    struct ClusterRates {
        message_rate: Option<f64>,
        byte_rate: Option<f64>,
        delivery_rate: Option<f64>,
        ack_rate: Option<f64>,
        backlog: Option<f64>,
        cpu: Option<f64>,
        memory: Option<f64>,
        disk: Option<f64>,
    }

    /// The load of a node.
    struct NodeMetrics {
        node: Option<String>,
        zone: Option<String>,
        message_rate: Option<f64>,
        byte_rate: Option<f64>,
        delivery_rate: Option<f64>,
        cpu: Option<f64>,
        memory: Option<f64>,
        disk: Option<f64>,
        network: Option<f64>,
        connections: Option<f64>,
        process: ProcessSample,
    }

    /// The resource use and limits of a node's process.
    struct ProcessSample {
        cpu_used_cores: Option<f64>,
        cpu_allowed_cores: Option<f64>,
        memory_used_bytes: Option<f64>,
        memory_allowed_bytes: Option<f64>,
    }

    /// The load of a topic.
    struct TopicMetrics {
        topic: Option<String>,
        message_rate: Option<f64>,
        byte_rate: Option<f64>,
        delivery_rate: Option<f64>,
    }

    /// The load of a subscription.
    struct SubscriptionMetrics {
        subscription: Option<String>,
        delivery_rate: Option<f64>,
        ack_rate: Option<f64>,
        backlog: Option<f64>,
    }

    /// The recent measurements.
    struct MetricsHistory {
        series: Series,
    }

    /// The values of each measurement, oldest first.
    struct Series {
        message_rate: Vec<Option<f64>>,
    }

    /// The response of `/metrics?format=json`, whose `memory` is a [`NodeMemory`].
    struct Metrics {
        node_id: Option<String>,
        memory: Value,
    }

    /// A node's memory limit, and its use by part.
    struct NodeMemory {
        used_bytes: Option<f64>,
        limit_bytes: Option<f64>,
        pressure: Option<String>,
        rejections: Option<u64>,
        parts: Option<BTreeMap<String, Option<u64>>>,
    }
}
