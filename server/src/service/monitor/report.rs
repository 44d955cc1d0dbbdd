//! The metrics of the cluster for one client request: current rates, the busiest topics and
//! subscriptions, and history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cluster::metadata::View;
use sprawl_core::error::Refused;
use sprawl_core::ids::{DiskId, PartitionId, SubscriptionId, TopicName};
use sprawl_core::insight::history::History;
use sprawl_core::insight::series::{Metric, Point, Resolution, SeriesKey, Subject};
use sprawl_core::time::WallTime;

use super::merge::{ClusterHistory, HistoryQuery};
use super::sample::{ClusterSample, NodeSample, PartitionSample, SubscriptionSample};
use crate::duration::wall_now;
use crate::service::{Caller, Service, ServiceError};

/// Maximum number of topics, and of subscriptions, in a report.
const LISTED_MAX: usize = 1_000;

const TOPIC_METRICS: &[Metric] =
    &[Metric::MessageRate, Metric::ByteRate, Metric::DeliveryRate, Metric::AckRate];
const SUBSCRIPTION_METRICS: &[Metric] = &[Metric::DeliveryRate, Metric::AckRate, Metric::Backlog];
const NODE_METRICS: &[Metric] = &[
    Metric::MessageRate,
    Metric::ByteRate,
    Metric::ReplicaByteRate,
    Metric::DeliveryRate,
    Metric::AckRate,
    Metric::Backlog,
    Metric::Cpu,
    Metric::Memory,
    Metric::Swap,
    Metric::Disk,
    Metric::Network,
    Metric::Connections,
];

/// The selection of a report.
#[derive(Debug)]
pub(crate) struct MetricsQuery {
    pub(crate) resolution: Resolution,
    /// The length of the history. It is cut to what is kept at the resolution.
    pub(crate) since: Duration,
    pub(crate) node: Option<String>,
    pub(crate) topic: Option<TopicName>,
    pub(crate) subscription: Option<SubscriptionId>,
    pub(crate) limit: usize,
}

/// The metrics of the cluster.
pub(crate) struct MetricsReport {
    pub(crate) view: Arc<View>,
    pub(crate) sample: ClusterSample,
    /// The nodes whose sample or history is absent.
    pub(crate) missing: BTreeSet<DiskId>,
    pub(crate) topics: Vec<TopicRates>,
    pub(crate) subscriptions: Vec<SubscriptionSample>,
    /// The time of the first value of each series.
    pub(crate) start: WallTime,
    /// One value per step, or `None` where it is unknown. All series have the same length.
    pub(crate) series: Vec<(Metric, Vec<Option<f64>>)>,
}

/// The rates of a topic, and of its active partitions.
pub(crate) struct TopicRates {
    pub(crate) topic: TopicName,
    pub(crate) total: PartitionSample,
    pub(crate) partitions: BTreeMap<PartitionId, PartitionSample>,
}

impl Service {
    /// Collects the metrics of all nodes.
    pub(crate) async fn metrics_report(
        &self,
        _caller: &Caller,
        query: MetricsQuery,
    ) -> Result<MetricsReport, ServiceError> {
        if self.0.monitor.is_none() {
            return Err(ServiceError::NotFound("this node keeps no metrics history".to_owned()));
        }
        let view = self.view();
        let history_query = history_query(&query, &view)?;
        let HistoryQuery { keys, since, node, .. } = history_query.clone();
        let (sample, history) =
            futures_util::future::join(self.cluster_sample(), self.cluster_history(history_query))
                .await;
        let selected = sample.nodes.iter().filter(|(disk, _)| node.is_none_or(|one| one == **disk));
        let selected: Vec<&NodeSample> = selected.map(|(_, sample)| sample).collect();
        Ok(MetricsReport {
            missing: sample.missing.iter().chain(&history.missing).copied().collect(),
            topics: busiest_topics(&selected, &view, &query),
            subscriptions: busiest_subscriptions(&selected, &view, &query),
            start: since,
            series: aligned_series(&history, &keys, since, query.resolution),
            sample,
            view,
        })
    }
}

