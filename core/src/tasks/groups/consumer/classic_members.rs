//! The members of a consumer group that use the classic protocol (rule Q15).
//!
//! A join acts as a heartbeat of the consumer protocol, and a sync fetches its result. A classic
//! heartbeat tells the member when to join again. The member's epoch is its generation.

use std::collections::BTreeMap;

use super::group::ConsumerGroup;
use crate::cluster::group::{SESSION_TIMEOUT_MAX, SESSION_TIMEOUT_MIN};
use crate::cluster::metadata::View;
use crate::ids::TopicName;
use crate::tasks::groups::classic_protocol::{
    ClassicAction, ClassicDescription, ClassicError, ClassicJoin, ClassicReply, Committer,
    JoinKind, JoinedGeneration, MemberProfile,
};
use crate::tasks::groups::consumer_format::{CONSUMER_TYPE, encode_assignment, parse_owned};
use crate::tasks::groups::consumer_protocol::{ConsumerHeartbeat, ConsumerMember, PartitionSet};
use crate::tasks::groups::roster::Roster;
use crate::time::Time;
use crate::zoo::is_planted;

impl ConsumerGroup {
    /// Checks that the group can take a member with this profile, in place of its earlier one.
    pub(super) fn check_classic_join(&self, join: &ClassicJoin) -> Result<(), ClassicError> {
        let profile = &join.profile;
        let replaced = self.find_instance(profile.instance.as_deref()).unwrap_or(&join.member);
        // After a downgrade, the classic members must agree on a protocol.
        let is_shared = |name: &String| {
            self.classic.iter().all(|(id, names)| id == replaced || names.contains(name))
        };
        let is_consistent = profile.protocol_type == CONSUMER_TYPE
            && profile.has_valid_protocols()
            && profile.protocols.iter().any(|(name, _)| is_shared(name))
            && owned_by(profile).is_some();
        if !is_consistent {
            return Err(ClassicError::InconsistentProtocol);
        }
        if !(SESSION_TIMEOUT_MIN..=SESSION_TIMEOUT_MAX).contains(&profile.session_timeout) {
            return Err(ClassicError::InvalidSessionTimeout);
        }
        if !self.members.contains_key(replaced) && !self.has_room_for(&join.member) {
            return Err(ClassicError::GroupFull);
        }
        Ok(())
    }

    /// Executes a request. A join has passed [`Self::check_classic_join`].
    pub(super) fn on_classic(
        &mut self,
        action: ClassicAction,
        view: &View,
        now: Time,
    ) -> ClassicReply {
        let result = match action {
            ClassicAction::Join(join) => self.classic_join(*join, view, now),
            ClassicAction::Sync(from, _) => self.classic_sync(&from, view, now),
            ClassicAction::Heartbeat(from) => self.classic_heartbeat(&from, view, now),
            ClassicAction::Leave(members) => Ok(self.classic_leave(&members, view)),
            ClassicAction::Describe { .. } => {
                Ok(ClassicReply::Group(ClassicDescription::default()))
            }
        };
        result.unwrap_or_else(ClassicReply::Refused)
    }

    fn classic_join(
        &mut self,
        join: ClassicJoin,
        view: &View,
        now: Time,
    ) -> Result<ClassicReply, ClassicError> {
        let ClassicJoin { member: id, kind, profile } = join;
        let instance = profile.instance.as_deref();
        let mut epoch = ConsumerHeartbeat::JOIN;
        let mut predecessor = None;
        if kind == JoinKind::Known || self.members.contains_key(&id) || self.departed.contains(&id)
        {
            let member = self.find(&id, instance)?;
            if member.instance != profile.instance || !self.classic.contains_key(&id) {
                return Err(ClassicError::UnknownMember);
            }
            // A copy of the first join releases nothing (rule Q10).
            if kind == JoinKind::Known {
                epoch = member.epoch;
            }
        } else {
            predecessor = self.find_instance(instance).cloned();
        }
        let mut owned = owned_by(&profile).ok_or(ClassicError::InconsistentProtocol)?;
        if is_planted("classic-join-releases-all") {
            owned.clear();
        }
        let protocols = protocol_names(&profile);
        let protocol = protocols[0].clone();
        let beat = ConsumerHeartbeat {
            member: id.clone(),
            epoch,
            instance: profile.instance,
            client: (profile.client_id, profile.client_host),
            session_timeout: profile.session_timeout,
            rebalance_timeout: Some(profile.rebalance_timeout.max(SESSION_TIMEOUT_MIN)),
            topics: Some(profile.topics.into_iter().collect()),
            owned: Some(by_id(&owned, view)),
            ..ConsumerHeartbeat::default()
        };
        // Only the size of the subscription can still fail.
        self.apply(beat, predecessor, view, now).map_err(|_| ClassicError::GroupFull)?;
        self.classic.insert(id.clone(), protocols);
        self.dirty.insert(id.clone());
        self.renew(&id, Some(now), now);
        Ok(ClassicReply::Joined(JoinedGeneration {
            generation: self.members[&id].epoch,
            protocol,
            // The coordinator assigns, so every member is a follower.
            leader: String::new(),
            members: Vec::new(),
        }))
    }

