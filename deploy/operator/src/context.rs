//! Access to Kubernetes that all controllers share: objects, Secrets, status, events, finalizers.

use std::fmt::Debug;
use std::sync::Arc;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::{DeleteParams, EvictParams, Patch, PatchParams, Preconditions};
use kube::runtime::events::{Event, EventType, Recorder};
use kube::runtime::reflector::Store;
use kube::{Api, Client, Resource, ResourceExt as _};
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::error::{Error, Result};
use crate::monitoring::Monitoring;
use crate::resources::{Conditions, SprawlTopic};

/// The operator's name as a field manager, in events, and in labels.
pub const MANAGER: &str = "sprawl-operator";
const FINALIZER: &str = "sprawl.dev/cleanup";
/// Kubernetes rejects events with more than 1,024 bytes of text.
const EVENT_BYTES_MAX: usize = 1_000;

/// A namespaced Kubernetes object.
pub trait Object:
    Resource<DynamicType = (), Scope = NamespaceResourceScope>
    + Clone
    + Debug
    + DeserializeOwned
    + Send
    + Sync
    + 'static
{
}

impl<K> Object for K where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + Debug
        + DeserializeOwned
        + Send
        + Sync
        + 'static
{
}

/// The state of the process.
pub struct Context {
    client: Client,
    recorder: Recorder,
    pub topics: Store<SprawlTopic>,
    pub monitoring: Arc<Monitoring>,
}

impl Context {
    pub fn new(client: Client, topics: Store<SprawlTopic>, monitoring: Arc<Monitoring>) -> Self {
        let recorder = Recorder::new(client.clone(), MANAGER.into());
        Self { client, recorder, topics, monitoring }
    }
}

/// Access to the namespace of the resource that is being reconciled.
pub struct Scope {
    pub context: Arc<Context>,
    namespace: String,
}

impl Scope {
    pub fn new(context: Arc<Context>, namespace: String) -> Self {
        Self { context, namespace }
    }

    pub fn api<K: Object>(&self) -> Api<K> {
        Api::namespaced(self.context.client.clone(), &self.namespace)
    }

    /// Returns an object if it exists, and fails if `owner` does not control it.
    pub async fn get_owned<K: Object>(&self, owner: &impl Object, name: &str) -> Result<Option<K>> {
        match self.api::<K>().get_opt(name).await? {
            Some(object) if !is_controlled_by(&object, owner) => Err(Error::NameConflict(format!(
                "{} \"{name}\" exists, and does not belong to this resource",
                K::kind(&())
            ))),
            found => Ok(found),
        }
    }

