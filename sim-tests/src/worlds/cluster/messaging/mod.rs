//! The message workload: clients that publish through any node, and the history of every message.
//!
//! An acknowledged message may be lost only if the disks of its whole ISR were destroyed. The
//! partition then has no leader, and its messages are not expected in the read-back.

mod attributes;
mod backlog;
mod deliveries;
mod pipeline;
mod purging;
mod reading;
mod restored;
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

pub(super) use attributes::build_request;
pub(super) use reading::{describe_partition, fetch};
pub(super) use subscribing::{SubscriberCounts, Subscribers};

use super::endpoints::Endpoints;
use super::machine::Machine;
use super::observer::ClusterObserver;
use super::plan::ClusterPlan;
use crate::history::History;
use crate::invariants::{Findings, PublishHistory, check_batch};
use crate::plan::SimRng;
use crate::time::elapsed;

/// Number of topics that the workload uses.
pub(super) const TOPICS: u64 = 6;
/// Number of topics with minimal retention, in runs with an aging phase.
const AGED_TOPICS: u64 = 3;
/// Interval between two messages to each minimal-retention topic during the aging phase.
const AGING_PAUSE: Duration = Duration::from_secs(4);
/// RNG stream and `Source` of the publisher in the aging phase.
const AGING_STREAM: u64 = 41_000;
/// RNG stream of the client that enables early acknowledgement.
const EARLY_ACK_STREAM: u64 = 42_000;
/// RNG stream of the client that enables compaction.
const COMPACTION_STREAM: u64 = 44_000;
/// RNG stream of the client that lowers the minimum ISR.
const MIN_ISR_STREAM: u64 = 45_000;
const CONFIGURE_BACKOFF: Duration = Duration::from_millis(200);
/// Maximum number of messages in a batch.
const BATCH_MAX: u64 = 8;
/// Maximum number of attempts per message, all with the same id.
const ATTEMPTS_MAX: usize = 4;
/// Percentage of messages or batches that are not retried.
const ONCE_PERCENT: u64 = 50;
/// Time within which a node that no fault affects must respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// First RNG stream, and the `Source`, of the probe publishers.
const PROBE_STREAM: u64 = 40_000;

/// Runs the publishers and readers, and records the outcome of every message. Clones share the
/// state.
#[derive(Clone)]
pub(super) struct MessageHistory {
    endpoints: Endpoints,
    findings: Findings,
    observer: ClusterObserver,
    /// Notified when a message that may be unsynced is acknowledged.
    early_ack: Arc<Notify>,
    inner: Arc<Mutex<PublishHistory>>,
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

    /// Returns the time that the probe took, or `None` until every topic has acknowledged its
    /// message.
    pub(super) fn took(&self) -> Option<Duration> {
        let took = self.lock();
        if took.len() as u64 != TOPICS {
            return None;
        }
        Some(took.iter().copied().max().unwrap_or_default())
    }
}

impl MessageHistory {
    pub(super) fn new(endpoints: Endpoints, findings: Findings, observer: ClusterObserver) -> Self {
        (0..TOPICS).for_each(|number| findings.lock().watched.watch(topic(number)));
        let (early, inner, history) = Default::default();
        Self { endpoints, findings, observer, early_ack: early, inner, history }
    }

    fn lock(&self) -> MutexGuard<'_, PublishHistory> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number of messages read while the workload was running.
    pub(super) fn observed(&self) -> u64 {
        self.lock().seen.len() as u64
    }

    /// Returns the numbers of messages acknowledged, read back, and lost with their disks.
    pub(super) fn counts(&self) -> (u64, u64, u64) {
        let sent = self.lock();
        (sent.stored.len() as u64, sent.outcomes.read, sent.outcomes.lost)
    }

    /// Returns the numbers of acknowledged messages removed by retention, and lost before a sync.
    pub(super) fn removed(&self) -> (u64, u64) {
        let sent = self.lock();
        (sent.outcomes.removed, sent.outcomes.lost_unsynced)
    }

    /// Counts how often each message feature was exercised.
    pub(super) fn feature_counts(&self) -> Vec<(&'static str, u64)> {
        let sent = self.lock();
        let pipelined = sent.pipelined.iter().filter(|id| sent.stored.contains_key(*id)).count();
        let stored =
            [("messages expired", sent.outcomes.expired), ("messages pipelined", pipelined as u64)];
        stored.into_iter().chain(self.history().activity.clone()).collect()
    }

