//! The ListTransactions, DescribeTransactions, DescribeProducers and WriteTxnMarkers APIs.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use kafka_protocol::messages::describe_transactions_response::{TopicData, TransactionState};
use kafka_protocol::messages::write_txn_markers_request::WritableTxnMarker;
use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use kafka_protocol::messages::{
    DescribeProducersRequest, DescribeProducersResponse, DescribeTransactionsRequest,
    DescribeTransactionsResponse, ListTransactionsRequest, ListTransactionsResponse, ProducerId,
    TransactionalId, WriteTxnMarkersRequest, WriteTxnMarkersResponse, list_transactions_response,
};
use sprawl_core::broker::log::ActiveProducer;
use sprawl_core::tasks::groups::unescape_name;
use sprawl_core::tasks::transactions::{Outcome, Participant, TransactionSummary};
use sprawl_server_service::authorization::Need;

use crate::context::{
    RequestContext, millis, parse_partition, signed, text, topic_name, without_repeats,
};
use crate::error::{Scope, classify, code};
use crate::service::regex;
use crate::transactions::parse_producer;

/// The states that a filter may name.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

pub(crate) async fn list_transactions(
    ctx: &RequestContext<'_>,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let response = ListTransactionsResponse::default();
    let pattern = request.transactional_id_pattern.as_deref().filter(|it| !it.is_empty());
    let Some(pattern) = regex::compile(pattern.unwrap_or("(?s).*")) else {
        return response.with_error_code(ResponseError::InvalidRegularExpression.code());
    };
    let all = match ctx.kafka.list_transactions(ctx.caller).await {
        Ok(all) => all,
        Err(error) => return response.with_error_code(code(&error, Scope::Transaction)),
    };
    let states: BTreeSet<&str> = request.state_filters.iter().map(|it| it.as_str()).collect();
    let producers: BTreeSet<i64> = request.producer_id_filters.iter().map(|it| it.0).collect();
    let now = ctx.service.cluster_time();
    let selected = all.iter().filter_map(|one| {
        let id = unescape_name(&one.id);
        let producer = signed(one.producer.id);
        let is_selected = (states.is_empty() || states.contains(state_name(one)))
            && (producers.is_empty() || producers.contains(&producer))
            && signed(now.0.saturating_sub(one.since.0)) > request.duration_filter
            && pattern.is_match(&id);
        is_selected.then(|| {
            list_transactions_response::TransactionState::default()
                .with_transactional_id(TransactionalId(text(id)))
                .with_producer_id(ProducerId(producer))
                .with_transaction_state(text(state_name(one)))
        })
    });
    let unknown = states.iter().filter(|state| !STATES.contains(state)).map(|state| text(*state));
    response
        .with_transaction_states(selected.collect())
        .with_unknown_state_filters(unknown.collect())
}

pub(crate) async fn describe_transactions(
    ctx: &RequestContext<'_>,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let mut states = Vec::new();
    for id in BTreeSet::from_iter(request.transactional_ids) {
        let failed =
            |error: ResponseError| TransactionState::default().with_error_code(error.code());
        let state = match ctx.kafka.describe_transaction(ctx.caller, &id).await {
            Ok(Some(found)) => describe_transaction(ctx, &found),
            Ok(None) => failed(ResponseError::TransactionalIdNotFound),
            Err(error) => failed(classify(&error, Scope::Transaction)),
        };
        states.push(state.with_transactional_id(id));
    }
    DescribeTransactionsResponse::default().with_transaction_states(states)
}

pub(crate) async fn describe_producers(
    ctx: &RequestContext<'_>,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let mut topics = Vec::new();
    let named =
        without_repeats(request.topics.into_iter().map(|it| (it.name, it.partition_indexes)));
    for (name, indexes) in named {
        let mut partitions = Vec::new();
        for index in indexes {
            let found = async {
                let (topic, number) = parse_partition(&name, index)?;
                let found = ctx.kafka.describe_producers(ctx.caller, &topic, number).await;
                found.map_err(|error| classify(&error, Scope::Read))
            };
            let response = PartitionResponse::default().with_partition_index(index);
            partitions.push(match found.await {
                Ok(all) => {
                    response.with_active_producers(all.iter().map(describe_producer).collect())
                }
                Err(error) => response.with_error_code(error.code()),
            });
        }
        topics.push(TopicResponse::default().with_name(name).with_partitions(partitions));
    }
    DescribeProducersResponse::default().with_topics(topics)
}

