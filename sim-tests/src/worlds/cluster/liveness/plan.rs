//! The lasting faults of a `--liveness` plan.

use serde::{Deserialize, Serialize};

use crate::limits::Limit;
use crate::plan::SimRng;
use crate::worlds::cluster::plan::ClusterPlan;
use crate::worlds::cluster::small_limits::LOSSY_LINK_PERMILLE;

/// RNG stream of the lasting faults.
const STREAM: u64 = 19_500;
/// The shortest transaction timeout that suffices over lossy, relayed links.
const RELAYED_TIMEOUT_MS: u64 = 8_000;

/// A fault that stays after the others have healed. Each number selects among the possible targets.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum LastingFault {
    /// A process is killed, or with `power` its machine loses power.
    Dead { node: u64, power: bool },
    /// A process is paused.
    Paused { node: u64 },
    /// A node receives nothing from the others.
    Deaf { node: u64 },
    /// A node sends nothing to the others.
    Mute { node: u64 },
    /// Up to `size` nodes reach only each other.
    Minority { node: u64, size: u64 },
    /// The link between two nodes is broken, in one direction or both.
    Link { node: u64, other: u64, one_way: bool },
    /// The leader of a partition is cut from its followers.
    CutLeader { pick: u64 },
    /// The metadata leader is cut from the other voters.
    CutController,
    /// About half of all links are broken, some in one direction only.
    Ragged { draw: u64 },
}

impl LastingFault {
    /// Whether the fault takes nodes out of the healthy majority.
    pub(super) fn removes_nodes(&self) -> bool {
        match self {
            Self::Dead { .. }
            | Self::Paused { .. }
            | Self::Deaf { .. }
            | Self::Mute { .. }
            | Self::Minority { .. } => true,
            Self::Link { .. }
            | Self::CutLeader { .. }
            | Self::CutController
            | Self::Ragged { .. } => false,
        }
    }

    /// Whether the fault leaves running nodes that hear nothing from the healthy ones.
    pub(crate) fn cuts_nodes_off(&self) -> bool {
        matches!(self, Self::Deaf { .. } | Self::Minority { .. })
    }

    fn sample(rng: &mut SimRng) -> Self {
        let node = rng.range(0, 999);
        let other = rng.range(0, 999);
        let flag = rng.percent(50);
        let link = Self::Link { node, other, one_way: flag };
        rng.pick(&[
            Self::Dead { node, power: flag },
            Self::Paused { node },
            Self::Deaf { node },
            Self::Mute { node },
            Self::Minority { node, size: 1 + other % 4 },
            link,
            link,
            Self::CutLeader { pick: node },
            Self::CutController,
            Self::Ragged { draw: node },
        ])
    }
}

impl ClusterPlan {
    /// Adds one to three lasting faults.
    pub(crate) fn with_lasting_faults(mut self) -> Self {
        let mut rng = SimRng::new(self.seed, STREAM);
        let count = rng.pick(&[1, 1, 2, 2, 3]);
        self.lasting = (0..count).map(|_| LastingFault::sample(&mut rng)).collect();
        let is_lossy = self.link.loss_permille >= LOSSY_LINK_PERMILLE;
        let is_queued = self.limits.has(Limit::OpenTransactions);
        if let Some(kafka) = self.kafka.as_mut()
            && is_lossy
            && (kafka.is_kafka_4 || kafka.processors > 0 || is_queued)
        {
            // With KIP-890, each partition takes a round trip to the coordinator, and a processor
            // always adds its group and commits an offset. With room for few open transactions,
            // each waits for the others. Over lossy, relayed links, every such transaction would
            // time out before it could commit.
            kafka.transaction_timeout_ms = kafka.transaction_timeout_ms.max(RELAYED_TIMEOUT_MS);
            // A processor sends no heartbeat during a transaction, so its session must cover one.
            kafka.processor_timeout_ms = Some(RELAYED_TIMEOUT_MS);
        }
        if self.streams.is_some() && is_lossy {
            // A job's status waits for the steps before it to commit. With a commit for each of
            // them over lossy, relayed links, a busy task would never answer in time.
            self.limits.restore(&[Limit::TaskBatchRows]);
        }
        if self.security.is_some() {
            // While it has a backlog, each node's audit log keeps one batch in progress. In a shard
            // with no further room, the probes could never publish.
            self.limits.raise(Limit::PendingBatches, self.starts_ms.len() as u64);
        }
        self
    }
}
