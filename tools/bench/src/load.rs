//! Workload definitions, and closed-loop publishing: each connection sends its next request after
//! the previous response.

use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};

use super::connection::post;
use super::nodes::Nodes;
use super::system::{System, Writer as _};

/// The default number of topics.
pub(crate) const TOPICS: usize = 4;
/// The default payload size.
pub(crate) const PAYLOAD_BYTES: usize = 1_024;
/// The length after which the random payloads of a connection repeat; far above LZ4's window.
const RANDOM_TEXT_BYTES: usize = 1 << 20;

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
    /// The number of the first writer. It is part of the message IDs, and keeps those of different
    /// loads distinct.
    pub(crate) first: usize,
}

/// The content of the payloads.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Payload {
    /// One repeated letter.
    Repeated,
    /// Random letters and digits, which LZ4 cannot compress.
    Random,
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
        let (bytes, payload) = (PAYLOAD_BYTES, Payload::Repeated);
        Self { connections, batch, bytes, payload, topics, form, first: 0 }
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
    /// The text from which consecutive payloads are cut.
    text: String,
    body: Vec<u8>,
}

impl RequestGenerator {
    pub(crate) fn of(load: Load, writer: usize) -> Self {
        let text = match load.payload {
            Payload::Repeated => "x".repeat(load.bytes),
            Payload::Random => random_text(writer as u64, load.bytes.max(RANDOM_TEXT_BYTES)),
        };
        Self { load, writer, number: 0, text, body: Vec::new() }
    }

    pub(crate) fn next_request(&mut self) -> Vec<u8> {
        let (writer, number) = (self.load.first + self.writer, self.number);
        self.number += 1;
        if let Encoding::Raw = self.load.form {
            let path = format!("/topics/topic-{}/messages", self.topic(0));
            return post(&path, self.payload(number).as_bytes());
        }
        let mut body = std::mem::take(&mut self.body);
        body.clear();
        for position in 0..self.load.batch {
            let topic = self.topic(position);
            writeln!(
                body,
                "{{\"topic\":\"topic-{topic}\",\"id\":\"{writer}-{number}-{position}\",\
                 \"payload\":\"{}\"}}",
                self.payload(number * self.load.batch + position)
            )
            .expect("writing to a Vec cannot fail");
        }
        let path = if self.load.batch == 1 { "/publish" } else { "/publish/batch" };
        self.body = body;
        post(path, &self.body)
    }

    fn payload(&self, number: usize) -> &str {
        let bytes = self.load.bytes;
        &self.text[number * bytes % (self.text.len() - bytes + 1)..][..bytes]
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

fn random_text(seed: u64, bytes: usize) -> String {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut random = vec![0; bytes];
    ChaCha8Rng::seed_from_u64(seed).fill_bytes(&mut random);
    random.into_iter().map(|byte| char::from(ALPHABET[usize::from(byte % 64)])).collect()
}
