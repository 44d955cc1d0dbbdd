//! Passes each request to the handler of its API.

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;

use crate::codec::{self, CodecError, RequestHead};
use crate::context::RequestContext;
use crate::{admin, cluster, fetch, groups, list_offsets, metadata, offsets, share, transactions};

/// A request whose body is not decoded yet.
struct RawRequest<'a, 'ctx> {
    ctx: &'a RequestContext<'ctx>,
    head: &'a RequestHead,
    body: Bytes,
}

/// Each handler is boxed, so that the state of an idle connection stays small.
macro_rules! call {
    ($input:ident, $handler:path) => {{
        let RawRequest { ctx, head, body } = $input;
        let request = codec::decode_body(head, body)?;
        codec::encode_response(head, &Box::pin($handler(ctx, request)).await)
    }};
}

/// Decodes a request, runs its handler, and encodes the response. Produce requests and those that
/// precede authentication are handled by the connection.
pub(crate) async fn handle(
    ctx: &RequestContext<'_>,
    key: ApiKey,
    head: &RequestHead,
    body: Bytes,
    reader: fetch::Reader<'_>,
    share: &mut Option<share::ShareSession>,
) -> Result<Vec<Bytes>, CodecError> {
    let input = RawRequest { ctx, head, body };
    let frame = match key {
        ApiKey::Fetch => {
            let request = codec::decode_body(head, input.body)?;
            let (response, rests) = Box::pin(fetch::fetch(ctx, request, reader)).await;
            return codec::encode_fetch(head, &response, rests);
        }
        ApiKey::ListOffsets => call!(input, list_offsets::list_offsets),
        ApiKey::Metadata => call!(input, metadata::metadata),
        ApiKey::FindCoordinator => call!(input, cluster::find_coordinator),
        ApiKey::DescribeCluster => call!(input, cluster::describe_cluster),
        ApiKey::OffsetForLeaderEpoch => call!(input, list_offsets::offset_for_leader_epoch),
        ApiKey::ConsumerGroupHeartbeat => call!(input, groups::consumer_group_heartbeat),
        ApiKey::ConsumerGroupDescribe => call!(input, groups::consumer_group_describe),
        ApiKey::JoinGroup => call!(input, groups::join_group),
        ApiKey::SyncGroup => call!(input, groups::sync_group),
        ApiKey::Heartbeat => call!(input, groups::heartbeat),
        ApiKey::LeaveGroup => call!(input, groups::leave_group),
        ApiKey::OffsetCommit => call!(input, offsets::offset_commit),
        ApiKey::OffsetFetch => call!(input, offsets::offset_fetch),
        ApiKey::OffsetDelete => call!(input, offsets::offset_delete),
        ApiKey::TxnOffsetCommit => call!(input, offsets::txn_offset_commit),
        ApiKey::DescribeGroups => call!(input, groups::describe_groups),
        ApiKey::ListGroups => call!(input, groups::list_groups),
        ApiKey::DeleteGroups => call!(input, groups::delete_groups),
        ApiKey::InitProducerId => call!(input, transactions::init_producer_id),
        ApiKey::AddPartitionsToTxn => call!(input, transactions::add_partitions_to_txn),
        ApiKey::AddOffsetsToTxn => call!(input, transactions::add_offsets_to_txn),
        ApiKey::EndTxn => call!(input, transactions::end_txn),
        ApiKey::ShareGroupHeartbeat => call!(input, share::share_group_heartbeat),
        ApiKey::ShareGroupDescribe => call!(input, share::share_group_describe),
        ApiKey::DescribeShareGroupOffsets => call!(input, share::describe_share_group_offsets),
        ApiKey::AlterShareGroupOffsets => call!(input, share::alter_share_group_offsets),
        ApiKey::DeleteShareGroupOffsets => call!(input, share::delete_share_group_offsets),
        ApiKey::ShareFetch => {
            let request = codec::decode_body(head, input.body)?;
            let response = Box::pin(share::share_fetch(ctx, request, &reader, share)).await;
            codec::encode_response(head, &response)
        }
        ApiKey::ShareAcknowledge => {
            let request = codec::decode_body(head, input.body)?;
            let response = Box::pin(share::share_acknowledge(ctx, request, share)).await;
            codec::encode_response(head, &response)
        }
        _ => administer(key, input).await,
    };
    Ok(vec![frame?])
}

async fn administer(key: ApiKey, input: RawRequest<'_, '_>) -> Result<Bytes, CodecError> {
    match key {
        ApiKey::CreateTopics => call!(input, admin::create_topics),
        ApiKey::DeleteTopics => call!(input, admin::delete_topics),
        ApiKey::CreatePartitions => call!(input, admin::create_partitions),
        ApiKey::DeleteRecords => call!(input, admin::delete_records),
        ApiKey::DescribeConfigs => call!(input, admin::describe_configs),
        ApiKey::AlterConfigs => call!(input, admin::alter_configs),
        ApiKey::IncrementalAlterConfigs => call!(input, admin::incremental_alter_configs),
        ApiKey::DescribeAcls => call!(input, admin::describe_acls),
        ApiKey::CreateAcls => call!(input, admin::create_acls),
        ApiKey::DeleteAcls => call!(input, admin::delete_acls),
        ApiKey::DescribeLogDirs => call!(input, admin::describe_log_dirs),
        ApiKey::AlterReplicaLogDirs => call!(input, admin::alter_replica_log_dirs),
        ApiKey::DescribeQuorum => call!(input, admin::describe_quorum),
        ApiKey::DescribeTopicPartitions => call!(input, admin::describe_topic_partitions),
        ApiKey::ElectLeaders => call!(input, admin::elect_leaders),
        ApiKey::AlterPartitionReassignments => call!(input, admin::alter_partition_reassignments),
        ApiKey::ListPartitionReassignments => call!(input, admin::list_partition_reassignments),
        ApiKey::ListConfigResources => call!(input, admin::list_config_resources),
        ApiKey::DescribeClientQuotas => call!(input, admin::describe_client_quotas),
        ApiKey::AlterClientQuotas => call!(input, admin::alter_client_quotas),
        ApiKey::DescribeUserScramCredentials => {
            call!(input, admin::describe_user_scram_credentials)
        }
        ApiKey::AlterUserScramCredentials => call!(input, admin::alter_user_scram_credentials),
        ApiKey::CreateDelegationToken => call!(input, admin::create_token),
        ApiKey::RenewDelegationToken => call!(input, admin::renew_token),
        ApiKey::ExpireDelegationToken => call!(input, admin::expire_token),
        ApiKey::DescribeDelegationToken => call!(input, admin::describe_token),
        ApiKey::DescribeProducers => call!(input, admin::describe_producers),
        ApiKey::DescribeTransactions => call!(input, admin::describe_transactions),
        ApiKey::ListTransactions => call!(input, admin::list_transactions),
        ApiKey::WriteTxnMarkers => call!(input, admin::write_txn_markers),
        _ => Ok(codec::encode_unsupported(input.head, input.body)),
    }
}
