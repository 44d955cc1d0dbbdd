//! The part of a plan that `--connectors` adds: real workers, and simulated outside systems.

use serde::{Deserialize, Serialize};

use super::plan::ClusterPlan;
use crate::plan::SimRng;

/// RNG stream of this part of the plan.
const STREAM: u64 = 17_690;

/// The connectors of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ConnectorsPlan {
    /// Mean pause between two operations of a client.
    pub(crate) pause_ms: u64,
    /// Percentage of calls to an outside system that fail, before or after their effect.
    pub(crate) failure_percent: u64,
    /// Percentage of rounds in which the node of a worker is killed or paused.
    pub(crate) aimed_percent: u64,
    /// Whether a client publishes delayed messages, which two further sinks write.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) reminders: bool,
    /// Whether the database of one of those sinks fails over to a standby that is behind.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) sink_failovers: bool,
}

impl ClusterPlan {
    /// Adds a source and three sinks, with an operator who edits them and resizes their topic.
    pub(super) fn with_connectors(mut self) -> Self {
        let rng = &mut SimRng::new(self.seed, STREAM);
        self.connectors = Some(ConnectorsPlan {
            pause_ms: rng.log_range(150, 400),
            failure_percent: rng.pick(&[10, 30]),
            aimed_percent: rng.pick(&[0, 5, 10]) * u64::from(!self.faults.is_empty()),
            reminders: true,
            sink_failovers: false,
        });
        self
    }

    /// Adds the connectors, and lets the database of a sink lose its latest writes.
    pub(super) fn with_sink_failovers(self) -> Self {
        let mut plan = self.with_connectors();
        if let Some(connectors) = &mut plan.connectors {
            connectors.sink_failovers = true;
        }
        plan
    }
}
