//! The frame format used on a peer connection after the handshake.
//!
//! | Bytes | Field (little-endian) |
//! |---|---|
//! | 0–3 | body length |
//! | 4 | kind |
//! | 5 | lane |
//! | 6 | 1 if the body is compressed: its original length (4 bytes), then a zstd frame |
//! | 7 | 0 |
//! | 8–15 | request id |
//! | 16–19 | CRC32C of the body |
//! | 20–23 | CRC32C of the preceding 20 bytes |
//!
//! The header checksum covers the body checksum, and so the whole frame. It is verified before the
//! length is used, so a corrupt length cannot make the reader wait for bytes that never arrive.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use sprawl_core::checksum::crc32c;
use sprawl_core::small_limits::Limit;

use super::Lane;

/// Size of a frame header in bytes.
pub const HEADER_BYTES: usize = 24;
/// Bodies up to this size are copied out of the read buffer.
const SMALL_BYTES_MAX: usize = 4 << 10;
const CHECKED_BYTES: usize = HEADER_BYTES - 4;
/// Minimum body size for compression.
const COMPRESS_BYTES_MIN: Limit<usize> = Limit::new(1 << 10, "peer-compressed-bytes", &[100, 300]);
/// The zstd compression level, chosen for speed.
const COMPRESSION_LEVEL: i32 = 1;

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A one-way message.
    Tell,
    /// A request.
    Ask,
    /// The response to the request with this id.
    Answer,
    /// The request with this id will get no response. It may have taken effect.
    Unanswered,
    /// The request with this id was declined because its lane has no receiver.
    Unheard,
    /// The request with this id was declined because its lane is for cluster members only.
    Outsider,
    /// A keepalive.
    Alive,
    /// From the dialer: no more requests follow. From the acceptor: all of them were delivered.
    Drain,
}

const KINDS: [Kind; 8] = [
    Kind::Tell,
    Kind::Ask,
    Kind::Answer,
    Kind::Unanswered,
    Kind::Unheard,
    Kind::Outsider,
    Kind::Alive,
    Kind::Drain,
];

/// One frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The frame type.
    pub kind: Kind,
    /// The lane.
    pub lane: Lane,
    /// The request id, or 0 if there is none.
    pub id: u64,
    /// The payload.
    pub body: Bytes,
}

/// A frame decoding error. The connection is unusable afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadFrame {
    /// The header is corrupt.
    #[error("frame header checksum mismatch")]
    Header,
    /// A kind or lane that this build does not know.
    #[error("unknown frame kind or lane: kind {kind}, lane {lane}")]
    Unheard {
        /// The kind number.
        kind: u8,
        /// The lane number.
        lane: u8,
    },
    /// The body exceeds the lane's frame size limit.
    #[error("frame of {bytes} bytes exceeds the lane's limit")]
    TooLong {
        /// The size of the body.
        bytes: usize,
    },
    /// The body is corrupt.
    #[error("frame body checksum mismatch")]
    Body,
    /// The body could not be decompressed.
    #[error("failed to decompress the frame body")]
    Compression,
}

impl Frame {
    /// Creates a keepalive frame.
    pub(crate) fn alive() -> Self {
        Self { kind: Kind::Alive, lane: Lane::Control, id: 0, body: Bytes::new() }
    }

    /// The frame's uncompressed size on the wire, in bytes.
    pub(crate) fn wire_bytes(&self) -> usize {
        HEADER_BYTES + self.body.len()
    }

    /// Writes the frame header. Its length and checksum describe the body `compressed` if
    /// given, and otherwise the uncompressed body.
    ///
    /// # Panics
    ///
    /// If the body exceeds the lane's frame size limit, which the caller must have checked.
    pub fn put_header(&self, compressed: Option<&Bytes>, to: &mut BytesMut) {
        let body = compressed.unwrap_or(&self.body);
        let length = body.len();
        assert!(
            length <= self.lane.body_bytes_max(),
            "body of {length} bytes exceeds the lane's limit"
        );
        let start = to.len();
        to.put_u32_le(length as u32);
        to.put_u8(self.kind as u8);
        to.put_u8(self.lane.number());
        to.put_u8(compressed.is_some().into());
        to.put_u8(0);
        to.put_u64_le(self.id);
        to.put_u32_le(crc32c(body));
        let checksum = crc32c(&to[start..]);
        to.put_u32_le(checksum);
    }
}

