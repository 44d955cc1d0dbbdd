//! A random history of appends, transactions, acknowledgements and purges, and the model with which
//! the recovered partition is compared.
//!
//! The clients of that history outlive their cluster. Producers return with their ids, sequence
//! numbers and open transactions, and the consumer with its position and its ack tokens.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use sprawl_core::broker::command::{Appended, Command, CursorAction, CursorCommand};
use sprawl_core::broker::log::{self, MarkerKind, TransactionMarker};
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
use crate::worlds::cluster::steps::draw_size;

/// The events that are counted.
pub(super) const COUNTED: [&str; 5] = [
    "retries of old batches",
    "batches after lost ones",
    "returns of open transactions",
    "returns of old positions",
    "returns of old tokens",
];
/// Percentage of histories that leave a transaction open, and of restores that have a cut.
const OPEN_PERCENT: u64 = 70;
const CUT_PERCENT: u64 = 70;
/// The most batches by which a history is extended at once.
const BATCHES_MAX: u64 = 12;
/// The number of a producer's batches that a partition remembers.
const REMEMBERED_BATCHES: usize = 5;
const SUBSCRIPTION: &str = "reader";

/// The state of a batch's transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transaction {
    None,
    Committed,
    Aborted,
    Open,
}

#[derive(Clone, Debug)]
struct Message {
    payload: Bytes,
    transaction: Transaction,
    is_acknowledged: bool,
    /// The time at which it was stored, if it has been read.
    time: Option<WallTime>,
}

/// The state of the partition at one moment.
#[derive(Clone, Default)]
pub(super) struct Moment {
    /// The expected messages, by offset.
    log: Vec<Message>,
    /// The offset below which they are purged, and that of a purge that may have followed.
    start: u64,
    later_start: Option<u64>,
    /// The producer of the open transaction, and the transaction's number.
    open: Option<(usize, u64)>,
}

/// As in Kafka, a producer writes either only in transactions or never in one.
struct Producer {
    is_transactional: bool,
    /// Its acknowledged batches, each with its first offset.
    batches: Vec<(u64, ProducerBatch)>,
    transactions: u64,
}

pub(super) struct Workload {
    rng: SimRng,
    now: Moment,
    producers: Vec<Producer>,
    /// The number of messages so far, with those that a recovery has lost.
    messages: u64,
    /// The tokens of deliveries that the consumer has not settled.
    tokens: Vec<Value>,
}

impl Moment {
    /// Allows for a purge that ran beside a backup.
    pub(super) fn may_start_at(&mut self, start: u64) {
        self.later_start = Some(start);
    }

    fn is_visible(&self, offset: u64) -> bool {
        let transaction = self.log.get(offset as usize).map(|message| message.transaction);
        offset >= self.start
            && matches!(transaction, Some(Transaction::None | Transaction::Committed))
    }

    fn is_due(&self, offset: u64) -> bool {
        self.is_visible(offset) && !self.log[offset as usize].is_acknowledged
    }

    fn end_transaction(&mut self, outcome: Transaction) {
        self.open = None;
        let open = self.log.iter_mut().filter(|one| one.transaction == Transaction::Open);
        open.for_each(|message| message.transaction = outcome);
    }
}

impl Producer {
    fn next_sequence(&self) -> u32 {
        self.batches.iter().map(|(_, batch)| batch.messages.len() as u32).sum()
    }
}

impl Workload {
    pub(super) fn new(rng: SimRng) -> Self {
        Self { rng, now: Moment::default(), producers: Vec::new(), messages: 0, tokens: Vec::new() }
    }

    pub(super) fn end(&self) -> u64 {
        self.now.log.len() as u64
    }

    pub(super) fn moment(&self) -> Moment {
        self.now.clone()
    }

    pub(super) fn has_open_transaction(&self) -> bool {
        self.now.open.is_some()
    }

