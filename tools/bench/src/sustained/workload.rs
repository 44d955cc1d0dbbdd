//! The workloads that run on each system.

use std::time::Duration;

use super::consume;
use super::report::{Measurement, Meter};
use crate::load::{Limit, Load};
use crate::system::Queues;

/// The client workload of a measurement.
#[derive(Clone, Copy)]
pub(super) enum Workload {
    /// Publishes in a closed loop.
    Publish(Load),
    /// Consumes and acknowledges a backlog.
    Consume,
}

impl Workload {
    /// Runs the workload on the servers with the given process IDs.
    pub(super) async fn measure<S: Queues>(
        self,
        system: &S,
        pids: &[u32],
        duration: Duration,
    ) -> anyhow::Result<Measurement> {
        match self {
            Self::Publish(load) => {
                let meter = Meter::start(pids)?;
                meter.finish(load.run(system, Limit::Time(duration)).await?)
            }
            Self::Consume => consume::measure(system, pids, duration).await,
        }
    }

    /// Like `measure`, and then counts the allocations of publishing, if counting is on. That slows
    /// the servers down for a moment, so no other measurement may follow on them.
    pub(super) async fn measure_with_allocations<S: Queues>(
        self,
        system: &S,
        pids: &[u32],
        duration: Duration,
    ) -> anyhow::Result<Measurement> {
        let mut measurement = self.measure(system, pids, duration).await?;
        if let Self::Publish(load) = self {
            measurement.activity.count_allocations(system, load, pids).await;
        }
        Ok(measurement)
    }
}
