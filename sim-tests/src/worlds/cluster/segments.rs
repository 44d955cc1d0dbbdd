//! Runs the production segment store under the nodes, and aims crashes at its operations.

use std::time::Duration;

use super::event::{Event, selector};
use super::machine::MachineState;
use super::plan::{ClusterFault, ClusterPlan};
use super::world::World;
use crate::env::threads::StorePoint;
use crate::plan::{SegmentsPlan, SimRng};

const STREAM: u64 = 18_301;
/// A plan has at most one aimed crash for each such part of its fault phase.
const MS_PER_CRASH: u64 = 2_000;
/// The points at which crashes are aimed. Those that tear a frame are the most frequent.
const POINTS: [StorePoint; 8] = [
    StorePoint::PartialWrite,
    StorePoint::PartialWrite,
    StorePoint::Sync,
    StorePoint::Sync,
    StorePoint::Sync,
    StorePoint::Write,
    StorePoint::Commit,
    StorePoint::Remove,
];
/// The syncs of a recovery: of the last log file, the directory and the marker.
const RECOVERY_SYNCS: u64 = 3;

impl ClusterPlan {
    /// Makes the nodes run the segment store. A plan with faults gets crashes inside it.
    pub(crate) fn with_segments(mut self) -> Self {
        self.segments = Some(SegmentsPlan::of_seed(self.seed));
        let Some(first_ms) = self.faults.first().map(|fault| fault.at_ms) else { return self };
        let mut rng = SimRng::new(self.seed, STREAM);
        for _ in 0..rng.range(0, self.chaos_ms / MS_PER_CRASH) {
            let what = Event::CrashInStore {
                node: selector(&mut rng),
                point: rng.pick(&POINTS),
                passes: rng.log_range(1, 8) - 1,
                power: rng.percent(75),
                again: rng.percent(25),
                down_ms: rng.log_range(20, 1_000),
            };
            let at_ms = rng.range(first_ms, self.chaos_ms.max(first_ms));
            self.faults.push(ClusterFault { at_ms, what });
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }
}

impl World {
    /// Injects an [`Event::CrashInStore`]. Like any crash, it is always within the fault budget.
    pub(super) fn crash_in_store(&mut self, what: &Event) -> Option<()> {
        let Event::CrashInStore { node, point, passes, power, again, down_ms } = *what else {
            return None;
        };
        let machine = self.pick(node)?;
        let what = what.clone();
        let disk = machine.disk();
        let down = Duration::from_millis(down_ms);
        let fired = disk.arm(point, passes)?;
        self.until_healed(async move {
            let crash = || {
                machine.observer.on_trigger_fired(machine.number, &what);
                machine.restart(power, down);
            };
            // A trigger that was replaced never fires.
            if fired.await.is_err() || machine.state() != MachineState::Up {
                return;
            }
            crash();
            if again
                && let Some(fired) = disk.arm(StorePoint::Sync, passes % RECOVERY_SYNCS)
                && fired.await.is_ok()
                && machine.state() == MachineState::Up
            {
                crash();
            }
        });
        Some(())
    }
}
