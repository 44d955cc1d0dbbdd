//! Record batches of message format 2. The library's own codec cannot repeat the name of a header,
//! or write a batch that breaks the format.

use anyhow::{Context as _, Result, ensure};
use bytes::{Buf as _, BufMut as _, Bytes};
use kafka_protocol::ResponseError::{self, CorruptMessage, InvalidRecord};
use kafka_protocol::records::Compression;
use sprawl_core::checksum::crc32c;

use super::{check_equal, sometimes};
use crate::plan::SimRng;
use crate::worlds::cluster::kafka::batches::{COMPRESSIONS, compress, decompress};

const MAGIC: u8 = 2;
const COMPRESSION_BITS: i16 = 0x07;
const APPEND_TIME_BIT: i16 = 0x08;
const TRANSACTIONAL_BIT: i16 = 0x10;
const CONTROL_BIT: i16 = 0x20;
/// The bytes between a batch's length and its attributes: leader epoch, version and checksum.
const UNCHECKED_BYTES: usize = 9;
/// The zeros at the end of a value that every compression type shrinks.
const PADDING_BYTES: usize = 600;
/// Some of these have a meaning in other protocols, but Kafka's headers are stored exactly.
const HEADER_NAMES: [&str; 6] = ["trace", "Trace", "", "größe", "content-type", "mqtt-qos"];
const HOUR_MS: i64 = 3_600_000;

/// The content of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) timestamp: i64,
    pub(super) key: Option<Bytes>,
    pub(super) value: Option<Bytes>,
    pub(super) headers: Vec<(Bytes, Option<Bytes>)>,
}

/// The producer of a batch, and the sequence number of its first record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sequence {
    pub(super) producer: i64,
    pub(super) epoch: i16,
    pub(super) first: i32,
}

/// A batch that a producer sends.
#[derive(Clone, Debug)]
pub(super) struct Batch {
    pub(super) records: Vec<Record>,
    pub(super) compression: Compression,
    pub(super) sequence: Option<Sequence>,
    pub(super) is_transactional: bool,
    pub(super) flaw: Option<Flaw>,
}

/// A way in which a batch breaks the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    Checksum,
    Truncated,
    Control,
    Miscounted,
    SentTwice,
    Missing,
}

/// A batch of a Fetch response.
pub(super) struct FetchedBatch {
    pub(super) last_offset: i64,
    pub(super) compression: Compression,
    pub(super) is_append_time: bool,
    /// The records with their offsets. A control batch has none for the application.
    pub(super) records: Vec<(i64, Record)>,
}

impl Record {
    /// Draws the records of a batch. Most batches have keys and timestamps that every topic takes.
    pub(super) fn draw_batch(rng: &mut SimRng, now: i64) -> Vec<Self> {
        let count = if rng.percent(3) { rng.range(20, 70) } else { rng.range(1, 5) };
        let keyless_percent = rng.pick(&[0, 0, 40]);
        let untimely_percent = rng.pick(&[0, 0, 30]);
        let draw = |_| {
            let timestamp = match rng.chance(untimely_percent) {
                true => rng.pick(&[0, now - 2 * HOUR_MS, now + 2 * HOUR_MS, now + 9 * HOUR_MS]),
                // Few values, so that several records have the same one.
                false => now / 1_000 * 1_000 + (rng.range(0, 40) as i64 - 20) * 500,
            };
            let key = sometimes(rng, 100 - keyless_percent, |rng| short_bytes(rng, 3));
            let header = |rng: &mut SimRng| {
                (rng.pick(&HEADER_NAMES).into(), sometimes(rng, 80, |rng| short_bytes(rng, 8)))
            };
            let headers = (0..rng.pick(&[0, 0, 1, 4])).map(|_| header(rng)).collect();
            Self { timestamp, key, value: sometimes(rng, 90, draw_value), headers }
        };
        (0..count).map(draw).collect()
    }

