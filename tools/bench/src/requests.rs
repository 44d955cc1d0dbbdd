//! Encodes the publish requests of a load.

use std::io::{self, Write as _};

use sprawl_server_kafka::codec::Compression;

use super::connection::{post, post_binary};
use super::kafka_client::produce_request;
use super::load::{Encoding, Load, Topics};
use super::payload::{Payload, PayloadPool};

/// The amount of distinct payload over all connections, far above a compressor's window, and its
/// limit for one connection.
const DISTINCT_BYTES: usize = 4 << 20;
const CONNECTION_BYTES_MAX: usize = 1 << 20;
/// The version and kind of a binary publish request, and the flags of its items. See
/// `docs/reference/binary-batches.md`.
const BINARY_HEADER: [u8; 2] = [1, 1];
const HAS_TOPIC: u16 = 0x001;
const HAS_ID: u16 = 0x002;

/// The requests of one connection. Without message IDs, they are built once and sent in a cycle.
pub(crate) struct RequestCycle {
    generator: RequestGenerator,
    requests: Vec<Vec<u8>>,
    current: usize,
}

/// Generates the requests of one connection.
struct RequestGenerator {
    load: Load,
    writer: usize,
    /// The number of the next request.
    number: usize,
    payloads: PayloadPool,
    body: Vec<u8>,
}

impl RequestCycle {
    pub(crate) fn of(load: Load, writer: usize) -> Self {
        let mut generator = RequestGenerator::of(load, writer);
        let requests = match load.has_ids {
            true => vec![Vec::new()],
            false => (0..distinct_requests(load)).map(|_| generator.next_request()).collect(),
        };
        Self { generator, requests, current: 0 }
    }

    /// Moves to the next request. Must also be called before the first one.
    pub(crate) fn advance(&mut self) {
        self.current = (self.current + 1) % self.requests.len();
        if self.generator.load.has_ids {
            self.requests[self.current] = self.generator.next_request();
        }
    }

    pub(crate) fn current(&self) -> &[u8] {
        &self.requests[self.current]
    }
}

impl RequestGenerator {
    fn of(load: Load, writer: usize) -> Self {
        let count = distinct_requests(load) * load.batch;
        let seed = writer as u64;
        let payloads = PayloadPool::new(load.payload, load.bytes, count, seed);
        Self { load, writer, number: 0, payloads, body: Vec::new() }
    }

    fn next_request(&mut self) -> Vec<u8> {
        let mut body = std::mem::take(&mut self.body);
        body.clear();
        let request = self.encode(&mut body).expect("the requests of a load can be encoded");
        self.body = body;
        self.number += 1;
        request
    }

    /// Encodes the next request, with `body` as an empty scratch buffer.
    fn encode(&self, body: &mut Vec<u8>) -> anyhow::Result<Vec<u8>> {
        let mut positions = 0..self.load.batch;
        match self.load.form {
            Encoding::Json => {
                positions.try_for_each(|position| self.write_json(body, position))?;
                Ok(post(if self.load.batch == 1 { "/publish" } else { "/publish/batch" }, body))
            }
            Encoding::Binary => {
                body.extend_from_slice(&BINARY_HEADER);
                body.extend_from_slice(&(self.load.batch as u32).to_le_bytes());
                positions.for_each(|position| self.write_binary(body, position));
                Ok(post_binary("/publish/batch", body))
            }
            Encoding::Nats => {
                positions.try_for_each(|position| self.write_nats(body, position))?;
                Ok(body.clone())
            }
            Encoding::Kafka => {
                let payloads: Vec<String> =
                    positions.map(|position| self.payload_with_id(position)).collect();
                let topic = format!("topic-{}", self.topic(0));
                produce_request(&topic, payloads.iter().map(String::as_str), Compression::None)
            }
        }
    }

    fn write_json(&self, body: &mut Vec<u8>, position: usize) -> io::Result<()> {
        write!(body, "{{\"topic\":\"topic-{}\",", self.topic(position))?;
        if self.load.has_ids {
            let writer = self.writer;
            let number = self.number;
            write!(body, "\"id\":\"{writer}-{number}-{position}\",")?;
        }
        match self.load.payload {
            Payload::Random => writeln!(body, "\"payload\":\"{}\"}}", self.payload(position)),
            Payload::Json => writeln!(body, "\"payload\":{}}}", self.payload(position)),
        }
    }

    fn write_binary(&self, body: &mut Vec<u8>, position: usize) {
        let writer = self.writer;
        let number = self.number;
        let is_new_topic = position == 0 || self.topic(position) != self.topic(position - 1);
        let topic = is_new_topic.then(|| format!("topic-{}", self.topic(position)));
        let id = self.load.has_ids.then(|| format!("{writer}-{number}-{position}"));
        let flags = (u16::from(topic.is_some()) * HAS_TOPIC) | (u16::from(id.is_some()) * HAS_ID);
        body.extend_from_slice(&flags.to_le_bytes());
        let fields = [topic.as_deref(), id.as_deref(), Some(self.payload(position))];
        for field in fields.into_iter().flatten() {
            body.extend_from_slice(&(field.len() as u32).to_le_bytes());
            body.extend_from_slice(field.as_bytes());
        }
    }

    fn write_nats(&self, body: &mut Vec<u8>, position: usize) -> io::Result<()> {
        let writer = self.writer;
        let topic = self.topic(position);
        let payload = self.payload_with_id(position);
        write!(
            body,
            "PUB topic-{topic} _INBOX.writer-{writer}.0 {}\r\n{payload}\r\n",
            payload.len()
        )
    }

    /// Returns a payload whose start is replaced by the message's ID and a space, if it has an ID.
    fn payload_with_id(&self, position: usize) -> String {
        let mut payload = self.payload(position).to_owned();
        if self.load.has_ids {
            let writer = self.writer;
            let id = format!("{writer}-{}-{position} ", self.number);
            payload.replace_range(..id.len(), &id);
        }
        payload
    }

    fn payload(&self, position: usize) -> &str {
        self.payloads.get(self.number * self.load.batch + position)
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

/// Returns the ID at the start of a payload that was sent over the NATS or the Kafka protocol.
pub(crate) fn id_in_payload(payload: &[u8]) -> String {
    let id = payload.split(|byte| *byte == b' ').next().unwrap_or_default();
    String::from_utf8_lossy(id).into_owned()
}

/// The number of requests after which a connection's payloads repeat. They cover all its topics.
fn distinct_requests(load: Load) -> usize {
    let bytes = (DISTINCT_BYTES / load.connections).min(CONNECTION_BYTES_MAX);
    let requests = (bytes / (load.batch * load.bytes)).max(2);
    match load.topics {
        Topics::ByConnection(_) => requests,
        Topics::ByMessage(count) => requests.max(count.div_ceil(load.batch)),
    }
}
