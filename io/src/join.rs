//! Requests on the join lane, which is open to nodes that belong to no cluster yet.

use serde::Deserialize;
use serde::Serialize;
use sprawl_core::cluster::founding::SeedQuestion;
use sprawl_core::cluster::metadata::Registration;

/// A request on the join lane, which is open to nodes without a cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum DoorAsk {
    /// Asks whether the seed belongs to a cluster.
    Seed(SeedQuestion),
    /// Requests registration of the sender.
    Join(Registration),
    /// Asks a member for its identity and address, and announces the requester's. Version 0.1.0
    /// does not answer it.
    Locate,
}
