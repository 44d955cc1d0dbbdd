//! The services through which Kafka clients outside Kubernetes reach each pod.

use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt as _;
use kube::api::ListParams;
use serde_json::{Value, json};

use super::{names, objects};
use crate::context::{Scope, is_controlled_by, is_deleted, without_nulls};
use crate::error::Result;
use crate::resources::{KafkaListener, SprawlCluster};

/// The label that sets these services apart from the cluster's others, and its value.
const COMPONENT_LABEL: &str = "app.kubernetes.io/component";
const COMPONENT: &str = "kafka";
const POD_LABEL: &str = "statefulset.kubernetes.io/pod-name";

/// Creates or updates the services of `replicas` pods, and deletes those of former pods and
/// listeners.
pub async fn apply(scope: &Scope, cluster: &SprawlCluster, replicas: u32) -> Result<()> {
    let wanted = services(cluster, replicas);
    let selector =
        format!("{},{COMPONENT_LABEL}={COMPONENT}", names::selector(&cluster.name_any()));
    let params = ListParams::default().labels(&selector);
    let existing = match scope.api::<Service>().list(&params).await {
        // The ClusterRole of earlier releases cannot list services, so none was created under it.
        Err(kube::Error::Api(status)) if status.code == 403 && wanted.is_empty() => return Ok(()),
        listed => listed?.items,
    };
    // Deletions come first, because they free node ports.
    for found in &existing {
        if is_obsolete(found, cluster, &wanted) {
            scope.delete(found).await?;
        }
    }
    // A failure does not stop the others: after a change of `firstNodePort`, a later service may
    // have to give up the port that an earlier one needs.
    let mut failure = None;
    for body in wanted {
        let applied = scope.apply::<Service>(cluster, body).await;
        failure = failure.or(applied.err());
    }
    failure.map_or(Ok(()), Err)
}

fn is_obsolete(found: &Service, cluster: &SprawlCluster, wanted: &[Value]) -> bool {
    let name = found.name_any();
    let is_wanted = wanted.iter().any(|one| one["metadata"]["name"] == name);
    is_controlled_by(found, cluster) && !is_wanted && !is_deleted(found)
}

fn services(cluster: &SprawlCluster, replicas: u32) -> Vec<Value> {
    let mut all = Vec::new();
    for listener in cluster.spec.kafka.listeners.iter().flatten() {
        all.extend((0..replicas).filter_map(|ordinal| service(cluster, listener, ordinal)));
    }
    all
}

fn service(cluster: &SprawlCluster, listener: &KafkaListener, ordinal: u32) -> Option<Value> {
    let settings = listener.pod_services.as_ref()?;
    let pod = names::pod(&cluster.name_any(), ordinal);
    let mut metadata = objects::metadata(cluster, &format!("{pod}-{}", listener.name));
    metadata["labels"][COMPONENT_LABEL] = json!(COMPONENT);
    for (key, text) in settings.annotations.iter().flatten() {
        let text = text.replace("$(POD_NAME)", &pod).replace("$(POD_INDEX)", &ordinal.to_string());
        metadata["annotations"][key] = json!(text);
    }
    let mut selector = names::labels(&cluster.name_any());
    selector[POD_LABEL] = json!(pod);
    Some(without_nulls(json!({
        "metadata": metadata,
        "spec": {
            "type": settings.service_type,
            "loadBalancerSourceRanges": settings.load_balancer_source_ranges,
            // A node that is not ready may already lead partitions.
            "publishNotReadyAddresses": true,
            "selector": selector,
            "ports": [{
                "name": "kafka",
                "port": listener.port,
                "protocol": "TCP",
                "targetPort": names::listener_port(&listener.name),
                "nodePort": settings.first_node_port.map(|first| u32::from(first) + ordinal),
            }],
        },
    })))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ServiceSpec;

    use super::*;

    fn exposed() -> SprawlCluster {
        let settings = json!({
            "type": "LoadBalancer",
            "firstNodePort": 31_000,
            "annotations": {"host": "$(POD_NAME).example/$(POD_INDEX)"},
            "loadBalancerSourceRanges": ["10.0.0.0/8"],
        });
        let outside = json!({"name": "outside", "port": 9094, "podServices": settings});
        let listeners = json!([{"name": "inside", "port": 9093}, outside]);
        let mut cluster = objects::tests::cluster(json!({"kafka": {"listeners": listeners}}));
        cluster.metadata.uid = Some("own".into());
        cluster
    }

    #[test]
    fn each_pod_gets_a_service_for_an_outside_listener() {
        let all = services(&exposed(), 3);
        assert_eq!(all.len(), 3);
        let metadata = &all[2]["metadata"];
        let spec = &all[2]["spec"];
        assert_eq!(metadata["name"], "demo-2-outside");
        assert_eq!(metadata["annotations"]["host"], "demo-2.example/2");
        assert_eq!(spec["selector"][POD_LABEL], "demo-2");
        assert_eq!(spec["ports"][0]["nodePort"], 31_002);
        let parsed: ServiceSpec = serde_json::from_value(spec.clone()).expect("spec");
        assert_eq!(json!(parsed), *spec);
    }

    #[test]
    fn only_own_services_of_former_pods_and_listeners_are_obsolete() {
        let cluster = exposed();
        let wanted = services(&cluster, 2);
        for (name, uid, expected) in [
            ("demo-1-outside", "own", false),
            ("demo-2-outside", "own", true),
            ("demo-0-former", "own", true),
            ("demo-2-outside", "other", false),
        ] {
            let owner = json!({
                "apiVersion": "sprawl.dev/v1alpha1",
                "kind": "SprawlCluster",
                "name": "demo",
                "uid": uid,
                "controller": true,
            });
            let found = json!({"metadata": {"name": name, "ownerReferences": [owner]}});
            let found: Service = serde_json::from_value(found).expect("service");
            assert_eq!(is_obsolete(&found, &cluster, &wanted), expected, "{name} of {uid}");
        }
    }
}
