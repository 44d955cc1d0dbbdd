//! The rules for joining a classic group, and for the responses to its members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sprawl_core::tasks::groups::{
    ClassicAction, ClassicError, ClassicJoin, ClassicMember, ClassicReply, ClassicState,
    GroupAction, GroupReply, JoinKind, JoinedGeneration, MemberProfile,
};

use super::calls::{ClassicGroup, GroupCall};
use super::timer::Timer;
use super::{Cluster, CoordinatorPlan, Verdict, ensure, ensure_equal};

#[derive(Default)]
pub(super) struct Joins<'a> {
    session_timeout: Duration,
    /// Every profile that was sent, by its client id.
    profiles: BTreeMap<&'a str, &'a MemberProfile>,
    /// The instance id of each static member.
    instances: BTreeMap<&'a str, &'a str>,
    /// The first call in which each member id has asked to be admitted.
    first_joins: BTreeMap<&'a str, &'a GroupCall>,
    /// A reply for each generation: that to the leader, if there is one.
    generations: BTreeMap<i32, &'a JoinedGeneration>,
    /// The ids that the current coordinator has reserved, and those that it has had as members.
    reserved: BTreeMap<String, Timer>,
    known: BTreeSet<String>,
}

impl<'a> Joins<'a> {
    pub(super) fn new(calls: &'a [GroupCall], plan: &CoordinatorPlan) -> Self {
        let mut joins = Self { session_timeout: plan.session_timeout(), ..Self::default() };
        for call in calls {
            let GroupAction::Classic(ClassicAction::Join(join)) = &call.action else { continue };
            joins.profiles.insert(&join.profile.client_id, &join.profile);
            if let Some(instance) = &join.profile.instance {
                joins.instances.insert(&join.member, instance);
            }
            if join.kind != JoinKind::Reserve {
                joins.first_joins.entry(&join.member).or_insert(call);
            }
        }
        joins
    }

    pub(super) fn begin_term(&mut self) {
        self.reserved.clear();
        self.known.clear();
    }

