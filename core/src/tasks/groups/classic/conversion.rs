//! The classic side of an upgrade and of a downgrade (rules Q14, Q16).

use std::collections::BTreeMap;

use bytes::Bytes;

use super::group::ClassicGroup;
use super::rows::{ClassicRow, StoredMember};
use crate::tasks::groups::classic_protocol::{
    ASSIGNMENTS_BYTES_MAX, ClassicState, MemberAssignment, PROFILES_BYTES_MAX,
};
use crate::tasks::groups::consumer_format::{CONSUMER_TYPE, has_user_data, parse_owned};
use crate::tasks::groups::conversion::{ConvertedGroup, ConvertedMember};
use crate::time::Time;

/// The assignors whose members need no user data, although some clients put it into assignments.
const STANDARD_ASSIGNORS: [&str; 4] = ["range", "roundrobin", "sticky", "cooperative-sticky"];

impl ClassicGroup {
    /// Returns the members for an upgrade; `None` if there are none, or if the coordinator could
    /// not compute their assignments.
    pub(super) fn convert(&self) -> Option<ConvertedGroup> {
        if self.row.members.is_empty() || self.row.protocol_type != CONSUMER_TYPE {
            return None;
        }
        let is_standard = STANDARD_ASSIGNORS.contains(&self.row.protocol.as_str());
        let mut members = BTreeMap::new();
        for (id, member) in &self.row.members {
            if has_user_data(&member.assignment.data)? && !is_standard {
                return None;
            }
            let mut profile = member.profile.clone();
            let assigned = member.assignment.partitions.clone();
            let owned = if profile.has_subscription() {
                parse_owned(&profile.protocols.first()?.1)?
            } else {
                // The subscription was not stored. The member's next join brings it.
                profile.topics = assigned.iter().map(|(topic, _)| topic.clone()).collect();
                Vec::new()
            };
            members.insert(id.clone(), ConvertedMember { profile, assigned, owned });
        }
        Some(ConvertedGroup {
            created: self.row.created,
            generation: self.row.generation,
            members,
            departed: self.departed.clone(),
        })
    }

    /// Builds a downgraded group, whose rebalance elects a leader; `None` if it exceeds a row.
    pub(super) fn from_converted(converted: ConvertedGroup, now: Time) -> Option<Self> {
        let members = converted.members.into_iter().map(|(id, member)| {
            // No sync is answered before the leader has replaced these.
            let assignment = MemberAssignment { data: Bytes::new(), partitions: member.assigned };
            (id, StoredMember { profile: member.profile, assignment })
        });
        let row = ClassicRow {
            created: converted.created,
            generation: converted.generation,
            state: ClassicState::PreparingRebalance,
            protocol_type: CONSUMER_TYPE.to_owned(),
            members: members.collect(),
            ..ClassicRow::default()
        };
        let assigned_bytes: usize = row.members.values().map(|one| one.assignment.bytes()).sum();
        if row.profile_bytes() > PROFILES_BYTES_MAX || assigned_bytes > ASSIGNMENTS_BYTES_MAX {
            return None;
        }
        let mut group = Self::new(row);
        group.departed = converted.departed;
        group.start(now);
        Some(group)
    }
}
