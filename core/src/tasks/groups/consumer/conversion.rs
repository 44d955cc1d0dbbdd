//! The consumer side of an upgrade and of a downgrade (rules Q14, Q16).

use std::collections::BTreeMap;

use bytes::Bytes;

use super::classic_members::{by_id, by_name, protocol_names};
use super::group::ConsumerGroup;
use super::rows::TargetRow;
use crate::cluster::group::SESSION_TIMEOUT_MIN;
use crate::cluster::metadata::View;
use crate::tasks::groups::classic_protocol::MemberProfile;
use crate::tasks::groups::consumer_format::CONSUMER_TYPE;
use crate::tasks::groups::consumer_protocol::{ConsumerMember, PartitionSet};
use crate::tasks::groups::conversion::{ConvertedGroup, ConvertedMember};
use crate::time::Time;
use crate::zoo::is_planted;

impl ConsumerGroup {
    /// Builds an upgraded group. Each member has the generation as its epoch, and holds every
    /// partition that it may still consume.
    pub(super) fn from_converted(converted: ConvertedGroup, view: &View, now: Time) -> Self {
        let epoch = converted.generation;
        let mut group =
            Self::new(TargetRow { created: converted.created, epoch, ..TargetRow::default() });
        group.departed = converted.departed;
        // The lists come from clients, and may overlap. An assignment outranks an older claim.
        let mut held = PartitionSet::new();
        for (id, member) in &converted.members {
            let mut assigned = by_id(&member.assigned, view);
            assigned.retain(|one| held.insert(*one) && !is_planted("upgrade-forgets-assignments"));
            group.row.targets.insert(id.clone(), assigned);
        }
        for (id, ConvertedMember { profile, owned, .. }) in converted.members {
            let mut revoking = by_id(&owned, view);
            revoking.retain(|one| held.insert(*one) && !is_planted("upgrade-forgets-revocations"));
            group.classic.insert(id.clone(), protocol_names(&profile));
            let member = ConsumerMember {
                epoch,
                commit_epoch: epoch,
                assigned: group.row.targets[&id].clone(),
                revoking,
                instance: profile.instance,
                client: (profile.client_id, profile.client_host),
                topics: profile.topics.into_iter().collect(),
                session_timeout: profile.session_timeout,
                rebalance_timeout: profile.rebalance_timeout.max(SESSION_TIMEOUT_MIN),
                ..ConsumerMember::default()
            };
            group.members.insert(id.clone(), member);
            group.dirty.insert(id);
        }
        group.start(now);
        // The next epoch makes every member join again, whatever phase the group was in.
        group.is_outdated = true;
        group
    }

    /// Returns the members for a downgrade, once all are classic, have one epoch, and have nothing
    /// to give up. A member with another generation than its group could not commit.
    pub(super) fn convert(&self, view: &View) -> Option<ConvertedGroup> {
        let generation = self.members.values().next()?.epoch;
        let is_ready = |one: &ConsumerMember| one.epoch == generation && one.revoking.is_empty();
        if self.classic.len() < self.members.len() || !self.members.values().all(is_ready) {
            return None;
        }
        let mut members = BTreeMap::new();
        for (id, member) in &self.members {
            // The members send their subscriptions in the rebalance that follows.
            let protocols = self.classic[id].iter().map(|name| (name.clone(), Bytes::new()));
            let profile = MemberProfile {
                instance: member.instance.clone(),
                client_id: member.client.0.clone(),
                client_host: member.client.1.clone(),
                session_timeout: member.session_timeout,
                rebalance_timeout: member.rebalance_timeout,
                protocol_type: CONSUMER_TYPE.to_owned(),
                protocols: protocols.collect(),
                topics: Vec::new(),
            };
            let assigned = by_name(&member.assigned, view);
            members.insert(id.clone(), ConvertedMember { profile, assigned, owned: Vec::new() });
        }
        let departed = self.departed.clone();
        Some(ConvertedGroup { created: self.row.created, generation, members, departed })
    }
}
