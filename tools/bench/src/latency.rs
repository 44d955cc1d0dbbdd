//! Measures the latency of durable publishes and of their delivery at half of peak throughput.
//!
//! The load is open-loop: each request has a scheduled time, even if the node falls behind, and its
//! latency counts from that time.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use tokio::sync::Semaphore;

use super::connection::take_retries;
use super::delivery::Subscribers;
use super::load::{DIGITS, Limit, Load, LoadResult, merge_latencies};
use super::node::Node;
use super::nodes::Nodes;
use super::system::{RECEIVE_WAIT, System, Writer as _};
use super::{RUN_TIME, runtime};

/// Duration of the open-loop run.
pub(crate) const OPEN_LOOP_TIME: Duration = Duration::from_secs(15);
/// Number of connections that publish.
pub(crate) const CONNECTIONS: usize = 64;

/// Prints the table for a single node.
pub(crate) fn run(folder: &Path) -> anyhow::Result<()> {
    println!(
        "| messages per request | peak, msg/s | offered, msg/s | subscribed | ack: p50, ms | p99 \
         | p99.9 | max | delivery: p50, ms | p99 | p99.9 | max | behind | retries |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|---|---|---|---|");
    for batch in [1, 16] {
        let node = Node::start(&folder.join(format!("latency-{batch}")))?;
        let system = Nodes::at(std::slice::from_ref(&node.address));
        let load = Load::of(CONNECTIONS, batch);
        let runtime = runtime()?;
        for is_subscribed in [false, true] {
            let peak = runtime.block_on(peak(&system, load, RUN_TIME, is_subscribed))?;
            eprintln!(
                "peak is {peak:.0} msg/s; running at half of that for {} s",
                OPEN_LOOP_TIME.as_secs()
            );
            let rate = peak / 2.0;
            let result =
                runtime.block_on(open_loop(&system, load, rate, OPEN_LOOP_TIME, is_subscribed))?;
            let stored = percentiles(&result.stored.latencies);
            let delivered = result.delivered.as_ref().map_or("| – | – | – | –".into(), percentiles);
            let subscribed = if is_subscribed { "yes" } else { "no" };
            let behind = result.behind;
            let retries = take_retries();
            println!(
                "| {batch} | {peak:.0} | {rate:.0} | {subscribed} {stored} {delivered} \
                 | {behind:.3} | {retries} |"
            );
        }
    }
    Ok(())
}

/// Measures peak throughput in messages per second, including delivery if `is_subscribed`.
pub(crate) async fn peak<S: System>(
    system: &S,
    load: Load,
    duration: Duration,
    is_subscribed: bool,
) -> anyhow::Result<f64> {
    if !is_subscribed {
        return load.publish_to(system, duration).await;
    }
    let subscribers = Subscribers::start(system).await?;
    let load = Load { first: 3_000, ..load };
    let started = Instant::now();
    let published = load.run(system, Limit::Time(duration)).await?.messages as f64;
    subscribers.finish().await?;
    // Subscribers end with one empty wait, which is not counted.
    Ok(published / (started.elapsed() - RECEIVE_WAIT).as_secs_f64())
}

pub(crate) fn percentiles(latencies: &Histogram<u64>) -> String {
    let quantiles = [0.5, 0.99, 0.999, 1.0].map(|share| latencies.value_at_quantile(share));
    quantiles.map(|micros| format!("| {:.2}", micros as f64 / 1e3)).join(" ")
}

/// The results of an open-loop run.
pub(crate) struct OpenLoopResult {
    /// The publishes. A request's latency counts from its scheduled time.
    pub(crate) stored: LoadResult,
    /// Microseconds from a message's scheduled time to its delivery, if there are subscribers.
    pub(crate) delivered: Option<Histogram<u64>>,
    /// The fraction of requests that were due while no connection was free.
    behind: f64,
}

/// Publishes open-loop at `rate` messages per second.
pub(crate) async fn open_loop<S: System>(
    system: &S,
    load: Load,
    rate: f64,
    duration: Duration,
    is_subscribed: bool,
) -> anyhow::Result<OpenLoopResult> {
    let subscribers = match is_subscribed {
        true => Some(Arc::new(Subscribers::start(system).await?)),
        false => None,
    };
    // Use IDs distinct from those of the closed-loop run and of the other open-loop run.
    let load = Load { first: if is_subscribed { 2_000 } else { 1_000 }, ..load };
    let interval = Duration::from_secs_f64(load.batch as f64 / rate);
    let request_count = (duration.as_secs_f64() / interval.as_secs_f64()) as u64;
    let clients = load.connect(system).await?;
    let started = Instant::now();
    let due = pace(started, interval, request_count);
    let next = Arc::new(AtomicU64::new(0));
    let behind = Arc::new(AtomicU64::new(0));
    let mut writers = Vec::new();
    for (writer, mut client) in clients.into_iter().enumerate() {
        let next = next.clone();
        let due = due.clone();
        let behind = behind.clone();
        let subscribers = subscribers.clone();
        writers.push(tokio::spawn(async move {
            let mut latencies = Histogram::<u64>::new(DIGITS)?;
            for number in 0.. {
                client.prepare();
                if due.available_permits() > 0 {
                    behind.fetch_add(1, Ordering::Relaxed);
                }
                due.acquire().await?.forget();
                let sequence = next.fetch_add(1, Ordering::Relaxed);
                if sequence >= request_count {
                    break;
                }
                let due_at = started + interval.mul_f64(sequence as f64);
                if let Some(subscribers) = &subscribers {
                    subscribers.expect(load.first + writer, number, due_at);
                }
                client.exchange().await?;
                latencies.record(due_at.elapsed().as_micros() as u64)?;
            }
            anyhow::Ok(latencies)
        }));
    }
    let latencies = merge_latencies(writers).await?;
    let messages = latencies.len() * load.batch as u64;
    let stored = LoadResult { messages, elapsed: started.elapsed(), latencies };
    let delivered = match subscribers.and_then(Arc::into_inner) {
        Some(subscribers) => Some(subscribers.finish().await?),
        None => None,
    };
    let behind = behind.load(Ordering::Relaxed) as f64 / request_count as f64;
    Ok(OpenLoopResult { stored, delivered, behind })
}

/// Releases one permit per request at its scheduled time. Uses a thread, because Tokio's timers
/// round up to the millisecond, which would count as latency.
fn pace(started: Instant, interval: Duration, request_count: u64) -> Arc<Semaphore> {
    let due = Arc::new(Semaphore::new(0));
    let permits = due.clone();
    std::thread::spawn(move || {
        let mut released = 0;
        while released < request_count {
            let elapsed = started.elapsed();
            let by_now = (elapsed.as_nanos() / interval.as_nanos().max(1)) as u64 + 1;
            let by_now = by_now.min(request_count);
            permits.add_permits((by_now - released) as usize);
            released = by_now;
            let next = interval.mul_f64(released as f64);
            std::thread::park_timeout(next.saturating_sub(started.elapsed()));
        }
        // Wake the writers that still wait, so that they exit.
        permits.add_permits(CONNECTIONS);
    });
    due
}
