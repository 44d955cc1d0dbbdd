//! The versions of Kafka 4.2 that `kafka-protocol` lacks: 2 of ShareFetch and ShareAcknowledge, and
//! 1 of DescribeShareGroupOffsets.
//!
//! New request fields are dropped: every fetch obeys its record limit, and one that renews
//! locks asks for no records.

use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, DescribeShareGroupOffsetsResponse};
use kafka_protocol::protocol::Encodable;

use super::error::CodecError;
use super::request::RequestHead;
use super::response::{encode_error, encode_response, splice};
use super::schema::Walker;

/// The position of the lock timeout in the frame of a response without an error message.
const LOCK_TIMEOUT_AT: usize = 16;
/// The size of an error code, an absent error message and absent tagged fields.
const NO_ERROR_BYTES: usize = 4;

/// Converts a request to the previous version.
pub(super) fn downgrade(key: i16, body: &[u8]) -> Result<Bytes, CodecError> {
    if key == ApiKey::DescribeShareGroupOffsets as i16 {
        return Ok(Bytes::copy_from_slice(body));
    }
    let mut walker = Walker::new(body, 2, true);
    // The group and the member.
    for _ in 0..2 {
        let length = walker.length()?;
        walker.reader.take(length).ok_or(CodecError::Length)?;
    }
    let (numbers, added) = if key == ApiKey::ShareFetch as i16 { (6, 2) } else { (1, 1) };
    let at = body.len() - walker.reader.0.len() + 4 * numbers;
    let rest = body.get(at + added..).ok_or(CodecError::Length)?;
    Ok([&body[..at], rest].concat().into())
}

/// Converts the frame of a ShareAcknowledge response of version 1 to version 2.
pub(crate) fn add_lock_timeout(frame: &[u8], millis: i32) -> Bytes {
    let (head, rest) = frame.split_at(LOCK_TIMEOUT_AT);
    assert_eq!(head.last(), Some(&0), "the response has no error message");
    [&(frame.len() as u32).to_be_bytes(), &head[4..], &millis.to_be_bytes(), rest].concat().into()
}

/// Encodes a DescribeShareGroupOffsets response without error messages. From version 1, each
/// partition gets its element of `lags`.
pub(crate) fn encode_share_offsets(
    head: &RequestHead,
    response: &DescribeShareGroupOffsetsResponse,
    lags: &[i64],
) -> Result<Bytes, CodecError> {
    let frame = encode_response(&RequestHead { version: 0, ..head.clone() }, response)?;
    if head.version == 0 {
        return Ok(frame);
    }
    // A lag precedes the error of its partition. Positions are known from the end of each list.
    let mut group_end = frame.len() - 1;
    let mut positions = Vec::new();
    for group in response.groups.iter().rev() {
        let mut topic_end = group_end - NO_ERROR_BYTES;
        for topic in group.topics.iter().rev() {
            let mut end = topic_end - 1;
            for partition in topic.partitions.iter().rev() {
                positions.push(end - NO_ERROR_BYTES);
                end -= partition.compute_size(0).map_err(encode_error)?;
            }
            topic_end -= topic.compute_size(0).map_err(encode_error)?;
        }
        group_end -= group.compute_size(0).map_err(encode_error)?;
    }
    let lags = lags.iter().map(|lag| Bytes::copy_from_slice(&lag.to_be_bytes()));
    let mut frame = splice(frame, positions.into_iter().rev().zip(lags).collect()).concat();
    let length = i32::try_from(frame.len() - 4).map_err(encode_error)?;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    Ok(frame.into())
}
