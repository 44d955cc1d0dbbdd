//! Tests of the codec, with the `kafka-protocol` crate as the oracle.

use std::io::Write;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, InitProducerIdResponse, MetadataRequest, ProduceRequest,
    RequestHeader, ResponseHeader,
};
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
use kafka_protocol::records::{
    self, Compression, Record, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions,
};
use sprawl_core::broker::log::Message;
use sprawl_core::broker::request::PRODUCER_BATCH_MESSAGES_MAX;
use sprawl_core::checksum::crc32c;
use sprawl_core::ids::{KafkaProducer, Offset};
use sprawl_core::records::BATCH_HEADERS_MAX;
use sprawl_core::time::WallTime;

use super::apis::APIS;
use super::batch::{BATCH_HEADER_BYTES, CHECKSUM_END, DECOMPRESSED_BYTES_MAX, LENGTH_END};
use super::sample::{sample_body, sample_requests};
use super::schema::{REQUEST_ELEMENTS_MAX, Walker};
use super::{
    BatchError, BatchWriter, CodecError, RequestHead, TimestampType, decode_batch, decode_body,
    decode_head, decode_request, encode_response, encode_unsupported, peek_producer,
};

const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";

fn head(key: ApiKey, version: i16) -> RequestHead {
    RequestHead { key: key as i16, version, correlation_id: 7, client_id: "app".to_owned() }
}

#[test]
fn every_layout_matches_the_crates_decoder() {
    for api in APIS {
        for version in api.versions.clone() {
            let name = api.name;
            let is_flexible = api.is_flexible(version);
            let sample = sample_body(api, version);
            let walk = |end: usize| {
                Walker::new(&sample[..end], version, is_flexible).skip_struct(api.request)
            };
            assert_eq!(walk(sample.len()), Ok(()), "{name} {version}");
            for end in 0..sample.len() {
                assert_eq!(walk(end), Err(CodecError::Length), "{name} {version} cut at {end}");
            }
            let mut body = Bytes::from(sample);
            assert_eq!((api.validate)(&mut body, version), Ok(()), "{name} {version}");
            assert!(body.is_empty(), "{name} {version}");
        }
    }
}

#[test]
fn every_sample_request_decodes() {
    let samples = sample_requests();
    assert_eq!(samples.len(), APIS.iter().map(|api| api.versions.len()).sum::<usize>());
    for frame in samples {
        assert!(decode_request(frame.clone().into()).is_ok(), "{:?}", &frame[..4]);
    }
}

#[test]
fn decoder_reads_what_was_checked_whichever_byte_is_changed() {
    for (api, version) in APIS.iter().flat_map(|api| api.versions.clone().map(move |it| (api, it)))
    {
        let is_flexible = api.is_flexible(version);
        let sample = sample_body(api, version);
        for (at, byte) in (0..sample.len()).flat_map(|at| [0, 1, 2, 0x80, 0xff].map(|it| (at, it)))
        {
            let mut bytes = sample.clone();
            bytes[at] = byte;
            let mut walker = Walker::new(&bytes, version, is_flexible);
            let mut body = bytes.clone().into();
            if walker.skip_struct(api.request).is_ok() && (api.validate)(&mut body, version).is_ok()
            {
                assert_eq!(body.len(), walker.reader.0.len(), "{} {version} at {at}", api.name);
            }
        }
    }
}

#[test]
fn every_header_of_the_crate_decodes() {
    for api in APIS {
        for version in api.versions.clone() {
            let mut frame = BytesMut::new();
            let header = RequestHeader::default()
                .with_request_api_key(api.key as i16)
                .with_request_api_version(version)
                .with_correlation_id(7)
                .with_client_id(Some(StrBytes::from_static_str("app")));
            header.encode(&mut frame, api.key.request_header_version(version)).expect("a header");
            frame.put_slice(b"body");
            let mut frame = frame.freeze();
            assert_eq!(decode_head(&mut frame), Ok(head(api.key, version)));
            assert_eq!(&frame[..], b"body");
        }
    }
}

