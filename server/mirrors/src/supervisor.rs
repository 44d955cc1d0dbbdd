//! Starts and stops the workers of each mirror as the view changes.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Offset, PartitionId, TopicName};
use sprawl_core::time::WallTime;
use sprawl_server_service::Service;
use sprawl_server_service::owners::ActorStatus;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::copier::{self, MirroredPartition};
use crate::definition::{Mirror, Phase};
use crate::link::Link;
use crate::protocol::SourceLag;
use crate::source::FETCH_PARTITIONS_MAX;
use crate::workflow::Workflow;
use crate::{Mirrors, monitor};

/// The shortest time between two looks at the view, so that a burst of changes costs little.
const RECONCILE_PAUSE: Duration = Duration::from_millis(20);

/// This node's knowledge of the mirrors, by their tokens. It outlasts their workers.
#[derive(Debug, Default)]
pub(crate) struct MirrorWorkers(Mutex<BTreeMap<u64, Arc<Observations>>>);

/// The counters of a mirror on this node, and what the node last heard from its source.
#[derive(Debug, Default)]
pub(crate) struct Observations {
    pub(crate) copied_messages: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    latest: Mutex<LatestObservations>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct LatestObservations {
    pub(crate) contact: Option<WallTime>,
    /// Each partition's lag, with the time of its report.
    pub(crate) lags: BTreeMap<(TopicName, u32), (SourceLag, WallTime)>,
    /// The ends of the copies that wait for an open transaction, with the start of each wait.
    pub(crate) held: BTreeMap<(PartitionId, Offset), WallTime>,
    pub(crate) conflicts: Vec<TopicName>,
    /// The source's topics that did not exist here when it last listed them.
    pub(crate) missing: Vec<TopicName>,
    /// The error of the latest request for the source's state.
    pub(crate) link_error: Option<String>,
    /// The latest errors of this node's copiers, and of its copying of consumers and schemas.
    pub(crate) copy_error: Option<String>,
    pub(crate) sync_error: Option<String>,
}

/// The state that the monitor and the copiers of one mirror share.
#[derive(Debug)]
pub(crate) struct Worker {
    pub(crate) mirrors: Mirrors,
    pub(crate) mirror: Mirror,
    pub(crate) link: Link,
    pub(crate) counters: Arc<Observations>,
}

/// The tasks of one mirror. They end when this is dropped.
struct MirrorTasks {
    worker: Arc<Worker>,
    _monitor: DropGuard,
    copiers: BTreeMap<Vec<MirroredPartition>, DropGuard>,
}

impl MirrorWorkers {
    pub(crate) fn of(&self, mirror: &Mirror) -> Arc<Observations> {
        self.lock().entry(mirror.token).or_default().clone()
    }

    /// Checks a mirror against its owner's grants and quotas.
    pub(crate) fn ownership(&self, service: &Service, view: &View, mirror: &Mirror) -> ActorStatus {
        let topics = mirror.links(view).into_iter().map(|link| link.topic);
        let actor = mirror.actor(topics.filter(|topic| mirror.owns(view, topic)).collect());
        let missing = self.of(mirror).latest().missing.clone();
        let waiting = service.quotas().topics_over_quota(&actor, missing.iter()).into_iter().next();
        let status = service.actors().status(actor, mirror.is_paused);
        let suspension = status.suspension.or(waiting.map(|(_, cause)| cause));
        ActorStatus { suspension: if mirror.follows() { suspension } else { None }, ..status }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Observations>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Observations {
    pub(crate) fn latest(&self) -> MutexGuard<'_, LatestObservations> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Worker {
    pub(crate) fn new(mirrors: &Mirrors, mirror: Mirror) -> Self {
        let link = Link::new(&mirrors.service, mirror.connection.clone(), mirror.source_cluster);
        Self { mirrors: mirrors.clone(), link, counters: mirrors.state.of(&mirror), mirror }
    }

    pub(crate) fn note_copy_error(&self, error: Option<String>) {
        self.counters.latest().copy_error = error;
    }
}

impl Mirrors {
    /// Starts the supervisor, which wakes only when the view changes, and ends at shutdown.
    pub fn start(service: Service) -> Self {
        let started = Self { service, state: Arc::default(), workflows: Arc::default() };
        let workers = started.state.clone();
        started.service.actors().register(Arc::new(move |service, view| {
            let following = Mirror::all(view).filter(Mirror::follows);
            following.map(|mirror| workers.ownership(service, view, &mirror)).collect()
        }));
        let mirrors = started.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = mirrors.service.shutting_down() => {}
                () = mirrors.supervise_mirrors() => {}
            }
        });
        started
    }

