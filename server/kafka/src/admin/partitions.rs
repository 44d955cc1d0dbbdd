//! The DescribeTopicPartitions API, which returns the metadata of topics in pages.

use std::collections::BTreeSet;

use kafka_protocol::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponsePartition as Partition,
    DescribeTopicPartitionsResponseTopic as Topic,
};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, MetadataRequest,
};

use crate::context::RequestContext;
use crate::metadata::{TOPIC_IDS_VERSION, metadata};

pub(crate) async fn describe_topic_partitions(
    ctx: &RequestContext<'_>,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let names = BTreeSet::from_iter(request.topics.into_iter().map(|topic| topic.name));
    let named = Vec::from_iter(
        names.into_iter().map(|it| MetadataRequestTopic::default().with_name(Some(it))),
    );
    let query = MetadataRequest::default()
        .with_topics(Some(named).filter(|named| !named.is_empty()))
        .with_allow_auto_topic_creation(false)
        .with_include_topic_authorized_operations(true);
    let all = metadata(&RequestContext { version: TOPIC_IDS_VERSION, ..*ctx }, query).await.topics;
    let start = request.cursor.unwrap_or_default();
    let mut room = request.response_partition_limit.max(1) as usize;
    let mut response = DescribeTopicPartitionsResponse::default();
    for mut topic in all.into_iter().filter(|topic| topic.name.as_ref() >= Some(&start.topic_name))
    {
        let name = topic.name.unwrap_or_default();
        topic
            .partitions
            .retain(|one| name > start.topic_name || one.partition_index >= start.partition_index);
        let next = topic.partitions.get(room).map(|one| one.partition_index);
        if room > 0 || next.is_none() {
            let page = Vec::from_iter(topic.partitions.into_iter().take(room).map(describe));
            room -= page.len();
            let described = Topic::default()
                .with_error_code(topic.error_code)
                .with_name(Some(name.clone()))
                .with_topic_id(topic.topic_id)
                .with_is_internal(topic.is_internal)
                .with_topic_authorized_operations(topic.topic_authorized_operations);
            response.topics.push(described.with_partitions(page));
        }
        if let Some(index) = next {
            return response.with_next_cursor(Some(
                Cursor::default().with_topic_name(name).with_partition_index(index),
            ));
        }
    }
    response
}

fn describe(partition: MetadataResponsePartition) -> Partition {
    Partition::default()
        .with_partition_index(partition.partition_index)
        .with_leader_id(partition.leader_id)
        .with_leader_epoch(partition.leader_epoch)
        .with_replica_nodes(partition.replica_nodes)
        .with_isr_nodes(partition.isr_nodes)
        .with_offline_replicas(partition.offline_replicas)
        .with_eligible_leader_replicas(Some(Vec::new()))
        .with_last_known_elr(Some(Vec::new()))
}