#[test]
fn header_of_an_unknown_api_decodes() {
    let mut frame = Bytes::from_static(b"\x7f\x00\x00\x63\0\0\0\x01\0\x01\xff");
    let decoded = decode_head(&mut frame).expect("a header");
    assert_eq!((decoded.key, decoded.version), (0x7f00, 99));
    assert_eq!(decoded.client_id, "\u{fffd}");
    assert!(decoded.supported().is_none());
    assert_eq!(decode_head(&mut Bytes::from_static(b"\0\x03\0")), Err(CodecError::Length));
}

#[test]
fn produce_request_of_the_crate_decodes_with_trailing_bytes() {
    let data = PartitionProduceData::default().with_records(Some(write(&messages()).into()));
    let topic = TopicProduceData::default().with_partition_data(vec![data.clone(), data]);
    let request = ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic]);
    for version in 3..=8 {
        let mut body = BytesMut::new();
        request.encode(&mut body, version).expect("a request");
        body.put_u8(0);
        let frame = [&[0, 0, 0, version as u8, 0, 0, 0, 7, 0xff, 0xff][..], &body[..]].concat();
        let decoded = decode_body::<ProduceRequest>(&head(ApiKey::Produce, version), body.freeze());
        assert_eq!(decoded.as_ref(), Ok(&request));
        let batches = decode_request(frame.into()).expect("a request");
        assert_eq!(batches.iter().flatten().count(), 2);
    }
}

#[test]
fn huge_counts_are_rejected_before_decoding() {
    let decode = |count: i32, bytes: usize| {
        let body = [count.to_be_bytes().to_vec(), vec![0; bytes]].concat();
        decode_body::<MetadataRequest>(&head(ApiKey::Metadata, 1), body.into()).map(|_| ())
    };
    let limit = REQUEST_ELEMENTS_MAX;
    assert_eq!(decode(i32::MAX, 16), Err(CodecError::Length));
    assert_eq!(decode(-2, 16), Err(CodecError::Length));
    assert_eq!(decode(-1, 0), Ok(()));
    assert_eq!(decode(limit as i32, 2 * limit), Ok(()));
    assert_eq!(decode(limit as i32 + 1, 2 * limit + 2), Err(CodecError::TooManyElements(limit)));
    let tags = Bytes::from_static(b"\0\x12\0\x03\0\0\0\x01\0\0\xff\xff\xff\xff\x0f");
    assert_eq!(decode_request(tags), Err(CodecError::Length));
}

fn read_response<R: Decodable>(mut frame: Bytes, header_version: i16, version: i16) -> R {
    assert_eq!(frame.get_u32() as usize, frame.len());
    let header = ResponseHeader::decode(&mut frame, header_version).expect("a header");
    let response = R::decode(&mut frame, version).expect("a response");
    assert_eq!((header.correlation_id, frame.len()), (7, 0));
    response
}

#[test]
fn flexible_response_has_tagged_fields_in_its_header() {
    let response = InitProducerIdResponse::default().with_producer_epoch(3);
    for (version, header_version) in [(1, 0), (2, 1)] {
        let frame = encode_response(&head(ApiKey::InitProducerId, version), &response);
        let decoded: InitProducerIdResponse =
            read_response(frame.expect("a frame"), header_version, version);
        assert_eq!(decoded, response);
    }
}

#[test]
fn api_versions_lists_the_table_in_every_version() {
    let rejection = encode_unsupported(&head(ApiKey::ApiVersions, 99), Bytes::new());
    let rejection: ApiVersionsResponse = read_response(rejection, 0, 0);
    assert_eq!((rejection.error_code, rejection.api_keys.len()), (35, APIS.len()));
    assert_eq!((rejection.api_keys[0].api_key, rejection.api_keys[0].min_version), (0, 0));
    for version in 0..=4 {
        let frame =
            encode_response(&head(ApiKey::ApiVersions, version), &super::response::api_versions())
                .expect("a frame");
        let response: ApiVersionsResponse = read_response(frame, 0, version);
        assert_eq!((response.error_code, &response.api_keys), (0, &rejection.api_keys));
    }
}

