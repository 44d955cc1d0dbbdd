//! Golden encodings of binary messages, atomic appends and the writer table.

use sprawl_core::broker::command::{AppendBatch, Appended, Command, CommandResponse};
use sprawl_core::broker::log::{BatchPosition, Message, Record, WriterBatch};
use sprawl_core::error::AppendError;
use sprawl_core::ids::{Epoch, Offset, PartitionId};
use sprawl_core::wire;

use super::{Encodings, header, name};
use crate::appends::{append, batch, binary_message, by, started, writer};

impl Encodings {
    fn message(&mut self, name: &str, message: &Message, position: BatchPosition) {
        let sealed = Record::seal_message(PartitionId(1), header(true), message, &position);
        self.add(name, sealed.bytes());

        let opened = Record::open(PartitionId(1), sealed.bytes().clone()).expect("record verifies");
        assert_eq!(opened.header(), &header(true));
        assert_eq!(opened.is_continued(), position == BatchPosition::Continued);
        let batch = match position {
            BatchPosition::Continued => None,
            BatchPosition::Last(batch) => batch,
        };
        assert_eq!(opened.message_and_batch(), Ok((message.clone(), batch)));
    }
}

fn last(count: u32) -> BatchPosition {
    BatchPosition::Last(Some(WriterBatch { writer: writer("w", 2, 300), count }.into()))
}

#[test]
fn binary_entries_and_appends_have_their_bytes() {
    let mut forms = Encodings::default();
    let empty = Message { payload: Some("".into()), ..Message::default() };
    let full = Message { id: Some(name("id")), payload: Some("p".into()), ..binary_message() };
    forms.message("null", &Message::default(), BatchPosition::ALONE);
    forms.message("empty-continued", &empty, BatchPosition::Continued);
    forms.message("full-last", &full, last(3));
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
fn binary_entry_needs_a_possible_batch() {
    let seal = |count| {
        Record::seal_message(PartitionId(1), header(true), &Message::default(), &last(count))
    };
    assert_eq!([0, 1, 5, 6].map(|count| seal(count).body().is_ok()), [false, true, true, false]);
}