    /// Whether this node syncs the metadata of mirrors, and reports their lag. For a moment, two
    /// nodes may do so, which is harmless.
    pub(crate) fn coordinates_mirrors(&self, view: &View) -> bool {
        let mut live = view.nodes.iter().filter(|(_, node)| node.down.is_none());
        live.next().is_some_and(|(disk, _)| *disk == self.service.node().identity().disk)
    }

    async fn supervise_mirrors(&self) {
        let mut running: BTreeMap<u64, MirrorTasks> = BTreeMap::new();
        let mut workflows: Vec<(Workflow, DropGuard)> = Vec::new();
        loop {
            let view = self.service.view();
            let own = self.own_workflows(&view);
            workflows.retain(|(workflow, _)| own.contains(workflow));
            for workflow in own {
                if workflows.iter().all(|(other, _)| *other != workflow) {
                    workflows.push((workflow.clone(), spawn(self.clone().run_workflow(workflow))));
                }
            }
            let all: Vec<Mirror> = Mirror::all(&view).collect();
            self.state.lock().retain(|token, _| all.iter().any(|one| one.token == *token));
            let me = self.service.node().identity();
            let runs = |one: &Mirror| one.follows() && view.nodes.has_registered(me.disk, me.boot);
            // The start of a switchover must not interrupt the copying.
            let wanted =
                all.into_iter().filter(runs).map(|one| Mirror { phase: Phase::Following, ..one });
            let wanted: Vec<Mirror> = wanted.collect();
            running.retain(|_, one| wanted.contains(&one.worker.mirror));
            for mirror in wanted {
                let partitions = self.followed_partitions(&view, &mirror);
                running
                    .entry(mirror.token)
                    .or_insert_with(|| MirrorTasks::start(self, mirror))
                    .copy(&partitions);
            }
            if !running.is_empty() {
                sleep(RECONCILE_PAUSE).await;
            }
            self.service.node().view_after(view.version).await;
        }
    }

    /// Returns the partitions of a mirror that this node must copy.
    fn followed_partitions(&self, view: &View, mirror: &Mirror) -> Vec<MirroredPartition> {
        let me = self.service.node().identity().disk;
        let mut followed = Vec::new();
        let links = if mirror.is_active() && mirror.source_cluster.is_some() {
            mirror.links(view)
        } else {
            Vec::new()
        };
        for link in
            links.iter().filter(|link| link.failure.is_none() && mirror.owns(view, &link.topic))
        {
            for (number, &source) in (0..).zip(&link.source_partitions) {
                let led = view
                    .partition_number(&link.topic, number)
                    .filter(|one| one.led_by() == Some(me));
                followed.extend(led.map(|local| MirroredPartition {
                    topic: link.topic.clone(),
                    number,
                    local: local.id,
                    source,
                }));
            }
        }
        followed
    }
}

impl MirrorTasks {
    fn start(mirrors: &Mirrors, mirror: Mirror) -> Self {
        let worker = Arc::new(Worker::new(mirrors, mirror));
        worker.note_copy_error(None);
        Self { _monitor: spawn(monitor::run(worker.clone())), worker, copiers: BTreeMap::new() }
    }

    fn copy(&mut self, partitions: &[MirroredPartition]) {
        let groups: Vec<&[MirroredPartition]> = partitions.chunks(FETCH_PARTITIONS_MAX).collect();
        self.copiers.retain(|group, _| groups.contains(&group.as_slice()));
        if self.copiers.is_empty() {
            self.worker.note_copy_error(None);
        }
        for group in groups {
            let start = || spawn(copier::copy(self.worker.clone(), group.to_vec()));
            self.copiers.entry(group.to_vec()).or_insert_with(start);
        }
    }
}

/// Runs a task until the returned guard is dropped.
fn spawn(task: impl Future<Output = ()> + Send + 'static) -> DropGuard {
    let stop = CancellationToken::new();
    let stopped = stop.clone();
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = stopped.cancelled() => {}
            () = task => {}
        }
    });
    stop.drop_guard()
}
