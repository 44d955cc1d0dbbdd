//! The coordinator's state: it turns cluster samples into forecasts, anomalies, advice and load
//! reports. Its methods are synchronous, and run on a blocking thread.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sprawl_core::cluster::load::LoadReport;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::topic::Resize;
use sprawl_core::ids::{ChangeIndex, DiskId, PartitionId, TopicName};
use sprawl_core::insight::advice::{
    AdviceChange, Advisor, Demand, Observation, SCALE_DOWN_HORIZON, SCALE_UP_HORIZON, TopicLoad,
};
use sprawl_core::insight::partitions::{BYTE_RATE_DEFAULT, PartitionScaler, PublishRate};
use sprawl_core::insight::thresholds::{Threshold, Thresholds};
use sprawl_core::time::WallTime;

use super::detectors::Detectors;
use super::loads::{PartitionLoads, REPORT_INTERVAL};
use super::models::{SeriesModel, StoredSeries};
use super::report::{
    AnomalyList, AnomalyReport, InsightStatus, ModelState, Prediction, RecommendationList,
};
use super::resource::Resource;
use super::traffic;
use crate::cluster::node_name;
use crate::monitor::ClusterSample;
use crate::settings::InsightSettings;

/// The messages per second and node, published or delivered, from which a cluster is active.
const ACTIVE_RATE_MIN: f64 = 10.0;
/// The same in published bytes per second, for large messages.
const ACTIVE_BYTE_RATE_MIN: f64 = 1e6;
/// The time for which a cluster stays active after such traffic, in milliseconds.
const ACTIVE_MILLIS: u64 = 60_000;
/// The time for which samples are skipped when a live node does not report, in milliseconds. A
/// late answer would otherwise look like a drop in traffic.
const INCOMPLETE_MILLIS_MAX: u64 = 10_000;
/// The time that a new advisor needs to raise the scale-up advice that applies, in milliseconds.
const EVIDENCE_MILLIS: u64 = 30_000;
/// The shortest time between automatic refits, in milliseconds.
const REFIT_MILLIS_MIN: u64 = 30_000;

/// The results of one sample that leave the coordinator.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) anomalies: Vec<AnomalyReport>,
    pub(super) advice: Vec<AdviceChange>,
    pub(super) load: Option<LoadReport>,
    pub(super) hot: BTreeSet<PartitionId>,
    /// The automatic splits and merges that are due.
    pub(super) resizes: Vec<(TopicName, Resize)>,
    pub(super) is_active: bool,
    /// Whether the cluster has been active at any time under this coordinator.
    pub(super) was_active: bool,
    pub(super) recommended_nodes: Option<u32>,
    /// Whether the advisor has run for so long that the absence of advice means something.
    pub(super) has_evidence: bool,
    /// Whether the forecasters should be fitted again, because more history is available.
    pub(super) needs_refit: bool,
}

/// The models of the cluster. On other nodes than the coordinator it is empty.
#[derive(Debug, Default)]
pub(super) struct Analysis {
    models: BTreeMap<Resource, SeriesModel>,
    detectors: Detectors,
    advisor: Advisor,
    loads: PartitionLoads,
    scaler: PartitionScaler,
    /// The nodes that are missing from the latest sample.
    missing: Vec<DiskId>,
    /// The nodes that are missing from the history that the forecasters were fitted to.
    unfitted: BTreeSet<DiskId>,
    refitted: WallTime,
    /// The first sample that the advisor evaluated.
    evaluated_since: Option<WallTime>,
    incomplete_since: Option<WallTime>,
    sampled: WallTime,
    reported: WallTime,
    active: WallTime,
    /// The highest replication factor, and the metadata version that it was read from.
    replication: (u32, ChangeIndex),
}

impl Analysis {
    /// Creates the state of a new coordinator from the cluster's history, which lacks the share of
    /// the nodes in `unfitted`.
    pub(super) fn warmed(
        stored: &BTreeMap<Resource, StoredSeries>,
        unfitted: BTreeSet<DiskId>,
    ) -> Self {
        let mut analysis = Self { models: fit_all(stored), unfitted, ..Self::default() };
        if !analysis.unfitted.is_empty() {
            // Against a past that is too low, normal traffic would be an anomaly.
            return analysis;
        }
        for (resource, [seconds, ..]) in stored.iter().filter(|(one, _)| one.is_traffic()) {
            analysis.detectors.warm(*resource, seconds);
        }
        analysis
    }

