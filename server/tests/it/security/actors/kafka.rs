//! Kafka's waiting fetches, group members and open transactions.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use bytes::{Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, EndTxnRequest, FetchRequest, FetchResponse, GroupId,
    HeartbeatRequest, InitProducerIdRequest, JoinGroupRequest, ProduceRequest, ProducerId,
    RequestHeader, SaslAuthenticateRequest, SaslHandshakeRequest, SyncGroupRequest, TopicName,
    TransactionalId,
};
use kafka_protocol::protocol::{Decodable, Encodable as _, Request, StrBytes};
use kafka_protocol::records::{
    Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use serde_json::json;

use super::tenant::{Restriction, Tenant, is_readable};
use super::{Actor, Outcome, start_nodes};
use crate::process::eventually;

const FETCH_VERSION: i16 = 8;

pub(super) fn fetch(tenant: &mut Tenant) -> Outcome<Actor> {
    let mut client = Client::log_in(tenant);
    client.start_fetch(tenant);
    Ok(Box::new(move |tenant| {
        if !is_readable(&client.0) {
            return Ok(());
        }
        let response: FetchResponse = client.receive(FETCH_VERSION);
        if response.throttle_time_ms > 0 {
            return Err(format!("throttle time {}", response.throttle_time_ms));
        }
        let partition = &response.responses[0].partitions[0];
        tenant.receive(partition.records.as_deref().unwrap_or_default());
        client.start_fetch(tenant);
        outcome(partition.error_code).unwrap_or(Ok(()))
    }))
}

/// A static member, which fetches for as long as its heartbeats succeed.
pub(super) fn member(tenant: &mut Tenant) -> Outcome<Actor> {
    let mut client = Client::log_in(tenant);
    let group = GroupId(StrBytes::from_string(tenant.expand("NAME.g")));
    let join = JoinGroupRequest::default()
        .with_group_id(group.clone())
        .with_group_instance_id(Some("only".into()))
        .with_session_timeout_ms(600_000)
        .with_rebalance_timeout_ms(600_000)
        .with_protocol_type("workers".into())
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name("all".into())]);
    let joined = client.call(5, &join, |response| response.error_code)?;
    let sync = SyncGroupRequest::default()
        .with_group_id(group.clone())
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id.clone());
    client.call(3, &sync, |response| response.error_code)?;
    let heartbeat = HeartbeatRequest::default()
        .with_group_id(group)
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id);
    let mut fetch = fetch(tenant)?;
    Ok(Box::new(move |tenant| {
        client.call(3, &heartbeat, |response| response.error_code)?;
        fetch(tenant)
    }))
}

/// Commits each message in a transaction that was opened before the message was offered.
pub(super) fn transaction(tenant: &mut Tenant) -> Outcome<Actor> {
    let mut producer = Producer::start(tenant)?;
    Ok(Box::new(move |tenant| {
        tenant.send_each(|_, payload| {
            producer.produce(payload)?;
            producer.commit()?;
            producer.begin()
        })
    }))
}

#[test]
fn open_transaction_needs_the_grant_on_its_id_to_write_and_to_commit() {
    let name = "shop".to_owned();
    let fixture = start_nodes([&name].into_iter());
    let tenant = &mut Tenant::new(&fixture, &name);
    let mut producer = Producer::start(tenant).expect("the transaction begins");
    tenant.offer();
    assert_eq!(tenant.send_each(|_, payload| producer.produce(payload)), Ok(()));
    let topics_only = json!({"grants": [{"actions": ["admin"], "topics": ["NAME.>"]}]});
    tenant.admin("PUT /auth/roles/NAME", topics_only);
    for refused in [producer.produce("late"), producer.commit()] {
        assert_eq!(refused, Err("TransactionalIdAuthorizationFailed".to_owned()));
    }
    tenant.lift(Restriction::Revocation);
    assert_eq!(producer.commit(), Ok(()));
    eventually("the committed message", || tenant.has_passed_all().then_some(()));
}

/// A connection that uses no version with tagged fields.
struct Client(TcpStream);

impl Client {
    fn log_in(tenant: &Tenant) -> Self {
        let mut client = Self(tenant.connect(Some("Kafka")));
        let handshake = SaslHandshakeRequest::default().with_mechanism("PLAIN".into());
        client.call(1, &handshake, |response| response.error_code).expect("PLAIN is offered");
        let secret = format!("\0token\0{}", tenant.token);
        let login = SaslAuthenticateRequest::default().with_auth_bytes(secret.into());
        client.call(1, &login, |response| response.error_code).expect("the token is valid");
        client
    }

