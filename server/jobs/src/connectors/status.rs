//! The status of connectors, which any node can report.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Offset, PartitionId, TopicName};
use sprawl_core::tasks::connectors::ConnectorState;
use sprawl_core::time::WallTime;
use sprawl_server_service::authorization::{HIDDEN_NAME, Visibility};
use sprawl_server_service::groups::commands::REPORT_WAIT;
use sprawl_server_service::owners::ActorStatus;
use sprawl_server_service::{Caller, Service, ServiceError};
use tokio::time::{sleep, timeout};

use super::definition::{ConnectorSettings, Definition};
use super::positions::SinkPositions;
use crate::Connectors;

/// The wait for each answer that a health check or a scrape needs.
const HEALTH_WAIT: Duration = Duration::from_millis(400);
/// The pause before a task that is not ready is asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The condition of a connector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectorStatus {
    /// At work.
    Running,
    /// At work, but its messages end as dead letters, which nobody has handled yet.
    Degraded,
    /// Stopped by a user, until it is resumed.
    Paused,
    /// Waiting until its owner has a grant or a quota again.
    Suspended,
    /// The latest step failed, and is repeated.
    Retrying,
    /// The connector has stopped until it is resumed.
    Failed,
    /// The connector's task did not answer.
    Unavailable,
}

/// The definition and the progress of a connector.
#[derive(Debug)]
pub struct ConnectorInfo {
    /// The name of the connector.
    pub name: String,
    /// The type of the connector.
    pub kind: String,
    /// The name of the topic, or [`HIDDEN_NAME`].
    pub topic: String,
    /// The topic that a sink reads, or the topics of a source's tables.
    pub topics: Vec<TopicName>,
    /// The configuration as JSON, with its defaults. It holds no secrets.
    pub config: String,
    /// Whether a sink started at the end of its topic; `None` for a source.
    pub starts_at_latest: Option<bool>,
    /// The topic that receives dead letters, or [`HIDDEN_NAME`].
    pub dead_letter_topic: String,
    /// The time of creation.
    pub created: WallTime,
    /// The state of its worker.
    pub status: ConnectorStatus,
    /// The latest error.
    pub error: Option<String>,
    /// The unwritten messages of a sink, or the unread bytes of a source.
    pub lag: Option<u64>,
    /// The number of messages that were transferred.
    pub messages: Option<u64>,
    /// The number of messages that became dead letters.
    pub dead_letters: Option<u64>,
    /// The owner, and the result of its check.
    pub ownership: ActorStatus,
}

/// The positions of a sink.
#[derive(Debug)]
pub struct SinkProgress {
    /// The name of the connector.
    pub name: String,
    /// The state of its worker.
    pub status: ConnectorStatus,
    /// The time for which it may wait for a full batch.
    pub linger: Duration,
    /// The first unwritten offset of each partition. Empty if the task did not answer.
    pub positions: Vec<(PartitionId, Offset)>,
}

impl ConnectorInfo {
    /// Hides the configuration and the errors, which name outside systems, from all but monitors.
    /// Also hides the topics that the caller may not see.
    pub(super) fn seen_with(mut self, visible: &Visibility) -> Self {
        if !visible.is_complete() {
            self.ownership.redact(visible);
            self.topics.retain(|topic| visible.has_topic(topic));
            // A source of several tables puts its `topic` in front of their names.
            if !self.topics.iter().any(|shown| shown.as_str().starts_with(&self.topic)) {
                HIDDEN_NAME.clone_into(&mut self.topic);
            }
            let mut written = self.ownership.actor.writes.iter();
            if !written.any(|shown| shown.as_str() == self.dead_letter_topic) {
                HIDDEN_NAME.clone_into(&mut self.dead_letter_topic);
            }
            self.config = "{}".to_owned();
            let hidden = self.error.map(|_| "only a monitor can see the error".to_owned());
            let has_failed = self.status == ConnectorStatus::Failed;
            let obstacle = if has_failed { None } else { self.ownership.obstacle() };
            self.error = obstacle.map(ToString::to_string).or(hidden);
        }
        self
    }
}

impl Connectors {
    /// Lists the connectors whose topic the caller may see, sorted by name.
    pub async fn list_connectors(
        &self,
        caller: &Caller,
    ) -> Result<Vec<ConnectorInfo>, ServiceError> {
        let visible = self.service.access().visibility(caller)?;
        self.service.catch_up_view().await;
        let mut definitions: Vec<Definition> = Definition::all(&self.service.view()).collect();
        definitions.retain(|one| one.topics().iter().any(|topic| visible.has_topic(topic)));
        let infos = future::join_all(definitions.into_iter().map(|one| self.connector_info(one)));
        Ok(infos.await.into_iter().map(|info| info.seen_with(&visible)).collect())
    }

