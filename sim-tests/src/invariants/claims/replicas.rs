//! StoredMeansSynced, FollowerHoldsWhatItReports, and InSyncHoldsCommitted at each commit and each
//! proposal of an ISR.

use sprawl_core::broker::Shard;
use sprawl_core::broker::log::{Replica, WriteBatch};
use sprawl_core::broker::replication::message::{EntryId, MatchOutcome, ReplicaMessage};
use sprawl_core::cluster::message::LogEnd;
use sprawl_core::cluster::metadata::{IsrChange, IsrState, Partition, View};
use sprawl_core::ids::{DiskId, EntryIndex, Epoch, PartitionId};

use super::log::id_of;
use super::{Claims, SyncedLog, in_partition};

/// A follower's report to the leader of `epoch`.
struct ProgressReport {
    epoch: Epoch,
    durable: EntryIndex,
    received: EntryIndex,
    /// The first entry that the follower has yet to backfill.
    lacks: Option<EntryIndex>,
}

impl Claims {
    /// Checks the writer's notice that writes are synced.
    pub(super) fn check_stored(&self, machine: usize, writes: &[(PartitionId, u64)]) {
        let Some(own) = self.machines.get(&machine) else { return };
        for &(partition, number) in writes {
            if own.disk.inspect(partition, |log| log.newest_write < Some(number)) == Some(true) {
                let detail = format!(
                    "the writer of machine {machine} reports write {number} as stored, but the \
                     disk has not synced it"
                );
                self.violated("StoredMeansSynced", in_partition(partition, &detail));
            }
        }
    }

    /// Notes the entries that a shard passes to its writer. From then on they count as received.
    pub(super) fn on_store(&mut self, machine: usize, shard: &Shard, store: &WriteBatch) {
        let partition = store.partition;
        let Some(own) = self.machines.get_mut(&machine) else { return };
        let synced_end = || own.disk.inspect(partition, SyncedLog::end).unwrap_or_default();
        let end = own.process.written_ends.entry(partition).or_insert_with(synced_end);
        let received = own.received.entry(partition).or_default();
        if let Some(last) = store.cut_after {
            *end = last;
        }
        if let Some(checkpoint) = store.checkpoint.as_ref().filter(|_| store.replaces_all()) {
            *end = checkpoint.applied;
            let epoch = store.accepted.unwrap_or_default();
            *received = (*received).max(EntryId { epoch, index: checkpoint.applied });
        }
        if let Some(last) = store.records.last() {
            *end = (*end).max(last.header().index);
            *received = (*received).max(id_of(last));
        }

        if let Some(led) = led_by(shard, partition) {
            let log = self.logs.led(led);
            let own = store.records.iter().filter(|record| record.header().epoch == led.epoch);
            own.for_each(|record| log.append(record));
        }
    }

    pub(super) fn on_replica_message(
        &mut self,
        machine: usize,
        partition: PartitionId,
        message: &ReplicaMessage,
    ) {
        let report = match *message {
            ReplicaMessage::Match { epoch, ref starts, .. } => {
                if let Some(log) = self.logs.by_id.get_mut(&partition) {
                    log.epoch_starts.insert(epoch, starts.clone());
                }
                return;
            }
            ReplicaMessage::MatchAnswer { epoch, matched: MatchOutcome::At(at), lacks, .. } => {
                ProgressReport { epoch, durable: at, received: at, lacks }
            }
            ReplicaMessage::AppendAnswer { epoch, durable, last, lacks, .. } => {
                ProgressReport { epoch, durable, received: last, lacks }
            }
            ReplicaMessage::MatchAnswer { .. }
            | ReplicaMessage::Append { .. }
            | ReplicaMessage::Lacks { .. }
            | ReplicaMessage::Older { .. }
            | ReplicaMessage::Install { .. }
            | ReplicaMessage::InstallAnswer { .. }
            | ReplicaMessage::Unmatched { .. }
            | ReplicaMessage::Stale { .. } => return,
        };
        let Some(own) = self.machines.get(&machine) else { return };
        let log = self.logs.by_id.get(&partition);
        let starts = log.and_then(|log| log.epoch_starts.get(&report.epoch));
        let written_end = own.process.written_ends.get(&partition).copied();
        let judge = |synced: &SyncedLog| {
            report.find_untruth(synced, written_end, starts.map_or(&[], Vec::as_slice))
        };
        if let Some(untruth) = own.disk.inspect(partition, judge).flatten() {
            let detail =
                format!("machine {machine} tells the leader of epoch {} {untruth}", report.epoch);
            self.violated("FollowerHoldsWhatItReports", in_partition(partition, &detail));
        }
    }

