//! ConsumerGroupFollowsProtocol: the heartbeats of consumer and share groups, the handover of
//! partitions, and the fencing of commits.

use std::collections::BTreeMap;

use sprawl_core::tasks::groups::{
    ClassicError, ConsumerAction, ConsumerError, ConsumerHeartbeat, ConsumerMember, ConsumerReply,
    GroupAction, GroupReply, OffsetsAction, PartitionSet, TopicRegex,
};

use super::calls::{GroupCall, GroupState};
use super::targets::{check_epoch, check_targets};
use super::timer::Timer;
use super::{Cluster, CoordinatorPlan, Verdict, check_each, ensure, ensure_equal};

struct ConsumerRules<'a> {
    plan: &'a CoordinatorPlan,
    cluster: &'a Cluster,
    members: BTreeMap<String, MemberHistory>,
}

/// The state that a description leaves out. The rules derive it from the heartbeats.
#[derive(Default)]
struct MemberHistory {
    session: Timer,
    /// Whether the rules have missed calls. The member may then be giving up more partitions than
    /// they know, and the two epochs may be too low.
    has_gaps: bool,
    /// The partitions that the member was told to give up, and may still consume.
    revoking: PartitionSet,
    revocation: Timer,
    previous_epoch: i32,
    /// The first epoch since which the member has lost no partition.
    commit_epoch: i32,
}

pub(crate) fn check_consumers(
    calls: &[GroupCall],
    plan: &CoordinatorPlan,
    cluster: &Cluster,
) -> Verdict {
    let mut rules = ConsumerRules { plan, cluster, members: BTreeMap::new() };
    check_each(calls, cluster, |previous, call| {
        match previous {
            Some(previous) => rules.check_timers(previous, call)?,
            None => rules.resume(call),
        }
        match &call.action {
            _ if call.is_refused() => {}
            GroupAction::Consumer(ConsumerAction::Heartbeat(beat)) => {
                rules.check_heartbeat(beat, call)?
            }
            GroupAction::Consumer(ConsumerAction::Match(id, regex)) => {
                check_match(id, regex, call)?
            }
            _ if call.before.consumers.is_empty() => {
                ensure(call.after.consumers.is_empty(), "a member has appeared")?
            }
            GroupAction::Offsets(request) => rules.check_offsets(&request.action, call)?,
            _ => call.changes_nothing()?,
        }
        check_epochs(&call.before, &call.after)
    })
}

