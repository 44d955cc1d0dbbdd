//! Consumes and acknowledges a backlog, with one consumer per topic.
//!
//! Both systems allow a consumer 1,000 unacknowledged messages by default. The reported latency is
//! the time to receive and acknowledge that many.

use std::time::{Duration, Instant};

use anyhow::ensure;
use hdrhistogram::Histogram;

use super::BATCH;
use super::report::{Measurement, Meter};
use crate::load::{DIGITS, Limit, Load, LoadResult, TOPICS, merge_latencies};
use crate::system::{PULL_MESSAGES, Queues, Reader};

/// The backlog for each second of the configured duration, so 30 s give about two million messages.
const MESSAGES_PER_SECOND: f64 = 66_667.0;
/// The time without progress after which a consumer fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Poll interval of the wait until the server has processed the last acknowledgements.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(super) async fn measure<S: Queues>(
    system: &S,
    pids: &[u32],
    duration: Duration,
) -> anyhow::Result<Measurement> {
    let backlog = (duration.as_secs_f64() * MESSAGES_PER_SECOND) as usize;
    let requests = backlog.div_ceil(TOPICS * BATCH);
    // The messages have IDs, so that a retry does not change their number.
    let preloaded = Load::of(TOPICS, BATCH).run(system, Limit::RequestsPerConnection(requests));
    let messages = preloaded.await?.messages;
    // The clock includes subscribing, because a server may start to read the backlog then.
    let meter = Meter::start(pids)?;
    let started = Instant::now();
    let mut tasks = Vec::new();
    for topic in 0..TOPICS {
        let reader = system.reader(topic).await?;
        tasks.push(tokio::spawn(drain(reader, requests * BATCH)));
    }
    let latencies = merge_latencies(tasks).await?;
    meter.finish(LoadResult { messages, elapsed: started.elapsed(), latencies })
}

/// Consumes exactly `expected` messages, and waits until the server reports an empty backlog.
async fn drain<R: Reader>(mut reader: R, expected: usize) -> anyhow::Result<Histogram<u64>> {
    let mut latencies = Histogram::<u64>::new(DIGITS)?;
    let mut received = 0;
    let mut since = Instant::now();
    while received < expected {
        let count = reader.receive_count().await?;
        if count == 0 {
            ensure!(since.elapsed() < STALL_TIMEOUT, "received {received} of {expected} messages");
            continue;
        }
        reader.acknowledge().await?;
        if (received + count) / PULL_MESSAGES > received / PULL_MESSAGES {
            latencies.record(since.elapsed().as_micros() as u64)?;
            since = Instant::now();
        }
        received += count;
    }
    ensure!(received == expected, "received {received} messages, but published {expected}");
    loop {
        let backlog = reader.backlog().await?;
        if backlog == 0 {
            return Ok(latencies);
        }
        ensure!(since.elapsed() < STALL_TIMEOUT, "{backlog} messages remain unacknowledged");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
