//! A client that uses every kind of request through one node, on every available topic.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::log::Message;
use sprawl_core::broker::request::{Delivered, Request, Response, Settlement};
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::error::Refused;
use sprawl_core::ids::{Offset, SubscriptionId, TopicName};
use tokio::time::{Instant, sleep, timeout};

use super::Availability;
use crate::invariants::wording;
use crate::worlds::cluster::machine::Machine;
use crate::worlds::cluster::messaging::{MessageHistory, TOPICS, fetch, topic};
use crate::worlds::cluster::metadata_clients::{ChangeOutcome, MetadataHistory};

/// The `Source` of the probe on machine 0. The others follow.
const FIRST_SOURCE: u64 = 49_500;
/// The pause before each attempt.
const BACKOFF: Duration = Duration::from_millis(100);
/// The wait of a pull, and the lease of a message whose delivery may get lost.
const PULL_WAIT: Duration = Duration::from_millis(500);
const ACK_WAIT: Duration = Duration::from_secs(2);
/// More deliveries than fit into a probe, so that it causes no dead letters.
const MAX_DELIVER: u32 = 100;
const PULL_COUNT: usize = 100;
/// The pulls after which a message is replaced, if retention may have removed it.
const PULLS_PER_MESSAGE: u32 = 4;

/// The step that a probe did not finish in time.
type Stalled = String;
/// The partition and offset of the probe's message in each topic.
type Positions = BTreeMap<TopicName, (u32, Offset)>;

/// One pass through one node.
pub(super) struct Probe {
    /// The name of the probe's subscription, and the prefix of its topic and message ids.
    pub(super) name: String,
    pub(super) machine: Machine,
    pub(super) messages: MessageHistory,
    pub(super) metadata: MetadataHistory,
    pub(super) availability: Arc<Availability>,
    pub(super) deadline: Instant,
}

impl Probe {
    /// Subscribes, publishes, receives, acknowledges, fetches, unsubscribes and creates a topic.
    pub(super) async fn run(self) -> Result<(), Stalled> {
        let id: SubscriptionId = self.name.parse().expect("the subscription name is valid");
        let mut topics: Vec<TopicName> = (0..TOPICS).map(topic).collect();
        self.subscribe(&id, &mut topics).await?;
        if !topics.is_empty() {
            let skipped = self.publish(&topics, "").await?;
            let positions = self.consume(&id, &topics, skipped).await?;
            self.read(positions).await?;
            self.unsubscribe(&id).await?;
        }
        self.create_topic().await
    }

    /// Pauses before an attempt. Fails once the time is up.
    async fn next_attempt(&self, step: impl FnOnce() -> String) -> Result<(), Stalled> {
        sleep(BACKOFF).await;
        if Instant::now() < self.deadline { Ok(()) } else { Err(step()) }
    }

    fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    async fn request(&self, request: Request) -> Option<Response> {
        let node = self.machine.handle()?;
        timeout(self.time_left(), node.request(request)).await.ok()
    }

    async fn control(&self, request: ControlRequest) -> Option<ControlResponse> {
        let node = self.machine.handle()?;
        timeout(self.time_left(), node.control(request)).await.ok()
    }

    fn message_id(&self, topic: &TopicName) -> String {
        format!("{}-{topic}", self.name)
    }

    /// Subscribes to those of `topics` that are available, and removes the others.
    async fn subscribe(
        &self,
        id: &SubscriptionId,
        topics: &mut Vec<TopicName>,
    ) -> Result<(), Stalled> {
        let mut response: Option<ControlResponse> = None;
        loop {
            self.next_attempt(|| stalled("a subscribe", response.as_ref())).await?;
            topics.retain(|topic| self.availability.of_topic(topic));
            // An earlier attempt with an unknown outcome may have subscribed to more topics.
            if matches!(response, Some(ControlResponse::Refused(Refused::SubscriptionDiffers(..))))
            {
                self.unsubscribe(id).await?;
            }
            if topics.is_empty() {
                return Ok(());
            }
            let delivery = DeliveryPatch {
                ack_wait: Some(ACK_WAIT),
                max_deliver: Some(MAX_DELIVER),
                ..DeliveryPatch::default()
            };
            let topics = topics.iter().cloned().map(Into::into).collect();
            let id = id.clone();
            response = self
                .control(ControlRequest::Subscribe {
                    id,
                    topics,
                    from: StartFrom::Latest,
                    delivery,
                })
                .await;
            if matches!(response, Some(ControlResponse::Subscribed { .. })) {
                return Ok(());
            }
        }
    }

