//! The plan of a gossip run: its settings, and the faults that they expand to.

use anyhow::anyhow;
use serde::{Deserialize, Serialize};

use super::schedule::{ScheduledAction, expand};
use super::{Settings, WARM_UP};
use crate::plan::{ShrinkableParts, check_version};

/// The plan format version. Plans of other versions are rejected.
const VERSION: u32 = 1;

/// The plan of a gossip run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct GossipPlan {
    version: u32,
    pub(crate) settings: Settings,
    /// The faults and membership changes, each with its time in microseconds.
    pub(super) faults: Vec<(u64, ScheduledAction)>,
}

impl GossipPlan {
    /// The parts of the plan that the shrinker may reduce.
    pub(crate) const PARTS: ShrinkableParts = ShrinkableParts {
        lists: &[("/faults", 0)],
        options: &[],
        numbers: &[
            ("/settings/duration_ms", 0),
            ("/settings/nodes", 2),
            ("/settings/pause_max_ms", 0),
        ],
        magnitudes: &[],
        pauses: &[],
    };

    pub(crate) fn new(settings: Settings) -> Self {
        Self { version: VERSION, faults: expand(&settings), settings }
    }

    /// Returns the numbers of faults and of nodes.
    pub(crate) fn size(&self) -> (usize, usize) {
        (self.faults.len(), self.settings.nodes)
    }

    /// Removes the faults that come after the run, or that strike a node that it lacks.
    pub(crate) fn prune_faults(&mut self) {
        let end = (WARM_UP + self.settings.duration).as_micros();
        let nodes = self.settings.nodes;
        self.faults.retain(|(at, what)| {
            u128::from(*at) < end && what.node().is_none_or(|node| node < nodes)
        });
    }

    /// Checks that this build can run the plan.
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        check_version(self.version, VERSION)?;
        let nodes = self.settings.nodes;
        match self.faults.iter().filter_map(|(_, what)| what.node()).max() {
            _ if nodes < 2 => Err(anyhow!("a gossip plan needs at least 2 nodes")),
            Some(node) if node >= nodes => {
                Err(anyhow!("a fault strikes node {node}, but the plan has {nodes} nodes"))
            }
            _ => Ok(()),
        }
    }
}

/// Saves a duration as a number of milliseconds.
pub(super) mod milliseconds {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(time: &Duration, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u64(time.as_millis() as u64)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        u64::deserialize(from).map(Duration::from_millis)
    }
}
