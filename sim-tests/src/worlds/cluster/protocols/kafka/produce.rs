//! Produce: plain, idempotent and transactional batches, for several partitions and in a pipeline.

use std::net::SocketAddr;
use std::ops::{Range, RangeInclusive};

use anyhow::{Context as _, Result, ensure};
use kafka_protocol::ResponseError::{
    self, InvalidProducerEpoch, InvalidRecord, InvalidRequiredAcks, InvalidTimestamp,
    InvalidTxnState, MessageTooLarge, OutOfOrderSequenceNumber,
};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{ProduceRequest, TransactionalId};
use kafka_protocol::records::Compression;

use super::model::{Address, Fate, Log, Stored, applicable};
use super::{Answer, Client, by_topic, check_code, match_up};
use crate::worlds::cluster::kafka::batches::COMPRESSIONS;
use crate::worlds::cluster::kafka::connection::text;
use crate::worlds::cluster::protocols::records::{Batch, Flaw, Record, Sequence};
use crate::worlds::cluster::protocols::{check_equal, now_ms, pick_from, sometimes};

/// The first versions with zstd, with the positions of invalid records, in which a batch adds its
/// partition to the transaction, and with topic ids.
const ZSTD_VERSION: i16 = 7;
const RECORD_ERRORS_VERSION: i16 = 8;
const IMPLICIT_ADD_VERSION: i16 = 12;
const TOPIC_IDS_VERSION: i16 = 13;
/// The number of a producer's latest batches whose retries a partition recognizes.
const REMEMBERED_BATCHES: usize = 5;

/// The sender of a request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Writer {
    Plain,
    Idempotent { producer: i64, epoch: i16 },
    Transactional { id: &'static str, epoch: i16 },
}

/// The expected outcome of a batch.
#[derive(Debug)]
enum Verdict {
    Stored(Range<i64>),
    /// It repeats the batch at this offset.
    Duplicate(i64),
    /// One of the errors applies. The positions are those of the invalid records.
    Refused(Vec<ResponseError>, Vec<i32>),
}

/// A request that the model has applied, and whose response is still to come.
struct Sent {
    version: i16,
    acks: i16,
    addresses: Vec<Address>,
    verdicts: Vec<Verdict>,
}

impl Client {
    pub(super) async fn produce(&mut self) -> Result<()> {
        let count = self.model.producers.len();
        let writer = match pick_from(&mut self.rng, 0..count).filter(|_| self.rng.percent(60)) {
            Some(at) => {
                let (producer, epoch) = &mut self.model.producers[at];
                // Such a producer raises its own epoch. Requests of the earlier one may still come.
                *epoch += i16::from(self.rng.percent(4));
                let epoch = (*epoch - i16::from(self.rng.percent(6))).max(0);
                Writer::Idempotent { producer: *producer, epoch }
            }
            None if count == 0 && self.rng.percent(50) => return self.init_idempotent().await,
            None => Writer::Plain,
        };
        self.produce_as(writer).await
    }

    /// Sends up to three requests before it reads the first response.
    pub(super) async fn produce_as(&mut self, writer: Writer) -> Result<()> {
        let broker = self.draw_leader();
        let began = now_ms();
        let mut pipeline: Vec<Sent> = Vec::new();
        for _ in 0..self.rng.pick(&[1, 1, 1, 2, 3]) {
            let version = self.produce_version(writer);
            let may_fail = matches!(writer, Writer::Plain);
            let addresses =
                self.draw_addresses(Some(broker), version >= TOPIC_IDS_VERSION, may_fail);
            let is_first = pipeline.is_empty();
            pipeline.push(self.send_batches(broker, writer, version, addresses, is_first).await?);
            if pipeline.last().is_some_and(|sent| sent.acks == 0) {
                break;
            }
        }
        for sent in pipeline {
            self.check_produced(broker, sent, began).await?;
        }
        Ok(())
    }

    /// Sends one batch to a partition that exists.
    pub(super) async fn produce_to(&mut self, broker: i32, address: Address) -> Result<()> {
        let began = now_ms();
        let version = self.version_in::<ProduceRequest>(0..=TOPIC_IDS_VERSION - 1);
        let sent = self.send_batches(broker, Writer::Plain, version, vec![address], true).await?;
        self.check_produced(broker, sent, began).await
    }

