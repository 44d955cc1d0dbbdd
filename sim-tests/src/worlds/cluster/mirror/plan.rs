//! The plan of a mirror run, expanded from its seed.

use anyhow::bail;
use serde::{Deserialize, Serialize};

use crate::env::net::LinkConfig;
use crate::plan::{ShrinkableParts, SimRng, check_version};
use crate::worlds::cluster::small_limits::SmallLimits;
use crate::worlds::cluster::steps::draw_size;

/// The plan format version. Plans of other versions are rejected.
const VERSION: u32 = 1;
/// RNG stream of the plan.
const STREAM: u64 = 40_000;
/// RNG stream of the features that the mirror meets.
const FEATURES_STREAM: u64 = 40_002;
/// RNG streams of the interruptions of the switchover and of the failback, and of the sizes.
const INTERRUPTION_STREAM: u64 = 40_003;
const FAILBACK_STREAM: u64 = 40_005;
const SIZES_STREAM: u64 = 40_006;
/// RNG stream of the share of messages with optional attributes.
const ATTRIBUTES_STREAM: u64 = 40_004;
/// RNG streams of the resizes, and of the changes of the source during a switchover.
const RESIZES_STREAM: u64 = 40_010;
const CHANGES_STREAM: u64 = 40_011;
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

/// A step of a switchover or of a failback.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Step {
    /// The request is on its way, and the clusters are compared.
    Request,
    /// The catalog has recorded the operation.
    #[default]
    Record,
    /// No cluster is writable, and the last or the diverged messages are copied.
    Copy,
    /// The switchover is committed or given up, or the failback has stored its mirror.
    Decision,
    /// The first topic has its new writer.
    Handover,
}

/// The thing that fails at a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Fault {
    #[default]
    Node,
    /// The link between the clusters.
    Link,
    /// All nodes of the victim's cluster.
    Cluster,
}

/// A request of an administrator during a switchover or a failback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Administration {
    /// The same operation again.
    Repeat,
    /// A pause of the mirror, which rolls a switchover back.
    Cancel,
    ChangeMirror,
    /// These four change the cluster from which the operation copies.
    ChangeTopic,
    Grow,
    CreateTopic,
    Subscribe,
}

/// Draws a step for each kind of change. `Copy` spans most of the steps of the product.
fn sample_source_changes(rng: &mut SimRng) -> Vec<(Step, Administration)> {
    use Administration::{ChangeTopic, CreateTopic, Grow, Subscribe};
    let others = [Step::Request, Step::Record, Step::Decision, Step::Handover];
    let mut changes = Vec::new();
    for change in [ChangeTopic, Grow, CreateTopic, Subscribe] {
        let step = if rng.percent(50) { Step::Copy } else { rng.pick(&others) };
        changes.push((step, change));
    }
    changes
}

/// The fault and the administration during a first switchover, or during the failback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Interruption {
    /// The step of the fault, and the time after the start of that step.
    #[serde(default)]
    pub(super) step: Step,
    pub(super) delay_ms: u64,
    #[serde(default)]
    pub(super) fault: Fault,
    /// Whether the victim is the node that took the request, instead of any node of both clusters.
    pub(super) kills_asked: bool,
    pub(super) down_ms: u64,
    /// The timeout of a switchover.
    pub(super) timeout_s: u64,
    pub(super) administration: Option<(Step, Administration)>,
}

impl Interruption {
    fn sample(rng: &mut SimRng, may_cancel: bool) -> Option<Self> {
        use Administration::{Cancel, ChangeMirror, ChangeTopic, CreateTopic, Grow, Repeat};
        let steps = [Step::Request, Step::Record, Step::Copy, Step::Decision, Step::Handover];
        let step = rng.pick(&steps);
        // The last two steps need no round trip between the clusters.
        let step_ms = if matches!(step, Step::Decision | Step::Handover) { 20 } else { 1_000 };
        let cancel = if may_cancel { Cancel } else { Repeat };
        let request = rng.pick(&[Repeat, cancel, ChangeMirror, ChangeTopic, Grow, CreateTopic]);
        let administration = (rng.pick(&steps), request);
        rng.percent(85).then(|| Self {
            step,
            delay_ms: rng.log_range(1, step_ms) - 1,
            fault: rng.pick(&[Fault::Node, Fault::Node, Fault::Node, Fault::Link, Fault::Cluster]),
            kills_asked: rng.percent(60),
            down_ms: rng.log_range(200, 15_000),
            timeout_s: rng.pick(&[2, 5, 30]),
            administration: rng.percent(70).then_some(administration),
        })
    }
}

