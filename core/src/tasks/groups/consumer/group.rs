//! The state machine of one group: it moves each member towards its target (rules Q10, Q11).
//!
//! A member's *target* is the set of partitions that it should have. When the members, their
//! subscriptions or their topics change, the group computes new targets and raises its epoch. Each
//! member then catches up in its own heartbeats, while the others go on consuming.
//!
//! First, the member's partitions that are outside its target move to `revoking`. It keeps its old
//! epoch until a heartbeat no longer lists them, and is removed if that takes longer than its
//! rebalance timeout. Then it gets the group's epoch, and the partitions of its target that no
//! other member holds. The rest follow in later heartbeats, once their owners have released them.
//!
//! # Q10. A partition is assigned only after its release
//!
//! A repeated join releases nothing.
//!
//! *Without it:* two members process one partition in every rebalance.
//!
//! # Q11. A commit names an epoch since which its member has lost no partition
//!
//! *Without it:* a delayed commit overwrites the offset of the partition's next owner.

use std::collections::{BTreeMap, BTreeSet};

use super::rows::{TargetRow, Value};
use super::targets;
use crate::cluster::group_names::escape_name;
use crate::cluster::metadata::View;
use crate::ids::{Generation, IdHash, MemberId, NUMBER_MAX};
use crate::marks::rare_branch;
use crate::tasks::groups::classic_protocol::{
    ClassicError, Committer, KAFKA_MEMBERS_MAX, PROFILES_BYTES_MAX,
};
use crate::tasks::groups::consumer_protocol::{
    ConsumerDescription, ConsumerError, ConsumerHeartbeat, ConsumerMember, ConsumerReply,
    PartitionSet, TopicRegex,
};
use crate::tasks::groups::conversion::DepartedMembers;
use crate::tasks::groups::protocol::{GroupDescription, MemberDescription};
use crate::time::Time;
use crate::wire;
use crate::zoo::is_planted;

/// A group whose latest members used the consumer protocol.
#[derive(Debug, Default)]
pub(super) struct ConsumerGroup {
    pub(super) row: TargetRow,
    pub(super) members: BTreeMap<String, ConsumerMember>,
    /// The members that use the classic protocol, each with the names of its protocols.
    pub(super) classic: BTreeMap<String, Vec<String>>,
    pub(super) departed: DepartedMembers,
    /// The members whose rows must be written before the next reply. The empty id, which sorts
    /// first, stands for the group's row.
    pub(super) dirty: BTreeSet<String>,
    pub(super) sessions: BTreeMap<String, Session>,
    /// Whether the members or their subscriptions have changed since the targets were computed.
    pub(super) is_outdated: bool,
}

#[derive(Debug)]
pub(super) struct Session {
    pub(super) heartbeat: Time,
    /// The time at which the member was told to give up partitions.
    revoked: Time,
    /// The time since which a classic member owes a join or a sync.
    pub(super) awaited: Option<Time>,
}

impl Session {
    fn new(now: Time) -> Self {
        Self { heartbeat: now, revoked: now, awaited: None }
    }
}

impl ConsumerGroup {
    pub(super) fn new(row: TargetRow) -> Self {
        Self { row, ..Self::default() }
    }

    /// Gives every member of a loaded group a fresh session.
    pub(super) fn start(&mut self, now: Time) {
        // The deletion of these rows did not fit the step that removed their members.
        let removed = self.members.extract_if(.., |id, _| !self.row.targets.contains_key(id));
        self.dirty.extend(removed.map(|(id, _)| id));
        self.classic.retain(|id, _| self.members.contains_key(id));
        self.is_outdated = self.members.len() < self.row.targets.len();
        let session = |id: &String| (id.clone(), Session::new(now));
        self.sessions = self.members.keys().map(session).collect();
    }

    pub(super) fn heartbeat(
        &mut self,
        beat: ConsumerHeartbeat,
        view: &View,
        now: Time,
    ) -> Result<ConsumerReply, ConsumerError> {
        let predecessor = self.check_identity(&beat)?;
        if beat.is_shared != self.row.is_shared && !self.members.is_empty() {
            return Err(ConsumerError::OtherProtocol);
        }
        self.row.is_shared = beat.is_shared;
        self.apply(beat, predecessor, view, now)
    }

