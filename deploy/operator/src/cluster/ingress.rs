//! The Ingress through which HTTP clients outside Kubernetes reach the client service.

use k8s_openapi::api::networking::v1::Ingress;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::objects;
use crate::context::{Scope, is_controlled_by, is_deleted, without_nulls};
use crate::error::Result;
use crate::resources::SprawlCluster;

/// Creates or updates the Ingress, or deletes it if the spec has none.
pub async fn apply(scope: &Scope, cluster: &SprawlCluster) -> Result<()> {
    if let Some(body) = ingress(cluster) {
        return scope.apply::<Ingress>(cluster, body).await.map(drop);
    }
    let found = match scope.api::<Ingress>().get_opt(&cluster.name_any()).await {
        // The ClusterRole of earlier releases has no Ingresses, so none was created under it.
        Err(kube::Error::Api(status)) if status.code == 403 => None,
        found => found?,
    };
    match found {
        Some(own) if is_controlled_by(&own, cluster) && !is_deleted(&own) => {
            scope.delete(&own).await
        }
        _ => Ok(()),
    }
}

fn ingress(cluster: &SprawlCluster) -> Option<Value> {
    let settings = cluster.spec.ingress.as_ref()?;
    let name = cluster.name_any();
    let mut metadata = objects::metadata(cluster, &name);
    metadata["annotations"] = json!(settings.annotations);
    let backend = json!({"service": {"name": name, "port": {"name": "http"}}});
    let path = json!({"path": "/", "pathType": "Prefix", "backend": backend});
    let secret = settings.tls_secret_name.as_ref();
    Some(without_nulls(json!({
        "metadata": metadata,
        "spec": {
            "ingressClassName": settings.class_name,
            "tls": secret.map(|name| json!([{"hosts": [settings.host], "secretName": name}])),
            "rules": [{"host": settings.host, "http": {"paths": [path]}}],
        },
    })))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::objects::tests::cluster;

    #[test]
    fn ingress_is_optional_and_leads_to_the_client_service() {
        assert_eq!(ingress(&cluster(json!({}))), None);
        let settings = json!({"host": "a.example", "tlsSecretName": "public"});
        let body = ingress(&cluster(json!({"ingress": settings}))).expect("ingress");
        assert_eq!(body["spec"]["tls"], json!([{"hosts": ["a.example"], "secretName": "public"}]));
        let backend = &body["spec"]["rules"][0]["http"]["paths"][0]["backend"];
        assert_eq!(backend["service"], json!({"name": "demo", "port": {"name": "http"}}));
    }
}
