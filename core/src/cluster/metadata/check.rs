//! Checks of the metadata's invariants.

use std::collections::BTreeSet;

use super::{IsrState, Partition, REPLICAS_MAX, View};
use crate::cluster::layout::Layout;
use crate::ids::DiskId;

impl View {
    /// Checks the invariants of [`View`].
    ///
    /// # Errors
    ///
    /// Describes the violated invariant.
    pub fn check(&self) -> Result<(), String> {
        self.nodes.check(self.level)?;
        for partition in self.partitions.values() {
            check_partition(self, partition)?;
        }
        self.partitions.check()?;
        if let Some(key) = self.settings.keys().find(|key| !self.has_scope(&key.scope)) {
            return Err(format!(
                "(11) setting {key:?} belongs to a topic or subscription that does not exist"
            ));
        }
        check_layouts(self)?;
        self.subscriptions.check()
    }
}

fn check_partition(view: &View, partition: &Partition) -> Result<(), String> {
    let Partition { id, leader, replicas, in_sync, min_in_sync, .. } = partition;
    if partition.member(*leader).is_none() {
        return Err(format!("(1) the leader of partition {id} is not in its ISR"));
    }
    if !partition.members().all(|member| replicas.contains(&member)) {
        return Err(format!("(1) partition {id} has an ISR member that is not a replica"));
    }
    let distinct: BTreeSet<&DiskId> = replicas.iter().collect();
    let members: BTreeSet<DiskId> = partition.members().collect();
    let known =
        |disk: &&DiskId| view.nodes.contains_key(*disk) || view.nodes.retired().contains_key(*disk);
    if distinct.len() != replicas.len()
        || members.len() != in_sync.len()
        || replicas.len() > REPLICAS_MAX
        || !replicas.iter().all(|disk| known(&disk))
    {
        return Err(format!(
            "(2) partition {id} has duplicate, unknown or too many replicas: {replicas:?}"
        ));
    }
    let listed = view.partition_number(&partition.topic, partition.number);
    if listed.map(|held| held.id) != Some(*id) || *id > view.partitions.last_id {
        return Err(format!("(3) partition {id} does not match its topic's partition list"));
    }
    let gone = in_sync
        .iter()
        .find(|member| member.state != IsrState::Lost && !view.nodes.contains_key(&member.disk));
    if let Some(gone) = gone {
        return Err(format!(
            "(8) ISR member {gone:?} of partition {id} is not a node and not marked as lost"
        ));
    }
    let wanted = view.min_in_sync_wanted(&partition.config);
    if *min_in_sync == 0 || *min_in_sync > wanted || (*min_in_sync as usize) > in_sync.len() {
        let size = in_sync.len();
        return Err(format!(
            "(9) partition {id} has {size} ISR members, a minimum of {min_in_sync} and a \
             configured minimum of {wanted}"
        ));
    }
    let has_dead_member = in_sync.iter().any(|member| !view.nodes.is_live(member));
    if partition.frozen && !has_dead_member {
        return Err(format!("(10) partition {id} is frozen although all ISR members are live"));
    }
    Ok(())
}

/// Checks invariant 12 of [`View`].
fn check_layouts(view: &View) -> Result<(), String> {
    for name in view.settings.layouts.keys() {
        let count = view.topics.get(name).map_or(0, |topic| topic.partitions.len() as u32);
        let is_valid = match view.settings.layout(name) {
            Some(Layout::Ranges(table)) => table.is_valid(count),
            Some(Layout::Grown(growth)) => growth.is_valid(count),
            Some(Layout::Modulo) | None => true,
        };
        if !is_valid {
            return Err(format!("(12) the key ranges of topic '{name}' are inconsistent"));
        }
    }
    Ok(())
}
