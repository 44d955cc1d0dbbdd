//! Describing the configs of topics and of this broker, and changing those of topics.

use sprawl_core::cluster::access::Operation;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{ClusterDefault, SettingUpdate};
use sprawl_core::cluster::topic::{ConfigPatch, TopicConfig};
use sprawl_core::error::Refused;
use sprawl_core::ids::TopicName;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::topics::topic_change::{TopicChange, incomplete};
use sprawl_server_service::topics::topic_settings::PartitioningSettings;
use sprawl_server_service::topics::{check_not_internal, find_topic};
use sprawl_server_service::{Caller, ServiceError};

use super::catalog::{DEFINITIONS, Definition, MAX_MESSAGE_BYTES, MIN_IN_SYNC, ValueType};
use super::error::AdminError;
use super::overrides::{AlterMode, ConfigChange, Overrides};
use crate::Kafka;
use crate::service::brokers::broker_id_of;

/// A config and its value.
pub(crate) struct ConfigEntry {
    pub(crate) name: &'static str,
    pub(crate) value: String,
    pub(crate) source: ConfigSource,
    pub(crate) is_read_only: bool,
    /// The protocol's code for the type of the value.
    pub(crate) type_code: i8,
}

/// The origin of a config's value, with the protocol's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConfigSource {
    /// The value is set on the topic.
    Topic = 1,
    /// The value is set as a default of the cluster.
    Cluster = 3,
    /// The value follows from the node's options or identity.
    Node = 4,
    Default = 5,
    /// The value is set on the group.
    Group = 8,
}

impl Kafka {
    /// Describes the configs of a topic, ordered by name.
    pub(crate) fn topic_configs(
        &self,
        caller: &Caller,
        name: &TopicName,
    ) -> Result<Vec<ConfigEntry>, ServiceError> {
        self.service
            .access()
            .authorize(caller, Need::on_topic(Operation::DescribeConfigs, name))?;
        let view = self.service.view();
        let topic = if name.is_internal() { None } else { view.topics.get(name) };
        let config = &topic.ok_or_else(|| Refused::NoTopic(name.clone()))?.config;
        Ok(self.config_entries(Overrides::stored(&view, name), config))
    }

    pub(super) fn config_entries(
        &self,
        stored: Overrides,
        config: &TopicConfig,
    ) -> Vec<ConfigEntry> {
        let view = self.service.view();
        let defaults = view.settings.defaults();
        let overrides = stored.reconcile(config, &defaults);
        let inherited = defaults.topic(Some(config.replication));
        let describe = |definition: &Definition| {
            let name = definition.name;
            let setting =
                ClusterDefault::ALL.into_iter().find(|it| it.topic_config() == Some(name));
            let (value, source) = match (overrides.get(name), setting) {
                (Some(value), _) => (value.to_owned(), ConfigSource::Topic),
                (None, Some(setting)) => {
                    // A compacted topic shows the retention that the `delete` policy would bring.
                    let is_limit = matches!(name, MIN_IN_SYNC | MAX_MESSAGE_BYTES);
                    let shown = if is_limit { config } else { &inherited };
                    let is_set = defaults.0.contains_key(&setting)
                        && setting.of_topic(shown) == setting.of_topic(&inherited);
                    let source = if is_set { ConfigSource::Cluster } else { ConfigSource::Default };
                    (self.setting_text(&view, setting, shown), source)
                }
                (None, None) => (definition.default.to_owned(), ConfigSource::Default),
            };
            // Tools apply a topic's own config again for as long as it reads back differently.
            let value = if name == MAX_MESSAGE_BYTES && source != ConfigSource::Topic {
                self.sizes.effective_batch_limit(value)
            } else {
                value
            };
            ConfigEntry {
                name: definition.name,
                value,
                source,
                is_read_only: false,
                type_code: definition.value_type.code(),
            }
        };
        DEFINITIONS.iter().map(describe).collect()
    }

