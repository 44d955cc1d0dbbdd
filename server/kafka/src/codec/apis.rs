//! The table of supported APIs: their versions, and the layouts of their requests.
//!
//! Each layout must match the decoder of `kafka-protocol` in every listed version. The field names
//! are in that crate's request types, in the same order.

use std::ops::RangeInclusive;

use bytes::Bytes;
use kafka_protocol::messages::{self, ApiKey};
use kafka_protocol::protocol::Request;

use super::error::CodecError;
use super::schema::Field::{
    self, Array, Blob, Fixed, Optional, Since, Struct, Structs, Tagged, Text, Until,
};

/// A supported API.
#[derive(Debug)]
pub struct Api {
    /// The API key.
    pub key: ApiKey,
    /// The name in Kafka's protocol guide.
    pub name: &'static str,
    /// The supported versions.
    pub versions: RangeInclusive<i16>,
    pub(super) request: &'static [Field],
    /// Decodes a request that has passed the bounds check, and discards it.
    pub(super) validate: fn(&mut Bytes, i16) -> Result<(), CodecError>,
}

impl Api {
    /// Whether a version has compact lengths and tagged fields.
    pub(super) fn is_flexible(&self, version: i16) -> bool {
        self.key.request_header_version(version) >= 2
    }

    /// The lowest advertised version. Older releases of librdkafka disable compression unless
    /// Produce starts at 0.
    pub(super) fn first_advertised(&self) -> i16 {
        if self.key == ApiKey::Produce { 0 } else { *self.versions.start() }
    }
}

/// Decodes a request that has passed the bounds check.
pub(super) fn decode_checked<R: Request>(body: &mut Bytes, version: i16) -> Result<R, CodecError> {
    R::decode(body, version).map_err(|error| CodecError::Invalid(error.to_string()))
}

fn validate<R: Request>(body: &mut Bytes, version: i16) -> Result<(), CodecError> {
    decode_checked::<R>(body, version).map(|_| ())
}

const BOOL: Field = Fixed(1);
const INT8: Field = Fixed(1);
const INT16: Field = Fixed(2);
const INT32: Field = Fixed(4);
const INT64: Field = Fixed(8);
const FLOAT64: Field = Fixed(8);
const UUID: Field = Fixed(16);
/// Topics, each with a name and partition numbers.
const TOPIC_PARTITIONS: Field = Structs(&[Text, Array(&INT32)]);
/// Pairs of a name and a value.
const CONFIGS: Field = Structs(&[Text, Text]);
/// Topics by id, each with partitions and their ranges of acknowledged offsets.
const ACKNOWLEDGEMENTS: Field =
    Structs(&[UUID, Structs(&[INT32, Structs(&[INT64, INT64, Array(&INT8)])])]);
/// An ACL or a filter: resource type, name, pattern type, principal, host, operation, permission.
const ACL: &[Field] = &[INT8, Text, INT8, Text, Text, INT8, INT8];

macro_rules! apis {
    ($($key:ident, $request:ident, $versions:expr, $layout:expr;)*) => {
        &[$(Api {
            key: ApiKey::$key,
            name: stringify!($key),
            versions: $versions,
            request: $layout,
            validate: validate::<messages::$request>,
        }),*]
    };
}

