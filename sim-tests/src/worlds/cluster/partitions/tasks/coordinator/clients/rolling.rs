//! Consumers that follow their protocol, and may choose the other one whenever they restart.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use sprawl_core::tasks::groups::{
    ClassicAction, ClassicError, ClassicJoin, ClassicReply, ClassicState, Committer,
    ConsumerAction, ConsumerHeartbeat, ConsumerReply, GroupAction, GroupReply, JoinKind,
    MemberAssignment, MemberProfile, encode_assignment, parse_assignment,
};

use super::{
    ClientContext, FIRST_TOPIC, RollingPlan, outsider, owned_in, subscription_owning, topic,
};
use crate::invariants::wording;
use crate::plan::SimRng;

const SETTLE_LIMIT: Duration = Duration::from_secs(60);
/// The pause between two requests once the faults have healed.
const HEALED_PAUSE: Duration = Duration::from_millis(100);
/// The share of classic members among those that start.
const CLASSIC_PERCENT: u64 = 50;

/// The state of the members once the faults have healed.
struct Progress {
    /// For each member that is at rest: whether it is classic, and its partitions.
    resting: RefCell<Vec<Option<SettledMember>>>,
    is_settled: Cell<bool>,
}

type SettledMember = (bool, BTreeSet<u32>);

struct RollingClient<'a> {
    context: &'a ClientContext,
    rng: SimRng,
    plan: RollingPlan,
    identity: Committer,
    next: Step,
    owned: BTreeSet<u32>,
    /// The assignments of the generation that this client leads.
    assignments: Vec<(String, MemberAssignment)>,
}

#[derive(Clone, Copy, PartialEq)]
enum Step {
    Join(JoinKind),
    Sync,
    Heartbeat,
    /// Gives up the partitions that a sync has taken away, and then joins.
    Revoke,
    ConsumerHeartbeat,
}

/// Runs the members until, after the faults, they have divided all partitions evenly.
pub(crate) async fn roll_group(context: &ClientContext) {
    let count = context.plan.rolling.len();
    let progress =
        Progress { resting: RefCell::new(vec![None; count]), is_settled: Cell::new(false) };
    join_all((0..count).map(|number| RollingClient::new(context, number).run(number, &progress)))
        .await;
    if !progress.is_settled.get() {
        let resting = progress.resting.borrow();
        let members = resting.iter().enumerate().map(|(number, member)| match member {
            Some((is_classic, owned)) => {
                let kind = if *is_classic { "classic member" } else { "member" };
                format!("{kind} {number} has the partitions ({})", wording::list(owned))
            }
            None => format!("member {number} is not at rest"),
        });
        let problem = format!("after {SETTLE_LIMIT:?}, {}", wording::list(members));
        context.cluster.violated("KafkaGroupSettles", problem);
    }
}

impl Progress {
    async fn has_settled(&self, context: &ClientContext) -> bool {
        let members: Option<Vec<SettledMember>> = self.resting.borrow().iter().cloned().collect();
        let Some(members) = members else { return false };
        let mut all = Vec::from_iter(members.iter().flat_map(|(_, owned)| owned).copied());
        all.sort_unstable();
        let share = all.len().div_ceil(members.len());
        let is_even = members.iter().all(|(_, owned)| owned.len() <= share);
        if !is_even || !all.into_iter().eq(0..context.plan.partitions) {
            return false;
        }
        let is_classic = members.iter().all(|(is_classic, _)| *is_classic);
        let expected = if is_classic { ClassicState::Stable } else { ClassicState::Empty };
        let describe = GroupAction::Classic(ClassicAction::Describe { with_members: false });
        let reply = context.ask_group(0, describe).await;
        matches!(reply, Some(GroupReply::Classic(ClassicReply::Group(it))) if it.state == expected)
    }
}

impl<'a> RollingClient<'a> {
    fn new(context: &'a ClientContext, number: usize) -> Self {
        let plan = context.plan.rolling[number];
        let instance = plan.is_static.then(|| format!("i{number}"));
        Self {
            context,
            rng: context.cluster.rng(),
            plan,
            identity: Committer { instance, ..outsider() },
            next: Step::Heartbeat,
            owned: BTreeSet::new(),
            assignments: Vec::new(),
        }
    }

