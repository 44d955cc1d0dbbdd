//! The encoding of record batches, in every compression type.

use std::fmt;
use std::io::{Read, Write};

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::ProduceRequest;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::records::{
    Compression, Record, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use serde_json::{Value, json};

use super::connection::{text, topic_name};
use crate::invariants::kafka::{FetchedRecord, SPLIT, TopicPartition};

pub(in crate::worlds::cluster) const COMPRESSIONS: [Compression; 5] = [
    Compression::None,
    Compression::Gzip,
    Compression::Snappy,
    Compression::Lz4,
    Compression::Zstd,
];
/// The start of the keys in the split topic, which makes them MQTT topic names.
pub(super) const MQTT_PREFIX: &str = "kafka/";
/// The create time of most records, in milliseconds.
pub(super) const CREATE_TIME: i64 = 1_700_000_000_000;
/// The header that holds the id of a tombstone.
const ID_HEADER: &str = "id";

/// A producer id and epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProducerEpoch {
    pub(super) id: i64,
    pub(super) epoch: i16,
}

impl fmt::Display for ProducerEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "producer {} with epoch {}", self.id, self.epoch)
    }
}

/// The content of a record.
#[derive(Clone, Copy)]
pub(super) struct NewRecord {
    pub(super) id: u64,
    pub(super) key: u64,
    pub(super) is_tombstone: bool,
    pub(super) created: i64,
}

/// The properties that the records of a batch share.
pub(super) struct BatchHeader {
    pub(super) partition: TopicPartition,
    pub(super) producer: ProducerEpoch,
    pub(super) sequence: i32,
    pub(super) is_transactional: bool,
    pub(super) compression: Compression,
}

impl NewRecord {
    pub(super) fn new(id: u64, key: u64) -> Self {
        Self { id, key, is_tombstone: false, created: CREATE_TIME }
    }
}

impl BatchHeader {
    /// Returns a request with one batch.
    pub(super) fn request(&self, contents: &[NewRecord]) -> ProduceRequest {
        let records: Vec<_> = (0..).zip(contents).map(|(at, one)| self.record(at, one)).collect();
        let mut encoded = BytesMut::new();
        let options = RecordEncodeOptions { version: 2, compression: self.compression };
        let compressor = |plain: &mut BytesMut, batch: &mut BytesMut, compression| {
            batch.put_slice(&compress(plain, compression));
            Ok(())
        };
        RecordBatchEncoder::encode_with_custom_compression(
            &mut encoded,
            &records,
            &options,
            Some(compressor),
        )
        .expect("the records are valid");
        let data = PartitionProduceData::default()
            .with_index(self.partition.1)
            .with_records(Some(encoded.freeze()));
        let topic = TopicProduceData::default()
            .with_name(topic_name(self.partition.0))
            .with_partition_data(vec![data]);
        ProduceRequest::default()
            .with_transactional_id(None)
            .with_acks(-1)
            .with_timeout_ms(5_000)
            .with_topic_data(vec![topic])
    }

    fn record(&self, position: i32, content: &NewRecord) -> Record {
        let NewRecord { id, key, is_tombstone, created } = *content;
        let (key, value) = match self.partition.0 {
            SPLIT => (format!("{MQTT_PREFIX}k{key}"), json!({"id": id}).to_string().into()),
            _ => (format!("k{key}"), Bytes::copy_from_slice(&id.to_be_bytes())),
        };
        let header = is_tombstone.then(|| (text(ID_HEADER), Some(value.clone())));
        Record {
            transactional: self.is_transactional,
            control: false,
            delete_horizon: false,
            partition_leader_epoch: -1,
            producer_id: self.producer.id,
            producer_epoch: self.producer.epoch,
            timestamp_type: TimestampType::Creation,
            offset: position.into(),
            sequence: self.sequence + position,
            timestamp: created,
            key: Some(key.into()),
            value: (!is_tombstone).then_some(value),
            headers: header.into_iter().collect(),
        }
    }
}

