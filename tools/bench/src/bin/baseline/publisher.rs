//! Takes the body of a request through the selected layers, and into the log.
//!
//! All topics share one partition. Below [`Layer::Entries`] the log gets the body as it arrived, so
//! that each layer only adds work to the one before it.

use std::sync::{Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::ensure;
use bytes::Bytes;
use serde::Serialize;
use sprawl_core::broker::log::{self, Body, Header, Record, Timing, WINDOW_IDS_MAX};
use sprawl_core::ids::{EntryIndex, Epoch, IdHash, MessageId, Offset, PartitionId, TopicName};
use sprawl_core::time::WallTime;
use tokio::sync::{mpsc, oneshot};

use crate::ids::{DedupWindow, IdGenerator};
use crate::layer::Layer;
use crate::message::{self, Message};

/// The response below [`Layer::Results`]. The benchmark's client checks only the HTTP status.
pub(crate) const PUBLISHED: &str = r#"{"status":"published"}"#;

/// Approximate size of one result, for preallocating the response.
const RESULT_BYTES: usize = 192;

/// The state that the tasks of all connections share.
pub(crate) struct Publisher {
    layer: Layer,
    ids: IdGenerator,
    window: Mutex<DedupWindow>,
    jobs: mpsc::UnboundedSender<Job>,
}

/// The bytes that one request adds to the log.
pub(crate) struct Job {
    pub(crate) parts: Vec<Bytes>,
    pub(crate) committed: oneshot::Sender<()>,
}

/// A message with its id.
struct Identified {
    topic: TopicName,
    id: MessageId,
    hash: IdHash,
    payload: Bytes,
}

/// The result for one message, with the same fields as a node's.
#[derive(Serialize)]
struct Published {
    status: &'static str,
    id: MessageId,
    topic: TopicName,
    partition: u32,
    offset: u64,
    duplicate: bool,
    stored: &'static str,
}

impl Publisher {
    pub(crate) fn new(layer: Layer, jobs: mpsc::UnboundedSender<Job>) -> Self {
        let window = Mutex::new(DedupWindow::new(WINDOW_IDS_MAX));
        Self { layer, ids: IdGenerator::new(), window, jobs }
    }

    /// Waits until the body's messages are committed, and returns the body of the response.
    pub(crate) async fn publish(&self, body: Bytes, is_batch: bool) -> anyhow::Result<Bytes> {
        if self.layer < Layer::Json {
            self.submit(vec![body]).await?;
            return Ok(Bytes::from(PUBLISHED));
        }

        let messages = message::decode(&body)?;
        ensure!(is_batch || messages.len() == 1, "/publish takes exactly one message");
        if self.layer < Layer::Ids {
            self.submit(vec![body]).await?;
            return Ok(Bytes::from(PUBLISHED));
        }

        let messages: Vec<Identified> =
            messages.into_iter().map(|message| self.identify(message)).collect();
        let (results, committed) = self.append(body, messages);
        committed.await?;
        if self.layer < Layer::Results {
            return Ok(Bytes::from(PUBLISHED));
        }

        let mut response = Vec::with_capacity(results.len() * RESULT_BYTES);
        if is_batch {
            serde_json::to_writer(&mut response, &results)?;
        } else {
            serde_json::to_writer(&mut response, &results[0])?;
        }
        Ok(Bytes::from(response))
    }

    fn identify(&self, message: Message) -> Identified {
        let Message { topic, id, payload } = message;
        let id = id.unwrap_or_else(|| self.ids.generate());
        let hash = id.hash();
        Identified { topic, id, hash, payload }
    }

    /// Assigns offsets to the messages, and submits their entries, or else the body.
    fn append(
        &self,
        body: Bytes,
        messages: Vec<Identified>,
    ) -> (Vec<Published>, oneshot::Receiver<()>) {
        let has_entries = self.layer >= Layer::Entries;
        let mut parts = if has_entries { Vec::with_capacity(messages.len()) } else { vec![body] };
        let mut results = Vec::with_capacity(messages.len());

        // The lock is held until the job is queued, so that the log is in the order of the offsets,
        // and a duplicate is not acknowledged before its original.
        let mut window = self.window.lock().unwrap_or_else(PoisonError::into_inner);
        let time = now();
        for Identified { topic, id, hash, payload } in messages {
            let (offset, duplicate) = window.assign(hash);
            if has_entries && !duplicate {
                parts.push(seal(id.clone(), payload, offset, time));
            }
            results.push(Published {
                status: "published",
                id,
                topic,
                partition: 0,
                offset: offset.0,
                duplicate,
                stored: "yes",
            });
        }
        let committed = self.submit(parts);
        drop(window);
        (results, committed)
    }

    /// Queues a job for the log. The receiver gets an error if the log has failed.
    fn submit(&self, parts: Vec<Bytes>) -> oneshot::Receiver<()> {
        let (committed, receiver) = oneshot::channel();
        // A failed send drops the job, which the receiver reports.
        let _ = self.jobs.send(Job { parts, committed });
        receiver
    }
}

/// Encodes a message as a node's log entry, with its checksum.
fn seal(id: MessageId, payload: Bytes, offset: Offset, time: WallTime) -> Bytes {
    let header = Header {
        epoch: Epoch(1),
        index: EntryIndex(offset.0 + 1),
        offset,
        time,
        is_message: true,
        timing: Timing::default(),
    };
    let body = Body::Message(log::Message::published(id, payload));
    Record::seal(PartitionId(0), header, &body).bytes().clone()
}

fn now() -> WallTime {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime(since_1970.as_millis() as u64)
}
