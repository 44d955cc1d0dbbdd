//! The settings with which nodes run the production segment store instead of the model disk.

use anyhow::bail;
use serde::{Deserialize, Serialize};
use sprawl_io::storage::segments::MARKER_BYTES;

use super::SimRng;

const STREAM: u64 = 18_300;

/// The sizes and the timing of a node's segment store.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SegmentsPlan {
    /// The size at which a segment file is full.
    pub(crate) file_bytes: u64,
    /// The unit in which a power failure keeps or loses unsynced writes.
    pub(crate) sector_bytes: usize,
    /// The mean time between two passes of the cleaner, besides those that the node requests.
    pub(crate) cleaner_pause_ms: u64,
    /// The share of locks and disk operations before which a thread is preempted.
    pub(crate) preempted_permille: u64,
}

impl SegmentsPlan {
    pub(crate) fn of_seed(seed: u64) -> Self {
        let mut rng = SimRng::new(seed, STREAM);
        Self {
            file_bytes: rng.log_range(4 << 10, 256 << 10),
            sector_bytes: rng.pick(&[16, 32, 64, 512]),
            cleaner_pause_ms: rng.log_range(1_000, 10_000),
            preempted_permille: rng.pick(&[5, 20, 60]),
        }
    }

    pub(crate) fn validate(self) -> anyhow::Result<()> {
        if self.sector_bytes < MARKER_BYTES {
            bail!("sector_bytes must be at least {MARKER_BYTES}");
        }
        Ok(())
    }
}
