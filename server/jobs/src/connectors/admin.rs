//! Creating, describing, pausing, resuming and deleting connectors.

use sprawl_connectors::{ConfigError, ConnectorConfig, ConnectorKind};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{CatalogChange, View};
use sprawl_core::cluster::topic::{DEAD_LETTERS, TopicConfig};
use sprawl_core::error::Refused;
use sprawl_core::ids::TopicName;
use sprawl_core::level::OWNERS_LEVEL;
use sprawl_core::tasks::connectors::{connector_topic, connector_topic_config};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::messages::publish::parse_topic;
use sprawl_server_service::{Caller, ServiceError};

use super::dead_letter::check_accepts_any_payload;
use super::definition::{ConnectorSettings, Definition};
use super::positions::SinkPositions;
use super::status::ConnectorInfo;
use crate::Connectors;

/// The maximum number of connectors in a cluster. Each buffers one batch on its node.
const CONNECTORS_MAX: usize = 64;
/// The maximum length of a connector's name.
const NAME_BYTES_MAX: usize = 100;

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

impl Connectors {
    /// Creates a connector, its dead-letter topic, and the topic of a source. A repeat with the
    /// same settings returns the existing connector.
    pub async fn create_connector(
        &self,
        caller: &Caller,
        new: &NewConnector,
    ) -> Result<ConnectorInfo, ServiceError> {
        self.service.authorize(caller, Need::ADMIN)?;
        let log = parse_name(&new.name)?;
        let (settings, config) = parse_settings(new)?;
        self.service.security().connectors.check(&config).await.map_err(invalid_config)?;
        self.service.await_first_level().await;
        let current = self.service.view().level;
        if (config.sets_addressing() || config.sets_headers()) && current < OWNERS_LEVEL {
            return Err(Refused::FeatureLevel { needed: OWNERS_LEVEL, current }.into());
        }
        let start = match config.kind().is_source() {
            true => None,
            false => Some(self.start_positions(&settings).await?),
        };
        let definition = Definition {
            log,
            id: self.service.random_number(),
            settings,
            start,
            created: self.service.now(),
            is_paused: false,
            resumes: 0,
            accepted_version: None,
            owner: self.service.owner_for(caller)?,
        };
        let create = self.service.edit_catalog(|view| plan_creation(view, &definition));
        let created =
            self.service.within_topic_quota(caller, definition.actor().writes, create).await?;
        Ok(self.connector_info(created).await)
    }

