//! The table of supported APIs: their versions, and the layouts of their requests.
//!
//! Each layout must match the decoder of `kafka-protocol` in every listed version. The field names
//! are in that crate's request types, in the same order.

use std::ops::RangeInclusive;

use bytes::Bytes;
use kafka_protocol::messages::{self, ApiKey};
use kafka_protocol::protocol::Decodable;

use super::error::CodecError;
use super::schema::Field::{self, Array, Blob, Fixed, Since, Structs, Text, Until};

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
pub(super) fn decode_checked<R: Decodable>(
    body: &mut Bytes,
    version: i16,
) -> Result<R, CodecError> {
    R::decode(body, version).map_err(|error| CodecError::Invalid(error.to_string()))
}

fn validate<R: Decodable>(body: &mut Bytes, version: i16) -> Result<(), CodecError> {
    decode_checked::<R>(body, version).map(|_| ())
}

const BOOL: Field = Fixed(1);
const INT8: Field = Fixed(1);
const INT16: Field = Fixed(2);
const INT32: Field = Fixed(4);
const INT64: Field = Fixed(8);
/// Topics, each with a name and partition numbers.
const TOPIC_PARTITIONS: Field = Structs(&[Text, Array(&INT32)]);
/// Pairs of a name and a value.
const CONFIGS: Field = Structs(&[Text, Text]);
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

/// The supported APIs, by key. Some clients infer a broker release from the versions: kafka-python
/// takes DescribeAcls 2 for Kafka 2.5.
pub(super) static APIS: &[Api] = apis! {
    Produce, ProduceRequest, 3..=8,
        &[Text, INT16, INT32, Structs(&[Text, Structs(&[INT32, Blob])])];
    Fetch, FetchRequest, 4..=11, &[
        INT32, INT32, INT32, INT32, INT8, Since(7, &INT32), Since(7, &INT32),
        Structs(&[Text, Structs(&[INT32, Since(9, &INT32), INT64, Since(5, &INT64), INT32])]),
        Since(7, &TOPIC_PARTITIONS), Since(11, &Text),
    ];
    ListOffsets, ListOffsetsRequest, 1..=5,
        &[INT32, Since(2, &INT8), Structs(&[Text, Structs(&[INT32, Since(4, &INT32), INT64])])];
    Metadata, MetadataRequest, 0..=8,
        &[Structs(&[Text]), Since(4, &BOOL), Since(8, &BOOL), Since(8, &BOOL)];
    OffsetCommit, OffsetCommitRequest, 2..=7, &[
        Text, INT32, Text, Since(7, &Text), Until(4, &INT64),
        Structs(&[Text, Structs(&[INT32, INT64, Since(6, &INT32), Text])]),
    ];
    OffsetFetch, OffsetFetchRequest, 1..=7, &[Text, TOPIC_PARTITIONS, Since(7, &BOOL)];
    FindCoordinator, FindCoordinatorRequest, 0..=2, &[Text, Since(1, &INT8)];
    JoinGroup, JoinGroupRequest, 0..=5,
        &[Text, INT32, Since(1, &INT32), Text, Since(5, &Text), Text, Structs(&[Text, Blob])];
    Heartbeat, HeartbeatRequest, 0..=3, &[Text, INT32, Text, Since(3, &Text)];
    LeaveGroup, LeaveGroupRequest, 0..=3,
        &[Text, Until(2, &Text), Since(3, &Structs(&[Text, Text]))];
    SyncGroup, SyncGroupRequest, 0..=3,
        &[Text, INT32, Text, Since(3, &Text), Structs(&[Text, Blob])];
    DescribeGroups, DescribeGroupsRequest, 0..=4, &[Array(&Text), Since(3, &BOOL)];
    ListGroups, ListGroupsRequest, 0..=2, &[];
    SaslHandshake, SaslHandshakeRequest, 0..=1, &[Text];
    ApiVersions, ApiVersionsRequest, 0..=4, &[Since(3, &Text), Since(3, &Text)];
    CreateTopics, CreateTopicsRequest, 2..=4,
        &[Structs(&[Text, INT32, INT16, Structs(&[INT32, Array(&INT32)]), CONFIGS]), INT32, BOOL];
    DeleteTopics, DeleteTopicsRequest, 1..=3, &[Array(&Text), INT32];
    DeleteRecords, DeleteRecordsRequest, 0..=1,
        &[Structs(&[Text, Structs(&[INT32, INT64])]), INT32];
    InitProducerId, InitProducerIdRequest, 0..=4,
        &[Text, INT32, Since(3, &INT64), Since(3, &INT16)];
    AddPartitionsToTxn, AddPartitionsToTxnRequest, 0..=2, &[Text, INT64, INT16, TOPIC_PARTITIONS];
    AddOffsetsToTxn, AddOffsetsToTxnRequest, 0..=2, &[Text, INT64, INT16, Text];
    EndTxn, EndTxnRequest, 0..=2, &[Text, INT64, INT16, BOOL];
    TxnOffsetCommit, TxnOffsetCommitRequest, 0..=3, &[
        Text, Text, INT64, INT16, Since(3, &INT32), Since(3, &Text), Since(3, &Text),
        Structs(&[Text, Structs(&[INT32, INT64, Since(2, &INT32), Text])]),
    ];
    DescribeAcls, DescribeAclsRequest, 1..=2, ACL;
    CreateAcls, CreateAclsRequest, 1..=2, &[Structs(ACL)];
    DeleteAcls, DeleteAclsRequest, 1..=2, &[Structs(ACL)];
    DescribeConfigs, DescribeConfigsRequest, 1..=2, &[Structs(&[INT8, Text, Array(&Text)]), BOOL];
    AlterConfigs, AlterConfigsRequest, 0..=1, &[Structs(&[INT8, Text, CONFIGS]), BOOL];
    AlterReplicaLogDirs, AlterReplicaLogDirsRequest, 1..=1, &[Structs(&[Text, TOPIC_PARTITIONS])];
    DescribeLogDirs, DescribeLogDirsRequest, 1..=1, &[TOPIC_PARTITIONS];
    SaslAuthenticate, SaslAuthenticateRequest, 0..=1, &[Blob];
    CreatePartitions, CreatePartitionsRequest, 0..=1,
        &[Structs(&[Text, INT32, Structs(&[Array(&INT32)])]), INT32, BOOL];
    DeleteGroups, DeleteGroupsRequest, 0..=1, &[Array(&Text)];
    ElectLeaders, ElectLeadersRequest, 0..=2, &[Since(1, &INT8), TOPIC_PARTITIONS, INT32];
    IncrementalAlterConfigs, IncrementalAlterConfigsRequest, 0..=0,
        &[Structs(&[INT8, Text, Structs(&[Text, INT8, Text])]), BOOL];
    AlterPartitionReassignments, AlterPartitionReassignmentsRequest, 0..=0,
        &[INT32, Structs(&[Text, Structs(&[INT32, Array(&INT32)])])];
    ListPartitionReassignments, ListPartitionReassignmentsRequest, 0..=0,
        &[INT32, TOPIC_PARTITIONS];
    OffsetDelete, OffsetDeleteRequest, 0..=0, &[Text, Structs(&[Text, Structs(&[INT32])])];
};
