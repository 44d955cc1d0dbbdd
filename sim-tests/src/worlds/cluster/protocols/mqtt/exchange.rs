//! The exchange with Kafka clients, to which an MQTT topic name is a key, and the other properties
//! are headers.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use kafka_protocol::ResponseError::NotLeaderOrFollower;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{FetchRequest, ProduceRequest};
use kafka_protocol::protocol::Request;
use rmqtt_codec::types::QoS;
use tokio::time::{Instant, sleep};

use super::connecting::BACKOFF;
use super::model::{Message, is_ruled};
use super::receiving::ANSWER_LIMIT;
use super::{CLIENTS, Client};
use crate::invariants::kafka::SPLIT;
use crate::worlds::cluster::kafka::batches::COMPRESSIONS;
use crate::worlds::cluster::kafka::connection::{Connection, topic_name};
use crate::worlds::cluster::protocol_process::KAFKA_PORT;
use crate::worlds::cluster::protocols::records::{Batch, FetchedBatch, Record};
use crate::worlds::cluster::protocols::{check_equal, now_ms};

/// The Sprawl topic of the messages that match no rule.
const DEFAULT_TOPIC: &str = "mqtt";
/// The version of Produce and Fetch. It is the last with the names of topics.
const VERSION: i16 = 12;

type Header = (Bytes, Option<Bytes>);

impl Client {
    /// Publishes a message as a Kafka producer, which may claim to be an MQTT client.
    pub(super) async fn publish_through_kafka(&mut self) -> Result<()> {
        let publisher = if self.rng.percent(50) { self.rng.pick(&CLIENTS) } else { "" };
        let mut message = self.draw_message(publisher, true);
        message.properties.content_type = None;
        let mut headers = headers_of(&message);
        if message.qos == QoS::AtLeastOnce && self.rng.percent(50) {
            headers.retain(|(name, _)| name != "mqtt-qos");
        }
        // MQTT cannot carry such a value, so subscribers get the message without it.
        headers.extend(self.rng.percent(20).then(|| header("binary", vec![0xff])));
        let is_null = message.payload.is_empty() && self.rng.percent(50);
        let record = Record {
            timestamp: now_ms(),
            key: Some(message.topic.into()),
            value: (!is_null).then(|| message.payload.clone()),
            headers,
        };
        let batch = Batch {
            records: vec![record],
            compression: self.rng.pick(&COMPRESSIONS),
            sequence: None,
            is_transactional: false,
            flaw: None,
        };
        self.stage.log(|| format!("a Kafka producer sends {batch:?}"));
        let data = PartitionProduceData::default().with_records(batch.encode());
        let topic = TopicProduceData::default()
            .with_name(topic_name(sprawl_topic(&message)))
            .with_partition_data(vec![data]);
        let request = ProduceRequest::default().with_acks(-1).with_timeout_ms(5_000);
        let request = request.with_topic_data(vec![topic]);
        self.call_leader(&request, |it| it.responses[0].partition_responses[0].error_code).await?;
        self.model.publish(message);
        // This record is as its producer sent it, which is for the model of Kafka to check.
        let (_, is_from_mqtt) = self.model.log.last_mut().expect("a message was published");
        *is_from_mqtt = false;
        self.stage.count("MQTT messages from Kafka");
        self.settle().await
    }

    /// Checks that the Sprawl topics have each message once and in order, unless it has expired.
    pub(super) async fn read_through_kafka(&mut self) -> Result<()> {
        for topic in BTreeSet::from_iter(self.model.log.iter().map(|(it, _)| sprawl_topic(it))) {
            let began = Instant::now();
            let (records, end) = self.read_topic(topic).await?;
            let mut records = records.into_iter().peekable();
            let log =
                Vec::from_iter(self.model.log.iter().filter(|it| sprawl_topic(&it.0) == topic));
            check_equal("the number of messages", end, log.len() as i64).context(topic)?;
            for (offset, (message, is_from_mqtt)) in (0..).zip(log) {
                let found = records.next_if(|(at, _)| *at == offset);
                let checked = match found {
                    Some(_) if *is_from_mqtt && message.has_expired(began) => {
                        Err(anyhow::anyhow!("it has expired"))
                    }
                    Some((_, record)) => check_record(record, message, *is_from_mqtt),
                    None if *is_from_mqtt && message.may_have_expired(Instant::now()) => Ok(()),
                    None => Err(anyhow::anyhow!("it is missing")),
                };
                checked.with_context(|| format!("offset {offset} of {topic}, {message:?}"))?;
            }
        }
        Ok(())
    }

