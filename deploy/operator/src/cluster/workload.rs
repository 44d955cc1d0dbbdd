//! Reads and changes the running parts of a cluster: its objects, pods and nodes.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use hyper::Method;
use k8s_openapi::ByteString;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::ResourceExt as _;
use serde_json::json;

use super::names::{self, ACCEPT_CLUSTER_ID, CLUSTER_KEY};
use super::planner::{Observed, PodState, Step};
use super::volumes::{Volumes, requested_size};
use super::{ingress, objects, peer_tls, pod, pod_services};
use crate::context::{Scope, is_deleted, random_secret, secret_text};
use crate::error::{Error, Result};
use crate::resources::SprawlCluster;
use crate::sprawl::{Advice, ClusterView, Connector, Node, owned_pods, pod_is_ready};

/// The objects of a cluster. They are read from the API server, because a step that is based on a
/// stale cache could stop a second node.
pub struct Workload<'a> {
    scope: &'a Scope,
    cluster: &'a SprawlCluster,
    set: Option<StatefulSet>,
    pods: BTreeMap<u32, Pod>,
    pub volumes: Volumes<'a>,
}

impl<'a> Workload<'a> {
    pub async fn read(scope: &'a Scope, cluster: &'a SprawlCluster) -> Result<Self> {
        let set = scope.get_owned(cluster, &cluster.name_any()).await?;
        let pods = match &set {
            Some(set) => owned_pods(scope, set).await?,
            None => BTreeMap::new(),
        };
        Ok(Self { scope, cluster, set, pods, volumes: Volumes::list(scope, cluster).await? })
    }

    /// Returns the size of the StatefulSet, if it exists.
    pub fn replicas(&self) -> Option<u32> {
        self.set.as_ref()?.spec.as_ref()?.replicas?.try_into().ok()
    }

    /// Creates or updates all objects. This restarts no pod.
    pub async fn apply(&mut self, replicas: u32) -> Result<()> {
        let scope = self.scope;
        let cluster = self.cluster;
        self.check_secrets().await?;
        scope.apply::<Service>(cluster, objects::headless_service(cluster)).await?;
        scope.apply::<Service>(cluster, objects::client_service(cluster)).await?;
        pod_services::apply(scope, cluster, replicas).await?;
        scope.apply::<PodDisruptionBudget>(cluster, objects::disruption_budget(cluster)).await?;
        self.apply_nodes(replicas).await?;
        ingress::apply(scope, cluster).await
    }

    /// Asks every node for its view of the cluster.
    pub async fn observe(&self, cluster_id: Option<String>) -> Observed {
        let mut connector = Connector::new(self.scope);
        let mut nodes = Vec::new();
        for pod in self.pods.values() {
            nodes.push(connector.node(pod).await);
        }
        let status = self.set.as_ref().and_then(|set| set.status.as_ref());
        let generation = self.set.as_ref().and_then(|set| set.metadata.generation);
        let revision = status.and_then(|status| status.update_revision.as_ref());
        let is_outdated = |pod: &Pod| {
            revision.is_some() && pod.labels().get("controller-revision-hash") != revision
        };
        let checks_store = self.cluster.spec.s3.is_some() && self.pods.values().any(is_outdated);
        let pods = self.pods.iter().zip(nodes).map(|((ordinal, pod), node)| async move {
            // Before the view, because this can take seconds, and the view must be recent.
            let store_problem = match &node {
                Ok(node) if checks_store => store_problem(node, pod).await,
                _ => None,
            };
            let state = PodState {
                is_ready: pod_is_ready(pod),
                is_terminating: is_deleted(pod),
                is_outdated: is_outdated(pod),
                view: read_view(node, pod).await.map_err(|error| error.to_string()),
                store_problem,
            };
            (*ordinal, state)
        });
        let pods = join_all(pods).await.into_iter().collect();
        Observed {
            name: self.cluster.name_any(),
            replicas: self.replicas().unwrap_or_default(),
            is_template_current: status.is_some_and(|one| one.observed_generation == generation),
            cluster_id,
            accepted_cluster_id: self.cluster.annotations().get(ACCEPT_CLUSTER_ID).cloned(),
            pods,
            claims: self.volumes.states(),
        }
    }

    pub async fn advice(&self, observed: &Observed) -> Result<Advice> {
        self.controller(observed).await?.get("/ai/recommendations").await
    }