    /// Creates or updates an object of `owner`. `body` needs a name, but no kind or owner.
    pub async fn apply<K: Object>(&self, owner: &impl Object, mut body: Value) -> Result<K> {
        let name = body["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        self.get_owned::<K>(owner, &name).await?;
        body["apiVersion"] = json!(K::api_version(&()));
        body["kind"] = json!(K::kind(&()));
        let reference = owner.owner_ref(&()).map(|mut reference| {
            reference.controller = Some(true);
            reference
        });
        body["metadata"]["ownerReferences"] = json!([reference]);
        let params = PatchParams::apply(MANAGER).force().validation_strict();
        Ok(self.api::<K>().patch(&name, &params, &Patch::Apply(body)).await?)
    }

    /// Applies a JSON merge patch.
    pub async fn merge<K: Object>(&self, name: &str, patch: Value) -> Result<K> {
        Ok(self.api::<K>().patch(name, &PatchParams::default(), &Patch::Merge(patch)).await?)
    }

    /// Deletes this object, but not a successor of the same name.
    pub async fn delete<K: Object>(&self, object: &K) -> Result<()> {
        match self.api::<K>().delete(&object.name_any(), &only(object)).await {
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
            result => Ok(result.map(drop)?),
        }
    }

    /// Evicts this pod, but not a successor. Returns false if a disruption budget forbids it.
    pub async fn evict(&self, pod: &Pod) -> Result<bool> {
        let params = EvictParams { delete_options: Some(only(pod)), ..EvictParams::default() };
        match self.api::<Pod>().evict(&pod.name_any(), &params).await {
            Err(kube::Error::Api(status)) if status.code == 429 => Ok(false),
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(true),
            result => Ok(result.map(|_| true)?),
        }
    }

    /// Returns a Secret that must exist.
    pub async fn secret(&self, name: &str) -> Result<Secret> {
        let secret = self.api::<Secret>().get_opt(name).await?;
        secret.ok_or_else(|| Error::InvalidSecret(format!("Secret \"{name}\" does not exist")))
    }

    /// Adds or removes the operator's finalizer.
    pub async fn set_finalizer<K: Object>(&self, object: &K, is_wanted: bool) -> Result<()> {
        if has_finalizer(object) == is_wanted {
            return Ok(());
        }
        let others = object.finalizers().iter().map(String::as_str).filter(|one| *one != FINALIZER);
        let finalizers: Vec<_> = others.chain(is_wanted.then_some(FINALIZER)).collect();
        let version = object.resource_version();
        let patch = json!({"metadata": {"resourceVersion": version, "finalizers": finalizers}});
        self.merge::<K>(&object.name_any(), patch).await.map(drop)
    }

    /// Replaces the status of a resource.
    pub async fn write_status<K: Object>(&self, object: &K, status: &impl Serialize) -> Result<()> {
        let status = without_nulls(json!(status));
        let body =
            json!({"apiVersion": K::api_version(&()), "kind": K::kind(&()), "status": status});
        let params = PatchParams::apply(MANAGER).force();
        let patch = Patch::Apply(body);
        self.api::<K>().patch_status(&object.name_any(), &params, &patch).await?;
        Ok(())
    }

    /// Logs a step, and publishes it as an event.
    pub async fn event(&self, object: &impl Object, reason: &str, note: &str) {
        self.publish(object, EventType::Normal, reason, note).await;
    }

    /// Publishes an event if the reason of the condition `Ready` has changed.
    pub async fn report_readiness(&self, object: &impl Object, old: &Conditions, new: &Conditions) {
        let Some(ready) = new.get("Ready") else { return };
        if old.get("Ready").is_none_or(|old| old.reason != ready.reason) {
            let expected = [
                "Ready",
                "Creating",
                "ScalingUp",
                "ScalingDown",
                "Upgrading",
                "Paused",
                "Promoted",
            ];
            let is_normal = expected.contains(&ready.reason.as_str());
            let level = if is_normal { EventType::Normal } else { EventType::Warning };
            self.publish(object, level, &ready.reason, &ready.message).await;
        }
    }

    async fn publish<K: Object>(&self, object: &K, type_: EventType, reason: &str, note: &str) {
        let namespace = &self.namespace;
        let name = object.name_any();
        tracing::info!(kind = %K::kind(&()), namespace, name, reason, "{note}");
        let note = &note[..note.floor_char_boundary(EVENT_BYTES_MAX)];
        // The recorder folds events with the same action into a series, and keeps only the first
        // note. With the note in the action, each node gets an event of its own.
        let action = note[..note.floor_char_boundary(128)].to_owned();
        let event = Event {
            type_,
            reason: reason.into(),
            note: Some(note.into()),
            action,
            secondary: None,
        };
        if let Err(error) = self.context.recorder.publish(&event, &object.object_ref(&())).await {
            tracing::warn!(%error, "cannot publish an event");
        }
    }
}

/// Returns the options that limit a deletion to this instance of an object.
fn only(object: &impl Object) -> DeleteParams {
    let preconditions = Preconditions { uid: object.uid(), resource_version: None };
    DeleteParams::default().preconditions(preconditions)
}

pub fn has_finalizer(object: &impl Object) -> bool {
    object.finalizers().iter().any(|finalizer| finalizer == FINALIZER)
}

pub fn is_deleted(object: &impl Object) -> bool {
    object.meta().deletion_timestamp.is_some()
}

pub fn is_controlled_by(object: &impl Object, owner: &impl Object) -> bool {
    let mut references = object.owner_references().iter();
    references
        .any(|one| one.controller == Some(true) && Some(&one.uid) == owner.meta().uid.as_ref())
}

/// Returns the text under a key of a Secret, without a final line break.
pub fn secret_text(secret: &Secret, key: &str) -> Result<String> {
    let bytes = secret.data.as_ref().and_then(|data| data.get(key));
    let text = bytes.and_then(|bytes| str::from_utf8(&bytes.0).ok());
    match text.map(|text| text.trim_end_matches(['\r', '\n'])) {
        Some(text) if !text.is_empty() => Ok(text.to_owned()),
        _ => Err(Error::InvalidSecret(format!(
            "Secret \"{}\" has no text under the key \"{key}\"",
            secret.name_any()
        ))),
    }
}

/// Returns 256 random bits in hexadecimal.
pub fn random_secret() -> Result<String> {
    let mut bytes = [0; 32];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| Error::InvalidSecret("the system has no source of randomness".into()))?;
    Ok(hex(&bytes))
}

/// Returns a short hash of a JSON value.
pub fn fingerprint(value: &Value) -> String {
    hex(&ring::digest::digest(&ring::digest::SHA256, value.to_string().as_bytes()).as_ref()[..8])
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Removes the `null` fields that unset options leave in a JSON object, at any depth.
pub fn without_nulls(mut value: Value) -> Value {
    match &mut value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(|field| *field = without_nulls(field.take()));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| *item = without_nulls(item.take())),
        _ => {}
    }
    value
}
