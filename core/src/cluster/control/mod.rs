//! The control state machine of a node. It registers this boot, proposes admin requests to the
//! metadata log, publishes each new view to the shards, and runs the controller while the node is
//! the Raft leader.

mod beats;
mod beginnings;
mod creation;
mod enrolment;
mod farewell;
mod replicas;
mod unused;
mod wishes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

pub use beats::HEARTBEAT_INTERVAL;
pub use enrolment::{JOIN_INTERVAL, REFUSAL_PATIENCE};
pub use farewell::FAREWELL_WAIT;
pub use wishes::{
    CHANGE_WAIT, CHANGES_MAX, CREATIONS_MAX, EARLY_MAX, SUBSCRIBE_WAIT, SUBSCRIBES_MAX,
};

use self::beginnings::{CURIOUS_MAX, Curious, Fixed};
use self::enrolment::Enrolment;
use self::farewell::Farewell;
use self::replicas::Replicas;
use self::wishes::{Changing, Early, Subscribing, create, refuse};
use super::controller::{Controller, is_registered};
use super::creation::CreationPolicy;
use super::event::{ControlEffect, ControlInput, ControlResponse};
use super::message::ControlMessage;
use super::metadata::{Change, Registration, View};
use super::time::{ClusterClock, VoterClocks};
use super::verdicts::Verdicts;
use crate::digest::Digest;
use crate::error::Refused;
use crate::ids::{Boot, ClusterId, DiskId, RequestId, SubscriptionId, TopicName};
use crate::state_machine::{Broken, DiskSpace, Machine};
use crate::time::{Now, Time, WallTime};

/// The retry interval for proposing a topic that was requested and does not exist yet.
const CREATE_AGAIN: Duration = Duration::from_secs(1);

/// The initial state of a control machine.
#[derive(Debug)]
pub struct ControlSeed {
    /// The registration of this node and boot.
    pub said: Registration,
    /// The id of the cluster to bootstrap; `None` if the node joins a cluster or already belongs to
    /// one.
    pub founds: Option<ClusterId>,
    /// The metadata recovered from disk.
    pub view: Arc<View>,
    /// The monotonic and wall clocks at startup.
    pub origin: Now,
    /// The newest timestamp stored on the disk, which is a lower bound on cluster time.
    pub newest: WallTime,
}

/// The control state machine.
///
/// Invariants, checked by `check`: (1) the view's invariants hold; (2) the limits on pending
/// requests hold, and so do the controller's.
#[derive(Debug)]
pub struct Control {
    said: Registration,
    founds: Option<ClusterId>,
    view: Arc<View>,
    controller: Controller,
    enrolment: Enrolment,
    verdicts: Arc<Verdicts>,
    /// The time of the next tick; `None` on an idle single node.
    tick_at: Option<Time>,
    /// The time of the next heartbeat.
    beat_at: Time,
    /// The time of the next correction of cluster time.
    correct_at: Time,
    /// The last time at which a voter reported being the active controller.
    led_at: Option<Time>,
    space: DiskSpace,
    policy: CreationPolicy,
    failed: bool,
    /// Requests that wait for this boot's registration, in arrival order.
    early: VecDeque<Early>,
    /// Topics that were requested and do not exist yet, each with the time of its next proposal.
    creating: BTreeMap<TopicName, Time>,
    subscribing: BTreeMap<RequestId, Subscribing>,
    deadlines: BTreeSet<(Time, RequestId)>,
    /// The partitions that have committed each subscription's start offset.
    fixed: Fixed,
    /// Other nodes that wait for start offsets to be committed.
    curious: BTreeMap<(SubscriptionId, DiskId), Curious>,
    changing: BTreeMap<RequestId, Changing>,
    replicas: Replicas,
    /// The controlled shutdown, if one is in progress.
    farewell: Option<Farewell>,
    clock: ClusterClock,
    clocks: VoterClocks,
    /// The last use of each subscription on this node during this boot.
    used: BTreeMap<SubscriptionId, WallTime>,
    /// The time of the next sweep for expired subscriptions.
    sweep_at: Option<Time>,
    /// The first sweep of the current period in which this node is the active controller.
    removes_since: Option<WallTime>,
    /// The number of messages from other nodes that were invalid or stale.
    ignored: u64,
    /// The time of the current input.
    now: Time,
}

