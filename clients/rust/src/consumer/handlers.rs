//! Runs handlers, and settles each message by the result of its handler.

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt as _;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::state::{Action, Buffered, Phase, Taker, Ticket};
use super::worker::Worker;
use super::{Consumer, Delivery};
use crate::error::{BoxError, Error};

tokio::task_local! {
    /// The consumer whose handler runs in this task.
    static CURRENT: Arc<Worker>;
}

/// A message in a handler. Dropping it settles the message, and frees its key.
struct Job {
    worker: Arc<Worker>,
    ticket: Arc<Ticket>,
    /// A release until the handler has a result, because a cancellation is no failure.
    action: Action,
}

impl Consumer {
    /// Calls a handler for each message, until the consumer is closed. Each call is a task, and up
    /// to `concurrency` run at once. Messages of one topic and key run one at a time.
    ///
    /// Unless the handler settles its message, `Ok` acknowledges it. An error or a panic is logged,
    /// and the message is retried after a [delay](super::ConsumerBuilder::retry_delay). Cancelling
    /// the call cancels the handlers, and returns their messages without counting an attempt.
    ///
    /// # Errors
    ///
    /// That of [`receive`](Self::receive) or of [`close`](Self::close).
    pub async fn run<F>(&self, mut handler: impl FnMut(Delivery) -> F) -> Result<(), Error>
    where
        F: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        let mut tasks = JoinSet::new();
        let dispatch = async {
            loop {
                if tasks.len() >= self.worker.settings.concurrency {
                    tasks.join_next().await;
                }
                match self.take(Taker::Handler).await {
                    Ok(buffered) => self.spawn(&mut tasks, buffered, &mut handler),
                    Err(error) => {
                        while tasks.join_next().await.is_some() {}
                        return error;
                    }
                }
            }
        };
        let closed = self.worker.wait_until(|state| state.phase == Phase::Closed);
        let error = tokio::select! {
            error = dispatch => error,
            () = closed => Error::Closed,
        };
        drop(tasks);
        if matches!(error, Error::Closed) { self.end().await } else { Err(error) }
    }

    /// Returns whether the caller is one of this consumer's handlers.
    pub(super) fn is_in_handler(&self) -> bool {
        CURRENT.try_with(|worker| Arc::ptr_eq(worker, &self.worker)).unwrap_or(false)
    }

    fn spawn<F>(
        &self,
        tasks: &mut JoinSet<()>,
        buffered: Buffered,
        handler: &mut impl FnMut(Delivery) -> F,
    ) where
        F: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        let Buffered { message, ticket } = &buffered;
        let worker = self.worker.clone();
        let job = Job { worker: worker.clone(), ticket: ticket.clone(), action: Action::Release };
        let topic = message.topic.clone();
        let partition = message.partition;
        let offset = message.offset;
        let attempt = message.attempt;
        let delivery = Delivery::new(worker.clone(), buffered, Taker::Handler);
        let started = std::panic::catch_unwind(AssertUnwindSafe(|| handler(delivery)));
        tasks.spawn(CURRENT.scope(worker, async move {
            let result = match started {
                Ok(work) => AssertUnwindSafe(work).catch_unwind().await,
                Err(panic) => Err(panic),
            };
            let cause = result.unwrap_or_else(|panic| Err(panic_error(panic.as_ref()))).err();
            // An error may quote the plaintext of an encrypted message.
            if let Some(cause) = &cause
                && job.worker.settings.keyring.is_none()
            {
                job.ticket.explain(cause);
            }
            let error = cause.map(|it| Error::Handler {
                topic,
                partition,
                offset,
                attempt,
                cause: it.into(),
            });
            job.finish(attempt, error);
        }));
    }
}

impl Job {
    fn finish(mut self, attempt: u32, error: Option<Error>) {
        self.action = self.worker.update(|state| match error {
            None => state.on_success(),
            Some(_) => state.on_failure(attempt, &self.worker.settings, Instant::now()),
        });
        if let Some(error) = error {
            self.worker.report("handler", &error);
        }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.worker.update(|state| state.on_handled(&self.ticket, self.action));
    }
}

fn panic_error(panic: &(dyn Any + Send)) -> BoxError {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let text = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
    format!("panicked: {}", text.unwrap_or("no message")).into()
}
