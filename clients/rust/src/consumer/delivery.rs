//! A received message together with its lease.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use super::state::{Action, Buffered, Taker, Ticket};
use super::worker::Worker;
use crate::error::Error;
use crate::message::ReceivedMessage;

/// The node's limit. A longer delay would fail the other nacks of its request.
pub(super) const NACK_DELAY_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// The node keeps no more of an error than this.
const ERROR_CHARS_MAX: usize = 1_024;

/// A [`ReceivedMessage`] that waits to be settled. Until then, the consumer extends its lease.
///
/// Dropping it nacks the message, so a handler that returns early or panics loses nothing. In
/// [`Consumer::run`](crate::Consumer::run), the result of the handler settles it instead.
///
/// Settlements are queued, and [`Consumer::flush`](crate::Consumer::flush) waits until they are
/// sent. After the consumer is closed, they fail with [`Error::Closed`].
#[must_use = "a dropped delivery is nacked"]
pub struct Delivery {
    message: ReceivedMessage,
    worker: Arc<Worker>,
    /// `None` once the message is settled.
    ticket: Option<Arc<Ticket>>,
    taker: Taker,
}

impl Delivery {
    pub(super) fn new(worker: Arc<Worker>, buffered: Buffered, taker: Taker) -> Self {
        Self { message: buffered.message, worker, ticket: Some(buffered.ticket), taker }
    }

    /// Gives the reason for the nack or dead letter that follows. A dead letter has the last one of
    /// its message in the header `Sprawl-Dead-Error`, cut to 1,024 bytes and never encrypted.
    pub fn with_error(self, error: impl fmt::Display) -> Self {
        if let Some(ticket) = &self.ticket {
            ticket.explain(&error);
        }
        self
    }

    /// Acknowledges the message.
    pub fn ack(mut self) -> Result<(), Error> {
        self.settle(Action::Ack)
    }

    /// Returns the message, for redelivery after the subscription's backoff. In a group, the later
    /// messages of its key are delivered again after it.
    pub fn nack(mut self) -> Result<(), Error> {
        self.settle(Action::Nack(None))
    }

    /// Nacks the message with a delay of its own. A delay above 7 days counts as 7 days.
    pub fn nack_after(mut self, delay: Duration) -> Result<(), Error> {
        self.settle(Action::Nack(Some(delay.min(NACK_DELAY_MAX))))
    }

    /// Moves the message to the dead-letter topic.
    pub fn dead_letter(mut self) -> Result<(), Error> {
        self.settle(Action::DeadLetter)
    }

    fn settle(&mut self, action: Action) -> Result<(), Error> {
        let Some(ticket) = self.ticket.take() else { return Ok(()) };
        self.worker.update(|state| state.settle(ticket, action))
    }
}

impl Ticket {
    /// Sets the error, unless the delivery has one.
    pub(super) fn explain(&self, error: &impl fmt::Display) {
        self.error.get_or_init(|| error.to_string().chars().take(ERROR_CHARS_MAX).collect());
    }
}

impl Deref for Delivery {
    type Target = ReceivedMessage;

    fn deref(&self) -> &ReceivedMessage {
        &self.message
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if self.taker == Taker::Receiver {
            // After close, the message returns when the member leaves or the lease ends.
            let _ = self.settle(Action::Nack(None));
        }
    }
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Delivery").field(&self.message).finish()
    }
}
