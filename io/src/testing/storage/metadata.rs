//! Conformance tests for the metadata log and its cells.

use bytes::Bytes;
use sprawl_core::ids::ChangeIndex;

use super::{Harness, PAGES_MAX, assert_same, commit, ok, open};
use crate::storage::{Batch, Cell, MetadataWrite, Storage};

pub(super) fn entry(change: &(ChangeIndex, Bytes)) -> MetadataWrite {
    let (index, bytes) = change;
    MetadataWrite::Entry(*index, bytes.clone())
}

pub(super) async fn metadata_log_is_read_in_order<B: Harness>(harness: &mut B) {
    let disk = harness.fresh().await;
    let storage = open(&disk).await;
    let change = |at: u64| (ChangeIndex(at), Bytes::from(format!("change {at}")));
    let all: Vec<_> = (1..=600).map(change).collect();
    for changes in all.chunks(7) {
        let metadata = changes.iter().map(entry).collect();
        commit(&storage, &Batch { metadata, ..Batch::default() }).await;
    }
    drop(storage);
    let disk = harness.restart(disk).await;
    let storage = open(&disk).await;
    for bytes_max in [1, 100, usize::MAX] {
        let mut found = Vec::new();
        for _ in 0..PAGES_MAX {
            let next = ChangeIndex(found.len() as u64 + 1);
            let page = ok("changes", storage.changes(next, bytes_max).await);
            if page.is_empty() {
                break;
            }
            found.extend(page);
        }
        assert_same("the metadata log", &found, &all);
    }
    let tail = ok("changes", storage.changes(ChangeIndex(590), usize::MAX).await);
    assert_same("the tail of the metadata log", &tail, &all[589..]);
}

pub(super) async fn metadata_log_is_truncated_and_purged<B: Harness>(harness: &mut B) {
    let disk = harness.fresh().await;
    let storage = open(&disk).await;
    let change = |at: u64, text: &str| (ChangeIndex(at), Bytes::from(format!("{text} {at}")));
    let first: Vec<_> = (1..=20).map(|at| change(at, "first")).collect();
    commit(&storage, &Batch { metadata: first.iter().map(entry).collect(), ..Batch::default() })
        .await;
    // Deletions and writes within one batch apply in order.
    let rewritten: Vec<_> = (11..=13).map(|at| change(at, "again")).collect();
    let mut metadata = vec![MetadataWrite::Truncate(ChangeIndex(11))];
    metadata.extend(rewritten.iter().map(entry));
    metadata.push(MetadataWrite::Purge(ChangeIndex(5)));
    commit(&storage, &Batch { metadata, ..Batch::default() }).await;
    drop(storage);
    let disk = harness.restart(disk).await;
    let storage = open(&disk).await;
    let expected: Vec<_> = first[4..10].iter().cloned().chain(rewritten).collect();
    let found = ok("changes", storage.changes(ChangeIndex(0), usize::MAX).await);
    assert_same("the remaining metadata log", &found, &expected);
}

pub(super) async fn cell_holds_its_latest_value<B: Harness>(harness: &mut B) {
    const CELLS: [Cell; 5] =
        [Cell::Membership, Cell::Vote, Cell::Committed, Cell::Purged, Cell::Snapshot];
    let disk = harness.fresh().await;
    let storage = open(&disk).await;
    for cell in CELLS {
        let empty = ok("cell", storage.cell(cell).await);
        assert!(empty.is_none(), "{cell:?} on an empty disk");
    }
    for (round, text) in ["old", "new"].into_iter().enumerate() {
        let cells = CELLS.iter().take(5 - round);
        let put = |cell: &Cell| MetadataWrite::Cell(*cell, format!("{text} {cell:?}").into());
        commit(&storage, &Batch { metadata: cells.map(put).collect(), ..Batch::default() }).await;
    }
    drop(storage);
    let disk = harness.restart(disk).await;
    let storage = open(&disk).await;
    for cell in CELLS {
        let text = if cell == Cell::Snapshot { "old" } else { "new" };
        let found = ok("cell", storage.cell(cell).await);
        assert_eq!(found.as_deref(), Some(format!("{text} {cell:?}").as_bytes()));
    }
    let log = ok("changes", storage.changes(ChangeIndex(0), usize::MAX).await);
    assert!(log.is_empty(), "cells must not appear in the log");
}
