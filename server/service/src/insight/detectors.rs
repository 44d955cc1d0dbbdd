//! Anomaly detection for the cluster's traffic, the resources of nodes, and the busiest topics.

use std::collections::{BTreeMap, VecDeque};

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{DiskId, TopicName};
use sprawl_core::insight::advice::TopicLoad;
use sprawl_core::insight::anomaly::AnomalyDetector;
use sprawl_core::insight::series::Point;
use sprawl_core::time::WallTime;
use sprawl_server_formats::duration::rfc3339;

use super::report::AnomalyReport;
use super::resource::Resource;
use crate::cluster::node_name;
use crate::monitor::ClusterSample;

/// The maximum number of anomalies that are remembered.
const ANOMALIES_MAX: usize = 200;
/// The maximum number of nodes whose resources are watched.
const NODES_MAX: usize = 128;
/// The maximum number of topics that are watched.
const TOPICS_MAX: usize = 64;
/// A topic is watched from the time it is among this many busiest.
const BUSIEST_TOPICS: usize = 32;
/// A topic that was not among the busiest for this many milliseconds is no longer watched.
const TOPIC_IDLE_MILLIS: u64 = 600_000;

/// The owner of a series.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    Cluster,
    Node(DiskId),
    Topic(TopicName),
}

/// The detectors, and the anomalies that they found.
#[derive(Debug, Default)]
pub(super) struct Detectors {
    detectors: BTreeMap<(Owner, Resource), AnomalyDetector>,
    /// The watched topics, with the time at which each was last among the busiest.
    topics: BTreeMap<TopicName, WallTime>,
    /// Newest first.
    recent: VecDeque<AnomalyReport>,
    count: u64,
}

impl Detectors {
    /// Teaches the detector of the cluster's traffic its past, without reporting anomalies in it.
    pub(super) fn warm(&mut self, resource: Resource, points: &[Point]) {
        let mut detector = AnomalyDetector::new(resource.min_deviation());
        for point in points {
            detector.observe(point.time, point.value);
        }
        self.detectors.insert((Owner::Cluster, resource), detector);
    }

    /// Returns the anomalies in a sample. `topics` are the active topics, busiest first.
    pub(super) fn observe(
        &mut self,
        sample: &ClusterSample,
        topics: &[TopicLoad],
        view: &View,
    ) -> Vec<AnomalyReport> {
        self.choose_topics(sample.time, topics, view);
        let mut values = Vec::new();
        for resource in Resource::ALL {
            let nodes = sample.nodes.iter().map(|(disk, node)| (*disk, resource.of_node(node)));
            if resource.is_traffic() {
                values.push((Owner::Cluster, resource, nodes.map(|(_, value)| value).sum()));
            } else {
                let nodes = nodes.take(NODES_MAX);
                values.extend(nodes.map(|(disk, value)| (Owner::Node(disk), resource, value)));
            }
        }
        let mut rates: BTreeMap<_, _> = self.topics.keys().map(|topic| (topic, 0.0)).collect();
        for load in topics {
            rates.entry(&load.topic).and_modify(|rate| *rate = load.rate);
        }
        for (topic, rate) in rates {
            values.push((Owner::Topic(topic.clone()), Resource::MessageRate, rate));
        }
        values
            .into_iter()
            .filter_map(|(owner, resource, value)| {
                self.detect(sample.time, owner, resource, value, view)
            })
            .collect()
    }

    pub(super) fn recent(&self) -> Vec<AnomalyReport> {
        self.recent.iter().cloned().collect()
    }

    fn choose_topics(&mut self, time: WallTime, topics: &[TopicLoad], view: &View) {
        self.topics.retain(|topic, busy| {
            time.0.abs_diff(busy.0) < TOPIC_IDLE_MILLIS && view.topics.contains_key(topic)
        });
        for load in topics.iter().take(BUSIEST_TOPICS) {
            self.topics.insert(load.topic.clone(), time);
        }
        while self.topics.len() > TOPICS_MAX {
            let Some((oldest, _)) = self.topics.iter().min_by_key(|(_, busy)| **busy) else {
                break;
            };
            self.topics.remove(&oldest.clone());
        }
        self.detectors.retain(|(owner, _), _| match owner {
            Owner::Cluster => true,
            Owner::Node(disk) => view.nodes.contains_key(disk),
            Owner::Topic(topic) => self.topics.contains_key(topic),
        });
    }

    fn detect(
        &mut self,
        time: WallTime,
        owner: Owner,
        resource: Resource,
        value: f64,
        view: &View,
    ) -> Option<AnomalyReport> {
        let detector = self.detectors.entry((owner.clone(), resource));
        let detector = detector.or_insert_with(|| AnomalyDetector::new(resource.min_deviation()));
        let anomaly = detector.observe(time, value)?;
        let (subject, node, topic) = match owner {
            Owner::Cluster => ("the cluster".to_owned(), None, None),
            Owner::Node(disk) => {
                let name = node_name(view, disk);
                (format!("node {name}"), Some(name), None)
            }
            Owner::Topic(topic) => (format!("topic {topic}"), None, Some(topic.to_string())),
        };
        let subject = format!("{} of {subject}", resource.title());
        self.count += 1;
        let report = AnomalyReport {
            id: format!("{}-{}", anomaly.time.0, self.count),
            time: rfc3339(anomaly.time),
            resource: resource.name().to_owned(),
            node,
            topic,
            kind: anomaly.kind.name().to_owned(),
            value: anomaly.value,
            expected: anomaly.expected,
            score: anomaly.score,
            explanation: anomaly.explain(&subject, &|value| resource.format(value)),
        };
        self.recent.push_front(report.clone());
        self.recent.truncate(ANOMALIES_MAX);
        Some(report)
    }
}