    /// Gives some topics minimal retention, and publishes to them for `age`.
    pub(super) async fn run_aging_phase(self, age: Duration, seed: u64) {
        let mut rng = SimRng::new(seed, AGING_STREAM);
        let began = Instant::now();
        let mut wanted: BTreeSet<TopicName> = (0..AGED_TOPICS).map(topic).collect();
        self.lock().trimmed.clone_from(&wanted);
        self.lock().aged.clone_from(&wanted);
        let min_retention =
            ConfigPatch { retention_bytes: Some(Some(1)), ..ConfigPatch::default() };
        for number in 0_u64.. {
            tokio::time::sleep(AGING_PAUSE).await;
            if began.elapsed() >= age {
                return;
            }
            let Some(machine) = self.endpoints.pick(&mut rng) else { continue };
            configure(&machine, &mut wanted, &min_retention).await;
            let ids = (0..AGED_TOPICS).map(|at| (format!("old-{number}-{at}"), topic(at)));
            let mut pending: Vec<_> = ids.collect();
            let mut uncertain = BTreeSet::new();
            self.lock().attempted.extend(pending.iter().map(|(id, _)| id.clone()));
            self.attempt(&machine, AGING_STREAM, &mut pending, &mut uncertain).await;
            self.lock().unknown.append(&mut uncertain);
        }
    }

    /// Whether a topic acknowledges messages before they are synced.
    pub(super) fn acks_early(&self, topic: &TopicName) -> bool {
        self.lock().early.contains(topic)
    }

