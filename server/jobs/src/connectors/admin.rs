//! Creating, describing, editing, pausing, resuming and deleting connectors.

use sprawl_connectors::{ConfigError, ConnectorConfig, ConnectorError, ConnectorKind};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::CatalogChange;
use sprawl_core::cluster::topic::DEAD_LETTERS;
use sprawl_core::error::Refused;
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::connectors::connector_topic;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::messages::prepare::parse_topic;
use sprawl_server_service::{Caller, ServiceError};

use super::creation::{plan_creation, plan_definition};
use super::definition::{ConnectorSettings, Definition};
use super::positions::SinkPositions;
use super::status::ConnectorInfo;
use crate::Connectors;
use crate::streams::topic_columns;

/// The maximum length of a connector's name.
const NAME_BYTES_MAX: usize = 100;

/// The reason why a connector cannot clean up in its source.
#[derive(Debug, thiserror::Error)]
enum ReleaseError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Connector(#[from] ConnectorError),
}

/// A connector as a client described it.
#[derive(Debug)]
pub struct NewConnector {
    /// The name of the connector.
    pub name: String,
    /// The type of the connector.
    pub kind: String,
    /// The name of the topic.
    pub topic: String,
    /// The configuration as JSON.
    pub config: String,
    /// `earliest` or `latest`.
    pub start: Option<String>,
    /// The topic that receives dead letters.
    pub dead_letter_topic: Option<String>,
}

/// The changes that a client makes to a connector.
#[derive(Debug)]
pub struct ConnectorChanges {
    /// The changed options as JSON.
    pub config: Option<String>,
    /// The topic that receives dead letters from now on.
    pub dead_letter_topic: Option<String>,
}

impl Connectors {
    /// Checks that a connector could have this name.
    pub fn check_name(name: &str) -> Result<(), ServiceError> {
        parse_name(name).map(drop)
    }