    fn start_fetch(&mut self, tenant: &Tenant) {
        let partition = FetchPartition::default()
            .with_fetch_offset(tenant.received.len() as i64)
            .with_partition_max_bytes(1 << 20);
        let name = TopicName(StrBytes::from_string(tenant.expand("NAME.in")));
        let topic = FetchTopic::default().with_topic(name).with_partitions(vec![partition]);
        let request = FetchRequest::default().with_min_bytes(1).with_max_wait_ms(1_000);
        self.send(FETCH_VERSION, &request.with_topics(vec![topic]));
    }

    /// Repeats a request while `code` finds a retriable error in its response.
    fn call<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Outcome<R::Response> {
        eventually("a final response", || {
            self.send(version, request);
            let response = self.receive(version);
            Some(outcome(code(&response))?.map(|()| response))
        })
    }

    fn send<R: Request>(&mut self, version: i16, request: &R) {
        let mut frame = BytesMut::new();
        let header = RequestHeader::default();
        let header = header.with_request_api_key(R::KEY).with_request_api_version(version);
        header.encode(&mut frame, 1).expect("a valid header");
        request.encode(&mut frame, version).expect("a valid request");
        let sized = [&(frame.len() as u32).to_be_bytes(), &frame[..]].concat();
        self.0.write_all(&sized).expect("the request is sent");
    }

    fn receive<R: Decodable>(&mut self, version: i16) -> R {
        let mut length = [0; 4];
        self.0.read_exact(&mut length).expect("a response");
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut frame).expect("a whole response");
        R::decode(&mut Bytes::from(frame).slice(4..), version).expect("a valid response")
    }
}

/// A transactional producer of the topic `NAME.out`.
struct Producer {
    client: Client,
    name: TransactionalId,
    topic: TopicName,
    id: ProducerId,
    epoch: i16,
    sequence: i32,
}

impl Producer {
    /// Connects, and begins a transaction.
    fn start(tenant: &Tenant) -> Outcome<Self> {
        tenant.admin("PUT /topics/NAME.out", json!({}));
        let name = TransactionalId(StrBytes::from_string(tenant.name.clone()));
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(name.clone()))
            .with_transaction_timeout_ms(600_000);
        let mut client = Client::log_in(tenant);
        let response = client.call(1, &request, |response| response.error_code)?;
        let id = response.producer_id;
        let epoch = response.producer_epoch;
        let topic = TopicName(StrBytes::from_string(tenant.expand("NAME.out")));
        let mut producer = Self { client, name, topic, id, epoch, sequence: 0 };
        producer.begin().map(|()| producer)
    }

    fn begin(&mut self) -> Outcome {
        let topic = AddPartitionsToTxnTopic::default().with_name(self.topic.clone());
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.name.clone())
            .with_v3_and_below_producer_id(self.id)
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic.with_partitions(vec![0])]);
        let added = self.client.call(1, &request, |response| {
            response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        });
        added.map(drop)
    }

    fn produce(&mut self, payload: &str) -> Outcome {
        let record = Record {
            transactional: true,
            control: false,
            delete_horizon: false,
            partition_leader_epoch: -1,
            producer_id: self.id.0,
            producer_epoch: self.epoch,
            timestamp_type: TimestampType::Creation,
            offset: 0,
            sequence: self.sequence,
            timestamp: 1,
            key: None,
            value: Some(payload.to_owned().into()),
            headers: Default::default(),
        };
        let options = RecordEncodeOptions { version: 2, compression: Compression::None };
        let mut batch = BytesMut::new();
        RecordBatchEncoder::encode(&mut batch, [&record], &options).expect("a valid batch");
        let partition = PartitionProduceData::default().with_records(Some(batch.freeze()));
        let topic = TopicProduceData::default().with_name(self.topic.clone());
        let request = ProduceRequest::default()
            .with_transactional_id(Some(self.name.clone()))
            .with_acks(-1)
            .with_topic_data(vec![topic.with_partition_data(vec![partition])]);
        self.client.call(7, &request, |all| all.responses[0].partition_responses[0].error_code)?;
        self.sequence += 1;
        Ok(())
    }

    fn commit(&mut self) -> Outcome {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.name.clone())
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_committed(true);
        self.client.call(1, &request, |response| response.error_code).map(drop)
    }
}

/// Returns the meaning of an error code, or `None` if a client would try again.
fn outcome(code: i16) -> Option<Outcome> {
    let Some(error) = ResponseError::try_from_code(code) else { return Some(Ok(())) };
    let is_final = !error.is_retriable() && error != ResponseError::ConcurrentTransactions;
    is_final.then(|| Err(format!("{error:?}")))
}
