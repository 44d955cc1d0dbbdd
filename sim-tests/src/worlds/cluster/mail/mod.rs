//! The message workload: clients that publish through any node, and the history of every message.
//!
//! An acknowledged message may be lost only if the disks of its whole ISR were destroyed. The
//! partition then has no leader, and its messages are not expected in the read-back.

mod attributes;
mod deliveries;
mod pipeline;
mod reading;
mod subscribing;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::broker::request::Response;
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::topic::{ConfigPatch, Durability};
use sprawl_core::ids::TopicName;
use tokio::sync::Notify;
use tokio::time::Instant;

pub(super) use reading::{fetch, standing};
pub(super) use subscribing::{Counts, Subscribers};

use super::crowd::Crowd;
use super::machine::Machine;
use super::plan::ClusterPlan;
use super::watch::Watch;
use crate::history::History;
use crate::invariants::{Findings, Sent, check_batch};
use crate::plan::Draw;

/// Number of topics that the workload uses.
pub(super) const TOPICS: u64 = 6;
/// Number of topics with minimal retention, in runs with an aging phase.
const AGED: u64 = 3;
/// Interval between two messages to each of those topics during the aging phase.
const AGING_PAUSE: Duration = Duration::from_secs(4);
/// RNG stream and `Source` of the publisher in the aging phase.
const AGING: u64 = 41_000;
/// RNG stream of the client that enables early acknowledgement.
const EARLY: u64 = 42_000;
/// RNG stream of the client that enables compaction.
const COMPACTING: u64 = 44_000;
/// RNG stream of the client that lowers the minimum ISR.
const ALONE: u64 = 45_000;
const EARLY_PAUSE: Duration = Duration::from_millis(200);
/// Maximum number of messages in a batch.
const BATCH_MAX: u64 = 8;
/// Maximum number of attempts per message, all with the same id.
const TRIES_MAX: usize = 4;
/// Percentage of messages or batches that are not retried.
const ONCE_PERCENT: u64 = 50;
/// Time within which a node that no fault affects must respond.
const ANSWER_WAIT: Duration = Duration::from_secs(20);
/// First RNG stream, and the `Source`, of the probe publishers.
const PROBES: u64 = 40_000;

/// Runs the publishers and readers, and records the outcome of every message. Clones share the
/// state.
#[derive(Clone)]
pub(super) struct Mail {
    crowd: Crowd,
    findings: Findings,
    watch: Watch,
    /// Notified when a message that may be unsynced is acknowledged.
    early: Arc<Notify>,
    inner: Arc<Mutex<Sent>>,
    /// The attributes of messages and the filters of subscriptions. Locked after `inner`.
    history: Arc<Mutex<History>>,
}

/// A writability probe: one message to every topic, each retried until it is acknowledged.
pub(super) struct Probe {
    begun: Instant,
    /// The latency of each message acknowledged so far.
    took: Mutex<Vec<Duration>>,
}

impl Probe {
    fn lock(&self) -> MutexGuard<'_, Vec<Duration>> {
        self.took.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the time until the last message was acknowledged, once all are.
    pub(super) fn took(&self) -> Option<Duration> {
        let took = self.lock();
        (took.len() as u64 == TOPICS).then(|| took.iter().copied().max().unwrap_or_default())
    }
}

impl Mail {
    pub(super) fn new(crowd: Crowd, findings: Findings, watch: Watch) -> Self {
        let (early, inner, history) = Default::default();
        Self { crowd, findings, watch, early, inner, history }
    }

    fn lock(&self) -> MutexGuard<'_, Sent> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number of messages read while the workload was running.
    pub(super) fn observed(&self) -> u64 {
        self.lock().seen.len() as u64
    }

    /// Returns the numbers of messages acknowledged, read back, and lost with their disks.
    pub(super) fn counts(&self) -> (u64, u64, u64) {
        let sent = self.lock();
        (sent.stored.len() as u64, sent.fates.read, sent.fates.lost)
    }

    /// Returns the numbers of acknowledged messages removed by retention, and lost before a sync.
    pub(super) fn removed(&self) -> (u64, u64) {
        let sent = self.lock();
        (sent.fates.removed, sent.fates.forgotten)
    }

    /// Counts how often each message feature was exercised.
    pub(super) fn feature_counts(&self) -> Vec<(&'static str, u64)> {
        let sent = self.lock();
        let pipelined = sent.pipelined.iter().filter(|id| sent.stored.contains_key(*id)).count();
        let stored =
            [("messages expired", sent.fates.expired), ("messages pipelined", pipelined as u64)];
        stored.into_iter().chain(self.history().work.clone()).collect()
    }