    /// Returns the records of a topic's only partition with their offsets, and its end.
    async fn read_topic(&mut self, topic: &str) -> Result<(Vec<(i64, Record)>, i64)> {
        let mut records = Vec::new();
        let mut next = 0;
        loop {
            let partition = FetchPartition::default()
                .with_fetch_offset(next)
                .with_partition_max_bytes(i32::MAX);
            let wanted = FetchTopic::default().with_topic(topic_name(topic));
            let request =
                FetchRequest::default().with_topics(vec![wanted.with_partitions(vec![partition])]);
            let response =
                self.call_leader(&request, |it| it.responses[0].partitions[0].error_code).await?;
            let data = &response.responses[0].partitions[0];
            let from = next;
            for batch in FetchedBatch::decode_all(data.records.clone().unwrap_or_default())? {
                next = batch.last_offset + 1;
                records.extend(batch.records);
            }
            if next == data.high_watermark {
                return Ok((records, next));
            }
            ensure!(next > from, "a fetch of {topic} does not get past offset {from}");
        }
    }

    /// Sends a request for one partition to each node in turn, until its leader answers.
    async fn call_leader<R: Request<Response: Send> + Sync + 'static>(
        &mut self,
        request: &R,
        error_code: fn(&R::Response) -> i16,
    ) -> Result<R::Response> {
        let deadline = Instant::now() + ANSWER_LIMIT;
        while Instant::now() < deadline {
            for node in self.stage.nodes(KAFKA_PORT) {
                let Some(mut connection) = Connection::open(node).await else { continue };
                connection.send_as(request, VERSION).await.context("the connection is closed")?;
                let response = connection.receive_as::<R>(VERSION).await.context("no response")?;
                match error_code(&response) {
                    0 => return Ok(response),
                    code => check_equal("Kafka's error", code, NotLeaderOrFollower.code())?,
                }
            }
            sleep(BACKOFF).await;
        }
        bail!("no node serves Kafka's API {} within {ANSWER_LIMIT:?}", R::KEY)
    }
}

fn check_record(record: Record, message: &Message, is_from_mqtt: bool) -> Result<()> {
    check_equal("the key", record.key, Some(message.topic.into()))?;
    check_equal("the value", &record.value.unwrap_or_default(), &message.payload)?;
    if !is_from_mqtt {
        return Ok(());
    }
    // Only the headers of one name have an order.
    let [found, expected] = [record.headers, headers_of(message)].map(|mut headers| {
        headers.sort_by(|one, other| one.0.cmp(&other.0));
        headers
    });
    check_equal("the list of headers", found, expected)
}

fn sprawl_topic(message: &Message) -> &'static str {
    if is_ruled(message.topic) { SPLIT } else { DEFAULT_TOPIC }
}

fn header(name: &str, value: impl Into<Bytes>) -> Header {
    (name.to_owned().into(), Some(value.into()))
}

/// Returns the headers that stand for a message's flags and properties.
fn headers_of(message: &Message) -> Vec<Header> {
    let properties = &message.properties;
    let hexadecimal =
        |data: &Bytes| Vec::from_iter(data.iter().map(|it| format!("{it:02x}"))).concat();
    let own = [
        ("mqtt-qos", Some((message.qos as u8).to_string())),
        ("mqtt-retain", message.retain.then(|| "1".to_owned())),
        ("mqtt-client-id", Some(message.publisher.to_owned()).filter(|id| !id.is_empty())),
        ("mqtt-message-expiry", properties.message_expiry_interval.map(|it| it.to_string())),
        ("mqtt-payload-format", properties.is_utf8_payload.then(|| "1".to_owned())),
        ("mqtt-response-topic", properties.response_topic.as_ref().map(|it| it.to_string())),
        ("mqtt-correlation-data", properties.correlation_data.as_ref().map(hexadecimal)),
    ];
    let own = own.into_iter().filter_map(|(name, value)| Some(header(name, value?)));
    let user = properties.user_properties.iter().map(|(name, value)| {
        let is_reserved = ["mqtt-", "sprawl-"].iter().any(|it| name.to_lowercase().starts_with(it));
        let prefix = if is_reserved { "mqtt-user-" } else { "" };
        header(&format!("{prefix}{name}"), value.to_string())
    });
    own.chain(user).collect()
}
