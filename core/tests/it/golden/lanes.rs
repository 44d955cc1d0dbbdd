//! Golden encodings of feature level 11: annotated packs, and the lanes of writers.

use std::time::Duration;

use sprawl_core::broker::command::{AppendBatch, Command, RangeCommand};
use sprawl_core::broker::log::{
    AppendOptions, Body, ControlRecord, DedupRecord, MovedLane, Original, RangeRecord, Record,
};
use sprawl_core::broker::request::{Request, Routed};
use sprawl_core::cluster::layout::{PendingMove, Transfer};
use sprawl_core::cluster::topic::RangeMove;
use sprawl_core::ids::{
    ChangeIndex, EntryIndex, IdHash, NUMBER_MAX, Offset, PartitionId, Priority,
};
use sprawl_core::level::{SAFE_DEFAULTS_LEVEL, Versioned};
use sprawl_core::wire;

use super::{Encodings, header, hex, name};
use crate::appends::{append, by, started_at};
use crate::lanes::{generated, lane_batch};

/// Builds a lane from the stored form of its private fields.
fn moved_lane() -> MovedLane {
    let ids = vec![(IdHash(5), Original { partition: 6, offset: Offset(7) })];
    wire::decode(&wire::encode(&(lane_batch(3, 4), ids))).expect("a valid lane")
}

#[test]
fn annotated_packs_and_lanes_have_their_bytes() {
    let mut node = started_at(SAFE_DEFAULTS_LEVEL);
    let lanes = [None, Some(lane_batch(1, 2)), Some(lane_batch(1, 2)), Some(lane_batch(3, 4))];
    let messages = (0..).zip(lanes).map(|(serial, lane)| generated(serial, lane)).collect();
    node.request(Request::PublishBatch(messages, Routed::default()));
    node.sync();

    let ttl = Some(Duration::from_secs(60));
    let plain = AppendOptions { ttl, ..AppendOptions::default() };
    let delayed = AppendOptions { delay: Duration::from_secs(5), priority: Priority::MAX, ..plain };
    let timed = AppendBatch { options: vec![plain, plain, delayed], ..by("w", 2, 0, 3) };
    append(&mut node, timed).expect("the batch is stored");
    for sequence in 3..9 {
        append(&mut node, by("w", 2, sequence, 1)).expect("the batch is stored");
    }

    let mut forms = Encodings::default();
    let (&partition, checkpoint) = node.disk.checkpoints.first_key_value().expect("a checkpoint");
    let entries = node.disk.messages(partition, EntryIndex(NUMBER_MAX));
    for (label, pack) in ["pack-with-lanes", "pack-with-timings"].into_iter().zip(entries) {
        assert_eq!(pack.level(), SAFE_DEFAULTS_LEVEL);
        forms.add(label, pack.bytes());
    }
    forms.add("checkpoint", checkpoint);

    let range = RangeMove { from: 0, to: 1, first: 2, last: 3 };
    let transfer = Transfer {
        topic: name("t"),
        pending: PendingMove { recorded: ChangeIndex(4), range },
        donor: PartitionId(5),
        receiver: PartitionId(6),
    };
    let command = Command::Range(RangeCommand::InheritLanes(transfer, vec![moved_lane()]));
    assert_eq!(command.level(), SAFE_DEFAULTS_LEVEL);
    let frame = wire::encode_at(SAFE_DEFAULTS_LEVEL, &command);
    forms.add("inherit-lanes", &frame);
    assert_eq!(wire::decode_any(&frame), Ok(command));
    insta::assert_snapshot!(forms.0);
}

#[test]
fn control_records_of_lanes_are_stable_and_need_level_11() {
    let evicted = ControlRecord::Dedup(DedupRecord::LanesEvicted { idle: 7 }.into());
    let inherited = ControlRecord::Range(RangeRecord::InheritedLanes(vec![moved_lane()]).into());
    for (record, bytes) in [(evicted, "01130207"), (inherited, "010d0401fc3544ae9b030401050607")] {
        assert_eq!(hex(&wire::encode(&record)), bytes);
        let body = Body::Note(record);
        let entry = Record::seal(PartitionId(1), header(false), &body);
        assert_eq!((entry.level(), entry.body()), (SAFE_DEFAULTS_LEVEL, Ok(body)));
    }
}
