//! The Kafka probes of a mass-failure run: an idempotent producer, a group that consumes its
//! topic, and a transactional producer.
//!
//! Each record holds its own number, so a log without loss or duplicates reads 0, 1, 2 and so on.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, FetchRequest,
    FindCoordinatorRequest, GroupId, HeartbeatRequest, InitProducerIdRequest,
    InitProducerIdResponse, JoinGroupRequest, MetadataRequest, OffsetCommitRequest,
    OffsetFetchRequest, ProduceRequest, SyncGroupRequest, TransactionalId, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::{
    Compression, Record, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use sprawl_core::cluster::group::GROUPS_TOPIC;
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::groups::GroupRequest;
use sprawl_core::tasks::transactions::{TRANSACTIONS_TOPIC, TransactionRequest};

use super::connection::{Api, Connection, text, topic_name};
use crate::worlds::cluster::machine::ip;
use crate::worlds::cluster::mass_failure::{Feature, Probe, name_for_coordinator, partition};
use crate::worlds::cluster::protocol_process::KAFKA_PORT;

/// The defaults of Kafka's Java client.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const SESSION_TIMEOUT_MS: i32 = 45_000;
const TRANSACTION_TIMEOUT_MS: i32 = 60_000;
const FETCH_WAIT_MS: i32 = 500;
/// The isolation level `read_committed`.
const READ_COMMITTED: i8 = 1;
/// The create time of all records, in milliseconds.
const CREATE_TIME: i64 = 1_700_000_000_000;
/// The partitions that each transaction writes to.
const OUTPUTS: [i32; 2] = [0, 1];
/// The errors that a retry of the same request cannot cure. A member answers them by joining.
const FINAL: [ResponseError; 5] = [
    ResponseError::DuplicateSequenceNumber,
    ResponseError::MemberIdRequired,
    ResponseError::UnknownMemberId,
    ResponseError::IllegalGeneration,
    ResponseError::RebalanceInProgress,
];

/// The broker that a request is for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    /// The leader of a partition of the client's topic.
    Leader(i32),
    Group(String),
    Transaction(String),
}

/// A client of one topic, with its connections and its cached metadata, by machine.
struct Client {
    probe: Probe,
    topic: String,
    brokers: BTreeMap<Target, usize>,
    connections: BTreeMap<usize, Connection>,
}

fn records_topic(number: u32) -> String {
    format!("records-{number}")
}

fn outputs_topic(number: u32) -> String {
    format!("outputs-{number}")
}

/// Returns the topics of the probes with this number.
pub(crate) fn topics(number: u32) -> [(TopicName, ConfigPatch); 2] {
    [(records_topic(number), 1), (outputs_topic(number), OUTPUTS.len() as u32)].map(
        |(topic, count)| {
            (partition(&topic, 0).0, ConfigPatch { partitions: Some(count), ..Default::default() })
        },
    )
}

/// Runs the idempotent producer.
pub(crate) async fn produce(probe: Probe, number: u32) {
    let mut client = Client::new(probe, records_topic(number));
    let name = format!("producer-{number}");
    let partitions = vec![partition(&client.topic, 0)];
    client.probe.track(Feature::KafkaProducers, &name, partitions, Vec::new());
    let init = InitProducerIdRequest::default().with_transactional_id(None);
    let producer = client.call(&Target::Leader(0), &init).await;
    let mut written = 0;
    while client.probe.next_round().await {
        client.write(0, &producer, None, written).await;
        written += 1;
        client.probe.on_progress(0);
    }
    client.read_back(0, written).await;
    client.probe.on_verified(0);
}

/// Runs the only member of the group whose coordinator is the partition `number`.
pub(crate) async fn consume(probe: Probe, number: u32) {
    let mut client = Client::new(probe, records_topic(number));
    let group = name_for_coordinator("kafka-group", number, GroupRequest::partition_of);
    let partitions = vec![partition(&client.topic, 0)];
    let coordinators = vec![partition(GROUPS_TOPIC, number)];
    client.probe.track(Feature::KafkaGroups, &group, partitions, coordinators);
    let coordinator = Target::Group(group.clone());
    let mut committed = 0;
    let mut heartbeat = client.join(&group, text("")).await;
    while client.probe.next_round().await {
        if client.call(&coordinator, &heartbeat).await.error_code != 0 {
            heartbeat = client.join(&group, heartbeat.member_id).await;
        }
        // A commit that was refused may have taken effect in an earlier attempt.
        let position = client.committed_offset(&group).await;
        client.probe.expect("the committed offset", position.min(committed), committed);
        let next = client.read(0, position).await;
        if next > position && client.commit(&heartbeat, next).await {
            committed = next;
            client.probe.on_progress(0);
        }
    }
    client.probe.on_verified(0);
}

