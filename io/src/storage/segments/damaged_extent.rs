//! Finds the intact entries in an extent that has a corrupt length or a bad sector.

use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes};
use sprawl_core::broker::log::Record;
use sprawl_core::ids::PartitionId;

use super::files::File;
use super::row::{Extent, LENGTH_BYTES};

/// The unit in which reads fail.
const PAGE_BYTES: u64 = 4 << 10;

/// Reads an extent page by page, with zeros for the pages that fail.
pub(super) fn read_pages(file: &dyn File, extent: &Extent) -> Bytes {
    let mut content = Vec::new();
    let mut start = extent.position;
    while start < extent.end_position() {
        let end = (start + 1).next_multiple_of(PAGE_BYTES).min(extent.end_position());
        content.extend(file.read_at(start, (end - start) as usize).unwrap_or_default());
        content.resize((end - extent.position) as usize, 0);
        start = end;
    }
    content.into()
}

/// Searches an extent's content for entries with a valid checksum, and returns them by index.
pub(super) fn intact_entries(of: PartitionId, first: u64, content: &Bytes) -> BTreeMap<u64, Bytes> {
    let open = |position: usize| {
        let mut rest = content.slice(position..);
        let length = rest.try_get_u32_le().ok()? as usize;
        if length > rest.len() {
            return None;
        }
        Record::open(of, rest.split_to(length)).ok()
    };
    let mut found = BTreeMap::new();
    let mut position = 0;
    // The entry after the intact start of the extent, and its position.
    let mut next_index = first;
    let mut next_position = 0;
    while position < content.len() {
        // The payload of the damaged entry may imitate entries. None stands in for that entry or an
        // earlier one, and the real later entries replace the others.
        let is_placed = |it: &Record| match it.header().index.0 {
            index if position == next_position => index == next_index,
            index => index > next_index,
        };
        let Some(record) = open(position).filter(is_placed) else {
            // The damaged length cannot say where the next entry starts, so try every byte.
            position += 1;
            continue;
        };
        let end = position + LENGTH_BYTES + record.len();
        if position == next_position {
            next_index += 1;
            next_position = end;
        }
        found.insert(record.header().index.0, record.bytes().clone());
        position = end;
    }
    found
}

#[cfg(test)]
mod tests {
    use sprawl_core::broker::log::{Body, ControlRecord, Header, Timing};
    use sprawl_core::ids::{EntryIndex, Epoch, Offset};
    use sprawl_core::time::WallTime;

    use super::*;

    fn stored(index: u64) -> Vec<u8> {
        let index = EntryIndex(index);
        let offset = Offset(0);
        let timing = Timing::default();
        let header =
            Header { epoch: Epoch(1), index, offset, time: WallTime(1), is_message: false, timing };
        let body = Body::Note(ControlRecord::Trim { below: offset });
        let record = Record::seal(PartitionId(1), header, &body);
        [&(record.len() as u32).to_le_bytes()[..], record.bytes()].concat()
    }

    #[test]
    fn corrupt_length_hides_only_its_own_entry() {
        let damaged = [vec![0xff; 9], stored(6)].concat();
        let content = [stored(5), damaged, stored(7), vec![0; 70], stored(9)].concat();
        let found = intact_entries(PartitionId(1), 5, &content.into());
        assert_eq!(Vec::from_iter(found.into_keys()), [5, 7, 9]);
    }
}
