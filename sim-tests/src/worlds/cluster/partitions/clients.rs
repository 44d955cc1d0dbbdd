//! The clients. They publish, fetch, pull and acknowledge through any node, without waiting for
//! each other, and record every response for the checkers of the cluster world.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sprawl_core::broker::event::ShardInput;
use sprawl_core::broker::log::{LaneBatch, Record};
use sprawl_core::broker::request::{AckToken, Delivered, Request, Response, Routed, Settlement};
use sprawl_core::cluster::event::{ControlInput, ControlRequest};
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::error::Refused;
use sprawl_core::ids::{Offset, RequestId, Source, SubscriptionId, TopicName};

use super::lanes::Part;
use super::member::Member;
use super::node::NodeInput;
use super::writers::{Append, Writers};
use super::{Event, PartitionsPlan, World};
use crate::history::MessageAttributes;
use crate::invariants::{
    Confirmation, MessagePosition, OffsetsById, PublishHistory, PullContext, SubscriptionHistory,
    add_record, check_batch,
};
use crate::worlds::cluster::messaging::{build_request, fetch};
use crate::worlds::cluster::native::{SoleLeaders, sole_leaders_in};

pub(super) const ATTEMPTS_MAX: u32 = 6;
const ACK_WAIT: Duration = Duration::from_secs(1);
/// More deliveries than any run makes of one message, so that none is dead-lettered.
const MAX_DELIVER: u32 = 100;
/// The size of a fetch or a pull during the faults, and afterwards.
const SMALL_PAGE: usize = 20;
const LARGE_PAGE: usize = 500;

#[derive(Default)]
pub(super) struct Clients {
    pub(super) history: PublishHistory,
    pub(super) subscription: SubscriptionHistory,
    pub(super) writers: Writers,
    pub(super) member: Member,
    pub(super) pending: BTreeMap<RequestId, Pending>,
    /// The offset after the newest message that a reader has seen, by topic.
    read_below: BTreeMap<TopicName, Offset>,
    /// The highest offset that a purge has named, by topic.
    pub(super) purged_below: BTreeMap<TopicName, Offset>,
    /// The response to the latest `Operation::ReadBack`.
    pub(super) page: Option<Response>,
}

pub(super) enum Operation {
    Publish { messages: Vec<(String, TopicName)>, attempts_left: u32 },
    PublishInLane(Part),
    Fetch { topic: TopicName, from: Offset },
    ReadBack { topic: TopicName, from: Offset },
    Purge { topic: TopicName, below: Offset },
    Pull,
    Acknowledge(Vec<Receipt>),
    Append(Append),
    Member(Box<Request>),
}

/// A message that the subscriber has received.
pub(super) struct Receipt {
    id: String,
    position: MessagePosition,
    token: AckToken,
}

pub(super) struct Pending {
    pub(super) machine: usize,
    pub(super) sent: Duration,
    operation: Operation,
    leaders: SoleLeaders,
}

impl Clients {
    pub(super) fn new(plan: &PartitionsPlan) -> Self {
        let topics = plan.topic_names().into_iter().zip(&plan.topics);
        let early = topics.filter(|(_, topic)| topic.acknowledges_early).map(|(name, _)| name);
        let history = PublishHistory { early: early.collect(), ..PublishHistory::default() };
        let subscription = SubscriptionHistory {
            max_deliver: MAX_DELIVER.into(),
            attempted_before: plan.subscribes.then(BTreeSet::new),
            ..SubscriptionHistory::default()
        };
        Self { history, subscription, ..Self::default() }
    }
}

