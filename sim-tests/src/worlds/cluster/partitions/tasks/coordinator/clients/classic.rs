//! A member that uses the classic protocol: JoinGroup, SyncGroup, Heartbeat and LeaveGroup.

use std::time::Duration;

use bytes::Bytes;
use sprawl_core::tasks::groups::{
    ClassicAction, ClassicError, ClassicJoin, ClassicReply, Committer, GroupAction, GroupReply,
    JoinKind, MemberAssignment, MemberProfile,
};

use super::{ClientContext, FIRST_TOPIC, outsider, pick_recent, some_topics, topic};
use crate::plan::SimRng;

/// The share of a static member's steps in a rebalance at which it returns with a new member id.
const RESTART_PERCENT: u64 = 15;

pub(crate) struct ClassicClient<'a> {
    context: &'a ClientContext,
    rng: SimRng,
    group: usize,
    identity: Committer,
    profile: MemberProfile,
    next: Step,
    /// The members of the latest generation that this client has led.
    followers: Vec<String>,
    sent: Vec<ClassicAction>,
}

#[derive(Clone, Copy)]
enum Step {
    Start,
    Join(JoinKind),
    Sync,
    Heartbeat,
}

impl<'a> ClassicClient<'a> {
    pub(crate) fn new(context: &'a ClientContext, number: usize) -> Self {
        let plan = context.plan.members[number];
        let mut rng = context.cluster.rng();
        Self {
            context,
            group: plan.group,
            identity: Committer { instance: plan.instance(), ..outsider() },
            profile: draw_profile(context, plan.instance(), &mut rng),
            next: Step::Start,
            followers: Vec::new(),
            sent: Vec::new(),
            rng,
        }
    }

    pub(crate) async fn run(mut self) {
        while self.context.next_turn(&mut self.rng).await {
            if self.rng.percent(self.context.plan.mischief_percent) {
                self.misbehave().await;
                continue;
            }
            self.take_step().await;
            // A client mostly hurries through a rebalance. Otherwise groups would rarely be stable.
            while matches!(self.next, Step::Join(JoinKind::Known) | Step::Sync)
                && !self.context.cluster.is_healed()
                && self.rng.percent(75)
            {
                // A static member also restarts in place of its join or its sync.
                if self.identity.instance.is_some() && self.rng.percent(RESTART_PERCENT) {
                    self.next = Step::Start;
                }
                self.take_step().await;
            }
        }
    }

    async fn take_step(&mut self) {
        let action = match self.next {
            Step::Start => {
                self.identity.member = self.context.member_id(&mut self.rng);
                let reserves = self.identity.instance.is_none() && self.rng.percent(50);
                let kind = if reserves { JoinKind::Reserve } else { JoinKind::New };
                self.next = Step::Join(kind);
                self.join(kind)
            }
            Step::Join(kind) => self.join(kind),
            Step::Sync => self.sync(self.identity.clone()),
            Step::Heartbeat if self.rng.percent(8) => return self.commit().await,
            Step::Heartbeat => ClassicAction::Heartbeat(self.identity.clone()),
        };
        let Some(GroupReply::Classic(reply)) = self.send(action).await else { return };
        match reply {
            ClassicReply::Joined(joined) => {
                self.identity.generation = joined.generation;
                self.context.announce(self.identity.clone());
                self.followers = joined.members.into_iter().map(|(id, ..)| id).collect();
                self.next = Step::Sync;
            }
            ClassicReply::Assigned(_) => self.next = Step::Heartbeat,
            ClassicReply::Refused(ClassicError::UnknownMember | ClassicError::FencedInstance) => {
                self.next = Step::Start;
            }
            ClassicReply::Refused(
                ClassicError::InconsistentProtocol | ClassicError::InvalidSessionTimeout,
            ) => self.change_profile(),
            ClassicReply::Refused(_) => self.next = Step::Join(JoinKind::Known),
            _ => {}
        }
    }

