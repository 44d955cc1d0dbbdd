//! `ShareFetch` and `ShareAcknowledge`.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::share_acknowledge_response::{self, ShareAcknowledgeTopicResponse};
use kafka_protocol::messages::share_fetch_response::{
    AcquiredRecords, PartitionData, ShareFetchableTopicResponse,
};
use kafka_protocol::messages::{
    GroupId, ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest,
    ShareFetchResponse,
};
use kafka_protocol::protocol::StrBytes;
use sprawl_core::broker::request::{AckToken, Delivered, Settlement};
use sprawl_server_service::ServiceError;

use super::session::{Acknowledgement, FINAL_EPOCH, INITIAL_EPOCH, PartitionKey, ShareSession};
use crate::codec::BatchWriter;
use crate::context::{RequestContext, duration, millis, signed};
use crate::error::{Scope, classify, code};
use crate::fetch::{Reader, is_compacted, kafka_message, timestamp_type};
use crate::groups::group_error;
use crate::service::share_records::{ShareLimits, SharePartition};
use crate::topic_ids::name_of;

/// The maximum number of partitions in a session.
const PARTITIONS_MAX: usize = 100_000;

/// The partitions that a response mentions.
type Results = BTreeMap<PartitionKey, PartitionData>;

pub(crate) async fn share_fetch(
    ctx: &RequestContext<'_>,
    request: ShareFetchRequest,
    reader: &Reader<'_>,
    slot: &mut Option<ShareSession>,
) -> ShareFetchResponse {
    let mut response = ShareFetchResponse::default();
    let epoch = request.share_session_epoch;
    let session = match enter(ctx, slot, request.group_id, request.member_id, epoch).await {
        Ok(session) => session,
        Err(error) => return response.with_error_code(error.code()),
    };
    let mut acknowledgements = Vec::new();
    for topic in request.topics {
        for one in topic.partitions {
            let key = (topic.topic_id, one.partition_index);
            let batches = one.acknowledgement_batches;
            let batches = Vec::from_iter(
                batches
                    .into_iter()
                    .map(|it| (it.first_offset, it.last_offset, it.acknowledge_types)),
            );
            acknowledgements.push((key, batches));
            session.partitions.insert(key);
        }
    }
    let mut results = Results::new();
    let codes = acknowledge(ctx, session, &acknowledgements).await;
    for ((key, _), code) in acknowledgements.into_iter().zip(codes) {
        results.entry(key).or_default().acknowledge_error_code = code;
    }
    for topic in request.forgotten_topics_data {
        for index in topic.partitions {
            session.partitions.remove(&(topic.topic_id, index));
        }
    }
    let size = |given: i32| usize::try_from(given).unwrap_or(0);
    let count_max = size(request.max_records).min(session.room());
    if epoch == FINAL_EPOCH || session.partitions.len() > PARTITIONS_MAX {
        close(ctx, slot).await;
    } else if count_max > 0 {
        let bytes_max = size(request.max_bytes);
        let wait = duration(request.max_wait_ms);
        let limits = ShareLimits { reader: reader.id, count_max, bytes_max, wait };
        session.lock_duration = acquire(ctx, session, limits, &mut results).await;
    }
    response.acquisition_lock_timeout_ms = slot.as_ref().map_or(0, |it| millis(it.lock_duration));
    let mut topics: BTreeMap<_, ShareFetchableTopicResponse> = BTreeMap::new();
    for ((id, index), mut data) in results {
        data.current_leader.leader_id = -1;
        data.current_leader.leader_epoch = -1;
        topics.entry(id).or_default().partitions.push(data.with_partition_index(index));
    }
    response.with_responses(topics.into_iter().map(|(id, topic)| topic.with_topic_id(id)).collect())
}

