//! Runs an operation: records its start, its progress and its outcome in the catalog (rule BK4).

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::cluster::backups::{
    BackupRef, Operation, OperationKind, Phase, Progress, Schedule,
};
use sprawl_core::cluster::metadata::{CatalogChange, SettingUpdate, View};
use sprawl_io::archive::ArchiveReadError;
use sprawl_io::memory;
use sprawl_server_service::{Caller, Service, ServiceError};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{sleep, timeout};

use crate::Backups;
use crate::budget::TransferBudget;
use crate::manifest::ObjectRef;
use crate::repository::{Repository, is_permanent};

/// The objects that are copied at the same time.
pub(crate) const TRANSFERS_MAX: usize = 4;
/// The interval at which the progress is recorded, and a failed write is repeated.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The wait for an operation of this node whose outcome is recorded to end.
const TURN_WAIT: Duration = Duration::from_secs(1);

/// The client that starts an operation, and its choices that the catalog does not record.
pub(crate) struct Requester {
    pub(crate) caller: Caller,
    /// This needs no record, because a backup never resumes after a restart or on another node.
    pub(crate) skips_archive: bool,
}

/// A running operation.
pub(crate) struct OperationRunner {
    pub(crate) service: Service,
    pub(crate) operation: Operation,
    pub(crate) repository: Repository,
    /// The client that started it on this node.
    pub(crate) caller: Option<Caller>,
    /// Whether a backup skips archiving the topics of clients.
    pub(crate) skips_archive: bool,
    pub(crate) budget: TransferBudget,
    progress: Mutex<Progress>,
}

/// The things that an operation found damaged or could not restore, or the reason why it stopped.
pub(crate) type Outcome = Result<Vec<String>, ServiceError>;

impl Backups {
    /// Records the start of an operation together with `updates`, and runs it in the background.
    pub(crate) async fn begin(
        &self,
        kind: OperationKind,
        backup: BackupRef,
        requester: Option<Requester>,
        updates: impl Fn(&View) -> Vec<SettingUpdate>,
    ) -> Result<Operation, ServiceError> {
        let turn = timeout(TURN_WAIT, self.turn.clone().lock_owned()).await;
        let turn = turn.map_err(|_| busy(Operation::running(&self.service.view()).as_ref()))?;
        let me = (self.service.identity().disk, self.service.identity().boot);
        let plan = |view: &View| {
            let begun =
                Operation::begin(view, (kind.clone(), backup.clone()), me, self.service.now());
            let (operation, own) = begun.map_err(|running| busy(Some(&running)))?;
            Ok::<_, ServiceError>((change([own, updates(view)].concat()), operation))
        };
        let operation = self.service.edit_catalog(plan).await?;
        tokio::spawn(self.clone().run(operation.clone(), requester, turn).boxed());
        Ok(operation)
    }

    pub(crate) async fn run(
        self,
        operation: Operation,
        requester: Option<Requester>,
        _: OwnedMutexGuard<()>,
    ) {
        let service = self.service.clone();
        let skips_archive = requester.as_ref().is_some_and(|it| it.skips_archive);
        let caller = requester.map(|it| it.caller);
        let run = async {
            let (outcome, progress) =
                match Repository::open(&service, operation.backup.location.as_deref()) {
                    Ok(repository) => {
                        let service = service.clone();
                        let operation = operation.clone();
                        let runner = OperationRunner {
                            service,
                            operation,
                            repository,
                            caller,
                            skips_archive,
                            budget: TransferBudget::new(memory::share()),
                            progress: Mutex::default(),
                        };
                        let outcome = tokio::select! {
                            biased;
                            outcome = runner.perform().boxed() => outcome,
                            () = runner.report_progress() => return,
                        };
                        (outcome, *runner.progress())
                    }
                    Err(error) => (Err(error), operation.progress),
                };
            let mut operation = operation.clone();
            operation.progress = progress;
            self.end(&operation, outcome).await;
        };
        tokio::select! {
            biased;
            () = service.shutting_down() => {}
            () = run => {}
        }
    }