    /// Describes the configs of a broker, which must be this node. An empty id selects the dynamic
    /// defaults of the cluster.
    pub(crate) fn broker_configs(
        &self,
        caller: &Caller,
        id: &str,
    ) -> Result<Vec<ConfigEntry>, ServiceError> {
        use ConfigSource::{Default, Node};

        self.service.access().authorize(caller, Need::on_cluster(Operation::DescribeConfigs))?;
        let mut entries = self.default_entries();
        if id.is_empty() {
            entries.retain(|entry| entry.source == ConfigSource::Cluster);
            return Ok(entries);
        }
        let view = self.service.view();
        let disk = self.service.identity().disk;
        let own = broker_id_of(&view, disk).ok_or(Refused::NotReady)?;
        if id.parse::<i32>() != Ok(own) {
            return Err(ServiceError::Invalid(format!("this is broker {own}, not '{id}'")));
        }
        let entry = |name: &'static str, value: String, source: ConfigSource| ConfigEntry {
            name,
            type_code: ValueType::of(&value).code(),
            value,
            source,
            is_read_only: true,
        };
        let rack = view.nodes.get(&disk).map(|node| node.zone.clone()).unwrap_or_default();
        let auto_create = self.service.creation_policy().auto_create_topics;
        entries.extend([
            entry("advertised.listeners", self.advertised_listeners(), Node),
            entry("auto.create.topics.enable", auto_create.to_string(), Node),
            entry("auto.leader.rebalance.enable", true.to_string(), Default),
            entry("broker.id", own.to_string(), Node),
            entry("broker.rack", rack, Node),
            entry("delete.topic.enable", true.to_string(), Default),
            entry("log.cleanup.policy", "delete".to_owned(), Default),
            entry("log.message.timestamp.type", "CreateTime".to_owned(), Default),
            entry("max.connections", self.service.limits().connections_max.to_string(), Node),
            entry("socket.request.max.bytes", self.sizes.request_bytes_max().to_string(), Node),
            entry(
                "transaction.max.timeout.ms",
                self.transaction_timeout_max().as_millis().to_string(),
                Node,
            ),
        ]);
        entries.sort_by_key(|entry| entry.name);
        Ok(entries)
    }

    /// Changes the configs of a topic. A rejected request changes nothing.
    pub(crate) async fn alter_topic_configs(
        &self,
        caller: &Caller,
        name: &TopicName,
        mode: AlterMode,
        changes: Vec<ConfigChange>,
        validate_only: bool,
    ) -> Result<(), AdminError> {
        self.service.access().authorize(caller, Need::on_topic(Operation::AlterConfigs, name))?;
        check_not_internal(name)?;
        let view = self.service.view();
        let config = &find_topic(&view, name)?.config;
        let stored = Overrides::stored(&view, name);
        let defaults = view.settings.defaults();
        let (api, kept) = match mode {
            AlterMode::Replace => ("AlterConfigs", Overrides::default()),
            AlterMode::Incremental => {
                ("IncrementalAlterConfigs", stored.clone().reconcile(config, &defaults))
            }
        };
        let overrides = kept.edit(&changes)?;
        let updates = overrides.updates(&stored, name);
        let mut patch = overrides.patch(config, &defaults)?;
        if mode == AlterMode::Incremental {
            // A topic may lack these limits although they have defaults, and no text can say so.
            let is_named = |config: &str| changes.iter().any(|change| change.name == config);
            if !is_named(MIN_IN_SYNC) {
                patch.min_in_sync = None;
            }
            if !is_named(MAX_MESSAGE_BYTES) {
                patch.message_bytes_max = None;
            }
        }
        if patch.compaction == Some(true) {
            self.service.archives().check_compaction()?;
        }
        view.validate_settings(&updates).map_err(Refused::Settings)?;
        let is_changed = patch != ConfigPatch::default();
        let partitioning = PartitioningSettings { routing: None, auto_split: None };
        let mut change = TopicChange::plan(&view, name.clone(), (patch, partitioning))?;
        let is_unset = |config: &str| overrides.get(config).is_none();
        change.inherit(
            ClusterDefault::ALL.into_iter().filter(|it| it.topic_config().is_some_and(is_unset)),
        );
        self.service.topics().include_dead_letters(caller, &mut change);
        if validate_only {
            return Ok(());
        }
        let clamped = overrides.clamped_limits(name);
        let result = self.commit_configs(updates, is_changed.then_some(change), clamped).await;
        let names: Vec<&str> = changes.iter().map(|change| change.name.as_str()).collect();
        self.audit_topic_change(caller, api, name, Some(names.join(", ")), &result);
        Ok(result?)
    }

    /// Stores the text first, so that the limits that a `compact` policy suspends are never lost.
    /// Stores that of the `clamped` limits again at the end.
    async fn commit_configs(
        &self,
        updates: Vec<SettingUpdate>,
        change: Option<TopicChange>,
        clamped: Vec<SettingUpdate>,
    ) -> Result<(), ServiceError> {
        let has_begun = !updates.is_empty();
        if has_begun {
            self.service.change_metadata(ControlRequest::Set(updates)).await?;
        }
        let Some(change) = change else { return Ok(()) };
        let changed = self.service.topics().change(change).await;
        changed.map_err(|error| if has_begun { incomplete(&error) } else { error })?;
        if clamped.is_empty() {
            return Ok(());
        }
        let stored = self.service.change_metadata(ControlRequest::Set(clamped)).await;
        stored.map_err(|error| incomplete(&error))
    }
}
