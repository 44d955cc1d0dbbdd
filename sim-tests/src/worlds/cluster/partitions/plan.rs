//! The plan of a run of the partitions world.

use anyhow::bail;
use serde::{Deserialize, Serialize};
use sprawl_core::ids::TopicName;

use super::tasks::TaskPlan;
use crate::coverage::marks::PARTITION_MARKS;
use crate::limits::Limit;
use crate::plan::{ShrinkableParts, SimRng, check_version};
use crate::worlds::cluster::aimed::AimedFault;
use crate::worlds::cluster::small_limits::SmallLimits;

/// The plan format version. Plans of other versions are rejected.
const VERSION: u32 = 1;
pub(crate) const NODES_MIN: usize = 3;
/// A set of nodes is one bit for each.
const NODES_MAX: usize = 64;
/// The replication factors of the topics.
pub(super) const REPLICAS_MIN: u32 = 3;
pub(super) const REPLICAS_MAX: u32 = 5;
/// The duration of the fault phase.
const CHAOS_MS: u64 = 10_000;

/// The plan of a run of the partitions world.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PartitionsPlan {
    version: u32,
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    /// The topics, of one partition each.
    pub(super) topics: Vec<TopicPlan>,
    /// The mean pause between two operations of the clients.
    pub(super) pause_ms: u64,
    /// Whether a subscription consumes the topics.
    #[serde(default)]
    pub(super) subscribes: bool,
    /// Whether some messages come from writers.
    #[serde(default)]
    pub(super) has_writers: bool,
    /// Whether a group with one member consumes the topics.
    #[serde(default)]
    pub(super) has_member: bool,
    /// Whether some messages have generated ids, which their writers send in lanes.
    #[serde(default)]
    pub(super) has_lanes: bool,
    pub(super) link_us_max: u64,
    pub(super) disk_us_max: u64,
    /// The share of replication messages that are lost. As many are repeated much later.
    #[serde(default)]
    pub(super) loss_permille: u64,
    /// The options of the shards, as in a cluster plan.
    pub(super) cache_bytes: usize,
    pub(super) checkpoint_entries: u64,
    pub(super) newest_first_bytes: u64,
    pub(super) older_bytes: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) archive: Option<ArchivePlan>,
    #[serde(default, skip_serializing_if = "SmallLimits::is_empty")]
    pub(super) limits: SmallLimits,
    pub(crate) chaos_ms: u64,
    pub(crate) faults: Vec<Fault>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) aimed: Vec<AimedFault>,
    /// The workload of a task world, which replaces the topics and their clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tasks: Option<TaskPlan>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TopicPlan {
    pub(super) replication: u32,
    /// Whether a message is acknowledged once it is replicated, before it is synced.
    #[serde(default)]
    pub(super) acknowledges_early: bool,
    /// Whether the minimum ISR is one.
    #[serde(default)]
    pub(super) commits_alone: bool,
}

/// The settings of tiering, and the quality of the object store.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ArchivePlan {
    pub(super) segment_bytes: u64,
    pub(super) segment_age_ms: u64,
    pub(super) keep_ms: u64,
    pub(super) linger_ms: u64,
    pub(super) latency_us_max: u64,
    /// The share of operations that take effect, but report a failure.
    #[serde(default)]
    pub(super) failure_percent: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Fault {
    pub(crate) at_ms: u64,
    pub(crate) what: FaultKind,
}

/// A fault, or an action of an administrator. `node` and `topic` count modulo their number.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum FaultKind {
    /// Processes are killed, or their machines lose power. `nodes` has a bit for each.
    Crash {
        nodes: u64,
        power: bool,
        down_ms: u64,
    },
    /// A process hands over its leaderships, syncs its disk and exits.
    Stop {
        node: usize,
        down_ms: u64,
    },
    Pause {
        node: usize,
        for_ms: u64,
    },
    Isolate {
        node: usize,
        for_ms: u64,
    },
    /// A topic's leader is isolated, and then gets writes that it cannot replicate.
    Strand {
        topic: usize,
        writes: u64,
        for_ms: u64,
    },
    /// One direction of a link is cut.
    Cut {
        from: usize,
        to: usize,
        for_ms: u64,
    },
    /// A disk neither syncs nor reads.
    Stall {
        node: usize,
        for_ms: u64,
    },
    /// Nodes do not learn that the newest metadata changes have committed, unless they lead the
    /// metadata log. `nodes` has a bit for each.
    StaleViews {
        nodes: u64,
        changes: usize,
        for_ms: u64,
    },
    /// Some committed entries are corrupted, each on all replicas but one.
    Damage {
        topic: usize,
        entries: u64,
    },
    /// The scrubbers find all corrupt entries.
    Scrub,
    /// A node restarts with an empty disk.
    Wipe {
        node: usize,
        down_ms: u64,
    },
    /// The controller gives a partition to another ISR member.
    Lead {
        topic: usize,
        node: usize,
    },
    /// A topic's replication factor changes.
    Replicate {
        topic: usize,
        factor: u32,
    },
    /// The older messages of a topic are deleted.
    Purge {
        topic: usize,
    },
}