impl Control {
    /// Creates a control machine from the state on disk. It starts registering when first woken.
    #[must_use]
    pub fn recover(seed: ControlSeed) -> Self {
        let ControlSeed { said, founds, view, origin, newest } = seed;
        let mut controller = Controller::new(said.disk);
        controller.adopt(&view, origin);
        Self {
            said,
            founds,
            view,
            controller,
            enrolment: Enrolment::default(),
            verdicts: Arc::default(),
            tick_at: Some(Time(0)),
            beat_at: Time(0),
            correct_at: Time(0),
            led_at: None,
            space: DiskSpace::Free,
            policy: CreationPolicy::default(),
            failed: false,
            early: VecDeque::new(),
            creating: BTreeMap::new(),
            subscribing: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            fixed: Fixed::default(),
            curious: BTreeMap::new(),
            changing: BTreeMap::new(),
            replicas: Replicas::default(),
            farewell: None,
            clock: ClusterClock::new(origin),
            clocks: VoterClocks::after(newest),
            used: BTreeMap::new(),
            sweep_at: None,
            removes_since: None,
            ignored: 0,
            now: origin.since_start,
        }
    }

    /// Switches to a newer view, which results from one change or from a snapshot.
    fn adopt(&mut self, view: Arc<View>, now: Now, effects: &mut Vec<ControlEffect>) {
        assert!(view.version >= self.view.version, "the metadata version must not decrease");
        self.view = view.clone();
        self.controller.adopt(&self.view, now);
        self.check_standing(effects);
        self.begin(now, effects);
        let waits = is_registered(&view, &self.said) && !self.registered();
        effects.push(if waits { ControlEffect::Meet(view) } else { ControlEffect::Show(view) });
        self.answer_joins(now, effects);
    }

    /// Advances the pending requests after the view has changed.
    fn adopted(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        self.plan_sweep();
        self.take_leave(now, effects);
        self.answer_subscribed(effects);
        self.ask_begun(now, effects);
        if self.registered() {
            self.serve_early(now, effects);
        }
    }

    /// Starts serving if this boot is registered and was only waiting for cluster time.
    fn begin_late(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        if self.begin(now, effects) {
            effects.push(ControlEffect::Show(self.view.clone()));
            self.adopted(now, effects);
        }
    }

    /// Handles a snapshot that replaces changes this node has not seen individually. Clients whose
    /// changes were among them get an unknown outcome at their deadline.
    fn installed(&mut self, view: Arc<View>, now: Now, effects: &mut Vec<ControlEffect>) {
        self.adopt(view, now, effects);
        let view = &self.view;
        self.creating.retain(|name, _| !view.topics.contains_key(name));
        self.fixed.retain(view);
        self.used.retain(|id, _| view.subscriptions.contains_key(id));
        self.adopted(now, effects);
    }

    fn decided(
        &mut self,
        change: &Change,
        view: Arc<View>,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        self.adopt(view, now, effects);
        if let Change::CreateTopic { name, .. } = change {
            self.creating.remove(name);
        }
        if let Change::Unsubscribe { id, .. } = change
            && !self.view.subscriptions.contains_key(id)
        {
            self.fixed.remove(id);
            self.used.remove(id);
        }
        let decided = self.changing.extract_if(.., |_, waiting| waiting.change == *change);
        for (id, Changing { change, deadline }) in decided.collect::<Vec<_>>() {
            self.deadlines.remove(&(deadline, id));
            let response = self.outcome(&change);
            effects.push(ControlEffect::Reply { id, response });
        }
        self.adopted(now, effects);
    }

    fn heard(
        &mut self,
        from: (DiskId, Boot),
        message: ControlMessage,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        match message {
            ControlMessage::Heartbeat(beat) => self.beaten(from, &beat, now, effects),
            ControlMessage::HeartbeatAnswer(answer) => {
                self.beat_answered(from.0, &answer, now, effects);
            }
            ControlMessage::Join { said, cluster, via } => {
                self.asked_to_join(from, said, (cluster, via), now, effects);
            }
            ControlMessage::JoinAnswer { disk, boot, answer } => {
                self.join_answered((disk, boot), answer, now, effects);
            }
            ControlMessage::AskBegun(asked) => self.asked_begun(from.0, asked, now, effects),
            ControlMessage::Begun(begun) => self.begun(begun, now, effects),
            ControlMessage::AskLogEnds(ask) => self.asked_log_ends(from.0, ask, effects),
            ControlMessage::LogEnds(ends) => self.log_ends_told(from.0, ends, now, effects),
            ControlMessage::Complaint(complaint) => self.complained(from.0, &complaint),
            ControlMessage::Farewell => self.controller.bid_farewell(from, now),
            ControlMessage::Rebalance => self.controller.failover().rebalance(),
        }
    }

    /// Runs the periodic work. Messages that arrived earlier have been handled by now.
    fn tick(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        self.check_standing(effects);
        self.correct_time(now, effects);
        self.begin_late(now, effects);
        self.beat(now, effects);
        self.enrol(now, effects);
        let time = self.clock.at(now);
        self.controller.decide(&self.view, now, time, effects);
        self.say_again(now, effects);
        self.take_leave(now, effects);
        if self.registered() {
            for (name, again) in &mut self.creating {
                if *again <= now.since_start {
                    *again = now.since_start + CREATE_AGAIN;
                    effects.push(create(name.clone()));
                }
            }
        }
        self.tick_at = self.rhythm().map(|rhythm| now.since_start + rhythm);
    }

