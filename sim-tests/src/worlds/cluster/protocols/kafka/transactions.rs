//! Producer ids and transactions, with and without KIP-890, and the APIs that describe them.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use kafka_protocol::ResponseError::{
    self, InvalidProducerEpoch, InvalidProducerIdMapping, InvalidTransactionTimeout,
    InvalidTxnState, NotLeaderOrFollower, OperationNotAttempted, ProducerFenced,
    TransactionalIdNotFound,
};
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    DescribeProducersRequest, DescribeTransactionsRequest, EndTxnRequest, GroupId,
    InitProducerIdRequest, ListTransactionsRequest, ProducerId, TransactionalId,
};

use super::brokers::Key;
use super::model::{Fate, Place, TransactionalProducer, applicable};
use super::produce::Writer;
use super::{Answer, Client, GROUPS, TRANSACTIONAL_IDS, by_topic, check_code, match_up};
use crate::worlds::cluster::kafka::connection::text;
use crate::worlds::cluster::protocols::{check_equal, sometimes};

/// The first versions of InitProducerId with the current epoch, and with `PRODUCER_FENCED`.
const INIT_EPOCH_VERSION: i16 = 3;
const INIT_FENCED_VERSION: i16 = 4;
/// The first version of the other requests with `PRODUCER_FENCED`.
const FENCED_VERSION: i16 = 2;
/// The first version of EndTxn that raises the epoch.
const END_EPOCH_VERSION: i16 = 5;
/// The first version of ListTransactions with a pattern.
const PATTERN_VERSION: i16 = 2;
/// The default of `--kafka-max-transaction-timeout`.
const TIMEOUT_MS_MAX: i32 = 900_000;

/// The producer id and epoch of a request, which may not be the current ones.
#[derive(Clone, Copy, Debug)]
struct Claim {
    producer: ProducerId,
    epoch: i16,
}

impl Client {
    pub(super) async fn init_producer(&mut self) -> Result<()> {
        if self.model.producers.len() < 3 && self.rng.percent(40) {
            return self.init_idempotent().await;
        }
        let id = self.rng.pick(&TRANSACTIONAL_IDS);
        self.init_transactional(id).await
    }

    pub(super) async fn init_idempotent(&mut self) -> Result<()> {
        let version = self.version::<InitProducerIdRequest>();
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        let response = self.call_any(&request, version).await?;
        check_code("the request", response.error_code, &[])?;
        check_equal("the epoch", response.producer_epoch, 0)?;
        self.check_new_id(response.producer_id.0)?;
        self.model.producers.push((response.producer_id.0, 0));
        Ok(())
    }

    fn check_new_id(&self, id: i64) -> Result<()> {
        let transactional = self.model.transactional.values().map(|one| one.id);
        let mut used = self.model.producers.iter().map(|(id, _)| *id).chain(transactional);
        ensure!(id >= 0 && !used.any(|other| other == id), "the producer id {id} is not new");
        Ok(())
    }

    /// Starts a producer, or raises the epoch of the current one. Either aborts its transaction.
    async fn init_transactional(&mut self, id: &'static str) -> Result<()> {
        let version = self.version::<InitProducerIdRequest>();
        let timeout_ms = match self.rng.percent(8) {
            true => self.rng.pick(&[0, TIMEOUT_MS_MAX + 1]),
            false => self.rng.pick(&[600_000, TIMEOUT_MS_MAX]),
        };
        let is_valid = (1..=TIMEOUT_MS_MAX).contains(&timeout_ms);
        let mut errors = applicable([(!is_valid, InvalidTransactionTimeout)]);
        let mut request = InitProducerIdRequest::default()
            .with_transactional_id(Some(TransactionalId(text(id))))
            .with_transaction_timeout_ms(timeout_ms);
        let known = self.model.transactional.get(id).map(|one| (one.id, one.epoch));
        if let Some((producer, epoch)) = known
            && version >= INIT_EPOCH_VERSION
            && self.rng.percent(50)
        {
            request.producer_id = ProducerId(producer);
            request.producer_epoch = self.draw_producer_epoch(id);
            let error = fenced(version >= INIT_FENCED_VERSION);
            errors.extend((request.producer_epoch != epoch).then_some(error));
        }
        let key = Key::Transaction(id);
        let response = self.ask(key, &request, version, |it| vec![it.error_code]).await?;
        if !check_code(id, response.error_code, &errors)? {
            return Ok(());
        }
        let epoch = response.producer_epoch;
        match known {
            Some((producer, before)) => {
                check_equal("the producer id", response.producer_id.0, producer)?;
                ensure!(epoch > before, "the epoch has gone from {before} to {epoch}");
            }
            None => self.check_new_id(response.producer_id.0)?,
        }
        let has_aborted = self.model.transactional.get(id).is_some_and(|one| one.open.is_some());
        self.model.end_transaction(id, false);
        let producer = TransactionalProducer {
            id: response.producer_id.0,
            epoch,
            timeout_ms,
            is_kafka_4: self.rng.percent(50),
            open: None,
            // Kafka forgets this abort, and describes the id as `Empty`.
            outcome: has_aborted.then_some(false),
        };
        self.model.transactional.insert(id, producer);
        Ok(())
    }

