//! Fuzzes the decoding of a stored entry, both as is and with a valid checksum patched in.
#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use sprawl_core::broker::log::{HEADER_BYTES, Record, peek_offset};
use sprawl_core::ids::PartitionId;

const PARTITION: PartitionId = PartitionId(7);

fuzz_target!(|data: &[u8]| {
    let _ = peek_offset(data);
    if let Ok(record) = Record::open(PARTITION, Bytes::copy_from_slice(data)) {
        let _ = record.body();
    }
    if data.len() < HEADER_BYTES + 4 {
        return;
    }
    let Ok(record) = Record::open(PARTITION, sealed(data)) else { return };
    if let Ok(messages) = record.expand(PARTITION) {
        assert_eq!(messages.iter().map(Record::count).sum::<u64>(), record.count());
    }
    let Ok(body) = record.body() else { return };
    let resealed = Record::seal(PARTITION, *record.header(), &body);
    assert_eq!(resealed.header(), record.header(), "header changed after re-encoding");
    assert_eq!(resealed.body(), Ok(body), "body changed after re-encoding");
    let opened = Record::open(PARTITION, resealed.bytes().clone());
    assert_eq!(opened, Ok(resealed), "a re-encoded entry does not decode");
});

/// Returns `data` with a valid checksum patched in.
fn sealed(data: &[u8]) -> Bytes {
    let mut bytes = data.to_vec();
    let seed = crc32c::crc32c(&PARTITION.0.to_le_bytes());
    let head = crc32c::crc32c_append(seed, &bytes[..2]);
    let checksum = crc32c::crc32c_append(head, &bytes[6..]);
    bytes[2..6].copy_from_slice(&checksum.to_le_bytes());
    bytes.into()
}
