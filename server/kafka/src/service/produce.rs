//! Appends of Kafka producers. Only the partition's leader takes them, in the order of the calls.

use std::ops::RangeInclusive;
use std::time::Duration;

use sprawl_core::broker::command::Appended;
use sprawl_core::broker::log::{Message, Pack};
use sprawl_core::broker::request::{LocalRequest, ProducerBatch};
use sprawl_core::cluster::access::{Action, Operation};
use sprawl_core::cluster::metadata::View;
use sprawl_core::error::Refused;
use sprawl_core::ids::{KafkaProducer, NUMBER_MAX, PartitionId, TopicName};
use sprawl_core::records::{Compression, RecordsSummary};
use sprawl_core::time::WallTime;
use sprawl_server_service::access::budget::BudgetShare;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::quotas::Write;
use sprawl_server_service::schemas::{Incoming, required_subject};
use sprawl_server_service::topics::check_not_reserved;
use sprawl_server_service::{Caller, ServiceError, response};

use crate::Kafka;
use crate::codec::OpenedBatch;

/// A partition to which the caller may produce.
pub(crate) struct ProduceTarget {
    pub(crate) topic: TopicName,
    pub(crate) partition: PartitionId,
    is_compacted: bool,
    /// The topic's `max.message.bytes`.
    pub(crate) bytes_max: Option<u32>,
    /// The time that replaces the producer's timestamps, if the topic uses append times.
    pub(crate) append_time: Option<WallTime>,
    /// The timestamps that records may have.
    pub(crate) timestamps: RangeInclusive<WallTime>,
}

impl ProduceTarget {
    /// Checks the size of a batch as it was sent, which is what Kafka limits.
    pub(crate) fn check_size(&self, bytes: usize) -> Result<(), ServiceError> {
        match self.bytes_max.filter(|max| bytes > *max as usize) {
            Some(max) => Err(Refused::PayloadTooLarge(self.topic.clone(), max).into()),
            None => Ok(()),
        }
    }

    /// Returns the positions of the messages whose timestamps the topic does not accept.
    pub(crate) fn untimely(&self, messages: &[Message]) -> impl Iterator<Item = usize> {
        let times = messages.iter().enumerate().filter_map(|(at, one)| Some((at, one.created?)));
        times.filter(|(_, time)| !self.timestamps.contains(time)).map(|(at, _)| at)
    }

    /// Returns the positions of the messages that lack a key although the topic is compacted.
    pub(crate) fn missing_keys(&self, messages: &[Message]) -> impl Iterator<Item = usize> {
        let checked = if self.is_compacted { messages } else { &[] };
        checked.iter().enumerate().filter(|(_, one)| one.key.is_none()).map(|(index, _)| index)
    }
}

/// A record batch as a producer sent it.
pub(crate) struct NewRecords {
    /// The decoded records. Empty if they are packed, and no check needs them.
    pub(crate) messages: Vec<Message>,
    pack: Option<Pack>,
    summary: RecordsSummary,
    /// The size of the batch as it was sent. The buffer stays allocated until the append.
    sent_bytes: usize,
    /// An idempotent producer, and the sequence number of the first message.
    pub(crate) producer: Option<(KafkaProducer, u32)>,
    pub(crate) is_transactional: bool,
    pub(crate) compression: Compression,
    /// Whether the producer asks for an acknowledgement by all in-sync replicas.
    pub(crate) needs_replicas: bool,
    /// Whether a partition that does not know the producer may start with this batch.
    pub(crate) resumes: bool,
}

impl NewRecords {
    /// Returns the approximate memory that the decoded batch takes, in bytes.
    pub(crate) fn footprint(&self) -> usize {
        let header_bytes = size_of::<(String, Option<bytes::Bytes>)>();
        let of =
            |one: &Message| size_of::<Message>() + one.headers.len() * header_bytes + one.bytes();
        let packed = self.pack.as_ref().map_or(0, |it| it.stored_bytes().max(self.sent_bytes));
        packed.max(self.messages.iter().map(of).sum())
    }
}

impl Kafka {
    /// Returns the identity of a new idempotent producer. Ids are random, so that they need no
    /// coordination and stay unique after a restore into another cluster.
    pub(crate) fn new_producer(&self, caller: &Caller) -> Result<KafkaProducer, ServiceError> {
        if !self
            .service
            .access()
            .permissions(caller)?
            .is_some_and(|granted| granted.has_writable_topic())
        {
            self.service
                .access()
                .authorize(caller, Need::on_cluster(Operation::IdempotentWrite))?;
        }
        Ok(KafkaProducer { id: self.service.random_number() & NUMBER_MAX, epoch: 0 })
    }

