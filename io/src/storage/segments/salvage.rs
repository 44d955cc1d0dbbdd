//! Makes a store open again whose files are missing or cut short (rule X8).
//!
//! The entries in the lost parts stay in the index, where reads find them unreadable. Repair then
//! treats them like any other damage.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use sprawl_core::ids::{EntryIndex, PartitionId};

use super::frame::{Frame, StoredFrame};
use super::index::Index;
use super::locks::lock;
use super::log::Position;
use super::recovery::{index_error, open_error, write_marker};
use super::row::Row;
use super::table::decode;
use super::{
    File, FileId, FileSystem, Key, MARKER_BYTES, MARKER_FILE, SegmentStore, Table, decode_marker,
};
use crate::storage::OpenError;

/// The readable part of a store's files. Nothing has been changed yet.
pub struct SalvagedFiles {
    /// The files that the index names, and that are missing or too short.
    pub damaged: Vec<FileId>,
    /// The number of synced writes that are neither in the index nor readable in the log. `None` if
    /// the sync marker is lost, so that the number is unknown.
    pub lost_writes: Option<u64>,
    index: Index,
    table: Arc<dyn Table>,
    position: Position,
}

impl SalvagedFiles {
    /// Replays every readable frame after the table's position, in memory.
    ///
    /// # Errors
    ///
    /// Fails if the table or the directory cannot be read.
    pub fn survey(files: &dyn FileSystem, table: Arc<dyn Table>) -> Result<Self, OpenError> {
        let position = table.get(Key::Position).map_err(index_error)?;
        let position = position.ok_or_else(|| open_error("the index is empty"))?;
        let mut position: Position = decode(&position).map_err(index_error)?;
        let mut index = Index::load(table.clone(), position).map_err(index_error)?;
        let marker = files.open(MARKER_FILE).and_then(|file| file.read_at(0, MARKER_BYTES + 1));
        let synced = marker.ok().and_then(|marker| decode_marker(&marker));
        let names = files.list().map_err(open_error)?;
        let ids: BTreeSet<FileId> = names.iter().filter_map(|name| FileId::parse(name)).collect();
        let mut lost = 0;
        for &id in ids.range(position.file..FileId::FIRST_PACKED) {
            if id != position.file {
                position = Position { file: id, byte: 0, ..position };
            }
            let file = files.open(&id.to_string()).map_err(open_error)?;
            while let Some((frame, next)) =
                next_frame(&*file, position, synced).map_err(open_error)?
            {
                lost += next.sequence - position.sequence - 1;
                position = next;
                index.apply(frame, position).map_err(index_error)?;
            }
        }
        check_metadata_log(&index)?;
        let lost_writes = synced.map(|synced| lost + synced.saturating_sub(position.sequence));
        position.sequence = position.sequence.max(synced.unwrap_or(0));
        let named = index.usage().iter();
        let damaged = named.filter(|(id, it)| is_cut_off(files, *id, it.bytes)).map(|(id, _)| id);
        let damaged = damaged.collect();
        Ok(Self { damaged, lost_writes, index, table, position: position.in_next_file() })
    }

    /// Stores the result, so that the log continues in a new file. Safe to repeat after a crash.
    ///
    /// # Errors
    ///
    /// Any I/O error.
    pub fn apply(mut self, files: &dyn FileSystem) -> Result<(), OpenError> {
        let open_or_create = |name: &str| match files.open(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => files.create(name),
            opened => opened,
        };
        for (id, _) in self.index.usage().iter() {
            open_or_create(&id.to_string()).and_then(|file| file.sync()).map_err(open_error)?;
        }
        files.sync_names().map_err(open_error)?;
        self.index.on_sealed(self.position);
        self.table.commit(&self.index.freeze().0).map_err(open_error)?;
        let marker = open_or_create(MARKER_FILE).map_err(open_error)?;
        marker.truncate(MARKER_BYTES as u64).map_err(open_error)?;
        write_marker(&*marker, self.position.sequence)?;
        files.sync_names().map_err(open_error)
    }
}

