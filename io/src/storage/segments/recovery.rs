//! Recovery: replays the frames that the table does not cover, and removes a torn end (rule X4).
//!
//! An unreadable frame is either a write that a crash interrupted, or damage to acknowledged data.
//! The first must be cut off, and the second must not be. Two facts tell them apart:
//!
//! - A file is synced before the next one is created, so only the last file can be torn.
//! - The frames up to the sync marker were durable, so the log cannot end before it.
//!
//! The replay only reads, so a store that it rejects is unchanged. After it, recovery makes all
//! that it found durable, because the node will treat every recovered entry as stored.
//!
//! # X4. Recovery keeps exactly the complete frames
//!
//! Recovery verifies the frames after the marker with all their entries, and writes and syncs the
//! complete ones again. A log file is synced before the next is created, and its name is durable
//! before its first write.
//!
//! *Without it:* a power failure keeps a frame's header but not its entries, and the partition is
//! corrupt. Or a frame whose sync failed is recovered from the page cache, acknowledged, and lost
//! at the next power failure. Or synced frames follow a hole, or vanish with their file's name.

use std::collections::BTreeSet;
use std::sync::Arc;

use sprawl_core::small_limits::Limit;
use sprawl_core::zoo::is_planted;

use super::files::{File, FileId, FileSystem};
use super::frame::{Frame, StoredFrame};
use super::index::Index;
use super::log::{MARKER_FILE, Position};
use super::marker::{MARKER_BYTES, decode_marker, encode_marker};
use super::table::{Changes, Key, Table, TableError, decode, encode};
use super::usage::UsageMap;
use crate::storage::OpenError;

/// The size of the parts in which unsynced frames are written again.
const REWRITE_BYTES: Limit<u64> = Limit::new(1 << 20, "rewrite-bytes", &[4_096, 16_384]);

/// A store after recovery. Everything in it is durable.
pub(super) struct Recovered {
    pub(super) index: Index,
    pub(super) position: Position,
    /// The log file at `position`, if it exists.
    pub(super) active: Option<Arc<dyn File>>,
    pub(super) marker: Arc<dyn File>,
    pub(super) next_packed: FileId,
}

/// Checks that [`recover`] would find everything that was synced. Changes nothing.
pub(super) fn check(files: &dyn FileSystem, table: &dyn Table) -> Result<(), OpenError> {
    match Replay::begin(files, table)? {
        Some(mut replay) => replay.run(|_, _| Ok(())).map(drop),
        None => Ok(()),
    }
}

/// Recovers a store, or creates an empty one.
pub(super) fn recover(
    files: &dyn FileSystem,
    table: Arc<dyn Table>,
) -> Result<Recovered, OpenError> {
    let mut replay = match Replay::begin(files, &*table)? {
        Some(replay) => replay,
        None => initialize(files, &*table)?,
    };

    let mut index = Index::load(table, replay.position).map_err(index_error)?;
    let active = replay.run(|frame, position| index.apply(frame, position))?;
    let position = replay.position;
    index.on_sealed(position);

    if let Some(active) = &active {
        make_durable(&**active, replay.unsynced_from, position.byte).map_err(open_error)?;
    }

    // These are unfinished packed files, and files whose deletion was interrupted.
    let is_unused = |id: &&FileId| index.usage().get(**id).is_none() && **id != position.file;
    for id in replay.ids.iter().filter(is_unused) {
        files.remove(&id.to_string()).map_err(open_error)?;
    }
    files.sync_names().map_err(open_error)?;

    // The marker comes last, because it must never be ahead of the durable frames.
    let marker = files.open(MARKER_FILE).map_err(open_error)?;
    write_marker(&*marker, position.sequence)?;

    let highest = index.usage().iter().map(|(id, _)| id).last();
    let next_packed = FileId::FIRST_PACKED.max(highest.map_or(FileId(0), FileId::next));
    Ok(Recovered { index, position, active, marker, next_packed })
}

/// Creates the sync marker, and then the table's position. No segment file exists before both.
fn initialize<'a>(files: &'a dyn FileSystem, table: &dyn Table) -> Result<Replay<'a>, OpenError> {
    write_marker(&*files.create(MARKER_FILE).map_err(open_error)?, 0)?;
    files.sync_names().map_err(open_error)?;
    let position = Position::START;
    table.commit(&Changes::from([(Key::Position, Some(encode(&position)))])).map_err(open_error)?;
    Ok(Replay { files, ids: BTreeSet::new(), synced: 0, position, unsynced_from: None })
}

pub(super) fn write_marker(marker: &dyn File, sequence: u64) -> Result<(), OpenError> {
    marker.write_at(0, &encode_marker(sequence)).and_then(|()| marker.sync()).map_err(open_error)
}

/// Cuts the last log file at `end`, and syncs it.
///
/// The frames after the sync marker are written again. If their sync has failed, the system may
/// serve them from memory without ever writing them to the disk.
fn make_durable(file: &dyn File, unsynced_from: Option<u64>, end: u64) -> std::io::Result<()> {
    file.truncate(end)?;
    let from = match unsynced_from {
        Some(from) if !is_planted("recovered-frames-not-rewritten") => from,
        Some(_) | None => end,
    };
    let step_bytes = REWRITE_BYTES.get();
    for position in (from..end).step_by(step_bytes as usize) {
        let content = file.read_at(position, step_bytes.min(end - position) as usize)?;
        file.write_at(position, &content)?;
    }
    file.sync()
}

