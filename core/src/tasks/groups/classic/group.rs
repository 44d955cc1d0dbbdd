//! The state machine of one group: joins, syncs, sessions and rebalances (rules Q3 to Q5).
//!
//! A rebalance has two phases. In `PreparingRebalance`, the replies to heartbeats tell the members
//! to join again. The next generation starts when all have joined, or when the longest of their
//! rebalance timeouts has passed. Members that missed the join are removed, but a *static* member,
//! which is one with an instance id, may stay until its session expires.
//!
//! In `CompletingRebalance`, one member, the *leader*, gets all subscriptions and computes the
//! assignments. Its sync delivers them and makes the group `Stable`. The other members' syncs wait
//! for that.
//!
//! Since a reply often depends on other members, applying a request (`join`, `sync`) is separate
//! from computing its reply (`joined`, `synced`), which may be `Waiting`.
//!
//! # Q3. A generation starts only when every member has joined or run out of time
//!
//! `rows.rs` describes an exception for static members, in a group whose subscriptions are too
//! large to store.
//!
//! *Without it:* a partition passes to a new consumer while the old one still processes it.
//!
//! # Q4. An instance id names one member
//!
//! A static member that joins again takes over its predecessor's assignment. The predecessor is
//! fenced, and a delayed copy of its join has no effect.
//!
//! *Without it:* two processes with one instance id consume the same partitions in one generation.
//!
//! # Q5. Only a member of the current generation commits offsets
//!
//! A commit that names no generation needs an empty group, unless it is transactional, because
//! older producers send none.
//!
//! *Without it:* a consumer that was removed overwrites the offset of its successor.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::rows::{ClassicRow, StoredMember};
use crate::cluster::group::{SESSION_TIMEOUT_MAX, SESSION_TIMEOUT_MIN};
use crate::cluster::group_names::escape_name;
use crate::ids::{Generation, IdHash, MemberId, NUMBER_MAX, TopicName};
use crate::marks::rare_branch;
use crate::tasks::groups::classic_protocol::{
    ClassicDescription, ClassicError, ClassicJoin, ClassicMember, ClassicReply, ClassicState,
    Committer, JoinKind, JoinedGeneration, KAFKA_MEMBERS_MAX, MemberAssignment, MemberProfile,
    PROFILES_BYTES_MAX,
};
use crate::tasks::groups::conversion::DepartedMembers;
use crate::tasks::groups::protocol::{GroupDescription, MemberDescription};
use crate::tasks::groups::roster::Roster;
use crate::time::Time;
use crate::zoo::is_planted;

/// The maximum total size of the members' ids and profiles in memory, in bytes.
const GROUP_BYTES_MAX: usize = 16 << 20;

/// A group that has had a Kafka member.
#[derive(Debug, Default)]
pub(super) struct ClassicGroup {
    pub(super) row: ClassicRow,
    /// Whether the row has a change that must be written before the next reply.
    pub(super) is_dirty: bool,
    /// One session per member.
    sessions: BTreeMap<String, Session>,
    /// The end of the current phase of a rebalance.
    phase_end: Option<Time>,
    pub(super) departed: DepartedMembers,
}

#[derive(Debug)]
struct Session {
    heartbeat: Time,
    expires: Time,
    /// Whether the member has sent the join or sync that the current phase waits for.
    has_arrived: bool,
}

impl ClassicGroup {
    pub(super) fn new(row: ClassicRow) -> Self {
        Self { row, ..Self::default() }
    }

    /// Gives every member of a loaded group a fresh session, and restarts the current phase.
    pub(super) fn start(&mut self, now: Time) {
        let members = self.row.members.iter();
        self.sessions =
            members.map(|(id, member)| (id.clone(), Session::new(&member.profile, now))).collect();
        self.enter(self.row.state, now);
    }

