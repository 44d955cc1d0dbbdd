//! The Produce API. Batches are submitted in the order of a connection's requests, without waiting
//! for the responses to earlier ones.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_response::{
    BatchIndexAndErrorMessage, PartitionProduceResponse, TopicProduceResponse,
};
use kafka_protocol::messages::{self, ProduceRequest, ProduceResponse};
use sprawl_core::broker::command::Appended;
use sprawl_core::broker::log::PAYLOAD_BYTES_MAX;
use sprawl_core::cluster::metadata::View;
use sprawl_core::time::WallTime;
use sprawl_core::zoo::is_planted;
use sprawl_server_service::access::budget::BudgetShare;
use sprawl_server_service::access::quota::ClientQuota;
use sprawl_server_service::{ErrorKind, ServiceError, WAIT_MAX};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::codec::{BatchError, open_batch, peek_producer};
use crate::context::{RequestContext, duration, millis, parse_partition, signed, text};
use crate::error::{self, Scope};
use crate::producers::{Producers, SequenceKey};
use crate::service::produce::{NewRecords, ProduceTarget};
use crate::topic_ids::resolve;
use crate::transactions::add_implicitly;

/// The first version in which a transactional batch adds its partition to the transaction.
const IMPLICIT_ADD_VERSION: i16 = 12;

/// The number of rejected batches after which a request's other batches are not decompressed.
/// Clients retry those.
const WASTED_BATCHES_MAX: usize = 16;

/// The maximum number of records that the response to a batch names as invalid.
const RECORD_ERRORS_MAX: usize = 1_000;

/// The interval at which a batch retries to get space in its client's quota of buffered bytes.
const BUFFER_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The interval at which a batch looks for room in its shard's budget.
const ROOM_RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// A request whose batches are submitted or rejected.
pub(crate) struct PendingProduce {
    topics: Vec<(TopicProduceResponse, Vec<PendingBatch>)>,
    throttle: Duration,
    /// Whether the request is one that a client sends without expecting a response.
    pub(crate) is_unacknowledged: bool,
    /// Whether a batch decompressed beyond its limit. The connection then ends.
    pub(crate) has_bomb: bool,
}

struct PendingBatch {
    partition: i32,
    submitted: Result<SubmittedBatch, Rejection>,
    sequence: Option<(SequenceKey, u32)>,
    /// Whether the client gave the topic by its id, and may not learn its name from an error.
    is_hidden: bool,
}

struct SubmittedBatch {
    outcome: JoinHandle<Result<Appended, ServiceError>>,
    append_time: Option<WallTime>,
}

/// The reason why a batch was not accepted.
struct Rejection {
    error: ResponseError,
    /// The description for the client.
    message: Option<String>,
    /// The positions of the records that caused the error, if not the whole batch did.
    records: Vec<i32>,
}

impl Rejection {
    fn new(error: ResponseError, cause: &impl ToString) -> Self {
        Self { error, message: Some(cause.to_string()), records: Vec::new() }
    }
}

impl From<ServiceError> for Rejection {
    fn from(error: ServiceError) -> Self {
        Self::new(error::classify(&error, Scope::Produce), &error)
    }
}

impl From<ResponseError> for Rejection {
    fn from(error: ResponseError) -> Self {
        Self { error, message: None, records: Vec::new() }
    }
}

/// The submission of one request.
struct Submitter<'a> {
    ctx: &'a RequestContext<'a>,
    quota: &'a Arc<ClientQuota>,
    acks: i16,
    /// The size of the request as it was sent.
    request_bytes: usize,
    transactional_id: Option<&'a str>,
    /// The time until which a batch may wait for a publish quota.
    deadline: Instant,
    throttle: Duration,
    has_bomb: bool,
    /// The number of batches that were decompressed and then not submitted.
    wasted: usize,
}