    /// Checks the durable ends by which the controller elects leaders.
    pub(super) fn check_log_ends(&self, machine: usize, ends: &[(PartitionId, LogEnd)]) {
        let Some(own) = self.machines.get(&machine) else { return };
        for &(partition, LogEnd { epoch, last, is_unverified, .. }) in ends {
            let lacks = |log: &SyncedLog| {
                log.end() < last || !is_unverified && !log.holds(EntryId { epoch, index: last })
            };
            if own.disk.inspect(partition, lacks) == Some(true) {
                let detail = format!(
                    "machine {machine} tells the controller that entry {last} of epoch {epoch} is \
                     durable, but its disk has not synced it"
                );
                self.violated("FollowerHoldsWhatItReports", in_partition(partition, &detail));
            }
        }
    }

    /// Checks the commit index of a replica, if no other replica has reached it before.
    pub(super) fn check_commit(&mut self, machine: usize, shard: &Shard, replica: &Replica) {
        let partition = replica.id();
        if let Some(led) = led_by(shard, partition) {
            self.logs.led(led);
        }
        let Some(log) = self.logs.by_id.get_mut(&partition) else { return };
        log.was_damaged |= replica.damaged().is_some();
        let Some(entry) = last_committed(replica) else { return };
        // A replica that is being restored applies entries that no leader here has appended.
        if entry <= log.committed || !log.entries.contains_key(&entry) {
            return;
        }
        let Some(known) = shard.view().partitions.get(&partition) else { return };
        let newest = in_epoch(&self.view, partition, known.epoch);
        let is_current = newest.is_some();
        let lacks_entry = |disk| {
            let (number, member) = self.machine_of(disk)?;
            // The members of a deposed leader's ISR may have moved on since they responded.
            let lacks =
                |log: &SyncedLog| !log.holds(entry) && (is_current || log.accepted == known.epoch);
            member.disk.inspect(partition, lacks)?.then_some(number)
        };
        if let Some(member) = relied_on(newest.unwrap_or(known)).find_map(lacks_entry) {
            let detail = format!(
                "machine {machine} commits entry {} of epoch {}, but machine {member} is in the \
                 ISR and has not synced it",
                entry.index, entry.epoch
            );
            self.violated("InSyncHoldsCommitted", in_partition(partition, &detail));
        } else if let Some(log) = self.logs.by_id.get_mut(&partition) {
            log.commit(entry, replica);
        }
    }

    /// Checks a leader's claim that followers have caught up, and may join the ISR.
    pub(super) fn check_proposal(&self, machine: usize, shard: &Shard, change: &IsrChange) {
        let IsrChange { partition, epoch, .. } = *change;
        let Some(committed) = shard.replica(partition).and_then(last_committed) else { return };
        let Some(log) = self.logs.by_id.get(&partition) else { return };
        let acknowledged = log.acknowledged_on_receipt;
        for (number, joiner) in change.added.iter().filter_map(|it| self.machine_of(it.disk)) {
            let lacks = |log: &SyncedLog| log.accepted == epoch && !log.holds(committed);
            let received = joiner.received.get(&partition).copied().unwrap_or_default();
            let (invariant, missing) = if joiner.disk.inspect(partition, lacks) == Some(true) {
                let missing = format!("synced the committed entry {}", committed.index);
                ("InSyncHoldsCommitted", missing)
            } else if acknowledged.epoch == epoch && received < acknowledged {
                let missing = format!("received the acknowledged entry {}", acknowledged.index);
                ("AckMeansDurable", missing)
            } else {
                continue;
            };
            let detail = format!(
                "machine {machine} proposes machine {number} for the ISR, which has not {missing}"
            );
            self.violated(invariant, in_partition(partition, &detail));
        }
    }

