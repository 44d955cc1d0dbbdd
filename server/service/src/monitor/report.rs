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
use sprawl_server_formats::duration::wall_now;

use super::Monitoring;
use super::merge::{ClusterHistory, HistoryQuery};
use super::sample::{ClusterSample, NodeSample, PartitionSample, SubscriptionSample};
use super::usage::NodeUsage;
use crate::authorization::{Need, Visibility};
use crate::{Caller, ServiceError};

/// Maximum number of topics, and of subscriptions, in a report.
const LISTED_MAX: usize = 1_000;

const TOPIC_METRICS: &[Metric] =
    &[Metric::MessageRate, Metric::ByteRate, Metric::DeliveryRate, Metric::AckRate];
const SUBSCRIPTION_METRICS: &[Metric] = &[Metric::DeliveryRate, Metric::AckRate, Metric::Backlog];
const IO_METRICS: &[Metric] = &[Metric::InputByteRate, Metric::OutputByteRate];
const CORE_METRICS: &[Metric] = &[Metric::Cpu];
const MOUNT_METRICS: &[Metric] = &[Metric::Disk, Metric::InputByteRate, Metric::OutputByteRate];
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
pub struct MetricsQuery {
    /// The step of the series.
    pub resolution: Resolution,
    /// The length of the history. It is cut to what is kept at the resolution.
    pub since: Duration,
    /// Selects one node.
    pub node: Option<String>,
    /// Selects one topic.
    pub topic: Option<TopicName>,
    /// The number of a partition of `topic`.
    pub partition: Option<u32>,
    /// Selects one subscription.
    pub subscription: Option<SubscriptionId>,
    /// The name of a peer of `node`. This and the next three each select a part of `node`.
    pub peer: Option<String>,
    /// Selects one CPU core.
    pub core: Option<u16>,
    /// Selects one file system.
    pub mount: Option<String>,
    /// Selects one network interface.
    pub interface: Option<String>,
    /// The maximum length of each list.
    pub limit: usize,
}

/// The metrics of the cluster.
pub struct MetricsReport {
    /// The cluster's metadata, as this node knows it.
    pub view: Arc<View>,
    /// The latest sample of every node.
    pub sample: Arc<ClusterSample>,
    /// The usage of each node that reports it.
    pub usage: BTreeMap<DiskId, NodeUsage>,
    /// The nodes whose sample or history is absent.
    pub missing: BTreeSet<DiskId>,
    /// The rates of the topics.
    pub topics: Vec<TopicRates>,
    /// The rates and backlogs of the subscriptions.
    pub subscriptions: Vec<SubscriptionSample>,
    /// The time of the first value of each series.
    pub start: WallTime,
    /// One value per step, or `None` where it is unknown. All series have the same length.
    pub series: Vec<(Metric, Vec<Option<f64>>)>,
}

/// The rates of a topic, and of its active partitions.
pub struct TopicRates {
    /// The name of the topic.
    pub topic: TopicName,
    /// The sum over the partitions.
    pub total: PartitionSample,
    /// The rates of each active partition.
    pub partitions: BTreeMap<PartitionId, PartitionSample>,
}

