//! Workload definitions, and closed-loop publishing: each connection sends its next request after
//! the previous response.

use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::connection::post;
use super::nodes::Nodes;
use super::system::{System, Writer as _};

/// The default number of topics.
pub(crate) const TOPICS: usize = 4;
/// The default payload size.
pub(crate) const PAYLOAD_BYTES: usize = 1_024;

/// A publish workload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) connections: usize,
    /// Messages per request.
    pub(crate) batch: usize,
    /// Payload size in bytes.
    pub(crate) bytes: usize,
    pub(crate) topics: Topics,
    pub(crate) form: Encoding,
    /// The number of the first writer. It is part of the message IDs, and keeps those of different
    /// loads distinct.
    pub(crate) first: usize,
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
    /// The body is a single payload.
    Raw,
}

impl Load {
    /// A load of 1 KiB JSON messages over the default number of topics.
    pub(crate) fn of(connections: usize, batch: usize) -> Self {
        let (topics, form) = (Topics::ByConnection(TOPICS), Encoding::Json);
        Self { connections, batch, bytes: PAYLOAD_BYTES, topics, form, first: 0 }
    }

    /// Publishes to one node, and returns stored messages per second. Any rejection is an error.
    pub(crate) async fn publish(self, address: &str, duration: Duration) -> anyhow::Result<f64> {
        self.publish_among(&[address.to_owned()], duration).await
    }

    /// Like `publish`, with the connections spread round-robin over several nodes.
    pub(crate) async fn publish_among(
        self,
        addresses: &[String],
        duration: Duration,
    ) -> anyhow::Result<f64> {
        self.publish_to(&Nodes::at(addresses), duration).await
    }

    /// Like `publish`, for any system.
    pub(crate) async fn publish_to<S: System>(
        self,
        system: &S,
        duration: Duration,
    ) -> anyhow::Result<f64> {
        let published = Arc::new(AtomicU64::new(0));
        let started = Instant::now();
        let mut writers = Vec::new();
        for number in 0..self.connections {
            let (system, published) = (system.clone(), published.clone());
            writers.push(tokio::spawn(async move {
                let mut writer = system.writer(self, number).await?;
                while started.elapsed() < duration {
                    writer.prepare();
                    writer.exchange().await?;
                    published.fetch_add(self.batch as u64, Ordering::Relaxed);
                }
                anyhow::Ok(())
            }));
        }
        for writer in writers {
            writer.await??;
        }
        Ok(published.load(Ordering::Relaxed) as f64 / started.elapsed().as_secs_f64())
    }
}

/// Generates the requests of one connection, with unique message IDs.
pub(crate) struct RequestGenerator {
    load: Load,
    writer: usize,
    number: usize,
    payload: String,
    body: Vec<u8>,
}

impl RequestGenerator {
    pub(crate) fn of(load: Load, writer: usize) -> Self {
        Self { load, writer, number: 0, payload: "x".repeat(load.bytes), body: Vec::new() }
    }

    pub(crate) fn next_request(&mut self) -> Vec<u8> {
        let (writer, number) = (self.load.first + self.writer, self.number);
        self.number += 1;
        if let Encoding::Raw = self.load.form {
            let path = format!("/topics/topic-{}/messages", self.topic(0));
            return post(&path, self.payload.as_bytes());
        }
        self.body.clear();
        for position in 0..self.load.batch {
            let topic = self.topic(position);
            writeln!(
                self.body,
                "{{\"topic\":\"topic-{topic}\",\"id\":\"{writer}-{number}-{position}\",\
                 \"payload\":\"{}\"}}",
                self.payload
            )
            .expect("writing to a Vec cannot fail");
        }
        let path = if self.load.batch == 1 { "/publish" } else { "/publish/batch" };
        post(path, &self.body)
    }

    fn topic(&self, position: usize) -> usize {
        match self.load.topics {
            Topics::ByConnection(count) => self.writer % count,
            Topics::ByMessage(count) => {
                // Connections start at different topics, so that they do not move in lockstep.
                let start = self.writer * count / self.load.connections;
                (start + self.number * self.load.batch + position) % count
            }
        }
    }
}