    /// Applies a heartbeat whose ids are valid. It replaces the static member `predecessor`.
    pub(super) fn apply(
        &mut self,
        mut beat: ConsumerHeartbeat,
        predecessor: Option<String>,
        view: &View,
        now: Time,
    ) -> Result<ConsumerReply, ConsumerError> {
        let id = beat.member.clone();
        let epoch = beat.epoch;
        let known = self.members.get(predecessor.as_ref().unwrap_or(&id));
        let mut member = known.cloned().unwrap_or_default();
        if epoch < ConsumerHeartbeat::JOIN {
            member.epoch = epoch;
            member.revoking = PartitionSet::new();
            match member.instance.is_some() && epoch == ConsumerHeartbeat::AWAY {
                true => self.put(&id, member.clone()),
                false => self.remove(&id),
            }
            self.update_targets(view);
            return Ok(ConsumerReply::Member(Box::new(member), true));
        }
        if predecessor.is_some() {
            // In the classic protocol, a static member is replaced without having left.
            member.epoch = ConsumerHeartbeat::AWAY;
        }
        let owned = if member.epoch <= 0 {
            // A new process consumes nothing, also if it replaces a static member.
            Some(PartitionSet::new())
        } else {
            let owned = beat.owned.take();
            // A delayed copy of a join says nothing about what the member has by now.
            if epoch > ConsumerHeartbeat::JOIN { owned } else { None }
        };
        let is_changed = update_profile(&mut member, beat)
            && !is_planted("resubscription-keeps-targets")
            || known.is_none();
        if is_changed {
            check_size(&member)?;
        }
        if let Some(old) = predecessor {
            let target = self.row.targets.remove(&old).unwrap_or_default();
            self.row.targets.insert(id.clone(), target);
            self.members.remove(&old);
            self.sessions.remove(&old);
            self.classic.remove(&old);
            self.departed.insert(old.clone());
            self.dirty.extend([String::new(), old]);
        }
        self.sessions.entry(id.clone()).or_insert(Session::new(now)).heartbeat = now;
        self.is_outdated |= is_changed;
        self.put(&id, member.clone());
        self.update_targets(view);
        self.reconcile(&id, &mut member, owned.as_ref(), now);
        self.put(&id, member);
        self.report(&id)
    }

    /// Replaces the topics that a member's regular expression matches.
    pub(super) fn set_matches(
        &mut self,
        id: &str,
        regex: TopicRegex,
        view: &View,
    ) -> Result<ConsumerReply, ConsumerError> {
        let member = self.members.get(id).ok_or(ConsumerError::UnknownMember)?;
        if member.regex.0 == regex.0 {
            let member = ConsumerMember { regex, ..member.clone() };
            check_size(&member)?;
            self.put(id, member);
            self.is_outdated = true;
            self.update_targets(view);
        }
        self.report(id)
    }

    /// Checks that a member has lost no partition since the epoch of its commit (rule Q11).
    pub(super) fn check_commit(&self, from: &Committer) -> Result<(), ClassicError> {
        let member = self.members.get(&from.member).ok_or(ClassicError::UnknownMember)?;
        let is_current = (member.commit_epoch..=member.epoch).contains(&from.generation)
            || is_planted("stale-epoch-commits");
        if is_current {
            Ok(())
        } else if self.classic.contains_key(&from.member) {
            Err(ClassicError::IllegalGeneration)
        } else {
            Err(ClassicError::StaleEpoch)
        }
    }

    /// Returns the row of a member or, for the empty id, of the group; `None` for a removed member.
    pub(super) fn stored(&self, id: &str) -> Option<Value> {
        if id.is_empty() {
            return Some(Value::Group(self.row.clone()));
        }
        let member = Box::new(self.members.get(id)?.clone());
        Some(match self.classic.get(id) {
            Some(protocols) => Value::ClassicMember(member, protocols.clone()),
            None => Value::Member(member),
        })
    }

    /// Removes the members that are silent, or have not given up partitions in time.
    pub(super) fn on_timer(&mut self, view: &View, now: Time) {
        let expired = self.deadlines().filter(|(_, at)| *at <= now).map(|(id, _)| id.clone());
        for id in expired.collect::<Vec<_>>() {
            self.remove(&id);
        }
        self.update_targets(view);
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        self.deadlines().map(|(_, at)| at).min()
    }

    pub(super) fn describe(&self, with_members: bool) -> ConsumerDescription {
        let members = self.members.iter().map(|(id, member)| {
            (id.clone(), member.clone(), self.row.targets.get(id).cloned().unwrap_or_default())
        });
        ConsumerDescription {
            epoch: self.row.epoch,
            assignor: targets::choose_assignor(&self.members),
            is_shared: self.row.is_shared,
            is_empty: self.members.is_empty(),
            is_stable: self.is_stable(),
            members: if with_members { members.collect() } else { Vec::new() },
        }
    }