impl Monitoring<'_> {
    /// Collects the metrics of all nodes.
    pub async fn metrics_report(
        self,
        caller: &Caller,
        query: MetricsQuery,
    ) -> Result<MetricsReport, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        let visible = self.service.access().visibility(caller)?;
        let report = self.visible_report(&visible, query);
        let (report, usage) = futures_util::future::join(report, self.cluster_usage()).await;
        Ok(MetricsReport { usage, ..report? })
    }

    /// Like [`Self::metrics_report`], for any caller. Of the topics, subscriptions and series, it
    /// has only those that the caller may see; the other fields are not for the caller.
    pub async fn traffic_report(
        self,
        caller: &Caller,
        query: MetricsQuery,
    ) -> Result<MetricsReport, ServiceError> {
        if query.node.is_some() {
            self.service.access().authorize(caller, Need::MONITOR)?;
        }
        let visible = self.service.access().visibility(caller)?;
        let mut has_series = false;
        if let Some(topic) = &query.topic {
            self.service.access().authorize(caller, Need::DescribeTopic(topic.as_str()))?;
            has_series = true;
        }
        if let Some(id) = &query.subscription {
            self.service.access().authorize(caller, Need::DescribeGroup(id.as_str()))?;
            has_series = sees_rates(&visible, &self.service.view(), id);
        }
        let mut report = self.visible_report(&visible, query).await?;
        if !has_series {
            report.series.clear();
        }
        Ok(report)
    }

    async fn visible_report(
        self,
        visible: &Visibility,
        query: MetricsQuery,
    ) -> Result<MetricsReport, ServiceError> {
        let Some(monitor) = self.monitor else {
            return Err(ServiceError::NotFound("this node keeps no metrics history".to_owned()));
        };
        let view = self.service.view();
        let history_query = history_query(&query, &view)?;
        let HistoryQuery { keys, since, node, .. } = history_query.clone();
        let sample = monitor.recent_sample(self.cluster_sample());
        let (sample, history) =
            futures_util::future::join(sample, self.cluster_history(history_query)).await;
        if let Some(node) = node.and_then(|disk| sample.nodes.get(&disk)) {
            check_host_part(&query, node)?;
        }
        let selected = sample.nodes.iter().filter(|(disk, _)| node.is_none_or(|one| one == **disk));
        let selected: Vec<&NodeSample> = selected.map(|(_, sample)| sample).collect();
        let partitions = selected.iter().flat_map(|node| &node.partitions);
        let partitions: Vec<(&TopicName, &PartitionSample)> = partitions
            .filter_map(|one| Some((&view.partitions.get(&one.partition)?.topic, one)))
            .filter(|(topic, _)| !topic.is_internal() && visible.has_topic(topic))
            .collect();
        let topics = busiest_topics(&partitions, query.topic.as_ref(), query.limit);
        Ok(MetricsReport {
            missing: sample.missing.iter().chain(&history.missing).copied().collect(),
            topics,
            subscriptions: busiest_subscriptions(&selected, &view, visible, &query),
            usage: BTreeMap::new(),
            start: since,
            series: aligned_series(&history, &view, &keys, since, query.resolution),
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
    check_selectors(query)?;
    let (subject, metrics) = select_subject(query, view)?;
    let resolution = query.resolution;
    let length = query.since.min(History::retention(resolution)).as_millis() as u64;
    let key = |&metric: &Metric| SeriesKey { subject: subject.clone(), metric };
    Ok(HistoryQuery {
        keys: metrics.iter().map(key).collect(),
        resolution,
        since: resolution.align(WallTime(wall_now().0.saturating_sub(length))),
        node: query.node.as_deref().map(|name| find_node(name, view)).transpose()?,
    })
}

/// Checks that the selectors of a query fit together.
fn check_selectors(query: &MetricsQuery) -> Result<(), ServiceError> {
    let traffic =
        [("topic", query.topic.is_some()), ("subscription", query.subscription.is_some())];
    let parts = [
        ("peer", query.peer.is_some()),
        ("core", query.core.is_some()),
        ("mount", query.mount.is_some()),
        ("interface", query.interface.is_some()),
    ];
    let mut given = traffic.iter().chain(&parts).filter(|(_, is_given)| *is_given);
    if let (Some((first, _)), Some((second, _))) = (given.next(), given.next()) {
        return Err(ServiceError::invalid(second, format!("cannot be used with '{first}'")));
    }
    if let Some((part, _)) = parts.iter().find(|(_, is_given)| *is_given)
        && query.node.is_none()
    {
        return Err(ServiceError::invalid(part, "requires 'node'"));
    }
    if query.partition.is_some() && query.topic.is_none() {
        return Err(ServiceError::invalid("partition", "requires 'topic'"));
    }
    if query.peer.is_some() && query.peer == query.node {
        return Err(ServiceError::invalid("peer", "must differ from 'node'"));
    }
    Ok(())
}

/// Returns the subject whose history a query selects, and the metrics that it has.
fn select_subject(
    query: &MetricsQuery,
    view: &View,
) -> Result<(Subject, &'static [Metric]), ServiceError> {
    if let Some(name) = &query.topic {
        let topic = view.topics.get(name).ok_or_else(|| Refused::NoTopic(name.clone()))?;
        let Some(number) = query.partition else {
            return Ok((Subject::Topic(name.clone()), TOPIC_METRICS));
        };
        let range = topic.partitions.get(number as usize);
        let range = range.ok_or_else(|| Refused::NoPartition(name.clone(), number))?;
        Ok((Subject::Partition(range.partition), TOPIC_METRICS))
    } else if let Some(id) = &query.subscription {
        if !view.subscriptions.contains_key(id) {
            return Err(Refused::NoSubscription(id.clone()).into());
        }
        Ok((Subject::Subscription(id.clone()), SUBSCRIPTION_METRICS))
    } else if let Some(name) = &query.peer {
        Ok((Subject::Peer(find_node(name, view)?), IO_METRICS))
    } else if let Some(number) = query.core {
        Ok((Subject::Core(number), CORE_METRICS))
    } else if let Some(mount) = &query.mount {
        Ok((Subject::Disk(mount.clone()), MOUNT_METRICS))
    } else if let Some(name) = &query.interface {
        Ok((Subject::Interface(name.clone()), IO_METRICS))
    } else {
        Ok((Subject::Node, NODE_METRICS))
    }
}

fn find_node(name: &str, view: &View) -> Result<DiskId, ServiceError> {
    let found = view.nodes.iter().find(|(_, node)| node.name == name);
    let unknown = || ServiceError::NotFound(format!("the cluster has no node '{name}'"));
    found.map(|(disk, _)| *disk).ok_or_else(unknown)
}

/// Rejects a core, mount point or interface that the node lacks, which would read as idle.
fn check_host_part(query: &MetricsQuery, node: &NodeSample) -> Result<(), ServiceError> {
    let host = node.host.as_ref();
    let absent = if let Some(core) = query.core
        && host.is_none_or(|host| usize::from(core) >= host.cpu_cores.len())
    {
        format!("core {core}")
    } else if let Some(mount) = &query.mount
        && host.is_none_or(|host| host.disks.iter().all(|disk| disk.mount != *mount))
    {
        format!("mount point '{mount}'")
    } else if let Some(name) = &query.interface
        && host.is_none_or(|host| host.interfaces.iter().all(|one| one.name != *name))
    {
        format!("interface '{name}'")
    } else {
        return Ok(());
    };
    let name = query.node.as_deref().unwrap_or_default();
    Err(ServiceError::NotFound(format!("node '{name}' reports no {absent}")))
}

/// Combines the nodes' series, with one value per step from `start` to the last known point.
fn aligned_series(
    history: &ClusterHistory,
    view: &View,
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
            Metric::Backlog => {
                let until = backlog_known_until(history, view, &key.subject);
                let mut points = history.known_sum(key);
                points.retain(|point| until.is_none_or(|until| point.time <= until));
                points
            }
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

/// Returns the time after which a node that holds part of a subscription's backlog is silent.
fn backlog_known_until(
    history: &ClusterHistory,
    view: &View,
    subject: &Subject,
) -> Option<WallTime> {
    let Subject::Subscription(id) = subject else { return None };
    let partitions = view.partitions_of(view.subscriptions.get(id)?);
    partitions.filter_map(|one| history.silent_after(one.leader)).min()
}

/// Returns up to `limit` topics, or `only` one. Only those get a list of their partitions.
fn busiest_topics(
    partitions: &[(&TopicName, &PartitionSample)],
    only: Option<&TopicName>,
    limit: usize,
) -> Vec<TopicRates> {
    let add = |sum: &mut PartitionSample, sample: &PartitionSample| {
        sum.message_rate += sample.message_rate;
        sum.byte_rate += sample.byte_rate;
        sum.delivery_rate += sample.delivery_rate;
    };
    let mut totals: BTreeMap<&TopicName, PartitionSample> =
        only.into_iter().map(|topic| (topic, PartitionSample::default())).collect();
    for &(topic, sample) in partitions {
        if only.is_none_or(|one| one == topic) {
            add(totals.entry(topic).or_default(), sample);
        }
    }
    let mut totals: Vec<(&TopicName, PartitionSample)> = totals.into_iter().collect();
    let load = |total: &PartitionSample| total.message_rate + total.delivery_rate;
    totals.sort_by(|a, b| load(&b.1).total_cmp(&load(&a.1)));
    totals.truncate(limit);
    let mut listed: BTreeMap<&TopicName, BTreeMap<PartitionId, PartitionSample>> =
        totals.iter().map(|&(topic, _)| (topic, BTreeMap::new())).collect();
    for &(topic, sample) in partitions {
        if let Some(sums) = listed.get_mut(topic) {
            // Two nodes report a partition just after its leader has changed.
            add(sums.entry(sample.partition).or_default(), sample);
        }
    }
    let rates = |(topic, total): (&TopicName, PartitionSample)| TopicRates {
        topic: topic.clone(),
        total,
        partitions: listed.remove(topic).unwrap_or_default(),
    };
    totals.into_iter().map(rates).collect()
}

/// A subscription's rates are sums over its topics, so they need the sight of all of them.
fn sees_rates(visible: &Visibility, view: &View, id: &SubscriptionId) -> bool {
    let Some(subscription) = view.subscriptions.get(id) else { return false };
    visible.is_complete()
        || (visible.has_group(id) && subscription.matched.iter().all(|one| visible.has_topic(one)))
}

fn busiest_subscriptions(
    nodes: &[&NodeSample],
    view: &View,
    visible: &Visibility,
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
    subscriptions.retain(|one| sees_rates(visible, view, &one.subscription));
    subscriptions.sort_by(SubscriptionSample::busiest_first);
    subscriptions.truncate(query.limit);
    subscriptions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listed_topics_are_the_busiest_and_have_their_partitions() {
        let [quiet, busy] = ["a", "b"].map(|name| name.parse::<TopicName>().expect("a valid name"));
        let sample = |id, message_rate| PartitionSample {
            partition: PartitionId(id),
            message_rate,
            ..PartitionSample::default()
        };
        let samples = [sample(1, 3.0), sample(2, 2.0), sample(3, 1.0), sample(3, 1.0)];
        let partitions: Vec<_> = [&quiet, &busy, &busy, &busy].into_iter().zip(&samples).collect();
        let topics = busiest_topics(&partitions, None, 1);
        assert_eq!((topics.len(), &topics[0].topic, topics[0].total.message_rate), (1, &busy, 4.0));
        let rates: Vec<f64> = topics[0].partitions.values().map(|one| one.message_rate).collect();
        assert_eq!(rates, [2.0, 2.0]);
        assert_eq!(busiest_topics(&partitions, Some(&quiet), 1)[0].topic, quiet);
    }
}
