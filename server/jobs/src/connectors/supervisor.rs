//! Starts and stops workers, so that each connector runs on the node that leads its topic.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{PartitionId, TopicName};
use sprawl_core::tasks::connectors::{CONNECTOR_PREFIX, ConnectorFailure, ConnectorHealth};
use sprawl_server_service::Service;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::checkpoint::CheckpointStore;
use super::definition::Definition;
use super::interruption::Interruption;
use super::metrics::{ConnectorCounters, ConnectorMetrics, WorkerFlags};
use super::worker::Worker;
use crate::Connectors;

/// The shortest time between two looks at the view, so that a burst of changes costs little.
const RECONCILE_PAUSE: Duration = Duration::from_millis(10);
/// The thread reports once whether its runtime has started.
#[cfg(not(madsim))]
const START_RESULTS_MAX: usize = 1;
/// The pause before the workers' thread is started again, after that has failed.
const THREAD_RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The time between checks of the sources that are not reading, and the limit of one check.
const PROTECT_INTERVAL: Duration = Duration::from_secs(10);
/// The further time for storing the result of a check.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The workers of this node.
#[derive(Debug, Default)]
pub(crate) struct ConnectorWorkers {
    /// The workers by the partition of their task, including those that have failed.
    running: Mutex<BTreeMap<PartitionId, RunningWorker>>,
    pub(super) counters: ConnectorCounters,
}

/// A worker, which stops when this is dropped.
#[derive(Debug)]
struct RunningWorker {
    definition: Definition,
    flags: Arc<WorkerFlags>,
    task: AbortHandle,
}

