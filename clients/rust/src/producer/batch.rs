//! The outcomes of a batch's messages: success, failure, or another attempt.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use crate::codec::{Attempt, PREAMBLE_BYTES};
use crate::error::{CloseError, Error, PublishError};
use crate::message::{Message, Receipt};

pub(super) type Outcome = Result<Receipt, PublishError>;

/// The failures that a producer's flush and close report.
#[derive(Clone, Default)]
pub(super) struct Failures(Arc<Mutex<Record>>);

#[derive(Default)]
struct Record {
    /// The first failure since the last flush.
    first: Option<PublishError>,
    /// The number of messages that the deadline of close has failed.
    unsent: usize,
}

/// A queued message.
pub(super) struct Entry {
    pub(super) message: Message,
    pub(super) size: usize,
    pub(super) queued: Instant,
    /// `None` once the message has its outcome.
    reply: Option<oneshot::Sender<Outcome>>,
    /// Whether the application has supplied an id with the producer's own prefix.
    is_resend: bool,
    /// Whether the message is in an open request.
    is_in_flight: bool,
    is_stored: bool,
    may_be_stored: bool,
    last_error: Option<Arc<Error>>,
    _space: OwnedSemaphorePermit,
}

/// Consecutive messages of a lane, in the order of the `send` calls.
pub(super) struct Batch {
    entries: Vec<Entry>,
    failure: Failures,
}

impl Failures {
    /// Returns the first failure. After the deadline of close, its cause is the [`CloseError`].
    pub(super) fn take(&self) -> Option<PublishError> {
        let Record { first, unsent } = std::mem::take(&mut *self.lock());
        let mut first = first?;
        if unsent > 0 {
            let (PublishError::NotStored { cause, .. }
            | PublishError::OutcomeUnknown { cause, .. }) = &mut first;
            *cause = Error::Close(CloseError { unsent, unsettled: 0 });
        }
        Some(first)
    }

    fn record(&self, error: &PublishError) {
        let mut record = self.lock();
        record.first.get_or_insert_with(|| error.clone());
        record.unsent += usize::from(matches!(error.cause(), Error::Closed));
    }

    fn lock(&self) -> MutexGuard<'_, Record> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entry {
    pub(super) fn new(
        message: Message,
        is_resend: bool,
        space: OwnedSemaphorePermit,
    ) -> (Self, oneshot::Receiver<Outcome>) {
        let (reply, outcome) = oneshot::channel();
        let entry = Self {
            size: message.size(),
            message,
            queued: Instant::now(),
            reply: Some(reply),
            is_resend,
            is_in_flight: false,
            is_stored: false,
            may_be_stored: false,
            last_error: None,
            _space: space,
        };
        (entry, outcome)
    }

    fn is_pending(&self) -> bool {
        self.reply.is_some()
    }

    fn finish(&mut self, outcome: Outcome) {
        self.is_stored = outcome.is_ok();
        // The application may have dropped the future.
        let _ = self.reply.take().map(|reply| reply.send(outcome));
    }

    fn fail(&mut self, cause: Error, failure: &Failures) {
        let id = self.message.id.clone();
        let error = if self.may_be_stored {
            PublishError::OutcomeUnknown { id, cause }
        } else {
            PublishError::NotStored { id, cause }
        };
        failure.record(&error);
        self.finish(Err(error));
    }
}

impl Batch {
    pub(super) fn new(entries: Vec<Entry>, failure: Failures) -> Self {
        Self { entries, failure }
    }

    /// Returns the time at which the oldest pending message was queued.
    pub(super) fn oldest_pending(&self) -> Option<Instant> {
        self.entries.iter().find(|entry| entry.is_pending()).map(|entry| entry.queued)
    }

    /// Returns the pending messages, with their positions.
    pub(super) fn pending(&self) -> impl Iterator<Item = (usize, &Message)> {
        let pending = self.entries.iter().enumerate().filter(|(_, entry)| entry.is_pending());
        pending.map(|(position, entry)| (position, &entry.message))
    }