/// Validates a query, and returns the series that it selects.
fn history_query(query: &MetricsQuery, view: &View) -> Result<HistoryQuery, ServiceError> {
    if query.limit > LISTED_MAX {
        let reason = format!("{} exceeds the maximum of {LISTED_MAX}", query.limit);
        return Err(ServiceError::invalid("limit", reason));
    }
    let (subject, metrics) = match (query.topic.clone(), query.subscription.clone()) {
        (Some(_), Some(_)) => {
            return Err(ServiceError::invalid("subscription", "cannot be used with 'topic'"));
        }
        (Some(topic), None) if !view.topics.contains_key(&topic) => {
            return Err(Refused::NoTopic(topic).into());
        }
        (None, Some(id)) if !view.subscriptions.contains_key(&id) => {
            return Err(Refused::NoSubscription(id).into());
        }
        (Some(topic), None) => (Subject::Topic(topic), TOPIC_METRICS),
        (None, Some(id)) => (Subject::Subscription(id), SUBSCRIPTION_METRICS),
        (None, None) => (Subject::Node, NODE_METRICS),
    };
    let find = |name: &String| {
        let found = view.nodes.iter().find(|(_, node)| node.name == *name);
        let unknown = || ServiceError::NotFound(format!("the cluster has no node '{name}'"));
        found.map(|(disk, _)| *disk).ok_or_else(unknown)
    };
    let resolution = query.resolution;
    let length = query.since.min(History::retention(resolution)).as_millis() as u64;
    let key = |&metric: &Metric| SeriesKey { subject: subject.clone(), metric };
    Ok(HistoryQuery {
        keys: metrics.iter().map(key).collect(),
        resolution,
        since: resolution.align(WallTime(wall_now().0.saturating_sub(length))),
        node: query.node.as_ref().map(find).transpose()?,
    })
}

/// Combines the nodes' series, with one value per step from `start` to the last known point.
fn aligned_series(
    history: &ClusterHistory,
    keys: &[SeriesKey],
    start: WallTime,
    resolution: Resolution,
) -> Vec<(Metric, Vec<Option<f64>>)> {
    let step = resolution.step().as_millis() as u64;
    // Bounds the response if another node's clock is far ahead.
    let last = wall_now().0.saturating_sub(start.0) / step;
    let index = |point: &Point| Some(point.time.0.checked_sub(start.0)? / step);
    let mut series = Vec::new();
    for key in keys {
        let points = match key.metric {
            Metric::Disk => history.max(key),
            metric if metric.is_percent() => history.mean(key),
            _summed => history.sum(key),
        };
        let mut values = Vec::new();
        for point in &points {
            if let Some(at) = index(point).filter(|at| *at <= last) {
                values.resize(at as usize, None);
                values.push(Some(point.value));
            }
        }
        series.push((key.metric, values));
    }
    let length = series.iter().map(|(_, values)| values.len()).max().unwrap_or(0);
    series.iter_mut().for_each(|(_, values)| values.resize(length, None));
    series
}

fn busiest_topics(nodes: &[&NodeSample], view: &View, query: &MetricsQuery) -> Vec<TopicRates> {
    let idle = |topic: &TopicName| TopicRates {
        topic: topic.clone(),
        total: PartitionSample::default(),
        partitions: BTreeMap::new(),
    };
    let mut topics: BTreeMap<&TopicName, TopicRates> =
        query.topic.iter().map(|topic| (topic, idle(topic))).collect();
    for sample in nodes.iter().flat_map(|node| &node.partitions) {
        let topic = view.partitions.get(&sample.partition).map(|partition| &partition.topic);
        let is_selected = |topic: &&TopicName| query.topic.as_ref().is_none_or(|one| one == *topic);
        let Some(topic) = topic.filter(is_selected) else { continue };
        let rates = topics.entry(topic).or_insert_with(|| idle(topic));
        // Two nodes report a partition just after its leader has changed.
        for sum in [&mut rates.total, rates.partitions.entry(sample.partition).or_default()] {
            sum.message_rate += sample.message_rate;
            sum.byte_rate += sample.byte_rate;
            sum.delivery_rate += sample.delivery_rate;
        }
    }
    let mut topics: Vec<TopicRates> = topics.into_values().collect();
    let load = |rates: &TopicRates| rates.total.message_rate + rates.total.delivery_rate;
    topics.sort_by(|a, b| load(b).total_cmp(&load(a)));
    topics.truncate(query.limit);
    topics
}

fn busiest_subscriptions(
    nodes: &[&NodeSample],
    view: &View,
    query: &MetricsQuery,
) -> Vec<SubscriptionSample> {
    let idle = |id: &SubscriptionId| SubscriptionSample::idle(id.clone());
    let mut sums: BTreeMap<&SubscriptionId, SubscriptionSample> =
        query.subscription.iter().map(|id| (id, idle(id))).collect();
    for sample in nodes.iter().flat_map(|node| &node.subscriptions) {
        let id = &sample.subscription;
        let is_selected = query.subscription.as_ref().is_none_or(|one| one == id);
        if is_selected && view.subscriptions.contains_key(id) {
            let sum = sums.entry(id).or_insert_with(|| idle(id));
            sum.delivery_rate += sample.delivery_rate;
            sum.ack_rate += sample.ack_rate;
            sum.backlog = sum.backlog.saturating_add(sample.backlog);
        }
    }
    let mut subscriptions: Vec<SubscriptionSample> = sums.into_values().collect();
    subscriptions.sort_by(SubscriptionSample::busiest_first);
    subscriptions.truncate(query.limit);
    subscriptions
}
