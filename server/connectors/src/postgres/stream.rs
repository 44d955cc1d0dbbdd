//! A running replication stream. A task receives it and sends heartbeats, also while the node
//! commits a batch or waits for a quota.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, UNIX_EPOCH};

use bytes::{Buf as _, BufMut as _, Bytes};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::replication::{Frame, Replication, unexpected};
use super::session::Session;
use crate::error::ConnectorError;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The number of reads from the socket whose events may wait for the reader.
const QUEUED_READS_MAX: usize = 4;
/// The start of the year 2000, from which PostgreSQL counts time.
const POSTGRES_EPOCH: Duration = Duration::from_secs(946_684_800);
/// The sizes of `XLogData` without its record, and of a keepalive.
const RECORD_HEADER_BYTES: usize = 25;
const KEEPALIVE_BYTES: usize = 18;

type Received = Result<Vec<StreamEvent>, ConnectorError>;

pub(super) enum StreamEvent {
    /// A record of `pgoutput`, or the start of one that is too large.
    Record { lsn: u64, bytes: Bytes, is_cut_off: bool },
    /// The server has sent every transaction that committed before this position.
    Keepalive { lsn: u64 },
}

/// The reader's end of a stream. Dropping it closes the connection.
pub(super) struct ChangeStream {
    queue: mpsc::Receiver<Received>,
    events: std::vec::IntoIter<StreamEvent>,
    confirmed: Arc<AtomicU64>,
    /// The time of the first wait after the last received byte.
    silent_since: Option<Instant>,
    task: JoinHandle<()>,
}

impl Drop for ChangeStream {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl ChangeStream {
    /// Takes over a connection on which `START_REPLICATION` has succeeded.
    pub(super) fn new(connection: Replication, control: Arc<Session>) -> Self {
        let (sender, queue) = mpsc::channel(QUEUED_READS_MAX);
        let confirmed = Arc::new(AtomicU64::new(0));
        let position = Arc::clone(&confirmed);
        let task = tokio::spawn(async move {
            let Err(error) = relay(connection, &control, &position, &sender).await;
            drop(sender.send(Err(error)).await);
        });
        Self { queue, events: Vec::new().into_iter(), confirmed, silent_since: None, task }
    }

    /// Returns the next event, unless no byte arrives for `wait`.
    pub(super) async fn next_event(
        &mut self,
        wait: Duration,
    ) -> Result<Option<StreamEvent>, ConnectorError> {
        loop {
            if let Some(event) = self.events.next() {
                return Ok(Some(event));
            }
            let Ok(received) = timeout(wait, self.queue.recv()).await else {
                self.silent_since.get_or_insert_with(Instant::now);
                return Ok(None);
            };
            self.silent_since = None;
            let events = received.ok_or_else(ended)?;
            self.events = events?.into_iter();
        }
    }

    /// Returns the time for which the server has answered no heartbeat.
    pub(super) fn silence(&self) -> Duration {
        match self.silent_since {
            Some(since) if self.queue.is_empty() => since.elapsed(),
            Some(_) | None => Duration::ZERO,
        }
    }

    /// Sets the position that heartbeats report as stored. Zero reports none.
    pub(super) fn confirm(&self, lsn: u64) {
        self.confirmed.store(lsn, Relaxed);
    }
}

async fn relay(
    mut connection: Replication,
    control: &Session,
    confirmed: &AtomicU64,
    sender: &mpsc::Sender<Received>,
) -> Result<Infallible, ConnectorError> {
    let mut heartbeats = interval(HEARTBEAT_INTERVAL);
    heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut has_input = true;
    loop {
        tokio::select! {
            biased;
            _ = heartbeats.tick() => {
                // A server that shuts down ends the other sessions, and then waits for this one.
                if control.client.is_closed() {
                    return Err(ended());
                }
                connection.send_data(&status_update(confirmed.load(Relaxed), !has_input)).await?;
            }
            permit = sender.reserve(), if has_input => {
                let mut events = Vec::new();
                while let Some(frame) = connection.take_frame()? {
                    events.push(parse_event(frame)?);
                }
                permit.map_err(|_| ended())?.send(Ok(events));
                has_input = false;
            }
            received = connection.receive(), if !has_input => {
                received?;
                has_input = true;
            }
        }
    }
}

fn parse_event(frame: Frame) -> Result<StreamEvent, ConnectorError> {
    let Frame::Data { bytes, is_cut_off } = frame else { return Err(ended()) };
    if bytes.len() < KEEPALIVE_BYTES {
        return Err(unexpected());
    }
    let mut header = &bytes[..];
    match (header.get_u8(), header.get_u64()) {
        (b'k', lsn) => Ok(StreamEvent::Keepalive { lsn }),
        (b'w', lsn) if bytes.len() > RECORD_HEADER_BYTES => {
            Ok(StreamEvent::Record { lsn, bytes: bytes.slice(RECORD_HEADER_BYTES..), is_cut_off })
        }
        _ => Err(unexpected()),
    }
}

/// Encodes a standby status update, with `lsn` as the written, flushed and applied position.
fn status_update(lsn: u64, wants_reply: bool) -> Vec<u8> {
    let now = (UNIX_EPOCH + POSTGRES_EPOCH).elapsed().unwrap_or_default();
    let mut update = vec![b'r'];
    for field in [lsn, lsn, lsn, now.as_micros() as u64] {
        update.put_u64(field);
    }
    update.push(u8::from(wants_reply));
    update
}

fn ended() -> ConnectorError {
    ConnectorError::retryable("PostgreSQL ended the replication stream")
}