    /// A lower bound of the record's size in any encoding: its random bytes do not compress.
    pub(super) fn weight(&self) -> usize {
        self.value.iter().flatten().filter(|byte| **byte != 0).count()
    }

    pub(super) fn is_compressible(&self) -> bool {
        self.value.as_ref().is_some_and(|value| value.ends_with(&[0; PADDING_BYTES]))
    }

    fn encode(&self, position: usize, base_timestamp: i64, out: &mut Vec<u8>) {
        let mut body = vec![0];
        put_varint(&mut body, self.timestamp - base_timestamp);
        put_varint(&mut body, position as i64);
        put_bytes(&mut body, self.key.as_deref());
        put_bytes(&mut body, self.value.as_deref());
        put_varint(&mut body, self.headers.len() as i64);
        for (name, value) in &self.headers {
            put_bytes(&mut body, Some(name));
            put_bytes(&mut body, value.as_deref());
        }
        put_bytes(out, Some(&body));
    }

    /// Returns a record whose offset and timestamp are relative to those of its batch.
    fn decode(records: &mut Bytes) -> Result<(i64, Self)> {
        let mut body = take_bytes(records)?.context("a record is null")?;
        body.try_get_u8()?;
        let timestamp = take_varint(&mut body)?;
        let position = take_varint(&mut body)?;
        let key = take_bytes(&mut body)?;
        let value = take_bytes(&mut body)?;
        let mut headers = Vec::new();
        for _ in 0..take_varint(&mut body)? {
            let name = take_bytes(&mut body)?.context("the name of a header is null")?;
            headers.push((name, take_bytes(&mut body)?));
        }
        ensure!(body.is_empty(), "a record is longer than its fields");
        Ok((position, Self { timestamp, key, value, headers }))
    }
}

impl Batch {
    /// Returns the field `records` of a Produce request.
    pub(super) fn encode(&self) -> Option<Bytes> {
        let base_timestamp = self.records[0].timestamp;
        let mut plain = Vec::new();
        for (position, record) in self.records.iter().enumerate() {
            record.encode(position, base_timestamp, &mut plain);
        }
        let count = self.records.len() as i32 + i32::from(self.flaw == Some(Flaw::Miscounted));
        let transactional = if self.is_transactional { TRANSACTIONAL_BIT } else { 0 };
        let control = if self.flaw == Some(Flaw::Control) { CONTROL_BIT } else { 0 };
        let sequence = self.sequence.unwrap_or(Sequence { producer: -1, epoch: -1, first: -1 });
        let mut checked = Vec::new();
        checked.put_i16(self.compression as i16 | transactional | control);
        checked.put_i32(count - 1);
        checked.put_i64(base_timestamp);
        checked.put_i64(self.records.iter().map(|one| one.timestamp).fold(0, i64::max));
        checked.put_i64(sequence.producer);
        checked.put_i16(sequence.epoch);
        checked.put_i32(sequence.first);
        checked.put_i32(count);
        checked.extend(compress(&plain, self.compression));

        let mut batch = Vec::new();
        batch.put_i64(0);
        batch.put_i32((UNCHECKED_BYTES + checked.len()) as i32);
        batch.put_i32(-1);
        batch.put_u8(MAGIC);
        batch.put_u32(crc32c(&checked) ^ u32::from(self.flaw == Some(Flaw::Checksum)));
        batch.extend(checked);
        match self.flaw {
            Some(Flaw::Missing) => return None,
            Some(Flaw::Truncated) => batch.truncate(batch.len() - 1),
            Some(Flaw::SentTwice) => batch.extend_from_within(..),
            Some(Flaw::Checksum | Flaw::Control | Flaw::Miscounted) | None => {}
        }
        Some(batch.into())
    }
}

impl Flaw {
    pub(super) const ALL: [Self; 6] = [
        Self::Checksum,
        Self::Truncated,
        Self::Control,
        Self::Miscounted,
        Self::SentTwice,
        Self::Missing,
    ];

