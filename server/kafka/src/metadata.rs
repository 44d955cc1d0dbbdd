//! Discovery: the Metadata and FindCoordinator APIs.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{
    self, BrokerId, FindCoordinatorRequest, FindCoordinatorResponse, MetadataRequest,
    MetadataResponse,
};
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::ids::TopicName;
use sprawl_server_service::topics::is_reserved_for_kafka;
use sprawl_server_service::{ErrorKind, ServiceError};

use crate::context::{RequestContext, text, topic_name};
use crate::error::{self, Scope};
use crate::service::brokers::{Broker, broker_id_of};

/// The maximum number of topics that one request creates at once.
const CONCURRENT_CREATIONS_MAX: usize = 16;

/// The broker id that stands for none.
const NO_BROKER: BrokerId = BrokerId(-1);

pub(crate) async fn metadata(
    ctx: &RequestContext<'_>,
    request: MetadataRequest,
) -> MetadataResponse {
    // In version 0, an empty list asks for all topics.
    let named = request.topics.filter(|topics| ctx.version > 0 || !topics.is_empty());
    let named: Option<BTreeSet<messages::TopicName>> =
        named.map(|topics| topics.into_iter().filter_map(|topic| topic.name).collect());
    let valid = named.iter().flatten().filter_map(|name| name.parse().ok());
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
    let view = ctx.kafka.view_with(&[]).await;
    let brokers = ctx.kafka.brokers(&view);
    let topics = found.into_iter().map(|(name, found)| {
        let described = found.and_then(|topic| describe_topic(&view, &brokers, &topic));
        let failed =
            |error: ResponseError| MetadataResponseTopic::default().with_error_code(error.code());
        described.unwrap_or_else(failed).with_name(Some(name))
    });
    MetadataResponse::default()
        .with_topics(topics.collect())
        .with_cluster_id(view.cluster.map(|cluster| text(cluster.to_string())))
        // Any node serves the requests that clients send to the controller.
        .with_controller_id(brokers.first().map_or(NO_BROKER, |first| BrokerId(first.id)))
        .with_brokers(brokers.into_iter().map(describe_broker).collect())
}

pub(crate) async fn find_coordinator(
    ctx: &RequestContext<'_>,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let (kafka, caller, key) = (ctx.kafka, ctx.caller, request.key.as_str());
    let found = match request.key_type {
        0 => kafka.group_coordinator(caller, key).map_err(|it| error::classify(&it, Scope::Group)),
        1 => (kafka.transaction_coordinator(caller, key))
            .map_err(|error| error::classify(&error, Scope::Transaction)),
        _ => Err(ResponseError::InvalidRequest),
    };
    let response = FindCoordinatorResponse::default().with_error_message(None);
    match found.and_then(|broker| broker.ok_or(ResponseError::CoordinatorNotAvailable)) {
        Ok(Broker { id, address, .. }) => response
            .with_node_id(BrokerId(id))
            .with_host(text(address.host))
            .with_port(address.port.into()),
        Err(error) => response.with_error_code(error.code()).with_node_id(NO_BROKER).with_port(-1),
    }
}

async fn look_up(
    ctx: &RequestContext<'_>,
    name: messages::TopicName,
    may_create: bool,
) -> (messages::TopicName, Result<TopicName, ResponseError>) {
    let Ok(topic) = name.parse::<TopicName>() else {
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
) -> Result<MetadataResponseTopic, ResponseError> {
    let topic = view.topics.get(name).ok_or(ResponseError::UnknownTopicOrPartition)?;
    let partitions = topic.partitions.iter().filter_map(|one| view.partitions.get(&one.partition));
    let partitions = partitions.map(|partition| describe_partition(view, brokers, partition));
    Ok(MetadataResponseTopic::default()
        .with_is_internal(is_reserved_for_kafka(name))
        .with_partitions(partitions.collect()))
}

/// Describes a partition. It has no leader epoch, because consumers see no truncation.
fn describe_partition(
    view: &View,
    brokers: &[Broker],
    partition: &Partition,
) -> MetadataResponsePartition {
    let id = |disk| broker_id_of(view, disk).map(BrokerId);
    let leader = brokers.iter().find(|broker| Some(broker.disk) == partition.led_by());
    let replicas = || partition.replicas.iter().copied();
    let error = leader.map_or(ResponseError::LeaderNotAvailable.code(), |_| 0);
    MetadataResponsePartition::default()
        .with_error_code(error)
        .with_partition_index(partition.number as i32)
        .with_leader_id(leader.map_or(NO_BROKER, |leader| BrokerId(leader.id)))
        .with_replica_nodes(replicas().filter_map(id).collect())
        .with_isr_nodes(partition.in_sync.iter().filter_map(|member| id(member.disk)).collect())
        .with_offline_replicas(replicas().filter(|it| !view.is_up(*it)).filter_map(id).collect())
}