impl ConsumerRules<'_> {
    fn resume(&mut self, call: &GroupCall) {
        let timer = Timer::loaded(call);
        let history = || MemberHistory {
            session: timer,
            revocation: timer,
            has_gaps: true,
            ..MemberHistory::default()
        };
        self.members = call.before.consumers.keys().map(|id| (id.clone(), history())).collect();
    }

    /// Checks that exactly the members whose time is up have been removed since the previous call.
    fn check_timers(&mut self, previous: &GroupCall, call: &GroupCall) -> Verdict {
        let session = self.plan.session_timeout();
        let rebalance = self.plan.rebalance_timeout();
        for (id, member) in &call.before.consumers {
            let is_same = previous.after.consumers.get(id) == Some(member);
            ensure(is_same, "a member has changed without a request")?;
        }
        for (id, history) in &mut self.members {
            if previous.term != call.term {
                history.session.fail_over(previous, call);
                history.revocation.fail_over(previous, call);
            }
            let is_revoking = !history.revoking.is_empty();
            if call.before.consumers.contains_key(id) {
                let is_late = is_revoking && history.revocation.must_have_fired(rebalance, call);
                if is_late || history.session.must_have_fired(session, call) {
                    return Err(format!("the member {id} has outlived its timeout"));
                }
                continue;
            }
            self.cluster.count("consumer expired");
            let is_late = (is_revoking || history.has_gaps)
                && history.revocation.may_have_fired(rebalance, call);
            if !is_late && !history.session.may_have_fired(session, call) {
                return Err(format!("the member {id} was removed within its session"));
            }
        }
        self.members.retain(|id, _| call.before.consumers.contains_key(id));
        check_epochs(&previous.after, &call.before)
    }

    fn check_heartbeat(&mut self, beat: &ConsumerHeartbeat, call: &GroupCall) -> Verdict {
        let id = &beat.member;
        if let Some(error) = self.error_of(beat, call) {
            ensure(!call.may_be_stale(), "a deposed coordinator could have given this refusal")?;
            return call.only_replies(&refusal(error));
        }
        ensure(
            matches!(call.reply, Some(GroupReply::Consumer(ConsumerReply::Member(..)))),
            "a valid heartbeat was refused",
        )?;
        let predecessor = namesake(beat, &call.before).unwrap_or(id);
        let mut old_others = call.before.consumers.clone();
        let mut new_others = call.after.consumers.clone();
        let old = old_others.remove(predecessor).unwrap_or_default();
        let new = new_others.remove(id);
        ensure(old_others == new_others, "a heartbeat has changed another member")?;
        ensure(
            call.is_written() || new.as_ref() == Some(&old),
            "the reply does not await the write",
        )?;
        if let Some(group) = &call.after.description {
            ensure_equal("the kind of group", group.is_shared, beat.is_shared)?;
            check_targets(group, &call.view)?;
        }
        let mut history = self.members.remove(predecessor).unwrap_or_default();
        let is_away = beat.epoch == ConsumerHeartbeat::AWAY && old.instance.is_some();
        if beat.epoch < ConsumerHeartbeat::JOIN && !is_away {
            return ensure(new.is_none(), "a member has stayed after it left");
        }
        let new = new.ok_or("a heartbeat has removed its member")?;
        if is_away {
            let is_kept = new.epoch == ConsumerHeartbeat::AWAY && new.assigned == old.assigned;
            ensure(is_kept, "a static member has lost its place")?;
            history.revoking.clear();
        } else {
            if predecessor != id {
                self.cluster.count("consumer replaced");
            }
            if beat.is_shared {
                self.cluster.count("share heartbeat");
            }
            history.session = Timer::started(call.at);
            check_profile(beat, &old, &new)?;
            self.check_reconciliation(beat, &old, &mut history, call)?;
        }
        self.members.insert(id.clone(), history);
        Ok(())
    }

    /// Checks that a member first gives up what it must, and then gets all that is free.
    /// `self.members` has only the others.
    fn check_reconciliation(
        &self,
        beat: &ConsumerHeartbeat,
        old: &ConsumerMember,
        history: &mut MemberHistory,
        call: &GroupCall,
    ) -> Verdict {
        let group = call.after.description.as_ref().expect("the group has the member");
        let (_, new, target) =
            group.members.iter().find(|(id, ..)| *id == beat.member).expect("it is listed");
        let is_reconciled = new.epoch == group.epoch && new.assigned == *target;
        call.replies(&GroupReply::Consumer(ConsumerReply::Member(
            Box::new(new.clone()),
            is_reconciled,
        )))?;
        // A new process consumes nothing. Any other join may be a delayed copy, and proves nothing.
        let is_new = old.epoch <= ConsumerHeartbeat::JOIN;
        let owned = if beat.epoch == ConsumerHeartbeat::JOIN { None } else { beat.owned.as_ref() };
        let has_released = |partitions: &PartitionSet| {
            is_new || partitions.is_empty() || owned.is_some_and(|it| it.is_disjoint(partitions))
        };
        let stands_still = new.epoch == old.epoch && new.assigned == old.assigned;
        if !has_released(&history.revoking) {
            return ensure(stands_still, "a member goes on before it has given up its partitions");
        }
        if stands_still && history.has_gaps && history.revoking.is_empty() {
            return Ok(());
        }
        let surplus = &old.assigned - target;
        if !has_released(&surplus) {
            history.revoking = surplus;
            history.revocation = Timer::started(call.at);
            ensure_equal("the epoch during a revocation", new.epoch, old.epoch)?;
            return ensure_equal("the assignment", &new.assigned, &(&old.assigned & target));
        }
        ensure_equal("the member's epoch", new.epoch, group.epoch)?;
        let has_lost = !surplus.is_empty() || !history.revoking.is_empty();
        if has_lost {
            self.cluster.count("partition released");
        }
        if new.epoch != old.epoch {
            history.previous_epoch = old.epoch;
        }
        if is_new || has_lost {
            history.commit_epoch = new.epoch;
            history.has_gaps = false;
        }
        history.revoking.clear();
        let mut free = target.clone();
        for (id, other) in &self.members {
            free.retain(|it| {
                !other.revoking.contains(it) && !call.after.consumers[id].assigned.contains(it)
            });
        }
        ensure(new.assigned.is_subset(&free), "a member gets a partition that is not free")?;
        let has_gaps = self.members.values().any(|other| other.has_gaps);
        ensure(has_gaps || new.assigned == free, "a member does not get a free partition")
    }

    fn error_of(&self, beat: &ConsumerHeartbeat, call: &GroupCall) -> Option<ConsumerError> {
        let state = &call.before;
        let own = state.consumers.get(&beat.member);
        let namesake = namesake(beat, state).map(|id| &state.consumers[id]);
        if beat.epoch == ConsumerHeartbeat::JOIN {
            if namesake.is_some_and(|it| own.is_some() || it.epoch != ConsumerHeartbeat::AWAY) {
                return Some(ConsumerError::UnreleasedInstance);
            }
        } else if namesake.is_some() {
            return Some(ConsumerError::FencedInstance);
        } else {
            let Some(own) = own else { return Some(ConsumerError::UnknownMember) };
            let history = &self.members[&beat.member];
            let is_previous = if history.has_gaps {
                call.reply != Some(refusal(ConsumerError::FencedEpoch))
            } else {
                beat.epoch == history.previous_epoch
            };
            let has_missed_response = is_previous
                && beat.epoch < own.epoch
                && beat.owned.as_ref().is_some_and(|owned| owned.is_subset(&own.assigned));
            if beat.epoch > 0 && beat.epoch != own.epoch && !has_missed_response {
                return Some(ConsumerError::FencedEpoch);
            }
        }
        let is_other_kind =
            state.description.as_ref().is_some_and(|it| it.is_shared != beat.is_shared);
        (is_other_kind || !state.classic.members.is_empty()).then_some(ConsumerError::OtherProtocol)
    }

    fn check_offsets(&self, action: &OffsetsAction, call: &GroupCall) -> Verdict {
        call.changes_nothing()?;
        if let OffsetsAction::Delete(partitions) = action {
            let topic = &call.view.partitions[&partitions[0]].topic;
            let mut topics = call.before.consumers.values().flat_map(ConsumerMember::subscription);
            return call.guards_deletion(topics.any(|subscribed| subscribed == topic));
        }
        let OffsetsAction::Commit { committer, producer, .. } = action else { return Ok(()) };
        let Some(member) = call.before.consumers.get(&committer.member) else {
            let is_outsider = committer.generation < 0 && committer.member.is_empty();
            let is_allowed = is_outsider && producer.is_some();
            return call.fences_commit((!is_allowed).then_some(ClassicError::UnknownMember));
        };
        let history = &self.members[&committer.member];
        if !(history.commit_epoch..=member.epoch).contains(&committer.generation) {
            return call.fences_commit(Some(ClassicError::StaleEpoch));
        }
        if history.has_gaps && committer.generation < member.epoch {
            return Ok(());
        }
        call.fences_commit(None)
    }
}

