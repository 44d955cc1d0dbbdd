//! Topics as Kafka clients look them up, which may create them.

use std::sync::Arc;

use sprawl_core::cluster::access::Operation;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{
    ClusterDefault, Partition, SettingKey, SettingScope, SettingValue, TopicBasis, View,
};
use sprawl_core::cluster::topic::{Routing, TopicConfig};
use sprawl_core::error::Refused;
use sprawl_core::ids::TopicName;
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_server_service::audit::{AuditEvent, AuditOutcome};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::topics::{check_not_reserved, find_topic};
use sprawl_server_service::{Caller, ServiceError};

use crate::Kafka;

/// The start of the name of a topic setting that holds a Kafka config as text. The config's name
/// follows. Where a config has a counterpart in [`TopicConfig`], the counterpart takes precedence.
pub(crate) const CONFIG_SETTING: &str = "kafka.";

impl Kafka {
    /// Returns a view that has the named topics, if any node has confirmed their creation.
    pub(crate) async fn view_with(&self, topics: &[&TopicName]) -> Arc<View> {
        let has_topics = |view: &View| topics.iter().all(|name| view.topics.contains_key(*name));
        self.service.await_view(|view| view.level >= OLDEST_LEVEL && has_topics(view)).await
    }

    /// Checks that the caller may create a topic, or any topic.
    pub(super) fn authorize_creation(
        &self,
        caller: &Caller,
        name: &TopicName,
    ) -> Result<(), ServiceError> {
        if self.service.access().permits(caller, Need::on_cluster(Operation::Create)) {
            return Ok(());
        }
        self.service.access().authorize(caller, Need::on_topic(Operation::Create, name))
    }

    /// Returns the names of the topics that the caller may see, without the internal ones. If all
    /// nodes are up, that includes a topic that another node has just created.
    pub(crate) async fn visible_topics(
        &self,
        caller: &Caller,
    ) -> Result<Vec<TopicName>, ServiceError> {
        self.service.catch_up_view().await;
        let visible = self.service.access().visibility(caller)?;
        let view = self.service.view();
        let names = view.topics.keys().filter(|name| !name.is_internal());
        Ok(names.filter(|name| visible.has_topic(name)).cloned().collect())
    }

    /// Checks that the caller may see a topic and that it exists. With `may_create`, creates a
    /// missing one if this node creates topics automatically.
    pub(crate) async fn look_up_topic(
        &self,
        caller: &Caller,
        name: &TopicName,
        may_create: bool,
    ) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::DescribeTopic(name.as_str()))?;
        let is_created = may_create && self.service.creation_policy().auto_create_topics;
        match find_topic(&self.service.view(), name) {
            Ok(_) if name.is_internal() => return Err(Refused::NoTopic(name.clone()).into()),
            Err(_) if is_created => {}
            found => return found.map(drop),
        }
        self.authorize_creation(caller, name)?;
        check_not_reserved(caller.protocol, name)?;
        let defaults = self.service.view().settings.defaults();
        let basis = Some(TopicBasis { defaults, settings: Vec::new() });
        let config = self.kafka_topic_defaults();
        let request = ControlRequest::CreateTopic {
            name: name.clone(),
            config,
            routing: Routing::Modulo,
            basis,
        };
        let creation = self.service.change_metadata(request);
        let result =
            self.service.quotas().within_topic_quota(caller, vec![name.clone()], creation).await;
        if result.is_ok() {
            let resource = format!("topic {name}");
            self.service
                .audit()
                .record(caller, AuditEvent::new("Metadata", resource, AuditOutcome::Success));
        }
        // Another client may have created the topic first, with other settings.
        result.or_else(|error| find_topic(&self.service.view(), name).map(drop).map_err(|_| error))
    }

    /// Returns whether a topic replaces the timestamps of producers with the time of the append.
    pub(crate) fn uses_append_time(&self, topic: &TopicName) -> bool {
        self.stored_config(topic, "message.timestamp.type").as_deref() == Some("LogAppendTime")
    }

    /// Returns the value of a topic's Kafka config that has no equivalent in its own settings.
    pub(super) fn stored_config(&self, topic: &TopicName, config: &str) -> Option<String> {
        let name = format!("{CONFIG_SETTING}{config}").parse().expect("a valid name");
        let key = SettingKey { scope: SettingScope::Topic(topic.clone()), name };
        let view = self.service.view();
        let SettingValue::Text(text) = &**view.settings.get(&key)? else { return None };
        Some(text.to_string())
    }

    /// Returns the settings of a topic that a Kafka client creates without giving any.
    pub(super) fn kafka_topic_defaults(&self) -> TopicConfig {
        let defaults = self.service.view().settings.defaults();
        let default = defaults.topic(None);
        // As in Kafka, a default of the cluster takes precedence over the node's option.
        let is_set = defaults.0.contains_key(&ClusterDefault::Partitions);
        let partitions = if is_set { None } else { self.state.default_partitions };
        TopicConfig { partitions: partitions.unwrap_or(default.partitions), ..default }
    }

    /// Finds a partition that this node leads according to a view.
    pub(super) fn led_partition<'a>(
        &self,
        view: &'a View,
        topic: &TopicName,
        number: u32,
    ) -> Result<&'a Arc<Partition>, ServiceError> {
        let found = if topic.is_internal() { None } else { view.partition_number(topic, number) };
        match found {
            Some(found) if found.leader == self.service.identity().disk => Ok(found),
            Some(_) => Err(Refused::NotReady.into()),
            None => Err(Refused::NoPartition(topic.clone(), number).into()),
        }
    }
}
