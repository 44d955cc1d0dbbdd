//! The probes of Kafka's waits: for a record, for the end of a transaction, and for a rebalance.

use std::time::Duration;

use futures_util::future::join;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, EndTxnRequest, FetchRequest, GroupId, InitProducerIdRequest,
    ShareFetchRequest, ShareGroupHeartbeatRequest, TransactionalId, share_fetch_request,
};
use kafka_protocol::records::Compression;

use super::KafkaWorkload;
use super::assignments::{Group, Membership};
use super::batches::{BatchHeader, NewRecord, ProducerEpoch, decode_batches};
use super::client::{Client, Target};
use super::connection::{text, topic_name};
use crate::invariants::kafka::TopicPartition;
use crate::invariants::waits::{KAFKA_FETCH, REBALANCE, SHARE_FETCH, TRANSACTION, timed};
use crate::worlds::cluster::waits::{LONG_POLL, Prober};

/// RNG stream of the first client. The others follow.
const FIRST_STREAM: u64 = 71_950;
const TOPIC: &str = "waits-kafka";
const PARTITION: TopicPartition = (TOPIC, 0);
const LEADER: Target = Target::Leader(PARTITION);
const TRANSACTIONAL_ID: &str = "waits-producer";
const SHARE_GROUP: &str = "waits-sharers";
const GROUP: Group = Group {
    name: "waits-members",
    partitions: &[super::INPUT],
    session_timeout_ms: 6_000,
    rebalance_timeout_ms: 6_000,
};
/// The producer of a batch that is not idempotent.
const NO_PRODUCER: ProducerEpoch = ProducerEpoch { id: -1, epoch: -1 };
/// The isolation level `read_committed`.
const READ_COMMITTED: i8 = 1;
const AT_ONCE: Duration = Duration::ZERO;

impl KafkaWorkload {
    /// Waits for a record with a fetch, for a commit with a fetch and a pull, and for another
    /// record with a share fetch.
    pub(crate) async fn await_records(self, prober: Prober) -> Option<()> {
        let mut reader = Client::new(&self, FIRST_STREAM);
        let mut writer = Client::new(&self, FIRST_STREAM + 1);
        prober.create_topic(TOPIC).await?;
        // The reader finds the leader and connects before it is timed.
        reader.retry(&LEADER, &fetch_request(0)).await?;
        let what = "a record for a waiting Kafka fetch";
        let produce = writer.produce_awaited(NO_PRODUCER);
        prober.time(KAFKA_FETCH, what, AT_ONCE, reader.await_record(1), produce).await?;

        prober.subscribe(TOPIC).await?;
        let commit = writer.begin_awaited_transaction().await?;
        let coordinator = transaction_coordinator();
        let commit = async { writer.retry(&coordinator, &commit).await.map(drop) };
        let readers = async {
            let (fetched, pulled) = join(reader.await_record(2), prober.pull(TOPIC)).await;
            fetched.and(pulled)
        };
        let what = "a committed record for a waiting fetch and a waiting pull";
        prober.time(TRANSACTION, what, AT_ONCE, readers, commit).await?;

        let fetch = reader.open_share_session().await?;
        let what = "a record for a waiting share fetch";
        let produce = writer.produce_awaited(NO_PRODUCER);
        prober.time(SHARE_FETCH, what, AT_ONCE, reader.await_acquired(fetch), produce).await
    }

    /// Times a rebalance from the join of a second member until both have their assignments.
    pub(crate) async fn await_rebalance(self) -> Option<()> {
        let mut first = Client::new(&self, FIRST_STREAM + 2);
        let mut second = Client::new(&self, FIRST_STREAM + 3);
        let coordinator = Target::GroupCoordinator(GROUP.name.to_owned());
        let mut old = first.reserve_member_id(&coordinator).await?;
        first.join_and_sync(&coordinator, &mut old).await?;
        let mut new = second.reserve_member_id(&coordinator).await?;
        let heartbeat = GROUP.heartbeat_request(&old);
        let rejoin = async {
            while first.call(&coordinator, &heartbeat).await?.error_code == 0 {}
            first.join_and_sync(&coordinator, &mut old).await
        };
        let both = both(rejoin, second.join_and_sync(&coordinator, &mut new));
        timed(REBALANCE, AT_ONCE, || "the end of a Kafka rebalance".to_owned(), both).await
    }
}

impl Client {
    /// Fetches until the committed record at an offset arrives.
    async fn await_record(&mut self, offset: i64) -> Option<()> {
        loop {
            let response = self.attempt(&LEADER, &fetch_request(offset)).await?;
            let batches = response.responses.first()?.partitions.first()?.records.clone();
            if !decode_batches(batches.unwrap_or_default(), offset).0.is_empty() {
                return Some(());
            }
        }
    }