/// A pass over the frames after the table's position.
struct Replay<'a> {
    files: &'a dyn FileSystem,
    /// The segment files that exist.
    ids: BTreeSet<FileId>,
    /// The sequence number in the sync marker.
    synced: u64,
    position: Position,
    /// The start of the first frame that is not known to have been synced.
    unsynced_from: Option<u64>,
}

impl<'a> Replay<'a> {
    /// Checks that no file is missing. Returns `None` if the store has not been created yet.
    fn begin(files: &'a dyn FileSystem, table: &dyn Table) -> Result<Option<Self>, OpenError> {
        let names = files.list().map_err(open_error)?;
        let ids: BTreeSet<FileId> = names.iter().filter_map(|name| FileId::parse(name)).collect();
        let Some(position) = table.get(Key::Position).map_err(index_error)? else {
            return if ids.is_empty() { Ok(None) } else { Err(corrupt("its index is missing")) };
        };
        let position: Position = decode(&position).map_err(index_error)?;

        if !names.iter().any(|name| name == MARKER_FILE) {
            return Err(corrupt("the sync marker of the segment files is missing"));
        }
        let marker = files.open(MARKER_FILE).and_then(|file| file.read_at(0, MARKER_BYTES + 1));
        let synced = decode_marker(&marker.map_err(open_error)?)
            .ok_or_else(|| corrupt("the sync marker of the segment files is invalid"))?;

        let usage = UsageMap::load(table).map_err(index_error)?;
        match usage.iter().find(|(id, _)| !ids.contains(id)) {
            Some((id, _)) => Err(missing(id)),
            None => Ok(Some(Self { files, ids, synced, position, unsynced_from: None })),
        }
    }

    /// Passes each complete frame and its end to `apply`. Returns the last log file, if any.
    fn run(
        &mut self,
        mut apply: impl FnMut(Frame, Position) -> Result<(), TableError>,
    ) -> Result<Option<Arc<dyn File>>, OpenError> {
        let logs = self.ids.range(self.position.file..FileId::FIRST_PACKED);
        let mut logs = logs.copied().collect::<Vec<_>>().into_iter().peekable();
        let mut active = None;
        while let Some(id) = logs.next() {
            if id != self.position.file {
                return Err(missing(self.position.file));
            }
            let file = self.files.open(&id.to_string()).map_err(open_error)?;
            let length = file.length().map_err(open_error)?;
            let is_last = logs.peek().is_none();
            while let Some(frame) = self.next_frame(&*file, length, is_last)? {
                apply(frame, self.position).map_err(index_error)?;
            }

            // A crash explains only bytes that are left over in the last file.
            let byte = self.position.byte;
            if length < byte || (length > byte && !is_last) {
                self.check_marker()?;
                return Err(corrupt(&format!("{id} is unreadable from byte {}", byte.min(length))));
            }
            if is_last {
                active = Some(file);
            } else {
                self.position = self.position.in_next_file();
            }
        }
        self.check_marker()?;
        Ok(active)
    }

    /// Reads the next frame, and moves past it. Returns `None` if it is not complete.
    fn next_frame(
        &mut self,
        file: &dyn File,
        length: u64,
        is_last_file: bool,
    ) -> Result<Option<Frame>, OpenError> {
        let Position { file: id, byte, sequence } = self.position;
        let Some(stored) = StoredFrame::read(file, byte, length).map_err(open_error)? else {
            return Ok(None);
        };
        if stored.sequence != sequence + 1 {
            let found = stored.sequence;
            return Err(corrupt(&format!("{id} holds write {found} after write {sequence}")));
        }

        // Any part of an unsynced frame may be missing, so its header does not prove its entries.
        // In a frame that was synced, a bad entry is corruption, which affects only its partition.
        if is_last_file && stored.sequence > self.synced {
            if !is_planted("torn-frame-replayed") && !stored.is_intact(file).map_err(open_error)? {
                return Ok(None);
            }
            self.unsynced_from.get_or_insert(byte);
        }
        self.position = Position { file: id, byte: stored.end, sequence: stored.sequence };
        Ok(Some(stored.frame))
    }

    /// Fails if the log ends before the sync marker (rule X3).
    fn check_marker(&self) -> Result<(), OpenError> {
        let found = self.position.sequence;
        let noted = self.synced;
        if found < noted && !is_planted("sync-marker-ignored") {
            return Err(OpenError::Truncated { found, noted });
        }
        Ok(())
    }
}

fn missing(id: FileId) -> OpenError {
    corrupt(&format!("the segment file {id} is missing"))
}

fn corrupt(reason: &str) -> OpenError {
    OpenError::Failed(format!("it is corrupt: {reason} (nothing was changed)"))
}

pub(super) fn index_error(error: TableError) -> OpenError {
    OpenError::Failed(format!("cannot read the index: {error}"))
}

pub(super) fn open_error(error: impl ToString) -> OpenError {
    OpenError::Failed(error.to_string())
}
