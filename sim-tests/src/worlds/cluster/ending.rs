//! The final scenario of a run. Together these scenarios cost more than the fault phase, and they
//! differ little between seeds, so a seed that chooses its features draws only one.

use serde::{Deserialize, Serialize};

use super::final_checks::LOCAL_RETENTION_MIN;
use super::messaging::TOPICS;
use super::plan::ClusterPlan;
use super::recovery::RecoveryKind;
use crate::plan::SimRng;

/// RNG stream that selects the scenario.
const STREAM: u64 = 17_100;
/// Fewest requests that a publisher has time for during the faults, on average.
const REQUESTS_MIN: u64 = 30;

/// A scenario for the healed cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Ending {
    Idle,
    Goodput,
    ControllerCrash,
    Shutdown,
    ClonedDirectory,
    LossOfAThird,
    FullDisk,
    Restore,
}

impl ClusterPlan {
    /// Moves the run's work from its end into its fault phase.
    pub(crate) fn with_one_ending(mut self) -> Self {
        let mut endings = vec![Ending::Idle, Ending::ClonedDirectory];
        if self.starts_ms.len() >= 2 {
            endings.extend([Ending::Goodput, Ending::Shutdown]);
        }
        if self.starts_ms.len() >= 3 {
            endings.extend([Ending::ControllerCrash, Ending::LossOfAThird]);
        }
        // Fewer plans allow these, so they have more weight.
        if self.bucket.is_some() {
            endings.extend([Ending::Restore; 3]);
        }
        if self.allows_full_disk() {
            endings.extend([Ending::FullDisk; 3]);
        }
        self.ending = Some(SimRng::new(self.seed, STREAM).pick(&endings));
        self.recovery = RecoveryKind::of_seed(self.seed);
        self.defers_faults = true;
        // The other scenarios would have published most of what the subscribers get.
        self.pause_ms = self.pause_ms.min(self.chaos_ms / REQUESTS_MIN);
        if let Some(first) = self.subscribers.first_mut() {
            first.topics = (0..TOPICS).collect();
            first.at_ms = 0;
            first.max = first.max.max(20);
        }
        self
    }

    pub(super) fn ends_with(&self, ending: Ending) -> bool {
        self.ending.is_none_or(|own| own == ending)
    }

    /// Whether archived data stays on the disks for long enough for [`Ending::FullDisk`].
    pub(super) fn allows_full_disk(&self) -> bool {
        let Some(bucket) = &self.bucket else { return false };
        u128::from(bucket.keep_ms) >= LOCAL_RETENTION_MIN.as_millis()
    }
}
