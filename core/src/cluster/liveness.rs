//! Node liveness according to gossip. It only guides which nodes to contact; the controller alone
//! declares failures.

use std::collections::BTreeMap;

use crate::ids::DiskId;

/// A node's liveness according to gossip. It only guides which nodes to contact.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Liveness {
    /// The node responds.
    Live,
    /// The node is unresponsive, but may only be slow.
    Suspect,
    /// Gossip considers the node failed.
    Failed,
}

/// The liveness of all nodes known to gossip. At most `NODES_MAX` entries are used.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LivenessMap(pub BTreeMap<DiskId, Liveness>);