/// Runs the transactional producer whose coordinators are the partitions `number`. Each transaction
/// writes to two partitions, and commits the number of transactions as an offset.
pub(crate) async fn transact(probe: Probe, number: u32) {
    let mut client = Client::new(probe, outputs_topic(number));
    let id = name_for_coordinator("transactor", number, TransactionRequest::partition_of);
    let group = name_for_coordinator("transactor-group", number, GroupRequest::partition_of);
    let partitions = OUTPUTS.map(|index| partition(&client.topic, index as u32)).into();
    let coordinators = [TRANSACTIONS_TOPIC, GROUPS_TOPIC].map(|topic| partition(topic, number));
    client.probe.track(Feature::Transactions, &id, partitions, coordinators.into());
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(TransactionalId(text(&id))))
        .with_transaction_timeout_ms(TRANSACTION_TIMEOUT_MS);
    let producer = client.call(&Target::Transaction(id.clone()), &init).await;
    let mut committed = 0;
    while client.probe.next_round().await {
        client.run_transaction(&producer, &id, &group, committed).await;
        committed += 1;
        client.probe.on_progress(0);
    }
    for index in OUTPUTS {
        client.read_back(index, committed).await;
    }
    let offset = client.committed_offset(&group).await;
    client.probe.expect("the offset of the last transaction", offset, committed);
    client.probe.on_verified(0);
}

impl Client {
    fn new(probe: Probe, topic: String) -> Self {
        Self { probe, topic, brokers: BTreeMap::new(), connections: BTreeMap::new() }
    }

    async fn run_transaction(
        &mut self,
        producer: &InitProducerIdResponse,
        id: &str,
        group: &str,
        number: u64,
    ) {
        let coordinator = Target::Transaction(id.to_owned());
        let id = TransactionalId(text(id));
        let group_id = GroupId(text(group));
        let producer_id = producer.producer_id;
        let epoch = producer.producer_epoch;
        let outputs = AddPartitionsToTxnTopic::default()
            .with_name(topic_name(&self.topic))
            .with_partitions(OUTPUTS.into());
        let add_partitions = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(id.clone())
            .with_v3_and_below_producer_id(producer_id)
            .with_v3_and_below_producer_epoch(epoch)
            .with_v3_and_below_topics(vec![outputs]);
        self.call(&coordinator, &add_partitions).await;
        for index in OUTPUTS {
            self.write(index, producer, Some(id.clone()), number).await;
        }
        let add_offsets = AddOffsetsToTxnRequest::default()
            .with_transactional_id(id.clone())
            .with_producer_id(producer_id)
            .with_producer_epoch(epoch)
            .with_group_id(group_id.clone());
        self.call(&coordinator, &add_offsets).await;
        let offset =
            TxnOffsetCommitRequestPartition::default().with_committed_offset(number as i64 + 1);
        let offsets = TxnOffsetCommitRequestTopic::default()
            .with_name(topic_name(&self.topic))
            .with_partitions(vec![offset]);
        let commit_offsets = TxnOffsetCommitRequest::default()
            .with_transactional_id(id.clone())
            .with_producer_id(producer_id)
            .with_producer_epoch(epoch)
            .with_group_id(group_id)
            .with_topics(vec![offsets]);
        self.call(&Target::Group(group.to_owned()), &commit_offsets).await;
        let end = EndTxnRequest::default()
            .with_transactional_id(id)
            .with_producer_id(producer_id)
            .with_producer_epoch(epoch)
            .with_committed(true);
        self.call(&coordinator, &end).await;
    }

