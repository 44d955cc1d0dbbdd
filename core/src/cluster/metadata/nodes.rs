//! Node metadata: registration, failure, decommissioning and retirement.

use core::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Leaving, Registration, View};
use crate::ids::{Boot, ChangeIndex, DiskId, NAME_BYTES_MAX, NodeId};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The maximum number of nodes in a cluster.
pub const NODES_MAX: usize = 1_000;
/// The maximum number of retired disk ids. At the limit no further node is retired, so that a
/// retired disk id is never mistaken for a new node.
pub const RETIRED_MAX: usize = 100_000;
/// The maximum capacity (placement weight) of a node.
pub const CAPACITY_MAX: u32 = 10_000;

/// A registered node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Node {
    /// The node's Raft id.
    pub id: NodeId,
    /// The node's display name.
    pub name: String,
    /// The latest registered boot.
    pub boot: Boot,
    /// A random id of the process. It distinguishes processes that start from copies of one data
    /// directory, and so have the same boot number.
    pub run: u64,
    /// The address for traffic between nodes.
    pub address: SocketAddr,
    /// The address for clients.
    pub http: SocketAddr,
    /// The failure domain, such as a rack or availability zone; empty if not configured.
    pub zone: String,
    /// The placement weight; see [`Registration::capacity`].
    pub capacity: u32,
    /// The highest feature level that the node supports.
    pub level: u32,
    /// The decommission mode, if the node is being decommissioned.
    pub leaving: Option<Leaving>,
    /// The cluster time at which the node was declared down, if it is down.
    pub down: Option<WallTime>,
    /// Whether the node's disk is full.
    pub is_full: bool,
}

impl Node {
    /// Returns whether the node is eligible for new replicas: it is up and not being
    /// decommissioned.
    #[must_use]
    pub fn takes_partitions(&self) -> bool {
        self.leaving.is_none() && self.down.is_none()
    }
}

/// A node that has permanently left the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Retired {
    /// The node's Raft id.
    pub id: NodeId,
    /// The node's name, which another node may have by now.
    pub name: String,
    /// The node's zone.
    pub zone: String,
    /// The node's last boot.
    pub boot: Boot,
    /// The change that retired the node.
    pub at: ChangeIndex,
}

/// The reason why a registration cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum RegistrationError {
    /// The cluster has not been bootstrapped.
    #[error("the cluster has not been bootstrapped")]
    Unfounded,
    /// The disk id was retired.
    #[error("the node's disk id was retired")]
    Retired,
    /// The boot is not newer than the registered one.
    #[error("boot {0} of this node is already registered")]
    Boot(Boot),
    /// Another node has the name.
    #[error("another node has this name")]
    Name(DiskId),
    /// The cluster has the maximum number of nodes.
    #[error("the cluster already has the maximum number of nodes")]
    Full,
    /// The node does not support the cluster's feature level.
    #[error("the cluster uses feature level {0}, which this version does not support")]
    Level(u32),
    /// The name, zone or capacity is out of range.
    #[error("the node's name, zone or capacity is out of range")]
    Range,
}

impl View {
    /// Returns the reason why a registration would be rejected now, or `None` if it would be
    /// accepted.
    #[must_use]
    pub fn unfit(&self, registration: &Registration) -> Option<RegistrationError> {
        let fits = (1..=NAME_BYTES_MAX).contains(&registration.name.len())
            && registration.zone.len() <= NAME_BYTES_MAX
            && (1..=CAPACITY_MAX).contains(&registration.capacity);
        let known = self.nodes.get(&registration.disk);
        if self.cluster.is_none() {
            Some(RegistrationError::Unfounded)
        } else if self.nodes.retired().contains_key(&registration.disk) {
            Some(RegistrationError::Retired)
        } else if let Some(node) = known.filter(|node| node.boot >= registration.boot) {
            Some(RegistrationError::Boot(node.boot))
        } else if let Some(other) =
            self.nodes.named(&registration.name).filter(|other| *other != registration.disk)
        {
            Some(RegistrationError::Name(other))
        } else if known.is_none() && self.nodes.len() >= NODES_MAX {
            Some(RegistrationError::Full)
        } else if registration.level < self.level {
            Some(RegistrationError::Level(self.level))
        } else {
            (!fits).then_some(RegistrationError::Range)
        }
    }

    pub(super) fn register(&mut self, registration: &Registration) {
        if self.unfit(registration).is_none() {
            let is_new = !self.nodes.contains_key(&registration.disk);
            self.insert_node(registration);
            if is_new {
                self.refresh_all_min_isr();
            }
        }
    }