    async fn run(mut self, number: usize, progress: &Progress) {
        let context = self.context;
        self.start(true);
        while context.next_turn(&mut self.rng).await {
            // Consumers are short-lived, so that the group converts several times in a run.
            let divisor = if self.next == Step::ConsumerHeartbeat { 1 } else { 3 };
            if self.rng.percent(context.plan.mischief_percent / divisor) {
                self.restart().await;
            } else if self.rng.percent(5) {
                let commit = context.commit(self.identity.clone(), None, &mut self.rng);
                context.ask_group(0, commit).await;
            } else {
                self.take_step().await;
            }
            // A client mostly hurries through a rebalance. Otherwise few would complete.
            while matches!(self.next, Step::Join(_) | Step::Sync) && self.rng.percent(85) {
                self.take_step().await;
            }
        }
        let deadline = context.cluster.now() + SETTLE_LIMIT;
        while !progress.is_settled.get() && context.cluster.now() < deadline {
            let is_at_rest = self.take_step().await;
            let resting = is_at_rest.then(|| (self.next == Step::Heartbeat, self.owned.clone()));
            progress.resting.borrow_mut()[number] = resting;
            if progress.has_settled(context).await {
                progress.is_settled.set(true);
            }
            context.cluster.sleep(HEALED_PAUSE).await;
        }
    }

    /// Stops or crashes, and starts with any protocol.
    async fn restart(&mut self) {
        self.owned.clear();
        if self.rng.percent(10) {
            self.context.fall_silent(&mut self.rng).await;
        } else if self.next == Step::ConsumerHeartbeat {
            let epoch = if self.plan.is_static {
                ConsumerHeartbeat::AWAY
            } else {
                ConsumerHeartbeat::LEAVE
            };
            self.context.ask_group(0, self.consumer_heartbeat(epoch)).await;
            self.maybe_fail_over().await;
        } else if !self.plan.is_static {
            let leave = ClassicAction::Leave(vec![(self.identity.member.clone(), None)]);
            self.context.ask_group(0, GroupAction::Classic(leave)).await;
        }
        let is_classic = self.rng.percent(CLASSIC_PERCENT);
        self.start(is_classic);
    }

    /// Sometimes replaces the coordinator right after a request that may have converted the group.
    async fn maybe_fail_over(&mut self) {
        if self.rng.percent(35) {
            self.context.cluster.move_first_task().await;
        }
    }

    fn start(&mut self, is_classic: bool) {
        self.identity.member = self.context.member_id(&mut self.rng);
        self.identity.generation = ConsumerHeartbeat::JOIN;
        self.owned.clear();
        let kind = if self.plan.is_static { JoinKind::New } else { JoinKind::Reserve };
        self.next = if is_classic { Step::Join(kind) } else { Step::ConsumerHeartbeat };
    }

    /// Sends the next request. Returns whether the reply leaves the member nothing to do.
    async fn take_step(&mut self) -> bool {
        let from = self.identity.clone();
        let action = match self.next {
            Step::Revoke if !self.context.cluster.is_healed() && self.rng.percent(50) => {
                self.context
                    .ask_group(0, GroupAction::Classic(ClassicAction::Heartbeat(from)))
                    .await;
                return false;
            }
            Step::Revoke => self.join(JoinKind::Known),
            Step::Join(kind) => self.join(kind),
            Step::Sync => GroupAction::Classic(ClassicAction::Sync(from, self.assignments.clone())),
            Step::Heartbeat => GroupAction::Classic(ClassicAction::Heartbeat(from)),
            Step::ConsumerHeartbeat => self.consumer_heartbeat(from.generation),
        };
        match self.context.ask_group(0, action).await {
            Some(GroupReply::Classic(ClassicReply::Done)) => return true,
            Some(GroupReply::Classic(reply)) => self.on_classic_reply(reply),
            Some(GroupReply::Consumer(ConsumerReply::Member(member, is_reconciled))) => {
                if self.identity.generation == ConsumerHeartbeat::JOIN {
                    self.maybe_fail_over().await;
                }
                self.identity.generation = member.epoch;
                self.context.announce(self.identity.clone());
                self.owned = member.assigned.iter().map(|(_, number)| *number).collect();
                return is_reconciled;
            }
            Some(GroupReply::Consumer(_)) => self.start(false),
            Some(_) | None => {}
        }
        false
    }

