//! The pulls of a stream whose client buffers messages (rules S10 and S11).
//!
//! The expiry of a suspect counts as an attempt, so a suspect must not wait behind other messages.
//! The client may settle through any node, so only the leaders know whether it still holds some.
//!
//! # S11. A stream gets a suspect only when it holds nothing else
//!
//! Leaders label each lease with its stream. If a stream that may hold messages pulls a suspect,
//! its node releases the suspect, and waits until the stream has no leases. A gRPC client that has
//! not asked for prefetching may settle only full batches. Its wait therefore has a timeout, after
//! which the stream uses ordinary pulls.
//!
//! When a stream breaks, the leases with its label end. Their messages become suspects only if that
//! happens to them twice, so that one restart does not slow down the next consumer.
//!
//! *Without it:* a suspect expires in a buffer and pays for it. A release by token could take a
//! message from the consumer that has leased it since.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use sprawl_core::broker::request::{
    AckToken, Delivered, PrefetchOptions, Request, Settlement, StreamId,
};
use sprawl_core::ids::{Offset, PartitionId, SubscriptionId};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::consumer::{CREDIT_MAX, PULL_MAX};
use crate::{Service, ServiceError, response};

/// The pause between the first pulls of a stream, in which other streams take their turns.
const RAMP_PAUSE: Duration = Duration::from_millis(10);
/// The bounds on the interval at which a draining stream checks whether its client is idle.
const PROBE_INTERVAL_MIN: Duration = Duration::from_millis(2);
pub(super) const PROBE_INTERVAL_MAX: Duration = Duration::from_millis(100);
/// The number of pulls for which a stream expects a suspect that it refused. Another consumer may
/// have taken it.
const DRAINED_PULLS_MAX: u32 = 16;
/// The longest wait for progress by a client that has not declared its buffer.
const PATIENCE_MAX: Duration = Duration::from_secs(5);

/// The prefetch state of one stream. Dropping it ends the stream's leases.
pub(super) struct Prefetcher {
    service: Service,
    subscription: SubscriptionId,
    stream: StreamId,
    /// Whether the client asked for prefetching. Any other may settle only full batches, so the
    /// stream must not wait for it indefinitely.
    is_declared: bool,
    /// Set by the pull in flight if it gave up waiting for the client to become idle.
    gave_up: Arc<AtomicBool>,
    /// The start of the wait for the client to become idle, or its last grant since.
    waiting_since: Option<Instant>,
    /// Whether the client neither became idle nor granted credit in time.
    is_stalled: bool,
    /// The first token of each partition since the client was last idle, and so any suspect's.
    held: BTreeMap<PartitionId, AckToken>,
    /// The latest prefetched messages, including settled ones.
    recent: VecDeque<(PartitionId, Offset)>,
    /// The most messages of the next pull.
    window: usize,
    /// The number of further pulls that first wait until the client holds nothing.
    drained_pulls: u32,
    /// Whether the client holds nothing during the pull in flight; `None` without one.
    is_idle: Option<bool>,
    /// The highest credit so far, which is taken as the size of the client's buffer.
    peak_credit: usize,
    last_grant: Instant,
    /// Whether leases have expired in the client's buffer.
    has_overrun: bool,
    /// The queue of the task that ends leases, which `Drop` cannot wait for. A send fails only
    /// if that task has ended with its runtime.
    leftovers: mpsc::UnboundedSender<Leftover>,
}

/// Leases that a stream gives up when it is suspended or closed.
struct Leftover {
    tokens: Vec<AckToken>,
    settlement: Settlement,
}

impl Prefetcher {
    pub(super) fn new(service: Service, subscription: SubscriptionId, is_declared: bool) -> Self {
        let stream = StreamId::MIN.saturating_add(service.random_number());
        // Bounded by the stream's pauses, which are seconds apart and add one item each.
        let (leftovers, queue) = mpsc::unbounded_channel();
        tokio::spawn(end_leases(service.clone(), subscription.clone(), queue));
        Self {
            service,
            subscription,
            stream,
            is_declared,
            gave_up: Arc::default(),
            waiting_since: None,
            is_stalled: false,
            held: BTreeMap::new(),
            recent: VecDeque::new(),
            window: 1,
            drained_pulls: 0,
            is_idle: None,
            peak_credit: 0,
            last_grant: Instant::now(),
            has_overrun: false,
            leftovers,
        }
    }

    /// Records a grant that has raised the credit to `credit`.
    pub(super) fn on_grant(&mut self, credit: usize) {
        self.peak_credit = self.peak_credit.max(credit);
        self.last_grant = Instant::now();
        self.waiting_since = self.waiting_since.map(|_| self.last_grant);
    }

    /// Returns whether the client is still working through messages whose leases have expired.
    /// The leaders no longer count these as held, but the client's grants show its progress.
    pub(super) fn is_catching_up(&mut self, credit: usize) -> bool {
        self.has_overrun = self.has_overrun
            && credit < self.peak_credit
            && self.last_grant.elapsed() < self.patience();
        self.has_overrun
    }

