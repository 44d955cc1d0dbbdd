//! Conformance tests for reads of a log with a corrupt entry.

use sprawl_core::broker::log::Record;
use sprawl_core::ids::EntryIndex;

use super::log::ModelLog;
use super::{Harness, assert_holds, assert_same, commit, ok, open, read, scan};
use crate::storage::{ReadError, ReadRange, Storage};

/// A read that starts at a corrupt message fails and names the entry. A read that starts earlier
/// stops before it. A read that starts later is unaffected.
pub(super) async fn corrupt_message_is_never_served<B: Harness>(harness: &mut B) {
    for corrupt in [1, 2, 30, 59, 60] {
        let disk = harness.fresh().await;
        let storage = open(&disk).await;
        let log = ModelLog::mixed(1, 60, 1_000);
        let other = ModelLog::mixed(2, 60, 1_000);
        commit(&storage, &log.batch()).await;
        commit(&storage, &other.batch()).await;
        ok("usage", storage.usage().await);
        drop(storage);
        let index = EntryIndex(corrupt);
        let disk = harness.damage(disk, log.partition, index).await;
        let storage = open(&disk).await;
        for from in 0..60 {
            // Without control records, offset and index differ by one.
            let range = log.from(from);
            let at = corrupt - 1;
            let result = storage.read(range).await;
            if from == at {
                assert_unreadable_at(&log, index, result);
            } else {
                let below = if from < at { index } else { log.end() };
                let expected = log.expected(&ReadRange { below, ..range });
                assert_same(
                    "messages around the corrupt entry",
                    &ok("read around the corrupt entry", result),
                    &expected,
                );
            }
        }
        assert_holds(&storage, &other).await;
        let raw = scan(&storage, log.partition, EntryIndex(1), usize::MAX).await;
        assert_eq!(raw.len(), log.records.len(), "a scan returns corrupt entries too");
        let bad = raw.into_iter().find(|(at, _)| *at == index).map(|(_, bytes)| bytes);
        let opened = bad.map(|bytes| Record::open(log.partition, bytes));
        assert!(matches!(opened, Some(Err(_))), "recovery detects the corruption: {opened:?}");
    }
}

fn assert_unreadable_at(log: &ModelLog, index: EntryIndex, result: Result<Vec<Record>, ReadError>) {
    match result {
        Err(ReadError::Unreadable(unreadable, _)) => {
            assert_eq!((unreadable.partition, unreadable.index), (log.partition, index));
            assert!(!unreadable.to_string().contains('\n'), "the error is a single line");
        }
        other => panic!("entry {index} is corrupt, but the read returned {other:?}"),
    }
}

pub(super) async fn corrupt_control_record_hides_no_message<B: Harness>(harness: &mut B) {
    let disk = harness.fresh().await;
    let storage = open(&disk).await;
    let log = ModelLog::mixed(1, 64, 4);
    commit(&storage, &log.batch()).await;
    drop(storage);
    let corrupt = EntryIndex(32);
    let disk = harness.damage(disk, log.partition, corrupt).await;
    let storage = open(&disk).await;
    let offset = |index: u64| log.records[index as usize - 1].header().offset.0;
    let before = log.from(offset(29));
    let expected = log.expected(&ReadRange { below: corrupt, ..before });
    assert_same("before the control record", &read(&storage, before).await, &expected);
    // Read from the message after the control record. The corrupt entry cannot be a requested one.
    let after = log.from(offset(33));
    assert_same("after the control record", &read(&storage, after).await, &log.expected(&after));
}