    /// Creates the topic and its subscription.
    pub(super) async fn set_up(&self, cluster: &Cluster, replication: u32) -> Result<(), String> {
        let replication = Some(replication);
        let patch = ConfigPatch { partitions: Some(1), replication, ..ConfigPatch::default() };
        let create = ControlRequest::ConfigureTopic { name: topic_name(), patch, reset: false };
        cluster.control(create).await?;
        let subscribe = ControlRequest::Subscribe {
            id: subscription(),
            topics: vec![TOPIC.parse().expect("the pattern is valid")],
            from: StartFrom::Earliest,
            // The deliveries that are never settled must not cause dead letters.
            delivery: DeliveryPatch {
                ack_wait: Some(Duration::from_secs(5)),
                max_deliver: Some(1_000),
                ..DeliveryPatch::default()
            },
        };
        cluster.control(subscribe).await
    }

    /// Writes a history for the archive. Unless it is empty, its last step is an append.
    pub(super) async fn write_history(&mut self, cluster: &Cluster) -> Result<(), String> {
        self.set_up(cluster, 1).await?;
        if self.rng.percent(10) {
            return Ok(());
        }
        self.extend(cluster).await?;
        let producer = self.pick_producer(false);
        self.append(cluster, producer, Transaction::None).await
    }

    /// Adds some steps to the history, or none. It may leave a transaction open.
    pub(super) async fn extend(&mut self, cluster: &Cluster) -> Result<(), String> {
        use Transaction::{Aborted, Committed};
        let outcome = self.rng.pick(&[Committed, Aborted]);
        self.end_transaction(cluster, outcome).await?;
        for _ in 0..draw_size(&mut self.rng, BATCHES_MAX) {
            let transaction =
                self.rng.pick(&[Transaction::None, Transaction::None, Committed, Aborted]);
            let producer = self.pick_producer(transaction != Transaction::None);
            self.append(cluster, producer, transaction).await?;
        }
        self.check_log(cluster).await?;
        self.take_tokens(cluster).await;
        if self.rng.percent(80) {
            let end = self.end();
            let floor = self.rng.range(0, end);
            let scattered = (floor..end).filter(|_| self.rng.percent(50)).map(|at| (at, at + 1));
            let ranges = [(0, floor)].into_iter().chain(scattered).collect();
            self.acknowledge(cluster, ranges).await?;
        }
        if self.rng.percent(25) {
            let below = self.pick_purge();
            cluster.purge(&topic_name(), 0, below).await?;
            self.on_purged(below);
        }
        if self.rng.percent(OPEN_PERCENT) {
            let producer = self.pick_producer(true);
            self.append(cluster, producer, Transaction::Open).await?;
        }
        Ok(())
    }

    /// Picks the offset of a purge, which spares the open transaction.
    pub(super) fn pick_purge(&mut self) -> u64 {
        let ended = self.now.log.iter().take_while(|one| one.transaction != Transaction::Open);
        self.rng.range(self.now.start, ended.count() as u64)
    }

    pub(super) fn on_purged(&mut self, below: u64) {
        self.now.start = below;
    }

    /// Picks the time to restore to, if any. It is between two transactions.
    pub(super) fn pick_time(&mut self) -> Option<WallTime> {
        let retained = self.now.log.iter().skip(self.now.start as usize);
        let plain = retained.filter(|one| one.transaction == Transaction::None);
        let times: Vec<WallTime> = plain.filter_map(|one| one.time).collect();
        (!times.is_empty() && self.rng.percent(CUT_PERCENT)).then(|| self.rng.pick(&times))
    }

    /// Checks the end of a restore to a point in time, and drops the later messages.
    pub(super) fn cut(&mut self, until: WallTime, end: u64) -> Result<(), String> {
        for (offset, message) in (0_u64..).zip(&self.now.log) {
            if message.time.is_some_and(|time| (time <= until) != (offset < end)) {
                return Err(format!(
                    "a restore to time {} ends at {end}, but offset {offset} has time {}",
                    until.0,
                    wording::optional(message.time.map(|time| time.0), "none")
                ));
            }
        }
        self.now.log.truncate(end as usize);
        Ok(())
    }

