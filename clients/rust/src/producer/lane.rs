//! A lane sends its batches in order, and finishes every message of a batch before it starts the
//! next. An attempt has one request per leader. All messages of a key use one lane.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use reqwest::Method;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::batch::{Batch, Entry, Failures};
use super::builder::Settings;
use super::router::{Part, Router};
use super::writer::WriterLane;
use crate::codec::{self, Attempt};
use crate::error::Error;
use crate::transport::{Request, Target, Transport, backoff};

/// The least time for an attempt. One that is cut off at once by the delivery timeout would only
/// turn "not stored" into "unknown".
const ATTEMPT_TIME_MIN: Duration = Duration::from_secs(1);

/// The producer's end of a lane. The counters count messages since the start.
pub(super) struct LaneHandle {
    /// Bounded by the producer's buffer. `None` after close.
    queue: Option<mpsc::UnboundedSender<Entry>>,
    queued: u64,
    /// The messages up to this count do not linger.
    urgent: watch::Sender<u64>,
    finished: watch::Receiver<u64>,
    aborted: watch::Sender<bool>,
}

struct Lane {
    transport: Arc<Transport>,
    router: Arc<Router>,
    writer: WriterLane,
    settings: Arc<Settings>,
    queue: mpsc::UnboundedReceiver<Entry>,
    /// A message that did not fit into the previous batch.
    carried: Option<Entry>,
    urgent: watch::Receiver<u64>,
    /// The request size, which each 413 lowers.
    bytes_max: usize,
    failures: usize,
    last_error: Option<Error>,
    not_before: Instant,
}

/// The result of the request for one part.
struct Answer {
    /// The positions of the request's messages in the batch.
    positions: Vec<usize>,
    /// The size of those messages.
    size: usize,
    results: Result<Vec<Attempt>, Error>,
}

impl LaneHandle {
    pub(super) fn spawn(
        runtime: &Handle,
        transport: &Arc<Transport>,
        router: &Arc<Router>,
        writer: WriterLane,
        settings: &Arc<Settings>,
        failure: &Failures,
    ) -> Self {
        let (sender, queue) = mpsc::unbounded_channel();
        let (urgent, urgent_receiver) = watch::channel(0);
        let (finished_sender, finished) = watch::channel(0);
        let lane = Lane {
            transport: transport.clone(),
            router: router.clone(),
            writer,
            settings: settings.clone(),
            queue,
            carried: None,
            urgent: urgent_receiver,
            bytes_max: settings.batch_bytes,
            failures: 0,
            last_error: None,
            not_before: Instant::now(),
        };
        let aborted = watch::Sender::new(false);
        runtime.spawn(lane.run(finished_sender, aborted.subscribe(), failure.clone()));
        Self { queue: Some(sender), queued: 0, urgent, finished, aborted }
    }

    pub(super) fn push(&mut self, entry: Entry) -> Result<(), Error> {
        self.queue.as_ref().ok_or(Error::Closed)?.send(entry).map_err(|_| Error::Closed)?;
        self.queued += 1;
        Ok(())
    }

    /// Returns the number of unfinished messages.
    pub(super) fn backlog(&self) -> u64 {
        self.queued.saturating_sub(*self.finished.borrow())
    }

    /// Makes the lane send the queued messages without waiting for more.
    pub(super) fn end_linger(&self) {
        self.urgent.send_replace(self.queued);
    }

    /// Ends the linger, and returns a future of the end of the messages that are queued now. It
    /// fails if the lane's runtime shuts down first.
    pub(super) fn flush(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        self.end_linger();
        let mut finished = self.finished.clone();
        let target = self.queued;
        async move {
            let reached = finished.wait_for(|count| *count >= target).await;
            reached.map(drop).or(Err(Error::Closed))
        }
    }

    /// Makes the lane end after its queued messages.
    pub(super) fn close(&mut self) {
        self.queue = None;
    }

    /// Makes the lane fail its unfinished messages.
    pub(super) fn abort(&self) {
        self.aborted.send_replace(true);
    }
}

impl Lane {
    async fn run(
        mut self,
        finished: watch::Sender<u64>,
        mut aborted: watch::Receiver<bool>,
        failure: Failures,
    ) {
        let mut count = 0;
        while let Some(entries) = self.collect(count).await {
            count += entries.len() as u64;
            let mut batch = Batch::new(entries, failure.clone());
            // A dropped producer closes the channel, which is no abort.
            let is_aborted = async { aborted.wait_for(|it| *it).await.is_ok() };
            tokio::select! {
                biased;
                true = is_aborted => batch.abort(),
                () = self.deliver(&mut batch) => {}
            }
            self.writer.finish(&batch);
            finished.send_replace(count);
        }
    }

