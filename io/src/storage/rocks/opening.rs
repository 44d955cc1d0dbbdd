//! Opens a database without modifying it if it is corrupt.
//!
//! RocksDB repairs as it opens: point-in-time recovery truncates the WAL at the first unreadable
//! record, flushes what came before and deletes the rest. An existing database is therefore first
//! opened read-only, which replays the WAL in memory. Its last sequence number is compared with
//! the sync marker, and the segment files are checked against it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::ballast::Ballast;
use super::directory::SegmentDirectory;
use super::stripes::{existing_stripes, in_stripe, stripe_path};
use super::sync_marker::SyncMarker;
use super::table::{Database, RocksTable, one_line};
use super::tuning::{INDEX, Sizes};
use super::{RocksOptions, space};
use crate::legacy::rocks_log::{self, LEGACY_LOG};
use crate::storage::OpenError;
use crate::storage::segments::SegmentStore;

/// The file whose presence tells RocksDB that a database exists.
const CURRENT: &str = "CURRENT";

/// A database that is intact, or that has yet to be created.
#[derive(Clone)]
pub(crate) struct CheckedDatabase {
    pub(super) path: PathBuf,
    /// The number of its stripe, and the paths of all stripes.
    pub(super) stripe: usize,
    pub(super) stripe_paths: Vec<PathBuf>,
    pub(super) options: RocksOptions,
    pub(super) sizes: Sizes,
    pub(super) ballast: Arc<Ballast>,
    /// Set when a read finds the index of any stripe corrupt.
    needs_rebuild: Arc<AtomicBool>,
    /// The free bytes of the file system.
    free: u64,
    /// Whether neither the database nor its sync marker exists.
    is_new: bool,
    /// Whether it is a further stripe that may hold data, and so must exist.
    is_required: bool,
}

impl CheckedDatabase {
    /// Describes a database as the only stripe.
    fn unchecked(path: &Path, options: &RocksOptions) -> Result<Self, OpenError> {
        let disk = space::of_disk(path.parent().unwrap_or(path)).map_err(open_error)?;
        let capacity = options.disk_max_bytes.map_or(disk.capacity, |max| max.min(disk.capacity));
        let sizes = Sizes::of(capacity);
        let free = disk.capacity - disk.used;
        let ballast = Arc::new(Ballast::new(path));
        Ok(Self {
            path: path.to_owned(),
            stripe: 0,
            stripe_paths: vec![path.to_owned()],
            options: options.clone(),
            sizes,
            ballast,
            needs_rebuild: Arc::default(),
            free,
            is_new: false,
            is_required: false,
        })
    }

    /// Describes the stripes that are `recorded` or exist, and new ones up to `wanted` if the space
    /// and the memory suffice. They share the sizes and the ballast of one database.
    pub(super) fn unchecked_stripes(
        path: &Path,
        options: &RocksOptions,
        recorded: usize,
        wanted: usize,
    ) -> Result<Vec<Self>, OpenError> {
        let whole = Self::unchecked(path, options)?;
        let space = options.disk_max_bytes.map_or(whole.free, |max| max.min(whole.free));
        let affordable = wanted.min(Sizes::of(space).stripes_max());
        let count = affordable.max(recorded).max(existing_stripes(path).map_err(open_error)?);
        let paths: Vec<PathBuf> = (0..count).map(|stripe| stripe_path(path, stripe)).collect();
        let describe = |stripe: usize| Self {
            path: paths[stripe].clone(),
            stripe,
            stripe_paths: paths.clone(),
            sizes: whole.sizes.shared_by(count),
            is_required: (1..recorded).contains(&stripe),
            ..whole.clone()
        };
        Ok((0..count).map(describe).collect())
    }

    /// Checks the database in `path`, without its further stripes. Changes nothing.
    pub(crate) fn check(path: &Path, options: &RocksOptions) -> Result<Self, OpenError> {
        Self::unchecked(path, options)?.verify()
    }

    /// Checks all stripes of the database in `path`, and describes those to add. Changes nothing.
    pub(crate) fn check_stripes(
        path: &Path,
        options: &RocksOptions,
        recorded: usize,
        wanted: usize,
    ) -> Result<Vec<Self>, OpenError> {
        let stripes = Self::unchecked_stripes(path, options, recorded, wanted)?;
        let verify = |one: &Self| one.verify().map_err(|error| in_stripe(one.stripe, error));
        stripes.iter().map(verify).collect()
    }