/// Returns the id in a value, which is either eight bytes or, for SQL, a JSON object.
pub(super) fn record_id(value: &[u8]) -> u64 {
    let id = match value.first() {
        Some(b'{') => serde_json::from_slice::<Value>(value).ok().and_then(|it| it["id"].as_u64()),
        _ => value.try_into().ok().map(u64::from_be_bytes),
    };
    id.unwrap_or_else(|| panic!("no producer has written the value \"{}\"", value.escape_ascii()))
}

/// Returns the records from offset `from` on, and the offset after the last batch.
pub(super) fn decode_batches(mut batches: Bytes, from: i64) -> (Vec<FetchedRecord>, i64) {
    let mut records = Vec::new();
    let mut next = from;
    while !batches.is_empty() {
        let decompressor = |packed: &mut Bytes, compression| Ok(decompress(packed, compression));
        let batch =
            RecordBatchDecoder::decode_with_custom_compression(&mut batches, Some(decompressor));
        let mut batch = batch.expect("the batch is valid").records;
        // Like librdkafka, which advances only for a record.
        next = next.max(batch.last().expect("no batch is empty").offset + 1);
        batch.retain(|record| record.offset >= from && !record.control);
        for record in batch {
            let value = record.value.or_else(|| record.headers.get(&text(ID_HEADER))?.clone());
            let id = record_id(&value.expect("a tombstone has its id in a header"));
            records.push(FetchedRecord { id, offset: record.offset });
        }
    }
    (records, next)
}

pub(in crate::worlds::cluster) fn compress(plain: &[u8], compression: Compression) -> Vec<u8> {
    const FITS: &str = "compression into memory succeeds";
    match compression {
        Compression::None => plain.to_vec(),
        Compression::Gzip => {
            let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            gzip.write_all(plain).expect(FITS);
            gzip.finish().expect(FITS)
        }
        Compression::Snappy => snap::raw::Encoder::new().compress_vec(plain).expect(FITS),
        Compression::Lz4 => {
            let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
            lz4.write_all(plain).expect(FITS);
            lz4.finish().expect(FITS)
        }
        Compression::Zstd => {
            let mut packed = vec![0_u8; zstd_safe::compress_bound(plain.len())];
            let size = zstd_safe::compress(&mut packed[..], plain, 1).expect(FITS);
            packed.truncate(size);
            packed
        }
    }
}

pub(in crate::worlds::cluster) fn decompress(packed: &Bytes, compression: Compression) -> Bytes {
    const VALID: &str = "the records decompress";
    let mut plain = Vec::new();
    match compression {
        Compression::None => return packed.clone(),
        Compression::Gzip => {
            flate2::bufread::GzDecoder::new(&packed[..]).read_to_end(&mut plain).expect(VALID);
        }
        Compression::Snappy => {
            plain = snap::raw::Decoder::new().decompress_vec(packed).expect(VALID)
        }
        Compression::Lz4 => {
            lz4_flex::frame::FrameDecoder::new(&packed[..]).read_to_end(&mut plain).expect(VALID);
        }
        Compression::Zstd => {
            let size = zstd_safe::get_frame_content_size(packed).ok().flatten().expect(VALID);
            plain.resize(size as usize, 0);
            zstd_safe::decompress(&mut plain[..], packed).expect(VALID);
        }
    }
    plain.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::kafka::TABLE;

    #[test]
    fn ids_round_trip_in_every_compression_type_and_value_format() {
        let tombstone = NewRecord { is_tombstone: true, ..NewRecord::new(8, 1) };
        for (compression, topic) in COMPRESSIONS.into_iter().zip([SPLIT, TABLE].repeat(3)) {
            let partition = (topic, 0);
            let producer = ProducerEpoch { id: 1, epoch: 0 };
            let header = BatchHeader {
                partition,
                producer,
                sequence: 0,
                is_transactional: true,
                compression,
            };
            let request = header.request(&[NewRecord::new(7, 1), tombstone]);
            let batch = request.topic_data[0].partition_data[0].records.clone();
            let expected = [(7, 0), (8, 1)].map(|(id, offset)| FetchedRecord { id, offset });
            assert_eq!(decode_batches(batch.expect("it has a batch"), 0), (expected.into(), 2));
        }
    }
}