fn check_match(id: &str, regex: &TopicRegex, call: &GroupCall) -> Verdict {
    let mut expected = call.before.consumers.clone();
    let Some(member) = expected.get_mut(id).filter(|member| member.regex.0 == regex.0) else {
        return call.changes_nothing();
    };
    member.regex = regex.clone();
    ensure(call.after.consumers == expected, "the matches of an expression were not replaced")?;
    call.after.description.as_ref().map_or(Ok(()), |group| check_targets(group, &call.view))
}

/// Checks that a join states the whole subscription, and that other heartbeats amend it.
fn check_profile(beat: &ConsumerHeartbeat, old: &ConsumerMember, new: &ConsumerMember) -> Verdict {
    let is_join = beat.epoch == ConsumerHeartbeat::JOIN;
    let blank = ConsumerMember::default();
    let base = if is_join { &blank } else { old };
    ensure_equal("the set of topics", &new.topics, beat.topics.as_ref().unwrap_or(&base.topics))?;
    ensure_equal("the expression", &new.regex, beat.regex.as_ref().unwrap_or(&base.regex))?;
    ensure_equal(
        "the instance id",
        &new.instance,
        if is_join { &beat.instance } else { &old.instance },
    )
}

fn check_epochs(old: &GroupState, new: &GroupState) -> Verdict {
    let both = old.description.as_ref().zip(new.description.as_ref());
    both.map_or(Ok(()), |(old, new)| check_epoch(old, new))
}

/// Returns another member with the instance id of a heartbeat.
fn namesake<'a>(beat: &ConsumerHeartbeat, state: &'a GroupState) -> Option<&'a String> {
    beat.instance.as_ref()?;
    let mut members = state.consumers.iter();
    let (id, _) = members.find(|(id, it)| **id != beat.member && it.instance == beat.instance)?;
    Some(id)
}

fn refusal(error: ConsumerError) -> GroupReply {
    GroupReply::Consumer(ConsumerReply::Refused(error))
}
