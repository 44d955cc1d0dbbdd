//! The writers of a mass-failure run: one client per partition, which retries each message under
//! the same id on random nodes.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::ids::TopicName;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::plan::SimRng;
use crate::worlds::cluster::endpoints::Endpoints;
use crate::worlds::cluster::machine::Machine;
use crate::worlds::cluster::messaging::{MessageHistory, topic};

/// Time that a writer waits for a response before it tries another node.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time that a writer needs to detect that a node is down.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_millis(250);
/// Bounds of the retry backoff, which doubles after each attempt.
pub(super) const BACKOFF_MIN: Duration = Duration::from_millis(25);
pub(super) const BACKOFF_MAX: Duration = Duration::from_millis(250);
/// RNG stream of the first writer; the others follow.
const FIRST_STREAM: u64 = 51_000;

/// The writers of a run, one per partition. Clones share the state.
#[derive(Clone)]
pub(super) struct Writers {
    messages: MessageHistory,
    endpoints: Endpoints,
    inner: Arc<Mutex<WriteStats>>,
}

#[derive(Default)]
struct WriteStats {
    /// Number of acknowledged messages per partition.
    acknowledged: BTreeMap<u64, u64>,
    failed_at: Option<Instant>,
    /// Per partition, the first acknowledgement of a message first sent after the failure.
    recovered_at: BTreeMap<u64, Instant>,
    /// Per partition, the latest acknowledgement, and the longest gap between two since the
    /// failure.
    last_ack: BTreeMap<u64, Instant>,
    longest_gap: BTreeMap<u64, Duration>,
}

impl Writers {
    pub(super) fn new(messages: MessageHistory, endpoints: Endpoints) -> Self {
        Self { messages, endpoints, inner: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, WriteStats> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts one writer per partition, at randomly staggered times.
    pub(super) fn start(&self, partitions: u64, pause: Duration, seed: u64) {
        for number in 0..partitions {
            tokio::spawn(self.clone().write(
                number,
                pause,
                SimRng::new(seed, FIRST_STREAM + number),
            ));
        }
    }

    /// Records the current time as the moment of the mass failure.
    pub(super) fn on_failure(&self) {
        self.lock().failed_at = Some(Instant::now());
    }

    /// Returns the number of partitions that have acknowledged a message.
    pub(super) fn active_partitions(&self) -> usize {
        self.lock().acknowledged.len()
    }

    /// Returns the total number of acknowledged messages.
    pub(super) fn acknowledged(&self) -> u64 {
        self.lock().acknowledged.values().sum()
    }

    /// Returns the time from the failure until a partition accepted a new message, if it has.
    pub(super) fn gap(&self, number: u64) -> Option<Duration> {
        let stats = self.lock();
        Some(stats.recovered_at.get(&number)?.duration_since(stats.failed_at?))
    }

    /// Returns a partition's longest write outage since the failure, including an ongoing one.
    pub(super) fn longest_outage(&self, number: u64) -> Duration {
        let stats = self.lock();
        let last = stats.last_ack.get(&number).copied().max(stats.failed_at);
        let open = last.map(|last| last.elapsed()).unwrap_or_default();
        open.max(stats.longest_gap.get(&number).copied().unwrap_or_default())
    }

    async fn write(self, number: u64, pause: Duration, mut rng: SimRng) {
        let machines = self.endpoints.all();
        let mut target = rng.range(0, machines.len() as u64 - 1) as usize;
        let began = Instant::now() + Duration::from_millis(rng.range(0, pause.as_millis() as u64));
        for turn in 0_u32.. {
            // Messages are due at a fixed rate, so an overdue one is sent at once.
            sleep_until(began + pause * turn).await;
            if self.endpoints.is_closed() {
                return;
            }
            let tried = Instant::now();
            let mut open = vec![(format!("w{number}-{turn}"), topic(number))];
            let mut uncertain = BTreeSet::new();
            let mut wait = BACKOFF_MIN;
            self.messages.begin_publish(&open);
            while !open.is_empty() && !self.endpoints.is_closed() {
                let arrived =
                    self.attempt(&machines[target], number, &mut open, &mut uncertain).await;
                if !open.is_empty() {
                    target = rng.range(0, machines.len() as u64 - 1) as usize;
                    sleep(if arrived { wait } else { Duration::ZERO }).await;
                    wait = (wait * 2).min(BACKOFF_MAX);
                }
            }
            if open.is_empty() {
                self.on_acknowledged(number, tried);
            }
            self.messages.end_publish(open, &uncertain);
        }
    }

    fn on_acknowledged(&self, number: u64, tried: Instant) {
        let mut stats = self.lock();
        *stats.acknowledged.entry(number).or_default() += 1;
        let now = Instant::now();
        let failed_at = stats.failed_at;
        let before = stats.last_ack.insert(number, now);
        if failed_at.is_some()
            && let Some(since) = before.max(failed_at)
        {
            let longest = stats.longest_gap.entry(number).or_default();
            *longest = (*longest).max(now - since);
        }
        if stats.failed_at.is_some_and(|failed_at| tried >= failed_at) {
            stats.recovered_at.entry(number).or_insert_with(Instant::now);
        }
    }

    /// Makes one attempt, and returns whether the machine was running. A machine that loses power
    /// sends no response, so the writer waits for its timeout.
    async fn attempt(
        &self,
        machine: &Machine,
        number: u64,
        open: &mut Vec<(String, TopicName)>,
        uncertain: &mut BTreeSet<String>,
    ) -> bool {
        if machine.handle().is_none() {
            sleep(CONNECT_TIMEOUT).await;
            return false;
        }
        let until = Instant::now() + RESPONSE_TIMEOUT;
        let disruptions = machine.disruptions();
        let tried =
            timeout(RESPONSE_TIMEOUT, self.messages.attempt(machine, number, open, uncertain))
                .await;
        if tried.is_err() {
            uncertain.extend(open.iter().map(|(id, _)| id.clone()));
        } else if !open.is_empty() && machine.disruptions() != disruptions {
            sleep_until(until).await;
        }
        true
    }
}
