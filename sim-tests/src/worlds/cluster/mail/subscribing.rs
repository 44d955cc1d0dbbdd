//! Subscribers that pull through any node and then ack, nack or drop their messages, and the final
//! check that each subscription has received all messages of its topics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::broker::log::{Body, Draft};
use sprawl_core::broker::request::{AckToken, Delivered as Delivery, Request, Response, Verdict};
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::subscription::{DeliveryAsked, StartFrom};
use sprawl_core::cluster::topic::dead_letters;
use sprawl_core::ids::{Epoch, Offset, PartitionId, SubscriptionId, TopicName};
use sprawl_core::state_machine::Broken;
use sprawl_io::handle::NodeHandle;

use super::attributes::now_ms;
use super::deliveries::{Pull, core_filter};
use super::reading::fetch;
use super::{ANSWER_WAIT, Mail, topic};
use crate::invariants::{Delivered, Place, Pulled};
use crate::plan::Draw;
use crate::worlds::cluster::machine::{Machine, Standing};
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
/// Fewest deliveries for which a run says anything about subscriptions.
const DELIVERED_MIN: u64 = 10;
/// After about this long a node abandons a pull that it has forwarded.
const FORWARDED_PULL_MS: u64 = 4_900;
/// For how long a leader may go on working on an abandoned pull.
const ABANDONED_PULL_MS: u64 = 45_000;

/// Dead-lettered messages, each as its subscription and its original position.
type Buried = BTreeSet<(String, Place)>;

/// All subscriptions of a run. Clones share the state.
#[derive(Clone)]
pub(crate) struct Subscribers {
    mail: Mail,
    began: tokio::time::Instant,
    has_object_store: bool,
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    all: BTreeMap<String, Delivered>,
    topics: BTreeMap<String, BTreeSet<TopicName>>,
    /// The leader epoch of each partition, and when it was last seen to change.
    led: BTreeMap<PartitionId, (Epoch, Option<u64>)>,
    counts: Counts,
    over: bool,
}

/// Delivery statistics of all subscriptions.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    /// Subscriptions whose creation was acknowledged.
    pub(crate) made: u64,
    /// Deliveries, redeliveries, and successful acknowledgements.
    pub(crate) delivered: u64,
    pub(crate) repeated: u64,
    pub(crate) acked: u64,
    /// Nacked messages, and dead letters.
    pub(crate) given_back: u64,
    pub(crate) buried: u64,
    /// Undelivered messages that are exempt because a possibly incomplete replica of their
    /// partition was trusted.
    pub(crate) excused: u64,
    /// 1 if the run had too few deliveries to prove anything, otherwise 0.
    pub(crate) meagre: u64,
}