    /// Returns the positions of all sinks. Checks no permission.
    pub async fn all_sinks(&self) -> Vec<SinkProgress> {
        let mut sinks: Vec<Definition> = Definition::all(&self.service.view()).collect();
        sinks.retain(|one| one.start.is_some());
        future::join_all(sinks.into_iter().map(|one| self.sink_progress(one))).await
    }

    /// Names the connectors of the cluster that have failed, are retrying or are degraded, with
    /// their reasons. Checks no permission.
    pub async fn failing_connectors(&self) -> Vec<(String, String)> {
        let all: Vec<Definition> = Definition::all(&self.service.view()).collect();
        let reasons = future::join_all(all.iter().map(|one| self.failure_reason(one))).await;
        let named = all.iter().zip(reasons);
        named.filter_map(|(one, reason)| Some((one.name().to_owned(), reason?))).collect()
    }

    async fn failure_reason(&self, definition: &Definition) -> Option<String> {
        // A task that does not answer has a finding of its own.
        let state = timeout(HEALTH_WAIT, self.connector_state(&definition.log)).await.ok()?.ok()?;
        let ownership = self.service.actors().status(definition.actor(), definition.is_paused);
        match status_of(definition, Some(&state), &ownership) {
            ConnectorStatus::Failed | ConnectorStatus::Retrying => {
                definition.failure(&state).map(|failure| failure.message.clone())
            }
            ConnectorStatus::Running | ConnectorStatus::Degraded => {
                self.degradation(definition, &state, HEALTH_WAIT).await
            }
            ConnectorStatus::Paused | ConnectorStatus::Suspended | ConnectorStatus::Unavailable => {
                None
            }
        }
    }

    /// Returns whether a running connector is degraded. One whose task does not answer is not.
    pub(super) async fn is_degraded(&self, definition: &Definition) -> bool {
        let state = timeout(HEALTH_WAIT, self.connector_state(&definition.log)).await;
        let Ok(Ok(state)) = state else { return false };
        self.degradation(definition, &state, HEALTH_WAIT).await.is_some()
    }

    /// Says why a running connector is degraded, if it is. A sink recovers when it writes messages
    /// again. A source's topics lack changes until its dead letters are handled.
    async fn degradation(
        &self,
        definition: &Definition,
        state: &ConnectorState,
        wait: Duration,
    ) -> Option<String> {
        let topic = &definition.settings.dead_letter_topic;
        let is_sink = definition.start.is_some();
        let count = if is_sink { state.recent_dead_letters } else { state.dead_letters };
        if count == 0 || !self.holds_messages(topic, wait).await {
            return None;
        }
        Some(if is_sink {
            format!(
                "its latest messages became dead letters, {count} so far; topic \"{topic}\" has \
                 the reasons; correct the cause, then redrive or purge them"
            )
        } else {
            format!(
                "it has left out changes; correct the rows that the dead letters in topic \
                 \"{topic}\" name, then purge those"
            )
        })
    }

    async fn sink_progress(&self, definition: Definition) -> SinkProgress {
        let state = self.await_connector_state(&definition.log).await;
        let ownership = self.service.actors().status(definition.actor(), definition.is_paused);
        let known = definition.start.as_ref().zip(state.as_ref());
        let mut positions = Vec::new();
        if let Some(mut all) = known.and_then(|(start, state)| committed(start, state)) {
            all.add_partitions(&self.service.view(), &definition.settings.topic);
            positions.extend(all.partitions.iter().map(|one| (one.id, one.next)));
        }
        SinkProgress {
            name: definition.name().to_owned(),
            status: status_of(&definition, state.as_ref(), &ownership),
            linger: definition.config().map_or(Duration::ZERO, |config| config.batching().linger),
            positions,
        }
    }

    /// Returns whether a source is configured to write a topic.
    pub(crate) fn has_source(view: &View, topic: &TopicName) -> bool {
        Definition::all(view).any(|one| one.source_topics().contains(topic))
    }

    /// Describes a source that should write one of these topics, but has stopped or left out rows.
    pub(crate) async fn source_stop(
        service: &Service,
        caller: &Caller,
        topics: &[TopicName],
    ) -> Option<String> {
        let mut sources: Vec<Definition> = Definition::all(&service.view()).collect();
        sources.retain(|one| one.source_topics().iter().any(|topic| topics.contains(topic)));
        for source in sources {
            // A status comes from the connector's task, and needs none of this node's workers.
            let reader = Self { service: service.clone(), state: Arc::default() };
            let info = reader.connector_info(source).await;
            let cause = match info.status {
                ConnectorStatus::Degraded => {
                    "has left out changes, which its dead letters describe"
                }
                ConnectorStatus::Running => continue,
                ConnectorStatus::Paused => "is paused",
                ConnectorStatus::Suspended => "is suspended",
                ConnectorStatus::Retrying => "is retrying after an error",
                ConnectorStatus::Failed => "has failed",
                ConnectorStatus::Unavailable => "does not respond",
            };
            let visible = service.access().visibility(caller);
            let is_visible =
                visible.is_ok_and(|it| info.topics.iter().any(|one| it.has_topic(one)));
            return Some(match is_visible {
                true => format!("the source connector '{}' {cause}", info.name),
                false => format!("a source connector {cause}"),
            });
        }
        None
    }

