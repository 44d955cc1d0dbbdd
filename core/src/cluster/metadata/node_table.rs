//! The registered and retired nodes, and what follows from their state alone.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use imbl::OrdMap;

use super::{IsrMember, IsrState, NODES_MAX, Node, Partition, RETIRED_MAX, Retired};
use crate::cluster::placement::OWNERS_MAX;
use crate::ids::{Boot, ChangeIndex, DiskId, NodeId};
use crate::time::WallTime;
use crate::zoo::{is_planted, node_salt_if_planted};

/// The nodes of a cluster. It reads as the map of the registered nodes, up or down.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Nodes {
    registered: OrdMap<DiskId, Arc<Node>>,
    retired: OrdMap<DiskId, Arc<Retired>>,
    /// The disk id of each Raft id, including retired ones.
    by_id: OrdMap<NodeId, DiskId>,
}

impl Deref for Nodes {
    type Target = OrdMap<DiskId, Arc<Node>>;

    fn deref(&self) -> &Self::Target {
        &self.registered
    }
}

impl Nodes {
    /// Returns the disk ids that have permanently left the cluster.
    #[must_use]
    pub fn retired(&self) -> &OrdMap<DiskId, Arc<Retired>> {
        &self.retired
    }

    /// Returns whether a node's disk is marked as full.
    #[must_use]
    pub fn is_full(&self, disk: DiskId) -> bool {
        self.get(&disk).is_some_and(|node| node.is_full)
    }

