//! Driver loops. Each receives inputs, passes them to a core state machine and performs its
//! effects. Drivers make no decisions.

pub(crate) mod control;
pub(crate) mod gossip;
pub(crate) mod inbound;
mod read_turn;
pub(crate) mod scan;
pub(crate) mod shard;
mod shared_reads;
pub(crate) mod tasks;

use std::collections::BTreeMap;

use sprawl_core::ids::RequestId;
use sprawl_core::small_limits::Limit;
use sprawl_core::state_machine::Machine;
use sprawl_core::time::Now;
use tokio::sync::oneshot;

use crate::clock::Clock;
use crate::sync::deadline::Deadline;
use crate::trace::Trace;
pub(crate) use control::ControlLoop;
pub(crate) use gossip::GossipLoop;
pub(crate) use inbound::InboundLoop;
pub(crate) use shard::ShardLoop;

/// Maximum number of inputs handled before their effects are performed as one batch.
const INPUTS_MAX: Limit<usize> = Limit::new(1_024, "shard-inputs", &[1, 2]);

/// The clock, the tracer and the network of the control loop or the gossip loop.
pub(crate) struct LoopIo<C, T, N> {
    pub(crate) clock: C,
    pub(crate) trace: T,
    pub(crate) network: N,
}

/// A state machine with its clock, tracer and pending effects.
struct MachineRunner<M: Machine, C, T> {
    machine: M,
    clock: C,
    trace: T,
    /// The state machine's next wakeup.
    deadline: Deadline,
    effects: Vec<M::Effect>,
}

impl<M: Machine, C: Clock, T: Trace<M>> MachineRunner<M, C, T> {
    fn new(machine: M, clock: C, trace: T) -> Self {
        Self { machine, clock, trace, deadline: Deadline::default(), effects: Vec::new() }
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
    fn update_deadline(&mut self) {
        self.deadline.set(self.machine.wakeup().map(|at| self.clock.moment(at)));
    }
}

/// The responders of pending requests, by request id. The map is ordered, so that callers are woken
/// in a deterministic order when the loop stops.
struct Responders<W> {
    by_request: BTreeMap<RequestId, W>,
    last_id: RequestId,
}

impl<W> Responders<W> {
    fn new() -> Self {
        Self { by_request: BTreeMap::new(), last_id: RequestId(0) }
    }

    fn insert(&mut self, responder: W) -> RequestId {
        self.last_id = self.last_id.next();
        self.by_request.insert(self.last_id, responder);
        self.last_id
    }

    /// Removes and returns the responder of a request.
    fn take(&mut self, id: RequestId) -> W {
        self.by_request.remove(&id).expect("each request gets one response")
    }
}

impl<A> Responders<oneshot::Sender<A>> {
    fn respond(&mut self, id: RequestId, response: A) {
        // The client may have disconnected.
        let _ = self.take(id).send(response);
    }
}