    fn classic_sync(
        &mut self,
        from: &Committer,
        view: &View,
        now: Time,
    ) -> Result<ClassicReply, ClassicError> {
        let member = self.find_current(from)?;
        // A member keeps its old epoch during a revocation, of which only this reply tells it.
        if member.epoch != self.row.epoch && member.revoking.is_empty() {
            return Err(ClassicError::RebalanceInProgress);
        }
        let assignment = encode_assignment(&by_name(&member.assigned, view));
        self.renew(&from.member, None, now);
        Ok(ClassicReply::Assigned(assignment))
    }

    fn classic_heartbeat(
        &mut self,
        from: &Committer,
        view: &View,
        now: Time,
    ) -> Result<ClassicReply, ClassicError> {
        self.find_current(from)?;
        self.update_targets(view);
        let must_join = self.must_join(&from.member);
        let awaited = self.sessions[&from.member].awaited.or(must_join.then_some(now));
        self.renew(&from.member, awaited, now);
        if must_join { Err(ClassicError::RebalanceInProgress) } else { Ok(ClassicReply::Done) }
    }

    /// Removes members of either protocol, because administrators send this request too.
    fn classic_leave(&mut self, members: &[(String, Option<String>)], view: &View) -> ClassicReply {
        let errors = self.remove_leaving(members);
        self.update_targets(view);
        ClassicReply::Left(errors)
    }

    /// Whether a join would take a member further. Each join interrupts an eager member, so one
    /// that waits for partitions joins only when all of them are free.
    fn must_join(&self, id: &str) -> bool {
        let member = &self.members[id];
        // A member that owes a sync may not know that, if a delayed copy of its join has arrived.
        if member.epoch != self.row.epoch || self.sessions[id].awaited.is_some() {
            return true;
        }
        let missing = &self.row.targets[id] - &member.assigned;
        let has_released = |other: &ConsumerMember| {
            other.assigned.is_disjoint(&missing) && other.revoking.is_disjoint(&missing)
        };
        !missing.is_empty() && self.members.values().all(has_released)
    }

    fn renew(&mut self, id: &str, awaited: Option<Time>, now: Time) {
        let session = self.sessions.get_mut(id).expect("every member has a session");
        session.heartbeat = now;
        session.awaited = awaited;
    }

    fn find_current(&self, from: &Committer) -> Result<&ConsumerMember, ClassicError> {
        let member = self.find(&from.member, from.instance.as_deref())?;
        if !self.classic.contains_key(&from.member) {
            return Err(ClassicError::UnknownMember);
        }
        if from.generation != member.epoch {
            return Err(ClassicError::IllegalGeneration);
        }
        Ok(member)
    }
}

impl Roster for ConsumerGroup {
    type Member = ConsumerMember;

    fn members(&self) -> &BTreeMap<String, ConsumerMember> {
        &self.members
    }

    fn instance_of(member: &ConsumerMember) -> Option<&str> {
        member.instance.as_deref()
    }

    fn remove_member(&mut self, id: &str) {
        self.remove(id);
    }
}

pub(super) fn protocol_names(profile: &MemberProfile) -> Vec<String> {
    profile.protocols.iter().map(|(name, _)| name.clone()).collect()
}

/// Converts partitions from the form of the classic protocol, without those of deleted topics.
pub(super) fn by_id(topics: &[(TopicName, Vec<u32>)], view: &View) -> PartitionSet {
    let mut partitions = PartitionSet::new();
    for (topic, numbers) in topics {
        if let Some(first) = view.partition_number(topic, 0) {
            partitions.extend(numbers.iter().map(|number| (first.id, *number)));
        }
    }
    partitions
}

/// Reverses [`by_id`].
pub(super) fn by_name(partitions: &PartitionSet, view: &View) -> Vec<(TopicName, Vec<u32>)> {
    let mut topics: BTreeMap<TopicName, Vec<u32>> = BTreeMap::new();
    for (first, number) in partitions {
        if let Some(first) = view.partitions.get(first) {
            topics.entry(first.topic.clone()).or_default().push(*number);
        }
    }
    topics.into_iter().collect()
}

fn owned_by(profile: &MemberProfile) -> Option<Vec<(TopicName, Vec<u32>)>> {
    let (_, subscription) = profile.protocols.first()?;
    parse_owned(subscription)
}
