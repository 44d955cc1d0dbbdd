//! A random history of appends, transactions and acknowledgements, and the model with which the
//! recovered partition is compared.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::command::{Command, CursorAction, CursorCommand};
use sprawl_core::broker::log::{ExtendedMessage, MarkerKind, TransactionMarker};
use sprawl_core::broker::request::{ProducerBatch, Request, Response, Settlement};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::ids::{KafkaProducer, Offset, Source, SubscriptionId};
use sprawl_core::time::WallTime;
use tokio::time::{sleep, timeout};

use super::WORKLOAD_STREAM;
use super::cluster::{BACKOFF, Cluster, PAGE, STEP_LIMIT, TOPIC, topic_name};
use crate::invariants::wording;
use crate::plan::SimRng;

/// Percentage of histories that leave a transaction open, and of restores that have a cut.
const OPEN_PERCENT: u64 = 80;
const CUT_PERCENT: u64 = 80;

/// The state of a batch's transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transaction {
    None,
    Committed,
    Aborted,
    Open,
}

#[derive(Debug)]
struct Message {
    payload: Bytes,
    transaction: Transaction,
    is_acknowledged: bool,
    /// The time at which it was stored, if it has been read.
    time: Option<WallTime>,
}

impl Message {
    fn is_visible(&self) -> bool {
        matches!(self.transaction, Transaction::None | Transaction::Committed)
    }
}

pub(super) struct Workload {
    rng: SimRng,
    /// The expected messages, by offset.
    log: Vec<Message>,
    batches: u64,
}

impl Workload {
    pub(super) fn new(rng: SimRng) -> Self {
        Self { rng, log: Vec::new(), batches: 0 }
    }

    pub(super) fn end(&self) -> u64 {
        self.log.len() as u64
    }

    /// Creates the topic and its subscription, and uses them. The last step is an append.
    pub(super) async fn write_history(&mut self, cluster: &Cluster) -> Result<(), String> {
        let patch =
            ConfigPatch { partitions: Some(1), replication: Some(1), ..ConfigPatch::default() };
        let create = ControlRequest::ConfigureTopic { name: topic_name(), patch, reset: false };
        cluster.control(create).await?;
        let subscribe = ControlRequest::Subscribe {
            id: subscription(),
            topics: vec![TOPIC.parse().expect("the pattern is valid")],
            from: StartFrom::Earliest,
            delivery: DeliveryPatch::default(),
        };
        cluster.control(subscribe).await?;
        for _ in 0..self.rng.range(3, 6) {
            let ended = self.rng.pick(&[Transaction::Committed, Transaction::Aborted]);
            self.append(cluster, ended).await?;
            self.append(cluster, Transaction::None).await?;
        }
        self.check_log(cluster).await?;
        self.acknowledge(cluster).await?;
        if self.rng.percent(OPEN_PERCENT) {
            self.append(cluster, Transaction::Open).await?;
        }
        self.append(cluster, Transaction::None).await
    }

    /// Picks the time to restore to, if any. It is between two transactions.
    pub(super) fn pick_time(&mut self) -> Option<WallTime> {
        let plain = self.log.iter().filter(|one| one.transaction == Transaction::None);
        let times: Vec<WallTime> = plain.filter_map(|one| one.time).collect();
        self.rng.percent(CUT_PERCENT).then(|| self.rng.pick(&times))
    }

    /// Checks the end of a restore to a point in time, and drops the later messages.
    pub(super) fn cut(&mut self, until: WallTime, end: u64) -> Result<(), String> {
        for (offset, message) in (0_u64..).zip(&self.log) {
            if message.time.is_some_and(|time| (time <= until) != (offset < end)) {
                return Err(format!(
                    "a restore to time {} ends at {end}, but offset {offset} has time {}",
                    until.0,
                    wording::optional(message.time.map(|time| time.0), "none")
                ));
            }
        }
        self.log.truncate(end as usize);
        Ok(())
    }

    /// Appends messages, which reuse the offsets after a cut. Then reads and consumes the topic.
    pub(super) async fn check_recovered(&mut self, cluster: &Cluster) -> Result<(), String> {
        for transaction in [Transaction::None, Transaction::Committed, Transaction::None] {
            self.append(cluster, transaction).await?;
        }
        self.check_log(cluster).await?;
        let mut missing = BTreeSet::new();
        for (offset, message) in self.log.iter().enumerate() {
            if message.is_visible() && !message.is_acknowledged {
                missing.insert(offset);
            }
        }
        let consumed = timeout(STEP_LIMIT, self.consume(cluster, &mut missing)).await;
        consumed.map_err(|_| {
            format!("the subscription never gets the offsets {}", wording::list(&missing))
        })?
    }

