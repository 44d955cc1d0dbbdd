//! The Fetch API.
//!
//! If a read ends with aborted, expired or compacted offsets, the response has a synthetic commit
//! marker, which makes clients advance past them. Records carry no leader epoch, because readers
//! see only committed entries and never have to truncate.

mod session;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::FetchPartition;
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::{BrokerId, FetchRequest, FetchResponse};
use sprawl_core::broker::log::{BadEntry, Isolation, LogBounds, Message, Record};
use sprawl_core::ids::{Offset, TopicName};
use sprawl_server_service::ServiceError;
use sprawl_server_service::access::quota::{ClientQuota, Reservation};

use self::session::{FINAL_EPOCH, FetchSession, INITIAL_EPOCH};
use crate::codec::{BatchWriter, Compression, TimestampType};
use crate::context::{RequestContext, duration, isolation, millis, signed};
use crate::error::{self, Scope};
use crate::service::read::{FetchLimits, LogPosition, PartitionRead, ReadError};
use crate::topic_ids::resolve;

/// The first version of Fetch whose clients can decompress zstd.
const ZSTD_VERSION_MIN: i16 = 10;

/// A response, and the further parts of its records; see `codec::encode_fetch`.
type Fetched = (FetchResponse, Vec<Vec<Bytes>>);

/// The fetch session of a connection, and its share of the client's quota of buffered bytes.
pub(crate) struct OpenSession {
    session: FetchSession,
    _reservation: Reservation,
}

/// The connection of a consumer.
pub(crate) struct Reader<'a> {
    /// The value of [`FetchLimits::reader`].
    pub(crate) id: u64,
    pub(crate) quota: &'a Arc<ClientQuota>,
    pub(crate) session: &'a mut Option<OpenSession>,
}

pub(crate) async fn fetch(
    ctx: &RequestContext<'_>,
    mut request: FetchRequest,
    connection: Reader<'_>,
) -> Fetched {
    // After an error, the client opens a new session.
    let known = connection.session.take().map(|open| open.session);
    let session = match request.session_epoch {
        FINAL_EPOCH => return fetch_all(ctx, &request, &connection).await,
        INITIAL_EPOCH => Ok(FetchSession::new(ctx.service.random_number())),
        _ => known.ok_or(ResponseError::FetchSessionIdNotFound),
    };
    let mut session = match session.and_then(|mut it| it.update(&request).map(|()| it)) {
        Ok(session) => session,
        Err(error) => return (FetchResponse::default().with_error_code(error.code()), Vec::new()),
    };
    request.topics = session.partitions();
    let bytes = session.footprint();
    let reserved = match connection.quota.reserve(bytes) {
        Ok(reservation) if bytes > 0 => Some(reservation),
        Ok(_) | Err(_) => None,
    };
    let (mut response, rests) = fetch_all(ctx, &request, &connection).await;
    // A response without a session id ends the session.
    if let Some(reservation) = reserved {
        session.trim(&mut response);
        *connection.session = Some(OpenSession { session, _reservation: reservation });
    }
    (response, rests)
}

/// Returns a result for every partition that the request names.
async fn fetch_all(
    ctx: &RequestContext<'_>,
    request: &FetchRequest,
    connection: &Reader<'_>,
) -> Fetched {
    let mut positions = Vec::new();
    let mut errors = Vec::new();
    let mut seen = BTreeSet::new();
    for topic in &request.topics {
        let view = ctx.service.view();
        let name = resolve(&view, &topic.topic, topic.topic_id);
        for partition in &topic.partitions {
            let index = partition.partition;
            let epoch = partition.current_leader_epoch;
            let found = name.and_then(|name| ctx.current_partition(&view, name, index, epoch));
            let position = found.and_then(|(topic, number)| {
                let position = parse_position(topic, number, partition)?;
                let is_new = seen.insert((position.topic.clone(), position.partition));
                if is_new { Ok(position) } else { Err(ResponseError::InvalidRequest) }
            });
            errors.push(position.map(|position| positions.push(position)).err());
        }
    }
    let size = |bytes: i32| usize::try_from(bytes).unwrap_or(0);
    let has_errors = positions.len() < errors.len();
    let limits = FetchLimits {
        reader: connection.id,
        isolation: isolation(request.isolation_level),
        accepts_follower: ctx.kafka.is_own_rack(&request.rack_id),
        keeps_packs: ctx.version >= ZSTD_VERSION_MIN,
        // An error is reported at once, without waiting for the records of other partitions.
        bytes_min: if has_errors { 0 } else { size(request.min_bytes) },
        bytes_max: size(request.max_bytes),
        wait: duration(request.max_wait_ms),
    };
    // The share covers the records until they are encoded, and the connection counts the response.
    let mut share = ctx.service.read_budget().share(ctx.caller.share_key());
    let outcome = ctx
        .kafka
        .fetch_partitions(ctx.caller, &positions, limits, &request.rack_id, &mut share)
        .await;
    let mut errors = errors.into_iter();
    let mut reads = positions.iter().zip(outcome.partitions);
    let mut rests = Vec::new();
    let mut next = |partition: &FetchPartition| {
        let data = match errors.next().flatten().map_or_else(|| Ok(reads.next()), Err) {
            Ok(Some((position, read))) => {
                describe(ctx, position, read, limits.isolation, &mut rests)
            }
            Ok(None) => failed(ResponseError::UnknownServerError),
            Err(error) => failed(error),
        };
        data.with_partition_index(partition.partition)
    };
    let topics = request.topics.iter().map(|topic| {
        FetchableTopicResponse::default()
            .with_topic(topic.topic.clone())
            .with_topic_id(topic.topic_id)
            .with_partitions(topic.partitions.iter().map(&mut next).collect())
    });
    let response = FetchResponse::default().with_responses(topics.collect());
    (response.with_throttle_time_ms(millis(outcome.throttle)), rests)
}

