//! The row that stores a group of Kafka clients.
//!
//! The key is the byte 1, followed by the group's name. The whole group is in this one row, so a
//! generation and its members commit together (rule Q2).
//!
//! A group with more than 1 MiB of subscriptions is stored without them, and as rebalancing. After
//! a failover, its members therefore join again, and send their subscriptions to the new
//! coordinator. Even a static member is removed if it misses that join, because the leader could
//! not compute its assignment.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{ChangeIndex, SubscriptionId};
use crate::tasks::groups::classic_protocol::{
    ASSIGNMENTS_BYTES_MAX, ClassicState, MemberAssignment, MemberProfile, PROFILES_BYTES_MAX,
};
use crate::tasks::groups::consumer_format::parse_assignment;
use crate::wire;

/// The first byte of each key. No name contains it.
pub(super) const PREFIX: u8 = 1;

/// The value of a row. This is a stored form, with tagged fields from feature level 11.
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
    /// The limits on profiles and assignments leave no room in the row for names of fields.
    #[serde(with = "wire::tagged::compact")]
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
    /// the members send them to the next coordinator. If the parsed partitions do not fit, that
    /// coordinator parses the assignments again.
    pub(super) fn encode(&self, level: u32) -> Vec<u8> {
        let assigned_bytes: usize = self.members.values().map(|one| one.assignment.bytes()).sum();
        let has_partitions = assigned_bytes <= ASSIGNMENTS_BYTES_MAX;
        let has_subscriptions = self.profile_bytes() <= PROFILES_BYTES_MAX;
        if has_partitions && has_subscriptions {
            return wire::encode_at(level, &Value::Group(self));
        }
        let members = self.members.iter().map(|(id, member)| {
            let profile = match has_subscriptions {
                true => member.profile.clone(),
                false => member.profile.without_subscription(),
            };
            let mut assignment = member.assignment.clone();
            if !has_partitions {
                assignment.partitions.clear();
            }
            (id.clone(), StoredMember { profile, assignment })
        });
        wire::encode_at(
            level,
            &Value::Group(Self {
                created: self.created,
                generation: self.generation,
                state: if has_subscriptions {
                    self.state
                } else {
                    ClassicState::PreparingRebalance
                },
                protocol_type: self.protocol_type.clone(),
                protocol: self.protocol.clone(),
                leader: self.leader.clone(),
                members: members.collect(),
            }),
        )
    }

    pub(super) fn decode(key: &[u8], value: &[u8]) -> Option<(SubscriptionId, Self)> {
        let group = std::str::from_utf8(key.strip_prefix(&[PREFIX])?).ok()?.parse().ok()?;
        let Value::Group(mut row) = wire::decode_any::<Value<Self>>(value).ok()?;
        for StoredMember { assignment, .. } in row.members.values_mut() {
            if assignment.partitions.is_empty() {
                assignment.partitions = parse_assignment(&assignment.data).unwrap_or_default();
            }
        }
        Some((group, row))
    }
}