    /// Expects the partition to be as it was at an earlier moment.
    pub(super) async fn return_to(
        &mut self,
        moment: Moment,
        cluster: &Cluster,
    ) -> Result<(), String> {
        self.now = moment;
        let start = cluster.start().await?;
        if self.now.later_start.take() == Some(start) {
            self.now.start = start;
        }
        Ok(())
    }

    /// Lets the old clients return, and append messages that reuse the lost offsets. Then reads and
    /// consumes the topic. Only the restore of a whole cluster `keeps_transactions` open.
    pub(super) async fn check_recovered(
        &mut self,
        cluster: &Cluster,
        keeps_transactions: bool,
    ) -> Result<(), String> {
        use Transaction::{Aborted, Committed};
        if self.rng.percent(40) {
            // The consumer commits the position that it had reached in the lost log.
            cluster.count("returns of old positions");
            let first = self.rng.range(self.end() / 2, self.end());
            self.acknowledge(cluster, vec![(first, self.messages)]).await?;
        }
        for producer in 0..self.producers.len() {
            self.resume_producer(cluster, producer).await?;
        }
        self.resume_transaction(cluster, keeps_transactions).await?;
        for producer in self.rng.shuffled(0..self.producers.len()) {
            let transaction = match self.producers[producer].is_transactional {
                true => self.rng.pick(&[Committed, Aborted]),
                false => Transaction::None,
            };
            self.append(cluster, producer, transaction).await?;
        }
        let producer = self.pick_producer(false);
        self.append(cluster, producer, Transaction::None).await?;
        self.check_log(cluster).await?;
        let mut missing = (0..self.end()).filter(|offset| self.now.is_due(*offset)).collect();
        let consumed = timeout(STEP_LIMIT, self.consume(cluster, &mut missing)).await;
        consumed.map_err(|_| {
            format!("the subscription never gets the offsets {}", wording::list(&missing))
        })?
    }

    /// Checks that the partition recognizes a producer's last batch that it has, and that it does
    /// not let the producer skip those that it has lost.
    async fn resume_producer(&mut self, cluster: &Cluster, producer: usize) -> Result<(), String> {
        let end = self.end();
        let next = self.batch(producer, false);
        let batches = &mut self.producers[producer].batches;
        let lost = batches.extract_if(.., |(first, _)| *first >= end).count();
        if let Some((first, batch)) = batches.last() {
            cluster.count("retries of old batches");
            let result = cluster.produce(batch).await?;
            if result != Ok(Appended { first: Offset(*first), duplicate: true }) {
                let result = wording::in_words(&result);
                return Err(format!("the retry of the batch at offset {first} gets {result}"));
            }
        }
        if lost > 0 {
            cluster.count("batches after lost ones");
            if let Ok(Appended { first, .. }) = cluster.produce(&next).await? {
                return Err(format!("a batch at offset {first} follows {lost} that are lost"));
            }
        }
        Ok(())
    }

    /// Lets the producer of the open transaction go on, and its coordinator end it.
    async fn resume_transaction(&mut self, cluster: &Cluster, is_kept: bool) -> Result<(), String> {
        let Some((producer, number)) = self.now.open else { return Ok(()) };
        cluster.count("returns of open transactions");
        if is_kept {
            self.store(cluster, producer, Transaction::Open).await?;
            let outcome = self.rng.pick(&[Transaction::Committed, Transaction::Aborted]);
            return self.end_transaction(cluster, outcome).await;
        }
        self.now.end_transaction(Transaction::Aborted);
        let batch = self.batch(producer, true);
        if let Ok(Appended { first, .. }) = cluster.produce(&batch).await? {
            return Err(format!("a transaction that the restore ended goes on at offset {first}"));
        }
        cluster.command(marker(producer, number, MarkerKind::Commit)).await
    }