    /// Describes the group in the form of the HTTP API. A member's number is a hash of its id.
    pub(super) fn membership(&self, view: &View, now: Time) -> GroupDescription {
        let members = self.members.iter().zip(self.sessions.values());
        let members = members.map(|((id, member), session)| {
            let named = member.assigned.iter().filter_map(|(first, number)| {
                Some((view.partitions.get(first)?.topic.clone(), *number))
            });
            MemberDescription {
                id: MemberId(IdHash::of(id.as_bytes()).slot() & NUMBER_MAX),
                instance: member.instance.as_deref().and_then(escape_name),
                session_timeout: member.session_timeout,
                idle: now.since(session.heartbeat),
                partitions: Vec::from_iter(named.collect::<BTreeSet<_>>()),
            }
        });
        GroupDescription {
            generation: Generation(self.row.epoch.unsigned_abs().into()),
            members: members.collect(),
            is_rebalancing: !self.is_stable(),
        }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let mut held = PartitionSet::new();
        let mut all = self.members.values().flat_map(|one| one.assigned.union(&one.revoking));
        match all.find(|partition| !held.insert(**partition)) {
            Some(shared) => Err(format!("two members hold the partition {shared:?}")),
            None => Ok(()),
        }
    }

    /// Whether the group can take a further member. Its own row holds all ids, and the targets.
    pub(super) fn has_room_for(&self, id: &str) -> bool {
        let id_bytes: usize = self.members.keys().map(String::len).sum();
        self.members.len() < KAFKA_MEMBERS_MAX && id_bytes + id.len() <= PROFILES_BYTES_MAX
    }

    /// Checks a heartbeat's ids and epoch. Returns the static member that a join replaces.
    fn check_identity(&self, beat: &ConsumerHeartbeat) -> Result<Option<String>, ConsumerError> {
        if self.classic.contains_key(&beat.member) {
            return Err(ConsumerError::UnknownMember);
        }
        let own = self.members.get(&beat.member);
        let is_namesake = |(id, other): &(&String, &ConsumerMember)| {
            **id != beat.member && other.instance == beat.instance
        };
        let namesake = beat.instance.as_ref().and_then(|_| self.members.iter().find(is_namesake));
        if beat.epoch == ConsumerHeartbeat::JOIN {
            return match (own, namesake) {
                (None, Some((id, old))) if old.epoch == ConsumerHeartbeat::AWAY => {
                    Ok(Some(id.clone()))
                }
                // A classic static member does not announce that it stops.
                (None, Some((id, _)))
                    if self.classic.contains_key(id) && !self.departed.contains(&beat.member) =>
                {
                    Ok(Some(id.clone()))
                }
                (_, Some(_)) => Err(ConsumerError::UnreleasedInstance),
                (None, None) if !self.has_room_for(&beat.member) => Err(ConsumerError::GroupFull),
                (_, None) => Ok(None),
            };
        }
        if namesake.is_some() {
            return Err(ConsumerError::FencedInstance);
        }
        let own = own.ok_or(ConsumerError::UnknownMember)?;
        // The response that raised the epoch may have been lost. The previous epoch is accepted as
        // long as the member claims no partition outside its assignment.
        let has_missed_response = beat.epoch == own.previous_epoch
            && own.epoch > 0
            && beat.owned.as_ref().is_some_and(|owned| owned.is_subset(&own.assigned));
        let is_current = beat.epoch < 0 || beat.epoch == own.epoch || has_missed_response;
        if is_current { Ok(None) } else { Err(ConsumerError::FencedEpoch) }
    }