    /// Checks a partition for [`start_produce`](Self::start_produce). This is a separate step so
    /// that a front end decompresses nothing that would be rejected.
    pub(crate) fn prepare_produce(
        &self,
        caller: &Caller,
        view: &View,
        topic: &TopicName,
        number: u32,
    ) -> Result<ProduceTarget, ServiceError> {
        self.service.access().authorize(caller, Need::Topics(Action::Publish, topic.as_str()))?;
        check_not_reserved(caller.protocol, topic)?;
        let partition = self.led_partition(view, topic, number)?;
        let now = self.service.now();
        let uses_append_time = self.uses_append_time(topic);
        let bound = |name| self.stored_config(topic, name)?.parse::<u64>().ok();
        let both = bound("message.timestamp.difference.max.ms");
        let tolerance = |name| {
            if uses_append_time {
                return u64::MAX;
            }
            bound(name).or(both).unwrap_or(u64::MAX)
        };
        let before = tolerance("message.timestamp.before.max.ms");
        let after = tolerance("message.timestamp.after.max.ms");
        Ok(ProduceTarget {
            topic: topic.clone(),
            partition: partition.id,
            is_compacted: partition.config.compaction,
            bytes_max: partition.config.message_bytes_max,
            append_time: uses_append_time.then_some(now),
            timestamps: WallTime(now.0.saturating_sub(before))
                ..=WallTime(now.0.saturating_add(after)),
        })
    }

    /// Packs a batch if it can be stored as it is, and decodes its records if anything needs them.
    pub(crate) fn new_records(
        &self,
        target: &ProduceTarget,
        batch: OpenedBatch,
        sent_bytes: usize,
        needs_replicas: bool,
    ) -> NewRecords {
        let OpenedBatch { records, producer, is_transactional } = batch;
        let view = self.service.view();
        let summary = *records.summary();
        let compression = records.compression();
        let pack = Pack::of_records(
            &records,
            view.settings.compression(&target.topic),
            target.append_time,
        );
        let needs_messages = pack.is_none()
            || target.is_compacted && summary.lacks_key
            || target.timestamps.start().0 > 0
            || summary.created_max > *target.timestamps.end()
            || summary.headers > 0 && self.service.has_traces()
            || required_subject(&view, &target.topic).is_some();
        let messages = if needs_messages { records.messages().collect() } else { Vec::new() };
        NewRecords {
            messages,
            pack,
            summary,
            sent_bytes,
            producer,
            is_transactional,
            compression,
            needs_replicas,
            resumes: false,
        }
    }

    /// Checks a batch against its topic's schema, which must precede
    /// [`start_produce`](Self::start_produce). Returns the position and the error of each record
    /// that is not accepted.
    pub(crate) async fn check_record_schemas(
        &self,
        target: &ProduceTarget,
        records: &NewRecords,
    ) -> Vec<(usize, ServiceError)> {
        let checks =
            self.service.schemas().schema_checks(Incoming::batch(&target.topic, &records.messages));
        self.service.schemas().run_schema_checks(checks).await
    }

    /// Validates a batch and enqueues it before returning. The future yields the outcome, and holds
    /// its share of the budget until then.
    pub(crate) fn start_produce(
        &self,
        caller: &Caller,
        share: BudgetShare,
        target: &ProduceTarget,
        records: NewRecords,
    ) -> Result<impl Future<Output = Result<Appended, ServiceError>> + use<>, ServiceError> {
        // The grant may have been revoked while the batch waited for a quota.
        self.service
            .access()
            .authorize(caller, Need::Topics(Action::Publish, target.topic.as_str()))?;
        let NewRecords { mut messages, producer, is_transactional, needs_replicas, .. } = records;
        self.state.compression.record(&target.topic, records.compression);
        if target.missing_keys(&messages).next().is_some() {
            return Err(ServiceError::invalid(
                "key",
                "a compacted topic needs a key in each record",
            ));
        }
        if target.append_time.is_some() {
            messages.iter_mut().for_each(|message| message.created = target.append_time);
        }
        let source = caller.share_key();
        let mut batch = ProducerBatch {
            source,
            messages,
            producer,
            is_transactional,
            needs_replicas,
            pack: None,
            resumes: records.resumes,
        };
        if records.pack.is_none() {
            batch.validate().map_err(Refused::Append)?;
        }
        let RecordsSummary { count, message_bytes, .. } = records.summary;
        let write = || Write::sized(&target.topic, count, message_bytes);
        let charge = self.service.quotas().charge_writes(caller, std::iter::once_with(write))?;
        let spans = self.service.trace_produce(caller, target.partition, &batch.messages);
        if records.pack.is_some() {
            batch.messages = Vec::new();
        }
        batch.pack = records.pack;
        let request = LocalRequest::Produce(target.partition, Box::new(batch));
        let pending = self.service.submit_local(request, Duration::ZERO);
        let kafka = self.clone();
        Ok(async move {
            let result = response::appended(pending.await);
            spans.end_atomic(&result);
            kafka.service.quotas().settle_writes(charge, [result.as_ref().err()]);
            drop(share);
            result
        })
    }
}
