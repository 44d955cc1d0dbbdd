//! The loop that runs one connector: repeats its steps, backs off, and reports its health.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use sprawl_core::backoff::Backoff;
use sprawl_core::tasks::connectors::{ConnectorFailure, ConnectorHealth, Gap};
use tokio::time::sleep;

use super::checkpoint::CheckpointStore;
use super::definition::Definition;
use super::interruption::Interruption;
use super::metrics::WorkerFlags;
use super::sink::Sink;
use super::source::Source;
use crate::Connectors;

/// The backoff after a step that failed. A step is retried until the connector is paused.
const STEP_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
/// The longest wait that a destination can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(900);
/// The pause after a conflict. The other worker runs until its node learns that it was deposed.
const CONFLICT_PAUSE: Duration = Duration::from_millis(500);
/// The interval at which a failed worker reads its state. The late report of a deposed worker can
/// replace the failure, and the status would then be wrong.
const FAILURE_RECHECK: Duration = Duration::from_secs(30);

/// The worker of one connector.
pub(super) struct Worker {
    pub(super) connectors: Connectors,
    pub(super) definition: Definition,
    pub(super) flags: Arc<WorkerFlags>,
}

enum Transfer<'a> {
    Sink(Box<Sink<'a>>),
    Source(Box<Source<'a>>),
}

impl Worker {
    /// Runs the connector, or waits while it has failed. Dropping the future loses nothing.
    pub(super) async fn run(self) {
        loop {
            let connectors = self.connectors.clone();
            let log = self.definition.log.clone();
            let mut store = CheckpointStore::load(connectors, log, self.definition.actor()).await;
            let has_failed = self.definition.has_failed(store.state());
            self.flags.is_failed.store(has_failed, Relaxed);
            if has_failed {
                sleep(FAILURE_RECHECK).await;
                continue;
            }
            let Err(end) = self.transfer(&mut store).await;
            let is_reported = match end {
                Interruption::Fatal { reason, gap } => {
                    self.report_failure(&mut store, reason, true, gap).await.is_ok()
                }
                Interruption::Superseded | Interruption::Retry { .. } | Interruption::Suspended => {
                    false
                }
            };
            if !is_reported {
                sleep(CONFLICT_PAUSE).await;
            }
        }
    }

    /// Repeats steps from the committed checkpoint, until the worker fails or is superseded.
    async fn transfer(&self, store: &mut CheckpointStore) -> Result<Infallible, Interruption> {
        let mut transfer = self.open(store).await?;
        // A failure of an earlier worker may be over. If not, the first step reports it again.
        let lag = store.state().health.lag;
        store.report(ConnectorHealth { failure: None, lag }).await?;
        let mut pause = Duration::ZERO;
        loop {
            let (result, lag) = match &mut transfer {
                Transfer::Sink(sink) => (sink.step(store).await, None),
                Transfer::Source(source) => (source.step(store).await, source.lag()),
            };
            if let Transfer::Sink(sink) = &transfer
                && sink.has_parked()
            {
                if sink.has_written() {
                    // Restarts the backoff. Zero would hide the recovery from the log.
                    pause = Duration::from_millis(1);
                }
                // Progress in another partition does not end the reported wait.
                if result.is_ok() {
                    continue;
                }
            }
            self.flags
                .is_retrying
                .store(matches!(result, Err(Interruption::Retry { .. })), Relaxed);
            if self.flags.is_health_stale.swap(false, Relaxed) {
                store.reload_health().await;
            }
            match result {
                Ok(()) => {
                    self.flags.has_stepped.store(true, Relaxed);
                    if !std::mem::take(&mut pause).is_zero() {
                        tracing::info!(connector = self.definition.name(), "connector recovered");
                    }
                    store.report(ConnectorHealth { failure: None, lag }).await?;
                }
                Err(Interruption::Retry { reason, wait_min }) => {
                    self.report_failure(store, reason, false, None).await?;
                    pause = STEP_BACKOFF.after(pause);
                    sleep(pause.max(wait_min.min(RETRY_AFTER_MAX))).await;
                }
                Err(Interruption::Suspended) => {
                    self.connectors.service.actors().admitted(&self.definition.actor()).await;
                }
                Err(end @ (Interruption::Superseded | Interruption::Fatal { .. })) => {
                    return Err(end);
                }
            }
        }
    }

    async fn open(&self, store: &mut CheckpointStore) -> Result<Transfer<'_>, Interruption> {
        let Self { connectors, definition, .. } = self;
        let config = definition.config().map_err(Interruption::fatal)?;
        if let Some(start) = &definition.start {
            let sink = Sink::open(connectors, definition, &config, start, store).await?;
            return Ok(Transfer::Sink(Box::new(sink)));
        }
        let mut connector = definition.open(&config, 0, &connectors.service.security().connectors);
        let state = store.state();
        if definition.accepted_version == Some(state.version)
            && let Some(ConnectorFailure { gap: Some(gap), .. }) = state.health.failure
        {
            connector.accept_gap(gap);
        }
        Ok(Transfer::Source(Box::new(Source::new(connectors, definition, connector))))
    }

    async fn report_failure(
        &self,
        store: &mut CheckpointStore,
        message: String,
        is_fatal: bool,
        gap: Option<Gap>,
    ) -> Result<(), Interruption> {
        self.connectors.state.counters.errors.fetch_add(1, Relaxed);
        let connector = self.definition.name();
        let known = store.state().health.clone();
        let resumes = self.definition.resumes;
        let failure = Some(ConnectorFailure { message: message.clone(), is_fatal, resumes, gap });
        store.report(ConnectorHealth { failure, lag: known.lag }).await?;
        if is_fatal {
            tracing::error!(connector, error = message, "connector failed");
        } else if known.failure.is_none() {
            tracing::warn!(connector, error = message, "connector is retrying");
        }
        Ok(())
    }
}