    /// Waits for the batch that follows the first `sent` messages. Returns `None` after the last.
    async fn collect(&mut self, sent: u64) -> Option<Vec<Entry>> {
        let first = match self.carried.take() {
            Some(entry) => entry,
            None => self.queue.recv().await?,
        };
        let linger_end = first.queued + self.settings.linger;
        let mut bytes = first.size;
        let mut entries = vec![first];
        while entries.len() < self.settings.batch_messages && bytes < self.settings.batch_bytes {
            let next = match self.queue.try_recv() {
                Ok(entry) => Some(entry),
                Err(_) if Instant::now() >= linger_end => None,
                Err(_) => tokio::select! {
                    biased;
                    entry = self.queue.recv() => entry,
                    _ = self.urgent.wait_for(|count| *count > sent) => None,
                    () = sleep_until(linger_end) => None,
                },
            };
            let Some(entry) = next else { break };
            bytes += entry.size;
            if bytes > self.settings.batch_bytes {
                self.carried = Some(entry);
                break;
            }
            entries.push(entry);
        }
        Some(entries)
    }

    /// Gives every message of a batch its outcome.
    async fn deliver(&mut self, batch: &mut Batch) {
        let timeout = self.settings.delivery_timeout;
        loop {
            let now = Instant::now();
            batch.expire(|queued| queued + timeout <= now, self.last_error.as_ref());
            let Some(oldest) = batch.oldest_pending() else { return };
            let deadline = oldest + timeout;
            if now < self.not_before {
                sleep_until(self.not_before.min(deadline)).await;
            } else {
                self.send(batch, (deadline - now).max(ATTEMPT_TIME_MIN)).await;
            }
        }
    }

    /// Makes one attempt: sends the parts of the pending messages concurrently, and waits for all.
    async fn send(&mut self, batch: &mut Batch, time_left: Duration) {
        let timeout = time_left.min(self.transport.request_timeout);
        let parts = self.router.split(batch);
        let mut requests: FuturesUnordered<_> =
            parts.into_iter().map(|part| self.request(batch, part, timeout)).collect();
        let mut has_results = false;
        let mut first_error = None;
        let mut backoffs = Vec::new();
        // Each part gets its outcomes at once, so that an abort leaves only the open ones unknown.
        while let Some(Answer { positions, size, results }) = requests.next().await {
            batch.set_in_flight(&positions, false);
            let count = positions.len();
            let results = match results {
                Ok(results) => results,
                Err(error) if count > 1 && error.status() == Some(413) && !error.is_ambiguous() => {
                    self.bytes_max = self.bytes_max.min(codec::PREAMBLE_BYTES + size / 2);
                    continue;
                }
                Err(error) => vec![Err(error); count],
            };
            has_results = true;
            if first_error.is_none() {
                first_error = results.iter().find_map(|result| result.as_ref().err()).cloned();
            }
            backoffs.extend(batch.apply(&positions, results));
        }
        if !has_results {
            return;
        }
        self.transport.outage.record(first_error.as_ref());
        self.last_error = backoffs.into_iter().max_by_key(Error::retry_after);
        match &self.last_error {
            Some(error) => {
                self.failures += 1;
                self.not_before = Instant::now() + backoff(self.failures, error);
            }
            None => self.failures = 0,
        }
    }

    /// Encodes the first messages of a part, and returns the future that sends them.
    fn request(
        &self,
        batch: &mut Batch,
        part: Part,
        timeout: Duration,
    ) -> impl Future<Output = Answer> + use<> {
        let Part { target, mut positions } = part;
        let messages = batch.next_request(&positions, self.bytes_max);
        positions.truncate(messages.len());
        let size = messages.iter().map(|message| message.size()).sum();
        let body = codec::encode_publish(&messages);
        let request = Request::binary(Method::POST, "/publish/batch", Some(body.into()));
        let request = self.writer.label(request, batch).with_target(target);
        batch.set_in_flight(&positions, true);
        let transport = self.transport.clone();
        async move {
            let body = match transport.attempt(&request, timeout).await {
                Ok(body) => body,
                Err(error) => return Answer { positions, size, results: Err(error) },
            };
            let results = codec::decode_results(body, positions.len());
            // A former leader that is cut off from its cluster still responds, but stores nothing.
            if let Target::Node(url) = target
                && has_only_node_failures(&results)
            {
                transport.node_ids.forget(url);
            }
            Answer { positions, size, results }
        }
    }
}

fn has_only_node_failures(results: &Result<Vec<Attempt>, Error>) -> bool {
    match results {
        Ok(results) => results.iter().all(|it| it.as_ref().is_err_and(Error::is_node_failure)),
        Err(error) => error.is_node_failure(),
    }
}
