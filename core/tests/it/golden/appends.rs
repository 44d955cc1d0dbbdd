//! Golden encodings of extended messages, atomic appends and the writer table.

use sprawl_core::broker::command::{AppendBatch, Appended, Command, CommandResponse};
use sprawl_core::broker::log::{BatchPosition, Body, ExtendedMessage, Record, WriterBatch};
use sprawl_core::error::AppendError;
use sprawl_core::ids::{Epoch, Offset, PartitionId};
use sprawl_core::wire;

use super::{Encodings, header, name};
use crate::appends::{append, batch, binary_message, by, started, writer};

fn last(count: u32) -> BatchPosition {
    BatchPosition::Last(Some(WriterBatch { writer: writer("w", 2, 300), count }.into()))
}

#[test]
fn extended_entries_and_appends_have_their_bytes() {
    let mut forms = Encodings::default();
    let empty = ExtendedMessage { payload: Some("".into()), ..ExtendedMessage::default() };
    let full =
        ExtendedMessage { id: Some(name("id")), payload: Some("p".into()), ..binary_message() };
    forms.entry("null", Body::Extended(ExtendedMessage::default(), BatchPosition::Last(None)));
    forms.entry("empty-continued", Body::Extended(empty, BatchPosition::Continued));
    forms.entry("full-last", Body::Extended(full.clone(), last(3)));
    let expected_offset = Some(Offset(3));
    let leader_epoch = Some(Epoch(4));
    let writer = Some(writer("w", 2, 300));
    let request = AppendBatch { writer, expected_offset, leader_epoch, ..batch(vec![full]) };
    forms.add("append", &wire::encode(&Command::Append(request)));
    let appended = Appended { first: Offset(3), duplicate: true };
    forms.add("appended", &wire::encode(&CommandResponse::Appended(appended)));
    let errors = vec![
        AppendError::LeaderEpochChanged,
        AppendError::Empty,
        AppendError::TooManyMessages(1),
        AppendError::TooLarge(2),
        AppendError::OutOfRange,
        AppendError::RepeatedId(name("id")),
        AppendError::DuplicateId(name("id"), Offset(3)),
        AppendError::UnknownWriter,
        AppendError::WriterFenced { epoch: 4, current: 5 },
        AppendError::OutOfSequence { sequence: 6, next: 7 },
        AppendError::SequencePassed { next: 8 },
        AppendError::TooManyWriters(9),
    ];
    forms.add("errors", &wire::encode(&errors));
    insta::assert_snapshot!(forms.0);
}

#[test]
fn checkpoint_with_writers_has_its_bytes() {
    let mut node = started();
    for sequence in 0..8 {
        append(&mut node, by("w", 2, sequence, 1)).expect("the batch is stored");
    }
    let checkpoint = node.disk.checkpoints.values().next().expect("a checkpoint");
    let mut forms = Encodings::default();
    forms.add("checkpoint", checkpoint);
    insta::assert_snapshot!(forms.0);
}

#[test]
fn extended_entry_needs_a_possible_batch() {
    let seal = |count| {
        let body = Body::Extended(ExtendedMessage::default(), last(count));
        Record::seal(PartitionId(1), header(true), &body)
    };
    assert_eq!([0, 1, 5, 6].map(|count| seal(count).body().is_ok()), [false, true, true, false]);
}