pub(crate) async fn share_acknowledge(
    ctx: &RequestContext<'_>,
    request: ShareAcknowledgeRequest,
    slot: &mut Option<ShareSession>,
) -> ShareAcknowledgeResponse {
    let mut response = ShareAcknowledgeResponse::default();
    let epoch = request.share_session_epoch;
    if epoch == INITIAL_EPOCH {
        return response.with_error_code(ResponseError::InvalidShareSessionEpoch.code());
    }
    let session = match enter(ctx, slot, request.group_id, request.member_id, epoch).await {
        Ok(session) => session,
        Err(error) => return response.with_error_code(error.code()),
    };
    let mut acknowledgements = Vec::new();
    for topic in request.topics {
        let mut own = ShareAcknowledgeTopicResponse::default().with_topic_id(topic.topic_id);
        for one in topic.partitions {
            let key = (topic.topic_id, one.partition_index);
            let batches = one.acknowledgement_batches;
            let batches = Vec::from_iter(
                batches
                    .into_iter()
                    .map(|it| (it.first_offset, it.last_offset, it.acknowledge_types)),
            );
            acknowledgements.push((key, batches));
            let mut data =
                share_acknowledge_response::PartitionData::default().with_partition_index(key.1);
            data.current_leader.leader_id = -1;
            data.current_leader.leader_epoch = -1;
            own.partitions.push(data);
        }
        response.responses.push(own);
    }
    let codes = acknowledge(ctx, session, &acknowledgements).await;
    let partitions = response.responses.iter_mut().flat_map(|topic| &mut topic.partitions);
    for (data, code) in partitions.zip(codes) {
        data.error_code = code;
    }
    if epoch == FINAL_EPOCH {
        close(ctx, slot).await;
    }
    response.acquisition_lock_timeout_ms = slot.as_ref().map_or(0, |it| millis(it.lock_duration));
    response
}

/// Returns the session that a request opens or continues.
async fn enter<'a>(
    ctx: &RequestContext<'_>,
    slot: &'a mut Option<ShareSession>,
    group: Option<GroupId>,
    member: Option<StrBytes>,
    epoch: i32,
) -> Result<&'a mut ShareSession, ResponseError> {
    let (group, member) = group.zip(member).ok_or(ResponseError::InvalidRequest)?;
    let group = ctx.kafka.authorize_member(ctx.caller, &group).map_err(|it| group_error(&it))?;
    if epoch == INITIAL_EPOCH {
        close(ctx, slot).await;
        return Ok(slot.insert(ShareSession::new(group, &member)));
    }
    let session = slot.as_mut().ok_or(ResponseError::ShareSessionNotFound)?;
    session.advance(&group, &member, epoch)?;
    Ok(session)
}

async fn close(ctx: &RequestContext<'_>, slot: &mut Option<ShareSession>) {
    if let Some(session) = slot.take() {
        session.close(ctx.kafka.clone()).await;
    }
}

/// Stores the acknowledgements of each partition, and returns an error code for each. The
/// partitions commit concurrently.
async fn acknowledge(
    ctx: &RequestContext<'_>,
    session: &mut ShareSession,
    acknowledgements: &[(PartitionKey, Vec<Acknowledgement>)],
) -> Vec<i16> {
    let mut codes = vec![0; acknowledgements.len()];
    let mut places = Vec::new();
    let mut commits = Vec::new();
    for (place, (key, batches)) in acknowledgements.iter().enumerate() {
        if batches.is_empty() {
            continue;
        }
        match take_leases(ctx, session, *key, batches) {
            Ok((partition, settlements)) => {
                places.push(place);
                commits.push(settle(ctx, partition, settlements));
            }
            Err(error) => codes[place] = error.code(),
        }
    }
    for (place, settled) in places.into_iter().zip(join_all(commits).await) {
        codes[place] = settled.err().map_or(0, |error| error.code());
    }
    codes
}

fn take_leases(
    ctx: &RequestContext<'_>,
    session: &mut ShareSession,
    key: PartitionKey,
    batches: &[Acknowledgement],
) -> Result<(SharePartition, Vec<(AckToken, Settlement)>), ResponseError> {
    let partition = find(ctx, session, key)?;
    let mut settlements = Vec::new();
    for (settlement, tokens) in session.take(key, batches)? {
        settlements.extend(tokens.into_iter().map(|token| (token, settlement)));
    }
    Ok((partition, settlements))
}

