//! Chooses the first leader of a partition, so that balancing need not move it (rule B8).

use super::{Change, SettingKey, SettingScope, SettingValue, Settings, View};
use crate::cluster::placement::WeightedLoad;
use crate::ids::DiskId;
use crate::level::OLDEST_LEVEL;

/// The setting from which on leaders are chosen by load. Every node replays the metadata log, so
/// the log itself has to say where the rule changes.
const BY_LOAD: &str = "balance.first-leaders";

impl View {
    /// Returns the change that starts the choice by load, if the cluster is ready for it.
    pub(crate) fn first_leader_switch(&self) -> Option<Change> {
        let is_due =
            self.level >= OLDEST_LEVEL && self.nodes.len() > 1 && !self.settings.chooses_by_load();
        is_due.then(|| Change::Set { updates: vec![(key(), Some(SettingValue::Number(1)))] })
    }

    /// Returns the replica whose node leads the fewest partitions for its capacity.
    pub(super) fn first_leader(&self, replicas: &[DiskId]) -> DiskId {
        let first = *replicas.first().expect("the cluster has at least one node");
        if replicas.len() == 1 || !self.settings.chooses_by_load() {
            return first;
        }
        let loads = replicas.iter().filter_map(|disk| {
            let node = self.nodes.get(disk).filter(|it| it.takes_partitions() && !it.is_full)?;
            let held = self.partitions.count_led_by(*disk) + 1;
            Some((*disk, WeightedLoad { held, weight: node.capacity }))
        });
        loads.min_by(|one, other| one.1.compare(&other.1)).map_or(first, |(disk, _)| disk)
    }
}

impl Settings {
    fn chooses_by_load(&self) -> bool {
        self.contains_key(&key())
    }
}

fn key() -> SettingKey {
    SettingKey { scope: SettingScope::Cluster, name: BY_LOAD.parse().expect("a valid name") }
}