    fn on_classic_reply(&mut self, reply: ClassicReply) {
        match reply {
            ClassicReply::Joined(joined) => {
                self.identity.generation = joined.generation;
                self.context.announce(self.identity.clone());
                self.assignments = assign(&joined.members, self.context.plan.partitions);
                self.next = Step::Sync;
            }
            ClassicReply::Assigned(data) => {
                let topics = parse_assignment(&data).unwrap_or_default();
                let given =
                    BTreeSet::from_iter(topics.into_iter().flat_map(|(_, numbers)| numbers));
                // The leader does not rely on the owner of a withheld partition to join again,
                // because that claim may have come from a delayed join.
                let count: usize =
                    self.assignments.iter().map(|(_, it)| it.partitions[0].1.len()).sum();
                let has_withheld =
                    !self.assignments.is_empty() && count < self.context.plan.partitions as usize;
                let is_final = self.owned.is_subset(&given) && !has_withheld;
                self.next = if is_final { Step::Heartbeat } else { Step::Revoke };
                self.owned = given;
            }
            ClassicReply::Refused(ClassicError::UnknownMember | ClassicError::FencedInstance) => {
                self.start(true);
            }
            ClassicReply::Refused(error) => {
                if error == ClassicError::IllegalGeneration || !self.plan.is_cooperative {
                    self.owned.clear();
                }
                self.next = Step::Join(JoinKind::Known);
            }
            _ => {}
        }
    }

    fn join(&self, kind: JoinKind) -> GroupAction {
        let profile = MemberProfile {
            instance: self.identity.instance.clone(),
            client_id: "rolling".to_owned(),
            client_host: "10.0.0.1".to_owned(),
            session_timeout: self.context.plan.session_timeout(),
            rebalance_timeout: self.context.plan.rebalance_timeout(),
            protocol_type: "consumer".to_owned(),
            protocols: vec![("cooperative-sticky".to_owned(), subscription_owning(&self.owned))],
            topics: vec![topic(FIRST_TOPIC)],
        };
        let join = ClassicJoin { member: self.identity.member.clone(), kind, profile };
        GroupAction::Classic(ClassicAction::Join(Box::new(join)))
    }

    fn consumer_heartbeat(&self, epoch: i32) -> GroupAction {
        let view = self.context.cluster.view();
        let first = view.partition_number(&topic(FIRST_TOPIC), 0).expect("the topic exists").id;
        let mut beat = ConsumerHeartbeat::default();
        beat.member = self.identity.member.clone();
        beat.epoch = epoch;
        beat.instance = self.identity.instance.clone();
        beat.session_timeout = self.context.plan.session_timeout();
        beat.rebalance_timeout = Some(self.context.plan.rebalance_timeout());
        beat.topics = Some([topic(FIRST_TOPIC)].into());
        beat.owned = Some(self.owned.iter().map(|number| (first, *number)).collect());
        GroupAction::Consumer(ConsumerAction::Heartbeat(Box::new(beat)))
    }
}

/// Assigns the partitions in turn. As in a cooperative assignor, one that another member still
/// consumes stays unassigned until the next generation.
fn assign(
    members: &[(String, Option<String>, Bytes)],
    partition_count: u32,
) -> Vec<(String, MemberAssignment)> {
    // The claim of a static member may be that of a process that has stopped. Its successor starts
    // no rebalance, so the partition would stay unassigned.
    let dynamic = members.iter().filter(|(_, instance, _)| instance.is_none());
    let claims = Vec::from_iter(dynamic.map(|(id, _, subscription)| (id, owned_in(subscription))));
    let mut assignments = Vec::new();
    for (place, (id, ..)) in (0..).zip(members) {
        let is_free = |number: &u32| {
            claims.iter().all(|(other, owned)| *other == id || !owned.contains(number))
        };
        let numbers: Vec<u32> =
            (place..partition_count).step_by(members.len()).filter(is_free).collect();
        let partitions = vec![(topic(FIRST_TOPIC), numbers)];
        let data = encode_assignment(&partitions);
        assignments.push((id.clone(), MemberAssignment { data, partitions }));
    }
    assignments
}
