//! ClassicGroupFollowsProtocol: sessions, rebalances, syncs and the fencing of commits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::tasks::groups::ClassicState::{
    CompletingRebalance, Empty, PreparingRebalance, Stable,
};
use sprawl_core::tasks::groups::{
    ClassicAction, ClassicError, ClassicMember, ClassicReply, ClassicState, Committer, GroupAction,
    GroupReply, MemberAssignment, OffsetsAction,
};

use super::calls::{ClassicGroup, GroupCall, GroupState};
use super::classic_joins::Joins;
use super::timer::Timer;
use super::{Cluster, CoordinatorPlan, Verdict, blame, check_each, ensure, ensure_equal};

/// The longest time for which a coordinator holds a join or a sync.
const HOLD: Duration = Duration::from_secs(3);

struct ClassicRules<'a> {
    plan: &'a CoordinatorPlan,
    cluster: &'a Cluster,
    joins: Joins<'a>,
    sessions: BTreeMap<String, Timer>,
    /// The timer of the current phase of a rebalance.
    phase: Timer,
    /// The members that have joined in this phase, each with the time of its latest join.
    arrived: BTreeMap<String, Duration>,
    /// The joins and syncs that the coordinator holds, each with the phase whose end it awaits.
    held: Vec<(&'a GroupCall, Phase)>,
    newest_generation: i32,
    /// The assignment of each member in each generation.
    assignments: BTreeMap<(i32, String), Bytes>,
}

type Phase = (i32, ClassicState);

pub(crate) fn check_classic(
    calls: &[GroupCall],
    plan: &CoordinatorPlan,
    cluster: &Cluster,
) -> Verdict {
    let is_new = calls.first().is_none_or(|call| call.before == GroupState::default());
    ensure(is_new, "has members before its first request")?;
    let mut rules = ClassicRules {
        plan,
        cluster,
        joins: Joins::new(calls, plan),
        sessions: BTreeMap::new(),
        phase: Timer::default(),
        arrived: BTreeMap::new(),
        held: Vec::new(),
        newest_generation: 0,
        assignments: BTreeMap::new(),
    };
    for call in calls {
        rules.check_reply(call).map_err(|problem| blame(call, &problem, cluster))?;
    }
    check_each(calls, cluster, |previous, call| {
        rules.check_time_before(previous, call)?;
        rules.check_state(&call.before.classic)?;
        rules.check_call(call)?;
        rules.check_state(&call.after.classic)
    })
}

impl ClassicGroup {
    pub(super) fn phase(&self) -> Phase {
        (self.generation, self.state)
    }

    pub(super) fn with_instance(&self, instance: Option<&String>) -> Option<&ClassicMember> {
        self.members
            .values()
            .find(|member| instance.is_some() && member.instance.as_ref() == instance)
    }

    /// Returns the error for a client that claims these ids.
    pub(super) fn identity_error(
        &self,
        id: &str,
        instance: Option<&String>,
    ) -> Option<ClassicError> {
        match self.with_instance(instance) {
            Some(holder) => (holder.id != id).then_some(ClassicError::FencedInstance),
            None if instance.is_none() && self.members.contains_key(id) => None,
            None => Some(ClassicError::UnknownMember),
        }
    }

    fn claim_error(&self, from: &Committer) -> Option<ClassicError> {
        let is_stale = from.generation != self.generation;
        let error = self.identity_error(&from.member, from.instance.as_ref());
        error.or(is_stale.then_some(ClassicError::IllegalGeneration))
    }
}

impl<'a> ClassicRules<'a> {
    /// Compares a reply with those of all coordinators, whether or not its call was observed.
    fn check_reply(&mut self, call: &'a GroupCall) -> Verdict {
        let GroupAction::Classic(action) = &call.action else { return Ok(()) };
        let Some(GroupReply::Classic(reply)) = &call.reply else { return Ok(()) };
        match (action, reply) {
            (ClassicAction::Join(join), ClassicReply::Joined(joined)) => {
                self.joins.on_joined(join, joined)?
            }
            (ClassicAction::Sync(from, _), ClassicReply::Assigned(data)) => {
                self.cluster.count("classic assignment");
                self.on_assignment(from.generation, &from.member, data)?;
            }
            (
                _,
                ClassicReply::Refused(ClassicError::UnknownMember | ClassicError::FencedInstance),
            ) => {}
            _ => return Ok(()),
        }
        ensure(!call.may_be_stale(), "a deposed coordinator could have given this reply")
    }

