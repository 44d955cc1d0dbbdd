//! InitProducerId, AddPartitionsToTxn, AddOffsetsToTxn and EndTxn.

use std::collections::BTreeSet;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse, EndTxnRequest, EndTxnResponse, InitProducerIdRequest,
    InitProducerIdResponse, ProducerId,
};
use sprawl_core::ids::{KafkaProducer, TopicName};
use sprawl_core::tasks::transactions::{Outcome, Participant, TransactionError, TransactionReply};
use sprawl_server_service::ServiceError;

use crate::context::{RequestContext, duration, parse_partition, signed};
use crate::error::{Scope, classify};
use crate::service::transactions::AuthorizedId;

/// The first version of InitProducerId whose clients know `PRODUCER_FENCED`.
const INIT_FENCED_VERSION: i16 = 4;
/// The first version of the other requests whose clients know `PRODUCER_FENCED`.
const FENCED_VERSION: i16 = 2;
/// The first version of EndTxn that also ends the epoch (KIP-890).
const END_EPOCH_VERSION: i16 = 5;

pub(crate) async fn init_producer_id(
    ctx: &RequestContext<'_>,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let response = InitProducerIdResponse::default();
    match init_producer(ctx, &request).await {
        Ok(KafkaProducer { id, epoch }) => response
            .with_producer_id(ProducerId(signed(id)))
            .with_producer_epoch(i16::try_from(epoch).unwrap_or(i16::MAX)),
        Err(error) => response.with_error_code(error.code()).with_producer_epoch(-1),
    }
}

pub(crate) async fn add_partitions_to_txn(
    ctx: &RequestContext<'_>,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let mut rejections = Vec::new();
    let shared = add_partitions(ctx, &request, &mut rejections).await.err();
    let mut rejections = rejections.into_iter();
    let mut results = Vec::new();
    for topic in request.v3_and_below_topics {
        let partitions = topic.partitions.iter().map(|&index| {
            let error = rejections.next().flatten().or(shared);
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(index)
                .with_partition_error_code(error_code(error))
        });
        let result = AddPartitionsToTxnTopicResult::default();
        results.push(result.with_results_by_partition(partitions.collect()).with_name(topic.name));
    }
    AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(results)
}

pub(crate) async fn add_offsets_to_txn(
    ctx: &RequestContext<'_>,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let error = add_group(ctx, &request).await.err();
    AddOffsetsToTxnResponse::default().with_error_code(error_code(error))
}

pub(crate) async fn end_txn(ctx: &RequestContext<'_>, request: EndTxnRequest) -> EndTxnResponse {
    let response = EndTxnResponse::default();
    match end_transaction(ctx, &request).await {
        Ok(None) => response,
        Ok(Some(KafkaProducer { id, epoch })) => response
            .with_producer_id(ProducerId(signed(id)))
            .with_producer_epoch(epoch.cast_signed()),
        Err(error) => response.with_error_code(error.code()),
    }
}

/// Adds participants for a producer that writes to them without doing so itself (KIP-890).
pub(crate) async fn add_implicitly(
    ctx: &RequestContext<'_>,
    id: &str,
    producer: KafkaProducer,
    participants: BTreeSet<Participant>,
) -> Result<(), ResponseError> {
    let reply = ctx.kafka.add_to_transaction(authorize(ctx, id)?, producer, participants).await;
    match completion(ctx, reply) {
        Err(ResponseError::ProducerFenced) => Err(ResponseError::InvalidProducerEpoch),
        Err(ResponseError::ConcurrentTransactions) => Err(ResponseError::CoordinatorLoadInProgress),
        result => result,
    }
}

async fn init_producer(
    ctx: &RequestContext<'_>,
    request: &InitProducerIdRequest,
) -> Result<KafkaProducer, ResponseError> {
    let Some(id) = &request.transactional_id else {
        let producer = ctx.kafka.new_producer(ctx.caller);
        return producer.map_err(|error| classify(&error, Scope::Cluster));
    };
    let id = authorize(ctx, id.as_str())?;
    let current = parse_producer(request.producer_id, request.producer_epoch).ok();
    if current.is_none() && (request.producer_id.0, request.producer_epoch) != (-1, -1) {
        return Err(ResponseError::InvalidRequest);
    }
    let timeout = duration(request.transaction_timeout_ms);
    if timeout > ctx.kafka.transaction_timeout_max() {
        return Err(ResponseError::InvalidTransactionTimeout);
    }
    let reply = ctx.kafka.init_transactions(id, timeout, current).await;
    match reply.map_err(|error| classify(&error, Scope::Transaction))? {
        TransactionReply::Producer(producer) => Ok(producer),
        TransactionReply::Refused(error) => Err(refusal(error, ctx.version >= INIT_FENCED_VERSION)),
        TransactionReply::Done => Err(ResponseError::CoordinatorNotAvailable),
    }
}

