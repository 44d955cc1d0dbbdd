//! A member's share session at one node: its requests, and the checks of their responses.
//!
//! A node keeps a session with its connection. The member gives both up after a lost response, so
//! it always knows the epoch and the partitions that the node has.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use kafka_protocol::messages::share_fetch_request::{
    self, FetchPartition, FetchTopic, ForgottenTopic,
};
use kafka_protocol::messages::share_fetch_response::PartitionData;
use kafka_protocol::messages::share_group_heartbeat_response::TopicPartitions;
use kafka_protocol::messages::{GroupId, ShareAcknowledgeRequest, ShareFetchRequest};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Epoch, TopicName};

use super::batches::decode_batches;
use super::client::{Client, Target};
use super::connection::{Connection, text};
use crate::invariants::kafka::{ShareDelivery, TopicPartition};
use crate::invariants::wording::{list, topic_partition};
use crate::time::elapsed;
use crate::worlds::cluster::machine::ip;

pub(super) const GROUP: &str = "kafka-sharers";
pub(super) const ACCEPT: i8 = 1;
pub(super) const RELEASE: i8 = 2;
pub(super) const REJECT: i8 = 3;
/// The nodes also take this type in version 1, the newest that `kafka-protocol` encodes.
pub(super) const RENEW: i8 = 4;
/// The epochs of the requests that open and close a session.
pub(super) const INITIAL_EPOCH: i32 = 0;
pub(super) const FINAL_EPOCH: i32 = -1;

/// A member's topics, by name.
pub(super) type Assignment = BTreeMap<&'static str, TopicPartitions>;

/// A connection to a node, and the session on it.
pub(super) struct ShareSession {
    address: SocketAddr,
    connection: Connection,
    member: String,
    topics: Assignment,
    /// The epoch of the next request; `INITIAL_EPOCH` while no session is open.
    pub(super) next_epoch: i32,
    pub(super) partitions: BTreeSet<TopicPartition>,
    /// The partitions for which the latest fetch returned an error.
    pub(super) failed: BTreeSet<TopicPartition>,
    /// The unacknowledged records. Their locks may have expired.
    pub(super) held: BTreeSet<(TopicPartition, i64)>,
}

/// The content of a `ShareFetch` or a `ShareAcknowledge`.
pub(super) struct ShareRequest {
    pub(super) is_fetch: bool,
    pub(super) epoch: i32,
    /// The named partitions, each with ascending offsets and their acknowledgement types.
    pub(super) partitions: BTreeMap<TopicPartition, Vec<(i64, i8)>>,
    pub(super) forgotten: BTreeSet<TopicPartition>,
    pub(super) max_records: i32,
    pub(super) max_wait_ms: i32,
}

impl fmt::Display for ShareRequest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let epoch = self.epoch;
        let named = list(self.partitions.keys().copied().map(topic_partition));
        if !self.is_fetch {
            return write!(formatter, "a share acknowledgement in epoch {epoch} for {named}");
        }
        let forgotten = list(self.forgotten.iter().copied().map(topic_partition));
        write!(
            formatter,
            "a share fetch of up to {} records in epoch {epoch}, which named {named} and forgot \
             {forgotten},",
            self.max_records
        )
    }
}

/// The content of a response to either request.
struct ShareResponse {
    code: i16,
    partitions: BTreeMap<TopicPartition, PartitionData>,
}

impl Client {
    pub(super) async fn connect_share_session(
        &mut self,
        address: SocketAddr,
        member: &str,
        topics: &Assignment,
    ) -> Option<ShareSession> {
        let connection = self.connect(address).await?;
        Some(ShareSession {
            address,
            connection,
            member: member.to_owned(),
            topics: topics.clone(),
            next_epoch: INITIAL_EPOCH,
            partitions: BTreeSet::new(),
            failed: BTreeSet::new(),
            held: BTreeSet::new(),
        })
    }