    /// Gives some topics minimal retention, and publishes to them for `age`.
    pub(super) async fn grow_old(self, age: Duration, seed: u64) {
        let mut dice = Draw::new(seed, AGING);
        let began = Instant::now();
        self.lock().trimmed = (0..AGED).map(topic).collect();
        let keep_little = ConfigPatch { retention_bytes: Some(Some(1)), ..ConfigPatch::default() };
        let mut wanted: BTreeSet<TopicName> = (0..AGED).map(topic).collect();
        for number in 0_u64.. {
            tokio::time::sleep(AGING_PAUSE).await;
            if began.elapsed() >= age {
                return;
            }
            let Some(machine) = self.crowd.pick(&mut dice) else { continue };
            configure(&machine, &mut wanted, &keep_little).await;
            let ids = (0..AGED).map(|at| (format!("old-{number}-{at}"), topic(at)));
            let (mut open, mut doubtful): (Vec<_>, _) = (ids.collect(), BTreeSet::new());
            self.lock().tried.extend(open.iter().map(|(id, _)| id.clone()));
            self.attempt(&machine, AGING, &mut open, &mut doubtful).await;
            self.lock().unknown.append(&mut doubtful);
        }
    }

    /// Whether a topic acknowledges messages before they are synced.
    pub(super) fn is_early(&self, topic: &TopicName) -> bool {
        self.lock().early.contains(topic)
    }

