//! Performs the reads and commits that a [`TopicSweep`] asks for (rule F6b).

use std::time::Duration;

use bytes::Bytes;
use sprawl_connectors::{SourceMessage, Sweep};
use sprawl_core::broker::log::Message;
use sprawl_core::ids::{Offset, TopicName};
use sprawl_core::tasks::connectors::{
    CONNECTOR_HEADER, OutboxMessage, RejectedCommit, SweepScope, SweepStep, TopicSweep,
};
use sprawl_server_service::overload::retry_overloaded;
use sprawl_server_service::{MESSAGES_MAX, ServiceError};

use super::checkpoint::{CheckpointStore, Output};
use super::definition::Definition;
use super::interruption::Interruption;
use crate::Connectors;

/// The time for which a read is repeated while a node has no room for it.
const OVERLOAD_RETRY_TIME: Duration = Duration::from_secs(30);

/// One sweep of one topic.
pub(super) struct Sweeper<'a> {
    pub(super) connectors: &'a Connectors,
    pub(super) definition: &'a Definition,
    pub(super) topic: &'a TopicName,
    /// Whether another source writes the topic too.
    pub(super) is_shared: bool,
    pub(super) sweep: &'a Sweep,
}

/// Converts a message of the source `definition`.
pub(super) fn to_message(definition: &Definition, change: &SourceMessage) -> Message {
    let own = (CONNECTOR_HEADER.to_owned(), definition.name().to_owned());
    let headers = change.headers.iter().cloned().chain([own]);
    Message {
        key: change.key.clone().map(Bytes::from),
        content_type: change.payload.is_some().then(|| "application/json".to_owned()),
        headers: headers.map(|(name, value)| (name, Some(Bytes::from(value)))).collect(),
        payload: change.payload.clone(),
        ..Message::default()
    }
}

impl Sweeper<'_> {
    /// Commits the tombstones. Returns false if rows may have been missed.
    pub(super) async fn run(&self, store: &mut CheckpointStore) -> Result<bool, Interruption> {
        let mut scope = SweepScope::new(self.definition.name(), self.sweep.scope.clone());
        scope.except = self.sweep.except.clone();
        scope.is_shared = self.is_shared;
        let mut sweep = TopicSweep::new(scope);
        while let Some(step) = sweep.next_step() {
            match step {
                SweepStep::AwaitDelivery => store.await_delivery().await?,
                SweepStep::ReadBounds => self.read_bounds(&mut sweep).await?,
                SweepStep::Read(partition, from) => self.read(partition, from, &mut sweep).await?,
                SweepStep::Delete(keys) => self.delete(keys, store).await?,
                _ => return Err(Interruption::fatal("a sweep has an unknown step")),
            }
        }
        Ok(sweep.is_complete())
    }

    async fn read_bounds(&self, sweep: &mut TopicSweep) -> Result<(), Interruption> {
        self.connectors.service.sync_catalog().await?;
        let view = self.connectors.service.view();
        let found = view.topics.get(self.topic).zip(view.partition_number(self.topic, 0));
        let (topic, first) = found.ok_or_else(|| RejectedCommit::NoTopic(self.topic.clone()))?;
        let count = topic.partitions.len() as u32;
        let read = || self.connectors.sink_bounds(self.topic, count);
        let pages = retry_overloaded(OVERLOAD_RETRY_TIME, read).await?;
        sweep.on_bounds(&first.config, pages.iter().map(|page| page.start..page.end).collect());
        Ok(())
    }

    async fn read(
        &self,
        partition: u32,
        from: Offset,
        sweep: &mut TopicSweep,
    ) -> Result<(), ServiceError> {
        let topic = self.topic;
        let wait = Duration::from_secs(1);
        let read = || self.connectors.sink_page(topic, partition, from, MESSAGES_MAX, wait);
        let page = retry_overloaded(OVERLOAD_RETRY_TIME, read).await?;
        if page.next <= from {
            let detail = format!("partition {partition} of \"{topic}\" cannot be read to its end");
            return Err(ServiceError::Unavailable(detail));
        }
        let mut messages: Vec<Message> = Vec::new();
        for record in &page.records {
            messages.extend(record.message()?);
        }
        sweep.on_page(page.start, page.next, &messages);
        Ok(())
    }

    async fn delete(
        &self,
        keys: Vec<Vec<u8>>,
        store: &mut CheckpointStore,
    ) -> Result<(), Interruption> {
        let headers = self.sweep.headers.clone();
        let actor = self.definition.actor();
        let tombstone = SourceMessage { headers, ..SourceMessage::default() };
        let tombstone = to_message(self.definition, &tombstone);
        let mut output = Output { transferred: keys.len() as u64, ..Output::default() };
        for key in keys {
            let message = Message { key: Some(key.into()), ..tombstone.clone() };
            output.messages.push(OutboxMessage { topic: self.topic.clone(), message });
        }
        self.connectors.service.actors().admitted(&actor).await;
        let checkpoint = store.state().checkpoint.clone();
        store.commit(checkpoint, output).await
    }
}
