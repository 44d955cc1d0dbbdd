//! The probes of subscriptions and native groups. Each consumes three of the writers' topics, and
//! must go on with the others if one is lost. Delivery is at least once.

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::broker::command::CommandResponse;
use sprawl_core::broker::request::{Request, Response, Settlement};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::group::{GROUPS_TOPIC, GroupConfig};
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::ids::{MemberId, Offset, PartitionId, SubscriptionId, TopicName};
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_core::tasks::groups::{GroupAction, GroupReply, GroupRequest};

use super::client::{Probe, name_for_coordinator, partition};
use super::{Feature, PROBES_MAX};
use crate::worlds::cluster::messaging::{fetch, topic};

/// Number of topics per consumer.
const TOPICS: u64 = 3;
/// Most messages per pull, and the time for which a pull waits for the first.
const PULL_MESSAGES: usize = 500;
const PULL_WAIT: Duration = Duration::from_millis(500);
/// The time after which the messages of a lost response are delivered again.
const ACK_WAIT: Duration = Duration::from_secs(3);
/// The id of each group's only member.
const MEMBER: MemberId = MemberId(1);

/// A consumer's state in one of its topics.
struct Source {
    topic: TopicName,
    partition: PartitionId,
    delivered: BTreeSet<Offset>,
}

struct Consumer {
    probe: Probe,
    id: SubscriptionId,
    sources: Vec<Source>,
    /// The heartbeat of a group's member.
    heartbeat: Option<GroupRequest>,
}

/// Runs the probe of a plain subscription.
pub(super) async fn subscribe(probe: Probe, number: u32, partitions: u64) {
    let name = format!("subscriber-{number}");
    let mut consumer = Consumer::new(probe, &name, topics_of(number, partitions), None);
    let id = consumer.id.clone();
    let topics = consumer.sources.iter().map(|source| source.topic.clone().into()).collect();
    consumer
        .probe
        .control(ControlRequest::Subscribe {
            id,
            topics,
            from: StartFrom::Earliest,
            delivery: delivery(),
        })
        .await;
    consumer.run().await;
}

/// Runs the probe of a group, whose coordinator is the partition `number`.
pub(super) async fn join_group(probe: Probe, number: u32, partitions: u64) {
    let name = name_for_coordinator("group", number, GroupRequest::partition_of);
    let topics = topics_of(PROBES_MAX + number, partitions);
    let mut consumer = Consumer::new(probe, &name, topics, Some(number));
    let group = consumer.id.clone();
    let create = ControlRequest::CreateGroup {
        id: group.clone(),
        topics: consumer.sources.iter().map(|source| source.topic.clone().into()).collect(),
        from: StartFrom::Earliest,
        delivery: delivery(),
        config: GroupConfig::default(),
    };
    consumer.probe.control(create).await;
    let created = consumer.probe.observer().newest_view().subscriptions[&group].created;
    let request = |action| GroupRequest { group: group.clone(), created, action };
    let join = GroupAction::Join { member: MEMBER, instance: None, session_timeout: None };
    call_coordinator(&mut consumer.probe, &request(join)).await;
    consumer.heartbeat = Some(request(GroupAction::Heartbeat(MEMBER)));
    consumer.id = group.member(MEMBER);
    consumer.run().await;
}

impl Consumer {
    fn new(
        mut probe: Probe,
        name: &str,
        topics: BTreeSet<TopicName>,
        coordinator: Option<u32>,
    ) -> Self {
        let feature = coordinator.map_or(Feature::Subscriptions, |_| Feature::Groups);
        let coordinators = Vec::from_iter(coordinator.map(|at| partition(GROUPS_TOPIC, at)));
        let mut sources = Vec::new();
        for topic in topics {
            let only = (topic.clone(), 0);
            sources.push(Source {
                topic,
                partition: probe.id_of(&only),
                delivered: BTreeSet::new(),
            });
            probe.track(feature, name, vec![only], coordinators.clone());
        }
        Self { probe, id: name.parse().expect("the name is valid"), sources, heartbeat: None }
    }

    /// Consumes until the writes stop, and then until it has had every message.
    async fn run(mut self) {
        while self.probe.next_round().await {
            self.consume().await;
        }
        for track in 0..self.sources.len() {
            if !self.probe.is_served(track) {
                continue;
            }
            let first = fetch(&self.sources[track].topic, 0, Offset(0), 1, Duration::ZERO);
            let Response::Fetched { end, .. } = self.probe.request(&first).await else { return };
            while (self.sources[track].delivered.range(..end).count() as u64) < end.0 {
                self.consume().await;
            }
            self.probe.on_verified(track);
        }
    }

    /// Sends a member's heartbeat, pulls, and acknowledges the messages.
    async fn consume(&mut self) {
        if let Some(heartbeat) = &self.heartbeat {
            call_coordinator(&mut self.probe, heartbeat).await;
        }
        let pull = Request::pull(self.id.clone(), PULL_MESSAGES, PULL_WAIT);
        let Some(Response::Pulled(batch)) = self.probe.attempt(pull).await else { return };
        if batch.is_empty() {
            return;
        }
        let tokens: Vec<_> = batch.iter().map(|one| one.token).collect();
        for (track, source) in self.sources.iter_mut().enumerate() {
            let own = tokens.iter().filter(|token| token.partition == source.partition);
            let before = source.delivered.len();
            source.delivered.extend(own.map(|token| token.offset));
            // A redelivery is no progress.
            if source.delivered.len() > before {
                self.probe.on_progress(track);
            }
        }
        // An acknowledgement for a lost partition must not hold up the pulls of the others.
        let subscription = self.id.clone();
        self.probe.send(Request::Settle { subscription, tokens, settlement: Settlement::Ack });
    }
}

/// Repeats a join or a heartbeat until the coordinator confirms the membership.
async fn call_coordinator(probe: &mut Probe, request: &GroupRequest) {
    loop {
        let response = probe.request(&request.to_request(OLDEST_LEVEL)).await;
        let reply = if let Response::Command(response) = response
            && let CommandResponse::Task(reply) = *response
        {
            reply.decode::<GroupReply>().ok()
        } else {
            None
        };
        if matches!(reply, Some(GroupReply::Member(..))) {
            return;
        }
        probe.on_error(&format!("{reply:?}")).await;
    }
}

/// Returns the topics of a consumer. Consumers share none, if there are enough.
fn topics_of(consumer: u32, partitions: u64) -> BTreeSet<TopicName> {
    (0..TOPICS).map(|at| topic((u64::from(consumer) * TOPICS + at) % partitions)).collect()
}

fn delivery() -> DeliveryPatch {
    DeliveryPatch { ack_wait: Some(ACK_WAIT), ..DeliveryPatch::default() }
}
