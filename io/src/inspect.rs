//! Runs closures on state machines, between two of their inputs.

use std::fmt;

use sprawl_core::broker::Shard;
use sprawl_core::ids::{PartitionId, shard_of};
use sprawl_core::tasks::TaskHost;
use sprawl_core::time::Now;
use tokio::sync::oneshot;

/// Work for the loop that owns a state machine.
pub(crate) type Inspection<M> = Box<dyn FnOnce(&mut M, Now) + Send>;

/// A link to the loop of one state machine.
pub(crate) struct Inspector<M>(pub(crate) Box<dyn Fn(Inspection<M>) + Send + Sync>);

/// The links to a node's shards and to its task host.
pub(crate) struct Inspectors {
    pub(crate) shards: Vec<Inspector<Shard>>,
    pub(crate) tasks: Inspector<TaskHost>,
}

impl<M: 'static> Inspector<M> {
    /// Sends `work` at once. The future has its result, or `None` if the loop does not run.
    pub(crate) fn run<R, F>(&self, work: F) -> impl Future<Output = Option<R>> + use<M, R, F>
    where
        R: Send + 'static,
        F: FnOnce(&mut M, Now) -> R + Send + 'static,
    {
        let (reply, result) = oneshot::channel();
        // The caller may have stopped waiting.
        (self.0)(Box::new(move |machine, now| drop(reply.send(work(machine, now)))));
        async move { result.await.ok() }
    }
}

impl Inspectors {
    pub(crate) fn shard_of(&self, partition: PartitionId) -> &Inspector<Shard> {
        &self.shards[usize::from(shard_of(partition, self.shards.len() as u16).0)]
    }
}

impl fmt::Debug for Inspectors {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Inspectors").finish_non_exhaustive()
    }
}
