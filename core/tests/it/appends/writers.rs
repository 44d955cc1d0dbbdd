//! The writer table: retries, gaps, epochs, eviction and recovery.

use sprawl_core::broker::ShardOptions;
use sprawl_core::broker::log::{TASK_WRITERS_MAX, WRITERS_MAX};
use sprawl_core::error::{AppendError, Refused};

use super::{append, by, outcome, prepared, rejected, send, started};
use crate::harness::{Disk, Node};
use crate::tiering;

#[test]
fn retry_waits_for_the_original_and_gets_its_offset() {
    let mut node = started();
    let ids = [0, 2, 2].map(|sequence| send(&mut node, by("w", 0, sequence, 2)));
    node.sync_one();
    let outcomes = ids.map(|id| outcome(&mut node, id));
    assert_eq!(outcomes, [Some(Ok((0, false))), None, None]);
    node.sync();
    assert_eq!(outcome(&mut node, ids[1]), Some(Ok((2, false))));
    assert_eq!(outcome(&mut node, ids[2]), Some(Ok((2, true))));
}

#[test]
fn gaps_overlaps_and_old_epochs_are_rejected() {
    let mut node = started();
    let out_of_sequence = |sequence, next| rejected(AppendError::OutOfSequence { sequence, next });
    for ((epoch, sequence, count), expected) in [
        ((1, 3, 1), rejected(AppendError::UnknownWriter)),
        ((1, 0, 3), Ok((0, false))),
        ((1, 4, 1), out_of_sequence(4, 3)),
        ((1, 2, 2), out_of_sequence(2, 3)),
        ((1, 0, 2), rejected(AppendError::SequencePassed { next: 3 })),
        ((2, 3, 1), out_of_sequence(3, 0)),
        ((1, 3, 1), Ok((3, false))),
        ((2, 0, 3), Ok((4, false))),
        ((1, 4, 1), rejected(AppendError::WriterFenced { epoch: 1, current: 2 })),
        ((2, 0, 3), Ok((4, true))),
    ] {
        let found = append(&mut node, by("w", epoch, sequence, count));
        assert_eq!(found, expected, "epoch {epoch}, sequence {sequence}");
    }
}

#[test]
fn last_five_batches_survive_a_restart_at_any_distance_from_the_checkpoint() {
    let mut node = started();
    for next in 1..20_u64 {
        assert_eq!(append(&mut node, by("w", 0, 2 * (next - 1), 2)), Ok((2 * (next - 1), false)));
        node = node.crash();
        for batch in 0..next {
            let expected = match next - batch {
                ..=5 => Ok((2 * batch, true)),
                _ => rejected(AppendError::SequencePassed { next: 2 * next }),
            };
            assert_eq!(append(&mut node, by("w", 0, 2 * batch, 2)), expected);
        }
    }
}

#[test]
fn uncommitted_sequence_is_not_reported_as_passed() {
    let mut node = started();
    for sequence in 0..6 {
        send(&mut node, by("w", 0, sequence, 1));
    }
    assert_eq!(append(&mut node, by("w", 0, 0, 1)), Err(Refused::NotReady));
    let passed = rejected(AppendError::SequencePassed { next: 6 });
    assert_eq!(append(&mut node, by("w", 0, 0, 1)), passed);
}

/// Starts a node, and appends one batch for each of `count` writers.
fn with_writers(prefix: &str, count: usize) -> Node {
    let mut node = prepared(Node::start_with(Disk::default(), ShardOptions::default()));
    assert_eq!(append(&mut node, by("_task", 0, 0, 1)), Ok((0, false)));
    for number in 0..count {
        assert!(append(&mut node, by(&format!("{prefix}{number}"), 0, 0, 1)).is_ok());
    }
    node
}

#[test]
fn least_recently_active_client_writer_is_evicted() {
    let mut node = with_writers("w", WRITERS_MAX);
    assert!(append(&mut node, by("w0", 0, 1, 1)).is_ok());
    assert!(append(&mut node, by("new", 0, 0, 1)).is_ok());
    let mut node = node.crash();
    assert_eq!(append(&mut node, by("w1", 0, 1, 1)), rejected(AppendError::UnknownWriter));
    for (id, sequence) in [("w0", 2), ("w2", 1), ("_task", 1)] {
        assert!(append(&mut node, by(id, 0, sequence, 1)).is_ok(), "{id}");
    }
}

#[test]
fn task_writers_are_limited_instead_of_evicted() {
    let mut node = with_writers("_", TASK_WRITERS_MAX - 2);
    send(&mut node, by("_last", 0, 0, 1));
    let full = rejected(AppendError::TooManyWriters(TASK_WRITERS_MAX as u64));
    assert_eq!(append(&mut node, by("_more", 0, 0, 1)), full);
    assert!(append(&mut node, by("_task", 0, 1, 1)).is_ok());
    assert!(append(&mut node, by("client", 0, 0, 1)).is_ok());
}

#[test]
fn restore_keeps_the_writers_of_archived_batches_only() {
    let mut node = prepared(Node::start_with(Disk::default(), tiering::options()));
    // The first batch fills a segment. The state that is uploaded with it covers the others too.
    send(&mut node, by("w", 0, 0, 300));
    node.sync();
    node.advance(std::time::Duration::from_millis(1));
    send(&mut node, by("w", 0, 300, 1));
    send(&mut node, by("other", 0, 0, 1));
    tiering::advance(&mut node, 5);
    let cluster = node.disk.cluster;
    let mut node = Node::start_with(tiering::only_objects(node.disk), tiering::options());
    let point = tiering::restore(&mut node, cluster);
    assert_eq!((point.end.0, point.lost), (300, 2));
    assert_eq!(append(&mut node, by("w", 0, 0, 300)), Ok((0, true)));
    assert_eq!(append(&mut node, by("w", 0, 300, 1)), Ok((300, false)));
    assert_eq!(append(&mut node, by("other", 0, 0, 1)), Ok((301, false)));
}