    /// Returns the time for which the stream waits for a client that shows no progress.
    fn patience(&self) -> Duration {
        let view = self.service.view();
        let subscription = view.subscriptions.get(&self.subscription.without_member());
        let ack_wait = subscription.map_or(Duration::ZERO, |one| one.delivery.ack_wait);
        // The other half is for completing the batch before its first lease expires.
        if self.is_declared { ack_wait } else { (ack_wait / 2).min(PATIENCE_MAX) }
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    pub(super) fn is_draining(&self) -> bool {
        self.drained_pulls > 0
    }

    /// Returns a future that yields the next pull request once that may be sent, or `None` if the
    /// stream runs out of patience first.
    pub(super) fn next_request(
        &mut self,
        count_max: usize,
        wait: Duration,
        received: Vec<AckToken>,
    ) -> impl Future<Output = Result<Option<Request>, ServiceError>> + use<> {
        self.is_idle = Some(self.is_draining() || self.held.is_empty());
        let awaited = self.is_draining().then(|| self.held.values().copied().collect());
        let is_bounded = self.is_draining() && !self.is_declared;
        let deadline = is_bounded
            .then(|| *self.waiting_since.get_or_insert_with(Instant::now) + self.patience());
        let gave_up = self.gave_up.clone();
        let is_ramping = (2..count_max).contains(&self.window);
        let service = self.service.clone();
        let subscription = self.subscription.clone();
        let stream = self.stream;
        let count_max = count_max.min(self.window);
        async move {
            if let Some(tokens) = awaited {
                if !await_idle(&service, &subscription, stream, tokens, deadline).await? {
                    gave_up.store(true, Ordering::Relaxed);
                    return Ok(None);
                }
            } else if is_ramping {
                sleep(RAMP_PAUSE).await;
            }
            let options = PrefetchOptions::of_stream(stream);
            Ok(Some(Request::Pull {
                subscription,
                count_max,
                wait,
                received,
                prefetch: Some(options),
            }))
        }
    }

    /// Handles the result of a pull. Removes and releases a suspect that would have to wait.
    pub(super) fn screen(&mut self, pulled: Option<&mut Vec<Delivered>>, credit: usize) {
        let (Some(is_idle), Some(messages)) = (self.is_idle.take(), pulled) else { return };
        if self.gave_up.swap(false, Ordering::Relaxed) {
            self.is_stalled = self.waiting_since.is_some_and(|at| at.elapsed() >= self.patience());
            return;
        }
        self.waiting_since = None;
        if is_idle {
            self.held.clear();
        }
        let Some(first) = messages.first().map(|one| one.token) else {
            self.window = 1;
            self.drained_pulls = 0;
            return;
        };
        self.window = (self.window + self.window / 4 + 1).min(PULL_MAX.normal());
        self.drained_pulls = self.drained_pulls.saturating_sub(1);
        if first.is_suspect() {
            self.has_overrun = self.recent.contains(&(first.partition, first.offset));
            if self.is_catching_up(credit) || !is_idle {
                self.drained_pulls = DRAINED_PULLS_MAX;
                messages.clear();
                return self
                    .service
                    .access()
                    .release_in_background(&self.subscription, vec![first]);
            }
            // The leader would hold back further suspects of this key, which hides a stall.
            self.drained_pulls = u32::from(!self.is_declared);
        }
        for Delivered { token, .. } in messages.iter() {
            self.held.entry(token.partition).or_insert(*token);
            if !token.is_suspect() {
                self.recent.push_back((token.partition, token.offset));
            }
        }
        // Twice the buffer, because a message may be overtaken while it waits there.
        let kept = (2 * self.peak_credit).min(CREDIT_MAX);
        self.recent.drain(..self.recent.len().saturating_sub(kept));
    }

    pub(super) fn abandon(&self, tokens: impl Iterator<Item = AckToken>) {
        let tokens = tokens.collect();
        let _ = self.leftovers.send(Leftover { tokens, settlement: Settlement::Release });
    }

    pub(super) fn on_pull_cancelled(&mut self) {
        self.is_idle = None;
        self.waiting_since = None;
        self.gave_up = Arc::default();
    }

    /// Leaves the leases of the messages sent so far to the client.
    pub(super) fn keep_leases(&mut self) {
        self.held.clear();
    }
}

impl Drop for Prefetcher {
    fn drop(&mut self) {
        let tokens = self.held.values().copied().collect();
        let settlement = Settlement::Disconnect(self.stream);
        let _ = self.leftovers.send(Leftover { tokens, settlement });
    }
}

/// Waits until a stream has no lease in the partitions of `tokens`. Returns `false` if it still has
/// one at the deadline.
async fn await_idle(
    service: &Service,
    id: &SubscriptionId,
    stream: StreamId,
    mut tokens: Vec<AckToken>,
    deadline: Option<Instant>,
) -> Result<bool, ServiceError> {
    let mut interval = PROBE_INTERVAL_MIN;
    let settlement = Settlement::Probe(stream);
    while !tokens.is_empty() {
        sleep(interval).await;
        interval = (2 * interval).min(PROBE_INTERVAL_MAX);
        let probe =
            Request::Settle { subscription: id.clone(), tokens: tokens.clone(), settlement };
        let (_, mut idle) = response::settled(service.request(probe, Duration::ZERO).await)?;
        idle.sort_unstable();
        tokens.retain(|token| idle.binary_search(token).is_err());
        if deadline.is_some_and(|at| at <= Instant::now()) {
            break;
        }
    }
    Ok(tokens.is_empty())
}

/// Ends the leases that a stream gives up. If that fails, they expire.
async fn end_leases(
    service: Service,
    subscription: SubscriptionId,
    mut queue: mpsc::UnboundedReceiver<Leftover>,
) {
    while let Some(Leftover { tokens, settlement }) = queue.recv().await {
        if !tokens.is_empty() {
            let request =
                Request::Settle { subscription: subscription.clone(), tokens, settlement };
            service.request(request, Duration::ZERO).await;
        }
    }
}