    /// Takes a step of a transactional producer, mostly one that fits its state.
    pub(super) async fn transact(&mut self) -> Result<()> {
        let id = self.rng.pick(&TRANSACTIONAL_IDS);
        let Some(producer) = self.model.transactional.get(id) else {
            return self.init_transactional(id).await;
        };
        let adds_itself = !producer.is_kafka_4;
        let is_open = producer.open.is_some();
        if self.rng.percent(if is_open { 25 } else { 8 }) {
            self.end_transaction(id).await
        } else if self.rng.percent(25) {
            let group = self.rng.pick(&GROUPS);
            if adds_itself && self.rng.percent(85) {
                self.add_offsets(id, group).await?;
            }
            self.commit_in_transaction(id, group).await
        } else {
            if adds_itself && self.rng.percent(if is_open { 50 } else { 90 }) {
                self.add_partitions(id).await?;
            }
            let epoch = self.draw_producer_epoch(id);
            self.produce_as(Writer::Transactional { id, epoch }).await
        }
    }

    /// Draws the current epoch, or rarely a fenced one. The one just before the current one is
    /// left out, because a request with it may count as a retry.
    pub(super) fn draw_producer_epoch(&mut self, id: &str) -> i16 {
        let current = self.model.transactional[id].epoch;
        if current >= 2 && self.rng.percent(8) { current - 2 } else { current }
    }

    /// Draws the identity for a request to the coordinator, with the errors that it causes.
    fn draw_claim(&mut self, id: &str, version: i16) -> (Claim, Vec<ResponseError>) {
        let epoch = self.draw_producer_epoch(id);
        let is_foreign = self.rng.percent(3);
        let current = &self.model.transactional[id];
        let errors = applicable([
            (is_foreign, InvalidProducerIdMapping),
            (epoch != current.epoch, fenced(version >= FENCED_VERSION)),
        ]);
        (Claim { producer: ProducerId(current.id ^ i64::from(is_foreign)), epoch }, errors)
    }

    /// Adds a partition to the model's transaction, which begins if it is not open.
    pub(super) fn add_to_transaction(&mut self, id: &str, place: Place) {
        let partition = (place, self.model.topics[place.0].id);
        let producer = self.model.transactional.get_mut(id).expect("the producer has started");
        producer.open.get_or_insert_default().partitions.insert(partition);
    }

    /// Adds a group to the model's transaction, which begins if it is not open.
    pub(super) fn add_group_to_transaction(&mut self, id: &str, group: &'static str) {
        let producer = self.model.transactional.get_mut(id).expect("the producer has started");
        producer.open.get_or_insert_default().groups.entry(group).or_default();
    }

    /// Adds all partitions of a request, or none.
    async fn add_partitions(&mut self, id: &'static str) -> Result<()> {
        let version = self.version::<AddPartitionsToTxnRequest>();
        let (claim, errors) = self.draw_claim(id, version);
        let addresses = self.draw_addresses(None, false, true);
        let topics = by_topic(addresses.iter().map(|it| (*it, it.index)), |address, indexes| {
            AddPartitionsToTxnTopic::default().with_name(address.name()).with_partitions(indexes)
        });
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(TransactionalId(text(id)))
            .with_v3_and_below_producer_id(claim.producer)
            .with_v3_and_below_producer_epoch(claim.epoch)
            .with_v3_and_below_topics(topics);
        let codes = |response: &AddPartitionsToTxnResponse| {
            let topics = response.results_by_topic_v3_and_below.iter();
            topics
                .flat_map(|it| &it.results_by_partition)
                .map(|it| it.partition_error_code)
                .collect()
        };
        let response = self.ask(Key::Transaction(id), &request, version, codes).await?;
        let answers = response.results_by_topic_v3_and_below.iter().flat_map(|topic| {
            let partitions = topic.results_by_partition.iter();
            partitions.map(|one| Answer::named(&topic.name, one.partition_index, one))
        });
        let has_unknown = addresses.iter().any(|address| self.model.log(*address).is_err());
        for (address, answer) in addresses.iter().zip(match_up(&addresses, answers)?) {
            let errors = match self.model.log(*address) {
                Err(error) => vec![error],
                Ok(_) if has_unknown => vec![OperationNotAttempted],
                Ok(_) => errors.clone(),
            };
            if check_code(address, answer.partition_error_code, &errors)? {
                self.add_to_transaction(id, address.place());
            }
        }
        Ok(())
    }

