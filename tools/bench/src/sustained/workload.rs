//! The workloads that run on both Sprawl and JetStream.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::consume;
use super::report::{Measurement, Meter};
use crate::load::{CONNECTIONS, DIGITS, Limit, Load, LoadResult};
use crate::open_loop::OpenLoop;
use crate::system::{Queues, System};

/// The maximum duration of the closed-loop run that finds the peak rate.
const PEAK_TIME: Duration = Duration::from_secs(5);

/// The client workload of a measurement.
#[derive(Clone, Copy)]
pub(super) enum Workload {
    /// Publishes in a closed loop.
    Publish(Load),
    /// Publishes in an open loop, at half of the load's closed-loop rate.
    Latency(Load),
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
            Self::Latency(load) => at_half_of_peak(system, pids, load, duration).await,
            Self::Consume => consume::measure(system, pids, duration).await,
        }
    }
}

async fn at_half_of_peak<S: System>(
    system: &S,
    pids: &[u32],
    load: Load,
    duration: Duration,
) -> anyhow::Result<Measurement> {
    let peak = load.publish_to(system, duration.min(PEAK_TIME)).await?;
    // Spare connections keep a slow response from delaying the next request.
    let load = Load { connections: CONNECTIONS, first: load.connections, ..load };
    let mut publishers = OpenLoop::connect(system, load).await?;
    let meter = Meter::start(pids)?;
    let started = Instant::now();
    let requests = publishers.run(peak / 2.0, duration).await?;
    let elapsed = started.elapsed();
    let mut latencies = Histogram::<u64>::new(DIGITS)?;
    for request in &requests {
        latencies.record((request.acknowledged_at - request.due_at).as_micros() as u64)?;
    }
    let messages = (requests.len() * load.batch) as u64;
    meter.finish(LoadResult { messages, elapsed, latencies })
}