    pub(super) fn error(self) -> ResponseError {
        match self {
            Self::Checksum | Self::Truncated => CorruptMessage,
            Self::Control | Self::Miscounted | Self::SentTwice | Self::Missing => InvalidRecord,
        }
    }
}

impl FetchedBatch {
    /// Decodes the records of a partition, and checks each header against its batch.
    pub(super) fn decode_all(mut bytes: Bytes) -> Result<Vec<Self>> {
        let mut batches = Vec::new();
        while !bytes.is_empty() {
            let base_offset = bytes.try_get_i64()?;
            let length = bytes.try_get_u32()? as usize;
            ensure!(length <= bytes.len(), "the batch at offset {base_offset} is truncated");
            let batch = Self::decode(base_offset, bytes.split_to(length));
            batches.push(batch.with_context(|| format!("the batch at offset {base_offset}"))?);
        }
        Ok(batches)
    }

    fn decode(base_offset: i64, mut batch: Bytes) -> Result<Self> {
        check_equal("the leader epoch", batch.try_get_i32()?, -1)?;
        check_equal("the format", batch.try_get_u8()?, MAGIC)?;
        check_equal("the checksum", batch.try_get_u32()?, crc32c(&batch))?;
        let attributes = batch.try_get_i16()?;
        let last_offset = base_offset + i64::from(batch.try_get_i32()?);
        let base_timestamp = batch.try_get_i64()?;
        let max_timestamp = batch.try_get_i64()?;
        let _producer = (batch.try_get_i64()?, batch.try_get_i16()?, batch.try_get_i32()?);
        let count = batch.try_get_i32()?;
        let compression = COMPRESSIONS.get((attributes & COMPRESSION_BITS) as usize);
        let compression = *compression.context("the compression type does not exist")?;
        let is_append_time = attributes & APPEND_TIME_BIT != 0;
        let mut plain = decompress(&batch, compression);
        let mut records = Vec::new();
        for _ in 0..count {
            let (position, mut record) = Record::decode(&mut plain)?;
            record.timestamp =
                if is_append_time { max_timestamp } else { base_timestamp + record.timestamp };
            records.push((base_offset + position, record));
        }
        ensure!(plain.is_empty(), "it has more than its {count} records");
        check_equal("the last offset", Some(last_offset), records.last().map(|(at, _)| *at))?;
        let highest = records.iter().map(|(_, record)| record.timestamp).max();
        check_equal("the highest timestamp", Some(max_timestamp), highest)?;
        if attributes & CONTROL_BIT != 0 {
            records.clear();
        }
        Ok(Self { last_offset, compression, is_append_time, records })
    }
}

/// Draws up to `length_max` random bytes.
pub(super) fn short_bytes(rng: &mut SimRng, length_max: u64) -> Bytes {
    let length = rng.range(0, length_max);
    rng.bytes(length as usize).into()
}

fn draw_value(rng: &mut SimRng) -> Bytes {
    let length_max = if rng.percent(2) { 5_000 } else { rng.pick(&[0, 20, 20, 20, 300]) };
    let mut value = short_bytes(rng, length_max).to_vec();
    if rng.percent(15) {
        value.extend([0; PADDING_BYTES]);
    }
    value.into()
}

fn put_varint(out: &mut Vec<u8>, number: i64) {
    let mut rest = ((number << 1) ^ (number >> 63)).cast_unsigned();
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

fn put_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    put_varint(out, bytes.map_or(-1, |bytes| bytes.len() as i64));
    out.extend_from_slice(bytes.unwrap_or_default());
}

fn take_varint(bytes: &mut Bytes) -> Result<i64> {
    let mut zigzag = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = bytes.try_get_u8()?;
        zigzag |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
}

fn take_bytes(bytes: &mut Bytes) -> Result<Option<Bytes>> {
    let Ok(length) = usize::try_from(take_varint(bytes)?) else { return Ok(None) };
    ensure!(length <= bytes.len(), "a field of a record is truncated");
    Ok(Some(bytes.split_to(length)))
}