type Condition = fn(&PartitionsPlan) -> bool;

/// The named conditions on plans, other than those of the fault classes.
pub(crate) const CONDITIONS: &[(&str, Condition)] = &[
    ("mixed-groups", |plan| plan.tasks.as_ref().is_some_and(TaskPlan::has_rolling_members)),
    ("share-fetches", |plan| plan.tasks.as_ref().is_some_and(TaskPlan::has_share_fetches)),
    ("object-store", |plan| plan.archive.is_some()),
    ("no-object-store", |plan| plan.archive.is_none()),
    ("early-answers", |plan| plan.topics.iter().any(|topic| topic.acknowledges_early)),
    ("repair", |plan| plan.faults.iter().any(|it| matches!(it.what, FaultKind::Damage { .. }))),
    ("stale-tail", |plan| plan.faults.iter().any(|it| matches!(it.what, FaultKind::Strand { .. }))),
    ("group-member", |plan| plan.has_member),
    ("lanes", |plan| plan.has_lanes),
    ("shrinks-while-damaged", PartitionsPlan::shrinks_while_damaged),
    ("shrinks-before-a-wipe", PartitionsPlan::shrinks_before_a_wipe),
    ("small-limits", |plan| !plan.limits.is_empty()),
    ("stepwise-commits", |plan| plan.limits.has(Limit::TransactionOffsets)),
    ("offset-floors", |plan| plan.limits.has(Limit::RewrittenOffsetBytes)),
    ("aimed", |plan| !plan.aimed.is_empty()),
];

impl PartitionsPlan {
    /// The parts of the plan that the shrinker may reduce.
    pub(crate) const PARTS: ShrinkableParts = ShrinkableParts {
        lists: &[("/faults", 0), ("/aimed", 0), ("/limits", 0), ("/topics", 1)],
        options: &[],
        numbers: &[("/nodes", NODES_MIN as u64)],
        magnitudes: &["/faults", "/aimed"],
        pauses: &["/pause_ms"],
    };

    /// Returns the plan of a seed. `nodes` overrides its size, and `calm` leaves all faults out.
    pub(crate) fn of_seed(seed: u64, nodes: Option<usize>, calm: bool) -> Self {
        let mut rng = SimRng::new(seed, 0);
        let nodes = nodes.unwrap_or(rng.pick(&[3, 3, 3, 4, 4, 5]));
        let mut plan = Self {
            version: VERSION,
            seed,
            nodes,
            topics: (0..rng.pick(&[1, 1, 2, 3])).map(|_| TopicPlan::sample(&mut rng)).collect(),
            pause_ms: rng.log_range(30, 300),
            subscribes: rng.percent(50),
            has_writers: false,
            has_member: false,
            has_lanes: false,
            link_us_max: rng.log_range(200, 20_000),
            disk_us_max: rng.log_range(200, 100_000),
            loss_permille: 0,
            cache_bytes: rng.pick(&[1, 1_000, 1 << 20]),
            checkpoint_entries: rng.pick(&[1, 10, 50, 4_096]),
            newest_first_bytes: rng.pick(&[0, 0, 4 << 20]),
            older_bytes: rng.pick(&[300, 1_000, 1 << 20]),
            archive: rng.percent(35).then(|| ArchivePlan::sample(&mut rng, calm)),
            limits: SmallLimits::default(),
            chaos_ms: CHAOS_MS,
            faults: Vec::new(),
            aimed: Vec::new(),
            tasks: None,
        };
        if rng.percent(40) {
            plan.limits = SmallLimits::of_seed(seed, nodes as u64);
        }
        if !calm {
            plan.loss_permille = rng.pick(&[0, 0, 10, 50]);
            plan.faults = sample_faults(&mut rng, nodes);
            plan.aimed = AimedFault::sample(seed, PARTITION_MARKS);
        }
        plan
    }

    /// Checks that this build can run the plan.
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        check_version(self.version, VERSION)?;
        if !(NODES_MIN..=NODES_MAX).contains(&self.nodes) {
            bail!("nodes must be from {NODES_MIN} to {NODES_MAX}");
        }
        if let Some(tasks) = &self.tasks {
            tasks.validate(self)?;
        } else if self.topics.is_empty() {
            bail!("topics must list at least one topic");
        }
        if self.has_member && !self.can_have_member() {
            bail!("a plan with has_member takes no archive and no tasks");
        }
        self.check_ranges()?;
        self.aimed.iter().try_for_each(AimedFault::validate)
    }

    /// Whether a damaged topic's replication factor is lowered while a node is isolated.
    fn shrinks_while_damaged(&self) -> bool {
        let mut damaged = Vec::new();
        let mut isolated_until_ms = 0;
        for Fault { at_ms, what } in &self.faults {
            match *what {
                FaultKind::Damage { topic, .. } => damaged.push(topic % self.topics.len()),
                // A shorter isolation does not get the node marked as down.
                FaultKind::Isolate { for_ms: for_ms @ 2_000.., .. } => {
                    isolated_until_ms = at_ms + for_ms
                }
                FaultKind::Replicate { topic, factor } => {
                    let topic = topic % self.topics.len();
                    let replicas = self.topics[topic].replication.min(self.nodes as u32);
                    if factor < replicas && damaged.contains(&topic) && *at_ms < isolated_until_ms {
                        return true;
                    }
                }
                _ => {}
            }
        }
        false
    }

    /// Whether a change of the replication factor is directly followed by the loss of a disk.
    fn shrinks_before_a_wipe(&self) -> bool {
        self.faults.windows(2).any(|pair| {
            matches!(pair[0].what, FaultKind::Replicate { factor: REPLICAS_MIN, .. })
                && matches!(pair[1].what, FaultKind::Wipe { .. })
        })
    }

    pub(super) fn topic(&self, number: usize) -> TopicName {
        format!("mail.{}", number % self.topics.len()).parse().expect("the topic name is valid")
    }

    pub(super) fn topic_names(&self) -> Vec<TopicName> {
        (0..self.topics.len()).map(|number| self.topic(number)).collect()
    }
}