    pub(super) fn has_resend(&self) -> bool {
        self.entries.iter().any(|entry| entry.is_resend)
    }

    /// Returns whether a message of this finished batch has an unknown outcome.
    pub(super) fn has_unknown_outcome(&self) -> bool {
        self.entries.iter().any(|entry| entry.may_be_stored && !entry.is_stored)
    }

    /// Returns the first messages at `positions` that fit a request of `bytes_max`, at least one.
    pub(super) fn next_request(&self, positions: &[usize], bytes_max: usize) -> Vec<&Message> {
        let mut messages = Vec::new();
        let mut bytes = PREAMBLE_BYTES;
        for &position in positions {
            let entry = &self.entries[position];
            bytes += entry.size;
            if bytes > bytes_max && !messages.is_empty() {
                break;
            }
            messages.push(&entry.message);
        }
        messages
    }

    /// Records the start or the end of the request with the messages at `positions`.
    pub(super) fn set_in_flight(&mut self, positions: &[usize], is_in_flight: bool) {
        for &position in positions {
            self.entries[position].is_in_flight = is_in_flight;
        }
    }

    /// Fails the pending messages for which `is_late` holds, given the time they were queued.
    pub(super) fn expire(&mut self, is_late: impl Fn(Instant) -> bool, lane_error: Option<&Error>) {
        for entry in self.entries.iter_mut().filter(|it| it.is_pending() && is_late(it.queued)) {
            let last = entry.last_error.take().or_else(|| lane_error.cloned().map(Arc::new));
            entry.fail(Error::DeliveryTimeout(last), &self.failure);
        }
    }

    /// Fails the pending messages at the deadline of close. Those in flight may be stored.
    pub(super) fn abort(&mut self) {
        for entry in self.entries.iter_mut().filter(|it| it.is_pending()) {
            entry.may_be_stored |= entry.is_in_flight;
            entry.fail(Error::Closed, &self.failure);
        }
    }

    /// Records the results of a request's messages. If any call for a backoff, returns the error
    /// with the longest `Retry-After`.
    pub(super) fn apply(&mut self, positions: &[usize], results: Vec<Attempt>) -> Option<Error> {
        let mut backoff: Option<Error> = None;
        for (&position, result) in positions.iter().zip(results) {
            let entry = &mut self.entries[position];
            let error = match result {
                Ok(receipt) => {
                    entry.finish(Ok(receipt));
                    continue;
                }
                Err(error) => error,
            };
            entry.may_be_stored |= error.is_ambiguous();
            if !error.is_retryable() && !matches!(error, Error::Protocol(_)) {
                entry.fail(error, &self.failure);
                continue;
            }
            if backoff.as_ref().is_none_or(|it| error.retry_after() > it.retry_after()) {
                backoff = Some(error.clone());
            }
            entry.last_error = Some(Arc::new(error));
        }
        if backoff.is_some() {
            self.fail_overtaken();
        }
        backoff
    }

    /// Fails the messages that a retry could store behind a later one of their key: if the later
    /// one is stored, or if it may be stored and the earlier one certainly is not. When both
    /// outcomes are unknown, both are retried in order, and their ids resolve them.
    fn fail_overtaken(&mut self) {
        let mut later: HashMap<(&str, &str), (bool, bool)> = HashMap::new();
        let mut overtaken = Vec::new();
        for (index, entry) in self.entries.iter().enumerate().rev() {
            let Message { topic, key, .. } = &entry.message;
            if key.is_empty() {
                continue;
            }
            let (is_stored, may_be_stored) = later.entry((topic, key)).or_default();
            if entry.is_pending()
                && (*is_stored || (*may_be_stored && !entry.may_be_stored))
                && let Some(error) = &entry.last_error
            {
                overtaken.push((index, error.clone()));
            }
            *is_stored |= entry.is_stored;
            *may_be_stored |= entry.may_be_stored;
        }
        for (index, error) in overtaken.into_iter().rev() {
            self.entries[index].fail(Error::KeyOrder(error), &self.failure);
        }
    }
}