    pub(super) fn profile(&self, member: &ClassicMember) -> &'a MemberProfile {
        self.profiles[member.client_id.as_str()]
    }

    /// Whether a member, or the static member that it has replaced, leads a generation. `None` if
    /// no reply has named the leader.
    pub(super) fn leads(&self, member: &str, generation: i32) -> Option<bool> {
        let leader = self.generations.get(&generation)?.leader.trim_end_matches("-replaced");
        let instance = self.instances.get(member);
        Some(leader == member || (instance.is_some() && instance == self.instances.get(leader)))
    }

    pub(super) fn on_joined(
        &mut self,
        join: &ClassicJoin,
        joined: &'a JoinedGeneration,
    ) -> Verdict {
        let leads = joined.leader == join.member;
        ensure(leads != joined.members.is_empty(), "exactly the leader must get the members")?;
        let known = *self.generations.entry(joined.generation).or_insert(joined);
        ensure_equal("the protocol of the generation", &joined.protocol, &known.protocol)?;
        let is_same = self.leads(joined.leader.trim_end_matches("-replaced"), joined.generation);
        if leads {
            self.generations.insert(joined.generation, joined);
        }
        ensure(is_same == Some(true), "a generation has two leaders")
    }

    /// Compares the members of a generation with what its leader was told.
    pub(super) fn check_state(&mut self, group: &ClassicGroup) -> Verdict {
        self.known.extend(group.members.keys().cloned());
        let Some(joined) = self.generations.get(&group.generation) else { return Ok(()) };
        if group.state == ClassicState::Stable {
            ensure_equal("the described protocol", &group.protocol, &joined.protocol)?;
        }
        if group.state != ClassicState::CompletingRebalance {
            return Ok(());
        }
        ensure(
            group.members.keys().any(|id| self.leads(id, group.generation) == Some(true)),
            "the leader is no member",
        )?;
        let profiles = Vec::from_iter(group.members.values().map(|member| self.profile(member)));
        let is_shared = |name: &str| profiles.iter().all(|it| it.metadata(name).is_some());
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        let mut listed = Vec::new();
        for (member, profile) in group.members.values().zip(&profiles) {
            let metadata =
                profile.metadata(&joined.protocol).ok_or("a member lacks the protocol")?;
            listed.push((member.id.clone(), member.instance.clone(), metadata.clone()));
            if let Some((name, _)) = profile.protocols.iter().find(|(name, _)| is_shared(name)) {
                *votes.entry(name).or_default() += 1;
            }
        }
        ensure(
            votes.get(joined.protocol.as_str()) == votes.values().max(),
            "the protocol has lost the vote",
        )?;
        ensure(
            joined.members.is_empty() || joined.members == listed,
            "the leader got wrong members",
        )
    }

    /// Checks the members after a join. If it was admitted, returns whether it needs a rebalance.
    pub(super) fn check_join(
        &mut self,
        join: &ClassicJoin,
        call: &GroupCall,
        cluster: &Cluster,
    ) -> Result<Option<bool>, String> {
        if let Some(error) = self.error_of(join, call) {
            call.only_replies(&GroupReply::Classic(ClassicReply::Refused(error)))?;
            return Ok(None);
        }
        let old = &call.before.classic;
        let new = &call.after.classic;
        let member = new.members.get(&join.member).ok_or("a valid join was not admitted")?;
        ensure(member.client_id == join.profile.client_id, "a join has not replaced the profile")?;
        let predecessor =
            old.members.get(&join.member).or(old.with_instance(join.profile.instance.as_ref()));
        let mut expected = BTreeSet::from_iter(old.members.keys());
        expected.retain(|id| predecessor.is_none_or(|it| it.id != **id));
        expected.insert(&join.member);
        ensure_equal("the set of members", new.members.keys().collect(), expected)?;
        if new.state != ClassicState::PreparingRebalance
            && let Some(reply) = &call.reply
        {
            let GroupReply::Classic(ClassicReply::Joined(joined)) = reply else {
                return Err("a member of a complete generation is not told so".to_owned());
            };
            ensure_equal("the generation in the reply", joined.generation, new.generation)?;
        }
        let Some(predecessor) = predecessor else { return Ok(Some(true)) };
        let stays_stable = new.state == ClassicState::Stable;
        ensure(
            !stays_stable || member.assignment == predecessor.assignment,
            "a join has lost an assignment",
        )?;
        let profile = self.profile(predecessor);
        let is_stable = old.state == ClassicState::Stable;
        if predecessor.id == join.member {
            let leads = self.leads(&join.member, old.generation).unwrap_or(!stays_stable);
            let is_requested = leads && is_stable && join.kind == JoinKind::Known;
            // A repeated reservation makes the coordinator take this join for a repeat too.
            let is_repeat = stays_stable && self.reserved.contains_key(&join.member);
            return Ok(Some(
                profile.protocols != join.profile.protocols || (is_requested && !is_repeat),
            ));
        }
        cluster.count(match old.state {
            ClassicState::PreparingRebalance => "classic member replaced in a join",
            ClassicState::CompletingRebalance => "classic member replaced in a sync",
            ClassicState::Empty | ClassicState::Stable => "classic member replaced",
        });
        let fits =
            profile.topics == join.profile.topics && join.profile.metadata(&old.protocol).is_some();
        Ok(Some(!(is_stable && fits)))
    }

    fn error_of(&mut self, join: &ClassicJoin, call: &GroupCall) -> Option<ClassicError> {
        let group = &call.before.classic;
        if !call.before.consumers.is_empty() {
            return Some(ClassicError::InconsistentProtocol);
        }
        if join.profile.session_timeout != self.session_timeout {
            return Some(ClassicError::InvalidSessionTimeout);
        }
        if !self.is_compatible(join, group) {
            return Some(ClassicError::InconsistentProtocol);
        }
        if join.kind == JoinKind::Reserve {
            self.reserved.insert(join.member.clone(), Timer::started(call.at));
            return Some(ClassicError::MemberIdRequired);
        }
        let error = group.identity_error(&join.member, join.profile.instance.as_ref())?;
        let reservation = self.reserved.get(&join.member);
        let is_new = join.kind == JoinKind::New;
        if self.known.contains(&join.member) || (!is_new && reservation.is_none()) {
            return Some(error);
        }
        let is_reserved =
            reservation.is_some_and(|it| !it.may_have_fired(self.session_timeout, call));
        let is_first = std::ptr::eq(self.first_joins[join.member.as_str()], call);
        // Otherwise the id may have expired, or have left before this coordinator's first call.
        let is_admitted = (is_first && (is_new || is_reserved))
            || call.after.classic.members.contains_key(&join.member);
        (!is_admitted).then_some(error)
    }

    /// Whether a join shares its type and a protocol with all members that it does not replace.
    fn is_compatible(&self, join: &ClassicJoin, group: &ClassicGroup) -> bool {
        let own = &join.profile;
        let replaced = group.with_instance(own.instance.as_ref());
        let others =
            group.members.values().filter(|it| it.id != join.member && Some(*it) != replaced);
        let others = Vec::from_iter(others.map(|member| self.profile(member)));
        let is_shared = |name: &str| others.iter().all(|other| other.metadata(name).is_some());
        !own.protocol_type.is_empty()
            && others.iter().all(|other| other.protocol_type == own.protocol_type)
            && own.protocols.iter().any(|(name, _)| is_shared(name))
    }
}