#[test]
fn old_produce_is_rejected_per_partition() {
    let topic = &b"\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x05"[..];
    let body = Bytes::from([&b"\0\x01\0\0\0\0"[..], topic, &b"\0\0\0\x01x"[..]].concat());
    for (version, unknown_bytes, throttle_bytes) in [(0, 8, 0), (1, 8, 4), (2, 16, 4)] {
        let mut expected = [topic, &[0, 35][..]].concat();
        expected.put_bytes(0xff, unknown_bytes);
        expected.put_bytes(0, throttle_bytes);
        let frame = encode_unsupported(&head(ApiKey::Produce, version), body.clone());
        assert_eq!(&frame[8..], &expected[..]);
    }
    let frame = encode_unsupported(&head(ApiKey::Produce, 2), body.slice(..9));
    assert_eq!(&frame[..], b"\0\0\0\x0a\0\0\0\x07\0\x23\0\0\0\0");
}

fn messages() -> Vec<Message> {
    let at = |time| Message { created: Some(WallTime(time)), ..Default::default() };
    let headers = [Some(Bytes::from_static(b"\xff")), None, Some(Bytes::new())];
    vec![
        Message { payload: Some(vec![7_u8; 70_000].into()), ..at(1 << 40) },
        Message { key: Some(Bytes::from_static(b"\0key")), ..at(5) },
        Message { headers: headers.map(|value| ("h".to_owned(), value)).into(), ..at(0) },
        Message { key: Some(Bytes::new()), payload: Some(Bytes::new()), ..at(1 << 50) },
    ]
}

fn write(messages: &[Message]) -> Vec<u8> {
    let mut writer = BatchWriter::new(Offset(0), TimestampType::CreateTime, 0);
    for (offset, message) in (0..).zip(messages) {
        writer.push(Offset(offset), message.created.unwrap_or(WallTime(0)), message);
    }
    writer.finish(Offset(messages.len() as u64)).to_vec()
}

/// Corrects the length and the checksum of an edited batch.
fn seal(mut batch: Vec<u8>) -> Bytes {
    let length = (batch.len() - LENGTH_END) as u32;
    let checksum = crc32c(&batch[CHECKSUM_END..]);
    batch[LENGTH_END - 4..LENGTH_END].copy_from_slice(&length.to_be_bytes());
    batch[CHECKSUM_END - 4..CHECKSUM_END].copy_from_slice(&checksum.to_be_bytes());
    batch.into()
}

#[test]
fn repeated_headers_and_nulls_survive_a_round_trip() {
    let batch = Bytes::from(write(&messages()));
    let decoded = decode_batch(batch.clone()).expect("a batch");
    assert_eq!(decoded.messages, messages());
    assert_eq!((decoded.producer, decoded.is_transactional), (None, false));
    let payload = decoded.messages[0].payload.as_ref().expect("a payload");
    assert!(batch.as_ptr_range().contains(&payload.as_ptr()), "the payload was copied");
}

#[test]
fn batch_of_the_crate_decodes() {
    let record = |offset: i64, timestamp| Record {
        transactional: true,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: 9,
        producer_epoch: 2,
        timestamp_type: records::TimestampType::Creation,
        offset,
        sequence: 40 + offset as i32,
        timestamp,
        key: None,
        value: Some(Bytes::from_static(b"value")),
        headers: [(StrBytes::from_static_str("h"), None)].into_iter().collect(),
    };
    let options = RecordEncodeOptions { version: 2, compression: Compression::None };
    let mut batch = BytesMut::new();
    let input = [record(0, 1_000), record(1, -1)];
    RecordBatchEncoder::encode(&mut batch, &input, &options).expect("a batch");
    let producer = Some((KafkaProducer { id: 9, epoch: 2 }, 40));
    assert_eq!(peek_producer(&batch), producer);
    let decoded = decode_batch(batch.freeze()).expect("a batch");
    assert_eq!((decoded.producer, decoded.is_transactional), (producer, true));
    let times: Vec<_> = decoded.messages.iter().map(|message| message.created).collect();
    assert_eq!(times, [Some(WallTime(1_000)), None]);
    assert_eq!(decoded.messages[1].headers, [("h".to_owned(), None::<Bytes>)]);
    assert_eq!(decoded.messages[1].payload, input[1].value);
}