impl TopicPlan {
    fn sample(rng: &mut SimRng) -> Self {
        Self {
            replication: rng.pick(&[3, 3, 3, 4, 5]),
            acknowledges_early: rng.percent(35),
            commits_alone: rng.percent(15),
        }
    }
}

impl ArchivePlan {
    fn sample(rng: &mut SimRng, calm: bool) -> Self {
        Self {
            segment_bytes: rng.log_range(500, 5_000),
            segment_age_ms: rng.log_range(500, 5_000),
            keep_ms: rng.pick(&[0, 0, 1_000]),
            linger_ms: rng.log_range(1_000, 5_000),
            latency_us_max: rng.log_range(1_000, 300_000),
            failure_percent: if calm { 0 } else { rng.pick(&[0, 2, 30]) },
        }
    }
}

impl FaultKind {
    /// Returns the class under which the summary counts the fault.
    pub(crate) fn class(&self) -> &'static str {
        match self {
            Self::Crash { power: false, .. } => "crash",
            Self::Crash { power: true, .. } => "power failure",
            Self::Stop { .. } => "shutdown",
            Self::Pause { .. } => "pause",
            Self::Isolate { .. } => "isolation",
            Self::Strand { .. } => "stranded leader",
            Self::Cut { .. } => "cut link",
            Self::Stall { .. } => "disk stall",
            Self::StaleViews { .. } => "stale views",
            Self::Damage { .. } => "damage",
            Self::Scrub => "scrub",
            Self::Wipe { .. } => "wipe",
            Self::Lead { .. } => "leader move",
            Self::Replicate { .. } => "replication change",
            Self::Purge { .. } => "purge",
        }
    }

    /// Samples one fault of each kind.
    fn sample_each(rng: &mut SimRng, nodes: usize) -> [Self; 14] {
        let node = rng.range(0, nodes as u64 - 1) as usize;
        let other = node + rng.range(1, nodes as u64 - 1) as usize;
        let everyone = all_of(nodes);
        let topic = rng.range(0, 5) as usize;
        let power = rng.percent(60);
        let down_ms = rng.log_range(20, 6_000);
        let for_ms = rng.range(100, 4_000);
        [
            Self::Crash { nodes: 1 << node, power, down_ms },
            Self::Crash { nodes: rng.range(1, everyone), power, down_ms },
            Self::Crash { nodes: everyone, power, down_ms: down_ms / 4 },
            Self::Stop { node, down_ms },
            Self::Pause { node, for_ms },
            Self::Isolate { node, for_ms },
            Self::Cut { from: node, to: other % nodes, for_ms },
            Self::Stall { node, for_ms },
            Self::Damage { topic, entries: rng.range(1, 6) },
            Self::Scrub,
            Self::Wipe { node, down_ms },
            Self::Lead { topic, node },
            Self::Replicate { topic, factor: rng.pick(&[3, 3, 4, 5]) },
            Self::Purge { topic },
        ]
    }
}

/// Returns the set of all nodes.
pub(super) fn all_of(nodes: usize) -> u64 {
    u64::MAX >> (NODES_MAX - nodes)
}

/// Samples faults of a few kinds, so that a run meets each of those several times.
fn sample_faults(rng: &mut SimRng, nodes: usize) -> Vec<Fault> {
    let kind_count = FaultKind::sample_each(rng, nodes).len();
    let mut kinds = rng.shuffled(0..kind_count);
    kinds.truncate(rng.range(2, 8) as usize);
    let mut faults = Vec::new();
    for _ in 0..rng.range(4, 16) {
        let what = FaultKind::sample_each(rng, nodes)[rng.pick(&kinds)].clone();
        let at_ms = rng.range(1_000, CHAOS_MS);
        let is_damage = matches!(what, FaultKind::Damage { .. });
        faults.push(Fault { at_ms, what });
        // Then every recovery meets the damage, and no replica can lead before its repair.
        if is_damage && rng.percent(25) {
            let what = FaultKind::Crash { nodes: all_of(nodes), power: true, down_ms: 200 };
            faults.push(Fault { at_ms, what });
        }
    }
    faults.sort_by_key(|fault| fault.at_ms);
    faults
}
