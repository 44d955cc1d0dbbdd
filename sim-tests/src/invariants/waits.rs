//! AnsweredWithin and DeliveredWithin: in a healthy period, every wait has a bound.
//!
//! A bound is a number of *commits*, each as slow as the plan's links and disks allow, plus the
//! hops between a client and its node. The time that a client asked for, such as a long poll or a
//! delay, does not count. So a wakeup that is lost fails the run, although a timer repairs it.
//!
//! The bounds are at least twice the longest waits of a correct product. In a typical plan, a
//! commit takes 30 ms, so an event has 50 to 350 ms and a request 700 ms. Most timers that would
//! hide a lost wakeup take 2 to 10 s.
//!
//! The connections of HTTP, Kafka and MQTT report every request, whichever workload sends it. They
//! find the checker in a thread-local, because each run has its own thread. The world reports when
//! the cluster is healthy. It notices a disturbance only at its next look, so a late wait is a
//! suspect until then.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use super::Findings;
use crate::time::{elapsed, format_time};

/// The longest latency between a client and a node, which is madsim's default.
const CLIENT_HOP: Duration = Duration::from_millis(10);
/// The time for which the writer and the tasks collect work, in each commit.
const BATCHING: Duration = Duration::from_millis(5);

thread_local! {
    static CHECKER: RefCell<Option<WaitChecker>> = const { RefCell::new(None) };
}

/// A kind of wait, and its bound.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitKind {
    /// Its name in the summary.
    name: &'static str,
    invariant: &'static str,
    commits: u32,
    client_hops: u32,
    /// The requests to the object store that it may need in turn.
    store_requests: u32,
    /// The time for which a node may pause before it retries.
    backoff: Duration,
}

/// A request may queue behind those of other clients, create topics and start tasks. If it finds a
/// new partition not ready, its node retries.
const fn request(name: &'static str) -> WaitKind {
    let backoff = Duration::from_millis(200);
    WaitKind { invariant: "AnsweredWithin", store_requests: 4, backoff, ..event(name, 16, 4) }
}

const fn event(name: &'static str, commits: u32, client_hops: u32) -> WaitKind {
    WaitKind {
        name,
        invariant: "DeliveredWithin",
        commits,
        client_hops,
        store_requests: 0,
        backoff: Duration::ZERO,
    }
}

/// An event about a message that may have moved to the object store meanwhile.
const fn old_message(name: &'static str, commits: u32) -> WaitKind {
    WaitKind { store_requests: 4, ..event(name, commits, 2) }
}

impl WaitKind {
    /// Adds the time of `count` writes that must each wait for the one before. Each takes a commit,
    /// and at most as long again to reach its leader and return.
    pub(crate) const fn with_serial_writes(self, count: u32) -> Self {
        Self { commits: self.commits + 2 * count, ..self }
    }
}

pub(crate) const HTTP_REQUEST: WaitKind = request("HTTP requests");
pub(crate) const KAFKA_REQUEST: WaitKind = request("Kafka requests");
pub(crate) const MQTT_REQUEST: WaitKind = request("MQTT requests");
pub(crate) const NATIVE_REQUEST: WaitKind = request("native requests");

pub(crate) const METADATA_CHANGE: WaitKind = event("metadata changes", 6, 0);
pub(crate) const READ: WaitKind = event("waiting reads", 3, 2);
// Before a pull gets its turn, each node that has pulled recently may have to decline (rule S12).
pub(crate) const PULL: WaitKind = event("waiting pulls", 5, 2);
pub(crate) const STREAM: WaitKind = event("streamed messages", 5, 2);
pub(crate) const DELAY: WaitKind = old_message("delayed messages", 5);
pub(crate) const NACK: WaitKind = old_message("nacked messages", 7);
pub(crate) const LEASE: WaitKind = old_message("expired leases", 7);
pub(crate) const DEAD_LETTER: WaitKind = old_message("dead letters", 7);
pub(crate) const HANDOVER: WaitKind = old_message("group handovers", 10);
pub(crate) const TRANSACTION: WaitKind = old_message("transaction ends", 5);
pub(crate) const KAFKA_FETCH: WaitKind = event("Kafka fetches", 1, 2);
pub(crate) const SHARE_FETCH: WaitKind = event("share fetches", 1, 2);
pub(crate) const REBALANCE: WaitKind = event("Kafka rebalances", 8, 10);
pub(crate) const MQTT_DELIVERY: WaitKind = event("MQTT deliveries", 6, 2);
pub(crate) const TAKEOVER: WaitKind = event("MQTT takeovers", 6, 2);
pub(crate) const JOB_RESULT: WaitKind = event("job results", 8, 2);
pub(crate) const SINK_WRITE: WaitKind = event("sink writes", 8, 2);

/// The slowest that the parts of a healthy cluster can be.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Latencies {
    pub(crate) link: Duration,
    pub(crate) sync: Duration,
    pub(crate) read: Duration,
    pub(crate) store: Duration,
    /// The number of turns that small limits may make of what production does at once.
    pub(crate) turns: u32,
}

impl Latencies {
    /// The time of a commit: a round trip, a read, and a sync that waits for the one in progress.
    pub(crate) fn commit(&self) -> Duration {
        self.link * 2 + self.read + self.sync * 2 + BATCHING
    }

    fn bound(&self, kind: WaitKind) -> Duration {
        let work = self.commit() * kind.commits + self.store * kind.store_requests;
        work * self.turns + CLIENT_HOP * kind.client_hops + kind.backoff
    }
}