    fn on_assignment(&mut self, generation: i32, member: &str, data: &Bytes) -> Verdict {
        let known =
            self.assignments.entry((generation, member.to_owned())).or_insert_with(|| data.clone());
        ensure(*known == *data, "a member has two assignments in one generation")
    }

    fn check_state(&mut self, group: &ClassicGroup) -> Verdict {
        if group.members.is_empty() {
            return ensure_equal("the state without members", group.state, Empty);
        }
        ensure(group.generation >= self.newest_generation, "the generation has gone back")?;
        self.newest_generation = group.generation;
        if group.state == Stable {
            for (id, member) in &group.members {
                self.on_assignment(group.generation, id, &member.assignment.data)?;
            }
        }
        self.joins.check_state(group)
    }

    /// Checks what has happened since the previous call, and that no timer is overdue.
    fn check_time_before(&mut self, previous: Option<&GroupCall>, call: &GroupCall) -> Verdict {
        let group = &call.before.classic;
        match previous {
            Some(previous) if previous.term == call.term => self.check_timers(previous, call)?,
            // A rebalance that is being prepared is not stored, but every other state is.
            Some(previous) if previous.after.classic.state != PreparingRebalance => {
                self.sessions.values_mut().for_each(|session| session.fail_over(previous, call));
                self.phase.fail_over(previous, call);
                self.check_timers(previous, call)?;
                self.begin_term(call);
            }
            _ => self.begin_term(call),
        }
        for id in group.members.keys() {
            if self.sessions[id].must_have_fired(self.plan.session_timeout(), call) {
                return Err(format!("the silent member {id} has outlived its session"));
            }
        }
        // Static members that are all absent keep a rebalance going until their sessions end.
        let is_absent =
            |it: &ClassicMember| it.instance.is_some() && !self.arrived.contains_key(&it.id);
        if group.state == PreparingRebalance && group.members.values().all(is_absent) {
            self.phase.latest = call.at;
        }
        let is_overdue = self.phase.must_have_fired(self.plan.rebalance_timeout(), call);
        ensure(
            !is_overdue || matches!(group.state, Empty | Stable),
            "a rebalance outlasts its timeout",
        )?;
        self.held.retain(|(held, _)| held.answered_at > call.at);
        if call.is_punctual {
            for (held, phase) in &self.held {
                let is_overdue =
                    *phase != group.phase() || Timer::started(held.at).must_have_fired(HOLD, call);
                ensure(!is_overdue, "a join or a sync still waits for its reply")?;
            }
        }
        Ok(())
    }

    fn begin_term(&mut self, call: &GroupCall) {
        let members = call.before.classic.members.keys();
        self.sessions = members.map(|id| (id.clone(), Timer::loaded(call))).collect();
        self.phase = Timer::loaded(call);
        self.arrived.clear();
        self.held.clear();
        self.joins.begin_term();
    }

    /// Checks that timers explain the difference between two states.
    fn check_timers(&mut self, previous: &GroupCall, call: &GroupCall) -> Verdict {
        let old = &previous.after.classic;
        let new = &call.before.classic;
        ensure(new.members.keys().all(|id| old.members.contains_key(id)), "a member has appeared")?;
        let earliest = previous.at.min(previous.superseded_at);
        if old.state == Stable {
            // Only an expiry since the previous call can have begun a rebalance.
            self.phase.earliest = earliest;
        }
        let gone = Vec::from_iter(old.members.keys().filter(|id| !new.members.contains_key(*id)));
        let has_expired =
            |id: &String| self.sessions[id].may_have_fired(self.plan.session_timeout(), call);
        let is_rebalancing = old.state != Stable || gone.iter().copied().any(has_expired);
        let is_over =
            is_rebalancing && self.phase.may_have_fired(self.plan.rebalance_timeout(), call);
        // Then the phase after it may have ended too.
        let is_long = Timer::started(earliest).may_have_fired(self.plan.rebalance_timeout(), call);
        for id in gone.iter().copied() {
            self.cluster.count("classic member expired");
            let is_excused = old.state == PreparingRebalance
                && (self.arrived.contains_key(id) || old.members[id].instance.is_some());
            let has_missed_phase = is_over && (is_long || !is_excused);
            if !has_expired(id) && !has_missed_phase {
                return Err(format!("the member {id} was removed within its session"));
            }
        }
        if old.phase() == new.phase() {
            // A member does not expire while the coordinator holds its join.
            for (id, _) in self.arrived.iter().filter(|(_, at)| call.at < **at + HOLD) {
                self.sessions.entry(id.clone()).or_default().earliest = call.at;
            }
            let has_all = new.members.keys().all(|id| self.arrived.contains_key(id));
            return match new.state {
                PreparingRebalance => ensure(!has_all, "all members have joined, but still wait"),
                _ => ensure(gone.is_empty(), "a member was removed without a rebalance"),
            };
        }
        ensure(is_over || !gone.is_empty(), "the state has changed without a cause")?;
        ensure(new.state != Stable, "the group has become stable without a sync")?;
        if new.state == CompletingRebalance {
            for (id, member) in &new.members {
                let is_excused = is_over && member.instance.is_some();
                ensure(
                    self.arrived.contains_key(id) || is_excused,
                    "a generation has an absent member",
                )?;
            }
        }
        self.phase = Timer { earliest, latest: call.at };
        self.arrived.clear();
        Ok(())
    }

