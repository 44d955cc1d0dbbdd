//! Requests on the join lane, which is open to nodes that belong to no cluster yet.

use serde::Deserialize;
use serde::Serialize;
use sprawl_core::cluster::founding::SeedQuestion;
use sprawl_core::cluster::metadata::Registration;

/// What comes on the lane that is open to nodes of no cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum DoorAsk {
    /// Do you belong to a cluster?
    Seed(SeedQuestion),
    /// Register me.
    Join(Registration),
    /// Asks a member for its identity and address, and announces the requester's. Version 0.1.0
    /// does not answer it.
    Locate,
}
