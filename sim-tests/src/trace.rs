//! Observes the state machines of a single-node run. Every input and effect, including its payload,
//! is added to the chain hash and passed to the invariant checkers.

use std::fmt::Debug;
use std::hash::Hash;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::broker::Shard;
use sprawl_core::broker::event::{ShardEffect, ShardInput};
use sprawl_core::broker::request::Request;
use sprawl_core::cluster::Control;
use sprawl_core::cluster::event::{ControlEffect, ControlInput};
use sprawl_core::cluster::gossip::{Gossip, GossipEffect, GossipInput};
use sprawl_core::cluster::metadata::View;
use sprawl_core::time::Now;
use sprawl_io::trace::{NodeObserver, Trace, TraceRaft};

use crate::coverage::{Coverage, CoverageCounts, Phase};
use crate::env::disk::SimDisk;
use crate::event_log::{EventLog, HashHistory, LineKind, LogFilter, Verbosity};
use crate::explain;
use crate::explain::{EventCategory, Lane, Timeline};
use crate::invariants::{BoundsHold, CommitNeverRegresses, Findings, InFlightPulls};
use crate::time::elapsed;
use crate::until::StopCondition;

/// The timeline lane of the only node.
const NODE: Lane = Lane::Machine(0);

/// The observer type of both worlds. Sharing one type means that the node is compiled only once.
pub(crate) type SharedObserver = Arc<dyn NodeObserver>;

/// The observer of a single-node run.
#[derive(Clone)]
pub(crate) struct SimTrace {
    inner: Arc<Mutex<TraceState>>,
}

struct TraceState {
    event_log: EventLog,
    timeline: Timeline,
    coverage: Coverage,
    findings: Findings,
    commits: CommitNeverRegresses,
    view: Arc<View>,
    pulls: InFlightPulls,
    /// Whether to change one payload byte, to check that the chain hash detects it.
    tamper: bool,
}

impl SimTrace {
    pub(crate) fn new(event_log: EventLog, findings: Findings, options: RunOptions) -> Self {
        let RunOptions { timeline, tamper, .. } = options;
        let state = TraceState {
            event_log,
            timeline,
            coverage: Coverage::default(),
            findings,
            commits: CommitNeverRegresses::default(),
            view: Arc::default(),
            pulls: InFlightPulls::default(),
            tamper,
        };
        Self { inner: Arc::new(Mutex::new(state)) }
    }

    fn lock(&self) -> MutexGuard<'_, TraceState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether to change a payload byte now. Returns true at most once.
    pub(crate) fn take_tamper(&self) -> bool {
        std::mem::take(&mut self.lock().tamper)
    }

    /// Records a simulator action, such as a fault, in the chain hash, the timeline and the short
    /// log.
    pub(crate) fn log_world(&self, event: &str) {
        let mut state = self.lock();
        state.event_log.record(event);
        if state.event_log.prints_changes() {
            state.event_log.print(LineKind::World, "world", event);
        }
        state.timeline.record(Lane::World, EventCategory::Fault, None, || event.to_owned());
    }

    /// Records an injected fault for coverage.
    pub(crate) fn on_fault(&self, class: &'static str) {
        self.lock().coverage.on_fault(class, elapsed());
    }

    /// Returns the protocol phases that the faults coincided with.
    pub(crate) fn coverage(&self) -> CoverageCounts {
        self.lock().coverage.counts()
    }

    /// Returns the latest metadata view published by the control state machine.
    pub(crate) fn view(&self) -> Arc<View> {
        self.lock().view.clone()
    }

    /// Records a client's observation in the chain hash, the timeline and the log.
    pub(crate) fn log_client(&self, event: &(impl Hash + Debug)) {
        let mut state = self.lock();
        state.event_log.record(event);
        state.event_log.print_client(|| format!("{event:?}"));
        state.timeline.record(Lane::Clients, EventCategory::Client, None, || format!("{event:?}"));
    }

    /// Records a process start, and drops the previous process's pending requests.
    pub(crate) fn on_start(&self, disk: &SimDisk) {
        let mut state = self.lock();
        state.timeline.record(NODE, EventCategory::Process, None, || "starts".to_owned());
        state.coverage.on_phase(Phase::Start, elapsed());
        state.commits.on_restart();
        state.findings.lock().claims.on_start(0, disk.probe());
        state.pulls.on_restart();
    }

    /// Returns how many pulls of a subscription arrived while the node was serving another.
    pub(crate) fn overlaps(&self, subscription: &str) -> u64 {
        self.lock().pulls.overlaps(subscription)
    }