/// Submits the batches of a request.
pub(crate) async fn submit(
    ctx: &RequestContext<'_>,
    request: ProduceRequest,
    request_bytes: usize,
    quota: &Arc<ClientQuota>,
    producers: &Producers,
) -> PendingProduce {
    let view = ctx.service.view();
    let added = add_to_transaction(ctx, &request, &view, producers).await;
    let deadline = Instant::now() + duration(request.timeout_ms).min(WAIT_MAX);
    let acks = request.acks;
    let throttle = Duration::ZERO;
    let transactional_id = request.transactional_id.as_ref().map(|id| id.as_str());
    let mut submitter = Submitter {
        ctx,
        quota,
        acks,
        request_bytes,
        transactional_id,
        deadline,
        throttle,
        has_bomb: false,
        wasted: 0,
    };
    let mut topics = Vec::with_capacity(request.topic_data.len());
    for topic in request.topic_data {
        let mut batches = Vec::with_capacity(topic.partition_data.len());
        let name = resolve(&view, &topic.name, topic.topic_id);
        for data in topic.partition_data {
            let records = data.records.unwrap_or_default();
            let sequence = peek_producer(&records).map(|(producer, sequence)| {
                ((producer, (topic.name.to_string(), topic.topic_id), data.index), sequence)
            });
            let resumes =
                sequence.as_ref().is_some_and(|(key, at)| producers.begin(key, *at) && *at > 0);
            let submitted = match name.and_then(|name| added.map(|()| name)) {
                Ok(name) => submitter.submit(&view, name, data.index, records, resumes).await,
                Err(error) => Err(error.into()),
            };
            let is_hidden = topic.name.is_empty() && name.is_ok_and(|name| !ctx.may_see(name));
            batches.push(PendingBatch { partition: data.index, submitted, sequence, is_hidden });
        }
        // A copy, because the decoded name would keep the whole frame in memory.
        let name = messages::TopicName(text(topic.name.as_str()));
        topics.push((
            TopicProduceResponse::default().with_name(name).with_topic_id(topic.topic_id),
            batches,
        ));
    }
    let Submitter { throttle, has_bomb, .. } = submitter;
    PendingProduce { topics, throttle, is_unacknowledged: acks == 0, has_bomb }
}

