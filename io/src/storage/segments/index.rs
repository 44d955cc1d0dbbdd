//! The index: the result of applying all frames, of which the table holds an older version.
//!
//! A partition's log is a sequence of [`Row`]s that do not overlap. A row is keyed by its end, so
//! the first key after an index leads to the row that holds it. The row that is still growing stays
//! outside the table, so that an append does not encode it again.
//!
//! Writes and recovery share [`Index::apply`]. [`Index::freeze`] puts the log position into the
//! same commit as the changes up to it, so a replay starts exactly where the table ends.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use sprawl_core::ids::PartitionId;
use sprawl_core::small_limits::Limit;
use sprawl_core::zoo::is_planted;

use super::files::FileId;
use super::frame::{Frame, Operation};
use super::log::Position;
use super::row::{Extent, Row};
use super::table::{BufferedTable, Changes, Key, Table, TableError, encode};
use super::usage::UsageMap;

/// The number of frames at which a flush is due. It limits the replay after a crash.
const UNFLUSHED_FRAMES_MAX: Limit<u64> = Limit::new(32_768, "unflushed-frames", &[16, 128]);
/// The size of the buffered changes at which a flush is due.
const BUFFERED_BYTES_MAX: usize = 8 << 20;
/// The factor by which these limits are exceeded before writes wait for a flush.
const OVERDUE_FACTOR: usize = 8;
/// The number of rows that a deletion holds in memory at once.
const REMOVED_ROWS_MAX: Limit<usize> = Limit::new(256, "removed-rows", &[1, 3]);

/// The partition and the index of the next entry to migrate, as stored at [`Key::Migration`].
pub(crate) type MigrationCursor = (u64, u64);

/// The places of all entries, and all other stored values.
pub(super) struct Index {
    table: BufferedTable,
    partitions: BTreeMap<PartitionId, PartitionIndex>,
    usage: UsageMap,
    /// The position after the last applied frame.
    position: Position,
    /// The position at the last flush.
    flushed: Position,
    /// The packed file whose rows are being inserted. It is kept even while none names it.
    installing: Option<FileId>,
    /// This store's share of [`BUFFERED_BYTES_MAX`].
    buffered_bytes_max: usize,
}

/// The part of a partition's index that is in memory only.
#[derive(Default)]
struct PartitionIndex {
    /// The row that appended entries are added to. It is not in the table.
    open: Option<Row>,
    /// Indexes that no row holds, so appending them needs no lookup.
    vacant: Range<u64>,
    /// No row holds an index below this one. Lookups start here, past any deleted keys.
    start: u64,
}

impl Index {
    /// Loads the index from a table that is current up to `position`.
    pub(super) fn load(table: Arc<dyn Table>, position: Position) -> Result<Self, TableError> {
        let mut partitions = BTreeMap::new();
        let all = Key::Checkpoint(PartitionId(0))..=Key::Checkpoint(PartitionId(u64::MAX));
        for entry in table.range(all) {
            if let (Key::Checkpoint(partition), _) = entry? {
                partitions.insert(partition, PartitionIndex::default());
            }
        }
        let usage = UsageMap::load(&*table)?;
        let table = BufferedTable::new(table);
        Ok(Self {
            table,
            partitions,
            usage,
            position,
            flushed: position,
            installing: None,
            buffered_bytes_max: BUFFERED_BYTES_MAX,
        })
    }

    pub(super) fn share_memory(&mut self, stores: usize) {
        self.buffered_bytes_max = BUFFERED_BYTES_MAX / stores;
    }

    pub(super) fn table(&self) -> &BufferedTable {
        &self.table
    }

    pub(super) fn usage(&self) -> &UsageMap {
        &self.usage
    }

    pub(super) fn partitions(&self) -> Vec<PartitionId> {
        self.partitions.keys().copied().collect()
    }

    /// Whether nothing more will be written to a file.
    pub(super) fn is_complete(&self, id: FileId) -> bool {
        is_complete(id, self.position, self.installing)
    }

