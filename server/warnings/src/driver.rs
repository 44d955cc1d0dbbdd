//! The loop that runs the checks, exchanges their results between nodes, and logs the changes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all, join4};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::DiskId;
use sprawl_core::insight::warnings::SAMPLE_INTERVAL;
use sprawl_core::wire;
use sprawl_server_service::Service;
use sprawl_server_service::cluster::node::StatsByPartition;
use sprawl_server_service::insight::warnings::Scope;
use sprawl_server_service::monitor::blocking;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::consumers::{Consumers, explain};
use crate::hot_keys::HotKeys;
use crate::leader_changes::LeaderChanges;
use crate::node::NodeChecks;
use crate::positions::{self, Features};
use crate::readers::Readers;
use crate::topics::Topics;
use crate::warning::{Kind, Report, Warning};

/// The number of nodes that follow all topics and consumers.
const WATCHERS: usize = 3;
/// The age at which a node that reaches no watcher discards its copy.
const COPY_AGE_MAX: Duration = Duration::from_secs(30);
/// The maximum number of raised warnings, and of cleared ones, that one round logs singly.
const LOGGED_MAX: usize = 10;
/// The time in which a new watcher finds a stall or a trend by itself.
const LEARNING_TIME: Duration = Duration::from_secs(100);
/// The time for which a new watcher keeps a silent topic, whose pattern it cannot learn.
const SILENCE_HOLD_TIME: Duration = Duration::from_secs(15 * 60);

/// The detectors of a watcher.
#[derive(Default)]
struct Watcher {
    began: Option<Duration>,
    topics: Topics,
    consumers: Consumers,
    readers: Readers,
    leader_changes: LeaderChanges,
    hot_keys: HotKeys,
}

pub(crate) async fn run(service: &Service, features: &Features, copy: watch::Sender<Arc<Report>>) {
    let started = Instant::now();
    let me = service.identity().disk;
    let mut checks = NodeChecks::default();
    let mut watcher = Watcher::default();
    let mut round = started;
    let mut copied = started;
    let mut source = None::<DiskId>;
    service.insights().offer_warnings(Scope::Node, wire::encode(&Report::default()));
    service.insights().offer_warnings(Scope::Cluster, wire::encode(&Report::default()));
    loop {
        sleep_until(round + SAMPLE_INTERVAL).await;
        round = Instant::now();
        let now = round.duration_since(started);
        let earlier: Arc<Report> = copy.borrow().clone();
        let own = Report::new(checks.check(service, now).await, &earlier);
        service.insights().offer_warnings(Scope::Node, wire::encode(&own));
        let view = service.view();
        let up: Vec<DiskId> =
            view.nodes.keys().copied().filter(|disk| view.nodes.is_up(*disk)).collect();
        let watchers = &up[..up.len().min(WATCHERS)];
        watcher = match watchers.contains(&me) {
            true => watcher.check(service, features, now, &up, &earlier).await.unwrap_or_default(),
            false => Watcher::default(),
        };
        let reports = collect(service, watchers, Scope::Cluster).await;
        // Watchers of equal age would take turns, and a new warning would flap between them.
        let seniority = |(disk, one): &(DiskId, Report)| {
            one.watched + if Some(*disk) == source { SAMPLE_INTERVAL * 2 } else { Duration::ZERO }
        };
        let senior = reports.into_iter().max_by_key(seniority);
        if let Some((disk, report)) = senior {
            log_changes(&earlier, &report);
            source = Some(disk);
            copied = round;
            copy.send_replace(Arc::new(report));
        } else if copied.elapsed() >= COPY_AGE_MAX {
            copy.send_replace(Arc::new(Report { is_partial: true, ..own }));
        }
    }
}

