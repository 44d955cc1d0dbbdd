//! The CreateTopics, DeleteTopics, CreatePartitions and DeleteRecords APIs.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult,
};
use kafka_protocol::messages::delete_records_request::DeleteRecordsPartition;
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{
    self, CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest,
    CreateTopicsResponse, DeleteRecordsRequest, DeleteRecordsResponse, DeleteTopicsRequest,
    DeleteTopicsResponse,
};
use sprawl_core::ids::TopicName;
use uuid::Uuid;

use super::batch::{distinct, run_each};
use super::configs::replacement;
use super::failure::{Failure, check_single, existing_topic, status};
use crate::context::{RequestContext, parse_partition, signed, text, topic_name};
use crate::error::Scope;
use crate::service::admin::{CreatedTopic, NewTopic};
use crate::topic_ids::{name_of, topic_id};

/// The number of partitions or replicas that selects the default.
const DEFAULT_COUNT: i32 = -1;

pub(crate) async fn create_topics(
    ctx: &RequestContext<'_>,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    ctx.kafka.refresh_view(Vec::new()).await;
    let validate_only = request.validate_only;
    let topics = distinct(request.topics, |topic| topic.name.clone());
    let results = run_each(topics, |(topic, is_repeated)| {
        create_topic(ctx, topic, is_repeated, validate_only)
    })
    .await;
    CreateTopicsResponse::default().with_topics(results)
}

pub(crate) async fn delete_topics(
    ctx: &RequestContext<'_>,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let mut topics = Vec::from_iter(request.topics.into_iter().map(|it| (it.name, it.topic_id)));
    topics.extend(request.topic_names.into_iter().map(|name| (Some(name), Uuid::nil())));
    let names = valid_names(topics.iter().flat_map(|(name, _)| name));
    ctx.kafka.refresh_view(names).await;
    let topics = distinct(topics, Clone::clone);
    let results = run_each(topics, |((name, id), _)| delete_topic(ctx, name, id)).await;
    DeleteTopicsResponse::default().with_responses(results)
}

pub(crate) async fn create_partitions(
    ctx: &RequestContext<'_>,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let names = valid_names(request.topics.iter().map(|topic| &topic.name));
    ctx.kafka.refresh_view(names).await;
    let validate_only = request.validate_only;
    let topics = distinct(request.topics, |topic| topic.name.clone());
    let results =
        run_each(topics, |(topic, is_repeated)| grow_topic(ctx, topic, is_repeated, validate_only))
            .await;
    CreatePartitionsResponse::default().with_results(results)
}

pub(crate) async fn delete_records(
    ctx: &RequestContext<'_>,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let names = valid_names(request.topics.iter().map(|topic| &topic.name));
    ctx.kafka.refresh_view(names).await;
    let mut counts = Vec::new();
    let mut partitions = Vec::new();
    for topic in request.topics {
        counts.push((topic.name.clone(), topic.partitions.len()));
        for partition in topic.partitions {
            partitions.push((topic.name.clone(), partition));
        }
    }
    let results = run_each(partitions, |(name, partition)| trim(ctx, name, partition)).await;
    let mut results = results.into_iter();
    let topics = counts.into_iter().map(|(name, count)| {
        let partitions = results.by_ref().take(count).collect();
        DeleteRecordsTopicResult::default().with_name(name).with_partitions(partitions)
    });
    DeleteRecordsResponse::default().with_topics(topics.collect())
}

fn valid_names<'a>(names: impl Iterator<Item = &'a messages::TopicName>) -> Vec<TopicName> {
    names.filter_map(|name| TopicName::parse_any(name.0.as_str()).ok()).collect()
}

async fn create_topic(
    ctx: &RequestContext<'_>,
    topic: CreatableTopic,
    is_repeated: bool,
    validate_only: bool,
) -> CreatableTopicResult {
    let result = match check_single(is_repeated).and_then(|()| parse_new_topic(&topic)) {
        Ok((name, new)) => {
            let created = ctx.kafka.create_kafka_topic(ctx.caller, &name, new, validate_only);
            let created = created.await.map_err(|error| Failure::of(error, Scope::Topic));
            created
                .map(|it| describe_created(it).with_topic_id(topic_id(&ctx.service.view(), &name)))
        }
        Err(failure) => Err(failure),
    };
    let (code, message) = status(&result);
    result
        .unwrap_or_default()
        .with_name(topic.name)
        .with_error_code(code)
        .with_error_message(message)
}

fn describe_created(CreatedTopic { config, configs }: CreatedTopic) -> CreatableTopicResult {
    let result = CreatableTopicResult::default();
    let Some(configs) = configs else {
        return result.with_topic_config_error_code(ResponseError::TopicAuthorizationFailed.code());
    };
    let configs = configs.into_iter().map(|entry| {
        CreatableTopicConfigs::default()
            .with_name(text(entry.name))
            .with_value(Some(text(entry.value)))
            .with_config_source(entry.source as i8)
    });
    result
        .with_num_partitions(config.partitions.cast_signed())
        .with_replication_factor(config.replication as i16)
        .with_configs(Some(configs.collect()))
}

