//! The cleaner: copies the live entries of mostly unused files, so that those can be deleted.
//!
//! Copies go to packed files, apart from new entries, so a long-lived entry is rarely copied twice
//! and the entries of a slow partition end up next to each other.
//!
//! A pass works in rounds, while reads and writes continue. Each round copies rows into one packed
//! file, syncs it, points the index at the copies, and flushes the index, which deletes the old
//! files. A crash at any step loses nothing: the table names either an original or a durable copy
//! (rule X6).
//!
//! The cleaner verifies each entry, and leaves a row with a corrupt entry in its file. If a write
//! has changed a row during the round, the cleaner discards its copy.
//!
//! # X6. The cleaner copies only unchanged, intact rows
//!
//! *Without it:* one slow topic pins every file. Or a power failure leaves an index that names an
//! empty copy. Or a follower truncates its log during the copy, and the old entries replace the new
//! ones.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use sprawl_core::broker::log::Record;
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::PartitionId;
use sprawl_core::small_limits::Limit;

use super::files::{FileId, failure};
use super::packer::Packer;
use super::reader::{EntryReader, ReadAhead};
use super::row::Row;
use super::table::{Key, TableError};
use super::usage::FileUsage;
use super::{SegmentStore, lock};
use crate::storage::{CommitError, ReadError, Reclaim};

/// A file below 1/N of the full size is small. N small files are merged.
const SMALL_SHARE: u64 = 16;
/// A background pass ends the active log file if 1/N of a full file is unused in it.
const ACTIVE_UNUSED_SHARE: u64 = 4;
/// A pass on a full disk copies about this many full files. The disk may have room after that.
const URGENT_FILES_MAX: Limit<u64> = Limit::new(64, "urgent-files", &[1, 2]);
/// The number of rows from which no further file joins a round.
pub(super) const ROUND_ROWS_MAX: Limit<usize> = Limit::new(65_536, "cleaner-rows", &[2, 16]);

/// The state of a pass, reported after each copied row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CleanerProgress {
    /// The number of files that have been cleaned.
    pub done: usize,
    /// The number of files that the pass cleans.
    pub of: usize,
    /// The size of the entries that the pass has copied.
    pub copied_bytes: u64,
}

/// Receives the progress of a pass. It may block to limit the rate, or end the pass.
pub type CleanerObserver<'a> = &'a mut dyn FnMut(CleanerProgress) -> ControlFlow<()>;

/// The results of earlier passes.
#[derive(Default)]
pub(super) struct CleanerState {
    /// The files that the last background pass found worth cleaning.
    candidates: BTreeSet<FileId>,
    /// The files with a corrupt row. They are skipped while they have these live bytes.
    corrupt: BTreeMap<FileId, u64>,
}

/// Consecutive rows of a partition, and the row of their copy.
struct Relocation {
    partition: PartitionId,
    originals: Vec<Row>,
    copy: Row,
}

impl SegmentStore {
    /// Runs one pass of the cleaner. Called by one thread at a time, and never during a migration.
    ///
    /// # Errors
    ///
    /// The pass ends at the first [`CommitError`], and loses nothing. A failure to write the packed
    /// file only discards that file, and does not stop the store.
    pub fn clean(&self, scope: Reclaim, observer: CleanerObserver<'_>) -> Result<(), CommitError> {
        if self.is_active_file_wasteful(scope) {
            self.seal()?;
        }
        let selected = self.select(scope);
        if selected.is_empty() && scope == Reclaim::Much {
            return self.pack_scattered(CleanerProgress::default(), observer);
        }

        // This deletes the unused files, and moves all rows into the table.
        self.flush()?;
        let mut progress = CleanerProgress { of: selected.len(), ..CleanerProgress::default() };
        while progress.done < selected.len() {
            let (rows, files) = self.next_round(&selected[progress.done..])?;
            if self.copy(rows, &mut progress, observer)?.is_break() {
                return Ok(());
            }
            self.flush()?;
            progress.done += files;
            if observer(progress).is_break() {
                return Ok(());
            }
        }
        if scope == Reclaim::Much { self.pack_scattered(progress, observer) } else { Ok(()) }
    }

    /// Whether a pass of the cleaner may free space, merge files or pack scattered entries.
    #[must_use]
    pub fn needs_cleaning(&self) -> bool {
        self.is_active_file_wasteful(Reclaim::Much)
            || !self.candidates(Reclaim::Much).is_empty()
            || self.unsurveyed_file().is_some()
    }