impl Watcher {
    /// Checks the cluster, and offers the result. Returns `None` if the work was interrupted.
    async fn check(
        mut self,
        service: &Service,
        features: &Features,
        now: Duration,
        up: &[DiskId],
        earlier: &Report,
    ) -> Option<Self> {
        let view = service.view();
        let ids = view.partitions.keys().copied().collect();
        let nodes = view.nodes.len();
        let (stats, readers) =
            join(service.partition_stats(ids), positions::collect(features, &view)).await;
        let Ok(mut stats) = stats else { return Some(self) };
        let watched = now - *self.began.get_or_insert(now);
        let time = service.now();
        let judge = move || {
            stats.retain(|_, one| one.serving);
            let topics = self.topics.check(now, &view, &stats);
            let stalled = self.consumers.check(now, &view, &stats);
            let behind = self.readers.check(now, time, &view, &stats, &readers);
            (self, topics, (stalled, behind), (view, stats))
        };
        let (mut watcher, (mut all, skewed), (stalled, behind), (view, stats)) =
            blocking(judge).await?;
        let (hot, stalled, reports, ()) = join4(
            watcher.hot_keys.check(service, skewed),
            explain(service, stalled),
            collect(service, up, Scope::Node),
            watcher.readers.read_times(service, now),
        )
        .await;
        let is_partial = reports.len() < nodes || reports.iter().any(|(_, one)| one.is_partial);
        all.extend(hot.into_iter().chain(stalled).chain(behind));
        let reporters: Vec<DiskId> = reports.iter().map(|(disk, _)| *disk).collect();
        all.extend(reports.into_iter().flat_map(|(_, one)| one.warnings));
        watcher.hold(now, &view, &stats, &reporters[..], earlier, &mut all);
        let report = Report::new(all, earlier);
        let report = Report { is_partial: is_partial || report.is_partial, watched, ..report };
        service.insights().offer_warnings(Scope::Cluster, wire::encode(&report));
        Some(watcher)
    }

    /// Adds the earlier warnings that may be absent only because a leader changed or is silent, or
    /// because this watcher is new.
    fn hold(
        &mut self,
        now: Duration,
        view: &View,
        stats: &StatsByPartition,
        reporters: &[DiskId],
        earlier: &Report,
        all: &mut Vec<Warning>,
    ) {
        let topics = view.topics.iter().map(|(name, topic)| {
            let leaders = topic.partitions.iter().map(|range| {
                let one = view.partitions.get(&range.partition)?;
                (stats.contains_key(&one.id) && reporters.contains(&one.leader))
                    .then_some(one.epoch)
            });
            (name.clone(), leaders.collect::<Vec<_>>())
        });
        self.leader_changes.observe(now, topics.collect());
        let current: BTreeSet<_> = all.iter().map(Warning::key).collect();
        let watched = now - self.began.unwrap_or(now);
        let held = earlier.warnings.iter().filter(|one| {
            let topic = one.topic.as_ref().and_then(|name| view.topics.get(name));
            let is_unknown = topic.is_some_and(|topic| match one.kind {
                Kind::ConsumerStalled | Kind::UnreadExpiring if watched < LEARNING_TIME => true,
                Kind::UnreadExpiring => {
                    one.subscription.is_some() && self.leader_changes.is_recent(now, &topic.name)
                }
                Kind::TopicSilent => watched < SILENCE_HOLD_TIME && !self.topics.has_grown(topic),
                _ => false,
            });
            is_unknown
                && one.subscription.as_ref().is_none_or(|id| view.subscriptions.contains_key(id))
                && !current.contains(&one.key())
        });
        all.extend(held.cloned());
    }
}

/// Returns the lists of the nodes that respond.
async fn collect(service: &Service, nodes: &[DiskId], scope: Scope) -> Vec<(DiskId, Report)> {
    let calls: Vec<_> =
        nodes.iter().map(|disk| service.insights().warnings_of(*disk, scope)).collect();
    let lists = join_all(calls).await;
    let lists = nodes.iter().zip(lists);
    lists.filter_map(|(disk, list)| Some((*disk, wire::decode::<Report>(&list?).ok()?))).collect()
}

fn log_changes(earlier: &Report, report: &Report) {
    let raised = report.without(earlier);
    let cleared = earlier.without(report);
    for Warning { kind, summary, cause, remedy, .. } in raised.iter().take(LOGGED_MAX) {
        tracing::warn!(kind = kind.name(), summary, cause, remedy, "raised a warning");
    }
    for Warning { kind, summary, .. } in cleared.iter().take(LOGGED_MAX) {
        tracing::info!(kind = kind.name(), was = summary, "cleared a warning");
    }
    let [raised, cleared] = [raised, cleared].map(|all| all.len().saturating_sub(LOGGED_MAX));
    if raised + cleared > 0 {
        tracing::warn!(raised, cleared, "more warnings changed; see `sprawlctl warnings`");
    }
}
