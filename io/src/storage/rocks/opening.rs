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

use super::note::Note;
use super::one_line;
use super::tuning::{FAMILIES, Sizes};
use crate::storage::OpenError;

/// The file whose presence tells RocksDB that a database exists.
const CURRENT: &str = "CURRENT";

/// Opens the database in `path`, or creates an empty one.
pub(super) fn open(path: &Path, sizes: Sizes) -> Result<(DB, Note), OpenError> {
    let note_path = path.with_extension("synced");
    match Note::read(&note_path)? {
        // Nothing was ever committed, so a partly created database can be completed.
        Some(0) => {}
        Some(noted) => check(path, sizes, noted)?,
        None if is_bare(path).map_err(failed)? => begin(path, &note_path).map_err(failed)?,
        None => {
            let name = note_path.display();
            let why = format!("the database exists, but its sync marker {name} is missing; nothing was changed");
            return Err(OpenError::Failed(why));
        }
    }
    let mut opts = sizes.database();
    opts.create_if_missing(true);
    opts.create_missing_column_families(true);
    let db = DB::open_cf_descriptors(&opts, path, sizes.families());
    let db = db.map_err(|error| OpenError::Failed(one_line(error)))?;
    let note = Note::open(&note_path).map_err(failed)?;
    note.write(db.latest_sequence_number()).map_err(failed)?;
    Ok((db, note))
}

/// Checks, read-only, that the database holds all writes up to the sync marker.
fn check(path: &Path, sizes: Sizes, noted: u64) -> Result<(), OpenError> {
    let found = if path.join(CURRENT).try_exists().map_err(failed)? {
        let look = DB::open_cf_for_read_only(&sizes.look(), path, FAMILIES, false);
        look.map_err(|error| OpenError::Failed(one_line(error)))?.latest_sequence_number()
    } else {
        0
    };
    if found < noted { Err(OpenError::Truncated { found, noted }) } else { Ok(()) }
}

/// Whether a directory is empty or does not exist.
fn is_bare(path: &Path) -> io::Result<bool> {
    match fs::read_dir(path) {
        Ok(mut listed) => Ok(listed.next().is_none()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

/// Creates the directory of a new database and, durably, its sync marker.
fn begin(path: &Path, note_path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)?;
    Note::create(note_path)
}

fn failed(error: io::Error) -> OpenError {
    OpenError::Failed(error.to_string())
}