    /// Performs a step, and returns a description of it. A step that Kubernetes defers becomes
    /// `Wait`.
    pub async fn perform(&mut self, step: &mut Step, observed: &Observed) -> Result<String> {
        let pod = |ordinal| names::pod(&observed.name, ordinal);
        let (reason, note) = match *step {
            Step::Done => return Ok("all nodes match the spec, and every ISR is complete".into()),
            Step::Wait(ref reason) | Step::Halt(ref reason) => return Ok(reason.clone()),
            Step::Mark(ordinal) => {
                self.volumes.mark(ordinal).await?;
                return Ok(format!("{} is marked for decommission", pod(ordinal)));
            }
            Step::DeleteClaim(ordinal) => {
                self.volumes.delete(ordinal).await?;
                return Ok(format!("deleted the claim of {}", pod(ordinal)));
            }
            Step::Resize(replicas) => {
                self.apply_nodes(replicas).await?;
                let reason = if replicas > observed.replicas { "ScaledUp" } else { "ScaledDown" };
                (reason, format!("scaled from {} to {replicas} pods", observed.replicas))
            }
            Step::Decommission(ordinal) => {
                let path = format!("/cluster/nodes/{}/decommission", pod(ordinal));
                self.controller(observed).await?.send(Method::POST, &path, None).await?;
                ("Decommissioning", format!("decommissioning {}", pod(ordinal)))
            }
            Step::Reuse(ordinal) => {
                self.volumes.reuse(ordinal).await?;
                self.apply_nodes(observed.replicas).await?;
                // The container would also find the new directory at its next restart, but later.
                self.delete_pod(ordinal).await?;
                let directory = self.volumes.directory(ordinal);
                (
                    "VolumeReused",
                    format!("{} joins as a new node in data-{directory}", pod(ordinal)),
                )
            }
            Step::Replace(ordinal) => {
                self.delete_pod(ordinal).await?;
                ("RestartingNode", format!("restarting {}", pod(ordinal)))
            }
            Step::Restart(ordinal) => {
                if !self.scope.evict(&self.pods[&ordinal]).await? {
                    let reason = format!("a disruption budget delays restarting {}", pod(ordinal));
                    *step = Step::Wait(reason.clone());
                    return Ok(reason);
                }
                ("RestartingNode", format!("restarting {}", pod(ordinal)))
            }
        };
        self.scope.event(self.cluster, reason, &note).await;
        Ok(note)
    }

    /// Applies the claims and configuration files of `replicas` nodes, and then the StatefulSet.
    async fn apply_nodes(&mut self, replicas: u32) -> Result<()> {
        let scope = self.scope;
        let cluster = self.cluster;
        for ordinal in self.replicas().unwrap_or_default()..replicas {
            self.volumes.ensure(ordinal).await?;
        }
        let name = cluster.name_any();
        let files = scope.get_owned::<ConfigMap>(cluster, &names::config_map(&name)).await?;
        let files = files.and_then(|files| files.data).unwrap_or_default();
        let mut directories = Vec::new();
        for ordinal in 0..replicas {
            let file = files.get(&names::config_file(&name, ordinal));
            let configured = file.and_then(|file| objects::configured_directory(file));
            directories
                .push(self.volumes.settle_directory(ordinal, configured.unwrap_or(1)).await?);
        }
        scope.apply::<ConfigMap>(cluster, objects::config_map(cluster, &directories)).await?;
        let spec = self.set.as_ref().and_then(|set| set.spec.as_ref());
        let template = spec.and_then(|spec| spec.volume_claim_templates.as_ref()?.first());
        let claim_size = template.map_or(cluster.spec.storage.size.as_str(), requested_size);
        // The StatefulSet controller may be about to create a pod from the old template.
        let old_template = spec.and_then(|spec| spec.template.spec.as_ref());
        let pods = self.pods.values().filter_map(|pod| pod.spec.as_ref()).chain(old_template);
        let mut next = cluster.clone();
        next.spec.peer_tls = peer_tls::next(cluster.spec.peer_tls.as_ref(), pods);
        let set = objects::stateful_set(&next, replicas, claim_size);
        self.set = Some(scope.apply(cluster, set).await?);
        Ok(())
    }

    /// Checks the user's Secrets, so that no node is restarted without them, and generates the
    /// cluster key if necessary.
    async fn check_secrets(&self) -> Result<()> {
        let scope = self.scope;
        let cluster = self.cluster;
        for keys in pod::required_secrets(cluster).chunk_by(|one, next| one.0 == next.0) {
            let secret = scope.secret(keys[0].0).await?;
            keys.iter().try_for_each(|(_, key)| secret_text(&secret, key).map(drop))?;
        }
        let name = names::cluster_key_secret(&cluster.name_any());
        if cluster.spec.cluster_key_secret_ref.is_none()
            && scope.get_owned::<Secret>(cluster, &name).await?.is_none()
        {
            let data = json!({CLUSTER_KEY: ByteString(random_secret()?.into_bytes())});
            let secret = json!({"metadata": objects::metadata(cluster, &name), "data": data});
            scope.apply::<Secret>(cluster, secret).await?;
        }
        Ok(())
    }

    async fn delete_pod(&self, ordinal: u32) -> Result<()> {
        match self.pods.get(&ordinal) {
            Some(pod) => self.scope.delete(pod).await,
            None => Ok(()),
        }
    }

    async fn controller(&self, observed: &Observed) -> Result<Node> {
        let name = observed.controller().map(|view| &view.node_id);
        let pod = self.pods.values().find(|pod| pod.metadata.name.as_ref() == name);
        let pod = pod.ok_or_else(|| Error::ClusterUnavailable(observed.missing_controller()))?;
        Connector::new(self.scope).node(pod).await
    }
}

async fn store_problem(node: &Node, pod: &Pod) -> Option<String> {
    match node.health().await {
        Ok(health) if health.is_store_usable() => None,
        // The node's explanation could quote a response of the store, so it is left out.
        Ok(_) => Some(format!("{} cannot use the object store; see its /health", pod.name_any())),
        Err(error) => Some(error.to_string()),
    }
}

async fn read_view(node: Result<Node>, pod: &Pod) -> Result<ClusterView> {
    let view = node?.get::<ClusterView>("/cluster/status").await?;
    let name = pod.name_any();
    if view.node_id == name {
        Ok(view)
    } else {
        Err(Error::ClusterUnavailable(format!("another node has the address of {name}")))
    }
}
