//! Decodes request frames.

use bytes::{Buf, Bytes};
use kafka_protocol::messages::{ApiKey, ProduceRequest};
use kafka_protocol::protocol::Request;

use super::apis::{APIS, Api, decode_checked};
use super::batch::{DecodedBatch, decode_batch};
use super::error::{BatchError, CodecError};
use super::schema::Walker;
use sprawl_core::records::Reader;

/// The header of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestHead {
    /// The API key, which may be unknown.
    pub key: i16,
    /// The API version.
    pub version: i16,
    /// The number that the response repeats.
    pub correlation_id: i32,
    /// The client id. A null id is empty, and invalid UTF-8 is replaced.
    pub client_id: String,
}

impl RequestHead {
    /// Returns the request's API, if it is supported in the request's version.
    #[must_use]
    pub(crate) fn supported(&self) -> Option<&'static Api> {
        let api = APIS.iter().find(|api| api.key as i16 == self.key)?;
        api.versions.contains(&self.version).then_some(api)
    }

    fn unsupported(&self) -> CodecError {
        CodecError::Unsupported(self.key, self.version)
    }
}

/// Removes the header from a frame without its length prefix. For an unsupported API or version,
/// it stops after the client id.
///
/// # Errors
///
/// Fails if the header is truncated or has too many tagged fields.
pub fn decode_head(frame: &mut Bytes) -> Result<RequestHead, CodecError> {
    let mut reader = Reader(&frame[..]);
    let head = read_head(&mut reader).ok_or(CodecError::Length)?;
    let is_flexible = head.supported().is_some_and(|api| api.is_flexible(head.version));
    let mut walker = Walker::new(reader.0, head.version, is_flexible);
    walker.skip_struct(&[])?;
    let length = frame.len() - walker.reader.0.len();
    frame.advance(length);
    Ok(head)
}

/// Decodes the body of a request, after checking every length in it. Ignores trailing bytes.
///
/// # Errors
///
/// Fails if the header is not that of a supported version of `R`, if the body is malformed, or if
/// it has too many array elements and tagged fields.
pub(crate) fn decode_body<R: Request>(
    head: &RequestHead,
    mut body: Bytes,
) -> Result<R, CodecError> {
    if head.key != R::KEY {
        return Err(head.unsupported());
    }
    check_bounds(head, &body)?;
    decode_checked(&mut body, head.version)
}

/// Decodes a frame of any supported API, for fuzzing. Returns the batches of a Produce request, and
/// discards everything else.
///
/// # Errors
///
/// Fails as [`decode_head`] and `decode_body` do.
pub fn decode_request(
    mut frame: Bytes,
) -> Result<Vec<Result<DecodedBatch, BatchError>>, CodecError> {
    let head = decode_head(&mut frame)?;
    if head.key != ApiKey::Produce as i16 {
        let api = check_bounds(&head, &frame)?;
        return (api.validate)(&mut frame, head.version).map(|()| Vec::new());
    }
    let request: ProduceRequest = decode_body(&head, frame)?;
    let partitions = request.topic_data.into_iter().flat_map(|topic| topic.partition_data);
    Ok(partitions.map(|data| decode_batch(data.records.unwrap_or_default())).collect())
}

fn read_head(reader: &mut Reader<'_>) -> Option<RequestHead> {
    Some(RequestHead {
        key: reader.int16()?,
        version: reader.int16()?,
        correlation_id: reader.int32()?,
        client_id: String::from_utf8_lossy(reader.string()?).into_owned(),
    })
}

fn check_bounds(head: &RequestHead, body: &[u8]) -> Result<&'static Api, CodecError> {
    let api = head.supported().ok_or_else(|| head.unsupported())?;
    Walker::new(body, head.version, api.is_flexible(head.version)).skip_struct(api.request)?;
    Ok(api)
}
