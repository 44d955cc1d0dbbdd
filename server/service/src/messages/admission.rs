//! Admission control for publishes: limits the bytes in flight, and shares them among clients.
//!
//! The CPU and the disk do not distinguish clients. A window that adapts to publish latency
//! therefore limits the work in flight, and clients beyond it are admitted in fair shares by bytes.
//! A waiting request has been read in full and counts against its client's
//! [quota](crate::access::quota), so a client cannot hold a place in the queue by sending slowly.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sprawl_core::broker::admission::{AdmissionWindow, FairQueue};
use sprawl_core::ids::Source;
use sprawl_core::time::Time;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The overhead charged for each request on top of its body size, expressed as the number of body
/// bytes that take as long to parse.
const REQUEST_COST: usize = 4 << 10;

/// The minimum admission window, in bytes. A saturated CPU makes requests slow whatever the window
/// is; the minimum still admits enough of them to share disk syncs.
const WINDOW_MIN: usize = 1 << 20;

/// The admission gate. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct AdmissionGate(Arc<Mutex<GateState>>);

#[derive(Debug)]
struct GateState {
    origin: Instant,
    window: AdmissionWindow,
    fair_queue: FairQueue<Source>,
    queues: BTreeMap<Source, VecDeque<Waiter>>,
    /// The number of permits per client that were granted to waiting requests but not yet picked
    /// up. While it is non-zero, the client's new requests queue, which keeps them in order.
    granted: BTreeMap<Source, usize>,
    /// The cumulative number of bytes admitted since the gate was created.
    admitted: u64,
    in_flight: usize,
}

/// A request that waits for admission. Cancelling the request closes `sender`.
#[derive(Debug)]
struct Waiter {
    cost: usize,
    sender: oneshot::Sender<Permit>,
}

/// Proof that a request was admitted. Dropping it returns the request's bytes to the admission
/// window.
#[derive(Debug)]
pub struct Permit {
    cost: usize,
    /// The client to which the permit was granted; cleared once the waiting request picks it up.
    granted: Option<Source>,
    gate: AdmissionGate,
}