async fn settle(
    ctx: &RequestContext<'_>,
    partition: SharePartition,
    settlements: Vec<(AckToken, Settlement)>,
) -> Result<(), ResponseError> {
    if settlements.is_empty() {
        return Ok(());
    }
    match ctx.kafka.settle_shared(&partition, settlements).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(ResponseError::InvalidRecordState),
        Err(error) => Err(classify(&error, Scope::Read)),
    }
}

/// Adds records and errors to the results. Returns the shortest lock duration.
async fn acquire(
    ctx: &RequestContext<'_>,
    session: &mut ShareSession,
    limits: ShareLimits,
    results: &mut Results,
) -> Duration {
    let mut served = Vec::new();
    for &key in &session.partitions {
        match find(ctx, session, key) {
            Ok(partition) => served.push((key, partition)),
            Err(error) => results.entry(key).or_default().error_code = error.code(),
        }
    }
    // Each fetch starts at the next partition, so that none starves at the limits.
    let first = session.epoch as usize % served.len().max(1);
    served.rotate_left(first);
    let (keys, partitions): (Vec<_>, Vec<_>) = served.into_iter().unzip();
    let acquired = ctx.kafka.acquire(ctx.caller, &partitions, limits).await;
    for ((key, partition), acquired) in keys.into_iter().zip(&partitions).zip(acquired) {
        if acquired.as_ref().is_ok_and(Vec::is_empty) {
            continue;
        }
        let data = results.entry(key).or_default();
        let acquired = acquired.inspect(|messages| session.hold(key, partition, messages));
        if let Err(error) = acquired.and_then(|messages| encode(ctx, partition, &messages, data)) {
            data.error_code = code(&error, Scope::Read);
        }
    }
    partitions.iter().map(|one| one.lock_duration).min().unwrap_or(session.lock_duration)
}

/// Encodes at least one message, in the order of the offsets.
fn encode(
    ctx: &RequestContext<'_>,
    partition: &SharePartition,
    messages: &[Delivered],
    data: &mut PartitionData,
) -> Result<(), ServiceError> {
    let first = messages[0].token.offset;
    let last = messages[messages.len() - 1].token.offset;
    let capacity = messages.iter().map(|one| one.record.len()).sum();
    let writer = BatchWriter::new(first, timestamp_type(ctx, &partition.topic), capacity);
    let mut writer = writer.with_compression(ctx.kafka.fetch_compression(&partition.topic));
    let is_compacted = is_compacted(ctx, &partition.topic);
    for Delivered { record, token, .. } in messages {
        if let Some(message) = kafka_message(record, is_compacted)? {
            writer.push(token.offset, message.created.unwrap_or(record.header().time), &message);
        }
    }
    let runs = messages.chunk_by(|one, next| {
        one.token.offset.next() == next.token.offset && one.token.attempt == next.token.attempt
    });
    let runs = runs.map(|run| {
        AcquiredRecords::default()
            .with_first_offset(signed(run[0].token.offset.0))
            .with_last_offset(signed(run[run.len() - 1].token.offset.0))
            .with_delivery_count(run[0].token.attempt_number().try_into().unwrap_or(i16::MAX))
    });
    data.records = Some(writer.finish(last.next()));
    data.acquired_records = runs.collect();
    Ok(())
}

fn find(
    ctx: &RequestContext<'_>,
    session: &ShareSession,
    key: PartitionKey,
) -> Result<SharePartition, ResponseError> {
    let (id, index) = key;
    let view = ctx.service.view();
    let topic = name_of(&view, id)?;
    ctx.kafka
        .share_partition(ctx.caller, &session.group, topic, index.cast_unsigned())
        .map_err(|it| classify(&it, Scope::Read))
}
