//! Starts the backups of schedules, and takes up the operations whose node is gone.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use sprawl_core::cluster::backups::{Duty, Operation, OperationKind};
use sprawl_core::cluster::metadata::View;
use sprawl_server_service::{Service, ServiceError};
use tokio::time::sleep;

use crate::Backups;
use crate::absence::Absence;
use crate::runner::change;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Backups {
    /// Starts the supervisor of a node.
    pub fn start(service: Service) -> Self {
        let backups = Self { service, turn: Arc::default() };
        let own = backups.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = own.service.shutting_down() => {}
                () = own.supervise().boxed() => {}
            }
        });
        backups
    }

    async fn supervise(&self) {
        let mut absence = Absence::default();
        loop {
            sleep(CHECK_INTERVAL).await;
            if let Err(error) = self.take_up_duty(&mut absence).await {
                tracing::debug!(%error, "failed to start a backup operation; will retry");
            }
        }
    }

    async fn take_up_duty(&self, absence: &mut Absence) -> Result<(), ServiceError> {
        let Ok(turn) = self.turn.clone().try_lock_owned() else { return Ok(()) };
        let view = self.service.view();
        let me = self.service.identity();
        let me = (me.disk, me.boot);
        let now = self.service.now();
        // An operation of this node has no task if the outcome of its first write was unknown.
        let duty = match Operation::running(&view).filter(|running| running.runner == me) {
            Some(own) if matches!(own.kind, OperationKind::Restore(_)) => Some(Duty::Resume(own)),
            Some(own) => Some(Duty::Abandon(own)),
            None => Duty::of(&view, me, now),
        };
        match duty {
            Some(Duty::Resume(operation)) => {
                let plan = |view: &View| {
                    let is_due = operation.is_current(view)
                        || Duty::of(view, me, now) == Some(Duty::Resume(operation.clone()));
                    let update = is_due.then(|| operation.to_update(view.level));
                    Ok::<_, ServiceError>((change(update.into_iter().collect()), is_due))
                };
                if self.service.edit_catalog(plan).await? {
                    tracing::info!(number = operation.number, "resuming a restore");
                    self.clone().run(operation, None, turn).await;
                }
            }
            Some(Duty::Abandon(operation)) => {
                let failure = match operation.runner == me {
                    true => Some("the cluster did not confirm its start in time".to_owned()),
                    false => absence.failure(&view, &operation),
                };
                if let Some(reason) = failure {
                    self.end(&operation, Err(ServiceError::Unavailable(reason))).await;
                }
            }
            Some(Duty::BackUp(schedule)) => {
                drop(turn);
                self.begin_scheduled(&schedule).await?;
            }
            None => {}
        }
        Ok(())
    }
}