    fn is_active_file_wasteful(&self, scope: Reclaim) -> bool {
        let unused_min = match scope {
            Reclaim::Much => self.options.file_bytes / ACTIVE_UNUSED_SHARE,
            Reclaim::Deleted => self.options.file_bytes / SMALL_SHARE,
            Reclaim::All => 0,
        };
        let index = self.index();
        index.usage().iter().filter(|(id, _)| !index.is_complete(*id)).any(|(_, usage)| {
            is_wasteful(usage, scope) && usage.bytes.saturating_sub(usage.live_bytes) >= unused_min
        })
    }

    /// The complete files that are worth cleaning, with the fewest live bytes first.
    fn candidates(&self, scope: Reclaim) -> Vec<FileId> {
        let index = self.index();
        let corrupt = &mut lock(&self.cleaner).corrupt;
        corrupt
            .retain(|id, live| index.usage().get(*id).is_some_and(|now| now.live_bytes == *live));
        let is_skipped = |id| scope != Reclaim::All && corrupt.contains_key(&id);
        let complete =
            || index.usage().iter().filter(|(id, _)| index.is_complete(*id) && !is_skipped(*id));
        let is_small = |usage: FileUsage| usage.bytes < self.options.file_bytes / SMALL_SHARE;
        let merges = complete().filter(|(_, usage)| is_small(*usage)).count() as u64 >= SMALL_SHARE;
        let mut files: Vec<(u64, FileId)> = complete()
            .filter(|(_, usage)| is_wasteful(*usage, scope) || merges && is_small(*usage))
            .map(|(id, usage)| (usage.live_bytes, id))
            .collect();
        files.sort_unstable();
        files.into_iter().map(|(_, id)| id).collect()
    }

    /// Selects the files of a pass. A background pass takes only the candidates of the previous
    /// one, because retention often deletes the rest of a file within seconds.
    fn select(&self, scope: Reclaim) -> Vec<FileId> {
        let mut files = self.candidates(scope);
        if scope == Reclaim::Much {
            let current = files.iter().copied().collect();
            let previous = std::mem::replace(&mut lock(&self.cleaner).candidates, current);
            files.retain(|id| previous.contains(id));
        }
        if scope == Reclaim::Deleted {
            let index = self.index();
            let mut copied = 0;
            files.retain(|id| {
                let fits = copied < URGENT_FILES_MAX.get() * self.options.file_bytes;
                copied += index.usage().get(*id).map_or(0, |usage| usage.live_bytes);
                fits
            });
        }
        files
    }

    /// Takes as many of `files` as fill one packed file. Returns the sorted keys of their rows,
    /// and their number.
    fn next_round(
        &self,
        files: &[FileId],
    ) -> Result<(Vec<(PartitionId, u64)>, usize), CommitError> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        let mut count = 0;
        for &id in files {
            bytes += self.index().usage().get(id).map_or(0, |usage| usage.live_bytes);
            if count > 0 && (bytes > self.options.file_bytes || rows.len() >= ROUND_ROWS_MAX.get())
            {
                break;
            }
            rows.extend(self.rows_in(id)?);
            count += 1;
        }