    /// Creates a connector, its dead-letter topic, and the topic of a source. A repeat with the
    /// same settings returns the existing connector.
    pub async fn create_connector(
        &self,
        caller: &Caller,
        new: &NewConnector,
    ) -> Result<ConnectorInfo, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let log = parse_name(&new.name)?;
        let (mut settings, config) = parse_settings(new)?;
        let config = self.with_column_prefix(&log, config).await?;
        settings.config = config.to_json().to_string();
        self.check_config(&config).await?;
        let start = match config.kind().is_source() {
            true => None,
            false => Some(self.start_positions(&settings).await?),
        };
        self.check_columns(&log, &settings.topic, &config)?;
        let definition = Definition {
            log,
            id: self.service.random_number(),
            settings,
            start,
            created: self.service.cluster_time(),
            is_paused: false,
            resumes: 0,
            accepted_version: None,
            owner: self.service.actors().owner_for(caller)?,
        };
        let tables = self.describe_source(&definition).await;
        let create = self.service.edit_catalog(|view| plan_creation(view, &definition, &tables));
        let created = self
            .service
            .quotas()
            .within_topic_quota(caller, definition.actor().writes, create)
            .await?;
        Ok(self.connector_info(created).await)
    }

    /// Changes the settings of a connector. It keeps its position, identity and owner, and tries
    /// again if it had failed. Unlike a resume, an edit accepts no loss of input.
    pub async fn update_connector(
        &self,
        caller: &Caller,
        name: &str,
        changes: &ConnectorChanges,
    ) -> Result<ConnectorInfo, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let seen = self.edit_connector(name, |_| {}).await?;
        let mut edited = seen.clone();
        if let Some(options) = &changes.config {
            let config = seen.config().and_then(|old| old.edited(options));
            let config =
                self.with_column_prefix(&seen.log, config.map_err(invalid_config)?).await?;
            self.check_config(&config).await?;
            self.check_columns(&seen.log, &seen.settings.topic, &config)?;
            edited.settings.config = config.to_json().to_string();
        }
        if let Some(topic) = &changes.dead_letter_topic {
            edited.settings.dead_letter_topic =
                parse_dead_letter_topic(name, &seen.settings.topic, Some(topic))?;
        }
        let tables = self.describe_source(&edited).await;
        let update = self.service.edit_catalog(|view| {
            let old = Definition::find(view, &seen.log).ok_or_else(|| no_connector(name))?;
            if old.settings == edited.settings {
                return Ok((CatalogChange::default(), old));
            }
            if (old.id, &old.settings) != (seen.id, &seen.settings) {
                let detail = format!("connector \"{name}\" was changed meanwhile; try again");
                return Err(ServiceError::Conflict(detail));
            }
            let settings = edited.settings.clone();
            let resumes = old.resumes + 1;
            let new = Definition { settings, resumes, accepted_version: None, ..old.clone() };
            plan_definition(view, Some(&old), &new, &tables)
        });
        let updated =
            self.service.quotas().within_topic_quota(caller, edited.actor().writes, update).await?;
        Ok(self.connector_info(updated).await)
    }

    /// Names the fixed columns of a Parquet sink. An edit of an existing sink, and a repeat of its
    /// creation, keep the names that it has.
    async fn with_column_prefix(
        &self,
        log: &TopicName,
        config: ConnectorConfig,
    ) -> Result<ConnectorConfig, ServiceError> {
        if config.kind() != ConnectorKind::S3Sink {
            return Ok(config);
        }
        self.service.catch_up_view().await;
        let view = self.service.view();
        let stored = Definition::find(&view, log).and_then(|old| old.config().ok());
        config.with_column_prefix(stored.as_ref()).map_err(invalid_config)
    }

    /// Checks options against the topic's columns. A connector that already has a clash can still
    /// be edited, for example to replace its keys.
    fn check_columns(
        &self,
        log: &TopicName,
        topic: &TopicName,
        config: &ConnectorConfig,
    ) -> Result<(), ServiceError> {
        let view = self.service.view();
        let columns = topic_columns(&self.service, &view, topic);
        let old = Definition::find(&view, log).and_then(|old| old.config().ok());
        if old.is_some_and(|old| old.check_columns(columns.as_ref()).is_err()) {
            return Ok(());
        }
        config.check_columns(columns.as_ref()).map_err(invalid_config)
    }

    /// Describes one connector.
    pub async fn describe_connector(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<ConnectorInfo, ServiceError> {
        let visible = self.service.access().visibility(caller)?;
        let log = parse_name(name)?;
        if !self.service.catch_up_view().await {
            self.service.await_view(|view| view.topics.contains_key(&log)).await;
        }
        let found = Definition::find(&self.service.view(), &log);
        let found = found.filter(|one| one.topics().iter().any(|topic| visible.has_topic(topic)));
        if found.is_none() {
            // A hidden connector and a missing one get the same answer.
            self.service.access().authorize(caller, Need::DescribeTopic(name))?;
        }
        Ok(self.connector_info(found.ok_or_else(|| no_connector(name))?).await.seen_with(&visible))
    }

    /// Makes the caller the owner of a connector. It keeps its position.
    pub async fn take_connector(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<ConnectorInfo, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        self.edit_connector(name, |_| {}).await?;
        let owner = self.service.actors().new_owner(caller)?;
        let taken = self.edit_connector(name, |one| one.owner = Some(owner.clone())).await?;
        Ok(self.connector_info(taken).await)
    }

    /// Stops a connector's worker. A call to the outside system that is in progress may complete.
    pub async fn pause_connector(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<ConnectorInfo, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let paused = self.edit_connector(name, |definition| definition.is_paused = true).await?;
        Ok(self.connector_info(paused).await)
    }

    /// Starts a connector again, whatever its status. If it had failed because its input is gone,
    /// it continues with the messages that are left.
    pub async fn resume_connector(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<ConnectorInfo, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let log = self.edit_connector(name, |_| {}).await?.log;
        let state = self.await_connector_state(&log).await;
        let resume = |definition: &mut Definition| {
            if let Some(failed) = state.as_ref().filter(|state| definition.has_failed(state)) {
                definition.accepted_version = Some(failed.version);
            }
            definition.is_paused = false;
            definition.resumes += 1;
        };
        let resumed = self.edit_connector(name, resume).await?;
        Ok(self.connector_info(resumed).await)
    }

    /// Deletes a connector, and whatever it created in the outside system for its own use. If that
    /// fails, the connector stays paused, unless `is_forced`. Its other topics are kept.
    pub async fn delete_connector(
        &self,
        caller: &Caller,
        name: &str,
        is_forced: bool,
    ) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let paused = self.edit_connector(name, |definition| definition.is_paused = true).await?;
        if let Err(error) = self.release_connector(&paused).await {
            if !is_forced {
                return Err(ServiceError::Unavailable(format!(
                    "connector \"{name}\" is paused but not deleted, because it cannot clean up in \
                     its source: {error}; retry, or delete it with force=true and clean up there"
                )));
            }
            let error = error.to_string();
            tracing::warn!(connector = name, error, "deleting a connector that cannot clean up");
        }
        self.end_loading(&paused).await?;
        match self.service.change_metadata(ControlRequest::DeleteTopic { name: paused.log }).await {
            Err(ServiceError::Refused(Refused::NoTopic(_))) => Ok(()),
            result => result,
        }
    }

    /// Checks that this node could run a configuration.
    async fn check_config(&self, config: &ConnectorConfig) -> Result<(), ServiceError> {
        self.service.security().connectors.check(config).await.map_err(invalid_config)
    }

    async fn release_connector(&self, definition: &Definition) -> Result<(), ReleaseError> {
        let config = definition.config()?;
        let mut connector = definition.open(&config, 0, &self.service.security().connectors);
        connector.release().await.map_err(ReleaseError::Connector)
    }

    /// Changes a connector's definition, and returns the result.
    async fn edit_connector(
        &self,
        name: &str,
        edit: impl Fn(&mut Definition),
    ) -> Result<Definition, ServiceError> {
        let log = parse_name(name)?;
        self.service.await_first_level().await;
        self.service
            .edit_catalog(|view| {
                let old = Definition::find(view, &log).ok_or_else(|| no_connector(name))?;
                let mut new = old.clone();
                edit(&mut new);
                let updates = if new == old { Vec::new() } else { new.to_updates(view.level) };
                Ok((CatalogChange { updates, topics: Vec::new() }, new))
            })
            .await
    }

    /// Fixes the start of a sink now, so that it gets every message published after its creation.
    async fn start_positions(
        &self,
        settings: &ConnectorSettings,
    ) -> Result<SinkPositions, ServiceError> {
        self.service.sync_catalog().await?;
        let view = self.service.view();
        let topic = &settings.topic;
        let Some(found) = view.topics.get(topic) else {
            let reason = format!("\"{topic}\" does not exist; create it before its sink");
            return Err(ServiceError::invalid("topic", reason));
        };
        let pages = self.sink_bounds(topic, found.partitions.len() as u32).await?;
        Ok(SinkPositions::new(&pages, settings.starts_at_latest, &view))
    }
}

