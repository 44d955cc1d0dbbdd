//! Observes the state machines of a single-node run. Every input and effect, including its payload,
//! is added to the chain hash and passed to the invariant checkers.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::broker::Shard;
use sprawl_core::broker::event::{ShardEffect, ShardInput};
use sprawl_core::broker::log::{Draft, Submission};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::Control;
use sprawl_core::cluster::event::{ControlEffect, ControlInput};
use sprawl_core::cluster::gossip::{Gossip, GossipEffect, GossipInput};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{RequestId, ShardId, TopicName};
use sprawl_core::time::Now;
use sprawl_io::trace::{Trace, TraceRaft, Witness};

use crate::coverage::{Coverage, Phase, Reached};
use crate::event_log::{Chronicle, Log, Ticks};
use crate::explain;
use crate::explain::{Kind, Lane, Story};
use crate::invariants::{BoundsHold, CommitNeverRegresses, Findings, PullsUnderWay};
use crate::time::elapsed;
use crate::until::Until;

/// The timeline lane of the only node.
const NODE: Lane = Lane::Machine(0);

/// The observer type of both worlds. Sharing one type means that the node is compiled only once.
pub(crate) type Witnesses = Arc<dyn Witness>;

/// The observer of a single-node run.
#[derive(Clone)]
pub(crate) struct SimTrace {
    inner: Arc<Mutex<Watched>>,
}

struct Watched {
    chronicle: Chronicle,
    story: Story,
    coverage: Coverage,
    findings: Findings,
    commits: CommitNeverRegresses,
    view: Arc<View>,
    /// Publishes that await a response, by entry shard and request id.
    publishes: BTreeMap<(ShardId, RequestId), (TopicName, Draft)>,
    pulls: PullsUnderWay,
    /// Whether to change one payload byte, to check that the chain hash detects it.
    tamper: bool,
}

impl SimTrace {
    pub(crate) fn new(
        findings: Findings,
        Watch { log, story, ticks, tamper, until }: Watch,
    ) -> Self {
        let watched = Watched {
            chronicle: Chronicle::new(log, until, ticks),
            story,
            coverage: Coverage::default(),
            findings,
            commits: CommitNeverRegresses::default(),
            view: Arc::default(),
            publishes: BTreeMap::new(),
            pulls: PullsUnderWay::default(),
            tamper,
        };
        Self { inner: Arc::new(Mutex::new(watched)) }
    }

    fn lock(&self) -> MutexGuard<'_, Watched> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether to change a payload byte now. Returns true at most once.
    pub(crate) fn take_tamper(&self) -> bool {
        std::mem::take(&mut self.lock().tamper)
    }

    /// Adds an action of the world to the chain hash, the timeline and the short log.
    pub(crate) fn world(&self, event: &str) {
        let mut watched = self.lock();
        watched.chronicle.event(event);
        if watched.chronicle.is_short() {
            watched.chronicle.print("world", event);
        }
        watched.story.happens(Lane::World, Kind::Fault, None, || event.to_owned());
    }

    /// Records an injected fault for coverage.
    pub(crate) fn strikes(&self, class: &'static str) {
        self.lock().coverage.strikes(class, elapsed());
    }

    /// Returns the protocol phases that the faults coincided with.
    pub(crate) fn reached(&self) -> Reached {
        self.lock().coverage.reached()
    }

    /// Returns the latest metadata view published by the control state machine.
    pub(crate) fn view(&self) -> Arc<View> {
        self.lock().view.clone()
    }

    /// Adds a client's observation to the chain hash.
    pub(crate) fn client(&self, event: &impl Hash) {
        self.lock().chronicle.event(event);
    }

    /// Records a process start, and drops the previous process's pending requests.
    pub(crate) fn started(&self) {
        let mut watched = self.lock();
        watched.story.happens(NODE, Kind::Process, None, || "starts".to_owned());
        watched.coverage.passes(Phase::Start, elapsed());
        watched.commits.restarted();
        watched.publishes.clear();
        watched.pulls.restarted();
    }

    /// Returns how many pulls of a subscription arrived while the node was serving another.
    pub(crate) fn overlaps(&self, subscription: &str) -> u64 {
        self.lock().pulls.overlaps(subscription)
    }

    /// Describes a pull that has had no response for `age`, if there is one.
    pub(crate) fn stuck(&self, age: Duration) -> Option<String> {
        self.lock().pulls.stuck(elapsed().saturating_sub(age))
    }

    /// Returns the chain hash so far, and the number of events.
    pub(crate) fn chain(&self) -> (u64, u64) {
        self.lock().chronicle.sum()
    }
}

