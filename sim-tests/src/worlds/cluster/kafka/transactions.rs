//! Transactional producers, which commit, abort, stall beyond their timeout, and get fenced.
//!
//! As in Kafka, a delayed request can affect the next transaction of the same epoch. A producer
//! therefore takes a new epoch after any attempt with an unknown outcome, unless it follows
//! KIP-890.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, GroupId,
    InitProducerIdRequest, ProduceRequest, ProducerId, TransactionalId, TxnOffsetCommitRequest,
};
use sprawl_core::ids::KafkaProducer;

use super::assignments::Membership;
use super::batches::{BatchHeader, NewRecord, ProducerEpoch};
use super::client::{Client, Target};
use super::connection::{Api, text, topic_name};
use super::members::commit_request;
use super::producer::Batch;
use super::{INPUT, TRANSACTIONAL, transactional_id};
use crate::invariants::kafka::{OUTPUTS, RECENT, SPLIT, TopicPartition, TransactionIndex};
use crate::time::elapsed;

/// Percentage of transactions with an offset, and of those that get a late marker.
const OFFSET_PERCENT: u64 = 60;
const LATE_MARKER_PERCENT: u64 = 30;
/// The number of the transactional id whose offsets are overtaken, and its mean pause.
const OVERTAKER: u64 = 900;
const OVERTAKER_PAUSE_MS: u64 = 1_500;

/// A producer between two calls of InitProducerId.
pub(super) struct Session {
    /// The number of the transactional id.
    number: u64,
    producer: ProducerEpoch,
    sequences: BTreeMap<TopicPartition, i32>,
    has_ended_transaction: bool,
    /// The request that ended the previous epoch.
    last_end: Option<EndTxnRequest>,
}

impl Session {
    fn id(&self) -> TransactionalId {
        TransactionalId(text(&transactional_id(self.number)))
    }

    fn coordinator(&self) -> Target {
        Target::TransactionCoordinator(transactional_id(self.number))
    }

    fn end_request(&self, is_commit: bool) -> EndTxnRequest {
        EndTxnRequest::default()
            .with_transactional_id(self.id())
            .with_producer_id(ProducerId(self.producer.id))
            .with_producer_epoch(self.producer.epoch)
            .with_committed(is_commit)
    }
}

impl Client {
    /// Runs the transactions of one transactional id, and abandons the last one.
    pub(super) async fn run_transactions(mut self, number: u64) {
        self.is_kafka_4 = self.shared.plan.is_kafka_4;
        let mut session = None;
        while self.next_round().await {
            if session.is_none() && self.shared.has_topics() {
                session = self.init_session(number).await;
            }
            let Some(current) = &mut session else { continue };
            self.has_unknown_attempt = false;
            if self.run_transaction(current).await.is_none()
                || self.has_unknown_attempt && !self.is_kafka_4
            {
                session = None;
            }
        }
        if let Some(mut last) = self.init_session(number).await
            && self.begin(&mut last).await.is_some()
        {
            self.shared.count("abandoned transactions", 1);
        }
    }

