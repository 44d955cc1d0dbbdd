//! Packs scattered entries, so that a cold read costs about what it returns.
//!
//! A disk is read in pages. When many partitions receive small writes, each page of a log file
//! holds entries of many of them, and a reader of one would read them all. Background passes of the
//! cleaner survey each complete log file once, and copy only its scattered rows.

use sprawl_core::ids::PartitionId;

use super::cleaner::{CleanerObserver, CleanerProgress, ROUND_ROWS_MAX};
use super::files::{FileId, failure};
use super::row::Row;
use super::{SegmentStore, lock};
use crate::storage::CommitError;

/// The unit in which the system reads a disk.
const PAGE: u64 = 4_096;
/// Scattered rows are copied once they fill 1/N of a file. Fewer would give each partition too
/// short a run.
const ROUND_SHARE: u64 = 4;
/// Packing frees no space, so it waits until the disk has this many reserves free.
const FREE_RESERVES: u64 = 4;

/// The progress of the survey. It starts again after a restart.
#[derive(Default)]
pub(super) struct Survey {
    last_file: Option<FileId>,
    /// The partition and the end of each scattered row that waits to be copied.
    rows: Vec<(PartitionId, u64)>,
    bytes: u64,
}

impl SegmentStore {
    /// Returns the oldest complete log file that has not been surveyed.
    pub(super) fn unsurveyed_file(&self) -> Option<FileId> {
        let last = lock(&self.survey).last_file;
        let index = self.index();
        let next = index.usage().iter().map(|(id, _)| id).find(|id| Some(*id) > last)?;
        (!next.is_packed() && index.is_complete(next)).then_some(next)
    }

    /// Surveys files until their scattered rows fill a round, and copies those. One round per pass
    /// leaves the cleaner time to free space.
    pub(super) fn pack_scattered(
        &self,
        mut progress: CleanerProgress,
        observer: CleanerObserver<'_>,
    ) -> Result<(), CommitError> {
        while let Some(file) = self.unsurveyed_file() {
            let disk = self.files.space().map_err(failure)?;
            let free = disk.capacity.saturating_sub(disk.used);
            if free < FREE_RESERVES * self.options.reserve_bytes || observer(progress).is_break() {
                break;
            }
            // The last rows of the file may still be in memory.
            if self.is_flush_due() {
                self.flush()?;
            }
            if let Some(mut rows) = self.survey_file(file)? {
                rows.sort_unstable();
                // A row that was truncated and written again may have the same end.
                rows.dedup();
                if self.copy(rows, &mut progress, observer)?.is_continue() {
                    self.flush()?;
                }
                break;
            }
        }
        Ok(())
    }

    /// Adds the scattered rows of a file to the survey. Takes all its rows if they fill a round.
    fn survey_file(&self, file: FileId) -> Result<Option<Vec<(PartitionId, u64)>>, CommitError> {
        for (partition, end) in self.rows_in(file)? {
            if let Some(row) = self.stored_row(partition, end)?.filter(is_scattered) {
                let mut survey = lock(&self.survey);
                survey.rows.push((partition, end));
                survey.bytes += row.bytes();
            }
        }
        let mut survey = lock(&self.survey);
        survey.last_file = Some(file);
        if survey.bytes < self.options.file_bytes / ROUND_SHARE
            && survey.rows.len() < ROUND_ROWS_MAX.get()
        {
            return Ok(None);
        }
        survey.bytes = 0;
        Ok(Some(std::mem::take(&mut survey.rows)))
    }
}

/// Whether a cold read of a row takes more than 1.75 times its bytes. The two ends of an extent
/// waste one page on average, or else the whole gap to the previous one.
fn is_scattered(row: &Row) -> bool {
    let gaps = row.extents.windows(2).map(|pair| pair[1].position.abs_diff(pair[0].end_position()));
    let wasted = PAGE + gaps.map(|gap| gap.min(PAGE)).sum::<u64>();
    4 * wasted > 3 * row.bytes()
}
