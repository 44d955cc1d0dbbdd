//! Version 2 of ShareFetch and ShareAcknowledge, which `kafka-protocol` lacks.
//!
//! Its new request fields are dropped: every fetch obeys its record limit, and one that renews
//! locks asks for no records.

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;

use super::error::CodecError;
use super::schema::Walker;

/// The position of the lock timeout in the frame of a response without an error message.
const LOCK_TIMEOUT_AT: usize = 16;

/// Converts a request of version 2 to version 1.
pub(super) fn downgrade(key: i16, body: &[u8]) -> Result<Bytes, CodecError> {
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