/// The amounts that the mirror has to copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Sizes {
    /// The initial number of partitions of the first topic. The last topic has one.
    pub(super) partitions: u32,
    /// The time for which the source is written before the mirror exists.
    pub(super) backlog_ms: u64,
    /// The number of requests after which the source's publishers stop, if they do.
    pub(super) publishes_max: Option<u64>,
}

impl Default for Sizes {
    fn default() -> Self {
        Self { partitions: 2, backlog_ms: 2_000, publishes_max: None }
    }
}

impl Sizes {
    fn sample(rng: &mut SimRng) -> Self {
        let backlog_ms = rng.range(500, 3_000);
        Self {
            partitions: rng.pick(&[1, 2, 2, 3]),
            backlog_ms: if rng.percent(20) { 0 } else { backlog_ms },
            publishes_max: rng.percent(15).then(|| draw_size(rng, 5)),
        }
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
    /// Mean pause between two further resizes of that topic. With one, it also gets keyed messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) resize_pause_ms: Option<u64>,
    /// The time in the fault phase at which the promotion begins. Without one, it begins when the
    /// mirror has caught up after healing.
    pub(super) promotion_ms: Option<u64>,
    pub(super) promotion_kind: PromotionKind,
    pub(super) interruption: Option<Interruption>,
    /// The changes of the source during a switchover without faults. They need a planned promotion
    /// after healing, and no interruption.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) source_changes: Vec<(Step, Administration)>,
    pub(super) failback_interruption: Option<Interruption>,
    /// Whether the failback discards the diverged messages, instead of keeping them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) discards: bool,
    #[serde(default)]
    pub(super) sizes: Sizes,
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
    /// The memory limit of each node, in bytes. With one, the nodes come under pressure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) memory_limit: Option<usize>,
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
        let failback = &mut SimRng::new(seed, FAILBACK_STREAM);
        let mut plan = Self {
            version: VERSION,
            seed,
            link,
            fault_pause_ms,
            ttl_percent: rng.pick(&[0, 20, 50]),
            attribute_percent: SimRng::new(seed, ATTRIBUTES_STREAM).pick(&[0, 10, 20, 50]),
            purges: rng.percent(50),
            growth_ms,
            resize_pause_ms: None,
            promotion_ms,
            promotion_kind: rng.pick(&[Planned, Planned, Forced, Forced, PlannedThenForced]),
            interruption: None,
            source_changes: Vec::new(),
            failback_interruption: Interruption::sample(failback, false),
            discards: failback.percent(25),
            sizes: Sizes::sample(&mut SimRng::new(seed, SIZES_STREAM)),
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
            memory_limit: super::memory::limit_of_seed(seed),
            chaos_ms: CHAOS_MS,
            // More than twice as many as a phase draws on average.
            faults: (0..2 * CHAOS_MS / fault_pause_ms + 10).collect(),
        };
        if plan.sizes.publishes_max.is_some() {
            plan.has_transactions = false;
        } else if plan.promotion_ms.is_none() && features.percent(50) {
            plan.overtaken_ms = Some(features.range(0, CHAOS_MS / 2));
            plan.retention_ms = plan.retention_ms.or(Some(4 * CHAOS_MS));
        }
        let resizes = &mut SimRng::new(seed, RESIZES_STREAM);
        if plan.sizes.publishes_max.is_none() && resizes.percent(60) {
            plan.resize_pause_ms = Some(resizes.log_range(700, 3_000));
        }
        let changes = &mut SimRng::new(seed, CHANGES_STREAM);
        if plan.promotion_ms.is_none() && changes.percent(60) {
            plan.promotion_kind = Planned;
            plan.source_changes = sample_source_changes(changes);
        } else if plan.promotion_kind != Forced {
            let rng = &mut SimRng::new(seed, INTERRUPTION_STREAM);
            plan.interruption = Interruption::sample(rng, true);
        }
        plan
    }

    /// Checks that this build can run the plan.
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        check_version(self.version, VERSION)?;
        if self.fault_pause_ms == 0 || self.shards == 0 || self.sizes.partitions == 0 {
            bail!("fault_pause_ms, shards and partitions must be at least 1");
        }
        Ok(())
    }
}
