//! The consumer of a subscription, or one member of a group.

mod builder;
mod delivery;
mod handlers;
mod session;
mod state;
mod window;
mod worker;

use std::fmt;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use self::builder::Settings;
pub use self::builder::{ConsumerBuilder, Start};
pub use self::delivery::Delivery;
use self::session::{DeliverySettings, Subscription};
use self::state::{Buffered, Phase, State, Taker};
use self::worker::Worker;
use crate::error::Error;
use crate::subscriptions::{Seek, SubscriptionSettings};
use crate::transport;

/// Receives the messages of a subscription, or of one member of a group. Share it between tasks
/// with an `Arc`.
///
/// A background task extends leases, sends heartbeats, and joins the group again if the member was
/// removed. A dropped consumer closes in the background for as long as the runtime lives;
/// [`close`](Self::close) waits for that.
pub struct Consumer {
    worker: Arc<Worker>,
    /// The result of the background task, once it has ended.
    ended: watch::Receiver<Option<Result<(), Error>>>,
}

/// Counts a call in a field of the state until the call has its result or is cancelled.
struct Waiter<'a> {
    worker: &'a Worker,
    counter: fn(&mut State) -> &mut usize,
    is_counted: bool,
}

impl Consumer {
    async fn start(subscription: Subscription, settings: Settings) -> Result<Self, Error> {
        let runtime = transport::runtime()?;
        let state = State::new(subscription.join().await?, &settings);
        let worker = Arc::new(Worker::new(subscription, settings, state));
        let (result, ended) = watch::channel(None);
        let running = worker.clone();
        runtime.spawn(async move { result.send_replace(Some(running.run().await)) });
        Ok(Self { worker, ended })
    }

    /// Waits for a message, and retries outages for as long as it waits. Cancelling the call, for
    /// example with a timeout, loses no message.
    ///
    /// # Errors
    ///
    /// An error that is not retried, such as a deleted subscription, or [`Error::Closed`].
    pub async fn receive(&self) -> Result<Delivery, Error> {
        let buffered = self.take(Taker::Receiver).await?;
        Ok(Delivery::new(self.worker.clone(), buffered, Taker::Receiver))
    }

    /// Restarts the delivery of the subscription or the whole group at a position. Waits for the
    /// open pull and releases the buffer first, so that the next message is from that position.
    pub async fn seek(&self, to: impl Into<Seek>) -> Result<(), Error> {
        let to = to.into();
        let worker = &self.worker;
        let _hold = Waiter::new(worker, |state| &mut state.seeks);
        let idle = worker.wait_for(|state| (!state.is_pulling).then_some(state.phase));
        if self.while_running(idle).await? != Phase::Open {
            return Err(Error::Closed);
        }
        worker.update(|state| state.release(|_| true));
        self.while_running(worker.drain()).await?;
        to.apply(&worker.subscription.transport, &worker.subscription.name).await
    }

    /// Changes only the given settings of the subscription or group, and adopts them.
    pub async fn update(&self, settings: SubscriptionSettings) -> Result<(), Error> {
        let Subscription { transport, name, .. } = &self.worker.subscription;
        let delivery = DeliverySettings::parse(&settings.apply(transport, name).await?)?;
        self.worker.update(|state| state.delivery = delivery);
        Ok(())
    }

    /// Waits until the queued settlements are sent.
    ///
    /// # Errors
    ///
    /// The first request that failed since the previous flush. Settlements that came too late go
    /// to [`ConsumerBuilder::on_error`] instead.
    pub async fn flush(&self) -> Result<(), Error> {
        self.while_running(self.worker.flush()).await?
    }

    /// Releases the messages that were not handed out, waits for the handlers, sends the queued
    /// settlements, and leaves the group. Unsettled messages are delivered again. A subscription
    /// continues to exist.
    ///
    /// It takes at most the client's close timeout, and cancels the handlers after three quarters
    /// of it. In a handler it only starts the close, and [`run`](Self::run) returns the result.
    ///
    /// # Errors
    ///
    /// [`Error::Close`] after the timeout, the first settlement request that failed since the last
    /// flush, or the failure to leave. The consumer is closed anyway.
    pub async fn close(&self) -> Result<(), Error> {
        self.worker.update(State::begin_close);
        if self.is_in_handler() { Ok(()) } else { self.end().await }
    }

    async fn take(&self, taker: Taker) -> Result<Buffered, Error> {
        let mut waiter = match taker {
            Taker::Receiver => Waiter::new(&self.worker, |state| &mut state.receivers),
            Taker::Handler => Waiter::new(&self.worker, |state| &mut state.dispatchers),
        };
        loop {
            let (taken, pause) = self.worker.update(|state| {
                let taken = state.take(taker, Instant::now()).inspect(|_| waiter.finish(state));
                (taken, state.paused_until)
            });
            if let Some(result) = taken {
                return result;
            }
            let is_ready = |state: &State| state.has_result(taker) || state.paused_until != pause;
            let ready = self.while_running(self.worker.wait_until(is_ready));
            match pause {
                Some(end) => timeout_at(end, ready).await.unwrap_or(Ok(()))?,
                None => ready.await?,
            }
        }
    }

    /// Runs `work`, unless the background task ends first and can no longer complete it.
    async fn while_running<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            biased;
            value = work => Ok(value),
            _ = self.end() => Err(Error::Closed),
        }
    }

    async fn end(&self) -> Result<(), Error> {
        let mut ended = self.ended.clone();
        let result = ended.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        result.unwrap_or(Err(Error::Closed))
    }
}

impl<'a> Waiter<'a> {
    fn new(worker: &'a Worker, counter: fn(&mut State) -> &mut usize) -> Self {
        worker.update(|state| *counter(state) += 1);
        Self { worker, counter, is_counted: true }
    }

    fn finish(&mut self, state: &mut State) {
        *(self.counter)(state) -= 1;
        self.is_counted = false;
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        if self.is_counted {
            let worker = self.worker;
            worker.update(|state| self.finish(state));
        }
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.worker.update(State::begin_close);
    }
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.worker.subscription.name;
        f.debug_struct("Consumer").field("name", name).finish_non_exhaustive()
    }
}
