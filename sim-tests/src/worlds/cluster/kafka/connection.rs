//! A client's connection to a broker, and the version that it uses of each API.

use std::any::Any;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{self, ApiKey, RequestHeader, ResponseHeader, TopicName};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::invariants::waits::{KAFKA_REQUEST, timed};
use crate::limits::Limit;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Time after which a client gives up on a response. Longer than a rebalance.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);

/// The requests that may wait for a partition to begin a transaction. If it takes only one or two,
/// they wait for another producer, for as long as the coordinator holds a call.
const BEGIN_TRANSACTIONS: [ApiKey; 4] =
    [ApiKey::AddPartitionsToTxn, ApiKey::AddOffsetsToTxn, ApiKey::Produce, ApiKey::TxnOffsetCommit];
const TRANSACTION_QUEUE_WAIT: Duration = Duration::from_secs(3);

/// The versions with which a client of Kafka 4 behaves differently.
const KAFKA_4_VERSIONS: [(ApiKey, i16); 4] = [
    (ApiKey::Produce, 12),
    (ApiKey::EndTxn, 5),
    (ApiKey::TxnOffsetCommit, 5),
    (ApiKey::OffsetCommit, 9),
];

/// A request that clients send.
pub(super) trait Api: Request<Response: Send> + Sync + 'static {
    const VERSION: i16;

    /// Returns the first error code in a response, or 0.
    fn error_code(response: &Self::Response) -> i16;
}

macro_rules! api {
    ($request:ident, $version:expr, $response:ident => $code:expr) => {
        impl Api for messages::$request {
            const VERSION: i16 = $version;

            fn error_code($response: &Self::Response) -> i16 {
                $code
            }
        }
    };
}

api!(MetadataRequest, 8, it => first_error(it.topics.iter().map(|topic| topic.error_code)));
api!(SaslHandshakeRequest, 1, it => it.error_code);
api!(SaslAuthenticateRequest, 1, it => it.error_code);
api!(FindCoordinatorRequest, 2, it => it.error_code);
api!(InitProducerIdRequest, 4, it => it.error_code);
api!(AddOffsetsToTxnRequest, 2, it => it.error_code);
api!(EndTxnRequest, 2, it => it.error_code);
api!(JoinGroupRequest, 5, it => it.error_code);
api!(SyncGroupRequest, 3, it => it.error_code);
api!(HeartbeatRequest, 3, it => it.error_code);
api!(ConsumerGroupHeartbeatRequest, 1, it => it.error_code);
api!(ShareGroupHeartbeatRequest, 1, it => it.error_code);
api!(ShareFetchRequest, 1, it => match it.error_code {
    0 => first_error(it.responses.iter().map(|topic| topic.partitions[0].error_code)),
    code => code,
});
api!(ShareAcknowledgeRequest, 1, it => it.error_code);
api!(DescribeShareGroupOffsetsRequest, 0, it => it.groups[0].error_code);
api!(ProduceRequest, 8, it => it.responses[0].partition_responses[0].error_code);
api!(OffsetCommitRequest, 7, it => it.topics[0].partitions[0].error_code);
api!(TxnOffsetCommitRequest, 3, it => it.topics[0].partitions[0].error_code);
api!(FetchRequest, 11, it => match it.error_code {
    0 => it.responses[0].partitions[0].error_code,
    code => code,
});
api!(OffsetFetchRequest, 7, it => match it.error_code {
    0 => it.topics[0].partitions[0].error_code,
    code => code,
});
api!(AddPartitionsToTxnRequest, 2, it => {
    let topics = it.results_by_topic_v3_and_below.iter();
    let partitions = topics.flat_map(|topic| &topic.results_by_partition);
    first_error(partitions.map(|partition| partition.partition_error_code))
});
api!(ListOffsetsRequest, 5, it => it.topics[0].partitions[0].error_code);
api!(DescribeGroupsRequest, 4, it => it.groups[0].error_code);
api!(DeleteGroupsRequest, 1, it => it.results[0].error_code);
api!(CreateTopicsRequest, 4, it => it.topics[0].error_code);
api!(DeleteTopicsRequest, 3, it => it.responses[0].error_code);
api!(CreatePartitionsRequest, 1, it => it.results[0].error_code);
api!(DeleteRecordsRequest, 1, it => it.topics[0].partitions[0].error_code);
api!(DescribeConfigsRequest, 2, it => it.results[0].error_code);
api!(AlterConfigsRequest, 1, it => it.responses[0].error_code);
api!(IncrementalAlterConfigsRequest, 0, it => it.responses[0].error_code);
api!(CreateAclsRequest, 2, it => it.results[0].error_code);
api!(DescribeAclsRequest, 2, it => it.error_code);
api!(DeleteAclsRequest, 2, it => match it.filter_results[0].error_code {
    0 => first_error(it.filter_results[0].matching_acls.iter().map(|acl| acl.error_code)),
    code => code,
});
api!(LeaveGroupRequest, 3, it => match it.error_code {
    0 => it.members[0].error_code,
    code => code,
});
api!(OffsetDeleteRequest, 0, it => match it.error_code {
    0 => it.topics[0].partitions[0].error_code,
    code => code,
});

fn first_error(mut codes: impl Iterator<Item = i16>) -> i16 {
    codes.find(|code| *code != 0).unwrap_or(0)
}

pub(in crate::worlds::cluster) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub(in crate::worlds::cluster) fn topic_name(topic: &str) -> TopicName {
    TopicName(text(topic))
}

/// A connection. After a method has returned `None`, it must be dropped.
pub(in crate::worlds::cluster) struct Connection {
    stream: TcpStream,
    /// The numbers of requests and of responses so far, which serve as correlation ids.
    sent: i32,
    received: i32,
    /// The wait that each unanswered request has asked for.
    waits: VecDeque<Duration>,
    pub(super) is_kafka_4: bool,
}

