//! Compresses the records of a batch, and decompresses them up to a limit.

use std::io::{Read, Write};

use bytes::Bytes;
use lz4_flex::frame::{BlockSize, FrameDecoder, FrameEncoder, FrameInfo};
use serde::{Deserialize, Serialize};
use zstd_safe::{DCtx, DParameter, InBuffer, OutBuffer};

use super::{Reader, RecordsError};

/// The window of zstd's highest level. The decoder touches only as much of it as it has output.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;
/// The ratio that is tried for a frame that does not declare its size, and the largest such try.
const ZSTD_RATIO_GUESS: u64 = 12;
const ZSTD_SINGLE_PASS_BYTES_MAX: u64 = 1 << 20;
/// The smallest step by which the output grows.
const GROWTH_BYTES_MIN: usize = 4 << 10;
/// A bound on snappy's ratio: its densest element yields 64 bytes from 3.
const SNAPPY_RATIO_MAX: usize = 22;
/// The start of snappy-java's framing. Two 32-bit version numbers follow.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";

const CORRUPT: RecordsError = RecordsError::Corrupt;

/// A compression type. Its value is the one in the attributes of a record batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Compression {
    /// No compression.
    #[default]
    None = 0,
    /// gzip.
    Gzip = 1,
    /// Snappy.
    Snappy = 2,
    /// LZ4 frames.
    Lz4 = 3,
    /// Zstandard.
    Zstd = 4,
}

impl Compression {
    /// All types, in the order of their values.
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// The name in a topic's settings.
    #[must_use]
    pub fn name(self) -> &'static str {
        ["uncompressed", "gzip", "snappy", "lz4", "zstd"][self as usize]
    }

    /// The type with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name() == name)
    }
}

/// Compresses records at the fastest level. Returns `None` unless that makes them smaller.
#[must_use]
pub fn compress(compression: Compression, records: &[u8]) -> Option<Vec<u8>> {
    let output = match compression {
        Compression::None => return None,
        Compression::Gzip => {
            let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            gzip.write_all(records).ok()?;
            gzip.finish().ok()?
        }
        Compression::Snappy => snap::raw::Encoder::new().compress_vec(records).ok()?,
        Compression::Lz4 => {
            let info = FrameInfo::new().block_size(BlockSize::Max64KB);
            let mut lz4 = FrameEncoder::with_frame_info(info, Vec::new());
            lz4.write_all(records).ok()?;
            lz4.finish().ok()?
        }
        Compression::Zstd => {
            let mut output = vec![0_u8; zstd_safe::compress_bound(records.len())];
            let size = zstd_safe::compress(&mut output[..], records, 1).ok()?;
            output.truncate(size);
            output
        }
    };
    (output.len() < records.len()).then_some(output)
}

/// Decompresses bytes, without allocating much more than `limit`.
///
/// # Errors
///
/// Returns [`RecordsError::TooLarge`] if the result exceeds `limit`, and [`RecordsError::Corrupt`]
/// for invalid input.
pub fn decompress(
    compression: Compression,
    records: Bytes,
    limit: usize,
) -> Result<Bytes, RecordsError> {
    let output = match compression {
        Compression::None => return Ok(records),
        Compression::Gzip => read_stream(flate2::bufread::MultiGzDecoder::new(&records[..]), limit),
        Compression::Snappy => snappy(&records, limit),
        Compression::Lz4 => read_stream(FrameDecoder::new(&records[..]), limit),
        Compression::Zstd => zstd(&records, limit),
    };
    output.map(Bytes::from)
}

fn read_stream(mut decoder: impl Read, limit: usize) -> Result<Vec<u8>, RecordsError> {
    collect(limit, |space| decoder.read(space).ok())
}

/// Collects a decoder's output. `fill` returns the number of bytes that it wrote, which is zero at
/// the end, or `None` for corrupt input.
fn collect(
    limit: usize,
    mut fill: impl FnMut(&mut [u8]) -> Option<usize>,
) -> Result<Vec<u8>, RecordsError> {
    let mut output = Vec::<u8>::new();
    let mut length = 0_usize;
    while length <= limit {
        if length == output.len() {
            let doubled = (length * 2).max(GROWTH_BYTES_MIN);
            // A buffer of exactly the limit would be copied again for one more byte.
            let size = if doubled < limit { doubled } else { limit + 1 };
            output.reserve_exact(size - length);
            output.resize(size, 0);
        }
        let written = fill(&mut output[length..]).ok_or(CORRUPT)?;
        if written == 0 {
            output.truncate(length);
            return Ok(output);
        }
        length += written;
    }
    Err(RecordsError::TooLarge)
}

