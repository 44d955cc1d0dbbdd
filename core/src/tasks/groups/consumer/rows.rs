//! The rows of a group: one with its target assignment, followed by one per member.
//!
//! A key consists of the byte 3, the group's name, a zero byte and the member's id. The group's own
//! row has an empty id, so a scan finds it before its members.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{ChangeIndex, SubscriptionId};
use crate::tasks::groups::consumer_protocol::{ConsumerMember, PartitionSet};
use crate::wire;

/// The first byte of each key. No name contains it.
pub(super) const PREFIX: u8 = 3;

/// The value of a row. This is a stored form, with tagged fields from feature level 11.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Value {
    Group(TargetRow),
    Member(Box<ConsumerMember>),
    /// A member that uses the classic protocol, and its protocols' names.
    ClassicMember(Box<ConsumerMember>, Vec<String>),
}

/// The stored state of a group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct TargetRow {
    /// The metadata change that created the group.
    pub(super) created: ChangeIndex,
    /// The version of the view that the targets are based on.
    pub(super) view: ChangeIndex,
    pub(super) epoch: i32,
    /// In a share group, all targets are empty: each member reads every partition.
    pub(super) is_shared: bool,
    /// The partitions that each member should have. Only these members exist.
    #[serde(with = "wire::tagged::compact")]
    pub(super) targets: BTreeMap<String, PartitionSet>,
}

/// Returns the key of a member's row or, for an empty id, of the group's.
pub(super) fn key(group: &SubscriptionId, member: &str) -> Vec<u8> {
    [&[PREFIX], group.as_str().as_bytes(), &[0], member.as_bytes()].concat()
}

/// Reverses [`key`].
pub(super) fn parse_key(key: &[u8]) -> Option<(&str, &str)> {
    std::str::from_utf8(key.strip_prefix(&[PREFIX])?).ok()?.split_once('\0')
}