#[test]
fn invalid_batches_are_rejected() {
    let headers = vec![("h".to_owned(), None)];
    let batch = write(&[Message { headers, ..Default::default() }]);
    let code = |batch: Bytes| decode_batch(batch).err().map(|error| error.response_error().code());
    let invalid = ResponseError::InvalidRecord;
    let corrupt = ResponseError::CorruptMessage;
    for (name, position, byte, expected) in [
        ("old format", 16, 1, invalid),
        ("control batch", 22, 0x20, invalid),
        ("transaction without a producer", 22, 0x10, invalid),
        ("unknown compression", 22, 5, ResponseError::UnsupportedCompressionType),
        ("last offset delta", 26, 1, invalid),
        ("negative timestamp", 27, 0x80, ResponseError::InvalidTimestamp),
        ("producer without an epoch", 43, 0, invalid),
        ("count", 60, 2, invalid),
        ("record length", 61, 0x7e, invalid),
        ("offset delta", 64, 2, invalid),
        ("header name", 69, 0xff, invalid),
    ] {
        let mut edited = batch.clone();
        edited[position] = byte;
        assert_eq!(code(seal(edited)), Some(expected.code()), "{name}");
    }
    assert_eq!(code(batch.repeat(2).into()), Some(invalid.code()));
    assert_eq!(code(seal([&batch[..], &batch[61..]].concat())), Some(invalid.code()));
    for end in 1..batch.len() {
        assert_eq!(code(batch[..end].to_vec().into()), Some(corrupt.code()), "cut at {end}");
    }
    let mut flipped = batch;
    flipped[69] ^= 1;
    assert_eq!(code(flipped.into()), Some(corrupt.code()));
}

#[test]
fn records_and_headers_are_limited() {
    let records = vec![Message::default(); PRODUCER_BATCH_MESSAGES_MAX + 1];
    assert!(decode_batch(write(&records[1..]).into()).is_ok());
    let error = decode_batch(write(&records).into()).err();
    assert_eq!(error, Some(BatchError::TooManyRecords(PRODUCER_BATCH_MESSAGES_MAX)));
    let headers = vec![(String::new(), None); BATCH_HEADERS_MAX / 2 + 1];
    let message = Message { headers, ..Default::default() };
    let error = decode_batch(write(&[message.clone(), message]).into()).err();
    assert_eq!(error, Some(BatchError::TooManyHeaders(BATCH_HEADERS_MAX)));
}

/// Returns a batch in each compressed form, without a valid length or checksum.
fn compress(batch: &[u8]) -> [Vec<u8>; 5] {
    let (header, records) = batch.split_at(BATCH_HEADER_BYTES);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(records).expect("gzip");
    let snappy = |bytes: &[u8]| snap::raw::Encoder::new().compress_vec(bytes).expect("snappy");
    let mut xerial = [XERIAL_MAGIC, &[0, 0, 0, 1, 0, 0, 0, 1][..]].concat();
    for block in records.chunks(32 << 10).map(snappy) {
        xerial.put_u32(block.len() as u32);
        xerial.extend(block);
    }
    let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
    lz4.write_all(records).expect("lz4");
    let mut zstd = vec![0_u8; zstd_safe::compress_bound(records.len())];
    let size = zstd_safe::compress(&mut zstd[..], records, 1).expect("zstd");
    zstd.truncate(size);
    let gzip = gzip.finish().expect("gzip");
    let lz4 = lz4.finish().expect("lz4");
    [(1, gzip), (2, snappy(records)), (2, xerial), (3, lz4), (4, zstd)].map(|(kind, records)| {
        let mut batch = [header, &records[..]].concat();
        batch[CHECKSUM_END + 1] = kind;
        batch
    })
}