    /// Iterates over the rows of a partition that end after index `from`.
    pub(super) fn rows(
        &self,
        partition: PartitionId,
        from: u64,
    ) -> impl Iterator<Item = Result<Row, TableError>> {
        let known = self.partitions.get(&partition);
        let open = known.and_then(|known| known.open.as_ref());
        let mut open = open.filter(|open| open.indexes.end > from);
        let from = from.max(known.map_or(0, |known| known.start));
        let mut stored = self.stored_rows(partition, from).peekable();
        std::iter::from_fn(move || {
            let Some(open_row) = open else { return stored.next() };
            let is_earlier = |row: &Result<Row, TableError>| {
                !row.as_ref().is_ok_and(|row| row.indexes.start > open_row.indexes.start)
            };
            stored.next_if(is_earlier).or_else(|| open.take().cloned().map(Ok))
        })
    }

    fn stored_rows(
        &self,
        partition: PartitionId,
        from: u64,
    ) -> impl Iterator<Item = Result<Row, TableError>> {
        let keys = Key::Row(partition, from.saturating_add(1))..=Key::Row(partition, u64::MAX);
        self.table.range(keys).map(|entry| Row::decode(&entry?.1))
    }

    /// Applies the frame that ends at `position`. After an error, the index must not be flushed.
    pub(super) fn apply(&mut self, frame: Frame, position: Position) -> Result<(), TableError> {
        // An old frame would undo later appends and truncations.
        assert!(position.sequence > self.position.sequence, "frames are applied once, in order");
        self.position = position;

        let usage = self.usage.update(position.file);
        usage.bytes = position.byte;
        usage.live_bytes += frame.entry_bytes;
        // These values move to the table, so their copies in the file count as deleted.
        usage.has_deleted |= frame.operations.iter().any(Operation::holds_value);

        let entries_start = position.byte - frame.entry_bytes;
        for operation in frame.operations {
            self.apply_operation(operation, entries_start)?;
        }
        Ok(())
    }

    fn apply_operation(
        &mut self,
        operation: Operation,
        entries_start: u64,
    ) -> Result<(), TableError> {
        match operation {
            Operation::Append(partition, extent) => {
                let position = entries_start + extent.position;
                self.append(partition, Extent { position, ..extent })?;
            }
            Operation::Truncate(partition, from) => self.remove(partition, from..u64::MAX)?,
            Operation::Trim(partition, below) => self.remove_prefix(partition, below)?,
            Operation::Checkpoint(partition, bytes) => {
                self.partitions.entry(partition).or_default();
                self.table.put(Key::Checkpoint(partition), bytes);
            }
            Operation::Accept(partition, epoch) => {
                known_partition(&mut self.partitions, &mut self.table, partition);
                self.table.put(Key::Epoch(partition), epoch.to_be_bytes().to_vec().into());
            }
            Operation::Erase(partition) => {
                self.remove_prefix(partition, u64::MAX)?;
                self.partitions.remove(&partition);
                self.table.delete(Key::Checkpoint(partition));
                self.table.delete(Key::Epoch(partition));
            }
            Operation::Change(index, bytes) => self.table.put(Key::Change(index), bytes),
            Operation::TruncateChanges(from) => self.delete_changes(from..=u64::MAX)?,
            Operation::PurgeChanges(0) => {}
            Operation::PurgeChanges(below) => self.delete_changes(0..=below - 1)?,
            Operation::Cell(cell, bytes) => self.table.put(Key::Cell(cell), bytes),
        }
        Ok(())
    }

    fn delete_changes(&mut self, indexes: RangeInclusive<u64>) -> Result<(), TableError> {
        let entries = self.table.range(Key::Change(*indexes.start())..=Key::Change(*indexes.end()));
        let keys: Vec<Key> = entries.map(|entry| Ok(entry?.0)).collect::<Result<_, _>>()?;
        keys.into_iter().for_each(|key| self.table.delete(key));
        Ok(())
    }