impl Subscribers {
    pub(crate) fn new(mail: Mail, began: tokio::time::Instant, has_object_store: bool) -> Self {
        Self { mail, began, has_object_store, inner: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    /// Returns the delivery statistics; all zero if there are no subscriptions.
    pub(crate) fn counts(&self) -> Counts {
        let inner = self.lock();
        let sum = |of: fn(&Delivered) -> u64| inner.all.values().map(of).sum();
        let delivered = sum(|one| one.got.values().map(|got| got.count).sum());
        Counts {
            made: sum(|one| u64::from(one.before.is_some())),
            delivered,
            repeated: sum(|one| one.repeats),
            acked: sum(|one| one.acked),
            meagre: u64::from(!inner.all.is_empty() && delivered < DELIVERED_MIN),
            ..inner.counts
        }
    }

    /// Subscribes, and receives until the run is over.
    pub(crate) async fn subscribe(self, number: usize, plan: ClusterSubscriber, dice: Draw) {
        tokio::time::sleep(Duration::from_millis(plan.at_ms)).await;
        let name = format!("s{number}");
        let max_deliver = u64::from(plan.max_deliver.unwrap_or(MAX_DELIVER));
        let delivered = Delivered { latest: plan.latest, max_deliver, ..Delivered::default() };
        {
            let topics = plan.topics.iter().map(|&number| topic(number)).collect();
            let mut inner = self.lock();
            inner.all.insert(name.clone(), delivered);
            inner.topics.insert(name.clone(), topics);
        }
        self.mail.register_subscription(&name, &plan);
        let id = name.parse().expect("the subscription name is valid");
        let mut client = Client { all: self, name, id, plan, dice, overlaps_until_ms: 0 };
        client.begin().await;
        while !client.all.lock().over {
            let held = client.pull().await;
            match held.is_empty() {
                true => tokio::time::sleep(PAUSE).await,
                false => client.work(held).await,
            }
        }
    }

    /// Returns a partition's current leader epoch, as the context of a pull sent at `asked_ms`.
    fn led(&self, partition: PartitionId, asked_ms: u64) -> Pulled {
        let (view, now_ms) = (self.mail.watch.newest(), self.now_ms());
        let epoch = view.partitions.get(&partition).map_or(Epoch(1), |known| known.epoch);
        let mut inner = self.lock();
        let first = (epoch, (epoch > Epoch(1)).then_some(now_ms));
        let known = inner.led.entry(partition).or_insert(first);
        if known.0 != epoch {
            *known = (epoch, Some(now_ms));
        }
        Pulled { asked_ms, epoch: epoch.0, led_since_ms: known.1 }
    }

    /// Returns the read-back messages that subscriptions have not settled, each with the invariant
    /// that this violates. Undelivered messages of an early-acknowledging topic are exempt if a
    /// possibly incomplete replica was trusted.
    fn owed(&self, buried: &Buried) -> Vec<(&'static str, String)> {
        let sent = self.mail.lock();
        let mut inner = self.lock();
        let (mut owed, mut excused) = (Vec::new(), 0);
        for (name, one) in &inner.all {
            let topics = &inner.topics[name];
            for ((topic, partition), messages) in &sent.found {
                if !topics.contains(topic) {
                    continue;
                }
                let trusted = sent.trusted.contains(&(topic.clone(), *partition));
                let trusted = trusted && sent.early.contains(topic);
                for (id, &offset) in messages {
                    let place = (topic.clone(), *partition, offset);
                    let invariant = one.owed(&place, id).filter(|_| self.mail.wants(name, id));
                    let Some(invariant) = invariant else { continue };
                    let count = one.got.get(&(place.clone(), id.clone())).map_or(0, |g| g.count);
                    if buried.contains(&(name.clone(), place)) {
                        continue;
                    }
                    // The subscription's start position may have been lost before it was synced.
                    if count == 0 && trusted {
                        excused += 1;
                        continue;
                    }
                    let detail = format!(
                        "{name}: {id} of '{topic}' at {partition}/{offset} is unacknowledged after {count} deliveries"
                    );
                    owed.push((invariant, detail));
                }
            }
            if one.before.is_none() {
                owed.push(("GroupsDrain", format!("subscription {name} was never created")));
            }
        }
        inner.counts.excused = excused;
        inner.counts.buried = buried.len() as u64;
        owed
    }

    /// Reads the dead letters that are currently readable.
    async fn buried(&self, node: &NodeHandle) -> Buried {
        let topics: BTreeSet<_> = self.lock().topics.values().flatten().cloned().collect();
        let graves: BTreeSet<TopicName> = topics.iter().filter_map(dead_letters).collect();
        let mut buried = Buried::new();
        let view = node.view();
        for one in view.partitions.values().filter(|one| graves.contains(&one.topic)) {
            let mut from = Offset(0);
            loop {
                let ask = fetch(&one.topic, one.number, from, PAGE, Duration::ZERO);
                let answer = tokio::time::timeout(ANSWER_WAIT, node.request(ask)).await;
                let Ok(Response::Fetched { records, next, end, .. }) = answer else { break };
                buried.extend(records.iter().filter_map(|record| self.mail.dead_letter(record)));
                if next >= end {
                    break;
                }
                from = next;
            }
        }
        buried
    }

    /// Returns whether all subscriptions are drained. If so, or if `is_last`, stops the clients;
    /// with `is_last`, outstanding messages are violations. A single check decides, because a
    /// message that it exempts may still arrive later.
    pub(crate) async fn are_served(&self, node: &NodeHandle, is_last: bool) -> bool {
        let buried = self.buried(node).await;
        let owed = self.owed(&buried);
        let count = owed.len();
        self.lock().over = count == 0 || is_last;
        for (invariant, detail) in owed.into_iter().filter(|_| is_last) {
            let detail = format!("{detail} ({count} in total)");
            self.mail.findings.violated(invariant, detail);
        }
        count == 0
    }
}

/// The client of one subscription.
struct Client {
    all: Subscribers,
    name: String,
    id: SubscriptionId,
    plan: ClusterSubscriber,
    dice: Draw,
    /// Until when its pulls may overlap one that was abandoned.
    overlaps_until_ms: u64,
}

impl Client {
    /// Whether the faults are healed, after which the client catches up.
    fn is_calm(&self) -> bool {
        self.all.mail.crowd.is_closed()
    }

    /// Picks a random machine. Returns `None` if it is not running or has left.
    fn machine(&mut self) -> Option<(Machine, NodeHandle)> {
        let all = self.all.mail.crowd.all();
        let machine = all[self.dice.range(0, all.len() as u64 - 1) as usize].clone();
        let node = machine.handle()?;
        (machine.standing() != Standing::Gone).then_some((machine, node))
    }

    /// Creates the subscription, retrying until that succeeds.
    async fn begin(&mut self) {
        while !self.all.lock().over {
            let Some((_, node)) = self.machine() else {
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            let delivery = DeliveryAsked {
                ack_wait: Some(Duration::from_millis(self.plan.ack_wait_ms)),
                max_deliver: Some(self.plan.max_deliver.unwrap_or(MAX_DELIVER)),
                filter: self.plan.filter.as_ref().map(core_filter),
                ..DeliveryAsked::default()
            };
            let request = ControlRequest::Subscribe {
                id: self.id.clone(),
                topics: self.plan.topics.iter().map(|&number| topic(number).into()).collect(),
                from: if self.plan.latest { StartFrom::Latest } else { StartFrom::Earliest },
                delivery,
            };
            let answered = tokio::time::timeout(ANSWER_WAIT, node.control(request)).await;
            if let Ok(ControlResponse::Subscribed { .. }) = answered {
                let before = Some(self.all.mail.lock().tried.clone());
                let mut inner = self.all.lock();
                inner.all.get_mut(&self.name).expect("the subscription is registered").before = before;
                return self.all.mail.watch.client(&format!("{}: subscribed", self.name));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Sends a request to a random node, which must respond unless a fault affects it.
    async fn ask(&mut self, request: Request) -> Option<Response> {
        let (machine, node) = self.machine()?;
        let touched = machine.touched();
        let answer = tokio::time::timeout(ANSWER_WAIT, node.request(request)).await;
        if answer.is_err() && machine.touched() == touched {
            let detail = format!("machine {} did not respond to a subscriber", machine.number);
            self.all.mail.findings.violated("EveryRequestResolves", detail);
        }
        answer.ok()
    }

    /// Pulls a batch of messages, and checks each delivery.
    async fn pull(&mut self) -> Vec<Delivery> {
        let count_max = if self.is_calm() { CATCH_UP } else { self.plan.max as usize };
        let wait = Duration::from_millis(self.dice.range(0, WAIT_MS));
        let subscription = self.id.clone();
        let asked_ms = self.all.now_ms();
        let pull = self.all.mail.begin_pull(now_ms() < self.overlaps_until_ms);
        let answer = self.ask(Request::Pull { subscription, count_max, wait }).await;
        // An abandoned pull releases its messages if its client has timed out, or if it fails to
        // read them from the object store. They then follow those of later pulls.
        let took_ms = self.all.now_ms() - asked_ms;
        let is_abandoned =
            took_ms >= FORWARDED_PULL_MS || matches!(answer, Some(Response::Unknown));
        if is_abandoned && (self.all.has_object_store || answer.is_none()) {
            self.overlaps_until_ms = now_ms() + ABANDONED_PULL_MS;
        }
        let Some(Response::Pulled(held)) = answer else { return Vec::new() };
        for one in &held {
            self.received(one, asked_ms, &pull);
        }
        held
    }

    /// Checks a delivery: NoPhantom, NoCorruptByteServed, CommittedIsImmutable, and the rules of
    /// the subscription.
    fn received(&self, one: &Delivery, asked_ms: u64, pull: &Pull) {
        let mail = &self.all.mail;
        let mut found = BTreeMap::new();
        mail.check_delivery(&self.name, one, pull, &mut found);
        let pulled = self.all.led(one.token.partition, asked_ms);
        for (id, offset) in &found {
            if !mail.lock().tried.contains(id) {
                mail.findings.violated("NoPhantom", format!("{} received {id}, which was never published", self.name));
            }
            let (place, attempt) = ((one.topic.clone(), one.partition, *offset), one.token.attempt);
            mail.watch.client(&format!(
                "{}: {id} at {}/{offset}, attempt {attempt}",
                self.name, one.partition
            ));
            let mut inner = self.all.lock();
            let delivered = inner.all.get_mut(&self.name).expect("the subscription is registered");
            let checked =
                delivered.receive(place, id, pulled).and(delivered.check_attempt(id, attempt));
            if let Err(Broken { invariant, detail }) = checked {
                mail.findings.violated(invariant, format!("{}: {detail}", self.name));
            }
        }
        mail.lock().sees((&one.topic, one.partition), found, &mail.findings);
    }

    /// Processes a batch as the plan says: acks, nacks, dead-letters or drops its messages.
    async fn work(&mut self, held: Vec<Delivery>) {
        let (poison, held): (Vec<_>, Vec<_>) =
            held.into_iter().partition(|one| self.all.mail.is_poison(&one.record));
        let mut back: Vec<_> = poison.iter().map(|one| one.token).collect();
        if self.is_calm() {
            self.acknowledge(held).await;
            return self.nack(back, None, false).await;
        }
        if self.plan.work_ms > 0 {
            let work = Duration::from_millis(self.dice.range(0, self.plan.work_ms));
            tokio::time::sleep(work).await;
        }
        if self.dice.share(self.plan.forgets_percent) {
            return;
        }
        let (mut good, mut rejected) = (Vec::new(), Vec::new());
        for one in held {
            match self.dice.share(self.plan.nacks_percent) {
                true => back.push(one.token),
                false if self.dice.share(self.plan.rejects_percent) => rejected.push(one.token),
                false => good.push(one),
            }
        }
        self.acknowledge(good).await;
        if !back.is_empty() {
            let pause = self.plan.nack_delay_ms;
            let delay = (pause > 0).then(|| Duration::from_millis(self.dice.range(1, pause)));
            self.nack(back, delay, false).await;
        }
        self.nack(rejected, None, true).await;
    }

    async fn nack(&mut self, tokens: Vec<AckToken>, delay: Option<Duration>, dead_letter: bool) {
        if tokens.is_empty() {
            return;
        }
        let (subscription, verdict) = (self.id.clone(), Verdict::Nack { delay, dead_letter });
        let answer = self.ask(Request::Settle { subscription, tokens, verdict }).await;
        if let Some(Response::Settled { count, .. }) = answer {
            self.all.lock().counts.given_back += u64::from(count);
        }
    }

    async fn acknowledge(&mut self, held: Vec<Delivery>) {
        if held.is_empty() {
            return;
        }
        let tokens = held.iter().map(|one| one.token).collect();
        let (subscription, verdict) = (self.id.clone(), Verdict::Ack);
        let answer = self.ask(Request::Settle { subscription, tokens, verdict }).await;
        let now_ms = self.all.now_ms();
        let is_unclear = matches!(answer, None | Some(Response::Unknown));
        let (at_ms, expired) = if let Some(Response::Settled { expired, .. }) = answer {
            (Some(now_ms), expired)
        } else if is_unclear {
            (None, Vec::new())
        } else {
            // The request was rejected, so nothing was acknowledged.
            return;
        };
        let (taken, of) = (at_ms.is_some(), held.len());
        self.all.mail.watch.client(&format!("{}: acknowledged {of}: {taken}", self.name));
        let mut inner = self.all.lock();
        let delivered = inner.all.get_mut(&self.name).expect("the subscription is registered");
        for one in held.iter().filter(|one| !expired.contains(&one.token)) {
            let Ok(Body::Message(Draft { envelope, .. })) = one.record.body() else { continue };
            let place = (one.topic.clone(), one.partition, one.record.header().offset);
            delivered.acknowledged(place, envelope.id.as_str(), at_ms);
        }
    }
}