    /// Returns whether a topic exists, and is not known to be empty.
    async fn holds_messages(&self, topic: &TopicName, wait: Duration) -> bool {
        let count = self.service.view().topics.get(topic).map_or(0, |one| one.partitions.len());
        match timeout(wait, self.sink_bounds(topic, count as u32)).await {
            Ok(Ok(pages)) => pages.iter().any(|page| page.start < page.end),
            Ok(Err(_)) | Err(_) => true,
        }
    }

    /// Asks a connector's task for its progress.
    pub(super) async fn connector_info(&self, definition: Definition) -> ConnectorInfo {
        let state = self.await_connector_state(&definition.log).await;
        let failure = state.as_ref().and_then(|state| definition.failure(state));
        let ownership = self.service.actors().status(definition.actor(), definition.is_paused);
        // A suspended connector continues by itself, which a failed one does not.
        let has_failed = failure.is_some_and(|failure| failure.is_fatal);
        let obstacle = if has_failed { None } else { ownership.obstacle() };
        let suspension = obstacle.map(ToString::to_string);
        let status = status_of(&definition, state.as_ref(), &ownership);
        let degradation = match &state {
            Some(state) if status == ConnectorStatus::Running => {
                self.degradation(&definition, state, REPORT_WAIT).await
            }
            Some(_) | None => None,
        };
        let status = if degradation.is_some() { ConnectorStatus::Degraded } else { status };
        let lag = match (&state, &definition.start) {
            (Some(state), Some(start)) => {
                self.sink_lag(&definition.settings.topic, start, state).await
            }
            (Some(state), None) => state.health.lag,
            (None, _) => None,
        };
        let error = suspension.or(failure.map(|failure| failure.message.clone())).or(degradation);
        let name = definition.name().to_owned();
        let topics = definition.topics();
        let ConnectorSettings { kind, config, topic, dead_letter_topic, starts_at_latest } =
            definition.settings;
        ConnectorInfo {
            name,
            kind,
            topic: topic.to_string(),
            topics,
            config,
            starts_at_latest: definition.start.map(|_| starts_at_latest),
            dead_letter_topic: dead_letter_topic.to_string(),
            created: definition.created,
            status,
            error,
            ownership,
            lag,
            messages: state.as_ref().map(|state| state.transferred),
            dead_letters: state.as_ref().map(|state| state.dead_letters),
        }
    }

    /// Reads a connector's state, unless its task stays unavailable for [`REPORT_WAIT`].
    pub(super) async fn await_connector_state(&self, log: &TopicName) -> Option<ConnectorState> {
        let read = async {
            loop {
                match self.connector_state(log).await {
                    Ok(state) => return state,
                    Err(_) => sleep(RETRY_INTERVAL).await,
                }
            }
        };
        timeout(REPORT_WAIT, read).await.ok()
    }

    async fn sink_lag(
        &self,
        topic: &TopicName,
        start: &SinkPositions,
        state: &ConnectorState,
    ) -> Option<u64> {
        let positions = committed(start, state)?;
        let view = self.service.view();
        let ranges = view.topics.get(topic)?.partitions.iter();
        let ids: Vec<_> = ranges.map(|range| range.partition).collect();
        let stats = self.service.partition_stats(ids.clone()).await.ok()?;
        let ends = ids.iter().map(|id| Some((*id, stats.get(id)?.end)));
        Some(positions.lag(ends.collect::<Option<Vec<_>>>()?))
    }
}

fn status_of(
    definition: &Definition,
    state: Option<&ConnectorState>,
    ownership: &ActorStatus,
) -> ConnectorStatus {
    match state.map(|state| definition.failure(state)) {
        _ if definition.is_paused => ConnectorStatus::Paused,
        Some(Some(failure)) if failure.is_fatal => ConnectorStatus::Failed,
        _ if ownership.obstacle().is_some() => ConnectorStatus::Suspended,
        None => ConnectorStatus::Unavailable,
        Some(None) => ConnectorStatus::Running,
        Some(Some(_)) => ConnectorStatus::Retrying,
    }
}

fn committed(start: &SinkPositions, state: &ConnectorState) -> Option<SinkPositions> {
    match state.checkpoint.is_empty() {
        true => Some(start.clone()),
        false => SinkPositions::decode(&state.checkpoint).ok(),
    }
}
