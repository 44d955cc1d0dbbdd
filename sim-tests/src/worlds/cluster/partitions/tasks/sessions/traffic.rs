//! Generates messages, publishes those that bypass the session task, and reads the topics.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use sprawl_core::broker::log::{PublishOptions, PublishRequest};
use sprawl_core::broker::request::{FetchFrom, Request, Response};
use sprawl_core::cluster::metadata::Change;
use sprawl_core::cluster::subscription::{Condition, Filter};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::{Offset, Source, TopicName};
use sprawl_core::tasks::mqtt::{LogPosition, MqttMessage, Operation, Qos};

use super::ledger::{Entry, MessageNumber};
use super::{Cluster, RETRY_PAUSE, Run, SessionsPlan};
use crate::plan::SimRng;

/// The MQTT topics. `a-` sorts between `a` and its children.
pub(super) const NAMES: &[&str] = &["a", "a/b", "a/c", "a/b/c", "a-/b", "a/", "/b", "$a/b"];
pub(super) const QOS_LEVELS: &[Qos] =
    &[Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce, Qos::ExactlyOnce];
/// The largest payload that the topics accept.
pub(super) const PAYLOAD_BYTES_MAX: u32 = 300;

const FETCH_MESSAGES: usize = 300;
const FETCH_WAIT: Duration = Duration::from_secs(2);

/// Creates the Sprawl topics, and returns the start of each partition.
pub(super) async fn create_topics(plan: &SessionsPlan, cluster: &Cluster) -> Vec<LogPosition> {
    let mut starts = Vec::new();
    for (index, &partitions) in plan.topics.iter().enumerate() {
        let topic = topic_name(index);
        let message_bytes_max = Some(PAYLOAD_BYTES_MAX);
        let config = TopicConfig { partitions, message_bytes_max, ..TopicConfig::default() };
        cluster.commit(Change::create_topic(topic.clone(), config)).await;
        let view = cluster.view();
        for number in 0..partitions {
            let partition = view.partition_number(&topic, number).expect("it was created").id;
            starts.push(LogPosition { topic: topic.clone(), number, partition, offset: Offset(0) });
        }
    }
    starts
}

pub(super) fn topic_name(index: usize) -> TopicName {
    format!("mqtt.{index}").parse().expect("the topic name is valid")
}

impl Run {
    /// Adds a message with random flags and properties to the ledger, after `adjust`.
    pub(super) fn create_message(
        &self,
        name: &str,
        rng: &mut SimRng,
        adjust: impl FnOnce(&mut Entry),
    ) -> MessageNumber {
        let mut ledger = self.ledger.borrow_mut();
        let number = ledger.entries.len();
        let payload = Bytes::from(vec![b'p'; rng.pick(&[0, 1, 2, 3, PAYLOAD_BYTES_MAX as usize])]);
        let property = rng.pick(&["number", "mqtt-qos", "Sprawl-id", "mqtt-user-n"]);
        let message = MqttMessage {
            retain: rng.percent(50),
            expiry_secs: rng.percent(self.plan.expiring_percent).then(|| rng.pick(&[1, 2, 900])),
            is_utf8: rng.percent(10),
            content_type: rng.percent(10).then(|| "text/plain".to_owned()),
            response_topic: rng.percent(10).then(|| "replies".to_owned()),
            correlation_data: rng.percent(10).then(|| rng.bytes(3).into()),
            user_properties: vec![(property.to_owned(), number.to_string())],
            ..MqttMessage::new(name.parse().expect("a topic"), payload, rng.pick(QOS_LEVELS))
        };
        let mut entry = Entry {
            number,
            topic: topic_name(name.len() % self.plan.topics.len()),
            message,
            created: self.cluster.now(),
            delay: Duration::ZERO,
            will_of: None,
            follows: None,
            is_accepted: false,
            is_forbidden: false,
            stored: None,
        };
        adjust(&mut entry);
        self.cluster.log(|| {
            format!("message {number} has the delay {:?}: {:?}", entry.delay, entry.message)
        });
        ledger.entries.push(entry);
        number
    }

    /// Returns the operation that publishes a message through the session task.
    pub(super) fn publish_operation(&self, packet_id: u16, number: MessageNumber) -> Operation {
        let ledger = self.ledger.borrow();
        let Entry { topic, message, .. } = &ledger.entries[number];
        Operation::Publish { packet_id, topic: topic.clone(), message: Box::new(message.clone()) }
    }

    pub(super) async fn publish_until_healed(&self) {
        let mut rng = self.cluster.rng();
        let mut burst = Vec::new();
        for _ in 0..self.plan.burst {
            let number = self.create_message(NAMES[0], &mut rng, |entry| {
                entry.message.qos = Qos::AtMostOnce;
                entry.message.retain = false;
            });
            burst.push(self.publish(number));
        }
        // A node that does not know the topic yet would create it.
        self.cluster.sleep(2 * RETRY_PAUSE).await;
        join_all(burst).await;
        while !self.cluster.is_healed() {
            let is_delayed = rng.percent(self.plan.delayed_percent);
            let delay = Duration::from_millis(if is_delayed { rng.range(1, 2_000) } else { 0 });
            let number = self.create_message(rng.pick(NAMES), &mut rng, |it| it.delay = delay);
            self.publish(number).await;
            self.pause(self.plan.publish_pause_ms, &mut rng).await;
        }
    }

    /// Publishes a message to its topic, until that succeeds.
    pub(super) async fn publish(&self, number: MessageNumber) {
        let request = {
            let ledger = self.ledger.borrow();
            let entry = &ledger.entries[number];
            let id = format!("mqtt-{number}").parse().expect("an id");
            Request::Publish(PublishRequest {
                source: Source(number as u64),
                topic: entry.topic.clone(),
                message: entry.message.to_published(id),
                options: PublishOptions { delay: entry.delay, ..PublishOptions::default() },
            })
        };
        while !matches!(self.cluster.request(request.clone()).await, Response::Published { .. }) {
            self.cluster.sleep(RETRY_PAUSE).await;
        }
        self.ledger.borrow_mut().entries[number].is_accepted = true;
    }

    /// Copies a partition into the ledger, for the whole run.
    pub(super) async fn follow_log(self: Rc<Self>, mut from: LogPosition) {
        // Only a filtered page includes the messages that have expired (rule H14).
        let everything: Arc<[Filter]> =
            [Filter { key: Some(Condition::Exists(true)), headers: Vec::new() }].into();
        loop {
            let request = Request::Fetch {
                topic: from.topic.clone(),
                partition: from.number,
                from: FetchFrom::matching(from.offset, everything.clone()),
                count_max: FETCH_MESSAGES,
                wait: FETCH_WAIT,
            };
            let records =
                if let Response::Fetched { records, .. } = self.cluster.request(request).await {
                    records
                } else {
                    Vec::new()
                };
            if records.is_empty() {
                self.cluster.sleep(RETRY_PAUSE).await;
            }
            for record in records {
                from.offset = record.header().offset.next();
                self.ledger.borrow_mut().on_stored(from.partition, record, &self);
            }
        }
    }
}
