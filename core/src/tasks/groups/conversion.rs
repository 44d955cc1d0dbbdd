//! The state that a group keeps when it changes between the classic and the consumer protocol.

use std::collections::{BTreeMap, VecDeque};

use super::classic_protocol::MemberProfile;
use crate::ids::{ChangeIndex, TopicName};

/// The maximum number of removed members that a group remembers.
const DEPARTED_MAX: usize = 64;

/// The classic members of a group, which all have one generation.
pub(super) struct ConvertedGroup {
    /// The metadata change that created the group.
    pub(super) created: ChangeIndex,
    pub(super) generation: i32,
    pub(super) members: BTreeMap<String, ConvertedMember>,
    pub(super) departed: DepartedMembers,
}

pub(super) struct ConvertedMember {
    pub(super) profile: MemberProfile,
    pub(super) assigned: Vec<(TopicName, Vec<u32>)>,
    /// The partitions that the member consumed at its last join, and may not have given up since.
    pub(super) owned: Vec<(TopicName, Vec<u32>)>,
}

/// The ids of the latest members that were removed (rule Q4).
#[derive(Clone, Debug, Default)]
pub(super) struct DepartedMembers(VecDeque<String>);

impl DepartedMembers {
    pub(super) fn insert(&mut self, id: String) {
        if self.0.len() >= DEPARTED_MAX {
            self.0.pop_front();
        }
        self.0.push_back(id);
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.0.iter().any(|departed| departed == id)
    }
}