    /// Picks a new producer, or an old one whose batches are all remembered.
    fn pick_producer(&mut self, is_transactional: bool) -> usize {
        let mut all = self.rng.shuffled(0..self.producers.len());
        all.retain(|number| {
            let producer = &self.producers[*number];
            producer.is_transactional == is_transactional
                && producer.batches.len() < REMEMBERED_BATCHES
        });
        if let Some(old) = all.pop().filter(|_| self.rng.percent(70)) {
            return old;
        }
        self.producers.push(Producer { is_transactional, batches: Vec::new(), transactions: 0 });
        self.producers.len() - 1
    }

    /// Appends a batch, in a transaction of its own or outside of any.
    async fn append(
        &mut self,
        cluster: &Cluster,
        producer: usize,
        transaction: Transaction,
    ) -> Result<(), String> {
        sleep(Duration::from_millis(self.rng.log_range(10, 300))).await;
        if transaction == Transaction::None {
            return self.store(cluster, producer, transaction).await;
        }
        self.producers[producer].transactions += 1;
        let number = self.producers[producer].transactions;
        cluster.command(marker(producer, number, MarkerKind::Begin)).await?;
        self.now.open = Some((producer, number));
        self.store(cluster, producer, Transaction::Open).await?;
        if transaction == Transaction::Open {
            return Ok(());
        }
        self.end_transaction(cluster, transaction).await
    }

    async fn store(
        &mut self,
        cluster: &Cluster,
        producer: usize,
        transaction: Transaction,
    ) -> Result<(), String> {
        let batch = self.batch(producer, transaction == Transaction::Open);
        let end = self.end();
        let result = cluster.produce(&batch).await?;
        if !result.as_ref().is_ok_and(|appended| appended.first.0 == end) {
            let result = wording::in_words(&result);
            return Err(format!("the batch for offset {end} gets {result}"));
        }
        for payload in batch.messages.iter().filter_map(|message| message.payload.clone()) {
            self.now.log.push(Message { payload, transaction, is_acknowledged: false, time: None });
        }
        self.producers[producer].batches.push((end, batch));
        Ok(())
    }

    /// Returns a batch of new messages with a producer's next sequence number.
    fn batch(&mut self, producer: usize, is_transactional: bool) -> ProducerBatch {
        let mut messages = Vec::new();
        for _ in 0..self.rng.range(1, 3) {
            self.messages += 1;
            let payload = Some(Bytes::from(format!("m{}", self.messages)));
            messages.push(log::Message { payload, ..Default::default() });
        }
        ProducerBatch {
            source: Source(WORKLOAD_STREAM),
            messages,
            producer: Some((kafka_producer(producer), self.producers[producer].next_sequence())),
            is_transactional,
            needs_replicas: true,
            pack: None,
            resumes: false,
        }
    }

    /// Ends the open transaction, if there is one.
    async fn end_transaction(
        &mut self,
        cluster: &Cluster,
        outcome: Transaction,
    ) -> Result<(), String> {
        let Some((producer, number)) = self.now.open else { return Ok(()) };
        let commits = outcome == Transaction::Committed;
        let kind = if commits { MarkerKind::Commit } else { MarkerKind::Abort };
        self.now.end_transaction(outcome);
        cluster.command(marker(producer, number, kind)).await
    }

    /// Acknowledges ranges of offsets. Those beyond the end must have no effect.
    async fn acknowledge(
        &mut self,
        cluster: &Cluster,
        mut ranges: Vec<(u64, u64)>,
    ) -> Result<(), String> {
        ranges.retain(|(first, end)| first < end);
        for &(first, end) in &ranges {
            let covered = self.now.log.iter_mut().take(end as usize).skip(first as usize);
            covered.for_each(|message| message.is_acknowledged = true);
        }
        let subscription = subscription();
        let view = cluster.observer.newest_view();
        let created = view.subscriptions.get(&subscription).ok_or("no subscription")?.created;
        let ranges = ranges.into_iter().map(|(first, end)| (Offset(first), Offset(end)));
        let action = CursorAction::Acknowledge(ranges.collect());
        cluster.command(Command::Cursor(CursorCommand { subscription, created, action })).await
    }

