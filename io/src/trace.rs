//! Hooks through which the simulator observes a running node. In production they compile to
//! nothing.

use std::fmt;
use std::sync::Arc;

use sprawl_core::broker::Shard;
use sprawl_core::cluster::Control;
use sprawl_core::cluster::gossip::Gossip;
use sprawl_core::ids::NodeId;
use sprawl_core::state_machine::Machine;
use sprawl_core::tasks::TaskHost;
use sprawl_core::testing::raft_model::RaftEvent;
use sprawl_core::time::Now;

/// Observes a state machine before and after each step.
pub trait Trace<M: Machine>: Send + Sync + 'static {
    /// Called before an input is handled.
    fn input(&self, machine: &M, now: Now, input: &M::Input);

    /// Called after an input was handled, with its effects, before any of them is performed.
    fn handled(&self, machine: &M, effects: &[M::Effect]);
}

/// Provides the optional observers: of the node's Raft member, and of its task host.
pub trait TraceRaft {
    /// Returns the observer of Raft events. The default ignores them.
    fn raft(&self) -> Observer {
        Observer::default()
    }

    /// Returns the observer of the task host. It is called at most once per boot, when the node
    /// first serves a `_sys` partition. The default observes nothing.
    fn tasks(&self) -> TaskObserver {
        None
    }
}

/// An optional observer of the node's task host.
pub type TaskObserver = Option<Arc<dyn Trace<TaskHost>>>;

/// Observes all state machines of a node, and its Raft member.
pub trait NodeObserver: Trace<Control> + Trace<Shard> + Trace<Gossip> + TraceRaft {}

impl<T: Trace<Control> + Trace<Shard> + Trace<Gossip> + TraceRaft> NodeObserver for T {}

impl<M: Machine, T: Trace<M> + ?Sized> Trace<M> for Arc<T> {
    fn input(&self, machine: &M, now: Now, input: &M::Input) {
        T::input(self, machine, now, input);
    }

    fn handled(&self, machine: &M, effects: &[M::Effect]) {
        T::handled(self, machine, effects);
    }
}

impl<T: TraceRaft + ?Sized> TraceRaft for Arc<T> {
    fn raft(&self) -> Observer {
        T::raft(self)
    }

    fn tasks(&self) -> TaskObserver {
        T::tasks(self)
    }
}

impl<M: Machine, T: Trace<M>> Trace<M> for Option<T> {
    fn input(&self, machine: &M, now: Now, input: &M::Input) {
        if let Some(trace) = self {
            trace.input(machine, now, input);
        }
    }

    fn handled(&self, machine: &M, effects: &[M::Effect]) {
        if let Some(trace) = self {
            trace.handled(machine, effects);
        }
    }
}

/// An optional callback for the events of the node's Raft member.
#[derive(Clone, Default)]
pub struct Observer(Option<Arc<dyn Fn(NodeId, RaftEvent) + Send + Sync>>);

impl Observer {
    /// Creates an observer that is called with the member's id and each event as it happens.
    pub fn new(callback: impl Fn(NodeId, RaftEvent) + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(callback)))
    }

    /// Whether a callback is set.
    pub(crate) fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Reports an event. The event is built only if a callback is set.
    pub(crate) fn emit(&self, member: NodeId, event: impl FnOnce() -> RaftEvent) {
        if let Some(callback) = &self.0 {
            callback(member, event());
        }
    }
}

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "Observer(enabled)" } else { "Observer(disabled)" })
    }
}

/// A tracer that does nothing.
#[derive(Clone, Copy, Debug)]
pub struct Untraced;

impl TraceRaft for Untraced {}

impl<M: Machine> Trace<M> for Untraced {
    #[inline]
    fn input(&self, _: &M, _: Now, _: &M::Input) {}
    #[inline]
    fn handled(&self, _: &M, _: &[M::Effect]) {}
}
