//! The writers of a mass-failure run: one client per partition, which retries each message under
//! the same id on random nodes.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::ids::TopicName;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::plan::Draw;
use crate::worlds::cluster::crowd::Crowd;
use crate::worlds::cluster::machine::Machine;
use crate::worlds::cluster::mail::{Mail, topic};

/// Time that a writer waits for a response before it tries another node.
const PATIENCE: Duration = Duration::from_secs(1);
/// Time that a writer needs to detect that a node is down.
const CONNECT_PATIENCE: Duration = Duration::from_millis(250);
/// Bounds of the retry backoff, which doubles after each attempt.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// RNG stream of the first writer; the others follow.
const DICE: u64 = 51_000;

/// The writers of a run, one per partition. Clones share the state.
#[derive(Clone)]
pub(super) struct Writers {
    mail: Mail,
    crowd: Crowd,
    inner: Arc<Mutex<Seen>>,
}

#[derive(Default)]
struct Seen {
    /// Number of acknowledged messages per partition.
    acknowledged: BTreeMap<u64, u64>,
    struck: Option<Instant>,
    /// Per partition, the first acknowledgement of a message first sent after the failure.
    again: BTreeMap<u64, Instant>,
    /// Per partition, the latest acknowledgement, and the longest gap between two since the
    /// failure.
    newest: BTreeMap<u64, Instant>,
    longest: BTreeMap<u64, Duration>,
}

impl Writers {
    pub(super) fn new(mail: Mail, crowd: Crowd) -> Self {
        Self { mail, crowd, inner: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Seen> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the writers, each with a random offset in time.
    pub(super) fn begin(&self, partitions: u64, pause: Duration, seed: u64) {
        for number in 0..partitions {
            tokio::spawn(self.clone().write(number, pause, Draw::new(seed, DICE + number)));
        }
    }

    /// Records that the machines fail now.
    pub(super) fn struck(&self) {
        self.lock().struck = Some(Instant::now());
    }

    /// Returns the number of partitions that have acknowledged a message.
    pub(super) fn begun(&self) -> usize {
        self.lock().acknowledged.len()
    }

    /// Returns the total number of acknowledged messages.
    pub(super) fn acknowledged(&self) -> u64 {
        self.lock().acknowledged.values().sum()
    }

    /// Returns the time from the failure until a partition accepted a new message, if it has.
    pub(super) fn gap(&self, number: u64) -> Option<Duration> {
        let seen = self.lock();
        Some(seen.again.get(&number)?.duration_since(seen.struck?))
    }

    /// Returns a partition's longest write outage since the failure, including an ongoing one.
    pub(super) fn stood_still(&self, number: u64) -> Duration {
        let seen = self.lock();
        let last = seen.newest.get(&number).copied().max(seen.struck);
        let open = last.map(|last| last.elapsed()).unwrap_or_default();
        open.max(seen.longest.get(&number).copied().unwrap_or_default())
    }

    async fn write(self, number: u64, pause: Duration, mut dice: Draw) {
        let machines = self.crowd.all();
        let mut home = dice.range(0, machines.len() as u64 - 1) as usize;
        let began = Instant::now() + Duration::from_millis(dice.range(0, pause.as_millis() as u64));
        for turn in 0_u32.. {
            // Messages are due at a fixed rate, so an overdue one is sent at once.
            sleep_until(began + pause * turn).await;
            if self.crowd.is_closed() {
                return;
            }
            let tried = Instant::now();
            let mut open = vec![(format!("w{number}-{turn}"), topic(number))];
            let (mut doubtful, mut wait) = (BTreeSet::new(), PAUSE_MIN);
            self.mail.begins(&open);
            while !open.is_empty() && !self.crowd.is_closed() {
                let arrived = self.attempt(&machines[home], number, &mut open, &mut doubtful).await;
                if !open.is_empty() {
                    home = dice.range(0, machines.len() as u64 - 1) as usize;
                    sleep(if arrived { wait } else { Duration::ZERO }).await;
                    wait = (wait * 2).min(PAUSE_MAX);
                }
            }
            if open.is_empty() {
                self.stored(number, tried);
            }
            self.mail.gives_up(open, &doubtful);
        }
    }

    fn stored(&self, number: u64, tried: Instant) {
        let mut seen = self.lock();
        *seen.acknowledged.entry(number).or_default() += 1;
        let (now, struck) = (Instant::now(), seen.struck);
        let before = seen.newest.insert(number, now);
        if let Some(since) = before.max(struck).filter(|_| struck.is_some()) {
            let longest = seen.longest.entry(number).or_default();
            *longest = (*longest).max(now - since);
        }
        if seen.struck.is_some_and(|struck| tried >= struck) {
            seen.again.entry(number).or_insert_with(Instant::now);
        }
    }

    /// Makes one attempt, and returns whether the machine was running. A machine that loses power
    /// sends no response, so the writer waits for its timeout.
    async fn attempt(
        &self,
        machine: &Machine,
        number: u64,
        open: &mut Vec<(String, TopicName)>,
        doubtful: &mut BTreeSet<String>,
    ) -> bool {
        if machine.handle().is_none() {
            sleep(CONNECT_PATIENCE).await;
            return false;
        }
        let (until, touched) = (Instant::now() + PATIENCE, machine.touched());
        let tried = timeout(PATIENCE, self.mail.attempt(machine, number, open, doubtful)).await;
        if tried.is_err() {
            doubtful.extend(open.iter().map(|(id, _)| id.clone()));
        } else if !open.is_empty() && machine.touched() != touched {
            sleep_until(until).await;
        }
        true
    }
}
