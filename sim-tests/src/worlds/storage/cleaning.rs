//! Passes of the cleaner, and the check that they free all space.

use std::ops::ControlFlow;
use std::sync::Arc;

use sprawl_core::broker::log::Record;
use sprawl_core::ids::PartitionId;
use sprawl_io::storage::Reclaim;
use sprawl_io::storage::segments::{CleanerProgress, FileId, MARKER_FILE, SegmentStore};

use super::model::{Model, PARTITIONS};
use super::{StorageEvent, World};
use crate::env::volume::LENGTH_BYTES;
use crate::invariants::wording;

/// The observer's record of the cleaner's current round.
struct Round {
    /// The number of files that earlier rounds have cleaned.
    done: usize,
    /// The packed file that is being written.
    file: Option<String>,
    /// The entries that were deleted while rows were copied.
    deleted: Vec<(PartitionId, Record)>,
    /// The content when the observer was last called.
    model: Arc<Model>,
}

impl World {
    /// Runs a pass of a random scope.
    pub(super) fn clean(&self, store: &SegmentStore) {
        let scope = self.pick(&[Reclaim::Much, Reclaim::Much, Reclaim::Deleted, Reclaim::All]);
        self.count(StorageEvent::CleanerPass);
        self.log(|| format!("scope: {scope:?}"));
        let mut round = Round { done: 0, file: None, deleted: Vec::new(), model: self.model() };
        let result = store.clean(scope, &mut |progress| self.observe(&mut round, progress));
        self.on_background_result(result);
        self.state().is_comparison_due = true;
    }

    pub(super) fn compare_after_cleaning(&self, store: &SegmentStore) {
        if let Err(detail) = self.compare_all(store) {
            self.findings.violated("StoreMatchesModel", format!("after cleaning: {detail}"));
        }
    }

    /// Reclaims all space on a healthy disk, and checks the remaining files. No thread may run.
    pub(super) fn reclaim_all(&self, store: &SegmentStore) {
        self.heal();
        self.count(StorageEvent::FullReclaim);
        let result = store.clean(Reclaim::All, &mut |_| ControlFlow::Continue(()));
        if let Err(detail) = self.compare_all(store) {
            self.findings.violated("StoreMatchesModel", format!("after cleaning: {detail}"));
        } else if let Err(error) = result {
            self.findings.violated("ReclaimFreesSpace", error.to_string());
        } else if let Err(detail) = self.check_files(store) {
            self.findings.violated("ReclaimFreesSpace", detail);
        }
    }

    fn observe(&self, round: &mut Round, progress: CleanerProgress) -> ControlFlow<()> {
        let before = std::mem::replace(&mut round.model, self.model());
        if progress.done != round.done {
            self.on_round_finished(round);
            round.done = progress.done;
        } else if !Arc::ptr_eq(&before, &round.model) {
            let mut names = self.volume.lengths().into_iter().map(|(name, _)| name);
            round.file = names.rfind(|name| FileId::parse(name).is_some_and(FileId::is_packed));
            round.deleted.extend(deleted_entries(&before, &round.model));
        }
        if self.percent(2) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    /// Counts the round if it has copied an entry that was deleted before the copy was installed.
    fn on_round_finished(&self, round: &mut Round) {
        let deleted = std::mem::take(&mut round.deleted);
        let Some(file) = round.file.take() else { return };
        if deleted.is_empty() {
            return;
        }
        let mut copies = self.volume.entries_in(&file, &PARTITIONS).into_iter();
        if copies.any(|copy| deleted.contains(&(copy.partition, copy.record))) {
            self.count(StorageEvent::ChangedRowSkipped);
        }
    }

    fn check_files(&self, store: &SegmentStore) -> Result<(), String> {
        let model = self.model();
        let stats = store.stats();
        let mut files = self.volume.lengths();
        // The active log file is empty, and unknown to the index, if its first write was rejected.
        let empty_log = self.volume.last_log_file().filter(|(_, length)| *length == 0);
        files.retain(|file| file.0 != MARKER_FILE && Some(file) != empty_log.as_ref());
        for (name, _) in &files {
            let entries = self.volume.entries_in(name, &PARTITIONS);
            if let Some(one) = entries.iter().find(|one| !model.holds(one.partition, &one.record)) {
                let partition = one.partition;
                let index = one.record.header().index;
                return Err(format!("{name} holds the deleted entry {index} of {partition}"));
            }
        }
        let file_bytes: u64 = files.iter().map(|(_, length)| *length as u64).sum();
        if (files.len() as u64, file_bytes) != (stats.files, stats.file_bytes) {
            let sizes = files.iter().map(|(name, length)| format!("{name} ({length} bytes)"));
            return Err(format!(
                "the files are {}, but the index counts {} files of {} bytes",
                wording::list(sizes),
                stats.files,
                stats.file_bytes
            ));
        }
        let records = model.partitions.values().flat_map(|log| log.entries.values());
        let live_bytes: u64 = records.map(|record| (LENGTH_BYTES + record.len()) as u64).sum();
        if live_bytes != stats.live_bytes || file_bytes > 2 * live_bytes {
            return Err(format!(
                "{live_bytes} bytes are live; the index must count as many, in files of at most \
                 twice that size, but counts {} in files of {file_bytes} bytes",
                stats.live_bytes
            ));
        }
        Ok(())
    }
}

fn deleted_entries(before: &Model, after: &Model) -> Vec<(PartitionId, Record)> {
    let mut deleted = Vec::new();
    for (&partition, log) in before.partitions.iter() {
        let records = log.entries.values().filter(|record| !after.holds(partition, record));
        deleted.extend(records.map(|record| (partition, record.clone())));
    }
    deleted
}