    /// Checks that the group can take a member with this profile, in place of its earlier one.
    pub(super) fn check_join(&self, join: &ClassicJoin) -> Result<(), ClassicError> {
        let profile = &join.profile;
        if !(SESSION_TIMEOUT_MIN..=SESSION_TIMEOUT_MAX).contains(&profile.session_timeout) {
            return Err(ClassicError::InvalidSessionTimeout);
        }
        let is_other = |id: &String, other: &MemberProfile| {
            *id != join.member && (other.instance.is_none() || other.instance != profile.instance)
        };
        let all = self.row.members.iter().map(|(id, member)| (id, &member.profile));
        let others: Vec<_> = all.filter(|(id, other)| is_other(id, other)).collect();
        let is_shared = |name: &str| others.iter().all(|(_, one)| one.metadata(name).is_some());
        let is_consistent = profile.has_valid_protocols()
            && (others.is_empty() || profile.protocol_type == self.row.protocol_type)
            && profile.protocols.iter().any(|(name, _)| is_shared(name));
        if !is_consistent {
            return Err(ClassicError::InconsistentProtocol);
        }
        let bytes: usize = others.iter().map(|(id, other)| other.bytes(id)).sum();
        let own_bytes = profile.bytes(&join.member);
        let mut stored_bytes = bytes + own_bytes;
        if stored_bytes > PROFILES_BYTES_MAX {
            let all = others.iter().copied().chain([(&join.member, profile)]);
            stored_bytes = all.map(|(id, one)| one.bytes_without_subscription(id)).sum();
        }
        if others.len() >= KAFKA_MEMBERS_MAX
            || own_bytes.max(stored_bytes) > PROFILES_BYTES_MAX
            || bytes + own_bytes > GROUP_BYTES_MAX
        {
            return Err(ClassicError::GroupFull);
        }
        Ok(())
    }

    /// Applies a join that has passed [`Self::check_join`]. [`Self::joined`] gives its reply.
    pub(super) fn join(&mut self, join: ClassicJoin, now: Time) -> Result<(), ClassicError> {
        let ClassicJoin { member: id, kind, profile } = join;
        let state = self.row.state;
        let instance = profile.instance.as_deref();
        let mut assignment = MemberAssignment::default();
        let needs_rebalance = if kind == JoinKind::Known || self.row.members.contains_key(&id) {
            let old = self.find(&id, instance)?;
            if old.profile.instance != profile.instance {
                return Err(ClassicError::UnknownMember);
            }
            assignment = old.assignment.clone();
            // The leader joins again when it sees a change of the topics.
            let is_leader = kind == JoinKind::Known && id == self.row.leader;
            old.profile.protocols != profile.protocols || is_leader && state == ClassicState::Stable
        } else if self.departed.contains(&id) {
            // A delayed copy of a join must not bring a member back, or replace its successor.
            return Err(self.find(&id, instance).err().unwrap_or(ClassicError::UnknownMember));
        } else if let Some(old_id) = self.find_instance(instance).cloned()
            && let Some(old) = self.take(&old_id)
        {
            if self.row.leader == old_id {
                self.row.leader.clone_from(&id);
            }
            assignment = old.assignment;
            self.is_dirty = true;
            // During a sync, the leader's assignments name the old id.
            let is_overlooked =
                state == ClassicState::CompletingRebalance && is_planted("successor-misses-sync");
            (state != ClassicState::Stable && !is_overlooked)
                || old.profile.topics != profile.topics
                || profile.metadata(&self.row.protocol).is_none()
        } else {
            true
        };
        self.row.protocol_type.clone_from(&profile.protocol_type);
        self.sessions.insert(id.clone(), Session::new(&profile, now));
        self.row.members.insert(id.clone(), StoredMember { profile, assignment });
        if needs_rebalance {
            self.prepare_rebalance(now);
        }
        if self.row.state == ClassicState::PreparingRebalance {
            self.arrive(&id);
            self.try_complete_join(now);
        }
        Ok(())
    }

    /// Returns the reply to a member's join.
    pub(super) fn joined(&self, id: &str, instance: Option<&str>) -> ClassicReply {
        if let Err(error) = self.find(id, instance) {
            return ClassicReply::Refused(error);
        }
        let mut leader = self.row.leader.clone();
        let mut members = Vec::new();
        match self.row.state {
            ClassicState::Empty | ClassicState::PreparingRebalance => return ClassicReply::Waiting,
            ClassicState::CompletingRebalance | ClassicState::Stable if leader != id => {}
            ClassicState::CompletingRebalance => {
                members.extend(self.row.members.iter().map(|(id, member)| {
                    (id.clone(), member.profile.instance.clone(), self.metadata(member))
                }));
            }
            // The successor of a static leader must not compute assignments for a stable group.
            ClassicState::Stable => leader.push_str("-replaced"),
        }
        ClassicReply::Joined(JoinedGeneration {
            generation: self.row.generation,
            protocol: self.row.protocol.clone(),
            leader,
            members,
        })
    }

