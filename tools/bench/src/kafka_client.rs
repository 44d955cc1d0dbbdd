//! A minimal Kafka client for partition 0 of a topic. Like the HTTP client, it builds its batches
//! in advance, and decodes the messages that it reads only on request.

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, bail, ensure};
use bytes::{Buf as _, Bytes, BytesMut};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    FetchRequest, MetadataRequest, ProduceRequest, ProduceResponse, RequestHeader, ResponseHeader,
    TopicName,
};
use kafka_protocol::protocol::{Decodable, Encodable as _, HeaderVersion, Request, StrBytes};
use kafka_protocol::records::{Record, RecordBatchDecoder};
use sprawl_core::broker::log::Message;
use sprawl_core::ids::Offset;
use sprawl_core::time::WallTime;
use sprawl_server_kafka::codec::{BatchWriter, Compression, TimestampType};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::connection::{RETRY_MAX, back_off};

pub(crate) const METADATA_VERSION: i16 = 7;
const PRODUCE_VERSION: i16 = 8;
const FETCH_VERSION: i16 = 11;
const ACKS_ALL: i16 = -1;
const PRODUCE_TIMEOUT_MS: i32 = 30_000;
/// The default of `max.partition.fetch.bytes`.
const FETCH_BYTES: i32 = 1 << 20;
/// The size of the length that precedes a request or a response.
const LENGTH_BYTES: usize = 4;
/// The size of a record batch's base offset and length, and of its whole header.
const BATCH_PREFIX_BYTES: usize = 12;
const BATCH_HEADER_BYTES: usize = 61;
/// The positions of the length and of the last offset delta in a record batch.
const BATCH_LENGTH_AT: usize = 8;
const LAST_OFFSET_DELTA_AT: usize = 23;

/// A connection to one broker.
pub(crate) struct KafkaConnection {
    stream: TcpStream,
    response: BytesMut,
}

impl KafkaConnection {
    /// Connects to `host:port`.
    pub(crate) async fn open(address: &str) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, response: BytesMut::new() })
    }

    /// Fetches from `offset` without waiting. Returns the next offset and the high watermark.
    pub(crate) async fn fetch(&mut self, topic: &str, offset: i64) -> anyhow::Result<(i64, i64)> {
        let started = Instant::now();
        loop {
            let found = self.fetch_once(topic, offset, Duration::ZERO).await?;
            if succeeded(found.error_code, started).await? {
                let next = next_offset(found.records.as_deref().unwrap_or_default());
                return Ok((next.unwrap_or(offset), found.high_watermark));
            }
        }
    }

    /// Sends one Fetch request, which waits up to `wait` for the first record at `offset`.
    pub(crate) async fn fetch_once(
        &mut self,
        topic: &str,
        offset: i64,
        wait: Duration,
    ) -> anyhow::Result<PartitionData> {
        let partition = FetchPartition::default()
            .with_fetch_offset(offset)
            .with_partition_max_bytes(FETCH_BYTES);
        let topic = FetchTopic::default().with_topic(name(topic)).with_partitions(vec![partition]);
        let request = FetchRequest::default()
            .with_max_wait_ms(i32::try_from(wait.as_millis())?)
            .with_min_bytes(i32::from(!wait.is_zero()))
            .with_max_bytes(FETCH_BYTES)
            .with_topics(vec![topic]);
        let response = self.call(&request, FETCH_VERSION).await?;
        let mut partitions = response.responses.into_iter().flat_map(|topic| topic.partitions);
        partitions.next().context("the Fetch response has no partition")
    }

    /// Returns the address of a topic's leader, if it has one.
    pub(crate) async fn leader(&mut self, topic: &str) -> anyhow::Result<Option<String>> {
        let topic = MetadataRequestTopic::default().with_name(Some(name(topic)));
        let request = MetadataRequest::default()
            .with_topics(Some(vec![topic]))
            .with_allow_auto_topic_creation(false);
        let metadata = self.call(&request, METADATA_VERSION).await?;
        let partition = metadata.topics.first().and_then(|topic| topic.partitions.first());
        let Some(partition) = partition else { return Ok(None) };
        let leader = metadata.brokers.iter().find(|broker| broker.node_id == partition.leader_id);
        Ok(leader.map(|broker| format!("{}:{}", broker.host.as_str(), broker.port)))
    }

    /// Reads a topic from its start, again and again. Returns the number of records.
    pub(crate) async fn read_in_a_loop(
        &mut self,
        topic: &str,
        until: Instant,
    ) -> anyhow::Result<i64> {
        let mut offset = 0;
        let mut count = 0;
        while Instant::now() < until {
            let (next, end) = self.fetch(topic, offset).await?;
            count += next - offset;
            offset = if next == end { 0 } else { next };
        }
        Ok(count)
    }

    /// Sends a request, and returns its response.
    pub(crate) async fn call<R: Request>(
        &mut self,
        request: &R,
        version: i16,
    ) -> anyhow::Result<R::Response> {
        self.write(&encode(request, version)?).await?;
        self.receive(version).await
    }

    /// Sends an encoded request without waiting for the response.
    pub(crate) async fn write(&mut self, request: &[u8]) -> anyhow::Result<()> {
        Ok(self.stream.write_all(request).await?)
    }

    /// Waits for the response to the oldest Produce request, and returns its error code.
    pub(crate) async fn produced(&mut self) -> anyhow::Result<i16> {
        let response: ProduceResponse = self.receive(PRODUCE_VERSION).await?;
        let found = response.responses.first().and_then(|topic| topic.partition_responses.first());
        Ok(found.context("the Produce response has no partition")?.error_code)
    }

    async fn receive<R: Decodable + HeaderVersion>(&mut self, version: i16) -> anyhow::Result<R> {
        self.fill(LENGTH_BYTES).await?;
        let length = self.response.get_u32() as usize;
        self.fill(length).await?;
        let mut response = self.response.split_to(length).freeze();
        ResponseHeader::decode(&mut response, R::header_version(version))?;
        R::decode(&mut response, version)
    }

    async fn fill(&mut self, length: usize) -> anyhow::Result<()> {
        self.response.reserve(length.saturating_sub(self.response.len()));
        while self.response.len() < length {
            let read = self.stream.read_buf(&mut self.response).await?;
            ensure!(read > 0, "the Kafka connection closed before the end of a response");
        }
        Ok(())
    }
}

