//! Driver loops. Each receives inputs, passes them to a core state machine and performs its
//! effects. Drivers make no decisions.

pub(crate) mod control;
pub(crate) mod data;
pub(crate) mod gossip;
pub(crate) mod shard;

pub(crate) use control::ControlLoop;
pub(crate) use data::DataLoop;
pub(crate) use gossip::GossipLoop;
pub(crate) use shard::ShardLoop;

use std::collections::BTreeMap;

use sprawl_core::ids::RequestId;
use sprawl_core::state_machine::Machine;
use sprawl_core::time::Now;
use tokio::sync::oneshot;

use crate::clock::Clock;
use crate::sync::deadline::Alarm;
use crate::trace::Trace;

/// Maximum number of inputs handled before their effects are performed as one batch.
const INPUTS_MAX: usize = 1_024;

/// A state machine with its clock, tracer and pending effects.
struct Driven<M: Machine, C, T> {
    machine: M,
    clock: C,
    trace: T,
    /// The state machine's next wakeup.
    alarm: Alarm,
    effects: Vec<M::Effect>,
}

impl<M: Machine, C: Clock, T: Trace<M>> Driven<M, C, T> {
    fn new(machine: M, clock: C, trace: T) -> Self {
        Self { machine, clock, trace, alarm: Alarm::default(), effects: Vec::new() }
    }

    fn handle(&mut self, now: Now, input: M::Input) {
        let before = self.effects.len();
        self.trace.input(&self.machine, now, &input);
        self.machine.handle(now, input, &mut self.effects);
        self.trace.handled(&self.machine, &self.effects[before..]);
    }

    /// Handles the `Woke` input if the wakeup time has passed.
    fn wake_if_due(&mut self, woke: M::Input) {
        let now = self.clock.now();
        if self.machine.wakeup().is_some_and(|at| at <= now.since_start) {
            self.handle(now, woke);
        }
    }

    /// Sets the deadline to the state machine's next wakeup.
    fn set_alarm(&mut self) {
        self.alarm.set(self.machine.wakeup().map(|at| self.clock.moment(at)));
    }
}

/// The responders of pending requests, by request id. The map is ordered, so that callers are woken
/// in a deterministic order when the loop stops.
struct Awaited<W> {
    ways: BTreeMap<RequestId, W>,
    next: RequestId,
}

impl<W> Awaited<W> {
    fn new() -> Self {
        Self { ways: BTreeMap::new(), next: RequestId(0) }
    }

    fn insert(&mut self, way: W) -> RequestId {
        self.next = self.next.next();
        self.ways.insert(self.next, way);
        self.next
    }

    /// Removes and returns the responder of a request.
    fn take(&mut self, id: RequestId) -> W {
        self.ways.remove(&id).expect("each request gets one response")
    }
}

impl<A> Awaited<oneshot::Sender<A>> {
    fn answer(&mut self, id: RequestId, response: A) {
        // The client may have disconnected.
        let _ = self.take(id).send(response);
    }
}
