//! The storage world: the production segment store on a simulated volume, compared with a model.
//!
//! It uses no runtime. Production's threads are simulated ones, which may switch before every lock
//! and every operation of the volume. A run ends at its first violation, because the model no
//! longer describes the store after that. Each step counts as a millisecond of simulated time.

mod cleaning;
mod concurrency;
mod corruption;
mod events;
mod migration;
mod model;
mod plan;
mod reads;
mod recovery;
mod steps;
mod workload;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_io::storage::segments::SegmentOptions;

use concurrency::Process;
pub(crate) use events::{EVENTS, StorageEvent};
use model::{History, Model};
use plan::STEPS_MAX;
pub(crate) use plan::StoragePlan;
use workload::Workload;

use crate::env::volume::SimVolume;
use crate::event_log::{EventLog, LineKind};
use crate::explain::{EventCategory, Lane, Timeline};
use crate::invariants::Findings;
use crate::plan::SimRng;
use crate::time::{elapsed, set_elapsed};
use crate::trace::RunOptions;
use crate::until::StopCondition;

/// The result and statistics of a storage run.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(crate) counts: BTreeMap<StorageEvent, u64>,
    pub(crate) violations: BTreeMap<&'static str, String>,
    /// The hash of all counted events, and their number.
    pub(crate) chain: (u64, u64),
    pub(crate) steps: u64,
}

/// Runs the storage world on this thread.
pub(crate) fn run(plan: &StoragePlan, options: RunOptions) -> Outcome {
    set_elapsed(Duration::ZERO);
    let world = World::new(plan.clone(), options);
    crate::panics::catch(&world.findings, || world.run());
    let mut counts = std::mem::take(&mut world.state().counts);
    counts.insert(StorageEvent::PartialWrite, world.volume.partial_writes());
    let chain = world.event_log().chain();
    let steps = elapsed().as_millis() as u64;
    Outcome { counts, violations: world.findings.violations(), chain, steps }
}

struct World {
    volume: SimVolume,
    options: SegmentOptions,
    findings: Findings,
    plan: StoragePlan,
    event_log: Mutex<EventLog>,
    timeline: Timeline,
    until: StopCondition,
    /// Never locked during a call of the store, in which other threads may run.
    state: Mutex<WorldState>,
}

struct WorldState {
    rng: SimRng,
    workload: Workload,
    history: History,
    /// Whether a pass of the cleaner has ended since all content was last compared.
    is_comparison_due: bool,
    /// Whether the store has reported a failure, after which a node exits.
    has_failed: bool,
    counts: BTreeMap<StorageEvent, u64>,
}

impl World {
    fn new(plan: StoragePlan, run_options: RunOptions) -> Arc<Self> {
        let StoragePlan {
            seed, sector_bytes, file_bytes, reserve_bytes, has_large_entries, ..
        } = plan;
        let (_, rng) = StoragePlan::sample(seed);
        let options = SegmentOptions { file_bytes, reserve_bytes };
        let (event_log, findings) = run_options.observers();
        let state = WorldState {
            rng,
            workload: Workload::new(SimRng::new(seed, 1), has_large_entries),
            history: History::new(Model::default()),
            is_comparison_due: false,
            has_failed: false,
            counts: BTreeMap::new(),
        };
        Arc::new(Self {
            volume: SimVolume::new(sector_bytes as usize, SimRng::new(seed, 2)),
            options,
            findings,
            plan,
            event_log: Mutex::new(event_log),
            timeline: run_options.timeline,
            until: run_options.until,
            state: Mutex::new(state),
        })
    }

    fn run(self: &Arc<Self>) {
        self.log(|| format!("{:?}", self.plan));
        if self.plan.migrates
            && let Err(detail) = self.migrate()
        {
            return self.findings.violated("MigrationKeepsEntries", detail);
        }
        let Some(mut store) = self.restart() else { return };
        let mut process = Process::new(self);
        for step in 1..=self.range(40, STEPS_MAX).min(self.plan.steps_max) {
            set_elapsed(Duration::from_millis(step));
            if self.until.is_past_deadline() {
                return;
            }
            self.step(&mut process, &store);
            if self.has_violation() {
                return;
            }
            if self.is_stopped() || self.percent(2) {
                process.kill();
                drop(store);
                let Some(recovered) = self.restart() else { return };
                store = recovered;
            }
        }
        self.heal();
        process.join();
        if self.is_stopped() {
            let Some(recovered) = self.restart() else { return };
            store = recovered;
        }
        if self.percent(50) && !self.has_violation() {
            self.reclaim_all(&store);
        }
        if !self.has_violation()
            && let Err(detail) = self.corrupt(store)
        {
            self.findings.violated("CorruptionIsReported", detail);
        }
    }

    fn state(&self) -> MutexGuard<'_, WorldState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the expected content, without a batch that is being written.
    fn model(&self) -> Arc<Model> {
        self.state().history.current().clone()
    }

    fn range(&self, low: u64, high: u64) -> u64 {
        self.state().rng.range(low, high)
    }

    fn percent(&self, percent: u64) -> bool {
        self.state().rng.percent(percent)
    }

    fn pick<T: Copy>(&self, items: &[T]) -> T {
        self.state().rng.pick(items)
    }

    fn count(&self, event: StorageEvent) {
        self.event_log().record((elapsed(), event as u8));
        self.log(|| format!("{event:?}"));
        *self.state().counts.entry(event).or_default() += 1;
    }

    fn log(&self, line: impl FnOnce() -> String) {
        let event_log = self.event_log();
        if !event_log.prints_changes() && !self.timeline.is_enabled() {
            return;
        }
        let line = line();
        if event_log.prints_changes() {
            // Syncs and faults concern every partition.
            let kind =
                if line.starts_with("partition") { LineKind::Change } else { LineKind::World };
            event_log.print(kind, "store", &line);
        }
        self.timeline.record(Lane::Machine(0), EventCategory::Disk, None, || line);
    }

    fn event_log(&self) -> MutexGuard<'_, EventLog> {
        self.event_log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_violation(&self) -> bool {
        !self.findings.violations().is_empty()
    }

    /// Whether the process has crashed, or must exit.
    fn is_stopped(&self) -> bool {
        self.volume.has_crashed() || self.state().has_failed
    }

    /// Ends the faults.
    fn heal(&self) {
        self.volume.disarm();
        self.volume.set_free_bytes(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_seed(seed: u64) -> Outcome {
        run(&StoragePlan::of_seed(seed), RunOptions::quiet())
    }

    #[test]
    fn runs_are_deterministic_and_differ_by_seed() {
        assert_eq!(run_seed(7), run_seed(7));
        assert_ne!(run_seed(7), run_seed(8));
    }

    #[test]
    fn first_seeds_pass() {
        for seed in 0..20 {
            let violations = run_seed(seed).violations;
            assert_eq!(violations, BTreeMap::new(), "cargo sim storage --seed {seed}");
        }
    }
}