/// A wait that has ended, or that its client has given up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait {
    pub(crate) kind: WaitKind,
    pub(crate) began: Duration,
    /// The time from which the cluster owed the client an answer.
    pub(crate) due: Duration,
    pub(crate) ended: Duration,
}

impl Wait {
    /// Judges the wait, if this run bounds waits. `what` describes the awaited thing.
    pub(crate) fn report(self, what: impl FnOnce() -> String) {
        with_checker(|checker| checker.on_wait(self, what));
    }
}

/// Awaits something for which the client has `asked` to wait that long. A wait that is cancelled
/// counts too, so that a client's timeout hides nothing.
pub(crate) async fn timed<T>(
    kind: WaitKind,
    asked: Duration,
    what: impl Fn() -> String,
    future: impl Future<Output = T>,
) -> T {
    let began = elapsed();
    let _report = OnDrop(|| {
        Wait { kind, began, due: began.saturating_add(asked), ended: elapsed() }.report(&what);
    });
    future.await
}

/// Calls a function when it is dropped.
struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

/// Calls the checker of this thread's run, if it has one.
pub(crate) fn with_checker<T>(call: impl FnOnce(&mut WaitChecker) -> T) -> Option<T> {
    CHECKER.with_borrow_mut(|checker| checker.as_mut().map(call))
}

/// The current healthy period, and the waits within it.
#[derive(Debug)]
pub(crate) struct WaitChecker {
    latencies: Latencies,
    /// The start of the period, which may be in the future.
    healthy_from: Duration,
    /// The late waits since the world's last look, each with its invariant.
    suspects: Vec<(&'static str, String)>,
    /// The number of judged waits, by the name of their kind.
    counts: BTreeMap<&'static str, u64>,
}

impl WaitChecker {
    pub(crate) fn new(latencies: Latencies) -> Self {
        let healthy_from = Duration::MAX;
        Self { latencies, healthy_from, suspects: Vec::new(), counts: BTreeMap::new() }
    }

    /// Makes this the checker of the thread's run.
    pub(crate) fn install(self) {
        CHECKER.set(Some(self));
    }

    /// Ends the checks, and returns how many waits of each kind were judged.
    pub(crate) fn uninstall() -> Vec<(&'static str, u64)> {
        CHECKER.take().into_iter().flat_map(|checker| checker.counts).collect()
    }

    /// Lists kinds of wait that the run must show, so that a sweep misses them if they never occur.
    pub(crate) fn expect(&mut self, kinds: &[WaitKind]) {
        kinds.iter().for_each(|kind| _ = self.counts.entry(kind.name).or_default());
    }

    pub(crate) fn is_healthy(&self) -> bool {
        self.healthy_from <= elapsed()
    }

    /// Ends the healthy period. The next one begins at `recovered` at the earliest.
    pub(crate) fn on_disturbance(&mut self, recovered: Duration) {
        self.healthy_from = recovered;
        self.suspects.clear();
    }

    /// Notes that nothing has disturbed the cluster since the last look.
    pub(crate) fn on_calm(&mut self, findings: &Findings) {
        self.suspects
            .drain(..)
            .for_each(|(invariant, detail)| findings.violated(invariant, detail));
    }

    fn on_wait(&mut self, wait: Wait, what: impl FnOnce() -> String) {
        let Wait { kind, began, due, ended } = wait;
        if began < self.healthy_from {
            return;
        }
        *self.counts.entry(kind.name).or_default() += 1;
        let took = ended.saturating_sub(due);
        // A node's clock may be slow by up to 1 %.
        let bound = self.latencies.bound(kind) + due.saturating_sub(began) / 100;
        if took > bound {
            let detail = format!(
                "{} was due at {} in a healthy cluster, and its client waited {took:.1?} longer; \
                 the bound for {} is {bound:.1?}",
                what(),
                format_time(due),
                kind.name
            );
            self.suspects.push((kind.invariant, detail));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    const LATENCIES: Latencies =
        Latencies { link: ms(2), sync: ms(5), read: ms(1), store: ms(0), turns: 1 };

    /// Returns a checker whose healthy period began at 1 s, after a read that was due at 2 s.
    fn after_read(began: Duration, took: Duration) -> WaitChecker {
        let mut checker = WaitChecker::new(LATENCIES);
        checker.on_disturbance(ms(1_000));
        let wait = Wait { kind: READ, began, due: ms(2_000), ended: ms(2_000) + took };
        checker.on_wait(wait, || "a message".to_owned());
        checker
    }

    fn violations(mut checker: WaitChecker) -> Vec<&'static str> {
        let findings = Findings::default();
        checker.on_calm(&findings);
        findings.violations().into_keys().collect()
    }

    #[test]
    fn only_the_time_after_the_due_time_counts() {
        let bound = LATENCIES.bound(READ) + ms(10);
        assert_eq!(violations(after_read(ms(1_000), bound)), [""; 0]);
        assert_eq!(violations(after_read(ms(1_000), bound + ms(1))), ["DeliveredWithin"]);
    }

    #[test]
    fn wait_that_meets_a_disturbance_is_not_judged() {
        assert_eq!(violations(after_read(ms(999), ms(5_000))), [""; 0]);
        let mut checker = after_read(ms(1_000), ms(5_000));
        checker.on_disturbance(ms(9_000));
        assert_eq!(violations(checker), [""; 0]);
    }
}