    /// Sends a request and checks its response. Returns the session, unless its state is unknown.
    pub(super) async fn call_in_session(
        &mut self,
        mut session: ShareSession,
        request: &ShareRequest,
    ) -> Option<ShareSession> {
        self.log(&format!("{} sends to {}: {request}", session.member, session.address));
        if let Some(error) = session.refusal(request) {
            // Its acknowledgements are not recorded, so the group must not pass their records.
            let (session, response) = self.exchange_share(session, request).await?;
            self.check_session_code(request, response.code, error.code())?;
            self.shared.count("share epochs refused", 1);
            return Some(session);
        }
        let settled = session.advance(request);
        for at in &settled {
            self.shared.state().shares.on_settlement_sent(*at);
        }
        let sent = elapsed();
        let mut fetched = BTreeMap::new();
        if request.is_fetch && request.max_records > 0 {
            for &partition in &session.partitions {
                self.shared.state().shares.on_fetch_sent(partition, sent);
                fetched.insert(partition, self.leader_epoch_at(session.address, partition));
            }
        }
        let (mut session, response) = self.exchange_share(session, request).await?;
        self.check_session_code(request, response.code, 0)?;
        for at in settled {
            if response.partitions.get(&at.0).is_some_and(|it| it.acknowledge_error_code == 0) {
                if request.partitions[&at.0].contains(&(at.1, ACCEPT)) {
                    self.check_acceptance(at.1, sent);
                }
                self.shared.state().shares.on_settled(at, elapsed());
                self.shared.count("share records settled", 1);
            }
        }
        let mut acquired = 0_i64;
        for (&partition, data) in &response.partitions {
            if data.acknowledge_error_code != 0 {
                // One expired lock would make the node refuse each later acknowledgement.
                session.held.retain(|at| at.0 != partition);
            }
            if !data.acquired_records.is_empty() && !fetched.contains_key(&partition) {
                let detail = format!("{request} got records of {}", topic_partition(partition));
                self.shared.findings.violated("ShareSessionFollowsProtocol", detail);
            }
            for run in &data.acquired_records {
                acquired += run.last_offset - run.first_offset + 1;
            }
        }
        if acquired > i64::from(request.max_records) {
            let detail = format!("{request} got {acquired} records");
            self.shared.findings.violated("ShareSessionFollowsProtocol", detail);
        }
        for (partition, epoch) in fetched {
            let data = response.partitions.get(&partition).cloned().unwrap_or_default();
            self.on_share_fetched(&mut session, partition, data, sent, epoch);
        }
        Some(session)
    }

    /// Returns `None` if a response has another error code than the request's epoch calls for.
    fn check_session_code(&self, request: &ShareRequest, code: i16, expected: i16) -> Option<()> {
        if code == expected {
            return Some(());
        }
        let errors = [ResponseError::ShareSessionNotFound, ResponseError::InvalidShareSessionEpoch];
        if code == 0 || errors.iter().any(|error| error.code() == code) {
            let detail = format!("{request} got error {code} instead of {expected}");
            self.shared.findings.violated("ShareSessionFollowsProtocol", detail);
        }
        None
    }

    /// Handles the result of a fetch that was sent while its node knew the leader epoch `epoch`.
    fn on_share_fetched(
        &mut self,
        session: &mut ShareSession,
        partition: TopicPartition,
        data: PartitionData,
        sent: Duration,
        epoch: Option<Epoch>,
    ) {
        if data.error_code != 0 {
            session.failed.insert(partition);
            self.forget(&Target::Leader(partition));
        }
        // Another error, such as a timeout, may hide acquired records.
        if [0, ResponseError::NotLeaderOrFollower.code()].contains(&data.error_code) {
            self.shared.state().shares.on_fetch_answered(partition, sent);
        }
        let findings = &self.shared.findings;
        let (records, _) = decode_batches(data.records.unwrap_or_default(), 0);
        self.shared.state().records.on_read(partition, &records, findings);
        let newest = leader_epoch(&self.shared.observer.newest_view(), partition);
        let epoch = epoch.filter(|known| Some(*known) == newest);
        for run in data.acquired_records {
            let offsets = run.first_offset..=run.last_offset;
            let delivery = ShareDelivery { count: run.delivery_count as usize, sent, epoch };
            self.log(&format!("acquires {offsets:?} of {partition:?}: {delivery:?}"));
            self.shared.count("share redeliveries", usize::from(run.delivery_count > 1));
            for offset in offsets {
                self.shared.state().shares.on_delivered((partition, offset), delivery, findings);
                session.held.insert((partition, offset));
            }
        }
    }

    /// Returns the leader epoch that the node at an address knows.
    fn leader_epoch_at(&self, address: SocketAddr, partition: TopicPartition) -> Option<Epoch> {
        let machines = self.shared.endpoints.all();
        let node = machines.iter().find(|one| ip(one.number) == address.ip())?.handle()?;
        leader_epoch(&node.view(), partition)
    }

    async fn exchange_share(
        &mut self,
        mut session: ShareSession,
        request: &ShareRequest,
    ) -> Option<(ShareSession, ShareResponse)> {
        let mut partitions = BTreeMap::new();
        let code = if request.is_fetch {
            let encoded = session.fetch_request(request);
            let (connection, response) = self.call_on(session.connection, &encoded).await?;
            session.connection = connection;
            for topic in response.responses {
                let name = session.name_of(|it| it.topic_id == topic.topic_id);
                for data in topic.partitions {
                    partitions.insert((name, data.partition_index), data);
                }
            }
            response.error_code
        } else {
            let encoded = session.acknowledge_request(request);
            let (connection, response) = self.call_on(session.connection, &encoded).await?;
            session.connection = connection;
            for topic in response.responses {
                let name = session.name_of(|it| it.topic_id == topic.topic_id);
                for one in topic.partitions {
                    let data = PartitionData::default().with_acknowledge_error_code(one.error_code);
                    partitions.insert((name, one.partition_index), data);
                }
            }
            response.error_code
        };
        let codes = Vec::from_iter(
            partitions.iter().map(|(key, it)| (*key, it.error_code, it.acknowledge_error_code)),
        );
        self.log(&format!("error {code}; errors of fetches and acknowledgements {codes:?}"));
        Some((session, ShareResponse { code, partitions }))
    }
}

