//! The row that stores a group of Kafka clients.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{ChangeIndex, SubscriptionId};
use crate::tasks::groups::classic_protocol::{
    ClassicState, MemberAssignment, MemberProfile, PROFILES_BYTES_MAX,
};
use crate::wire;

/// The first byte of each key. No name contains it.
pub(super) const PREFIX: u8 = 1;

/// The value of a row. This is a stored form: append new variants at the end.
#[derive(Debug, Serialize, Deserialize)]
enum Value<Row> {
    Group(Row),
}

/// The stored state of a group.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ClassicRow {
    /// The metadata change that created the group.
    pub(super) created: ChangeIndex,
    pub(super) generation: i32,
    pub(super) state: ClassicState,
    pub(super) protocol_type: String,
    pub(super) protocol: String,
    pub(super) leader: String,
    pub(super) members: BTreeMap<String, StoredMember>,
}

/// The stored state of a member.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StoredMember {
    pub(super) profile: MemberProfile,
    pub(super) assignment: MemberAssignment,
}

impl ClassicRow {
    pub(super) fn key(group: &SubscriptionId) -> Vec<u8> {
        [&[PREFIX][..], group.as_str().as_bytes()].concat()
    }

    /// The total size of the members' ids and profiles.
    pub(super) fn profile_bytes(&self) -> usize {
        self.members.iter().map(|(id, member)| member.profile.bytes(id)).sum()
    }

    /// Encodes the row. If the subscriptions do not fit, it has none and is in a rebalance, so that
    /// the members send them to the next coordinator.
    pub(super) fn encode(&self) -> Vec<u8> {
        if self.profile_bytes() <= PROFILES_BYTES_MAX {
            return wire::encode(&Value::Group(self));
        }
        let members = self.members.iter().map(|(id, member)| {
            let profile = member.profile.without_subscription();
            (id.clone(), StoredMember { profile, assignment: member.assignment.clone() })
        });
        wire::encode(&Value::Group(Self {
            created: self.created,
            generation: self.generation,
            state: ClassicState::PreparingRebalance,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            members: members.collect(),
        }))
    }

    pub(super) fn decode(key: &[u8], value: &[u8]) -> Option<(SubscriptionId, Self)> {
        let group = std::str::from_utf8(key.strip_prefix(&[PREFIX])?).ok()?.parse().ok()?;
        let Value::Group(row) = wire::decode::<Value<Self>>(value).ok()?;
        Some((group, row))
    }
}
