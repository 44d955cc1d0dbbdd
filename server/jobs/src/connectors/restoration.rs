//! Restoring connectors from another cluster's metadata. Their checkpoints are not archived, so a
//! connector comes back paused, and starts as it did when it was created.

use sprawl_core::cluster::metadata::{SettingUpdate, View};
use sprawl_core::time::WallTime;
use sprawl_server_service::ServiceError;
use sprawl_server_service::topics::find_topic;

use super::creation::plan_creation;
use super::definition::Definition;
use super::positions::SinkPositions;
use crate::Connectors;
use crate::restored_entry::{EntryOutcome, RestoredEntry, StartOffset};

const SINK_NOTE: &str =
    "when resumed, it writes the retained messages again, under new idempotency keys";
const SOURCE_NOTE: &str = "when resumed, it creates a new replication slot; it repeats its \
     snapshot, or without one misses the changes since the backup; drop the old slot yourself";

impl Connectors {
    /// Returns the writes that pause all connectors of a backup, whose peers have moved on.
    pub fn pause_all(backup: &View) -> Vec<SettingUpdate> {
        let paused = Definition::all(backup).map(|old| Definition { is_paused: true, ..old });
        paused.flat_map(|one| one.to_updates(backup.level)).collect()
    }

    pub(crate) async fn restore_connectors(
        &self,
        backup: &View,
        until: Option<WallTime>,
    ) -> Result<Vec<RestoredEntry>, ServiceError> {
        let mut entries = Vec::new();
        for old in Definition::all(backup).collect::<Vec<_>>() {
            let restore = self.restore_connector(backup, &old);
            entries.push(RestoredEntry::attempt(old.name(), old.created, until, restore).await?);
        }
        Ok(entries)
    }

    async fn restore_connector(
        &self,
        backup: &View,
        old: &Definition,
    ) -> Result<EntryOutcome, ServiceError> {
        let view = self.service.view();
        let topic = &old.settings.topic;
        // An empty topic in its place would prevent a later restore of the archived one.
        for needed in old.topics().iter().chain([&old.settings.dead_letter_topic]) {
            if backup.topics.contains_key(needed) {
                find_topic(&view, needed)?;
            }
        }
        let start = match &old.start {
            None => None,
            Some(original) => {
                let count = find_topic(&view, topic)?.partitions.len() as u32;
                let pages = self.sink_bounds(topic, count).await?;
                let mut start = SinkPositions::new(&pages, false, &view);
                let positions = start.partitions.iter_mut().zip(&pages).zip(&original.partitions);
                for ((position, page), original) in positions {
                    position.next = position.next.max(original.next).min(page.end);
                }
                Some(start)
            }
        };
        // Offsets after the restored end are used again, so the old idempotency keys must not be.
        let id = self.service.random_number();
        let new = Definition {
            id,
            start,
            is_paused: true,
            resumes: 0,
            accepted_version: None,
            ..old.clone()
        };
        let restored = self.service.edit_catalog(|view| plan_creation(view, &new, &[])).await?;
        let note = Some(if restored.start.is_some() { SINK_NOTE } else { SOURCE_NOTE });
        let positions = restored.start.into_iter().flat_map(|start| start.partitions);
        let starts = (0..).zip(positions).map(|(partition, position)| StartOffset {
            topic: topic.clone(),
            partition,
            offset: position.next,
        });
        Ok(EntryOutcome::Restored { starts: starts.collect(), note })
    }
}