impl Watched {
    /// Records a client's publish or pull request to a shard.
    fn asked(&mut self, id: (ShardId, RequestId), request: &Request) {
        match request {
            Request::Publish(Submission { topic, draft, .. }) => {
                self.publishes.insert(id, (topic.clone(), draft.clone()));
            }
            Request::Pull { subscription, .. } => {
                self.pulls.began(id, subscription.as_str(), elapsed());
            }
            Request::PublishBatch(..)
            | Request::Fetch { .. }
            | Request::Trim { .. }
            | Request::Settle { .. }
            | Request::Await { .. }
            | Request::Describe => {}
        }
    }

    /// Checks a shard's responses before they are sent.
    fn answers(&mut self, shard: ShardId, effects: &[ShardEffect]) {
        for effect in effects {
            let ShardEffect::Reply { id, response } = effect else {
                continue;
            };
            self.pulls.ended((shard, *id));
            let Some((topic, message)) = self.publishes.remove(&(shard, *id)) else {
                continue;
            };
            if let Response::Published { partition, offset, .. } = response
                && let Some(found) = self.view.partition_number(&topic, *partition)
            {
                let log = &mut self.findings.lock().log;
                log.acknowledged(found.id, *offset, &message);
            }
        }
    }
}

impl TraceRaft for SimTrace {}

impl Trace<Shard> for SimTrace {
    fn input(&self, shard: &Shard, now: Now, input: &ShardInput) {
        let mut watched = self.lock();
        watched.chronicle.event((shard.id(), now, input));
        if let ShardInput::Requested { id, request } = input {
            watched.asked((shard.id(), *id), request);
        }
        if let Some(phase) = Phase::of_input(input) {
            watched.coverage.passes(phase, elapsed());
        }
        explain::shard_takes(&watched.story, NODE, input);
        if watched.chronicle.is_full() {
            watched.chronicle.print(&format!("shard {}", shard.id().0), &format!("<- {input:?}"));
        }
    }

    fn handled(&self, shard: &Shard, effects: &[ShardEffect]) {
        let mut watched = self.lock();
        watched.chronicle.event(effects);
        watched.answers(shard.id(), effects);
        let Watched { coverage, view, .. } = &mut *watched;
        for effect in effects {
            Phase::of_effect(effect, view, |phase| coverage.passes(phase, elapsed()));
        }
        explain::shard_does(&watched.story, NODE, effects);
        let Watched { commits, findings, .. } = &mut *watched;
        shard.touched().for_each(|one| commits.stepped(one.id(), one.commit(), findings));
        watched.findings.stepped(shard);
        if watched.chronicle.is_full() {
            for effect in effects {
                watched
                    .chronicle
                    .print(&format!("shard {}", shard.id().0), &format!("-> {effect:?}"));
            }
        }
    }
}

impl Trace<Gossip> for SimTrace {
    fn input(&self, _: &Gossip, now: Now, input: &GossipInput) {
        self.lock().chronicle.event((now, input));
    }

    fn handled(&self, gossip: &Gossip, effects: &[GossipEffect]) {
        let mut watched = self.lock();
        watched.chronicle.event(effects);
        BoundsHold::stepped(gossip, &watched.findings);
    }
}

impl Trace<Control> for SimTrace {
    fn input(&self, _: &Control, now: Now, input: &ControlInput) {
        let mut watched = self.lock();
        watched.chronicle.event((now, input));
        if watched.chronicle.is_short() {
            watched.chronicle.print("control", &format!("<- {input:?}"));
        }
    }

    fn handled(&self, control: &Control, effects: &[ControlEffect]) {
        let mut watched = self.lock();
        watched.chronicle.event(effects);
        for effect in effects {
            if let ControlEffect::Show(view) = effect {
                BoundsHold::shown(view, &watched.findings);
                watched.findings.tiers(|tiers| tiers.shown(view));
                watched.view = view.clone();
            }
        }
        BoundsHold::stepped(control, &watched.findings);
    }
}

/// Options for observing and stopping a run.
#[derive(Clone, Debug)]
pub(crate) struct Watch {
    pub(crate) log: Log,
    /// The timeline that records the run's events.
    pub(crate) story: Story,
    /// Receives the chain hash after each event.
    pub(crate) ticks: Option<Ticks>,
    /// Whether to change one payload byte, to check that the chain hash detects it.
    pub(crate) tamper: bool,
    pub(crate) until: Until,
}

impl Watch {
    /// Returns options that run to the end, and print and record nothing.
    pub(crate) fn none() -> Self {
        Self {
            log: Log::None,
            story: Story::default(),
            ticks: None,
            tamper: false,
            until: Until::default(),
        }
    }
}