    async fn add_offsets(&mut self, id: &'static str, group: &'static str) -> Result<()> {
        let version = self.version::<AddOffsetsToTxnRequest>();
        let (claim, errors) = self.draw_claim(id, version);
        self.ensure_group(group).await?;
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(TransactionalId(text(id)))
            .with_producer_id(claim.producer)
            .with_producer_epoch(claim.epoch)
            .with_group_id(GroupId(text(group)));
        let key = Key::Transaction(id);
        let response = self.ask(key, &request, version, |it| vec![it.error_code]).await?;
        if check_code(id, response.error_code, &errors)? {
            self.add_group_to_transaction(id, group);
        }
        Ok(())
    }

    pub(super) async fn end_transaction(&mut self, id: &'static str) -> Result<()> {
        let producer = self.model.transactional[id].clone();
        let version = self.version_in::<EndTxnRequest>(match producer.is_kafka_4 {
            true => END_EPOCH_VERSION..=i16::MAX,
            false => 0..=END_EPOCH_VERSION - 1,
        });
        let commits = self.rng.percent(60);
        let (claim, mut errors) = self.draw_claim(id, version);
        // Without a transaction, an old client may repeat its request, and a new one may abort.
        let is_harmless =
            if producer.is_kafka_4 { !commits } else { producer.outcome == Some(commits) };
        errors.extend((producer.open.is_none() && !is_harmless).then_some(InvalidTxnState));
        let request = EndTxnRequest::default()
            .with_transactional_id(TransactionalId(text(id)))
            .with_producer_id(claim.producer)
            .with_producer_epoch(claim.epoch)
            .with_committed(commits);
        let key = Key::Transaction(id);
        let response = self.ask(key, &request, version, |it| vec![it.error_code]).await?;
        if !check_code(id, response.error_code, &errors)? {
            return Ok(());
        }
        self.stage.count_if(producer.open.is_some(), "Kafka transactions ended");
        self.model.end_transaction(id, commits);
        if producer.is_kafka_4 {
            let next = (response.producer_id.0, response.producer_epoch);
            check_equal("the next id and epoch", next, (producer.id, producer.epoch + 1))?;
            self.model.transactional.entry(id).and_modify(|producer| producer.epoch += 1);
        }
        Ok(())
    }

    /// Waits for the coordinators, which a Produce request needs without asking them itself.
    pub(super) async fn await_transaction_coordinators(&mut self) -> Result<()> {
        for id in Vec::from_iter(self.model.transactional.keys().copied()) {
            self.describe_transaction(id).await?;
        }
        Ok(())
    }

    pub(super) async fn describe_transactions(&mut self) -> Result<()> {
        if self.rng.percent(40) {
            return self.list_transactions().await;
        }
        let id = self.rng.pick(&TRANSACTIONAL_IDS);
        self.describe_transaction(id).await
    }

    async fn describe_transaction(&mut self, id: &'static str) -> Result<()> {
        let version = self.version::<DescribeTransactionsRequest>();
        let request = DescribeTransactionsRequest::default()
            .with_transactional_ids(vec![TransactionalId(text(id))]);
        let response = self
            .ask(Key::Transaction(id), &request, version, |response| {
                response.transaction_states.iter().map(|one| one.error_code).collect()
            })
            .await?;
        let found: &TransactionState = response.transaction_states.first().context("no answer")?;
        check_equal("the id", found.transactional_id.as_str(), id)?;
        let Some(producer) = self.model.transactional.get(id) else {
            return check_code(id, found.error_code, &[TransactionalIdNotFound]).map(drop);
        };
        check_code(id, found.error_code, &[])?;
        check_equal("the state", found.transaction_state.as_str(), state_of(producer))?;
        check_equal(
            "the producer id, epoch and timeout",
            (found.producer_id.0, found.producer_epoch, found.transaction_timeout_ms),
            (producer.id, producer.epoch, producer.timeout_ms),
        )?;
        let topics = found.topics.iter();
        let listed = topics.flat_map(|it| it.partitions.iter().map(|at| (it.topic.as_str(), *at)));
        let added = producer.open.iter().flat_map(|open| &open.partitions).map(|(place, _)| *place);
        check_equal("the set of partitions", BTreeSet::from_iter(listed), added.collect())
    }

