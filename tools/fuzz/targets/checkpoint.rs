//! Fuzzes partition recovery with a checkpoint and the entries after it, each with or without a
//! valid checksum. Corruption must be reported without a panic.
#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use sprawl_core::broker::log::{HEADER_BYTES, Recovery};
use sprawl_core::ids::PartitionId;

const PARTITION: PartitionId = PartitionId(7);
/// Maximum number of entries per input.
const ENTRIES_MAX: usize = 64;

fuzz_target!(|data: &[u8]| {
    let mut parts = Parts(data);
    let Some((has_checksum, state)) = parts.next() else { return };
    let state = if has_checksum { sealed_state(state) } else { state.to_vec() };
    let mut recovery = Recovery::begin(PARTITION, Some(&state));
    for (has_checksum, entry) in parts.take(ENTRIES_MAX) {
        let index = recovery.from();
        let entry = if has_checksum { sealed_entry(entry, index.0) } else { entry.to_vec() };
        if !recovery.feed(index, Bytes::from(entry)) {
            break;
        }
    }
    let replica = recovery.finish();
    let _ = (replica.id(), replica.last(), replica.damaged());
});

/// Splits an input into parts. Each is a two-byte length followed by that many bytes. The top bit
/// of the length asks for a valid checksum.
struct Parts<'a>(&'a [u8]);

impl<'a> Iterator for Parts<'a> {
    type Item = (bool, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let (head, rest) = self.0.split_first_chunk::<2>()?;
        let head = u16::from_le_bytes(*head);
        let (part, rest) = rest.split_at(usize::from(head & 0x7fff).min(rest.len()));
        self.0 = rest;
        Some((head & 0x8000 != 0, part))
    }
}

fn checksum_seed() -> u32 {
    crc32c::crc32c(&PARTITION.0.to_le_bytes())
}

fn sealed_state(frame: &[u8]) -> Vec<u8> {
    let mut bytes = frame.to_vec();
    let checksum = crc32c::crc32c_append(checksum_seed(), &bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes
}

/// Patches `index` and a valid checksum into an entry.
fn sealed_entry(data: &[u8], index: u64) -> Vec<u8> {
    let mut bytes = data.to_vec();
    if bytes.len() < HEADER_BYTES + 4 {
        return bytes;
    }
    bytes[14..22].copy_from_slice(&index.to_le_bytes());
    let head = crc32c::crc32c_append(checksum_seed(), &bytes[..2]);
    let checksum = crc32c::crc32c_append(head, &bytes[6..]);
    bytes[2..6].copy_from_slice(&checksum.to_le_bytes());
    bytes
}
