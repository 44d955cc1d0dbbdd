//! The settings of a mirror run, expanded from its seed.

use std::time::Duration;

use crate::env::net::LinkConfig;
use crate::plan::SimRng;

/// RNG stream of the plan.
const STREAM: u64 = 40_000;
/// RNG stream of the features that the mirror meets.
const FEATURES_STREAM: u64 = 40_002;
/// Duration of the fault phase, which begins when the mirror is created.
pub(super) const CHAOS: Duration = Duration::from_secs(14);
/// The earliest time of a promotion within the fault phase.
const PROMOTION_MS_MIN: u64 = 4_000;

/// The way in which the administrator promotes the mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PromotionKind {
    Planned,
    Forced,
    /// By force, if one planned attempt fails.
    PlannedThenForced,
}

#[derive(Clone, Debug)]
pub(super) struct MirrorPlan {
    pub(super) seed: u64,
    /// The link between the clusters, in each direction. It stays slow and lossy after healing.
    pub(super) link: LinkConfig,
    /// Mean pause between two faults.
    pub(super) fault_pause_ms: u64,
    /// Percentage of the source's messages that have a short TTL.
    pub(super) ttl_percent: u64,
    /// Whether the source is purged before the mirror starts.
    pub(super) purges: bool,
    /// The time in the fault phase at which a topic gets another partition.
    pub(super) growth: Option<Duration>,
    /// The time in the fault phase at which the promotion begins. Without one, it begins when the
    /// mirror has caught up after healing.
    pub(super) promotion: Option<Duration>,
    pub(super) promotion_kind: PromotionKind,
    /// Whether a second fault phase begins with the failback.
    pub(super) has_failback_faults: bool,
    /// The number of shards of each node.
    pub(super) shards: u16,
    /// Whether the nodes run the segment store.
    pub(super) has_segments: bool,
    /// Whether the last topic is compacted.
    pub(super) compacts: bool,
    /// The retention of the last topic, if it is short.
    pub(super) retention_ms: Option<u64>,
    /// Whether transactions write to the source's last topic.
    pub(super) has_transactions: bool,
}

impl MirrorPlan {
    pub(super) fn of_seed(seed: u64) -> Self {
        use PromotionKind::{Forced, Planned, PlannedThenForced};
        let rng = &mut SimRng::new(seed, STREAM);
        let latency_us = rng.log_range(10_000, 120_000);
        let link = LinkConfig {
            tail_permille: rng.pick(&[0, 10, 30]),
            tail_us_max: 2_000_000,
            loss_permille: rng.pick(&[10, 20, 100]),
            bytes_per_ms: rng.pick(&[20, 100, 1_000]),
            ..LinkConfig::reliable((latency_us, latency_us * 5 / 4))
        };
        let mut time = |percent, min_ms| {
            let at = Duration::from_millis(rng.range(min_ms, CHAOS.as_millis() as u64));
            rng.percent(percent).then_some(at)
        };
        let (growth, promotion) = (time(50, 0), time(60, PROMOTION_MS_MIN));
        let features = &mut SimRng::new(seed, FEATURES_STREAM);
        Self {
            seed,
            link,
            fault_pause_ms: rng.log_range(600, 3_000),
            ttl_percent: rng.pick(&[0, 20, 50]),
            purges: rng.percent(50),
            growth,
            promotion,
            promotion_kind: rng.pick(&[Planned, Planned, Forced, Forced, PlannedThenForced]),
            has_failback_faults: rng.percent(50),
            shards: features.range(1, 4) as u16,
            has_segments: features.percent(50),
            compacts: features.percent(40),
            retention_ms: features.percent(30).then(|| features.log_range(1_000, 10_000)),
            has_transactions: features.percent(50),
        }
    }
}