    /// Applies a sync. [`Self::synced`] gives its reply.
    pub(super) fn sync(
        &mut self,
        from: &Committer,
        assignments: Vec<(String, MemberAssignment)>,
        now: Time,
    ) -> Result<(), ClassicError> {
        self.find_current(from)?;
        if self.row.state != ClassicState::CompletingRebalance {
            return Ok(());
        }
        if from.member == self.row.leader {
            if !MemberAssignment::fit_row(&assignments) {
                return Err(ClassicError::AssignmentsTooLarge);
            }
            let mut assignments: BTreeMap<_, _> = assignments.into_iter().collect();
            for (id, member) in &mut self.row.members {
                member.assignment = assignments.remove(id).unwrap_or_default();
            }
            self.is_dirty = true;
            self.enter(ClassicState::Stable, now);
        }
        self.arrive(&from.member);
        Ok(())
    }

    /// Returns the reply to a member's sync.
    pub(super) fn synced(&self, from: &Committer) -> ClassicReply {
        match (self.find_current(from), self.row.state) {
            (Err(error), _) => ClassicReply::Refused(error),
            (Ok(_), ClassicState::Empty | ClassicState::PreparingRebalance) => {
                ClassicReply::Refused(ClassicError::RebalanceInProgress)
            }
            (Ok(_), ClassicState::CompletingRebalance) => ClassicReply::Waiting,
            (Ok(member), ClassicState::Stable) => {
                ClassicReply::Assigned(member.assignment.data.clone())
            }
        }
    }

    pub(super) fn heartbeat(&mut self, from: &Committer, now: Time) -> Result<(), ClassicError> {
        self.find_current(from)?;
        self.renew(&from.member, now);
        if self.row.state == ClassicState::PreparingRebalance {
            return Err(ClassicError::RebalanceInProgress);
        }
        Ok(())
    }

    /// Checks that a member may commit offsets, and renews its session.
    pub(super) fn check_commit(
        &mut self,
        from: &Committer,
        is_transactional: bool,
        now: Time,
    ) -> Result<(), ClassicError> {
        if from.generation < self.row.generation && is_planted("zombie-commits-offset")
            || is_transactional && is_planted("zombie-commits-in-transaction")
        {
            return Ok(());
        }
        self.find_current(from)?;
        self.renew(&from.member, now);
        if !is_transactional && self.row.state == ClassicState::CompletingRebalance {
            return Err(ClassicError::RebalanceInProgress);
        }
        Ok(())
    }

    /// Removes members, and returns the error for each.
    pub(super) fn leave(
        &mut self,
        members: &[(String, Option<String>)],
        now: Time,
    ) -> Vec<Option<ClassicError>> {
        let errors = self.remove_leaving(members);
        if errors.contains(&None) {
            self.prepare_rebalance(now);
            self.try_complete_join(now);
        }
        errors
    }

    /// Restarts a member's session timeout.
    pub(super) fn renew(&mut self, id: &str, now: Time) {
        if let Some((session, member)) = self.sessions.get_mut(id).zip(self.row.members.get(id)) {
            let mut timeout = member.profile.session_timeout;
            if member.profile.instance.is_some() && is_planted("static-member-outlives-session") {
                timeout *= 10;
            }
            session.heartbeat = now;
            session.expires = now + timeout;
        }
    }

    /// Keeps a member from expiring while the coordinator holds its call.
    pub(super) fn keep_until(&mut self, id: &str, time: Time) {
        if let Some((session, member)) = self.sessions.get_mut(id).zip(self.row.members.get(id)) {
            session.expires = session.expires.max(time + member.profile.session_timeout);
        }
    }

    /// Removes the members whose sessions have expired, or that have missed the end of a phase.
    pub(super) fn on_timer(&mut self, now: Time) {
        let is_over = self.phase_end.is_some_and(|end| end <= now);
        let is_joining = self.row.state == ClassicState::PreparingRebalance;
        let mut gone = Vec::new();
        for ((id, session), member) in self.sessions.iter().zip(self.row.members.values()) {
            // A static member that misses a join keeps its place until its session expires.
            let is_excused = is_joining && member.profile.instance.is_some();
            if session.expires <= now || is_over && !session.has_arrived && !is_excused {
                gone.push(id.clone());
            }
        }
        for id in &gone {
            self.take(id);
        }
        let is_ignored = self.row.state == ClassicState::Stable
            && !self.sessions.is_empty()
            && is_planted("expiry-starts-no-rebalance");
        if is_over || !gone.is_empty() && !is_ignored {
            self.prepare_rebalance(now);
            self.try_complete_join(now);
        }
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        self.sessions.values().map(|session| session.expires).chain(self.phase_end).min()
    }

