//! The task worlds: Kafka's coordinators, MQTT sessions and SQL jobs, on the state machines alone.
//!
//! Each is the partitions world with other clients. The nodes run the production `TaskHost` on
//! their replicated partitions. A [`Workload`] supplies the clients and their checkers, as async
//! code that reaches the nodes through a [`Cluster`].

mod cluster;
mod coordinator;
mod executor;
mod hosts;
mod job;
mod plan;
mod sessions;

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::streams::Extensions;

use cluster::Cluster;
pub(super) use executor::Executor;
pub(super) use hosts::{TaskProcess, TaskRequests};
pub(super) use plan::TaskPlan;
pub(crate) use plan::{TASK_PARTS, TaskWorld};

use super::World;
use crate::plan::{ShrinkableParts, SimRng};

/// The time after healing within which a workload must have made its final checks.
const FINAL_CHECKS_LIMIT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The plan of the clients and checkers of one task world.
trait Workload: Sized {
    /// The marks at which faults are aimed. A long sweep must hit each.
    const MARKS: &'static [&'static str];
    /// The events of [`Cluster::count`] that a long sweep must reach.
    const EVENTS: &'static [&'static str];
    /// The parts that the shrinker may reduce, as pointers from the root of the whole plan.
    const PARTS: ShrinkableParts;

    fn sample(rng: &mut SimRng) -> Self;

    /// Checks a plan that was edited or shrunk.
    fn validate(&self) -> anyhow::Result<()>;

    /// Returns the message formats and functions of a node.
    fn extensions(&self) -> Option<Arc<dyn Extensions>> {
        None
    }

    /// Creates the topics, runs the clients until the faults heal, and makes the final checks.
    async fn run(self, cluster: Cluster);
}

impl World {
    /// Lets time pass until the workload has returned. Returns `None` if the run ends early.
    pub(super) fn finish_workload(&mut self) -> Option<()> {
        let deadline = self.now + FINAL_CHECKS_LIMIT;
        self.poll_workload();
        while self.workload.is_some() {
            if self.now >= deadline {
                let detail = format!("{FINAL_CHECKS_LIMIT:?} after healing, a client still waits");
                self.findings.violated("EveryRequestResolves", detail);
                return None;
            }
            self.advance(POLL_INTERVAL)?;
        }
        Some(())
    }
}
