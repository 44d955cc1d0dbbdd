//! MixedGroupKeepsOwners: a group that changes its protocol loses no member, and the coordinator
//! gives no partition to a member while another one may still consume it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut as _, Bytes};
use sprawl_core::tasks::groups::{
    ClassicAction, ClassicError, ClassicReply, ConsumerAction, ConsumerReply, GroupAction,
    GroupReply, OffsetsAction, parse_assignment,
};

use super::calls::{GroupCall, GroupState};
use super::timer::Timer;
use super::{Cluster, CoordinatorPlan, Verdict, check_each, ensure};

/// A subscription of version 1 to the first topic, up to the list of its owned partitions.
const SUBSCRIPTION_HEAD: &[u8] = b"\0\x01\0\0\0\x01\0\x06orders\0\0\0\0\0\0\0\x01\0\x06orders";

#[derive(Default)]
struct MixedRules {
    /// The member that was last given each partition, and has not released it.
    owners: BTreeMap<u32, String>,
    /// The members of the latest conversion, which has restarted all their timers.
    converted: BTreeSet<String>,
    conversion: Timer,
}

pub(crate) fn check_mixed(
    calls: &[GroupCall],
    plan: &CoordinatorPlan,
    cluster: &Cluster,
) -> Verdict {
    let mut rules = MixedRules::default();
    check_each(calls, cluster, |previous, call| {
        match previous {
            Some(previous) => rules.check_time_before(previous, call, plan)?,
            None => rules = MixedRules::default(),
        }
        rules.check_conversion(call, cluster)?;
        rules.note_releases(call);
        rules.check_grant(call)?;
        check_commit(call)
    })
}

/// Encodes the subscription of a classic member that still consumes these partitions.
pub(crate) fn subscription_owning(owned: &BTreeSet<u32>) -> Bytes {
    let mut data = SUBSCRIPTION_HEAD.to_vec();
    data.put_u32(owned.len() as u32);
    owned.iter().for_each(|number| data.put_u32(*number));
    data.into()
}

/// Reverses [`subscription_owning`].
pub(crate) fn owned_in(subscription: &[u8]) -> BTreeSet<u32> {
    let (numbers, _) = subscription[SUBSCRIPTION_HEAD.len()..].as_chunks::<4>();
    numbers[1..].iter().map(|bytes| u32::from_be_bytes(*bytes)).collect()
}

impl GroupState {
    fn has_member(&self, id: &str) -> bool {
        self.classic.members.contains_key(id) || self.consumers.contains_key(id)
    }

    /// Returns the id and the instance id of each member.
    fn identities(&self) -> impl Iterator<Item = (&String, Option<&String>)> {
        let classic = self.classic.members.iter().map(|(id, one)| (id, one.instance.as_ref()));
        classic.chain(self.consumers.iter().map(|(id, one)| (id, one.instance.as_ref())))
    }
}

impl MixedRules {
    fn check_time_before(
        &mut self,
        previous: &GroupCall,
        call: &GroupCall,
        plan: &CoordinatorPlan,
    ) -> Verdict {
        if previous.term != call.term {
            self.conversion.fail_over(previous, call);
        }
        let timeout = plan.session_timeout().min(plan.rebalance_timeout());
        if self.conversion.may_have_fired(timeout, call) {
            self.converted.clear();
        }
        let has_all = self.converted.iter().all(|id| call.before.has_member(id));
        ensure(has_all, "a member has vanished after a conversion")
    }

