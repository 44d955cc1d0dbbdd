//! Memory pressure on the nodes of both clusters, during the first fault phase.

use std::sync::Arc;
use std::time::Duration;

use sprawl_io::memory::Saving;
use tokio::time::{Instant, sleep_until};

use super::MirrorWorld;
use super::events::MirrorEvent;
use crate::plan::{FaultKind, MemoryDraw};
use crate::worlds::cluster::machine::Machine;

/// The share of the nodes that one fault strikes.
const NODES_PERCENT: u64 = 60;

/// Returns the nodes' memory limit for every third seed, so that a small sweep has some.
pub(super) fn limit_of_seed(seed: u64) -> Option<usize> {
    (seed % 3 == 2).then(|| MemoryDraw::of_seed(seed, 0, true).limit)
}

impl MirrorWorld {
    /// Injects the pressure of a seed. It ends with the fault phase.
    pub(super) async fn press_nodes(self: Arc<Self>) {
        let began = Instant::now();
        let chaos_ms = self.plan.chaos_ms;
        let MemoryDraw { faults, mut rng, .. } =
            MemoryDraw::of_seed(self.plan.seed, chaos_ms, false);
        for fault in faults {
            let FaultKind::Memory { level, for_ms } = fault.what else { continue };
            sleep_until(began + Duration::from_millis(fault.at_ms)).await;
            let duration = Duration::from_millis(for_ms.min(chaos_ms - fault.at_ms));
            for machine in self.machines().iter().filter(|_| rng.percent(NODES_PERCENT)) {
                let number = machine.number;
                self.log(&format!("the memory of machine {number} is {level:?} for {duration:?}"));
                machine.memory.press(level, duration);
            }
        }
        sleep_until(began + Duration::from_millis(chaos_ms)).await;
        for machine in self.machines() {
            let shrunk = machine.memory.savings().get(&Saving::BatchShrunk).copied();
            self.count(MirrorEvent::ShrunkFetch, shrunk.unwrap_or(0));
        }
    }

    fn machines(&self) -> Vec<Machine> {
        [self.source.endpoints.all(), self.target.endpoints.all()].concat()
    }
}