/// Fails if the metadata log has a gap. The later changes would give partitions other ids.
fn check_metadata_log(index: &Index) -> Result<(), OpenError> {
    let mut next = None;
    for entry in index.table().range(Key::Change(0)..=Key::Change(u64::MAX)) {
        let (Key::Change(found), _) = entry.map_err(index_error)? else { continue };
        if let Some(lost) = next.replace(found + 1).filter(|next| *next != found) {
            return Err(open_error(format!("it is corrupt: metadata change {lost} is lost")));
        }
    }
    Ok(())
}

/// Returns the frame at `at`, or else the next synced one in the file, with the position after it.
fn next_frame(
    file: &dyn File,
    at: Position,
    synced: Option<u64>,
) -> io::Result<Option<(Frame, Position)>> {
    let length = file.length()?;
    let synced = at.sequence + 1..=synced.unwrap_or(0);
    let read = |byte| {
        let Ok(Some(stored)) = StoredFrame::read(file, byte, length) else { return None };
        let is_valid = synced.contains(&stored.sequence)
            || stored.sequence == at.sequence + 1 && stored.is_intact(file).ok()?;
        let end = Position { byte: stored.end, sequence: stored.sequence, ..at };
        is_valid.then_some((stored.frame, end))
    };
    let next = read(at.byte);
    if next.is_some() || synced.is_empty() {
        return Ok(next);
    }
    if let Some(StoredFrame { frame, sequence, end }) =
        StoredFrame::read_corrected(file, at.byte, length)
        && sequence == at.sequence + 1
    {
        return Ok(Some((frame, Position { byte: end, sequence, ..at })));
    }
    // A frame starts with its sequence number. A part with a bad sector is passed over.
    const PART_BYTES: usize = 4 << 10;
    Ok((at.byte..length).step_by(PART_BYTES).find_map(|start| {
        let part = file.read_at(start, PART_BYTES + size_of::<u64>() - 1).ok()?;
        let number = |at: usize| part[at..].first_chunk().copied().map(u64::from_le_bytes);
        let starts =
            (0..part.len()).filter(|at| number(*at).is_some_and(|it| synced.contains(&it)));
        starts.map(|at| start + at as u64).find_map(read)
    }))
}

fn is_cut_off(files: &dyn FileSystem, id: FileId, bytes: u64) -> bool {
    match files.open(&id.to_string()).and_then(|file| file.length()) {
        Ok(length) => length < bytes,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

impl SegmentStore {
    /// Returns the entries in the files that are missing, or shorter than they were written.
    pub fn cut_off_entries(&self) -> Vec<(PartitionId, Range<EntryIndex>)> {
        let mut named: Vec<_> = self.index().usage().iter().collect();
        named.retain(|(id, it)| it.live_bytes > 0 && is_cut_off(&*self.files, *id, it.bytes));
        // New writes must not follow into such a file. The flush puts all rows into the table.
        let is_active = named.iter().any(|(id, _)| !self.index().is_complete(*id));
        if is_active && let Err(error) = self.seal().and_then(|()| self.flush()) {
            tracing::warn!(%error, "failed to end a damaged segment file");
        }
        let mut found = Vec::new();
        for (id, _) in named {
            // A deleted file stays readable while it is open, but not after the next start.
            lock(&self.open_files).pop(&id);
            let index = self.index();
            let key = |n| Key::RowInFile(id, PartitionId(n), n);
            let keys = index.table().range(key(0)..=key(u64::MAX)).map_while(Result::ok);
            found.extend(keys.filter_map(|(key, _)| {
                let Key::RowInFile(_, partition, end) = key else { return None };
                let Ok(Some(stored)) = index.table().get(Key::Row(partition, end)) else {
                    return None;
                };
                let row = Row::decode(&stored).ok()?;
                Some((partition, EntryIndex(row.indexes.start)..EntryIndex(end)))
            }));
        }
        found
    }
}
