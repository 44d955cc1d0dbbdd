//! The storage world: the production segment store on a simulated volume, compared with a model.
//!
//! It uses no runtime. Production's threads are simulated ones, which may switch before every lock
//! and every operation of the volume. A run ends at its first violation, because the model no
//! longer describes the store after that.

mod cleaning;
mod concurrency;
mod corruption;
mod events;
mod migration;
mod model;
mod reads;
mod recovery;
mod steps;
mod workload;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sprawl_io::storage::segments::SegmentOptions;

use concurrency::Process;
pub(crate) use events::{EVENTS, StorageEvent};
use model::{History, Model};
use workload::Workload;

use crate::env::volume::SimVolume;
use crate::invariants::Findings;
use crate::plan::SimRng;

/// The result and statistics of a storage run.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(crate) counts: BTreeMap<StorageEvent, u64>,
    pub(crate) violations: BTreeMap<&'static str, String>,
}

/// Runs the storage world on this thread. With `is_logged`, prints each batch and event.
pub(crate) fn run(seed: u64, is_logged: bool) -> Outcome {
    let world = World::new(seed, is_logged);
    crate::panics::catch(&world.findings, || world.run());
    let mut counts = std::mem::take(&mut world.state().counts);
    counts.insert(StorageEvent::PartialWrite, world.volume.partial_writes());
    Outcome { counts, violations: world.findings.violations() }
}

struct World {
    volume: SimVolume,
    options: SegmentOptions,
    findings: Findings,
    is_logged: bool,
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
    fn new(seed: u64, is_logged: bool) -> Arc<Self> {
        let mut rng = SimRng::new(seed, 0);
        let has_large_entries = rng.percent(8);
        let sector_bytes = if has_large_entries { 4_096 } else { rng.pick(&[16, 32, 64, 512]) };
        let options = SegmentOptions {
            file_bytes: rng.pick(&[512, 1_024, 2_048, 4_096, 16_384, 262_144]),
            reserve_bytes: rng.pick(&[0, 0, 64, 256]),
        };
        if is_logged {
            println!("{options:?}, sectors of {sector_bytes} bytes");
        }
        let state = WorldState {
            rng,
            workload: Workload::new(SimRng::new(seed, 1), has_large_entries),
            history: History::new(Model::default()),
            is_comparison_due: false,
            has_failed: false,
            counts: BTreeMap::new(),
        };
        Arc::new(Self {
            volume: SimVolume::new(sector_bytes, SimRng::new(seed, 2)),
            options,
            findings: Findings::default(),
            is_logged,
            state: Mutex::new(state),
        })
    }

    fn run(self: &Arc<Self>) {
        if self.percent(25)
            && let Err(detail) = self.migrate()
        {
            return self.findings.violated("MigrationKeepsEntries", detail);
        }
        let Some(mut store) = self.restart() else { return };
        let mut process = Process::new(self);
        for _ in 0..self.range(40, 160) {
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
        self.log(|| format!("{event:?}"));
        *self.state().counts.entry(event).or_default() += 1;
    }

    fn log(&self, line: impl FnOnce() -> String) {
        if self.is_logged {
            println!("{}", line());
        }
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

    #[test]
    fn runs_are_deterministic_and_differ_by_seed() {
        assert_eq!(run(7, false), run(7, false));
        assert_ne!(run(7, false), run(8, false));
    }

    #[test]
    fn first_seeds_pass() {
        for seed in 0..20 {
            let violations = run(seed, false).violations;
            assert_eq!(violations, BTreeMap::new(), "cargo sim storage --seed {seed}");
        }
    }
}