    /// Writes one record, in a transaction if it has a producer.
    async fn produce_awaited(&mut self, producer: ProducerEpoch) -> Option<()> {
        let is_transactional = producer.id != NO_PRODUCER.id;
        let sequence = if is_transactional { 0 } else { -1 };
        let compression = Compression::None;
        let header =
            BatchHeader { partition: PARTITION, producer, sequence, is_transactional, compression };
        let id = is_transactional.then(|| TransactionalId(text(TRANSACTIONAL_ID)));
        let request = header.request(&[NewRecord::new(0, 0)]).with_transactional_id(id);
        self.attempt(&LEADER, &request).await.map(drop)
    }

    /// Writes a record in a transaction, and returns the request that commits it.
    async fn begin_awaited_transaction(&mut self) -> Option<EndTxnRequest> {
        let coordinator = transaction_coordinator();
        let id = TransactionalId(text(TRANSACTIONAL_ID));
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(id.clone()))
            .with_transaction_timeout_ms(2 * LONG_POLL.as_millis() as i32);
        let producer = self.retry(&coordinator, &init).await?;
        let epoch = producer.producer_epoch;
        let topic = AddPartitionsToTxnTopic::default().with_name(topic_name(TOPIC));
        let add = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(id.clone())
            .with_v3_and_below_producer_id(producer.producer_id)
            .with_v3_and_below_producer_epoch(epoch)
            .with_v3_and_below_topics(vec![topic.with_partitions(vec![PARTITION.1])]);
        self.retry(&coordinator, &add).await?;
        self.produce_awaited(ProducerEpoch { id: producer.producer_id.0, epoch }).await?;
        let commit = EndTxnRequest::default()
            .with_transactional_id(id)
            .with_producer_id(producer.producer_id)
            .with_producer_epoch(epoch);
        Some(commit.with_committed(true))
    }

    /// Joins a share group at the end of the log. Returns the fetch that has opened a session.
    async fn open_share_session(&mut self) -> Option<ShareFetchRequest> {
        let join = ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(SHARE_GROUP)))
            .with_member_id(text("sharer"))
            .with_subscribed_topic_names(Some(vec![topic_name(TOPIC)]));
        let joined = self.retry(&Target::GroupCoordinator(SHARE_GROUP.to_owned()), &join).await?;
        let topic = share_fetch_request::FetchTopic::default()
            .with_topic_id(joined.assignment?.topic_partitions.first()?.topic_id)
            .with_partitions(vec![share_fetch_request::FetchPartition::default()]);
        let fetch = ShareFetchRequest::default()
            .with_group_id(Some(join.group_id))
            .with_member_id(Some(join.member_id))
            .with_max_records(1)
            .with_topics(vec![topic]);
        self.retry(&LEADER, &fetch).await?;
        Some(fetch)
    }

    /// Continues a share session until it acquires a record.
    async fn await_acquired(&mut self, mut fetch: ShareFetchRequest) -> Option<()> {
        fetch.max_wait_ms = LONG_POLL.as_millis() as i32;
        loop {
            fetch.share_session_epoch += 1;
            let response = self.attempt(&LEADER, &fetch).await?;
            let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
            if partitions.any(|partition| !partition.acquired_records.is_empty()) {
                return Some(());
            }
        }
    }

    async fn reserve_member_id(&mut self, coordinator: &Target) -> Option<Membership> {
        let outside = Membership::default();
        let response = self.resolve(coordinator, &GROUP.join_request(&outside)).await?;
        let is_reserved = response.error_code == ResponseError::MemberIdRequired.code();
        is_reserved.then_some(Membership { member: response.member_id, ..outside })
    }

    async fn join_and_sync(&mut self, coordinator: &Target, member: &mut Membership) -> Option<()> {
        let joined = self.attempt(coordinator, &GROUP.join_request(member)).await?;
        member.generation = joined.generation_id;
        self.attempt(coordinator, &GROUP.sync_request(member, &joined, 0)).await.map(drop)
    }
}

/// Waits until both members have succeeded, or one has failed.
async fn both(
    first: impl Future<Output = Option<()>>,
    second: impl Future<Output = Option<()>>,
) -> Option<()> {
    let first = async { first.await.ok_or(()) };
    let second = async { second.await.ok_or(()) };
    futures_util::future::try_join(first, second).await.ok().map(drop)
}

fn transaction_coordinator() -> Target {
    Target::TransactionCoordinator(TRANSACTIONAL_ID.to_owned())
}

fn fetch_request(offset: i64) -> FetchRequest {
    let position =
        FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(topic_name(TOPIC)).with_partitions(vec![position]);
    FetchRequest::default()
        .with_max_wait_ms(LONG_POLL.as_millis() as i32)
        .with_min_bytes(1)
        .with_isolation_level(READ_COMMITTED)
        .with_topics(vec![topic])
}
