//! The Metadata API.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{self, BrokerId, MetadataRequest, MetadataResponse};
use sprawl_core::cluster::access::ResourceType;
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::ids::TopicName;
use sprawl_server_service::topics::is_reserved_for_kafka;
use sprawl_server_service::{ErrorKind, ServiceError};
use uuid::Uuid;

use crate::cluster::{NO_BROKER, cluster_operations, controller};
use crate::context::{RequestContext, text, topic_name};
use crate::error::{self, Scope};
use crate::operations::authorized;
use crate::service::brokers::{Broker, broker_id_of};
use crate::topic_ids::{leader_epoch, name_of, topic_id};

/// The maximum number of topics that one request creates at once.
const CONCURRENT_CREATIONS_MAX: usize = 16;

/// The first version with topic ids. Without one, a client would take the leader epochs of a
/// re-created topic for old ones, and ignore its metadata.
pub(crate) const TOPIC_IDS_VERSION: i16 = 10;

pub(crate) async fn metadata(
    ctx: &RequestContext<'_>,
    request: MetadataRequest,
) -> MetadataResponse {
    // In version 0, an empty list asks for all topics.
    let named = request.topics.filter(|topics| ctx.version > 0 || !topics.is_empty());
    let ids = named.iter().flatten().map(|topic| topic.topic_id).filter(|id| !id.is_nil());
    let ids: BTreeSet<Uuid> = ids.collect();
    let named: Option<BTreeSet<messages::TopicName>> = named.map(|topics| {
        topics.into_iter().filter(|it| it.topic_id.is_nil()).filter_map(|it| it.name).collect()
    });
    let valid = named.iter().flatten().filter_map(|name| TopicName::parse_any(name).ok());
    let valid: Vec<TopicName> = valid.collect();
    ctx.kafka.view_with(&valid.iter().collect::<Vec<_>>()).await;
    let found: Vec<_> = match named {
        Some(names) => {
            let may_create = request.allow_auto_topic_creation;
            let lookups = stream::iter(names).map(|name| look_up(ctx, name, may_create));
            lookups.buffered(CONCURRENT_CREATIONS_MAX).collect().await
        }
        None => {
            let names = ctx.kafka.visible_topics(ctx.caller).await.unwrap_or_default();
            names.into_iter().map(|name| (topic_name(&name), Ok(name))).collect()
        }
    };
    let by_id = look_up_ids(ctx, ids).await;
    let view = ctx.kafka.view_with(&[]).await;
    let brokers = ctx.kafka.brokers(&view);
    let with_operations = request.include_topic_authorized_operations;
    let describe = |found: Result<TopicName, ResponseError>| {
        let described = found.and_then(|topic| {
            let operations = authorized(ctx, with_operations, ResourceType::Topic, topic.as_str());
            let described = describe_topic(&view, &brokers, &topic, ctx.version)?;
            Ok(described.with_topic_authorized_operations(operations))
        });
        described
            .unwrap_or_else(|error| MetadataResponseTopic::default().with_error_code(error.code()))
    };
    let topics = found.into_iter().map(|(name, found)| describe(found).with_name(Some(name)));
    let by_id = by_id.into_iter().map(|(id, found)| describe(found).with_topic_id(id));
    MetadataResponse::default()
        .with_topics(topics.chain(by_id).collect())
        .with_cluster_authorized_operations(cluster_operations(
            ctx,
            request.include_cluster_authorized_operations,
        ))
        .with_cluster_id(view.cluster.map(|cluster| text(cluster.to_string())))
        .with_controller_id(controller(&brokers))
        .with_brokers(brokers.into_iter().map(describe_broker).collect())
}

async fn look_up_ids(
    ctx: &RequestContext<'_>,
    ids: BTreeSet<Uuid>,
) -> Vec<(Uuid, Result<TopicName, ResponseError>)> {
    if ids.iter().any(|id| name_of(&ctx.service.view(), *id).is_err()) {
        ctx.service.catch_up_view().await;
    }
    let view = ctx.service.view();
    let mut found = Vec::new();
    for id in ids {
        found.push(match name_of(&view, id) {
            Ok(name) => (id, look_up(ctx, topic_name(name), false).await.1),
            Err(error) => (id, Err(error)),
        });
    }
    found
}

async fn look_up(
    ctx: &RequestContext<'_>,
    name: messages::TopicName,
    may_create: bool,
) -> (messages::TopicName, Result<TopicName, ResponseError>) {
    let Ok(topic) = TopicName::parse_any(&name) else {
        return (name, Err(ResponseError::InvalidTopicException));
    };
    let classify = |error: ServiceError| match error.kind() {
        ErrorKind::Invalid => ResponseError::InvalidTopicException,
        ErrorKind::OutcomeUnknown | ErrorKind::Overloaded => ResponseError::LeaderNotAvailable,
        _ => error::classify(&error, Scope::Topic),
    };
    let found = ctx.kafka.look_up_topic(ctx.caller, &topic, may_create).await;
    (name, found.map(|()| topic).map_err(classify))
}

fn describe_broker(broker: Broker) -> MetadataResponseBroker {
    MetadataResponseBroker::default()
        .with_node_id(BrokerId(broker.id))
        .with_host(text(broker.address.host))
        .with_port(broker.address.port.into())
        .with_rack(broker.rack.map(text))
}

fn describe_topic(
    view: &View,
    brokers: &[Broker],
    name: &TopicName,
    version: i16,
) -> Result<MetadataResponseTopic, ResponseError> {
    let topic = view.topics.get(name).ok_or(ResponseError::UnknownTopicOrPartition)?;
    let partitions = topic.partitions.iter().filter_map(|one| view.partitions.get(&one.partition));
    let partitions = partitions.map(|partition| {
        let epoch = if version >= TOPIC_IDS_VERSION { leader_epoch(partition) } else { -1 };
        describe_partition(view, brokers, partition).with_leader_epoch(epoch)
    });
    Ok(MetadataResponseTopic::default()
        .with_name(Some(topic_name(name)))
        .with_topic_id(topic_id(view, name))
        .with_is_internal(is_reserved_for_kafka(name))
        .with_partitions(partitions.collect()))
}

fn describe_partition(
    view: &View,
    brokers: &[Broker],
    partition: &Partition,
) -> MetadataResponsePartition {
    let id = |disk| broker_id_of(view, disk).map(BrokerId);
    let leader = brokers.iter().find(|broker| Some(broker.disk) == partition.led_by());
    let replicas = || partition.replicas.iter().copied();
    // Kafka's tools take the first replica for the preferred leader, and report any other leader as
    // an imbalance. Here the controller balances leaders without regard to that order.
    let mut leader_first: Vec<_> = replicas().collect();
    leader_first.sort_by_key(|disk| *disk != partition.leader);
    let error = leader.map_or(ResponseError::LeaderNotAvailable.code(), |_| 0);
    MetadataResponsePartition::default()
        .with_error_code(error)
        .with_partition_index(partition.number as i32)
        .with_leader_id(leader.map_or(NO_BROKER, |leader| BrokerId(leader.id)))
        .with_replica_nodes(leader_first.into_iter().filter_map(id).collect())
        .with_isr_nodes(partition.in_sync.iter().filter_map(|member| id(member.disk)).collect())
        .with_offline_replicas(
            replicas().filter(|it| !view.nodes.is_up(*it)).filter_map(id).collect(),
        )
}