    /// Replaces the forecasters. Anomalies and advice stay.
    pub(super) fn replace_models(
        &mut self,
        models: BTreeMap<Resource, SeriesModel>,
        unfitted: BTreeSet<DiskId>,
    ) {
        self.models = models;
        self.unfitted = unfitted;
    }

    pub(super) fn on_sample(
        &mut self,
        mut sample: ClusterSample,
        view: &View,
        thresholds: &Thresholds,
        settings: &InsightSettings,
    ) -> Option<Outcome> {
        // The second that was measured, as in the history. The median ignores a wrong clock.
        let mut times: Vec<WallTime> = sample.nodes.values().map(|node| node.time).collect();
        times.sort_unstable();
        sample.time = times.get(times.len() / 2).copied().unwrap_or(sample.time);
        if !self.accepts(&sample, view) {
            return None;
        }
        for (resource, model) in &mut self.models {
            model.observe(sample.time, cluster_value(&sample, *resource));
        }
        let topics = topic_loads(&sample, view);
        let anomalies = self.detectors.observe(&sample, &topics, view);
        let messages = thresholds.get(Threshold::RateUp);
        let limit = PublishRate { messages, bytes: BYTE_RATE_DEFAULT as f64 };
        let plan =
            self.scaler.observe(sample.time, &traffic::topic_traffic(&sample, view, limit), limit);
        let mut seen = self.observation(&sample, topics, view, settings.node_price);
        seen.hot_partitions = plan.hot;
        let advice = self.advisor.observe(&seen, thresholds);
        let is_due = sample.time.0.abs_diff(self.reported.0) >= REPORT_INTERVAL.as_millis() as u64;
        // The controller takes absent partitions for idle, so an incomplete report would mislead.
        let is_complete = self.incomplete_since.is_none();
        let load = (settings.balances_by_load && is_due && is_complete).then(|| {
            self.reported = sample.time;
            let mut rates = BTreeMap::new();
            for one in sample.nodes.values().flat_map(|node| &node.partitions) {
                *rates.entry(one.partition).or_default() += one.byte_rate;
            }
            self.loads.report(sample.time, rates, |id| view.partitions.contains_key(id))
        });
        if !seen.is_learning && self.evaluated_since.is_none() {
            self.evaluated_since = Some(sample.time);
        }
        let evaluated_millis =
            self.evaluated_since.map_or(0, |since| sample.time.0.abs_diff(since.0));
        Some(Outcome {
            anomalies,
            advice,
            load,
            hot: traffic::hot_ids(&seen.hot_partitions, &self.advisor, view),
            resizes: plan.resizes,
            is_active: seen.is_active,
            was_active: self.active != WallTime::default(),
            recommended_nodes: self.advisor.recommended_nodes(),
            has_evidence: evaluated_millis >= EVIDENCE_MILLIS,
            needs_refit: self.claim_refit(sample.time),
        })
    }

    pub(super) fn state(&self) -> ModelState {
        ModelState::of(!self.models.is_empty() && self.models.values().all(SeriesModel::is_ready))
    }

    pub(super) fn status(&self, coordinator: String, view: &View) -> InsightStatus {
        let missing: BTreeSet<_> = self.missing.iter().chain(&self.unfitted).copied().collect();
        InsightStatus {
            status: self.state(),
            coordinator,
            partial: self.is_partial(),
            missing_nodes: missing.into_iter().map(|disk| node_name(view, disk)).collect(),
            models: self.models.values().flat_map(SeriesModel::status).collect(),
        }
    }

    pub(super) fn predict(&self, resource: Resource, horizon: Duration) -> Prediction {
        let partial = self.is_partial();
        match self.models.get(&resource) {
            Some(model) => model.predict(self.sampled, horizon, partial),
            None => Prediction { estimate: None, partial, points: Vec::new() },
        }
    }

    pub(super) fn anomalies(&self) -> AnomalyList {
        AnomalyList { anomalies: self.detectors.recent(), partial: !self.missing.is_empty() }
    }

    pub(super) fn recommendations(&self, view: &View) -> RecommendationList {
        let current_nodes = current_nodes(view);
        RecommendationList {
            recommendations: self.advisor.advice().map(Into::into).collect(),
            recommended_nodes: advised_nodes(self.advisor.recommended_nodes(), view),
            current_nodes,
            partial: self.is_partial(),
        }
    }

    pub(super) fn effective(&self, configured: &Thresholds) -> Thresholds {
        self.advisor.effective(configured)
    }

    fn is_partial(&self) -> bool {
        !self.missing.is_empty() || !self.unfitted.is_empty()
    }

