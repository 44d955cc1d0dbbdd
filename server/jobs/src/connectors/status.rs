//! The status of connectors, which any node can report.

use std::time::Duration;

use futures_util::future;
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::connectors::ConnectorState;
use sprawl_core::time::WallTime;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::groups::commands::REPORT_WAIT;
use sprawl_server_service::{Caller, ServiceError};
use tokio::time::{sleep, timeout};

use super::definition::{ConnectorSettings, Definition};
use super::positions::SinkPositions;
use crate::Connectors;

/// The pause before a task that is not ready is asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The condition of a connector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectorStatus {
    /// At work.
    Running,
    /// Stopped by a user, until it is resumed.
    Paused,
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
    /// The name of the topic.
    pub topic: TopicName,
    /// The configuration as JSON, with its defaults. It holds no secrets.
    pub config: String,
    /// Whether a sink started at the end of its topic; `None` for a source.
    pub starts_at_latest: Option<bool>,
    /// The topic that receives dead letters.
    pub dead_letter_topic: TopicName,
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
}

impl Connectors {
    /// Lists the connectors, sorted by name.
    pub async fn list_connectors(
        &self,
        caller: &Caller,
    ) -> Result<Vec<ConnectorInfo>, ServiceError> {
        self.service.authorize(caller, Need::MONITOR)?;
        self.service.catch_up_view().await;
        let definitions: Vec<Definition> = Definition::all(&self.service.view()).collect();
        Ok(future::join_all(definitions.into_iter().map(|one| self.connector_info(one))).await)
    }

    /// Asks a connector's task for its progress.
    pub(super) async fn connector_info(&self, definition: Definition) -> ConnectorInfo {
        let state = self.await_connector_state(&definition.log).await;
        let failure = state.as_ref().and_then(|state| definition.failure(state));
        let status = match (&state, failure) {
            _ if definition.is_paused => ConnectorStatus::Paused,
            (None, _) => ConnectorStatus::Unavailable,
            (Some(_), None) => ConnectorStatus::Running,
            (Some(_), Some(failure)) if failure.is_fatal => ConnectorStatus::Failed,
            (Some(_), Some(_)) => ConnectorStatus::Retrying,
        };
        let lag = match (&state, &definition.start) {
            (Some(state), Some(start)) => {
                self.sink_lag(&definition.settings.topic, start, state).await
            }
            (Some(state), None) => state.health.lag,
            (None, _) => None,
        };
        let name = definition.name().to_owned();
        let ConnectorSettings { kind, config, topic, dead_letter_topic, starts_at_latest } =
            definition.settings;
        ConnectorInfo {
            name,
            kind,
            topic,
            config,
            starts_at_latest: definition.start.map(|_| starts_at_latest),
            dead_letter_topic,
            created: definition.created,
            status,
            error: failure.map(|failure| failure.message.clone()),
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
        let positions = match state.checkpoint.is_empty() {
            true => start.clone(),
            false => SinkPositions::decode(&state.checkpoint).ok()?,
        };
        let view = self.service.view();
        let ranges = view.topics.get(topic)?.partitions.iter();
        let ids: Vec<_> = ranges.map(|range| range.partition).collect();
        let stats = self.service.partition_stats(ids.clone()).await.ok()?;
        let ends = ids.iter().map(|id| Some((*id, stats.get(id)?.end)));
        Some(positions.lag(ends.collect::<Option<Vec<_>>>()?))
    }
}