    /// Appends a batch. Each has its own idempotent producer.
    async fn append(&mut self, cluster: &Cluster, transaction: Transaction) -> Result<(), String> {
        sleep(Duration::from_millis(self.rng.log_range(10, 300))).await;
        self.batches += 1;
        let producer = KafkaProducer { id: self.batches, epoch: 0 };
        let marker = |kind| Command::Marker {
            marker: TransactionMarker { producer, number: 1, kind },
            peer: None,
        };
        let is_transactional = transaction != Transaction::None;
        if is_transactional {
            cluster.command(marker(MarkerKind::Begin)).await?;
        }
        let mut messages = Vec::new();
        for number in 0..self.rng.range(1, 3) {
            let payload = Bytes::from(format!("m{}-{number}", self.batches));
            messages.push(ExtendedMessage { payload: Some(payload.clone()), ..Default::default() });
            self.log.push(Message { payload, transaction, is_acknowledged: false, time: None });
        }
        let batch = ProducerBatch {
            source: Source(WORKLOAD_STREAM),
            messages,
            producer: Some((producer, 0)),
            is_transactional,
            needs_replicas: true,
            pack: None,
            resumes: false,
        };
        cluster.produce(&batch).await?;
        match transaction {
            Transaction::Committed => cluster.command(marker(MarkerKind::Commit)).await,
            Transaction::Aborted => cluster.command(marker(MarkerKind::Abort)).await,
            Transaction::None | Transaction::Open => Ok(()),
        }
    }

    /// Acknowledges a prefix of the log, and half of the later messages.
    async fn acknowledge(&mut self, cluster: &Cluster) -> Result<(), String> {
        let end = self.end();
        let floor = self.rng.range(end / 2, end);
        let mut ranges = Vec::new();
        for (offset, message) in (0_u64..).zip(&mut self.log) {
            if offset < floor || self.rng.percent(50) {
                message.is_acknowledged = true;
                ranges.push((Offset(offset), Offset(offset + 1)));
            }
        }
        let subscription = subscription();
        let view = cluster.observer.newest_view();
        let created = view.subscriptions.get(&subscription).ok_or("no subscription")?.created;
        let action = CursorAction::Acknowledge(ranges);
        cluster.command(Command::Cursor(CursorCommand { subscription, created, action })).await
    }

    /// Checks that a reader gets exactly the visible messages, and notes their times.
    async fn check_log(&mut self, cluster: &Cluster) -> Result<(), String> {
        let records = cluster.read(self.end()).await?;
        for (offset, message) in (0_u64..).zip(&mut self.log) {
            let record = records.iter().find(|record| record.header().offset.0 == offset);
            let found = record.and_then(|record| record.message().ok().flatten()?.payload);
            if found.as_ref() != message.is_visible().then_some(&message.payload) {
                return Err(format!(
                    "a reader gets {} at offset {offset} for {}",
                    wording::in_words(&found),
                    wording::in_words(&message)
                ));
            }
            message.time = record.map(|record| record.header().time);
        }
        Ok(())
    }

    /// Pulls until no offset is missing. The error names a message that must not be delivered.
    async fn consume(
        &self,
        cluster: &Cluster,
        missing: &mut BTreeSet<usize>,
    ) -> Result<(), String> {
        let node = cluster.node()?;
        while !missing.is_empty() {
            sleep(BACKOFF).await;
            let wait = Duration::from_secs(1);
            let pull = Request::pull(subscription(), PAGE, wait);
            let Response::Pulled(batch) = node.request(pull).await else { continue };
            let mut tokens = Vec::new();
            for delivered in batch {
                let offset = delivered.record.header().offset.0 as usize;
                let message = self.log.get(offset);
                if message.is_none_or(|it| !it.is_visible() || it.is_acknowledged) {
                    return Err(format!(
                        "the subscription gets offset {offset}, but the model has {}",
                        wording::in_words(&message)
                    ));
                }
                missing.remove(&offset);
                tokens.push(delivered.token);
            }
            if !tokens.is_empty() {
                let settlement = Settlement::Ack;
                let settle = Request::Settle { subscription: subscription(), tokens, settlement };
                node.request(settle).await;
            }
        }
        Ok(())
    }
}

fn subscription() -> SubscriptionId {
    "reader".parse().expect("the subscription id is valid")
}