impl World {
    pub(super) fn on_client_turn(&mut self) {
        if self.is_healed {
            return;
        }
        self.outcome.operations += 1;
        if self.plan.has_member && self.rng.percent(50) {
            self.on_member_turn();
        }
        if self.plan.has_lanes {
            self.on_lane_turn();
        }
        let operation = match self.rng.range(0, 9) {
            0 | 1 if self.plan.subscribes => Operation::Pull,
            2 | 3 => {
                let topic = self.pick_topic();
                let newest = self.clients.read_below.get(&topic).copied().unwrap_or_default();
                let rereads = self.rng.percent(30);
                let from = if rereads { Offset(self.rng.range(0, newest.0)) } else { newest };
                Operation::Fetch { topic, from }
            }
            4..=6 if self.plan.has_writers => {
                let topic = self.pick_topic();
                self.next_append(topic)
            }
            _ => {
                let number = self.outcome.operations;
                let count = self.rng.pick(&[1, 1, 1, 2, 5]);
                let messages =
                    (0..count).map(|at| (format!("c0-{number}-{at}"), self.pick_topic()));
                let messages = messages.collect();
                Operation::Publish { messages, attempts_left: self.rng.pick(&[0, 1, ATTEMPTS_MAX]) }
            }
        };
        self.send_request(operation);
        let pause = self.rng.range(0, self.plan.pause_ms.saturating_mul(2));
        self.schedule(Duration::from_millis(pause), Event::ClientTurn);
    }

    /// Deletes some of the messages that a reader has seen.
    pub(super) fn purge(&mut self, topic: TopicName) {
        let newest = self.clients.read_below.get(&topic).copied().unwrap_or_default();
        let below = Offset(self.rng.range(newest.0 / 2, newest.0));
        let purged = self.clients.purged_below.entry(topic.clone()).or_default();
        *purged = below.max(*purged);
        self.findings.lock().watched.watch(topic.clone());
        self.send_request(Operation::Purge { topic, below });
    }

    /// Sends a request to a node's control machine.
    pub(super) fn administer(&mut self, machine: usize, request: ControlRequest) -> RequestId {
        let id = RequestId(self.next_number());
        let input = NodeInput::Control(ControlInput::Requested { id, request });
        self.post(machine, Duration::ZERO, input);
        id
    }

    /// Sends an operation to a random running node. Without one, the client gives up.
    pub(super) fn send_request(&mut self, operation: Operation) {
        let machines = self.rng.shuffled(0..self.nodes.len());
        let running = machines.into_iter().find(|machine| self.nodes[*machine].process.is_some());
        let Some(machine) = running else { return };
        if matches!(operation, Operation::Pull)
            && !self.metadata.view().subscriptions.contains_key(&subscription())
        {
            return self.subscribe(machine);
        }
        self.send_request_to(machine, operation);
    }

    /// Sends an operation to a node, which must be running.
    pub(super) fn send_request_to(&mut self, machine: usize, operation: Operation) {
        let id = RequestId(self.next_number());
        let request = self.request_for(&operation);
        self.post(machine, Duration::ZERO, NodeInput::Shard(ShardInput::Requested { id, request }));
        let pending = Pending { machine, sent: self.now, operation, leaders: self.sole_leaders() };
        self.clients.pending.insert(id, pending);
    }

    /// Ends the requests that a process has not responded to.
    pub(super) fn disconnect_clients(&mut self, machine: usize) {
        let broken = self.clients.pending.iter().filter(|(_, pending)| pending.machine == machine);
        for id in Vec::from_iter(broken.map(|(id, _)| *id)) {
            self.schedule(Duration::ZERO, Event::Response(id, Response::Unknown));
        }
    }

    pub(super) fn on_response(&mut self, id: RequestId, response: Response) {
        let Some(pending) = self.clients.pending.remove(&id) else { return };
        let Pending { sent, operation, mut leaders, .. } = pending;
        let still = self.sole_leaders();
        leaders.retain(|partition, epoch| still.get(partition) == Some(epoch));
        match operation {
            Operation::Publish { messages, attempts_left } => {
                self.on_published(messages, attempts_left, sent, response);
            }
            Operation::PublishInLane(part) => self.on_part_published(part, sent, response),
            Operation::Fetch { topic, .. } => {
                if let Response::Fetched { records, next, .. } = response {
                    self.on_read(&topic, &records);
                    let newest = self.clients.read_below.entry(topic).or_default();
                    *newest = next.max(*newest);
                }
            }
            Operation::ReadBack { .. } => self.clients.page = Some(response),
            Operation::Purge { .. } => {}
            Operation::Append(append) => self.on_appended(append, sent, response),
            Operation::Member(_) => self.on_member_response(response),
            Operation::Pull => {
                if let Response::Pulled(deliveries) = response {
                    self.on_pulled(deliveries, sent, &leaders);
                }
            }
            Operation::Acknowledge(receipts) => self.on_settled(receipts, &response, &leaders),
        }
    }