    /// Applies a registration that has passed validation.
    fn insert_node(&mut self, registration: &Registration) {
        let disk = registration.disk;
        let known = self.nodes.get(&disk);
        let id = match known {
            Some(node) => node.id,
            None if self.nodes.is_empty() && self.nodes.retired().is_empty() => NodeId(0),
            None => NodeId(self.version.0),
        };
        let Registration { name, zone, address, http, .. } = registration.clone();
        let Registration { boot, run, capacity, level, .. } = *registration;
        let leaving = known.and_then(|node| node.leaving).map(|how| how.min(Leaving::AtOnce));
        let down = None;
        let is_full = known.is_some_and(|node| node.is_full);
        let node = Node {
            id,
            name,
            boot,
            run,
            address,
            http,
            zone,
            capacity,
            level,
            leaving,
            down,
            is_full,
        };
        self.nodes.insert(disk, Arc::new(node));
        if is_planted("epoch-resumed") {
            self.unfreeze(disk);
        } else {
            self.on_node_boot(disk, registration.clean);
        }
    }

    /// Retires a node, unless its partitions still need it; see [`View::can_spare`].
    pub(super) fn retire(&mut self, disk: DiskId, boot: Boot) {
        if self.nodes.has_registered(disk, boot) && self.can_spare(disk) {
            self.force_retire(disk);
        }
    }

    /// Retires a node even if that loses data. The last node is never retired.
    pub(super) fn force_retire(&mut self, disk: DiskId) {
        if self.nodes.contains_key(&disk)
            && self.nodes.len() > 1
            && self.nodes.retired().len() < RETIRED_MAX
        {
            self.nodes.move_to_retired(disk, self.version);
            self.remove_retired_replicas(disk);
            self.refresh_all_min_isr();
        }
    }

    /// Retires a node and registers its replacement in one step.
    pub(super) fn replace(&mut self, disk: DiskId, boot: Boot, by: &Registration) {
        let is_former = |node: &Arc<Node>| node.boot == boot && node.name == by.name;
        if self.nodes.contains_key(&by.disk)
            || !self.nodes.get(&disk).is_some_and(is_former)
            || self.nodes.retired().len() >= RETIRED_MAX
            || self.partitions_lost_with(disk) > 0
        {
            return;
        }
        let mut next = self.clone();
        next.nodes.move_to_retired(disk, self.version);
        if next.unfit(by).is_none() {
            next.insert_node(by);
            // Do this after the new node is counted: the minimum ISR drops when a node is
            // decommissioned, but never because a disk was lost.
            next.remove_retired_replicas(disk);
            next.refresh_all_min_isr();
            *self = next;
        }
    }

    /// Starts decommissioning a node, unless all other nodes are leaving too. For a node that is
    /// up, [`Leaving::GivenUp`] is reduced to [`Leaving::AtOnce`].
    pub(super) fn decommission(&mut self, disk: DiskId, how: Leaving) {
        let how = if self.nodes.is_up(disk) { how.min(Leaving::AtOnce) } else { how };
        let stays = |(other, node): (&DiskId, &Arc<Node>)| *other != disk && node.leaving.is_none();
        if self.nodes.iter().any(stays) {
            self.nodes.update_node(disk, |node| node.leaving = node.leaving.max(Some(how)));
            self.refresh_all_min_isr();
        }
    }

    /// Marks each node as up, if the given boot is still its registered boot.
    pub(super) fn revive(&mut self, nodes: &[(DiskId, Boot)]) {
        for &(disk, boot) in nodes {
            if self.nodes.has_registered(disk, boot) {
                self.nodes.update_node(disk, |node| {
                    node.down = None;
                    node.leaving = node.leaving.map(|how| how.min(Leaving::AtOnce));
                });
                self.unfreeze(disk);
            }
        }
    }

    /// Raises the feature level if every node supports it.
    pub(super) fn raise_level(&mut self, level: u32) {
        let common = self.nodes.values().map(|node| node.level).min();
        if common.is_some_and(|common| level <= common) {
            let has_safe_defaults = self.level >= SAFE_DEFAULTS_LEVEL;
            if self.level < SAFE_DEFAULTS_LEVEL && level >= SAFE_DEFAULTS_LEVEL {
                self.migrate_defaults();
            }
            self.level = self.level.max(level);
            if !has_safe_defaults && self.level >= SAFE_DEFAULTS_LEVEL {
                self.migrate_authentication();
            }
            self.refresh_all_min_isr();
        }
    }
}
