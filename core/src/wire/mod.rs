//! The codec for everything that is written to disk or sent to a peer.
//!
//! A frame is a one-byte format version followed by one value in bincode's variable-length
//! encoding. Lengths are checked against the limit before allocating, and trailing bytes are an
//! error. Message payloads bypass bincode: a log entry (`Record`) carries its payload after its
//! frame.
//!
//! That layout is positional. Types that must be able to gain fields use [`tagged`] instead.
//!
//! A frame is at most 64 MiB, or 1 GiB for partition state, which grows with the subscriptions.
//! Decoding never panics. An id or counter of 2⁶³ or more is corrupt regardless of the checksum, so
//! a decoded value can always be incremented.

pub mod tagged;

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::error::{DecodeError, EncodeError};
use bytes::BufMut;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::level::SAFE_DEFAULTS_LEVEL;

/// The format version that this build writes.
pub const FORMAT: u8 = 1;
/// Maximum size of a frame, in bytes.
pub const FRAME_BYTES_MAX: usize = 64 << 20;
/// Maximum size of a frame that holds a partition's state, which grows with its subscriptions and
/// their unacknowledged messages.
pub const STATE_BYTES_MAX: usize = 1 << 30;
/// Initial buffer capacity; most frames fit without reallocating.
const INITIAL_CAPACITY: usize = 64;

type Config<const BYTES_MAX: usize> = Configuration<LittleEndian, Varint, Limit<BYTES_MAX>>;
const fn config<const BYTES_MAX: usize>() -> Config<BYTES_MAX> {
    bincode::config::standard().with_limit::<BYTES_MAX>()
}

/// Error for bytes that cannot be decoded as a frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadFrame {
    /// The input is empty.
    #[error("the frame is empty")]
    Empty,
    /// The frame was written by a newer version of Sprawl.
    #[error("the frame has format {0}; this build reads up to format {FORMAT}")]
    Format(u8),
    /// The frame, or a length inside it, exceeds the limit.
    #[error("the frame is too long")]
    TooLong,
    /// The bytes do not encode the expected value, or there are trailing bytes.
    #[error("the frame is malformed: {0}")]
    Malformed(String),
}

/// Encodes one value as a frame.
///
/// # Panics
///
/// Panics if the frame exceeds [`FRAME_BYTES_MAX`]. Everything stored or sent has a lower limit.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut frame = Vec::with_capacity(INITIAL_CAPACITY);
    encode_into(value, &mut frame);
    frame
}

/// Returns the encoded size of a value, even if it exceeds the frame limits.
pub fn length<T: Serialize>(value: &T) -> usize {
    let config = config::<FRAME_BYTES_MAX>();
    let length = bincode::serde::encode_into_std_write(value, &mut std::io::sink(), config);
    length.expect("writing to a sink cannot fail")
}

/// Encodes one value as a frame and appends it to `bytes`.
///
/// # Panics
///
/// As [`encode`].
pub fn encode_into<T: Serialize>(value: &T, bytes: &mut impl BufMut) {
    write_frame::<FRAME_BYTES_MAX>(FORMAT, value, bytes);
}

/// Encodes a partition's state as a frame, with a higher size limit than [`encode`].
///
/// # Panics
///
/// Panics if the frame exceeds [`STATE_BYTES_MAX`].
pub fn encode_state<T: Serialize>(state: &T) -> Vec<u8> {
    encode_state_as(FORMAT, state)
}

/// Encodes a partition's state as a frame with the given format version.
pub(crate) fn encode_state_as<T: Serialize>(format: u8, state: &T) -> Vec<u8> {
    let mut frame = Vec::new();
    write_frame::<STATE_BYTES_MAX>(format, state, &mut frame);
    frame
}

fn write_frame<const BYTES_MAX: usize>(
    format: u8,
    value: &impl Serialize,
    bytes: &mut impl BufMut,
) {
    let mut writer = bytes.writer();
    writer.get_mut().put_u8(format);
    let config = config::<BYTES_MAX>();
    let length = match bincode::serde::encode_into_std_write(value, &mut writer, config) {
        Ok(length) => 1 + length,
        Err(error @ EncodeError::Io { .. }) => {
            unreachable!("writing to memory cannot fail: {error}")
        }
        Err(error) => panic!("value cannot be encoded: {error}"),
    };
    assert!(length <= BYTES_MAX, "frame of {length} bytes exceeds the limit");
}

/// Encodes one value with tagged fields if the cluster's feature level allows that.
///
/// # Panics
///
/// As [`encode`].
pub fn encode_at<T: Serialize>(level: u32, value: &T) -> Vec<u8> {
    if level >= SAFE_DEFAULTS_LEVEL { tagged::encode(value) } else { encode(value) }
}

/// Decodes a frame of [`encode_at`], at any level.
///
/// # Errors
///
/// As [`decode`].
pub fn decode_any<T: DeserializeOwned>(frame: &[u8]) -> Result<T, BadFrame> {
    if tagged::is_tagged(frame) { tagged::decode(frame) } else { decode(frame) }
}

/// Decodes the value in a positional frame.
///
/// # Errors
///
/// Returns [`BadFrame`] for invalid input; no input causes a panic.
pub fn decode<T: DeserializeOwned>(frame: &[u8]) -> Result<T, BadFrame> {
    read_frame::<FRAME_BYTES_MAX, T>(FORMAT, frame)
}

/// Decodes a frame written by [`encode_state`].
///
/// # Errors
///
/// As [`decode`].
pub fn decode_state<T: DeserializeOwned>(frame: &[u8]) -> Result<T, BadFrame> {
    decode_state_as(FORMAT, frame)
}

/// Decodes a partition's state from a frame with the given format version.
pub(crate) fn decode_state_as<T: DeserializeOwned>(
    format: u8,
    frame: &[u8],
) -> Result<T, BadFrame> {
    read_frame::<STATE_BYTES_MAX, T>(format, frame)
}

fn read_frame<const BYTES_MAX: usize, T: DeserializeOwned>(
    expected: u8,
    frame: &[u8],
) -> Result<T, BadFrame> {
    let (&format, body) = frame.split_first().ok_or(BadFrame::Empty)?;
    if format != expected {
        return Err(BadFrame::Format(format));
    }
    if frame.len() > BYTES_MAX {
        return Err(BadFrame::TooLong);
    }
    match bincode::serde::decode_from_slice::<T, _>(body, config::<BYTES_MAX>()) {
        Ok((value, read)) if read == body.len() => Ok(value),
        Ok((_, read)) => Err(BadFrame::Malformed(format!("{} trailing bytes", body.len() - read))),
        Err(DecodeError::LimitExceeded) => Err(BadFrame::TooLong),
        Err(error) => Err(BadFrame::Malformed(error.to_string())),
    }
}