    /// Whether some member subscribes to a topic, or is assigned one of its partitions.
    pub(super) fn is_consuming(&self, topic: &TopicName) -> bool {
        self.row.members.values().any(|member| {
            member.profile.topics.contains(topic)
                || member.assignment.partitions.iter().any(|(assigned, _)| assigned == topic)
        })
    }

    /// Describes the group for Kafka clients.
    pub(super) fn describe(&self, with_members: bool) -> ClassicDescription {
        let is_stable = self.row.state == ClassicState::Stable;
        let members = self.row.members.iter().map(|(id, member)| ClassicMember {
            id: id.clone(),
            instance: member.profile.instance.clone(),
            client_id: member.profile.client_id.clone(),
            client_host: member.profile.client_host.clone(),
            metadata: if is_stable { self.metadata(member) } else { Bytes::new() },
            assignment: if is_stable { member.assignment.clone() } else { Default::default() },
        });
        ClassicDescription {
            state: self.row.state,
            protocol_type: self.row.protocol_type.clone(),
            protocol: if is_stable { self.row.protocol.clone() } else { String::new() },
            members: if with_members { members.collect() } else { Vec::new() },
        }
    }

    /// Describes the group in the form of the HTTP API. A member's number is a hash of its id.
    pub(super) fn membership(&self, now: Time) -> GroupDescription {
        let members = self.row.members.iter().zip(self.sessions.values());
        let members = members.map(|((id, member), session)| {
            let mut partitions = Vec::new();
            for (topic, numbers) in &member.assignment.partitions {
                partitions.extend(numbers.iter().map(|&number| (topic.clone(), number)));
            }
            partitions.sort_unstable();
            MemberDescription {
                id: MemberId(IdHash::of(id.as_bytes()).slot() & NUMBER_MAX),
                instance: member.profile.instance.as_deref().and_then(escape_name),
                session_timeout: member.profile.session_timeout,
                idle: now.since(session.heartbeat),
                partitions,
            }
        });
        GroupDescription {
            generation: Generation(self.row.generation.unsigned_abs().into()),
            members: members.collect(),
            is_rebalancing: self.phase_end.is_some(),
        }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let members = self.row.members.len();
        let sessions = self.sessions.len();
        let state = self.row.state;
        if members != sessions
            || members > KAFKA_MEMBERS_MAX
            || (members == 0) != (state == ClassicState::Empty)
        {
            return Err(format!("{members} members have {sessions} sessions in state {state:?}"));
        }
        Ok(())
    }

    fn find_current(&self, from: &Committer) -> Result<&StoredMember, ClassicError> {
        let member = self.find(&from.member, from.instance.as_deref())?;
        if from.generation != self.row.generation {
            return Err(ClassicError::IllegalGeneration);
        }
        Ok(member)
    }

    fn metadata(&self, member: &StoredMember) -> Bytes {
        member.profile.metadata(&self.row.protocol).cloned().unwrap_or_default()
    }

    fn take(&mut self, id: &str) -> Option<StoredMember> {
        let (id, member) = self.row.members.remove_entry(id)?;
        self.sessions.remove(&id);
        self.departed.insert(id);
        Some(member)
    }

    fn arrive(&mut self, id: &str) {
        if let Some(session) = self.sessions.get_mut(id) {
            session.has_arrived = true;
        }
    }

    fn enter(&mut self, state: ClassicState, now: Time) {
        self.row.state = state;
        self.sessions.values_mut().for_each(|session| session.has_arrived = false);
        let timeouts = self.row.members.values().map(|member| member.profile.rebalance_timeout);
        self.phase_end = match state {
            ClassicState::Empty | ClassicState::Stable => None,
            ClassicState::PreparingRebalance | ClassicState::CompletingRebalance => {
                Some(now + timeouts.fold(SESSION_TIMEOUT_MIN, Duration::max))
            }
        };
    }

    fn prepare_rebalance(&mut self, now: Time) {
        if self.row.state != ClassicState::PreparingRebalance {
            rare_branch("classic-rebalance-begun", None);
            self.enter(ClassicState::PreparingRebalance, now);
        }
    }