/// Adds the partitions of a request to its transaction, with one call to the coordinator. Leaves
/// out those whose batches will be rejected.
async fn add_to_transaction(
    ctx: &RequestContext<'_>,
    request: &ProduceRequest,
    view: &View,
    producers: &Producers,
) -> Result<(), ResponseError> {
    if ctx.version < IMPLICIT_ADD_VERSION {
        return Ok(());
    }
    let Some(id) = &request.transactional_id else { return Ok(()) };
    let mut batches = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
    let first = batches.find_map(|data| peek_producer(data.records.as_ref()?));
    let Some((producer, _)) = first else { return Ok(()) };
    let mut missing = BTreeSet::new();
    for topic in &request.topic_data {
        let Ok(name) = resolve(view, &topic.name, topic.topic_id) else { continue };
        for data in &topic.partition_data {
            let Ok((name, number)) = parse_partition(name, data.index) else { continue };
            let found = ctx.kafka.partition_participant(ctx.caller, view, name, number).ok();
            missing.extend(found.filter(|partition| !producers.has_added(producer, partition)));
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let added = Box::pin(add_implicitly(ctx, id, producer, missing.clone())).await;
    // Producers do not expect the errors of a coordinator here.
    added.map_err(
        |error| if error.is_retriable() { ResponseError::NotEnoughReplicas } else { error },
    )?;
    producers.on_added(producer, missing);
    Ok(())
}

impl Submitter<'_> {
    async fn submit(
        &mut self,
        view: &View,
        topic: &str,
        index: i32,
        batch: Bytes,
        resumes: bool,
    ) -> Result<SubmittedBatch, Rejection> {
        if !(-1..=1).contains(&self.acks) {
            return Err(ResponseError::InvalidRequiredAcks.into());
        }
        if self.has_bomb || self.wasted >= WASTED_BATCHES_MAX {
            return Err(ResponseError::RequestTimedOut.into());
        }
        let (topic, number) = parse_partition(topic, index)?;
        let target = self.ctx.kafka.prepare_produce(self.ctx.caller, view, &topic, number);
        let target = target.map_err(|error| match error.kind() {
            ErrorKind::Invalid => Rejection::new(ResponseError::InvalidTopicException, &error),
            _ => error.into(),
        })?;
        target.check_size(batch.len())?;
        self.check_node_limits(&target, batch.len())?;
        let is_large = self.ctx.kafka.sizes.is_large_request(self.request_bytes);
        // A slice would keep the whole frame in memory after it has left its budget.
        let batch = if is_large { Bytes::copy_from_slice(&batch) } else { batch };
        self.wasted += 1;
        loop {
            let mut records = self.decode(&target, batch.clone())?;
            records.resumes = resumes;
            check_timestamps(&target, &records)?;
            if records.is_transactional {
                self.authorize_transaction()?;
            }
            let keyless = target.missing_keys(&records.messages).take(RECORD_ERRORS_MAX);
            let mut invalid: Vec<i32> = keyless.map(|index| index as i32).collect();
            match self.start(&target, records, &mut invalid).await {
                Ok(outcome) => {
                    self.wasted -= 1;
                    return Ok(SubmittedBatch { outcome, append_time: target.append_time });
                }
                Err(error) if error.kind() == ErrorKind::Invalid => {
                    return Err(Rejection { records: invalid, ..error.into() });
                }
                Err(error)
                    if error::classify(&error, Scope::Produce)
                        == ResponseError::MessageTooLarge =>
                {
                    return Err(self.too_large(&target, &error.to_string()));
                }
                Err(error) => self.await_quota(error).await?,
            }
        }
    }

    fn check_node_limits(&self, target: &ProduceTarget, bytes: usize) -> Result<(), Rejection> {
        let sizes = &self.ctx.kafka.sizes;
        if self.request_bytes > sizes.request_bytes_max() {
            // The connection has reported the request, and has discarded its records.
            let reason = sizes.describe_oversized(self.request_bytes);
            return Err(Rejection::new(ResponseError::MessageTooLarge, &reason));
        }
        let limit = sizes.batch_bytes_max(target.bytes_max);
        if bytes <= limit {
            return Ok(());
        }
        let remedy = if bytes > PAYLOAD_BYTES_MAX {
            "send smaller ones"
        } else if bytes > sizes.batch_room() {
            "raise --memory-limit, which also caps max.message.bytes"
        } else {
            "raise the topic's max.message.bytes"
        };
        let reason = format!("a batch has {bytes} bytes, above the limit of {limit}; {remedy}");
        Err(self.too_large(target, &reason))
    }

    /// Rejects a batch with an error that clients do not retry, and shows that in health.
    fn too_large(&self, target: &ProduceTarget, reason: &str) -> Rejection {
        self.ctx.service.log_kafka_too_large(target.topic.as_str(), reason);
        let detail = format!("{reason} (the node's log names the topic)");
        self.ctx.service.report_kafka_too_large(self.ctx.caller.address, &detail);
        Rejection::new(ResponseError::MessageTooLarge, &reason)
    }

    /// Checks that the producer may still use the transactional id that its request names.
    fn authorize_transaction(&self) -> Result<(), Rejection> {
        let Some(id) = self.transactional_id else { return Ok(()) };
        let allowed = self.ctx.kafka.authorize_transactional_id(self.ctx.caller, id).map(drop);
        allowed.map_err(|error| Rejection::new(error::classify(&error, Scope::Transaction), &error))
    }

    fn decode(&mut self, target: &ProduceTarget, batch: Bytes) -> Result<NewRecords, Rejection> {
        let kafka = self.ctx.kafka;
        let sent_bytes = batch.len();
        let limit = kafka.sizes.expanded_bytes_max(target.bytes_max, sent_bytes);
        let opened = open_batch(batch, limit).map_err(|error| {
            self.has_bomb |= error == BatchError::DecompressedTooLarge;
            match error.response_error() {
                ResponseError::MessageTooLarge if error == BatchError::DecompressedTooLarge => {
                    self.too_large(target, &kafka.sizes.describe_overexpanded(limit))
                }
                ResponseError::MessageTooLarge => self.too_large(target, &error.to_string()),
                code => Rejection::new(code, &error),
            }
        })?;
        let needs_replicas = self.acks == -1 && !is_planted("acks-all-ignores-replicas");
        let records = kafka.new_records(target, opened, sent_bytes, needs_replicas);
        let footprint = records.footprint();
        if footprint > kafka.sizes.footprint_max() {
            let reason = format!("a decoded batch takes {footprint} bytes; raise --memory-limit");
            return Err(self.too_large(target, &reason));
        }
        Ok(records)
    }

    /// Enqueues a batch. Its own task awaits the outcome, so that a client that does not
    /// read its responses holds no budget. If records break the topic's schema, `invalid`
    /// gets their positions.
    async fn start(
        &self,
        target: &ProduceTarget,
        records: NewRecords,
        invalid: &mut Vec<i32>,
    ) -> Result<JoinHandle<Result<Appended, ServiceError>>, ServiceError> {
        let RequestContext { service, kafka, caller, .. } = *self.ctx;
        let bytes = records.footprint();
        let _reservation = self.quota.reserve(bytes)?;
        let share = self.await_room(target, bytes).await?;
        service.memory().check_for_publish()?;
        let rejected = kafka.check_record_schemas(target, &records).await;
        if let Some((_, error)) = rejected.first() {
            *invalid = rejected.iter().take(RECORD_ERRORS_MAX).map(|(at, _)| *at as i32).collect();
            return Err(error.clone());
        }
        Ok(tokio::spawn(kafka.start_produce(caller, share, target, records)?))
    }

    /// Stops reading the connection while its client has used up its part of the shard's budget.
    /// Like Kafka, the node then slows down a producer that outruns the disks, and rejects nothing.
    async fn await_room(
        &self,
        target: &ProduceTarget,
        bytes: usize,
    ) -> Result<BudgetShare, ServiceError> {
        let budget = self.ctx.service.produce_budget(target.partition);
        let mut share = budget.share(self.ctx.caller.share_key());
        // Any room will do, or small batches would starve a large one.
        while !share.try_grow(1) {
            if Instant::now() >= self.deadline {
                return Err(ServiceError::OverQuota);
            }
            sleep(ROOM_RETRY_INTERVAL).await;
        }
        share.resize(bytes);
        Ok(share)
    }

    /// Waits until a quota allows a retry. Fails for every other error.
    async fn await_quota(&mut self, error: ServiceError) -> Result<(), Rejection> {
        let for_buffer = (error == ServiceError::OverQuota).then_some(BUFFER_RETRY_INTERVAL);
        let Some(wait) = error.rate_limit_wait().or(for_buffer) else { return Err(error.into()) };
        self.throttle += wait;
        if Instant::now() + wait > self.deadline {
            return Err(Rejection::new(ResponseError::RequestTimedOut, &error));
        }
        sleep(wait).await;
        Ok(())
    }
}

impl PendingProduce {
    /// Waits for the outcomes. Returns the response, and whether any batch has failed.
    pub(crate) async fn finish(self, producers: &Producers) -> (ProduceResponse, bool) {
        let mut topics = Vec::with_capacity(self.topics.len());
        let mut has_failed = false;
        for (topic, batches) in self.topics {
            let mut partitions = Vec::with_capacity(batches.len());
            for PendingBatch { partition, submitted, sequence, is_hidden } in batches {
                let mut result = await_outcome(submitted).await;
                if is_hidden && let Err(rejection) = &mut result {
                    rejection.message = None;
                }
                if let Some((key, sequence)) = sequence {
                    let is_retried = result.as_ref().is_err_and(|it| it.error.is_retriable());
                    producers.end(&key, sequence, is_retried);
                }
                has_failed |= result.is_err();
                partitions.push(result.unwrap_or_else(failed).with_index(partition));
            }
            topics.push(topic.with_partition_responses(partitions));
        }
        let response = ProduceResponse::default().with_responses(topics);
        (response.with_throttle_time_ms(millis(self.throttle)), has_failed)
    }
}

fn check_timestamps(target: &ProduceTarget, records: &NewRecords) -> Result<(), Rejection> {
    let outside = target.untimely(&records.messages).take(RECORD_ERRORS_MAX);
    let records: Vec<i32> = outside.map(|index| index as i32).collect();
    if records.is_empty() {
        return Ok(());
    }
    let first = target.timestamps.start().0;
    let last = target.timestamps.end().0;
    let reason = format!("the topic accepts timestamps from {first} to {last}");
    Err(Rejection { records, ..Rejection::new(ResponseError::InvalidTimestamp, &reason) })
}

async fn await_outcome(
    submitted: Result<SubmittedBatch, Rejection>,
) -> Result<PartitionProduceResponse, Rejection> {
    let SubmittedBatch { outcome, append_time } = submitted?;
    let appended = outcome.await.unwrap_or_else(|_| Err(ServiceError::timed_out()))?;
    Ok(PartitionProduceResponse::default()
        .with_base_offset(signed(appended.first.0))
        .with_log_append_time_ms(append_time.map_or(-1, |time| signed(time.0))))
}

fn failed(Rejection { error, message, records }: Rejection) -> PartitionProduceResponse {
    let describe = |index| BatchIndexAndErrorMessage::default().with_batch_index(index);
    PartitionProduceResponse::default()
        .with_record_errors(records.into_iter().map(describe).collect())
        .with_error_code(error.code())
        .with_error_message(message.map(text))
        .with_base_offset(-1)
        .with_log_start_offset(0)
}
