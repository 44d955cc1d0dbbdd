//! The check of the ordinary topics in a restored backup.

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_io::handle::NodeHandle;

use super::MessageHistory;
use crate::invariants::backups::check_holds;

impl MessageHistory {
    /// Returns the ids of the acknowledged messages.
    pub(crate) fn acknowledged(&self) -> BTreeSet<String> {
        self.lock().stored.keys().cloned().collect()
    }

    /// Checks that those of the `due` messages that the final read-back found have the same offsets
    /// in a restored cluster. The error names a topic that cannot be read.
    pub(crate) async fn check_restored(
        &self,
        node: &NodeHandle,
        due: &BTreeSet<String>,
        limit: Duration,
    ) -> Result<(), String> {
        let originals = self.lock().found.clone();
        for ((topic, number), mut original) in originals {
            original.retain(|id, _| due.contains(id));
            if original.is_empty() {
                continue;
            }
            let restored = self.read(node, &topic, number, limit).await;
            let restored = restored.ok_or_else(|| format!("'{topic}' cannot be read"))?;
            // Retention goes on in the restored cluster.
            if let Some(first) = restored.values().min()
                && self.may_remove(&topic)
            {
                original.retain(|_, at| *at >= *first);
            }
            let [due, restored] = [original, restored].map(|offsets| {
                BTreeSet::from_iter(offsets.iter().map(|(id, at)| format!("{id} at offset {at}")))
            });
            check_holds(&format!("in '{topic}' the message"), &due, &restored, &self.findings);
        }
        Ok(())
    }
}