        // Copied in this order, the rows of a partition become adjacent.
        rows.sort_unstable();
        Ok((rows, count))
    }

    /// Returns the partition and the end of each row in a file.
    pub(super) fn rows_in(&self, id: FileId) -> Result<Vec<(PartitionId, u64)>, CommitError> {
        let key = |number| Key::RowInFile(id, PartitionId(number), number);
        let mut rows = Vec::new();
        for entry in self.index().table().range(key(0)..=key(u64::MAX)) {
            if let Some((Key::RowInFile(_, partition, end), _)) = unless_corrupt(entry)? {
                rows.push((partition, end));
            }
        }
        Ok(rows)
    }

    /// Returns the row with this end, unless it was deleted or is corrupt.
    pub(super) fn stored_row(
        &self,
        partition: PartitionId,
        end: u64,
    ) -> Result<Option<Row>, CommitError> {
        let stored = self.index().table().get(Key::Row(partition, end));
        let row = stored.and_then(|stored| stored.map(|row| Row::decode(&row)).transpose());
        Ok(unless_corrupt(row)?.flatten())
    }

    /// Copies rows into a new packed file, and points the index at the copies.
    pub(super) fn copy(
        &self,
        rows: Vec<(PartitionId, u64)>,
        progress: &mut CleanerProgress,
        observer: CleanerObserver<'_>,
    ) -> Result<ControlFlow<()>, CommitError> {
        if rows.is_empty() {
            return Ok(ControlFlow::Continue(()));
        }

        let mut packer = Packer::create(self)?;
        let mut moves = Vec::<Relocation>::new();
        for (partition, end) in rows {
            let Some((row, records)) = self.read_row(partition, end)? else { continue };
            let first = row.indexes.start;
            let file = packer.id();
            let continues = |last: &mut Relocation| {
                last.partition == partition && last.copy.continues_with(first, file)
            };
            let mut current = moves.pop_if(continues).unwrap_or_else(|| Relocation {
                partition,
                originals: Vec::new(),
                copy: Row::starting(first, file),
            });

            let before = packer.bytes();
            records.iter().try_for_each(|record| packer.append(&mut current.copy, record))?;
            current.originals.push(row);
            moves.push(current);

            progress.copied_bytes += packer.bytes() - before;
            self.cleaned_bytes.fetch_add(packer.bytes() - before, Ordering::Relaxed);
            if observer(*progress).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }

        // The index is locked for one replacement at a time, so that writes never wait for long.
        let id = packer.id();
        let bytes = packer.finish()?;
        self.index_mut().begin_install(id, bytes);
        let replace =
            |one: &Relocation| self.index_mut().replace(one.partition, &one.originals, &one.copy);
        let replaced = moves.iter().try_for_each(replace);
        self.index_mut().end_install();
        replaced.map(ControlFlow::Continue).map_err(failure)
    }

    /// Reads a row and its entries. Returns `None` if it was deleted, or if an entry is corrupt.
    /// Such a row stays where it is until it is repaired or deleted.
    fn read_row(
        &self,
        partition: PartitionId,
        end: u64,
    ) -> Result<Option<(Row, Vec<Record>)>, CommitError> {
        let Some(row) = self.stored_row(partition, end)? else { return Ok(None) };
        match self.read_entries(partition, &row) {
            Ok(records) => Ok(Some((row, records))),
            Err(ReadError::Unreadable(unreadable, _)) => {
                self.on_unreadable_row(&row, &unreadable);
                Ok(None)
            }
            Err(ReadError::Failed(reason)) => Err(CommitError::Failed(reason)),
        }
    }

    fn read_entries(&self, partition: PartitionId, row: &Row) -> Result<Vec<Record>, ReadError> {
        let read_ahead = ReadAhead { entries: usize::MAX, bytes: usize::MAX };
        let mut reader =
            EntryReader::new(self, partition, row.indexes.clone(), read_ahead).prefetch()?;
        let mut records = Vec::new();
        while let Some(record) = reader.next_record()? {
            records.push(record?);
        }
        Ok(records)
    }

    /// Remembers the file of a row that cannot be read, unless the row has changed meanwhile.
    fn on_unreadable_row(&self, row: &Row, unreadable: &ReadFailure) {
        let index = self.index();
        let key = Key::Row(unreadable.partition, row.indexes.end);
        if index.table().get(key) == Ok(Some(row.encode()))
            && let Some(usage) = index.usage().get(row.file)
            && lock(&self.cleaner).corrupt.insert(row.file, usage.live_bytes).is_none()
        {
            tracing::warn!(%unreadable, file = %row.file, "a corrupt entry keeps its file on disk");
        }
    }
}

/// Skips a corrupt part of the index, so that other rows are still cleaned.
fn unless_corrupt<T>(result: Result<T, TableError>) -> Result<Option<T>, CommitError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(TableError::Corrupt(_)) => Ok(None),
        Err(TableError::Failed(reason)) => Err(CommitError::Failed(reason)),
    }
}

/// Whether enough of a file is unused for a pass of this scope.
fn is_wasteful(usage: FileUsage, scope: Reclaim) -> bool {
    let FileUsage { bytes, live_bytes, has_deleted } = usage;
    match scope {
        Reclaim::Much => live_bytes <= bytes / 2,
        Reclaim::Deleted => live_bytes <= bytes / 2 || has_deleted && live_bytes <= bytes / 32 * 31,
        Reclaim::All => live_bytes <= bytes / 2 || has_deleted,
    }
}