    /// Asks every broker for the transactional ids that it coordinates.
    async fn list_transactions(&mut self) -> Result<()> {
        let version = self.version::<ListTransactionsRequest>();
        let states = ["Empty", "Ongoing", "CompleteCommit", "CompleteAbort"];
        let state = sometimes(&mut self.rng, 40, |rng| rng.pick(&states));
        let other = self.model.transactional.get(self.rng.pick(&TRANSACTIONAL_IDS));
        let producer = other.map(|one| one.id).filter(|_| self.rng.percent(30));
        let has_pattern = version >= PATTERN_VERSION && self.rng.percent(50);
        let request = ListTransactionsRequest::default()
            .with_state_filters(state.into_iter().map(text).collect())
            .with_producer_id_filters(producer.into_iter().map(ProducerId).collect())
            .with_transactional_id_pattern(has_pattern.then(|| text("sink .*")));
        let mut listed = BTreeSet::new();
        for broker in Vec::from_iter(self.brokers.keys().copied()) {
            let response = self.call(broker, &request, version).await?;
            check_code("the request", response.error_code, &[])?;
            for one in response.transaction_states {
                let entry = (one.transactional_id.0, one.producer_id.0, one.transaction_state);
                ensure!(listed.insert(entry), "a transactional id is listed twice");
            }
        }
        let selected = self.model.transactional.iter().filter(|(id, one)| {
            state.is_none_or(|state| state == state_of(one))
                && producer.is_none_or(|producer| producer == one.id)
                && (!has_pattern || id.starts_with("sink "))
        });
        let expected = selected.map(|(id, one)| (text(id), one.id, text(state_of(one))));
        check_equal("the list of transactions", listed, expected.collect())
    }

    pub(super) async fn describe_producers(&mut self) -> Result<()> {
        let broker = self.draw_leader();
        let version = self.version::<DescribeProducersRequest>();
        let addresses = self.draw_addresses(Some(broker), false, true);
        let topics = by_topic(addresses.iter().map(|it| (*it, it.index)), |address, indexes| {
            TopicRequest::default().with_name(address.name()).with_partition_indexes(indexes)
        });
        let request = DescribeProducersRequest::default().with_topics(topics);
        let response = self.call(broker, &request, version).await?;
        let answers = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| Answer::named(&topic.name, one.partition_index, one))
        });
        for (address, answer) in addresses.iter().zip(match_up(&addresses, answers)?) {
            let log = self.model.log(*address);
            let is_elsewhere = log.is_ok_and(|log| !log.replicas.contains(&broker));
            let errors = Vec::from_iter(log.err().or(is_elsewhere.then_some(NotLeaderOrFollower)));
            check_code(address, answer.error_code, &errors)?;
            // A follower answers too, but may lag.
            let Some(log) = log.ok().filter(|log| log.leader == broker) else { continue };
            for (id, state) in &log.producers {
                let found = answer.active_producers.iter().find(|one| one.producer_id.0 == *id);
                let found = found.with_context(|| format!("{address:?} lacks producer {id}"))?;
                let open = log.visible(false).find(|(_, one)| one.fate == Fate::Open(*id));
                let start = open.map_or(-1, |(offset, _)| offset);
                check_equal("the start of a transaction", found.current_txn_start_offset, start)?;
                // A marker may have given the partition a later epoch, which has no batch yet.
                ensure!(
                    found.producer_epoch >= i32::from(state.epoch),
                    "{found:?} has an old epoch"
                );
                if found.producer_epoch == i32::from(state.epoch) {
                    let last = state.next().wrapping_sub(1) & i32::MAX;
                    check_equal("the last sequence number", found.last_sequence, last)?;
                }
            }
        }
        Ok(())
    }
}

/// Returns the error for an old epoch. Older clients know only the first one.
fn fenced(knows_fenced: bool) -> ResponseError {
    if knows_fenced { ProducerFenced } else { InvalidProducerEpoch }
}

fn state_of(producer: &TransactionalProducer) -> &'static str {
    match (&producer.open, producer.outcome) {
        (Some(_), _) => "Ongoing",
        (None, Some(true)) => "CompleteCommit",
        (None, Some(false)) => "CompleteAbort",
        (None, None) => "Empty",
    }
}
