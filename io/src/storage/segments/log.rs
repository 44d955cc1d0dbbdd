//! Appends frames to the log files, and syncs them.
//!
//! Frames have consecutive sequence numbers, and only the last file grows. [`LogWriter`] and
//! [`LogSyncer`] have separate locks, so that appends continue during a sync.
//!
//! After each sync, the number of the last durable frame goes to the sync marker. A commit does not
//! wait for the marker to be durable, so it may lag after a power loss, but it is never ahead.
//! Recovery can therefore take a log that ends before the marker as proof of lost data (rule X3).

use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use sprawl_core::small_limits::Limit;
use sprawl_core::zoo::is_planted;

use super::files::{Appender, File, FileId, FileSystem, failure, write_error};
use super::frame::{self, Frame};
use super::lock;
use super::marker::encode_marker;
use crate::storage::{Batch, CommitError};

/// The name of the log files' sync marker.
pub const MARKER_FILE: &str = "synced";
/// A file is preallocated by as much as it already holds, within these limits. The upper one is a
/// share of the file's full size.
const PREALLOCATED_BYTES_MIN: Limit<u64> = Limit::new(128 << 10, "preallocated-bytes", &[1, 512]);
const PREALLOCATED_SHARE: u64 = 8;
/// A frame of this size goes to the disk at once, while earlier ones are still being synced.
const WRITEBACK_BYTES_MIN: Limit<u64> = Limit::new(128 << 10, "writeback-bytes", &[1, 1_000]);

/// A place between two frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    /// The file of the next frame. If `byte` is 0, it may not exist yet.
    pub(super) file: FileId,
    pub(super) byte: u64,
    /// The sequence number of the previous frame. Frames count from 1, across files.
    pub(super) sequence: u64,
}

impl Position {
    pub(super) const START: Self = Self { file: FileId::FIRST_LOG, byte: 0, sequence: 0 };

    /// The start of the next file.
    pub(super) fn in_next_file(self) -> Self {
        Self { file: self.file.next(), byte: 0, ..self }
    }
}

/// The end of the log, at which frames are appended.
pub(super) struct LogWriter {
    files: Arc<dyn FileSystem>,
    syncer: Arc<LogSyncer>,
    file_bytes: u64,
    position: Position,
    /// The file at `position`, once it exists.
    active: Option<Appender>,
    /// The number of bytes for which the active file has reserved space.
    allocated: u64,
}

impl LogWriter {
    /// Continues the log at `position`, which is the end of `active`.
    pub(super) fn new(
        files: Arc<dyn FileSystem>,
        syncer: Arc<LogSyncer>,
        file_bytes: u64,
        position: Position,
        active: Option<Arc<dyn File>>,
    ) -> Self {
        let active = active.map(|file| Appender::new(file, position.byte));
        Self { files, syncer, file_bytes, position, active, allocated: position.byte }
    }

    pub(super) fn is_full(&self) -> bool {
        self.position.byte >= self.file_bytes
    }

    /// Writes the frame of a batch, and returns the position after it and its size. After
    /// [`CommitError::NoSpace`], the file holds nothing of it.
    pub(super) fn append(
        &mut self,
        frame: &Frame,
        batch: &Batch,
    ) -> Result<(Position, u64), CommitError> {
        let start = self.position.byte;
        let sequence = self.position.sequence + 1;
        let head = frame.head(sequence);
        let end = start + head.len() as u64 + frame.entry_bytes;
        let active = match &mut self.active {
            Some(active) => active,
            None => self.active.insert(Appender::new(create(&*self.files, self.position.file)?, 0)),
        };

        if end > self.allocated {
            let ahead =
                start.max(PREALLOCATED_BYTES_MIN.get()).min(self.file_bytes / PREALLOCATED_SHARE);
            let wanted = (end + ahead).min(self.file_bytes).max(end);
            // Without that much space, the write itself may still fit.
            if active.file().allocate(wanted).is_ok() {
                self.allocated = wanted;
            }
        }

        let before = active.position();
        if let Err(error) = frame::write(active, &head, batch) {
            self.allocated = start;
            active.truncate(start).map_err(failure)?;
            // Otherwise a power loss could bring back the rejected frame.
            self.syncer.sync_file(active.file(), self.position.sequence)?;
            return Err(write_error(error));
        }
        // The index computes the places of entries from the frame's size.
        assert_eq!(active.position() - before, end - start, "a frame has the size in its header");

        if WRITEBACK_BYTES_MIN.is_reached(end - start) {
            active.file().start_writeback(start, end - start);
        }
        self.position = Position { byte: end, sequence, ..self.position };
        *lock(&self.syncer.written) = Some((active.file().clone(), sequence));
        Ok((self.position, end - start))
    }

