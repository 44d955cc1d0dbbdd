//! Subscribers that pull through any node and then ack, nack or drop their messages, and the final
//! check that each subscription has received all messages of its topics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::broker::log::Message;
use sprawl_core::broker::request::{
    AckToken, Delivered, PrefetchOptions, Request, Response, Settlement,
};
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::cluster::topic::dead_letters;
use sprawl_core::ids::{Epoch, Offset, PartitionId, SubscriptionId, TopicName};
use sprawl_core::state_machine::InvariantViolation;
use sprawl_io::handle::NodeHandle;

use super::attributes::now_ms;
use super::deliveries::{Pull, core_filter};
use super::reading::fetch;
use super::{MessageHistory, RESPONSE_TIMEOUT, topic};
use crate::invariants::{Confirmation, MessagePosition, PullContext, SubscriptionHistory};
use crate::plan::SimRng;
use crate::worlds::cluster::machine::{Machine, MachineState};
use crate::worlds::cluster::native::{SoleLeaders, sole_leaders};
use crate::worlds::cluster::subscribers::ClusterSubscriber;

/// Longest time that a pull waits for a message.
const WAIT_MS: u64 = 1_000;
/// Backoff after a failed request or an empty pull.
const PAUSE: Duration = Duration::from_millis(200);
/// Size of a pull after healing, when the client catches up.
const CATCH_UP: usize = 500;
/// Delivery limit for plans that do not set one.
const MAX_DELIVER: u32 = 5;
/// Size of a fetch of dead letters.
const PAGE: usize = 500;
/// Minimum number of deliveries for a run to count as a test of subscriptions.
const DELIVERED_MIN: u64 = 10;
/// Approximate time after which a node abandons a pull that it has forwarded.
const FORWARDED_PULL_MS: u64 = 4_900;
/// Longest time for which a leader may keep working on an abandoned pull.
const ABANDONED_PULL_MS: u64 = 45_000;

/// Dead-lettered messages, each as its subscription and its original position.
type DeadLettered = BTreeSet<(String, MessagePosition)>;

/// All subscriptions of a run. Clones share the state.
#[derive(Clone)]
pub(crate) struct Subscribers {
    messages: MessageHistory,
    began: tokio::time::Instant,
    has_object_store: bool,
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    subscriptions: BTreeMap<String, SubscriptionHistory>,
    topics: BTreeMap<String, BTreeSet<TopicName>>,
    counts: SubscriberCounts,
    finished: bool,
}

/// Delivery statistics of all subscriptions.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SubscriberCounts {
    /// Subscriptions whose creation was acknowledged.
    pub(crate) created: u64,
    /// Deliveries, redeliveries, and successful acknowledgements.
    pub(crate) delivered: u64,
    pub(crate) redelivered: u64,
    pub(crate) acked: u64,
    /// Nacked messages, and dead letters.
    pub(crate) nacked: u64,
    pub(crate) dead_lettered: u64,
    /// Undelivered messages that are exempt from delivery because their partition had an election
    /// on trust (of a possibly incomplete replica).
    pub(crate) exempt: u64,
    /// 1 if the run had too few deliveries to prove anything, otherwise 0.
    pub(crate) vacuous: u64,
}