    /// Returns whether a refit is due, and if so delays the next. It is due when a node whose
    /// history was missing answers again, or has left the cluster.
    fn claim_refit(&mut self, now: WallTime) -> bool {
        let is_due = self.unfitted.iter().any(|disk| !self.missing.contains(disk))
            && now.0.abs_diff(self.refitted.0) >= REFIT_MILLIS_MIN;
        if is_due {
            self.refitted = now;
        }
        is_due
    }

    /// Notes which nodes are missing, and returns whether the models should learn the sample.
    fn accepts(&mut self, sample: &ClusterSample, view: &View) -> bool {
        self.missing.clone_from(&sample.missing);
        let is_up = |disk| view.nodes.get(disk).is_some_and(|node| node.down.is_none());
        let since = self.incomplete_since.unwrap_or(sample.time);
        self.incomplete_since = sample.missing.iter().any(is_up).then_some(since);
        let waits = self.incomplete_since.is_some()
            && sample.time.0.abs_diff(since.0) < INCOMPLETE_MILLIS_MAX;
        let is_new = std::mem::replace(&mut self.sampled, sample.time) != sample.time;
        is_new && !waits && !sample.nodes.is_empty()
    }

    fn observation(
        &mut self,
        sample: &ClusterSample,
        topics: Vec<TopicLoad>,
        view: &View,
        node_price: Option<f64>,
    ) -> Observation {
        let nodes = view.nodes.values().filter(|node| node.takes_partitions()).count() as u32;
        let count = f64::from(nodes.max(1));
        let rate: f64 = sample.nodes.values().map(|one| one.message_rate + one.delivery_rate).sum();
        let bytes = cluster_value(sample, Resource::ByteRate);
        if rate / count >= ACTIVE_RATE_MIN || bytes / count >= ACTIVE_BYTE_RATE_MIN {
            self.active = sample.time;
        }
        if self.replication.1 != view.version {
            let factors = view.topics.values().map(|topic| topic.config.replication);
            self.replication = (factors.max().unwrap_or(1), view.version);
        }
        let demand = |resource: Resource| {
            let model = self.models.get(&resource)?;
            let near = model.peak(SCALE_UP_HORIZON);
            let far = model.peak(SCALE_DOWN_HORIZON);
            let measured = cluster_value(sample, resource);
            let shares = if resource.is_percent() { 1.0 } else { count };
            Some(Demand {
                measured: measured / shares,
                near_peak: near.as_ref().map_or(measured, |peak| peak.expected) / shares,
                confidence: near.map_or(0.0, |peak| peak.confidence),
                far_peak: far.map_or(measured, |peak| peak.expected) / shares,
            })
        };
        let disks = sample.nodes.iter().map(|(disk, node)| (node_name(view, *disk), node.disk));
        Observation {
            time: sample.time,
            nodes,
            replication: self.replication.0,
            is_partial: self.is_partial() || nodes as usize != view.nodes.len(),
            is_active: sample.time.0.abs_diff(self.active.0) < ACTIVE_MILLIS,
            is_learning: self.state() == ModelState::Learning,
            node_price,
            demands: [Resource::Cpu, Resource::Memory, Resource::MessageRate].map(demand),
            topics,
            hot_partitions: Vec::new(),
            disks: disks.collect(),
        }
    }
}

pub(super) fn fit_all(
    stored: &BTreeMap<Resource, StoredSeries>,
) -> BTreeMap<Resource, SeriesModel> {
    stored.iter().map(|(one, series)| (*one, SeriesModel::fit(*one, series))).collect()
}

/// Returns the number of nodes for autoscalers. A node that is down counts, because it may return,
/// so advice never asks to remove more than one node.
pub(super) fn advised_nodes(advised: Option<u32>, view: &View) -> u32 {
    let down = view.nodes.values().filter(|node| node.leaving.is_none() && node.down.is_some());
    let current = current_nodes(view);
    let has_down = down.count() > 0;
    advised.map_or(current, |advised| if has_down { advised.max(current) } else { advised })
}

fn current_nodes(view: &View) -> u32 {
    view.nodes.values().filter(|node| node.leaving.is_none()).count() as u32
}

fn cluster_value(sample: &ClusterSample, resource: Resource) -> f64 {
    let values = sample.nodes.values().map(|node| resource.of_node(node));
    match resource {
        Resource::Disk => values.fold(0.0, f64::max),
        Resource::Cpu | Resource::Memory => values.sum::<f64>() / sample.nodes.len() as f64,
        Resource::Network | Resource::MessageRate | Resource::ByteRate => values.sum(),
    }
}

