//! The object store settings and faults of a plan.

use serde::Deserialize;
use serde::Serialize;

use super::SimRng;

/// Percentage of runs that have an object store.
const OBJECT_STORE_PERCENT: u64 = 40;

/// Upper bound of a local retention that is short enough for reads to reach the object store early
/// in a run.
const SHORT_LOCAL_RETENTION_MS: u64 = 1_000;

/// The archive settings of a run, and the faults of its object store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ObjectStorePlan {
    /// Size of a full segment, and the age at which a partly filled segment is uploaded.
    pub(crate) segment_bytes: u64,
    pub(crate) segment_age_ms: u64,
    /// Local retention of uploaded data, and the delay before unreferenced objects are deleted.
    pub(crate) keep_ms: u64,
    pub(crate) linger_ms: u64,
    /// Maximum request latency.
    pub(crate) answer_us_max: u64,
    /// Failed requests per thousand. A failed request may still take effect.
    pub(crate) fail_permille: u64,
    /// Outages, as start time and duration.
    pub(crate) away_ms: Vec<(u64, u64)>,
    /// Segments per thousand that are deleted externally right after they are first read back.
    #[serde(default)]
    pub(crate) lost_permille: u64,
    /// Percentage of processes that see a different store from a random time until healing, as with
    /// an unmounted directory or a wrong setting.
    #[serde(default)]
    pub(crate) astray_percent: u64,
}

impl ObjectStorePlan {
    /// Samples the object store of a run, or returns `None` if the run has none. `calm` leaves all
    /// faults out. The local retention is at most `keep_ms_max`.
    pub(crate) fn sample(
        rng: &mut SimRng,
        calm: bool,
        chaos_ms: u64,
        keep_ms_max: u64,
    ) -> Option<Self> {
        if !rng.percent(OBJECT_STORE_PERCENT) {
            return None;
        }
        let mut plan = Self {
            segment_bytes: rng.log_range(500, 20_000),
            segment_age_ms: rng.log_range(500, 20_000),
            keep_ms: rng.pick(&[0, 0, 0, 0, 1_000, 1_000, 1_000, keep_ms_max]),
            linger_ms: rng.log_range(1_000, 20_000),
            answer_us_max: rng.log_range(1_000, 500_000),
            fail_permille: rng.pick(&[0, 20, 300]),
            away_ms: Vec::new(),
            lost_permille: 0,
            astray_percent: 0,
        };
        if calm {
            plan.fail_permille = 0;
        } else if rng.percent(50) {
            let times = rng.range(1, 3);
            let outage = |rng: &mut SimRng| (rng.range(0, chaos_ms), rng.log_range(500, 20_000));
            plan.away_ms = (0..times).map(|_| outage(rng)).collect();
        }
        // With a long local retention, no node would notice a lost object before the run ends.
        if !calm && plan.keep_ms <= SHORT_LOCAL_RETENTION_MS {
            plan.lost_permille = rng.pick(&[0, 0, 100]);
        }
        if !calm {
            plan.astray_percent = rng.pick(&[0, 0, 30]);
        }
        Some(plan)
    }

    /// Divides the upload age, the deletion delay and the outages by `factor`, for a short plan.
    pub(crate) fn compress(&mut self, factor: u64) {
        self.segment_age_ms = (self.segment_age_ms / factor).max(500);
        self.linger_ms = (self.linger_ms / factor).max(1_000);
        for (at_ms, for_ms) in &mut self.away_ms {
            *at_ms /= factor;
            *for_ms /= factor;
        }
    }
}
