//! The plan of a mirror run, expanded from its seed.

use anyhow::bail;
use serde::{Deserialize, Serialize};

use crate::env::net::LinkConfig;
use crate::plan::{ShrinkableParts, SimRng, check_version};
use crate::worlds::cluster::small_limits::SmallLimits;

/// The plan format version. Plans of other versions are rejected.
const VERSION: u32 = 1;
/// RNG stream of the plan.
const STREAM: u64 = 40_000;
/// RNG stream of the features that the mirror meets.
const FEATURES_STREAM: u64 = 40_002;
/// RNG stream of the interruption.
const INTERRUPTION_STREAM: u64 = 40_003;
/// RNG stream of the share of messages with optional attributes.
const ATTRIBUTES_STREAM: u64 = 40_004;
/// Duration of the fault phase, which begins when the mirror is created.
const CHAOS_MS: u64 = 14_000;
/// The earliest time of a promotion within the fault phase.
const PROMOTION_MS_MIN: u64 = 4_000;

/// The way in which the administrator promotes the mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum PromotionKind {
    Planned,
    Forced,
    /// By force, if one planned attempt fails.
    PlannedThenForced,
}

/// The death of a node during a first switchover, and during the failback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Interruption {
    /// The number of changes of both catalogs that precede it, and the time after the last one.
    pub(super) changes: u64,
    pub(super) delay_ms: u64,
    /// Whether it is the node that took the request, instead of any node of both clusters.
    pub(super) kills_asked: bool,
    pub(super) down_ms: u64,
    /// The timeout of the switchover.
    pub(super) timeout_s: u64,
}

impl Interruption {
    fn of_seed(seed: u64) -> Option<Self> {
        let rng = &mut SimRng::new(seed, INTERRUPTION_STREAM);
        rng.percent(75).then(|| Self {
            changes: rng.range(1, 4),
            delay_ms: rng.log_range(1, 1_000) - 1,
            kills_asked: rng.percent(60),
            down_ms: rng.log_range(200, 15_000),
            timeout_s: rng.pick(&[2, 5, 30]),
        })
    }
}

/// The plan of a mirror run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MirrorPlan {
    version: u32,
    pub(crate) seed: u64,
    /// The link between the clusters, in each direction. It stays slow and lossy after healing.
    pub(super) link: LinkConfig,
    /// Mean pause between two faults.
    pub(super) fault_pause_ms: u64,
    /// Percentage of the source's messages that have a short TTL.
    #[serde(default)]
    pub(super) ttl_percent: u64,
    /// Percentage of the source's messages that have a delay, and of all that have a content type.
    #[serde(default)]
    pub(super) attribute_percent: u64,
    /// Whether the source is purged before the mirror starts.
    #[serde(default)]
    pub(super) purges: bool,
    /// The time in the fault phase at which a topic gets another partition.
    pub(super) growth_ms: Option<u64>,
    /// The time in the fault phase at which the promotion begins. Without one, it begins when the
    /// mirror has caught up after healing.
    pub(super) promotion_ms: Option<u64>,
    pub(super) promotion_kind: PromotionKind,
    pub(super) interruption: Option<Interruption>,
    /// Whether a second fault phase begins with the failback.
    #[serde(default)]
    pub(super) has_failback_faults: bool,
    /// Duration of each fault phase.
    pub(super) chaos_ms: u64,
    /// The positions, within a fault phase, of the faults that take effect. The faults themselves
    /// are drawn during the run, because they depend on which machines are up.
    pub(crate) faults: Vec<u64>,
    /// The number of shards of each node.
    pub(super) shards: u16,
    /// Whether the nodes run the segment store.
    #[serde(default)]
    pub(super) has_segments: bool,
    /// Whether the last topic is compacted.
    #[serde(default)]
    pub(super) compacts: bool,
    /// The retention of the last topic, if it is short.
    pub(super) retention_ms: Option<u64>,
    /// Whether transactions write to the source's last topic.
    #[serde(default)]
    pub(super) has_transactions: bool,
    /// Whether a subscription of the source acknowledges messages. Every seed sets it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_consumer: bool,
    /// Whether a client of the target uses a copied subscription. It needs a promotion after
    /// healing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_local_consumer: bool,
    /// The time in the fault phase at which a purge of the last topic overtakes the mirror. It
    /// needs a short retention, and a promotion after healing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) overtaken_ms: Option<u64>,
    /// Whether the victim of an interruption is first cut off, while the source rebalances.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) diverges: bool,
    /// The limits of the nodes that are smaller than in production.
    #[serde(default, skip_serializing_if = "SmallLimits::is_empty")]
    pub(super) limits: SmallLimits,
}

impl MirrorPlan {
    /// The parts of the plan that the shrinker may reduce.
    pub(crate) const PARTS: ShrinkableParts = ShrinkableParts {
        lists: &[("/faults", 0)],
        options: &[],
        numbers: &[
            ("/shards", 1),
            ("/link/tail_permille", 0),
            ("/link/loss_permille", 0),
            ("/promotion_ms", 0),
        ],
        magnitudes: &[],
        pauses: &[],
    };

    pub(crate) fn of_seed(seed: u64) -> Self {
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
            let at = rng.range(min_ms, CHAOS_MS);
            rng.percent(percent).then_some(at)
        };
        let growth_ms = time(50, 0);
        let promotion_ms = time(60, PROMOTION_MS_MIN);
        let features = &mut SimRng::new(seed, FEATURES_STREAM);
        let fault_pause_ms = rng.log_range(600, 3_000);
        let mut plan = Self {
            version: VERSION,
            seed,
            link,
            fault_pause_ms,
            ttl_percent: rng.pick(&[0, 20, 50]),
            attribute_percent: SimRng::new(seed, ATTRIBUTES_STREAM).pick(&[0, 10, 20, 50]),
            purges: rng.percent(50),
            growth_ms,
            promotion_ms,
            promotion_kind: rng.pick(&[Planned, Planned, Forced, Forced, PlannedThenForced]),
            interruption: None,
            has_failback_faults: rng.percent(50),
            shards: features.range(1, 4) as u16,
            has_segments: features.percent(50),
            compacts: features.percent(40),
            // Longer than any outage, because a mirror stops if its source removes what it lacks.
            retention_ms: features
                .percent(30)
                .then(|| CHAOS_MS + features.log_range(1_000, 10_000)),
            has_transactions: features.percent(50),
            has_consumer: true,
            has_local_consumer: promotion_ms.is_none(),
            overtaken_ms: None,
            diverges: features.percent(50),
            limits: SmallLimits::of_mirror(seed),
            chaos_ms: CHAOS_MS,
            // More than twice as many as a phase draws on average.
            faults: (0..2 * CHAOS_MS / fault_pause_ms + 10).collect(),
        };
        if plan.promotion_ms.is_none() && features.percent(50) {
            plan.overtaken_ms = Some(features.range(0, CHAOS_MS / 2));
            plan.retention_ms = plan.retention_ms.or(Some(4 * CHAOS_MS));
        }
        let interruption =
            if plan.promotion_kind == Forced { None } else { Interruption::of_seed(seed) };
        Self { interruption, ..plan }
    }

    /// Checks that this build can run the plan.
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        check_version(self.version, VERSION)?;
        if self.fault_pause_ms == 0 || self.shards == 0 {
            bail!("fault_pause_ms and shards must be at least 1");
        }
        Ok(())
    }
}
