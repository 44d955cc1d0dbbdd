//! The plan of a storage run. The operations are drawn during the run, because they depend on what
//! the store holds, so the plan only limits them.

use anyhow::bail;
use serde::{Deserialize, Serialize};

use crate::plan::{ShrinkableParts, SimRng, check_version};

/// The plan format version. Plans of other versions are rejected.
const VERSION: u32 = 1;
/// The smallest sector, which just holds the sync marker, and the smallest file.
const BYTES_MIN: u64 = 16;
/// The most steps that a seed draws.
pub(super) const STEPS_MAX: u64 = 160;

/// The plan of a storage run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StoragePlan {
    version: u32,
    pub(crate) seed: u64,
    pub(super) sector_bytes: u64,
    /// The size at which a log file is full, and the space that the store keeps in reserve.
    pub(super) file_bytes: u64,
    pub(super) reserve_bytes: u64,
    /// Whether some entries exceed an extent, or even the store's write buffer.
    #[serde(default)]
    pub(super) has_large_entries: bool,
    /// Whether the run starts by migrating a directory of an earlier format.
    #[serde(default)]
    pub(super) migrates: bool,
    /// Whether crashes and failed syncs strike inside operations.
    #[serde(default)]
    pub(super) interrupts_operations: bool,
    /// Whether the disk is sometimes full.
    #[serde(default)]
    pub(super) fills_disk: bool,
    /// The number of steps after which the run goes on to its final checks, at the latest.
    pub(super) steps_max: u64,
}

impl StoragePlan {
    /// The parts of the plan that the shrinker may reduce.
    pub(crate) const PARTS: ShrinkableParts = ShrinkableParts {
        lists: &[],
        options: &[],
        numbers: &[("/steps_max", 0), ("/reserve_bytes", 0)],
        magnitudes: &[],
        pauses: &[],
    };

    pub(crate) fn of_seed(seed: u64) -> Self {
        Self::sample(seed).0
    }

    /// Returns the plan of a seed, and the generator with which its run goes on.
    pub(super) fn sample(seed: u64) -> (Self, SimRng) {
        let mut rng = SimRng::new(seed, 0);
        let has_large_entries = rng.percent(8);
        let plan = Self {
            version: VERSION,
            seed,
            sector_bytes: if has_large_entries { 4_096 } else { rng.pick(&[16, 32, 64, 512]) },
            file_bytes: rng.pick(&[512, 1_024, 2_048, 4_096, 16_384, 262_144]),
            reserve_bytes: rng.pick(&[0, 0, 64, 256]),
            has_large_entries,
            migrates: rng.percent(25),
            interrupts_operations: true,
            fills_disk: true,
            steps_max: STEPS_MAX,
        };
        (plan, rng)
    }

    /// Checks that this build can run the plan.
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        check_version(self.version, VERSION)?;
        if self.sector_bytes.min(self.file_bytes) < BYTES_MIN {
            bail!("sector_bytes and file_bytes must be at least {BYTES_MIN}");
        }
        Ok(())
    }
}