fn zstd(compressed: &[u8], limit: usize) -> Result<Vec<u8>, RecordsError> {
    let mut context = DCtx::create();
    // A single pass needs no window, and copies nothing. It fails if the output does not fit.
    let declared = zstd_safe::get_frame_content_size(compressed).ok().flatten();
    let likely = declared.unwrap_or(ZSTD_RATIO_GUESS * compressed.len() as u64);
    if likely <= ZSTD_SINGLE_PASS_BYTES_MAX && is_one_frame_with_small_window(compressed) {
        let mut output = vec![0_u8; limit.min(likely as usize)];
        if let Ok(size @ 1..) = context.decompress(&mut output[..], compressed) {
            output.truncate(size);
            output.shrink_to_fit();
            return Ok(output);
        }
        context = DCtx::create();
    }
    context.set_parameter(DParameter::WindowLogMax(ZSTD_WINDOW_LOG_MAX)).map_err(|_| CORRUPT)?;
    let mut input = InBuffer::around(compressed);
    let mut is_frame_complete = false;
    collect(limit, |space| {
        let mut output = OutBuffer::around(space);
        while output.pos() == 0 && !(is_frame_complete && input.pos() == compressed.len()) {
            is_frame_complete = context.decompress_stream(&mut output, &mut input).ok()? == 0;
            if output.pos() == 0 && !is_frame_complete && input.pos() == compressed.len() {
                return None;
            }
        }
        Some(output.pos())
    })
}

/// A single pass does not check the size of the window, which consumers must be able to allocate.
fn is_one_frame_with_small_window(compressed: &[u8]) -> bool {
    // The magic number, the frame header descriptor and the window descriptor (RFC 8878).
    let [_, _, _, _, flags, window, ..] = compressed else { return false };
    let is_single_segment = flags & 0x20 != 0;
    let window_log = 10 + u32::from(window >> 3);
    (is_single_segment || window_log < ZSTD_WINDOW_LOG_MAX)
        && zstd_safe::find_frame_compressed_size(compressed) == Ok(compressed.len())
}

/// Decompresses one raw block, as librdkafka writes it, or the framed blocks of the Java client.
fn snappy(compressed: &[u8], limit: usize) -> Result<Vec<u8>, RecordsError> {
    let mut output = Vec::new();
    if !compressed.starts_with(XERIAL_MAGIC) {
        append_snappy_block(compressed, &mut output, limit)?;
        return Ok(output);
    }
    let mut reader = Reader(compressed);
    while !reader.0.is_empty() {
        if reader.0.starts_with(XERIAL_MAGIC) {
            reader.take(XERIAL_MAGIC.len() + 8).ok_or(CORRUPT)?;
            continue;
        }
        let length = reader.array().map(u32::from_be_bytes).ok_or(CORRUPT)?;
        append_snappy_block(reader.take(length as usize).ok_or(CORRUPT)?, &mut output, limit)?;
    }
    Ok(output)
}

fn append_snappy_block(
    block: &[u8],
    output: &mut Vec<u8>,
    limit: usize,
) -> Result<(), RecordsError> {
    let start = output.len();
    let length = snap::raw::decompress_len(block).map_err(|_| CORRUPT)?;
    if length > block.len().saturating_mul(SNAPPY_RATIO_MAX) {
        return Err(CORRUPT);
    }
    if length > limit - start {
        return Err(RecordsError::TooLarge);
    }
    if start + length > output.capacity() {
        output.reserve_exact(start.clamp(length, limit - start));
    }
    output.resize(start + length, 0);
    let written = snap::raw::Decoder::new().decompress(block, &mut output[start..]);
    written.map(|_| ()).map_err(|_| CORRUPT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_frame_with_a_large_window_is_corrupt() {
        let frame = |log: u8| vec![0x28, 0xb5, 0x2f, 0xfd, 0, (log - 10) << 3, 9, 0, 0, b'a'];
        for log in [20, 27] {
            assert_eq!(zstd(&frame(log), 100), Ok(vec![b'a']));
        }
        assert_eq!(zstd(&frame(28), 100), Err(CORRUPT));
        assert_eq!(zstd(&[frame(20), frame(28)].concat(), 100), Err(CORRUPT));
    }
}
