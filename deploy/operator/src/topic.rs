//! Reconciles SprawlTopics.

use std::time::Duration;

use hyper::Method;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use crate::context::{Scope, fingerprint, has_finalizer, is_deleted, without_nulls};
use crate::error::{Error, Result};
use crate::resources::{DeletionPolicy, SprawlTopic, SprawlTopicSpec, SprawlTopicStatus};
use crate::sprawl;

/// The time between checks for changes that were made through Sprawl's API.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);

pub async fn reconcile(scope: Scope, topic: SprawlTopic) -> Result<Duration> {
    if is_deleted(&topic) && !has_finalizer(&topic) {
        return Ok(RESYNC_INTERVAL);
    }
    let old = topic.status.clone().unwrap_or_default();
    let mut status = old.clone();
    let result = if is_deleted(&topic) {
        match clean_up(&scope, &topic).await {
            Ok(()) => return Ok(RESYNC_INTERVAL),
            Err(error) => Err(error),
        }
    } else {
        converge(&scope, &topic, &mut status).await
    };
    status.topic_name = Some(topic.topic_name());
    status.observed_generation = topic.metadata.generation;
    status.conditions.set_ready(&result);
    status.conditions.observe(topic.metadata.generation);
    if status != old {
        scope.write_status(&topic, &status).await?;
        scope.report_readiness(&topic, &old.conditions, &status.conditions).await;
    }
    result.map(|_| RESYNC_INTERVAL)
}

async fn converge(
    scope: &Scope,
    topic: &SprawlTopic,
    status: &mut SprawlTopicStatus,
) -> Result<String> {
    let name = topic.topic_name();
    if let Some(owner) = scope.context.topics.find(|other| takes_precedence(other, topic)) {
        scope.set_finalizer(topic, false).await?;
        status.settings_hash = None;
        let owner = owner.name_any();
        return Err(Error::NameConflict(format!(
            "SprawlTopic \"{owner}\" manages topic \"{name}\""
        )));
    }
    scope.set_finalizer(topic, topic.spec.deletion_policy == DeletionPolicy::Delete).await?;
    let node = sprawl::connect(scope, &topic.spec.cluster).await?;
    let path = format!("/topics/{name}");
    let found = node.find::<Value>(&path).await?.map(|mut found| found["config"].take());
    let hash = |config: &Value| Some(fingerprint(&json!([topic.spec, config])));
    let mut config = match found {
        Some(config) if hash(&config) == status.settings_hash => config,
        // A PUT to a node of release 0.3.0 would reset the omitted settings.
        Some(config) => {
            let settings = settings(&topic.spec, config["partitions"].as_u64());
            let config = node.send(Method::PATCH, &path, Some(&settings)).await?;
            scope.event(topic, "Updated", &format!("applied the settings of topic {name}")).await;
            config
        }
        None => {
            let config = node.send(Method::PUT, &path, Some(&settings(&topic.spec, None))).await?;
            scope.event(topic, "Created", &format!("created topic {name}")).await;
            config
        }
    };
    if let Some(warnings) = config.as_object_mut().and_then(|config| config.remove("warnings")) {
        for warning in warnings.as_array().into_iter().flatten().filter_map(Value::as_str) {
            scope.event(topic, "SettingDeferred", warning).await;
        }
    }
    status.partitions = config["partitions"].as_u64();
    status.replication = config["replication"].as_u64();
    status.settings_hash = hash(&config);
    Ok(format!("topic {name} matches the spec"))
}

async fn clean_up(scope: &Scope, topic: &SprawlTopic) -> Result<()> {
    // The hash is set only after the resource has created the topic or applied its settings.
    let has_adopted = topic.status.as_ref().is_some_and(|status| status.settings_hash.is_some());
    let is_manager = scope.context.topics.find(|other| takes_precedence(other, topic)).is_none();
    if topic.spec.deletion_policy == DeletionPolicy::Delete && has_adopted && is_manager {
        match sprawl::connect(scope, &topic.spec.cluster).await {
            Err(Error::ClusterNotFound(_)) => {}
            node => {
                let name = topic.topic_name();
                node?.delete(&format!("/topics/{name}")).await?;
                scope.event(topic, "Deleted", &format!("deleted topic {name}")).await;
            }
        }
    }
    scope.set_finalizer(topic, false).await
}

/// Returns whether `other` names the same topic, and is older.
fn takes_precedence(other: &SprawlTopic, topic: &SprawlTopic) -> bool {
    let age = |one: &SprawlTopic| (one.creation_timestamp(), one.name_any());
    other.metadata.namespace == topic.metadata.namespace
        && other.spec.cluster == topic.spec.cluster
        && other.topic_name() == topic.topic_name()
        && other.metadata.name != topic.metadata.name
        && age(other) < age(topic)
}

/// Returns the settings that the spec names, for a topic that has `partitions` already.
fn settings(spec: &SprawlTopicSpec, partitions: Option<u64>) -> Value {
    let mut settings = without_nulls(json!({
        "partitions": spec.partitions.filter(|wanted| Some(u64::from(*wanted)) > partitions),
        "replication": spec.replication,
        "min_in_sync": spec.min_in_sync,
        "durability": spec.durability,
        "dead_letter_topic": spec.dead_letter_topic,
        "compaction": spec.compaction,
        "compression": spec.compression,
        "auto_split": spec.auto_split,
        "routing": spec.routing,
    }));
    let resettable = [
        ("retention", &spec.retention, "forever"),
        ("ttl", &spec.ttl, "forever"),
        ("retention_bytes", &spec.retention_bytes, "unlimited"),
        ("max_message_bytes", &spec.max_message_bytes, "unlimited"),
        ("tier", &spec.tier, "auto"),
    ];
    for (field, value, null) in resettable {
        if let Some(value) = value {
            settings[field] = if value == null { Value::Null } else { json!(value) };
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(name: &str, second: u8, spec: Value) -> SprawlTopic {
        let created = format!("2026-01-01T00:00:0{second}Z");
        let metadata = json!({"name": name, "namespace": "shop", "creationTimestamp": created});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec})).expect("topic")
    }

    #[test]
    fn only_named_settings_are_sent() {
        let spec =
            json!({"cluster": "demo", "retention": "forever", "ttl": "1h", "compression": "lz4"});
        let sent = settings(&topic("a", 0, spec).spec, None);
        assert_eq!(sent, json!({"retention": null, "ttl": "1h", "compression": "lz4"}));
    }

    #[test]
    fn topic_with_more_partitions_keeps_them() {
        let spec = topic("a", 0, json!({"cluster": "demo", "partitions": 4})).spec;
        assert_eq!(settings(&spec, None), json!({"partitions": 4}));
        assert_eq!(settings(&spec, Some(2)), json!({"partitions": 4}));
        assert_eq!(settings(&spec, Some(8)), json!({}));
    }

    #[test]
    fn older_resource_manages_the_topic() {
        let old = topic("orders", 0, json!({"cluster": "demo"}));
        let new = topic("copy", 1, json!({"cluster": "demo", "topicName": "orders"}));
        let elsewhere = topic("copy", 1, json!({"cluster": "other", "topicName": "orders"}));
        assert!(takes_precedence(&old, &new));
        assert!(!takes_precedence(&new, &old));
        assert!(!takes_precedence(&old, &old));
        assert!(!takes_precedence(&old, &elsewhere));
    }
}