/// Returns the topic of the connector with this name.
fn parse_name(name: &str) -> Result<TopicName, ServiceError> {
    let parsed: TopicName = name.parse().map_err(|error| ServiceError::invalid("name", error))?;
    if name.len() > NAME_BYTES_MAX || parsed.is_system() {
        let rule = format!("must have 1 to {NAME_BYTES_MAX} characters, and not start with '_'");
        return Err(ServiceError::invalid("name", rule));
    }
    connector_topic(name).map_err(|error| ServiceError::invalid("name", error))
}

fn parse_settings(
    new: &NewConnector,
) -> Result<(ConnectorSettings, ConnectorConfig), ServiceError> {
    let kind: ConnectorKind =
        new.kind.parse().map_err(|error| ServiceError::invalid("type", error))?;
    let config = ConnectorConfig::parse(kind, &new.config).map_err(invalid_config)?;
    let starts_at_latest = match new.start.as_deref() {
        Some(_) if kind.is_source() => Err("applies only to sinks"),
        None | Some("earliest") => Ok(false),
        Some("latest") => Ok(true),
        Some(_) => Err("must be earliest or latest"),
    };
    let starts_at_latest = starts_at_latest.map_err(|why| ServiceError::invalid("start", why))?;
    let topic = match kind.is_source() {
        true => parse_topic(&new.topic)?,
        false => TopicName::parse_any(&new.topic)
            .map_err(|error| ServiceError::invalid("topic", error))?,
    };
    if topic.is_internal() {
        return Err(ServiceError::invalid("topic", "a connector cannot read a _sys topic"));
    }
    let dead_letter_topic =
        parse_dead_letter_topic(&new.name, &topic, new.dead_letter_topic.as_ref())?;
    let kind = kind.as_str().to_owned();
    let json = config.to_json().to_string();
    Ok((
        ConnectorSettings { kind, config: json, topic, dead_letter_topic, starts_at_latest },
        config,
    ))
}

fn parse_dead_letter_topic(
    connector: &str,
    own: &TopicName,
    given: Option<&String>,
) -> Result<TopicName, ServiceError> {
    let default = format!("{DEAD_LETTERS}.connectors.{connector}");
    let name = given.unwrap_or(&default);
    let topic: TopicName =
        name.parse().map_err(|error| ServiceError::invalid("dead_letter_topic", error))?;
    if topic.is_system() && *name != default && *name != format!("{DEAD_LETTERS}.{own}") {
        let rule = "names that start with '_' are reserved for the system, except _dead.TOPIC";
        return Err(ServiceError::invalid("dead_letter_topic", rule));
    }
    if topic == *own {
        return Err(ServiceError::invalid("dead_letter_topic", "must differ from topic"));
    }
    Ok(topic)
}

fn invalid_config(error: ConfigError) -> ServiceError {
    ServiceError::Invalid(error.to_string())
}

fn no_connector(name: &str) -> ServiceError {
    ServiceError::NotFound(format!("connector \"{name}\" does not exist"))
}
