//! The definition of a connector, as stored in the catalog.

use serde::{Deserialize, Serialize};
use sprawl_connectors::{ConfigError, Connector, ConnectorConfig, ConnectorIdentity, Environment};
use sprawl_core::cluster::access::{Actor, Owner};
use sprawl_core::cluster::metadata::{SettingKey, SettingScope, SettingUpdate, SettingValue, View};
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::connectors::{CONNECTOR_PREFIX, ConnectorFailure, ConnectorState};
use sprawl_core::time::WallTime;

use super::positions::SinkPositions;

/// The name of the setting that holds the definition, in the scope of the connector's topic.
const SETTING: &str = "connector.definition";

/// A connector. This is a stored form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Definition {
    /// The topic of the connector's task.
    pub(super) log: TopicName,
    /// A random number, which distinguishes connectors of the same name.
    pub(super) id: u64,
    pub(super) settings: ConnectorSettings,
    /// The positions at which a sink starts; `None` for a source.
    pub(super) start: Option<SinkPositions>,
    pub(super) created: WallTime,
    pub(super) is_paused: bool,
    /// The number of times that the connector was resumed. It outdates earlier failures.
    pub(super) resumes: u64,
    /// The version of the checkpoint at which the connector was last resumed from a failure.
    pub(super) accepted_version: Option<u64>,
    /// The owner, which is a setting of its own.
    #[serde(skip)]
    pub(super) owner: Option<Owner>,
}

/// The choices of a connector's creator. This is a stored form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ConnectorSettings {
    /// The name of the connector's type.
    pub(super) kind: String,
    /// The configuration as JSON. It names secrets, and holds none.
    pub(super) config: String,
    /// The topic that a sink reads, or that a source writes.
    pub(super) topic: TopicName,
    pub(super) dead_letter_topic: TopicName,
    pub(super) starts_at_latest: bool,
}

impl Definition {
    /// Returns the connector whose task is on the topic `log`.
    pub(super) fn find(view: &View, log: &TopicName) -> Option<Self> {
        let definition: Self = view.settings.get(&setting_key(log))?.decode()?;
        Some(Self { owner: view.settings.owner_at(&SettingKey::task_owner(log)), ..definition })
    }

    /// Returns all connectors, sorted by name.
    pub(super) fn all(view: &View) -> impl Iterator<Item = Self> {
        view.topics_with_prefix(CONNECTOR_PREFIX).filter_map(|log| Self::find(view, log))
    }

    /// Returns the writes that store this definition.
    pub(super) fn to_updates(&self, level: u32) -> Vec<SettingUpdate> {
        let owner = SettingKey::task_owner(&self.log).set_owner(self.owner.as_ref(), level);
        vec![(setting_key(&self.log), Some(SettingValue::encode(level, self))), owner]
    }

    /// Describes the connector as an actor. Its use of the node's secrets needs a cluster admin.
    pub(super) fn actor(&self) -> Actor {
        let topic = self.settings.topic.clone();
        let dead = self.settings.dead_letter_topic.clone();
        let (reads, writes) = if self.start.is_some() {
            (vec![topic], vec![dead])
        } else {
            (Vec::new(), [self.source_topics(), vec![dead]].concat())
        };
        Actor::new("connector", self.name(), self.owner.clone(), reads, writes).of_admin()
    }

    /// Returns the name and the topic of each table of a source, and nothing for a sink.
    pub(super) fn source_tables(&self) -> Vec<(String, String)> {
        let config = self.start.is_none().then(|| self.config()).and_then(Result::ok);
        config.map(|config| config.source_tables(self.settings.topic.as_str())).unwrap_or_default()
    }

    /// Returns the topics of [`Self::source_tables`]. Those of a stored connector are all valid.
    pub(super) fn source_topics(&self) -> Vec<TopicName> {
        self.source_tables().iter().filter_map(|(_, topic)| topic.parse().ok()).collect()
    }

    /// Returns the topic that a sink reads, or the topics of a source's tables.
    pub(super) fn topics(&self) -> Vec<TopicName> {
        let topics = self.source_topics();
        if topics.is_empty() { vec![self.settings.topic.clone()] } else { topics }
    }

    pub(super) fn name(&self) -> &str {
        self.log.as_str().strip_prefix(CONNECTOR_PREFIX).unwrap_or_default()
    }

    /// Parses the configuration, which fails only if a newer version stored it.
    pub(super) fn config(&self) -> Result<ConnectorConfig, ConfigError> {
        ConnectorConfig::parse(self.settings.kind.parse()?, &self.settings.config)
    }

    /// Creates the client of the outside system. Each `generation` has its own identity there.
    pub(super) fn open(
        &self,
        config: &ConnectorConfig,
        generation: u64,
        environment: &Environment,
    ) -> Box<dyn Connector> {
        let name = self.name().to_owned();
        let id = self.id.wrapping_add(generation);
        sprawl_connectors::open(config, &ConnectorIdentity { name, id }, environment)
    }

    /// Returns the reported failure, unless the connector has been resumed since.
    pub(super) fn failure<'a>(&self, state: &'a ConnectorState) -> Option<&'a ConnectorFailure> {
        state.health.failure.as_ref().filter(|failure| failure.resumes >= self.resumes)
    }

    /// Returns whether the connector has stopped because of an error.
    pub(super) fn has_failed(&self, state: &ConnectorState) -> bool {
        self.failure(state).is_some_and(|failure| failure.is_fatal)
    }
}

fn setting_key(log: &TopicName) -> SettingKey {
    let name = SETTING.parse().expect("a valid setting name");
    SettingKey { scope: SettingScope::Topic(log.clone()), name }
}