    fn produce_version(&mut self, writer: Writer) -> i16 {
        self.version_in::<ProduceRequest>(match writer {
            Writer::Transactional { id, .. } if self.model.transactional[id].is_kafka_4 => {
                IMPLICIT_ADD_VERSION..=i16::MAX
            }
            Writer::Transactional { .. } => 0..=IMPLICIT_ADD_VERSION - 1,
            Writer::Plain | Writer::Idempotent { .. } => 0..=i16::MAX,
        })
    }

    async fn send_batches(
        &mut self,
        broker: i32,
        writer: Writer,
        version: i16,
        addresses: Vec<Address>,
        is_first: bool,
    ) -> Result<Sent> {
        let acks = self.draw_acks(writer, &addresses);
        let mut verdicts = Vec::new();
        let mut partitions = Vec::new();
        for &address in &addresses {
            if let Writer::Transactional { id, epoch } = writer
                && version >= IMPLICIT_ADD_VERSION
                && epoch == self.model.transactional[id].epoch
            {
                self.add_to_transaction(id, address.place());
            }
            let batch = self.draw_batch(writer, address, version, is_first);
            let records = batch.encode();
            let mut errors = self.model.refusals(address, broker, -1);
            errors.extend((acks > 1).then_some(InvalidRequiredAcks));
            errors.extend(self.transaction_errors(writer, address));
            let bytes = records.as_ref().map_or(0, |records| records.len());
            verdicts.push(self.apply_batch(address, batch, bytes, errors));
            let data = PartitionProduceData::default().with_index(address.index);
            partitions.push((address, data.with_records(records)));
        }
        let topics = by_topic(partitions, |address, partitions| {
            let topic = TopicProduceData::default().with_name(address.name());
            topic.with_topic_id(address.id).with_partition_data(partitions)
        });
        let id = match writer {
            Writer::Transactional { id, .. } => Some(TransactionalId(text(id))),
            Writer::Plain | Writer::Idempotent { .. } => None,
        };
        let request = ProduceRequest::default()
            .with_transactional_id(id)
            .with_acks(acks)
            .with_timeout_ms(self.rng.pick(&[1_000, 30_000, i32::MAX]))
            .with_topic_data(topics);
        self.send(self.address_of(broker), &request, version).await?;
        Ok(Sent { version, acks, addresses, verdicts })
    }

    fn draw_acks(&mut self, writer: Writer, addresses: &[Address]) -> i16 {
        let acks = match writer {
            Writer::Plain if self.rng.percent(2) => 2,
            Writer::Plain => self.rng.pick(&[-1, -1, 1, 1, 0]),
            Writer::Idempotent { .. } if self.rng.percent(20) => self.rng.pick(&[1, 0]),
            Writer::Idempotent { .. } | Writer::Transactional { .. } => -1,
        };
        // The model learns an append time from the response.
        let mut topics = addresses.iter().filter_map(|one| self.model.topics.get(one.topic));
        if acks == 0 && topics.any(|topic| topic.configs.uses_append_time()) { 1 } else { acks }
    }

    fn draw_batch(
        &mut self,
        writer: Writer,
        address: Address,
        version: i16,
        is_first: bool,
    ) -> Batch {
        let is_transactional = matches!(writer, Writer::Transactional { .. });
        let may_write = self.transaction_errors(writer, address).is_empty();
        let rng = &mut self.rng;
        let compression = match rng.pick(&COMPRESSIONS) {
            Compression::Zstd if version < ZSTD_VERSION => Compression::None,
            compression => compression,
        };
        let records = Record::draw_batch(rng, now_ms());
        let mut batch =
            Batch { records, compression, sequence: None, is_transactional, flaw: None };
        let (producer, epoch) = match writer {
            Writer::Plain => {
                batch.flaw = sometimes(rng, 6, |rng| rng.pick(&Flaw::ALL));
                return batch;
            }
            Writer::Idempotent { producer, epoch } => (producer, epoch),
            Writer::Transactional { id, epoch } => (self.model.transactional[id].id, epoch),
        };
        let log = self.model.log(address).expect("only plain batches go astray");
        let first = match log.producers.get(&producer) {
            Some(state) if state.epoch == epoch && may_write && rng.percent(25) => {
                let recent = state.batches.iter().rev().take(REMEMBERED_BATCHES + 2);
                let (first, offsets) = pick_from(rng, recent).expect("the epoch has a batch");
                let original = &log.records[offsets.start as usize..offsets.end as usize];
                batch.records = original.iter().map(|stored| stored.record.clone()).collect();
                *first
            }
            Some(state) if state.epoch == epoch => {
                state.next().wrapping_add(rng.percent(6).into()) & i32::MAX
            }
            Some(_) => rng.percent(10).into(),
            // A partition takes any number from a producer that it does not know, unless an earlier
            // batch is still in flight.
            None if is_first && !is_transactional => rng.pick(&[0, 0, 7, i32::MAX - 3]),
            None => 0,
        };
        batch.sequence = Some(Sequence { producer, epoch, first });
        batch
    }