/// Compresses frame bodies for low-bandwidth links, reusing one zstd context.
pub struct FrameCompressor(zstd_safe::CCtx<'static>);

impl Default for FrameCompressor {
    fn default() -> Self {
        Self(zstd_safe::CCtx::create())
    }
}

impl FrameCompressor {
    /// Compresses a frame's body. Returns `None` if it is short, or shrinks by an eighth or less.
    pub fn compress(&mut self, frame: &Frame) -> Option<Bytes> {
        let length = frame.body.len();
        if length < COMPRESS_BYTES_MIN.get() {
            return None;
        }
        let mut compressed = vec![0; 4 + zstd_safe::compress_bound(length)];
        compressed[..4].copy_from_slice(&(length as u32).to_le_bytes());
        let bytes = self.0.compress(&mut compressed[4..], &frame.body, COMPRESSION_LEVEL).ok()?;
        compressed.truncate(4 + bytes);
        (compressed.len() < length - length / 8).then(|| compressed.into())
    }
}

/// Returns the total size of the first frame, once its header is complete and valid.
#[must_use]
pub fn wanted_bytes(read: &[u8]) -> Option<usize> {
    let header = read.first_chunk::<HEADER_BYTES>()?;
    let (checked, mut checksum) = header.split_at(CHECKED_BYTES);
    let is_valid = crc32c(checked) == checksum.get_u32_le();
    is_valid.then(|| HEADER_BYTES + (&checked[..]).get_u32_le() as usize)
}

/// Removes the first frame from the read buffer. Returns `None` if it is incomplete.
///
/// # Errors
///
/// Returns [`BadFrame`] as soon as an invalid header or body is complete. Never panics on any
/// input.
pub fn take(read: &mut BytesMut) -> Result<Option<Frame>, BadFrame> {
    let Some(header) = read.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
    let (checked, mut checksum) = header.split_at(CHECKED_BYTES);
    if crc32c(checked) != checksum.get_u32_le() {
        return Err(BadFrame::Header);
    }
    let mut fields = checked;
    let bytes = fields.get_u32_le() as usize;
    let kind = fields.get_u8();
    let lane = fields.get_u8();
    let is_compressed = fields.get_u8() == 1;
    fields.advance(1);
    let id = fields.get_u64_le();
    let body_checksum = fields.get_u32_le();
    let named = KINDS.get(usize::from(kind)).copied().zip(Lane::of(lane));
    let Some((kind, lane)) = named else { return Err(BadFrame::Unheard { kind, lane }) };
    if bytes > lane.body_bytes_max() {
        return Err(BadFrame::TooLong { bytes });
    }
    if read.len() < HEADER_BYTES + bytes {
        return Ok(None);
    }
    read.advance(HEADER_BYTES);
    let body = read.split_to(bytes);
    // Copy a small body, so that it does not keep the whole read buffer alive.
    let small = bytes <= SMALL_BYTES_MAX;
    let body = if small { Bytes::copy_from_slice(&body) } else { body.freeze() };
    if crc32c(&body) != body_checksum {
        return Err(BadFrame::Body);
    }
    let body = if is_compressed { decompress_body(&body, lane)? } else { body };
    Ok(Some(Frame { kind, lane, id, body }))
}

fn decompress_body(compressed: &[u8], lane: Lane) -> Result<Bytes, BadFrame> {
    let (length, compressed) = compressed.split_first_chunk::<4>().ok_or(BadFrame::Compression)?;
    let length = u32::from_le_bytes(*length) as usize;
    if length > lane.body_bytes_max() {
        return Err(BadFrame::TooLong { bytes: length });
    }
    let mut body = vec![0; length];
    let decompressed = zstd_safe::decompress(&mut body[..], compressed);
    if decompressed == Ok(length) { Ok(body.into()) } else { Err(BadFrame::Compression) }
}