fn parse_new_topic(topic: &CreatableTopic) -> Result<(TopicName, NewTopic), Failure> {
    if matches!(topic.name.0.as_str(), "." | "..") {
        let reason = "a topic cannot be named '.' or '..'";
        return Err(Failure::new(ResponseError::InvalidTopicException, reason));
    }
    let name = TopicName::parse_any(topic.name.0.as_str());
    let name = name
        .map_err(|error| Failure::new(ResponseError::InvalidTopicException, &error.to_string()))?;
    let given = |count: i32| (count != DEFAULT_COUNT).then_some(count);
    let counts = (given(topic.num_partitions), given(topic.replication_factor.into()));
    let (partitions, replication) = match counts {
        _ if topic.assignments.is_empty() => counts,
        (None, None) => {
            let (partitions, replication) = assigned_counts(&topic.assignments)?;
            (Some(partitions), Some(replication))
        }
        _ => {
            let reason = "give either an assignment, or the numbers of partitions and replicas";
            return Err(Failure::invalid(reason));
        }
    };
    let configs = topic.configs.iter().map(|config| replacement(&config.name, &config.value));
    Ok((name, NewTopic { partitions, replication, configs: configs.collect() }))
}

/// Returns the number of partitions and the replication factor of a manual assignment. Its brokers
/// are not used, because placement is automatic.
fn assigned_counts(assignments: &[CreatableReplicaAssignment]) -> Result<(i32, i32), Failure> {
    let invalid = |reason: &str| Err(Failure::new(ResponseError::InvalidReplicaAssignment, reason));
    let mut numbers: Vec<i32> = assignments.iter().map(|one| one.partition_index).collect();
    numbers.sort_unstable();
    let count = i32::try_from(numbers.len()).unwrap_or(i32::MAX);
    if !numbers.into_iter().eq(0..count) {
        return invalid("partitions must have consecutive numbers that start at 0");
    }
    let factor = assignments.first().map_or(0, |first| first.broker_ids.len());
    if factor == 0 || assignments.iter().any(|one| one.broker_ids.len() != factor) {
        return invalid("all partitions must have the same number of replicas, at least 1");
    }
    Ok((count, i32::try_from(factor).unwrap_or(i32::MAX)))
}

async fn delete_topic(
    ctx: &RequestContext<'_>,
    mut name: Option<messages::TopicName>,
    mut id: Uuid,
) -> DeletableTopicResult {
    let view = ctx.service.view();
    let found = match (&name, id.is_nil()) {
        (Some(name), true) => existing_topic(name),
        (None, false) => {
            name_of(&view, id).cloned().map_err(|it| Failure::new(it, "no topic has this id"))
        }
        _ => Err(Failure::invalid("give either the name or the id of a topic")),
    };
    let is_hidden = name.is_none() && found.as_ref().is_ok_and(|it| !ctx.may_see(it.as_str()));
    let result = match found {
        Ok(topic) => {
            let deleted = ctx.kafka.delete_kafka_topic(ctx.caller, &topic).await;
            if deleted.is_ok() {
                name = Some(topic_name(&topic));
                id = topic_id(&view, &topic);
            }
            deleted.map_err(|error| Failure::of(error, Scope::Topic))
        }
        Err(failure) => Err(failure),
    };
    let (code, message) = status(&result);
    DeletableTopicResult::default()
        .with_name(name)
        .with_topic_id(id)
        .with_error_code(code)
        .with_error_message(if is_hidden { None } else { message })
}

async fn grow_topic(
    ctx: &RequestContext<'_>,
    topic: CreatePartitionsTopic,
    is_repeated: bool,
    validate_only: bool,
) -> CreatePartitionsTopicResult {
    // Some clients send an empty list for no assignment.
    let assigned = topic.assignments.as_ref().map(Vec::len).filter(|count| *count > 0);
    let result = match check_single(is_repeated).and(existing_topic(topic.name.0.as_str())) {
        Ok(name) => {
            let grown = ctx.kafka.create_partitions(
                ctx.caller,
                &name,
                topic.count,
                assigned,
                validate_only,
            );
            grown.await.map_err(|error| Failure::of(error, Scope::Topic))
        }
        Err(failure) => Err(failure),
    };
    let (code, message) = status(&result);
    CreatePartitionsTopicResult::default()
        .with_name(topic.name)
        .with_error_code(code)
        .with_error_message(message)
}

async fn trim(
    ctx: &RequestContext<'_>,
    name: messages::TopicName,
    partition: DeleteRecordsPartition,
) -> DeleteRecordsPartitionResult {
    let index = partition.partition_index;
    let response =
        DeleteRecordsPartitionResult::default().with_partition_index(index).with_low_watermark(-1);
    let (topic, number) = match parse_partition(name.0.as_str(), index) {
        Ok(parsed) => parsed,
        Err(error) => return response.with_error_code(error.code()),
    };
    let start = ctx.kafka.delete_records(ctx.caller, &topic, number, partition.offset).await;
    let start = start.map_err(|error| Failure::of(error, Scope::Read));
    let response = response.with_error_code(status(&start).0);
    response.with_low_watermark(start.map_or(-1, |start| signed(start.0)))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::BrokerId;

    use super::*;

    fn counts(assigned: &[(i32, usize)]) -> Option<(i32, i32)> {
        let assign = |&(index, replicas): &(i32, usize)| {
            CreatableReplicaAssignment::default()
                .with_partition_index(index)
                .with_broker_ids(vec![BrokerId(0); replicas])
        };
        assigned_counts(&assigned.iter().map(assign).collect::<Vec<_>>()).ok()
    }

    #[test]
    fn assignment_gives_partition_count_and_replication_factor() {
        assert_eq!(counts(&[(1, 3), (0, 3)]), Some((2, 3)));
        assert_eq!(counts(&[(0, 1), (2, 1)]), None);
        assert_eq!(counts(&[(0, 1), (1, 2)]), None);
        assert_eq!(counts(&[(0, 0)]), None);
    }
}