    fn check_call(&mut self, call: &'a GroupCall) -> Verdict {
        let group = &call.before.classic;
        match &call.action {
            GroupAction::Offsets(request) if call.before.consumers.is_empty() => {
                self.check_offsets(&request.action, call)
            }
            _ if call.is_refused() => Ok(()),
            GroupAction::Classic(ClassicAction::Sync(from, _) | ClassicAction::Heartbeat(from))
                if call.before.consumers.iter().any(|(id, member)| {
                    *id != from.member
                        && from.instance.is_some()
                        && member.instance == from.instance
                }) =>
            {
                let fenced = ClassicReply::Refused(ClassicError::FencedInstance);
                call.only_replies(&GroupReply::Classic(fenced))
            }
            GroupAction::Classic(ClassicAction::Join(join)) => {
                let Some(rebalances) = self.joins.check_join(join, call, self.cluster)? else {
                    return Ok(());
                };
                self.hold(&join.member, call, PreparingRebalance);
                if rebalances || group.state == PreparingRebalance {
                    self.arrived.insert(join.member.clone(), call.at);
                    return self.check_rebalance(call);
                }
                ensure_equal("the phase after the join", call.after.classic.phase(), group.phase())
            }
            GroupAction::Classic(ClassicAction::Sync(from, assignments)) => {
                self.check_sync(from, assignments, call)
            }
            GroupAction::Classic(ClassicAction::Heartbeat(from)) => {
                let rebalancing = (group.state == PreparingRebalance)
                    .then_some(ClassicError::RebalanceInProgress);
                let error = self.renew(from, call).or(rebalancing);
                call.only_replies(&GroupReply::Classic(
                    error.map_or(ClassicReply::Done, ClassicReply::Refused),
                ))
            }
            GroupAction::Classic(ClassicAction::Leave(members)) => self.check_leave(members, call),
            _ => ensure(*group == call.after.classic, "another protocol has changed the members"),
        }
    }

    /// Checks that a rebalance has begun, and has gone on exactly if all members have joined.
    fn check_rebalance(&mut self, call: &GroupCall) -> Verdict {
        let old = &call.before.classic;
        let new = &call.after.classic;
        if old.state != PreparingRebalance {
            self.phase = Timer::started(call.at);
        }
        let has_all = new.members.keys().all(|id| self.arrived.contains_key(id));
        // A backlog of writes can delay the timer, and then the call ends the phase.
        let is_over =
            !call.is_punctual && self.phase.may_have_fired(self.plan.rebalance_timeout(), call);
        let is_complete = has_all || (is_over && new.state == CompletingRebalance);
        if !is_complete {
            return ensure_equal("the phase", new.phase(), (old.generation, PreparingRebalance));
        }
        self.phase = Timer::started(call.at);
        self.arrived.clear();
        let has_begun = new.state == CompletingRebalance && new.generation > self.newest_generation;
        ensure(has_begun || new.members.is_empty(), "all have joined, but no generation begins")
    }