    /// Returns a machine in the ISR that has never received an entry. `own` is the view of the node
    /// that responds. After an election, only a view of the entry's epoch still shows that ISR.
    pub(super) fn member_without(
        &self,
        partition: PartitionId,
        entry: EntryId,
        own: &View,
    ) -> Option<usize> {
        let own = in_epoch(own, partition, entry.epoch);
        let known = in_epoch(&self.view, partition, entry.epoch).or(own)?;
        let mut members = relied_on(known).filter_map(|disk| self.machine_of(disk));
        let found = members.find(|(_, member)| member.received.get(&partition) < Some(&entry));
        found.map(|(number, _)| number)
    }
}

impl ProgressReport {
    /// Describes the first untrue part. `written_end` is the end of the log with the unsynced
    /// writes, if there are any, and `starts` lists the epochs in the leader's log.
    fn find_untruth(
        &self,
        synced: &SyncedLog,
        written_end: Option<EntryIndex>,
        starts: &[(Epoch, EntryIndex)],
    ) -> Option<String> {
        let Self { epoch, durable, received, lacks } = *self;
        let written_end = written_end.unwrap_or_else(|| synced.end());
        let start = starts.iter().rfind(|(_, first)| *first <= durable);
        let is_other =
            |(epoch, _): &(Epoch, _)| !synced.holds(EntryId { epoch: *epoch, index: durable });
        let complete_below = lacks.unwrap_or(durable.next()).min(durable.next());
        let first_missing = synced.complete_to.next();
        Some(if synced.accepted < epoch {
            format!("that it follows, but its disk has accepted only epoch {}", synced.accepted)
        } else if synced.end() < durable {
            format!("that entry {durable} is durable, but its disk ends at {}", synced.end())
        } else if start.is_some_and(is_other) {
            format!("that entry {durable} is durable, but its disk does not have the leader's")
        } else if written_end < received {
            format!("that it has received entry {received}, but its log ends at {written_end}")
        } else if first_missing < complete_below {
            format!("that it lacks nothing below {complete_below}, but it lacks {first_missing}")
        } else {
            return None;
        })
    }
}

/// Returns the metadata of a partition, unless the view shows another leader epoch.
fn in_epoch(view: &View, partition: PartitionId, epoch: Epoch) -> Option<&Partition> {
    let known = view.partitions.get(&partition)?;
    (known.epoch == epoch).then_some(known)
}

/// Returns the metadata of a partition, if the shard's view names its node as the leader.
fn led_by(shard: &Shard, partition: PartitionId) -> Option<&Partition> {
    let known = shard.view().partitions.get(&partition)?;
    (known.led_by() == Some(shard.node().0)).then_some(known)
}

fn last_committed(replica: &Replica) -> Option<EntryId> {
    let index = replica.commit();
    Some(EntryId { epoch: replica.epoch_at(index)?, index })
}

/// Returns the ISR members that have not reported the loss of their data.
fn relied_on(partition: &Partition) -> impl Iterator<Item = DiskId> {
    let members = partition.in_sync.iter().filter(|member| member.state != IsrState::Lost);
    members.map(|member| member.disk)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{P, new_message, sealed};

    #[test]
    fn report_is_true_only_within_the_synced_and_the_written_log() {
        let mut synced = SyncedLog::default();
        let records = (1..=3).map(|index| sealed(1, index, index - 1, new_message("a", None, "x")));
        let accepted = Some(Epoch(2));
        synced.apply(&WriteBatch { accepted, records: records.collect(), ..WriteBatch::of(P) });
        let is_true = |epoch, durable, received, own_start| {
            let report = ProgressReport {
                epoch: Epoch(epoch),
                durable: EntryIndex(durable),
                received: EntryIndex(received),
                lacks: None,
            };
            let starts = [(Epoch(1), EntryIndex(1)), (Epoch(epoch), EntryIndex(own_start))];
            report.find_untruth(&synced, Some(EntryIndex(5)), &starts).is_none()
        };
        assert!(is_true(2, 3, 5, 4));
        assert!(!is_true(3, 3, 5, 4), "the epoch is not stored");
        assert!(!is_true(2, 4, 5, 4), "the entry is not synced");
        assert!(!is_true(2, 3, 5, 3), "the leader has another entry");
        assert!(!is_true(2, 3, 6, 4), "the entry has not arrived");
    }
}