impl Connection {
    pub(in crate::worlds::cluster) async fn open(address: SocketAddr) -> Option<Self> {
        let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await.ok()?.ok()?;
        Some(Self { stream, sent: 0, received: 0, waits: VecDeque::new(), is_kafka_4: false })
    }

    /// Sends a request without waiting for its response.
    pub(super) async fn send<R: Api>(&mut self, request: &R) -> Option<()> {
        self.send_as(request, self.version::<R>()).await
    }

    /// Like `send`, in any version.
    pub(in crate::worlds::cluster) async fn send_as<R: Request + Sync + 'static>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Option<()> {
        let frame = encode(request, version, self.sent);
        self.sent += 1;
        self.waits.push_back(asked_wait(request));
        self.write(&frame).await
    }

    /// Sends `percent` percent of a request, and returns the rest.
    pub(super) async fn send_part<R: Api>(&mut self, request: &R, percent: u64) -> Option<Bytes> {
        let mut frame = encode(request, self.version::<R>(), self.sent);
        self.sent += 1;
        self.waits.push_back(asked_wait(request));
        let rest = frame.split_off(frame.len() * percent as usize / 100);
        self.write(&frame).await.map(|()| rest.freeze())
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> Option<()> {
        self.stream.write_all(bytes).await.ok()?;
        self.stream.flush().await.ok()
    }

    /// Receives the response to the oldest unanswered request.
    pub(super) async fn receive<R: Api>(&mut self) -> Option<R::Response> {
        self.receive_within::<R>(RESPONSE_TIMEOUT).await
    }

    /// Like `receive`, with another timeout.
    pub(super) async fn receive_within<R: Api>(&mut self, limit: Duration) -> Option<R::Response> {
        self.read_response::<R>(self.version::<R>(), limit).await
    }

    /// Like `receive`, for a request of `send_as`.
    pub(in crate::worlds::cluster) async fn receive_as<R: Request>(
        &mut self,
        version: i16,
    ) -> Option<R::Response> {
        self.read_response::<R>(version, RESPONSE_TIMEOUT).await
    }

    /// Passes over the oldest unanswered request, which gets no response.
    pub(in crate::worlds::cluster) fn skip_response(&mut self) {
        self.waits.pop_front();
        self.received += 1;
    }

    /// Waits for the broker to close the connection, and returns whether it did so without a word.
    pub(in crate::worlds::cluster) async fn is_closed_by_peer(&mut self) -> bool {
        timeout(RESPONSE_TIMEOUT, self.read_frame()).await.is_ok_and(|frame| frame.is_none())
    }

    async fn read_response<R: Request>(
        &mut self,
        version: i16,
        limit: Duration,
    ) -> Option<R::Response> {
        // The time counts from now, because the client may have been busy since its request.
        let asked = self.waits.pop_front().unwrap_or_default();
        let what = || format!("the response to Kafka's API {}", R::KEY);
        let frame = timed(KAFKA_REQUEST, asked, what, self.read_frame());
        let mut frame = timeout(limit, frame).await.ok().flatten()?;
        let header_version = <R::Response as HeaderVersion>::header_version(version);
        let header =
            ResponseHeader::decode(&mut frame, header_version).expect("the header is valid");
        assert_eq!(header.correlation_id, self.received, "responses are in request order");
        self.received += 1;
        let response = <R::Response as Decodable>::decode(&mut frame, version);
        Some(response.expect("the response is valid"))
    }

    fn version<R: Api>(&self) -> i16 {
        let newer =
            KAFKA_4_VERSIONS.iter().find(|(key, _)| self.is_kafka_4 && *key as i16 == R::KEY);
        newer.map_or(R::VERSION, |(_, version)| *version)
    }

    async fn read_frame(&mut self) -> Option<Bytes> {
        let length = self.stream.read_u32().await.ok()?;
        let mut frame = vec![0_u8; length as usize];
        self.stream.read_exact(&mut frame).await.ok()?;
        Some(Bytes::from(frame))
    }
}

/// Returns the time for which a request may wait for records, or for other clients.
fn asked_wait<R: Request + 'static>(request: &R) -> Duration {
    let request: &dyn Any = request;
    let ms = |count: i32| Duration::from_millis(count.max(0) as u64);
    if let Some(fetch) = request.downcast_ref::<messages::FetchRequest>() {
        ms(fetch.max_wait_ms)
    } else if let Some(fetch) = request.downcast_ref::<messages::ShareFetchRequest>() {
        ms(fetch.max_wait_ms)
    } else if let Some(join) = request.downcast_ref::<messages::JoinGroupRequest>() {
        ms(join.rebalance_timeout_ms.max(join.session_timeout_ms))
    } else if let Some(sync) = request.downcast_ref::<messages::SyncGroupRequest>() {
        // A follower waits for the group's leader, which is a client. A probe times that wait.
        if sync.assignments.is_empty() { Duration::MAX } else { Duration::ZERO }
    } else if Limit::OpenTransactions.get(usize::MAX) < usize::MAX
        && BEGIN_TRANSACTIONS.iter().any(|key| *key as i16 == R::KEY)
    {
        TRANSACTION_QUEUE_WAIT
    } else {
        Duration::ZERO
    }
}

fn encode<R: Request>(request: &R, version: i16, correlation_id: i32) -> BytesMut {
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(correlation_id)
        .with_client_id(Some(text("simulator")));
    let mut frame = BytesMut::new();
    frame.put_u32(0);
    header.encode(&mut frame, R::header_version(version)).expect("the header is valid");
    request.encode(&mut frame, version).expect("the request fits its version");
    let length = frame.len() as u32 - 4;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    frame
}