    /// Takes a member's next step: it first gives up partitions, and then gets the group's epoch
    /// and those of its target that no other member holds.
    fn reconcile(
        &mut self,
        id: &str,
        member: &mut ConsumerMember,
        owned: Option<&PartitionSet>,
        now: Time,
    ) {
        let is_released = |partitions: &PartitionSet| {
            partitions.is_empty()
                || owned.is_some_and(|owned| owned.is_disjoint(partitions))
                || is_planted("revocation-not-awaited")
        };
        if self.is_reconciled(id, member) || !is_released(&member.revoking) {
            return;
        }
        let target = &self.row.targets[id];
        let had_revoked = !member.revoking.is_empty();
        member.revoking = member.assigned.extract_if(.., |one| !target.contains(one)).collect();
        if !is_released(&member.revoking) {
            rare_branch("revocation-awaited", None);
            self.sessions.get_mut(id).expect("every member has a session").revoked = now;
            return;
        }
        if had_revoked {
            rare_branch("revocation-completed", None);
        }
        // After the loss of a partition, a delayed commit of an earlier epoch could overwrite the
        // next owner's offset. A member that only gains partitions keeps its earlier epochs valid
        // (rule Q11).
        if had_revoked || !member.revoking.is_empty() || member.epoch <= 0 {
            member.commit_epoch = self.row.epoch;
        }
        member.revoking.clear();
        if member.epoch != self.row.epoch {
            member.previous_epoch = std::mem::replace(&mut member.epoch, self.row.epoch);
        }
        let mut free = target.clone();
        for (_, other) in self.members.iter().filter(|(other, _)| *other != id) {
            for partition in other.assigned.iter().chain(&other.revoking) {
                free.remove(partition);
            }
        }
        member.assigned = free;
    }

    /// Starts a new epoch if the members, their subscriptions or their topics have changed.
    pub(super) fn update_targets(&mut self, view: &View) {
        if !self.is_outdated && self.row.view == view.version {
            return;
        }
        let targets = match self.row.is_shared {
            true => self.members.keys().map(|id| (id.clone(), PartitionSet::new())).collect(),
            false => targets::compute(&self.members, &self.row.targets, view),
        };
        self.row.view = view.version;
        if std::mem::take(&mut self.is_outdated) || targets != self.row.targets {
            self.row.epoch = self.row.epoch.saturating_add(1);
            self.row.targets = targets;
            self.dirty.insert(String::new());
        }
    }

    fn report(&self, id: &str) -> Result<ConsumerReply, ConsumerError> {
        let member = self.members.get(id).ok_or(ConsumerError::UnknownMember)?;
        Ok(ConsumerReply::Member(Box::new(member.clone()), self.is_reconciled(id, member)))
    }

    fn is_reconciled(&self, id: &str, member: &ConsumerMember) -> bool {
        member.epoch == self.row.epoch && self.row.targets.get(id) == Some(&member.assigned)
    }

    fn is_stable(&self) -> bool {
        self.row.is_shared || self.members.iter().all(|(id, member)| self.is_reconciled(id, member))
    }

    fn deadlines(&self) -> impl Iterator<Item = (&String, Time)> {
        self.members.iter().zip(self.sessions.values()).map(|((id, member), session)| {
            let mut expiry = session.heartbeat + member.session_timeout;
            if let Some(since) = session.awaited {
                expiry = expiry.min(since + member.rebalance_timeout);
            }
            match member.revoking.is_empty() {
                true => (id, expiry),
                false => (id, expiry.min(session.revoked + member.rebalance_timeout)),
            }
        })
    }

    fn put(&mut self, id: &str, member: ConsumerMember) {
        if self.members.get(id) != Some(&member) {
            self.members.insert(id.to_owned(), member);
            self.dirty.insert(id.to_owned());
        }
    }

    pub(super) fn remove(&mut self, id: &str) {
        if self.classic.remove(id).is_some() {
            self.departed.insert(id.to_owned());
        }
        self.members.remove(id);
        self.sessions.remove(id);
        self.dirty.insert(id.to_owned());
        self.is_outdated = true;
    }
}

/// Copies the fields that a heartbeat has. Returns whether that affects the targets.
fn update_profile(member: &mut ConsumerMember, beat: ConsumerHeartbeat) -> bool {
    fn update<T: PartialEq>(field: &mut T, new: Option<T>) -> bool {
        new.filter(|new| new != field).map(|new| *field = new).is_some()
    }
    let is_join = beat.epoch == ConsumerHeartbeat::JOIN;
    member.client = beat.client;
    member.session_timeout = beat.session_timeout;
    update(&mut member.rebalance_timeout, beat.rebalance_timeout);
    update(&mut member.rack, beat.rack.map(Some));
    update(&mut member.instance, is_join.then_some(beat.instance));
    // A join states the whole subscription.
    update(&mut member.topics, beat.topics.or_else(|| is_join.then(Default::default)))
        | update(&mut member.regex, beat.regex.or_else(|| is_join.then(Default::default)))
        | update(&mut member.assignor, beat.assignor.map(Some))
}

fn check_size(member: &ConsumerMember) -> Result<(), ConsumerError> {
    if wire::length(member) > PROFILES_BYTES_MAX { Err(ConsumerError::GroupFull) } else { Ok(()) }
}