    fn check_sync(
        &mut self,
        from: &Committer,
        assignments: &[(String, MemberAssignment)],
        call: &'a GroupCall,
    ) -> Verdict {
        let old = &call.before.classic;
        let new = &call.after.classic;
        if let Some(error) = old.claim_error(from) {
            return call.only_replies(&GroupReply::Classic(ClassicReply::Refused(error)));
        }
        self.hold(&from.member, call, CompletingRebalance);
        let leads = self.joins.leads(&from.member, old.generation).unwrap_or(new.state == Stable);
        if old.state == CompletingRebalance && leads {
            ensure_equal(
                "the phase after the leader's sync",
                new.phase(),
                (old.generation, Stable),
            )?;
            ensure(old.members.keys().eq(new.members.keys()), "a sync has changed the members")?;
            for (id, member) in &new.members {
                let sent = assignments.iter().find(|(to, _)| to == id).map(|(_, it)| it.clone());
                ensure_equal("an assignment", &member.assignment, &sent.unwrap_or_default())?;
            }
        } else {
            call.changes_nothing()?;
        }
        let reply = match new.state {
            Stable => ClassicReply::Assigned(new.members[&from.member].assignment.data.clone()),
            CompletingRebalance => return Ok(()),
            Empty | PreparingRebalance => ClassicReply::Refused(ClassicError::RebalanceInProgress),
        };
        call.replies(&GroupReply::Classic(reply))
    }

    fn check_leave(&mut self, members: &[(String, Option<String>)], call: &GroupCall) -> Verdict {
        let mut left = call.before.classic.clone();
        let mut errors = Vec::new();
        for (id, instance) in members {
            let named = if id.is_empty() { left.with_instance(instance.as_ref()) } else { None };
            let id = named.map_or(id, |member| &member.id).clone();
            let error = left.identity_error(&id, instance.as_ref());
            if error.is_none() {
                left.members.remove(&id);
            }
            errors.push(error);
        }
        let has_removed = errors.contains(&None);
        call.replies(&GroupReply::Classic(ClassicReply::Left(errors)))?;
        let found = BTreeSet::from_iter(call.after.classic.members.keys());
        ensure_equal("the set of members", found, left.members.keys().collect())?;
        if has_removed { self.check_rebalance(call) } else { call.changes_nothing() }
    }

    fn check_offsets(&mut self, action: &OffsetsAction, call: &GroupCall) -> Verdict {
        let group = &call.before.classic;
        call.changes_nothing()?;
        match action {
            OffsetsAction::Commit { committer, producer, .. }
                if committer.generation < 0 && committer.member.is_empty() =>
            {
                let is_fenced = producer.is_none() && !group.members.is_empty();
                call.fences_commit(is_fenced.then_some(ClassicError::UnknownMember))
            }
            OffsetsAction::Commit { committer, producer, .. } => {
                let must_wait = producer.is_none() && group.state == CompletingRebalance;
                let error = self.renew(committer, call);
                call.fences_commit(error.or(must_wait.then_some(ClassicError::RebalanceInProgress)))
            }
            // During a rebalance, the description lacks the assignments.
            OffsetsAction::Delete(partitions) if matches!(group.state, Empty | Stable) => {
                let Some(partition) = call.view.partitions.get(&partitions[0]) else {
                    return Ok(());
                };
                call.guards_deletion(group.members.values().any(|member| {
                    self.joins.profile(member).topics.contains(&partition.topic)
                        || member
                            .assignment
                            .partitions
                            .iter()
                            .any(|(topic, _)| *topic == partition.topic)
                }))
            }
            _ => Ok(()),
        }
    }

    /// Renews the session of a current member, or returns the error for any other client.
    fn renew(&mut self, from: &Committer, call: &GroupCall) -> Option<ClassicError> {
        let error = call.before.classic.claim_error(from);
        if error.is_none() {
            let session = self.sessions.entry(from.member.clone()).or_default();
            session.latest = session.latest.max(call.at);
            // A commit may be refused before or after it has renewed the session.
            if !call.is_refused() {
                session.earliest = call.at;
            }
        }
        error
    }

    /// Notes a call that waits while the group is in `state`. Its reply renews the session.
    fn hold(&mut self, member: &str, call: &'a GroupCall, state: ClassicState) {
        let session = self.sessions.entry(member.to_owned()).or_default();
        session.earliest = call.at;
        session.latest = session.latest.max(call.answered_at);
        self.held.push((call, (call.after.classic.generation, state)));
    }
}