    fn check_conversion(&mut self, call: &GroupCall, cluster: &Cluster) -> Verdict {
        let old = &call.before;
        let new = &call.after;
        self.converted.retain(|id| new.has_member(id));
        if !old.classic.members.is_empty() && !new.consumers.is_empty() {
            cluster.count("group upgraded");
        } else if !old.consumers.is_empty() && !new.classic.members.is_empty() {
            cluster.count("group downgraded");
        } else {
            return Ok(());
        }
        self.converted = new.identities().map(|(id, _)| id.clone()).collect();
        self.conversion = Timer::started(call.at);
        for (id, instance) in old.identities().filter(|(id, _)| !new.has_member(id)) {
            let is_replaced = instance.is_some() && new.identities().any(|(_, it)| it == instance);
            let has_left = match &call.action {
                GroupAction::Consumer(ConsumerAction::Heartbeat(beat)) => beat.member == *id,
                other => matches!(other, GroupAction::Classic(ClassicAction::Leave(_))),
            };
            ensure(is_replaced || has_left, "a conversion has lost a member")?;
        }
        Ok(())
    }

    fn note_releases(&mut self, call: &GroupCall) {
        self.owners.retain(|_, id| call.before.has_member(id) && call.after.has_member(id));
        let is_classic = call.before.consumers.is_empty();
        match &call.action {
            GroupAction::Classic(ClassicAction::Join(join)) => {
                let owned = owned_in(&join.profile.protocols[0].1);
                self.owners.retain(|number, id| *id != join.member || owned.contains(number));
                // A classic group cannot tell which of two claims is the delayed one.
                if is_classic {
                    self.owners.retain(|number, id| *id == join.member || !owned.contains(number));
                }
            }
            // The coordinator is not to blame for the decisions of a leader.
            GroupAction::Classic(ClassicAction::Sync(_, assignments)) if is_classic => {
                for (member, assignment) in assignments {
                    let given = &assignment.partitions[0].1;
                    self.owners.retain(|number, id| *id == *member || !given.contains(number));
                }
            }
            GroupAction::Consumer(ConsumerAction::Heartbeat(beat)) => {
                let owned = BTreeSet::from_iter(beat.owned.iter().flatten().map(|it| it.1));
                self.owners.retain(|number, id| *id != beat.member || owned.contains(number));
            }
            _ => {}
        }
        // A static member that misses a classic generation loses partitions without being told.
        if call.before.classic.members.values().any(|member| member.instance.is_some()) {
            self.owners.clear();
        }
    }

    fn check_grant(&mut self, call: &GroupCall) -> Verdict {
        let (member, numbers): (&String, Vec<u32>) = match (&call.action, &call.reply) {
            (
                GroupAction::Classic(ClassicAction::Sync(from, _)),
                Some(GroupReply::Classic(ClassicReply::Assigned(data))),
            ) => {
                ensure(!call.may_be_stale(), "a deposed coordinator could have assigned this")?;
                let topics = parse_assignment(data).unwrap_or_default();
                (&from.member, topics.into_iter().flat_map(|(_, numbers)| numbers).collect())
            }
            (
                GroupAction::Consumer(ConsumerAction::Heartbeat(beat)),
                Some(GroupReply::Consumer(ConsumerReply::Member(member, _))),
            ) if member.epoch > 0 => {
                (&beat.member, member.assigned.iter().map(|it| it.1).collect())
            }
            _ => return Ok(()),
        };
        for number in numbers {
            let other = self.owners.insert(number, member.clone()).filter(|id| id != member);
            if let Some(other) = other
                && !call.after.consumers.is_empty()
            {
                return Err(format!("{member} gets partition {number}, which {other} still has"));
            }
        }
        Ok(())
    }
}

/// Checks that a member of a consumer group can commit in its epoch, and that a former one cannot.
fn check_commit(call: &GroupCall) -> Verdict {
    let GroupAction::Offsets(request) = &call.action else { return Ok(()) };
    let OffsetsAction::Commit { committer, producer: None, .. } = &request.action else {
        return Ok(());
    };
    match call.before.consumers.get(&committer.member) {
        Some(member) if member.epoch > 0 && member.epoch == committer.generation => {
            call.fences_commit(None)
        }
        None if !call.before.consumers.is_empty() => {
            call.fences_commit(Some(ClassicError::UnknownMember))
        }
        Some(_) | None => Ok(()),
    }
}