    /// Ends the active file, unless it is empty, and returns the position of the next frame.
    ///
    /// The file is synced first, so only the last log file can have a torn end (rule X4).
    pub(super) fn seal(&mut self) -> Result<Position, CommitError> {
        if let Some(mut active) = self.active.take_if(|active| active.position() > 0) {
            // This releases the preallocated space that the file did not use.
            active.truncate(self.position.byte).map_err(failure)?;
            if !is_planted("file-sealed-without-sync") {
                self.syncer.sync_file(active.file(), self.position.sequence)?;
            }
            self.position = self.position.in_next_file();
            self.allocated = 0;
        }
        Ok(self.position)
    }
}

/// Creates a segment file with a durable name.
pub(super) fn create(files: &dyn FileSystem, id: FileId) -> Result<Arc<dyn File>, CommitError> {
    let file = files.create(&id.to_string()).map_err(write_error)?;
    // Syncing a file does not sync its name, without which a power loss takes the whole file.
    if !is_planted("file-name-not-synced") {
        files.sync_names().map_err(failure)?;
    }
    Ok(file)
}

/// Syncs the log while further frames are appended, and keeps the sync marker.
pub(super) struct LogSyncer {
    marker: Arc<dyn File>,
    /// The file and the sequence number of the last frame, if it has not been synced.
    written: Mutex<Option<(Arc<dyn File>, u64)>>,
    /// The sequence number of the last durable frame, or the reason why a sync has failed. It is
    /// locked during a sync, because the system reports a write error to only one caller.
    synced: Mutex<Result<u64, String>>,
}

impl LogSyncer {
    /// Creates the syncer of a log that is durable up to `sequence`.
    pub(super) fn new(marker: Arc<dyn File>, sequence: u64) -> Self {
        Self { marker, written: Mutex::new(None), synced: Mutex::new(Ok(sequence)) }
    }

    /// Makes all written frames durable.
    pub(super) fn sync(&self) -> Result<(), CommitError> {
        let mut synced = lock(&self.synced);
        let durable = synced.clone().map_err(CommitError::Failed)?;

        // A frame that is appended from here on may miss this sync. It sets `written` again, so
        // that the next sync covers it.
        let written = lock(&self.written).take();
        if let Some((file, sequence)) = written.filter(|(_, sequence)| *sequence > durable) {
            self.sync_locked(&mut synced, &file, sequence)?;
            if is_planted("write-during-sync-forgotten") {
                *lock(&self.written) = None;
            }
        }
        Ok(())
    }

    /// Syncs the file that holds the frames up to `sequence`, even if they are durable already.
    fn sync_file(&self, file: &Arc<dyn File>, sequence: u64) -> Result<(), CommitError> {
        let mut synced = lock(&self.synced);
        synced.clone().map_err(CommitError::Failed)?;
        *lock(&self.written) = None;
        self.sync_locked(&mut synced, file, sequence)
    }

    /// Syncs a file, and only then writes the marker. A failure stays in `synced` for good.
    fn sync_locked(
        &self,
        synced: &mut Result<u64, String>,
        file: &Arc<dyn File>,
        sequence: u64,
    ) -> Result<(), CommitError> {
        if let Ok(durable) = synced {
            assert!(sequence >= *durable, "the sync marker never moves back");
        }

        let result = match file.sync() {
            Ok(()) => {
                let written = self.marker.write_at(0, &encode_marker(sequence));
                written.map_err(|error| format!("failed to write the sync marker: {error}"))
            }
            Err(error) => Err(error.to_string()),
        };
        *synced = result.clone().map(|()| sequence);
        result.map_err(CommitError::Failed)
    }

    /// Makes the sync marker durable.
    pub(super) fn sync_marker(&self) -> std::io::Result<()> {
        self.marker.sync()
    }
}
