//! The rows of the coordinator's table: one per group, followed by one per member.
//!
//! A group's row has the key `GROUP`. A member's key is `GROUP`, a zero byte and the member.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::{ChangeIndex, Generation, MemberId, PartitionId, SubscriptionId};
use crate::wire;

/// The byte between a group's name and a member's id in a key. It sorts before every character of
/// a name, so a group's rows are adjacent.
const SEPARATOR: u8 = 0;

/// The value of a row. This is a stored form, with tagged fields from feature level 11.
#[derive(Debug, Serialize, Deserialize)]
enum Value {
    Group(GroupRow),
    Member(MemberRow),
}

/// A decoded row.
pub(super) enum Row {
    Group(SubscriptionId, GroupRow),
    Member(SubscriptionId, MemberId, MemberRow),
}

/// The stored state of a group. Every change of a member's row also changes this one.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct GroupRow {
    /// The metadata change that created the group.
    pub(super) created: ChangeIndex,
    pub(super) generation: Generation,
    /// The version of the view that the assignment is based on.
    pub(super) view: ChangeIndex,
}

/// The stored state of a member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct MemberRow {
    /// The generation in which the member, or the first one with its instance id, joined.
    pub(super) joined: Generation,
    pub(super) instance: Option<SubscriptionId>,
    pub(super) session_timeout: Duration,
    /// The assigned partitions, sorted.
    pub(super) partitions: Vec<PartitionId>,
}

impl Row {
    /// Returns the group's name in a key.
    pub(super) fn group_of(key: &[u8]) -> Option<&[u8]> {
        key.split(|&byte| byte == SEPARATOR).next()
    }

    pub(super) fn decode(key: &[u8], value: &[u8]) -> Option<Self> {
        let mut parts = key.splitn(2, |&byte| byte == SEPARATOR);
        let group = std::str::from_utf8(parts.next()?).ok()?.parse().ok()?;
        Some(match wire::decode_any(value).ok()? {
            Value::Group(row) => Self::Group(group, row),
            Value::Member(row) => {
                let member = u64::from_be_bytes(parts.next()?.try_into().ok()?);
                Self::Member(group, MemberId(member), row)
            }
        })
    }
}

impl GroupRow {
    pub(super) fn key(group: &SubscriptionId) -> &[u8] {
        group.as_str().as_bytes()
    }

    pub(super) fn encode(self, level: u32) -> Vec<u8> {
        wire::encode_at(level, &Value::Group(self))
    }
}

impl MemberRow {
    pub(super) fn key(group: &SubscriptionId, member: MemberId) -> Vec<u8> {
        [GroupRow::key(group), &[SEPARATOR], &member.0.to_be_bytes()].concat()
    }

    pub(super) fn encode(&self, level: u32) -> Vec<u8> {
        wire::encode_at(level, &Value::Member(self.clone()))
    }
}
