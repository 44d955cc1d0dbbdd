//! The APIs that describe, reset and delete the positions of a share group.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition as AlteredPartition,
    AlterShareGroupOffsetsResponseTopic as AlteredTopic,
};
use kafka_protocol::messages::delete_share_group_offsets_response as deletion;
use kafka_protocol::messages::describe_share_group_offsets_request as query;
use kafka_protocol::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup as DescribedGroup,
    DescribeShareGroupOffsetsResponsePartition as DescribedPartition,
    DescribeShareGroupOffsetsResponseTopic as DescribedTopic,
};
use kafka_protocol::messages::{
    self, AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse,
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse,
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse,
};
use sprawl_core::cluster::access::Operation;
use sprawl_core::ids::{Offset, SubscriptionId, TopicName};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::groups::shares::shares_of;
use uuid::Uuid;

use crate::context::{RequestContext, parse_partition, signed, topic_name, without_repeats};
use crate::error::{Scope, classify};
use crate::groups::group_error;
use crate::topic_ids::topic_id;

pub(crate) async fn describe_share_group_offsets(
    ctx: &RequestContext<'_>,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let mut groups = Vec::new();
    for group in request.groups {
        groups.push(describe_group(ctx, group).await);
    }
    DescribeShareGroupOffsetsResponse::default().with_groups(groups)
}

pub(crate) async fn alter_share_group_offsets(
    ctx: &RequestContext<'_>,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let mut response = AlterShareGroupOffsetsResponse::default();
    let group = match ctx.kafka.share_group(ctx.caller, &request.group_id, Operation::Read).await {
        Ok(group) => group,
        Err(error) => return response.with_error_code(group_error(&error).code()),
    };
    for topic in request.topics {
        let mut own = AlteredTopic::default().with_topic_id(visible_id(ctx, &topic.topic_name));
        for one in topic.partitions {
            let reset = async {
                let (name, number) = parse_partition(&topic.topic_name, one.partition_index)?;
                let offset =
                    one.start_offset.try_into().map_err(|_| ResponseError::OffsetOutOfRange)?;
                let reset =
                    ctx.kafka.reset_share(ctx.caller, &group, &name, number, Offset(offset));
                reset.await.map_err(|error| classify(&error, Scope::Topic))
            };
            let code = reset.await.err().map_or(0, |error| error.code());
            own.partitions.push(
                AlteredPartition::default()
                    .with_partition_index(one.partition_index)
                    .with_error_code(code),
            );
        }
        response.responses.push(own.with_topic_name(topic.topic_name));
    }
    response
}

pub(crate) async fn delete_share_group_offsets(
    ctx: &RequestContext<'_>,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let mut response = DeleteShareGroupOffsetsResponse::default();
    let group = match ctx.kafka.share_group(ctx.caller, &request.group_id, Operation::Delete).await
    {
        Ok(group) => group,
        Err(error) => return response.with_error_code(group_error(&error).code()),
    };
    for topic in request.topics {
        let deleted = async {
            let (name, _) = parse_partition(&topic.topic_name, 0)?;
            ctx.kafka
                .delete_share(ctx.caller, &group, &name)
                .await
                .map_err(|it| classify(&it, Scope::Topic))
        };
        let code = deleted.await.err().map_or(0, |error| error.code());
        let own = deletion::DeleteShareGroupOffsetsResponseTopic::default()
            .with_topic_id(visible_id(ctx, &topic.topic_name));
        response.responses.push(own.with_topic_name(topic.topic_name).with_error_code(code));
    }
    response
}

async fn describe_group(
    ctx: &RequestContext<'_>,
    request: query::DescribeShareGroupOffsetsRequestGroup,
) -> DescribedGroup {
    let found = ctx.kafka.share_group(ctx.caller, &request.group_id, Operation::Describe).await;
    let mut response = DescribedGroup::default().with_group_id(request.group_id);
    let group = match found {
        Ok(group) => group,
        Err(error) => return response.with_error_code(group_error(&error).code()),
    };
    let named = request
        .topics
        .map(|all| without_repeats(all.into_iter().map(|it| (it.topic_name, it.partitions))));
    for (name, indexes) in named.unwrap_or_else(|| all_partitions(ctx, &group)) {
        let mut own = DescribedTopic::default().with_topic_id(visible_id(ctx, &name));
        for index in indexes {
            let found = async {
                let (topic, number) = parse_partition(&name, index)?;
                let found = ctx.kafka.share_offset(ctx.caller, &group, &topic, number).await;
                found.map_err(|error| classify(&error, Scope::Topic))
            };
            let found = found.await;
            let position = found.as_ref().ok().and_then(Option::as_ref);
            let partition = DescribedPartition::default()
                .with_partition_index(index)
                .with_leader_epoch(-1)
                .with_lag(position.map_or(-1, |position| signed(position.lag)))
                .with_start_offset(position.map_or(-1, |position| signed(position.committed.0)));
            own.partitions.push(partition.with_error_code(found.err().map_or(0, |it| it.code())));
        }
        response.topics.push(own.with_topic_name(name));
    }
    response
}

fn all_partitions(
    ctx: &RequestContext<'_>,
    group: &SubscriptionId,
) -> Vec<(messages::TopicName, Vec<i32>)> {
    let view = ctx.service.view();
    let topics = shares_of(&view, group).into_iter().filter_map(|(name, _)| view.topics.get(&name));
    let visible = topics.filter(|topic| !visible_id(ctx, topic.name.as_str()).is_nil());
    visible
        .map(|topic| (topic_name(&topic.name), (0..topic.partitions.len() as i32).collect()))
        .collect()
}

/// Returns the id of a topic that the caller may see, and otherwise nil.
fn visible_id(ctx: &RequestContext<'_>, topic: &str) -> Uuid {
    if let Ok(name) = TopicName::parse_any(topic)
        && ctx.service.access().permits(ctx.caller, Need::DescribeTopic(topic))
    {
        return topic_id(&ctx.service.view(), &name);
    }
    Uuid::nil()
}