/// The supported APIs, by key.
pub(super) static APIS: &[Api] = apis! {
    Produce, ProduceRequest, 3..=13, &[
        Text, INT16, INT32, Structs(&[Until(12, &Text), Since(13, &UUID), Structs(&[INT32, Blob])]),
    ];
    Fetch, FetchRequest, 4..=18, &[
        Until(14, &INT32), INT32, INT32, INT32, INT8, Since(7, &INT32), Since(7, &INT32),
        Structs(&[Until(12, &Text), Since(13, &UUID), Structs(&[
            INT32, Since(9, &INT32), INT64, Since(12, &INT32), Since(5, &INT64), INT32,
            Tagged(0, &Since(17, &UUID)), Tagged(1, &Since(18, &INT64)),
        ])]),
        Since(7, &Structs(&[Until(12, &Text), Since(13, &UUID), Array(&INT32)])), Since(11, &Text),
        Tagged(0, &Since(12, &Text)), Tagged(1, &Since(15, &Struct(&[INT32, INT64]))),
    ];
    ListOffsets, ListOffsetsRequest, 1..=10, &[
        INT32, Since(2, &INT8), Structs(&[Text, Structs(&[INT32, Since(4, &INT32), INT64])]),
        Since(10, &INT32),
    ];
    Metadata, MetadataRequest, 0..=13, &[
        Structs(&[Since(10, &UUID), Text]), Since(4, &BOOL), Since(8, &Until(10, &BOOL)),
        Since(8, &BOOL),
    ];
    OffsetCommit, OffsetCommitRequest, 2..=9, &[
        Text, INT32, Text, Since(7, &Text), Until(4, &INT64),
        Structs(&[Text, Structs(&[INT32, INT64, Since(6, &INT32), Text])]),
    ];
    OffsetFetch, OffsetFetchRequest, 1..=9, &[
        Until(7, &Text), Until(7, &TOPIC_PARTITIONS),
        Since(8, &Structs(&[Text, Since(9, &Text), Since(9, &INT32), TOPIC_PARTITIONS])),
        Since(7, &BOOL),
    ];
    FindCoordinator, FindCoordinatorRequest, 0..=6,
        &[Until(3, &Text), Since(1, &INT8), Since(4, &Array(&Text))];
    JoinGroup, JoinGroupRequest, 0..=9, &[
        Text, INT32, Since(1, &INT32), Text, Since(5, &Text), Text, Structs(&[Text, Blob]),
        Since(8, &Text),
    ];
    Heartbeat, HeartbeatRequest, 0..=4, &[Text, INT32, Text, Since(3, &Text)];
    LeaveGroup, LeaveGroupRequest, 0..=5,
        &[Text, Until(2, &Text), Since(3, &Structs(&[Text, Text, Since(5, &Text)]))];
    SyncGroup, SyncGroupRequest, 0..=5, &[
        Text, INT32, Text, Since(3, &Text), Since(5, &Text), Since(5, &Text),
        Structs(&[Text, Blob]),
    ];
    DescribeGroups, DescribeGroupsRequest, 0..=6, &[Array(&Text), Since(3, &BOOL)];
    ListGroups, ListGroupsRequest, 0..=5, &[Since(4, &Array(&Text)), Since(5, &Array(&Text))];
    SaslHandshake, SaslHandshakeRequest, 0..=1, &[Text];
    ApiVersions, ApiVersionsRequest, 0..=4, &[Since(3, &Text), Since(3, &Text)];
    CreateTopics, CreateTopicsRequest, 2..=7,
        &[Structs(&[Text, INT32, INT16, Structs(&[INT32, Array(&INT32)]), CONFIGS]), INT32, BOOL];
    DeleteTopics, DeleteTopicsRequest, 1..=6,
        &[Since(6, &Structs(&[Text, UUID])), Until(5, &Array(&Text)), INT32];
    DeleteRecords, DeleteRecordsRequest, 0..=2,
        &[Structs(&[Text, Structs(&[INT32, INT64])]), INT32];
    InitProducerId, InitProducerIdRequest, 0..=5,
        &[Text, INT32, Since(3, &INT64), Since(3, &INT16)];
    OffsetForLeaderEpoch, OffsetForLeaderEpochRequest, 2..=4,
        &[Since(3, &INT32), Structs(&[Text, Structs(&[INT32, INT32, INT32])])];
    AddPartitionsToTxn, AddPartitionsToTxnRequest, 0..=3, &[Text, INT64, INT16, TOPIC_PARTITIONS];
    AddOffsetsToTxn, AddOffsetsToTxnRequest, 0..=4, &[Text, INT64, INT16, Text];
    EndTxn, EndTxnRequest, 0..=5, &[Text, INT64, INT16, BOOL];
    WriteTxnMarkers, WriteTxnMarkersRequest, 1..=1,
        &[Structs(&[INT64, INT16, BOOL, TOPIC_PARTITIONS, INT32])];
    TxnOffsetCommit, TxnOffsetCommitRequest, 0..=5, &[
        Text, Text, INT64, INT16, Since(3, &INT32), Since(3, &Text), Since(3, &Text),
        Structs(&[Text, Structs(&[INT32, INT64, Since(2, &INT32), Text])]),
    ];
    DescribeAcls, DescribeAclsRequest, 1..=3, ACL;
    CreateAcls, CreateAclsRequest, 1..=3, &[Structs(ACL)];
    DeleteAcls, DeleteAclsRequest, 1..=3, &[Structs(ACL)];
    DescribeConfigs, DescribeConfigsRequest, 1..=4,
        &[Structs(&[INT8, Text, Array(&Text)]), BOOL, Since(3, &BOOL)];
    AlterConfigs, AlterConfigsRequest, 0..=2, &[Structs(&[INT8, Text, CONFIGS]), BOOL];
    AlterReplicaLogDirs, AlterReplicaLogDirsRequest, 1..=2, &[Structs(&[Text, TOPIC_PARTITIONS])];
    DescribeLogDirs, DescribeLogDirsRequest, 1..=4, &[TOPIC_PARTITIONS];
    SaslAuthenticate, SaslAuthenticateRequest, 0..=2, &[Blob];
    CreatePartitions, CreatePartitionsRequest, 0..=3,
        &[Structs(&[Text, INT32, Structs(&[Array(&INT32)])]), INT32, BOOL];
    CreateDelegationToken, CreateDelegationTokenRequest, 1..=3,
        &[Since(3, &Text), Since(3, &Text), Structs(&[Text, Text]), INT64];
    RenewDelegationToken, RenewDelegationTokenRequest, 1..=2, &[Blob, INT64];
    ExpireDelegationToken, ExpireDelegationTokenRequest, 1..=2, &[Blob, INT64];
    DescribeDelegationToken, DescribeDelegationTokenRequest, 1..=3, &[Structs(&[Text, Text])];
    DeleteGroups, DeleteGroupsRequest, 0..=2, &[Array(&Text)];
    ElectLeaders, ElectLeadersRequest, 0..=2, &[Since(1, &INT8), TOPIC_PARTITIONS, INT32];
    IncrementalAlterConfigs, IncrementalAlterConfigsRequest, 0..=1,
        &[Structs(&[INT8, Text, Structs(&[Text, INT8, Text])]), BOOL];
    AlterPartitionReassignments, AlterPartitionReassignmentsRequest, 0..=1,
        &[INT32, Since(1, &BOOL), Structs(&[Text, Structs(&[INT32, Array(&INT32)])])];
    ListPartitionReassignments, ListPartitionReassignmentsRequest, 0..=0,
        &[INT32, TOPIC_PARTITIONS];
    OffsetDelete, OffsetDeleteRequest, 0..=0, &[Text, Structs(&[Text, Structs(&[INT32])])];
    DescribeClientQuotas, DescribeClientQuotasRequest, 0..=1, &[Structs(&[Text, INT8, Text]), BOOL];
    AlterClientQuotas, AlterClientQuotasRequest, 0..=1,
        &[Structs(&[Structs(&[Text, Text]), Structs(&[Text, FLOAT64, BOOL])]), BOOL];
    DescribeUserScramCredentials, DescribeUserScramCredentialsRequest, 0..=0, &[Structs(&[Text])];
    AlterUserScramCredentials, AlterUserScramCredentialsRequest, 0..=0,
        &[Structs(&[Text, INT8]), Structs(&[Text, INT8, INT32, Blob, Blob])];
    DescribeQuorum, DescribeQuorumRequest, 0..=2, &[Structs(&[Text, Structs(&[INT32])])];
    DescribeCluster, DescribeClusterRequest, 0..=2, &[BOOL, Since(1, &INT8), Since(2, &BOOL)];
    DescribeProducers, DescribeProducersRequest, 0..=0, &[TOPIC_PARTITIONS];
    DescribeTransactions, DescribeTransactionsRequest, 0..=0, &[Array(&Text)];
    ListTransactions, ListTransactionsRequest, 0..=2,
        &[Array(&Text), Array(&INT64), Since(1, &INT64), Since(2, &Text)];
    ConsumerGroupHeartbeat, ConsumerGroupHeartbeatRequest, 0..=1, &[
        Text, Text, INT32, Text, Text, INT32, Array(&Text), Since(1, &Text), Text,
        Structs(&[UUID, Array(&INT32)]),
    ];
    ConsumerGroupDescribe, ConsumerGroupDescribeRequest, 0..=1, &[Array(&Text), BOOL];
    ListConfigResources, ListConfigResourcesRequest, 0..=1, &[Since(1, &Array(&INT8))];
    DescribeTopicPartitions, DescribeTopicPartitionsRequest, 0..=0,
        &[Structs(&[Text]), INT32, Optional(&Struct(&[Text, INT32]))];
    ShareGroupHeartbeat, ShareGroupHeartbeatRequest, 1..=1,
        &[Text, Text, INT32, Text, Array(&Text)];
    ShareGroupDescribe, ShareGroupDescribeRequest, 1..=1, &[Array(&Text), BOOL];
    ShareFetch, ShareFetchRequest, 1..=2, &[
        Text, Text, INT32, INT32, INT32, INT32, INT32, INT32, Since(2, &INT8), Since(2, &BOOL),
        ACKNOWLEDGEMENTS, Structs(&[UUID, Array(&INT32)]),
    ];
    ShareAcknowledge, ShareAcknowledgeRequest, 1..=2,
        &[Text, Text, INT32, Since(2, &BOOL), ACKNOWLEDGEMENTS];
    DescribeShareGroupOffsets, DescribeShareGroupOffsetsRequest, 0..=1,
        &[Structs(&[Text, TOPIC_PARTITIONS])];
    AlterShareGroupOffsets, AlterShareGroupOffsetsRequest, 0..=0,
        &[Text, Structs(&[Text, Structs(&[INT32, INT64])])];
    DeleteShareGroupOffsets, DeleteShareGroupOffsetsRequest, 0..=0, &[Text, Structs(&[Text])];
};
