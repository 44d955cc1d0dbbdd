//! Prebuilt Produce requests to four partitions, and the fetches that read them back.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sprawl_server_kafka::codec::Compression;
use tokio::task::JoinSet;

use super::cluster::Cluster;
use crate::kafka_client::{KafkaConnection, produce_request, succeeded};
use crate::payload::{page_views, random_text};

const PARTITIONS: usize = 4;
/// The requests in flight to each partition.
const IN_FLIGHT: usize = 5;
/// The number of different requests to each partition.
const REQUESTS: u64 = 16;

pub(super) struct Case {
    pub(super) name: &'static str,
    /// The size of a random record; `None` for JSON events, which are compressed.
    bytes: Option<usize>,
    batch: usize,
}

pub(super) const CASES: [Case; 3] = [
    Case { name: "100 random bytes, 150 a batch", bytes: Some(100), batch: 150 },
    Case { name: "1 KiB random, 256 a batch", bytes: Some(1_024), batch: 256 },
    Case { name: "JSON with zstd, 500 a batch", bytes: None, batch: 500 },
];

/// A topic with one partition.
struct Target {
    topic: String,
    leader: String,
    requests: Vec<Vec<u8>>,
}

pub(super) struct Workload {
    targets: Vec<Arc<Target>>,
    batch: usize,
}

/// The acknowledged records of a round, and the size of all its requests.
pub(super) struct Produced {
    pub(super) records: usize,
    pub(super) bytes: usize,
    pub(super) seconds: f64,
}

/// The records that a round has read.
pub(super) struct Fetched {
    pub(super) records: i64,
    pub(super) seconds: f64,
}

impl Case {
    /// The number of records in flight, which one sync can cover.
    pub(super) fn in_flight(&self) -> usize {
        self.batch * IN_FLIGHT * PARTITIONS
    }

    fn request(&self, topic: &str, seed: u64) -> anyhow::Result<Vec<u8>> {
        let Some(bytes) = self.bytes else {
            let events = page_views(seed, self.batch);
            return produce_request(topic, events.iter().map(String::as_str), Compression::Zstd);
        };
        let text = random_text(seed, bytes * self.batch);
        let payloads = (0..self.batch).map(|at| &text[at * bytes..][..bytes]);
        produce_request(topic, payloads, Compression::None)
    }
}

impl Workload {
    pub(super) async fn prepare(cluster: &mut Cluster, case: &Case) -> anyhow::Result<Self> {
        let mut targets = Vec::new();
        for number in 0..PARTITIONS as u64 {
            let (topic, leader) = cluster.create_topic(1).await?;
            let seeds = number * REQUESTS..(number + 1) * REQUESTS;
            let requests =
                seeds.map(|seed| case.request(&topic, seed)).collect::<Result<_, _>>()?;
            // This waits until the leader serves.
            KafkaConnection::open(&leader).await?.fetch(&topic, 0).await?;
            targets.push(Arc::new(Target { topic, leader, requests }));
        }
        Ok(Self { targets, batch: case.batch })
    }

    pub(super) async fn produce(&self, time: Duration) -> anyhow::Result<Produced> {
        let started = Instant::now();
        let mut records = 0;
        let mut bytes = 0;
        let tasks = self.targets.iter().map(|it| it.clone().produce(started + time));
        for result in tasks.collect::<JoinSet<_>>().join_all().await {
            let (batches, sent) = result?;
            records += batches * self.batch;
            bytes += sent;
        }
        Ok(Produced { records, bytes, seconds: started.elapsed().as_secs_f64() })
    }

    pub(super) async fn fetch(&self, time: Duration) -> anyhow::Result<Fetched> {
        let started = Instant::now();
        let tasks = self.targets.iter().cloned().map(|it| async move {
            KafkaConnection::open(&it.leader).await?.read_in_a_loop(&it.topic, started + time).await
        });
        let counts = tasks.collect::<JoinSet<_>>().join_all().await;
        let records = counts.into_iter().sum::<anyhow::Result<i64>>()?;
        Ok(Fetched { records, seconds: started.elapsed().as_secs_f64() })
    }
}

impl Target {
    /// Returns the number of stored batches, and the bytes that were sent.
    async fn produce(self: Arc<Self>, until: Instant) -> anyhow::Result<(usize, usize)> {
        let mut connection = KafkaConnection::open(&self.leader).await?;
        let mut sent = 0;
        let mut answered = 0;
        let mut stored = 0;
        let mut bytes = 0;
        loop {
            while sent - answered < IN_FLIGHT && Instant::now() < until {
                let request = &self.requests[sent % self.requests.len()];
                connection.write(request).await?;
                sent += 1;
                bytes += request.len();
            }
            if sent == answered {
                return Ok((stored, bytes));
            }
            stored += usize::from(succeeded(connection.produced().await?, until).await?);
            answered += 1;
        }
    }
}