impl AdmissionGate {
    /// Creates a gate whose window is at most `bytes_max` bytes.
    pub(crate) fn new(bytes_max: usize) -> Self {
        let window = AdmissionWindow::new(WINDOW_MIN, bytes_max);
        let origin = Instant::now();
        let state = GateState {
            origin,
            window,
            fair_queue: FairQueue::default(),
            queues: BTreeMap::new(),
            granted: BTreeMap::new(),
            admitted: 0,
            in_flight: 0,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Waits until a request of `bytes` bytes is admitted.
    pub(crate) async fn acquire(&self, source: Source, bytes: usize) -> Permit {
        let cost = bytes.saturating_add(REQUEST_COST);
        let receiver = {
            let mut state = self.lock();
            // A request may skip the queue only if it overtakes no waiter, and no earlier request
            // of its own client.
            let is_free = state.queues.is_empty() && !state.granted.contains_key(&source);
            if is_free && state.window.is_open(state.in_flight) {
                state.admit(cost);
                return Permit { cost, granted: None, gate: self.clone() };
            }

            state.window.mark_saturated();
            state.fair_queue.join(source);
            let (sender, receiver) = oneshot::channel();
            let queue = state.queues.entry(source).or_default();
            // Drop cancelled waiters now, so that they do not pile up while the window is closed.
            while queue.pop_front_if(|waiter| waiter.sender.is_closed()).is_some() {}
            queue.push_back(Waiter { cost, sender });
            receiver
        };

        let mut permit = receiver.await.expect("the gate grants every waiter a permit");
        if let Some(source) = permit.granted.take() {
            self.lock().clear_grant(source);
            // The client's later requests may have queued behind this one in an open window.
            self.grant_permits();
        }
        permit
    }

    fn lock(&self) -> MutexGuard<'_, GateState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Grants permits to waiters while the window is open. Cancelled waiters are skipped.
    fn grant_permits(&self) {
        let mut granted = Vec::new();
        let mut state = self.lock();
        state.observe();
        while state.window.is_open(state.in_flight)
            && let Some((source, Waiter { cost, sender })) = state.next()
        {
            if !sender.is_closed() {
                state.admit(cost);
                *state.granted.entry(source).or_default() += 1;
                granted.push((sender, Permit { cost, granted: Some(source), gate: self.clone() }));
            }
        }

        // A failed send drops its permit, which takes the lock again.
        drop(state);
        for (sender, permit) in granted {
            // If the waiter was just cancelled, dropping its permit admits the next one.
            let _ = sender.send(permit);
        }
    }
}

impl GateState {
    fn admit(&mut self, cost: usize) {
        self.in_flight += cost;
        self.admitted += cost as u64;
        self.observe();
    }

    fn observe(&mut self) {
        let micros = u64::try_from(self.origin.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.window.observe(Time(micros), self.admitted, self.in_flight);
    }

    /// Records that a granted permit was received or dropped.
    fn clear_grant(&mut self, source: Source) {
        let count = self.granted.get_mut(&source).expect("a permit was granted");
        *count -= 1;
        if *count == 0 {
            self.granted.remove(&source);
        }
    }

    /// Dequeues the next waiter, with its client.
    fn next(&mut self) -> Option<(Source, Waiter)> {
        let source = self.fair_queue.next()?;
        let queue = self.queues.get_mut(&source).expect("a scheduled client has a queue");
        let first = queue.pop_front().expect("queues are never empty");
        // A cancelled request is not charged.
        let cost = if first.sender.is_closed() { 0 } else { first.cost };
        self.fair_queue.charge(source, cost as u64);
        if queue.is_empty() {
            self.queues.remove(&source);
            self.fair_queue.leave(source);
        }
        Some((source, first))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.gate.lock();
        state.in_flight -= self.cost;
        if let Some(source) = self.granted.take() {
            state.clear_grant(source);
        }
        drop(state);
        self.gate.grant_permits();
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn more_connections_do_not_increase_a_share() {
        // Admits two requests at once, regardless of latency.
        let gate = AdmissionGate::new(REQUEST_COST + 2);
        let served: Arc<Mutex<[u64; 2]>> = Arc::default();
        let load = |source: usize| {
            let gate = gate.clone();
            let served = served.clone();
            async move {
                while served.lock().expect("not poisoned").iter().sum::<u64>() < 10_000 {
                    let permit = gate.acquire(Source(source as u64 + 1), 1).await;
                    tokio::task::yield_now().await;
                    drop(permit);
                    served.lock().expect("not poisoned")[source] += 1;
                }
            }
        };
        let greedy = std::iter::repeat_with(|| tokio::spawn(load(0))).take(64);
        let polite = std::iter::repeat_with(|| tokio::spawn(load(1))).take(4);
        for one in greedy.chain(polite).collect::<Vec<_>>() {
            one.await.expect("the task completes");
        }
        let [greedy, polite] = *served.lock().expect("not poisoned");
        assert!(polite * 10 > greedy * 9, "polite client got {polite}, greedy client got {greedy}");
        assert_eq!(gate.lock().in_flight, 0);
    }

    #[tokio::test]
    async fn a_client_does_not_overtake_itself() {
        let gate = AdmissionGate::new(REQUEST_COST * 4);
        let filling = gate.acquire(Source(1), REQUEST_COST * 4).await;
        let mut first = pin!(gate.acquire(Source(1), 1));
        let mut second = pin!(gate.acquire(Source(1), 1));
        assert!(first.as_mut().now_or_never().is_none());
        // The first is granted a permit, and the second arrives before the first is polled.
        drop(filling);
        assert!(second.as_mut().now_or_never().is_none());
        let inside = first.as_mut().now_or_never().expect("a permit was granted");
        let beside = second.as_mut().now_or_never().expect("the window has space for both");
        drop((inside, beside));
        let state = gate.lock();
        assert_eq!((state.in_flight, state.granted.len(), state.queues.len()), (0, 0, 0));
    }

    #[tokio::test]
    async fn cancelled_waiters_are_dropped() {
        let gate = AdmissionGate::new(1);
        let _inside = gate.acquire(Source(1), 1).await;
        for _ in 0..1_000 {
            assert!(gate.acquire(Source(2), 1).now_or_never().is_none());
        }
        assert_eq!(gate.lock().queues[&Source(2)].len(), 1);
    }

    #[tokio::test]
    async fn cancelled_waiter_releases_its_granted_permit() {
        let gate = AdmissionGate::new(1);
        let inside = gate.acquire(Source(1), 1).await;
        {
            let mut leaving = pin!(gate.acquire(Source(2), 1));
            assert!(leaving.as_mut().now_or_never().is_none());
            drop(inside);
        }
        let state = gate.lock();
        assert_eq!((state.in_flight, state.granted.len()), (0, 0));
    }

    #[tokio::test]
    async fn cancelled_waiters_do_not_block_others() {
        let gate = AdmissionGate::new(1);
        let inside = gate.acquire(Source(1), 1).await;
        for _ in 0..100 {
            let waiting = gate.acquire(Source(2), 1);
            assert!(tokio::time::timeout(Duration::from_millis(1), waiting).await.is_err());
        }
        let entering = tokio::spawn({
            let gate = gate.clone();
            async move { drop(gate.acquire(Source(3), 1).await) }
        });
        drop(inside);
        entering.await.expect("the task is admitted");
        assert_eq!(gate.lock().in_flight, 0);
    }
}
