//! The driver of the state machines of promotion and failback (rule F17).

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Boot, DiskId};
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_core::mirror::{PromotionStage, StepOutcome, WorkflowInput};
use sprawl_core::state_machine::Machine;
use sprawl_core::time::{Now, Time, WallTime};
use sprawl_core::zoo::is_planted;
use sprawl_server_service::{ErrorKind, ServiceError};
use tokio::time::{Instant, sleep, timeout};

use crate::Mirrors;
use crate::definition::{Attempt, FailbackRecord, Mirror};
use crate::failback::Diverged;

/// The time after which a stage that should have ended counts as stuck, in milliseconds.
const STUCK_MS: u64 = 10_000;
/// The longest pause between two looks of a waiting request.
const WAIT_INTERVAL: Duration = Duration::from_secs(1);

/// A stored stage that this node must complete. Any change of it restarts the machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Workflow {
    Promotion(Mirror, PromotionStage, Option<Attempt>),
    Failback(FailbackRecord),
}

/// The executor of a machine's steps.
pub(crate) trait StepRunner<Step> {
    fn run(&mut self, step: Step)
    -> impl Future<Output = Result<StepOutcome, ServiceError>> + Send;
}

/// The status of this node's state machines, by mirror name.
#[derive(Debug, Default)]
pub(crate) struct WorkflowStatuses(Mutex<BTreeMap<String, WorkflowStatus>>);

#[derive(Debug, Default)]
pub(crate) struct WorkflowStatus {
    /// The reason why the current step is repeated, and the time of its first failure.
    pub(crate) obstacle: Option<(String, Instant)>,
    /// The id of a failback, and its diverged ranges.
    pub(crate) diverged: Option<(u64, Vec<Diverged>)>,
}

impl WorkflowStatuses {
    pub(crate) fn with<T>(&self, name: &str, visit: impl FnOnce(&mut WorkflowStatus) -> T) -> T {
        let mut all: MutexGuard<'_, _> = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut status = all.remove(name).unwrap_or_default();
        let result = visit(&mut status);
        if status.obstacle.is_some() || status.diverged.is_some() {
            all.insert(name.to_owned(), status);
        }
        result
    }
}

impl Mirrors {
    /// Returns the names of the mirrors whose promotion or failback is overdue or has stopped.
    pub fn stuck_switchovers(&self) -> Vec<String> {
        let view = self.service.view();
        let now = self.service.now();
        let is_over = |due: WallTime| now.0 > due.0 + STUCK_MS;
        let promotions = Mirror::all(&view).filter(|one| {
            one.stage(&view).is_some() && one.attempt(&view).is_none_or(|it| is_over(it.due))
        });
        let failbacks =
            FailbackRecord::all(&view).filter(|one| one.failure.is_some() || is_over(one.started));
        promotions.chain(failbacks.map(|one| one.mirror)).map(|one| one.name).collect()
    }

    /// Returns the stages that this node runs: those that it has started, and on the coordinating
    /// node those whose process has gone.
    pub(crate) fn own_workflows(&self, view: &View) -> Vec<Workflow> {
        let is_alive = |&(disk, boot): &(DiskId, Boot)| {
            view.nodes.has_registered(disk, boot)
                && view.nodes.get(&disk).is_some_and(|it| it.down.is_none())
        };
        let me = self.process();
        if view.level < OLDEST_LEVEL || !view.nodes.has_registered(me.0, me.1) {
            return Vec::new();
        }
        let takes_over = self.coordinates_mirrors(view) && !is_planted("switchover-not-resumed");
        let is_own = |driver: Option<(DiskId, Boot)>| {
            driver.filter(is_alive).map_or(takes_over, |driver| driver == me)
        };
        let promotions = Mirror::all(view).filter_map(|mirror| {
            let stage = mirror.stage(view)?;
            let attempt = mirror.attempt(view);
            let is_own = is_own(attempt.as_ref().map(|it| it.driver));
            is_own.then_some(Workflow::Promotion(mirror, stage, attempt))
        });
        let failbacks =
            FailbackRecord::all(view).filter(|it| it.failure.is_none() && is_own(Some(it.driver)));
        promotions.chain(failbacks.map(Workflow::Failback)).collect()
    }

    pub(crate) async fn run_workflow(self, workflow: Workflow) {
        match workflow {
            Workflow::Promotion(mirror, stage, attempt) => {
                self.run_promotion(mirror, stage, attempt).await;
            }
            Workflow::Failback(record) => self.run_failback(record).await,
        }
    }

    /// Runs a machine until it has nothing left to do. Its monotonic time starts at zero.
    pub(crate) async fn drive<M: Machine<Input = WorkflowInput>>(
        &self,
        name: &str,
        mut machine: M,
        mut runner: impl StepRunner<M::Effect>,
    ) {
        let started = Instant::now();
        let mut input = WorkflowInput::Woke;
        self.workflows.with(name, |status| status.obstacle = None);
        loop {
            let since_start = Time(0) + started.elapsed();
            let mut steps = Vec::new();
            machine.handle(Now { since_start, wall: self.service.now() }, input, &mut steps);
            let wait = machine.wakeup().map(|at| at.since(since_start));
            let result = match (steps.pop(), wait) {
                (Some(step), Some(wait)) => timeout(wait, runner.run(step)).await.ok(),
                (Some(step), None) => Some(runner.run(step).await),
                (None, Some(wait)) => {
                    sleep(wait).await;
                    None
                }
                (None, None) => return,
            };
            let outcome = result.map(|result| self.record_outcome(name, result));
            input = outcome.map_or(WorkflowInput::Woke, WorkflowInput::Stepped);
        }
    }

    /// Waits until `look` finds something in the view.
    pub(crate) async fn await_view<T>(
        &self,
        mut look: impl FnMut(&View) -> Result<Option<T>, ServiceError>,
    ) -> Result<T, ServiceError> {
        loop {
            let view = self.service.view();
            if let Some(found) = look(&view)? {
                return Ok(found);
            }
            tokio::select! {
                biased;
                () = self.service.shutting_down() => return Err(ServiceError::timed_out()),
                _ = timeout(WAIT_INTERVAL, self.service.node().view_after(view.version)) => {}
            }
        }
    }

    pub(crate) fn process(&self) -> (DiskId, Boot) {
        let me = self.service.node().identity();
        (me.disk, me.boot)
    }

    fn record_outcome(&self, name: &str, result: Result<StepOutcome, ServiceError>) -> StepOutcome {
        self.workflows.with(name, |status| {
            let since = status.obstacle.take().map_or_else(Instant::now, |(_, since)| since);
            status.obstacle = result.as_ref().err().map(|error| (error.to_string(), since));
        });
        result.unwrap_or_else(|error| match error.kind() {
            ErrorKind::Conflict => StepOutcome::Refused(error.to_string()),
            _ => StepOutcome::Failed(error.to_string()),
        })
    }
}
