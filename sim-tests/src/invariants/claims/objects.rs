//! UploadedMeansStored and CompleteBackupIsStored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError, Weak};

use bytes::Bytes;
use sprawl_core::broker::command::{BackupProgress, BackupTarget};
use sprawl_core::broker::event::{ArchiveDone, ArchiveWork};
use sprawl_core::cluster::backups::{Operation, OperationKind};
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::remote::RemotePartition;
use sprawl_core::ids::{Offset, PartitionId};

use super::{Claims, TierChecker, in_partition};

/// The length of the name of a backup's object within its folder: `OPERATION-ID`.
const DATA_NAME_BYTES: usize = 33;

/// An object store whose contents a checker can read.
pub(crate) trait StoredObjects: Send {
    fn object(&self, name: &str) -> Option<Bytes>;
}

/// Read access to the object store. It is weak, because the store holds the checkers.
#[derive(Debug)]
pub(crate) struct StoreProbe(pub(crate) Weak<Mutex<dyn StoredObjects>>);

/// The backups that were reported as complete.
#[derive(Debug, Default)]
pub(crate) struct Backups {
    /// The cluster's object store, if it has one.
    pub(crate) store: Option<StoreProbe>,
    /// The number of the newest operation that was seen to have ended.
    ended: u64,
    /// The objects of each complete backup, by the name of its summary.
    complete: BTreeMap<String, BTreeSet<String>>,
}

impl Claims {
    pub(super) fn on_archive_work(
        &mut self,
        machine: usize,
        operation: (PartitionId, u64),
        work: &ArchiveWork,
    ) {
        if let ArchiveWork::Keep { origin, .. } = work
            && let Some(process) = self.process(machine)
        {
            process.uploads.insert(operation, *origin);
        }
    }

    /// Checks that the objects in the result of an operation have reached the cluster's store. A
    /// later leader may have deleted them since.
    pub(super) fn check_upload(
        &mut self,
        machine: usize,
        operation: (PartitionId, u64),
        result: &Result<ArchiveDone, String>,
        tiers: Option<&TierChecker>,
    ) {
        let (partition, _) = operation;
        let checkpoint = self.process(machine).and_then(|it| it.uploads.remove(&operation));
        let Ok(done) = result else { return };
        if let Some((origin, log)) = checkpoint.zip(self.logs.by_id.get_mut(&partition)) {
            log.uploaded_checkpoint = log.uploaded_checkpoint.max(origin.index);
        }
        let Some((tiers, cluster)) = tiers.zip(self.view.cluster) else { return };
        let names = match done {
            ArchiveDone::Put(segment) => vec![segment.name(cluster, partition)],
            ArchiveDone::Compacted(segments) | ArchiveDone::Copied(segments) => {
                segments.iter().map(|segment| segment.name(cluster, partition)).collect()
            }
            ArchiveDone::Done => Vec::from_iter(checkpoint.map(|origin| origin.name())),
            ArchiveDone::State(_)
            | ArchiveDone::Unread(_)
            | ArchiveDone::Unseen(_)
            | ArchiveDone::Seen(_) => return,
        };
        if let Some(name) = names.iter().find(|name| !tiers.was_stored(name)) {
            let detail = format!(
                "machine {machine} reports {name} as uploaded, but the cluster's object store has \
                 never had it"
            );
            self.violated("UploadedMeansStored", in_partition(partition, &detail));
        }
        // The world of partitions has no drivers, and so neither this store nor metadata in it.
        if let Some(origin) = checkpoint.filter(|_| self.backups.store.is_some()) {
            self.check_metadata(machine, origin.home, tiers);
        }
    }

    /// Checks that a restore could find a partition whose checkpoint is uploaded (rule O5). The
    /// metadata may be encrypted, so this goes by the version in its name.
    fn check_metadata(&self, machine: usize, home: RemotePartition, tiers: &TierChecker) {
        let RemotePartition { cluster, partition } = home;
        let Some((_, before)) = self.versions_before.range(partition..).next() else { return };
        let prefix = format!("{cluster}/metadata/");
        let too_old = format!("{prefix}{:016x}", before.0);
        if self.view.cluster == Some(cluster)
            && tiers.last_stored(&prefix).is_none_or(|newest| newest <= too_old.as_str())
        {
            let detail = format!(
                "machine {machine} reports a checkpoint as uploaded, but the cluster's object \
                 store has no metadata that knows the partition"
            );
            self.violated("UploadedMeansStored", in_partition(partition, &detail));
        }
    }

