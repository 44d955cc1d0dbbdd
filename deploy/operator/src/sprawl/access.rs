//! Finds the pods of a cluster, and the credentials with which each of them was started.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use hyper::header::HeaderValue;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, Secret, SecretVolumeSource};
use kube::ResourceExt as _;
use kube::api::ListParams;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

use super::{ClusterView, Node};
use crate::cluster::names::{self, ADMIN_TOKEN_VOLUME, HTTP_PORT, SERVER_NAME, TLS_VOLUME};
use crate::context::{Scope, is_controlled_by, is_deleted, secret_text};
use crate::error::{Error, Result};
use crate::resources::SprawlCluster;

static SYSTEM_CAS: LazyLock<Vec<CertificateDer<'static>>> =
    LazyLock::new(|| rustls_native_certs::load_native_certs().certs);

/// Builds clients for pods, and reads each Secret once.
pub struct Connector<'a> {
    scope: &'a Scope,
    secrets: BTreeMap<String, Secret>,
}

impl<'a> Connector<'a> {
    pub fn new(scope: &'a Scope) -> Self {
        Self { scope, secrets: BTreeMap::new() }
    }

    /// Returns a client for a pod. TLS and the token follow the pod's volumes, not the cluster's
    /// spec, so that both old and new pods can be reached while those settings change.
    pub async fn node(&mut self, pod: &Pod) -> Result<Node> {
        let name = pod.name_any();
        // The address of a pod that has ended may already belong to another pod.
        let running =
            pod.status.as_ref().filter(|status| status.phase.as_deref() == Some("Running"));
        let Some(ip) = running.and_then(|status| status.pod_ip.as_ref()?.parse().ok()) else {
            return Err(Error::ClusterUnavailable(format!("pod {name} is not running")));
        };
        let address = SocketAddr::new(ip, HTTP_PORT);
        let mut node = Node { name, address, tls: None, authorization: None };
        if let Some(volume) = secret_volume(pod, TLS_VOLUME) {
            let name = pod.annotations().get(SERVER_NAME).cloned().unwrap_or_default();
            let name = ServerName::try_from(name)
                .map_err(|_| Error::Rejected("tls.serverName is not a DNS name".into()))?;
            node.tls = Some((tls_connector(self.secret(volume).await?)?, name));
        }
        if let Some(volume) = secret_volume(pod, ADMIN_TOKEN_VOLUME) {
            // Only the certificate shows that the address still belongs to the cluster.
            if node.tls.is_none() {
                return Err(Error::Rejected("the admin token is not sent without tls".into()));
            }
            let key = volume.items.iter().flatten().next().map_or("", |item| &item.key);
            let token = secret_text(self.secret(volume).await?, key)?;
            let mut value = HeaderValue::try_from(format!("Bearer {}", token.trim()))
                .map_err(|_| Error::InvalidSecret("the admin token is not one line".into()))?;
            value.set_sensitive(true);
            node.authorization = Some(value);
        }
        Ok(node)
    }

    async fn secret(&mut self, volume: &SecretVolumeSource) -> Result<&Secret> {
        let name = volume.secret_name.clone().unwrap_or_default();
        if !self.secrets.contains_key(&name) {
            self.secrets.insert(name.clone(), self.scope.secret(&name).await?);
        }
        Ok(&self.secrets[&name])
    }
}

/// Returns a client for the controller of a SprawlCluster. Another node could lag, and report that
/// an existing topic or token is missing.
pub async fn connect(scope: &Scope, cluster_name: &str) -> Result<Node> {
    let cluster = scope.api::<SprawlCluster>().get_opt(cluster_name).await?;
    let cluster = cluster.filter(|cluster| !is_deleted(cluster));
    let cluster = cluster.ok_or_else(|| Error::ClusterNotFound(cluster_name.into()))?;
    let cluster_id = cluster.status.as_ref().and_then(|status| status.cluster_id.as_ref());
    let mut failure =
        Error::ClusterUnavailable(format!("SprawlCluster \"{cluster_name}\" has no controller"));
    let Some(set) = scope.get_owned(&cluster, cluster_name).await? else { return Err(failure) };
    let mut connector = Connector::new(scope);
    let mut pods: Vec<_> =
        owned_pods(scope, &set).await?.into_values().filter(pod_is_ready).collect();
    while let Some(pod) = pods.pop() {
        let node = connector.node(&pod).await?;
        match node.get::<ClusterView>("/cluster/status").await {
            Ok(view) if view.is_controller && view.cluster_id.as_ref() == cluster_id => {
                return Ok(node);
            }
            // The node that this one takes for the controller is asked next.
            Ok(view) => pods.sort_by_key(|pod| pod.metadata.name == view.leader),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Returns the pods that a StatefulSet controls, by ordinal.
pub async fn owned_pods(scope: &Scope, set: &StatefulSet) -> Result<BTreeMap<u32, Pod>> {
    let name = set.name_any();
    let pods =
        scope.api::<Pod>().list(&ListParams::default().labels(&names::selector(&name))).await?;
    let owned = pods.into_iter().filter(|pod| is_controlled_by(pod, set));
    Ok(owned.filter_map(|pod| Some((names::ordinal(&name, &pod.name_any())?, pod))).collect())
}

pub fn pod_is_ready(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    !is_deleted(pod) && conditions.any(|one| one.type_ == "Ready" && one.status == "True")
}

fn secret_volume<'a>(pod: &'a Pod, name: &str) -> Option<&'a SecretVolumeSource> {
    let volumes = pod.spec.as_ref()?.volumes.as_ref()?;
    volumes.iter().find(|volume| volume.name == name)?.secret.as_ref()
}

#[expect(deprecated, reason = "ring lacks post-quantum key exchange, as in the nodes")]
fn tls_connector(secret: &Secret) -> Result<TlsConnector> {
    let roots = trusted_cas(secret)?;
    let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    Ok(Arc::new(config).into())
}

/// Returns only the CAs in the `ca.crt` of a Secret or, if that is absent or empty, the system's.
fn trusted_cas(secret: &Secret) -> Result<RootCertStore> {
    let pem = secret.data.as_ref().and_then(|data| data.get("ca.crt"));
    let mut roots = RootCertStore::empty();
    let problem = if let Some(pem) = pem.filter(|pem| !pem.0.is_empty()) {
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem.0).flatten());
        "has no certificate"
    } else {
        roots.add_parsable_certificates(SYSTEM_CAS.iter().cloned());
        "is missing, and the operator has no system CAs"
    };
    if roots.is_empty() {
        let name = secret.name_any();
        return Err(Error::InvalidSecret(format!("ca.crt of Secret \"{name}\" {problem}")));
    }
    Ok(roots)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;

    use super::*;

    fn secret(key: &str, value: &str) -> Secret {
        Secret { data: Some([(key.into(), ByteString(value.into()))].into()), ..Secret::default() }
    }

    #[test]
    fn secret_without_a_ca_uses_those_of_the_system() {
        let mut system = RootCertStore::empty();
        system.add_parsable_certificates(SYSTEM_CAS.iter().cloned());
        for secret in [secret("tls.crt", "leaf"), secret("ca.crt", "")] {
            assert_eq!(trusted_cas(&secret).expect("system CAs").roots, system.roots);
        }
    }

    #[test]
    fn invalid_ca_does_not_fall_back_to_those_of_the_system() {
        assert!(matches!(trusted_cas(&secret("ca.crt", "text")), Err(Error::InvalidSecret(_))));
    }
}