    /// Resolves at the next acknowledgement from a topic that acknowledges before syncing.
    pub(super) fn next_early_ack(&self) -> impl Future<Output = ()> + Send + 'static {
        self.early_ack.clone().notified_owned()
    }

    /// Configures `count` topics to acknowledge messages once replicated, before they are synced.
    pub(super) async fn enable_early_ack(self, count: u64, seed: u64) {
        let durability = Some(Durability::Replicated);
        let early = ConfigPatch { durability, ..ConfigPatch::default() };
        let wanted: BTreeSet<TopicName> = (TOPICS - count..TOPICS).map(topic).collect();
        self.lock().early.clone_from(&wanted);
        self.configure_with_retry(wanted, early, SimRng::new(seed, EARLY_ACK_STREAM)).await;
    }

    /// Configures `count` topics with a minimum ISR of one.
    pub(super) async fn lower_min_isr(self, count: u64, seed: u64) {
        let alone = ConfigPatch { min_in_sync: Some(Some(1)), ..ConfigPatch::default() };
        self.configure_with_retry(
            (0..count).map(topic).collect(),
            alone,
            SimRng::new(seed, MIN_ISR_STREAM),
        )
        .await;
    }

    /// Enables compaction on half of the topics. Their messages have no key, so none is removed.
    pub(super) async fn enable_compaction(self, seed: u64) {
        let compacted = ConfigPatch { compaction: Some(true), ..ConfigPatch::default() };
        let wanted = (0..TOPICS).step_by(2).map(topic).collect();
        self.configure_with_retry(wanted, compacted, SimRng::new(seed, COMPACTION_STREAM)).await;
    }

    /// Applies a configuration patch to topics, retrying until the workload stops.
    async fn configure_with_retry(
        &self,
        mut wanted: BTreeSet<TopicName>,
        patch: ConfigPatch,
        mut rng: SimRng,
    ) {
        while !wanted.is_empty() && !self.endpoints.is_closed() {
            if let Some(machine) = self.endpoints.pick(&mut rng) {
                configure(&machine, &mut wanted, &patch).await;
            }
            tokio::time::sleep(CONFIGURE_BACKOFF).await;
        }
    }

    /// Publishes until the workload stops.
    pub(super) async fn publish(
        self,
        client: u64,
        plan: Arc<ClusterPlan>,
        mut rng: SimRng,
        mut attributes: SimRng,
    ) {
        let pause_ms = plan.pause_ms;
        for number in 0_u64.. {
            tokio::time::sleep(Duration::from_millis(rng.range(1, pause_ms * 2))).await;
            if self.endpoints.is_closed() {
                return;
            }
            let count = if rng.percent(30) { rng.range(2, BATCH_MAX) } else { 1 };
            let ids = (0..count).map(|at| format!("c{client}-{number}-{at}"));
            let mut pending: Vec<(String, TopicName)> =
                ids.map(|id| (id, topic(rng.range(0, TOPICS - 1)))).collect();
            for (id, topic) in &pending {
                self.register(id, topic, self.sample_attributes(&plan, topic, &mut attributes));
            }
            self.begin_publish(&pending);
            // A message that is rejected on its only attempt must never appear in the log.
            let attempts = if rng.percent(ONCE_PERCENT) { 1 } else { ATTEMPTS_MAX };
            let mut uncertain = BTreeSet::new();
            for _ in 0..attempts {
                let Some(machine) = self.endpoints.pick(&mut rng) else { break };
                self.attempt(&machine, client, &mut pending, &mut uncertain).await;
                if pending.is_empty() {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(rng.range(10, 500))).await;
            }
            self.end_publish(pending, &uncertain);
        }
    }

    /// Records that a publisher is about to make its first attempt with the `pending` messages.
    pub(super) fn begin_publish(&self, pending: &[(String, TopicName)]) {
        let mut sent = self.lock();
        sent.busy += 1;
        sent.attempted.extend(pending.iter().map(|(id, _)| id.clone()));
    }

    /// Records that a publisher has finished. Each pending message was either rejected on every
    /// attempt or has an unknown outcome.
    pub(super) fn end_publish(
        &self,
        pending: Vec<(String, TopicName)>,
        uncertain: &BTreeSet<String>,
    ) {
        let mut sent = self.lock();
        sent.busy -= 1;
        for (id, _) in pending {
            let _ = match uncertain.contains(&id) {
                true => sent.unknown.insert(id),
                false => sent.rejected.insert(id),
            };
        }
    }

    /// Sends the pending messages once, and removes the acknowledged ones from the list.
    pub(super) async fn attempt(
        &self,
        machine: &Machine,
        client: u64,
        pending: &mut Vec<(String, TopicName)>,
        uncertain: &mut BTreeSet<String>,
    ) {
        let Some(node) = machine.handle() else { return };
        let items =
            pending.iter().map(|(id, topic)| self.publish_request(client, id, topic)).collect();
        self.record_responses(machine, node.publish_batch(items), pending, uncertain).await;
    }

    /// Awaits one response for each pending message, and removes the acknowledged ones from the
    /// list.
    async fn record_responses(
        &self,
        machine: &Machine,
        responses: impl Future<Output = Vec<Response>>,
        pending: &mut Vec<(String, TopicName)>,
        uncertain: &mut BTreeSet<String>,
    ) {
        let disruptions = machine.disruptions();
        let sent_at = elapsed();
        let outcomes = match tokio::time::timeout(RESPONSE_TIMEOUT, responses).await {
            Ok(outcomes) => outcomes,
            Err(_) => {
                if machine.disruptions() == disruptions {
                    let detail = format!("machine {} did not respond to a publish", machine.number);
                    self.findings.violated("EveryRequestResolves", detail);
                }
                vec![Response::Unknown; pending.len()]
            }
        };
        check_batch(pending, &outcomes, &self.findings);
        let number = machine.number;
        let mut sent = self.lock();
        for ((id, topic), outcome) in std::mem::take(pending).into_iter().zip(outcomes) {
            match outcome {
                Response::Published { partition, offset, .. } => {
                    self.observer.log_client_in(
                        &topic,
                        partition,
                        &format!("machine {number}: {id} at {partition}/{offset}"),
                    );
                    if sent.early.contains(&topic) {
                        self.early_ack.notify_waiters();
                    } else {
                        // An unsynced message may be lost, and stored later by a delayed attempt.
                        self.mark_stored(&id);
                    }
                    sent.stored.insert(id, ((topic, partition, offset), sent_at));
                }
                Response::Refused(_) => pending.push((id, topic)),
                Response::Unknown
                | Response::Batch(_)
                | Response::Fetched { .. }
                | Response::Trimmed { .. }
                | Response::Command(_)
                | Response::Pulled(_)
                | Response::Settled { .. }
                | Response::Available(_)
                | Response::Described(_) => {
                    uncertain.insert(id.clone());
                    pending.push((id, topic));
                }
            }
        }
    }

    /// Starts a writability probe: publishes one message to every topic, retrying through random
    /// machines until each is acknowledged.
    pub(super) fn probe(&self, name: &'static str, seed: u64) -> Arc<Probe> {
        let probe = Arc::new(Probe { begun: Instant::now(), took: Mutex::default() });
        for number in 0..TOPICS {
            let messages = self.clone();
            let probe = probe.clone();
            let mut rng = SimRng::new(seed, PROBE_STREAM + number);
            tokio::spawn(async move {
                let mut pending = vec![(format!("{name}-{number}"), topic(number))];
                messages.lock().attempted.insert(pending[0].0.clone());
                let mut uncertain = BTreeSet::new();
                while !pending.is_empty() {
                    let all = messages.endpoints.all();
                    let machine = &all[rng.range(0, all.len() as u64 - 1) as usize];
                    messages.attempt(machine, PROBE_STREAM, &mut pending, &mut uncertain).await;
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
        let topic = name.clone();
        let patch = patch.clone();
        let request = ControlRequest::ConfigureTopic { name: topic, patch, reset: false };
        let sent_at = tokio::time::timeout(RESPONSE_TIMEOUT, node.control(request)).await;
        if matches!(sent_at, Ok(ControlResponse::Done)) {
            wanted.remove(&name);
        }
    }
}

/// Returns the name of a workload topic.
pub(super) fn topic(number: u64) -> TopicName {
    format!("mail.{number}").parse().expect("the topic name is valid")
}
