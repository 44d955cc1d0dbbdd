//! The tagged forms of metadata changes, control messages and snapshots.
//!
//! Each line of `changes.txt` and `control_messages.txt` has a name, the frame of level 10, and
//! the frame of level 11.

use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;
use sprawl_core::cluster::message::{ControlMessage, Heartbeat, HeartbeatResponse};
use sprawl_core::cluster::metadata::{Change, LoggedChange, View};
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::ids::ChangeIndex;
use sprawl_core::time::WallTime;
use sprawl_core::wire;

use super::{hex, name, unhex};

fn assert_both_forms<T: Serialize + DeserializeOwned + PartialEq + Debug>(lines: &str) {
    for line in lines.lines() {
        let columns: Vec<&str> = line.split(' ').collect();
        let [label, positional, tagged] = columns[..] else { panic!("malformed line: {line}") };
        let value: T = wire::decode_any(&unhex(positional)).expect(label);
        assert_eq!(hex(&wire::encode_at(10, &value)), positional, "{label}");
        assert_eq!(hex(&wire::encode_at(11, &value)), tagged, "{label}");
        assert_eq!(wire::decode_any(&unhex(tagged)), Ok(value), "{label}");
    }
}

#[test]
fn changes_have_both_forms() {
    assert_both_forms::<Change>(include_str!("tagged/changes.txt"));
}

#[test]
fn control_messages_have_both_forms() {
    assert_both_forms::<ControlMessage>(include_str!("tagged/control_messages.txt"));
}

#[test]
fn logged_change_is_wrapped_from_level_11() {
    let change = Change::Raise { level: 2 };
    let wrapped = [&[1, 37, 16], &b"\x80\x81\xa5Raise\x81\xa5level\x02"[..]].concat();
    for (level, frame) in [(10, vec![1, 7, 2]), (11, wrapped)] {
        let logged = LoggedChange::new(change.clone(), level);
        assert_eq!(wire::encode(&logged), frame);
        assert_eq!(wire::decode(&frame), Ok(logged));
    }
}

#[test]
fn patch_that_removes_every_limit_keeps_its_meaning() {
    let patch = ConfigPatch {
        min_in_sync: Some(None),
        retention: Some(None),
        retention_bytes: Some(None),
        ttl: Some(None),
        message_bytes_max: Some(None),
        dead_letter_topic: Some(None),
        pinned: Some(None),
        ..ConfigPatch::default()
    };
    let change = Change::ConfigureTopic { name: name("t"), patch, reset: false };
    assert_eq!(wire::decode_any(&wire::encode_at(11, &change)), Ok(change));
}

#[test]
fn old_mark_of_an_unreachable_node_is_not_taken_for_a_time() {
    let heartbeat = Heartbeat {
        sent: 5,
        wall: WallTime(6),
        applied: ChangeIndex(7),
        is_full: false,
        is_unreachable: true,
    };
    let read = wire::decode(&unhex("0100fd0500000000000080060700"));
    assert_eq!(read, Ok(ControlMessage::Heartbeat(heartbeat)));

    // Release 0.3.0 echoes the mark.
    let read = wire::decode(&unhex("0101fd0500000000000080060008010301"));
    let is_unmarked =
        matches!(read, Ok(ControlMessage::HeartbeatResponse(HeartbeatResponse { sent: 5, .. })));
    assert!(is_unmarked, "{read:?}");
}

/// Checks the snapshot that the view of the golden test has at level 11. The frames are compared
/// without their compression, whose output may change with the library.
pub(super) fn assert_frames_of_snapshot(mut view: View) {
    view.level = 11;
    let snapshot = view.snapshot();
    let mut left = snapshot.as_slice();
    for expected in include_str!("tagged/snapshot.txt").lines() {
        let (length, rest) = left.split_first_chunk::<4>().expect("another chunk");
        let (chunk, rest) = rest.split_at(u32::from_le_bytes(*length) as usize);
        assert_eq!(chunk[0], 0x81);
        let frame = lz4_flex::block::decompress_size_prepended(&chunk[1..]).expect("an LZ4 block");
        assert_eq!(hex(&frame), expected);
        left = rest;
    }
}