    /// Joins and synchronizes. Returns the member's heartbeat.
    async fn join(&mut self, group: &str, mut member: StrBytes) -> HeartbeatRequest {
        let coordinator = Target::Group(group.to_owned());
        let group = GroupId(text(group));
        loop {
            let protocol = JoinGroupRequestProtocol::default()
                .with_name(text("range"))
                .with_metadata(self.consumer_protocol(&[]));
            let join = JoinGroupRequest::default()
                .with_group_id(group.clone())
                .with_session_timeout_ms(SESSION_TIMEOUT_MS)
                .with_rebalance_timeout_ms(SESSION_TIMEOUT_MS)
                .with_member_id(member)
                .with_protocol_type(text("consumer"))
                .with_protocols(vec![protocol]);
            let joined = self.call(&coordinator, &join).await;
            let is_unknown = joined.error_code == ResponseError::UnknownMemberId.code();
            member = if is_unknown { text("") } else { joined.member_id };
            let assignment = SyncGroupRequestAssignment::default()
                .with_member_id(member.clone())
                .with_assignment(self.consumer_protocol(&[1, 0]));
            let sync = SyncGroupRequest::default()
                .with_group_id(group.clone())
                .with_generation_id(joined.generation_id)
                .with_member_id(member.clone())
                .with_assignments(vec![assignment]);
            if joined.error_code == 0 && self.call(&coordinator, &sync).await.error_code == 0 {
                return HeartbeatRequest::default()
                    .with_group_id(group)
                    .with_generation_id(joined.generation_id)
                    .with_member_id(member);
            }
            self.probe.back_off().await;
        }
    }

    /// Encodes a subscription to the topic, or with a list of `partitions`, an assignment.
    fn consumer_protocol(&self, partitions: &[i32]) -> Bytes {
        let mut encoded = BytesMut::new();
        encoded.put_i16(0);
        encoded.put_i32(1);
        encoded.put_i16(self.topic.len() as i16);
        encoded.put_slice(self.topic.as_bytes());
        partitions.iter().for_each(|&word| encoded.put_i32(word));
        // There is no user data.
        encoded.put_i32(-1);
        encoded.freeze()
    }

    /// Commits an offset as the member that sends `heartbeat`. Returns whether it was accepted.
    async fn commit(&mut self, heartbeat: &HeartbeatRequest, offset: u64) -> bool {
        let offset = OffsetCommitRequestPartition::default().with_committed_offset(offset as i64);
        let offsets = OffsetCommitRequestTopic::default()
            .with_name(topic_name(&self.topic))
            .with_partitions(vec![offset]);
        let commit = OffsetCommitRequest::default()
            .with_group_id(heartbeat.group_id.clone())
            .with_generation_id_or_member_epoch(heartbeat.generation_id)
            .with_member_id(heartbeat.member_id.clone())
            .with_topics(vec![offsets]);
        let coordinator = Target::Group(heartbeat.group_id.to_string());
        OffsetCommitRequest::error_code(&self.call(&coordinator, &commit).await) == 0
    }

    /// Returns a group's stable offset in the first partition, or 0 if it has none.
    async fn committed_offset(&mut self, group: &str) -> u64 {
        let wanted = OffsetFetchRequestTopic::default()
            .with_name(topic_name(&self.topic))
            .with_partition_indexes(vec![0]);
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(Some(vec![wanted]))
            .with_require_stable(true);
        let response = self.call(&Target::Group(group.to_owned()), &request).await;
        response.topics[0].partitions[0].committed_offset.max(0) as u64
    }

    /// Writes the record with this number, which is also its sequence number.
    async fn write(
        &mut self,
        index: i32,
        producer: &InitProducerIdResponse,
        id: Option<TransactionalId>,
        number: u64,
    ) {
        let record = Record {
            transactional: id.is_some(),
            control: false,
            delete_horizon: false,
            partition_leader_epoch: -1,
            producer_id: producer.producer_id.0,
            producer_epoch: producer.producer_epoch,
            timestamp_type: TimestampType::Creation,
            offset: 0,
            sequence: number as i32,
            timestamp: CREATE_TIME,
            key: None,
            value: Some(Bytes::copy_from_slice(&number.to_be_bytes())),
            headers: Default::default(),
        };
        let mut batch = BytesMut::new();
        let options = RecordEncodeOptions { version: 2, compression: Compression::None };
        RecordBatchEncoder::encode(&mut batch, &[record], &options).expect("the record is valid");
        let data =
            PartitionProduceData::default().with_index(index).with_records(Some(batch.freeze()));
        let topic = TopicProduceData::default()
            .with_name(topic_name(&self.topic))
            .with_partition_data(vec![data]);
        let request = ProduceRequest::default()
            .with_transactional_id(id)
            .with_acks(-1)
            .with_timeout_ms(REQUEST_TIMEOUT.as_millis() as i32)
            .with_topic_data(vec![topic]);
        self.call(&Target::Leader(index), &request).await;
    }