    /// Returns the errors of a transactional batch that is not part of its producer's transaction.
    fn transaction_errors(&self, writer: Writer, address: Address) -> Vec<ResponseError> {
        let Writer::Transactional { id, epoch } = writer else { return Vec::new() };
        let producer = &self.model.transactional[id];
        let partition = (address.place(), self.model.topics[address.topic].id);
        let is_added = producer.open.as_ref().is_some_and(|it| it.partitions.contains(&partition));
        let is_fenced = epoch < producer.epoch;
        applicable([(is_fenced, InvalidProducerEpoch), (is_fenced || !is_added, InvalidTxnState)])
    }

    /// Appends a batch of `bytes` bytes to the model, unless one of `errors` or another applies.
    fn apply_batch(
        &mut self,
        address: Address,
        batch: Batch,
        bytes: usize,
        mut errors: Vec<ResponseError>,
    ) -> Verdict {
        errors.extend(batch.flaw.map(Flaw::error));
        let Ok(log) = self.model.log(address) else { return Verdict::Refused(errors, Vec::new()) };
        let configs = &self.model.topics[address.topic].configs;
        let accepted = configs.accepted_timestamps(now_ms());
        let untimely = positions(&batch, |record| !accepted.contains(&record.timestamp));
        let keyless = positions(&batch, |record| configs.is_compacted() && record.key.is_none());
        errors.extend(applicable([
            (bytes > configs.batch_bytes_max(), MessageTooLarge),
            (!untimely.is_empty(), InvalidTimestamp),
            (!keyless.is_empty(), InvalidRecord),
        ]));
        let original = find_original(log, &batch).unwrap_or_else(|error| {
            errors.push(error);
            None
        });
        if !errors.is_empty() {
            return Verdict::Refused(errors, [untimely, keyless].concat());
        }
        if let Some(offset) = original {
            return Verdict::Duplicate(offset);
        }
        let is_append_time = configs.uses_append_time();
        let compression = configs.compression().unwrap_or(batch.compression);
        let log = self.model.log_mut(address.place());
        let offsets = log.end()..log.end() + batch.records.len() as i64;
        let mut fate = Fate::Committed;
        if let Some(Sequence { producer, epoch, first }) = batch.sequence {
            let state = log.producers.entry(producer).or_default();
            if state.epoch != epoch {
                state.batches.clear();
            }
            state.epoch = epoch;
            state.batches.push((first, offsets.clone()));
            self.stage.count_if(state.next() < first, "Kafka sequences wrapped");
            fate = if batch.is_transactional { Fate::Open(producer) } else { fate };
        }
        let stored =
            |record| Stored { record, is_append_time, batch: offsets.start, compression, fate };
        log.records.extend(batch.records.into_iter().map(stored));
        Verdict::Stored(offsets)
    }

    async fn check_produced(&mut self, broker: i32, sent: Sent, began: i64) -> Result<()> {
        let node = self.address_of(broker);
        if sent.acks == 0 {
            return self.check_unacknowledged(node, sent).await;
        }
        let response = self.receive::<ProduceRequest>(node, sent.version).await?;
        let answers = response.responses.iter().flat_map(|topic| {
            let partitions = topic.partition_responses.iter();
            partitions.map(|one| Answer(&topic.name, topic.topic_id, one.index, one))
        });
        let answers = match_up(&sent.addresses, answers)?;
        let times = began..=now_ms();
        for ((address, verdict), answer) in sent.addresses.iter().zip(&sent.verdicts).zip(answers) {
            self.check_batch(*address, verdict, answer, sent.version, &times)
                .with_context(|| format!("the batch for {address:?}, which is {verdict:?}"))?;
        }
        Ok(())
    }