    /// Adds an extent of the active log file.
    fn append(&mut self, partition: PartitionId, extent: Extent) -> Result<(), TableError> {
        let mut known = known_partition(&mut self.partitions, &mut self.table, partition);
        if extent.first < known.vacant.start || known.vacant.end < extent.end() {
            // Rows may hold these indexes already. The new entries replace theirs, and the gap up
            // to the next row is then known to be vacant.
            self.remove(partition, extent.first..extent.end())?;
            let next = self.rows(partition, extent.end()).next().transpose()?;
            known = known_partition(&mut self.partitions, &mut self.table, partition);
            known.vacant.end = next.map_or(u64::MAX, |row| row.indexes.start);
        }
        known.vacant.start = extent.end();

        // Entries may be written below an earlier trim, where lookups would not find them.
        if !is_planted("index-start-not-lowered") {
            known.start = known.start.min(extent.first);
        }

        let file = self.position.file;
        if let Some(row) = known.open.take_if(|open| !open.continues_with(extent.first, file)) {
            put_row(&mut self.table, partition, &row);
        }
        known.open.get_or_insert_with(|| Row::starting(extent.first, file)).push(extent);
        Ok(())
    }

    /// Deletes the entries below an index. They are never read again, so a corrupt part of the
    /// table only keeps their space in use.
    fn remove_prefix(&mut self, partition: PartitionId, below: u64) -> Result<(), TableError> {
        match self.remove(partition, 0..below) {
            Err(TableError::Corrupt(reason)) => {
                tracing::error!(%partition, reason, "the index is corrupt, and leaks space");
                Ok(())
            }
            result => result,
        }
    }

    /// Deletes a range of a partition's entries.
    fn remove(&mut self, partition: PartitionId, indexes: Range<u64>) -> Result<(), TableError> {
        let Some(known) = self.partitions.get_mut(&partition) else { return Ok(()) };
        // The loop below sees only the rows in the table.
        if let Some(row) = known.open.take_if(|open| open.overlaps(&indexes)) {
            put_row(&mut self.table, partition, &row);
        }
        let mut from = indexes.start.max(known.start);
        if indexes.start <= known.start {
            known.start = known.start.max(indexes.end);
        }

        while from < indexes.end {
            let is_affected = |row: &Result<Row, TableError>| {
                !row.as_ref().is_ok_and(|row| row.indexes.start >= indexes.end)
            };
            let rows = self.stored_rows(partition, from).take_while(is_affected);
            let rows_max = REMOVED_ROWS_MAX.get();
            let rows: Vec<Row> = rows.take(rows_max).collect::<Result<_, _>>()?;
            // Fewer rows than the limit mean that these are the last.
            from = rows.get(rows_max - 1).map_or(u64::MAX, |last| last.indexes.end);
            for row in rows {
                self.remove_row(partition, &row);
                let kept = [row.slice(0..indexes.start), row.slice(indexes.end..u64::MAX)];
                kept.iter().flatten().for_each(|part| self.insert_row(partition, part));
            }
        }
        Ok(())
    }

    /// Inserts a row whose indexes no other row holds.
    fn insert_row(&mut self, partition: PartitionId, row: &Row) {
        put_row(&mut self.table, partition, row);
        if !row.is_lost() {
            self.usage.update(row.file).live_bytes += row.bytes();
        }
    }

    fn remove_row(&mut self, partition: PartitionId, row: &Row) {
        self.table.delete(Key::Row(partition, row.indexes.end));
        if !row.is_lost() {
            self.table.delete(Key::RowInFile(row.file, partition, row.indexes.end));
            let usage = self.usage.update(row.file);
            usage.live_bytes = usage.live_bytes.saturating_sub(row.bytes());
            usage.has_deleted = true;
        }
    }

    /// Registers a packed file that is durable, and keeps it until `end_install`.
    pub(super) fn begin_install(&mut self, id: FileId, bytes: u64) {
        assert!(id.is_packed(), "only packed files are installed");
        self.usage.update(id).bytes = bytes;
        // The file has no live bytes yet, so a concurrent flush would delete it.
        self.installing = if is_planted("packed-file-deleted-early") { None } else { Some(id) };
    }

