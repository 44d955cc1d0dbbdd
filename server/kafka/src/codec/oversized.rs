//! Reads a produce request that is too large to keep, so that each of its batches can get an error.
//! A client whose connection closes would send the same request again.

use std::io;

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;
use sprawl_core::small_limits::Limit;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::batch::BATCH_HEADER_BYTES;

/// The maximum size of a request without its records, which is enough for 14,000 batches.
const KEPT_BYTES_MAX: usize = 1 << 20;
/// The number of bytes that are read and discarded at once.
const DISCARD_BYTES: Limit<usize> = Limit::new(64 << 10, "kafka-discard-bytes", &[100, 1_000]);
/// The first version with compact lengths and tagged fields, and the first with topic ids.
const FLEXIBLE_VERSION: i16 = 9;
const TOPIC_ID_VERSION: i16 = 13;

/// Reads the `length` bytes that follow a produce request's key and version. Returns a frame of the
/// same request, in which only the header is left of each batch.
pub(crate) async fn read_without_records(
    input: impl AsyncRead + Unpin,
    version: i16,
    length: usize,
) -> io::Result<Bytes> {
    let kept = [ApiKey::Produce as i16, version].map(i16::to_be_bytes).concat();
    let mut frame = Copier { input, unread: length, kept, is_flexible: false };
    // The correlation id, and the client id, whose length is never compact.
    frame.copy(4).await?;
    frame.copy_text().await?;
    frame.is_flexible = version >= FLEXIBLE_VERSION;
    frame.copy_tags().await?;
    // The transactional id, the acknowledgement mode and the timeout.
    frame.copy_text().await?;
    frame.copy(2 + 4).await?;
    for _topic in 0..frame.copy_length(4).await? {
        if version >= TOPIC_ID_VERSION {
            frame.copy(16).await?;
        } else {
            frame.copy_text().await?;
        }
        for _partition in 0..frame.copy_length(4).await? {
            frame.copy(4).await?;
            frame.copy_batch_header().await?;
            frame.copy_tags().await?;
        }
        frame.copy_tags().await?;
    }
    frame.copy(frame.unread).await?;
    Ok(frame.kept.into())
}

/// Copies the fields of one frame from a connection.
struct Copier<R> {
    input: R,
    unread: usize,
    kept: Vec<u8>,
    is_flexible: bool,
}

impl<R: AsyncRead + Unpin> Copier<R> {
    async fn copy_batch_header(&mut self) -> io::Result<()> {
        let start = self.kept.len();
        let length = self.copy_length(4).await?;
        let header = length.min(BATCH_HEADER_BYTES);
        self.kept.truncate(start);
        if self.is_flexible {
            self.kept.push(header as u8 + 1);
        } else {
            self.kept.extend((header as i32).to_be_bytes());
        }
        self.copy(header).await?;
        let end = self.kept.len();
        let step_bytes = DISCARD_BYTES.applied_to(length);
        for position in (header..length).step_by(step_bytes) {
            self.copy(step_bytes.min(length - position)).await?;
            self.kept.truncate(end);
        }
        Ok(())
    }

    async fn copy_text(&mut self) -> io::Result<()> {
        let length = self.copy_length(2).await?;
        self.copy(length).await?;
        Ok(())
    }

    async fn copy_tags(&mut self) -> io::Result<()> {
        if self.is_flexible {
            for _ in 0..self.copy_varint().await? {
                let _tag = self.copy_varint().await?;
                let length = self.copy_varint().await?;
                self.copy(length).await?;
            }
        }
        Ok(())
    }

    /// Copies a length that has `width` bytes unless it is compact. Null counts as 0.
    async fn copy_length(&mut self, width: usize) -> io::Result<usize> {
        if self.is_flexible {
            return Ok(self.copy_varint().await?.saturating_sub(1));
        }
        let bytes = self.copy(width).await?;
        if bytes[0] >= 0x80 {
            return Ok(0);
        }
        Ok(bytes.iter().fold(0_usize, |length, byte| (length << 8) | usize::from(*byte)))
    }

    async fn copy_varint(&mut self) -> io::Result<usize> {
        let mut value = 0_usize;
        for shift in [0_u32, 7, 14, 21, 28] {
            let byte = self.copy(1).await?[0];
            value |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(io::ErrorKind::InvalidData.into())
    }

    async fn copy(&mut self, count: usize) -> io::Result<&[u8]> {
        let start = self.kept.len();
        if count > self.unread || start + count > KEPT_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        self.unread -= count;
        self.kept.resize(start + count, 0);
        self.input.read_exact(&mut self.kept[start..]).await?;
        Ok(&self.kept[start..])
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use kafka_protocol::messages::ProduceRequest;
    use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};

    use super::*;
    use crate::codec::{decode_body, decode_head};

    /// Returns what follows the key and the version in a request with one batch of 70,000 bytes.
    fn request(version: i16) -> Vec<u8> {
        let is_flexible = version >= FLEXIBLE_VERSION;
        let mut frame = vec![0, 0, 0, 7, 0, 1, b'c'];
        if is_flexible {
            frame.extend([0, 0, 0, 1, 0, 0, 0, 0, 2]);
            frame.extend(if version >= TOPIC_ID_VERSION { vec![0_u8; 16] } else { vec![1] });
            frame.extend([2, 0, 0, 0, 5, 0xf1, 0xa2, 0x04]);
        } else {
            frame.extend([0xff, 0xff, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0]);
            frame.extend([1, 5, 70_000].map(i32::to_be_bytes).concat());
        }
        frame.resize(frame.len() + 70_000, 9);
        frame.resize(frame.len() + if is_flexible { 3 } else { 0 }, 0);
        frame
    }

    #[tokio::test]
    async fn only_the_header_of_a_batch_is_kept() {
        let header = Bytes::from(vec![9_u8; BATCH_HEADER_BYTES]);
        let batch = PartitionProduceData::default().with_index(5).with_records(Some(header));
        let topics = vec![TopicProduceData::default().with_partition_data(vec![batch])];
        for version in 3..=TOPIC_ID_VERSION {
            let sent = request(version);
            let read = read_without_records(&sent[..], version, sent.len()).await;
            let mut frame = read.expect("a valid request");
            let head = decode_head(&mut frame).expect("a valid header");
            let decoded: ProduceRequest = decode_body(&head, frame).expect("a valid body");
            assert_eq!(decoded.topic_data, topics, "version {version}");
            assert!(read_without_records(&sent[..], version, sent.len() - 9).await.is_err());
        }
    }
}
