//! The workloads that run on both Sprawl and JetStream.

use std::time::Duration;

use super::consume;
use super::report::{Measurement, Meter};
use crate::load::{CONNECTIONS, Limit, Load, LoadResult};
use crate::open_loop;
use crate::system::System;

/// The maximum duration of the closed-loop run that finds the peak rate.
const PEAK_TIME: Duration = Duration::from_secs(5);

/// The client workload of a measurement.
#[derive(Clone, Copy)]
pub(super) enum Workload {
    /// Publishes in a closed loop.
    Publish(Load),
    /// Publishes in an open loop, at half of the load's closed-loop rate.
    Latency(Load),
    /// Like `Latency`, with subscribers. Latency counts until they receive a message.
    Delivery(Load),
    /// Consumes and acknowledges a backlog.
    Consume,
}

impl Workload {
    /// Runs the workload on the servers with the given process IDs.
    pub(super) async fn measure<S: System>(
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
            Self::Latency(load) => at_half_of_peak(system, pids, load, duration, false).await,
            Self::Delivery(load) => at_half_of_peak(system, pids, load, duration, true).await,
            Self::Consume => consume::measure(system, pids, duration).await,
        }
    }
}

async fn at_half_of_peak<S: System>(
    system: &S,
    pids: &[u32],
    load: Load,
    duration: Duration,
    is_subscribed: bool,
) -> anyhow::Result<Measurement> {
    // Subscribers find a message's scheduled time by its ID.
    let load = Load { has_ids: is_subscribed, ..load };
    let peak = open_loop::peak(system, load, duration.min(PEAK_TIME), is_subscribed).await?;
    // Spare connections keep a slow response from delaying the next request.
    let load = Load { connections: CONNECTIONS, ..load };
    let meter = Meter::start(pids)?;
    let result = open_loop::open_loop(system, load, peak / 2.0, duration, is_subscribed).await?;
    let latencies = result.delivered.unwrap_or(result.stored.latencies);
    let messages = result.stored.messages;
    let elapsed = result.stored.elapsed;
    meter.finish(LoadResult { messages, elapsed, latencies })
}
