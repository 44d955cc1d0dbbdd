//! The stored copysets (rule C12), and the replication of the system's own topics (rule C13).
//!
//! The controller plans the sets and stores them as settings, so every node places a new partition
//! alike, and the planning can change without a feature level. A log without these settings replays
//! as it always has.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    Node, Partition, SettingKey, SettingScope, SettingUpdate, SettingValue, Settings, View,
};
use crate::cluster::placement::{
    COPYSETS_PER_NODE_DEFAULT, COPYSETS_PER_NODE_MAX, Candidates, Copyset, CopysetKind, Copysets,
    OWNERS_MAX,
};
use crate::cluster::topic::{ConfigPatch, TopicConfig};
use crate::ids::{DiskId, IdHash, NodeId, TopicName};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::zoo::is_planted;

/// The setting with the operator's number of sets for each node.
const PER_NODE: &str = "placement.copysets-per-node";
/// The setting with a hash of the nodes for which the sets were planned. The settings of the sets
/// have this name as their prefix.
const BASIS: &str = "balance.copysets";
/// The size from which a third of a cluster can hold all of three replicas.
const LARGE_CLUSTER_NODES: usize = 9;

/// The stored form of the sets of one kind. It names each node once, because disk ids are long.
#[derive(Default, Serialize, Deserialize)]
struct StoredSets {
    nodes: Vec<DiskId>,
    /// The indexes in `nodes` of the members of each set.
    sets: Vec<Vec<u16>>,
}

/// Returns the write that sets the number of copysets that each node is in.
#[must_use]
pub fn copysets_per_node_update(count: u32) -> SettingUpdate {
    (key(PER_NODE), Some(SettingValue::Number(count.into())))
}

/// Returns the writes that store the sets, which were planned for the nodes with the hash `basis`.
pub(crate) fn copysets_updates(copysets: &Copysets, basis: u64) -> Vec<SettingUpdate> {
    let mut updates = vec![(key(BASIS), Some(SettingValue::Number(basis)))];
    for kind in CopysetKind::ALL {
        let sets = copysets.of(kind);
        let value = (!sets.is_empty())
            .then(|| SettingValue::encode(SAFE_DEFAULTS_LEVEL, &StoredSets::of(sets)));
        updates.push((kind_key(kind), value));
    }
    updates
}

impl Settings {
    /// Returns the number of copysets that each node is in, for each replication factor. With 0,
    /// the replicas of users' topics may be on any nodes.
    #[must_use]
    pub fn copysets_per_node(&self) -> u32 {
        let count = self.cluster_number(PER_NODE).unwrap_or(COPYSETS_PER_NODE_DEFAULT.into());
        count.min(COPYSETS_PER_NODE_MAX.into()) as u32
    }

    /// Returns the stored copysets.
    #[must_use]
    pub fn copysets(&self) -> &Arc<Copysets> {
        &self.copysets
    }

    /// Returns the hash of the nodes for which the stored copysets were planned.
    pub(crate) fn copysets_basis(&self) -> Option<u64> {
        self.cluster_number(BASIS)
    }

    /// Updates the index of copysets after a setting has changed.
    pub(super) fn index_copysets(&mut self, key: &SettingKey) {
        if !is_copysets_key(key) {
            return;
        }
        if let Some(kind) = CopysetKind::ALL.into_iter().find(|kind| kind_key(*kind) == *key) {
            let stored: Option<StoredSets> = self.get(key).and_then(|value| value.decode());
            let sets = stored.unwrap_or_default().into_sets(kind.size());
            Arc::make_mut(&mut self.copysets).replace(kind, sets);
        }
    }

    fn cluster_number(&self, name: &str) -> Option<u64> {
        let value = &**self.get(&key(name))?;
        if let SettingValue::Number(number) = value { Some(*number) } else { None }
    }
}

impl View {
    /// Returns the kind of copysets that the partitions of a topic use.
    #[must_use]
    pub fn copyset_kind(&self, topic: &TopicName, config: &TopicConfig) -> CopysetKind {
        match self.replicas_wanted(config) {
            OWNERS_MAX if topic.is_of_coordinator() => CopysetKind::Coordinators,
            count => CopysetKind::Replicas(count),
        }
    }

    /// Returns the stored copysets that a partition may use. Without any, it may use all nodes.
    #[must_use]
    pub fn copysets_of(&self, partition: &Partition) -> &[Copyset] {
        self.settings.copysets.of(self.copyset_kind(&partition.topic, &partition.config))
    }

    /// Returns whether a partition has copysets, and its replicas are not exactly one of them.
    #[must_use]
    pub fn is_outside_copysets(&self, partition: &Partition) -> bool {
        let kind = self.copyset_kind(&partition.topic, &partition.config);
        self.settings.copysets.excludes(kind, &partition.replicas)
    }

    /// Returns the copysets that partitions will move into. They differ from the stored ones from a
    /// change of the setting or of the nodes until the controller has stored its new plan.
    ///
    /// A member of a stored set that is down is expected back, so a restart changes nothing. This
    /// may run the planner, and is for reports only.
    #[must_use]
    pub fn target_copysets(&self) -> Arc<Copysets> {
        let stored = self.settings.copysets();
        let members = CopysetKind::ALL.into_iter().flat_map(|kind| stored.of(kind)).flatten();
        let members: BTreeSet<NodeId> =
            members.filter_map(|disk| Some(self.nodes.get(disk)?.id)).collect();
        let is_planned = |node: &Node| {
            node.takes_partitions() || node.leaving.is_none() && members.contains(&node.id)
        };
        if self.level < SAFE_DEFAULTS_LEVEL
            || self.settings.copysets_basis() == Some(self.copysets_basis_for(is_planned))
        {
            return stored.clone();
        }
        let nodes = Candidates::which(self, is_planned);
        Arc::new(stored.adapted_to(&nodes, self.settings.copysets_per_node()))
    }

