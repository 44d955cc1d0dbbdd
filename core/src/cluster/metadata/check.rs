//! Checks of the metadata's invariants.

use std::collections::BTreeSet;

use imbl::{OrdMap, OrdSet};

use super::{ExpiryIndex, NODES_MAX, RETIRED_MAX, View};
use crate::ids::{DiskId, PartitionId, SubscriptionId, TopicName};

impl View {
    /// Checks the invariants of [`View`].
    ///
    /// # Errors
    ///
    /// Describes the violated invariant.
    pub fn check(&self) -> Result<(), String> {
        self.check_nodes()?;
        let mut held: OrdMap<DiskId, OrdSet<PartitionId>> = OrdMap::new();
        let mut led: OrdMap<DiskId, u64> = OrdMap::new();
        for partition in self.partitions.values() {
            self.check_partition(partition)?;
            *led.entry(partition.leader).or_default() += 1;
            for disk in &partition.replicas {
                held.entry(*disk).or_default().insert(partition.id);
            }
        }
        if held != self.held || led != self.led {
            return Err(
                "(7) the index of replicas by node does not match the partitions".to_owned()
            );
        }
        if let Some(key) = self.settings.keys().find(|key| !self.has_scope(&key.scope)) {
            return Err(format!(
                "(11) setting {key:?} belongs to a topic or subscription that does not exist"
            ));
        }
        self.check_layouts()?;
        self.check_subscriptions()
    }

    fn check_nodes(&self) -> Result<(), String> {
        let names: BTreeSet<&str> = self.nodes.values().map(|node| &*node.name).collect();
        if names.len() != self.nodes.len() {
            return Err("(4) two nodes have the same name".to_owned());
        }
        let both = self.nodes.keys().find(|disk| self.retired.contains_key(*disk));
        if let Some(disk) = both {
            return Err(format!("(4) {disk} is both registered and retired"));
        }
        let nodes = self.nodes.iter().map(|(disk, node)| (node.id, *disk));
        let retired = self.retired.iter().map(|(disk, retired)| (retired.id, *disk));
        let by_id: OrdMap<_, _> = nodes.chain(retired).collect();
        if by_id != self.by_id || by_id.len() != self.nodes.len() + self.retired.len() {
            return Err("(4, 7) the Raft id index does not match the registered and retired nodes"
                .to_owned());
        }
        if self.nodes.len() > NODES_MAX || self.retired.len() > RETIRED_MAX {
            let nodes = self.nodes.len();
            let retired = self.retired.len();
            return Err(format!(
                "(5) {nodes} nodes and {retired} retired disk ids exceed the limits"
            ));
        }
        match self.nodes.values().find(|node| node.level < self.level) {
            Some(node) => {
                let name = &node.name;
                let level = self.level;
                Err(format!("(6) node {name} does not support feature level {level}"))
            }
            None => Ok(()),
        }
    }

    fn check_subscriptions(&self) -> Result<(), String> {
        let mut subscribers: OrdMap<&TopicName, Vec<&SubscriptionId>> = OrdMap::new();
        let mut plain = OrdSet::new();
        let mut patterned = OrdSet::new();
        let mut expiry = ExpiryIndex::default();
        for (id, subscription) in &self.subscriptions {
            expiry.insert(subscription);
            for topic in &subscription.matched {
                subscribers.entry(topic).or_default().push(id);
            }
            for pattern in &subscription.topics {
                match pattern.plain() {
                    Some(name) => drop(plain.insert((name, id.clone()))),
                    None => drop(patterned.insert(id.clone())),
                }
            }
        }
        let same = subscribers.len() == self.subscribers.len()
            && subscribers.iter().zip(&self.subscribers).all(|((topic, ids), (held, stored))| {
                *topic == held && ids.iter().copied().eq(stored.iter())
            });
        if same && plain == self.plain && patterned == self.patterned && expiry == self.expiry {
            Ok(())
        } else {
            Err("(7) the subscription indexes do not match the subscriptions".to_owned())
        }
    }
}
