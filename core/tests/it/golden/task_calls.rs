//! The calls to tasks and their replies, in the forms of feature levels 10 and 11.

use std::fmt::Debug;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sprawl_core::broker::command::Command;
use sprawl_core::broker::request::Request;
use sprawl_core::streams::Counters;
use sprawl_core::tasks::connectors::{ConnectorFailure, ConnectorHealth, Gap};
use sprawl_core::tasks::groups::{GroupReply, OffsetsReply, PendingOffset};
use sprawl_core::tasks::jobs::{JobProgress, JobReply, JobRequest, Staleness};
use sprawl_core::tasks::mqtt::{SessionEpoch, SessionRequest, Update};
use sprawl_core::wire;

use super::name;

fn frame_in(request: Request) -> Bytes {
    let Request::Command(command) = request else { panic!("{request:?}") };
    let Command::Task(call) = command.command else { panic!("not a call to a task") };
    call.request
}

fn assert_round_trips<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) {
    for level in [10, 11] {
        let read: T = wire::decode_any(&wire::encode_at(level, value)).expect("the frame decodes");
        assert_eq!(&read, value, "level {level}");
    }
}

#[test]
fn call_is_tagged_from_level_11() {
    let frame = |level| frame_in(JobRequest::Report.to_request(&name("t"), 0, level));
    assert_eq!(frame(10), &b"\x01\x02"[..]);
    assert_eq!(frame(11), &b"\x80\xa6Report"[..]);
}

#[test]
fn barrier_is_an_update_only_at_level_10() {
    let barrier = SessionRequest::Barrier { client: "c".to_owned(), epoch: SessionEpoch(7) };
    let sent = |level| wire::decode_any::<SessionRequest>(&frame_in(barrier.to_request(level)));
    assert!(matches!(sent(10), Ok(SessionRequest::Update(Update { sequence: 0, .. }))));
    assert_eq!(sent(11).as_ref(), Ok(&barrier));
}

#[test]
fn absent_offset_differs_from_an_unknown_one() {
    let both = [None, Some(None)].map(|unapplied| PendingOffset { unapplied, is_unstable: false });
    assert_round_trips(&GroupReply::Offsets(OffsetsReply::Pending(both.into())));
}

#[test]
fn staleness_is_a_text_only_at_level_10() {
    for (cause, released) in [
        (Staleness::Failed, "has failed"),
        (Staleness::Rebuilding, "was replaced, and is rebuilding its state"),
        (Staleness::DiskFull, "waits for disk space"),
        (Staleness::AwaitsTable, "waits for the table that it joins"),
        (Staleness::Incomplete, "has left out rows that exceed a limit"),
    ] {
        let stale = Some(cause);
        let page = JobReply::Page { rows: Vec::new(), next: None, inputs: Vec::new(), stale };
        let frame = [&[1, 5, 0, 0, 0, 1, released.len() as u8], released.as_bytes()].concat();
        assert_eq!(wire::encode_at(10, &page), frame);
        assert!(wire::encode_at(11, &page).ends_with(format!("{cause:?}").as_bytes()));
        assert_round_trips(&page);
    }
}

#[test]
fn released_rows_become_a_page_that_continues_after_them() {
    for (has_more, next) in [(0, None), (1, Some(b"k\0".to_vec()))] {
        let frame = [1, 1, 1, 1, b'k', 1, b'v', has_more, 0];
        let rows = vec![(b"k".to_vec(), Bytes::from("v"))];
        let page = JobReply::Page { rows, next, inputs: Vec::new(), stale: None };
        assert_round_trips(&page);
        assert_eq!(wire::decode_any(&frame), Ok(page));
    }
}

#[test]
fn status_has_two_variants_at_level_10() {
    for (waiting_for, variant) in [(None, 0), (Some("disk space".to_owned()), 4)] {
        let progress = JobProgress {
            failure: None,
            watermark: Some(-1),
            state_bytes: 2,
            outbox_bytes: 3,
            counters: Counters::default(),
            inputs: Vec::new(),
        };
        let status = JobReply::Status { progress, waiting_for, is_stalled: false };
        assert_eq!(wire::encode_at(10, &status)[..2], [1, variant]);
        assert_round_trips(&status);
    }
}

#[test]
fn gap_is_taken_from_the_text_only_at_level_10() {
    let health = |message: &str, gap| {
        let message = message.to_owned();
        let failure = ConnectorFailure { message, is_fatal: true, resumes: 3, gap };
        ConnectorHealth { failure: Some(failure), lag: None }
    };
    let start = "the slot is gone; resume the connector to accept the loss and start";
    for (message, gap) in [
        (format!("{start} all tables anew"), Some(Gap::AllTables)),
        (format!("{start} the table anew"), Some(Gap::SomeTables)),
        ("the slot is in use".to_owned(), None),
    ] {
        let released = [&[1, 1, message.len() as u8], message.as_bytes(), &[1, 3, 0]].concat();
        assert_eq!(wire::encode_at(10, &health(&message, gap)), released);
        assert_round_trips(&health(&message, gap));
        for tagged in [health(&message, None), health("another text", gap)] {
            assert_eq!(wire::decode_any(&wire::encode_at(11, &tagged)), Ok(tagged));
        }
    }
}