    /// Schedules a tick if one is needed and none is scheduled.
    fn keep_rhythm(&mut self) {
        if self.tick_at.is_none() && self.rhythm().is_some() {
            self.tick_at = Some(self.now);
        }
    }

    fn wake(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        if self.tick_at.is_some_and(|at| at <= now.since_start) {
            self.tick(now, effects);
        }
        let is_late = |early: &mut Early| early.deadline() <= now.since_start;
        while let Some(Early { id, .. }) = self.early.pop_front_if(is_late) {
            refuse(id, Refused::NotReady, effects);
        }
        while let Some(&(deadline, id)) = self.deadlines.first() {
            if deadline > now.since_start {
                break;
            }
            self.deadlines.pop_first();
            self.subscribing.remove(&id);
            self.changing.remove(&id);
            effects.push(ControlEffect::Reply { id, response: ControlResponse::Unknown });
        }
        self.ask_begun(now, effects);
        self.take_leave(now, effects);
        self.propose_adjustments(now, effects);
        if self.sweep_at.is_some_and(|at| at <= now.since_start) {
            self.sweep(now, effects);
        }
    }
}

impl Machine for Control {
    type Input = ControlInput;
    type Effect = ControlEffect;

    fn handle(&mut self, now: Now, input: ControlInput, effects: &mut Vec<ControlEffect>) {
        if self.failed {
            return;
        }
        crate::zoo::sit(self.said.disk.0);
        self.now = now.since_start;
        if let Some(at) = self.tick_at {
            self.controller.was_late(now.since_start.since(at), now);
        }
        match input {
            ControlInput::Requested { id, request } => self.requested(id, request, now, effects),
            ControlInput::Decided { index, change, view } => {
                assert_eq!(index, view.version, "the view must be the result of the committed change");
                self.decided(&change, view, now, effects);
            }
            ControlInput::Installed { view } => self.installed(view, now, effects),
            ControlInput::Raft(status) => {
                let known = self.controller.status();
                let leads = status.leader.is_some();
                let is_new = leads && (known.term, known.leader) != (status.term, status.leader);
                self.controller.raft(status, &self.view, now);
                if is_new {
                    self.propose_to_next();
                }
                self.tick(now, effects);
            }
            ControlInput::Heard { from, message } => self.heard(from, message, now, effects),
            ControlInput::Judged(verdicts) => self.verdicts = verdicts,
            ControlInput::Reported { from: _, report } => self.reported(report, now, effects),
            ControlInput::DiskSpace(space) => {
                self.space = space;
                self.controller.is_full(space == DiskSpace::Full);
            }
            ControlInput::DiskFailed => self.failed = true,
            ControlInput::Woke => self.wake(now, effects),
        }
        self.keep_rhythm();
    }

    fn wakeup(&self) -> Option<Time> {
        if self.failed {
            return None;
        }
        let deadline = self.deadlines.first().map(|&(deadline, _)| deadline);
        let early = self.early.front().map(Early::deadline);
        let ask = self.next_ask_begun();
        let adjust = self.replicas.wakeup();
        let next = [deadline, early, ask, adjust, self.sweep_at, self.tick_at, self.leaves_by()];
        next.into_iter().flatten().min()
    }

    fn digest(&self, hash: &mut Digest) {
        (self.view.fingerprint(), self.tick_at, self.failed, self.subscribing.len()).hash(hash);
        (self.controller.status(), self.clock, self.ignored).hash(hash);
    }

    fn check(&self) -> Result<(), Broken> {
        let broken = |detail| Broken { invariant: "BoundsHold", detail };
        self.controller.check().map_err(broken)?;
        self.replicas.check().map_err(broken)?;
        let bounds = [
            ("pending subscribe requests", self.subscribing.len(), SUBSCRIBES_MAX),
            ("pending topic creations", self.creating.len(), CREATIONS_MAX),
            ("requests waiting for registration", self.early.len(), EARLY_MAX),
            ("nodes waiting for start offsets", self.curious.len(), CURIOUS_MAX),
            ("pending metadata changes", self.changing.len(), CHANGES_MAX),
            ("deadlines", self.deadlines.len(), self.subscribing.len() + self.changing.len()),
        ];
        match bounds.iter().find(|(_, len, max)| len > max) {
            Some((what, len, max)) => Err(broken(format!("{len} {what}; the limit is {max}"))),
            None => Ok(()),
        }
    }
}
