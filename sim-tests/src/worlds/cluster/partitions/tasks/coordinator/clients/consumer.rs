//! A member that uses the consumer protocol (KIP-848), or that of share groups (KIP-932).

use sprawl_core::tasks::groups::{
    Assignor, Committer, ConsumerAction, ConsumerHeartbeat, ConsumerReply, GroupAction, GroupReply,
    PartitionSet, TopicRegex,
};

use super::{ClientContext, Protocol, pick_recent, some_topics};
use crate::plan::SimRng;

pub(crate) struct ConsumerClient<'a> {
    context: &'a ClientContext,
    rng: SimRng,
    group: usize,
    is_shared: bool,
    /// The member's ids, with its epoch as the generation.
    identity: Committer,
    owned: PartitionSet,
    /// The number of heartbeats for which the member goes on without giving up any partition.
    stubborn_for: u64,
    sent: Vec<ConsumerAction>,
}

impl<'a> ConsumerClient<'a> {
    pub(crate) fn new(context: &'a ClientContext, number: usize) -> Self {
        let plan = context.plan.members[number];
        let mut rng = context.cluster.rng();
        let member = context.member_id(&mut rng);
        Self {
            context,
            rng,
            group: plan.group,
            is_shared: plan.protocol == Protocol::Share,
            identity: Committer {
                generation: ConsumerHeartbeat::JOIN,
                member,
                instance: plan.instance(),
            },
            owned: PartitionSet::new(),
            stubborn_for: 0,
            sent: Vec::new(),
        }
    }

    pub(crate) async fn run(mut self) {
        while self.context.next_turn(&mut self.rng).await {
            if self.rng.percent(self.context.plan.mischief_percent) {
                self.misbehave().await;
            } else if !self.is_shared && self.rng.percent(5) {
                let commit = self.context.commit(self.identity.clone(), None, &mut self.rng);
                self.context.ask_group(self.group, commit).await;
            } else {
                self.take_step().await;
            }
        }
    }

    async fn take_step(&mut self) {
        let beat = self.heartbeat(self.identity.clone());
        match self.send(beat).await {
            Some(GroupReply::Consumer(ConsumerReply::Member(member, _))) => {
                self.identity.generation = member.epoch;
                self.context.announce(self.identity.clone());
                self.stubborn_for = self.stubborn_for.saturating_sub(1);
                if self.stubborn_for == 0 {
                    self.owned.clear();
                }
                self.owned.extend(&member.assigned);
            }
            Some(_) => self.restart(20),
            None => {}
        }
    }

    async fn misbehave(&mut self) {
        let mut claimed = self.identity.clone();
        let mut action = None;
        match self.rng.range(0, 11) {
            0 => self.context.fall_silent(&mut self.rng).await,
            1 => self.restart(50),
            2 => self.stubborn_for = self.rng.range(2, 20),
            3..=4 => {
                let is_away = !self.is_shared && self.rng.percent(65);
                claimed.generation =
                    if is_away { ConsumerHeartbeat::AWAY } else { ConsumerHeartbeat::LEAVE };
                action = Some(self.heartbeat(claimed));
                self.restart(80);
            }
            // The member misses the response.
            5..=6 => action = Some(self.heartbeat(claimed)),
            7 => {
                let borrowed = self.context.borrow_identity(&mut self.rng);
                // The front end refuses the others.
                if !borrowed.member.is_empty() && borrowed.generation > 0 {
                    action = Some(self.heartbeat(borrowed));
                }
            }
            8 => action = Some(ConsumerAction::Match(claimed.member, self.draw_regex())),
            _ => action = pick_recent(&self.sent, &mut self.rng),
        }
        if let Some(action) = action {
            self.send(action).await;
        }
    }

    /// Gives up all partitions, and joins again.
    fn restart(&mut self, new_id_percent: u64) {
        if self.rng.percent(new_id_percent) {
            self.identity.member = self.context.member_id(&mut self.rng);
        }
        self.identity.generation = ConsumerHeartbeat::JOIN;
        self.owned.clear();
    }

    async fn send(&mut self, action: ConsumerAction) -> Option<GroupReply> {
        if self.sent.last() != Some(&action) {
            self.sent.push(action.clone());
        }
        self.context.ask_group(self.group, GroupAction::Consumer(action)).await
    }

    /// Builds a heartbeat with a random choice of the optional fields.
    fn heartbeat(&mut self, from: Committer) -> ConsumerAction {
        let is_join = from.generation == ConsumerHeartbeat::JOIN;
        let change_percent = if is_join { 35 } else { 3 };
        let mut beat = ConsumerHeartbeat::default();
        beat.member = from.member;
        beat.epoch = from.generation;
        beat.is_shared = self.is_shared;
        beat.session_timeout = self.context.plan.session_timeout();
        beat.rebalance_timeout = is_join.then(|| self.context.plan.rebalance_timeout());
        beat.owned = (self.is_shared || self.rng.percent(75)).then(|| self.owned.clone());
        if !self.is_shared {
            let sends_instance = from.instance.is_some() && (is_join || self.rng.percent(70));
            beat.instance = if sends_instance { from.instance } else { None };
            beat.regex = self.rng.percent(change_percent).then(|| self.draw_regex());
            let assignor = self.rng.pick(&[Assignor::Uniform, Assignor::Range]);
            beat.assignor = self.rng.percent(change_percent).then_some(assignor);
        }
        if self.rng.percent(change_percent) || (is_join && beat.regex.is_none()) {
            beat.topics = Some(some_topics(&mut self.rng));
        }
        ConsumerAction::Heartbeat(Box::new(beat))
    }

    fn draw_regex(&mut self) -> TopicRegex {
        (self.rng.pick(&[".*", ".*s"]).to_owned(), some_topics(&mut self.rng))
    }
}