    /// Resolves at the next acknowledgement from a topic that acknowledges before syncing.
    pub(super) fn answered_early(&self) -> impl Future<Output = ()> + Send + 'static {
        self.early.clone().notified_owned()
    }

    /// Configures `count` topics to acknowledge messages once replicated, before they are synced.
    pub(super) async fn acknowledge_early(self, count: u64, seed: u64) {
        let durability = Some(Durability::Replicated);
        let early = ConfigPatch { durability, ..ConfigPatch::default() };
        let wanted: BTreeSet<TopicName> = (TOPICS - count..TOPICS).map(topic).collect();
        self.lock().early.clone_from(&wanted);
        self.keep(wanted, early, Draw::new(seed, EARLY)).await;
    }

    /// Configures `count` topics with a minimum ISR of one.
    pub(super) async fn go_on_alone(self, count: u64, seed: u64) {
        let alone = ConfigPatch { min_in_sync: Some(Some(1)), ..ConfigPatch::default() };
        self.keep((0..count).map(topic).collect(), alone, Draw::new(seed, ALONE)).await;
    }

    /// Enables compaction on half of the topics. Their messages have no key, so none is removed.
    pub(super) async fn compact(self, seed: u64) {
        let compacted = ConfigPatch { compaction: Some(true), ..ConfigPatch::default() };
        let wanted = (0..TOPICS).step_by(2).map(topic).collect();
        self.keep(wanted, compacted, Draw::new(seed, COMPACTING)).await;
    }

    /// Applies a configuration patch to topics, retrying until the workload stops.
    async fn keep(&self, mut wanted: BTreeSet<TopicName>, patch: ConfigPatch, mut dice: Draw) {
        while !wanted.is_empty() && !self.crowd.is_closed() {
            if let Some(machine) = self.crowd.pick(&mut dice) {
                configure(&machine, &mut wanted, &patch).await;
            }
            tokio::time::sleep(EARLY_PAUSE).await;
        }
    }

    /// Publishes until the workload stops.
    pub(super) async fn publish(
        self,
        client: u64,
        plan: Arc<ClusterPlan>,
        mut dice: Draw,
        mut attributes: Draw,
    ) {
        let pause_ms = plan.pause_ms;
        for number in 0_u64.. {
            tokio::time::sleep(Duration::from_millis(dice.range(1, pause_ms * 2))).await;
            if self.crowd.is_closed() {
                return;
            }
            let count = if dice.percent(30) { dice.range(2, BATCH_MAX) } else { 1 };
            let ids = (0..count).map(|at| format!("c{client}-{number}-{at}"));
            let mut open: Vec<(String, TopicName)> =
                ids.map(|id| (id, topic(dice.range(0, TOPICS - 1)))).collect();
            for (id, topic) in &open {
                self.register(id, topic, self.sample_terms(&plan, topic, &mut attributes));
            }
            self.begins(&open);
            // A message that is rejected on its only attempt must never appear in the log.
            let tries = if dice.percent(ONCE_PERCENT) { 1 } else { TRIES_MAX };
            let mut doubtful = BTreeSet::new();
            for _ in 0..tries {
                let Some(machine) = self.crowd.pick(&mut dice) else { break };
                self.attempt(&machine, client, &mut open, &mut doubtful).await;
                if open.is_empty() {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(dice.range(10, 500))).await;
            }
            self.gives_up(open, &doubtful);
        }
    }

    /// Records that a publisher starts on these messages.
    pub(super) fn begins(&self, open: &[(String, TopicName)]) {
        let mut sent = self.lock();
        sent.busy += 1;
        sent.tried.extend(open.iter().map(|(id, _)| id.clone()));
    }

    /// Records that a publisher has finished. Each pending message was either rejected on every
    /// attempt or has an unknown outcome.
    pub(super) fn gives_up(&self, open: Vec<(String, TopicName)>, doubtful: &BTreeSet<String>) {
        let mut sent = self.lock();
        sent.busy -= 1;
        for (id, _) in open {
            let _ = match doubtful.contains(&id) {
                true => sent.unknown.insert(id),
                false => sent.refused.insert(id),
            };
        }
    }

    /// Sends the pending messages once, and removes the acknowledged ones from the list.
    pub(super) async fn attempt(
        &self,
        machine: &Machine,
        client: u64,
        open: &mut Vec<(String, TopicName)>,
        doubtful: &mut BTreeSet<String>,
    ) {
        let Some(node) = machine.handle() else { return };
        let items = open.iter().map(|(id, topic)| self.submission(client, id, topic)).collect();
        self.record_responses(machine, node.publish_batch(items), open, doubtful).await;
    }

    /// Awaits one response for each pending message, and removes the acknowledged ones from the
    /// list.
    async fn record_responses(
        &self,
        machine: &Machine,
        answered: impl Future<Output = Vec<Response>>,
        open: &mut Vec<(String, TopicName)>,
        doubtful: &mut BTreeSet<String>,
    ) {
        let (touched, asked) = (machine.touched(), Instant::now());
        let outcomes = match tokio::time::timeout(ANSWER_WAIT, answered).await {
            Ok(outcomes) => outcomes,
            Err(_) => {
                if machine.touched() == touched {
                    let detail = format!("machine {} did not respond to a publish", machine.number);
                    self.findings.violated("EveryRequestResolves", detail);
                }
                vec![Response::Unknown; open.len()]
            }
        };
        check_batch(open, &outcomes, &self.findings);
        let number = machine.number;
        let mut sent = self.lock();
        for ((id, topic), outcome) in std::mem::take(open).into_iter().zip(outcomes) {
            match outcome {
                Response::Published { partition, offset, .. } => {
                    self.watch.client(&format!("machine {number}: {id} at {partition}/{offset}"));
                    if sent.early.contains(&topic) {
                        self.early.notify_waiters();
                    } else {
                        // An unsynced message may be lost, and stored later by a delayed attempt.
                        self.mark_stored(&id);
                    }
                    sent.stored.insert(id, ((topic, partition, offset), asked));
                }
                Response::Refused(_) => open.push((id, topic)),
                Response::Unknown
                | Response::Batch(_)
                | Response::Fetched { .. }
                | Response::Trimmed { .. }
                | Response::Pulled(_)
                | Response::Settled { .. }
                | Response::Available(_)
                | Response::Described(_) => {
                    doubtful.insert(id.clone());
                    open.push((id, topic));
                }
            }
        }
    }

    /// Starts publishing one message to every topic, through random machines, until it is
    /// acknowledged.
    pub(super) fn probe(&self, name: &'static str, seed: u64) -> Arc<Probe> {
        let probe = Arc::new(Probe { begun: Instant::now(), took: Mutex::default() });
        for number in 0..TOPICS {
            let (mail, probe) = (self.clone(), probe.clone());
            let mut dice = Draw::new(seed, PROBES + number);
            tokio::spawn(async move {
                let mut open = vec![(format!("{name}-{number}"), topic(number))];
                mail.lock().tried.insert(open[0].0.clone());
                let mut doubtful = BTreeSet::new();
                while !open.is_empty() {
                    let all = mail.crowd.all();
                    let machine = &all[dice.range(0, all.len() as u64 - 1) as usize];
                    mail.attempt(machine, PROBES, &mut open, &mut doubtful).await;
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                probe.lock().push(probe.begun.elapsed());
            });
        }
        probe
    }
}

/// Applies a configuration patch to the topics in `wanted`, and removes those that succeed.
async fn configure(machine: &Machine, wanted: &mut BTreeSet<TopicName>, patch: &ConfigPatch) {
    let Some(node) = machine.handle() else { return };
    for name in wanted.clone() {
        let (topic, patch) = (name.clone(), patch.clone());
        let ask = ControlRequest::ConfigureTopic { name: topic, patch, reset: false };
        let asked = tokio::time::timeout(ANSWER_WAIT, node.control(ask)).await;
        if matches!(asked, Ok(ControlResponse::Done)) {
            wanted.remove(&name);
        }
    }
}

/// Returns the name of a workload topic.
pub(super) fn topic(number: u64) -> TopicName {
    format!("mail.{number}").parse().expect("the topic name is valid")
}