fn parse_position(
    topic: TopicName,
    partition: u32,
    request: &FetchPartition,
) -> Result<LogPosition, ResponseError> {
    let offset =
        u64::try_from(request.fetch_offset).map_err(|_| ResponseError::OffsetOutOfRange)?;
    let bytes_max = usize::try_from(request.partition_max_bytes).unwrap_or(0);
    Ok(LogPosition { topic, partition, offset: Offset(offset), bytes_max })
}

fn describe(
    ctx: &RequestContext<'_>,
    position: &LogPosition,
    read: Result<PartitionRead, ReadError>,
    isolation: Isolation,
    rests: &mut Vec<Vec<Bytes>>,
) -> PartitionData {
    let encoded = read.and_then(|read| Ok((encode(ctx, position, &read)?, read)));
    match encoded {
        Ok((parts, PartitionRead { mut bounds, next, .. })) => {
            // The bounds may be older than the records, which a committed reader must not discard.
            if isolation == Isolation::ReadCommitted && next > position.offset {
                bounds.stable = bounds.stable.max(next);
            }
            let mut parts = parts.into_iter();
            let first = parts.next().inspect(|_| rests.push(parts.collect())).unwrap_or_default();
            with_bounds(PartitionData::default(), bounds).with_records(Some(first))
        }
        Err(ReadError::OutOfRange(bounds)) => {
            with_bounds(failed(ResponseError::OffsetOutOfRange), bounds)
        }
        Err(ReadError::Redirected(broker)) => PartitionData::default()
            .with_high_watermark(-1)
            .with_preferred_read_replica(BrokerId(broker)),
        Err(ReadError::Failed(error)) => failed(error::classify(&error, Scope::Read)),
    }
}

/// Encodes the messages as batches, which also cover the offsets that the consumer skips.
fn encode(
    ctx: &RequestContext<'_>,
    position: &LogPosition,
    read: &PartitionRead,
) -> Result<Vec<Bytes>, ServiceError> {
    if read.next == position.offset {
        return Ok(Vec::new());
    }
    let timestamps = timestamp_type(ctx, &position.topic);
    let is_compacted = is_compacted(ctx, &position.topic);
    let capacity = read.records.iter().filter(|it| !it.is_pack()).map(|it| it.len()).sum();
    let compression = match ctx.kafka.fetch_compression(&position.topic) {
        Compression::Zstd if ctx.version < ZSTD_VERSION_MIN => Compression::None,
        compression => compression,
    };
    let mut writer =
        BatchWriter::new(position.offset, timestamps, capacity).with_compression(compression);
    for record in &read.records {
        if let Some(stored) = record.kafka_batch() {
            writer.push_stored(read.id, record, stored);
        } else if let Some(message) = kafka_message(record, is_compacted)? {
            let header = record.header();
            writer.push(header.offset, message.created.unwrap_or(header.time), &message);
        }
    }
    Ok(writer.finish_parts(read.next))
}

/// Decodes a message for a consumer. In a compacted topic, a published tombstone gets the null
/// value by which Kafka clients recognize a deletion.
pub(crate) fn kafka_message(
    record: &Record,
    is_compacted: bool,
) -> Result<Option<Message>, BadEntry> {
    let Some(mut message) = record.message()? else { return Ok(None) };
    if is_compacted && message.is_tombstone() {
        message.payload = None;
    }
    Ok(Some(message))
}

pub(crate) fn is_compacted(ctx: &RequestContext<'_>, topic: &TopicName) -> bool {
    ctx.service.view().topics.get(topic).is_some_and(|found| found.config.compaction)
}

pub(crate) fn timestamp_type(ctx: &RequestContext<'_>, topic: &TopicName) -> TimestampType {
    match ctx.kafka.uses_append_time(topic) {
        true => TimestampType::LogAppendTime,
        false => TimestampType::CreateTime,
    }
}

fn with_bounds(data: PartitionData, bounds: LogBounds) -> PartitionData {
    data.with_high_watermark(signed(bounds.end.0))
        .with_last_stable_offset(signed(bounds.stable.0))
        .with_log_start_offset(signed(bounds.start.0))
}

fn failed(error: ResponseError) -> PartitionData {
    PartitionData::default().with_error_code(error.code()).with_high_watermark(-1)
}

#[cfg(test)]
mod tests {
    use sprawl_core::broker::log::{Body, Header, Timing};
    use sprawl_core::ids::{EntryIndex, Epoch, PartitionId};
    use sprawl_core::time::WallTime;

    use super::*;

    fn value(message: &Message, is_compacted: bool) -> Option<Bytes> {
        let header = Header {
            epoch: Epoch(1),
            index: EntryIndex(1),
            offset: Offset(0),
            time: WallTime(1),
            is_message: true,
            timing: Timing::default(),
        };
        let record = Record::seal(PartitionId(1), header, &Body::Message(message.clone()));
        kafka_message(&record, is_compacted).expect("a valid entry").expect("a message").payload
    }

    #[test]
    fn empty_value_becomes_null_only_for_a_published_tombstone_of_a_compacted_topic() {
        let keyless = Message::published("a".parse().expect("a valid id"), Bytes::new());
        let tombstone = Message { key: Some("k".into()), ..keyless.clone() };
        let appended = Message { is_published: false, ..tombstone.clone() };
        assert_eq!(value(&tombstone, true), None);
        assert_eq!(value(&tombstone, false), Some(Bytes::new()));
        assert_eq!(value(&keyless, true), Some(Bytes::new()));
        assert_eq!(value(&appended, true), Some(Bytes::new()));
    }
}