    async fn misbehave(&mut self) {
        let borrowed = self.context.borrow_identity(&mut self.rng);
        let own = self.identity.clone();
        let mut action = None;
        match self.rng.range(0, 12) {
            0 | 12 => self.context.fall_silent(&mut self.rng).await,
            1 => self.next = Step::Start,
            2 => {
                self.change_profile();
                self.next = self.rng.pick(&[Step::Start, Step::Join(JoinKind::Known)]);
            }
            3 => {
                self.next =
                    self.rng.pick(&[Step::Join(JoinKind::Known), Step::Sync, Step::Heartbeat])
            }
            4 => self.commit().await,
            5 => action = Some(ClassicAction::Leave(vec![(own.member, own.instance)])),
            6 => action = Some(ClassicAction::Heartbeat(borrowed)),
            7 => action = Some(self.sync(borrowed)),
            8 => self.ignore_rebalances().await,
            _ => action = pick_recent(&self.sent, &mut self.rng),
        }
        if let Some(action) = action {
            self.send(action).await;
        }
    }

    /// Keeps the session alive for a while, without joining or syncing.
    async fn ignore_rebalances(&mut self) {
        for _ in 0..self.rng.range(1, 10) {
            if self.context.next_turn(&mut self.rng).await {
                self.send(ClassicAction::Heartbeat(self.identity.clone())).await;
            }
        }
    }

    async fn commit(&mut self) {
        let commit = self.context.commit(self.identity.clone(), None, &mut self.rng);
        self.context.ask_group(self.group, commit).await;
    }

    async fn send(&mut self, action: ClassicAction) -> Option<GroupReply> {
        if !self.sent.contains(&action) {
            self.sent.push(action.clone());
        }
        self.context.ask_group(self.group, GroupAction::Classic(action)).await
    }

    fn change_profile(&mut self) {
        self.profile = draw_profile(self.context, self.identity.instance.clone(), &mut self.rng);
    }

    fn join(&self, kind: JoinKind) -> ClassicAction {
        let member = self.identity.member.clone();
        ClassicAction::Join(Box::new(ClassicJoin { member, kind, profile: self.profile.clone() }))
    }

    /// Builds a sync with assignments that no other one has. It may leave members out.
    fn sync(&mut self, from: Committer) -> ClassicAction {
        let mut assignments = Vec::new();
        for (number, member) in (0..).zip(&self.followers) {
            if self.rng.percent(90) {
                let data = Bytes::from(format!("a{}", self.context.next_number()));
                let partitions = vec![(topic(FIRST_TOPIC), vec![number])];
                assignments.push((member.clone(), MemberAssignment { data, partitions }));
            }
        }
        ClassicAction::Sync(from, assignments)
    }
}

/// Draws a profile, which may be invalid. The rules recognize it by its client id. Its metadata is
/// opaque, so its group never mixes the protocols.
fn draw_profile(
    context: &ClientContext,
    instance: Option<String>,
    rng: &mut SimRng,
) -> MemberProfile {
    let client_id = format!("c{}", context.next_number());
    let mut names = rng.shuffled(["range", "roundrobin", "sticky"].into_iter());
    names.retain(|_| rng.percent(80));
    let offer = |name: &str| (name.to_owned(), Bytes::from(format!("{name} of {client_id}")));
    let protocols = names.into_iter().map(offer).collect();
    let mut profile = MemberProfile {
        instance,
        client_id,
        client_host: "10.0.0.1".to_owned(),
        session_timeout: context.plan.session_timeout(),
        rebalance_timeout: context.plan.rebalance_timeout(),
        protocol_type: "consumer".to_owned(),
        protocols,
        topics: some_topics(rng).into_iter().collect(),
    };
    match rng.range(0, 39) {
        0 => profile.session_timeout = Duration::from_millis(rng.pick(&[999, 3_600_001])),
        1 => profile.protocol_type = rng.pick(&["", "connect"]).to_owned(),
        _ => {}
    }
    profile
}