#[test]
fn every_compression_decodes_unless_truncated() {
    for batch in compress(&write(&messages())) {
        let truncated = decode_batch(seal(batch[..batch.len() - 12].to_vec()));
        assert!(matches!(truncated, Err(BatchError::Corrupt(_))), "type {}", batch[22]);
        assert_eq!(decode_batch(seal(batch)).map(|decoded| decoded.messages), Ok(messages()));
    }
}

#[test]
fn written_batch_is_compressed_only_if_that_makes_it_smaller() {
    use super::Compression::{self, Gzip, Lz4, Snappy, Zstd};
    for compression in [Gzip, Snappy, Lz4, Zstd] {
        for (size, expected) in [(1, Compression::None), (200_000, compression)] {
            let payload = Some(vec![7_u8; size].into());
            let created = Some(WallTime(5));
            let message = Message { payload, created, ..Default::default() };
            let writer = BatchWriter::new(Offset(0), TimestampType::CreateTime, 0);
            let mut writer = writer.with_compression(compression);
            writer.push(Offset(0), WallTime(5), &message);
            let decoded = decode_batch(writer.finish(Offset(1))).expect("a batch");
            assert_eq!((decoded.compression, decoded.messages), (expected, vec![message]));
        }
    }
}

#[test]
fn decompression_stops_at_its_limit() {
    let payload = Some(vec![0_u8; DECOMPRESSED_BYTES_MAX].into());
    for batch in compress(&write(&[Message { payload, ..Default::default() }])) {
        assert_eq!(decode_batch(seal(batch)).err(), Some(BatchError::DecompressedTooLarge));
    }
}

/// Writes records, each an offset and a time, for a read from offset 10. Checks them with the
/// crate, and returns the first offset, last offset and record count of each batch.
fn spans(timestamps: TimestampType, input: &[(u64, u64)], next: u64) -> Vec<(u64, u64, u32)> {
    let mut writer = BatchWriter::new(Offset(10), timestamps, 0);
    for &(offset, time) in input {
        writer.push(Offset(offset), WallTime(time), &Message::default());
    }
    let mut bytes = writer.finish(Offset(next));
    let sets = RecordBatchDecoder::decode_all(&mut bytes.clone()).expect("batches");
    let records = sets.iter().flat_map(|set| &set.records).filter(|read| !read.control);
    let read: Vec<_> = records.map(|read| (read.offset as u64, read.timestamp as u64)).collect();
    assert_eq!(read, input);
    let mut spans = Vec::new();
    while !bytes.is_empty() {
        let first = bytes.get_u64();
        let length = bytes.get_u32();
        let batch = bytes.split_to(length as usize);
        let field = |position: usize| batch.slice(position - LENGTH_END..).get_u32();
        spans.push((first, first + u64::from(field(23)), field(57)));
    }
    spans
}

#[test]
fn marker_takes_the_last_skipped_offset() {
    let create = TimestampType::CreateTime;
    let far = 1_u64 << 40;
    assert!(spans(create, &[], 10).is_empty());
    assert_eq!(spans(create, &[], 15), [(14, 14, 1)]);
    assert_eq!(spans(create, &[(11, 9), (14, 3)], 20), [(11, 14, 2), (19, 19, 1)]);
    assert_eq!(spans(create, &[(10, 1), (far, 1)], far + 1), [(10, 10, 1), (far, far, 1)]);
    assert_eq!(spans(create, &[(10, 1)], far), [(10, 10, 1), (far - 1, far - 1, 1)]);
}

#[test]
fn new_append_time_starts_a_batch() {
    let input = [(10, 5), (11, 5), (13, 6)];
    assert_eq!(spans(TimestampType::LogAppendTime, &input, 14), [(10, 11, 2), (13, 13, 1)]);
}