    /// Starts the next generation if every member has joined, or the time for that is over.
    fn try_complete_join(&mut self, now: Time) {
        let is_over = self.phase_end.is_some_and(|end| end <= now);
        if !is_over && !self.sessions.values().all(|session| session.has_arrived) {
            return;
        }
        self.remove_absent_without_subscription();
        let arrived = self.sessions.iter().filter(|(_, session)| session.has_arrived);
        // The previous leader stays if it has joined, because `false` sorts first.
        let leader = arrived.map(|(id, _)| id).min_by_key(|id| **id != self.row.leader).cloned();
        if leader.is_none() && !self.sessions.is_empty() {
            // Only absent static members remain, and none of them can lead.
            return self.enter(ClassicState::PreparingRebalance, now);
        }
        self.row.generation = self.row.generation.checked_add(1).unwrap_or(1);
        self.row.leader = leader.unwrap_or_default();
        self.row.protocol = self.choose_protocol().unwrap_or_default();
        self.is_dirty = true;
        match self.sessions.is_empty() {
            true => self.enter(ClassicState::Empty, now),
            false => self.enter(ClassicState::CompletingRebalance, now),
        }
    }

    /// Removes the members that have missed a join, and whose subscriptions were not stored. The
    /// leader could not compute their assignments.
    fn remove_absent_without_subscription(&mut self) {
        let mut gone = Vec::new();
        for ((id, session), member) in self.sessions.iter().zip(self.row.members.values()) {
            if !session.has_arrived && !member.profile.has_subscription() {
                gone.push(id.clone());
            }
        }
        for id in &gone {
            self.take(id);
        }
    }

    /// Chooses among the protocols that all members offer. Each member votes for the one that it
    /// prefers, and the leader's preference breaks a tie.
    fn choose_protocol(&self) -> Option<String> {
        let profiles = || self.row.members.values().map(|member| &member.profile);
        let offered = &self.row.members.get(&self.row.leader)?.profile.protocols;
        let mut votes: Vec<(&String, usize)> = offered.iter().map(|(name, _)| (name, 0)).collect();
        votes.retain(|(name, _)| profiles().all(|profile| profile.metadata(name).is_some()));
        for profile in profiles() {
            let mut names = profile.protocols.iter().map(|(name, _)| name);
            let choice = names.find_map(|name| votes.iter().position(|(one, _)| *one == name))?;
            votes[choice].1 += 1;
        }
        // `max_by_key` returns the last of equal elements, and the leader's favourite is first.
        votes.into_iter().rev().max_by_key(|(_, count)| *count).map(|(name, _)| name.clone())
    }
}

impl Roster for ClassicGroup {
    type Member = StoredMember;

    fn members(&self) -> &BTreeMap<String, StoredMember> {
        &self.row.members
    }

    fn instance_of(member: &StoredMember) -> Option<&str> {
        member.profile.instance.as_deref()
    }

    fn remove_member(&mut self, id: &str) {
        self.take(id);
    }
}

impl Session {
    fn new(profile: &MemberProfile, now: Time) -> Self {
        Self { heartbeat: now, expires: now + profile.session_timeout, has_arrived: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_group_refuses_a_further_member() {
        let profile = MemberProfile {
            instance: None,
            client_id: "consumer-orders-1".to_owned(),
            client_host: "/192.0.2.100".to_owned(),
            session_timeout: SESSION_TIMEOUT_MIN,
            rebalance_timeout: SESSION_TIMEOUT_MIN,
            protocol_type: "consumer".to_owned(),
            protocols: vec![("range".to_owned(), vec![0; 100].into())],
            topics: Vec::new(),
        };
        let join = ClassicJoin { member: "new".to_owned(), kind: JoinKind::New, profile };
        let mut group = ClassicGroup::default();
        group.row.protocol_type.clone_from(&join.profile.protocol_type);
        for number in 0..KAFKA_MEMBERS_MAX {
            let profile = join.profile.clone();
            let member = StoredMember { profile, assignment: MemberAssignment::default() };
            group.row.members.insert(format!("{number:054}"), member);
        }
        assert_eq!(group.check_join(&join), Err(ClassicError::GroupFull));
        group.row.members.pop_last();
        assert_eq!(group.check_join(&join), Ok(()));
    }
}
