//! Workload definitions, and closed-loop publishing: each connection sends its next request after
//! the previous response.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use hdrhistogram::Histogram;
use tokio::task::JoinHandle;

use super::payload::Payload;
use super::system::{System, Writer};

/// The default number of topics.
pub(crate) const TOPICS: usize = 4;
/// The default payload size.
pub(crate) const PAYLOAD_BYTES: usize = 1_024;
/// The number of connections that publish single messages.
pub(crate) const CONNECTIONS: usize = 64;
/// The number of connections that publish batches.
pub(crate) const BATCH_CONNECTIONS: usize = 4;
/// Significant digits of the histograms.
pub(crate) const DIGITS: u8 = 3;

/// A publish workload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) connections: usize,
    /// Messages per request.
    pub(crate) batch: usize,
    /// Payload size in bytes.
    pub(crate) bytes: usize,
    pub(crate) payload: Payload,
    pub(crate) topics: Topics,
    pub(crate) form: Encoding,
    /// Whether each message has a unique ID. Without IDs, the requests are built in advance.
    pub(crate) has_ids: bool,
}

/// The distribution of messages over topics.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Topics {
    /// Each connection publishes to one of this many topics.
    ByConnection(usize),
    /// Messages go round-robin over this many topics.
    ByMessage(usize),
}

/// The request encoding.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Encoding {
    /// `/publish`, or `/publish/batch` with one object per line.
    Json,
    /// `/publish/batch` with a binary batch, and binary results.
    Binary,
    /// The NATS protocol, with one `PUB` per message.
    Nats,
    /// A Produce request with one batch, for one topic.
    Kafka,
}

/// The end of a closed-loop run.
#[derive(Clone, Copy)]
pub(crate) enum Limit {
    Time(Duration),
    RequestsPerConnection(usize),
}

/// The results of a run.
pub(crate) struct LoadResult {
    pub(crate) messages: u64,
    pub(crate) elapsed: Duration,
    /// The latency of each request in microseconds, including its retries.
    pub(crate) latencies: Histogram<u64>,
}

impl LoadResult {
    /// Messages per second.
    pub(crate) fn rate(&self) -> f64 {
        self.messages as f64 / self.elapsed.as_secs_f64()
    }
}

impl Load {
    /// A load of random 1 KiB messages in JSON requests, over the default number of topics.
    pub(crate) fn of(connections: usize, batch: usize) -> Self {
        let topics = Topics::ByConnection(TOPICS);
        Self {
            connections,
            batch,
            bytes: PAYLOAD_BYTES,
            payload: Payload::Random,
            topics,
            form: Encoding::Json,
            has_ids: true,
        }
    }

    /// Like `of`, without message IDs, so that the client takes as little CPU as possible.
    pub(crate) fn prebuilt(connections: usize, batch: usize) -> Self {
        Self { has_ids: false, ..Self::of(connections, batch) }
    }

    /// Publishes for `duration`, and returns stored messages per second.
    pub(crate) async fn publish_to<S: System>(
        self,
        system: &S,
        duration: Duration,
    ) -> anyhow::Result<f64> {
        Ok(self.run(system, Limit::Time(duration)).await?.rate())
    }

    /// Publishes until the limit. A rejection that is not transient is an error.
    pub(crate) async fn run<S: System>(
        self,
        system: &S,
        limit: Limit,
    ) -> anyhow::Result<LoadResult> {
        let writers = self.connect(system).await?;
        self.run_on(writers, limit).await
    }

    /// Like `run`, on the connections that `connect` has opened.
    pub(crate) async fn run_on<W: Writer>(
        self,
        writers: Vec<W>,
        limit: Limit,
    ) -> anyhow::Result<LoadResult> {
        let started = Instant::now();
        let is_over = move |requests: u64| match limit {
            Limit::Time(duration) => started.elapsed() >= duration,
            Limit::RequestsPerConnection(count) => requests >= count as u64,
        };
        let mut tasks = Vec::new();
        for mut writer in writers {
            tasks.push(tokio::spawn(async move {
                let mut latencies = Histogram::<u64>::new(DIGITS)?;
                while !is_over(latencies.len()) {
                    writer.prepare();
                    let sent = Instant::now();
                    writer.exchange().await?;
                    latencies.record(sent.elapsed().as_micros() as u64)?;
                }
                anyhow::Ok(latencies)
            }));
        }
        let latencies = merge_latencies(tasks).await?;
        let messages = latencies.len() * self.batch as u64;
        Ok(LoadResult { messages, elapsed: started.elapsed(), latencies })
    }

    /// Opens all connections and generates their payloads, before the clock starts.
    pub(crate) async fn connect<S: System>(self, system: &S) -> anyhow::Result<Vec<S::Writer>> {
        let mut writers = Vec::new();
        for number in 0..self.connections {
            writers.push(system.writer(self, number).await?);
        }
        Ok(writers)
    }
}

/// Waits for the tasks, and merges their histograms.
pub(crate) async fn merge_latencies(
    tasks: Vec<JoinHandle<anyhow::Result<Histogram<u64>>>>,
) -> anyhow::Result<Histogram<u64>> {
    let mut latencies = Histogram::<u64>::new(DIGITS)?;
    for task in tasks {
        latencies.add(task.await??).map_err(|error| anyhow!("{error}"))?;
    }
    Ok(latencies)
}