impl Drop for RunningWorker {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl ConnectorWorkers {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<PartitionId, RunningWorker>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Connectors {
    /// Starts the supervisor, which follows the view, and ends at shutdown.
    pub fn start(service: Service) -> Self {
        service.actors().register(Arc::new(|service, view| {
            Definition::all(view)
                .map(|one| service.actors().status(one.actor(), one.is_paused))
                .collect()
        }));
        let started = Self { service, state: Arc::default() };
        // An idle supervisor would only slow down the simulations that have no connectors.
        #[cfg(madsim)]
        if !sprawl_connectors::has_outside_systems() {
            return started;
        }
        let connectors = started.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = connectors.service.shutting_down() => {}
                () = connectors.supervise_connectors() => {}
                () = connectors.protect_databases() => {}
            }
            connectors.state.lock().clear();
        });
        started
    }

    /// Returns the counts of the connectors that this node runs.
    pub async fn connector_metrics(&self) -> ConnectorMetrics {
        let mut metrics = self.state.counters.read();
        let mut running = Vec::new();
        for RunningWorker { definition, flags, .. } in self.state.lock().values() {
            if self.service.actors().status(definition.actor(), false).suspension.is_some() {
                continue;
            }
            match (flags.is_failed.load(Relaxed), flags.is_retrying.load(Relaxed)) {
                (true, _) => metrics.failed += 1,
                (false, true) => metrics.retrying += 1,
                (false, false) => running.push(definition.clone()),
            }
        }
        let checks = running.iter().map(|definition| self.is_degraded(definition));
        for is_degraded in futures_util::future::join_all(checks).await {
            if is_degraded {
                metrics.degraded += 1;
            } else {
                metrics.running += 1;
            }
        }
        metrics
    }

    async fn supervise_connectors(&self) {
        let mut runtime = None;
        loop {
            let view = self.service.view();
            let mut wanted = self.led_connectors(&view);
            wanted.retain(|_, definition| !definition.is_paused);
            if runtime.is_none() && !wanted.is_empty() {
                match self.start_worker_thread() {
                    Ok(started) => runtime = Some(started),
                    Err(error) => {
                        tracing::error!(%error, "failed to start the thread of the connectors");
                        sleep(THREAD_RETRY_PAUSE).await;
                        continue;
                    }
                }
            }
            if let Some(runtime) = &runtime {
                self.reconcile_workers(wanted, runtime);
                sleep(RECONCILE_PAUSE).await;
            }
            self.service.node().view_after(view.version).await;
        }
    }

    /// Keeps the paused, suspended and failed sources from harming their databases. A source that
    /// reads does so itself.
    async fn protect_databases(&self) {
        loop {
            sleep(PROTECT_INTERVAL).await;
            let mut idle = self.led_connectors(&self.service.view());
            idle.retain(|partition, definition| {
                let has_stepped = |one: &RunningWorker| one.flags.has_stepped.swap(false, Relaxed);
                definition.start.is_none()
                    && !self.state.lock().get(partition).is_some_and(has_stepped)
            });
            let mut checks = Vec::new();
            for definition in idle.values() {
                checks.push(timeout(
                    PROTECT_INTERVAL + REPORT_TIMEOUT,
                    self.protect_database(definition),
                ));
            }
            futures_util::future::join_all(checks).await;
            for (partition, worker) in self.state.lock().iter() {
                worker.flags.is_health_stale.fetch_or(idle.contains_key(partition), Relaxed);
            }
        }
    }

    /// Checks an idle source, and stores its lag or its failure, which no worker would report.
    async fn protect_database(&self, definition: &Definition) {
        let Ok(config) = definition.config() else { return };
        let mut source = definition.open(&config, 0, &self.service.security().connectors);
        source.set_feature_level(self.service.view().level);
        let connector = definition.name();
        let checked = timeout(PROTECT_INTERVAL, source.protect()).await.unwrap_or(Ok(None));
        let (lag, fatal) = match checked.map_err(Interruption::from) {
            Ok(lag) => (lag, None),
            Err(Interruption::Fatal { reason, gap }) => (None, Some((reason, gap))),
            Err(error) => {
                tracing::debug!(connector, ?error, "failed to check an idle source");
                (None, None)
            }
        };
        let mut store =
            CheckpointStore::load(self.clone(), definition.log.clone(), definition.actor()).await;
        let mut failure = store.state().health.failure.clone();
        if let Some((message, gap)) = fatal
            && !definition.has_failed(store.state())
        {
            tracing::error!(connector, error = message, "connector failed");
            let resumes = definition.resumes;
            failure = Some(ConnectorFailure { message, is_fatal: true, resumes, gap });
        }
        // A conflict means that the worker is reading again, and reports for itself.
        drop(store.report(ConnectorHealth { failure, lag }).await);
    }

    /// Returns the connectors whose topics this node leads.
    fn led_connectors(&self, view: &View) -> BTreeMap<PartitionId, Definition> {
        let me = self.service.node().identity();
        let led = |log: &TopicName| {
            let partition = view.partition_number(log, 0)?;
            let leads =
                partition.led_by() == Some(me.disk) && view.nodes.has_registered(me.disk, me.boot);
            if !leads {
                return None;
            }
            let definition = Definition::find(view, log)?;
            Some((partition.id, definition))
        };
        view.topics_with_prefix(CONNECTOR_PREFIX).filter_map(led).collect()
    }

    fn reconcile_workers(&self, wanted: BTreeMap<PartitionId, Definition>, runtime: &Handle) {
        let mut workers = self.state.lock();
        workers.retain(|partition, worker| {
            let is_wanted = wanted.get(partition) == Some(&worker.definition);
            if !is_wanted {
                tracing::info!(connector = worker.definition.name(), "stopped a connector");
            }
            is_wanted
        });
        for (partition, definition) in wanted {
            workers.entry(partition).or_insert_with(|| {
                tracing::info!(connector = definition.name(), "started a connector");
                let flags = Arc::<WorkerFlags>::default();
                let worker = Worker {
                    connectors: self.clone(),
                    definition: definition.clone(),
                    flags: flags.clone(),
                };
                let task = runtime.spawn(worker.run()).abort_handle();
                RunningWorker { definition, flags, task }
            });
        }
    }

    /// A simulated node has one thread.
    #[cfg(madsim)]
    fn start_worker_thread(&self) -> std::io::Result<Handle> {
        Ok(Handle::current())
    }

    /// Starts the thread on which all workers run. Their decoding and encoding must not delay the
    /// threads that serve connections.
    #[cfg(not(madsim))]
    fn start_worker_thread(&self) -> std::io::Result<Handle> {
        let (sender, receiver) = std::sync::mpsc::sync_channel(START_RESULTS_MAX);
        let shutdown = self.service.shutdown_token().clone();
        // The runtime is built on its own thread, because it cannot be dropped inside another one.
        std::thread::Builder::new().name("connectors".to_owned()).spawn(move || {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    drop(sender.send(Ok(runtime.handle().clone())));
                    runtime.block_on(shutdown.cancelled());
                    runtime.shutdown_background();
                }
                Err(error) => drop(sender.send(Err(error))),
            }
        })?;
        receiver.recv().map_err(std::io::Error::other)?
    }
}
