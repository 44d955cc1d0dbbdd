//! The step of a source: reads changes, and commits them together with their position (rule F6a).

use std::time::Duration;

use bytes::Bytes;
use sprawl_connectors::{Connector, SourceMessage};
use sprawl_core::broker::log::ExtendedMessage;
use sprawl_core::cluster::metadata::View;
use sprawl_core::tasks::connectors::{
    CHECKPOINT_BYTES_MAX, COMMIT_BYTES_MAX, COMMIT_MESSAGES_MAX, OutboxMessage, RejectedCommit,
};
use tokio::time::{Instant, sleep};

use super::checkpoint::{CheckpointStore, Output};
use super::dead_letter::{check_accepts_any_payload, dead_letter};
use super::definition::Definition;
use super::interruption::Interruption;
use crate::Connectors;

/// The pause after a read that reached the end of the input.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The shortest time between two values of the lag, each of which costs a write.
const LAG_INTERVAL: Duration = Duration::from_secs(1);
/// An upper bound of the bytes that the node adds to a message: its type, and a dead letter's
/// headers.
const ADDED_BYTES_MAX: usize = 1 << 10;

// Every batch of a source fits one commit.
const _: () = {
    use sprawl_connectors::{SOURCE_BYTES_MAX, SOURCE_MESSAGES_MAX};
    assert!(SOURCE_MESSAGES_MAX <= COMMIT_MESSAGES_MAX);
    assert!(SOURCE_BYTES_MAX + SOURCE_MESSAGES_MAX * ADDED_BYTES_MAX <= COMMIT_BYTES_MAX);
    assert!(sprawl_connectors::CHECKPOINT_BYTES_MAX <= CHECKPOINT_BYTES_MAX);
};

/// A running source.
pub(super) struct Source<'a> {
    connectors: &'a Connectors,
    definition: &'a Definition,
    connector: Box<dyn Connector>,
    /// The unread input in bytes, and the time of that measurement.
    lag: Option<(u64, Instant)>,
    is_caught_up: bool,
}

impl<'a> Source<'a> {
    pub(super) fn new(
        connectors: &'a Connectors,
        definition: &'a Definition,
        connector: Box<dyn Connector>,
    ) -> Self {
        Self { connectors, definition, connector, lag: None, is_caught_up: false }
    }

    /// Returns the size of the unread input in bytes, once it is known.
    pub(super) fn lag(&self) -> Option<u64> {
        self.lag.map(|(bytes, _)| bytes)
    }

    /// Moves one batch into the outbox.
    pub(super) async fn step(&mut self, store: &mut CheckpointStore) -> Result<(), Interruption> {
        if std::mem::take(&mut self.is_caught_up) {
            sleep(POLL_INTERVAL).await;
        }
        let (service, actor) = (&self.connectors.service, self.definition.actor());
        service.admit_actor(&actor).map_err(|_| Interruption::Held)?;
        let committed = store.state().checkpoint.clone();
        let batch = self.connector.read(&committed).await?;
        if self.lag.is_none_or(|(_, at)| at.elapsed() >= LAG_INTERVAL) {
            self.lag = Some((batch.lag_bytes, Instant::now()));
        }
        if batch.checkpoint != committed || !batch.messages.is_empty() {
            service.check_actor_grants(&actor).map_err(|_| Interruption::Held)?;
            let output = self.output(batch.messages, &self.connectors.service.view())?;
            let checkpoint = Bytes::from(batch.checkpoint);
            store.commit(checkpoint.clone(), output).await?;
            self.connector.confirm(&checkpoint).await?;
        }
        self.is_caught_up = !batch.has_more;
        Ok(())
    }

    fn output(&self, changes: Vec<SourceMessage>, view: &View) -> Result<Output, Interruption> {
        let topic = &self.definition.settings.topic;
        check_accepts_any_payload(view, topic).map_err(Interruption::Fatal)?;
        let mut output = Output::default();
        for SourceMessage { key, payload, headers, rejection } in changes {
            let headers = headers.into_iter().map(|(name, value)| (name, Some(value.into())));
            let message = ExtendedMessage {
                key: key.map(Bytes::from),
                content_type: payload.is_some().then(|| "application/json".to_owned()),
                headers: headers.collect(),
                payload,
                ..ExtendedMessage::default()
            };
            let message = OutboxMessage { topic: topic.clone(), message };
            let rejection = rejection.or_else(|| {
                let error = message.check(view).err()?;
                matches!(error, RejectedCommit::MessageTooLarge(..)).then(|| error.to_string())
            });
            if let Some(reason) = rejection {
                let letter = dead_letter(self.definition, message.message, (&reason, None), view)?;
                output.messages.push(letter);
                output.dead_letters += 1;
            } else {
                output.messages.push(message);
                output.transferred += 1;
            }
        }
        Ok(output)
    }
}