    /// Checks a leader's claim that it has archived a partition up to a target.
    pub(super) fn check_archived(
        &self,
        machine: usize,
        of: PartitionId,
        progress: &BackupProgress,
    ) {
        let Some(log) = self.logs.by_id.get(&of) else { return };
        let BackupTarget { index, end } = progress.target;
        // A partition that never had a message needs no checkpoint.
        if progress.is_complete && end > Offset(0) && log.uploaded_checkpoint < index {
            let detail = format!(
                "machine {machine} reports the log as archived up to entry {index}, but no \
                 uploaded checkpoint covers that entry"
            );
            self.violated("UploadedMeansStored", in_partition(of, &detail));
        }
    }

    /// Checks a backup in the first view that shows it as complete, unless a later operation has
    /// begun, which may delete it.
    pub(super) fn check_backup(&mut self, view: &View) {
        let Some(store) = &self.backups.store else { return };
        let Some(Operation { number, kind, backup, outcome, .. }) = Operation::all(view).last()
        else {
            return;
        };
        let Some(outcome) = outcome.filter(|_| number > self.backups.ended) else { return };
        self.backups.ended = number;
        let is_own = backup.location.is_none() && view.cluster == Some(backup.cluster);
        if !is_own || !outcome.is_success() || !matches!(kind, OperationKind::Backup { .. }) {
            return;
        }

        // The summary names the manifest, which names all other objects. Both have the names as
        // plain text, unless they are encrypted.
        let folder = format!("{}/data/", backup.cluster);
        let summary = format!("backups/index/{}/{}", backup.cluster, backup.name);
        let mut objects = BTreeSet::from([summary.clone()]);
        for _ in 0..2 {
            let contents = Vec::from_iter(objects.iter().filter_map(|name| store.get(name)));
            objects.extend(contents.iter().flat_map(|content| names_in(content, &folder)));
        }
        if let Some(missing) = objects.iter().find(|name| store.get(name).is_none()) {
            let detail =
                format!("backup {} is reported as complete, but {missing} is missing", backup.name);
            self.violated("CompleteBackupIsStored", detail);
        }
        self.backups.complete.insert(summary, objects);
    }

    /// Checks that a node deletes an object of a complete backup only after its summary.
    pub(crate) fn on_object_removed(&mut self, name: &str) {
        let complete = &mut self.backups.complete;
        complete.remove(name);
        if let Some((summary, _)) = complete.iter().find(|(_, objects)| objects.contains(name)) {
            let detail = format!("{name} is deleted, although the backup {summary} needs it");
            self.violated("CompleteBackupIsStored", detail);
        }
    }
}

impl StoreProbe {
    fn get(&self, name: &str) -> Option<Bytes> {
        self.0.upgrade()?.lock().unwrap_or_else(PoisonError::into_inner).object(name)
    }
}

/// Returns the full names of the objects of a backup's folder that `content` mentions.
fn names_in(content: &[u8], folder: &str) -> Vec<String> {
    let names = content.windows(folder.len() + DATA_NAME_BYTES);
    let names = names.filter(|name| name.starts_with(folder.as_bytes()));
    names.map(|name| format!("backups/{}", String::from_utf8_lossy(name))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_may_be_deleted_only_after_the_summary_that_needs_it() {
        let name = format!("c/data/{:016x}-{:016x}", 1, 2);
        let objects = names_in(format!("\0\0{name}\0\0").as_bytes(), "c/data/");
        assert_eq!(objects, [format!("backups/{name}")]);
        let is_allowed = |order: [&str; 2]| {
            let mut claims = Claims::default();
            claims.backups.complete.insert("summary".to_owned(), objects.iter().cloned().collect());
            order.into_iter().for_each(|name| claims.on_object_removed(name));
            claims.violations.lock().is_empty()
        };
        assert!(is_allowed(["summary", &objects[0]]));
        assert!(!is_allowed([&objects[0], "summary"]));
    }
}
