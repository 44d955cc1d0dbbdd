//! Times each message from its scheduled publish until a subscriber has it, on any `System`.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use hdrhistogram::Histogram;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;

use super::open_loop::OpenLoop;
use crate::connection::take_retries;
use crate::load::{CONNECTIONS, DIGITS, Load, TOPICS};
use crate::system::{Received, Subscriber, System};

/// An acknowledged message counts as lost if nothing arrives for this long.
const LOSS_TIMEOUT: Duration = Duration::from_secs(30);

/// Publishers of single messages, and one waiting subscriber per topic.
pub(super) struct Clients<S: System> {
    publishers: OpenLoop<S::Writer>,
    /// Read only after a round's publishes, so it is bounded by the messages of one round.
    receipts: UnboundedReceiver<anyhow::Result<Received>>,
    /// The tasks end on drop.
    _subscribers: JoinSet<()>,
}

/// The results of one round. Times are in microseconds, from each message's scheduled time.
pub(super) struct Round {
    /// Until the subscriber has the message.
    pub(super) delivered: Histogram<u64>,
    /// Until the publisher starts to send it. This part of `delivered` is the client's own.
    pub(super) sent: Histogram<u64>,
    /// The number of requests that were rejected and retried.
    pub(super) rejected: u64,
}

impl<S: System> Clients<S> {
    pub(super) async fn connect(system: &S) -> anyhow::Result<Self> {
        let (sender, receipts) = unbounded_channel();
        let mut subscribers = JoinSet::new();
        for topic in 0..TOPICS {
            subscribers.spawn(forward(system.subscriber(topic).await?, sender.clone()));
        }
        let publishers = OpenLoop::connect(system, Load::of(CONNECTIONS, 1)).await?;
        Ok(Self { publishers, receipts, _subscribers: subscribers })
    }

    /// Publishes `rate` messages per second. Fails unless every message arrives.
    pub(super) async fn round(&mut self, rate: f64, duration: Duration) -> anyhow::Result<Round> {
        take_retries();
        let mut sent = Histogram::<u64>::new(DIGITS)?;
        let mut awaited = HashMap::new();
        for request in self.publishers.run(rate, duration).await? {
            sent.record((request.sent_at - request.due_at).as_micros() as u64)?;
            awaited.insert(format!("{}-{}-0", request.writer, request.request), request.due_at);
        }
        let delivered = await_all(&mut self.receipts, awaited).await?;
        Ok(Round { delivered, sent, rejected: take_retries() })
    }
}

/// Passes on everything that a subscriber receives, up to its first error.
async fn forward(
    mut subscriber: impl Subscriber,
    receipts: UnboundedSender<anyhow::Result<Received>>,
) {
    loop {
        let receipt = subscriber.receive().await;
        // Empty receipts would keep `LOSS_TIMEOUT` from expiring.
        if receipt.as_ref().is_ok_and(|received| received.ids.is_empty()) {
            continue;
        }
        let has_failed = receipt.is_err();
        if receipts.send(receipt).is_err() || has_failed {
            return;
        }
    }
}

/// Returns the latencies of the messages in `awaited`, which maps IDs to scheduled times.
async fn await_all(
    receipts: &mut UnboundedReceiver<anyhow::Result<Received>>,
    mut awaited: HashMap<String, Instant>,
) -> anyhow::Result<Histogram<u64>> {
    let mut latencies = Histogram::<u64>::new(DIGITS)?;
    let total = awaited.len();
    while !awaited.is_empty() {
        let Ok(receipt) = tokio::time::timeout(LOSS_TIMEOUT, receipts.recv()).await else {
            bail!("{} of {total} acknowledged messages were not delivered", awaited.len());
        };
        let received = receipt.context("all subscribers have ended")??;
        for id in &received.ids {
            // A retry or a redelivery may repeat a message. Its first arrival counts.
            if let Some(due_at) = awaited.remove(id) {
                latencies.record((received.at - due_at).as_micros() as u64)?;
            }
        }
    }
    Ok(latencies)
}
