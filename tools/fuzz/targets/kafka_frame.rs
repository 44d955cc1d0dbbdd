//! Fuzzes the decoders of Kafka requests and record batches. A batch that decodes must survive a
//! round trip.
#![no_main]

use std::sync::LazyLock;

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use sprawl_core::ids::Offset;
use sprawl_core::time::WallTime;
use sprawl_server_kafka::codec::{
    BatchWriter, DecodedBatch, TimestampType, decode_batch, decode_head, decode_request,
    encode_unsupported, peek_producer, sample_requests,
};

static SAMPLES: LazyLock<Vec<Vec<u8>>> = LazyLock::new(sample_requests);

fuzz_target!(|input: &[u8]| {
    if let Some(Ok(batches)) = vary_sample(input).map(decode_request) {
        batches.into_iter().flatten().for_each(check_round_trip);
    }
    let mut frame = Bytes::copy_from_slice(input);
    decode_request(frame.clone()).into_iter().flatten().flatten().for_each(check_round_trip);
    if let Ok(head) = decode_head(&mut frame) {
        let response = encode_unsupported(&head, frame);
        assert_eq!(response[..4], (response.len() as u32 - 4).to_be_bytes());
    }
    if let Some(Ok(batch)) = seal(input).map(decode_batch) {
        assert_eq!(peek_producer(input), batch.producer);
        check_round_trip(batch);
    }
});

/// Takes the input as the number of a sample, and changes to the bytes after its API and version.
/// Every version is thus fuzzed from a valid request.
fn vary_sample(input: &[u8]) -> Option<Bytes> {
    let (number, changes) = input.split_first_chunk()?;
    let mut frame = SAMPLES[usize::from(u16::from_le_bytes(*number)) % SAMPLES.len()].clone();
    frame.resize(frame.len().max(4 + changes.len()), 0);
    frame[4..].iter_mut().zip(changes).for_each(|(byte, change)| *byte ^= change);
    Some(frame.into())
}

/// Gives the input the length and checksum of a batch, which mutations would rarely find.
fn seal(input: &[u8]) -> Option<Bytes> {
    let checksum = crc32c::crc32c(input.get(21..)?);
    let mut batch = input.to_vec();
    batch[8..12].copy_from_slice(&(input.len() as u32 - 12).to_be_bytes());
    batch[17..21].copy_from_slice(&checksum.to_be_bytes());
    Some(batch.into())
}

fn check_round_trip(DecodedBatch { mut messages, .. }: DecodedBatch) {
    let mut writer = BatchWriter::new(Offset(0), TimestampType::CreateTime, 0);
    for (offset, message) in (0..).zip(&mut messages) {
        let time = *message.created.get_or_insert(WallTime(0));
        writer.push(Offset(offset), time, message);
    }
    let again = decode_batch(writer.finish(Offset(messages.len() as u64)));
    assert_eq!(again.map(|batch| batch.messages), Ok(messages), "records changed in a round trip");
}
