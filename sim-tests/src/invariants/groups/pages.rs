//! CompactionKeepsNewest: a read returns the committed messages at their offsets, and leaves out
//! only those that compaction may remove.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use sprawl_core::broker::log::{MessageKey, Record};
use sprawl_core::ids::Offset;

use crate::invariants::Findings;

fn key_of(record: &Record) -> Option<MessageKey> {
    record.key().ok().flatten()
}

/// Returns the offset of each key's newest message, and whether that is a tombstone.
pub(crate) fn newest_offsets(committed: &[Record]) -> BTreeMap<Bytes, (Offset, bool)> {
    let entry = |record: &Record| {
        key_of(record).map(|one| (one.key, (record.header().offset, one.is_tombstone)))
    };
    committed.iter().filter_map(entry).collect()
}

/// Returns the offsets of the messages that a read up to `end` returned without the final tombstone
/// of their key.
pub(crate) fn undeleted_offsets(
    committed: &[Record],
    read: &[Record],
    end: Offset,
) -> BTreeSet<Offset> {
    let offsets: BTreeSet<Offset> = read.iter().map(|record| record.header().offset).collect();
    let mut missed = newest_offsets(committed);
    missed.retain(|_, &mut (at, deletes)| deletes && at < end && !offsets.contains(&at));
    read.iter()
        .filter(|record| key_of(record).is_some_and(|one| missed.contains_key(&one.key)))
        .map(|record| record.header().offset)
        .collect()
}

/// Checks the messages that a read of `range` returned against the committed ones. Returns the
/// number of messages that were left out.
pub(crate) fn check_page(
    name: &str,
    committed: &[Record],
    is_compacted: bool,
    range: Range<Offset>,
    page: &[Record],
    findings: &Findings,
) -> u64 {
    let newest = if is_compacted { newest_offsets(committed) } else { BTreeMap::new() };
    let mut page = page.iter().peekable();
    let mut keys = BTreeSet::new();
    let mut removed = 0;
    for original in committed.iter().take(range.end.0 as usize).skip(range.start.0 as usize) {
        let offset = original.header().offset;
        let key = key_of(original).map(|one| one.key);
        if let Some(read) = page.next_if(|read| read.header().offset == offset) {
            if read.message() != original.message() {
                let detail = format!("{name}: offset {offset} differs from the committed message");
                findings.violated("CommittedIsImmutable", detail);
            }
            keys.extend(key);
            continue;
        }
        removed += 1;
        // A tombstone may go only with all earlier messages of its key.
        let may_go = key.is_some_and(|key| {
            let newest = newest.get(&key);
            newest.is_some_and(|&(at, deletes)| at > offset || deletes && !keys.contains(&key))
        });
        let detail = || {
            format!(
                "{name}: a read of offsets {}..{} lacks offset {offset}",
                range.start, range.end
            )
        };
        if !is_compacted {
            findings.violated("NothingAckedIsLost", detail());
        } else if !may_go {
            findings.violated("CompactionKeepsNewest", detail());
        }
    }
    if let Some(extra) = page.next() {
        let offset = extra.header().offset;
        let detail = format!(
            "{name}: a read of offsets {}..{} has an unexpected offset {offset}",
            range.start, range.end
        );
        findings.violated("NoPhantom", detail);
    }
    removed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, new_message, sealed, violations_of};

    /// A log in which `a` is overwritten and `b` is deleted.
    fn table() -> Vec<Record> {
        let keyed = |(offset, (key, payload)): (u64, (&str, &str))| {
            let mut message = new_message("id", None, payload);
            message.key = Some(key.to_owned().into());
            sealed(1, offset + 1, offset, message)
        };
        (0..).zip([("a", "1"), ("b", "1"), ("a", "2"), ("b", "")]).map(keyed).collect()
    }

    /// Reads the given offsets of the table.
    fn read(offsets: &[usize], is_compacted: bool) -> Vec<&'static str> {
        let log = table();
        let page: Vec<_> = offsets.iter().map(|&offset| log[offset].clone()).collect();
        let range = Offset(0)..Offset(4);
        violations_of(|findings| check_page("t", &log, is_compacted, range, &page, findings))
    }

    #[test]
    fn only_superseded_messages_and_final_tombstones_may_be_missing() {
        assert_eq!([read(&[2, 3], true), read(&[2], true), read(&[0, 1, 2, 3], false)], [HOLDS; 3]);
        assert_eq!([read(&[0, 3], true), read(&[1, 2], true)], [["CompactionKeepsNewest"]; 2]);
        assert_eq!(read(&[2, 3], false), ["NothingAckedIsLost"]);
        assert_eq!(read(&[2, 3, 3], true), ["NoPhantom"]);
    }

    #[test]
    fn value_is_undeleted_only_if_the_read_skipped_its_tombstone() {
        let log = table();
        assert_eq!(undeleted_offsets(&log, &log[..2], Offset(4)), BTreeSet::from([Offset(1)]));
        assert!(undeleted_offsets(&log, &log[..3], Offset(3)).is_empty());
        assert!(undeleted_offsets(&log, &log, Offset(4)).is_empty());
    }
}