    /// Returns a hash of everything but the former sets that a plan for these nodes depends on.
    pub(crate) fn copysets_basis_for(&self, is_planned: impl Fn(&Node) -> bool) -> u64 {
        let mut bytes = self.settings.copysets_per_node().to_le_bytes().to_vec();
        for (disk, node) in self.nodes.iter().filter(|(_, node)| is_planned(node)) {
            bytes.extend(disk.0.to_le_bytes());
            bytes.extend(node.capacity.to_le_bytes());
            bytes.extend((node.zone.len() as u64).to_le_bytes());
            bytes.extend(node.zone.as_bytes());
        }
        IdHash::of(&bytes).slot()
    }

    /// Returns the configuration that a topic gets in this cluster: in a large one, an internal
    /// topic has the most replicas. A job that was given fewer than the default keeps them.
    #[must_use]
    pub fn with_system_replication(&self, name: &TopicName, config: &TopicConfig) -> TopicConfig {
        let is_raised = name.is_internal()
            && config.replication >= TopicConfig::default().replication
            && self.settings.copysets_basis().is_some()
            && self.nodes.values().filter(|it| it.leaving.is_none()).count() >= LARGE_CLUSTER_NODES
            && !is_planted("coordinators-keep-three-replicas");
        let replication = if is_raised { OWNERS_MAX as u32 } else { config.replication };
        TopicConfig { replication, ..config.clone() }
    }

    /// Raises the replication of the existing internal topics, if these writes have stored sets.
    pub(super) fn raise_system_replication(&mut self, updates: &[SettingUpdate]) {
        if !updates.iter().any(|(key, _)| is_copysets_key(key)) {
            return;
        }
        let internal = self.topics.values().filter(|topic| topic.name.is_internal());
        for topic in internal.cloned().collect::<Vec<_>>() {
            let replication = self.with_system_replication(&topic.name, &topic.config).replication;
            if replication != topic.config.replication {
                let patch =
                    ConfigPatch { replication: Some(replication), ..ConfigPatch::default() };
                self.configure_topic(&topic.name, &patch, false);
            }
        }
    }
}

impl StoredSets {
    fn of(sets: &[Copyset]) -> Self {
        let mut nodes = sets.concat();
        nodes.sort_unstable();
        nodes.dedup();
        let index = |disk: &DiskId| nodes.partition_point(|other| other < disk) as u16;
        let sets = sets.iter().map(|set| set.iter().map(index).collect()).collect();
        Self { nodes, sets }
    }

    /// Returns the sets that have `size` distinct members.
    fn into_sets(self, size: usize) -> Vec<Copyset> {
        let members = |set: &Vec<u16>| {
            let disks = set.iter().filter_map(|index| self.nodes.get(usize::from(*index)));
            let mut disks: Copyset = disks.copied().collect();
            disks.sort_unstable();
            disks.dedup();
            (disks.len() == size).then_some(disks)
        };
        self.sets.iter().filter_map(members).collect()
    }
}

fn is_copysets_key(key: &SettingKey) -> bool {
    key.scope == SettingScope::Cluster && key.name.as_str().starts_with(BASIS)
}

fn kind_key(kind: CopysetKind) -> SettingKey {
    match kind {
        CopysetKind::Replicas(count) => key(&format!("{BASIS}.{count}")),
        CopysetKind::Coordinators => key(&format!("{BASIS}.coordinators")),
    }
}

fn key(name: &str) -> SettingKey {
    SettingKey { scope: SettingScope::Cluster, name: name.parse().expect("a valid setting name") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::metadata::{Change, FEATURE_LEVEL, NODES_MAX, single_node_view};
    use crate::cluster::placement::Candidate;

    #[test]
    fn sets_of_the_largest_cluster_round_trip_through_the_settings() {
        let node = |number: usize| Candidate {
            disk: DiskId(IdHash::of(&number.to_le_bytes()).0),
            zone: (number % 3).to_string(),
            weight: 100,
            held: 0,
        };
        let nodes = Candidates::new((0..NODES_MAX).map(node).collect());
        let copysets = Copysets::default().adapted_to(&nodes, COPYSETS_PER_NODE_MAX);
        let mut view = single_node_view();
        view.apply(view.version.next(), &Change::Raise { level: FEATURE_LEVEL });

        for expected in [copysets, Copysets::default()] {
            let updates = copysets_updates(&expected, 7);
            assert_eq!(view.validate_settings(&updates), Ok(()));
            view.apply(view.version.next(), &Change::Set { updates });
            assert!(**view.settings.copysets() == expected);
        }
    }

    #[test]
    fn malformed_sets_are_ignored() {
        let nodes = vec![DiskId(1), DiskId(2), DiskId(3)];
        let sets = vec![vec![2, 0], vec![1, 1], vec![0, 9], vec![0, 1, 2]];
        assert_eq!(StoredSets { nodes, sets }.into_sets(2), [[DiskId(1), DiskId(3)]]);
    }
}
