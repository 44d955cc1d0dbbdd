//! Reads the barriers that order a backlog across splits and merges (rule V10).

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use sprawl_core::ids::{Offset, TopicName};
use sprawl_core::key_order::KeyOrder;
use sprawl_core::tasks::mqtt::{LogPosition, MergeOrder};
use sprawl_server_service::ServiceError;

use super::context::SessionContext;
use super::stream::is_deleted;
use crate::service::calls::retry;

/// Returns the request for the order of a backlog, whose ranges each end before an offset. It
/// completes at once unless a topic with moved keys has a backlog in several partitions.
pub(super) fn read_order<'a>(
    context: &Arc<SessionContext>,
    ranges: impl Iterator<Item = (&'a LogPosition, Offset)>,
) -> BoxFuture<'static, Result<MergeOrder, ServiceError>> {
    let view = context.mqtt.service.view();
    let mut topics: BTreeMap<TopicName, Vec<LogPosition>> = BTreeMap::new();
    for (from, until) in ranges {
        if from.offset < until && KeyOrder::applies(&view, &from.topic) {
            let end = LogPosition { offset: until, ..from.clone() };
            topics.entry(from.topic.clone()).or_default().push(end);
        }
    }
    topics.retain(|_, ends| ends.len() > 1);
    read_topics(context.clone(), topics).boxed()
}

async fn read_topics(
    context: Arc<SessionContext>,
    topics: BTreeMap<TopicName, Vec<LogPosition>>,
) -> Result<MergeOrder, ServiceError> {
    let mut merged = MergeOrder::default();
    for (topic, ends) in topics {
        let order = retry(|| read_topic(&context, &topic, &ends)).await?;
        merged.insert(topic, order);
    }
    Ok(merged)
}

async fn read_topic(
    context: &SessionContext,
    topic: &TopicName,
    ends: &[LogPosition],
) -> Result<KeyOrder, ServiceError> {
    let service = &context.mqtt.service;
    let mut order = KeyOrder::default();
    for end in ends {
        if !is_deleted(context, end) {
            order.on_fetched(&service.view(), topic, end.number, end.offset);
        }
    }
    service.sync_key_order(topic, &mut order).await?;
    Ok(order)
}