impl ShareSession {
    /// Returns the error that a request must get for its epoch.
    fn refusal(&self, request: &ShareRequest) -> Option<ResponseError> {
        if request.epoch == INITIAL_EPOCH {
            return (!request.is_fetch).then_some(ResponseError::InvalidShareSessionEpoch);
        }
        if self.next_epoch == INITIAL_EPOCH {
            return Some(ResponseError::ShareSessionNotFound);
        }
        let is_wrong = request.epoch != self.next_epoch && request.epoch != FINAL_EPOCH;
        is_wrong.then_some(ResponseError::InvalidShareSessionEpoch)
    }

    /// Applies a request with a valid epoch. Returns the records that it accepts or rejects.
    fn advance(&mut self, request: &ShareRequest) -> BTreeSet<(TopicPartition, i64)> {
        let mut settled = BTreeSet::new();
        for (&partition, acknowledgements) in &request.partitions {
            for &(offset, kind) in acknowledgements.iter().filter(|(_, kind)| *kind != RENEW) {
                assert!(self.held.remove(&(partition, offset)), "the record is held");
                if kind != RELEASE {
                    settled.insert((partition, offset));
                }
            }
        }
        if [INITIAL_EPOCH, FINAL_EPOCH].contains(&request.epoch) {
            self.partitions.clear();
            self.held.clear();
        }
        if request.is_fetch && request.epoch != FINAL_EPOCH {
            self.partitions.extend(request.partitions.keys().copied());
            self.partitions.retain(|partition| !request.forgotten.contains(partition));
            self.failed.clear();
        }
        self.next_epoch = request.epoch + 1;
        settled
    }

    fn name_of(&self, has_id: impl Fn(&TopicPartitions) -> bool) -> &'static str {
        let found = self.topics.iter().find(|&(_, topic)| has_id(topic));
        found.map(|(name, _)| *name).expect("a response names only requested topics")
    }

    fn fetch_request(&self, request: &ShareRequest) -> ShareFetchRequest {
        let acknowledge = self.acknowledge_request(request);
        let mut fetch = ShareFetchRequest::default()
            .with_group_id(acknowledge.group_id)
            .with_member_id(acknowledge.member_id)
            .with_share_session_epoch(request.epoch)
            .with_max_records(request.max_records)
            .with_max_wait_ms(request.max_wait_ms);
        for topic in acknowledge.topics {
            let mut own = FetchTopic::default().with_topic_id(topic.topic_id);
            for one in topic.partitions {
                let batches = one.acknowledgement_batches.into_iter().map(|batch| {
                    share_fetch_request::AcknowledgementBatch::default()
                        .with_first_offset(batch.first_offset)
                        .with_last_offset(batch.last_offset)
                        .with_acknowledge_types(batch.acknowledge_types)
                });
                let partition = FetchPartition::default().with_partition_index(one.partition_index);
                own.partitions.push(partition.with_acknowledgement_batches(batches.collect()));
            }
            fetch.topics.push(own);
        }
        for &(name, index) in &request.forgotten {
            let topic = ForgottenTopic::default().with_topic_id(self.topics[name].topic_id);
            fetch.forgotten_topics_data.push(topic.with_partitions(vec![index]));
        }
        fetch
    }

    fn acknowledge_request(&self, request: &ShareRequest) -> ShareAcknowledgeRequest {
        let mut topics: BTreeMap<&str, AcknowledgeTopic> = BTreeMap::new();
        for (&(name, index), acknowledgements) in &request.partitions {
            let runs = acknowledgements.chunk_by(|one, next| one.0 + 1 == next.0);
            let partition = AcknowledgePartition::default()
                .with_partition_index(index)
                .with_acknowledgement_batches(runs.map(batch_of).collect());
            let topic = topics.entry(name).or_default();
            topic.topic_id = self.topics[name].topic_id;
            topic.partitions.push(partition);
        }
        ShareAcknowledgeRequest::default()
            .with_group_id(Some(GroupId(text(GROUP))))
            .with_member_id(Some(text(&self.member)))
            .with_share_session_epoch(request.epoch)
            .with_topics(topics.into_values().collect())
    }
}

/// Encodes consecutive offsets, with one type for all of them if they agree.
fn batch_of(run: &[(i64, i8)]) -> AcknowledgementBatch {
    let mut kinds = Vec::from_iter(run.iter().map(|(_, kind)| *kind));
    if kinds.iter().all(|kind| *kind == kinds[0]) {
        kinds.truncate(1);
    }
    AcknowledgementBatch::default()
        .with_first_offset(run[0].0)
        .with_last_offset(run[run.len() - 1].0)
        .with_acknowledge_types(kinds)
}

pub(super) fn leader_epoch(view: &View, partition: TopicPartition) -> Option<Epoch> {
    let topic: TopicName = partition.0.parse().expect("the topic name is valid");
    Some(view.partition_number(&topic, partition.1 as u32)?.epoch)
}
