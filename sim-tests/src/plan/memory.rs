//! The memory limit and the pressure of a `--memory` plan, for a single node and for a cluster.

use serde::{Deserialize, Serialize};

use super::{Fault, FaultClass, FaultKind, NodePlan, SimRng};

const STREAM: u64 = 19_400;
/// The limits of a node. The messages of a run are small, so most limits are far below the least
/// that a real node takes. Shares, buffers and the rate of reads shrink with them.
const LIMITS: [usize; 5] = [1 << 20, 1 << 20, 4 << 20, 32 << 20, 512 << 20];
/// The time of the first fault. Clients have created their topics by then.
const FIRST_FAULT_MS: u64 = 2_000;

/// The name of the fault class.
pub(crate) const MEMORY_CLASS: &str = "memory pressure";

/// The levels of pressure that a fault can cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MemoryLevel {
    High,
    Exhausted,
}

/// The fault class. The feature `--memory` turns it on, because it also needs a limit and a client.
pub(crate) const MEMORY_FAULTS: FaultClass<FaultKind> = FaultClass {
    count_max: 5,
    sample: |rng| FaultKind::Memory {
        level: rng.pick(&[MemoryLevel::High, MemoryLevel::Exhausted, MemoryLevel::Exhausted]),
        for_ms: rng.log_range(500, 12_000),
    },
};

/// The memory limit of a plan's nodes, and its faults.
pub(crate) struct MemoryDraw {
    pub(crate) limit: usize,
    /// The faults, sorted by time.
    pub(crate) faults: Vec<Fault>,
    /// The stream that the rest was drawn from.
    pub(crate) rng: SimRng,
}

impl MemoryDraw {
    /// Draws for a fault phase of `chaos_ms`. A fault lasts for at most a third of it.
    pub(crate) fn of_seed(seed: u64, chaos_ms: u64, calm: bool) -> Self {
        let mut rng = SimRng::new(seed, STREAM);
        let limit = rng.pick(&LIMITS);
        let count = if calm { 0 } else { rng.range(2, MEMORY_FAULTS.count_max) };
        let fault = |_| {
            let mut what = (MEMORY_FAULTS.sample)(&mut rng);
            if let FaultKind::Memory { for_ms, .. } = &mut what {
                *for_ms = (*for_ms).min(chaos_ms / 3);
            }
            Fault { at_ms: rng.range(FIRST_FAULT_MS.min(chaos_ms), chaos_ms), what }
        };
        let mut faults: Vec<Fault> = (0..count).map(fault).collect();
        faults.sort_by_key(|fault| fault.at_ms);
        Self { limit, faults, rng }
    }
}

impl NodePlan {
    /// Gives the node a memory limit, and puts it under pressure unless the plan is `calm`.
    pub(crate) fn with_memory_pressure(mut self, calm: bool) -> Self {
        let MemoryDraw { limit, faults, .. } = MemoryDraw::of_seed(self.seed, self.chaos_ms, calm);
        self.memory_limit = Some(limit);
        self.faults.extend(faults);
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }
}