    pub(super) fn end_install(&mut self) {
        self.installing = None;
    }

    /// Replaces rows by a copy of their entries, unless one of them has changed (rule X6).
    pub(super) fn replace(
        &mut self,
        partition: PartitionId,
        originals: &[Row],
        copy: &Row,
    ) -> Result<(), TableError> {
        // Writes continued during the copy. Installing the copy of a row that was truncated or
        // trimmed meanwhile would bring deleted entries back.
        for original in originals {
            let current = self.table.get(Key::Row(partition, original.indexes.end))?;
            if current != Some(original.encode()) && !is_planted("cleaner-restores-changed-row") {
                self.usage.update(copy.file).has_deleted = true;
                return Ok(());
            }
        }
        originals.iter().for_each(|original| self.remove_row(partition, original));
        self.insert_row(partition, copy);
        Ok(())
    }

    /// Adds migrated rows, and records the entry with which the migration continues.
    pub(super) fn import(&mut self, rows: &[(PartitionId, Row)], next: MigrationCursor) {
        rows.iter().for_each(|(partition, row)| self.insert_row(*partition, row));
        self.table.put(Key::Migration, encode(&next));
    }

    /// Records that the active log file has ended, and that the log continues at `position`.
    pub(super) fn on_sealed(&mut self, position: Position) {
        assert!(position.sequence >= self.position.sequence, "the log never moves back");
        self.position = position;
    }

    /// Whether a flush would shorten the next replay considerably, or allow a file to be deleted.
    pub(super) fn is_flush_due(&self) -> bool {
        self.exceeds_limits(1)
            || self.position.file != self.flushed.file
            || self.usage.unused().any(|id| self.is_complete(id))
    }

    /// Whether flushes have fallen so far behind that writes must wait.
    pub(super) fn is_flush_overdue(&self) -> bool {
        self.exceeds_limits(OVERDUE_FACTOR)
    }

    fn exceeds_limits(&self, factor: usize) -> bool {
        self.position.sequence - self.flushed.sequence >= UNFLUSHED_FRAMES_MAX.get() * factor as u64
            || self.table.buffered_bytes() >= self.buffered_bytes_max * factor
    }

    /// Returns the changes that bring the table up to date, and the files that may be deleted once
    /// they are committed.
    pub(super) fn freeze(&mut self) -> (Arc<Changes>, Vec<FileId>) {
        // The frames of the open rows will not be replayed again, so the table needs those rows.
        for (partition, known) in &mut self.partitions {
            if let Some(row) = known.open.take() {
                put_row(&mut self.table, *partition, &row);
            }
        }

        let position = self.position;
        let installing = self.installing;
        let unused = self.usage.save(&mut self.table, |id| is_complete(id, position, installing));
        if std::mem::replace(&mut self.flushed, position) != position {
            self.table.put(Key::Position, encode(&position));
        }
        (self.table.freeze(), unused)
    }

    /// Records that the table holds the changes of the last `freeze`.
    pub(super) fn on_committed(&mut self) {
        self.table.on_committed();
    }
}

fn is_complete(id: FileId, position: Position, installing: Option<FileId>) -> bool {
    if id.is_packed() { Some(id) != installing } else { id < position.file }
}

/// Returns a partition's index. A new partition gets an empty checkpoint, by which it is listed.
fn known_partition<'a>(
    partitions: &'a mut BTreeMap<PartitionId, PartitionIndex>,
    table: &mut BufferedTable,
    partition: PartitionId,
) -> &'a mut PartitionIndex {
    partitions.entry(partition).or_insert_with(|| {
        table.put(Key::Checkpoint(partition), Bytes::new());
        PartitionIndex::default()
    })
}

/// Writes a row whose size the usage already includes.
fn put_row(table: &mut BufferedTable, partition: PartitionId, row: &Row) {
    table.put(Key::Row(partition, row.indexes.end), row.encode());
    if !row.is_lost() {
        table.put(Key::RowInFile(row.file, partition, row.indexes.end), Bytes::new());
    }
}
