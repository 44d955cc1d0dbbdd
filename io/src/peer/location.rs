//! The address that one boot of a node advertises.

use std::net::SocketAddr;

use serde::Deserialize;
use serde::Serialize;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Boot, DiskId};

/// One boot of a node, and its advertised address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Location {
    pub(crate) disk: DiskId,
    pub(crate) boot: Boot,
    pub(crate) address: SocketAddr,
}

impl Location {
    /// Whether the node has moved: this boot is later than its registered boot, and has a different
    /// address.
    pub(crate) fn is_new(&self, view: &View) -> bool {
        let registered = view.nodes.get(&self.disk);
        !view.nodes.retired().contains_key(&self.disk)
            && registered.is_none_or(|node| node.boot < self.boot && node.address != self.address)
    }
}