    fn pick_topic(&mut self) -> TopicName {
        self.plan.topic(self.rng.range(0, self.plan.topics.len() as u64 - 1) as usize)
    }

    fn subscribe(&mut self, machine: usize) {
        let request = ControlRequest::Subscribe {
            id: subscription(),
            topics: self.plan.topic_names().into_iter().map(Into::into).collect(),
            from: StartFrom::Earliest,
            delivery: delivery_settings(),
        };
        self.administer(machine, request);
    }

    fn request_for(&mut self, operation: &Operation) -> Request {
        let wait = Duration::from_millis(self.rng.pick(&[0, 0, 200]));
        let key = self.plan.has_member.then(|| "k".to_owned());
        match operation {
            Operation::Publish { messages, .. } => self.publish_request(messages, key, None),
            Operation::PublishInLane(part) => self.publish_request(&part.messages, key, part.batch),
            Operation::Append(append) => {
                self.clients.history.attempted.insert(append.name());
                append.request(key)
            }
            Operation::Member(request) => Request::clone(request),
            Operation::Fetch { topic, from } => fetch(topic, 0, *from, SMALL_PAGE, wait),
            Operation::ReadBack { topic, from } => fetch(topic, 0, *from, LARGE_PAGE, wait),
            Operation::Purge { topic, below } => {
                Request::Trim { topic: topic.clone(), partition: 0, of: None, below: *below }
            }
            Operation::Pull => {
                let count_max = if self.is_healed { LARGE_PAGE } else { SMALL_PAGE };
                Request::pull(subscription(), count_max, wait)
            }
            Operation::Acknowledge(receipts) => {
                let tokens = receipts.iter().map(|receipt| receipt.token).collect();
                Request::Settle {
                    subscription: subscription(),
                    tokens,
                    settlement: Settlement::Ack,
                }
            }
        }
    }

    fn publish_request(
        &mut self,
        messages: &[(String, TopicName)],
        key: Option<String>,
        lane: Option<LaneBatch>,
    ) -> Request {
        self.clients.history.attempted.extend(messages.iter().map(|(id, _)| id.clone()));
        let attributes = MessageAttributes { key, ..MessageAttributes::default() };
        let items = messages.iter().map(|(id, topic)| {
            let mut publish = build_request(Source(1), id, topic, &attributes);
            publish.options.lane = lane;
            publish
        });
        Request::PublishBatch(items.collect(), Routed::default())
    }

    fn on_published(
        &mut self,
        messages: Vec<(String, TopicName)>,
        attempts_left: u32,
        sent: Duration,
        response: Response,
    ) {
        let failed = self.record_outcomes(messages, sent, response);
        if attempts_left > 0 && !failed.is_empty() && !self.is_healed {
            let backoff = Duration::from_millis(self.rng.range(10, 500));
            let retry = Operation::Publish { messages: failed, attempts_left: attempts_left - 1 };
            self.schedule(backoff, Event::Send(retry));
        } else {
            self.give_up(failed);
        }
    }

    /// Records the response to a publish, and returns the messages that it does not acknowledge.
    pub(super) fn record_outcomes(
        &mut self,
        messages: Vec<(String, TopicName)>,
        sent: Duration,
        response: Response,
    ) -> Vec<(String, TopicName)> {
        let outcomes = if let Response::Batch(outcomes) = response {
            outcomes
        } else {
            vec![response; messages.len()]
        };
        check_batch(&messages, &outcomes, &self.findings);
        let history = &mut self.clients.history;
        let mut failed = Vec::new();
        for ((id, topic), outcome) in messages.into_iter().zip(outcomes) {
            if let Response::Published { partition, offset, .. } = outcome {
                let event = format!("{id} was acknowledged at offset {offset}");
                self.observer.log_client_in(&topic, partition, &event);
                // An unsynced message may be lost, and stored later by a delayed attempt.
                if let Some(((_, _, earlier), _)) = history.stored.get(&id)
                    && *earlier != offset
                    && !history.early.contains(&topic)
                {
                    let detail = format!("{id} was acknowledged at both {earlier} and {offset}");
                    self.findings.violated("NoDuplicateId", detail);
                }
                history.stored.insert(id, ((topic, partition, offset), sent));
                continue;
            }
            // The refusal of a finished batch says nothing about whether its messages are stored.
            let is_finished = matches!(outcome, Response::Refused(Refused::NumberPassed { .. }));
            if is_finished || !matches!(outcome, Response::Refused(_)) {
                history.unknown.insert(id.clone());
            }
            failed.push((id, topic));
        }
        failed
    }