/// Adds all partitions or none. `rejections` gets the error of each partition, in request order;
/// the result applies to those that have none.
async fn add_partitions(
    ctx: &RequestContext<'_>,
    request: &AddPartitionsToTxnRequest,
    rejections: &mut Vec<Option<ResponseError>>,
) -> Result<(), ResponseError> {
    let id = authorize(ctx, request.v3_and_below_transactional_id.as_str())?;
    let producer =
        parse_producer(request.v3_and_below_producer_id, request.v3_and_below_producer_epoch)?;
    let participants = find_partitions(ctx, &request.v3_and_below_topics, rejections).await;
    if rejections.iter().any(Option::is_some) {
        return Err(ResponseError::OperationNotAttempted);
    }
    completion(ctx, ctx.kafka.add_to_transaction(id, producer, participants).await)
}

async fn find_partitions(
    ctx: &RequestContext<'_>,
    topics: &[AddPartitionsToTxnTopic],
    rejections: &mut Vec<Option<ResponseError>>,
) -> BTreeSet<Participant> {
    let names: Vec<TopicName> =
        topics.iter().filter_map(|topic| TopicName::parse_any(&topic.name).ok()).collect();
    let names: Vec<&TopicName> = names.iter().collect();
    let view = ctx.kafka.view_with(&names).await;
    let mut participants = BTreeSet::new();
    for topic in topics {
        for &index in &topic.partitions {
            let found = parse_partition(topic.name.as_str(), index).and_then(|(name, number)| {
                let found = ctx.kafka.partition_participant(ctx.caller, &view, name, number);
                found.map_err(|error| classify(&error, Scope::Topic))
            });
            rejections.push(found.as_ref().err().copied());
            participants.extend(found.ok());
        }
    }
    participants
}

async fn add_group(
    ctx: &RequestContext<'_>,
    request: &AddOffsetsToTxnRequest,
) -> Result<(), ResponseError> {
    let id = authorize(ctx, request.transactional_id.as_str())?;
    let producer = parse_producer(request.producer_id, request.producer_epoch)?;
    let group = ctx.kafka.group_participant(ctx.caller, request.group_id.as_str()).await;
    let group = group.map_err(|error| classify(&error, Scope::Group))?;
    completion(ctx, ctx.kafka.add_to_transaction(id, producer, BTreeSet::from([group])).await)
}

/// Returns the next epoch, if the request ends one.
async fn end_transaction(
    ctx: &RequestContext<'_>,
    request: &EndTxnRequest,
) -> Result<Option<KafkaProducer>, ResponseError> {
    let id = authorize(ctx, request.transactional_id.as_str())?;
    let producer = parse_producer(request.producer_id, request.producer_epoch)?;
    let outcome = if request.committed { Outcome::Commit } else { Outcome::Abort };
    match ctx.kafka.end_transaction(id, producer, outcome, ctx.version >= END_EPOCH_VERSION).await {
        Ok(TransactionReply::Producer(next)) => Ok(Some(next)),
        reply => completion(ctx, reply).map(|()| None),
    }
}

fn authorize(ctx: &RequestContext<'_>, id: &str) -> Result<AuthorizedId, ResponseError> {
    let authorized = ctx.kafka.authorize_transactional_id(ctx.caller, id);
    authorized.map_err(|error| classify(&error, Scope::Transaction))
}

pub(crate) fn parse_producer(id: ProducerId, epoch: i16) -> Result<KafkaProducer, ResponseError> {
    let parsed = u64::try_from(id.0).ok().zip(u16::try_from(epoch).ok());
    let (id, epoch) = parsed.ok_or(ResponseError::InvalidProducerIdMapping)?;
    Ok(KafkaProducer { id, epoch })
}

/// Converts the coordinator's reply to a request that returns no data.
fn completion(
    ctx: &RequestContext<'_>,
    reply: Result<TransactionReply, ServiceError>,
) -> Result<(), ResponseError> {
    match reply.map_err(|error| classify(&error, Scope::Transaction))? {
        TransactionReply::Done => Ok(()),
        TransactionReply::Refused(error) => Err(refusal(error, ctx.version >= FENCED_VERSION)),
        TransactionReply::Producer(_) => Err(ResponseError::CoordinatorNotAvailable),
    }
}

fn refusal(error: TransactionError, knows_fenced: bool) -> ResponseError {
    match error {
        TransactionError::Busy => ResponseError::ConcurrentTransactions,
        TransactionError::UnknownProducer => ResponseError::InvalidProducerIdMapping,
        TransactionError::Fenced if knows_fenced => ResponseError::ProducerFenced,
        TransactionError::Fenced => ResponseError::InvalidProducerEpoch,
        TransactionError::InvalidState => ResponseError::InvalidTxnState,
        TransactionError::InvalidTimeout => ResponseError::InvalidTransactionTimeout,
        TransactionError::TooManyParticipants => ResponseError::PolicyViolation,
    }
}

fn error_code(error: Option<ResponseError>) -> i16 {
    error.map_or(0, |error| error.code())
}
