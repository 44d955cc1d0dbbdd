//! The features that the mirror meets on its last topic: compaction, a short retention, and
//! transactions.

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::command::{Command, CommandResponse, CompactCommand};
use sprawl_core::broker::log::{MarkerKind, Message, TransactionMarker};
use sprawl_core::broker::request::{LocalRequest, ProducerBatch, Response};
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::ids::{KafkaProducer, Source};
use tokio::time::timeout;

use super::client::{BACKOFF_MS, Client, RESPONSE_TIMEOUT};
use super::events::MirrorEvent;
use super::{MirrorWorld, TOPICS, topic_name};
use crate::env::clock::wall;
use crate::invariants::mirrors::{Attempt, Fate, ID_HEADER, PartitionKey, Side};
use crate::time::elapsed;
use crate::worlds::cluster::machine::Machine;

/// The only partition of the last topic.
pub(super) const PARTITION: PartitionKey = (TOPICS[TOPICS.len() - 1], 0);
/// The number of keys of a compacted topic, and the percentage of its messages that have one.
const KEYS: u64 = 5;
const KEYED_PERCENT: u64 = 70;
/// Mean pause between two requests for a compaction.
const COMPACTION_PAUSE_MS: u64 = 1_000;
/// Mean duration of a transaction, and the mean pause before the next.
const TRANSACTION_MS: u64 = 400;
/// Most messages per transaction.
const TRANSACTION_MESSAGES_MAX: u64 = 3;

impl MirrorWorld {
    /// Starts the clients of the plan's features.
    pub(super) fn start_features(self: &Arc<Self>) {
        if self.plan.compacts {
            tokio::spawn(self.client().run_compactor());
        }
        if self.plan.has_transactions {
            tokio::spawn(self.client().run_transactions());
        }
    }
}

impl Client {
    /// Returns the settings by which a topic removes messages.
    pub(super) fn cleanup_of(&self, topic: &str) -> ConfigPatch {
        let plan = &self.world.plan;
        let is_last = topic == PARTITION.0;
        let retention = if is_last { plan.retention_ms.map(Duration::from_millis) } else { None };
        let compaction = (is_last && plan.compacts).then_some(true);
        ConfigPatch { compaction, retention: retention.map(Some), ..ConfigPatch::default() }
    }

    /// Returns the key of a new message, and what its topic's settings may do to it.
    pub(super) fn pick_fate(&mut self, side: Side, topic: &str) -> (Option<String>, Fate) {
        let may_have_key = side == Side::Source && topic == PARTITION.0 && self.world.plan.compacts;
        let is_keyed = may_have_key && self.rng.percent(KEYED_PERCENT);
        let key = is_keyed.then(|| format!("k{}", self.rng.range(1, KEYS)));
        let fate = match self.unkeyed_fate(topic) {
            Fate::Lasts if is_keyed => Fate::Compacted,
            // Either may remove it, and compaction needs no time.
            Fate::RetainedUntil(_) if is_keyed => Fate::RetainedUntil(wall(0)),
            fate => fate,
        };
        (key, fate)
    }

    /// Waits until the source's last stable offset is its end. Publishing must be paused.
    pub(super) async fn await_end_of_transaction(&mut self) {
        while self.world.state().has_open_transaction {
            self.pause(BACKOFF_MS).await;
        }
    }

    fn unkeyed_fate(&self, topic: &str) -> Fate {
        match self.world.plan.retention_ms {
            Some(retention_ms) if topic == PARTITION.0 => {
                Fate::RetainedUntil(wall(elapsed().as_millis() as u64 + retention_ms))
            }
            Some(_) | None => Fate::Lasts,
        }
    }

    /// Makes both clusters compact their copies, each at its own times.
    async fn run_compactor(mut self) {
        loop {
            self.pause(COMPACTION_PAUSE_MS).await;
            let side = self.rng.pick(&[Side::Source, Side::Target]);
            let response = self.command(side, PARTITION, Command::Compact(CompactCommand::Start));
            let is_started = matches!(response.await, Some(Response::Command(_)));
            self.world.count(MirrorEvent::Compaction, is_started.into());
        }
    }

    /// Acts as a producer and its coordinator. Each transaction has a new producer, so a delayed
    /// batch cannot join a later one.
    async fn run_transactions(mut self) {
        for id in 1..=u64::MAX {
            self.pause(TRANSACTION_MS).await;
            if self.world.state().is_publishing_paused {
                continue;
            }
            let producer = KafkaProducer { id, epoch: 0 };
            let commits = self.rng.percent(60);
            self.world.state().transactions = id;
            self.world.state().has_open_transaction = true;
            if self.mark(producer, MarkerKind::Begin).await {
                self.produce(Side::Source, producer, commits).await;
                self.pause(TRANSACTION_MS).await;
            }
            let (kind, event) = match commits {
                true => (MarkerKind::Commit, MirrorEvent::Commit),
                false => (MarkerKind::Abort, MirrorEvent::Abort),
            };
            while !self.mark(producer, kind).await {
                self.pause(BACKOFF_MS).await;
            }
            self.world.state().has_open_transaction = false;
            self.world.count(event, 1);
        }
    }

    /// Sends a marker to the source. Returns whether it is committed.
    async fn mark(&mut self, producer: KafkaProducer, kind: MarkerKind) -> bool {
        let marker = TransactionMarker { producer, number: 1, kind };
        let response =
            self.command(Side::Source, PARTITION, Command::Marker { marker, peer: None }).await;
        self.log(&format!("{marker:?}: {response:?}"));
        matches!(response, Some(Response::Command(reply)) if *reply == CommandResponse::Marked)
    }

    /// Sends one batch of a transaction to the leader in a cluster.
    pub(super) async fn produce(
        &mut self,
        side: Side,
        producer: KafkaProducer,
        commits: bool,
    ) -> Option<Response> {
        let view = self.world.cluster(side).observer.newest_view();
        let partition = view.partition_number(&topic_name(PARTITION.0), PARTITION.1)?;
        let machines = self.world.cluster(side).endpoints.all();
        let mut nodes = machines.iter().filter_map(Machine::handle);
        let leader = nodes.find(|node| node.identity().disk == partition.leader)?;
        let fate = if commits { self.unkeyed_fate(PARTITION.0) } else { Fate::Aborted };
        let mut messages = Vec::new();
        for number in 0..self.rng.range(1, TRANSACTION_MESSAGES_MAX) {
            let id = format!("t{}-{}-{number}", self.number, producer.id);
            let message = Message {
                headers: vec![(ID_HEADER.to_owned(), Some(id.clone().into()))],
                payload: Some(id.into()),
                ..Message::default()
            };
            messages.push(message.clone());
            self.world.state().history.on_attempt(Attempt { side, message, fate });
        }
        let batch = ProducerBatch {
            source: Source(self.number),
            messages,
            producer: Some((producer, 0)),
            is_transactional: true,
            needs_replicas: true,
            pack: None,
            resumes: false,
        };
        let response = leader.submit_local(LocalRequest::Produce(partition.id, Box::new(batch)));
        let response = timeout(RESPONSE_TIMEOUT, response).await.ok()?;
        self.log(&format!("transaction {}: {response:?}", producer.id));
        Some(response)
    }
}