impl Subscribers {
    pub(crate) fn new(
        messages: MessageHistory,
        began: tokio::time::Instant,
        has_object_store: bool,
    ) -> Self {
        Self { messages, began, has_object_store, inner: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    /// Returns the delivery statistics; all zero if there are no subscriptions.
    pub(crate) fn counts(&self) -> SubscriberCounts {
        let inner = self.lock();
        let sum = |of: fn(&SubscriptionHistory) -> u64| inner.subscriptions.values().map(of).sum();
        let delivered = sum(|one| one.deliveries.values().map(|got| got.count).sum());
        SubscriberCounts {
            created: sum(|one| u64::from(one.attempted_before.is_some())),
            delivered,
            redelivered: sum(|one| one.redeliveries),
            acked: sum(|one| one.acked),
            vacuous: u64::from(!inner.subscriptions.is_empty() && delivered < DELIVERED_MIN),
            ..inner.counts
        }
    }

    /// Subscribes, and receives until the run is over.
    pub(crate) async fn subscribe(self, number: usize, plan: ClusterSubscriber, rng: SimRng) {
        tokio::time::sleep(Duration::from_millis(plan.at_ms)).await;
        let name = format!("s{number}");
        let max_deliver = u64::from(plan.max_deliver.unwrap_or(MAX_DELIVER));
        let delivered = SubscriptionHistory {
            latest: plan.latest,
            max_deliver,
            prefetches: plan.prefetches,
            ..SubscriptionHistory::default()
        };
        {
            let topics = plan.topics.iter().map(|&number| topic(number)).collect();
            let mut inner = self.lock();
            inner.subscriptions.insert(name.clone(), delivered);
            inner.topics.insert(name.clone(), topics);
        }
        self.messages.register_subscription(&name, &plan);
        let id = name.parse().expect("the subscription name is valid");
        let mut client =
            SubscriberClient { shared: self, name, id, plan, rng, overlaps_until_ms: 0 };
        client.create_subscription().await;
        while !client.shared.lock().finished {
            let batch = client.pull().await;
            match batch.is_empty() {
                true => tokio::time::sleep(PAUSE).await,
                false => client.process(batch).await,
            }
        }
    }

    /// Returns the context of a pull that was sent at `asked_ms`.
    fn pull_context(
        &self,
        partition: PartitionId,
        asked_ms: u64,
        leaders: &SoleLeaders,
    ) -> PullContext {
        let view = self.messages.observer.newest_view();
        let epoch = view.partitions.get(&partition).map_or(Epoch(1), |known| known.epoch);
        PullContext { asked_ms, epoch: epoch.0, leader: leaders.get(&partition).copied() }
    }

    fn sole_leaders(&self) -> SoleLeaders {
        let is_subscribed = |topic: &TopicName| topic.as_str().starts_with("mail.");
        sole_leaders(&self.messages.endpoints, &self.messages.observer, is_subscribed)
    }

    /// Returns the read-back messages that subscriptions have not settled, each with the invariant
    /// that it violates. An undelivered message of an early-acknowledging topic is exempt if it was
    /// published before an election on trust.
    fn outstanding(&self, dead_lettered: &DeadLettered) -> Vec<(&'static str, String)> {
        let sent = self.messages.lock();
        let mut inner = self.lock();
        let mut outstanding = Vec::new();
        let mut exempt = 0;
        let findings = &self.messages.findings;
        for (name, one) in &inner.subscriptions {
            let topics = &inner.topics[name];
            for ((topic, partition), messages) in &sent.found {
                if !topics.contains(topic) {
                    continue;
                }
                let trusted_at = sent.trusted.get(&(topic.clone(), *partition));
                let trusted_at = if sent.early.contains(topic) { trusted_at } else { None };
                // Retention goes on after the read-back.
                let start = findings.lock().watched.start(topic, *partition);
                for (id, &offset) in messages.iter().filter(|(_, offset)| **offset >= start) {
                    let position = (topic.clone(), *partition, offset);
                    let is_logged = || findings.lock().watched.is_settled(name, &position);
                    let Some(invariant) = one.outstanding(&position, id, is_logged) else {
                        continue;
                    };
                    if !self.messages.wants(name, id) {
                        continue;
                    }
                    let count =
                        one.deliveries.get(&(position.clone(), id.clone())).map_or(0, |g| g.count);
                    if dead_lettered.contains(&(name.clone(), position)) {
                        continue;
                    }
                    // The subscription's start position may have been lost before it was synced.
                    let is_older = |at: &Duration| self.messages.was_sent_by(id, *at);
                    if count == 0 && one.latest && trusted_at.is_some_and(is_older) {
                        exempt += 1;
                        continue;
                    }
                    let detail = format!(
                        "{name}: {id} of '{topic}' at {partition}/{offset} is unacknowledged \
                         after {count} deliveries"
                    );
                    outstanding.push((invariant, detail));
                }
            }
            if one.attempted_before.is_none() {
                outstanding.push(("GroupsDrain", format!("subscription {name} was never created")));
            }
        }
        inner.counts.exempt = exempt;
        inner.counts.dead_lettered = dead_lettered.len() as u64;
        outstanding
    }

    /// Reads the dead letters that are currently readable.
    async fn read_dead_letters(&self, node: &NodeHandle) -> DeadLettered {
        let topics: BTreeSet<_> = self.lock().topics.values().flatten().cloned().collect();
        let dead_letter_topics: BTreeSet<TopicName> =
            topics.iter().filter_map(dead_letters).collect();
        let mut dead_lettered = DeadLettered::new();
        let view = node.view();
        for one in view.partitions.values().filter(|one| dead_letter_topics.contains(&one.topic)) {
            let mut from = Offset(0);
            loop {
                let request = fetch(&one.topic, one.number, from, PAGE, Duration::ZERO);
                let response = tokio::time::timeout(RESPONSE_TIMEOUT, node.request(request)).await;
                let Ok(Response::Fetched { records, next, end, .. }) = response else { break };
                dead_lettered
                    .extend(records.iter().filter_map(|record| self.messages.dead_letter(record)));
                if next >= end {
                    break;
                }
                from = next;
            }
        }
        dead_lettered
    }

    /// Returns whether all subscriptions are drained, and stops the clients if they are or if
    /// `is_last` is set. With `is_last`, reports outstanding messages as violations. The result is
    /// not checked again, because an exempt message may still be delivered later.
    pub(crate) async fn check_drained(&self, node: &NodeHandle, is_last: bool) -> bool {
        let dead_lettered = self.read_dead_letters(node).await;
        let outstanding = self.outstanding(&dead_lettered);
        let count = outstanding.len();
        self.lock().finished = count == 0 || is_last;
        if is_last {
            for (invariant, detail) in outstanding {
                let detail = format!("{detail} ({count} in total)");
                self.messages.findings.violated(invariant, detail);
            }
        }
        count == 0
    }
}

/// The client of one subscription.
struct SubscriberClient {
    shared: Subscribers,
    name: String,
    id: SubscriptionId,
    plan: ClusterSubscriber,
    rng: SimRng,
    /// Time until which this client's pulls may overlap an abandoned pull that a leader is still
    /// serving.
    overlaps_until_ms: u64,
}

impl SubscriberClient {
    /// Whether the faults are healed, after which the client catches up.
    fn is_healed(&self) -> bool {
        self.shared.messages.endpoints.is_closed()
    }

    /// Picks a random machine. Returns `None` if it is not running or has left.
    fn pick_machine(&mut self) -> Option<(Machine, NodeHandle)> {
        let mut all = self.shared.messages.endpoints.all();
        // A client that catches up avoids those that have left. Each nack that it lost there would
        // cost a whole lease, and a poison message needs many.
        let is_member = |machine: &Machine| machine.state() != MachineState::Gone;
        if self.is_healed() && all.iter().any(is_member) {
            all.retain(is_member);
        }
        let machine = all[self.rng.range(0, all.len() as u64 - 1) as usize].clone();
        let node = machine.handle()?;
        is_member(&machine).then_some((machine, node))
    }

    /// Creates the subscription, retrying until that succeeds.
    async fn create_subscription(&mut self) {
        while !self.shared.lock().finished {
            let Some((_, node)) = self.pick_machine() else {
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            let delivery = DeliveryPatch {
                ack_wait: Some(Duration::from_millis(self.plan.ack_wait_ms)),
                max_deliver: Some(self.plan.max_deliver.unwrap_or(MAX_DELIVER)),
                filter: self.plan.filter.as_ref().map(core_filter),
                ..DeliveryPatch::default()
            };
            let request = ControlRequest::Subscribe {
                id: self.id.clone(),
                topics: self.plan.topics.iter().map(|&number| topic(number).into()).collect(),
                from: if self.plan.latest { StartFrom::Latest } else { StartFrom::Earliest },
                delivery,
            };
            let response = tokio::time::timeout(RESPONSE_TIMEOUT, node.control(request)).await;
            if let Ok(ControlResponse::Subscribed { .. }) = response {
                let before = Some(self.shared.messages.lock().attempted.clone());
                let mut inner = self.shared.lock();
                inner
                    .subscriptions
                    .get_mut(&self.name)
                    .expect("the subscription is registered")
                    .attempted_before = before;
                return self
                    .shared
                    .messages
                    .observer
                    .log_client(&format!("{}: subscribed", self.name));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Sends a request to a random node, which must respond unless a fault affects it.
    async fn request(&mut self, request: Request) -> Option<Response> {
        let (machine, node) = self.pick_machine()?;
        let disruptions = machine.disruptions();
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, node.request(request)).await;
        if response.is_err() && machine.disruptions() == disruptions {
            let detail = format!("machine {} did not respond to a subscriber", machine.number);
            self.shared.messages.findings.violated("EveryRequestResolves", detail);
        }
        response.ok()
    }

    /// Like `request`, and also returns the leaders that had no rival while it was under way.
    async fn request_of_leaders(&mut self, request: Request) -> (Option<Response>, SoleLeaders) {
        let mut leaders = self.shared.sole_leaders();
        let response = self.request(request).await;
        let still = self.shared.sole_leaders();
        leaders.retain(|partition, epoch| still.get(partition) == Some(epoch));
        (response, leaders)
    }

    /// Pulls a batch of messages, and checks each delivery.
    async fn pull(&mut self) -> Vec<Delivered> {
        let count_max = if self.is_healed() { CATCH_UP } else { self.plan.max as usize };
        let wait = Duration::from_millis(self.rng.range(0, WAIT_MS));
        let subscription = self.id.clone();
        let asked_ms = self.shared.now_ms();
        let pull = self.shared.messages.begin_pull(now_ms() < self.overlaps_until_ms);
        let request = if self.plan.prefetches {
            Request::Pull {
                subscription,
                count_max,
                wait,
                received: Vec::new(),
                prefetch: Some(PrefetchOptions::default()),
            }
        } else {
            Request::pull(subscription, count_max, wait)
        };
        let (response, leaders) = self.request_of_leaders(request).await;
        // An abandoned pull releases its messages if its client has timed out, or if it fails to
        // read them from the object store. They then follow those of later pulls.
        let took_ms = self.shared.now_ms() - asked_ms;
        let is_abandoned =
            took_ms >= FORWARDED_PULL_MS || matches!(response, Some(Response::Unknown));
        if is_abandoned && (self.shared.has_object_store || response.is_none()) {
            self.overlaps_until_ms = now_ms() + ABANDONED_PULL_MS;
        }
        let Some(Response::Pulled(batch)) = response else { return Vec::new() };
        for one in &batch {
            let pulled = self.shared.pull_context(one.token.partition, asked_ms, &leaders);
            self.on_delivery(one, batch.len(), pulled, &pull);
        }
        batch
    }

    /// Checks a delivery: NoPhantom, NoCorruptByteServed, CommittedIsImmutable, and the rules of
    /// the subscription.
    fn on_delivery(&self, one: &Delivered, batch_size: usize, pulled: PullContext, pull: &Pull) {
        let messages = &self.shared.messages;
        let mut found = BTreeMap::new();
        messages.check_delivery(&self.name, one, pull, &mut found);
        for (id, offset) in &found {
            if !messages.lock().attempted.contains(id) {
                messages.findings.violated(
                    "NoPhantom",
                    format!("{} received {id}, which was never published", self.name),
                );
            }
            let position = (one.topic.clone(), one.partition, *offset);
            let attempt = one.token.attempt_number();
            messages.observer.log_client_in(
                &one.topic,
                one.partition,
                &format!("{}: {id} at {}/{offset}, attempt {attempt}", self.name, one.partition),
            );
            let mut inner = self.shared.lock();
            let delivered =
                inner.subscriptions.get_mut(&self.name).expect("the subscription is registered");
            let checked =
                delivered.receive(position, id, pulled).and(delivered.check_attempt(id, attempt));
            let checked = checked.and(delivered.check_prefetch(one.token, batch_size, pulled));
            if let Err(InvariantViolation { invariant, detail }) = checked {
                messages.findings.violated(invariant, format!("{}: {detail}", self.name));
            }
        }
        messages.lock().on_read(&one.topic, one.partition, found, &messages.findings);
    }

    /// Processes a batch as the plan says: acks, nacks, dead-letters or drops its messages.
    async fn process(&mut self, batch: Vec<Delivered>) {
        let (poison, batch): (Vec<_>, Vec<_>) =
            batch.into_iter().partition(|one| self.shared.messages.is_poison(&one.record));
        let mut nacked: Vec<_> = poison.iter().map(|one| one.token).collect();
        if self.is_healed() {
            self.acknowledge(batch).await;
            return self.nack(nacked, None, false).await;
        }
        if self.plan.work_ms > 0 {
            let work = Duration::from_millis(self.rng.range(0, self.plan.work_ms));
            tokio::time::sleep(work).await;
        }
        if self.rng.chance(self.plan.forgets_percent) {
            return;
        }
        let mut good = Vec::new();
        let mut rejected = Vec::new();
        for one in batch {
            match self.rng.chance(self.plan.nacks_percent) {
                true => nacked.push(one.token),
                false if self.rng.chance(self.plan.rejects_percent) => rejected.push(one.token),
                false => good.push(one),
            }
        }
        self.acknowledge(good).await;
        if !nacked.is_empty() {
            let pause = self.plan.nack_delay_ms;
            let delay = (pause > 0).then(|| Duration::from_millis(self.rng.range(1, pause)));
            self.nack(nacked, delay, false).await;
        }
        self.nack(rejected, None, true).await;
    }

    async fn nack(&mut self, tokens: Vec<AckToken>, delay: Option<Duration>, dead_letter: bool) {
        if tokens.is_empty() {
            return;
        }
        if let Some(history) = self.shared.lock().subscriptions.get_mut(&self.name) {
            history.nacked.extend(tokens.iter().map(|token| (token.partition, token.offset)));
        }
        let subscription = self.id.clone();
        let settlement = Settlement::Nack { delay, dead_letter };
        let response = self.request(Request::Settle { subscription, tokens, settlement }).await;
        if let Some(Response::Settled { count, .. }) = response {
            self.shared.lock().counts.nacked += u64::from(count);
        }
    }

    async fn acknowledge(&mut self, batch: Vec<Delivered>) {
        if batch.is_empty() {
            return;
        }
        let tokens = batch.iter().map(|one| one.token).collect();
        let subscription = self.id.clone();
        let settlement = Settlement::Ack;
        let request = Request::Settle { subscription, tokens, settlement };
        let (response, leaders) = self.request_of_leaders(request).await;
        let now_ms = self.shared.now_ms();
        let is_unclear = matches!(response, None | Some(Response::Unknown));
        let (at_ms, expired) = if let Some(Response::Settled { expired, .. }) = response {
            (Some(now_ms), expired)
        } else if is_unclear {
            (None, Vec::new())
        } else {
            // The request was rejected, so nothing was acknowledged.
            return;
        };
        let taken = at_ms.is_some();
        let of = batch.len();
        self.shared
            .messages
            .observer
            .log_client(&format!("{}: acknowledged {of}: {taken}", self.name));
        let mut inner = self.shared.lock();
        let delivered =
            inner.subscriptions.get_mut(&self.name).expect("the subscription is registered");
        for one in batch.iter().filter(|one| !expired.contains(&one.token)) {
            let Ok(Some(Message { id: Some(id), .. })) = one.record.message() else { continue };
            let position = (one.topic.clone(), one.partition, one.record.header().offset);
            let leader = leaders.get(&one.token.partition).copied();
            let confirmed = at_ms.map(|at_ms| Confirmation { at_ms, leader });
            delivered.on_acknowledged(position, id.as_str(), confirmed);
        }
    }
}