    /// Checks that a partition has exactly the acknowledged records.
    async fn read_back(&mut self, index: i32, acknowledged: u64) {
        let mut next = 0;
        while next < acknowledged {
            next = self.read(index, next).await;
        }
        next = self.read(index, next).await;
        self.probe.expect("the number of records", next, acknowledged);
    }

    /// Fetches committed records, checks their numbers, and returns the next offset.
    async fn read(&mut self, index: i32, from: u64) -> u64 {
        let position = FetchPartition::default()
            .with_partition(index)
            .with_fetch_offset(from as i64)
            .with_partition_max_bytes(1 << 20);
        let topic = FetchTopic::default()
            .with_topic(topic_name(&self.topic))
            .with_partitions(vec![position]);
        let request = FetchRequest::default()
            .with_max_wait_ms(FETCH_WAIT_MS)
            .with_min_bytes(1)
            .with_isolation_level(READ_COMMITTED)
            .with_topics(vec![topic]);
        let response = self.call(&Target::Leader(index), &request).await;
        let mut batches = response.responses[0].partitions[0].records.clone().unwrap_or_default();
        let mut next = from;
        while !batches.is_empty() {
            let batch = RecordBatchDecoder::decode(&mut batches).expect("the batch is valid");
            for record in
                batch.records.into_iter().filter(|one| !one.control && one.offset as u64 >= from)
            {
                let number = record.value.expect("every record has a value").get_u64();
                self.probe.expect("the next record", number, next);
                next += 1;
            }
        }
        next
    }

    /// Repeats a request until it succeeds or has a [`FINAL`] error.
    async fn call<R: Api>(&mut self, target: &Target, request: &R) -> R::Response {
        loop {
            if let Some(machine) = self.locate(target).await
                && let Some(response) = self.call_at(machine, request).await
            {
                return response;
            }
            // As in real clients, one failure refreshes all metadata.
            self.brokers.clear();
        }
    }

    /// Returns the machine of a broker. Asks the entry machine if it is not cached.
    async fn locate(&mut self, target: &Target) -> Option<usize> {
        if let Some(&machine) = self.brokers.get(target) {
            return Some(machine);
        }
        let host = match target {
            Target::Leader(index) => self.find_leader(*index).await?,
            Target::Group(key) | Target::Transaction(key) => {
                let request = FindCoordinatorRequest::default()
                    .with_key(text(key))
                    .with_key_type(matches!(target, Target::Transaction(_)).into());
                self.call_at(self.probe.entry, &request).await?.host
            }
        };
        let is_host = |machine: &usize| ip(*machine).to_string() == host.as_str();
        let machine = (0..self.probe.machines()).find(is_host).expect("a machine has the address");
        self.brokers.insert(target.clone(), machine);
        Some(machine)
    }

    async fn find_leader(&mut self, index: i32) -> Option<StrBytes> {
        let topic = MetadataRequestTopic::default().with_name(Some(topic_name(&self.topic)));
        let request = MetadataRequest::default()
            .with_topics(Some(vec![topic]))
            .with_allow_auto_topic_creation(false);
        let response = self.call_at(self.probe.entry, &request).await?;
        let partitions = &response.topics[0].partitions;
        let leader = partitions.iter().find(|one| one.partition_index == index)?.leader_id;
        let broker = response.brokers.into_iter().find(|broker| broker.node_id == leader);
        if broker.is_none() {
            self.probe.on_error(&format!("{:?}", ResponseError::LeaderNotAvailable)).await;
        }
        Some(broker?.host)
    }

    /// Sends a request once. Returns the response unless it should be repeated.
    async fn call_at<R: Api>(&mut self, machine: usize, request: &R) -> Option<R::Response> {
        let cached = self.connections.remove(&machine);
        let exchange = async {
            let mut connection = match cached {
                Some(connection) => connection,
                None => Connection::open(SocketAddr::new(ip(machine), KAFKA_PORT)).await?,
            };
            connection.send(request).await?;
            Some((connection.receive_within::<R>(REQUEST_TIMEOUT).await?, connection))
        };
        let (response, connection) = self.probe.exchange(machine, exchange).await?;
        self.connections.insert(machine, connection);
        match ResponseError::try_from_code(R::error_code(&response)) {
            Some(error) if !FINAL.contains(&error) => {
                self.probe.on_error(&format!("{error:?}")).await;
                None
            }
            Some(_) | None => Some(response),
        }
    }
}
