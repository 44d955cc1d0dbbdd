//! The step of a source: reads changes, and commits them together with their position (rule F6a).
//!
//! The order within a step makes a crash harmless. First come the *sweeps*, which write tombstones
//! for rows that were deleted without being named, as by `TRUNCATE` (rule F6b). They store no
//! progress, so the checkpoint must not pass them until they are complete. One commit then puts the
//! messages into the outbox and moves the checkpoint. Only after that is the position confirmed to
//! the database, which may then discard its log up to there.
//!
//! A message that is too large becomes a dead letter, so that it does not block all later ones.

use std::time::Duration;

use bytes::Bytes;
use sprawl_connectors::{Changes, Connector};
use sprawl_core::cluster::access::Actor;
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::connectors::{
    CHECKPOINT_BYTES_MAX, COMMIT_BYTES_MAX, COMMIT_MESSAGES_MAX, OutboxMessage, RejectedCommit,
    SourceTable,
};
use sprawl_core::zoo::is_planted;
use sprawl_server_service::memory::{CONNECTORS, Charge};
use tokio::time::{Instant, sleep};

use super::checkpoint::{CheckpointStore, Output};
use super::dead_letter::{check_accepts_any_payload, dead_letter};
use super::definition::Definition;
use super::interruption::Interruption;
use super::source_sweep::{Sweeper, to_message};
use super::source_topics::{described, of_other_sources};
use crate::Connectors;

/// The pause after a read that reached the end of the input.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time between comparisons of unchanged descriptions with those in the catalog.
const DESCRIBE_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest time between two values of the lag, each of which costs a write.
const LAG_INTERVAL: Duration = Duration::from_secs(1);
/// An upper bound of the bytes that the node adds to a message: its type, the source's name, and
/// a dead letter's headers.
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
    destinations: Destinations<'a>,
    connector: Box<dyn Connector>,
    /// The batch of an interrupted step. Reading it again would restart the source's stream.
    uncommitted: Option<(Changes, Charge)>,
    /// The unread input in bytes, and the time of that measurement.
    lag: Option<(u64, Instant)>,
    is_caught_up: bool,
}

/// The topics of a source, in the order of its tables.
struct Destinations<'a> {
    connectors: &'a Connectors,
    definition: &'a Definition,
    actor: Actor,
    topics: Vec<TopicName>,
    /// The newest descriptions, and the time at which the catalog had them.
    tables: Vec<SourceTable>,
    described_at: Option<Instant>,
}

impl<'a> Source<'a> {
    pub(super) fn new(
        connectors: &'a Connectors,
        definition: &'a Definition,
        connector: Box<dyn Connector>,
    ) -> Self {
        let destinations = Destinations {
            connectors,
            definition,
            actor: definition.actor(),
            topics: definition.source_topics(),
            tables: Vec::new(),
            described_at: None,
        };
        Self { destinations, connector, uncommitted: None, lag: None, is_caught_up: false }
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
        let Destinations { connectors, actor, .. } = &self.destinations;
        connectors.service.actors().admit(actor).map_err(|_| Interruption::Suspended)?;
        self.connector.set_feature_level(connectors.service.view().level);
        let committed = store.state().checkpoint.clone();
        let changes = match self.uncommitted.take() {
            Some((changes, _)) => changes,
            None => self.connector.read(&committed).await?,
        };
        let bytes = changes.batch.messages.iter().map(|message| message.size()).sum();
        let (changes, _) = self.uncommitted.insert((changes, CONNECTORS.charge(bytes)));
        if self.lag.is_none_or(|(_, at)| at.elapsed() >= LAG_INTERVAL) {
            self.lag = Some((changes.batch.lag_bytes, Instant::now()));
        }
        if is_planted("sweep-commits-first") && !changes.sweeps.is_empty() {
            store.commit(changes.batch.checkpoint.clone().into(), Output::default()).await?;
        }
        self.destinations.sweep(changes, store).await?;
        self.destinations.describe(std::mem::take(&mut changes.tables), store).await?;
        self.is_caught_up = !changes.batch.has_more;
        if changes.batch.checkpoint == committed && changes.batch.messages.is_empty() {
            self.uncommitted = None;
            return Ok(());
        }
        let output = self.destinations.output(changes)?;
        let checkpoint = Bytes::copy_from_slice(&changes.batch.checkpoint);
        if is_planted("source-confirms-first") {
            self.connector.confirm(&checkpoint).await?;
        }
        store.commit(checkpoint.clone(), output).await?;
        self.uncommitted = None;
        Ok(self.connector.confirm(&checkpoint).await?)
    }
}

impl Destinations<'_> {
    /// Completes and removes the sweeps of a batch. One that may have missed rows leaves its dead
    /// letter in the batch.
    async fn sweep(
        &self,
        changes: &mut Changes,
        store: &mut CheckpointStore,
    ) -> Result<(), Interruption> {
        let connectors = self.connectors;
        let definition = self.definition;
        while let Some(sweep) = changes.sweeps.last() {
            let view = connectors.service.view();
            let topic = &self.topics[sweep.table];
            let is_shared = of_other_sources(&view, definition).contains(topic);
            let sweeper = Sweeper { connectors, definition, topic, is_shared, sweep };
            let is_complete = sweeper.run(store).await?;
            if !is_complete && let Some(letter) = sweep.dead_letter.clone() {
                changes.batch.messages.push(letter);
                changes.targets.push(sweep.table);
            }
            changes.sweeps.pop();
        }
        Ok(())
    }

    /// Keeps the descriptions in the catalog equal to the newest ones of the source.
    async fn describe(
        &mut self,
        tables: Vec<SourceTable>,
        store: &CheckpointStore,
    ) -> Result<(), Interruption> {
        if !tables.is_empty() && tables != self.tables {
            self.tables = tables;
            self.described_at = None;
        }
        let view = self.connectors.service.view();
        let is_recent = self.described_at.is_some_and(|at| at.elapsed() < DESCRIBE_INTERVAL);
        if is_recent {
            return Ok(());
        }
        let shared = of_other_sources(&view, self.definition);
        for (topic, own) in self.topics.iter().zip(&self.tables) {
            // The tables of several sources need not have the same columns.
            let mut table =
                if shared.contains(topic) { SourceTable::default() } else { own.clone() };
            table.is_loading = own.is_loading;
            if described(&view, topic, &table).is_some() {
                // Jobs take the end of the loading to mean that the topic has the whole snapshot.
                store.await_delivery().await?;
                self.connectors.update_description(|view| described(view, topic, &table)).await?;
            }
        }
        self.described_at = Some(Instant::now());
        Ok(())
    }

    fn output(&self, changes: &Changes) -> Result<Output, Interruption> {
        let service = &self.connectors.service;
        service.actors().check_grants(&self.actor).map_err(|_| Interruption::Suspended)?;
        let view = service.view();
        let mut output = Output::default();
        for topic in &self.topics {
            check_accepts_any_payload(&view, topic).map_err(Interruption::fatal)?;
        }
        for (change, table) in changes.batch.messages.iter().zip(&changes.targets) {
            let topic = self.topics[*table].clone();
            let message = OutboxMessage { topic, message: to_message(self.definition, change) };
            let rejection = change.rejection.clone().or_else(|| {
                let error = message.check(&view).err()?;
                matches!(error, RejectedCommit::MessageTooLarge(..)).then(|| error.to_string())
            });
            if let Some(reason) = rejection {
                let letter = dead_letter(self.definition, message.message, &reason, None, &view)?;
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