    /// Returns the node with this name.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<DiskId> {
        self.iter().find(|(_, node)| node.name == name).map(|(disk, _)| *disk)
    }

    /// Returns the registered or retired disk id that has this Raft id.
    #[must_use]
    pub fn disk_of(&self, id: NodeId) -> Option<DiskId> {
        self.by_id.get(&id).copied()
    }

    /// Returns whether `boot` is the currently registered boot of node `disk`.
    #[must_use]
    pub fn has_registered(&self, disk: DiskId, boot: Boot) -> bool {
        self.get(&disk).is_some_and(|node| node.boot == boot)
    }

    pub(super) fn move_to_retired(&mut self, disk: DiskId, at: ChangeIndex) {
        let node = self.registered.remove(&disk).expect("the node is registered");
        let Node { id, name, zone, boot, .. } = Node::clone(&node);
        let retired = Retired { id, name, zone, boot, at };
        self.retired.insert(disk, Arc::new(retired));
    }

    /// Marks each node as down, if the given boot is still its registered boot.
    pub(super) fn fail(&mut self, nodes: &[(DiskId, Boot)], at: WallTime) {
        let at = WallTime(at.0 ^ node_salt_if_planted("down-by-own-clock") as u64);
        for &(disk, boot) in nodes {
            if self.has_registered(disk, boot) {
                self.update_node(disk, |node| node.down = node.down.or(Some(at)));
            }
        }
    }

    /// Sets or clears each node's disk-full flag, if the given boot is still its registered boot.
    pub(super) fn set_disk_full(&mut self, nodes: &[(DiskId, Boot)], is_full: bool) {
        for &(disk, boot) in nodes {
            if self.has_registered(disk, boot) {
                self.update_node(disk, |node| node.is_full = is_full);
            }
        }
    }

    pub(crate) fn update_node(&mut self, disk: DiskId, how: impl FnOnce(&mut Node)) {
        if let Some(node) = self.registered.get_mut(&disk) {
            how(Arc::make_mut(node));
        }
    }

    /// Returns whether a member can acknowledge entries: its node is up, and its replica counts for
    /// commits.
    #[must_use]
    pub fn is_live(&self, member: &IsrMember) -> bool {
        member.counts() && self.is_up(member.disk)
    }

    /// Returns whether `set` would be a valid ISR after a removal: it has at least `min_in_sync`
    /// live members, and one of those has a complete replica.
    #[must_use]
    pub fn is_enough(&self, set: &[IsrMember], min_in_sync: u32) -> bool {
        let live = || set.iter().filter(|member| self.is_live(member));
        let is_large = live().count() >= min_in_sync as usize || is_planted("set-below-min");
        is_large && live().any(IsrMember::is_electable)
    }

    /// Returns whether a node is registered and not marked as down.
    #[must_use]
    pub fn is_up(&self, disk: DiskId) -> bool {
        self.get(&disk).is_some_and(|node| node.down.is_none())
    }

    /// Returns the number of nodes that are not being decommissioned, capped just above the maximum
    /// replication factor.
    pub(super) fn staying_count(&self) -> usize {
        let staying = self.values().filter(|node| node.leaving.is_none());
        staying.take(OWNERS_MAX + 1).count()
    }

    /// Removes a member from the ISR if enough members remain, and otherwise marks it as lost.
    /// Returns whether it is out of the ISR.
    pub(super) fn remove_or_mark_lost(&self, next: &mut Partition, disk: DiskId) -> bool {
        let others = next.in_sync.iter().filter(|member| member.disk != disk).copied();
        let others: Vec<IsrMember> = others.collect();
        let can_remove = others.len() == next.in_sync.len()
            || next.leader != disk && self.is_enough(&others, next.min_in_sync);
        if can_remove {
            next.in_sync = others;
        } else {
            next.set_member_state(disk, IsrState::Lost);
        }
        can_remove
    }

    /// Returns the zone of a registered or retired node, if it has one.
    pub(crate) fn zone_name(&self, disk: DiskId) -> Option<&str> {
        let zone = self.get(&disk).map(|node| node.zone.as_str());
        let zone = zone.or_else(|| self.retired.get(&disk).map(|node| node.zone.as_str()));
        zone.filter(|zone| !zone.is_empty())
    }

    /// Returns whether two nodes are known to be in different zones.
    #[must_use]
    pub fn is_cross_zone(&self, one: DiskId, other: DiskId) -> bool {
        self.zone_name(one).zip(self.zone_name(other)).is_some_and(|(one, other)| one != other)
    }

    /// Returns whether the registered nodes are in more than one zone.
    #[must_use]
    pub fn spans_zones(&self) -> bool {
        let mut zones = self.keys().filter_map(|disk| self.zone_name(*disk));
        let first = zones.next();
        zones.any(|zone| Some(zone) != first)
    }

    /// Adds or replaces a registered node, without any effect on its partitions.
    pub fn insert(&mut self, disk: DiskId, node: Arc<Node>) {
        self.by_id.insert(node.id, disk);
        self.registered.insert(disk, node);
    }

    pub(crate) fn insert_retired(&mut self, disk: DiskId, retired: Arc<Retired>) {
        self.by_id.insert(retired.id, disk);
        self.retired.insert(disk, retired);
    }

    /// Checks invariants 4 to 7 of a view that has this feature level.
    pub(super) fn check(&self, level: u32) -> Result<(), String> {
        let names: BTreeSet<&str> = self.values().map(|node| &*node.name).collect();
        if names.len() != self.len() {
            return Err("(4) two nodes have the same name".to_owned());
        }
        let both = self.keys().find(|disk| self.retired.contains_key(*disk));
        if let Some(disk) = both {
            return Err(format!("(4) {disk} is both registered and retired"));
        }
        let nodes = self.iter().map(|(disk, node)| (node.id, *disk));
        let retired = self.retired.iter().map(|(disk, retired)| (retired.id, *disk));
        let by_id: OrdMap<_, _> = nodes.chain(retired).collect();
        if by_id != self.by_id || by_id.len() != self.len() + self.retired.len() {
            return Err("(4, 7) the Raft id index does not match the registered and retired nodes"
                .to_owned());
        }
        if self.len() > NODES_MAX || self.retired.len() > RETIRED_MAX {
            let nodes = self.len();
            let retired = self.retired.len();
            return Err(format!(
                "(5) {nodes} nodes and {retired} retired disk ids exceed the limits"
            ));
        }
        match self.values().find(|node| node.level < level) {
            Some(node) => {
                let name = &node.name;
                Err(format!("(6) node {name} does not support feature level {level}"))
            }
            None => Ok(()),
        }
    }
}