    fn check_batch(
        &mut self,
        address: Address,
        verdict: &Verdict,
        answer: &PartitionProduceResponse,
        version: i16,
        times: &RangeInclusive<i64>,
    ) -> Result<()> {
        match verdict {
            Verdict::Refused(errors, invalid) => {
                check_code("it", answer.error_code, errors)?;
                let named = Vec::from_iter(answer.record_errors.iter().map(|it| it.batch_index));
                let is_for_records = matches!(errors[..], [InvalidTimestamp | InvalidRecord]);
                if is_for_records && version >= RECORD_ERRORS_VERSION {
                    check_equal("the list of invalid records", &named, invalid)?;
                }
                self.stage.count("Kafka batches refused");
                check_equal("the offset", answer.base_offset, -1)
            }
            Verdict::Duplicate(offset) => {
                check_code("it", answer.error_code, &[])?;
                self.stage.count("Kafka duplicates");
                check_equal("the offset", answer.base_offset, *offset)
            }
            Verdict::Stored(offsets) => {
                check_code("it", answer.error_code, &[])?;
                check_equal("the offset", answer.base_offset, offsets.start)?;
                self.stage.count("Kafka batches stored");
                let log = self.model.log_mut(address.place());
                let records = &mut log.records[offsets.start as usize..offsets.end as usize];
                let time = answer.log_append_time_ms;
                if !records[0].is_append_time {
                    return check_equal("the append time", time, -1);
                }
                ensure!(times.contains(&time), "the append time {time} is not in {times:?}");
                records.iter_mut().for_each(|stored| stored.record.timestamp = time);
                self.stage.count("Kafka append times");
                Ok(())
            }
        }
    }

    /// A request with `acks=0` has no response. If a batch fails, the broker closes the connection.
    async fn check_unacknowledged(&mut self, node: SocketAddr, sent: Sent) -> Result<()> {
        self.latest = format!("Produce version {} without acks", sent.version);
        self.stage.count("Kafka batches without acks");
        let connection = &mut self.link(node).await?.connection;
        if sent.verdicts.iter().any(|verdict| matches!(verdict, Verdict::Refused(..))) {
            ensure!(connection.is_closed_by_peer().await, "the connection outlives a failure");
            self.links.remove(&node);
        } else {
            connection.skip_response();
        }
        for (address, verdict) in sent.addresses.iter().zip(sent.verdicts) {
            if let Verdict::Stored(_) = verdict {
                self.await_end(address.place()).await?;
            }
        }
        Ok(())
    }
}

fn positions(batch: &Batch, is_invalid: impl Fn(&Record) -> bool) -> Vec<i32> {
    (0..).zip(&batch.records).filter(|(_, one)| is_invalid(one)).map(|(at, _)| at).collect()
}

/// Checks a batch's sequence number. Returns the offset of the batch that it repeats, if any.
fn find_original(log: &Log, batch: &Batch) -> Result<Option<i64>, ResponseError> {
    let Some(sequence) = batch.sequence else { return Ok(None) };
    let Some(state) = log.producers.get(&sequence.producer) else { return Ok(None) };
    if sequence.epoch < state.epoch {
        return Err(InvalidProducerEpoch);
    }
    let is_same_epoch = sequence.epoch == state.epoch;
    let mut recent = state.batches.iter().rev().take(REMEMBERED_BATCHES);
    let original = recent.find(|(first, offsets)| {
        *first == sequence.first && offsets.end - offsets.start == batch.records.len() as i64
    });
    match original.filter(|_| is_same_epoch) {
        Some((_, offsets)) => Ok(Some(offsets.start)),
        None if sequence.first == if is_same_epoch { state.next() } else { 0 } => Ok(None),
        None => Err(OutOfOrderSequenceNumber),
    }
}
