//! A worker's calls to its connector's task, which holds the checkpoint.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::backoff::Backoff;
use sprawl_core::broker::command::CommandResponse;
use sprawl_core::cluster::access::{Action, Actor, Traffic};
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::connectors::{
    ConnectorCommit, ConnectorHealth, ConnectorReply, ConnectorRequest, ConnectorState,
    OutboxMessage,
};
use sprawl_server_service::groups::commands::bad_reply;
use sprawl_server_service::{ServiceError, response};
use tokio::time::{Instant, sleep};

use super::interruption::Interruption;
use crate::Connectors;

/// The backoff between the attempts of a call.
const CALL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
/// The wait for an empty outbox before the status says so, and the backoff between its checks.
const DELIVERY_WAIT: Duration = Duration::from_secs(10);
const DELIVERY_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(2), Duration::from_millis(200));

/// The effects that commit together with a checkpoint.
#[derive(Debug, Default)]
pub(super) struct Output {
    /// The messages for the outbox, including the dead letters.
    pub(super) messages: Vec<OutboxMessage>,
    /// The number of messages that reached their destination.
    pub(super) transferred: u64,
    pub(super) dead_letters: u64,
}

/// The committed state of a connector, as far as one worker knows it.
pub(super) struct CheckpointStore {
    connectors: Connectors,
    log: TopicName,
    actor: Actor,
    state: ConnectorState,
}

impl Connectors {
    /// Reads the state of the connector whose task is on the topic `log`.
    pub(super) async fn connector_state(
        &self,
        log: &TopicName,
    ) -> Result<ConnectorState, ServiceError> {
        match self.call_connector(log, &ConnectorRequest::Read).await? {
            ConnectorReply::State(state) => Ok(state),
            ConnectorReply::Done | ConnectorReply::Conflict | ConnectorReply::Rejected(_) => {
                Err(bad_reply())
            }
        }
    }

    async fn call_connector(
        &self,
        log: &TopicName,
        request: &ConnectorRequest,
    ) -> Result<ConnectorReply, ServiceError> {
        let request = request.to_request(log, self.service.view().level);
        let response = self.service.request(request, Duration::ZERO).await;
        let CommandResponse::Task(reply) = response::command(response)? else {
            return Err(bad_reply());
        };
        reply.decode::<ConnectorReply>().map_err(|_| bad_reply())
    }
}

impl CheckpointStore {
    /// Reads the committed state, and waits for as long as the task is unavailable.
    pub(super) async fn load(connectors: Connectors, log: TopicName, actor: Actor) -> Self {
        let state = until_answered(&log, || connectors.connector_state(&log)).await;
        Self { connectors, log, actor, state }
    }

    pub(super) fn state(&self) -> &ConnectorState {
        &self.state
    }

    /// Commits a checkpoint with its output. Repeats the same commit until its outcome is known.
    pub(super) async fn commit(
        &mut self,
        checkpoint: Bytes,
        output: Output,
    ) -> Result<(), Interruption> {
        let Output { messages, transferred, dead_letters } = output;
        let traffic = |topic: &TopicName| {
            let own = messages.iter().filter(|one| one.topic == *topic);
            Traffic::of(own.map(|one| one.message.bytes()))
        };
        let written: Vec<Traffic> = self.actor.writes.iter().map(traffic).collect();
        self.call(&ConnectorRequest::Commit(ConnectorCommit {
            partition: self.state.partition,
            expected_version: self.state.version,
            id: self.connectors.service.random_number(),
            checkpoint: checkpoint.clone(),
            messages,
            transferred,
            dead_letters,
        }))
        .await?;
        for (topic, used) in self.actor.writes.iter().zip(written) {
            self.connectors.service.quotas().charge_actor(
                &self.actor,
                Action::Publish,
                topic,
                used,
            );
        }
        self.state.version += 1;
        self.state.checkpoint = checkpoint;
        self.state.transferred += transferred;
        self.state.dead_letters += dead_letters;
        let counters = &self.connectors.state.counters;
        counters.messages.fetch_add(transferred, Relaxed);
        counters.dead_letters.fetch_add(dead_letters, Relaxed);
        Ok(())
    }

    /// Waits until every committed message is in its topic.
    pub(super) async fn await_delivery(&self) -> Result<(), Interruption> {
        let start = Instant::now();
        let mut pause = Duration::ZERO;
        loop {
            let result = self.call(&ConnectorRequest::CheckDelivery).await;
            if result.is_ok() || start.elapsed() >= DELIVERY_WAIT {
                return result;
            }
            pause = DELIVERY_BACKOFF.after(pause);
            sleep(pause).await;
        }
    }

    /// Reads the health again, so that [`Self::report`] compares with the stored one.
    pub(super) async fn reload_health(&mut self) {
        let stored = until_answered(&self.log, || self.connectors.connector_state(&self.log)).await;
        self.state.health = stored.health;
    }

    /// Stores the connector's health, unless it is unchanged.
    pub(super) async fn report(&mut self, health: ConnectorHealth) -> Result<(), Interruption> {
        if health != self.state.health {
            let ConnectorState { partition, version: expected_version, .. } = self.state;
            let request =
                ConnectorRequest::Report { partition, expected_version, health: health.clone() };
            self.call(&request).await?;
            self.state.health = health;
        }
        Ok(())
    }

    async fn call(&self, request: &ConnectorRequest) -> Result<(), Interruption> {
        match until_answered(&self.log, || self.connectors.call_connector(&self.log, request)).await
        {
            ConnectorReply::Done => Ok(()),
            ConnectorReply::Rejected(error) => Err(error.into()),
            ConnectorReply::Conflict | ConnectorReply::State(_) => Err(Interruption::Superseded),
        }
    }
}

/// Repeats a call until the task answers. The supervisor ends a worker whose task has moved or was
/// deleted, and that is the limit of this loop.
async fn until_answered<T, F>(log: &TopicName, call: impl Fn() -> F) -> T
where
    F: Future<Output = Result<T, ServiceError>>,
{
    let mut pause = Duration::ZERO;
    loop {
        match call().await {
            Ok(reply) => return reply,
            Err(error) => tracing::debug!(topic = %log, %error, "retrying a connector's call"),
        }
        pause = CALL_BACKOFF.after(pause);
        sleep(pause).await;
    }
}