/// Returns `false`, after a backoff, if the request must be retried.
pub(crate) async fn succeeded(code: i16, started: Instant) -> anyhow::Result<bool> {
    let Some(error) = ResponseError::try_from_code(code) else { return Ok(true) };
    if !error.is_retriable() || started.elapsed() >= RETRY_MAX {
        bail!("a Kafka request failed with {error:?}");
    }
    back_off().await;
    Ok(false)
}

/// Encodes a request with one batch.
pub(crate) fn produce_request<'a>(
    topic: &str,
    payloads: impl Iterator<Item = &'a str>,
    compression: Compression,
) -> anyhow::Result<Vec<u8>> {
    let records = record_batch(payloads, compression)?;
    let batch = PartitionProduceData::default().with_records(Some(records));
    let topic = TopicProduceData::default().with_name(name(topic)).with_partition_data(vec![batch]);
    let request = ProduceRequest::default()
        .with_acks(ACKS_ALL)
        .with_timeout_ms(PRODUCE_TIMEOUT_MS)
        .with_topic_data(vec![topic]);
    encode(&request, PRODUCE_VERSION)
}

fn record_batch<'a>(
    payloads: impl Iterator<Item = &'a str>,
    compression: Compression,
) -> anyhow::Result<Bytes> {
    let time = WallTime(u64::try_from(SystemTime::UNIX_EPOCH.elapsed()?.as_millis())?);
    let writer = BatchWriter::new(Offset(0), TimestampType::CreateTime, 0);
    let mut writer = writer.with_compression(compression);
    for (offset, payload) in (0..).map(Offset).zip(payloads) {
        let payload = Some(Bytes::copy_from_slice(payload.as_bytes()));
        writer.push(offset, time, &Message { payload, ..Message::default() });
    }
    Ok(writer.finish(Offset(0)))
}

/// Encodes a request with its length and header.
fn encode<R: Request>(request: &R, version: i16) -> anyhow::Result<Vec<u8>> {
    let header =
        RequestHeader::default().with_request_api_key(R::KEY).with_request_api_version(version);
    let mut body = BytesMut::new();
    header.encode(&mut body, R::header_version(version))?;
    request.encode(&mut body, version)?;
    Ok([&u32::try_from(body.len())?.to_be_bytes()[..], &body[..]].concat())
}

/// Decodes the records of the complete batches, which must not be compressed.
pub(crate) fn decode_records(mut batches: Bytes) -> anyhow::Result<Vec<Record>> {
    let mut records = Vec::new();
    while let Some(length) = first_batch_length(&batches) {
        records.extend(RecordBatchDecoder::decode(&mut batches.split_to(length))?.records);
    }
    Ok(records)
}

/// Returns the offset after the last complete record batch. Reads only the batches' headers.
fn next_offset(mut batches: &[u8]) -> Option<i64> {
    let mut next = None;
    while let Some(length) = first_batch_length(batches) {
        let (mut batch, rest) = batches.split_at(length);
        let mut delta = &batch[LAST_OFFSET_DELTA_AT..];
        next = Some(batch.get_i64() + i64::from(delta.get_i32()) + 1);
        batches = rest;
    }
    next
}

/// Returns the size of the first record batch, if it is complete. A response may cut its last one.
fn first_batch_length(batches: &[u8]) -> Option<usize> {
    let mut length_field = batches.get(BATCH_LENGTH_AT..BATCH_HEADER_BYTES)?;
    let length = BATCH_PREFIX_BYTES + length_field.get_u32() as usize;
    (length <= batches.len()).then_some(length)
}

pub(crate) fn name(topic: &str) -> TopicName {
    TopicName(StrBytes::from_string(topic.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_offset_follows_the_last_complete_batch() {
        let three = record_batch(["a", "b", "c"].into_iter(), Compression::None).expect("a batch");
        let five = record_batch(["d"; 5].into_iter(), Compression::None).expect("a batch");
        let both = [&three[..], &five[..]].concat();
        assert_eq!(next_offset(&both), Some(5));
        assert_eq!(next_offset(&both[..both.len() - 1]), Some(3));
        assert_eq!(next_offset(&[]), None);
    }
}
