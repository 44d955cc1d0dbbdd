//! Requests on the join lane, which is open to nodes that belong to no cluster yet.

use serde::Deserialize;
use serde::Serialize;
use sprawl_core::cluster::bootstrap::SeedRequest;
use sprawl_core::cluster::metadata::Registration;

/// A request on the join lane, which is open to nodes without a cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum JoinRequest {
    /// Asks whether the seed belongs to a cluster.
    Seed(SeedRequest),
    /// Requests registration of the sender.
    Join(Registration),
    /// Asks a member for its identity and address, and announces the requester's.
    Locate,
}