    /// Describes a pull that has had no response for `age`, if there is one.
    pub(crate) fn stuck_pull(&self, age: Duration) -> Option<String> {
        self.lock().pulls.stuck(elapsed().saturating_sub(age))
    }

    /// Returns the chain hash so far, and the number of events.
    pub(crate) fn chain(&self) -> (u64, u64) {
        self.lock().event_log.chain()
    }
}

impl TraceRaft for SimTrace {}

impl Trace<Shard> for SimTrace {
    fn input(&self, shard: &Shard, now: Now, input: &ShardInput) {
        let mut state = self.lock();
        state.event_log.record((shard.id(), now, input));
        if let ShardInput::Requested { id, request: Request::Pull { subscription, .. } } = input {
            state.pulls.on_start((shard.id(), *id), subscription.as_str(), elapsed());
        }
        if let Some(phase) = Phase::of_input(input) {
            state.coverage.on_phase(phase, elapsed());
        }
        explain::record_shard_input(&state.timeline, NODE, shard.id(), input);
        state.event_log.print_shard_input(0, shard.id(), input);
        state.findings.on_shard_input(0, shard, input);
    }

    fn handled(&self, shard: &Shard, effects: &[ShardEffect]) {
        let mut state = self.lock();
        state.event_log.record(effects);
        let TraceState { coverage, view, pulls, .. } = &mut *state;
        for effect in effects {
            if let ShardEffect::Reply { id, .. } = effect {
                pulls.on_finish((shard.id(), *id));
            }
            Phase::of_effect(effect, view, |phase| coverage.on_phase(phase, elapsed()));
        }
        explain::record_shard_effects(&state.timeline, NODE, shard.id(), effects);
        let TraceState { commits, findings, .. } = &mut *state;
        shard.touched().for_each(|one| commits.on_step(one.id(), one.commit(), findings));
        state.findings.on_shard_step(0, shard, effects);
        state.event_log.print_shard_effects(0, shard.id(), effects);
    }
}

impl Trace<Gossip> for SimTrace {
    fn input(&self, _: &Gossip, now: Now, input: &GossipInput) {
        self.lock().event_log.record((now, input));
    }

    fn handled(&self, gossip: &Gossip, effects: &[GossipEffect]) {
        let mut state = self.lock();
        state.event_log.record(effects);
        BoundsHold::on_step(gossip, &state.findings);
    }
}

impl Trace<Control> for SimTrace {
    fn input(&self, _: &Control, now: Now, input: &ControlInput) {
        let mut state = self.lock();
        state.event_log.record((now, input));
        if state.event_log.prints_all() {
            state.event_log.print(LineKind::Step, "control", &format!("<- {input:?}"));
        }
    }

    fn handled(&self, control: &Control, effects: &[ControlEffect]) {
        let mut state = self.lock();
        state.event_log.record(effects);
        for effect in effects {
            if let ControlEffect::PublishView(view) = effect {
                BoundsHold::on_view(view, &state.findings);
                state.findings.tiers(|tiers| tiers.on_view(view));
                state.event_log.on_view(view);
                state.view = view.clone();
            }
        }
        BoundsHold::on_step(control, &state.findings);
    }
}

/// Options for observing and stopping a run.
#[derive(Clone, Debug)]
pub(crate) struct RunOptions {
    pub(crate) log: Verbosity,
    pub(crate) filter: LogFilter,
    /// The timeline that records the run's events.
    pub(crate) timeline: Timeline,
    /// Receives the chain hash after each event.
    pub(crate) hashes: Option<HashHistory>,
    /// Whether to change one payload byte, to check that the chain hash detects it.
    pub(crate) tamper: bool,
    pub(crate) until: StopCondition,
}

impl RunOptions {
    /// Returns options that run to the end, and print and record nothing.
    pub(crate) fn quiet() -> Self {
        Self {
            log: Verbosity::None,
            filter: LogFilter::default(),
            timeline: Timeline::default(),
            hashes: None,
            tamper: false,
            until: StopCondition::default(),
        }
    }

    /// Creates the event log and the findings of a run.
    pub(crate) fn observers(&self) -> (EventLog, Findings) {
        let log =
            EventLog::new(self.log, self.filter.clone(), self.until.time, self.hashes.clone());
        let findings = Findings::of_run(self.timeline.clone(), log.violation_printer());
        (log, findings)
    }
}