    /// Publishes a message to each topic. Returns the topics that it skipped as unavailable.
    async fn publish(
        &self,
        topics: &[TopicName],
        suffix: &str,
    ) -> Result<BTreeSet<TopicName>, Stalled> {
        let mut pending: Vec<_> =
            topics.iter().map(|one| (self.message_id(one) + suffix, one.clone())).collect();
        let mut uncertain = BTreeSet::new();
        let source = FIRST_SOURCE + self.machine.number as u64;
        self.messages.begin_publish(&pending);
        let mut result = Ok(());
        while pending.iter().any(|(_, topic)| self.availability.of_topic(topic)) {
            let ids = || pending.iter().map(|(id, _)| id.as_str()).collect::<Vec<_>>();
            result =
                self.next_attempt(|| format!("the publishes of {}", wording::list(ids()))).await;
            if result.is_err() {
                break;
            }
            self.messages.attempt(&self.machine, source, &mut pending, &mut uncertain).await;
        }
        let skipped = pending.iter().map(|(_, topic)| topic.clone()).collect();
        self.messages.end_publish(pending, &uncertain);
        result.map(|()| skipped)
    }

    /// Pulls until the probe's messages have been received and acknowledged. A `skipped` topic gets
    /// its message if it becomes available again.
    async fn consume(
        &self,
        id: &SubscriptionId,
        topics: &[TopicName],
        mut skipped: BTreeSet<TopicName>,
    ) -> Result<Positions, Stalled> {
        let mut positions = Positions::new();
        let mut pulls = 0;
        loop {
            let is_due =
                |one: &&TopicName| !positions.contains_key(*one) && self.availability.of_topic(one);
            let mut due: Vec<TopicName> = topics.iter().filter(is_due).cloned().collect();
            let Some(first) = due.first() else { return Ok(positions) };
            self.next_attempt(|| format!("the delivery from '{first}'")).await?;
            pulls += 1;
            let replaces = pulls % PULLS_PER_MESSAGE == 0;
            due.retain(|one| skipped.remove(one) || replaces && self.messages.may_remove(one));
            if !due.is_empty() {
                skipped.extend(self.publish(&due, &format!("-{pulls}")).await?);
            }
            let pull = Request::pull(id.clone(), PULL_COUNT, PULL_WAIT);
            let Some(Response::Pulled(batch)) = self.request(pull).await else { continue };
            // Where retention keeps only the newest message, other clients may displace each of the
            // probe's. The subscription starts with the probe, so theirs show progress too.
            let counts = |one: &&Delivered| self.is_own(one) || self.messages.is_aged(&one.topic);
            for one in batch.iter().filter(counts) {
                positions.insert(one.topic.clone(), (one.partition, one.record.header().offset));
            }
            self.acknowledge(id, batch).await?;
        }
    }

    fn is_own(&self, delivered: &Delivered) -> bool {
        let Ok(Some(Message { id: Some(id), .. })) = delivered.record.message() else {
            return false;
        };
        id.as_str().starts_with(&self.message_id(&delivered.topic))
    }

    async fn acknowledge(
        &self,
        id: &SubscriptionId,
        mut batch: Vec<Delivered>,
    ) -> Result<(), Stalled> {
        loop {
            batch.retain(|one| self.availability.of_topic(&one.topic));
            if batch.is_empty() {
                return Ok(());
            }
            let subscription = id.clone();
            let tokens = batch.iter().map(|one| one.token).collect();
            let response = self
                .request(Request::Settle { subscription, tokens, settlement: Settlement::Ack })
                .await;
            if matches!(response, Some(Response::Settled { .. })) {
                return Ok(());
            }
            self.next_attempt(|| stalled("an ack", response.as_ref())).await?;
        }
    }

    async fn read(&self, positions: Positions) -> Result<(), Stalled> {
        for (topic, (partition, offset)) in positions {
            while self.availability.of_topic(&topic) {
                let response = self.request(fetch(&topic, partition, offset, 1, PULL_WAIT)).await;
                if matches!(&response, Some(Response::Fetched { next, .. }) if *next > offset) {
                    break;
                }
                self.next_attempt(|| stalled(&format!("a fetch of '{topic}'"), response.as_ref()))
                    .await?;
            }
        }
        Ok(())
    }

    async fn unsubscribe(&self, id: &SubscriptionId) -> Result<(), Stalled> {
        // An attempt with an unknown outcome may have worked, so the node's own view decides.
        let is_gone = || {
            self.machine.handle().is_some_and(|node| !node.view().subscriptions.contains_key(id))
        };
        while !is_gone() {
            self.next_attempt(|| "an unsubscribe".to_owned()).await?;
            self.control(ControlRequest::Unsubscribe { id: id.clone() }).await;
        }
        Ok(())
    }

    async fn create_topic(&self) -> Result<(), Stalled> {
        let name: TopicName = self.name.parse().expect("the topic name is valid");
        loop {
            self.next_attempt(|| "the creation of a topic".to_owned()).await?;
            if self.metadata.request_change(&self.machine, &name, true).await
                == ChangeOutcome::Agreed
            {
                return Ok(());
            }
        }
    }
}

/// Describes a step with the response to its last attempt.
fn stalled(step: &str, response: Option<impl Debug>) -> Stalled {
    match response {
        Some(response) => {
            format!("{step}, whose last response was: {}", wording::in_words(&response))
        }
        None => format!("{step}, which got no response"),
    }
}