/// Returns the load of the active topics, busiest first. System topics are left out, so that events
/// cause no further events.
fn topic_loads(sample: &ClusterSample, view: &View) -> Vec<TopicLoad> {
    let mut loads: BTreeMap<&TopicName, TopicLoad> = BTreeMap::new();
    for one in sample.nodes.values().flat_map(|node| &node.partitions) {
        let Some(partition) = view.partitions.get(&one.partition) else { continue };
        if partition.topic.is_system() || one.message_rate <= 0.0 {
            continue;
        }
        let load = loads.entry(&partition.topic).or_insert_with(|| TopicLoad {
            topic: partition.topic.clone(),
            partitions: partition.config.partitions,
            rate: 0.0,
            rates: BTreeMap::new(),
        });
        load.rate += one.message_rate;
        *load.rates.entry(partition.number).or_default() += one.message_rate;
    }
    let mut loads: Vec<_> = loads.into_values().collect();
    loads.sort_by(|a, b| b.rate.total_cmp(&a.rate));
    loads
}

#[cfg(test)]
mod tests {
    use sprawl_core::insight::series::Point;

    use super::*;
    use crate::monitor::NodeSample;

    const START: u64 = 1_800_000_000;

    /// Returns a coordinator that has taken over with a steady history of 1000 messages/s.
    fn warmed(unfitted: &[DiskId]) -> Analysis {
        let point = |second: u64| Point { time: WallTime(second * 1_000), value: 1_000.0 };
        let series = [(START - 300..START).map(point).collect(), Vec::new(), Vec::new()];
        let stored = BTreeMap::from([(Resource::MessageRate, series)]);
        Analysis::warmed(&stored, unfitted.iter().copied().collect())
    }

    fn step(
        analysis: &mut Analysis,
        second: u64,
        message_rate: f64,
        missing: &[DiskId],
    ) -> Outcome {
        let time = WallTime((START + second) * 1_000);
        let node = NodeSample { time, message_rate, ..NodeSample::default() };
        let sample =
            ClusterSample { time, nodes: [(DiskId(1), node)].into(), missing: missing.to_vec() };
        let settings = InsightSettings {
            balances_by_load: false,
            node_price: None,
            webhook: None,
            thresholds: Thresholds::default(),
            threshold_source: None,
        };
        analysis
            .on_sample(sample, &View::default(), &settings.thresholds, &settings)
            .expect("accepted")
    }

    #[test]
    fn partial_history_is_reported_until_a_refit_after_the_node_answers() {
        let dead = [DiskId(2)];
        let mut analysis = warmed(&dead);
        assert!(!step(&mut analysis, 0, 1_000.0, &dead).needs_refit);
        let refits = [1, 2, 31].map(|at| step(&mut analysis, at, 1_000.0, &[]).needs_refit);
        assert_eq!(refits, [true, false, true]);
        assert!(analysis.predict(Resource::MessageRate, SCALE_UP_HORIZON).partial);
        analysis.replace_models(BTreeMap::new(), BTreeSet::new());
        assert!(!step(&mut analysis, 70, 1_000.0, &[]).needs_refit);
        assert!(!analysis.is_partial());
    }

    #[test]
    fn only_complete_history_warms_the_detectors() {
        let flags = |mut analysis: Analysis| {
            (0..10).any(|at| !step(&mut analysis, at, 9_000.0, &[]).anomalies.is_empty())
        };
        assert!(flags(warmed(&[])));
        assert!(!flags(warmed(&[DiskId(2)])));
    }

    #[test]
    fn evidence_takes_time_and_activity_is_remembered() {
        let mut analysis = warmed(&[]);
        let first = step(&mut analysis, 0, 0.0, &[]);
        assert!(!first.has_evidence && !first.was_active);
        assert!(!step(&mut analysis, 29, 1_000.0, &[]).has_evidence);
        let later = step(&mut analysis, 100, 0.0, &[]);
        assert!(later.has_evidence && later.was_active && !later.is_active);
    }

    #[test]
    fn disk_use_of_the_cluster_is_that_of_its_fullest_node() {
        let node = |used: f64| NodeSample { cpu: used, disk: used, ..NodeSample::default() };
        let nodes = [(DiskId(1), node(90.0)), (DiskId(2), node(10.0))].into();
        let sample = ClusterSample { nodes, ..ClusterSample::default() };
        assert_eq!(cluster_value(&sample, Resource::Disk), 90.0);
        assert_eq!(cluster_value(&sample, Resource::Cpu), 50.0);
    }
}