    pub(super) async fn init_session(&mut self, number: u64) -> Option<Session> {
        let id = transactional_id(number);
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(TransactionalId(text(&id))))
            .with_transaction_timeout_ms(self.shared.plan.transaction_timeout_ms as i32);
        let response = self.retry(&Target::TransactionCoordinator(id), &request).await?;
        let producer = ProducerEpoch { id: response.producer_id.0, epoch: response.producer_epoch };
        Some(Session {
            number,
            producer,
            sequences: BTreeMap::new(),
            has_ended_transaction: false,
            last_end: None,
        })
    }

    /// Runs one transaction. Returns `None` if the session cannot go on.
    async fn run_transaction(&mut self, session: &mut Session) -> Option<()> {
        let transaction = self.begin(session).await?;
        if session.has_ended_transaction && self.rng.percent(LATE_MARKER_PERCENT) {
            let ProducerEpoch { id, epoch } = session.producer;
            let producer = KafkaProducer { id: id as u64, epoch: epoch as u16 };
            self.send_late_marker((OUTPUTS, 0), producer).await;
            self.repeat_last_end(session).await;
        }
        match self.rng.range(0, 19) {
            0..=1 => {
                self.act_as_zombie(session, transaction).await;
                return None;
            }
            2..=6 => {
                self.end_transaction(session, false).await?;
                self.shared.count("aborts", 1);
            }
            7 => {
                // The commit races with the timeout.
                let stall_ms = self.shared.plan.transaction_timeout_ms * self.rng.range(6, 12) / 10;
                tokio::time::sleep(Duration::from_millis(stall_ms)).await;
                self.commit(session, transaction).await?;
            }
            _ => self.commit(session, transaction).await?,
        }
        session.has_ended_transaction = true;
        Some(())
    }

    /// Starts a transaction, and makes all its writes.
    async fn begin(&mut self, session: &mut Session) -> Option<TransactionIndex> {
        let transaction = self.shared.state().records.add_transaction(session.number);
        self.log(&format!("{transaction:?} of {:?}", session.producer));
        let key = (session.number, session.producer.id, session.producer.epoch);
        self.shared.state().commits.insert(key, session.end_request(true));
        let mut partitions = TRANSACTIONAL.to_vec();
        if self.shared.plan.shares_topics {
            let last = self.shared.partition_count(SPLIT).checked_sub(1)?;
            partitions.extend([(RECENT, 0), (SPLIT, self.rng.range(0, last.into()) as i32)]);
        }
        if !self.is_kafka_4 {
            self.add_partitions(session, &partitions).await?;
        }
        for partition in partitions {
            let batch = self.transactional_batch(session, transaction, partition);
            let response = self.retry(&Target::Leader(partition), &batch.request).await?;
            self.on_acknowledged(&batch, &response);
        }
        if self.rng.percent(OFFSET_PERCENT) {
            self.add_offset(session, transaction).await?;
            self.check_stable_offset(session.number).await;
        }
        Some(transaction)
    }

    fn transactional_batch(
        &mut self,
        session: &mut Session,
        transaction: TransactionIndex,
        partition: TopicPartition,
    ) -> Batch {
        let records = self.new_records(partition, Some(transaction));
        Batch { request: self.transactional_request(session, partition, &records), records }
    }

    /// Encodes a batch, and advances the partition's sequence number.
    pub(super) fn transactional_request(
        &mut self,
        session: &mut Session,
        partition: TopicPartition,
        records: &[NewRecord],
    ) -> ProduceRequest {
        let next = session.sequences.entry(partition).or_insert(0);
        let sequence = *next;
        let producer = session.producer;
        let compression = self.pick_compression();
        *next += records.len() as i32;
        let header =
            BatchHeader { partition, producer, sequence, is_transactional: true, compression };
        header.request(records).with_transactional_id(Some(session.id()))
    }

    pub(super) async fn add_partitions(
        &mut self,
        session: &Session,
        partitions: &[TopicPartition],
    ) -> Option<()> {
        let topics = partitions.chunk_by(|one, next| one.0 == next.0).map(|of_topic| {
            AddPartitionsToTxnTopic::default()
                .with_name(topic_name(of_topic[0].0))
                .with_partitions(of_topic.iter().map(|partition| partition.1).collect())
        });
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(session.id())
            .with_v3_and_below_producer_id(ProducerId(session.producer.id))
            .with_v3_and_below_producer_epoch(session.producer.epoch)
            .with_v3_and_below_topics(topics.collect());
        self.retry(&session.coordinator(), &request).await.map(drop)
    }

    async fn add_offset(&mut self, session: &Session, transaction: TransactionIndex) -> Option<()> {
        let group = transactional_id(session.number);
        let outsider = Membership::default();
        let offset = transaction.offset();
        self.send_offset(session, &group, &outsider, INPUT, offset)
            .await
            .filter(|code| *code == 0)?;
        self.shared.state().records.on_offset_added(transaction, elapsed());
        Some(())
    }

    /// Adds a group and one of its offsets to the transaction. Returns the group's error code.
    pub(super) async fn send_offset(
        &mut self,
        session: &Session,
        group: &str,
        from: &Membership,
        partition: TopicPartition,
        offset: i64,
    ) -> Option<i16> {
        let (topic, index) = partition;
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(session.id())
            .with_producer_id(ProducerId(session.producer.id))
            .with_producer_epoch(session.producer.epoch)
            .with_group_id(GroupId(text(group)));
        if !self.is_kafka_4 {
            self.retry(&session.coordinator(), &request).await?;
        }
        let partition = TxnOffsetCommitRequestPartition::default()
            .with_partition_index(index)
            .with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(session.id())
            .with_producer_id(ProducerId(session.producer.id))
            .with_producer_epoch(session.producer.epoch)
            .with_group_id(GroupId(text(group)))
            .with_generation_id_or_member_epoch(from.generation)
            .with_member_id(from.member.clone())
            .with_group_instance_id(from.instance.clone())
            .with_topics(vec![topic]);
        let response = self.resolve(&Target::GroupCoordinator(group.to_owned()), &request).await?;
        Some(TxnOffsetCommitRequest::error_code(&response))
    }

    pub(super) async fn end_transaction(
        &mut self,
        session: &mut Session,
        commits: bool,
    ) -> Option<()> {
        let request = session.end_request(commits);
        let response = self.retry(&session.coordinator(), &request).await?;
        if self.is_kafka_4 {
            session.producer =
                ProducerEpoch { id: response.producer_id.0, epoch: response.producer_epoch };
            session.sequences = BTreeMap::new();
            session.last_end = Some(request);
        }
        Some(())
    }

    /// Acts as a network that delivers the end of the previous transaction during this one.
    async fn repeat_last_end(&mut self, session: &Session) {
        let Some(request) = &session.last_end else { return };
        self.shared.count("late ends", 1);
        if self.attempt(&session.coordinator(), request).await.is_some() {
            let detail = format!("an earlier epoch ended the transaction of {}", session.producer);
            self.shared.findings.violated("FencedProducerIsRefused", detail);
        }
    }

    /// Commits offsets directly while a transaction has an earlier one.
    pub(super) async fn overtake_transactions(mut self) {
        self.is_kafka_4 = true;
        let mut pending = 0;
        while self.pause(OVERTAKER_PAUSE_MS).await {
            pending += 2;
            self.has_unknown_attempt = false;
            let found = self.overtake(pending).await;
            let found = if self.has_unknown_attempt { None } else { found };
            self.shared.count("overtaken offsets", found.iter().len());
            if found == Some(pending) {
                let detail = format!("a transaction moved the offset {} back", pending + 1);
                self.shared.findings.violated("LaterOffsetStays", detail);
            }
        }
    }

    /// Returns the group's offset after the transaction.
    async fn overtake(&mut self, pending: i64) -> Option<i64> {
        let group = transactional_id(OVERTAKER);
        let outsider = Membership::default();
        let mut session = self.init_session(OVERTAKER).await?;
        self.send_offset(&session, &group, &outsider, INPUT, pending)
            .await
            .filter(|code| *code == 0)?;
        let direct = commit_request(&group, &outsider, INPUT, pending + 1);
        self.retry(&Target::GroupCoordinator(group.clone()), &direct).await?;
        self.end_transaction(&mut session, true).await?;
        self.stable_offset(&group, INPUT).await
    }

    async fn commit(&mut self, session: &mut Session, transaction: TransactionIndex) -> Option<()> {
        self.aim_fault(&session.coordinator()).await;
        self.shared.state().records.on_commit_sent(transaction);
        self.end_transaction(session, true).await?;
        self.shared.state().records.on_committed(transaction);
        self.shared.count("commits", 1);
        Some(())
    }

    /// Fences the session with a second InitProducerId, and then writes and commits in it.
    async fn act_as_zombie(&mut self, session: &mut Session, transaction: TransactionIndex) {
        if self.init_session(session.number).await.is_none() {
            return;
        }
        self.shared.count("fenced producers", 1);
        let partition = self.rng.pick(&TRANSACTIONAL);
        let batch = self.transactional_batch(session, transaction, partition);
        let has_written = self.attempt(&Target::Leader(partition), &batch.request).await.is_some();
        let request = session.end_request(true);
        let has_committed = self.attempt(&session.coordinator(), &request).await.is_some();
        if has_written || has_committed {
            let action = if has_written { "wrote" } else { "committed" };
            let detail = format!("{} {action} after it was fenced", session.producer);
            self.shared.findings.violated("FencedProducerIsRefused", detail);
        }
    }
}