    /// Describes one connector.
    pub async fn describe_connector(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<ConnectorInfo, ServiceError> {
        let visible = self.service.visibility(caller)?;
        let log = parse_name(name)?;
        if !self.service.catch_up_view().await {
            self.service.await_view(|view| view.topics.contains_key(&log)).await;
        }
        let found = Definition::find(&self.service.view(), &log);
        let found = found.filter(|one| visible.has_topic(&one.settings.topic));
        if found.is_none() {
            // A hidden connector and a missing one get the same answer.
            self.service.authorize(caller, Need::DescribeTopic(name))?;
        }
        Ok(self.connector_info(found.ok_or_else(|| no_connector(name))?).await.seen_with(&visible))
    }

    /// Makes the caller the owner of a connector. It keeps its position.
    pub async fn take_connector(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<ConnectorInfo, ServiceError> {
        self.service.authorize(caller, Need::ADMIN)?;
        self.edit_connector(name, |_| {}).await?;
        let owner = self.service.new_owner(caller)?;
        let taken = self.edit_connector(name, |one| one.owner = Some(owner.clone())).await?;
        Ok(self.connector_info(taken).await)
    }

    /// Stops a connector's worker. A call to the outside system that is in progress may complete.
    pub async fn pause_connector(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<ConnectorInfo, ServiceError> {
        self.service.authorize(caller, Need::ADMIN)?;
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
        self.service.authorize(caller, Need::ADMIN)?;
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
        self.service.authorize(caller, Need::ADMIN)?;
        let paused = self.edit_connector(name, |definition| definition.is_paused = true).await?;
        if let Err(error) = self.release_connector(&paused).await {
            if !is_forced {
                return Err(ServiceError::Unavailable(format!(
                    "connector \"{name}\" is paused but not deleted, because it cannot clean up in \
                     its source: {error}; retry, or delete it with force=true and clean up there"
                )));
            }
            tracing::warn!(connector = name, error, "deleting a connector that cannot clean up");
        }
        match self.service.change_metadata(ControlRequest::DeleteTopic { name: paused.log }).await {
            Err(ServiceError::Refused(Refused::NoTopic(_))) => Ok(()),
            result => result,
        }
    }

    async fn release_connector(&self, definition: &Definition) -> Result<(), String> {
        let config = definition.config().map_err(|error| error.to_string())?;
        let mut connector = definition.open(&config, 0, &self.service.security().connectors);
        connector.release().await.map_err(|error| error.to_string())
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
                let updates = if new == old { Vec::new() } else { new.to_updates() };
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
        let (view, topic) = (self.service.view(), &settings.topic);
        let Some(found) = view.topics.get(topic) else {
            let reason = format!("\"{topic}\" does not exist; create it before its sink");
            return Err(ServiceError::invalid("topic", reason));
        };
        let pages = self.sink_bounds(topic, found.partitions.len() as u32).await?;
        Ok(SinkPositions::new(&pages, settings.starts_at_latest, &view))
    }
}

pub(super) fn plan_creation(
    view: &View,
    new: &Definition,
) -> Result<(CatalogChange, Definition), ServiceError> {
    if let Some(old) = Definition::find(view, &new.log) {
        if old.settings == new.settings {
            return Ok((CatalogChange::default(), old));
        }
        let detail = format!("connector \"{}\" exists with other settings", new.name());
        return Err(ServiceError::Conflict(detail));
    }
    if Definition::all(view).count() >= CONNECTORS_MAX {
        let detail = format!("the cluster has {CONNECTORS_MAX} connectors, which is the maximum");
        return Err(ServiceError::Conflict(detail));
    }
    if new.start.is_some() && dead_letters_return(view, &new.settings) {
        let reason = "other sinks would send its messages back to this sink's topic";
        return Err(ServiceError::invalid("dead_letter_topic", reason));
    }
    let letters_of = new.settings.dead_letter_topic.as_str().strip_prefix("_dead.");
    if let Some(other) = letters_of.and_then(|name| name.parse::<TopicName>().ok())
        && other != new.settings.topic
        && view.topics.contains_key(&other)
    {
        let reason =
            format!("the default holds the dead letters of \"{other}\"; name another topic");
        return Err(ServiceError::invalid("dead_letter_topic", reason));
    }
    let mut outputs = vec![("dead_letter_topic", &new.settings.dead_letter_topic)];
    outputs.extend(new.start.is_none().then_some(("topic", &new.settings.topic)));
    let mut topics = vec![(new.log.clone(), connector_topic_config())];
    for (field, topic) in outputs {
        check_accepts_any_payload(view, topic).map_err(|why| ServiceError::invalid(field, why))?;
        topics.push((topic.clone(), TopicConfig::default()));
    }
    Ok((CatalogChange { updates: new.to_updates(), topics }, new.clone()))
}

/// Whether existing sinks lead from the dead letters of a new sink to its own topic.
fn dead_letters_return(view: &View, new: &ConnectorSettings) -> bool {
    let mut sinks: Vec<_> = Definition::all(view).filter(|one| one.start.is_some()).collect();
    let mut reached = vec![new.dead_letter_topic.clone()];
    while let Some(index) = sinks.iter().position(|one| reached.contains(&one.settings.topic)) {
        reached.push(sinks.swap_remove(index).settings.dead_letter_topic);
    }
    reached.contains(&new.topic)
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
        false => new.topic.parse().map_err(|error| ServiceError::invalid("topic", error))?,
    };
    if topic.is_internal() {
        return Err(ServiceError::invalid("topic", "a connector cannot read a _sys topic"));
    }
    let dead_letter_topic = parse_dead_letter_topic(new)?;
    if dead_letter_topic == topic {
        return Err(ServiceError::invalid("dead_letter_topic", "must differ from topic"));
    }
    let (kind, json) = (kind.as_str().to_owned(), config.to_json().to_string());
    Ok((
        ConnectorSettings { kind, config: json, topic, dead_letter_topic, starts_at_latest },
        config,
    ))
}

fn parse_dead_letter_topic(new: &NewConnector) -> Result<TopicName, ServiceError> {
    let default = format!("{DEAD_LETTERS}.connectors.{}", new.name);
    let name = new.dead_letter_topic.as_ref().unwrap_or(&default);
    let topic: TopicName =
        name.parse().map_err(|error| ServiceError::invalid("dead_letter_topic", error))?;
    if topic.is_system() && *name != default && *name != format!("{DEAD_LETTERS}.{}", new.topic) {
        let rule = "names that start with '_' are reserved for the system, except _dead.TOPIC";
        return Err(ServiceError::invalid("dead_letter_topic", rule));
    }
    Ok(topic)
}

fn invalid_config(error: ConfigError) -> ServiceError {
    ServiceError::Invalid(error.to_string())
}

fn no_connector(name: &str) -> ServiceError {
    ServiceError::NotFound(format!("connector \"{name}\" does not exist"))
}
