//! Recovers replicas from the model of a disk, for the checkers.

use sprawl_core::broker::log::{Record, Recovery, Replica};
use sprawl_core::ids::{EntryIndex, PartitionId};
use sprawl_io::encryption::ValueKey;

use super::DiskState;

impl DiskState {
    pub(super) fn begin_recovery(&self, of: PartitionId) -> Recovery {
        let stored = self.durable.checkpoints.get(&of);
        let plain = stored.map(|stored| self.plain_value(ValueKey::Checkpoint(of), stored));
        Recovery::begin(of, plain.as_deref())
    }

    /// Replays the log up to its first damage.
    pub(super) fn replay(&self, of: PartitionId, mut recovery: Recovery, skips: bool) -> Replica {
        let log = &self.durable.log;
        for (&(_, at), stored) in log.range((of, recovery.from())..=(of, EntryIndex(u64::MAX))) {
            while skips && let Some(list) = recovery.wanted_list() {
                recovery.feed_list(log.get(&(of, list)).map(|it| self.plain_entry(of, it)));
            }
            if !recovery.feed(at, self.plain_entry(of, stored)) {
                break;
            }
        }
        recovery.finish()
    }

    /// Checks IdListsAreComplete for a partition that a starting node recovers.
    pub(super) fn check_id_lists(&self, of: PartitionId) {
        let recovery = self.begin_recovery(of);
        if recovery.wanted_list().is_none() {
            return;
        }
        let [replayed, listed] = [false, true].map(|it| self.replay(of, recovery.clone(), it));
        let entries = self.durable.log.range((of, recovery.from())..=(of, EntryIndex(u64::MAX)));
        let records = entries.flat_map(|(_, it)| Record::open(of, self.plain_entry(of, it)));
        let messages = records.flat_map(|record| record.expand(of).unwrap_or_default());
        let mut ids = messages.filter_map(|record| record.message().ok().flatten()?.id);
        let lost = ids.find(|id| replayed.remembers(id.hash()) && !listed.remembers(id.hash()));
        if let Some(id) = lost
            && replayed.damaged().is_none()
        {
            let detail = format!("only a replay of partition {of} finds the id {id}");
            self.findings.violated("IdListsAreComplete", detail);
        }
    }
}