    /// Records the outcome of an operation, unless it has one or another runner.
    pub(crate) async fn end(&self, operation: &Operation, outcome: Outcome) {
        let (error, problems) = match outcome {
            Ok(problems) => (None, problems),
            Err(error) => (Some(error.to_string()), Vec::new()),
        };
        let number = operation.number;
        let backup = operation.backup.name.as_str();
        match error.as_ref().or(problems.first()) {
            Some(error) => tracing::warn!(number, backup, error, "a backup operation has failed"),
            None => tracing::info!(number, backup, "a backup operation is complete"),
        }
        let is_made = error.is_none();
        let ended = operation.ended(self.service.now(), error, problems);
        let plan = |view: &View| {
            if !operation.is_current(view) {
                return Ok((change(Vec::new()), ()));
            }
            let mut updates = vec![ended.to_update(view.level)];
            if let OperationKind::Backup { schedule: Some(name), .. } = &operation.kind
                && is_made
                && let Some(mut schedule) = Schedule::find(view, name)
            {
                schedule.completed = schedule.tried;
                updates.push(schedule.to_update(view.level));
            }
            Ok::<_, ServiceError>((change(updates), ()))
        };
        while self.service.edit_catalog(plan).await.is_err() {
            sleep(REPORT_INTERVAL).await;
        }
    }
}

impl OperationRunner {
    /// Starts a phase with about `total` bytes.
    pub(crate) fn enter(&self, phase: Phase, total: u64) {
        let mut progress = self.progress();
        progress.phase = phase;
        progress.done = 0;
        progress.total = total;
    }

    pub(crate) fn advance(&self, bytes: u64) {
        let mut progress = self.progress();
        progress.done += bytes;
        progress.total = progress.total.max(progress.done);
    }

    /// Checks that no other node has taken the operation over, or given it up.
    pub(crate) async fn check_current(&self) -> Result<(), ServiceError> {
        self.service.sync_catalog().await?;
        match self.operation.is_current(&self.service.view()) {
            true => Ok(()),
            false => Err(ServiceError::Conflict("the operation was given up".to_owned())),
        }
    }

    /// Reads objects, and describes those that are missing or corrupt.
    pub(crate) async fn verify(&self, objects: Vec<ObjectRef>) -> Outcome {
        self.enter(Phase::Verifying, objects.iter().map(|object| object.bytes).sum());
        let reads = stream::iter(objects).map(|object| async move {
            let _room = self.budget.reserve(object.bytes).await;
            let read = self.repository.read(&object).await;
            self.advance(object.bytes);
            match read {
                Err(error) if is_permanent(&error) => Ok(Some(error.to_string())),
                other => other.map(|_| None),
            }
        });
        let found: Result<Vec<_>, ArchiveReadError> =
            reads.buffered(TRANSFERS_MAX).try_collect().await;
        Ok(found?.into_iter().flatten().collect())
    }

    async fn perform(&self) -> Outcome {
        let BackupRef { cluster, name, .. } = &self.operation.backup;
        match &self.operation.kind {
            OperationKind::Backup { is_full, schedule } => {
                self.back_up(*is_full, schedule.as_ref()).boxed().await?;
                let Some(schedule) = schedule else { return Ok(Vec::new()) };
                match self.expire_backups(schedule).await {
                    Ok(()) => Ok(Vec::new()),
                    Err(error) => Ok(vec![format!("older backups were not deleted: {error}")]),
                }
            }
            OperationKind::Verify => {
                let summary = self.repository.summary(*cluster, name).await?;
                let (manifest, _) = self.repository.contents(&summary).await?;
                self.verify(manifest.objects().cloned().collect()).await
            }
            OperationKind::Delete => {
                // The operations of another cluster are known only by its backups.
                let newest = self.repository.summaries(*cluster).await?.pop();
                let is_own = self.service.view().cluster == Some(*cluster);
                let foreign = newest.map_or(0, |summary| summary.operation + 1);
                let running = if is_own { self.operation.number } else { foreign };
                self.repository.delete(*cluster, std::slice::from_ref(name), running).await?;
                Ok(Vec::new())
            }
            OperationKind::Restore(plan) => self.restore(plan).boxed().await,
        }
    }

    /// Records changes of the progress. Completes once the operation is no longer this node's.
    async fn report_progress(&self) {
        let mut record = self.operation.clone();
        loop {
            sleep(REPORT_INTERVAL).await;
            if !record.is_current(&self.service.view()) {
                return;
            }
            let progress = *self.progress();
            if std::mem::replace(&mut record.progress, progress) != progress {
                let plan = |view: &View| {
                    let update = record.is_current(view).then(|| record.to_update(view.level));
                    Ok::<_, ServiceError>((change(update.into_iter().collect()), ()))
                };
                // The next change is another attempt.
                self.service.edit_catalog(plan).await.unwrap_or_default();
            }
        }
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) fn change(updates: Vec<SettingUpdate>) -> CatalogChange {
    CatalogChange { updates, topics: Vec::new() }
}

fn busy(running: Option<&Operation>) -> ServiceError {
    let which = running.map(|it| format!(" {} on backup '{}'", it.number, it.backup.name));
    ServiceError::Conflict(format!(
        "operation{} is still running; one runs at a time",
        which.unwrap_or_default()
    ))
}