    /// Ends the attempts of unacknowledged messages, and returns those whose outcome is unknown.
    pub(super) fn give_up(&mut self, failed: Vec<(String, TopicName)>) -> Vec<(String, TopicName)> {
        let history = &mut self.clients.history;
        let (unknown, rejected): (Vec<_>, Vec<_>) =
            failed.into_iter().partition(|(id, _)| history.unknown.contains(id));
        history.rejected.extend(rejected.into_iter().map(|(id, _)| id));
        unknown
    }

    /// Checks the messages that a client has read, and returns their offsets.
    fn on_read(&mut self, topic: &TopicName, records: &[Record]) -> OffsetsById {
        let mut found = OffsetsById::new();
        records.iter().for_each(|record| add_record(record, &mut found, &self.findings));
        self.clients.history.on_read(topic, 0, found.clone(), &self.findings);
        found
    }

    fn on_pulled(&mut self, deliveries: Vec<Delivered>, sent: Duration, leaders: &SoleLeaders) {
        let view = self.metadata.view();
        let mut receipts = Vec::new();
        for Delivered { topic, record, token, .. } in deliveries {
            let context = PullContext {
                asked_ms: sent.as_millis() as u64,
                epoch: view.partitions[&token.partition].epoch.0,
                leader: leaders.get(&token.partition).copied(),
            };
            for (id, offset) in self.on_read(&topic, &[record]) {
                let event = format!("s0: received {id} at offset {offset}");
                self.observer.log_client_in(&topic, 0, &event);
                let position = (topic.clone(), 0, offset);
                let checked = self.clients.subscription.receive(position.clone(), &id, context);
                if let Err(violation) = checked {
                    self.findings.violated(violation.invariant, violation.detail);
                }
                receipts.push(Receipt { id, position, token });
            }
        }
        // During the faults, some leases are left to expire.
        if !self.is_healed {
            receipts.retain(|_| self.rng.percent(90));
        }
        if !receipts.is_empty() {
            self.send_request(Operation::Acknowledge(receipts));
        }
    }

    fn on_settled(&mut self, receipts: Vec<Receipt>, response: &Response, leaders: &SoleLeaders) {
        if matches!(response, Response::Refused(_)) {
            return;
        }
        for Receipt { id, position, token } in receipts {
            let mut confirmed = None;
            if let Response::Settled { expired, .. } = response {
                if expired.contains(&token) {
                    continue;
                }
                let leader = leaders.get(&token.partition).copied();
                confirmed = Some(Confirmation { at_ms: self.now.as_millis() as u64, leader });
            }
            self.clients.subscription.on_acknowledged(position, &id, confirmed);
        }
    }

    fn sole_leaders(&self) -> SoleLeaders {
        let nodes = self.nodes.iter();
        let views = nodes.filter_map(|node| Some((node.id, node.process.as_ref()?.view.clone())));
        sole_leaders_in(&self.metadata.view(), views, |_| self.plan.subscribes)
    }
}

pub(super) fn delivery_settings() -> DeliveryPatch {
    DeliveryPatch {
        ack_wait: Some(ACK_WAIT),
        max_deliver: Some(MAX_DELIVER),
        ..DeliveryPatch::default()
    }
}

pub(super) fn subscription() -> SubscriptionId {
    "s0".parse().expect("the subscription name is valid")
}