    /// Checks the described database. Changes nothing.
    pub(super) fn verify(&self) -> Result<Self, OpenError> {
        let path = &self.path;
        let marker_path = marker_path(path);
        let marker = SyncMarker::read(&marker_path)?;
        match marker {
            // A stripe is recorded only after its first commit.
            None | Some(0) if self.is_required => {
                let name = path.display();
                return Err(OpenError::Failed(format!(
                    "{name} or its sync marker is missing; nothing was changed"
                )));
            }
            // Nothing was ever committed, so a partly created database can be completed.
            Some(0) => {}
            Some(noted) => check_content(path, self.sizes, noted, self.free)?,
            None if is_empty_or_missing(path).map_err(open_error)? => {}
            None => {
                let name = marker_path.display();
                return Err(OpenError::Failed(format!(
                    "the database exists, but its sync marker {name} is missing; nothing was \
                     changed"
                )));
            }
        }
        Ok(Self { is_new: marker.is_none(), ..self.clone() })
    }

    /// Opens or creates the table of the index.
    pub(super) fn open_table(&self) -> Result<Arc<RocksTable>, OpenError> {
        let path = &self.path;
        let marker_path = marker_path(&self.path);
        if self.is_new {
            fs::create_dir_all(path).map_err(open_error)?;
            SyncMarker::create(&marker_path).map_err(open_error)?;
        }
        let mut opts = self.sizes.database();
        opts.create_if_missing(true);
        opts.create_missing_column_families(true);
        let is_legacy = families(path)?.iter().any(|name| name == LEGACY_LOG);
        let db = Database::open_cf_descriptors(&opts, path, self.sizes.families(is_legacy));
        let db = db.map_err(|error| OpenError::Failed(one_line(error)))?;
        let marker = SyncMarker::open(&marker_path).map_err(open_error)?;
        marker.write(db.latest_sequence_number()).map_err(open_error)?;
        Ok(Arc::new(RocksTable::writable(db, marker, self.needs_rebuild.clone())))
    }

    /// Opens or creates the database and the segment files, and migrates an earlier format.
    pub(super) fn open_store(&self) -> Result<(SegmentStore, Arc<RocksTable>), OpenError> {
        let path = &self.path;
        if self.stripe > 0 {
            // This also makes the name of the folder of all further stripes durable.
            crate::directory::create(path.parent().unwrap_or(path)).map_err(open_error)?;
        }
        let table = self.open_table()?;
        let mut directory = SegmentDirectory::of_database(path);
        directory.ballast = Some(self.ballast.clone());
        directory.ensure_exists().map_err(open_error)?;
        let store = SegmentStore::open(Arc::new(directory), table.clone(), self.sizes.segments())?;
        store.share_memory(self.stripe_paths.len());
        rocks_log::migrate(&table.db, &store)?;
        table.start_copy(path);
        Ok((store, table))
    }
}

/// Opens the database for reading, if it holds all writes up to its sync marker.
pub(super) fn open_read_only(path: &Path, sizes: Sizes, noted: u64) -> Result<Database, OpenError> {
    let families = families(path)?;
    if families.is_empty() {
        return Err(OpenError::Truncated { found: 0, noted });
    }
    let db = Database::open_cf_for_read_only(&sizes.read_only(), path, &families, false);
    let db = db.map_err(|error| OpenError::Failed(one_line(error)))?;
    let found = db.latest_sequence_number();
    if found < noted {
        return Err(OpenError::Truncated { found, noted });
    }
    Ok(db)
}

/// Checks the database, and then the segment files.
fn check_content(path: &Path, sizes: Sizes, noted: u64, free: u64) -> Result<(), OpenError> {
    let db = open_read_only(path, sizes, noted)?;
    if db.cf_handle(INDEX).is_none() {
        return rocks_log::check_space(&db, free, sizes.segments().reserve_bytes);
    }
    SegmentStore::check(&SegmentDirectory::of_database(path), &RocksTable::read_only(db))
}

/// The names of the column families, or none if the database does not exist.
fn families(path: &Path) -> Result<Vec<String>, OpenError> {
    if !path.join(CURRENT).try_exists().map_err(open_error)? {
        return Ok(Vec::new());
    }
    let names = Database::list_cf(&rocksdb::Options::default(), path);
    names.map_err(|error| OpenError::Failed(one_line(error)))
}

pub(super) fn marker_path(database: &Path) -> PathBuf {
    database.with_extension("synced")
}

/// Whether a directory is empty or does not exist.
fn is_empty_or_missing(path: &Path) -> io::Result<bool> {
    match fs::read_dir(path) {
        Ok(mut entries) => Ok(entries.next().is_none()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

pub(super) fn open_error(error: io::Error) -> OpenError {
    OpenError::Failed(error.to_string())
}
