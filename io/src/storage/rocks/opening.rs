//! Opens a database without modifying it if it is corrupt.
//!
//! RocksDB repairs as it opens: point-in-time recovery truncates the WAL at the first unreadable
//! record, flushes what came before and deletes the rest. An existing database is therefore first
//! opened read-only, which replays the WAL in memory, and its last sequence number is compared with
//! the sync marker.

use std::fs;
use std::io;
use std::path::Path;

use rocksdb::DB;

use super::one_line;
use super::sync_marker::SyncMarker;
use super::tuning::{BufferSizes, FAMILIES};
use crate::storage::OpenError;

/// The file whose presence tells RocksDB that a database exists.
const CURRENT: &str = "CURRENT";

/// Opens the database in `path`, or creates an empty one.
pub(super) fn open(path: &Path, sizes: BufferSizes) -> Result<(DB, SyncMarker), OpenError> {
    let marker_path = path.with_extension("synced");
    match SyncMarker::read(&marker_path)? {
        // Nothing was ever committed, so a partly created database can be completed.
        Some(0) => {}
        Some(noted) => check(path, sizes, noted)?,
        None if is_empty_or_missing(path).map_err(open_error)? => {
            initialize(path, &marker_path).map_err(open_error)?
        }
        None => {
            let name = marker_path.display();
            let reason = format!(
                "the database exists, but its sync marker {name} is missing; nothing was changed"
            );
            return Err(OpenError::Failed(reason));
        }
    }
    let mut opts = sizes.database();
    opts.create_if_missing(true);
    opts.create_missing_column_families(true);
    let db = DB::open_cf_descriptors(&opts, path, sizes.families());
    let db = db.map_err(|error| OpenError::Failed(one_line(error)))?;
    let marker = SyncMarker::open(&marker_path).map_err(open_error)?;
    marker.write(db.latest_sequence_number()).map_err(open_error)?;
    Ok((db, marker))
}

/// Checks, read-only, that the database holds all writes up to the sync marker.
fn check(path: &Path, sizes: BufferSizes, noted: u64) -> Result<(), OpenError> {
    let found = if path.join(CURRENT).try_exists().map_err(open_error)? {
        let read_only = DB::open_cf_for_read_only(&sizes.read_only(), path, FAMILIES, false);
        read_only.map_err(|error| OpenError::Failed(one_line(error)))?.latest_sequence_number()
    } else {
        0
    };
    if found < noted { Err(OpenError::Truncated { found, noted }) } else { Ok(()) }
}

/// Whether a directory is empty or does not exist.
fn is_empty_or_missing(path: &Path) -> io::Result<bool> {
    match fs::read_dir(path) {
        Ok(mut entries) => Ok(entries.next().is_none()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

/// Creates the directory of a new database and, durably, its sync marker.
fn initialize(path: &Path, marker_path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)?;
    SyncMarker::create(marker_path)
}

fn open_error(error: io::Error) -> OpenError {
    OpenError::Failed(error.to_string())
}
