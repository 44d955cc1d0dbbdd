//! Passes each request to the handler of its API.

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;

use crate::codec::{self, CodecError, RequestHead};
use crate::context::RequestContext;
use crate::{admin, fetch, groups, list_offsets, metadata, offsets, transactions};

/// Decodes a request, runs its handler, and encodes the response. Produce requests and those that
/// precede authentication are handled by the connection.
pub(crate) async fn handle(
    ctx: &RequestContext<'_>,
    (key, head, body): (ApiKey, &RequestHead, Bytes),
    reader: fetch::Reader<'_>,
) -> Result<Vec<Bytes>, CodecError> {
    // Each handler is boxed, so that the state of an idle connection stays small.
    macro_rules! call {
        ($handler:path) => {{
            let request = codec::decode_body(head, body)?;
            codec::encode_response(head, &Box::pin($handler(ctx, request)).await)
        }};
    }
    let frame = match key {
        ApiKey::Fetch => {
            let request = codec::decode_body(head, body)?;
            let (response, rests) = Box::pin(fetch::fetch(ctx, request, reader)).await;
            return codec::encode_fetch(head, &response, rests);
        }
        ApiKey::ListOffsets => call!(list_offsets::list_offsets),
        ApiKey::Metadata => call!(metadata::metadata),
        ApiKey::FindCoordinator => call!(metadata::find_coordinator),
        ApiKey::JoinGroup => call!(groups::join_group),
        ApiKey::SyncGroup => call!(groups::sync_group),
        ApiKey::Heartbeat => call!(groups::heartbeat),
        ApiKey::LeaveGroup => call!(groups::leave_group),
        ApiKey::OffsetCommit => call!(offsets::offset_commit),
        ApiKey::OffsetFetch => call!(offsets::offset_fetch),
        ApiKey::OffsetDelete => call!(offsets::offset_delete),
        ApiKey::TxnOffsetCommit => call!(offsets::txn_offset_commit),
        ApiKey::DescribeGroups => call!(groups::describe_groups),
        ApiKey::ListGroups => call!(groups::list_groups),
        ApiKey::DeleteGroups => call!(groups::delete_groups),
        ApiKey::InitProducerId => call!(transactions::init_producer_id),
        ApiKey::AddPartitionsToTxn => call!(transactions::add_partitions_to_txn),
        ApiKey::AddOffsetsToTxn => call!(transactions::add_offsets_to_txn),
        ApiKey::EndTxn => call!(transactions::end_txn),
        ApiKey::CreateTopics => call!(admin::create_topics),
        ApiKey::DeleteTopics => call!(admin::delete_topics),
        ApiKey::CreatePartitions => call!(admin::create_partitions),
        ApiKey::DeleteRecords => call!(admin::delete_records),
        ApiKey::DescribeConfigs => call!(admin::describe_configs),
        ApiKey::AlterConfigs => call!(admin::alter_configs),
        ApiKey::IncrementalAlterConfigs => call!(admin::incremental_alter_configs),
        ApiKey::DescribeAcls => call!(admin::describe_acls),
        ApiKey::CreateAcls => call!(admin::create_acls),
        ApiKey::DeleteAcls => call!(admin::delete_acls),
        ApiKey::DescribeLogDirs => call!(admin::describe_log_dirs),
        ApiKey::AlterReplicaLogDirs => call!(admin::alter_replica_log_dirs),
        ApiKey::ElectLeaders => call!(admin::elect_leaders),
        ApiKey::AlterPartitionReassignments => call!(admin::alter_partition_reassignments),
        ApiKey::ListPartitionReassignments => call!(admin::list_partition_reassignments),
        _ => Ok(codec::encode_unsupported(head, body)),
    };
    Ok(vec![frame?])
}
