//! Open-loop publishing: each request has a scheduled time, even if the servers fall behind, and
//! its latency counts from that time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use tokio::sync::Semaphore;

use super::delivery::Subscribers;
use super::load::{CONNECTIONS, DIGITS, Limit, Load, LoadResult, merge_latencies};
use super::system::{RECEIVE_WAIT, System, Writer as _};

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

/// The results of an open-loop run.
pub(crate) struct OpenLoopResult {
    /// The publishes. A request's latency counts from its scheduled time.
    pub(crate) stored: LoadResult,
    /// Microseconds from a message's scheduled time to its delivery, if there are subscribers.
    pub(crate) delivered: Option<Histogram<u64>>,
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
    let mut writers = Vec::new();
    for (writer, mut client) in clients.into_iter().enumerate() {
        let next = next.clone();
        let due = due.clone();
        let subscribers = subscribers.clone();
        writers.push(tokio::spawn(async move {
            let mut latencies = Histogram::<u64>::new(DIGITS)?;
            for number in 0.. {
                client.prepare();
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
    Ok(OpenLoopResult { stored, delivered })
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