    /// Pulls some messages, and keeps their tokens.
    async fn take_tokens(&mut self, cluster: &Cluster) {
        let max = self.rng.range(1, 4);
        let path = format!("/subscriptions/{SUBSCRIPTION}/messages?max={max}&wait=100ms");
        let result = cluster.call(&cluster.pick(&mut self.rng), "GET", &path, &Value::Null).await;
        let messages = result.ok().and_then(|page| page["messages"].as_array());
        self.tokens.extend(messages.into_iter().flatten().map(|one| one["ack_token"].clone()));
    }

    /// Checks that the tokens of the lost partition settle no delivery of the recovered one.
    async fn return_tokens(&mut self, cluster: &Cluster) -> Result<(), String> {
        let tokens = std::mem::take(&mut self.tokens);
        if tokens.is_empty() {
            return Ok(());
        }
        cluster.count("returns of old tokens");
        let action = self.rng.pick(&["ack", "ack", "nack", "extend", "release"]);
        let path = format!("/subscriptions/{SUBSCRIPTION}/{action}");
        let body = json!({"tokens": tokens});
        let result = cluster.call(&cluster.pick(&mut self.rng), "POST", &path, &body).await;
        let expired = result.ok().and_then(|report| report["expired"].as_array());
        if expired.is_none_or(|expired| expired.len() != tokens.len()) {
            return Err(format!("the {action} of the old tokens {body} gets {result}"));
        }
        Ok(())
    }

    /// Checks that a reader gets exactly the visible messages, and notes their times.
    async fn check_log(&mut self, cluster: &Cluster) -> Result<(), String> {
        let log = cluster.read(&topic_name(), 0).await?;
        if (log.start, log.end) != (self.now.start, self.end()) {
            return Err(format!(
                "the log has the offsets {}..{} instead of {}..{}",
                log.start,
                log.end,
                self.now.start,
                self.end()
            ));
        }
        for offset in 0..self.end() {
            let record = log.records.iter().find(|record| record.header().offset.0 == offset);
            let found = record.and_then(|record| record.message().ok().flatten()?.payload);
            let is_visible = self.now.is_visible(offset);
            let message = &mut self.now.log[offset as usize];
            if found.as_ref() != is_visible.then_some(&message.payload) {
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
        &mut self,
        cluster: &Cluster,
        missing: &mut BTreeSet<u64>,
    ) -> Result<(), String> {
        let node = cluster.node()?;
        while !missing.is_empty() {
            sleep(BACKOFF).await;
            let wait = Duration::from_secs(1);
            let pull = Request::pull(subscription(), PAGE, wait);
            let Response::Pulled(batch) = node.request(pull).await else { continue };
            let mut tokens = Vec::new();
            for delivered in batch {
                let offset = delivered.record.header().offset.0;
                if !self.now.is_due(offset) {
                    return Err(format!(
                        "the subscription gets offset {offset}, but the model has {}",
                        wording::in_words(&self.now.log.get(offset as usize))
                    ));
                }
                missing.remove(&offset);
                tokens.push(delivered.token);
            }
            if !tokens.is_empty() {
                // Only now are there leases that an old token could end.
                self.return_tokens(cluster).await?;
                let settlement = Settlement::Ack;
                let settle = Request::Settle { subscription: subscription(), tokens, settlement };
                node.request(settle).await;
            }
        }
        Ok(())
    }
}

fn kafka_producer(producer: usize) -> KafkaProducer {
    KafkaProducer { id: producer as u64 + 1, epoch: 0 }
}

fn marker(producer: usize, number: u64, kind: MarkerKind) -> Command {
    let marker = TransactionMarker { producer: kafka_producer(producer), number, kind };
    Command::Marker { marker, peer: None }
}

fn subscription() -> SubscriptionId {
    SUBSCRIPTION.parse().expect("the subscription id is valid")
}
