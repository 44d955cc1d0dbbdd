//! Encodes response frames, each with its length prefix.

use std::fmt::Display;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{ApiKey, ApiVersionsResponse, FetchResponse};
use kafka_protocol::protocol::{Encodable, HeaderVersion};

use super::apis::APIS;
use super::error::CodecError;
use super::request::RequestHead;
use super::schema::Walker;

/// Encodes the response to a request.
///
/// # Errors
///
/// Fails if the response sets a field that the request's version lacks, or is too large.
pub(crate) fn encode_response<R: Encodable + HeaderVersion>(
    head: &RequestHead,
    response: &R,
) -> Result<Bytes, CodecError> {
    let body_bytes = response.compute_size(head.version).map_err(encode_error)?;
    // The length, the correlation id, and the number of tagged fields.
    let mut frame = BytesMut::with_capacity(4 + 4 + 1 + body_bytes);
    frame.put_i32(0);
    frame.put_i32(head.correlation_id);
    if R::header_version(head.version) >= 1 {
        frame.put_u8(0);
    }
    response.encode(&mut frame, head.version).map_err(encode_error)?;
    let length = i32::try_from(frame.len() - 4).map_err(encode_error)?;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    Ok(frame.freeze())
}

/// Encodes a Fetch response in parts, without copying its records. Each partition that has records
/// holds only their first part; `rests` has the other parts of those partitions, in order.
pub(crate) fn encode_fetch(
    head: &RequestHead,
    response: &FetchResponse,
    mut rests: Vec<Vec<Bytes>>,
) -> Result<Vec<Bytes>, CodecError> {
    let is_flexible = FetchResponse::header_version(head.version) > 0;
    // In a flexible version, each structure ends with a byte for its absent tagged fields.
    let tags = usize::from(is_flexible);
    let mut frame = encode_response(head, response)?;
    let mut topic_end = frame.len() - tags;
    let mut reversed = Vec::new();
    // Topics end the response, partitions end a topic, and records end a partition.
    for topic in response.responses.iter().rev() {
        let mut end = topic_end - tags;
        for partition in topic.partitions.iter().rev() {
            if let Some(first) = partition.records.as_ref().filter(|first| !first.is_empty()) {
                let rest = rests.pop().expect("each partition with records has its parts");
                let size = first.len() + rest.iter().map(Bytes::len).sum::<usize>();
                reversed.push(frame.split_off(end - tags));
                reversed.extend(rest.into_iter().rev());
                reversed.extend([first.clone(), encode_length(size, is_flexible)?]);
                frame.truncate(
                    frame.len() - first.len() - encode_length(first.len(), is_flexible)?.len(),
                );
            }
            end -= partition.compute_size(head.version).map_err(encode_error)?;
        }
        topic_end -= topic.compute_size(head.version).map_err(encode_error)?;
    }
    if reversed.is_empty() {
        return Ok(vec![frame]);
    }
    reversed.push(frame.slice(4..));
    reversed.push(encode_length(reversed.iter().map(Bytes::len).sum(), false)?);
    Ok(reversed.into_iter().rev().filter(|part| !part.is_empty()).collect())
}

fn encode_length(length: usize, is_compact: bool) -> Result<Bytes, CodecError> {
    let fixed = i32::try_from(length).map_err(encode_error)?;
    if !is_compact {
        return Ok(Bytes::copy_from_slice(&fixed.to_be_bytes()));
    }
    let mut rest = length + 1;
    let mut bytes = Vec::new();
    while rest >= 0x80 {
        bytes.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    bytes.push(rest as u8);
    Ok(bytes.into())
}

/// Splits bytes into parts, with other parts inserted at ascending positions.
pub(super) fn splice(bytes: Bytes, inserted: Vec<(usize, Bytes)>) -> Vec<Bytes> {
    let mut parts = Vec::with_capacity(2 * inserted.len() + 1);
    let mut from = 0;
    for (position, part) in inserted {
        parts.extend([bytes.slice(from..position), part]);
        from = position;
    }
    parts.push(bytes.slice(from..));
    parts.retain(|part| !part.is_empty());
    parts
}

/// Returns the supported APIs, without features.
pub(crate) fn api_versions() -> ApiVersionsResponse {
    let versions = APIS.iter().map(|api| {
        ApiVersion::default()
            .with_api_key(api.key as i16)
            .with_min_version(api.first_advertised())
            .with_max_version(*api.versions.end())
    });
    ApiVersionsResponse::default().with_api_keys(versions.collect())
}

/// Encodes `UNSUPPORTED_VERSION` for a request whose API or version is not supported.
///
/// ApiVersions is answered in the layout of version 0, and Produce 0 to 2 in their own layouts.
/// Every other response is the error code and an empty array.
#[must_use]
pub fn encode_unsupported(head: &RequestHead, body: Bytes) -> Bytes {
    let is_old_produce = head.key == ApiKey::Produce as i16 && (0..=2).contains(&head.version);
    let rejection = if is_old_produce { reject_produce(head.version, &body) } else { None };
    let response = rejection.unwrap_or_else(|| {
        let apis = if head.key == ApiKey::ApiVersions as i16 { APIS } else { &[] };
        let mut response = Vec::new();
        response.put_i16(ResponseError::UnsupportedVersion.code());
        response.put_i32(apis.len() as i32);
        for api in apis {
            response.put_i16(api.key as i16);
            response.put_i16(api.first_advertised());
            response.put_i16(*api.versions.end());
        }
        response
    });
    let length = (4 + response.len() as u32).to_be_bytes();
    [&length[..], &head.correlation_id.to_be_bytes()[..], &response[..]].concat().into()
}

/// Rejects each partition of a Produce request of version 0 to 2. `None` if it is malformed.
fn reject_produce(version: i16, body: &[u8]) -> Option<Vec<u8>> {
    let mut walker = Walker::new(body, version, false);
    let mut response = Vec::new();
    let _acks = walker.reader.int16()?;
    let _timeout = walker.reader.int32()?;
    let topics = walker.count().ok()?;
    response.put_i32(topics as i32);
    for _ in 0..topics {
        let name = walker.reader.string()?;
        response.put_i16(name.len() as i16);
        response.put_slice(name);
        let partitions = walker.count().ok()?;
        response.put_i32(partitions as i32);
        for _ in 0..partitions {
            response.put_i32(walker.reader.int32()?);
            let records_bytes = walker.length().ok()?;
            walker.reader.take(records_bytes)?;
            response.put_i16(ResponseError::UnsupportedVersion.code());
            response.put_i64(-1); // Base offset.
            if version >= 2 {
                response.put_i64(-1); // Append time.
            }
        }
    }
    if version >= 1 {
        response.put_i32(0); // Throttle time.
    }
    Some(response)
}

fn encode_error(error: impl Display) -> CodecError {
    CodecError::Encode(error.to_string())
}
