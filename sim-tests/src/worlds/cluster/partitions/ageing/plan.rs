//! The plan of a run of the ageing world.

use anyhow::bail;
use serde::{Deserialize, Serialize};
use sprawl_core::broker::{ArchiveOptions, ShardOptions};
use sprawl_core::cluster::metadata::FEATURE_LEVEL;
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;

use crate::plan::{ShrinkableParts, SimRng, check_version};
use crate::worlds::cluster::partitions::plan::{ArchivePlan, PartitionsPlan};
use crate::worlds::cluster::small_limits::SmallLimits;

/// The plan format version. Plans of other versions are rejected.
const VERSION: u32 = 1;
const FULL_DAYS: u64 = 365;
const SHORT_DAYS: u64 = 21;
const DAYS_MAX: u64 = 10 * FULL_DAYS;
/// With a shorter retention time, a day has more trims than the budget for writes allows.
const RETENTION_DAYS_MIN: u64 = 2;
/// By this day, the default retention and expiry of an earlier release have passed.
const UPGRADE_DAY: u64 = 11;
const PROBE_ROUNDS: u64 = 24;
const PROBE_ROUNDS_MAX: u64 = 1_000;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AgeingPlan {
    version: u32,
    pub(crate) seed: u64,
    pub(super) days: u64,
    /// The retention time of the topics that have one.
    pub(super) retention_days: u64,
    #[serde(default)]
    pub(super) has_object_store: bool,
    /// The days between two restarts. A restart hides a leak of memory, so some runs have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) restart_days: Option<u64>,
    /// The day until which the cluster stays below feature level 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) upgrade_day: Option<u64>,
    /// The rounds after the last day, in which the node is compared with an exact model.
    #[serde(default)]
    pub(super) probe_rounds: u64,
}

impl AgeingPlan {
    /// The parts of the plan that the shrinker may reduce.
    pub(crate) const PARTS: ShrinkableParts = ShrinkableParts {
        lists: &[],
        options: &[],
        numbers: &[("/days", 1), ("/probe_rounds", 0)],
        magnitudes: &[],
        pauses: &[],
    };

    /// Returns the plan of a seed. Any four consecutive seeds have all combinations of an object
    /// store and restarts. Every third has an upgrade. `calm` leaves out restarts and upgrades.
    pub(crate) fn of_seed(seed: u64, short: bool, calm: bool) -> Self {
        let mut rng = SimRng::new(seed, 0);
        let restarts = seed % 4 < 2 && !calm;
        Self {
            version: VERSION,
            seed,
            days: if short { SHORT_DAYS } else { FULL_DAYS },
            retention_days: rng.range(RETENTION_DAYS_MIN, 7),
            has_object_store: seed.is_multiple_of(2),
            restart_days: restarts.then(|| rng.range(7, 20)),
            upgrade_day: (seed.is_multiple_of(3) && !calm).then_some(UPGRADE_DAY),
            probe_rounds: PROBE_ROUNDS,
        }
    }

    /// Checks that this build can run the plan.
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        check_version(self.version, VERSION)?;
        if !(1..=DAYS_MAX).contains(&self.days) {
            bail!("days must be from 1 to {DAYS_MAX}");
        }
        if !(RETENTION_DAYS_MIN..=DAYS_MAX).contains(&self.retention_days) {
            bail!("retention_days must be from {RETENTION_DAYS_MIN} to {DAYS_MAX}");
        }
        if self.restart_days == Some(0) {
            bail!("restart_days must be at least 1");
        }
        if self.probe_rounds > PROBE_ROUNDS_MAX {
            bail!("probe_rounds must be at most {PROBE_ROUNDS_MAX}");
        }
        Ok(())
    }

    /// Returns the feature level at which the cluster starts.
    pub(super) fn first_level(&self) -> u32 {
        if self.upgrade_day.is_some() { SAFE_DEFAULTS_LEVEL - 1 } else { FEATURE_LEVEL }
    }

    /// Returns the plan of the node, which has the limits and timers of production.
    pub(crate) fn cluster(&self) -> PartitionsPlan {
        let mut plan = PartitionsPlan::of_seed(self.seed, None, true);
        plan.nodes = 1;
        plan.topics.clear();
        plan.subscribes = false;
        plan.limits = SmallLimits::default();
        plan.link_us_max = 200;
        plan.disk_us_max = 2_000;
        // A cache that fills slowly would look like a leak.
        plan.cache_bytes = 1_000;
        plan.checkpoint_entries = ShardOptions::default().checkpoint_entries;
        let options = ArchiveOptions::default();
        plan.archive = self.has_object_store.then_some(ArchivePlan {
            segment_bytes: options.segment_bytes,
            segment_age_ms: options.segment_age.as_millis() as u64,
            keep_ms: options.keep.as_millis() as u64,
            linger_ms: options.linger.as_millis() as u64,
            latency_us_max: 50_000,
            failure_percent: 0,
        });
        plan
    }
}
