//! Builds the Kubernetes objects of a cluster.

use kube::ResourceExt as _;
use serde_json::{Map, Value, json};

use super::names::{
    self, DATA_PATH, DATA_VOLUME, GRPC_PORT, HEALTH_PORT, HTTP_PORT, KAFKA_PORT, MQTT_PORT,
    PEER_PORT,
};
use super::pod;
use crate::context::without_nulls;
use crate::resources::SprawlCluster;

/// The number of pods that are seeds by name.
const NAMED_SEEDS_MAX: usize = 3;

/// Returns the StatefulSet. `claim_size` is the size in its claim template, which is immutable.
pub fn stateful_set(cluster: &SprawlCluster, replicas: u32, claim_size: &str) -> Value {
    let name = cluster.name_any();
    json!({
        "metadata": metadata(cluster, &name),
        "spec": {
            "replicas": replicas,
            "serviceName": names::headless_service(&name),
            "podManagementPolicy": "Parallel",
            // The operator restarts the pods, because only it can wait for in-sync replicas.
            "updateStrategy": {"type": "OnDelete"},
            "selector": {"matchLabels": names::labels(&name)},
            "template": pod::template(cluster),
            "volumeClaimTemplates": [claim(cluster, DATA_VOLUME, claim_size)],
        },
    })
}

pub fn claim(cluster: &SprawlCluster, name: &str, size: &str) -> Value {
    without_nulls(json!({
        "metadata": metadata(cluster, name),
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": cluster.spec.storage.storage_class_name,
            "resources": {"requests": {"storage": size}},
        },
    }))
}

/// Returns the configuration file of each node, given the number of each node's data directory.
///
/// These settings change with the size of the cluster, and in the pod template they would restart
/// every node. Bootstrap needs the agreement of all seeds. The named pods prevent it while DNS is
/// incomplete, and the headless service prevents it among wiped nodes while other pods run.
pub fn config_map(cluster: &SprawlCluster, directories: &[u32]) -> Value {
    let name = cluster.name_any();
    let service = format!("{}:{PEER_PORT}", headless_host(cluster));
    let named = (0..directories.len().min(NAMED_SEEDS_MAX) as u32)
        .map(|ordinal| format!("{}.{service}", names::pod(&name, ordinal)));
    let seeds = json!(named.chain([service.clone()]).collect::<Vec<_>>());
    let files = (0..).zip(directories).map(|(ordinal, directory)| {
        let text = format!("data_dir = \"{DATA_PATH}/data-{directory}\"\nseeds = {seeds}\n");
        (names::config_file(&name, ordinal), json!(text))
    });
    let files: Map<_, _> = files.collect();
    json!({"metadata": metadata(cluster, &names::config_map(&name)), "data": files})
}

/// Returns the number of the data directory in a node's configuration file.
pub fn configured_directory(file: &str) -> Option<u32> {
    file.split_once("/data-")?.1.split_once('"')?.0.parse().ok()
}

pub fn headless_service(cluster: &SprawlCluster) -> Value {
    let name = cluster.name_any();
    let mut ports = client_ports(cluster);
    ports.extend([
        port("health", HEALTH_PORT, "TCP"),
        port("peer", PEER_PORT, "TCP"),
        port("gossip", PEER_PORT, "UDP"),
    ]);
    json!({
        "metadata": metadata(cluster, &names::headless_service(&name)),
        "spec": {
            "clusterIP": "None",
            "publishNotReadyAddresses": true,
            "selector": names::labels(&name),
            "ports": ports,
        },
    })
}

pub fn client_service(cluster: &SprawlCluster) -> Value {
    let name = cluster.name_any();
    let mut metadata = metadata(cluster, &name);
    metadata["annotations"] = json!(cluster.spec.service_annotations);
    json!({
        "metadata": without_nulls(metadata),
        "spec": {
            "type": cluster.spec.service_type,
            "selector": names::labels(&name),
            "ports": client_ports(cluster),
        },
    })
}

pub fn disruption_budget(cluster: &SprawlCluster) -> Value {
    let name = cluster.name_any();
    json!({
        "metadata": metadata(cluster, &name),
        "spec": {"maxUnavailable": 1, "selector": {"matchLabels": names::labels(&name)}},
    })
}

pub fn metadata(cluster: &SprawlCluster, name: &str) -> Value {
    json!({"name": name, "labels": names::labels(&cluster.name_any())})
}

/// Returns the DNS name of the headless service.
pub fn headless_host(cluster: &SprawlCluster) -> String {
    let service = names::headless_service(&cluster.name_any());
    format!("{service}.{}.svc", cluster.namespace().unwrap_or_default())
}

fn client_ports(cluster: &SprawlCluster) -> Vec<Value> {
    let kafka = cluster.spec.kafka.enabled.then(|| port("kafka", KAFKA_PORT, "TCP"));
    let mqtt = cluster.spec.mqtt.enabled.then(|| port("mqtt", MQTT_PORT, "TCP"));
    let grpc = cluster.spec.grpc.enabled.then(|| port("grpc", GRPC_PORT, "TCP"));
    [port("http", HTTP_PORT, "TCP")].into_iter().chain(kafka).chain(mqtt).chain(grpc).collect()
}

fn port(name: &str, number: u16, protocol: &str) -> Value {
    json!({"name": name, "port": number, "protocol": protocol})
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn cluster(spec: Value) -> SprawlCluster {
        let metadata = json!({"name": "demo", "namespace": "shop"});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec})).expect("cluster")
    }

    #[test]
    fn only_the_client_service_is_annotated() {
        let cluster = cluster(json!({"serviceAnnotations": {"internal": "true"}}));
        assert_eq!(client_service(&cluster)["metadata"]["annotations"]["internal"], "true");
        assert_eq!(headless_service(&cluster)["metadata"].get("annotations"), None);
    }

    #[test]
    fn scaling_and_growing_volumes_change_no_template() {
        let small = stateful_set(&cluster(json!({"replicas": 1})), 1, "10Gi");
        let large = cluster(json!({"replicas": 5, "storage": {"size": "20Gi"}}));
        let large = stateful_set(&large, 5, "10Gi");
        for field in ["template", "volumeClaimTemplates"] {
            assert_eq!(small["spec"][field], large["spec"][field]);
        }
    }

    #[test]
    fn first_node_gets_other_seeds_once_the_cluster_grows() {
        let file = |directories| config_map(&cluster(json!({})), directories)["data"].take();
        let alone = file(&[1]);
        assert!(!alone["demo-0.toml"].as_str().expect("file").contains("demo-1"));
        let grown = file(&[1, 1, 1, 2]);
        assert!(grown["demo-0.toml"].as_str().expect("file").contains("demo-1"));
        assert_eq!(grown["demo-3.toml"].as_str().and_then(configured_directory), Some(2));
        assert_eq!(
            grown["demo-3.toml"],
            "data_dir = \"/var/lib/sprawl/data-2\"\nseeds = [\
             \"demo-0.demo-headless.shop.svc:7946\",\"demo-1.demo-headless.shop.svc:7946\",\
             \"demo-2.demo-headless.shop.svc:7946\",\"demo-headless.shop.svc:7946\"]\n"
        );
    }
}