pub(crate) async fn write_txn_markers(
    ctx: &RequestContext<'_>,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    let mut markers = Vec::new();
    for marker in &request.markers {
        let mut result = WritableTxnMarkerResult::default().with_producer_id(marker.producer_id);
        for topic in &marker.topics {
            let mut own = WritableTxnMarkerTopicResult::default().with_name(topic.name.clone());
            for &index in &topic.partition_indexes {
                let error = abort(ctx, marker, &topic.name, index).await.err();
                let partition =
                    WritableTxnMarkerPartitionResult::default().with_partition_index(index);
                own.partitions.push(partition.with_error_code(error.map_or(0, |it| it.code())));
            }
            result.topics.push(own);
        }
        markers.push(result);
    }
    WriteTxnMarkersResponse::default().with_markers(markers)
}

async fn abort(
    ctx: &RequestContext<'_>,
    marker: &WritableTxnMarker,
    topic: &str,
    index: i32,
) -> Result<(), ResponseError> {
    // Only coordinators commit, and they do not use this API.
    if marker.transaction_result {
        return Err(ResponseError::InvalidRequest);
    }
    let (topic, number) = parse_partition(topic, index)?;
    let producer = parse_producer(marker.producer_id, marker.producer_epoch)?;
    let aborted = ctx.kafka.abort_hanging(ctx.caller, &topic, number, producer).await;
    aborted.map_err(|it| {
        classify(&it, if it.is_access_error() { Scope::Cluster } else { Scope::Read })
    })
}

fn describe_transaction(ctx: &RequestContext<'_>, found: &TransactionSummary) -> TransactionState {
    let mut topics: BTreeMap<_, Vec<i32>> = BTreeMap::new();
    for participant in &found.participants {
        if let Participant::Partition { topic, number, .. } = participant {
            topics.entry(topic_name(topic)).or_default().push(number.cast_signed());
        }
    }
    topics.retain(|topic, _| ctx.service.access().permits(ctx.caller, Need::DescribeTopic(topic)));
    let topics = topics
        .into_iter()
        .map(|(name, all)| TopicData::default().with_topic(name).with_partitions(all));
    let has_started = found.is_active || found.outcome.is_some();
    TransactionState::default()
        .with_transaction_state(text(state_name(found)))
        .with_transaction_timeout_ms(millis(found.timeout))
        .with_transaction_start_time_ms(if has_started { signed(found.since.0) } else { -1 })
        .with_producer_id(ProducerId(signed(found.producer.id)))
        .with_producer_epoch(found.producer.epoch.cast_signed())
        .with_topics(topics.collect())
}

fn describe_producer(one: &ActiveProducer) -> ProducerState {
    ProducerState::default()
        .with_producer_id(ProducerId(signed(one.producer.id)))
        .with_producer_epoch(one.producer.epoch.into())
        .with_last_sequence(one.last_sequence.map_or(-1, |last| (last % (1 << 31)) as i32))
        .with_coordinator_epoch(-1)
        .with_current_txn_start_offset(one.transaction_start.map_or(-1, |start| signed(start.0)))
}

fn state_name(transaction: &TransactionSummary) -> &'static str {
    match (transaction.is_active, transaction.outcome) {
        (false, None) => "Empty",
        (true, None) => "Ongoing",
        (true, Some(Outcome::Commit)) => "PrepareCommit",
        (true, Some(Outcome::Abort)) => "PrepareAbort",
        (false, Some(Outcome::Commit)) => "CompleteCommit",
        (false, Some(Outcome::Abort)) => "CompleteAbort",
    }
}
