//! The part of a plan that `--schemas` adds: clients of the schema registry.

use serde::{Deserialize, Serialize};

use super::plan::ClusterPlan;
use crate::plan::SimRng;

/// RNG stream of this part of the plan.
const STREAM: u64 = 17_100;

/// The registry's clients in a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SchemasPlan {
    /// Number of clients that register, delete and use schemas at the same time.
    pub(crate) clients: u64,
    /// Mean pause between two rounds of a client.
    pub(crate) pause_ms: u64,
}

impl ClusterPlan {
    /// Adds clients of the schema registry, and topics that require schemas.
    pub(super) fn with_schemas(mut self) -> Self {
        let rng = &mut SimRng::new(self.seed, STREAM);
        let clients = rng.range(2, 4);
        let pause_ms = rng.log_range(200, 800);
        self.schemas = Some(SchemasPlan { clients, pause_ms });
        self
    }
}
